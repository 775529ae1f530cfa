//! [`StorageBackend`] hides whether backups are in a local directory or in an S3 bucket.
//!
//! File names are relative paths, separated by `/`. A write is atomic, but is known to be durable only after `sync`.

use std::collections::BTreeSet;
use std::collections::hash_map::RandomState;
use std::fmt;
use std::hash::{BuildHasher, Hasher};
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};

use crate::error::StoreError;

/// The directories of the archived logs, of a single range and of several.
pub(crate) const LOG_DIR: &str = "log";
pub(crate) const RESTORE_POINTS_DIR: &str = "points";
/// The directory of the records that say where the archives end.
pub(crate) const ENDS_DIR: &str = "ends";
/// The directory of the claims in a bucket, and the file that is locked in a directory.
pub(crate) const CLAIMS_DIR: &str = "claims";
pub(crate) const LOCK_FILE: &str = "LOCK";

/// Whether `name` is the path of a log file that is written by appending, so that a crash can tear its end. The name of any other
/// log file also says where it ends.
pub(crate) fn is_appendable(name: &str) -> bool {
    let is_log = name.split_once('/').is_some_and(|(top, _)| [LOG_DIR, RESTORE_POINTS_DIR].contains(&top));
    is_log && name.rsplit('/').next().is_some_and(|file| file.matches('-').count() == 1)
}

/// The access mode of a store, which decides the lock or lease that a process takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AccessMode {
    /// The process only reads backups.
    Reads,
    /// The process adds backups. New backups reuse existing chunks, so no other process may remove chunks meanwhile.
    Adds,
    /// The process removes backups, and so needs exclusive access to the store.
    Removes,
}

/// A lock or lease on a backup store, which is released on drop. It keeps other processes from removing files that the holder needs, and
/// from using files that the holder removes.
pub(crate) trait StoreLock: fmt::Debug + Send + Sync {
    /// Whether the lock or lease has been valid without interruption.
    fn is_held(&self) -> bool {
        true
    }
}

/// The lock of a process that excludes no other.
#[derive(Debug)]
pub(crate) struct NoLock;

impl StoreLock for NoLock {}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // Ignore poisoning: no critical section can leave inconsistent state.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A time in milliseconds since the Unix epoch.
pub(crate) fn unix_ms(time: SystemTime) -> u64 {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// The current time in milliseconds since the Unix epoch.
pub(crate) fn now_ms() -> u64 {
    unix_ms(SystemTime::now())
}

/// A random number, for file names that must differ between processes.
pub(crate) fn random_id() -> u64 {
    RandomState::new().build_hasher().finish()
}

/// An entry of a directory listing.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct DirEntry {
    /// The path, relative to the root of the store.
    pub(crate) name: String,
    pub(crate) bytes: u64,
    pub(crate) is_directory: bool,
    /// Whether the object is in an archival storage class, such as Glacier, and cannot be read directly.
    pub(crate) is_cold: bool,
    /// When the file was last written, in Unix milliseconds. If unknown, the current time, since a process may still be writing the file.
    pub(crate) changed_ms: u64,
}

impl DirEntry {
    /// The last component of the path.
    pub(crate) fn file_name(&self) -> &str {
        self.name.rsplit('/').next().unwrap_or_default()
    }
}

/// A file as it was read.
pub(crate) struct FileContent {
    pub(crate) bytes: Vec<u8>,
    /// The size that a listing gives for these bytes. It is larger than theirs if the file is encrypted.
    pub(crate) stored_bytes: u64,
}

/// The storage backend of a store: a directory or a bucket. Can be used from several threads.
pub(crate) trait StorageBackend: fmt::Debug + Send + Sync {
    /// The full path or URL of a file, for messages.
    fn display_path(&self, name: &str) -> PathBuf;

    /// Reads a file, or returns `None` if it does not exist. Fails if the file is larger than `bytes_max`; [`StoreError::is_too_large`]
    /// identifies that error.
    fn read(&self, name: &str, bytes_max: u64) -> Result<Option<Vec<u8>>, StoreError>;

    /// Like [`StorageBackend::read`], but also returns the stored size.
    fn read_with_stored_size(&self, name: &str, bytes_max: u64) -> Result<Option<FileContent>, StoreError> {
        Ok(self.read(name, bytes_max)?.map(|bytes| FileContent { stored_bytes: bytes.len() as u64, bytes }))
    }

    /// Whether a file exists, is not empty, and can be read. The result may be cached, and so may miss changes by other processes since the
    /// last [`StorageBackend::sync`].
    fn has(&self, name: &str) -> Result<bool, StoreError>;

    /// Writes a file atomically. Failures may be reported by a later call, at the latest by [`StorageBackend::sync`].
    fn write(&self, name: &str, bytes: Vec<u8>) -> Result<(), StoreError>;

    /// Waits until all writes and removals of this process are durable. In a file system, this includes the files that other processes have
    /// written to `directories`.
    fn sync(&self, directories: &BTreeSet<String>) -> Result<(), StoreError>;

    /// Appends to a file durably, and creates the file if needed. `warn` receives the reason for each retry.
    fn append(&self, name: &str, bytes: &[u8], warn: &dyn Fn(String)) -> Result<(), StoreError>;

    /// Uploads a whole file to a backend whose files cannot grow. An earlier attempt may have stored it without a confirmation, and a
    /// bucket may refuse to replace it. That is no failure.
    fn upload_once(&self, name: &str, bytes: &[u8], warn: &dyn Fn(String)) -> Result<(), StoreError> {
        let is_stored = || self.read(name, bytes.len() as u64).is_ok_and(|stored| stored.as_deref() == Some(bytes));
        match self.append(name, bytes, warn) {
            Err(error @ StoreError::Io { .. }) => {
                // The read may be refused too, and is repeated for a long time without a word.
                warn(error.to_string());
                if is_stored() { Ok(()) } else { Err(error) }
            }
            result => result,
        }
    }

    /// The offset at which the next append to a file begins. Always 0 if files cannot grow.
    fn append_offset(&self, _name: &str) -> Result<u64, StoreError> {
        Ok(0)
    }

    /// Whether files can grow. If not, [`StorageBackend::append`] writes the whole file.
    fn supports_append(&self) -> bool;

    /// The entries of a directory, sorted by name; empty if it does not exist.
    fn list(&self, directory: &str) -> Result<Vec<DirEntry>, StoreError>;

    /// All files in a directory and those below it, in order.
    fn list_recursive(&self, directory: &str) -> Result<Vec<DirEntry>, StoreError>;

    /// Removes the temporary files that killed processes have left.
    fn remove_temp_files(&self) -> Result<(), StoreError>;

    /// Removes a file. Failures may be reported by a later call, at the latest by [`StorageBackend::sync`].
    fn remove(&self, name: &str) -> Result<(), StoreError>;

    /// Returns the files that a bucket has refused to remove since the last call, each with the error. A refusal fails no other call,
    /// since a bucket may protect objects until they reach some age. Call [`StorageBackend::sync`] first.
    fn take_refused_removals(&self) -> Vec<(String, StoreError)> {
        Vec::new()
    }

    /// Takes a lock or lease, so that no process removes files while others use them.
    fn acquire_lock(&self, purpose: AccessMode) -> Result<Box<dyn StoreLock>, StoreError>;
}
