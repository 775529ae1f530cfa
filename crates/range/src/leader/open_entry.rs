//! [`OpenEntry`]: the log entry that commands currently write to, before it is proposed.
//!
//! To batch writes, the entry may stay open for several event loop iterations. Its timestamp advances in each iteration, past all earlier
//! timestamps and key versions, so that later commands see the current time.

use dstore_kv::Arena;
use dstore_storage::WriteOp;
use dstore_storage::layout::Stamp;
use dstore_wire::Outgoing;

use super::new_generations::NewGenerations;

#[derive(Debug, Default)]
pub(super) struct OpenEntry {
    /// The timestamp at which the leader began to build this log entry.
    pub(super) first_stamp: Stamp,
    /// The timestamp of the current event loop iteration.
    pub(super) stamp: Stamp,
    /// Whether `stamp` is outdated, because it was taken in an earlier event loop iteration. If so, call [`OpenEntry::refresh_timestamp`]
    /// before adding the next command to this log entry.
    pub(super) is_kept: bool,
    /// The version for the next written key.
    pub(super) next_version: u64,
    pub(super) ops: Vec<WriteOp>,
    pub(super) bytes: usize,
    /// Whether a reply depends on this entry's timestamp, so that the entry must be logged even without operations.
    pub(super) carries_time: bool,
    /// Messages to publish once the entry is applied.
    pub(super) messages: Vec<Outgoing>,
    /// How many messages at the end of `messages` are not yet marked with the request that published them. They all come from the last
    /// command.
    pub(super) untagged: usize,
    /// The positions of the operations that evict keys.
    pub(super) evictions: Vec<std::ops::Range<u64>>,
    /// Which operations are the sweep's, as [the mark](dstore_storage::layout::local::swept_key) says. Empty without a mark.
    pub(super) swept: Vec<u8>,
    pub(super) new_generations: NewGenerations,
    /// A database whose size record is among `ops`. Further changes of its size are written into that record when the entry is proposed.
    pub(super) sized_db: Option<u8>,
    /// Whether that record lacks such changes.
    pub(super) is_size_outdated: bool,
    /// The memory for the records of single commands. None while it is lent to one.
    pub(super) arena: Option<Arena>,
}

impl OpenEntry {
    pub(super) fn at(stamp: Stamp) -> OpenEntry {
        OpenEntry {
            first_stamp: stamp,
            stamp,
            next_version: stamp.as_u64(),
            arena: Some(Arena::default()),
            ..OpenEntry::default()
        }
    }

    /// Advances this log entry's timestamp, so that commands which join the entry in a later event loop iteration see the current time.
    pub(super) fn refresh_timestamp(&mut self, date_ms: u64) {
        self.stamp = Stamp::next(self.last_timestamp().as_u64(), date_ms);
        (self.next_version, self.is_kept) = (self.stamp.as_u64(), false);
    }

    /// Returns the highest timestamp that this log entry has used. Key versions count as timestamps too.
    pub(super) fn last_timestamp(&self) -> Stamp {
        Stamp::from_u64(self.next_version - 1).max(self.stamp)
    }

    /// Whether the leader must propose this entry to Raft. It must if the entry has writes or Pub/Sub messages, or if a reply depends on
    /// the entry's timestamp.
    pub(super) fn must_be_logged(&self) -> bool {
        !self.ops.is_empty() || self.carries_time || !self.messages.is_empty()
    }
}
