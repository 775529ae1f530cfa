//! [`UnreplicatedLocks`] holds the locks that exist only in a leader's memory. After a conflict, a transaction or background write retries
//! under such a lock, so that other writers cannot invalidate its reads again.
//!
//! - Safety: a lock can be lost at any time, through a timeout or a leader change. So validation first checks that it still exists.
//! - Fairness: each range grants its locks in arrival order, so no transaction starves.
//! - Deadlock: coordinators wait for locks in range order. One that has asked several ranges in parallel, and is queued at one of them,
//!   releases its locks in the later ranges.
//!
//! A request that waits for a background write or a long transaction would hold up the requests behind it. So it is *parked*: it keeps its
//! place in the queue, but others may overtake it until that work ends.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use dstore_raft::Time;
use dstore_storage::layout::Stamp;
use dstore_transaction::messages::{Id, Subject};
use dstore_transaction::{LockBag, Locks};

use super::locks::{LockHolder, LockOwner, LockTable};
use crate::job::Token;

/// The maximum number of locks and waiting requests, beyond which new requests are refused. The limit is set higher than the clients of a
/// cluster can reach.
const LOCKS_MAX: usize = 1 << 20;

/// How many times a queued lock request may step aside for others while it waits for a long-running lock owner. The limit keeps it from
/// starving.
const TIMES_PARKED_MAX: u32 = 4;

/// The state of an unreplicated lock.
#[derive(Debug, Default)]
pub(super) enum LockState {
    /// The lock is about to be queued or granted.
    #[default]
    New,
    /// The holder has requested these locks, and waits in the queue for them.
    Queued(Locks),
    /// The lock belongs to a blocking command, such as BLPOP, that waits for data. The token identifies the blocked client.
    Blocked(Token),
    /// The lock is granted. Its keys have not changed after this timestamp.
    Granted(Stamp),
    /// The lock keeps a client that was woken from a command such as BLPOP first in line for its keys: see [`LockOwner::Turn`].
    Turn,
}

/// How many portions a lock has logged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LoggedPortions {
    pub(crate) all: u64,
    /// Those with deferred changes.
    pub(crate) deferred: u64,
    /// The size of the largest deferred change of a head.
    pub(crate) head_bytes_max: usize,
}

#[derive(Debug, Default)]
struct UnreplicatedLock {
    /// Identifies the transaction in the leader's replies to its coordinator. Unused if a background write owns the lock.
    subject: Subject,
    state: LockState,
    renewed_at: Time,
    /// Whether the lock was renewed after its grant, which marks its transaction as long-running.
    is_long_running: bool,
    portions: LoggedPortions,
    /// Whether the leader logs the lock when it grants it.
    is_logged: bool,
    is_for_batch: bool,
    /// The log must be applied up to this timestamp before the lock holder's commands can be evaluated.
    needs: Stamp,
    /// The long-running lock owner that this request waits for. While it is set, other requests may overtake this one.
    parked_behind: Option<LockOwner>,
    parkings: u32,
    /// Whether the transaction would release this queued lock as soon as it got it.
    stands_back: bool,
}

/// The unreplicated locks of one leader.
#[derive(Debug, Default)]
pub(super) struct UnreplicatedLocks {
    all: BTreeMap<LockHolder, UnreplicatedLock>,
    /// The waiting lock requests, oldest first. `queued` holds the keys for which newer requests must wait their turn.
    queue: VecDeque<LockHolder>,
    queued: LockBag,
    /// The locks that have ended, and whose records are not deleted yet; true if there are deferred changes among these.
    pub(super) ended_with_records: BTreeMap<Id, bool>,
}

impl UnreplicatedLocks {
    /// Whether there is room for another lock, and `id` is not already in use.
    pub(super) fn can_accept_lock_request(&self, id: Id) -> bool {
        self.all.len() < LOCKS_MAX && !self.all.contains_key(&id.into())
    }

    /// Adds the lock of a transaction. The caller then [sets](UnreplicatedLocks::set_state) its state.
    pub(super) fn add_transaction_lock(&mut self, now: Time, subject: Subject, is_for_batch: bool) {
        let lock = UnreplicatedLock { subject, renewed_at: now, is_for_batch, ..UnreplicatedLock::default() };
        self.all.insert(subject.id.into(), lock);
    }

    /// Sets the state of `holder`'s lock, and creates the lock if there is none. The lock must not be in the wait queue already.
    pub(super) fn set_state(&mut self, holder: LockHolder, state: LockState) {
        if let LockState::Queued(locks) = &state {
            mark!(HoldQueued);
            self.queued.add(locks);
            self.queue.push_back(holder);
        }
        self.all.entry(holder).or_default().state = state;
    }

    /// The `Subject` that identifies a transaction's lock in answers to its coordinator. The lock must exist.
    pub(super) fn subject_of(&self, id: Id) -> Subject {
        self.all[&id.into()].subject
    }

    /// Whether a lock belongs to a cross-range batch: one transaction with the requests of many clients.
    pub(super) fn is_for_cross_range_batch(&self, id: Id) -> bool {
        self.all.get(&id.into()).is_some_and(|lock| lock.is_for_batch)
    }

    /// Records that the commands of transaction `id` may run only after the log is applied up to `stamp`.
    pub(super) fn require_applied_up_to(&mut self, id: Id, stamp: Stamp) {
        self.all.entry(id.into()).and_modify(|lock| lock.needs = stamp);
    }

    /// Whether some lock holder may be unable to proceed until a log entry newer than `stamp` is applied.
    pub(super) fn holder_awaits_log_entry_after(&self, stamp: Stamp) -> bool {
        self.all.values().any(|lock| match lock.state {
            LockState::New | LockState::Blocked(_) => false,
            LockState::Granted(_) => lock.needs > stamp,
            LockState::Queued(_) | LockState::Turn => true,
        })
    }

    /// The state of a lock.
    pub(super) fn get(&self, holder: LockHolder) -> Option<&LockState> {
        self.all.get(&holder).map(|lock| &lock.state)
    }

    /// Keeps a lock alive, because its coordinator still needs it.
    pub(super) fn renew(&mut self, now: Time, id: Id) {
        self.all.entry(id.into()).and_modify(|lock| {
            (lock.renewed_at, lock.is_long_running) = (now, matches!(lock.state, LockState::Granted(_)))
        });
    }

    /// Whether a long-running transaction holds a lock.
    pub(super) fn has_long_running_holder(&self) -> bool {
        self.all.values().any(|lock| lock.is_long_running)
    }

    /// The portions that the lock `id` has logged; none if it no longer exists.
    pub(super) fn logged_portions(&self, id: Id) -> LoggedPortions {
        self.all.get(&id.into()).map(|lock| lock.portions).unwrap_or_default()
    }

    /// Counts one more portion of the lock `id`, and renews the lock.
    pub(super) fn record_logged_portion(&mut self, now: Time, id: Id, deferred_head_bytes: Option<usize>) {
        if let Some(lock) = self.all.get_mut(&id.into()) {
            lock.portions.all += 1;
            lock.portions.deferred += u64::from(deferred_head_bytes.is_some());
            lock.portions.head_bytes_max = lock.portions.head_bytes_max.max(deferred_head_bytes.unwrap_or(0));
            (lock.renewed_at, lock.is_long_running) = (now, true);
        }
    }

    /// Whether a lock has logged deferred changes.
    pub(super) fn has_deferred_changes(&self) -> bool {
        self.all.values().any(|lock| lock.portions.deferred > 0)
    }

    pub(super) fn stand_back(&mut self, id: Id) {
        self.all.entry(id.into()).and_modify(|lock| lock.stands_back = matches!(lock.state, LockState::Queued(_)));
    }

    /// Ends a request that has just left the queue, if it stands back. Returns whether it does.
    pub(super) fn end_if_standing_back(&mut self, id: Id) -> bool {
        self.all[&id.into()].stands_back && self.all.remove(&id.into()).is_some()
    }

    pub(super) fn set_logged(&mut self, id: Id) {
        self.all.entry(id.into()).and_modify(|lock| lock.is_logged = true);
    }

    pub(super) fn is_logged(&self, id: Id) -> bool {
        self.all.get(&id.into()).is_some_and(|lock| lock.is_logged)
    }

    /// Whether this owner will keep its locks for long.
    pub(super) fn is_long_running(&self, owner: LockOwner, table: &LockTable) -> bool {
        match owner {
            LockOwner::Unreplicated(LockHolder::LongWrite(_)) => true,
            LockOwner::Unreplicated(id) => {
                self.all.get(&id).is_some_and(|lock| lock.is_long_running && !lock.is_for_batch)
            }
            LockOwner::Prepared(id) => table.long_prepared.contains(&id),
            LockOwner::Turn(_) => false,
        }
    }

    /// Whether these locks conflict with a queued request that may not be overtaken.
    pub(super) fn conflicts_with_queued(&self, locks: &Locks) -> bool {
        self.queued.conflicts_with(locks)
    }

    /// Whether the lock that `locks` wants on `data_key` conflicts with a queued request that may not be overtaken.
    pub(super) fn conflicts_with_queued_on_key(&self, data_key: &[u8], locks: &Locks) -> bool {
        self.queued.forbids(data_key, locks)
    }

    /// The background write or long transaction that these locks would wait for.
    pub(super) fn long_running_blocker(&self, locks: &Locks, table: &LockTable) -> Option<LockOwner> {
        let blocks =
            |(owner, held): &(&LockOwner, &Locks)| self.is_long_running(**owner, table) && held.conflict_with(locks);
        table.owners().find(blocks).map(|(owner, _)| *owner)
    }

    /// Lets later lock requests overtake the queued request `id`, if it is waiting for a background write or a long-running transaction.
    pub(super) fn park_if_behind_long_running(&mut self, id: Id, table: &mut LockTable) {
        if let Some(UnreplicatedLock {
            state: LockState::Queued(locks),
            parked_behind: None,
            parkings: ..TIMES_PARKED_MAX,
            ..
        }) = self.all.get(&id.into())
            && let owner @ Some(_) = self.long_running_blocker(locks, table)
        {
            self.queued.remove(locks);
            self.all
                .entry(id.into())
                .and_modify(|lock| (lock.parked_behind, lock.parkings) = (owner, lock.parkings + 1));
            table.request_waiter_retry();
        }
    }

    /// Gives lock requests their place in the queue back once the long-running holder that they waited for has released its locks. Until
    /// then, other requests may overtake them.
    fn unpark_unblocked_requests(&mut self, table: &LockTable) {
        for id in &self.queue {
            if let Some(UnreplicatedLock { state: LockState::Queued(locks), parked_behind, .. }) = self.all.get_mut(id)
                && parked_behind.take_if(|owner| table.locks_of(*owner).is_none()).is_some()
            {
                self.queued.add(locks);
            }
        }
    }

    /// Ends a lock and releases its keys.
    pub(super) fn release(&mut self, id: LockHolder, table: &mut LockTable) -> Option<LockState> {
        let UnreplicatedLock { state, parked_behind, is_long_running, portions, is_logged, subject, .. } =
            self.all.remove(&id)?;
        if is_logged || portions.deferred > 0 {
            self.ended_with_records.insert(subject.id, portions.deferred > 0);
        }
        table.release(if matches!(state, LockState::Turn) { LockOwner::Turn(id) } else { LockOwner::Unreplicated(id) });
        if let LockState::Queued(locks) = &state {
            if parked_behind.is_none() {
                self.queued.remove(locks);
            }
            self.queue.retain(|queued| *queued != id);
            table.request_waiter_retry();
        } else if is_long_running {
            self.unpark_unblocked_requests(table);
        }
        Some(state)
    }

    /// Removes and returns the queued lock requests that can be granted now: they conflict with no granted lock and no earlier request.
    /// Requests that are set aside until a particular lock is released (`parked_behind`) are ignored. The caller must grant or
    /// [end](UnreplicatedLocks::end_if_standing_back) all that are returned.
    pub(super) fn dequeue_grantable(&mut self, table: &LockTable) -> Vec<(LockHolder, Locks)> {
        self.unpark_unblocked_requests(table);
        let (mut ahead, mut ready) = (LockBag::default(), Vec::new());
        self.queue.retain(|id| {
            let lock = &self.all[id];
            let UnreplicatedLock { state: LockState::Queued(locks), parked_behind: None, .. } = lock else {
                return true;
            };
            let waits = ahead.conflicts_with(locks) || table.conflicts_with(locks);
            if waits || !lock.stands_back {
                ahead.add(locks);
            }
            if !waits {
                self.queued.remove(locks);
                ready.push((*id, locks.clone()));
            }
            waits
        });
        ready
    }

    /// The transactions whose locks were not renewed within `timeout`.
    pub(super) fn expired_transactions(&self, now: Time, timeout: Duration) -> Vec<Id> {
        let silent = self.all.iter().filter(|(_, lock)| now.since(lock.renewed_at) > timeout);
        let expired: Vec<Id> = silent
            .filter_map(|(holder, _)| if let LockHolder::Transaction(id) = holder { Some(*id) } else { None })
            .collect();
        if !expired.is_empty() {
            mark!(HoldExpired);
        }
        expired
    }
}
