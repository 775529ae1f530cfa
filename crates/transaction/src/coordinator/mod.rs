//! [`Coordinator`]: runs the requests of this node's clients that need several ranges.

mod batches;
mod blocked;
mod commits;
mod conflicts;
mod crossings;
mod divide;
mod following;
mod holding;
mod line;
mod post;
mod regulars;
mod replication;
mod scatter;
mod staging;
mod transaction;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use dstore_raft::Time;
use dstore_storage::layout::Stamp;
use dstore_storage::{RangeId, Term};
use dstore_wire::traffic::Traffic;
use dstore_wire::{NodeLimits, Request, client_of};

use self::batches::Batches;
use self::blocked::BlockedGuests;
use self::commits::Commits;
pub use self::commits::Overdue;
use self::crossings::Crossings;
pub use self::post::Output;
use self::post::Post;
use self::scatter::{Scatter, Scattered};
use self::transaction::{Seat, Transaction};
use crate::draft::{Drafted, Member};
use crate::messages::{Answer, Id, Verdict};
use crate::status::OpenTransaction;

/// Counters since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TransactionCounts {
    /// Requests whose transaction has changed something.
    pub commits: u64,
    /// Requests whose transaction has only read.
    pub reads: u64,
    /// Attempts that met a conflict.
    pub conflicts: u64,
    /// Transactions that this node has taken over, as the leader of one of their parts.
    pub recoveries: u64,
    /// Requests that this node has taken as their home.
    pub guests: u64,
}

/// What all transactions of a node use.
#[derive(Debug, Default)]
struct Context {
    now: Time,
    request_timeout: Duration,
    /// After this time without news, leaders end holds and begin recovery.
    election_timeout: Duration,
    post: Post,
    commits: Commits,
    counts: TransactionCounts,
    crossings: Crossings,
}

impl Context {
    /// Steps are repeated, and holds renewed, at this interval.
    fn interval(&self) -> Duration {
        self.election_timeout / 4
    }
}

/// Runs the requests of this node's clients that need several ranges. It keeps nothing on disk.
#[derive(Debug, Default)]
pub struct Coordinator {
    context: Context,
    /// By the connection of a client that runs alone, or the number of a batch.
    transactions: BTreeMap<u64, Transaction>,
    batches: Batches,
    blocked: BlockedGuests,
    /// By their numbers, which rise.
    scatters: BTreeMap<u64, Scatter>,
    timers: BTreeSet<(Time, u64)>,
    /// Those that have their holds, and wait for this node's replicas.
    catching_up: BTreeSet<u64>,
    repeats_at: Time,
    /// The earliest time for the next question about followers.
    asks_from: Time,
    /// Whether a change of the library may leave out the ranges that are down.
    may_skip: bool,
}

impl Coordinator {
    /// Creates the coordinator for one start of a node.
    pub fn new(node: u64, incarnation: u64, limits: &NodeLimits) -> Coordinator {
        let post = Post { last_id: Id { node, incarnation, number: 0 }, ..Post::default() };
        let NodeLimits { request_timeout, election_timeout, .. } = *limits;
        Coordinator {
            context: Context { request_timeout, election_timeout, post, ..Context::default() },
            ..Coordinator::default()
        }
    }

    /// Takes in the state of a range. Without an applied stamp it is *remote*: this node has no usable replica.
    pub fn set_replica(
        &mut self,
        now: Time,
        range: RangeId,
        span: &Range<Bytes>,
        leader: Option<(u64, Term)>,
        applied: Option<Stamp>,
    ) {
        let replica = self.context.post.replicas.entry(range).or_default();
        let (has_applied, is_reshaped) = (replica.applied != applied, replica.span != *span);
        if replica.leader != leader {
            // That entry may be lost.
            replica.missed = 0;
        }
        (replica.leader, replica.applied) = (leader, applied);
        if is_reshaped {
            replica.span = span.clone();
            self.handle_reshaped(now, range);
        }
        if has_applied {
            for connection in self.catching_up.clone() {
                self.with(now, connection, Transaction::handle_applied);
            }
        }
    }

    /// The remote ranges, with the spans that they were last known to have.
    pub fn remote_ranges(&self) -> impl Iterator<Item = (RangeId, &Range<Bytes>)> {
        let remote = self.context.post.replicas.iter().filter(|(_, replica)| replica.applied.is_none());
        remote.map(|(range, replica)| (*range, &replica.span))
    }

    /// The node that is known to lead a range.
    pub fn leader(&self, range: RangeId) -> Option<u64> {
        Some(self.context.post.replicas.get(&range)?.leader?.0)
    }

    /// Sets whether a range is *down*: it has had no leader for so long that no request waits for one.
    pub fn set_down(&mut self, range: RangeId, is_down: bool) {
        if is_down {
            self.context.post.down.insert(range);
        } else {
            self.context.post.down.remove(&range);
        }
    }

    /// Whether a range is [down](Coordinator::set_down).
    pub fn is_down(&self, range: RangeId) -> bool {
        self.context.post.down.contains(&range)
    }

    /// Sets whether all nodes have feature level 11, and whether this node hears from more than half of them.
    pub fn set_cluster(&mut self, has_isolation: bool, hears_majority: bool) {
        (self.context.post.has_isolation, self.may_skip) = (has_isolation, has_isolation && hears_majority);
    }

    /// The ranges that a change of the library may leave out.
    pub fn skipped_ranges(&self) -> impl Iterator<Item = RangeId> {
        self.context.post.down.iter().copied().filter(|_| self.may_skip)
    }

    /// This node knows nothing of a range any more.
    pub fn remove_replica(&mut self, now: Time, range: RangeId) {
        if self.context.post.replicas.remove(&range).is_some() {
            self.handle_reshaped(now, range);
        }
    }

    fn handle_reshaped(&mut self, now: Time, range: RangeId) {
        for connection in Vec::from_iter(self.transactions.keys().copied()) {
            self.with(now, connection, |transaction, context| transaction.handle_reshaped(range, context));
        }
    }

    /// Takes a request of a local client. Its result follows as [`Output::Outcome`].
    pub fn handle_request(&mut self, now: Time, request: Request) {
        let (connection, deadline) = (request.origin.connection, now + self.context.request_timeout);
        self.with(now, connection, Transaction::end);
        if request.batch.may_join() || dstore_wire::planted!(self.context.commits, BatchWatched) {
            self.batches.gather(Seat::new(Member { request, ticket: None }, deadline));
        } else {
            self.begin(now, connection, Transaction::new(deadline, request));
        }
    }

    /// Takes a request that a range has handed over, because it is led here and is the request's home. The same for its result.
    pub fn handle_guest(&mut self, now: Time, home: RangeId, guest: Member) {
        self.context.counts.guests += 1;
        let rests_until = guest.request.batch.taker().map_or(now, |taker| now + self.blocked.patience(home, taker));
        let seat = Seat { rests_until, ..Seat::new(guest, now + self.context.request_timeout) };
        self.batches.line_up(home, seat, &mut self.context.post);
    }

    /// Begins the batches of the requests so far; false if there are none. The later in a turn, the more requests share one.
    /// `has_homes`: whether all nodes know homes.
    #[inline]
    pub fn begin_batches(&mut self, now: Time, has_homes: bool) -> bool {
        if !self.batches.has_work() {
            return false;
        }
        self.batches.has_homes = has_homes;
        while let Some((number, mut scatter)) = self.batches.scatter(now, &mut self.context.post) {
            scatter.send(number, &mut self.context.post);
            self.scatters.extend((!scatter.has_ended()).then_some((number, scatter)));
        }
        while let Some((name, transaction)) = self.batches.poll(now, &self.context.post) {
            self.begin(now, name, transaction);
        }
        true
    }

    fn begin(&mut self, now: Time, name: u64, transaction: Transaction) {
        // A member that leaves its batch may be one that its client has given up.
        if let Entry::Vacant(place) = self.transactions.entry(name) {
            place.insert(transaction);
            self.with(now, name, Transaction::begin_attempt);
        }
    }

    /// The range in whose line a batch runs, if that batch waits for its draft.
    pub fn drafting_line(&self, name: u64) -> Option<RangeId> {
        self.transactions.get(&name).filter(|transaction| transaction.awaits_draft())?.attempt()?.line
    }

    /// Takes the result of [`Output::Draft`].
    pub fn handle_drafted(&mut self, now: Time, name: u64, drafted: Drafted) {
        if let Drafted::Done(draft) = &drafted {
            self.borrow(name, &draft.woken);
        }
        self.with(now, name, |transaction, context| transaction.handle_drafted(drafted, context));
    }

    /// The job of an [`Output::Load`] has ended.
    pub fn handle_loaded(&mut self, now: Time, name: u64) {
        self.with(now, name, |transaction, context| transaction.stage(context));
    }

    /// Takes a leader's answer.
    pub fn handle_answer(&mut self, now: Time, Answer { subject, verdict, applied }: Answer) {
        let (Some(verdict), Context { commits, post, .. }) = (verdict, &mut self.context) else { return };
        post.replicas.entry(RangeId(subject.range)).and_modify(|replica| replica.heard = replica.heard.max(applied));
        if let Verdict::Followers(followers) = verdict {
            self.note_followers(subject, followers);
        } else if let Some(scatter) = self.scatters.get_mut(&subject.connection).filter(|it| it.id == subject.id) {
            let replies = if let Verdict::Replies(replies) = verdict { Some(replies) } else { None };
            let ended = scatter.handle_replies(subject.range, replies);
            if scatter.has_ended() {
                self.scatters.remove(&subject.connection);
            }
            self.count_reads(&ended);
            ended.into_iter().for_each(|scattered| self.end_read(scattered));
        } else if !commits.has(subject.id) {
            self.with(now, subject.connection, |transaction, context| {
                transaction.handle_answer(subject, verdict, context)
            });
        } else if let Some((connection, vote)) = commits.handle_answer(now, subject, verdict, post) {
            self.with(now, connection, |transaction, context| transaction.handle_vote(subject.id, vote, context));
        }
    }

    fn count_reads(&mut self, ended: &[Scattered]) {
        let done = || ended.iter().filter_map(Scattered::done);
        let ends = done().next().and_then(|batch| batch.data_keys().min().zip(batch.data_keys().max()));
        ends.iter().for_each(|(first, last)| self.context.crossings.note((first, last), done(), 0, &self.context.post));
    }

    fn end_read(&mut self, scattered: Scattered) {
        match scattered {
            Scattered::Done(seat, done) => {
                self.context.counts.reads += 1;
                self.context.post.answer(seat.member.request, Ok(done));
            }
            Scattered::Failed(seat) => self.batches.gather(seat),
        }
    }

    /// When the oldest reads that travel as commands are given up. A message may be lost.
    fn scatter_deadline(&self) -> Time {
        self.scatters.first_key_value().map_or(Time::FAR_FUTURE, |(_, it)| it.began + self.context.interval())
    }

    /// A client no longer waits. Its transaction may still commit if it has sent its parts, or is in a batch that has begun.
    pub fn leave(&mut self, now: Time, connection: u64) {
        let me = self.context.post.last_id.node;
        let is_its = |request: &Request| (request.origin.node, request.origin.connection) == (me, connection);
        self.batches.leave(is_its);
        let begun = self.transactions.values_mut().flat_map(Transaction::seats_mut);
        begun.filter(|seat| is_its(&seat.member.request)).for_each(|seat| seat.has_left = true);
        self.with(now, connection, Transaction::end);
    }

    /// A client of this node has closed its sending side.
    pub fn note_end_of_input(&mut self, connection: u64) {
        self.transactions.entry(connection).and_modify(Transaction::note_end_of_input);
    }

    /// Ends the wait of a client of any node early: CLIENT UNBLOCK.
    pub fn unblock(&mut self, now: Time, (node, connection): (u64, u64), with_error: bool) {
        let own = Some(connection).filter(|_| node == self.context.post.last_id.node);
        let Some(connection) = self.blocked.name_of(node, connection).or(own) else { return };
        self.with(now, connection, |transaction, context| transaction.unblock(with_error, context));
    }

    /// A range that is led here has an overdue record. `is_orphan` if the process that began the transaction is gone for good.
    pub fn recover(&mut self, now: Time, overdue: Overdue, is_orphan: bool) {
        let Context { commits, post, counts, .. } = &mut self.context;
        if !commits.has(overdue.id) && (is_orphan || !overdue.is_committed) {
            counts.recoveries += 1;
            commits.recover(now, overdue, is_orphan, post);
        }
    }

    /// Runs everything that is due.
    pub fn handle_timeout(&mut self, now: Time) {
        if now >= self.repeats_at {
            let interval = self.context.interval() / 2;
            self.repeats_at = now + interval;
            self.context.commits.repeat(now, interval, self.context.request_timeout, &mut self.context.post);
            self.batches.tidy(now);
        }
        self.batches.handle_timeout(now);
        while self.scatter_deadline() <= now
            && let Some((_, scatter)) = self.scatters.pop_first()
        {
            scatter.give_up().for_each(|scattered| self.end_read(scattered));
        }
        let due: Vec<u64> = self.timers.range(..=(now, u64::MAX)).map(|(_, connection)| *connection).collect();
        for connection in due {
            if let Some(attempt) = self.transactions.get(&connection).and_then(Transaction::attempt)
                && attempt.is_slow(now, self.context.interval())
            {
                self.batches.pass(connection, attempt);
            }
            self.with(now, connection, Transaction::handle_timeout);
        }
    }

    /// The next time at which [`Coordinator::handle_timeout`] has work.
    pub fn deadline(&self) -> Time {
        if !self.context.post.outputs.is_empty() || self.batches.has_work() {
            return Time::default();
        }
        let repeat = if self.context.commits.is_empty() { Time::FAR_FUTURE } else { self.repeats_at };
        self.timers
            .first()
            .map_or(repeat, |(at, _)| repeat.min(*at))
            .min(self.scatter_deadline())
            .min(self.batches.deadline())
    }

    /// The next output to carry out.
    #[inline]
    pub fn poll_output(&mut self) -> Option<Output> {
        self.context.post.outputs.pop_front()
    }

    /// The commands that have needed several ranges since the last call.
    pub fn take_crossings(&mut self) -> Traffic {
        self.context.crossings.take()
    }

    /// The counters.
    pub fn counts(&self) -> TransactionCounts {
        self.context.counts
    }

    /// The transactions whose clients wait at this node.
    pub fn open(&self) -> impl Iterator<Item = OpenTransaction> {
        let is_own = |member: &Member| member.request.origin.node == self.context.post.last_id.node;
        let of_own = move |seat: &Seat, status: OpenTransaction| {
            let Request { origin, batch, .. } = &seat.member.request;
            let (client, arrived) = (client_of(origin.connection), batch.items[0].arrived);
            let status = OpenTransaction { client, arrived, conflicts: seat.refusals, ..status };
            is_own(&seat.member).then_some(status)
        };
        let running = self.transactions.values().flat_map(move |transaction| {
            let (status, attempt) = (transaction.status(&self.context), transaction.attempt());
            let seats = attempt.into_iter().flat_map(|attempt| attempt.seats.iter().chain(&attempt.postponed));
            (attempt.is_none() && transaction.guest().is_none_or(|(_, it)| is_own(&it)))
                .then_some(status)
                .into_iter()
                .chain(seats.filter_map(move |seat| of_own(seat, status)))
        });
        let queued = self.batches.waiting().map(|(range, seat)| (seat, OpenTransaction::waiting("queued", range)));
        let reading = self.scatters.values().flat_map(Scatter::waiting);
        let reading = reading.map(|(range, seat)| (seat, OpenTransaction::waiting("validating", range)));
        running.chain(queued.chain(reading).filter_map(move |(seat, status)| of_own(seat, status)))
    }

    /// Passes an event to a transaction, and keeps its timer in step.
    fn with(&mut self, now: Time, connection: u64, event: impl FnOnce(&mut Transaction, &mut Context)) {
        let Some(transaction) = self.transactions.get_mut(&connection) else { return };
        self.context.now = now;
        self.timers.remove(&(transaction.timer(), connection));
        self.catching_up.remove(&connection);
        event(transaction, &mut self.context);
        if transaction.has_ended() {
            let Some(transaction) = self.transactions.remove(&connection) else { return };
            self.blocked.remove(connection, &transaction);
            if let Some(mut attempt) = transaction.into_attempt() {
                self.settle_blocked(now, connection, &mut attempt);
                self.batches.handle_ended(now, connection, attempt, &mut self.context.post);
            }
            return;
        }
        self.timers.insert((transaction.timer(), connection));
        if transaction.is_catching_up() {
            self.catching_up.insert(connection);
        }
    }

    /// Plants a bug for the simulator to find.
    #[cfg(feature = "planted")]
    pub fn plant(&mut self, bug: dstore_wire::Planted) {
        self.context.commits.planted = Some(bug);
    }
}
