//! [`StagedPortion`]: the records of one log entry of a large new value. They may wait in a file, which only another thread may read.

use std::fmt;
use std::sync::{Arc, OnceLock};

use dstore_kv::{Changes, ViewError};

/// The records of a large new value for one log entry, in memory or in a scratch file.
#[derive(Debug)]
pub struct StagedPortion {
    changes: Arc<OnceLock<Changes>>,
    load: Option<PortionLoad>,
}

/// The job that brings a [`StagedPortion`] into memory.
pub struct PortionLoad {
    read: Box<dyn FnOnce() -> Result<Changes, ViewError> + Send + Sync>,
    into: Arc<OnceLock<Changes>>,
}

impl StagedPortion {
    /// A portion that needs no load.
    pub fn in_memory(changes: Changes) -> StagedPortion {
        StagedPortion { changes: Arc::new(changes.into()), load: None }
    }

    /// A portion that this function reads.
    pub fn stored(read: impl FnOnce() -> Result<Changes, ViewError> + Send + Sync + 'static) -> StagedPortion {
        let changes = Arc::new(OnceLock::new());
        StagedPortion { load: Some(PortionLoad { read: Box::new(read), into: changes.clone() }), changes }
    }

    /// The job that loads it, if that is needed and was not taken before.
    pub fn take_load(&mut self) -> Option<PortionLoad> {
        self.load.take()
    }

    /// Its records, once they are in memory.
    pub fn changes(&self) -> Option<&Changes> {
        self.changes.get()
    }
}

impl PortionLoad {
    /// Reads the records. May block on the disk.
    ///
    /// # Errors
    ///
    /// The disk has failed: the node must stop.
    pub fn run(self) -> Result<(), ViewError> {
        _ = self.into.set((self.read)()?);
        Ok(())
    }
}

impl fmt::Debug for PortionLoad {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PortionLoad").finish_non_exhaustive()
    }
}
