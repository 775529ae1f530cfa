//! [`OpenEntry`]: the log entry that commands currently write to, with its stamps and versions.

use dstore_storage::WriteOp;
use dstore_storage::layout::Stamp;
use dstore_wire::Outgoing;

#[derive(Debug, Default)]
pub(super) struct OpenEntry {
    /// The stamp of its first turn.
    pub(super) first_stamp: Stamp,
    /// The stamp of the current turn.
    pub(super) stamp: Stamp,
    /// That turn has ended: call [`OpenEntry::resume`] before the next command.
    pub(super) is_kept: bool,
    /// The version for the next written key.
    pub(super) next_version: u64,
    pub(super) ops: Vec<WriteOp>,
    pub(super) bytes: usize,
    /// A reply depends on this entry's time: log it even without operations.
    pub(super) carries_time: bool,
    /// Messages to publish once the entry is applied.
    pub(super) messages: Vec<Outgoing>,
    /// How many of them, at the end, are those of the last outcome and have no cause yet.
    pub(super) unsigned: usize,
    /// The positions of the operations that evict keys.
    pub(super) evictions: Vec<std::ops::Range<u64>>,
}

impl OpenEntry {
    pub(super) fn at(stamp: Stamp) -> OpenEntry {
        OpenEntry { first_stamp: stamp, stamp, next_version: stamp.as_u64(), ..OpenEntry::default() }
    }

    /// Begins another turn.
    pub(super) fn resume(&mut self, date_ms: u64) {
        self.stamp = Stamp::next(self.last_stamp().as_u64(), date_ms);
        (self.next_version, self.is_kept) = (self.stamp.as_u64(), false);
    }

    /// The highest stamp or version so far.
    pub(super) fn last_stamp(&self) -> Stamp {
        Stamp::from_u64(self.next_version - 1).max(self.stamp)
    }

    /// Whether it must be logged.
    pub(super) fn matters(&self) -> bool {
        !self.ops.is_empty() || self.carries_time || !self.messages.is_empty()
    }
}
