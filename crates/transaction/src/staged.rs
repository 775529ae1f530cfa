//! [`StagedPortion`]: the records of one log entry of a large write. They may wait in a file, which only another thread may read.

use std::collections::VecDeque;
use std::fmt;
use std::sync::{Arc, OnceLock};

use dstore_kv::{Changes, ViewError};
use dstore_storage::RangeId;

/// The records of a large write for one log entry, in memory or in a scratch file.
#[derive(Debug)]
pub struct StagedPortion {
    changes: Arc<OnceLock<Changes>>,
    load: Option<PortionLoad>,
    is_deferred: bool,
}

/// The job that brings a [`StagedPortion`] into memory.
pub struct PortionLoad {
    read: Box<dyn FnOnce() -> Result<Changes, ViewError> + Send + Sync>,
    into: Arc<OnceLock<Changes>>,
}

impl StagedPortion {
    /// A portion that needs no load.
    pub fn in_memory(changes: Changes) -> StagedPortion {
        StagedPortion { changes: Arc::new(changes.into()), load: None, is_deferred: false }
    }

    /// A portion that this function reads.
    pub fn stored(read: impl FnOnce() -> Result<Changes, ViewError> + Send + Sync + 'static) -> StagedPortion {
        let changes = Arc::new(OnceLock::new());
        let load = Some(PortionLoad { read: Box::new(read), into: changes.clone() });
        StagedPortion { load, changes, is_deferred: false }
    }

    /// The same records as [deferred changes](crate::DeferredPortion), instead of those of a new value.
    #[must_use]
    pub fn deferred(self) -> StagedPortion {
        StagedPortion { is_deferred: true, ..self }
    }
}

/// The portions of a long write or a transaction that are not logged yet, range by range. One at a time is loaded and logged.
#[derive(Debug, Default)]
pub struct PortionQueue {
    left: VecDeque<(RangeId, StagedPortion)>,
    number: u64,
    has_begun: bool,
}

impl PortionQueue {
    /// Adds the portions of the next range.
    pub fn extend(&mut self, range: RangeId, portions: Vec<StagedPortion>) {
        self.left.extend(portions.into_iter().map(|portion| (range, portion)));
    }

    /// Whether no portion is left.
    pub fn is_empty(&self) -> bool {
        self.left.is_empty()
    }

    /// The range of the current portion.
    pub fn range(&self) -> Option<RangeId> {
        self.left.front().map(|(range, _)| *range)
    }

    /// How many portions that range has logged.
    pub fn number(&self) -> u64 {
        self.number
    }

    /// Whether the current portion has deferred changes.
    pub fn is_deferred(&self) -> bool {
        self.left.front().is_some_and(|(_, portion)| portion.is_deferred)
    }

    /// Whether any range has logged a portion.
    pub fn has_begun(&self) -> bool {
        self.has_begun
    }

    /// The job that loads the current portion, if that is needed and was not taken before.
    pub fn take_load(&mut self) -> Option<PortionLoad> {
        self.left.front_mut()?.1.load.take()
    }

    /// False while the current portion is not in memory.
    pub fn is_loaded(&self) -> bool {
        self.is_empty() || self.changes().is_some()
    }

    /// The records of the current portion, once they are in memory.
    pub fn changes(&self) -> Option<&Changes> {
        self.left.front()?.1.changes.get()
    }

    /// The current portion is logged.
    pub fn advance(&mut self) {
        let logged = self.left.pop_front().map(|(range, _)| range);
        self.number = if self.range() == logged { self.number + 1 } else { 0 };
        self.has_begun = true;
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
