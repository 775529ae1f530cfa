//! [`StoreError`]: why backups cannot be used.

use std::io;
use std::path::{Path, PathBuf};

use dstore_storage::date::time;

/// Why a place with backups cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// A file cannot be read or written.
    #[error("cannot {verb} {path}: {error}", path = .path.display())]
    Io {
        /// `read`, `write`, `remove` or `use`.
        verb: &'static str,
        /// The file.
        path: PathBuf,
        /// The system's error.
        error: io::Error,
    },
    /// A bucket has failed again and again, in a way that may pass.
    #[error("cannot {verb} {path}: {error}", path = .path.display())]
    Unavailable {
        /// `read`, `write` or `remove`.
        verb: &'static str,
        /// The file.
        path: PathBuf,
        /// The last failure.
        error: io::Error,
    },
    /// It has no backups, but other files.
    #[error("{path} has no backups: there is no file FORMAT", path = .path.display())]
    Foreign {
        /// The directory.
        path: PathBuf,
    },
    /// Another version of dstore has written it.
    #[error("{path} has a format that this version of dstore does not know: {found}", path = .path.display())]
    Format {
        /// The directory.
        path: PathBuf,
        /// Its format.
        found: String,
    },
    /// Another process uses it.
    #[error("another process uses the backups in {path}{}", if *.may_be_dead { ", or was killed within the last 10 minutes" } else { "" }, path = .path.display())]
    InUse {
        /// The directory.
        path: PathBuf,
        /// Whether it may have ended without saying so.
        may_be_dead: bool,
    },
    /// Its claim on a bucket was not renewed in time.
    #[error("{path} could not be reached for minutes, and another process may have removed files meanwhile: start again", path = .path.display())]
    Unclaimed {
        /// The place.
        path: PathBuf,
    },
    /// The log was not archived between a backup and this file.
    #[error("the archived log has a gap: it ends at entry {last}, and {path} begins behind entry {after}", path = .path.display())]
    NotArchived {
        /// The last entry that is there.
        last: u64,
        /// Everything is archived that was acknowledged until this time, in milliseconds; 0 if nothing is.
        covered_ms: u64,
        /// The entry behind which the file begins.
        after: u64,
        /// The file.
        path: PathBuf,
    },
    /// The same with several ranges.
    #[error("the archived log has a gap: it ends at {} UTC, and {path} begins later", time(*.end_ms), path = .path.display())]
    Interrupted {
        /// The last time that can be restored, in milliseconds since the Unix epoch.
        end_ms: u64,
        /// The file.
        path: PathBuf,
    },
    /// The archive goes on behind a new backup with entries that the cluster does not have. A restore would replay them.
    #[error("the archive in {path} has writes that this cluster lacks, as if its disks were set back: use a new place for its backups", path = .path.display())]
    OtherHistory {
        /// The place.
        path: PathBuf,
    },
    /// There is no backup of this name.
    #[error("there is no backup {name} in {path}", path = .path.display())]
    NoBackup {
        /// The name.
        name: String,
        /// The directory.
        path: PathBuf,
    },
    /// A file is not as it was written.
    #[error("{path} is damaged: {why}", path = .path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        why: String,
    },
}

impl StoreError {
    /// Whether a file exceeds the limit that it was read with.
    pub(crate) fn is_too_large(&self) -> bool {
        matches!(self, StoreError::Io { error, .. } if error.kind() == io::ErrorKind::FileTooLarge)
    }
}

/// Says what failed, and with which file.
pub(crate) fn at(verb: &'static str, path: &Path) -> impl FnOnce(io::Error) -> StoreError {
    let path = path.to_owned();
    move |error| StoreError::Io { verb, path, error }
}
