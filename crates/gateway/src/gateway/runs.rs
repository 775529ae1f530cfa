//! The way of a [run](crate::run): to the dispatcher, and back to its client.
//!
//! A run has the same effects as its commands would have one by one, in `request` and `outcome`. They take that way whenever their session
//! or the node is in a state that concerns single commands, such as a MULTI, tracking or MONITOR.

use std::sync::Arc;

use dstore_raft::Time;
use dstore_resp::{ProtocolVersion, Reply};
use dstore_wire::{Batch, Command, Done, Item, SessionId, Tracks, Work, planted};

use super::Gateway;
use super::admission::check_command;
use crate::env::Env;
use crate::erasures::Erasures;
use crate::run::{PlainCommand, ReplyRun};
use crate::session::{Expects, Session};
use crate::stats::LARGE_BYTES_MIN;

impl Gateway {
    /// Handles consecutive requests of a session, as [`Gateway::handle_request`] would handle each.
    pub fn handle_run(&mut self, env: Env<'_>, id: SessionId, commands: Vec<PlainCommand>) {
        self.start_run(env, id, commands.into_iter());
    }

    #[inline]
    pub(super) fn start_run(&mut self, env: Env<'_>, id: SessionId, mut commands: impl Iterator<Item = PlainCommand>) {
        if self.sessions.get(id).is_some_and(|session| self.takes_runs(env, session))
            && let Some(refused) = self.submit_run(env, id, &mut commands)
        {
            self.start_or_hold(env, id, refused.args);
        }
        for command in commands {
            self.start_or_hold(env, id, command.args);
        }
    }

    /// Whether a session's plain commands start at once, and nobody wants to see them one by one.
    #[inline]
    fn takes_runs(&self, env: Env<'_>, session: &Session) -> bool {
        session.is_ordinary() && self.may_skip_checks(env.now.mono, session)
    }

    /// Whether nothing on this node holds a session's plain commands back, or shows them.
    #[inline]
    pub(super) fn may_skip_checks(&self, now: Time, session: &Session) -> bool {
        let listens = self.tracking.is_on(session.id()) || self.pubsub.is_subscriber(session.id());
        self.lets_plain_commands_pass(now, session) && !listens && self.monitors.is_empty()
    }

    /// Queues commands for their ranges. Stops at the first that is not admitted, and returns it.
    #[inline]
    fn submit_run(
        &mut self,
        env: Env<'_>,
        id: SessionId,
        commands: &mut impl Iterator<Item = PlainCommand>,
    ) -> Option<PlainCommand> {
        let session = self.sessions.get_mut(id)?;
        session.client.active_us = env.now.wall_us;
        session.begin_request();
        self.dispatcher.sender.apply_user_default_ordering(id, session.user().name());
        let bytes_max = self.settings.config().request_bytes_max.unwrap_or(usize::MAX);
        let (db, version, is_restricted) = (session.client.db, session.client.resp, !session.user().is_unrestricted());
        let (mut count, mut refused) = (0, None);
        let items = commands.map_while(|command| {
            let keeps_verdict = planted!(self.permits, RunKeepsRights)
                && session.client.last_command.is_some_and(|last| last.id == command.spec.id);
            let user = (is_restricted && !keeps_verdict).then(|| &**session.user());
            if command.bytes > bytes_max || check_command(user, (command.spec, &command.args, db)).is_err() {
                refused = Some(command);
                return None;
            }
            let PlainCommand { spec, args, bytes } = command;
            count += 1;
            session.client.last_command = Some(spec);
            session.paths.note_plain_command(spec);
            session.expect(Expects::Reply, bytes, &mut self.out);
            let work = Work::One(Command {
                spec,
                args,
                db,
                version,
                user: None,
                caller: None,
                once: None,
                atomic_position: None,
            });
            let (tracks, arrived) = (Tracks::Nothing, env.now.mono);
            Some((Item { work, version, no_touch: false, tracks, has_waited: false, arrived }, bytes))
        });
        let can_send = self.dispatcher.sender.submit_all(id, items);
        if session.client.is_counted() {
            self.stats.count_commands(count);
        }
        if can_send && count > 0 {
            self.sessions.schedule(id, self.out.turn());
        }
        self.quota.admit(count, &self.sessions);
        refused
    }

    /// The protocol version and the size of a sub-batch's replies, if they can be sent as a run.
    #[inline]
    pub(super) fn measure_reply_run(
        &self,
        id: SessionId,
        batch: &Batch,
        outcomes: &[Done],
    ) -> Option<(ProtocolVersion, usize)> {
        let session = self.sessions.get(id).filter(|session| session.client.is_counted())?;
        let is_watched = self.hot_keys.is_active() || session.waiting_bytes() >= LARGE_BYTES_MIN;
        if is_watched || self.tracking.is_on(id) || self.pubsub.holds_messages(id) || self.is_cut_off() {
            return None;
        }
        let version = session.version_of_plain_replies(outcomes.len())?;
        let mut bytes = 0;
        for (item, outcome) in batch.items.iter().zip(outcomes) {
            let (Work::One(Command { user: None, .. }), Done::Reply(reply)) = (&item.work, outcome) else {
                return None;
            };
            bytes += reply.bytes_len();
        }
        (self.out.is_small(bytes) && bytes < LARGE_BYTES_MIN).then_some((version, bytes))
    }

    /// Sends the replies that [`Gateway::measure_reply_run`] has accepted.
    #[inline]
    pub(super) fn send_reply_run(
        &mut self,
        env: Env<'_>,
        id: SessionId,
        (batch, outcomes): (Arc<Batch>, Vec<Done>),
        (version, bytes): (ProtocolVersion, usize),
    ) {
        let Some(session) = self.sessions.get_mut(id) else { return };
        for (item, outcome) in batch.items.iter().zip(&outcomes).filter(|(item, _)| Erasures::concern(&item.work)) {
            self.erasures.note_item(env.now, session, item, Some(outcome));
        }
        let reply_of = |outcome| if let Done::Reply(reply) = outcome { reply } else { unreachable!("it was measured") };
        let replies: Vec<Reply> = outcomes.into_iter().map(reply_of).collect();
        self.stats.record_run(env.now, &batch, &replies, &session.client, self.settings.config());
        session.last_answered = batch.first + replies.len() as u64 - 1;
        session.send_run(ReplyRun { replies, version, bytes, _commands: batch }, &mut self.out);
    }
}
