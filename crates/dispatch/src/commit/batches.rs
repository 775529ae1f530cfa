//! [`Batches`]: decides which requests run together as one transaction (a *batch*), and where they are retried when a batch fails.
//!
//! Requests that contend for a key are forwarded to the leader of one range, their *home*. These forwarded requests (*guests*) wait in the home's
//! queue (its *line*).
//!
//! ```text
//!  own clients ──> gathered in a turn ──> batch ── a conflict ──> the home of the key, through the gateway
//!  guests ───────> the line of a range ─> batch ── a conflict ──> the line again, which then locks the key
//!                                           └───── anything else ─> apart: alone, or back to the gateway
//! ```
//!
//! Local requests are gathered during one event loop turn, and any number of their batches may be in flight. A [`Line`] runs one batch at a time.
//!
//! One conflict fails a whole batch. When too many members fail without a conflict of their own, local writes queue in [`LineId::Reserving`].

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use dstore_raft::Time;
use dstore_storage::RangeId;
use dstore_transaction::messages::{Refusal, TransactionName, Why};
use dstore_wire::{Hint, Refused, Request, Way};

use super::clients::{ActiveTransaction, BatchClient, BatchFailure, Seat};
use super::conflicts::Conflicts;
use super::line::{Line, LineId};
use super::locking::BatchLocks;
use super::outbox::{Outbox, Output};
use super::scatter::Scatter;
use crate::evaluation::Regroup;

/// A batch takes no further request once it has this many members or argument bytes. Its evaluation may stop at fewer.
const MEMBERS_MAX: usize = 256;
const BYTES_MAX: usize = 256 << 10;

/// Conflicts do not shrink batches below this size. Smaller batches cost more than they save; heavily contended work is forwarded to a home instead.
const MEMBERS_MIN: usize = 8;

/// The capacity of a home range's queue. Further requests are refused as busy.
const WAITING_MAX: usize = 16_384;

/// After this many refused batches, a request runs alone. It can then lock all its keys, so it cannot starve.
const REFUSALS_MAX: u32 = 5;

/// After this many lock conflicts, a request that cannot reserve a key is forwarded to the key's home range.
const TAKEN_MAX: u32 = 3;

/// Requests of one turn share a batch only if they are of the same kind: reads need no log entry, and only writes with CLIENT TRACKING wait for
/// Finish.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Reads,
    /// Reads that the coordinator must evaluate, because `Scatter` has declined to send them to the leaders.
    EvaluatedReads,
    Writes,
    TrackedWrites,
}

impl Kind {
    fn of(seat: &Seat) -> Kind {
        match &seat.member.request.batch {
            batch if !batch.writes() => Kind::Reads,
            batch if batch.is_tracking() => Kind::TrackedWrites,
            _ => Kind::Writes,
        }
    }
}

/// The requests that wait to be batched, and the conflict statistics that size and route their batches.
#[derive(Debug, Default)]
pub(super) struct Batches {
    gathered: BTreeMap<Kind, VecDeque<Seat>>,
    /// Subtracted from `MEMBERS_MAX` to limit the batches of `gathered`. A large batch meets more conflicts.
    shrinkage: usize,
    conflicts: Conflicts,
    lines: BTreeMap<LineId, Line>,
    /// The queues that may be ready for their next batch.
    due: BTreeSet<LineId>,
    /// The queues that delay their next batch to collect more requests, each with the end of its delay.
    resting: BTreeMap<LineId, Time>,
    /// Requests that have left their batch, and will each run as a separate transaction.
    alone: VecDeque<Seat>,
    count: u64,
    /// Whether all nodes support forwarding to home ranges (feature level 10).
    pub(super) has_homes: bool,
}

impl Batches {
    /// Whether [`Batches::poll`] has work.
    pub(super) fn has_work(&self) -> bool {
        !self.gathered.is_empty() || !self.due.is_empty() || !self.alone.is_empty()
    }

    /// Adds a request of this node's gateway.
    pub(super) fn gather(&mut self, seat: Seat) {
        let kind = Kind::of(&seat);
        if kind == Kind::Writes && self.conflicts.need_reservations() {
            return self.line(LineId::Reserving).waiting.push_back(seat);
        }
        self.gathered.entry(kind).or_default().push_back(seat);
    }

    /// Queues a forwarded request at its home range, or redirects it if it names a contended key of a range with a lower id. Under locks, two homes
    /// would take turns without any conflict, so the client's node would never learn of the lower home.
    pub(super) fn admit(&mut self, now: Time, home: RangeId, seat: Seat, outbox: &mut Outbox<'_>) {
        match self.line(LineId::Home(home)).lower_home(now, home, &seat, outbox) {
            Some(cause) => self.send_home(now, seat, cause, outbox),
            None => self.line_up(LineId::Home(home), seat, outbox),
        }
    }

    /// Appends a request to a queue, or refuses it as busy if the queue is full.
    pub(super) fn line_up(&mut self, id: LineId, seat: Seat, outbox: &mut Outbox<'_>) {
        match self.line(id) {
            line if line.waiting.len() < WAITING_MAX => line.waiting.push_back(seat),
            _ => outbox.answer(seat.member.request, Err(Refused::Busy)),
        }
    }

    fn line(&mut self, id: LineId) -> &mut Line {
        self.due.insert(id);
        self.lines.entry(id).or_default()
    }

    /// Drops the request of a client that has left, unless its batch has begun.
    pub(super) fn leave(&mut self, is_its: impl Fn(&Request) -> bool) {
        let lines = self.lines.values_mut().map(|line| &mut line.waiting);
        for seats in self.gathered.values_mut().chain(lines).chain([&mut self.alone]) {
            seats.retain(|seat| !is_its(&seat.member.request));
        }
    }

    /// The queued requests, each with the home range of its queue, if any.
    pub(super) fn waiting(&self) -> impl Iterator<Item = (Option<RangeId>, &Seat)> {
        self.lines.iter().flat_map(|(id, line)| line.waiting.iter().map(|seat| (id.home(), seat)))
    }

    /// Takes up to one batch of gathered reads for a scatter-gather to the leaders. Unsuitable reads are queued for evaluation.
    pub(super) fn scatter(&mut self, now: Time, outbox: &mut Outbox<'_>) -> Option<(TransactionName, Scatter)> {
        let reads = self.gathered.get_mut(&Kind::Reads).filter(|reads| !reads.is_empty())?;
        if !self.has_homes || outbox.ranges.states().all(|(_, replica)| replica.applied.is_some()) {
            return None;
        }
        let mut scatter = Scatter::new(now, outbox);
        let evaluated = Vec::from_iter(
            take_batch(reads, MEMBERS_MAX).into_iter().filter_map(|seat| scatter.add(seat, outbox.ranges)),
        );
        self.gathered.entry(Kind::EvaluatedReads).or_default().extend(evaluated);
        Some((self.next_name(), scatter))
    }

    /// A new name for a transaction that does not belong to one local connection.
    pub(super) fn next_name(&mut self) -> TransactionName {
        self.count += 1;
        TransactionName::Numbered(self.count)
    }

    /// The next transaction to begin.
    pub(super) fn poll(&mut self, now: Time, outbox: &Outbox<'_>) -> Option<ActiveTransaction> {
        if let Some(seat) = self.alone.pop_front() {
            return Some(ActiveTransaction::alone(seat));
        }
        let name = self.next_name();
        let (seats, line, locks) = self.next_of_line(now, name, outbox).or_else(|| self.next_gathered())?;
        if seats.len() > 1 {
            mark!(RequestsBatched);
        }
        Some(ActiveTransaction::of_batch(now, name, seats, line, locks))
    }

    fn next_of_line(
        &mut self,
        now: Time,
        name: TransactionName,
        outbox: &Outbox<'_>,
    ) -> Option<(Vec<Seat>, Option<LineId>, BatchLocks)> {
        while let Some(id) = self.due.pop_first() {
            let Some(line) = self.lines.get_mut(&id).filter(|line| line.running.is_none()) else { continue };
            if let Some(until) = line.rests_until(now) {
                self.resting.insert(id, until);
                continue;
            }
            self.resting.remove(&id);
            let seats = take_batch(&mut line.waiting, MEMBERS_MAX - line.shrinkage);
            if !seats.is_empty() {
                line.begin(now, name, &seats);
                let locks = line.locks(now, id, &seats, outbox);
                return Some((seats, Some(id), locks));
            }
        }
        None
    }

    fn next_gathered(&mut self) -> Option<(Vec<Seat>, Option<LineId>, BatchLocks)> {
        while let Some(mut gathered) = self.gathered.first_entry() {
            match take_batch(gathered.get_mut(), MEMBERS_MAX - self.shrinkage) {
                seats if seats.is_empty() => _ = gathered.remove(),
                seats => return Some((seats, None, BatchLocks::default())),
            }
        }
        None
    }

    /// The earliest time at which a queue's batching delay ends.
    pub(super) fn deadline(&self) -> Time {
        self.resting.values().copied().min().unwrap_or(Time::FAR_FUTURE)
    }

    pub(super) fn handle_timeout(&mut self, now: Time) {
        self.due.extend(self.resting.extract_if(.., |_, until| *until <= now).map(|(id, _)| id));
    }

    /// Drops the idle queues.
    pub(super) fn tidy(&mut self, now: Time) {
        self.lines.retain(|_, line| !line.is_unused(now));
    }

    /// Lets a queue start its next batch, because this one has ended or is slow. The queued requests may not need the range that delays it.
    pub(super) fn pass(&mut self, name: TransactionName, batch: &BatchClient) {
        if let Some(id) = batch.line {
            self.line(id).running.take_if(|running| *running == name);
        }
    }

    /// Handles the end of a batch's attempt: each unanswered member is retried, forwarded or run alone.
    pub(super) fn handle_ended(
        &mut self,
        now: Time,
        name: TransactionName,
        mut batch: BatchClient,
        outbox: &mut Outbox<'_>,
    ) {
        self.pass(name, &batch);
        if let Some(id) = batch.line {
            if !batch.woken.is_empty() {
                mark!(WokenReturned);
            }
            let lent = batch.woken.drain(..).filter(|woken| woken.transaction.is_none());
            outbox.outputs.extend(lent.filter_map(|woken| Some(Output::Return(id.home()?, woken.member))));
            if !batch.ranges.is_empty() {
                self.line(id).note_ranges(std::mem::take(&mut batch.ranges));
            }
        }
        self.resize(&batch);
        if batch.writes && batch.line.is_none_or(|id| id == LineId::Reserving) {
            self.count_conflicts(&batch, outbox);
        }
        let mut seats = std::mem::take(&mut batch.seats);
        batch.postponed.retain(|seat| !seat.has_left);
        self.handle_taken(now, &mut batch, outbox);
        if seats.extract_if(.., |seat| seat.has_left).count() > 0 {
            // The removed members may have caused the failure, and the member positions in it are no longer valid.
            batch.failure = Some(BatchFailure::Regroup(Regroup::Outdated));
        }
        match batch.failure.take() {
            None => batch.line.into_iter().for_each(|id| self.line(id).note_success(now)),
            Some(BatchFailure::Regroup(Regroup::Outdated)) => {}
            Some(BatchFailure::Apart) => seats.drain(..).for_each(|seat| self.set_apart(seat, outbox)),
            Some(BatchFailure::Regroup(Regroup::TooMany)) => {
                let is_long = seats.len() == 1;
                seats.drain(..).for_each(|seat| self.set_apart(Seat { is_long, ..seat }, outbox));
            }
            Some(BatchFailure::Regroup(Regroup::Leaving(places))) => {
                let mut at = 0..;
                let leaving = seats.extract_if(.., |_| at.next().is_some_and(|at| places.contains(&at)));
                leaving.for_each(|seat| self.set_apart(seat, outbox));
            }
            Some(BatchFailure::Regroup(Regroup::Fewer(count))) => {
                seats.get_mut(count).into_iter().for_each(|seat| seat.begins_batch = true)
            }
            Some(BatchFailure::Refused(refusal)) => seats = self.handle_refusal(now, &batch, seats, refusal, outbox),
        }
        seats.append(&mut batch.postponed);
        self.retry(batch.line, seats);
    }

    /// Counts the conflicts of a batch of this node's own writes.
    fn count_conflicts(&mut self, batch: &BatchClient, outbox: &Outbox<'_>) {
        let (mut met, mut is_refused) =
            (Vec::from_iter(batch.postponed.iter().filter_map(|seat| seat.taken.clone())), false);
        if let Some(BatchFailure::Refused(Refusal { why: None, keys })) = &batch.failure {
            met.extend(causes(&batch.seats, keys, outbox).into_iter().flatten());
            is_refused = true;
        }
        let spared = if outbox.has_isolation && (is_refused || !met.is_empty()) { batch.size - met.len() } else { 0 };
        self.conflicts.note_batch(batch.size, spared, met.iter().map(|(_, key)| key));
    }

    /// Keeps the members that could not reserve a key for the next batch, or forwards them to the key's home range if conflicts are frequent.
    fn handle_taken(&mut self, now: Time, batch: &mut BatchClient, outbox: &mut Outbox<'_>) {
        let taken = batch.postponed.iter().filter(|seat| seat.taken.is_some()).count();
        let is_accident = self.conflicts.is_accident(taken, batch.size);
        for mut seat in std::mem::take(&mut batch.postponed) {
            seat.refusals += u32::from(seat.taken.is_some());
            match seat.taken.take() {
                Some(cause) if !is_accident || seat.refusals >= TAKEN_MAX => self.send_home(now, seat, cause, outbox),
                _ => batch.postponed.push(seat),
            }
        }
    }

    /// Adapts the batch size limit: half the batch's size after a failure, one more after a success.
    fn resize(&mut self, batch: &BatchClient) {
        let half = batch.seats.len().div_ceil(2);
        if let Some(Line { shrinkage, .. }) = batch.line.map(|id| self.line(id)) {
            if matches!(batch.failure, Some(BatchFailure::Apart | BatchFailure::Regroup(Regroup::TooMany)))
                && half >= MEMBERS_MIN
            {
                *shrinkage = (*shrinkage).max(MEMBERS_MAX - half);
            } else if batch.failure.is_none() {
                *shrinkage = shrinkage.saturating_sub(1);
            }
            return;
        }
        match batch.failure {
            None => self.shrinkage = self.shrinkage.saturating_sub(1),
            Some(BatchFailure::Apart | BatchFailure::Regroup(Regroup::TooMany)) => {
                self.shrinkage = self.shrinkage.max(MEMBERS_MAX - half)
            }
            Some(BatchFailure::Refused(_)) => self.shrinkage = self.shrinkage.max(MEMBERS_MAX - half.max(MEMBERS_MIN)),
            Some(
                BatchFailure::Regroup(Regroup::Leaving(_))
                | BatchFailure::Regroup(Regroup::Fewer(_))
                | BatchFailure::Regroup(Regroup::Outdated),
            ) => {}
        }
    }

    /// Requeues members for another batch: at the front of their queue, or among the gathered requests if they had none.
    fn retry(&mut self, line: Option<LineId>, seats: Vec<Seat>) {
        match line {
            Some(id) => seats.into_iter().rev().for_each(|seat| self.line(id).waiting.push_front(seat)),
            None => seats.into_iter().for_each(|seat| self.gather(seat)),
        }
    }

    /// Lets a member run as its own transaction. Forwarded requests and pipelines are returned to their gateway instead.
    fn set_apart(&mut self, seat: Seat, outbox: &mut Outbox<'_>) {
        mark!(MemberLeaves);
        if seat.member.ticket.is_none() && seat.member.request.batch.items.len() == 1 {
            self.alone.push_back(seat);
        } else {
            outbox.answer(seat.member.request, Err(Refused::Unbatched));
        }
    }

    /// Forwards, refuses or unbatches the members that caused a leader's refusal. Returns the members to batch again.
    fn handle_refusal(
        &mut self,
        now: Time,
        batch: &BatchClient,
        seats: Vec<Seat>,
        Refusal { why, keys }: Refusal,
        outbox: &mut Outbox<'_>,
    ) -> Vec<Seat> {
        let is_repeated = batch.line.is_none_or(|id| self.note_refusal(now, id, batch, (&why, &keys), outbox));
        let (causes, mut staying) = (causes(&seats, &keys, outbox), Vec::new());
        let reserves = batch.line.is_none()
            && seats.first().map(Kind::of) == Some(Kind::Writes)
            && self.conflicts.need_reservations();
        let is_accident = self.conflicts.is_accident(causes.iter().flatten().count(), seats.len());
        for (mut seat, cause) in seats.into_iter().zip(causes) {
            seat.refusals += 1;
            let is_dismissed = |all: &[_]| seat.member.ticket.is_some_and(|ticket| all.contains(&ticket));
            // When two home ranges keep conflicting, the one with the lower id takes the contended requests.
            let is_better =
                |(range, _): &(RangeId, Bytes)| batch.line.is_none_or(|own| LineId::Home(*range) < own && is_repeated);
            match (&why, cause) {
                (Some(Why::Dismissed(tickets)), _) if is_dismissed(&tickets.all) => {
                    mark!(GuestDismissed);
                    outbox.answer(seat.member.request, Err(Refused::Dismissed));
                }
                _ if seat.refusals >= REFUSALS_MAX => self.set_apart(seat, outbox),
                (Some(Why::Dismissed(_)), _) => staying.push(seat),
                (None, _) if reserves && seat.refusals == 1 && is_accident => staying.push(seat),
                (None | Some(Why::Observed(())), Some(cause)) if is_better(&cause) => {
                    self.send_home(now, seat, cause, outbox)
                }
                (None, None) if batch.line.is_none() && keys.is_empty() && !reserves => {
                    let id = batch.locks.keys().next().copied().map_or(LineId::Reserving, LineId::Home);
                    self.line(id).want(&batch.locks);
                    self.line_up(id, seat, outbox);
                }
                (None, _) => staying.push(seat),
                (Some(_), None) if !keys.is_empty() => staying.push(seat),
                (Some(_), _) => self.set_apart(seat, outbox),
            }
        }
        staying
    }

    /// Updates the keys that a queue's next batch locks. True if the conflict is a repeated one, or the refusal had another reason.
    fn note_refusal(
        &mut self,
        now: Time,
        id: LineId,
        batch: &BatchClient,
        (why, keys): (&Option<Why>, &[Bytes]),
        outbox: &Outbox<'_>,
    ) -> bool {
        let line = self.line(id);
        if why.is_some() {
            keys.iter().for_each(|key| line.forget(key));
            return true;
        }
        let was_last = std::mem::replace(&mut line.has_conflicted, true);
        if keys.is_empty() || was_last {
            line.want(&batch.locks);
        }
        keys.iter().fold(was_last, |is_repeated, key| line.note_conflict(now, key, outbox) | is_repeated)
    }

    /// Moves a member to the queue of a contended key's range: at that range's leader if the request can be forwarded, else on this node.
    fn send_home(&mut self, now: Time, seat: Seat, (range, key): (RangeId, Bytes), outbox: &mut Outbox<'_>) {
        let request = &seat.member.request;
        if seat.member.ticket.is_some() || (self.has_homes && request.way == Way::Direct) {
            mark!(MemberSentHome);
            let is_crowded = seat.member.ticket.is_none() && self.conflicts.are_crowded();
            outbox.refuse(
                seat.member.request,
                Refused::Contended,
                Hint { contended: Some(key), is_crowded, ..Hint::default() },
            );
        } else {
            self.line(LineId::Home(range)).note_conflict(now, &key, outbox);
            self.line_up(LineId::Home(range), seat, outbox);
        }
    }
}

/// Takes the members for one batch from the front.
fn take_batch(waiting: &mut VecDeque<Seat>, members_max: usize) -> Vec<Seat> {
    let (mut seats, mut bytes) = (Vec::new(), 0);
    while seats.len() < members_max
        && bytes < BYTES_MAX
        && let Some(seat) = waiting.pop_front_if(|seat| seats.is_empty() || !seat.begins_batch)
    {
        bytes += seat.member.request.batch.items.iter().map(|item| item.work.bytes()).sum::<usize>();
        seats.push(Seat { begins_batch: false, ..seat });
    }
    seats
}

/// For each member, the conflicting key that it names, with the key's range; of several, the one with the lowest range id. A key that no member names
/// is attributed to all members that may use undeclared keys.
fn causes(seats: &[Seat], keys: &[Bytes], outbox: &Outbox<'_>) -> Vec<Option<(RangeId, Bytes)>> {
    let located = keys.iter().filter_map(|key| Some((&key[..], (outbox.ranges.owner_of(key)?, key.clone()))));
    let located: BTreeMap<&[u8], (RangeId, Bytes)> = located.collect();
    let mut unnamed = located.clone();
    let named = |seat: &Seat| {
        let own = seat.member.request.batch.data_keys().filter_map(|key| located.get(&key[..]));
        own.inspect(|(_, key)| _ = unnamed.remove(&key[..])).min().cloned()
    };
    let causes = Vec::from_iter(seats.iter().map(named));
    let unnamed = unnamed.into_values().min();
    let with_unnamed = |(seat, cause): (&Seat, Option<_>)| {
        let names_all = seat.member.request.batch.commands().all(|command| command.names_all_keys());
        cause.or_else(|| unnamed.clone().filter(|_| !names_all))
    };
    seats.iter().zip(causes).map(with_unnamed).collect()
}
