//! [`TransactionLocks`]: tracks the locks and wait queue entries that range leaders hold in memory for one transaction, and the locks that
//! its next attempt needs.
//!
//! Locks are normally taken in range id order, which prevents deadlock but costs a round trip per range. They expire unless they are
//! renewed periodically. A transaction that still lacks locks when the first renewal is due requests the rest in parallel. To stay free of
//! deadlock, whenever it must wait for another holder in one range, it releases its locks in ranges with higher ids.
//!
//! One slow range must not block keys in the others. So a transaction that waits long for one lock releases all its other locks, and starts
//! over when that lock is granted.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use dstore_raft::Time;
use dstore_range::METADATA_RANGE;
use dstore_storage::RangeId;
use dstore_transaction::messages::{Action, Grant, Id, LockRequest, Participant, Subject, TransactionName};
use dstore_transaction::{KeySet, Locks};

use super::outbox::Outbox;
use crate::evaluation::Evaluation;

/// If a transaction's retries have needed additional keys this many times, the transaction locks all keys.
const LOCK_SET_GROWTHS_MAX: u32 = 4;

/// A transaction's normal timeout allows for taking this many locks. Each further lock that it gets extends the timeout, because each may
/// cost a round trip.
const LOCKS_WITHIN_BASE_TIMEOUT: usize = 2;

/// How many times a transaction that is stuck on a lock in one range promptly gives up its locks in the others. Beyond that, it holds on
/// through twice as many stalls each time, so that it cannot starve.
const LOCK_RELEASES_BEFORE_BACKOFF: u32 = 4;

/// A lock request counts as stalled once the transaction has renewed it this many times without an answer from the leader.
const UNANSWERED_RENEWALS_MAX: u32 = 3;

/// The reason why a transaction is still in its locking phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LockWait {
    /// The range has no known leader.
    Leader(RangeId),
    /// The range's leader was asked for a lock, and has not granted it yet.
    Grant(RangeId),
    /// The local replica has not yet applied the latest changes to the locked keys.
    Replica(RangeId),
}

#[derive(Debug, Default)]
pub(super) struct TransactionLocks {
    name: TransactionName,
    /// The locks to take before the next attempt: the keys that all failed attempts have used, by range.
    wanted: BTreeMap<RangeId, Locks>,
    growths: u32,
    /// The number of retry intervals that the transaction has waited for this node's replicas to catch up with their leaders.
    lags: u32,
    /// The range whose local replica the transaction last waited for.
    lagging: Option<RangeId>,
    /// The most lock grants that any one attempt of this transaction has received. Exceeding it counts as progress.
    grants_max: usize,
    /// Identifies the lock requests in `asked`.
    id: Id,
    asked: BTreeMap<RangeId, (Participant, Option<(Grant, Time)>)>,
    /// Whether the transaction has waited for a lock long enough to have to renew its lock requests. It then requests the remaining locks
    /// in parallel.
    is_slow: bool,
    /// Whether the transaction requests its locks from all ranges in parallel from the start. This shortens the time for which it holds
    /// locks that block many writers.
    is_parallel: bool,
    /// Whether the leaders must log the locks, because keys that the transaction reads expire before it can commit.
    are_logged: bool,
    /// The last range that has queued this transaction's lock request behind another holder.
    queued_in: Option<RangeId>,
    /// The range whose lock is taking so long that the transaction has released its locks in all other ranges.
    stalled_on: Option<RangeId>,
    /// How often the transaction has released its other locks because a range stalled.
    stall_releases: u32,
    /// How many times the transaction has renewed its locks since a leader last granted one. `stalls` counts how many times a lock request
    /// was queued, refused or unanswered in the same period.
    renewals: u32,
    stalls: u32,
    /// The ranges that refused a lock request for overload. The next renewal repeats the request.
    busy: BTreeSet<RangeId>,
    /// The range whose leader has woken this blocked client, and has granted it a lock under which to run its command again.
    offered: Option<RangeId>,
    /// The leader that saves this woken client's place at the front of its wait queues in case the pop fails, and the id under which it is
    /// saved.
    turn: Option<(Participant, Id)>,
    /// The lock options, if the transaction is a batch.
    batch: Option<BatchLocks>,
}

/// What a batch needs before its commands execute: the locks to take, and the timestamps that the local replicas must have applied.
#[derive(Debug, Default)]
pub(super) struct BatchLocks {
    /// The keys to lock.
    pub(super) wanted: BTreeMap<RangeId, Locks>,
    /// The range whose leader is asked to redirect conflicting writes. A single-range write to a locked key then joins the next batch
    /// instead of waiting for the lock.
    pub(super) inviting: Option<RangeId>,
    /// Whether the locks are try-locks, which skip the keys that other transactions hold. A try-lock never waits and so cannot deadlock,
    /// which lets the batch ask all ranges in parallel.
    pub(super) is_reservation: bool,
    /// For each range, the timestamp that the local replica must apply before this batch executes, so that the batch sees the previous
    /// batch's prepared writes.
    pub(super) after: BTreeMap<RangeId, u64>,
}

impl TransactionLocks {
    pub(super) fn new(name: TransactionName) -> TransactionLocks {
        TransactionLocks { name, ..TransactionLocks::default() }
    }

    pub(super) fn for_batch(name: TransactionName, mut batch: BatchLocks) -> TransactionLocks {
        TransactionLocks {
            wanted: std::mem::take(&mut batch.wanted),
            batch: Some(batch),
            ..TransactionLocks::new(name)
        }
    }

    /// Whether the transaction has asked the leader of `range` for a lock or for a place in a wait queue, even if the leader has not
    /// granted it yet.
    pub(super) fn has_requested_lock_or_wait(&self, range: RangeId) -> bool {
        self.asked.contains_key(&range)
    }

    fn lock_action(&self, range: RangeId, locks: &Locks) -> Action {
        let (is_logged, mut writes) = (self.are_logged && range != METADATA_RANGE, Cow::Borrowed(&locks.writes));
        if is_logged {
            // No reader could be validated under a logged lock, so none may share it.
            writes.to_mut().join(&locks.reads);
        }
        let (reads, writes) = ((&locks.reads).into(), (&*writes).into());
        let invites = self.batch.as_ref().is_some_and(|batch| batch.inviting == Some(range));
        Action::Lock(Box::new(LockRequest {
            reads,
            writes,
            is_for_batch: self.batch.is_some(),
            invites,
            is_reservation: self.is_try_lock(),
            is_parallel: self.is_parallel,
            is_logged,
        }))
    }

    pub(super) fn is_for_cross_range_batch(&self) -> bool {
        self.batch.is_some()
    }

    pub(super) fn transaction_name(&self) -> TransactionName {
        self.name
    }

    pub(super) fn is_try_lock(&self) -> bool {
        self.batch.as_ref().is_some_and(|batch| batch.is_reservation)
    }

    /// Returns the sequence number that identifies the current lock requests, or 0 if no lock is requested.
    pub(super) fn lock_request_number(&self) -> u64 {
        if self.asked.is_empty() { 0 } else { self.id.number }
    }

    pub(super) fn wanted_locks(&self) -> &BTreeMap<RangeId, Locks> {
        &self.wanted
    }

    pub(super) fn matches_answer(&self, subject: Subject) -> bool {
        subject.id == self.id && self.asked.contains_key(&subject.range)
    }

    /// Whether the transaction wants or has a lock in a range.
    pub(super) fn involves_range(&self, range: RangeId) -> bool {
        self.wanted.contains_key(&range) || self.asked.contains_key(&range)
    }

    /// Regroups the keys to lock by the ranges that own them now, after splits and merges. Without this, a slow transaction might never
    /// hold the right locks. If the range cache has a gap that prevents regrouping, returns the id of an outdated range as the error.
    fn reassign_keys_to_ranges(&mut self, outbox: &Outbox<'_>) -> Result<(), RangeId> {
        self.batch
            .iter_mut()
            .for_each(|batch| batch.after.retain(|range, _| outbox.ranges.read_state(*range).is_some()));
        // A metadata change locks every live range. If those ranges have changed, clear `wanted`; running the commands again refills it.
        if self.wanted.values().any(|locks| locks.writes == KeySet::everything()) {
            let needed = outbox
                .ranges
                .read_states()
                .map(|(range, _)| range)
                .filter(|range| !outbox.ranges.route(*range).is_down);
            if !self.wanted.keys().copied().eq(needed) {
                (self.wanted, self.growths) = Default::default();
            }
            return Ok(());
        }
        let is_outdated = |range: &RangeId, locks: &mut Locks| {
            outbox.ranges.read_state(*range).is_none_or(|replica| !locks.are_within(&replica.span))
        };
        let Some(first) = self.wanted.iter_mut().find_map(|(range, locks)| is_outdated(range, locks).then_some(*range))
        else {
            return Ok(());
        };
        if outbox.ranges.has_key_space_gap() {
            return Err(first);
        }
        self.growths = 0;
        for (_, locks) in Vec::from_iter(self.wanted.extract_if(.., is_outdated)) {
            for (range, replica) in outbox.ranges.read_states() {
                let part =
                    Locks { reads: locks.reads.within(&replica.span), writes: locks.writes.within(&replica.span) };
                if part != Locks::default() {
                    let wanted = self.wanted.entry(range).or_default();
                    wanted.join(&part);
                    [&mut wanted.reads, &mut wanted.writes].into_iter().for_each(KeySet::close_gaps);
                }
            }
        }
        Ok(())
    }

    /// Whether the locks in `wanted` cover every key that the transaction's commands have read or written.
    pub(super) fn wanted_locks_cover(&self, evaluation: &Evaluation) -> bool {
        evaluation.parts.iter().all(|(range, (locks, _))| {
            self.wanted
                .get(range)
                .is_some_and(|wanted| wanted.reads.covers(&locks.reads) && wanted.writes.covers(&locks.writes))
        })
    }

    /// Adds an evaluation's read and write sets to the locks for the next attempt.
    pub(super) fn add_wanted_locks(&mut self, evaluation: &Evaluation, outbox: &Outbox<'_>) {
        if self.wanted_locks_cover(evaluation) {
            return;
        }
        self.growths += 1;
        if self.growths < LOCK_SET_GROWTHS_MAX {
            return evaluation.parts.iter().for_each(|(range, (locks, _))| self.want_in_range(*range, locks, outbox));
        }
        for (range, replica) in outbox.ranges.read_states() {
            let reads = KeySet::from(replica.span.clone());
            let writes = if evaluation.has_writes() { reads.clone() } else { KeySet::default() };
            self.wanted.entry(range).or_default().join(&Locks { reads, writes });
        }
    }

    /// Makes the next attempt lock `keys`, for reading and perhaps for writing.
    pub(super) fn want(&mut self, keys: &KeySet, writes: bool, outbox: &Outbox<'_>) {
        for (range, state) in outbox.ranges.read_states().filter(|(_, state)| !state.span.is_empty()) {
            let reads = keys.within(&state.span);
            if !reads.is_empty() {
                let writes = if writes { reads.clone() } else { KeySet::default() };
                self.want_in_range(range, &Locks { reads, writes }, outbox);
            }
        }
    }

    fn want_in_range(&mut self, range: RangeId, locks: &Locks, outbox: &Outbox<'_>) {
        let wanted = self.wanted.entry(range).or_default();
        wanted.join(locks);
        if let Some(state) = outbox.ranges.read_state(range) {
            [&mut wanted.reads, &mut wanted.writes].into_iter().for_each(|keys| keys.widen_summary(&state.span));
        }
    }

    /// Makes the leaders log the locks of all further attempts, so that no key expires under them. False if they already do.
    pub(super) fn log_locks(&mut self) -> bool {
        !std::mem::replace(&mut self.are_logged, true)
    }

    /// Makes the attempt read-lock `keys` in all their ranges in parallel, in one round trip.
    pub(super) fn lock_in_parallel(&mut self, keys: &KeySet, outbox: &Outbox<'_>) {
        let states = outbox.ranges.read_states().filter(|(_, state)| !state.span.is_empty());
        let shares = states.map(|(range, state)| (range, Locks::shared(keys.within(&state.span))));
        self.wanted = shares.filter(|(_, locks)| !locks.reads.is_empty()).collect();
        self.is_parallel = true;
    }

    /// Makes the next attempt keep all other writers out of the ranges that the transaction's commands write to, by read-locking those
    /// ranges entirely.
    pub(super) fn lock_whole_ranges(&mut self, evaluation: &Evaluation, outbox: &Outbox<'_>) {
        for (range, replica) in outbox.ranges.read_states() {
            if evaluation.parts.get(&range).is_some_and(|(locks, _)| !locks.writes.is_empty()) {
                self.wanted.entry(range).or_default().join(&Locks::shared(replica.span.clone().into()));
            }
        }
    }

    /// The range that the transaction waits for: `stalled_on` if set, else the lowest range whose lock is wanted and not granted.
    fn awaited_range(&self) -> Option<RangeId> {
        self.stalled_on
            .or_else(|| self.wanted.keys().copied().find(|range| !matches!(self.asked.get(range), Some((_, Some(_))))))
    }

    /// Requests the next locks. Returns what the transaction waits for, or none if it has all locks and may execute.
    pub(super) fn request_next_locks(&mut self, outbox: &mut Outbox<'_>) -> Option<LockWait> {
        if self.stalled_on.is_some() {
            // Other locks were released to wait for this one. Retaking them out of order could deadlock, so start over.
            self.release(&[], outbox);
        }
        if self.asked.is_empty()
            && let Err(range) = self.reassign_keys_to_ranges(outbox)
        {
            return Some(LockWait::Replica(range));
        }
        let lags = |range: &RangeId| {
            outbox.ranges.read_state(*range).is_some_and(|it| it.applied.is_some_and(|at| at.as_u64() < it.missed))
        };
        if self.asked.is_empty()
            && let Some(range) = self.wanted.keys().find(|range| lags(range))
        {
            return Some(LockWait::Replica(*range));
        }
        let Some(range) = self.awaited_range() else {
            let after = self.batch.iter().flat_map(|batch| &batch.after).map(|(range, stamp)| (*range, *stamp));
            let mut needed = self.grants().map(|(range, grant, _)| (range, grant.changed_at)).chain(after);
            let lagging = needed
                .find(|(range, stamp)| outbox.ranges.local_applied_timestamp(*range).is_some_and(|at| at < *stamp));
            return lagging.map(|(range, _)| LockWait::Replica(range));
        };
        // While a needed range has no leader, the transaction cannot succeed, so do not lock keys in the healthy ranges.
        if let Some(range) = self.wanted.keys().find(|range| outbox.ranges.participant(**range).is_none()) {
            return Some(LockWait::Leader(*range));
        }
        // A slow transaction requests its other locks in parallel only once it has the first, so that competitors queue on that one.
        let asks_ahead = match self.is_parallel {
            true => self.queued_in < Some(range),
            false => self.is_slow && self.queued_in != Some(range) && self.wanted.keys().next() != Some(&range),
        };
        let next = self.wanted.range(range..).take(if asks_ahead || self.is_try_lock() { usize::MAX } else { 1 });
        let unfetched_ranges = next.filter(|(range, _)| !self.has_requested_lock_or_wait(**range));
        let steps =
            Vec::from_iter(unfetched_ranges.filter_map(|(range, locks)| {
                Some((outbox.ranges.participant(*range)?, self.lock_action(*range, locks)))
            }));
        for (participant, lock_step) in steps {
            self.send_lock_request(participant, lock_step, outbox);
        }
        Some(LockWait::Grant(range))
    }

    /// Avoids a deadlock when this transaction's lock request in `range` has to wait for another transaction. Releases the locks in ranges
    /// with higher ids, because the other transaction may be waiting for them.
    pub(super) fn handle_lock_queued(&mut self, range: RangeId, outbox: &mut Outbox<'_>) {
        let is_awaited = self.is_parallel && matches!(self.asked.get(&range), Some((_, None)));
        if self.awaited_range() != Some(range) && !is_awaited {
            return;
        }
        self.queued_in = Some(range);
        for (_, (participant, _)) in self.asked.extract_if(.., |later, _| *later > range) {
            mark!(HoldGivenBack);
            outbox.send(participant, (self.id, self.name), Action::Release(()));
        }
    }

    /// Records a stall: the lock request in `range` is queued, refused or unanswered. After enough stalls, the transaction releases its
    /// locks in all other ranges, so that it blocks nobody while it waits.
    pub(super) fn handle_lock_stalled(&mut self, range: RangeId, outbox: &mut Outbox<'_>) {
        if self.stalled_on == Some(range) {
            // The first message may be lost, or have come before the leader accepted the request.
            return self.send_if_lock_requested(range, Action::StandBack(()), outbox);
        }
        // Leaders report even short waits of parallel lock requests. Ignore these reports until the first lock renewal.
        let is_early = self.is_parallel && !self.is_slow;
        if self.awaited_range() != Some(range) || self.asked.len() < 2 || is_early || self.batch.is_some() {
            return;
        }
        self.stalls += 1;
        if self.stalls >= 2u32.saturating_pow(self.stall_releases.saturating_sub(LOCK_RELEASES_BEFORE_BACKOFF)) {
            (self.stalled_on, self.stall_releases) = (Some(range), self.stall_releases + 1);
            for (_, (participant, _)) in self.asked.extract_if(.., |other, _| *other != range) {
                outbox.send(participant, (self.id, self.name), Action::Release(()));
            }
            self.send_if_lock_requested(range, Action::StandBack(()), outbox);
        }
    }

    /// Sends a lock request, or a blocked client's registration, to a participant, and tracks it as not yet granted.
    pub(super) fn send_lock_request(&mut self, participant: Participant, action: Action, outbox: &mut Outbox<'_>) {
        if self.asked.is_empty() {
            self.id = outbox.next_transaction_id();
        }
        self.asked.insert(participant.range, (participant, None));
        outbox.send(participant, (self.id, self.name), action);
    }

    /// Sends a message about this transaction's lock in `range`, if one was requested there.
    pub(super) fn send_if_lock_requested(&self, range: RangeId, action: Action, outbox: &mut Outbox<'_>) {
        if let Some((participant, _)) = self.asked.get(&range) {
            outbox.send(*participant, (self.id, self.name), action);
        }
    }

    /// Records that the leader of `range` has refused a lock request because it is overloaded. The transaction repeats the request when it
    /// next renews its locks.
    pub(super) fn handle_range_busy(&mut self, range: RangeId, outbox: &mut Outbox<'_>) {
        self.busy.insert(range);
        self.handle_lock_queued(range, outbox);
        self.handle_lock_stalled(range, outbox);
    }

    pub(super) fn record_grant(&mut self, now: Time, range: RangeId, grant: Grant) {
        if self.awaited_range() == Some(range) {
            (self.renewals, self.stalls) = (0, 0);
        }
        self.asked.entry(range).and_modify(|(_, granted)| _ = granted.get_or_insert((grant, now)));
    }

    /// Updates the highest number of locks that this transaction has held at once, and returns true if it has grown. Only a new peak counts
    /// as progress, so a transaction that keeps failing at the same range times out.
    pub(super) fn record_locking_progress(&mut self) -> bool {
        let before = self.grants_max.max(LOCKS_WITHIN_BASE_TIMEOUT);
        self.grants_max = before.max(self.grants().count());
        self.grants_max > before
    }

    fn grants(&self) -> impl Iterator<Item = (RangeId, Grant, Time)> {
        self.asked.iter().filter_map(|(range, (_, granted))| granted.map(|(grant, at)| (*range, grant, at)))
    }

    /// For each range that has granted a lock, returns a timestamp since which the locked keys have not changed.
    pub(super) fn last_change_timestamps(&self) -> BTreeMap<RangeId, u64> {
        self.grants().map(|(range, grant, _)| (range, grant.changed_at)).collect()
    }

    /// Estimates the current wall-clock time at each leader that has granted a lock, and returns the latest of these times.
    pub(super) fn fastest_leader_clock_ms(&self, now: Time) -> Option<u64> {
        self.grants().map(|(_, grant, at)| grant.date_ms.saturating_add(now.since(at).as_millis() as u64)).max()
    }

    /// Records that the transaction has waited another retry interval for the local replica of `range` to catch up. Returns true if it
    /// should give up and release its locks, which happens at exponentially growing intervals.
    pub(super) fn should_unlock_after_wait(&mut self, range: RangeId, outbox: &mut Outbox<'_>) -> bool {
        let is_led_here = outbox.ranges.leader(range) == Some(outbox.last_id.node);
        if self.lagging.replace(range).is_some_and(|before| before < range) {
            return false;
        }
        self.lags += 1;
        let gives_up = self.lags >= if is_led_here { 8 } else { 2 } && self.lags.is_power_of_two();
        if gives_up
            && let Some(replica) = outbox.ranges.read_state_mut(range)
            && let Some((_, Some((grant, _)))) = self.asked.get(&range)
        {
            replica.missed = grant.changed_at;
        }
        gives_up
    }

    /// Renews the locks. False if one was lost because its leader's term has ended.
    pub(super) fn renew(&mut self, outbox: &mut Outbox<'_>) -> bool {
        if let Some(range) = self.awaited_range() {
            (self.is_slow, self.renewals) = (true, self.renewals + 1);
            if self.renewals >= UNANSWERED_RENEWALS_MAX
                && self.queued_in != Some(range)
                && self.grants().next().is_some()
            {
                self.handle_lock_stalled(range, outbox);
            }
        }
        let busy = std::mem::take(&mut self.busy);
        for range in self.asked.keys() {
            let again = self.wanted.get(range).filter(|_| busy.contains(range));
            self.send_if_lock_requested(
                *range,
                again.map_or(Action::Renew(()), |locks| self.lock_action(*range, locks)),
                outbox,
            );
        }
        self.turn.iter().for_each(|(participant, id)| outbox.send(*participant, (*id, self.name), Action::Renew(())));
        self.asked.values().all(|(participant, _)| outbox.ranges.participant(participant.range) == Some(*participant))
    }

    /// Removes a blocked client from the wait queues of all ranges except `range`, whose leader has woken the client and granted it a lock.
    pub(super) fn leave_other_wait_queues(&mut self, range: RangeId, outbox: &mut Outbox<'_>) {
        let kept = self.asked.remove_entry(&range);
        self.release(&[], outbox);
        self.asked.extend(kept);
        (self.wanted, self.growths, self.offered) = (BTreeMap::new(), 0, Some(range));
    }

    /// Asks the leader to keep a woken client first in its keys' wait queues until [`TransactionLocks::release_wait_queue_priority`] is
    /// called. The lock granted with the wake-up lasts for only one attempt, so the client would otherwise lose its place if that attempt
    /// failed.
    pub(super) fn keep_wait_queue_priority(&mut self, evaluation: &Evaluation, outbox: &mut Outbox<'_>) {
        if let Some(range) = self.offered.take()
            && let (Some((participant, _)), Some((locks, _))) = (self.asked.get(&range), evaluation.parts.get(&range))
            && !locks.writes.is_empty()
            && (evaluation.parts.len() > 1 || evaluation.staged.is_some())
        {
            mark!(TurnKept);
            let (participant, id) = *self.turn.insert((*participant, outbox.next_transaction_id()));
            outbox.send(participant, (id, self.name), Action::KeepTurn(Box::new((&locks.writes).into())));
        }
    }

    pub(super) fn release_wait_queue_priority(&mut self, outbox: &mut Outbox<'_>) {
        if let Some((participant, id)) = self.turn.take() {
            outbox.send(participant, (id, self.name), Action::Release(()));
        }
    }

    /// Releases the transaction's locks at all leaders other than those in `except`, which release them on receiving the Prepare or
    /// Validate message.
    pub(super) fn release(&mut self, except: &[Participant], outbox: &mut Outbox<'_>) {
        (self.busy, self.offered, self.queued_in, self.stalled_on, self.renewals, self.stalls) = Default::default();
        for (participant, _) in
            std::mem::take(&mut self.asked).into_values().filter(|(participant, _)| !except.contains(participant))
        {
            outbox.send(participant, (self.id, self.name), Action::Release(()));
        }
    }
}
