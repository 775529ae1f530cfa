//! [`LogHost`]: gives the log of a test's node a size, for the quota of archives.

use std::sync::Arc;

use bytes::Bytes;
use dstore_node::{Host, LogUse, Usage};
use dstore_storage::scratch::ScratchStorage;
use dstore_storage::{Log, MemoryLog};

use super::Nowhere;

/// What each entry adds to the size of a log.
pub(crate) const LOG_BYTES_PER_ENTRY: u64 = 100;

/// A host that knows only the size of its log.
pub(super) struct LogHost(pub(super) Arc<MemoryLog>);

impl Host for LogHost {
    fn usage(&self) -> Usage {
        Nowhere.usage()
    }

    fn log(&self) -> LogUse {
        LogUse { bytes: self.0.stats().entries * LOG_BYTES_PER_ENTRY, ..LogUse::default() }
    }

    fn scratch(&self) -> Arc<dyn ScratchStorage> {
        Nowhere.scratch()
    }

    fn secrets(&self) -> Vec<Bytes> {
        Nowhere.secrets()
    }
}
