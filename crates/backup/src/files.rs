//! [`Files`]: the files of a store, in a directory or in a bucket. Their names have `/` between the parts.

use std::collections::BTreeSet;
use std::collections::hash_map::RandomState;
use std::fmt;
use std::hash::{BuildHasher, Hasher};
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};

use crate::error::StoreError;

/// What a process does with backups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Use {
    /// Reads them.
    Reads,
    /// Takes new ones, and counts on chunks that are there.
    Adds,
    /// Removes some.
    Removes,
}

/// Until it is dropped, nobody removes what its owner needs, or uses what its owner removes.
pub(crate) trait Claim: fmt::Debug + Send + Sync {
    /// Whether it was valid all the time.
    fn is_held(&self) -> bool {
        true
    }
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // No operation under these locks can leave inconsistent state.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A time in milliseconds since the Unix epoch.
pub(crate) fn ms_of(time: SystemTime) -> u64 {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// The date in milliseconds.
pub(crate) fn now_ms() -> u64 {
    ms_of(SystemTime::now())
}

/// A number that no other process has.
pub(crate) fn unique() -> u64 {
    RandomState::new().build_hasher().finish()
}

/// A file or a directory in a directory.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Listed {
    /// Its whole name.
    pub(crate) name: String,
    pub(crate) bytes: u64,
    pub(crate) is_directory: bool,
    /// Whether it is in a storage class that cannot be read at once.
    pub(crate) is_cold: bool,
    /// When it was last written, in milliseconds since the Unix epoch. The current time if that is unknown: somebody may still write to it.
    pub(crate) changed_ms: u64,
}

impl Listed {
    /// The last part of its name.
    pub(crate) fn last_part(&self) -> &str {
        self.name.rsplit('/').next().unwrap_or_default()
    }
}

/// See the [module](self). Can be used from several threads.
pub(crate) trait Files: fmt::Debug + Send + Sync {
    /// How messages name a file.
    fn shown(&self, name: &str) -> PathBuf;

    /// The content of a file. None if there is none. It stops at `bytes_max`: see [`StoreError::is_too_large`].
    fn read(&self, name: &str, bytes_max: u64) -> Result<Option<Vec<u8>>, StoreError>;

    /// Whether a file exists, is not empty, and can be read. The answer may be as old as the last [`Files::sync`].
    fn has(&self, name: &str) -> Result<bool, StoreError>;

    /// Writes a file, which has its name only when it is complete. Failures may be reported by a later call, at the latest by [`Files::sync`].
    fn write(&self, name: &str, bytes: Vec<u8>) -> Result<(), StoreError>;

    /// Returns when everything is durable that this process has written or removed. In a file system, also what others have written to these
    /// directories.
    fn sync(&self, directories: &BTreeSet<String>) -> Result<(), StoreError>;

    /// Adds to the end of a file, durably, or creates it. `warn` is told why an attempt is repeated.
    fn append(&self, name: &str, bytes: &[u8], warn: &dyn Fn(String)) -> Result<(), StoreError>;

    /// Whether files can grow. If not, [`Files::append`] writes the whole file.
    fn can_grow(&self) -> bool;

    /// What is in a directory, in order; nothing if it does not exist.
    fn list(&self, directory: &str) -> Result<Vec<Listed>, StoreError>;

    /// All files in a directory and those below it, in order.
    fn list_below(&self, directory: &str) -> Result<Vec<Listed>, StoreError>;

    /// Removes what killed processes have left behind incomplete.
    fn remove_unfinished(&self) -> Result<(), StoreError>;

    /// Removes a file. As for [`Files::write`], failures may be reported later.
    fn remove(&self, name: &str) -> Result<(), StoreError>;

    /// Makes sure that no process removes files while others use them.
    fn claim(&self, purpose: Use) -> Result<Box<dyn Claim>, StoreError>;
}
