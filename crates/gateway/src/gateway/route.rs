//! Sends batches to the leader of their range, and resends them when leadership moves.
//!
//! A batch that ran on this node leaves no request record: if leadership is lost before its entry is known to be committed, the range
//! waits for the log to decide. A batch sent to another node does leave a record, so it can safely be resent with the same numbers to
//! any later leader, including this node. It stays with the same range until its result is known, even if ranges change.

use std::time::Duration;

use bytes::Bytes;
use dstore_resp::Reply;
use dstore_rpc::{Code, Execution, NodeId, Status};
use dstore_storage::{RangeId, Term};
use dstore_wire::messages::{EXECUTE, FORGET, FORGET_MAX, Forget, UNBLOCK, Unblock};
use dstore_wire::{Command, Done, Execute, Executed, Now, Refused, ReplyTo, Request, SessionId, planted};
use prost::Message as _;

use super::state::Gateway;
use crate::at::At;
use crate::output::{Notice, Output};
use crate::session::Place;

/// Delay before a batch without a leader is retried, unless an event triggers it earlier.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// The timeout of a call to a leader, after which the batch is sent again. The batch's own [deadline](super::deadlines) may move.
const CALL_MAX: Duration = Duration::from_secs(3600);

/// Bytes of replies per session and turn; then other sessions are served first.
const BURST_BYTES_MAX: usize = 1 << 20;

/// Bytes of replies to all sessions per turn: slow readers are only detected at the end of a turn. May be exceeded by
/// one reply of maximum size.
const TURN_REPLY_BYTES_MAX: usize = 16 << 20;

impl Gateway {
    /// Queues a session with work for the end of this turn, or for the next turn if it has used up its share of this
    /// one.
    pub(super) fn enqueue(&mut self, id: SessionId) {
        let turn = self.turn;
        let Some(session) = self.sessions.get_mut(id) else { return };
        let idle = !session.queued && !session.stalled && session.outstanding.is_none();
        if !idle || session.unsent.is_empty() {
            return;
        }
        session.queued = true;
        if session.burst_turn == turn && session.burst_bytes > BURST_BYTES_MAX {
            self.later.push(id);
        } else {
            self.ready.push_back(id);
        }
    }

    /// The client reads too slowly: its requests wait until [`Gateway::go_on`].
    pub fn stall(&mut self, id: SessionId) {
        if let Some(session) = self.sessions.get_mut(id) {
            session.stalled = true;
        }
    }

    /// The client has caught up with its replies.
    pub fn go_on(&mut self, id: SessionId) {
        if let Some(session) = self.sessions.get_mut(id) {
            session.stalled = false;
        }
        self.enqueue(id);
    }

    /// Forms batches from queued work and sends them. Returns the next one for a range on this node.
    pub fn poll_request(&mut self, now: Now) -> Option<(RangeId, Request)> {
        loop {
            let id = match self.retried.pop_front() {
                Some(id) => id,
                None => self.next_batch()?,
            };
            if let Some(request) = self.route(now, id) {
                return Some(request);
            }
        }
    }

    /// The commands for ranges led by this node that will be alone in their batches, if there are several such batches.
    pub fn single_commands(&self) -> impl Iterator<Item = &Command> {
        let ready = if self.ready.len() > 1 { self.ready.iter() } else { Default::default() };
        let unsent = ready.filter_map(|id| self.sessions.get(*id)).map(|session| &session.unsent);
        let works = unsent.filter(|unsent| unsent.len() == 1).map(|unsent| &unsent[0].item.work);
        let works = works.filter(|work| self.routes.get(self.routes.range_of(work)).is_served_here);
        works.flat_map(|work| work.commands())
    }

    /// The number of clients with work for a new batch.
    pub fn ready_len(&self) -> usize {
        self.ready.len()
    }

    /// The next session with a new batch.
    fn next_batch(&mut self) -> Option<SessionId> {
        while let Some(id) = self.ready.pop_front() {
            if self.turn_reply_bytes > TURN_REPLY_BYTES_MAX {
                self.later.push(id);
                continue;
            }
            let Some(session) = self.sessions.get_mut(id) else { continue };
            session.queued = false;
            if !session.take_batch(self.limits.request_timeout, &self.routes) {
                continue;
            }
            if session.end_announced && session.waits_in_line() {
                self.close_at_once(id);
                continue;
            }
            return Some(id);
        }
        None
    }

    /// Sends a session's batch to the leader, or holds it until there is one. Returns it if the range is on this node.
    fn route(&mut self, now: Now, id: SessionId) -> Option<(RangeId, Request)> {
        let origin = self.origin(id);
        let outstanding = self.sessions.get_mut(id)?.outstanding.as_mut()?;
        let range = outstanding.range;
        let route = self.routes.get(range);
        let may_follow = self.limits.follower_reads && !outstanding.needs_leader;
        let reads_here = may_follow && outstanding.batch.only_reads() && !outstanding.batch.watches();
        if route.is_served_here || (reads_here && route.leader.is_some()) {
            outstanding.place = Place::Here;
            let (is_remembered, batch) = (outstanding.travelled, outstanding.batch.clone());
            return Some((range, Request { reply_to: ReplyTo::Session(id), origin, is_remembered, batch }));
        }
        match route.leader {
            Some((leader, term)) if leader != self.identity.node.0 => self.send_batch(now, id, leader, term),
            _ => self.hold(id),
        }
        None
    }

    /// Holds a session's batch until there is a leader that accepts it.
    fn hold(&mut self, id: SessionId) {
        if let Some(outstanding) = self.sessions.get_mut(id).and_then(|session| session.outstanding.as_mut()) {
            outstanding.place = Place::Held;
            self.held.push(id);
        }
    }

    fn send_batch(&mut self, now: Now, id: SessionId, leader: u64, term: Term) {
        let Some(session) = self.sessions.get_mut(id) else { return };
        let Some(outstanding) = &mut session.outstanding else { return };
        if outstanding.deadline <= now.mono {
            // The deadline check will answer it soon.
            return self.hold(id);
        }
        self.last_token += 1;
        let token = self.last_token;
        outstanding.place = Place::Sent { token, leader, term };
        outstanding.travelled |= outstanding.batch.writes();
        session.recorded |= outstanding.travelled || outstanding.batch.waiting_command().is_some();
        let mut execute = Execute {
            range: outstanding.range.0,
            term: term.0,
            epoch: self.epoch,
            incarnation: self.identity.incarnation.0,
            connection: id.client(),
            fetches: true,
            ..Execute::default()
        };
        execute.set_batch(now.mono, &outstanding.batch);
        self.sent.insert(token, id);
        let body = Bytes::from(execute.encode_to_vec());
        self.outputs.push_back(Output::Call {
            to: NodeId(leader),
            token,
            method: EXECUTE.number,
            body,
            timeout: CALL_MAX,
        });
    }

    /// A call that this gateway made has ended.
    pub fn handle_reply(&mut self, at: At<'_>, token: u64, result: Result<Bytes, Status>) {
        if let Some(id) = self.asked.remove(&token) {
            return self.clients_told(at, id, result);
        }
        if let Some(fetching) = self.fetches.take_running(token) {
            return self.part_fetched(at, fetching, result);
        }
        let result = result.map(Executed::decode);
        let waiting =
            self.sent.remove(&token).and_then(|id| Some((id, self.sessions.get_mut(id)?.outstanding.as_mut()?)));
        let is_current = |place| matches!(place, Place::Sent { token: current, .. } if current == token);
        let Some((id, outstanding)) = waiting.filter(|(_, outstanding)| is_current(outstanding.place)) else {
            // The client is gone, or the batch was given up or sent elsewhere.
            if let Ok(Ok(Executed { kept: Some(answer), .. })) = result {
                self.discard_answer(answer);
            }
            return;
        };
        let first = outstanding.batch.first;
        let status = match result {
            Ok(Ok(executed @ Executed { kept: Some(answer), .. })) => {
                outstanding.place = Place::Kept(answer);
                return self.fetches.add(id, answer, executed);
            }
            Ok(Ok(executed)) if executed.refused() == Refused::No => return self.take_answer(at, id, executed.done()),
            Ok(Ok(executed)) => return self.take_back(id, first, executed.refused()),
            Ok(Err(error)) => Status::new(Code::InvalidReply, Execution::Executed, error.to_string()),
            Err(status) => status,
        };
        if status.code == Code::InvalidRequest || status.code == Code::InvalidReply {
            // Resending it would not help.
            let text = match status.execution {
                Execution::NotExecuted => format!("ERR not executed: the leader does not take it: {}", status.message),
                _ => format!("UNCERTAIN the leader's answer cannot be read: {}", status.message),
            };
            return self.give_up(at, id, &text, status.execution != Execution::NotExecuted);
        }
        outstanding.maybe_executed |= status.execution != Execution::NotExecuted && outstanding.batch.writes();
        self.hold(id);
    }

    /// Completes a session's batch with the results from another node; `None` if they cannot be read.
    pub(super) fn take_answer(&mut self, at: At<'_>, id: SessionId, done: Option<Vec<Done>>) {
        let Some(outstanding) = self.sessions.get(id).and_then(|session| session.outstanding.as_ref()) else { return };
        match done.filter(|done| (1..=outstanding.batch.items.len()).contains(&done.len())) {
            Some(done) => self.complete(at, id, outstanding.batch.first, done),
            None => self.give_up(at, id, "UNCERTAIN the leader's answer cannot be read: it makes no sense", true),
        }
    }

    /// A range on this node returns the result of a session's batch, which begins with number `first`.
    pub fn handle_outcome(&mut self, at: At<'_>, id: SessionId, first: u64, result: Result<Vec<Done>, Refused>) {
        match result {
            Ok(done) => self.complete(at, id, first, done),
            Err(why) => self.take_back(id, first, why),
        }
    }

    /// A batch was refused or its result is unknown: retries it if that is safe.
    pub(super) fn take_back(&mut self, id: SessionId, first: u64, why: Refused) {
        let Some(session) = self.sessions.get_mut(id) else { return };
        let Some(outstanding) = session.outstanding.as_mut().filter(|outstanding| outstanding.batch.first == first)
        else {
            return;
        };
        if outstanding.place == Place::Here {
            outstanding.needs_leader = true;
        }
        match why {
            Refused::Lost if outstanding.travelled => outstanding.maybe_executed |= outstanding.batch.writes(),
            // Either it ran here and the part of the log that could tell is gone, or it ran elsewhere and its reply is lost.
            Refused::Lost | Refused::Forgotten if outstanding.batch.writes() => {
                self.doomed.push(id);
                return;
            }
            _ => {}
        }
        self.hold(id);
    }

    /// Retries held batches.
    pub(super) fn retry_held(&mut self, now: Now) {
        self.next_retry = now.mono + RETRY_INTERVAL;
        let mut held = std::mem::take(&mut self.held);
        held.sort_unstable();
        held.dedup();
        let sessions = &self.sessions;
        held.retain(|id| {
            let outstanding = sessions.get(*id).and_then(|session| session.outstanding.as_ref());
            outstanding.is_some_and(|outstanding| outstanding.place == Place::Held)
        });
        self.retried.extend(held);
    }

    /// Answers clients whose batch has an outcome that can never be known.
    pub(super) fn give_up_doomed(&mut self, at: At<'_>) {
        for id in std::mem::take(&mut self.doomed) {
            mark!(BatchInDoubtAtOnce);
            let text = "UNCERTAIN whether the command was executed is unknown, or it was and its reply is lost; \
                        the connection closes";
            self.give_up(at, id, text, true);
        }
    }

    /// A range has a new leader or term: resends the batches that went to the old one.
    pub(super) fn reroute(&mut self, now: Now, range: RangeId) {
        if let Some((_, current)) = self.routes.get(range).leader {
            let (sessions, held) = (&mut self.sessions, &mut self.held);
            self.sent.retain(|token, id| {
                let outstanding = sessions.get_mut(*id).and_then(|session| session.outstanding.as_mut());
                let Some(outstanding) = outstanding else { return false };
                match outstanding.place {
                    Place::Sent { token: at, term, .. }
                        if at == *token && outstanding.range == range && term != current =>
                    {
                        mark!(BatchRerouted);
                        outstanding.maybe_executed |= outstanding.batch.writes();
                        outstanding.place = Place::Held;
                        held.push(*id);
                        false
                    }
                    Place::Sent { token: at, .. } => at == *token,
                    _ => false,
                }
            });
        }
        self.retry_held(now);
    }

    /// Answers a batch with an error. If the outcome is uncertain, the connection closes, so that nothing of it is ever
    /// retried.
    pub(super) fn give_up(&mut self, at: At<'_>, id: SessionId, text: &str, uncertain: bool) {
        let Some(session) = self.sessions.get_mut(id) else { return };
        let Some(outstanding) = session.outstanding.take() else { return };
        session.bytes -= outstanding.bytes;
        self.waiting_bytes -= outstanding.bytes;
        // Its numbers are used up, so that a late result is not taken for the next batch's.
        if !planted!(self, ReuseNumbers) {
            session.next_number = outstanding.batch.first + outstanding.batch.items.len() as u64;
        }
        if outstanding.place == Place::Here {
            self.leave(outstanding.range, id);
        }
        if uncertain {
            self.fulfil(at, id, Done::Reply(Reply::error(text)));
            let Some(session) = self.sessions.get_mut(id) else { return };
            session.slots.clear();
            session.backlog.clear();
            self.waiting_bytes -= session.unsent.drain(..).map(|unsent| unsent.item.work.bytes()).sum::<usize>();
            session.closing = true;
            self.outputs.push_back(Output::Close { session: id });
            return;
        }
        for item in &outstanding.batch.items {
            let outcome = Done::Reply(Reply::error(text));
            self.note_done(at, id, item, &outcome);
            self.fulfil(at, id, outcome);
        }
        self.after_outcomes(at, id);
    }

    /// Tells a range on this node that a session no longer waits.
    pub(super) fn leave(&mut self, range: RangeId, id: SessionId) {
        let origin = self.origin(id);
        self.outputs.push_back(Output::Notice(range, Notice::Leave(origin)));
    }

    /// Asks the leader to end the wait of a blocked connection; the client is answered then.
    pub(super) fn ask_to_unblock(&mut self, id: SessionId, with_error: bool) {
        let outstanding = self.sessions.get(id).and_then(|session| session.outstanding.as_ref());
        let Some(range) = outstanding.map(|outstanding| outstanding.range) else { return };
        let Some((leader, _)) = self.routes.get(range).leader else { return };
        let unblock = Unblock { range: range.0, connection: id.client(), with_error };
        self.outputs.push_back(if leader == self.identity.node.0 {
            Output::Notice(range, Notice::Unblock(unblock))
        } else {
            Output::Send { to: NodeId(leader), method: UNBLOCK.number, body: unblock.encode_to_vec().into() }
        });
    }

    /// Tells the leaders which connections are closed.
    pub(super) fn send_forgets(&mut self) {
        let ranges: Vec<RangeId> = self.routes.ranges().collect();
        if self.closed.is_empty() || ranges.iter().any(|range| self.routes.get(*range).leader.is_none()) {
            return;
        }
        while !self.closed.is_empty() {
            let some = self.closed.len().min(FORGET_MAX);
            let connections: Vec<u64> = self.closed.drain(..some).collect();
            for range in &ranges {
                let Some((leader, term)) = self.routes.get(*range).leader else { continue };
                let forget = Forget {
                    range: range.0,
                    term: term.0,
                    epoch: self.epoch,
                    incarnation: self.identity.incarnation.0,
                    connections: connections.clone(),
                };
                self.outputs.push_back(if leader == self.identity.node.0 {
                    Output::Notice(*range, Notice::Forget(forget))
                } else {
                    Output::Send { to: NodeId(leader), method: FORGET.number, body: forget.encode_to_vec().into() }
                });
            }
        }
    }
}
