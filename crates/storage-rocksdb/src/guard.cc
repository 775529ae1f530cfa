// The file system behind `guard.rs`. RocksDB's C interface cannot wrap one.

#include <sys/statvfs.h>

#include <algorithm>
#include <atomic>
#include <chrono>
#include <thread>

#include "rocksdb/file_system.h"
#include "rocksdb/options.h"
#include "rocksdb/version.h"

using namespace rocksdb;

// As in RocksDB's db/c.cc. No header defines it.
static_assert(ROCKSDB_MAJOR == 11, "compare the struct below with the one in db/c.cc");
struct rocksdb_options_t {
  Options rep;
};

// In `nonblocking.cc`.
std::shared_ptr<FileSystem> NewNonblockingFileSystem();

// `Shared` in `guard.rs`, which explains the fields.
struct dstore_guard_shared_t {
  std::atomic<uint64_t> reserve_bytes;
  std::atomic<uint64_t> manifest_bytes_max;
  std::atomic<uint64_t> flushes_waiting;
  std::atomic<bool> has_aborted;
  std::atomic<bool> is_closing;
  std::atomic<bool> has_given_up;
};

// `SyncReporter` in `guard.rs`.
struct dstore_sync_reporter_t {
  const void* context;
  void (*report)(const void* context, const char* text);

  IOStatus Check(const std::string& path, IOStatus status) const {
    if (!status.ok() && !status.IsNotSupported()) report(context, ("sync " + path + ": " + status.ToString()).c_str());
    return status;
  }
};

namespace {

// A flush leaves this much for the manifest, and for the small files of the next start.
constexpr uint64_t kFlushReserveBytes = 1 << 20;
constexpr std::chrono::milliseconds kFlushRetry{50};

class GuardedFile : public FSWritableFileOwnerWrapper {
 public:
  GuardedFile(std::unique_ptr<FSWritableFile> file, const std::string& path, dstore_guard_shared_t& shared)
      : FSWritableFileOwnerWrapper(std::move(file)),
        path_(path),
        has_data_(path.ends_with(".sst") || path.ends_with(".blob")),
        shared_(shared) {}

  // RocksDB reserves the largest size of a file at its first write, however little follows.
  void SetPreallocationBlockSize(size_t bytes) override {
    if (HasFree(shared_.reserve_bytes + 4 * bytes)) target()->SetPreallocationBlockSize(bytes);
  }

  IOStatus Append(const Slice& data, const IOOptions& options, IODebugContext* debug) override {
    return Guard(data.size(), options, [&] { return target()->Append(data, options, debug); });
  }

  IOStatus Append(const Slice& data, const IOOptions& options, const DataVerificationInfo& info, IODebugContext* debug) override {
    return Guard(data.size(), options, [&] { return target()->Append(data, options, info, debug); });
  }

 private:
  template <typename Write>
  IOStatus Guard(uint64_t bytes, const IOOptions& options, Write write) {
    if (has_data_ && options.io_activity == Env::IOActivity::kCompaction) {
      IOStatus status = HasFree(shared_.reserve_bytes + bytes) ? write() : IOStatus::NoSpace();
      if (!status.IsNoSpace()) return status;
      shared_.has_aborted = true;
      // With this status RocksDB deletes the outputs, keeps the inputs, and records no background error.
      return status_to_io_status(Status::Incomplete(Status::SubCode::kCompactionAborted));
    }
    if (has_data_ && options.io_activity == Env::IOActivity::kFlush && !WaitForFree(kFlushReserveBytes + bytes)) {
      shared_.has_given_up = true;
      return IOStatus::NoSpace(path_);
    }
    return write();
  }

  bool WaitForFree(uint64_t bytes) {
    if (HasFree(bytes)) return true;
    ++shared_.flushes_waiting;
    bool has_free = false;
    while (!has_free && !shared_.is_closing) {
      std::this_thread::sleep_for(kFlushRetry);
      has_free = HasFree(bytes);
    }
    --shared_.flushes_waiting;
    return has_free;
  }

  // If the file system cannot tell, the write itself will.
  bool HasFree(uint64_t bytes) const {
    struct statvfs figures;
    return statvfs(path_.c_str(), &figures) != 0 || figures.f_blocks == 0 || uint64_t{figures.f_bavail} * figures.f_frsize >= bytes;
  }

  const std::string path_;
  const bool has_data_;
  dstore_guard_shared_t& shared_;
};

// A file that reports its failed syncs.
class ReportingFile : public FSWritableFileOwnerWrapper {
 public:
  ReportingFile(std::unique_ptr<FSWritableFile> file, const std::string& path, dstore_sync_reporter_t reporter)
      : FSWritableFileOwnerWrapper(std::move(file)), path_(path), reporter_(reporter) {}

  IOStatus Sync(const IOOptions& options, IODebugContext* debug) override { return reporter_.Check(path_, target()->Sync(options, debug)); }

  IOStatus Fsync(const IOOptions& options, IODebugContext* debug) override { return reporter_.Check(path_, target()->Fsync(options, debug)); }

  IOStatus RangeSync(uint64_t offset, uint64_t bytes, const IOOptions& options, IODebugContext* debug) override {
    return reporter_.Check(path_, target()->RangeSync(offset, bytes, options, debug));
  }

 private:
  const std::string path_;
  const dstore_sync_reporter_t reporter_;
};

// A directory that reports its failed syncs.
class ReportingDirectory : public FSDirectoryWrapper {
 public:
  ReportingDirectory(std::unique_ptr<FSDirectory> directory, const std::string& path, dstore_sync_reporter_t reporter)
      : FSDirectoryWrapper(std::move(directory)), path_(path), reporter_(reporter) {}

  IOStatus Fsync(const IOOptions& options, IODebugContext* debug) override {
    return reporter_.Check(path_, FSDirectoryWrapper::Fsync(options, debug));
  }

  IOStatus FsyncWithDirOptions(const IOOptions& options, IODebugContext* debug, const DirFsyncOptions& reason) override {
    return reporter_.Check(path_, FSDirectoryWrapper::FsyncWithDirOptions(options, debug, reason));
  }

 private:
  const std::string path_;
  const dstore_sync_reporter_t reporter_;
};

// The first bytes of a file.
class Prefix : public FSSequentialFileOwnerWrapper {
 public:
  Prefix(std::unique_ptr<FSSequentialFile> file, uint64_t bytes) : FSSequentialFileOwnerWrapper(std::move(file)), left_(bytes) {}

  IOStatus Read(size_t bytes, const IOOptions& options, Slice* result, char* scratch, IODebugContext* debug) override {
    IOStatus status = target()->Read(std::min<uint64_t>(bytes, left_), options, result, scratch, debug);
    if (status.ok()) left_ -= result->size();
    return status;
  }

 private:
  uint64_t left_;
};

class GuardedFileSystem : public FileSystemWrapper {
 public:
  GuardedFileSystem(dstore_guard_shared_t& shared, dstore_sync_reporter_t reporter)
      : FileSystemWrapper(NewNonblockingFileSystem()), shared_(shared), reporter_(reporter) {}

  const char* Name() const override { return "DstoreGuard"; }

  IOStatus NewWritableFile(const std::string& path, const FileOptions& options, std::unique_ptr<FSWritableFile>* file,
                           IODebugContext* debug) override {
    IOStatus status = target()->NewWritableFile(path, options, file, debug);
    if (status.ok()) *file = std::make_unique<ReportingFile>(std::move(*file), path, reporter_);
    if (status.ok() && shared_.reserve_bytes > 0) *file = std::make_unique<GuardedFile>(std::move(*file), path, shared_);
    return status;
  }

  IOStatus ReopenWritableFile(const std::string& path, const FileOptions& options, std::unique_ptr<FSWritableFile>* file,
                              IODebugContext* debug) override {
    IOStatus status = target()->ReopenWritableFile(path, options, file, debug);
    if (status.ok()) *file = std::make_unique<ReportingFile>(std::move(*file), path, reporter_);
    return status;
  }

  IOStatus NewDirectory(const std::string& path, const IOOptions& options, std::unique_ptr<FSDirectory>* directory,
                        IODebugContext* debug) override {
    IOStatus status = target()->NewDirectory(path, options, directory, debug);
    if (status.ok()) *directory = std::make_unique<ReportingDirectory>(std::move(*directory), path, reporter_);
    return status;
  }

  IOStatus SyncFile(const std::string& path, const FileOptions& file_options, const IOOptions& options, bool use_fsync,
                    IODebugContext* debug) override {
    return reporter_.Check(path, target()->SyncFile(path, file_options, options, use_fsync, debug));
  }

  IOStatus NewSequentialFile(const std::string& path, const FileOptions& options, std::unique_ptr<FSSequentialFile>* file,
                             IODebugContext* debug) override {
    IOStatus status = target()->NewSequentialFile(path, options, file, debug);
    if (status.ok() && shared_.manifest_bytes_max > 0 && path.substr(path.rfind('/') + 1).starts_with("MANIFEST-")) {
      *file = std::make_unique<Prefix>(std::move(*file), shared_.manifest_bytes_max);
    }
    return status;
  }

 private:
  dstore_guard_shared_t& shared_;
  const dstore_sync_reporter_t reporter_;
};

}  // namespace

extern "C" Env* dstore_guard_attach(rocksdb_options_t* options, dstore_guard_shared_t* shared, dstore_sync_reporter_t reporter) noexcept {
  return options->rep.env = NewCompositeEnv(std::make_shared<GuardedFileSystem>(*shared, reporter)).release();
}

extern "C" void dstore_guard_destroy(Env* env) noexcept { delete env; }
