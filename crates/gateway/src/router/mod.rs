//! [`Router`]: sends the work of sessions to the leaders of its ranges, and resends it when leadership moves.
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
//!
//! A part fails `request_timeout` after the last sign of progress, and at once if its range is down. The router names its slow parts to their leader, which names those
//! that it works on. Each side gives a part up when the other falls silent.

mod closed;
mod fences;
mod fetches;
mod homes;
mod lanes;
mod map;
mod queue;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dstore_kv::ScriptCalls;
use dstore_raft::Time;
use dstore_resp::Reply;
use dstore_rpc::{Cause, Code, Execution, Identity, Status};
use dstore_storage::{RangeId, Term};
use dstore_wire::large_answer::DISCARD;
use dstore_wire::messages::{AWAITED, Awaited, EXECUTE, UNBLOCK, Unblock};
use dstore_wire::{
    Batch, CLAIM_INTERVAL, COORDINATOR, Command, Done, Execute, Executed, Hint, Item, NodeLimits, Origin, Refused,
    ReplyTo, Request, SessionId, Way, Work, planted,
};
use prost::Message as _;

use self::closed::Closed;
use self::fences::Fences;
pub(crate) use self::fences::leader_publishes_for;
use self::fetches::Fetches;
pub(crate) use self::lanes::Answered;
use self::lanes::Queues;
pub(crate) use self::map::RangeMap;
pub use self::map::Route;
use self::queue::{Part, Place, Queue};
use crate::env::Env;
use crate::output::{Notice, Outbox, Output};
use crate::session::Transaction;

/// Delay before a part without a leader is retried, unless an event triggers it earlier.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// The timeout of a call to a leader, after which the part is sent again. The part's own deadline may move.
const CALL_MAX: Duration = Duration::from_secs(3600);
/// The leader is asked about a part after this long without a sign of progress, or after a quarter of a shorter timeout.
const ASK_INTERVAL: Duration = Duration::from_millis(250);

/// A part has ended: its session gets these outcomes.
pub(crate) struct Finished {
    pub(crate) session: SessionId,
    pub(crate) batch: Arc<Batch>,
    /// For the first items of the batch.
    pub(crate) outcomes: Vec<Done>,
    /// It is unknown whether the part was executed. The connection must close, so that nothing of it is ever retried.
    pub(crate) is_uncertain: bool,
}

/// Sessions whose part has come back without an outcome.
#[derive(Default)]
struct Retries {
    /// No leader accepts it; it is due at `next_at`.
    held: Vec<SessionId>,
    next_at: Time,
    due: VecDeque<SessionId>,
    /// Its outcome can no longer be known, and a retry is not safe.
    in_doubt: VecDeque<SessionId>,
    /// Its range is down.
    hopeless: VecDeque<SessionId>,
}

impl Retries {
    fn hold(&mut self, id: SessionId, part: &mut Part) {
        part.place = Place::Held;
        self.held.push(id);
    }
}

/// See the [module](self).
#[derive(Default)]
pub(crate) struct Router {
    node: u64,
    incarnation: u64,
    /// Number of peer connections established so far. Leaders refuse late copies by it.
    epoch: u64,
    /// The highest stamp of any range that this node knows; 0 if the key space is not cut.
    stamp: u64,
    timeout: Duration,
    follower_reads: bool,
    map: RangeMap,
    queues: Queues,
    /// The sum of their bytes.
    waiting_bytes: usize,
    /// The sessions of parts at other nodes, by the token of the call.
    calls: BTreeMap<u64, SessionId>,
    retries: Retries,
    fetches: Fetches,
    fences: Fences,
    /// What the scripts in the last answer of another node have called.
    called: Option<(SessionId, Box<ScriptCalls>)>,
    closed: Closed,
    #[cfg(feature = "planted")]
    pub(crate) planted: Option<dstore_wire::Planted>,
}

impl Router {
    pub(crate) fn new(identity: Identity, limits: &NodeLimits, spans: BTreeMap<Bytes, RangeId>) -> Router {
        let (node, incarnation, timeout) = (identity.node.0, identity.incarnation.0, limits.request_timeout);
        let mut router =
            Router { node, incarnation, timeout, follower_reads: limits.follower_reads, ..Router::default() };
        router.map.set_spans(spans);
        router
            .map
            .set_route(COORDINATOR, Route { leader: Some((node, Term(0))), is_served_here: true, ..Route::default() });
        router
    }

    /// Queues an item with so many bytes of arguments. True if the session has no part in flight.
    #[inline]
    pub(crate) fn submit(&mut self, id: SessionId, item: Item, transaction: Option<u64>, bytes: usize) -> bool {
        let queue = self.queues.get_or_default(id);
        queue.push(item, transaction, bytes);
        self.waiting_bytes += bytes;
        queue.part().is_none()
    }

    /// Cuts a session's next part, if there is one. Returns the session or its lane, which must be routed then.
    pub(crate) fn cut(&mut self, id: SessionId, watches: &mut Transaction) -> Option<SessionId> {
        let queue = self.queues.get_mut(id)?;
        if queue.may_have_lanes() {
            return self.cut_by_key(id, watches);
        }
        queue.cut(&self.map, self.timeout, watches).then_some(id)
    }

    /// Sends a session's part to the leader, or holds it until there is one. Returns it if this node executes it.
    pub(crate) fn route(&mut self, now: Time, id: SessionId, out: &mut Outbox) -> Option<(RangeId, Request)> {
        if self.fences.stand_between_parts() && self.holds_at_fence(now, id, out) {
            return None;
        }
        let origin = self.origin(id);
        let queue = self.queues.get_mut(id)?;
        let part = queue.part_mut().filter(|part| part.place == Place::Held)?;
        let Route { leader, is_served_here, is_remote, is_down, generation } = self.map.route(part.range);
        if part.way == Way::ToHome {
            self.map.note_guest(now, &part.batch, part.range);
        }
        let may_follow =
            self.follower_reads && !is_remote && !part.needs_leader && part.way != Way::ToHome && leader.is_some();
        if is_served_here || (may_follow && part.batch.only_reads() && !part.batch.watches()) {
            part.place = Place::Here;
            let (is_remembered, way, batch) = (part.is_recorded, part.way, part.batch.clone());
            return Some((part.range, Request { reply_to: ReplyTo::Session(id), origin, is_remembered, way, batch }));
        }
        // A part past its deadline is not sent: the next check answers it.
        let is_earlier = |term| part.sent_to.is_some_and(|(range, last)| range == part.range && term < last);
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
            range: part.range.0,
            term: term.0,
            epoch: self.epoch,
            incarnation: self.incarnation,
            connection: id.client(),
            fetches: true,
            stamp: self.stamp,
            generation,
            is_for_home: part.way == Way::ToHome,
            ..Execute::default()
        };
        execute.set_batch(now, &part.batch);
        let token = out.call(leader, EXECUTE.number, &execute, CALL_MAX);
        self.calls.insert(token, id);
        (part.place, part.sent_to) = (Place::Sent { token, leader, term }, Some((part.range, term)));
        part.is_recorded |= part.batch.writes();
        queue.has_remote_state |= part.is_recorded || part.batch.waiting_command().is_some();
        None
    }

    /// A range has executed a session's part that begins with number `first`, or its first items.
    pub(crate) fn complete(
        &mut self,
        now: Time,
        id: SessionId,
        first: u64,
        mut outcomes: Vec<Done>,
    ) -> Option<Finished> {
        if self.fences.stand_between_parts() {
            self.note_sender(id);
        }
        let batch = self.update(id, |queue| queue.complete(now, first, &mut outcomes))?;
        Some(Finished { session: id, batch, outcomes, is_uncertain: false })
    }

    /// A part was refused or its outcome is unknown: retries it if that is safe.
    pub(crate) fn take_back(&mut self, now: Time, id: SessionId, first: u64, why: Refused) {
        let part = self.queues.get_mut(id).and_then(Queue::part_mut);
        let Some(part) = part.filter(|part| part.batch.first == first) else { return };
        part.needs_leader |= part.place == Place::Here;
        match why {
            Refused::Elsewhere => {
                self.queues.get_or_default(id).redirect(now, &self.map, self.timeout);
                return self.retries.due.push_back(id);
            }
            Refused::Contended => {
                self.queues.get_or_default(id).send_home(&self.map);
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
    pub(crate) fn handle_reply(
        &mut self,
        now: Time,
        token: u64,
        result: Result<Bytes, Status>,
        out: &mut Outbox,
    ) -> Option<Finished> {
        if let Some(fetching) = self.fetches.take_running(token) {
            return self.handle_fetched(now, fetching, result, out);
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
                out.send(answer.node, DISCARD.number, &answer);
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
                self.fetches.add(id, answer, executed, out.budget().claim_for_fetch());
            }
            Ok(Ok(executed)) if executed.refused() == Refused::No => {
                return self.take_answer(now, id, executed.done(), out);
            }
            Ok(Ok(executed)) => {
                executed.hint.iter().for_each(|hint| self.note_hint(now, id, hint));
                self.take_back(now, id, first, executed.refused());
            }
            Ok(Err(error)) => return self.give_up_unreadable(id, &error.to_string(), out),
            // Resending it would not help.
            Err(status @ Status { code: Code::InvalidRequest | Code::InvalidReply, .. }) => {
                if status.execution != Execution::NotExecuted {
                    return self.give_up_unreadable(id, &status.message, out);
                }
                let why = if status.failure_cause() == Some(Cause::BodyTooLarge) {
                    "the command or MULTI is larger than half of log_segment_bytes; send less at once"
                } else {
                    &status.message
                };
                let text = format!("ERR not executed: the leader does not take it: {why}");
                return self.give_up(id, &text, false, out);
            }
            Err(status) => {
                part.maybe_executed |= status.execution != Execution::NotExecuted && part.batch.writes();
                self.retries.hold(id, part);
            }
        }
        None
    }

    pub(crate) fn take_script_calls(&mut self) -> Option<(SessionId, Box<ScriptCalls>)> {
        self.called.take()
    }

    /// Queues the last item of a finished part again, before all others.
    pub(crate) fn resubmit(&mut self, id: SessionId, item: Item) {
        self.waiting_bytes += item.work.bytes();
        self.queues.get_or_default(id).requeue(item);
    }

    /// Completes a part with the outcomes from another node; `None` if they cannot be read.
    fn take_answer(&mut self, now: Time, id: SessionId, done: Option<Vec<Done>>, out: &mut Outbox) -> Option<Finished> {
        let batch = &self.part(id)?.batch;
        match done.filter(|done| (1..=batch.items.len()).contains(&done.len())) {
            Some(done) => self.complete(now, id, batch.first, done),
            None => self.give_up_unreadable(id, "it makes no sense", out),
        }
    }

    /// Sets the ranges with user keys, each by its first data key. The parts of a range that is gone go to the one that has its request records.
    pub(crate) fn set_spans(&mut self, now: Time, spans: BTreeMap<Bytes, RangeId>) {
        let heirs = self.map.set_spans(spans);
        for (id, part) in parts(&mut self.queues) {
            let Some(heir) = heirs.get(&part.range) else { continue };
            part.range = *heir;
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
        let before = self.map.set_route(range, route);
        if let Some((_, current)) = route.leader.filter(|_| route.leader != before.leader) {
            self.calls.retain(|call, id| {
                let Some(part) = self.queues.get_mut(*id).and_then(Queue::part_mut) else { return false };
                let Place::Sent { token, term, .. } = part.place else { return false };
                if token == *call && part.range == range && term != current {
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
    pub(crate) fn next_epoch(&mut self) {
        self.epoch += 1;
    }

    /// Retries the held parts if it is time.
    pub(crate) fn handle_timeout(&mut self, now: Time) {
        if !self.retries.held.is_empty() && now >= self.retries.next_at {
            self.retry_held(now);
        }
    }

    /// When a retry or a fetch is due.
    pub(crate) fn next_due(&self, now: Time) -> Time {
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
    pub(crate) fn pop_retry(&mut self) -> Option<SessionId> {
        self.retries.due.pop_front()
    }

    /// Asks the leaders about slow parts. Returns the sessions whose part is past its deadline, for [`Router::time_out`].
    pub(crate) fn check_deadlines(&mut self, env: Env<'_>, out: &mut Outbox) -> Vec<SessionId> {
        let (now, interval) = (env.now.mono, ASK_INTERVAL.min(self.timeout / 4));
        self.map.homes.expire(now);
        let mut slow: BTreeMap<_, Vec<u64>> = BTreeMap::new();
        for (id, part) in parts(&mut self.queues) {
            // It is lost at a leader that pauses or changes.
            send_unblock((self.node, id), part, &self.map, out);
            let is_slow = part.deadline.since(now) + interval <= self.timeout;
            let leader = match part.place {
                Place::Here if is_slow => self.node,
                Place::Sent { leader, .. } if is_slow => leader,
                Place::Kept(answer) => answer.node,
                Place::Here | Place::Sent { .. } | Place::Held => continue,
            };
            if now.since(part.asked_at) >= interval {
                part.asked_at = now;
                slow.entry((leader, part.range)).or_default().push(id.client());
            }
        }
        for ((leader, range), mut connections) in slow {
            connections.sort_unstable();
            let awaited = Awaited { range: range.0, incarnation: self.incarnation, connections };
            if range == COORDINATOR {
                // It has its own deadlines, and knows which range is silent.
                self.prolong(now, &awaited);
            } else if leader == self.node {
                self.prolong(now, &env.node.working_on(env.now, &awaited));
            } else {
                out.send(leader, AWAITED.number, &awaited);
            }
        }
        parts(&mut self.queues).filter(|(_, part)| part.deadline <= now).map(|(id, _)| id).collect()
    }

    /// A leader works on the parts of these connections: their timeouts begin again.
    pub(crate) fn prolong(&mut self, now: Time, working: &Awaited) {
        for (id, part) in parts(&mut self.queues) {
            if working.incarnation == self.incarnation && working.connections.binary_search(&id.client()).is_ok() {
                mark!(BatchProlonged);
                part.deadline = part.deadline.max(now + self.timeout);
            }
        }
    }

    pub(crate) fn time_out(&mut self, now: Time, id: SessionId, out: &mut Outbox) -> Option<Finished> {
        // The requests behind it may be for a healthy range. They get a timeout of their own.
        let (range, queue) = (self.part(id)?.range, self.queues.get_mut(id)?);
        let is_for_other = queue.unsent().front().is_some_and(|(next, _)| self.map.range_of(&next.work) != range);
        if is_for_other && self.map.leaders().any(|(other, _)| other != range) {
            queue.answered = now;
        }
        let (part, timeout_ms) = (self.part(id)?, self.timeout.as_millis());
        let under_way = part.place != Place::Held && part.batch.writes();
        if (under_way || part.maybe_executed) && !planted!(self, CallUncertainNotExecuted) {
            mark!(BatchToldUncertain);
            let text = format!(
                "UNCERTAIN whether the command was executed is unknown: no answer within {timeout_ms} ms; the \
                 connection closes"
            );
            self.give_up(id, &text, true, out)
        } else {
            mark!(BatchToldNotExecuted);
            let nodes = if self.map.ranges().len() > 1 { format!("range {}", part.range) } else { "nodes".to_owned() };
            let text = format!("NOQUORUM not executed: no quorum of {nodes} answered within {timeout_ms} ms");
            self.give_up(id, &text, false, out)
        }
    }

    /// Gives up the next part whose range is down, or whose outcome can never be known.
    pub(crate) fn pop_failed(&mut self, now: Time, out: &mut Outbox) -> Option<Finished> {
        while let Some(id) = self.retries.hopeless.pop_front() {
            if self.part(id).is_some_and(|part| part.deadline == Time::default()) {
                return self.time_out(now, id, out);
            }
        }
        loop {
            let id = self.retries.in_doubt.pop_front()?;
            mark!(BatchInDoubtAtOnce);
            let text = "UNCERTAIN whether the command was executed is unknown, or it was and its reply is lost; \
                        the connection closes";
            if let Some(finished) = self.give_up(id, text, true, out) {
                return Some(finished);
            }
        }
    }

    fn give_up_unreadable(&mut self, id: SessionId, why: &str, out: &mut Outbox) -> Option<Finished> {
        self.give_up(id, &format!("UNCERTAIN the leader's answer cannot be read: {why}"), true, out)
    }

    /// Ends a part with an error: for each item, or only for the first if the connection closes.
    fn give_up(&mut self, id: SessionId, text: &str, is_uncertain: bool, out: &mut Outbox) -> Option<Finished> {
        let uses_numbers = !planted!(self, ReuseNumbers);
        let part = self.update(id, |queue| queue.abandon(uses_numbers))?;
        self.leave(id, &part, out);
        let outcomes = vec![Done::Reply(Reply::error(text)); if is_uncertain { 1 } else { part.batch.items.len() }];
        Some(Finished { session: id, batch: part.batch, outcomes, is_uncertain })
    }

    /// Tells a range on this node that a session no longer waits for a part.
    fn leave(&self, id: SessionId, part: &Part, out: &mut Outbox) {
        if part.place == Place::Here {
            out.push(Output::Notice(part.range, Notice::Leave(self.origin(id))));
        }
    }

    /// Drops a session's work. Its part in flight may still take effect.
    pub(crate) fn cancel(&mut self, id: SessionId, out: &mut Outbox) {
        self.queues.end_wave(id).into_iter().for_each(|lane| self.cancel(lane, out));
        let Some(part) = self.update(id, Queue::clear) else { return };
        self.leave(id, &part, out);
        if part.batch.waiting_command().is_some() {
            // Its wait at another node must end before it takes an element.
            self.closed.is_urgent = true;
            if self.queues.get_mut(id).is_some_and(|queue| std::mem::take(&mut queue.has_remote_state)) {
                self.closed.new.push(id.client());
            }
        }
    }

    /// A session is gone.
    pub(crate) fn remove(&mut self, id: SessionId, out: &mut Outbox) {
        self.cancel(id, out);
        self.closed.new.extend(self.queues.remove(id));
    }

    pub(crate) fn begin_turn(&mut self, out: &mut Outbox) {
        if self.closed.is_urgent {
            self.send_forgets(out);
        }
    }

    /// Asks the leader to end a session's blocking command; the client is answered then. False if it has none.
    pub(crate) fn unblock(&mut self, id: SessionId, with_error: bool, out: &mut Outbox) -> bool {
        let part = self.queues.get_mut(id).and_then(Queue::part_mut);
        let Some(part) = part.filter(|part| part.batch.waiting_command().is_some()) else { return false };
        part.unblocked = Some(with_error);
        send_unblock((self.node, id), part, &self.map, out);
        true
    }

    /// Changes a session's queue, and keeps `waiting_bytes` in step.
    fn update<T>(&mut self, id: SessionId, change: impl FnOnce(&mut Queue) -> Option<T>) -> Option<T> {
        let queue = self.queues.get_mut(id)?;
        let others = self.waiting_bytes - queue.bytes();
        let result = change(queue);
        self.waiting_bytes = others + queue.bytes();
        result
    }

    fn part(&self, id: SessionId) -> Option<&Part> {
        self.queues.get(id)?.part()
    }

    /// Takes in what comes with the refusal of a session's part.
    pub(crate) fn note_hint(&mut self, now: Time, id: SessionId, hint: &Hint) {
        if let Some(part) = self.queues.get_mut(id).and_then(Queue::part_mut) {
            part.note_hint(now, hint, &mut self.map);
        }
    }

    pub(crate) fn note_stamp(&mut self, stamp: u64) {
        self.stamp = self.stamp.max(stamp);
    }

    pub(crate) fn stamp(&self) -> u64 {
        self.stamp
    }

    pub(crate) fn map(&self) -> &RangeMap {
        &self.map
    }

    /// The id of a session towards ranges.
    pub(crate) fn origin(&self, id: SessionId) -> Origin {
        Origin { node: self.node, incarnation: self.incarnation, connection: id.client() }
    }

    /// Whether a session has work and no part in flight; or lanes, which may.
    pub(crate) fn can_cut(&self, id: SessionId) -> bool {
        self.queues.get(id).is_some_and(|queue| queue.can_cut() || (queue.may_have_lanes() && self.queues.has_wave(id)))
    }

    /// The blocking command that a session has in flight.
    pub(crate) fn blocking_command(&self, id: SessionId) -> Option<&Command> {
        self.part(id)?.batch.waiting_command()
    }

    /// A session's only unsent work, if this node serves its range.
    pub(crate) fn single_work(&self, id: SessionId) -> Option<&Work> {
        let (item, _) = Some(self.queues.get(id)?.unsent()).filter(|unsent| unsent.len() == 1)?.front()?;
        self.map.route(self.map.range_of(&item.work)).is_served_here.then_some(&item.work)
    }

    /// Whether a session's transaction with this number is still to be sent.
    pub(crate) fn is_unsent(&self, id: SessionId, transaction: u64) -> bool {
        self.queues.get(id).is_some_and(|queue| queue.unsent().iter().any(|(_, of)| *of == Some(transaction)))
    }

    pub(crate) fn unsent_len(&self, id: SessionId) -> usize {
        self.queues.get(id).map_or(0, |queue| queue.unsent().len())
    }

    pub(crate) fn has_retries(&self) -> bool {
        !self.retries.due.is_empty()
    }

    pub(crate) fn held_len(&self) -> usize {
        self.retries.held.len()
    }

    pub(crate) fn waiting_bytes(&self) -> usize {
        self.waiting_bytes
    }
}

/// Tells the leader of a part if its wait is to end.
fn send_unblock((node, id): (u64, SessionId), part: &Part, map: &RangeMap, out: &mut Outbox) {
    let Some(with_error) = part.unblocked else { return };
    let unblock = Unblock { range: part.range.0, connection: id.client(), with_error };
    match map.route(part.range).leader {
        Some((leader, _)) if leader == node => out.push(Output::Notice(part.range, Notice::Unblock(unblock))),
        Some((leader, _)) => out.send(leader, UNBLOCK.number, &unblock),
        None => {}
    }
}

/// All parts in flight.
fn parts(queues: &mut Queues) -> impl Iterator<Item = (SessionId, &mut Part)> {
    queues.iter_mut().filter_map(|(id, queue)| Some((id, queue.part_mut()?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Time = Time::from_millis(1);

    /// A router that has routed one command, while node 9 leads or none does.
    fn routed(line: &'static str, has_leader: bool) -> (Router, SessionId, Outbox) {
        let mut router = Router { timeout: Duration::from_secs(1), ..Router::default() };
        let (id, mut out, item) = (SessionId::new(0, 1), Outbox::default(), queue::tests::item(line));
        router.set_spans(Time::default(), [(Bytes::new(), RangeId(1))].into());
        let leader = has_leader.then_some((9, dstore_storage::Term(1)));
        router.set_route(NOW, RangeId(1), Route { leader, is_served_here: false, ..Route::default() });
        router.submit(id, item.clone(), None, item.work.bytes());
        assert!(router.cut(id, &mut Transaction::default()) == Some(id) && router.route(NOW, id, &mut out).is_none());
        (router, id, out)
    }

    #[test]
    fn only_a_write_that_was_sent_is_uncertain_at_its_deadline() {
        for (line, has_leader, is_uncertain) in [("DEL a", true, true), ("DEL a", false, false), ("GET a", true, false)]
        {
            let (mut router, id, mut out) = routed(line, has_leader);
            assert_eq!(
                (router.time_out(NOW, id, &mut out).unwrap().is_uncertain, router.waiting_bytes()),
                (is_uncertain, 0)
            );
        }
    }

    #[test]
    fn a_write_goes_to_the_next_leader_with_its_number_and_its_record() {
        let (mut router, id, mut out) = routed("DEL a", true);
        router.set_route(
            NOW,
            RangeId(1),
            Route { leader: Some((0, dstore_storage::Term(2))), is_served_here: true, ..Route::default() },
        );
        assert_eq!(router.pop_retry(), Some(id));
        let (_, request) = router.route(NOW, id, &mut out).unwrap();
        assert_eq!((request.batch.first, request.is_remembered), (1, true));
    }
}
