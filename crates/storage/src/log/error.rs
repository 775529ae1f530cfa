//! [`LogError`]: why an operation on the log failed.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dstore_ids::{LogIndex, RangeId};

use crate::position::Position;

/// Why a log operation failed; one variant per possible reaction of the caller.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LogError {
    /// Too much data is waiting to become durable. Nothing was accepted; slow down the sources of writes and try again later.
    #[error("log is busy: {backlog_bytes} bytes wait for the disk")]
    Busy {
        /// The number of waiting bytes.
        backlog_bytes: u64,
    },
    /// An entry's payload is larger than [`Log::payload_bytes_max`](super::Log::payload_bytes_max). Refuse the command that produced it.
    #[error("log entry of {bytes} bytes is larger than {bytes_max}")]
    EntryTooLarge {
        /// Its size.
        bytes: usize,
        /// The limit.
        bytes_max: usize,
    },
    /// The operation does not match the state of the log. This is a bug of the caller.
    #[error("the log of range {range} does not accept this: {what}")]
    Refused {
        /// The range.
        range: RangeId,
        /// The mismatch.
        what: String,
    },
    /// The requested entry is at or below the begin. Send a snapshot instead.
    #[error("log of range {range} begins at {begin}")]
    Compacted {
        /// The range.
        range: RangeId,
        /// The begin of its log.
        begin: Position,
    },
    /// The requested entry is after the end.
    #[error("log of range {range} has no entry {index}, it ends at {last}")]
    Unavailable {
        /// The range.
        range: RangeId,
        /// The requested index.
        index: LogIndex,
        /// The last existing index.
        last: LogIndex,
    },
    /// The disk is full. Stop the node.
    #[error("no space left for the log: {action} {path}: {error}", path = .path.display())]
    Full {
        /// The operation.
        action: &'static str,
        /// The file.
        path: PathBuf,
        /// The system's error.
        error: Arc<io::Error>,
    },
    /// The operating system reported an error. Stop the node.
    #[error("log I/O failed: {action} {path}: {error}", path = .path.display())]
    Io {
        /// The operation.
        action: &'static str,
        /// The file.
        path: PathBuf,
        /// The system's error.
        error: Arc<io::Error>,
    },
    /// The data on disk is damaged, and not by an interrupted write. Do not start; the range's entries must come from
    /// another replica.
    #[error("log is damaged: {path} at offset {offset}: {what}", path = .path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The offset in it.
        offset: u64,
        /// The error.
        what: String,
    },
    /// The file has a format that this version does not know. Nothing was changed.
    #[error("log file {path} has a format this version does not know: {what}", path = .path.display())]
    UnknownFormat {
        /// The file.
        path: PathBuf,
        /// What was found.
        what: String,
    },
    /// An earlier write or sync failed, so nothing is written any more. Contains the first failure.
    #[error("log stopped at an earlier failure: {0}")]
    Failed(Arc<LogError>),
}

impl LogError {
    /// Converts an error of a system call: [`LogError::Full`] or [`LogError::Io`].
    #[must_use]
    pub fn io(action: &'static str, path: &Path, error: io::Error) -> LogError {
        let path = path.to_owned();
        let full = matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
        let error = Arc::new(error);
        if full { LogError::Full { action, path, error } } else { LogError::Io { action, path, error } }
    }

    /// The original failure; for a [`LogError::Failed`] the one that it contains.
    pub fn into_first(self) -> LogError {
        match self {
            LogError::Failed(first) => Arc::unwrap_or_clone(first).into_first(),
            first => first,
        }
    }

    /// The error for operations after this failure.
    pub(crate) fn sticky(&self) -> LogError {
        match self {
            LogError::Failed(first) => LogError::Failed(Arc::clone(first)),
            first => LogError::Failed(Arc::new(first.clone())),
        }
    }
}
