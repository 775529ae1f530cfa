//! The way back: outcomes become replies in request order, and blocked sessions go on.
//!
//! Most replies take the shorter way in `runs`. A new step that can concern them must be added there too.

use bytes::Bytes;
use dstore_dispatch::{FinishedSubBatch, LaneOutcome};
use dstore_resp::{ProtocolVersion, Reply};
use dstore_rpc::Status;
use dstore_wire::channels::ACK_TIMEOUT;
use dstore_wire::waits::Stopwatch;
use dstore_wire::{Command, Done, Item, Now, Refused, SessionId, SessionLane, Work};

use super::Gateway;
use crate::auth::{Refusal, audit, unpack_change};
use crate::env::Env;
use crate::erasures::Erasures;
use crate::reply::{WRONG_OUTCOME, error_text};
use crate::session::{Blocked, Expects, Invalidation, Pending, Ready, Session, Wait};
use crate::tracking::Invalidations;

impl Gateway {
    /// A range on this node returns the result of a session's batch, which begins with number `first`.
    pub fn handle_outcome(&mut self, env: Env<'_>, id: SessionLane, first: u64, result: Result<Vec<Done>, Refused>) {
        match result {
            Ok(outcomes) => {
                let finished = self.dispatcher.sender.complete_sub_batch(env.now.mono, id, first, outcomes);
                self.finish(env, finished);
            }
            Err(why) => self.dispatcher.sender.handle_refusal(env.now.mono, id, first, why.code()),
        }
    }

    /// A call that the dispatcher made has ended.
    pub fn handle_leader_reply(&mut self, env: Env<'_>, token: u64, result: Result<Bytes, Status>) {
        let finished = self.dispatcher.sender.handle_reply(env.now.mono, token, result);
        if let Some((lane, called)) = self.dispatcher.sender.take_script_calls() {
            self.hear_calls(env.now, lane.session(), called);
        }
        self.finish(env, finished);
    }

    /// A call that this gateway made has ended.
    pub fn handle_reply(&mut self, env: Env<'_>, token: u64, result: Result<Bytes, Status>) {
        if self.leaders.awaits(token) {
            self.leaders.handle_reply(token, result);
        } else if self.auth.awaits(token) {
            self.auth.handle_reply(result);
        } else if self.inquiries.awaits(token) {
            let answered = self.inquiries.handle_reply(token, result);
            if let Some(id) = answered.filter(|id| self.sessions.is_blocked_by(*id, &Blocked::ClientQuery)) {
                self.wake(env, id);
            }
        } else if self.tracking.awaits(token) {
            let redirecting = self.tracking.handle_reply(token, result, &self.sessions, &self.pubsub, &mut self.out);
            self.abort(redirecting);
        } else if self.queries.awaits(token)
            && let Some(id) = self.queries.handle_reply(token, result)
        {
            self.wake(env, id);
        }
    }

    /// A step of a client's backup is done.
    pub fn backed_up(&mut self, env: Env<'_>, id: SessionId, reply: Reply) {
        if self.sessions.is_blocked_by(id, &Blocked::Backup) {
            self.answer(id, reply);
            self.wake(env, id);
        }
    }

    /// The node has answered a client's KV.SHARDING or KV.CLUSTER.
    pub fn answer_operator(&mut self, env: Env<'_>, id: SessionId, reply: Reply) {
        let Some(session) = self.sessions.get_mut(id) else { return };
        let Some(Blocked::Operator(what)) = session.blocked() else { return };
        if let (Some(what), Reply::Bulk(_)) = (what, &reply) {
            audit(session, "changed", || what.to_string());
        }
        if matches!(reply, Reply::Bulk(_)) {
            session.end_operation();
        }
        self.answer(id, reply);
        self.wake(env, id);
    }

    /// Sends the replies of a sub-batch, if one has ended, and those that waited behind them.
    pub(super) fn finish(&mut self, env: Env<'_>, finished: Option<FinishedSubBatch>) {
        let Some(finished) = finished else { return };
        if finished.is_uncertain
            && let Some(session) = self.sessions.get(finished.lane.session())
        {
            // Only the first item gets a reply, but the others may have been executed too.
            let others = finished.batch.items.iter().skip(finished.outcomes.len());
            self.erasures.note_unanswered(session, others.map(|item| (item, None)));
        }
        if finished.lane.number() != 0 {
            return self.finish_in_lane(env, finished);
        }
        let FinishedSubBatch { lane, batch, mut outcomes, is_uncertain } = finished;
        let id = lane.session();
        if let Some(Done::Question(question)) = outcomes.pop_if(|done| matches!(done, Done::Question(_))) {
            self.answer_script(env, id, batch.items[outcomes.len()].clone(), &question);
        }
        self.end_lookahead(id, &batch.items[..outcomes.len()]);
        if !is_uncertain && let Some(measured) = self.measure_reply_run(id, &batch, &outcomes) {
            self.send_reply_run(env, id, (batch, outcomes), measured);
            return self.resume(env, id);
        }
        if self.tracking.is_on(id) {
            let outdated = self.tracking.scripts_ended(
                id,
                self.dispatcher.sender.origin(id.first_lane()),
                &batch.items,
                &outcomes,
            );
            let moved = self.tracking.moves.take(id);
            self.invalidate([outdated, moved].concat());
        }
        for (number, (item, outcome)) in (batch.first..).zip(batch.items.iter().zip(outcomes)) {
            self.finish_item(env, id, (item, &batch.stopwatch), outcome, is_uncertain);
            if let Some(session) = self.sessions.get_mut(id) {
                session.last_answered = number;
                self.pubsub.release(session, &mut self.out);
            }
        }
        if is_uncertain { self.abort([id]) } else { self.resume(env, id) }
    }

    /// The same for the sub-batch of a lane. Its replies may have to wait for those of other lanes.
    #[inline(never)]
    fn finish_in_lane(&mut self, env: Env<'_>, finished: FinishedSubBatch) {
        let id = finished.lane.session();
        self.dispatcher.sender.buffer_outcomes(finished);
        while let Some(LaneOutcome { batch, at, outcome, is_uncertain }) =
            self.dispatcher.sender.pop_outcome_in_order(env.now.mono, id)
        {
            self.finish_item(env, id, (&batch.items[at], &batch.stopwatch), outcome, is_uncertain);
            if is_uncertain {
                return self.abort([id]);
            }
        }
        self.resume(env, id);
    }

    #[inline]
    fn finish_item(
        &mut self,
        env: Env<'_>,
        id: SessionId,
        timed @ (item, _): (&Item, &Stopwatch),
        outcome: Done,
        is_uncertain: bool,
    ) {
        let counted = self.sessions.get(id).filter(|session| session.client.is_counted());
        if let Some(session) = counted.filter(|_| !is_uncertain) {
            self.stats.record_item(env.now, timed, &outcome, &session.client, self.settings.config());
            if self.hot_keys.is_active() {
                self.hot_keys.record(env, item, &outcome);
            }
            self.log_leader_refusals(env.now, id, &item.work, &outcome);
        } else if let Some(session) = counted {
            self.stats.record_uncertain(env.now, timed, &session.client, self.settings.config());
        }
        if Erasures::concern(&item.work)
            && let Some(session) = self.sessions.get(id).filter(|session| !session.continues_index_drop())
        {
            self.erasures.note_item(env.now, session, item, (!is_uncertain).then_some(&outcome));
        }
        self.flush(id);
        self.fulfil(env, id, &item.work, outcome);
    }

    pub(super) fn finish_failed(&mut self, env: Env<'_>) {
        while let finished @ Some(_) = self.dispatcher.sender.pop_failed(env.now.mono) {
            self.finish(env, finished);
        }
    }

    /// Logs what the leader has refused for lack of rights: calls of scripts, and blocking commands.
    fn log_leader_refusals(&mut self, now: Now, id: SessionId, work: &Work, outcome: &Done) {
        let replies = match (work, outcome) {
            (Work::One(Command { user: Some(_), .. }), Done::Reply(reply)) => std::slice::from_ref(reply),
            (Work::Block { .. }, Done::Block(Some(replies))) => replies,
            (Work::Block { .. }, Done::Reply(error)) => return self.log_refusal_in_discarded(now, id, work, error),
            _ => return,
        };
        for (command, reply) in work.commands().iter().zip(replies) {
            let (Some(user), Some(error)) = (&command.user, error_text(reply)) else { continue };
            if let Some(refusal) = Refusal::in_script(error, user) {
                self.log_refusal(now, id, refusal);
            } else if command.may_wait() {
                self.recheck(now, id, command, false);
            }
        }
    }

    /// Turns an outcome into the reply of the session's first slot.
    fn fulfil(&mut self, env: Env<'_>, id: SessionId, work: &Work, outcome: Done) {
        let Some(session) = self.sessions.get_mut(id) else { return };
        let Pending { expects, version, .. } = session.pop_pending();
        let reply = match (expects, outcome) {
            (Expects::Reply | Expects::Unblocked | Expects::Ahead | Expects::Exec(_), Done::Reply(reply)) => reply,
            (Expects::Chunk(mut deletion), Done::Reply(reply)) => {
                let Some(reply) = deletion.handle_reply(reply) else { return self.submit_chunk(env, id, deletion) };
                reply
            }
            (Expects::Rows, Done::Reply(reply)) => self
                .cursors
                .open(env.now.mono, session.user(), &work.commands()[0], reply)
                .unwrap_or_else(|error| error),
            (Expects::Versions { transaction }, outcome) => session.transaction.end_watch(
                transaction,
                || self.dispatcher.sender.is_transaction_unsent(id, transaction),
                work,
                outcome,
            ),
            (Expects::Exec(steps), Done::Block(Some(replies))) => {
                let from = self.out.end();
                let (reply, users) = self.combine(env, id, steps, replies);
                let messages = self.out.take_messages(from, id);
                match users {
                    None => {
                        if let Some(reply) = self.await_pauses(env.now.mono, id, reply) {
                            self.send(id, reply, version);
                        }
                    }
                    Some(users) => {
                        // The wait for the users takes the place of that for pauses.
                        self.queries.finish(id);
                        self.answer_when_in_force(env, id, reply, users);
                    }
                }
                return messages.into_iter().for_each(|message| self.out.push(message));
            }
            (Expects::Exec(_), Done::Block(None)) => Reply::NullArray,
            (Expects::Users { what }, Done::Reply(reply)) => match self.users_changed(id, reply, what) {
                (reply, None) => reply,
                (reply, Some(users)) => return self.answer_when_in_force(env, id, reply, users),
            },
            (_, Done::Block(_) | Done::Versions(_) | Done::Question(_)) => Reply::error(WRONG_OUTCOME),
        };
        let reply = if self.is_cut_off() { self.send_elsewhere(id, reply) } else { reply };
        self.send(id, reply, version);
    }

    /// Unpacks the reply to a change of users, and audits the change if it was made.
    pub(super) fn users_changed(&self, id: SessionId, reply: Reply, what: String) -> (Reply, Option<u64>) {
        let (reply, version) = unpack_change(reply);
        if let Some(session) = version.and(self.sessions.get(id)) {
            audit(session, "changed", || what);
        }
        (reply, version)
    }

    /// Answers a client that has changed users when all nodes have this version of them.
    fn answer_when_in_force(&mut self, env: Env<'_>, id: SessionId, reply: Reply, version: u64) {
        // Blocked first, so that it still gets its reply if it has deleted its own user.
        self.sessions.block(id, Blocked::UserChange, env.now.mono + ACK_TIMEOUT);
        self.load_users(env);
        if !self.auth.is_in_force(version) {
            return self.auth.hold_reply(id, reply, version);
        }
        self.sessions.unblock(id);
        self.answer(id, reply);
    }

    /// Answers a session's current request, behind the replies still owed.
    pub(super) fn answer(&mut self, id: SessionId, reply: Reply) {
        let Some(session) = self.sessions.get_mut(id) else { return };
        let version = session.reply_version();
        if let Some(reply) = session.queue_reply(reply, &mut self.out) {
            self.send(id, reply, version);
        }
    }

    /// Counts a reply, and sends it unless the client wants none.
    fn send(&mut self, id: SessionId, reply: Reply, version: Option<ProtocolVersion>) {
        self.stats.count_reply(&reply);
        if let Some((session, version)) = self.sessions.get_mut(id).zip(version) {
            session.send(reply, version, &mut self.out);
        }
    }

    /// Sends what only waited for earlier replies.
    #[inline]
    fn flush(&mut self, id: SessionId) {
        while let Some(ready) = self.sessions.get_mut(id).and_then(Session::pop_ready) {
            match ready {
                Ready::Reply(reply, version) => self.send(id, reply, Some(version)),
                Ready::Invalidation(keys) => self.tracking.send(id, keys, &self.sessions, &self.pubsub, &mut self.out),
            }
        }
    }

    /// Sends invalidations behind the replies still owed. A client that waits for data gets them at once; and again
    /// behind its reply, if that may bring a copy of a key that is no longer tracked.
    pub(super) fn invalidate(&mut self, invalidations: Invalidations) {
        for (id, mut keys) in invalidations {
            // Newer users may no longer let the client see these names.
            if matches!(keys, Invalidation::Prefixed(..)) && self.auth.has_heard_of_newer_users() {
                keys = Invalidation::All;
            }
            let Some(session) = self.sessions.get_mut(id) else { continue };
            let (is_owed, blocking) = (session.replies_owed() > 0, self.dispatcher.sender.blocking_command(id));
            if is_owed && blocking.is_none_or(|command| !command.spec.writes()) {
                session.queue_invalidation(keys.clone());
            }
            let urgent = match blocking {
                Some(command) => self.tracking.moves.keep(id, command, keys),
                None => (!is_owed).then_some(keys),
            };
            if let Some(keys) = urgent {
                self.tracking.send(id, keys, &self.sessions, &self.pubsub, &mut self.out);
            }
        }
    }

    /// Unblocks a session: its event has come, or its timer has expired.
    pub(super) fn wake(&mut self, env: Env<'_>, id: SessionId) {
        if self.sessions.is_blocked_by(id, &Blocked::EarlierReplies) {
            return self.resume(env, id);
        }
        let Some((reason, session)) = self.sessions.unblock(id).zip(self.sessions.get(id)) else { return };
        let reply = match reason {
            Blocked::Barrier | Blocked::EarlierReplies => unreachable!("{reason:?} ends with a reply"),
            Blocked::Paused | Blocked::Fence | Blocked::Backoff | Blocked::UsersUnknown | Blocked::Backup => None,
            Blocked::Operator(_) | Blocked::Figures | Blocked::PrimaryUnknown | Blocked::Handover => None,
            Blocked::Subscribing => {
                self.pubsub.confirm(id).into_iter().for_each(|reply| session.push(reply, &mut self.out));
                None
            }
            Blocked::UserChange => self.auth.take_reply(id),
            Blocked::ClientQuery => self.queries.finish(id),
            Blocked::CursorRead => self.poll_cursor_read(env, id),
            Blocked::CursorPrefetch | Blocked::Rdb { .. } | Blocked::Migration => None,
            Blocked::Sleep => Some(Reply::OK),
            Blocked::Wait(wait) => self.poll_wait(env, id, wait),
        };
        reply.into_iter().for_each(|reply| self.answer(id, reply));
        self.resume(env, id);
    }

    /// The reply to a WAIT if it is over. Else the session is blocked, and looked at again soon.
    pub(super) fn poll_wait(&mut self, env: Env<'_>, id: SessionId, mut wait: Box<Wait>) -> Option<Reply> {
        let ranges = self.dispatcher.ranges().ids_in_key_order();
        let is_first = self.sessions.get(id)?.replies_owed() == 0;
        let polled = wait.poll(
            env,
            ranges,
            self.leaders.last_question(),
            |range| self.leaders.replication(env, range),
            is_first,
        );
        if polled.is_err() {
            self.leaders.ask_for_followers(self.dispatcher.ranges(), self.settings.identity().node, &mut self.out);
        }
        polled.map_err(|again| self.sessions.block(id, Blocked::Wait(wait), again)).ok()
    }

    /// Sends the replies that are ready, starts the requests of the backlog, and schedules the next sub-batch.
    fn resume(&mut self, env: Env<'_>, id: SessionId) {
        self.flush(id);
        let Some(session) = self.sessions.get(id) else { return };
        if matches!(session.blocked(), Some(Blocked::EarlierReplies)) && session.replies_owed() == 0 {
            self.sessions.unblock(id);
        }
        while let Some(session) = self.sessions.get_mut(id) {
            match session.next_held() {
                Some(Ok(args)) => self.start(env, id, args),
                Some(Err(error)) => self.refuse(id, error),
                None => {
                    session.after_replies(&mut self.out);
                    return self.schedule(id);
                }
            }
        }
    }
}
