//! The errors of backups. Each [`StoreError`] names the file, directory or bucket concerned.

use std::io;
use std::path::{Path, PathBuf};

use dstore_storage::date::time;

/// An error of a backup directory or bucket.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// A file cannot be read or written.
    #[error("cannot {verb} {path}: {error}", path = .path.display())]
    Io {
        /// The failed operation: `read`, `write`, `remove` or `use`.
        verb: &'static str,
        /// The path or URL of the affected file.
        path: PathBuf,
        /// The system's error.
        error: io::Error,
    },
    /// A request to a bucket has used up its retries on transient errors.
    #[error("cannot {verb} {path}: {error}", path = .path.display())]
    Unavailable {
        /// The failed operation: `read`, `write` or `remove`.
        verb: &'static str,
        /// The path or URL of the affected file.
        path: PathBuf,
        /// The error of the last attempt.
        error: io::Error,
    },
    /// An object is in an archival storage class, such as Glacier.
    #[error("{path} is in cold storage: retrieve it first", path = .path.display())]
    Cold {
        /// The URL of the object.
        path: PathBuf,
    },
    /// A file that the running archive needs was deleted, cut short, or moved to cold storage.
    #[error("{path} is gone", path = .path.display())]
    Vanished {
        /// The path or URL of the file.
        path: PathBuf,
    },
    /// The directory or bucket is not a backup store: it has no `FORMAT` file.
    #[error("{path} has no backups: there is no file FORMAT", path = .path.display())]
    NotAStore {
        /// The location of the backup store.
        path: PathBuf,
    },
    /// The store has an unknown format, from another version of dstore.
    #[error("{path} has a format that this version of dstore does not know: {found}", path = .path.display())]
    Format {
        /// The location of the backup store.
        path: PathBuf,
        /// The text of the `FORMAT` file.
        found: String,
    },
    /// The store is encrypted, and no key is given.
    #[error("the backups in {path} are encrypted: name their key with --key-file; a node takes it from its backup_key_file", path = .path.display())]
    KeyMissing {
        /// The location of the backup store.
        path: PathBuf,
    },
    /// The store is encrypted with another key.
    #[error("wrong key: the backups in {path} are encrypted with another key than the one in {key_file}", path = .path.display(), key_file = .key_file.display())]
    WrongKey {
        /// The location of the backup store.
        path: PathBuf,
        /// The file of the key that was given.
        key_file: PathBuf,
    },
    /// A key is given, but the store is not encrypted.
    #[error("the backups in {path} are not encrypted, but the key {key_file} is given: leave the key out, or use a new place for encrypted backups", path = .path.display(), key_file = .key_file.display())]
    NotEncrypted {
        /// The location of the backup store.
        path: PathBuf,
        /// The file of the key that was given.
        key_file: PathBuf,
    },
    /// Another process holds a conflicting lock or lease on the store.
    #[error("another process uses the backups in {path}{}", if *.may_be_dead { ", or has just been killed" } else { "" }, path = .path.display())]
    InUse {
        /// The location of the backup store.
        path: PathBuf,
        /// Whether the lease's holder may have crashed without releasing it.
        may_be_dead: bool,
    },
    /// This process did not renew its lease on a bucket in time.
    #[error("{path} could not be reached for a while, and another process may have removed files meanwhile: start again", path = .path.display())]
    LeaseExpired {
        /// The URL of the bucket.
        path: PathBuf,
    },
    /// In a single-range cluster's log archive, entries are missing between a backup and the archive file `path`.
    #[error("the archived log has a gap: it ends at entry {last}, and {path} begins behind entry {after}", path = .path.display())]
    NotArchived {
        /// The index of the last entry before the gap.
        last: u64,
        /// The archive has every write that was acknowledged until this time, in milliseconds; 0 if nothing is
        /// archived.
        covered_ms: u64,
        /// The log index just before the first entry of the file `path`.
        after: u64,
        /// The first file after the gap.
        path: PathBuf,
    },
    /// In a multi-range cluster's log archive, entries are missing between a backup and the archive file `path`.
    #[error("the archived log has a gap: it ends at {} UTC, and {path} begins later", time(*.end_ms), path = .path.display())]
    Interrupted {
        /// The last time that can be restored, in milliseconds since the Unix epoch.
        end_ms: u64,
        /// The first file after the gap.
        path: PathBuf,
    },
    /// The existing archive has entries beyond the new backup's log position that the cluster does not have, as happens when the cluster's
    /// disks are rolled back. A restore of the new backup would wrongly replay those entries.
    #[error("the archive in {path} has writes that this cluster lacks, as if its disks were set back: use a new place for its backups", path = .path.display())]
    OtherHistory {
        /// The location of the backup store.
        path: PathBuf,
    },
    /// The cluster has begun a later era of timestamps than that of its backups here. The times of an archive never fall, so it would
    /// label all further writes with the wrong date. A new backup would sort before those with that date.
    #[error("the cluster's time was reset, and these backups cannot go back in time: give the backups a new place")]
    TimeWasReset,
    /// There is no backup of this name.
    #[error("there is no backup {name} in {path}", path = .path.display())]
    NoBackup {
        /// The name of the requested backup.
        name: String,
        /// The location of the backup store.
        path: PathBuf,
    },
    /// A file is corrupt, or inconsistent with other files.
    #[error("{path} is damaged: {why}", path = .path.display())]
    Damaged {
        /// The path or URL of the affected file.
        path: PathBuf,
        /// A description of the damage.
        why: String,
    },
}

impl StoreError {
    /// Whether a read failed because the file is larger than the caller's size limit.
    pub(crate) fn is_too_large(&self) -> bool {
        matches!(self, StoreError::Io { error, .. } if error.kind() == io::ErrorKind::FileTooLarge)
    }
}

/// Returns a function for `map_err` that adds the operation and the path to an I/O error.
pub(crate) fn io_error_context(verb: &'static str, path: &Path) -> impl FnOnce(io::Error) -> StoreError {
    let path = path.to_owned();
    move |error| StoreError::Io { verb, path, error }
}
