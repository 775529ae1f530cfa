//! [`Batches`]: decides which requests run together as one transaction, and where they go when that fails.
//!
//! ```text
//!  own clients ──> gathered in a turn ──> batch ── a conflict ──> the home of the key, through the gateway
//!  guests ───────> the line of a range ─> batch ── a conflict ──> the line again, which then holds the key
//!                                           └───── anything else ─> apart: alone, or back to the gateway
//! ```
//!
//! Gathered requests wait for nothing, and any number of their batches are in flight. A [`Line`] has one.
//!
//! One conflict fails a whole batch. When that wastes too much, the node's own writes wait in the line [`LineId::Reserving`].

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use dstore_raft::Time;
use dstore_storage::RangeId;
use dstore_transaction::messages::{Refusal, TransactionName, Why};
use dstore_wire::{Hint, Refused, Request, Way};

use super::clients::{BatchClient, Run, Seat, Setback};
use super::conflicts::Conflicts;
use super::holding::BatchHolds;
use super::line::{Line, LineId};
use super::outbox::{Outbox, Output};
use super::scatter::Scatter;
use crate::draft::Regroup;

/// A batch takes no further member beyond these. Its draft may end earlier.
const MEMBERS_MAX: usize = 256;
const BYTES_MAX: usize = 256 << 10;

/// Conflicts shrink batches no further. Smaller ones cost more than they save; work with so many conflicts gets a home instead.
const MEMBERS_MIN: usize = 8;

/// A line refuses further guests.
const WAITING_MAX: usize = 16_384;

/// A member that was in so many refused batches runs alone. Then it holds all its keys, so it cannot starve.
const REFUSALS_MAX: u32 = 5;

/// A member whose key is taken goes home from so many conflicts on.
const TAKEN_MAX: u32 = 3;

/// Requests of one turn share a batch only if they are of the same kind. Reads need no log entry, and only clients that cache keys wait
/// for the Finish.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Reads,
    /// Those that cannot travel as commands.
    DraftedReads,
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

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct Batches {
    gathered: BTreeMap<Kind, VecDeque<Seat>>,
    /// By how many members the batches of gathered requests are smaller than they could be. A large batch meets more conflicts.
    shrinkage: usize,
    conflicts: Conflicts,
    lines: BTreeMap<LineId, Line>,
    /// The lines that may be ready for their next batch.
    due: BTreeSet<LineId>,
    /// The lines that will be ready at some time, even if no request comes.
    resting: BTreeMap<LineId, Time>,
    /// Members that go on alone.
    alone: VecDeque<Seat>,
    count: u64,
    /// Whether all nodes know homes.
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

    /// Adds a request to the line of a range.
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

    /// The requests that wait in lines.
    pub(super) fn waiting(&self) -> impl Iterator<Item = (Option<RangeId>, &Seat)> {
        self.lines.iter().flat_map(|(id, line)| line.waiting.iter().map(|seat| (id.home(), seat)))
    }

    /// Takes gathered reads that should travel as commands, as many as one batch has.
    pub(super) fn scatter(&mut self, now: Time, outbox: &mut Outbox<'_>) -> Option<(TransactionName, Scatter)> {
        let reads = self.gathered.get_mut(&Kind::Reads).filter(|reads| !reads.is_empty())?;
        if !self.has_homes || outbox.ranges.states().all(|(_, replica)| replica.applied.is_some()) {
            return None;
        }
        let mut scatter = Scatter::new(now, outbox);
        let drafted = Vec::from_iter(
            take_batch(reads, MEMBERS_MAX).into_iter().filter_map(|seat| scatter.add(seat, outbox.ranges)),
        );
        self.gathered.entry(Kind::DraftedReads).or_default().extend(drafted);
        Some((self.next_name(), scatter))
    }

    /// A name for a transaction that has no lane of this node.
    pub(super) fn next_name(&mut self) -> TransactionName {
        self.count += 1;
        TransactionName::Numbered(self.count)
    }

    /// The next transaction to begin.
    pub(super) fn poll(&mut self, now: Time, outbox: &Outbox<'_>) -> Option<Run> {
        if let Some(seat) = self.alone.pop_front() {
            return Some(Run::alone(seat));
        }
        let name = self.next_name();
        let (seats, line, holds) = self.next_of_line(now, name, outbox).or_else(|| self.next_gathered())?;
        if seats.len() > 1 {
            mark!(RequestsBatched);
        }
        Some(Run::of_batch(now, name, seats, line, holds))
    }

    fn next_of_line(
        &mut self,
        now: Time,
        name: TransactionName,
        outbox: &Outbox<'_>,
    ) -> Option<(Vec<Seat>, Option<LineId>, BatchHolds)> {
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
                let holds = line.holds(now, id, &seats, outbox);
                return Some((seats, Some(id), holds));
            }
        }
        None
    }

    fn next_gathered(&mut self) -> Option<(Vec<Seat>, Option<LineId>, BatchHolds)> {
        while let Some(mut gathered) = self.gathered.first_entry() {
            match take_batch(gathered.get_mut(), MEMBERS_MAX - self.shrinkage) {
                seats if seats.is_empty() => _ = gathered.remove(),
                seats => return Some((seats, None, BatchHolds::default())),
            }
        }
        None
    }

    /// When the next line has rested long enough.
    pub(super) fn deadline(&self) -> Time {
        self.resting.values().copied().min().unwrap_or(Time::FAR_FUTURE)
    }

    pub(super) fn handle_timeout(&mut self, now: Time) {
        self.due.extend(self.resting.extract_if(.., |_, until| *until <= now).map(|(id, _)| id));
    }

    /// Drops the lines that have nothing to do.
    pub(super) fn tidy(&mut self, now: Time) {
        self.lines.retain(|_, line| !line.is_unused(now));
    }

    /// A batch takes long. The requests behind it may need other ranges, so they stop waiting for it.
    pub(super) fn pass(&mut self, name: TransactionName, attempt: &BatchClient) {
        if let Some(id) = attempt.line {
            self.line(id).running.take_if(|running| *running == name);
        }
    }

    /// The attempt of a batch has ended. Its members without an outcome go on.
    pub(super) fn handle_ended(
        &mut self,
        now: Time,
        name: TransactionName,
        mut attempt: BatchClient,
        outbox: &mut Outbox<'_>,
    ) {
        self.pass(name, &attempt);
        if let Some(id) = attempt.line {
            if !attempt.woken.is_empty() {
                mark!(WokenReturned);
            }
            let lent = attempt.woken.drain(..).filter(|woken| woken.transaction.is_none());
            outbox.outputs.extend(lent.filter_map(|woken| Some(Output::Return(id.home()?, woken.member))));
            if !attempt.ranges.is_empty() {
                self.line(id).note_ranges(std::mem::take(&mut attempt.ranges));
            }
        }
        self.resize(&attempt);
        if attempt.writes && attempt.line.is_none_or(|id| id == LineId::Reserving) {
            self.count_conflicts(&attempt, outbox);
        }
        let mut seats = std::mem::take(&mut attempt.seats);
        attempt.postponed.retain(|seat| !seat.has_left);
        self.handle_taken(now, &mut attempt, outbox);
        if seats.extract_if(.., |seat| seat.has_left).count() > 0 {
            // The setback may be theirs, and its places count them.
            attempt.setback = Some(Setback::Regroup(Regroup::Outdated));
        }
        match attempt.setback.take() {
            None => attempt.line.into_iter().for_each(|id| self.line(id).note_success(now)),
            Some(Setback::Regroup(Regroup::Outdated)) => {}
            Some(Setback::Apart) => seats.drain(..).for_each(|seat| self.set_apart(seat, outbox)),
            Some(Setback::Regroup(Regroup::TooMany)) => {
                let is_long = seats.len() == 1;
                seats.drain(..).for_each(|seat| self.set_apart(Seat { is_long, ..seat }, outbox));
            }
            Some(Setback::Regroup(Regroup::Leaving(places))) => {
                let mut at = 0..;
                let leaving = seats.extract_if(.., |_| at.next().is_some_and(|at| places.contains(&at)));
                leaving.for_each(|seat| self.set_apart(seat, outbox));
            }
            Some(Setback::Regroup(Regroup::Fewer(count))) => {
                seats.get_mut(count).into_iter().for_each(|seat| seat.begins_batch = true)
            }
            Some(Setback::Refused(refusal)) => seats = self.handle_refusal(now, &attempt, seats, refusal, outbox),
        }
        seats.append(&mut attempt.postponed);
        self.retry(attempt.line, seats);
    }

    /// Counts the conflicts of a batch of this node's own writes.
    fn count_conflicts(&mut self, attempt: &BatchClient, outbox: &Outbox<'_>) {
        let (mut met, mut is_refused) =
            (Vec::from_iter(attempt.postponed.iter().filter_map(|seat| seat.taken.clone())), false);
        if let Some(Setback::Refused(Refusal { why: None, keys })) = &attempt.setback {
            met.extend(causes(&attempt.seats, keys, outbox).into_iter().flatten());
            is_refused = true;
        }
        let spared = if outbox.has_isolation && (is_refused || !met.is_empty()) { attempt.size - met.len() } else { 0 };
        self.conflicts.note_batch(attempt.size, spared, met.iter().map(|(_, key)| key));
    }

    /// The members whose keys were taken join the next batch. If that is no rare accident, they go home.
    fn handle_taken(&mut self, now: Time, attempt: &mut BatchClient, outbox: &mut Outbox<'_>) {
        let taken = attempt.postponed.iter().filter(|seat| seat.taken.is_some()).count();
        let is_accident = self.conflicts.is_accident(taken, attempt.size);
        for mut seat in std::mem::take(&mut attempt.postponed) {
            seat.refusals += u32::from(seat.taken.is_some());
            match seat.taken.take() {
                Some(cause) if !is_accident || seat.refusals >= TAKEN_MAX => self.send_home(now, seat, cause, outbox),
                _ => attempt.postponed.push(seat),
            }
        }
    }

    /// Halves the batches after a failure, and lets them grow slowly.
    fn resize(&mut self, attempt: &BatchClient) {
        let half = attempt.seats.len().div_ceil(2);
        if let Some(Line { shrinkage, .. }) = attempt.line.map(|id| self.line(id)) {
            if matches!(attempt.setback, Some(Setback::Apart | Setback::Regroup(Regroup::TooMany)))
                && half >= MEMBERS_MIN
            {
                *shrinkage = (*shrinkage).max(MEMBERS_MAX - half);
            } else if attempt.setback.is_none() {
                *shrinkage = shrinkage.saturating_sub(1);
            }
            return;
        }
        match attempt.setback {
            None => self.shrinkage = self.shrinkage.saturating_sub(1),
            Some(Setback::Apart | Setback::Regroup(Regroup::TooMany)) => {
                self.shrinkage = self.shrinkage.max(MEMBERS_MAX - half)
            }
            Some(Setback::Refused(_)) => self.shrinkage = self.shrinkage.max(MEMBERS_MAX - half.max(MEMBERS_MIN)),
            Some(
                Setback::Regroup(Regroup::Leaving(_))
                | Setback::Regroup(Regroup::Fewer(_))
                | Setback::Regroup(Regroup::Outdated),
            ) => {}
        }
    }

    /// Members go first in the next batch.
    fn retry(&mut self, line: Option<LineId>, seats: Vec<Seat>) {
        match line {
            Some(id) => seats.into_iter().rev().for_each(|seat| self.line(id).waiting.push_front(seat)),
            None => seats.into_iter().for_each(|seat| self.gather(seat)),
        }
    }

    /// A member goes on without a batch. Guests and pipelines need their gateway for that.
    fn set_apart(&mut self, seat: Seat, outbox: &mut Outbox<'_>) {
        mark!(MemberLeaves);
        if seat.member.ticket.is_none() && seat.member.request.batch.items.len() == 1 {
            self.alone.push_back(seat);
        } else {
            outbox.answer(seat.member.request, Err(Refused::Unbatched));
        }
    }

    /// Sends the members away that have caused a refusal. Returns the others.
    fn handle_refusal(
        &mut self,
        now: Time,
        attempt: &BatchClient,
        seats: Vec<Seat>,
        Refusal { why, keys }: Refusal,
        outbox: &mut Outbox<'_>,
    ) -> Vec<Seat> {
        let is_repeated = attempt.line.is_none_or(|id| self.note_refusal(now, id, attempt, (&why, &keys), outbox));
        let (causes, mut staying) = (causes(&seats, &keys, outbox), Vec::new());
        let reserves = attempt.line.is_none()
            && seats.first().map(Kind::of) == Some(Kind::Writes)
            && self.conflicts.need_reservations();
        let is_accident = self.conflicts.is_accident(causes.iter().flatten().count(), seats.len());
        for (mut seat, cause) in seats.into_iter().zip(causes) {
            seat.refusals += 1;
            let is_dismissed = |all: &[_]| seat.member.ticket.is_some_and(|ticket| all.contains(&ticket));
            // Where two homes meet, the one in the lower range takes the work of both.
            let is_better = |(range, _): &(RangeId, Bytes)| {
                attempt.line.is_none_or(|own| LineId::Home(*range) < own && is_repeated)
            };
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
                (None, None) if attempt.line.is_none() && keys.is_empty() && !reserves => {
                    let id = attempt.locks.keys().next().copied().map_or(LineId::Reserving, LineId::Home);
                    self.line(id).want(&attempt.locks);
                    self.line_up(id, seat, outbox);
                }
                (None, _) => staying.push(seat),
                (Some(_), None) if !keys.is_empty() => staying.push(seat),
                (Some(_), _) => self.set_apart(seat, outbox),
            }
        }
        staying
    }

    /// Tells a line what its next batch must hold. True if it meets conflicts again and again.
    fn note_refusal(
        &mut self,
        now: Time,
        id: LineId,
        attempt: &BatchClient,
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
            line.want(&attempt.locks);
        }
        keys.iter().fold(was_last, |is_repeated, key| line.note_conflict(now, key, outbox) | is_repeated)
    }

    /// A member goes to the line for the range of a contended key: at that range's leader if it may, else here.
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

/// For each member, the one of these keys that it uses, with its range; of several, that in the lowest range. A key that no member names
/// counts for all that may use unnamed keys.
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
