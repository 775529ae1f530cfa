//! Maps the errors of RocksDB and of the system to those of the engine.

use std::io;
use std::path::Path;

use dstore_storage::EngineError;
use rocksdb::ErrorKind;

/// Maps RocksDB's error to the engine's. RocksDB's errors can only be distinguished by their text.
pub(crate) fn classify(error: &rocksdb::Error) -> EngineError {
    let text = error.as_ref().to_owned();
    if is_full(&text) {
        return EngineError::Full(text);
    }
    match error.kind() {
        ErrorKind::Incomplete | ErrorKind::Busy | ErrorKind::TimedOut | ErrorKind::TryAgain => EngineError::Busy(text),
        ErrorKind::Corruption => EngineError::Corrupt(text),
        _ => EngineError::Io(text),
    }
}

/// Whether the text of an error says that the disk is full.
pub(crate) fn is_full(text: &str) -> bool {
    text.contains("No space left on device") || text.contains("Disk quota exceeded")
}

/// As `classify`, for reads. A read that must not use files is "incomplete", and one that must not wait for the disk "timed out".
pub(crate) fn classify_read(error: &rocksdb::Error) -> EngineError {
    if matches!(error.kind(), ErrorKind::Incomplete | ErrorKind::TimedOut) {
        EngineError::WouldBlock
    } else {
        classify(error)
    }
}

/// Maps an error of the system. `action` says what was done with `path`.
pub(crate) fn io_error(action: &str, path: &Path, error: &io::Error) -> EngineError {
    let text = format!("{action} {}: {error}", path.display());
    if error.kind() == io::ErrorKind::StorageFull { EngineError::Full(text) } else { EngineError::Io(text) }
}
