//! [`LockTable`]: the keys of a range that only their owners may change.
//!
//! A plain write that meets a lock waits and holds nothing. After each release it is evaluated again, in order.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use dstore_kv::Change;

use crate::key_set::{KeyBag, KeySet};
use crate::messages::{Hold, Id, Part, WireLocks};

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

    /// The locks of a part.
    pub fn of(part: &Part) -> Locks {
        Locks::from(&part.locks)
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

    /// Whether these are the locks of a change of the library, in a range whose keys it does not use.
    fn only_pause_range(&self) -> bool {
        self.reads.is_empty() && self.writes == KeySet::everything()
    }

    /// Whether two owners cannot have these locks at the same time.
    pub fn conflict_with(&self, other: &Locks) -> bool {
        self.writes.meets(&other.writes) || self.writes.meets(&other.reads) || self.reads.meets(&other.writes)
    }
}

impl From<&WireLocks> for Locks {
    fn from(wire: &WireLocks) -> Locks {
        Locks { reads: (&wire.reads).into(), writes: (&wire.writes).into() }
    }
}

impl From<&Hold> for Locks {
    fn from(hold: &Hold) -> Locks {
        Locks { reads: (&hold.reads).into(), writes: (&hold.writes).into() }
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

    pub(crate) fn has(&self, data_key: &[u8]) -> bool {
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

/// Who has locks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LockOwner {
    /// A write on another thread, by the token of its batch.
    LongWrite(u64),
    /// A hold.
    Hold(Id),
    /// A prepared transaction. Only these locks are in the log too.
    Prepared(Id),
    /// A woken client whose transaction may need several attempts. Plain commands and blocked clients wait for it. Holds do not, so it
    /// can wait for holds in any range without a deadlock.
    Turn(Id),
}

/// The locks in the memory of a range's leader, in log order.
#[derive(Debug, Default)]
pub struct LockTable {
    owners: BTreeMap<LockOwner, Locks>,
    /// Those of all owners but turns.
    all: LockBag,
    turns: LockBag,
    /// The prepared parts whose outcome is overdue, in order.
    in_doubt: Vec<Id>,
    has_released: bool,
}

impl LockTable {
    /// Whether a long write has locks.
    pub fn has_long_write(&self) -> bool {
        matches!(self.owners.keys().next(), Some(LockOwner::LongWrite(_)))
    }

    /// An owner's locks.
    pub fn of(&self, owner: LockOwner) -> Option<&Locks> {
        self.owners.get(&owner)
    }

    pub(crate) fn owners(&self) -> impl Iterator<Item = (&LockOwner, &Locks)> {
        self.owners.iter()
    }

    /// Adds to an owner's locks, without looking for conflicts.
    pub fn lock(&mut self, owner: LockOwner, mut locks: Locks) {
        if let Some(before) = self.owners.remove(&owner) {
            self.bag(owner).remove(&before);
            locks.join(&before);
        }
        if locks != Locks::default() {
            self.bag(owner).add(&locks);
            self.owners.insert(owner, locks);
        }
    }

    /// Releases all locks of an owner.
    pub fn release(&mut self, owner: LockOwner) {
        if let Some(locks) = self.owners.remove(&owner) {
            self.bag(owner).remove(&locks);
            self.has_released = true;
        }
    }

    fn bag(&mut self, owner: LockOwner) -> &mut LockBag {
        if matches!(owner, LockOwner::Turn(_)) { &mut self.turns } else { &mut self.all }
    }

    /// Whether a woken client has its turn at a key.
    pub fn has_turn(&self, data_key: &[u8]) -> bool {
        self.turns.reads.has(data_key)
    }

    /// Whether these locks would take a woken client's turn.
    pub fn takes_turn(&self, locks: &Locks) -> bool {
        self.turns.conflicts_with(locks)
    }

    /// Whether these locks cannot be granted now.
    pub fn conflicts_with(&self, locks: &Locks) -> bool {
        self.all.conflicts_with(locks)
            && (!locks.only_pause_range() || self.owners.keys().any(|owner| self.is_in_the_way(*owner, locks)))
    }

    /// A change of the library passes the parts in doubt: they were evaluated before it, and have their keys until they end.
    fn is_in_the_way(&self, owner: LockOwner, locks: &Locks) -> bool {
        self.of(owner).is_some_and(|held| match owner {
            LockOwner::Turn(_) => false,
            LockOwner::Prepared(id) if locks.only_pause_range() && self.in_doubt.binary_search(&id).is_ok() => {
                held.writes.covers(&locks.writes)
            }
            _ => held.conflict_with(locks),
        })
    }

    /// Sets the prepared parts whose outcome is overdue, in order.
    pub fn set_in_doubt(&mut self, in_doubt: Vec<Id>) {
        self.has_released |= self.in_doubt != in_doubt;
        self.in_doubt = in_doubt;
    }

    /// One of them that these locks would wait for.
    pub fn in_doubt_before(&self, locks: &Locks) -> Option<Id> {
        self.in_doubt.iter().copied().find(|id| self.is_in_the_way(LockOwner::Prepared(*id), locks))
    }

    /// Whether one key of these locks is the reason.
    pub fn conflicts_on(&self, data_key: &[u8], locks: &Locks) -> bool {
        self.all.forbids(data_key, locks) || self.turns.forbids(data_key, locks)
    }

    /// Whether the key that a record belongs to is locked.
    pub fn has(&self, data_key: &[u8]) -> bool {
        self.all.has(data_key) || self.has_turn(data_key)
    }

    /// Whether the locks of others forbid `writer` to make these changes.
    #[inline]
    pub fn forbids(&self, writer: Option<LockOwner>, changes: &[Change]) -> bool {
        !self.owners.is_empty()
            && changes.iter().any(|change| match (writer, change) {
                (_, Change::Key { key, .. } | Change::Sub { key, .. }) if !self.has(key) => false,
                (None, Change::Key { .. } | Change::Sub { .. }) => true,
                _ => self.owners.iter().any(|(owner, Locks { reads, writes })| {
                    Some(*owner) != writer && (reads.is_changed_by(change) || writes.is_changed_by(change))
                }),
            })
    }

    /// Whether the work that waits for locks must be tried again.
    pub fn has_released(&self) -> bool {
        self.has_released
    }

    /// The same, for the caller that does so.
    pub fn take_released(&mut self) -> bool {
        std::mem::take(&mut self.has_released)
    }

    /// Has the waiting work tried again, since a waiter before it has left.
    pub(crate) fn wake(&mut self) {
        self.has_released = true;
    }
}

#[cfg(test)]
mod tests {
    use dstore_storage::WriteOp;
    use dstore_storage::layout::key;

    use super::*;

    #[test]
    fn each_owner_keeps_others_from_its_keys_until_it_releases_them() {
        let mut locks = LockTable::default();
        for db in [1, 2] {
            let mut keys = KeySet::default();
            keys.add_op(&WriteOp::Delete { key: key::encode(db, b"k") });
            locks.lock(LockOwner::LongWrite(db.into()), Locks::shared(keys));
        }
        let forbidden =
            |locks: &LockTable, writer| [1, 2, 3].map(|db| locks.forbids(writer, &[Change::Emptied { db: Some(db) }]));
        assert_eq!(forbidden(&locks, None), [true, true, false]);
        assert_eq!(forbidden(&locks, Some(LockOwner::LongWrite(1))), [false, true, false]);
        locks.release(LockOwner::LongWrite(3));
        assert!(!locks.has_released(), "it held nothing");
        locks.release(LockOwner::LongWrite(2));
        assert!(locks.take_released() && !locks.has_released());
        assert_eq!(forbidden(&locks, None), [true, false, false]);
    }
}
