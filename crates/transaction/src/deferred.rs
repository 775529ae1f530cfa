//! The stored form of *deferred changes*: those of a part that is too large for one log entry.
//!
//! The part's lock logs them as range-local records before the Prepare, and the Finish moves them into place, entry by entry. A
//! [`Progress`] record exists from the first of these entries to the last.

use bytes::Bytes;
use dstore_kv::Change;
use dstore_storage::RangeId;
use dstore_storage::layout::head::Head;
use dstore_storage::layout::local;
use prost::Message as _;

use crate::messages::{Id, Part, WireChange};

/// One portion of a part's deferred changes.
#[derive(Clone, PartialEq, prost::Message)]
pub struct DeferredPortion {
    /// The changes, in order. None empties a database.
    #[prost(message, repeated, tag = "1")]
    pub changes: Vec<WireChange>,
}

/// How far a Finish has moved the deferred changes. The record proves that the transaction has committed.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Progress {
    /// The number of portions that are in place.
    #[prost(uint64, tag = "1")]
    pub portions: u64,
    /// The number of changes of the next portion that are in place.
    #[prost(uint64, tag = "2")]
    pub changes: u64,
    /// The version of the next record for a feed.
    #[prost(uint64, tag = "3")]
    pub feed_version: u64,
}

impl DeferredPortion {
    /// The key of the portion with this number. `lock` is the id of the lock that has logged it.
    pub fn key(range: RangeId, lock: Id, number: u64) -> Bytes {
        local::deferred_key(range, lock.numbers(), number)
    }

    /// Decodes a stored portion; none if it or one of its changes is invalid.
    pub fn read(stored: Bytes) -> Option<DeferredPortion> {
        let is_valid = |wire: &WireChange| matches!(wire.to_change(), Some(Change::Key { .. } | Change::Sub { .. }));
        DeferredPortion::decode(stored).ok().filter(|portion| portion.changes.iter().all(is_valid))
    }
}

impl Part {
    /// Whether the part changes anything, also by deferred changes.
    pub fn has_changes(&self) -> bool {
        !self.changes.is_empty() || self.deferred_portions > 0
    }

    /// The id of the unreplicated lock under which the transaction `id` was evaluated.
    pub fn lock_id(&self, id: Id) -> Id {
        Id { number: self.lock_number, ..id }
    }

    /// Gives a deferred change the version that the part's Prepare has assigned.
    pub fn renumber_deferred(&self, change: &mut WireChange) {
        if self.first_version != 0 {
            change.renumber(self.assumptions.stamp..self.assumptions.end(), self.first_version);
        }
    }
}

impl WireChange {
    /// If the change writes a head with one of the `evaluated` versions, shifts that version as if they began at `first`.
    pub fn renumber(&mut self, evaluated: std::ops::Range<u64>, first: u64) {
        if let Some(Change::Key { record: Some(record), .. }) = self.to_change()
            && let Ok(head) = Head::decode(&record)
            && evaluated.contains(&head.version)
        {
            let renumbered = Head { version: first + (head.version - evaluated.start), ..head }.encode(b"");
            self.record = Some([renumbered, head.into_value(record)].concat().into());
        }
    }
}
