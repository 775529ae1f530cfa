//! [`ConcurrencyManager`] decides which commands and transactions may use a key of the range, and in which order. See
//! `docs/internals/concurrency.md`.
//!
//! Transactions and background writes read without locks, and are then validated against a history of recent changes. After a conflict,
//! they retry under *unreplicated locks*, which exist only in the leader's memory. This module owns the history, the locks and their queue,
//! and the clients blocked in commands such as BLPOP. It logs nothing and reads no data.
//!
//! Invariants:
//!
//! 1. Only the owner of a lock changes the locked key. Commands, background cleanup and eviction check for locks before they write.
//! 2. Every logged change of a key goes through [`ConcurrencyManager::record_logged_writes`], so validation misses none.
//! 3. Unreplicated locks are granted in arrival order. A holder releases its lock in this range before it waits for another one here.
//! 4. This state lasts for one Raft term. The next leader rebuilds only the locks of prepared transactions.

mod blocked;
mod history;
mod locks;
#[cfg(test)]
mod tests;
mod unreplicated;

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use dstore_kv::{Change, Changes};
use dstore_raft::Time;
use dstore_storage::WriteOp;
use dstore_storage::layout::Stamp;
use dstore_transaction::messages::{Id, Subject};
use dstore_transaction::{KeySet, Locks};

use self::blocked::QueuePosition;
pub(crate) use self::blocked::{BlockedClients, RemoteWait, WakeOutcome};
pub(crate) use self::history::{ChangedKeys, KeyChangeHistory};
use self::locks::LockTable;
pub(crate) use self::locks::{LockHolder, LockOwner};
pub(crate) use self::unreplicated::LoggedPortions;
use self::unreplicated::{LockState, UnreplicatedLocks};
use crate::job::Token;
use crate::pool::absent_keys::AbsentKeyVersions;

/// A lock on more keys may cover all candidates of an eviction.
const WIDE_LOCK_KEYS_MIN: usize = 64;

/// A leader's concurrency control: its locks and their queue, the change history for optimistic validation, and the blocked clients.
pub(crate) struct ConcurrencyManager {
    locks: LockTable,
    unreplicated: UnreplicatedLocks,
    history: KeyChangeHistory,
    /// Tracks the creation and deletion of keys, for WATCH on absent keys. A key that is present has its own version.
    absent: AbsentKeyVersions,
    blocked: BlockedClients,
}

/// The result of checking that the keys read by a transaction or background write have not changed since the read.
pub(crate) struct Validation {
    /// Whether every key that the transaction or background write read is unchanged since that read.
    pub(crate) is_unchanged: bool,
    /// Whether the transaction still held its in-memory lock at the leader, which gives it priority over queued lock requests.
    pub(crate) was_locked: bool,
}

/// An owner of locks that will not release them soon.
#[derive(Clone, Copy)]
pub(crate) enum Blocker {
    /// A prepared transaction whose outcome is overdue.
    InDoubt(Id),
    /// The locks belong to a write that is being evaluated in the background, or to a long-running transaction.
    LongWork(LockOwner),
}

/// The status of an unreplicated lock.
pub(crate) enum LockStatus {
    /// The lock does not exist: it was released, or never requested.
    Ended,
    /// The lock is not granted yet. The request is queued behind other locks, or its client is blocked until data arrives.
    Waiting(Option<Blocker>),
    /// The lock is granted. Its keys have not changed after this timestamp.
    Granted(Stamp),
}

/// Lock checks for single-range commands, which take no locks themselves, and the recording of all changes.
impl ConcurrencyManager {
    pub(crate) fn new(history: KeyChangeHistory, absent: AbsentKeyVersions) -> ConcurrencyManager {
        let (locks, unreplicated, blocked) = Default::default();
        ConcurrencyManager { locks, unreplicated, history, absent, blocked }
    }

    /// Drops the lock queue and the blocked clients, when the range pauses for a split or a merge.
    pub(crate) fn drop_waiters(&mut self) {
        self.unreplicated = UnreplicatedLocks::default();
        self.blocked = BlockedClients::default();
        self.history.unpin();
    }

    /// Whether a command with these changes must wait for locks.
    #[inline]
    pub(crate) fn blocks_changes(&self, changes: &[Change]) -> bool {
        self.locks.blocks_changes(changes)
    }

    /// Whether the Redis key that owns the storage key `data_key` is locked, or reserved for a client woken from a blocking command.
    pub(crate) fn is_locked(&self, data_key: &[u8]) -> bool {
        self.locks.is_locked(data_key)
    }

    pub(crate) fn locks_of(&self, owner: LockOwner) -> Option<&Locks> {
        self.locks.locks_of(owner)
    }

    /// Whether locks may have become available, so that the leader must retry the requests that wait for locks.
    #[inline]
    pub(crate) fn has_released_locks(&self) -> bool {
        self.locks.has_released_locks()
    }

    /// Whether locks were released since the last call. If so, the caller resumes the waiting commands, then the blocked clients, then the
    /// queued lock requests.
    #[inline]
    pub(crate) fn take_locks_released_flag(&mut self) -> bool {
        let has_released = self.locks.take_locks_released_flag();
        if has_released {
            self.blocked.requeue_deferred_keys();
        }
        has_released
    }

    /// Records the changes made at `stamp` for WATCH and for blocked clients. It notes which keys were created or deleted, and marks the
    /// written keys that clients wait for as ready.
    #[inline]
    pub(crate) fn record_changes(&mut self, changes: &Changes, stamp: Stamp, applied: Stamp) {
        self.absent.begin_entry(stamp, applied);
        for change in changes {
            if let Change::Key { key, record, was } = change
                && record.is_some() != was.as_ref().is_some_and(|was| !was.expired_at(stamp.ms()))
            {
                self.absent.record_create_or_delete(key, record.as_deref());
            } else if let Change::Key { key, record: None, was: None } = change {
                self.absent.record_created_then_deleted(key);
            }
            // A deleted key matters too: clients may wait for a consumer group of that stream.
            if !self.blocked.is_empty() {
                self.blocked.record_change(change);
            }
        }
    }

    /// Like `record_changes`, but for changes that were evaluated at an earlier timestamp, `stamp`, and are only logged now. WATCH treats
    /// the changes as made after `last`, the log's last timestamp.
    pub(crate) fn record_late_changes(&mut self, changes: &Changes, stamp: Stamp, last: Stamp, applied: Stamp) {
        self.absent.begin_entry(Stamp::from_u64(last.as_u64() + 1), applied);
        self.record_changes(changes, stamp, applied);
    }

    /// Adds the writes logged at `stamp` to the history of changed keys, which is used to detect conflicts.
    #[inline]
    pub(crate) fn record_logged_writes(&mut self, stamp: Stamp, effects: &[WriteOp]) {
        self.history.record_writes(stamp, effects);
    }

    /// Notes that a transaction uses this range, so that the history has the changes that its next attempt must be validated against.
    pub(crate) fn expect_validations(&mut self) {
        self.history.wake();
    }

    /// Tags the writes recorded from now on with `batch`, the id of a cross-range transaction shared by many clients. Transactions that
    /// have already seen these writes can then ignore them during validation. `None` ends the tagging.
    pub(crate) fn attribute_writes_to_batch(&mut self, batch: Option<Id>) {
        self.history.attribute_writes_to_batch(batch);
    }

    /// Records a span as changed at `stamp`, so that earlier reads of its keys fail validation.
    pub(crate) fn invalidate_span(&mut self, stamp: Stamp, Range { start, end }: Range<Bytes>) {
        self.record_logged_writes(stamp, &[WriteOp::DeleteRange { start, end }]);
    }

    #[inline]
    pub(crate) fn absent_key_versions(&self) -> &AbsentKeyVersions {
        &self.absent
    }
}

/// Validation of the optimistic reads of transactions and background writes.
impl ConcurrencyManager {
    /// Checks that no key in `reads` has changed after `since`, and releases the in-memory lock of `holder`. Ignores the writes of the
    /// transactions in `after`, because `holder` has already seen them.
    pub(crate) fn validate_reads_and_unlock(
        &mut self,
        holder: LockHolder,
        reads: &KeySet,
        since: Stamp,
        after: &[Id],
    ) -> Validation {
        let was_locked = matches!(self.unreplicated.get(holder), Some(LockState::Granted(_)));
        let is_unchanged = self.locks_unchanged_since(holder, since).is_some_and(|held| held.reads.covers(reads))
            || self.history.is_unchanged(reads, since, after);
        self.unlock(holder);
        Validation { is_unchanged, was_locked }
    }

    /// Returns the in-memory locks that `holder` has been granted, if none of the locked keys has changed after `since`.
    pub(crate) fn locks_unchanged_since(&self, holder: LockHolder, since: Stamp) -> Option<&Locks> {
        let LockState::Granted(changed_at) = self.unreplicated.get(holder)? else { return None };
        self.locks.locks_of(LockOwner::Unreplicated(holder)).filter(|_| *changed_at <= since)
    }

    /// Whether a transaction or background write that has passed validation may take these locks, or commit, without waiting. If it already
    /// held an unreplicated lock (`was_locked`), it goes ahead of queued requests and woken clients.
    pub(crate) fn may_lock_without_waiting(&self, locks: &Locks, was_locked: bool) -> bool {
        (was_locked
            || !(self.unreplicated.conflicts_with_queued(locks) || self.locks.conflicts_with_woken_client(locks)))
            && !self.locks.conflicts_with(locks)
    }

    /// Whether the lock that `locks` wants on `data_key` conflicts with a granted or queued lock.
    pub(crate) fn is_contended(&self, data_key: &[u8], locks: &Locks) -> bool {
        self.locks.conflicts_on(data_key, locks) || self.unreplicated.conflicts_with_queued_on_key(data_key, locks)
    }

    /// Returns the keys that changed after `since`, ignoring the writes of the cross-range transactions in `after`. Returns `None` if the
    /// change history does not reach back to `since`.
    pub(crate) fn changed_keys(&self, since: Stamp, after: &[Id]) -> Option<ChangedKeys<'_>> {
        self.history.changed_keys(since, after)
    }

    /// Keeps track of all key changes after `last`, the log's last timestamp, so that a background write that reads at `last` can validate
    /// its reads. This lasts until that attempt of the write ends.
    pub(crate) fn pin_key_change_history(&mut self, last: Stamp) {
        self.history.pin(last);
    }

    pub(crate) fn lock_prepared(&mut self, id: Id, locks: Locks) {
        self.locks.lock(LockOwner::Prepared(id), locks);
    }

    pub(crate) fn release_prepared(&mut self, id: Id) {
        self.locks.release(LockOwner::Prepared(id));
    }

    /// Notes that a prepared transaction keeps its locks for long, although its outcome is known.
    pub(crate) fn mark_prepared_as_long(&mut self, id: Id) {
        self.locks.long_prepared.push(id);
    }

    /// Ends a part with deferred changes at `stamp`. All keys that it has locked for writing count as changed then, even if it is aborted:
    /// readers of earlier states may have found them [absent](crate::eval::DecidedTransactions::hiding_torn_keys), and no restore point may
    /// lie between its portions and its Prepare.
    pub(crate) fn end_long_finish(&mut self, id: Id, stamp: Stamp) {
        self.locks.long_prepared.retain(|long| *long != id);
        let Some(Locks { writes, .. }) = self.locks.locks_of(LockOwner::Prepared(id)) else { return };
        let keys = writes.keys().map(|key| WriteOp::Delete { key: key.clone() });
        let spans = writes.spans().iter().cloned().map(|Range { start, end }| WriteOp::DeleteRange { start, end });
        self.history.record_writes(stamp, &Vec::from_iter(keys.chain(spans)));
    }
}

/// Unreplicated locks, and their queue.
impl ConcurrencyManager {
    /// Whether a transaction may request a lock or wait for keys under `id`. False if `id` is already in use, or if the range has too many
    /// such requests.
    pub(crate) fn can_accept_lock_request(&self, id: Id) -> bool {
        self.unreplicated.can_accept_lock_request(id)
    }

    /// Returns an owner that would keep a request for `locks` waiting for long, if any. That is a prepared transaction whose outcome is
    /// overdue, a background write or a long-running transaction.
    pub(crate) fn long_lived_blocker(&self, locks: &Locks) -> Option<Blocker> {
        if !self.locks.conflicts_with(locks) {
            return None;
        }
        let long_work = || self.unreplicated.long_running_blocker(locks, &self.locks).map(Blocker::LongWork);
        self.locks.in_doubt_blocker(locks).map(Blocker::InDoubt).or_else(long_work)
    }

    /// Whether a request for `locks` would have to wait for another unreplicated lock, granted or queued. The holder of such a lock may
    /// itself be waiting for locks in other ranges, whereas a prepared transaction is not.
    pub(crate) fn blocked_by_unreplicated_lock(&self, locks: &Locks) -> bool {
        let mut held = self.locks.owners().filter(|(owner, _)| !matches!(owner, LockOwner::Prepared(_)));
        self.unreplicated.conflicts_with_queued(locks) || held.any(|(_, held)| held.conflict_with(locks))
    }

    /// Requests in-memory locks for a transaction. If it need not wait, returns the locks, which the caller must pass to `grant`. Otherwise
    /// queues the request and returns `None`.
    pub(crate) fn request_lock(
        &mut self,
        now: Time,
        subject: Subject,
        locks: Locks,
        is_for_batch: bool,
        writes_wait: impl FnOnce() -> bool,
    ) -> Option<Locks> {
        self.unreplicated.add_transaction_lock(now, subject, is_for_batch);
        // Let waiting single-range writes go first, or back-to-back cross-range transactions could starve them.
        let yields = is_for_batch && self.locks.has_released_locks() && writes_wait();
        self.enqueue_unless_free(subject.id.into(), locks, yields)
    }

    /// Requests the unreplicated lock of a background write. It is granted at once if the keys are free, and queued otherwise.
    pub(crate) fn request_background_write_lock(&mut self, token: Token, locks: Locks) {
        self.unlock(LockHolder::LongWrite(token));
        if let Some(locks) = self.enqueue_unless_free(LockHolder::LongWrite(token), locks, false) {
            self.grant_to_background_write(token, locks);
        }
    }

    fn enqueue_unless_free(&mut self, holder: LockHolder, locks: Locks, yields: bool) -> Option<Locks> {
        if yields || self.locks.conflicts_with(&locks) || self.unreplicated.conflicts_with_queued(&locks) {
            self.unreplicated.set_state(holder, LockState::Queued(locks));
            return None;
        }
        Some(locks)
    }

    /// Tries to take an unreplicated lock without waiting. Returns the part of `wanted` that is available, which the caller must grant, and
    /// the keys that are contended. The second value is `None` if all of `wanted` is available.
    pub(crate) fn try_lock(&mut self, now: Time, subject: Subject, wanted: Locks) -> (Locks, Option<Vec<Bytes>>) {
        self.unreplicated.add_transaction_lock(now, subject, true);
        if self.may_lock_without_waiting(&wanted, false) {
            return (wanted, None);
        }
        let (mut free, mut taken) = (Locks::default(), Vec::new());
        for key in wanted.reads.keys() {
            if self.is_contended(key, &wanted) {
                taken.push(key.clone());
                continue;
            }
            free.reads.add_record(key);
            if wanted.writes.has(key) {
                free.writes.add_record(key);
            }
        }
        (free, Some(taken))
    }

    /// Grants a transaction its locks. Returns the earliest timestamp at which the transaction may read: `fixed` if given, otherwise that
    /// of the keys' last change.
    pub(crate) fn grant(&mut self, id: Id, locks: Locks, applied: Stamp, fixed: Option<Stamp>) -> Stamp {
        let changed_at = fixed.unwrap_or_else(|| self.history.last_change_timestamp(&locks.reads, applied, |_| false));
        // A batch need not wait until earlier batches of its own node are applied: that node knows their writes.
        let needs = match fixed.is_none() && changed_at > applied && self.unreplicated.is_for_cross_range_batch(id) {
            true => self.history.last_change_timestamp(&locks.reads, applied, |batch| batch.node == id.node),
            false => changed_at,
        };
        self.locks.lock(LockOwner::Unreplicated(id.into()), locks);
        self.unreplicated.set_state(id.into(), LockState::Granted(changed_at));
        self.unreplicated.require_applied_up_to(id, needs);
        needs
    }

    /// Grants `locks`, which must be available, to a background write. The grant needs no read timestamp, because the write waits until the
    /// whole log is applied before each attempt.
    pub(crate) fn grant_to_background_write(&mut self, token: Token, locks: Locks) {
        self.locks.lock(LockOwner::Unreplicated(LockHolder::LongWrite(token)), locks);
        self.unreplicated.set_state(LockHolder::LongWrite(token), LockState::Granted(Stamp::ZERO));
    }

    /// Dequeues the unreplicated locks that no longer conflict. Grants those of background writes, and returns those of
    /// transactions for the caller to grant.
    ///
    /// A transaction that [stands back](ConcurrencyManager::stand_back) comes without locks, and its request has ended.
    pub(crate) fn dequeue_grantable_locks(&mut self) -> Vec<(Subject, Option<Locks>)> {
        let mut ready = Vec::new();
        for (holder, locks) in self.unreplicated.dequeue_grantable(&self.locks) {
            match holder {
                LockHolder::LongWrite(token) => self.grant_to_background_write(token, locks),
                LockHolder::Transaction(id) => {
                    let subject = self.unreplicated.subject_of(id);
                    ready.push((subject, (!self.unreplicated.end_if_standing_back(id)).then_some(locks)));
                }
            }
        }
        ready
    }

    /// Notes that transaction `id` only wants to hear when its turn has come. If each such transaction held the keys until its coordinator
    /// had released them, their queue would make all newcomers stand back too, and none would ever get all of its locks.
    pub(crate) fn stand_back(&mut self, id: Id) {
        self.unreplicated.stand_back(id);
    }

    pub(crate) fn lock_status(&self, holder: LockHolder) -> LockStatus {
        match self.unreplicated.get(holder) {
            None => LockStatus::Ended,
            Some(LockState::Granted(changed_at)) => LockStatus::Granted(*changed_at),
            Some(LockState::Queued(locks)) => LockStatus::Waiting(self.long_lived_blocker(locks)),
            Some(LockState::New | LockState::Blocked(_) | LockState::Turn) => LockStatus::Waiting(None),
        }
    }

    /// Keeps a transaction's in-memory lock from expiring. If the lock is still queued behind a background write or a long-running
    /// transaction, later requests may overtake it from now on.
    pub(crate) fn renew_lock(&mut self, now: Time, id: Id) -> LockStatus {
        self.unreplicated.renew(now, id);
        self.unreplicated.park_if_behind_long_running(id, &mut self.locks);
        self.lock_status(id.into())
    }

    /// Releases the in-memory lock of a transaction or background write, or cancels its wait. Also stops keeping old key changes for that
    /// background write.
    pub(crate) fn unlock(&mut self, holder: impl Into<LockHolder>) {
        let holder = holder.into();
        if let Some(LockState::Blocked(token)) = self.unreplicated.release(holder, &mut self.locks) {
            self.blocked.remove_remote(token);
        }
        if let LockHolder::LongWrite(_) = holder {
            self.history.unpin();
        }
    }

    /// Releases the unreplicated locks that were not renewed within `timeout`. Also records `in_doubt`, the sorted ids of the prepared
    /// transactions whose outcome is overdue.
    pub(crate) fn handle_timeout(&mut self, now: Time, timeout: Duration, in_doubt: Vec<Id>) {
        for id in self.unreplicated.expired_transactions(now, timeout) {
            self.unlock(id);
        }
        self.locks.set_in_doubt(in_doubt);
    }

    /// The portions that a transaction has logged under the lock `id`; none once that lock has ended.
    pub(crate) fn logged_portions(&self, id: Id) -> LoggedPortions {
        self.unreplicated.logged_portions(id)
    }

    /// Counts one more portion of the lock `id`, and renews that lock. A deferred portion comes with the size of its largest head.
    pub(crate) fn record_logged_portion(&mut self, now: Time, id: Id, deferred_head_bytes: Option<usize>) {
        self.unreplicated.record_logged_portion(now, id, deferred_head_bytes);
    }

    /// Whether a transaction has logged deferred changes, and may still be prepared with them.
    pub(crate) fn has_unprepared_deferred_changes(&self) -> bool {
        self.unreplicated.has_deferred_changes()
    }

    /// Notes that the requested lock `id` must be logged when it is granted.
    pub(crate) fn set_lock_logged(&mut self, id: Id) {
        self.unreplicated.set_logged(id);
    }

    pub(crate) fn is_lock_logged(&self, id: Id) -> bool {
        self.unreplicated.is_logged(id)
    }

    /// Notes a lock of an earlier leader that has left records.
    pub(crate) fn inherit_lock_records(&mut self, id: Id, has_deferred: bool) {
        *self.unreplicated.ended_with_records.entry(id).or_default() |= has_deferred;
    }

    #[inline]
    pub(crate) fn has_ended_locks_with_records(&self) -> bool {
        !self.unreplicated.ended_with_records.is_empty()
    }

    /// Whether a lock with this id has ended, and its records are not deleted yet.
    pub(crate) fn has_records_to_delete(&self, id: Id) -> bool {
        self.unreplicated.ended_with_records.contains_key(&id)
    }

    /// The locks whose records must be deleted; true if there are deferred changes among these.
    pub(crate) fn take_ended_locks_with_records(&mut self) -> BTreeMap<Id, bool> {
        std::mem::take(&mut self.unreplicated.ended_with_records)
    }

    /// Whether some holder of an unreplicated lock may be unable to proceed until a log entry newer than `stamp` is applied.
    pub(crate) fn awaits_entry_after(&self, stamp: Stamp) -> bool {
        self.unreplicated.holder_awaits_log_entry_after(stamp)
    }

    /// Whether a transaction that changes the cluster metadata holds locks in this range. A prepared transaction whose outcome is overdue
    /// does not count.
    pub(crate) fn awaits_metadata_change(&self) -> bool {
        self.locks.awaits_metadata_change()
    }

    /// Whether long work has locked so much that a sweep or an eviction may find no other keys.
    pub(crate) fn is_widely_locked(&self) -> bool {
        self.locks.owners().any(|(owner, held)| {
            let is_wide = matches!(owner, LockOwner::Unreplicated(LockHolder::LongWrite(_)))
                || [&held.reads, &held.writes]
                    .iter()
                    .any(|keys| !keys.spans().is_empty() || keys.keys().nth(WIDE_LOCK_KEYS_MIN).is_some());
            is_wide && self.unreplicated.is_long_running(*owner, &self.locks)
        })
    }

    pub(crate) fn is_locked_by_long_transaction(&self) -> bool {
        self.unreplicated.has_long_running_holder()
    }
}

/// Clients that wait for data.
impl ConcurrencyManager {
    #[inline]
    pub(crate) fn blocked_clients(&self) -> &BlockedClients {
        &self.blocked
    }

    /// Returns the blocked clients mutably. Callers may add or remove only the clients whose commands wait at this leader. A client that
    /// waits at a coordinator also has an unreplicated lock, so it must be added and removed through the methods of `ConcurrencyManager`.
    #[inline]
    pub(crate) fn blocked_clients_mut(&mut self) -> &mut BlockedClients {
        &mut self.blocked
    }

    /// Adds a client whose blocking command runs at a transaction coordinator to this range's wait queues. The coordinator renews and
    /// releases that place as it does a lock.
    pub(crate) fn block_remote_client(
        &mut self,
        now: Time,
        place @ (_, token): QueuePosition,
        subject: Subject,
        wait: RemoteWait,
    ) {
        let claim_interval = wait.claim_interval;
        self.blocked.block_remote_client(place, subject, wait);
        self.blocked.set_stream_claim_interval(now, token, claim_interval);
        self.unreplicated.add_transaction_lock(now, subject, false);
        self.unreplicated.set_state(subject.id.into(), LockState::Blocked(token));
    }

    /// Tries to wake a client that is blocked at a coordinator. If `locks` are available, this removes the client from the wait queues and
    /// returns true. The caller must then grant the locks.
    pub(crate) fn try_wake_remote_client(&mut self, token: Token, locks: &Locks) -> bool {
        let are_free = !self.locks.conflicts_with(locks) && !self.locks.conflicts_with_woken_client(locks);
        if are_free {
            self.blocked.remove_remote(token);
        }
        are_free
    }

    /// Reserves `keys` for a client woken from a blocking command, so that the client stays first in line if its transaction must retry:
    /// see [`LockOwner::Turn`].
    pub(crate) fn keep_wait_queue_priority(&mut self, now: Time, subject: Subject, keys: KeySet) {
        if self.unreplicated.can_accept_lock_request(subject.id) {
            self.locks.lock(LockOwner::Turn(subject.id.into()), Locks::shared(keys));
            self.unreplicated.add_transaction_lock(now, subject, false);
            self.unreplicated.set_state(subject.id.into(), LockState::Turn);
        }
    }

    /// Whether a push to this key would wake a blocked client. False while the key is reserved for a client that is
    /// already woken.
    pub(crate) fn would_wake_blocked_client(&self, data_key: &[u8]) -> bool {
        !self.locks.is_reserved_for_woken_client(data_key) && self.blocked.next_waiter(data_key, None).is_some()
    }
}
