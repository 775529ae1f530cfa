// What `files.rs` needs and RocksDB's Rust binding lacks: the blob files, the tombstones of each table, and compactions of chosen tables.

#include <cstring>

#include "rocksdb/db.h"
#include "rocksdb/version.h"

using namespace rocksdb;

// As in RocksDB's db/c.cc. No header defines them.
static_assert(ROCKSDB_MAJOR == 11, "compare the structs below with those in db/c.cc");
struct rocksdb_t {
  DB* rep;
};
struct rocksdb_column_family_handle_t {
  ColumnFamilyHandle* rep;
  bool immortal;
};

// `DataFile` in `files.rs`.
struct dstore_file_t {
  uint64_t number, bytes, sequence_min, sequence_max, entries, tombstones, range_tombstones;
  int32_t level;
  bool is_blob;
};

// These functions return null, or the text of an error, which the caller frees.

extern "C" char* dstore_list_files(rocksdb_t* db, rocksdb_column_family_handle_t* family, bool counts, void* list,
                                   void (*push)(void*, const dstore_file_t*)) noexcept {
  ColumnFamilyMetaData all;
  db->rep->GetColumnFamilyMetaData(family->rep, &all);
  TablePropertiesCollection properties;
  if (counts) {
    Status status = db->rep->GetPropertiesOfAllTables(family->rep, &properties);
    if (!status.ok()) return strdup(status.ToString().c_str());
  }
  for (const auto& level : all.levels) {
    for (const auto& table : level.files) {
      dstore_file_t file{table.file_number, table.size, table.smallest_seqno, table.largest_seqno, 0, 0, 0, level.level, false};
      // A table that was replaced in between has no counts.
      if (auto found = properties.find(table.directory + "/" + table.relative_filename); found != properties.end()) {
        file.entries = found->second->num_entries;
        file.tombstones = found->second->num_deletions;
        file.range_tombstones = found->second->num_range_deletions;
      }
      push(list, &file);
    }
  }
  for (const auto& blobs : all.blob_files) {
    dstore_file_t file{blobs.blob_file_number, blobs.blob_file_size, 0, 0, 0, 0, 0, -1, true};
    push(list, &file);
  }
  return nullptr;
}

extern "C" char* dstore_compact_tables(rocksdb_t* db, rocksdb_column_family_handle_t* family, const uint64_t* numbers, size_t count,
                                       int32_t level, uint64_t file_bytes, bool* fits) noexcept {
  std::vector<std::string> names;
  for (size_t i = 0; i < count; i++) names.emplace_back("/").append(std::to_string(numbers[i])).append(".sst");
  CompactionOptions options;
  options.compression = kDisableCompressionOption;  // that of the level
  options.output_file_size_limit = file_bytes;
  Status status = db->rep->CompactFiles(options, family->rep, names, level);
  *fits = !status.IsCompactionAborted();
  // Another compaction has taken one of the tables, or has replaced it.
  bool is_outdated = status.IsAborted() || status.IsInvalidArgument();
  return status.ok() || !*fits || is_outdated ? nullptr : strdup(status.ToString().c_str());
}

extern "C" char* dstore_compact_span(rocksdb_t* db, rocksdb_column_family_handle_t* family, const char* start, size_t start_bytes,
                                     const char* end, size_t end_bytes, double blobs_moved, std::atomic<bool>* is_cancelled) noexcept {
  CompactRangeOptions options;
  // A table may reach the last level by a mere move, with its tombstones.
  options.bottommost_level_compaction = BottommostLevelCompaction::kForceOptimized;
  options.blob_garbage_collection_age_cutoff = blobs_moved;
  options.canceled = is_cancelled;
  Slice first(start, start_bytes), last(end, end_bytes);
  Status status = db->rep->CompactRange(options, family->rep, end_bytes ? &first : nullptr, end_bytes ? &last : nullptr);
  return status.ok() || status.IsIncomplete() ? nullptr : strdup(status.ToString().c_str());
}
