// What `samples.rs` needs and RocksDB's Rust binding lacks: a property of each table, and the size of a value in a blob file.

#include <algorithm>
#include <atomic>
#include <optional>
#include <random>

#include "rocksdb/db.h"
#include "rocksdb/sst_file_reader.h"
#include "rocksdb/table.h"
#include "rocksdb/utilities/debug.h"
#include "rocksdb/version.h"

using namespace rocksdb;

// As in RocksDB's db/c.cc. No header defines them.
static_assert(ROCKSDB_MAJOR == 11, "compare the structs below with those in db/c.cc, and BlobBytes with db/blob/blob_index.h");
struct rocksdb_t {
  DB* rep;
};
struct rocksdb_options_t {
  Options rep;
};
struct rocksdb_column_family_handle_t {
  ColumnFamilyHandle* rep;
  bool immortal;
};

namespace {

// For each sample: the varints is_blob, record bytes, weight and key length; then the key. The highest priority is first.
const char kProperty[] = "dstore.samples.1";
// RocksDB keeps the properties of open tables in memory. This is room for about 50 samples.
constexpr size_t kPropertyBytesMax = 2048;
constexpr size_t kVarintsBytes = 8;
// So many samples stay, however long their keys are.
constexpr size_t kSamplesMin = 4;
// A sample stands for at least so many bytes, so small tables have few.
constexpr double kWeightMin = 32 << 10;

void PutVarint(std::string& out, uint64_t number) {
  for (; number >= 0x80; number >>= 7) out.push_back(static_cast<char>(number | 0x80));
  out.push_back(static_cast<char>(number));
}

uint64_t TakeVarint(Slice& input) {
  uint64_t number = 0;
  for (int shift = 0; shift < 64 && !input.empty(); shift += 7) {
    uint8_t byte = input[0];
    input.remove_prefix(1);
    number |= uint64_t{byte & 0x7fu} << shift;
    if (byte < 0x80) break;
  }
  return number;
}

// A reference to a blob begins with its type, file, offset and compressed size.
uint64_t BlobBytes(Slice reference) {
  for (int skipped = 0; skipped < 3; skipped++) TakeVarint(reference);
  return TakeVarint(reference);
}

// Priority sampling: a record's priority is its size over a random number in (0, 1), and the highest priorities are kept.
// The weights of the samples in any set of records then add up to an estimate of that set's size.
class Sampler : public TablePropertiesCollector {
 public:
  Status AddUserKey(const Slice& key, const Slice& value, EntryType type, SequenceNumber, uint64_t) override {
    if (type != kEntryPut && type != kEntryBlobIndex) return Status::OK();
    // Tables with different keys must not sample the same positions.
    if (!random_) random_.emplace(std::hash<std::string_view>{}(key.ToStringView()));
    bool is_blob = type == kEntryBlobIndex;
    uint64_t bytes = key.size() + (is_blob ? BlobBytes(value) : value.size());
    double draw = (*random_)() * (1.0 / std::minstd_rand::modulus);
    if (bytes <= threshold_ * draw) return Status::OK();
    samples_.emplace(bytes / draw, Sample{key.ToString(), bytes, is_blob});
    property_bytes_ += kVarintsBytes + key.size();
    while (property_bytes_ > kPropertyBytesMax && samples_.size() > kSamplesMin) {
      auto lowest = std::prev(samples_.end());
      threshold_ = lowest->first;
      property_bytes_ -= kVarintsBytes + lowest->second.key.size();
      samples_.erase(lowest);
    }
    return Status::OK();
  }

  Status Finish(UserCollectedProperties* properties) override {
    std::string& out = (*properties)[kProperty];
    for (const auto& [priority, sample] : samples_) {
      PutVarint(out, sample.is_blob);
      PutVarint(out, sample.bytes);
      PutVarint(out, std::max(sample.bytes, static_cast<uint64_t>(threshold_)));
      PutVarint(out, sample.key.size());
      out += sample.key;
    }
    return Status::OK();
  }

  UserCollectedProperties GetReadableProperties() const override { return {}; }
  const char* Name() const override { return "DstoreSampler"; }

 private:
  struct Sample {
    std::string key;
    uint64_t bytes;
    bool is_blob;
  };
  std::multimap<double, Sample, std::greater<>> samples_;
  size_t property_bytes_ = 0;
  // No record with a higher priority was left out.
  double threshold_ = kWeightMin;
  std::optional<std::minstd_rand> random_;
};

class SamplerFactory : public TablePropertiesCollectorFactory {
 public:
  TablePropertiesCollector* CreateTablePropertiesCollector(Context) override { return new Sampler; }
  const char* Name() const override { return "DstoreSampler"; }
};

// Computes the property of a table that lacks it. After an error it covers the records until then.
void SampleByScan(SstFileReader& table, const std::atomic<bool>& is_cancelled, UserCollectedProperties* properties) {
  Sampler sampler;
  ParsedEntryInfo entry;
  auto cursor = table.NewTableIterator();
  for (cursor->SeekToFirst(); cursor->Valid() && !is_cancelled; cursor->Next()) {
    if (!table.ParseTableIteratorKey(cursor->key(), &entry).ok()) break;
    sampler.AddUserKey(entry.user_key, cursor->value(), entry.type, 0, 0);
  }
  sampler.Finish(properties);
}

}  // namespace

extern "C" void dstore_sample_tables(rocksdb_options_t* options) noexcept {
  options->rep.table_properties_collector_factories.push_back(std::make_shared<SamplerFactory>());
}

// Scans a table without the property only if `is_scan_cancelled` is not null. False if there is no result.
extern "C" bool dstore_read_samples(const char* path, size_t path_bytes, const std::atomic<bool>* is_scan_cancelled, void* list,
                                    void (*push)(void*, const char*, size_t, uint64_t, uint64_t)) noexcept {
  BlockBasedTableOptions uncached;
  uncached.no_block_cache = true;
  Options options;
  options.table_factory.reset(NewBlockBasedTableFactory(uncached));
  SstFileReader table(options);
  if (!table.Open(std::string(path, path_bytes)).ok()) return false;
  auto totals = table.GetTableProperties();
  UserCollectedProperties properties = totals->user_collected_properties;
  if (!properties.contains(kProperty)) {
    if (!is_scan_cancelled) return false;
    SampleByScan(table, *is_scan_cancelled, &properties);
  }
  double compression = totals->data_size / (1.0 + totals->raw_key_size + totals->raw_value_size);
  for (Slice input = properties[kProperty]; !input.empty();) {
    uint64_t is_blob = TakeVarint(input), bytes = TakeVarint(input), weight = TakeVarint(input), key_bytes = TakeVarint(input);
    if (key_bytes > input.size()) return false;
    push(list, input.data(), key_bytes, bytes, is_blob ? weight : static_cast<uint64_t>(weight * compression));
    input.remove_prefix(key_bytes);
  }
  return true;
}

// The size of a key's present record, as `Sampler` counts it; 0 without one. False if it cannot be read. Reads no blob file.
extern "C" bool dstore_record_bytes(rocksdb_t* db, rocksdb_column_family_handle_t* family, const char* key_start, size_t key_bytes,
                                    uint64_t* bytes) noexcept {
  Slice key(key_start, key_bytes);
  std::string next_key = key.ToString() + '\0';
  Slice end(next_key);
  ReadOptions options;
  options.fill_cache = false;
  options.allow_unprepared_value = true;
  options.iterate_upper_bound = &end;
  std::unique_ptr<Iterator> cursor(db->rep->NewIterator(options, family->rep));
  cursor->Seek(key);
  *bytes = cursor->Valid() ? key_bytes + cursor->value().size() : 0;
  if (!cursor->Valid() || !cursor->value().empty()) return cursor->status().ok();
  // The cursor shows a blob as an empty value.
  std::vector<KeyVersion> newest;
  if (!GetAllKeyVersions(db->rep, family->rep, key, key, 1, &newest).ok() || newest.empty()) return false;
  *bytes += newest[0].GetTypeName() == "TypeBlobIndex" ? BlobBytes(newest[0].value) : newest[0].value.size();
  return true;
}
