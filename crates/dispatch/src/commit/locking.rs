//! [`Locking`]: the unreplicated locks and waits that one transaction has at leaders, and the locks that its next attempt needs.
//!
//! Locks are taken in the order of range ids, which prevents deadlock but costs a round trip for each range. A transaction that still lacks locks at
//! its first renewal *asks ahead*: it requests all remaining locks at once. While it is queued in one range, it releases its locks in later ones.
//!
//! A transaction that waits long for one range *stands back*: it releases its other locks, and begins again when that range grants the lock.

use std::collections::{BTreeMap, BTreeSet};

use dstore_raft::Time;
use dstore_storage::RangeId;
use dstore_transaction::messages::{Action, Grant, Id, LockRequest, Participant, Subject, TransactionName};
use dstore_transaction::{KeySet, Locks};

use super::outbox::Outbox;
use crate::evaluation::Evaluation;

/// A transaction whose lock set has grown this many times locks all keys.
const GROWTHS_MAX: u32 = 4;

/// This many lock grants must fit into the request timeout. Each may take a round trip, so further grants extend the timeout.
const USUAL_GRANTS: usize = 2;

/// For this many retreats, a transaction releases its other locks at the first stall. Then the stalls that it tolerates double, so it cannot starve.
const QUICK_RETREATS: u32 = 4;

/// A leader that has not answered for this many renewals counts as stalled.
const SILENT_RENEWALS: u32 = 3;

/// The reason why a transaction is still in its locking phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Awaits {
    /// The range has no known leader.
    Leader(RangeId),
    /// The range's leader was asked for a lock, and has not granted it yet.
    Grant(RangeId),
    /// This node's replica lacks changes of locked keys.
    Replica(RangeId),
}

#[derive(Debug, Default)]
pub(super) struct Locking {
    name: TransactionName,
    /// The keys of all evaluations that have failed.
    wanted: BTreeMap<RangeId, Locks>,
    growths: u32,
    /// The number of intervals that the transaction has waited for this node's replicas.
    lags: u32,
    /// The range whose local replica the transaction last waited for.
    lagging: Option<RangeId>,
    /// The most locks that an attempt was granted.
    grants_max: usize,
    /// Identifies the lock requests in `asked`.
    id: Id,
    asked: BTreeMap<RangeId, (Participant, Option<(Grant, Time)>)>,
    /// Whether locks were still missing at a renewal, so that the transaction requests all remaining ones at once.
    is_slow: bool,
    /// Whether the transaction asks all ranges at once from the start, because its locks block many writers.
    is_parallel: bool,
    /// The last range in which the transaction was queued while it had all earlier locks.
    queued_in: Option<RangeId>,
    /// The stalled range for which the transaction has released all its other locks.
    stands_behind: Option<RangeId>,
    /// How often the transaction has released its other locks because a range stalled.
    retreats: u32,
    /// The number of renewals since the last grant. `stalls` counts the signs that the next grant will take long.
    renewals: u32,
    stalls: u32,
    /// The asked ranges that were congested, and are asked again.
    busy: BTreeSet<RangeId>,
    /// The range that has woken this blocked client with a lock for the next evaluation.
    offered: Option<RangeId>,
    /// The leader at which a woken client keeps its priority over other blocked clients. It lasts across attempts.
    turn: Option<(Participant, Id)>,
    /// The lock options, if the transaction is a batch.
    batch: Option<BatchLocks>,
}

/// The locks and applied stamps that a batch needs before its evaluation.
#[derive(Debug, Default)]
pub(super) struct BatchLocks {
    /// The keys to lock.
    pub(super) wanted: BTreeMap<RangeId, Locks>,
    /// The range whose leader should forward plain writes of the locked keys to the next batch.
    pub(super) inviting: Option<RangeId>,
    /// Whether the batch takes only the keys that are free. It waits in no queue then, so it asks all ranges at once.
    pub(super) is_reservation: bool,
    /// The stamps that this node's replicas must apply first, so that they include the previous batch's Prepare.
    pub(super) after: BTreeMap<RangeId, u64>,
}

impl Locking {
    pub(super) fn new(name: TransactionName) -> Locking {
        Locking { name, ..Locking::default() }
    }

    pub(super) fn for_batch(name: TransactionName, mut batch: BatchLocks) -> Locking {
        Locking { wanted: std::mem::take(&mut batch.wanted), batch: Some(batch), ..Locking::new(name) }
    }

    /// Whether the transaction has requested a lock or a wait in a range, granted or not.
    pub(super) fn has(&self, range: RangeId) -> bool {
        self.asked.contains_key(&range)
    }

    fn lock_step(&self, range: RangeId, locks: &Locks) -> Action {
        let (reads, writes) = ((&locks.reads).into(), (&locks.writes).into());
        let invites = self.batch.as_ref().is_some_and(|batch| batch.inviting == Some(range));
        Action::Lock(Box::new(LockRequest {
            reads,
            writes,
            is_for_batch: self.batch.is_some(),
            invites,
            is_reservation: self.is_reservation(),
            is_parallel: self.is_parallel,
        }))
    }

    pub(super) fn is_for_batch(&self) -> bool {
        self.batch.is_some()
    }

    pub(super) fn name(&self) -> TransactionName {
        self.name
    }

    fn is_reservation(&self) -> bool {
        self.batch.as_ref().is_some_and(|batch| batch.is_reservation)
    }

    /// The number in the id of the current lock requests; 0 if there are none.
    pub(super) fn number(&self) -> u64 {
        if self.asked.is_empty() { 0 } else { self.id.number }
    }

    pub(super) fn wanted(&self) -> &BTreeMap<RangeId, Locks> {
        &self.wanted
    }

    pub(super) fn is_about(&self, subject: Subject) -> bool {
        subject.id == self.id && self.asked.contains_key(&subject.range)
    }

    /// Whether the transaction wants or has a lock in a range.
    pub(super) fn concerns(&self, range: RangeId) -> bool {
        self.wanted.contains_key(&range) || self.asked.contains_key(&range)
    }

    /// Reassigns the wanted keys to their current ranges. Otherwise an evaluation that takes longer than the time between two splits or merges would
    /// never run under its locks. Fails with a range whose keys may have no replica here yet.
    fn regroup(&mut self, outbox: &Outbox<'_>) -> Result<(), RangeId> {
        self.batch.iter_mut().for_each(|batch| batch.after.retain(|range, _| outbox.ranges.state(*range).is_some()));
        // A metadata change needs the same lock in every range that is not down. If that set has changed, the next evaluation rebuilds it.
        if self.wanted.values().any(|locks| locks.writes == KeySet::everything()) {
            let needed =
                outbox.ranges.states().map(|(range, _)| range).filter(|range| !outbox.ranges.route(*range).is_down);
            if !self.wanted.keys().copied().eq(needed) {
                (self.wanted, self.growths) = Default::default();
            }
            return Ok(());
        }
        let is_outdated = |range: &RangeId, locks: &mut Locks| {
            outbox.ranges.state(*range).is_none_or(|replica| !locks.are_within(&replica.span))
        };
        let Some(first) = self.wanted.iter_mut().find_map(|(range, locks)| is_outdated(range, locks).then_some(*range))
        else {
            return Ok(());
        };
        if outbox.ranges.has_gap() {
            return Err(first);
        }
        self.growths = 0;
        for (_, locks) in Vec::from_iter(self.wanted.extract_if(.., is_outdated)) {
            for (range, replica) in outbox.ranges.states() {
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

    /// Whether the wanted locks include all keys of an evaluation.
    pub(super) fn covers(&self, evaluation: &Evaluation) -> bool {
        evaluation.parts.iter().all(|(range, (locks, _))| {
            self.wanted
                .get(range)
                .is_some_and(|wanted| wanted.reads.covers(&locks.reads) && wanted.writes.covers(&locks.writes))
        })
    }

    /// The next attempt also locks the keys of this evaluation.
    pub(super) fn want(&mut self, evaluation: &Evaluation, outbox: &Outbox<'_>) {
        if self.covers(evaluation) {
            return;
        }
        self.growths += 1;
        if self.growths < GROWTHS_MAX {
            return evaluation
                .parts
                .iter()
                .for_each(|(range, (locks, _))| self.wanted.entry(*range).or_default().join(locks));
        }
        for (range, replica) in outbox.ranges.states() {
            let reads = KeySet::from(replica.span.clone());
            let writes = if evaluation.writes() { reads.clone() } else { KeySet::default() };
            self.wanted.entry(range).or_default().join(&Locks { reads, writes });
        }
    }

    /// The attempt locks these keys for reading, in one round trip.
    pub(super) fn want_in_parallel(&mut self, keys: &KeySet, outbox: &Outbox<'_>) {
        let states = outbox.ranges.states().filter(|(_, state)| !state.span.is_empty());
        let shares = states.map(|(range, state)| (range, Locks::shared(keys.within(&state.span))));
        self.wanted = shares.filter(|(_, locks)| !locks.reads.is_empty()).collect();
        self.is_parallel = true;
    }

    /// Makes the next attempt read-lock the whole of each range that this evaluation writes, which excludes other writers.
    pub(super) fn want_ranges(&mut self, evaluation: &Evaluation, outbox: &Outbox<'_>) {
        for (range, replica) in outbox.ranges.states() {
            if evaluation.parts.get(&range).is_some_and(|(locks, _)| !locks.writes.is_empty()) {
                self.wanted.entry(range).or_default().join(&Locks::shared(replica.span.clone().into()));
            }
        }
    }

    /// The range that the transaction waits for: `stands_behind` if set, else the lowest range whose lock is wanted and not granted.
    fn first_missing(&self) -> Option<RangeId> {
        self.stands_behind
            .or_else(|| self.wanted.keys().copied().find(|range| !matches!(self.asked.get(range), Some((_, Some(_))))))
    }

    /// Asks for the next locks. None if an evaluation may begin.
    pub(super) fn advance(&mut self, outbox: &mut Outbox<'_>) -> Option<Awaits> {
        if self.stands_behind.is_some() {
            // The stalled lock was granted. Holding it while requesting locks in earlier ranges could deadlock, so start over.
            self.release(&[], outbox);
        }
        if self.asked.is_empty()
            && let Err(range) = self.regroup(outbox)
        {
            return Some(Awaits::Replica(range));
        }
        let lags = |range: &RangeId| {
            outbox.ranges.state(*range).is_some_and(|it| it.applied.is_some_and(|at| at.as_u64() < it.missed))
        };
        if self.asked.is_empty()
            && let Some(range) = self.wanted.keys().find(|range| lags(range))
        {
            return Some(Awaits::Replica(*range));
        }
        let Some(range) = self.first_missing() else {
            let after = self.batch.iter().flat_map(|batch| &batch.after).map(|(range, stamp)| (*range, *stamp));
            let mut needed = self.grants().map(|(range, grant, _)| (range, grant.changed_at)).chain(after);
            let lagging = needed.find(|(range, stamp)| outbox.ranges.applied(*range).is_some_and(|at| at < *stamp));
            return lagging.map(|(range, _)| Awaits::Replica(range));
        };
        // Keys of healthy ranges are not locked for a transaction that cannot succeed.
        if let Some(range) = self.wanted.keys().find(|range| outbox.ranges.participant(**range).is_none()) {
            return Some(Awaits::Leader(*range));
        }
        // Transactions on the same keys queue for their first lock, so only one of them requests its remaining locks in parallel.
        let asks_ahead = match self.is_parallel {
            true => self.queued_in < Some(range),
            false => self.is_slow && self.queued_in != Some(range) && self.wanted.keys().next() != Some(&range),
        };
        let next = self.wanted.range(range..).take(if asks_ahead || self.is_reservation() { usize::MAX } else { 1 });
        let unasked = next.filter(|(range, _)| !self.has(**range));
        let steps =
            Vec::from_iter(unasked.filter_map(|(range, locks)| {
                Some((outbox.ranges.participant(*range)?, self.lock_step(*range, locks)))
            }));
        for (participant, lock_step) in steps {
            self.ask(participant, lock_step, outbox);
        }
        Some(Awaits::Grant(range))
    }

    /// Releases the locks in later ranges when a lock request is queued in `range`: the current holder may be waiting for them.
    pub(super) fn note_queued(&mut self, range: RangeId, outbox: &mut Outbox<'_>) {
        let is_awaited = self.is_parallel && matches!(self.asked.get(&range), Some((_, None)));
        if self.first_missing() != Some(range) && !is_awaited {
            return;
        }
        self.queued_in = Some(range);
        for (_, (participant, _)) in self.asked.extract_if(.., |later, _| *later > range) {
            mark!(HoldGivenBack);
            outbox.send(participant, (self.id, self.name), Action::Release(()));
        }
    }

    /// Counts a sign that the lock in `range` will take long. After enough signs, releases all other locks, so that they block nobody meanwhile.
    pub(super) fn note_stalled(&mut self, range: RangeId, outbox: &mut Outbox<'_>) {
        // Leaders also report short waits of parallel locks, so ignore reports before the first renewal.
        let is_early = self.is_parallel && !self.is_slow;
        if self.first_missing() != Some(range) || self.asked.len() < 2 || is_early || self.batch.is_some() {
            return;
        }
        self.stalls += 1;
        if self.stalls >= 2u32.saturating_pow(self.retreats.saturating_sub(QUICK_RETREATS)) {
            (self.stands_behind, self.retreats) = (Some(range), self.retreats + 1);
            for (_, (participant, _)) in self.asked.extract_if(.., |other, _| *other != range) {
                outbox.send(participant, (self.id, self.name), Action::Release(()));
            }
        }
    }

    /// Sends a Lock or a Wait.
    pub(super) fn ask(&mut self, participant: Participant, action: Action, outbox: &mut Outbox<'_>) {
        if self.asked.is_empty() {
            self.id = outbox.next_id();
        }
        self.asked.insert(participant.range, (participant, None));
        outbox.send(participant, (self.id, self.name), action);
    }

    /// Sends a step about the lock in a range.
    pub(super) fn send(&self, range: RangeId, action: Action, outbox: &mut Outbox<'_>) {
        if let Some((participant, _)) = self.asked.get(&range) {
            outbox.send(*participant, (self.id, self.name), action);
        }
    }

    /// Records that a congested range has refused the lock. The next renewal requests it again.
    pub(super) fn note_busy(&mut self, range: RangeId, outbox: &mut Outbox<'_>) {
        self.busy.insert(range);
        self.note_queued(range, outbox);
        self.note_stalled(range, outbox);
    }

    pub(super) fn note_grant(&mut self, now: Time, range: RangeId, grant: Grant) {
        if self.first_missing() == Some(range) {
            (self.renewals, self.stalls) = (0, 0);
        }
        self.asked.entry(range).and_modify(|(_, granted)| _ = granted.get_or_insert((grant, now)));
    }

    /// After a grant: whether the transaction has got further than any attempt before. One that keeps failing at the same range must time out.
    pub(super) fn note_progress(&mut self) -> bool {
        let before = self.grants_max.max(USUAL_GRANTS);
        self.grants_max = before.max(self.grants().count());
        self.grants_max > before
    }

    fn grants(&self) -> impl Iterator<Item = (RangeId, Grant, Time)> {
        self.asked.iter().filter_map(|(range, (_, granted))| granted.map(|(grant, at)| (*range, grant, at)))
    }

    /// For each granted lock, the stamp after which its keys have not changed.
    pub(super) fn changed_at(&self) -> BTreeMap<RangeId, u64> {
        self.grants().map(|(range, grant, _)| (range, grant.changed_at)).collect()
    }

    /// The estimated wall-clock time of the fastest clock among the leaders that have granted locks.
    pub(super) fn date_ms(&self, now: Time) -> Option<u64> {
        self.grants().map(|(_, grant, at)| grant.date_ms.saturating_add(now.since(at).as_millis() as u64)).max()
    }

    /// Counts an interval of waiting for this node's replica of a range. Locks must not block others for long, so this returns true after 2, 4, 8 ...
    /// intervals, or after 8, 16 ... if this node leads the range. An interval does not count if the wait has moved on to a later range.
    pub(super) fn has_lagged_too_long(&mut self, range: RangeId, outbox: &mut Outbox<'_>) -> bool {
        let is_led_here = outbox.ranges.leader(range) == Some(outbox.last_id.node);
        if self.lagging.replace(range).is_some_and(|before| before < range) {
            return false;
        }
        self.lags += 1;
        let gives_up = self.lags >= if is_led_here { 8 } else { 2 } && self.lags.is_power_of_two();
        if gives_up
            && let Some(replica) = outbox.ranges.state_mut(range)
            && let Some((_, Some((grant, _)))) = self.asked.get(&range)
        {
            replica.missed = grant.changed_at;
        }
        gives_up
    }

    /// Renews the locks. False if one was lost because its leader's term has ended.
    pub(super) fn renew(&mut self, outbox: &mut Outbox<'_>) -> bool {
        if let Some(range) = self.first_missing() {
            (self.is_slow, self.renewals) = (true, self.renewals + 1);
            if self.renewals >= SILENT_RENEWALS && self.queued_in != Some(range) && self.grants().next().is_some() {
                self.note_stalled(range, outbox);
            }
        }
        let busy = std::mem::take(&mut self.busy);
        for range in self.asked.keys() {
            let again = self.wanted.get(range).filter(|_| busy.contains(range));
            self.send(*range, again.map_or(Action::Renew(()), |locks| self.lock_step(*range, locks)), outbox);
        }
        self.turn.iter().for_each(|(participant, id)| outbox.send(*participant, (*id, self.name), Action::Renew(())));
        self.asked.values().all(|(participant, _)| outbox.ranges.participant(participant.range) == Some(*participant))
    }

    /// Releases all of a blocked client's waits, except in the range that has woken it with a lock.
    pub(super) fn keep_only(&mut self, range: RangeId, outbox: &mut Outbox<'_>) {
        let kept = self.asked.remove_entry(&range);
        self.release(&[], outbox);
        self.asked.extend(kept);
        (self.wanted, self.growths, self.offered) = (BTreeMap::new(), 0, Some(range));
    }

    /// Asks the leader to keep a woken client's priority on its keys until [`Locking::end_turn`]. The offered lock ends with this attempt, which may
    /// still fail in another range or while staging.
    pub(super) fn keep_turn(&mut self, evaluation: &Evaluation, outbox: &mut Outbox<'_>) {
        if let Some(range) = self.offered.take()
            && let (Some((participant, _)), Some((locks, _))) = (self.asked.get(&range), evaluation.parts.get(&range))
            && !locks.writes.is_empty()
            && (evaluation.parts.len() > 1 || evaluation.staged.is_some())
        {
            mark!(TurnKept);
            let (participant, id) = *self.turn.insert((*participant, outbox.next_id()));
            outbox.send(participant, (id, self.name), Action::KeepTurn(Box::new((&locks.writes).into())));
        }
    }

    pub(super) fn end_turn(&mut self, outbox: &mut Outbox<'_>) {
        if let Some((participant, id)) = self.turn.take() {
            outbox.send(participant, (id, self.name), Action::Release(()));
        }
    }

    /// Releases all locks, but not at the leaders in `except`: their Prepare or Validate will release them.
    pub(super) fn release(&mut self, except: &[Participant], outbox: &mut Outbox<'_>) {
        (self.busy, self.offered, self.queued_in, self.stands_behind, self.renewals, self.stalls) = Default::default();
        for (participant, _) in
            std::mem::take(&mut self.asked).into_values().filter(|(participant, _)| !except.contains(participant))
        {
            outbox.send(participant, (self.id, self.name), Action::Release(()));
        }
    }
}
