//! [`Sender`] sends each session's commands to the leaders of the ranges that own their keys, and resends the commands when a leader
//! changes.
//!
//! ```text
//!  submit ──> Queue ──form──> SubBatch ──route──> Here ── complete_sub_batch ────────────> FinishedSubBatch
//!                                ^          ├───> Sent ── handle_reply ──> Kept ──fetch──> FinishedSubBatch
//!                                └──retry───┴──── Held <── refused, lost, or a new leader
//! ```
//!
//! A *lane* is one ordered queue of a connection's commands. A *sub-batch* is the commands that a lane sends together, to one range or to
//! the transaction coordinator.
//!
//! A resent write must not run twice. So a leader logs a deduplication record with each write from another node, and any later leader
//! recognizes a resend by its sequence numbers. A write from the leader's own node needs no record: if that node loses leadership, it waits
//! until its Raft log shows whether the write committed.

mod cancel;
mod closed;
mod contention_routes;
mod deadlines;
mod fences;
mod lanes;
mod large_answers;
mod lost_leaders;
mod output;
mod queue;
mod readmission;
mod retries;
mod router;
mod waits;
mod watched;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dstore_kv::ScriptCalls;
use dstore_raft::{NodeId, Time};
use dstore_rpc::{Cause, Code, Execution, Incarnation, Status};
use dstore_storage::{RangeId, Term};
use dstore_wire::large_answer::DISCARD;
use dstore_wire::messages::EXECUTE;
use dstore_wire::{
    Batch, Command, Done, Execute, Executed, Item, NodeLimits, Origin, RefusalCode, ReplyBudget, ReplyTo, Request,
    Routing, SessionId, SessionLane, Work, is_blocking_pop,
};
use prost::Message as _;

use self::closed::ClosedConnections;
use self::fences::PubSubFences;
pub use self::lanes::LaneOutcome;
use self::lanes::Queues;
use self::large_answers::LargeAnswers;
pub use self::output::ClientNotice;
use self::output::Outputs;
pub(crate) use self::output::SenderOutput;
use self::queue::{Queue, SubBatch, SubBatchLocation};
use self::retries::Retries;
pub use self::router::FORWARDED_ARGUMENTS_MAX;
use self::router::Router;
pub(crate) use self::router::Target;
pub use self::watched::WatchedKeysByMulti;
use crate::cache::{RangeCache, Route};

/// The timeout of an RPC that carries commands to a leader, after which this node resends them. It is separate from the commands' own
/// deadline, which may be extended during the RPC.
const LEADER_RPC_TIMEOUT: Duration = Duration::from_secs(3600);

/// Commands of one client that were sent together and have finished, with their results.
pub struct FinishedSubBatch {
    /// Identifies the session, and which of its queues sent the commands.
    pub lane: SessionLane,
    /// The commands that were sent together.
    pub batch: Arc<Batch>,
    /// The results of the commands in `batch`, in order. The last commands may have no result here.
    pub outcomes: Vec<Done>,
    /// Whether it is unknown if the commands were executed. The client's connection must then close, so that the commands are never
    /// retried.
    pub is_uncertain: bool,
}

/// Sends each session's commands to the ranges that own their keys, so that the commands execute in order and exactly once.
pub struct Sender {
    node: NodeId,
    incarnation: Incarnation,
    /// The number of peer connections established so far. Leaders use it to refuse delayed requests from an earlier connection.
    epoch: u64,
    /// The highest timestamp of any range that this node knows; 0 if the key space is not split.
    stamp: u64,
    timeout: Duration,
    /// A batch of commands counts as [late](dstore_wire::waits::Stopwatch::is_late) this many nanoseconds after its first command arrived.
    /// The value is half of the threshold for slow requests.
    late_after_ns: u64,
    follower_reads: bool,
    /// Whether all leaders keep the answers that this node wants to fetch. Those of release 0.2.0 do not.
    is_at_level_21: bool,
    router: Router,
    queues: Queues,
    /// The total size in bytes of all clients' commands that are queued or in flight.
    waiting_bytes: usize,
    /// Maps the token of each RPC that carries commands to another node to the client queue that sent them.
    calls: BTreeMap<u64, SessionLane>,
    retries: Retries,
    large_answers: LargeAnswers,
    fences: PubSubFences,
    /// The Redis commands that a client's scripts called on another node, with the id of that client's queue. Only the report in the latest
    /// response is kept.
    called: Option<(SessionLane, Box<ScriptCalls>)>,
    closed: ClosedConnections,
    out: Outputs,
    #[cfg(feature = "planted")]
    pub(crate) planted: Option<dstore_wire::Planted>,
}

impl Sender {
    pub(crate) fn new(
        node: NodeId,
        incarnation: Incarnation,
        limits: &NodeLimits,
        ranges: RangeCache,
        budget: ReplyBudget,
    ) -> Sender {
        Sender {
            node,
            incarnation,
            epoch: 0,
            stamp: 0,
            timeout: limits.request_timeout,
            late_after_ns: 0,
            follower_reads: limits.follower_reads,
            is_at_level_21: false,
            router: Router::new(ranges, limits),
            queues: Queues::default(),
            waiting_bytes: 0,
            calls: BTreeMap::new(),
            retries: Retries::default(),
            large_answers: LargeAnswers::new(limits),
            fences: PubSubFences::default(),
            called: None,
            closed: ClosedConnections::default(),
            out: Outputs::new(budget),
            #[cfg(feature = "planted")]
            planted: None,
        }
    }

    /// Sets the cluster's feature level.
    #[inline]
    pub fn set_level(&mut self, level: u32) {
        self.is_at_level_21 = level >= 21;
    }

    /// Returns this node's cache of each range's key span and leader.
    #[inline]
    pub fn ranges(&self) -> &RangeCache {
        &self.router.ranges
    }

    /// Returns the range cache mutably, so that the caller can record splits and merges in it.
    #[inline]
    pub fn ranges_mut(&mut self) -> &mut RangeCache {
        &mut self.router.ranges
    }

    #[inline]
    pub(crate) fn has_output(&self) -> bool {
        !self.out.queue.is_empty()
    }

    pub(crate) fn poll_output(&mut self) -> Option<SenderOutput> {
        self.out.queue.pop_front()
    }

    /// Queues a command or MULTI block whose arguments take `bytes` bytes. Returns true if the session's main queue has no commands in
    /// flight.
    #[inline]
    pub fn submit(&mut self, id: SessionId, item: Item, transaction: Option<u64>, bytes: usize) -> bool {
        let queue = self.queues.own.get_or_default(id);
        queue.push(item, transaction, bytes);
        self.waiting_bytes += bytes;
        queue.sub_batch().is_none()
    }

    /// Does the same for several single commands, each with the bytes of its arguments.
    #[inline]
    pub fn submit_all(&mut self, id: SessionId, items: impl Iterator<Item = (Item, usize)>) -> bool {
        let queue = self.queues.own.get_or_default(id);
        for (item, bytes) in items {
            queue.push(item, None, bytes);
            self.waiting_bytes += bytes;
        }
        queue.sub_batch().is_none()
    }

    /// Groups a session's next commands for sending, if any can be sent now. Returns the id of their queue, which the caller must pass to
    /// `route_sub_batch`.
    #[inline]
    pub fn form_sub_batch(&mut self, id: SessionId, watches: &mut WatchedKeysByMulti) -> Option<SessionLane> {
        let queue = self.queues.own.get_mut(id)?;
        if queue.has_per_key_ordering() {
            return self.form_parallel_sub_batches(id, watches);
        }
        queue.form_sub_batch(&self.router, self.timeout, self.late_after_ns, watches).then_some(id.first_lane())
    }

    /// Sends a client's next commands to their range's leader, or holds them until a leader is known. If this node should execute the
    /// commands, returns them as a request instead.
    #[inline]
    pub(crate) fn route_sub_batch(&mut self, now: Time, id: SessionLane) -> Option<(Target, Request)> {
        if self.fences.are_needed && self.hold_for_pubsub_order(now, id) {
            return None;
        }
        let origin = self.origin(id);
        let queue = self.queues.get_mut(id)?;
        let sub_batch = queue.sub_batch_mut().filter(|sub_batch| sub_batch.place == SubBatchLocation::Held)?;
        if sub_batch.batch.users_version != self.router.users_version {
            sub_batch.set_users_version(self.router.users_version);
        }
        let Target::Range(range) = sub_batch.target else { return Some(begin_local_request(id, origin, sub_batch)) };
        let Route { leader, is_served_here, is_remote, is_down } = self.router.ranges.route(range);
        if leader.is_some_and(|(_, term)| !sub_batch.lost_leaders.admits(range, term)) {
            self.retries.given_up.push_back(id);
            return None;
        }
        if sub_batch.routing == Routing::ToHome {
            // A home may have none of the keys, so the commands must not wait for it.
            if leader.is_none() && !sub_batch.maybe_executed && sub_batch.batch.waiting_command().is_none() {
                mark!(HomeHasNoLeader);
                queue.forward_to_contended_range(&self.router);
                return self.route_sub_batch(now, id);
            }
            self.router.record_forwarded_keys(now, &sub_batch.batch, range);
        }
        let may_follow = self.follower_reads
            && !is_remote
            && !sub_batch.needs_leader
            && sub_batch.routing != Routing::ToHome
            && leader.is_some();
        if is_served_here || (may_follow && sub_batch.batch.only_reads() && !sub_batch.batch.watches()) {
            if let Some((_, term)) = leader.filter(|_| is_served_here && sub_batch.is_oversized()) {
                sub_batch.lost_leaders.note_heavy(range, term);
            }
            return Some(begin_local_request(id, origin, sub_batch));
        }
        // Do not send commands that are past their deadline: `check_deadlines` reports them.
        let is_earlier = |term| sub_batch.sent_to.is_some_and(|(to, last)| to == range && term < last);
        let leader = leader.filter(|(leader, term)| *leader != self.node && !is_earlier(*term));
        let Some((leader, term)) = leader.filter(|_| sub_batch.deadline > now) else {
            self.retries.hold_for_retry(id, sub_batch);
            if is_down && !sub_batch.maybe_executed && sub_batch.batch.waiting_command().is_none() {
                sub_batch.deadline = Time::default();
                self.retries.range_down.push_back(id);
            }
            return None;
        };
        self.send_to_leader(now, id, range, (leader, term));
        None
    }

    /// Sends a held sub-batch to another node.
    #[inline]
    fn send_to_leader(&mut self, now: Time, id: SessionLane, range: RangeId, (leader, term): (NodeId, Term)) {
        let Some(queue) = self.queues.get_mut(id) else { return };
        let Some(sub_batch) = queue.sub_batch_mut() else { return };
        if sub_batch.is_oversized() {
            sub_batch.lost_leaders.note_heavy(range, term);
        }
        let mut execute = Execute {
            range: range.0,
            term: term.0,
            epoch: self.epoch,
            incarnation: self.incarnation.0,
            connection: id.id().encode(),
            fetches: true,
            fetches_above: self
                .large_answers
                .fetches_above(self.calls.len(), &self.out.budget)
                .filter(|_| self.is_at_level_21),
            stamp: self.stamp,
            generation: self.router.ranges.generation(range),
            is_for_home: sub_batch.routing == Routing::ToHome,
            ..Execute::default()
        };
        execute.set_batch(now, &sub_batch.batch);
        let token = if sub_batch.batch.only_reads() {
            self.out.queue_reads(leader, execute, LEADER_RPC_TIMEOUT)
        } else {
            self.out.queue_peer_rpc(leader, EXECUTE.number, &execute, LEADER_RPC_TIMEOUT)
        };
        self.calls.insert(token, id);
        sub_batch.sent_at = now;
        (sub_batch.place, sub_batch.sent_to) = (SubBatchLocation::Sent { token, leader, term }, Some((range, term)));
        sub_batch.is_recorded |= sub_batch.batch.writes();
        queue.has_remote_state |= sub_batch.is_recorded || sub_batch.batch.waiting_command().is_some();
    }

    /// Completes a client's commands in flight, provided that they begin at sequence number `first`. Commands that have no result in
    /// `outcomes` are queued again.
    #[inline]
    pub fn complete_sub_batch(
        &mut self,
        now: Time,
        id: SessionLane,
        first: u64,
        mut outcomes: Vec<Done>,
    ) -> Option<FinishedSubBatch> {
        if self.fences.are_needed {
            self.record_publisher_node(now, id);
        }
        let batch = self.update_queue(id, |queue| queue.complete_sub_batch(now, first, &mut outcomes))?;
        Some(FinishedSubBatch { lane: id, batch, outcomes, is_uncertain: false })
    }

    /// Handles the response to an RPC that was sent to a leader, or the RPC's failure. Returns the sub-batch if this completes it.
    pub fn handle_reply(&mut self, now: Time, token: u64, result: Result<Bytes, Status>) -> Option<FinishedSubBatch> {
        if let Some(fetching) = self.large_answers.take_in_flight_fetch(token) {
            return self.handle_fetched_chunk(now, fetching, result);
        }
        let mut result = result.map(Executed::decode);
        if let Ok(Ok(executed)) = &result {
            self.observe_commit_timestamp(executed.stamp);
        }
        let waiting = self.calls.remove(&token).and_then(|id| Some((id, self.queues.get_mut(id)?.sub_batch_mut()?)));
        let is_current = |place| matches!(place, SubBatchLocation::Sent { token: current, .. } if current == token);
        let Some((id, sub_batch)) = waiting.filter(|(_, sub_batch)| is_current(sub_batch.place)) else {
            // No one awaits this reply: the client left, or its commands were abandoned or resent.
            if let Ok(Ok(Executed { kept: Some(answer), .. })) = result {
                self.out.send(NodeId(answer.node), DISCARD.number, &answer);
            }
            return None;
        };
        let first = sub_batch.batch.first;
        if sub_batch.batch.stopwatch.is_late(now) {
            sub_batch.record_wait_time(now, if let Ok(Ok(executed)) = &result { &executed.waits } else { &[] });
        }
        if let Ok(Ok(executed)) = &mut result {
            self.called = executed.take_calls().map(|calls| (id, calls));
        }
        match result {
            Ok(Ok(executed @ Executed { kept: Some(answer), .. })) => {
                sub_batch.place = SubBatchLocation::Kept(answer);
                self.large_answers.add(id, answer, executed, self.out.budget.claim_for_fetch());
            }
            Ok(Ok(executed)) if executed.refused() == RefusalCode::No => {
                return self.complete_with_remote_outcomes(now, id, executed.done());
            }
            Ok(Ok(executed)) => {
                executed.hint.iter().for_each(|hint| self.apply_routing_hint(now, id, hint));
                self.handle_refusal(now, id, first, executed.refused());
            }
            Ok(Err(error)) => return self.fail_on_unreadable_answer(id, &error.to_string()),
            // Resending the commands would fail the same way.
            Err(status @ Status { code: Code::InvalidRequest | Code::InvalidReply, .. }) => {
                if status.execution != Execution::NotExecuted {
                    return self.fail_on_unreadable_answer(id, &status.message);
                }
                if sub_batch.maybe_executed {
                    let text = "UNCERTAIN the leader does not take it, but an earlier attempt may have been executed";
                    return self.fail_sub_batch(id, text, true);
                }
                let why = if status.failure_cause() == Some(Cause::BodyTooLarge) {
                    "the command or MULTI is larger than half of log_segment_bytes; send less at once, or finalize the upgrade"
                } else {
                    &status.message
                };
                let text = format!("ERR not executed: the leader does not take it: {why}");
                return self.fail_sub_batch(id, &text, false);
            }
            Err(status) => {
                sub_batch.maybe_executed |= status.execution != Execution::NotExecuted && sub_batch.batch.writes();
                self.retries.hold_for_retry(id, sub_batch);
            }
        }
        None
    }

    /// Takes the latest report from another node of the Redis commands that a client's scripts called there.
    #[inline]
    pub fn take_script_calls(&mut self) -> Option<(SessionLane, Box<ScriptCalls>)> {
        self.called.take()
    }

    /// Puts a command that has just finished back at the front of its session's queue, so that it runs again.
    pub fn requeue_item_at_front(&mut self, id: SessionId, item: Item) {
        self.waiting_bytes += item.work.bytes();
        self.queues.own.get_or_default(id).requeue(item);
    }

    /// Completes a client's commands in flight with the results from another node. `done` is `None` if the results could not be decoded,
    /// and the commands then fail.
    fn complete_with_remote_outcomes(
        &mut self,
        now: Time,
        id: SessionLane,
        done: Option<Vec<Done>>,
    ) -> Option<FinishedSubBatch> {
        let sub_batch @ SubBatch { batch, place, .. } = self.sub_batch(id)?;
        if matches!(place, SubBatchLocation::Kept(_)) {
            sub_batch.record_wait_time(now, &[]);
        }
        match done.filter(|done| (1..=batch.items.len()).contains(&done.len())) {
            Some(done) => self.complete_sub_batch(now, id, batch.first, done),
            None => self.fail_on_unreadable_answer(id, "it makes no sense"),
        }
    }

    /// Counts a newly established connection to a peer. Requests carry this count, so that leaders can refuse delayed requests from an
    /// earlier connection.
    pub fn advance_connection_epoch(&mut self) {
        self.epoch += 1;
    }

    /// Applies `change` to a session's queue, and updates `waiting_bytes`.
    fn update_queue<T>(&mut self, id: SessionLane, change: impl FnOnce(&mut Queue) -> Option<T>) -> Option<T> {
        let queue = self.queues.get_mut(id)?;
        let others = self.waiting_bytes - queue.bytes();
        let result = change(queue);
        self.waiting_bytes = others + queue.bytes();
        result
    }

    fn sub_batch(&self, id: SessionLane) -> Option<&SubBatch> {
        self.queues.get(id)?.sub_batch()
    }

    /// Records the timestamp of a commit, so that later writes get higher versions. Call it before replying to the clients of that commit.
    pub fn observe_commit_timestamp(&mut self, stamp: u64) {
        self.stamp = self.stamp.max(stamp);
    }

    /// The highest timestamp known to be committed in any range, or 0. New writes get key versions above it, so that a client's later
    /// writes have higher versions.
    pub fn highest_commit_timestamp(&self) -> u64 {
        self.stamp
    }

    /// Returns the cluster-wide id of a client's command queue. Ranges use this id to recognize resent commands.
    pub fn origin(&self, id: SessionLane) -> Origin {
        Origin { node: self.node, incarnation: self.incarnation, lane: id.id() }
    }

    /// Whether a session may have commands to send now. That is the case if it has queued commands and none in flight, or if it is sending
    /// to several ranges in parallel.
    #[inline]
    pub fn can_form_sub_batch(&self, id: SessionId) -> bool {
        self.queues.own.get(id).is_some_and(|queue| {
            queue.can_form_sub_batch()
                || (queue.has_per_key_ordering() && self.queues.has_parallel_commands_pending(id))
        })
    }

    /// The blocking command that a session has in flight.
    #[inline]
    pub fn blocking_command(&self, id: SessionId) -> Option<&Command> {
        self.sub_batch(id.first_lane())?.batch.waiting_command()
    }

    /// Whether a session has nothing in flight, and its last queued command is a blocking pop that may be sent with further commands.
    pub fn may_extend_blocking_pop(&self, id: SessionId) -> bool {
        let idle = self.queues.own.get(id).filter(|queue| queue.sub_batch().is_none());
        let Some((Item { work, .. }, _)) = idle.and_then(|queue| queue.unsent().back()) else { return false };
        matches!(work, Work::One(command) if is_blocking_pop(command.spec))
            && self.router.target_of(work) != Target::Coordinator
    }

    /// Whether a session's last two queued commands go to the same receiver.
    pub fn have_last_two_one_target(&self, id: SessionId) -> bool {
        let items = self.queues.own.get(id).into_iter().flat_map(|queue| queue.unsent().iter().rev());
        let mut targets = items.map(|(item, _)| self.router.target_of(&item.work));
        targets.next() == targets.next()
    }

    /// Takes a session's last command back, unless all have been sent.
    pub fn take_last_unsent(&mut self, id: SessionId) -> Option<Item> {
        self.update_queue(id.first_lane(), Queue::take_last_unsent)
    }

    /// A session's unsent command, if there is exactly one and it would execute on this node.
    #[inline]
    pub fn single_unsent_local_command(&self, id: SessionId) -> Option<&Work> {
        let (item, _) = Some(self.queues.own.get(id)?.unsent()).filter(|unsent| unsent.len() == 1)?.front()?;
        let is_here = match self.router.target_of(&item.work) {
            Target::Range(range) => self.ranges().route(range).is_served_here,
            Target::Coordinator => true,
        };
        is_here.then_some(&item.work)
    }

    /// Whether the session's MULTI block with the number `transaction` is still queued and unsent.
    pub fn is_transaction_unsent(&self, id: SessionId, transaction: u64) -> bool {
        self.queues.own.get(id).is_some_and(|queue| queue.unsent().iter().any(|(_, of)| *of == Some(transaction)))
    }

    /// The number of commands and MULTI blocks that wait unsent in a session's main queue.
    pub fn unsent_item_count(&self, id: SessionId) -> usize {
        self.queues.own.get(id).map_or(0, |queue| queue.unsent().len())
    }

    /// The total size in bytes of all clients' commands that are queued or in flight.
    pub fn unanswered_bytes(&self) -> usize {
        self.waiting_bytes
    }
}

/// Marks a client's commands as executing on this node. Returns the range or coordinator that must run them, and the request to pass to it.
#[inline]
fn begin_local_request(id: SessionLane, origin: Origin, sub_batch: &mut SubBatch) -> (Target, Request) {
    sub_batch.place = SubBatchLocation::Here;
    (
        sub_batch.target,
        Request {
            reply_to: ReplyTo::Session(id),
            origin,
            is_remembered: sub_batch.is_recorded,
            routing: sub_batch.routing,
            batch: sub_batch.batch.clone(),
        },
    )
}

/// Iterates over the commands in flight of every client queue, together with the queue's id.
fn sub_batches(queues: &mut Queues) -> impl Iterator<Item = (SessionLane, &mut SubBatch)> {
    queues.iter_mut().filter_map(|(id, queue)| Some((id, queue.sub_batch_mut()?)))
}

#[cfg(test)]
mod tests {
    use dstore_storage::RangeId;
    use dstore_storage::layout::key;

    use super::*;

    const NOW: Time = Time::from_millis(1);

    pub(super) fn sender() -> Sender {
        let limits =
            NodeLimits { request_timeout: Duration::from_secs(1), follower_reads: false, ..NodeLimits::default() };
        Sender::new(NodeId(0), Incarnation(0), &limits, RangeCache::new(RangeId(1)), ReplyBudget::new(&limits))
    }

    /// A sender that has routed one command, while node 9 leads or none does.
    fn routed(line: &'static str, has_leader: bool) -> (Sender, SessionLane) {
        let (mut sender, session, item) = (sender(), SessionId::new(0, 1), queue::tests::item(line));
        let leader = has_leader.then_some((NodeId(9), dstore_storage::Term(1)));
        sender.set_route(NOW, RangeId(1), Route { leader, ..Route::default() });
        sender.submit(session, item.clone(), None, item.work.bytes());
        let id = session.first_lane();
        assert!(
            sender.form_sub_batch(session, &mut WatchedKeysByMulti::default()) == Some(id)
                && sender.route_sub_batch(NOW, id).is_none()
        );
        (sender, id)
    }

    #[test]
    fn only_a_write_that_was_sent_is_uncertain_at_its_deadline() {
        for (line, has_leader, is_uncertain) in [("DEL a", true, true), ("DEL a", false, false), ("GET a", true, false)]
        {
            let (mut sender, id) = routed(line, has_leader);
            assert_eq!(
                (sender.time_out_sub_batch(NOW, id).unwrap().is_uncertain, sender.unanswered_bytes()),
                (is_uncertain, 0)
            );
        }
    }

    #[test]
    fn a_write_leaves_a_home_without_a_leader_unless_it_may_have_run_there() {
        for was_sent in [false, true] {
            let (mut sender, session, item) = (sender(), SessionId::new(0, 1), queue::tests::item("MSET n 1 z 1"));
            let (ranges, metadata) = ([1, 4, 5].map(RangeId), dstore_range::metadata_span());
            let cuts = [Bytes::new(), key::encode(0, b"m"), key::encode(0, b"t"), metadata.start.clone()];
            for (range, span) in ranges.into_iter().zip(cuts.windows(2)) {
                sender.ranges_mut().update_span(range, (&span[0], &span[1]), 1);
                sender.set_route(NOW, range, Route { leader: Some((NodeId(9), Term(1))), ..Route::default() });
            }
            sender.ranges_mut().update_span(dstore_range::METADATA_RANGE, (&metadata.start, &metadata.end), 1);
            sender.router.homes.record_conflict(NOW, b"another key", ranges.to_vec(), true);
            sender.submit(session, item.clone(), None, item.work.bytes());
            let id = sender.form_sub_batch(session, &mut WatchedKeysByMulti::default()).unwrap();
            assert_eq!(sender.sub_batch(id).unwrap().target, Target::Range(RangeId(1)));
            if was_sent {
                assert!(sender.route_sub_batch(NOW, id).is_none());
                sender.handle_refusal(NOW, id, 1, RefusalCode::Lost);
            }
            sender.set_route(NOW, RangeId(1), Route::default());
            let routed = sender.route_sub_batch(NOW, id).map(|(target, _)| target);
            assert_eq!(routed, (!was_sent).then_some(Target::Coordinator));
        }
    }

    #[test]
    fn a_write_goes_to_the_next_leader_with_its_number_and_its_record() {
        let (mut sender, id) = routed("DEL a", true);
        sender.set_route(
            NOW,
            RangeId(1),
            Route { leader: Some((NodeId(0), dstore_storage::Term(2))), is_served_here: true, ..Route::default() },
        );
        assert_eq!(sender.pop_lane_to_retry(), Some(id));
        let (_, request) = sender.route_sub_batch(NOW, id).unwrap();
        assert_eq!((request.batch.first, request.is_remembered), (1, true));
    }
}
