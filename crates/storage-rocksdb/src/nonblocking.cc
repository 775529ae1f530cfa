// The file system behind `nonblocking.rs`. RocksDB's own files hide their descriptors, and ignore a read's timeout.

#include <fcntl.h>
#include <sys/stat.h>
#include <sys/uio.h>
#include <unistd.h>

#include <cerrno>
#include <system_error>

#include "rocksdb/file_system.h"

using namespace rocksdb;

namespace {

bool MayWait(const IOOptions& options) { return options.timeout.count() == 0; }

// The status for `errno`.
IOStatus LastError(const char* action, const std::string& path) {
  const int code = errno;
  const std::string context = action + (" " + path), cause = std::generic_category().message(code);
  return code == ENOENT ? IOStatus::PathNotFound(context, cause) : IOStatus::IOError(context, cause);
}

// A table or blob file that is open for reading.
class DataFile : public FSRandomAccessFile {
 public:
  DataFile(int descriptor, const std::string& path) : descriptor_(descriptor), path_(path) {}
  ~DataFile() override { close(descriptor_); }

  IOStatus Read(uint64_t offset, size_t bytes, const IOOptions& options, Slice* result, char* scratch, IODebugContext*) const override {
    *result = Slice(scratch, 0);
    return MayWait(options) ? ReadFromDisk(offset, bytes, result, scratch) : ReadFromPageCache(offset, bytes, result, scratch);
  }

  IOStatus Prefetch(uint64_t offset, size_t bytes, const IOOptions&, IODebugContext*) override {
    return readahead(descriptor_, offset, bytes) == 0 ? IOStatus::OK() : LastError("read ahead in", path_);
  }

  void Hint(AccessPattern pattern) override {
    if (pattern == kRandom) posix_fadvise(descriptor_, 0, 0, POSIX_FADV_RANDOM);
  }

  IOStatus GetFileSize(uint64_t* bytes) override {
    struct stat figures;
    if (fstat(descriptor_, &figures) != 0) return LastError("look at", path_);
    *bytes = figures.st_size;
    return IOStatus::OK();
  }

 private:
  IOStatus ReadFromDisk(uint64_t offset, size_t bytes, Slice* result, char* scratch) const {
    size_t done = 0;
    while (done < bytes) {
      const ssize_t read = pread(descriptor_, scratch + done, bytes - done, offset + done);
      if (read == 0) break;
      if (read < 0 && errno != EINTR) return LastError("read", path_);
      if (read > 0) done += read;
    }
    *result = Slice(scratch, done);
    return IOStatus::OK();
  }

  // Anything but all bytes is left to a read that may wait, which then reports the true error or the end of the file.
  IOStatus ReadFromPageCache(uint64_t offset, size_t bytes, Slice* result, char* scratch) const {
    const iovec buffer{scratch, bytes};
    if (preadv2(descriptor_, &buffer, 1, offset, RWF_NOWAIT) != static_cast<ssize_t>(bytes)) {
      posix_fadvise(descriptor_, offset, bytes, POSIX_FADV_WILLNEED);
      return IOStatus::TimedOut();
    }
    *result = Slice(scratch, bytes);
    return IOStatus::OK();
  }

  const int descriptor_;
  const std::string path_;
};

class NonblockingFileSystem : public FileSystemWrapper {
 public:
  NonblockingFileSystem() : FileSystemWrapper(FileSystem::Default()) {}

  const char* Name() const override { return "DstoreNonblocking"; }

  IOStatus NewRandomAccessFile(const std::string& path, const FileOptions& options, std::unique_ptr<FSRandomAccessFile>* file,
                               IODebugContext*) override {
    // RocksDB would keep a table open without its filter if that alone timed out.
    if (!MayWait(options.io_options)) return IOStatus::TimedOut();
    const int descriptor = TEMP_FAILURE_RETRY(open(path.c_str(), O_RDONLY | O_CLOEXEC));
    if (descriptor < 0) return LastError("open", path);
    *file = std::make_unique<DataFile>(descriptor, path);
    return IOStatus::OK();
  }
};

}  // namespace

std::shared_ptr<FileSystem> NewNonblockingFileSystem() { return std::make_shared<NonblockingFileSystem>(); }
