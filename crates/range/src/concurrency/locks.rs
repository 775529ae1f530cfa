//! [`LockTable`]: the granted key locks of a range. Only the owner of a lock may change the locked key.

use std::collections::BTreeMap;

use dstore_kv::Change;
use dstore_transaction::messages::Id;
use dstore_transaction::{LockBag, Locks};

use crate::job::Token;

/// The transaction or background write that holds an unreplicated (in-memory) lock, or waits for one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LockHolder {
    /// A write that this leader evaluates in the background, identified by the token of its request.
    LongWrite(Token),
    /// A cross-range transaction, which any node may be coordinating.
    Transaction(Id),
}

impl From<Id> for LockHolder {
    fn from(id: Id) -> LockHolder {
        LockHolder::Transaction(id)
    }
}

/// The owner of some locks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LockOwner {
    /// A transaction or background write whose locks exist only in the leader's memory.
    Unreplicated(LockHolder),
    /// A prepared transaction. It is the only kind of owner whose locks are also stored in the Raft log.
    Prepared(Id),
    /// A client that was woken from a command such as BLPOP, and stays first in line for its keys while its transaction retries.
    /// Single-range commands and other blocked clients wait for it. Requests for unreplicated locks do not, which avoids deadlocks.
    Turn(LockHolder),
}

/// The locks that a range's leader has granted, kept in memory. They include the locks of transactions whose Prepare is in the log but not
/// yet applied.
#[derive(Debug, Default)]
pub(super) struct LockTable {
    owners: BTreeMap<LockOwner, Locks>,
    /// All granted locks, except those that keep a woken client first in line for its keys. Those are in `turns`.
    all: LockBag,
    turns: LockBag,
    /// The prepared transactions whose outcome is overdue, sorted by id.
    in_doubt: Vec<Id>,
    /// The prepared transactions whose Finish takes many entries.
    pub(super) long_prepared: Vec<Id>,
    has_released: bool,
}

impl LockTable {
    /// An owner's locks.
    pub(super) fn locks_of(&self, owner: LockOwner) -> Option<&Locks> {
        self.owners.get(&owner)
    }

    pub(super) fn owners(&self) -> impl Iterator<Item = (&LockOwner, &Locks)> {
        self.owners.iter()
    }

    /// Adds to an owner's locks, without looking for conflicts.
    pub(super) fn lock(&mut self, owner: LockOwner, mut locks: Locks) {
        if let Some(before) = self.owners.remove(&owner) {
            self.lock_bag_for(owner).remove(&before);
            locks.join(&before);
        }
        if locks != Locks::default() {
            self.lock_bag_for(owner).add(&locks);
            self.owners.insert(owner, locks);
        }
    }

    /// Releases all locks of an owner.
    pub(super) fn release(&mut self, owner: LockOwner) {
        if let Some(locks) = self.owners.remove(&owner) {
            self.lock_bag_for(owner).remove(&locks);
            self.has_released = true;
        }
    }

    fn lock_bag_for(&mut self, owner: LockOwner) -> &mut LockBag {
        if matches!(owner, LockOwner::Turn(_)) { &mut self.turns } else { &mut self.all }
    }

    /// Whether a key is reserved for a woken client that has not popped its element yet.
    pub(super) fn is_reserved_for_woken_client(&self, data_key: &[u8]) -> bool {
        self.turns.has(data_key)
    }

    /// Whether these locks conflict with the keys reserved for a woken client.
    pub(super) fn conflicts_with_woken_client(&self, locks: &Locks) -> bool {
        self.turns.conflicts_with(locks)
    }

    /// Whether these locks cannot be granted now.
    pub(super) fn conflicts_with(&self, locks: &Locks) -> bool {
        self.all.conflicts_with(locks)
            && (!locks.only_pause_range() || self.owners.keys().any(|owner| self.owner_blocks_request(*owner, locks)))
    }

    /// Whether a request for `locks` must wait for `owner`. A metadata change does not wait for an in-doubt transaction, unless that
    /// transaction also changes metadata. This is safe because the transaction was evaluated before the change, and its keys stay locked
    /// until it ends.
    fn owner_blocks_request(&self, owner: LockOwner, locks: &Locks) -> bool {
        self.locks_of(owner).is_some_and(|held| match owner {
            LockOwner::Turn(_) => false,
            LockOwner::Prepared(id) if locks.only_pause_range() && self.in_doubt.binary_search(&id).is_ok() => {
                held.change_metadata()
            }
            _ => held.conflict_with(locks),
        })
    }

    /// Sets the prepared transactions whose outcome is overdue. `in_doubt` must be sorted.
    pub(super) fn set_in_doubt(&mut self, in_doubt: Vec<Id>) {
        self.has_released |= self.in_doubt != in_doubt;
        self.in_doubt = in_doubt;
    }

    /// Whether a transaction that changes the cluster metadata holds locks. A prepared transaction whose outcome is overdue does not count.
    pub(super) fn awaits_metadata_change(&self) -> bool {
        let is_in_doubt = |owner: &LockOwner| matches!(owner, LockOwner::Prepared(id) if self.in_doubt.contains(id));
        self.owners.iter().any(|(owner, held)| held.change_metadata() && !is_in_doubt(owner))
    }

    /// Returns a prepared transaction that blocks `locks` and whose outcome is overdue, if there is one.
    pub(super) fn in_doubt_blocker(&self, locks: &Locks) -> Option<Id> {
        self.in_doubt.iter().copied().find(|id| self.owner_blocks_request(LockOwner::Prepared(*id), locks))
    }

    /// Whether the lock that `locks` wants on `data_key` conflicts with a granted lock.
    pub(super) fn conflicts_on(&self, data_key: &[u8], locks: &Locks) -> bool {
        self.all.forbids(data_key, locks) || self.turns.forbids(data_key, locks)
    }

    /// Whether the Redis key that owns the storage key `data_key` is locked, or reserved for a client woken from a blocking command.
    pub(super) fn is_locked(&self, data_key: &[u8]) -> bool {
        self.all.has(data_key) || self.is_reserved_for_woken_client(data_key)
    }

    /// Whether one of these changes is to a locked key.
    #[inline]
    pub(super) fn blocks_changes(&self, changes: &[Change]) -> bool {
        !self.owners.is_empty()
            && changes.iter().any(|change| match change {
                Change::Key { key, .. } | Change::Sub { key, .. } => self.is_locked(key),
                Change::Emptied { .. } => self
                    .owners
                    .values()
                    .any(|held| held.reads.is_changed_by(change) || held.writes.is_changed_by(change)),
            })
    }

    /// Whether locks may have become available, so that the leader must retry the requests that wait for locks.
    pub(super) fn has_released_locks(&self) -> bool {
        self.has_released
    }

    /// Returns whether locks were released since the last call. If so, the caller must retry the requests that wait for locks.
    pub(super) fn take_locks_released_flag(&mut self) -> bool {
        std::mem::take(&mut self.has_released)
    }

    /// Makes the leader retry the requests that wait for locks. This is needed when a queued lock request ends, or starts to let others
    /// overtake it.
    pub(super) fn request_waiter_retry(&mut self) {
        self.has_released = true;
    }
}

#[cfg(test)]
mod tests {
    use dstore_storage::WriteOp;
    use dstore_storage::layout::key;
    use dstore_transaction::KeySet;

    use super::*;

    #[test]
    fn each_owner_keeps_others_from_its_keys_until_it_releases_them() {
        let mut locks = LockTable::default();
        let owner = |number| LockOwner::Unreplicated(LockHolder::LongWrite(Token(number)));
        for db in [1, 2] {
            let mut keys = KeySet::default();
            keys.add_op(&WriteOp::Delete { key: key::encode(db, b"k") });
            locks.lock(owner(db.into()), Locks::shared(keys));
        }
        let forbidden =
            |locks: &LockTable| [1, 2, 3].map(|db| locks.blocks_changes(&[Change::Emptied { db: Some(db) }]));
        assert_eq!(forbidden(&locks), [true, true, false]);
        locks.release(owner(3));
        assert!(!locks.has_released_locks(), "it held nothing");
        locks.release(owner(2));
        assert!(locks.take_locks_released_flag() && !locks.has_released_locks());
        assert_eq!(forbidden(&locks), [true, false, false]);
    }
}
