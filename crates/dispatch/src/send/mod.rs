//! [`Sender`]: sends the work of sessions to the leaders of its ranges, and resends it when leadership moves.
//!
//! ```text
//!  submit ──> Queue ──cut──> Part ──route──> Here ── complete ──────────────────────> Finished
//!                              ^        ├──> Sent ── handle_reply ──> Kept ──fetch──> Finished
//!                              └─retry──┴─── Held <── refused, lost, or a new leader
//! ```
//!
//! A part that ran on this node leaves no request record: if leadership is lost before its entry is known to be committed, the range
//! waits for the log to decide. A part sent to another node does leave a record, so it can safely be resent with the same numbers to
//! any later leader, including this node.

mod closed;
mod deadlines;
mod fences;
mod fetches;
mod homes;
mod lanes;
mod output;
mod queue;
mod router;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dstore_kv::ScriptCalls;
use dstore_raft::{NodeId, Time};
use dstore_rpc::{Cause, Code, Execution, Incarnation, Status};
use dstore_storage::RangeId;
use dstore_wire::large_answer::DISCARD;
use dstore_wire::messages::{EXECUTE, UNBLOCK, Unblock};
use dstore_wire::{
    Batch, CLAIM_INTERVAL, Command, Done, Execute, Executed, Hint, Item, NodeLimits, Origin, Refused, ReplyBudget,
    ReplyTo, Request, SessionId, SessionLane, Way, Work,
};
use prost::Message as _;

use self::closed::Closed;
use self::fences::Fences;
use self::fetches::Fetches;
pub use self::lanes::LaneOutcome;
use self::lanes::Queues;
pub use self::output::Notice;
use self::output::Outputs;
pub(crate) use self::output::Sent;
pub use self::queue::Watches;
use self::queue::{Part, Place, Queue};
use self::router::Router;
pub(crate) use self::router::Target;
use crate::cache::{RangeCache, Route};

/// Delay before a part without a leader is retried, unless an event triggers it earlier.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// The timeout of a call to a leader, after which the part is sent again. The part's own deadline may move.
const CALL_MAX: Duration = Duration::from_secs(3600);
/// A part has ended: its session gets these outcomes.
pub struct Finished {
    /// The lane of the part.
    pub lane: SessionLane,
    /// Its work.
    pub batch: Arc<Batch>,
    /// For the first items of the batch.
    pub outcomes: Vec<Done>,
    /// It is unknown whether the part was executed. The connection must close, so that nothing of it is ever retried.
    pub is_uncertain: bool,
}

/// Sessions whose part has come back without an outcome.
#[derive(Default)]
struct Retries {
    /// No leader accepts it; it is due at `next_at`.
    held: Vec<SessionLane>,
    next_at: Time,
    due: VecDeque<SessionLane>,
    /// Its outcome can no longer be known, and a retry is not safe.
    in_doubt: VecDeque<SessionLane>,
    /// Its range is down.
    hopeless: VecDeque<SessionLane>,
}

impl Retries {
    fn hold(&mut self, id: SessionLane, part: &mut Part) {
        part.place = Place::Held;
        self.held.push(id);
    }
}

/// Sends the work of each session to its ranges, in order and exactly once.
pub struct Sender {
    node: NodeId,
    incarnation: Incarnation,
    /// Number of peer connections established so far. Leaders refuse late copies by it.
    epoch: u64,
    /// The highest stamp of any range that this node knows; 0 if the key space is not cut.
    stamp: u64,
    timeout: Duration,
    follower_reads: bool,
    router: Router,
    queues: Queues,
    /// The sum of their bytes.
    waiting_bytes: usize,
    /// The sessions of parts at other nodes, by the token of the call.
    calls: BTreeMap<u64, SessionLane>,
    retries: Retries,
    fetches: Fetches,
    fences: Fences,
    /// What the scripts in the last answer of another node have called.
    called: Option<(SessionLane, Box<ScriptCalls>)>,
    closed: Closed,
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
            follower_reads: limits.follower_reads,
            router: Router { ranges, homes: Default::default() },
            queues: Queues::default(),
            waiting_bytes: 0,
            calls: BTreeMap::new(),
            retries: Retries::default(),
            fetches: Fetches::default(),
            fences: Fences::default(),
            called: None,
            closed: Closed::default(),
            out: Outputs::new(budget),
            #[cfg(feature = "planted")]
            planted: None,
        }
    }

    /// The range cache.
    #[inline]
    pub fn ranges(&self) -> &RangeCache {
        &self.router.ranges
    }

    /// The range cache, to tell it of splits and merges.
    #[inline]
    pub fn ranges_mut(&mut self) -> &mut RangeCache {
        &mut self.router.ranges
    }

    #[inline]
    pub(crate) fn has_output(&self) -> bool {
        !self.out.queue.is_empty()
    }

    pub(crate) fn poll_output(&mut self) -> Option<Sent> {
        self.out.queue.pop_front()
    }

    /// Queues an item with so many bytes of arguments. True if the session has no part in flight.
    #[inline]
    pub fn submit(&mut self, id: SessionId, item: Item, transaction: Option<u64>, bytes: usize) -> bool {
        let queue = self.queues.own.get_or_default(id);
        queue.push(item, transaction, bytes);
        self.waiting_bytes += bytes;
        queue.part().is_none()
    }

    /// Cuts a session's next part, if there is one. Returns the session or its lane, which must be routed then.
    #[inline]
    pub fn cut(&mut self, id: SessionId, watches: &mut Watches) -> Option<SessionLane> {
        let queue = self.queues.own.get_mut(id)?;
        if queue.may_have_lanes() {
            return self.cut_by_key(id, watches);
        }
        queue.cut(&self.router, self.timeout, watches).then_some(id.first_lane())
    }

    /// Sends a session's part to the leader, or holds it until there is one. Returns it if this node executes it.
    #[inline]
    pub(crate) fn route(&mut self, now: Time, id: SessionLane) -> Option<(Target, Request)> {
        if self.fences.are_needed && self.holds_at_fence(now, id) {
            return None;
        }
        let origin = self.origin(id);
        let queue = self.queues.get_mut(id)?;
        let part = queue.part_mut().filter(|part| part.place == Place::Held)?;
        let Target::Range(range) = part.target else { return Some(run_here(id, origin, part)) };
        let Route { leader, is_served_here, is_remote, is_down } = self.router.ranges.route(range);
        if part.way == Way::ToHome {
            self.router.note_guest(now, &part.batch, range);
        }
        let may_follow =
            self.follower_reads && !is_remote && !part.needs_leader && part.way != Way::ToHome && leader.is_some();
        if is_served_here || (may_follow && part.batch.only_reads() && !part.batch.watches()) {
            return Some(run_here(id, origin, part));
        }
        // A part past its deadline is not sent: the next check answers it.
        let is_earlier = |term| part.sent_to.is_some_and(|(to, last)| to == range && term < last);
        let leader = leader.filter(|(leader, term)| *leader != self.node && !is_earlier(*term));
        let Some((leader, term)) = leader.filter(|_| part.deadline > now) else {
            self.retries.hold(id, part);
            if is_down && !part.maybe_executed && part.batch.waiting_command().is_none() {
                part.deadline = Time::default();
                self.retries.hopeless.push_back(id);
            }
            return None;
        };
        let mut execute = Execute {
            range: range.0,
            term: term.0,
            epoch: self.epoch,
            incarnation: self.incarnation.0,
            connection: id.id().encode(),
            fetches: true,
            stamp: self.stamp,
            generation: self.router.ranges.generation(range),
            is_for_home: part.way == Way::ToHome,
            ..Execute::default()
        };
        execute.set_batch(now, &part.batch);
        let token = self.out.call(leader, EXECUTE.number, &execute, CALL_MAX);
        self.calls.insert(token, id);
        (part.place, part.sent_to) = (Place::Sent { token, leader, term }, Some((range, term)));
        part.is_recorded |= part.batch.writes();
        queue.has_remote_state |= part.is_recorded || part.batch.waiting_command().is_some();
        None
    }

    /// A range has executed a session's part that begins with number `first`, or its first items.
    #[inline]
    pub fn complete(&mut self, now: Time, id: SessionLane, first: u64, mut outcomes: Vec<Done>) -> Option<Finished> {
        if self.fences.are_needed {
            self.note_sender(id);
        }
        let batch = self.update(id, |queue| queue.complete(now, first, &mut outcomes))?;
        Some(Finished { lane: id, batch, outcomes, is_uncertain: false })
    }

    /// A part was refused or its outcome is unknown: retries it if that is safe.
    pub fn take_back(&mut self, now: Time, id: SessionLane, first: u64, why: Refused) {
        let part = self.queues.get_mut(id).and_then(Queue::part_mut);
        let Some(part) = part.filter(|part| part.batch.first == first) else { return };
        part.needs_leader |= part.place == Place::Here;
        match why {
            Refused::Elsewhere => {
                self.queues.get_or_default(id).redirect(now, &self.router, self.timeout);
                return self.retries.due.push_back(id);
            }
            Refused::Contended => {
                self.queues.get_or_default(id).send_home(&self.router);
                return self.retries.due.push_back(id);
            }
            Refused::Lost if part.is_recorded => part.maybe_executed |= part.batch.writes(),
            // Either it ran here and the part of the log that could tell is gone, or it ran elsewhere and its reply is lost.
            Refused::Lost | Refused::Forgotten if part.batch.writes() => return self.retries.in_doubt.push_back(id),
            _ => {}
        }
        self.retries.hold(id, part);
    }

    /// A call to a leader has ended.
    pub fn handle_reply(&mut self, now: Time, token: u64, result: Result<Bytes, Status>) -> Option<Finished> {
        if let Some(fetching) = self.fetches.take_running(token) {
            return self.handle_fetched(now, fetching, result);
        }
        let mut result = result.map(Executed::decode);
        if let Ok(Ok(executed)) = &result {
            self.note_stamp(executed.stamp);
        }
        let waiting = self.calls.remove(&token).and_then(|id| Some((id, self.queues.get_mut(id)?.part_mut()?)));
        let is_current = |place| matches!(place, Place::Sent { token: current, .. } if current == token);
        let Some((id, part)) = waiting.filter(|(_, part)| is_current(part.place)) else {
            // The client is gone, or the part was given up or sent elsewhere.
            if let Ok(Ok(Executed { kept: Some(answer), .. })) = result {
                self.out.send(NodeId(answer.node), DISCARD.number, &answer);
            }
            return None;
        };
        let first = part.batch.first;
        if let Ok(Ok(executed)) = &mut result {
            self.called = executed.take_calls().map(|calls| (id, calls));
        }
        match result {
            Ok(Ok(executed @ Executed { kept: Some(answer), .. })) => {
                part.place = Place::Kept(answer);
                self.fetches.add(id, answer, executed, self.out.budget.claim_for_fetch());
            }
            Ok(Ok(executed)) if executed.refused() == Refused::No => {
                return self.take_answer(now, id, executed.done());
            }
            Ok(Ok(executed)) => {
                executed.hint.iter().for_each(|hint| self.note_hint(now, id, hint));
                self.take_back(now, id, first, executed.refused());
            }
            Ok(Err(error)) => return self.give_up_unreadable(id, &error.to_string()),
            // Resending it would not help.
            Err(status @ Status { code: Code::InvalidRequest | Code::InvalidReply, .. }) => {
                if status.execution != Execution::NotExecuted {
                    return self.give_up_unreadable(id, &status.message);
                }
                let why = if status.failure_cause() == Some(Cause::BodyTooLarge) {
                    "the command or MULTI is larger than half of log_segment_bytes; send less at once"
                } else {
                    &status.message
                };
                let text = format!("ERR not executed: the leader does not take it: {why}");
                return self.give_up(id, &text, false);
            }
            Err(status) => {
                part.maybe_executed |= status.execution != Execution::NotExecuted && part.batch.writes();
                self.retries.hold(id, part);
            }
        }
        None
    }

    /// What the scripts in the last answer of another node have called.
    #[inline]
    pub fn take_script_calls(&mut self) -> Option<(SessionLane, Box<ScriptCalls>)> {
        self.called.take()
    }

    /// Queues the last item of a finished part again, before all others.
    pub fn resubmit(&mut self, id: SessionId, item: Item) {
        self.waiting_bytes += item.work.bytes();
        self.queues.own.get_or_default(id).requeue(item);
    }

    /// Completes a part with the outcomes from another node; `None` if they cannot be read.
    fn take_answer(&mut self, now: Time, id: SessionLane, done: Option<Vec<Done>>) -> Option<Finished> {
        let batch = &self.part(id)?.batch;
        match done.filter(|done| (1..=batch.items.len()).contains(&done.len())) {
            Some(done) => self.complete(now, id, batch.first, done),
            None => self.give_up_unreadable(id, "it makes no sense"),
        }
    }

    /// The ranges have changed. The parts of a range that is gone go to its heir, which has its request records.
    pub fn follow_ranges(&mut self, now: Time) {
        let heirs = self.router.ranges.take_heirs();
        for (id, part) in parts(&mut self.queues) {
            let Target::Range(range) = &mut part.target else { continue };
            let Some(heir) = heirs.get(range) else { continue };
            *range = *heir;
            if let Place::Sent { token, .. } = part.place {
                mark!(BatchRerouted);
                self.calls.remove(&token);
                part.maybe_executed |= part.batch.writes();
                self.retries.hold(id, part);
            }
        }
        self.retry_held(now);
    }

    /// Sets the route to a range, and resends the parts that went to an earlier leader. Returns the previous route.
    pub(crate) fn set_route(&mut self, now: Time, range: RangeId, route: Route) -> Route {
        let before = self.router.ranges.set_route(range, route);
        if let Some((_, current)) = route.leader.filter(|_| route.leader != before.leader) {
            self.calls.retain(|call, id| {
                let Some(part) = self.queues.get_mut(*id).and_then(Queue::part_mut) else { return false };
                let Place::Sent { token, term, .. } = part.place else { return false };
                if token == *call && part.target == Target::Range(range) && term != current {
                    mark!(BatchRerouted);
                    part.maybe_executed |= part.batch.writes();
                    self.retries.hold(*id, part);
                    return false;
                }
                token == *call
            });
        }
        if route.leader != before.leader || (route.is_served_here && !before.is_served_here) {
            self.retry_held(now);
        }
        before
    }

    /// A connection to a peer was established.
    pub fn next_epoch(&mut self) {
        self.epoch += 1;
    }

    /// Retries the held parts if it is time.
    #[inline]
    pub fn handle_timeout(&mut self, now: Time) {
        if !self.retries.held.is_empty() && now >= self.retries.next_at {
            self.retry_held(now);
        }
    }

    /// When a retry or a fetch is due.
    #[inline]
    pub fn next_due(&self, now: Time) -> Time {
        let retry = if self.retries.held.is_empty() { Time::FAR_FUTURE } else { self.retries.next_at };
        if self.fetches.is_any_waiting() { retry.min(now + CLAIM_INTERVAL) } else { retry }
    }

    fn retry_held(&mut self, now: Time) {
        self.retries.next_at = now + RETRY_INTERVAL;
        let mut held = std::mem::take(&mut self.retries.held);
        held.sort_unstable();
        held.dedup();
        held.retain(|id| self.part(*id).is_some_and(|part| part.place == Place::Held));
        // Blocked clients get their places again in their order, and before others can write to their keys.
        held.sort_by_key(|id| {
            self.part(*id)
                .filter(|part| part.batch.waiting_command().is_some())
                .map_or(Time::FAR_FUTURE, |part| part.batch.items[0].arrived)
        });
        self.retries.due.extend(held);
    }

    /// The next session whose part must be routed again.
    #[inline]
    pub fn pop_retry(&mut self) -> Option<SessionLane> {
        self.retries.due.pop_front()
    }

    /// Tells a receiver on this node that a lane no longer waits for a part.
    fn leave(&mut self, id: SessionLane, part: &Part) {
        if part.place == Place::Here {
            self.out.notify(part.target, Notice::Leave(self.origin(id)));
        }
    }

    /// Drops a session's work. Its parts in flight may still take effect.
    pub fn cancel(&mut self, session: SessionId) {
        for id in self.queues.end_wave(session).into_iter().chain([session.first_lane()]) {
            let Some(part) = self.update(id, Queue::clear) else { continue };
            self.leave(id, &part);
            if part.batch.waiting_command().is_some() {
                // Its wait at another node must end before it takes an element.
                self.closed.is_urgent = true;
                if self.queues.get_mut(id).is_some_and(|queue| std::mem::take(&mut queue.has_remote_state)) {
                    self.closed.new.push(id.id());
                }
            }
        }
    }

    /// A session is gone.
    pub fn remove(&mut self, id: SessionId) {
        self.cancel(id);
        self.closed.new.extend(self.queues.remove(id));
    }

    /// Tells the leaders at once of blocked clients that have left.
    #[inline]
    pub fn begin_turn(&mut self) {
        if self.closed.is_urgent {
            self.send_forgets();
        }
    }

    /// Asks the leader to end a session's blocking command; the client is answered then. False if it has none.
    pub fn unblock(&mut self, id: SessionId, with_error: bool) -> bool {
        let part = self.queues.own.get_mut(id).and_then(Queue::part_mut);
        let Some(part) = part.filter(|part| part.batch.waiting_command().is_some()) else { return false };
        part.unblocked = Some(with_error);
        send_unblock((self.node, id.first_lane()), part, &self.router.ranges, &mut self.out);
        true
    }

    /// Changes a session's queue, and keeps `waiting_bytes` in step.
    fn update<T>(&mut self, id: SessionLane, change: impl FnOnce(&mut Queue) -> Option<T>) -> Option<T> {
        let queue = self.queues.get_mut(id)?;
        let others = self.waiting_bytes - queue.bytes();
        let result = change(queue);
        self.waiting_bytes = others + queue.bytes();
        result
    }

    fn part(&self, id: SessionLane) -> Option<&Part> {
        self.queues.get(id)?.part()
    }

    /// Takes in what comes with the refusal of a session's part.
    pub fn note_hint(&mut self, now: Time, id: SessionLane, hint: &Hint) {
        if let Some(part) = self.queues.get_mut(id).and_then(Queue::part_mut) {
            part.note_hint(now, hint, &mut self.router);
        }
    }

    /// A range has committed this stamp. Tell it before the outcomes that depend on it.
    pub fn note_stamp(&mut self, stamp: u64) {
        self.stamp = self.stamp.max(stamp);
    }

    /// The highest stamp that any range is known to have committed, or 0. Writes get versions above it, so that these rise along each connection.
    pub fn stamp(&self) -> u64 {
        self.stamp
    }

    /// The id of a lane towards ranges.
    pub fn origin(&self, id: SessionLane) -> Origin {
        Origin { node: self.node, incarnation: self.incarnation, lane: id.id() }
    }

    /// Whether a session has work and no part in flight; or lanes, which may.
    #[inline]
    pub fn can_cut(&self, id: SessionId) -> bool {
        self.queues
            .own
            .get(id)
            .is_some_and(|queue| queue.can_cut() || (queue.may_have_lanes() && self.queues.has_wave(id)))
    }

    /// The blocking command that a session has in flight.
    #[inline]
    pub fn blocking_command(&self, id: SessionId) -> Option<&Command> {
        self.part(id.first_lane())?.batch.waiting_command()
    }

    /// A session's only unsent work, if this node serves its range.
    #[inline]
    pub fn single_work(&self, id: SessionId) -> Option<&Work> {
        let (item, _) = Some(self.queues.own.get(id)?.unsent()).filter(|unsent| unsent.len() == 1)?.front()?;
        let is_here = match self.router.target_of(&item.work) {
            Target::Range(range) => self.ranges().route(range).is_served_here,
            Target::Coordinator => true,
        };
        is_here.then_some(&item.work)
    }

    /// Whether a session's transaction with this number is still to be sent.
    pub fn is_unsent(&self, id: SessionId, transaction: u64) -> bool {
        self.queues.own.get(id).is_some_and(|queue| queue.unsent().iter().any(|(_, of)| *of == Some(transaction)))
    }

    /// The number of a session's items that are in no part yet.
    pub fn unsent_len(&self, id: SessionId) -> usize {
        self.queues.own.get(id).map_or(0, |queue| queue.unsent().len())
    }

    /// Whether parts must be routed again.
    pub fn has_retries(&self) -> bool {
        !self.retries.due.is_empty()
    }

    /// The number of parts that wait for a leader.
    pub fn held_len(&self) -> usize {
        self.retries.held.len()
    }

    /// The bytes of all unanswered items.
    pub fn waiting_bytes(&self) -> usize {
        self.waiting_bytes
    }
}

/// The request for a part that this node executes.
#[inline]
fn run_here(id: SessionLane, origin: Origin, part: &mut Part) -> (Target, Request) {
    part.place = Place::Here;
    (
        part.target,
        Request {
            reply_to: ReplyTo::Session(id),
            origin,
            is_remembered: part.is_recorded,
            way: part.way,
            batch: part.batch.clone(),
        },
    )
}

/// Tells the receiver of a part if its wait is to end.
fn send_unblock((node, id): (NodeId, SessionLane), part: &Part, ranges: &RangeCache, out: &mut Outputs) {
    let Some(with_error) = part.unblocked else { return };
    match part.target {
        Target::Range(range) if ranges.leader(range) != Some(node) => {
            let Some(leader) = ranges.leader(range) else { return };
            out.send(leader, UNBLOCK.number, &Unblock { range: range.0, connection: id.id().encode(), with_error });
        }
        here => out.notify(here, Notice::Unblock { lane: id.id(), with_error }),
    }
}

/// All parts in flight.
fn parts(queues: &mut Queues) -> impl Iterator<Item = (SessionLane, &mut Part)> {
    queues.iter_mut().filter_map(|(id, queue)| Some((id, queue.part_mut()?)))
}

#[cfg(test)]
mod tests {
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
        assert!(sender.cut(session, &mut Watches::new()) == Some(id) && sender.route(NOW, id).is_none());
        (sender, id)
    }

    #[test]
    fn only_a_write_that_was_sent_is_uncertain_at_its_deadline() {
        for (line, has_leader, is_uncertain) in [("DEL a", true, true), ("DEL a", false, false), ("GET a", true, false)]
        {
            let (mut sender, id) = routed(line, has_leader);
            assert_eq!((sender.time_out(NOW, id).unwrap().is_uncertain, sender.waiting_bytes()), (is_uncertain, 0));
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
        assert_eq!(sender.pop_retry(), Some(id));
        let (_, request) = sender.route(NOW, id).unwrap();
        assert_eq!((request.batch.first, request.is_remembered), (1, true));
    }
}
