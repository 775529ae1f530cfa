//! [`Coordinator`]: runs client requests whose keys lie in several ranges.
//!
//! A request's commands first execute optimistically on this node, with their writes buffered (an *evaluation*). The result counts only
//! once the leaders of all its ranges have validated the reads, or prepared the writes.
//!
//! Optimistic attempts on a hot key would keep aborting each other. So contending requests are forwarded to the node that leads one of
//! their ranges (their *home* range), whose coordinator runs them in batches.

mod batch_size;
mod batches;
mod blocked;
mod clients;
mod commits;
mod conflicts;
mod context;
mod cross_range_counts;
mod locking;
mod outbox;
mod queue;
mod scatter;
mod staging;
mod transaction;
mod vote_latency;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use dstore_raft::{NodeId, Time};
use dstore_storage::RangeId;
use dstore_transaction::messages::{Answer, Id, TransactionName, Verdict};
use dstore_transaction::{KeySet, Member, Overdue};
use dstore_wire::traffic::Traffic;
use dstore_wire::{LaneId, NodeLimits, Origin, Request, Routing};

use self::batches::Batches;
use self::blocked::BlockedRequests;
use self::clients::{ActiveTransaction, BatchMember, SnapshotClient};
use self::context::{Context, CoordinatorState};

pub(crate) use self::outbox::Output;
use self::scatter::{ScatterGatherRound, ScatterOutcome};
pub(crate) use self::transaction::named_keys::named_keys;
use crate::cache::RangeCache;
use crate::evaluation::EvaluationStatus;
use crate::status::{OpenTransaction, TransactionCounts};

/// Runs the requests of this node's clients that need several ranges. It keeps nothing on disk.
#[derive(Debug, Default)]
pub(crate) struct Coordinator {
    shared: CoordinatorState,

    transactions: BTreeMap<TransactionName, ActiveTransaction>,
    batches: Batches,
    blocked: BlockedRequests,
    /// The scatter-gather reads in flight, oldest first.
    scatters: BTreeMap<TransactionName, ScatterGatherRound>,
    timers: BTreeSet<(Time, TransactionName)>,
    /// The transactions that wait for a local replica to apply more log entries.
    catching_up: BTreeSet<TransactionName>,
    repeats_at: Time,

    /// Whether a change of scripts, functions, indexes, users or settings may commit without the ranges that are down.
    may_skip: bool,
}

impl Coordinator {
    /// Creates a node's coordinator. Its transaction ids begin after `last_id`.
    pub(crate) fn new(last_id: Id, limits: &NodeLimits) -> Coordinator {
        let NodeLimits { request_timeout, election_timeout, entry_bytes_max, .. } = *limits;
        Coordinator {
            shared: CoordinatorState {
                request_timeout,
                election_timeout,
                entry_bytes_max,
                last_id,
                ..CoordinatorState::default()
            },
            ..Coordinator::default()
        }
    }

    pub(crate) fn node(&self) -> NodeId {
        self.shared.last_id.node
    }

    /// Whether a change of scripts, functions, indexes, users or settings may commit without the ranges that are down.
    pub(crate) fn may_skip_down_ranges(&self) -> bool {
        self.may_skip
    }

    /// Resumes the transactions that wait for a local replica, after one has applied entries.
    pub(crate) fn handle_entries_applied(&mut self, now: Time, ranges: &mut RangeCache) {
        for name in self.catching_up.clone() {
            self.drive_transaction(now, ranges, name, |active, context| {
                active.transaction.handle_entries_applied(context)
            });
        }
    }

    /// Tells each transaction that `range` has lost or changed its leader, so that latency breakdowns attribute the resulting wait to the
    /// leader change.
    pub(crate) fn record_leader_change_waits(&mut self, now: Time, ranges: &mut RangeCache, range: RangeId) {
        let context = self.shared.context(now, ranges);
        for active in self.transactions.values_mut() {
            active.note_leader_change(range, &context);
        }
    }

    /// Tells all transactions that a range has a new span, or no longer exists.
    pub(crate) fn handle_split_or_merge(&mut self, now: Time, ranges: &mut RangeCache, range: RangeId) {
        for name in Vec::from_iter(self.transactions.keys().copied()) {
            self.drive_transaction(now, ranges, name, |active, _| active.transaction.handle_split_or_merge(range));
        }
    }

    /// Tells the coordinator whether this node is in contact with a majority of the nodes.
    pub(crate) fn set_hears_majority(&mut self, hears_majority: bool) {
        self.may_skip = hears_majority;
    }

    /// Takes a request of a local client. Its result follows as [`Output::Outcome`].
    pub(crate) fn handle_request(&mut self, now: Time, ranges: &mut RangeCache, request: Request) {
        let (name, deadline) = (TransactionName::Lane(request.origin.lane), now + self.shared.request_timeout);
        self.drive_transaction(now, ranges, name, ActiveTransaction::end);
        let is_long = request.routing == Routing::Long;
        let member = BatchMember { is_long, ..BatchMember::new(Member { request, ticket: None }, deadline) };
        if !is_long && member.inner.request.batch.may_join() {
            self.batches.enqueue_local(member);
        } else {
            self.begin_transaction(now, ranges, ActiveTransaction::for_unbatched_request(member));
        }
    }

    /// Queues a request that was forwarded to `home`, a range that this node leads. Its result follows as [`Output::Outcome`].
    pub(crate) fn handle_forwarded_request(
        &mut self,
        now: Time,
        ranges: &mut RangeCache,
        home: RangeId,
        forwarded: Member,
    ) {
        self.shared.counts.guests += 1;
        let member = BatchMember::new(forwarded, now + self.shared.request_timeout);
        self.batches.enqueue_or_redirect(now, home, member, &mut self.shared.outbox(ranges));
    }

    /// Groups the queued requests into transactions and begins them, or returns false if nothing is queued. Call it late in an event loop
    /// iteration, so that the batches are large.
    #[inline]
    pub(crate) fn begin_batches(&mut self, now: Time, ranges: &mut RangeCache) -> bool {
        if !self.batches.has_work() && !self.shared.shared_snapshots.can_start_snapshot() {
            return false;
        }
        while let Some((snapshot, work)) = self.shared.shared_snapshots.poll_snapshot_to_start() {
            let (name, deadline) = (self.batches.next_transaction_name(), now + self.shared.request_timeout);
            self.begin_transaction(now, ranges, ActiveTransaction::for_shared_snapshot(name, snapshot, work, deadline));
        }
        while let Some((number, mut scatter)) = self.batches.build_scatter_read(now, &mut self.shared.outbox(ranges)) {
            scatter.send(number, &mut self.shared.outbox(ranges));
            self.scatters.extend((!scatter.has_ended()).then_some((number, scatter)));
        }
        while let Some(active) = self.batches.poll(&self.shared.context(now, ranges)) {
            self.begin_transaction(now, ranges, active);
        }
        true
    }

    fn begin_transaction(&mut self, now: Time, ranges: &mut RangeCache, active: ActiveTransaction) {
        let name = active.transaction.name();
        // If the connection already has a transaction, drop this one: its client may have abandoned the request and sent another.
        if let Entry::Vacant(place) = self.transactions.entry(name) {
            place.insert(active);
            self.drive_transaction(now, ranges, name, |active, context| active.transaction.begin_attempt(context));
        }
    }

    /// Returns the range whose keys the requests of the batch `name` contend for. Returns `None` if the batch did not come from a range's
    /// queue, or is not waiting for its commands to execute.
    pub(crate) fn contended_range_of_batch(&self, name: TransactionName) -> Option<RangeId> {
        self.transactions
            .get(&name)
            .filter(|active| active.transaction.awaits_evaluation())?
            .batch()?
            .queue?
            .contended_range()
    }

    /// Passes the result of an [`Output::Evaluate`] to its transaction.
    pub(crate) fn handle_evaluation_result(
        &mut self,
        now: Time,
        ranges: &mut RangeCache,
        name: TransactionName,
        evaluated: EvaluationStatus,
    ) {
        if let EvaluationStatus::Done(evaluation) = &evaluated {
            self.suspend_served_waiters(name, &evaluation.woken);
        }
        self.drive_transaction(now, ranges, name, |active, context| {
            active.transaction.handle_evaluation_result(evaluated, context)
        });
    }

    /// Resumes a transaction after [`Output::Load`] has read the next chunk of its large values from disk.
    pub(crate) fn handle_chunk_loaded(&mut self, now: Time, ranges: &mut RangeCache, name: TransactionName) {
        self.drive_transaction(now, ranges, name, |active, context| active.transaction.stage_next_chunk(context));
    }

    /// Passes the result of an [`Output::CollectKeys`] to its transaction.
    pub(crate) fn handle_named_keys(
        &mut self,
        now: Time,
        ranges: &mut RangeCache,
        name: TransactionName,
        keys: &KeySet,
    ) {
        self.drive_transaction(now, ranges, name, |active, context| {
            active.transaction.handle_named_keys(keys, context)
        });
    }

    /// Passes a leader's answer to the transaction that waits for it.
    pub(crate) fn handle_answer(&mut self, now: Time, ranges: &mut RangeCache, answer: Answer) {
        if let Some(active) = self.transactions.get_mut(&answer.subject.name) {
            active.note_answer(&answer, &self.shared.context(now, ranges));
        }
        let Answer { subject, verdict: Some(verdict), applied, .. } = answer else { return };
        if let Some(state) = ranges.read_state_mut(subject.range) {
            state.heard = state.heard.max(applied);
        }
        let Context { commits, mut outbox, .. } = self.shared.context(now, ranges);
        if let Some(scatter) = self.scatters.get_mut(&subject.name).filter(|it| it.id == subject.id) {
            let replies = if let Verdict::Replies(replies) = verdict { Some(replies) } else { None };
            let ended = scatter.handle_replies(subject.range, replies);
            let leader = ranges.leader(subject.range);
            ended.iter().for_each(|read| read.record_leader_wait(scatter.began..now, leader));
            if scatter.has_ended() {
                self.scatters.remove(&subject.name);
            }
            self.finish_scatter_reads(now, ranges, ended);
        } else if !commits.contains(subject.id) {
            self.drive_transaction(now, ranges, subject.name, |active, context| {
                active.transaction.handle_answer(subject, verdict, context)
            });
        } else if let Some((name, vote)) = commits.handle_answer(now, subject, verdict, &mut outbox) {
            self.drive_transaction(now, ranges, name, |active, context| {
                active.transaction.handle_vote(subject.id, vote, context)
            });
        }
    }

    /// Answers the scatter-gather reads that have succeeded, and requeues the others.
    fn finish_scatter_reads(&mut self, now: Time, ranges: &mut RangeCache, ended: Vec<ScatterOutcome>) {
        let mut context = self.shared.context(now, ranges);
        let done = || ended.iter().filter_map(ScatterOutcome::commands_if_succeeded);
        if let Some((first, last)) =
            done().next().and_then(|batch| batch.data_keys().min().zip(batch.data_keys().max()))
        {
            context.crossings.record_requests((&first, &last), done(), 0, &context.outbox);
        }
        for scattered in ended {
            match scattered {
                ScatterOutcome::Done(member, done) => {
                    context.counts.reads += 1;
                    context.outbox.answer(member.inner.request, Ok(done));
                }
                ScatterOutcome::Failed(member) => self.batches.enqueue_local(member),
            }
        }
    }

    /// Returns when the oldest scatter-gather read stops waiting for the leaders. The timeout is needed because messages can be lost.
    fn scatter_deadline(&self) -> Time {
        self.scatters.first_key_value().map_or(Time::FAR_FUTURE, |(_, it)| it.began + self.shared.retry_interval())
    }

    /// Cancels the request of a local client. It may still commit if its Prepares are sent, or if it is in a batch that has begun.
    pub(crate) fn cancel_client_request(&mut self, now: Time, ranges: &mut RangeCache, origin: Origin) {
        self.batches.cancel_queued_request(|request| request.origin == origin);
        for batch in self.transactions.values_mut().filter_map(ActiveTransaction::batch_client_mut) {
            batch.leave(origin);
        }
        self.drive_transaction(now, ranges, TransactionName::Lane(origin.lane), ActiveTransaction::end);
    }

    /// Records that a local client has half-closed its connection.
    pub(crate) fn handle_client_half_close(&mut self, lane: LaneId) {
        self.transactions
            .entry(TransactionName::Lane(lane))
            .and_modify(|active| active.transaction.note_end_of_input());
    }

    /// Handles CLIENT UNBLOCK: ends a client's blocking command early. The client may be connected to any node.
    pub(crate) fn unblock_client(
        &mut self,
        now: Time,
        ranges: &mut RangeCache,
        (node, lane): (NodeId, LaneId),
        with_error: bool,
    ) {
        let own = (node == self.node()).then_some(TransactionName::Lane(lane));
        let Some(name) = self.blocked.transaction_for_connection(node, lane).or(own) else { return };
        self.drive_transaction(now, ranges, name, |active, context| active.unblock(with_error, context));
    }

    /// Begins to recover a transaction whose record has stayed for too long in a range that this node leads. `is_orphan` is true if the
    /// process that coordinated the transaction is permanently gone.
    pub(crate) fn recover_transaction(
        &mut self,
        now: Time,
        ranges: &mut RangeCache,
        overdue: Overdue,
        is_orphan: bool,
    ) {
        let Context { commits, outbox, counts, .. } = &mut self.shared.context(now, ranges);
        if !commits.contains(overdue.id) && (is_orphan || !overdue.is_committed) {
            counts.recoveries += 1;
            commits.recover(now, overdue, is_orphan, outbox);
        }
    }

    /// Handles all expired timers: resends unanswered commit messages, ends batching delays, and times out reads and transactions.
    pub(crate) fn handle_timeout(&mut self, now: Time, ranges: &mut RangeCache) {
        if now >= self.repeats_at {
            let interval = self.shared.retry_interval() / 2;
            self.repeats_at = now + interval;
            let mut context = self.shared.context(now, ranges);
            context.commits.resend_or_abort_overdue(now, interval, context.request_timeout, &mut context.outbox);
            self.batches.drop_idle_queues(now);
        }
        self.batches.handle_timeout(now);
        while self.scatter_deadline() <= now
            && let Some((_, scatter)) = self.scatters.pop_first()
        {
            let (began, silent) =
                (scatter.began, scatter.pending_requests().next().and_then(|(range, _)| ranges.leader(range?)));
            let ended = Vec::from_iter(scatter.abort_pending_reads());
            ended.iter().for_each(|read| read.record_leader_wait(began..now, silent));
            self.finish_scatter_reads(now, ranges, ended);
        }
        let due: Vec<TransactionName> =
            self.timers.iter().take_while(|(at, _)| *at <= now).map(|(_, name)| *name).collect();
        for name in due {
            if let Some(batch) = self.transactions.get(&name).and_then(ActiveTransaction::batch)
                && batch.is_slow(&self.shared.context(now, ranges))
            {
                self.batches.unblock_queue(name, batch);
            }
            self.drive_transaction(now, ranges, name, ActiveTransaction::handle_timeout);
        }
    }

    /// The next time at which [`Coordinator::handle_timeout`] has work.
    pub(crate) fn deadline(&self) -> Time {
        if !self.shared.outputs.is_empty()
            || self.batches.has_work()
            || self.shared.shared_snapshots.can_start_snapshot()
        {
            return Time::default();
        }
        let repeat = if self.shared.commits.is_empty() { Time::FAR_FUTURE } else { self.repeats_at };
        self.timers
            .first()
            .map_or(repeat, |(at, _)| repeat.min(*at))
            .min(self.scatter_deadline())
            .min(self.batches.next_batching_deadline())
    }

    #[inline]
    pub(crate) fn has_output(&self) -> bool {
        !self.shared.outputs.is_empty()
    }

    /// The next output to carry out.
    #[inline]
    pub(crate) fn poll_output(&mut self) -> Option<Output> {
        self.shared.outputs.pop_front()
    }

    pub(crate) fn holds_messages(&self) -> bool {
        self.shared.commits.holds_messages()
    }

    /// Returns and resets the counts of commands that needed more than one range.
    pub(crate) fn take_cross_range_counts(&mut self) -> Traffic {
        self.shared.crossings.take()
    }

    /// The transaction counters since the node started.
    pub(crate) fn transaction_counts(&self) -> TransactionCounts {
        self.shared.counts
    }

    /// The transactions whose clients wait at this node.
    pub(crate) fn open_transactions(&self, ranges: &RangeCache) -> Vec<OpenTransaction> {
        let mut open = Vec::new();
        let mut add = |Request { origin, batch, .. }: &Request, status: OpenTransaction| {
            if origin.node == self.node() {
                open.push(OpenTransaction { client: origin.lane.client(), arrived: batch.items[0].arrived, ..status });
            }
        };
        for active in self.transactions.values() {
            active.for_each_open_request(ranges, &self.shared.commits, &mut add);
        }
        let queued = self.batches.queued_requests().map(|waiting| ("queued", waiting));
        let reading = self
            .scatters
            .values()
            .flat_map(ScatterGatherRound::pending_requests)
            .map(|waiting| ("validating", waiting));
        for (phase, (range, member)) in queued.chain(reading) {
            add(
                &member.inner.request,
                OpenTransaction { conflicts: member.refusals, ..OpenTransaction::waiting(phase, range) },
            );
        }
        open
    }

    /// Calls `input` on the transaction `name`, and handles the events that result. Then sets the transaction's next timer, or removes the
    /// transaction if it has ended.
    fn drive_transaction(
        &mut self,
        now: Time,
        ranges: &mut RangeCache,
        name: TransactionName,
        input: impl FnOnce(&mut ActiveTransaction, &mut Context<'_>),
    ) {
        let Some(active) = self.transactions.get_mut(&name) else { return };
        let context = &mut self.shared.context(now, ranges);
        self.timers.remove(&(active.next_timeout_at(), name));
        self.catching_up.remove(&name);
        active.note_wait(context);
        input(active, context);
        active.handle_events(context);
        if !active.transaction.has_ended() {
            self.timers.insert((active.next_timeout_at(), name));
            self.catching_up.extend(active.is_catching_up().then_some(name));
        } else if let Some(active) = self.transactions.remove(&name) {
            self.blocked.remove(name, &active);
            if let Some(ended) = active.snapshot_client() {
                self.end_shared_snapshot(now, ranges, ended);
            } else if let Some(mut batch) = active.into_batch_client() {
                self.resolve_blocked_after_batch(now, ranges, name, &mut batch);
                self.batches.handle_batch_ended(name, batch, &mut self.shared.context(now, ranges));
            }
        }
    }

    /// Resumes the searches that wait for a cross-range snapshot, once the attempt to take it has succeeded or failed.
    fn end_shared_snapshot(&mut self, now: Time, ranges: &mut RangeCache, ended: &SnapshotClient) {
        for name in self.shared.shared_snapshots.finish_snapshot(ended.snapshot.number) {
            self.drive_transaction(now, ranges, name, |active, context| active.handle_shared_snapshot(ended, context));
        }
    }

    /// Injects a bug for the simulator to find.
    #[cfg(feature = "planted")]
    pub(crate) fn inject_bug(&mut self, bug: dstore_wire::Planted) {
        self.shared.commits.planted = Some(bug);
    }
}
