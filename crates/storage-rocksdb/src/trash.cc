// The one thing that `trash.rs` needs and RocksDB's C interface lacks: the size of the steps in which files are deleted.

#include "rocksdb/env.h"
#include "rocksdb/options.h"
#include "rocksdb/sst_file_manager.h"
#include "rocksdb/version.h"

// As in RocksDB's db/c.cc, whose functions take these handles. No header defines them.
static_assert(ROCKSDB_MAJOR == 11, "compare the structs below with those in db/c.cc");
struct rocksdb_options_t {
  rocksdb::Options rep;
};
struct rocksdb_sst_file_manager_t {
  std::shared_ptr<rocksdb::SstFileManager> rep;
};

extern "C" rocksdb_sst_file_manager_t* dstore_sst_file_manager_create(const rocksdb_options_t* options, double trash_share_max,
                                                                      uint64_t step_bytes) noexcept {
  auto* manager = rocksdb::NewSstFileManager(options->rep.env, /*info_log=*/nullptr, /*trash_dir=*/"", /*rate_bytes_per_sec=*/0,
                                             /*delete_existing_trash=*/false, /*status=*/nullptr, trash_share_max, step_bytes);
  return new rocksdb_sst_file_manager_t{std::shared_ptr<rocksdb::SstFileManager>(manager)};
}
