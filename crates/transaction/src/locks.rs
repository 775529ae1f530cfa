//! [`Locks`]: the keys that one piece of work reads and writes; and [`LockBag`]: the locks of many, to be searched at once.

use std::ops::Range;

use bytes::Bytes;

use crate::key_set::{KeyBag, KeySet};
use crate::messages::{LockRequest, Part, WireLocks};

/// The keys that some work reads and writes in one range. Readers share a key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Locks {
    /// Others must not write these keys.
    pub reads: KeySet,
    /// Others must not lock these keys.
    pub writes: KeySet,
}

impl Locks {
    /// Locks that only keep writers away.
    pub fn shared(reads: KeySet) -> Locks {
        Locks { reads, writes: KeySet::default() }
    }

    /// The locks that a part needs to be prepared.
    pub fn of(part: &Part) -> Locks {
        Locks::from(&part.locks)
    }

    /// The locks that a prepared part holds until its Finish.
    pub fn held_by(part: &Part) -> Locks {
        Locks::from(part.held_locks())
    }

    /// Whether these are locks of a change of the metadata.
    pub fn change_metadata(&self) -> bool {
        !self.writes.spans().is_empty() && self.writes.covers(&KeySet::metadata_version())
    }

    /// Adds the keys of other locks.
    pub fn join(&mut self, other: &Locks) {
        self.reads.join(&other.reads);
        self.writes.join(&other.writes);
    }

    /// Whether all keys are in a span.
    pub fn are_within(&self, span: &Range<Bytes>) -> bool {
        self.reads.is_within(span) && self.writes.is_within(span)
    }

    /// Whether these are the locks of a change of the metadata, in a range whose keys it does not use.
    pub fn only_pause_range(&self) -> bool {
        self.reads.is_empty() && self.writes == KeySet::everything()
    }

    /// Whether two owners cannot have these locks at the same time.
    pub fn conflict_with(&self, other: &Locks) -> bool {
        self.writes.meets(&other.writes) || self.writes.meets(&other.reads) || self.reads.meets(&other.writes)
    }
}

impl Part {
    /// The locks that the part holds from its Prepare to its Finish.
    pub fn held_locks(&self) -> &WireLocks {
        self.held.as_deref().unwrap_or(&self.locks)
    }
}

impl From<&WireLocks> for Locks {
    fn from(wire: &WireLocks) -> Locks {
        Locks { reads: (&wire.reads).into(), writes: (&wire.writes).into() }
    }
}

impl From<&LockRequest> for Locks {
    fn from(request: &LockRequest) -> Locks {
        Locks { reads: (&request.reads).into(), writes: (&request.writes).into() }
    }
}

impl From<&Locks> for WireLocks {
    fn from(locks: &Locks) -> WireLocks {
        WireLocks { reads: (&locks.reads).into(), writes: (&locks.writes).into() }
    }
}

/// The locks of many owners together.
#[derive(Debug, Default)]
pub struct LockBag {
    reads: KeyBag,
    writes: KeyBag,
}

impl LockBag {
    /// Counts the locks of one more owner.
    pub fn add(&mut self, locks: &Locks) {
        self.reads.add(&locks.reads);
        self.writes.add(&locks.writes);
    }

    /// Takes back locks that were added.
    pub fn remove(&mut self, locks: &Locks) {
        self.reads.remove(&locks.reads);
        self.writes.remove(&locks.writes);
    }

    /// Whether any counted lock is on the key that a record belongs to.
    pub fn has(&self, data_key: &[u8]) -> bool {
        self.reads.has(data_key) || self.writes.has(data_key)
    }

    /// Whether one key of these locks cannot be granted.
    pub fn forbids(&self, data_key: &[u8], locks: &Locks) -> bool {
        self.writes.has(data_key) || (self.reads.has(data_key) && locks.writes.has(data_key))
    }

    /// Whether any counted lock conflicts with these.
    pub fn conflicts_with(&self, locks: &Locks) -> bool {
        self.writes.meets(&locks.reads) || self.writes.meets(&locks.writes) || self.reads.meets(&locks.writes)
    }
}
