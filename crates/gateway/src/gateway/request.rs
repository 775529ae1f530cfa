//! The way of a request: it is admitted, may have to wait, and goes to the dispatcher or to `local`.
//!
//! Most plain commands take the shorter way in `runs`. Both ways admit them by the functions of `admission`.

use std::time::Duration;

use bytes::Bytes;
use dstore_acl::Denied;
use dstore_raft::Time;
use dstore_resp::{CommandFlags, CommandId, CommandSpec, Reply, Traits, resolve};
use dstore_storage::RangeId;
use dstore_wire::channels::ACK_TIMEOUT;
use dstore_wire::{Command, Item, Now, Request, SessionId, SessionLane, Work, bytes_of, publishes};

use super::Gateway;
use super::admission::{Objection, check_command};
use super::atomic::check_can_be_discarded;
use super::console::needs_no_right;
use super::once::check_fits_receipt;
use super::stale_series::UNLIST_LEVEL;
use crate::auth::{Gate, Refusal, may_be_guessing, redacted, restricted_user};
use crate::commands::cursors::BLOCK_RETRY_INTERVAL;
use crate::commands::{cluster, monitor, script_kill};
use crate::env::Env;
use crate::pubsub::{Topic, TopicKind};
use crate::reply::{NO_AUTH, OrError, fail};
use crate::run::{PlainCommand, is_plain};
use crate::session::{Blocked, ChunkedRequest, Expects, MessagePaths, Session, level_20};

/// The start of HTTP request lines. If a malicious web page makes a browser send a request here, the connection closes
/// before the commands in its body are read, as in Redis.
const HTTP_WORDS: [&[u8]; 2] = [b"POST", b"Host:"];
/// The delay of a PUBLISH that its turn has no time for.
const NEXT_TURN: Duration = Duration::from_millis(1);
/// The first feature level at which every node knows KV.PAUSE and KV.RECEIPT.
const MOVING_LEVEL: u32 = 21;

impl Gateway {
    /// Handles a request of a session. Replies come from [`Gateway::poll_output`] in request order: at once if this
    /// node can answer alone, else after [`Gateway::end_turn`].
    pub fn handle_request(&mut self, env: Env<'_>, id: SessionId, args: Vec<Bytes>) {
        match PlainCommand::resolve(args) {
            Ok(command) => self.start_run(env, id, std::iter::once(command)),
            Err(args) => self.start_or_hold(env, id, args),
        }
    }

    /// Starts a request by itself, or adds it to the backlog of its blocked session.
    pub(super) fn start_or_hold(&mut self, env: Env<'_>, id: SessionId, args: Vec<Bytes>) {
        let Some(session) = self.sessions.get_mut(id).filter(|session| !session.is_closing()) else { return };
        session.client.active_us = env.now.wall_us;
        session.confirmation.later_requests += 1;
        if self.settings.config().request_bytes_max.is_some_and(|bytes_max| bytes_of(&args) > bytes_max) {
            return self.refuse(id, Reply::error("ERR Protocol error: the request exceeds client-query-buffer-limit"));
        }
        if session.blocked().is_some() { session.hold(args, &mut self.out) } else { self.start(env, id, args) }
    }

    /// Answers input that is not a valid request, after the replies still owed, then closes the session.
    pub fn refuse(&mut self, id: SessionId, reply: Reply) {
        let Some(session) = self.sessions.get_mut(id) else { return };
        if session.blocked().is_some() {
            return session.hold_error(reply);
        }
        session.begin_request();
        self.answer(id, reply);
        self.hang_up(id);
    }

    /// Starts a request of a session that is not blocked.
    pub(super) fn start(&mut self, env: Env<'_>, id: SessionId, args: Vec<Bytes>) {
        if self.awaits_migration(&args) {
            return self.hold_for_migration(env.now.mono, id, args);
        }
        if self.auth.is_in_doubt(env.now.mono) {
            let Some(gate) = self.gate(env, id, &args) else { return };
            if gate != Gate::Open {
                return self.stop_at_gate(id, args, gate);
            }
        }
        let spec = match self.admit(env, id, &args) {
            Ok(spec) if spec.id.is_wrapper() => return self.start_wrapped(env, id, args),
            Ok(spec) => spec,
            Err(refusal) => return self.reject(id, &args[0], refusal),
        };
        let Some(session) = self.sessions.get_mut(id) else { return };
        let gate =
            self.auth.confirm(env, self.settings.limits().request_timeout, session, (spec, &args), &mut self.out);
        if gate != Gate::Open {
            return self.stop_at_gate(id, args, gate);
        }
        if let Some((reason, until)) = self.must_wait(env, id, spec, &args) {
            return self.sessions.defer(id, args, reason, until, &mut self.out);
        }
        let Some(session) = self.sessions.get_mut(id) else { return };
        // Messages that were published before a request come before its reply.
        self.pubsub.release(session, &mut self.out);
        session.client.note_command(spec);
        session.begin_request();
        self.stats.count_commands(usize::from(session.client.is_counted()));
        if session.transaction.is_open() && !spec.traits.has(Traits::CONTROLS) {
            let reply = if may_be_guessing(session, spec.id, &args) {
                // EXEC would check them all at once, without the backoff after a wrong one.
                session.transaction.abort();
                Reply::error("ERR a user with restricted rights cannot give a password inside MULTI")
            } else {
                session.transaction.queue(spec, args, self.settings.limits().multi_bytes_max, self.auth.databases())
            };
            return self.answer(id, reply);
        }
        let (db, version) = (session.client.db, session.client.resp);
        let mut command = Command {
            spec,
            args,
            db,
            version,
            user: restricted_user(session, spec),
            caller: None,
            once: None,
            atomic_position: None,
        };
        if !spec.is_evaluated() || script_kill::is_kill(spec.id) {
            if matches!(
                spec.parent.unwrap_or(spec.id),
                CommandId::Info | CommandId::Client | CommandId::Config | CommandId::Latency
            ) {
                self.collect_from_threads();
            }
            return self.run_local(env, id, command);
        }
        let mut expects = Expects::Reply;
        if command.may_wait() {
            // The leader checks the rights of a blocking command again whenever it tries it.
            (expects, command.user) = (Expects::Unblocked, Some(session.user().name().clone()));
        } else if matches!(spec.id, CommandId::FtAggregate | CommandId::FtHybrid) {
            expects = Expects::Rows;
        }
        self.announce_command(env.now, id, &mut command);
        self.submit_command(env, id, command, expects);
    }

    /// Tells tracking and the monitors of a command that goes to a range, and names the caller of a script.
    #[inline]
    pub(super) fn announce_command(&mut self, now: Now, id: SessionId, command: &mut Command) {
        command.caller = self.caller(now, id, command.spec);
        if self.tracking.is_on(id) {
            self.tracking.note_reads(id, std::slice::from_ref(command), &self.settings.limits().commands);
        }
        self.show(now, id, command);
    }

    /// Submits a command as a whole, or else its first chunk.
    #[inline]
    fn submit_command(&mut self, env: Env<'_>, id: SessionId, command: Command, expects: Expects) {
        if ChunkedRequest::takes(&command, || env.node.feature_level()) {
            self.submit_chunk(env, id, Box::new(ChunkedRequest::new(command)));
        } else {
            self.submit(env, id, Work::One(command), None, expects);
        }
    }

    #[cold]
    pub(super) fn submit_chunk(&mut self, env: Env<'_>, id: SessionId, mut request: Box<ChunkedRequest>) {
        self.submit(env, id, Work::One(request.next_command()), None, Expects::Chunk(request));
    }

    /// Holds a request back or refuses it, because the users are not confirmed.
    fn stop_at_gate(&mut self, id: SessionId, args: Vec<Bytes>, gate: Gate) {
        match gate {
            Gate::Open => unreachable!("an open gate stops nothing"),
            Gate::Wait(until) => self.sessions.defer(id, args, Blocked::UsersUnknown, until, &mut self.out),
            Gate::Refuse(error) => self.reject(id, &args[0], Reply::error(error)),
            Gate::Close(error) => {
                self.sessions.get_mut(id).into_iter().for_each(Session::drop_backlog);
                self.refuse(id, Reply::error(error));
            }
        }
    }

    /// Decides on a request while the users may be stale. None if the latest users have just ended its session.
    #[cold]
    fn gate(&mut self, env: Env<'_>, id: SessionId, args: &[Bytes]) -> Option<Gate> {
        if self.sessions.get(id)?.client.is_internal {
            return Some(Gate::Open);
        }
        let was_closing = self.sessions.get(id)?.is_closing();
        self.load_users(env);
        if self.sessions.get(id)?.is_closing() && !was_closing {
            return None;
        }
        Some(match resolve(args) {
            Ok(spec) if self.auth.is_in_doubt(env.now.mono) => {
                self.auth.gate(env, &self.settings, &mut self.sessions, id, (spec, args))
            }
            _ => Gate::Open,
        })
    }

    /// Looks up a request's command and checks whether the client may run it.
    pub(super) fn admit(&mut self, env: Env<'_>, id: SessionId, args: &[Bytes]) -> OrError<&'static CommandSpec> {
        let Some(session) = self.sessions.get(id) else { return Err(Reply::Null) };
        let spec = resolve(args).or_else(|unknown| match dstore_resp::absent(args) {
            Some(_) if !session.is_authenticated() => fail(NO_AUTH),
            Some(_) if args[0].eq_ignore_ascii_case(b"cluster") && env.node.shared().refuses_cluster_commands => {
                fail(cluster::DISABLED)
            }
            // Redis has this command: the error names an alternative.
            Some((name, why)) => {
                fail(format!("ERR {} is not supported: {why}", name.replace('|', " ").to_ascii_uppercase()))
            }
            None => Err(unknown),
        })?;
        let in_multi = session.transaction.is_open();
        let (user, needs_rights) = (session.user(), self.auth.admit(session, spec)? && !needs_no_right(session, spec));
        match check_command(needs_rights.then_some(&**user), (spec, args, session.next_db())) {
            Ok(()) => {}
            Err(Objection::Error(reply)) => return Err(reply),
            Err(Objection::Denied(denied)) => {
                let reply = denied.reply(user.name(), spec);
                self.note_denied(env.now, id, spec, Refusal::new(denied, (spec, args), user.name(), in_multi));
                return Err(reply);
            }
        }
        let subscribes = || spec.flags.has(CommandFlags::PUBSUB.with(CommandFlags::NOSCRIPT));
        let is_for_subscribers =
            || subscribes() || matches!(spec.id, CommandId::Ping | CommandId::Quit | CommandId::Reset);
        if self.pubsub.takes_only_messages(session) && !is_for_subscribers() {
            return fail(format!(
                "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context",
                spec.full_name
            ));
        }
        if in_multi {
            check_allowed_in_multi(spec)?;
        }
        // KEYS and SCAN check their patterns themselves.
        let is_long = |arg: &Bytes| arg.len() > self.settings.limits().commands.pattern_bytes_max;
        if spec.traits.has(Traits::MATCHES) && args.iter().any(is_long) {
            return fail("ERR the pattern is too long");
        }
        check_is_known_to_all_nodes(env, spec)?;
        level_20::check_key_count(spec, args, !in_multi, || env.node.feature_level())?;
        let Some(multi) = session.transaction.multi() else { return Ok(spec) };
        check_fits_receipt(multi, spec)?;
        check_can_be_discarded(multi, spec)?;
        // For a full range on another node, its leader refuses the whole block. A block with an id is always left to the leader, because
        // its receipt must answer it even if the range is full.
        if spec.is_evaluated() && multi.once().is_none() {
            let db = session.next_db();
            self.dispatcher
                .ranges()
                .ids_in_key_order()
                .iter()
                .find_map(|range| env.node.refuses(*range, spec, db))
                .map_or(Ok(()), fail)?;
        }
        Ok(spec)
    }

    /// Logs a request for which the rights are missing. It counts as the client's last command, by which its library may be known.
    fn note_denied(&mut self, now: Now, id: SessionId, spec: &'static CommandSpec, refusal: Refusal) {
        let Some(Session { client, .. }) = self.sessions.get_mut(id) else { return };
        client.note_command(spec);
        if !client.library.only_probes(spec.id) {
            self.log_refusal(now, id, refusal);
        }
    }

    /// Answers a request that was not admitted.
    pub(super) fn reject(&mut self, id: SessionId, name: &[u8], refusal: Reply) {
        let Some(session) = self.sessions.get_mut(id) else { return };
        session.begin_request();
        session.transaction.abort();
        if name.eq_ignore_ascii_case(b"EXEC") {
            // A malformed EXEC still ends the transaction, as its error says.
            session.transaction.end();
        }
        self.stats.count_rejected(name);
        if HTTP_WORDS.iter().any(|word| name.eq_ignore_ascii_case(word)) {
            return self.hang_up(id);
        }
        let refusal = if self.is_cut_off() { self.send_elsewhere(id, refusal) } else { refusal };
        self.answer(id, refusal);
        if let Some(session) = self.sessions.get_mut(id).filter(|session| session.is_closing()) {
            session.hang_up(&mut self.out);
        }
    }

    /// Why an admitted request cannot start yet, and when to look at it again.
    pub(super) fn must_wait(
        &mut self,
        env: Env<'_>,
        id: SessionId,
        spec: &CommandSpec,
        args: &[Bytes],
    ) -> Option<(Blocked, Time)> {
        if is_plain(spec) && self.lets_plain_commands_pass(env.now.mono, self.sessions.get(id)?) {
            return None;
        }
        if matches!(spec.id, CommandId::ClientTracking | CommandId::PSubscribe)
            && let Some(until) = self.inquire(env.now.mono, id, spec, args)
        {
            return Some((Blocked::ClientQuery, until));
        }
        let (now, session) = (env.now.mono, self.sessions.get(id)?);
        if self.handover.as_ref().is_some_and(|handover| handover.holds(now, session, spec, &self.maintenance)) {
            return Some((Blocked::Handover, Time::FAR_FUTURE));
        }
        if spec.parent == Some(CommandId::Sentinel) && self.primary.is_pending(&env.node.cluster_nodes(false)) {
            return Some((Blocked::PrimaryUnknown, self.next_check.max(now + NEXT_TURN)));
        }
        if let Some(until) = self.sessions.pauses.holds_until(env, self.auth.databases(), session, (spec, args)) {
            return Some((Blocked::Paused, until));
        }
        if may_be_guessing(session, spec.id, args)
            && let Some(until) = self.auth.delay(now, session)
        {
            return Some((Blocked::Backoff, until));
        }
        if spec.id == CommandId::Info
            && let Some(until) = self.leaders.prepare_info(env, args, &mut self.out)
        {
            return Some((Blocked::Figures, until));
        }
        if spec.id == CommandId::Exec && self.cursors.prefetch(now, session, &mut self.dispatcher.spools) {
            return Some((Blocked::CursorPrefetch, now + BLOCK_RETRY_INTERVAL));
        }
        if spec.id == CommandId::Sync && session.replies_owed() > 0 {
            return Some((Blocked::EarlierReplies, Time::FAR_FUTURE));
        }
        let is_pubsub = spec.flags.has(CommandFlags::PUBSUB) && !session.transaction.is_open();
        let channel = || Topic { kind: TopicKind::of(spec.id), name: args[1].clone() };
        let is_valid = || Topic::check_name(&args[1], &self.settings.limits().commands).is_ok();
        let finds_no_room = || publishes(spec) && is_valid() && self.pubsub.must_wait(now, &channel());
        if is_pubsub && (session.replies_owed() > 0 || finds_no_room()) {
            return Some((Blocked::EarlierReplies, now + NEXT_TURN));
        }
        let senders = self.fences.fence_before(env, session, spec, &self.pubsub, &self.dispatcher.sender)?;
        if session.replies_owed() > 0 {
            return Some((Blocked::EarlierReplies, now + ACK_TIMEOUT));
        }
        let fence = self.dispatcher.sender.request_session_pubsub_fence(id, &senders);
        self.sessions.get_mut(id)?.paths = MessagePaths::behind_fence(fence, senders.len());
        Some((Blocked::Fence, now + ACK_TIMEOUT))
    }

    /// Queues work for a range and a slot for its reply.
    pub(super) fn submit(
        &mut self,
        env: Env<'_>,
        id: SessionId,
        work: Work,
        transaction: Option<u64>,
        expects: Expects,
    ) {
        let Some(session) = self.sessions.get_mut(id) else { return };
        if session.replies_owed() == 0 {
            self.auth.end_readmission(id);
        }
        let (bytes, version) = (work.bytes(), session.client.resp);
        session.paths.note_work(&work);
        session.expect(expects, bytes, &mut self.out);
        self.dispatcher.sender.apply_user_default_ordering(id, session.user().name());
        let (no_touch, tracks) = (session.client.no_touch, self.tracking.tracks(id));
        let item = Item { work, version, no_touch, tracks, has_waited: false, arrived: env.now.mono };
        if self.dispatcher.sender.submit(id, item, transaction, bytes) {
            self.sessions.schedule(id, self.out.turn());
        }
        self.quota.admit(1, &self.sessions);
    }

    /// Schedules a session if its next sub-batch can be formed.
    pub(super) fn schedule(&mut self, id: SessionId) {
        if self.dispatcher.sender.can_form_sub_batch(id) {
            self.sessions.schedule(id, self.out.turn());
        }
    }

    /// Forms batches from queued work and sends them. Returns the next one for a range on this node.
    pub fn poll_request(&mut self, env @ Env { now, .. }: Env<'_>) -> Option<(RangeId, Request)> {
        loop {
            let id = match self.dispatcher.sender.pop_lane_to_retry() {
                Some(id) => id,
                None => self.form_next(now.mono)?,
            };
            if self.auth.must_readmit(id.session()) && !self.readmit(env, id) {
                continue;
            }
            if let Some(request) = self.dispatcher.send_sub_batch(now.mono, id) {
                return Some(request);
            }
        }
    }

    /// The next lane with a new sub-batch.
    fn form_next(&mut self, now: Time) -> Option<SessionLane> {
        loop {
            let mut session = self.sessions.pop_ready(self.out.turn_reply_bytes())?;
            let id = session.id();
            if session.has_backlog() {
                self.send_ahead(now, id);
                session = self.sessions.get_mut(id)?;
            }
            if let Some(lane) = self.dispatcher.sender.form_sub_batch(id, &mut session.transaction.watched) {
                if !session.client.is_half_closed || self.dispatcher.sender.blocking_command(id).is_none() {
                    return Some(lane);
                }
                self.abort([id]);
            }
        }
    }

    /// The commands for ranges led by this node that will be alone in their batches, if there are several such batches.
    pub fn single_commands(&self) -> impl Iterator<Item = &Command> {
        let ready = if self.sessions.ready().len() > 1 { self.sessions.ready().iter() } else { Default::default() };
        ready.filter_map(|id| self.dispatcher.sender.single_unsent_local_command(*id)).flat_map(Work::commands)
    }

    /// Shows a session's command to the monitors.
    #[inline]
    pub(super) fn show(&mut self, now: Now, id: SessionId, Command { spec, args, db, .. }: &Command) {
        if self.monitors.want(spec)
            && let Some(Session { client, .. }) = self.sessions.get(id)
            && !client.is_internal
        {
            let shown = redacted(spec.id, args);
            let socket = client.address.socket().map(|path| format!("unix:{path}"));
            let from = socket.as_ref().unwrap_or(&client.address.remote);
            self.tell_monitors(monitor::line(now, *db, from, shown.as_deref().unwrap_or(args)));
        }
    }

    /// Checks the rights of a command again, since they may have changed, and logs a refusal.
    pub(super) fn recheck(&mut self, now: Now, id: SessionId, command: &Command, in_multi: bool) -> Option<Denied> {
        let user = self.sessions.get(id).filter(|session| !needs_no_right(session, command.spec))?.user();
        let denied = user.check(command.spec, &command.args, command.db).err()?;
        self.log_refusal(now, id, Refusal::new(denied, (command.spec, &command.args), user.name(), in_multi));
        Some(denied)
    }

    pub(super) fn log_refusal(&mut self, now: Now, id: SessionId, refusal: Refusal) {
        let Some(session) = self.sessions.get(id) else { return };
        let line = self.client_view().describe(now, id, None);
        self.auth.log_refusal(now, session, &line, refusal, self.settings.config());
    }
}

/// Refuses the commands that a node of the last release lacks, as long as the cluster may have one.
fn check_is_known_to_all_nodes(env: Env<'_>, spec: &CommandSpec) -> OrError<()> {
    let level = match spec.id {
        CommandId::KvTsUnlist => UNLIST_LEVEL,
        CommandId::KvPause | CommandId::KvReceipt => MOVING_LEVEL,
        _ => return Ok(()),
    };
    if env.node.feature_level() < level {
        return fail(format!(
            "ERR not executed: {} works once the upgrade is final",
            spec.full_name.to_ascii_uppercase()
        ));
    }
    Ok(())
}

/// Refuses the commands that cannot be queued in a MULTI.
fn check_allowed_in_multi(spec: &CommandSpec) -> OrError<()> {
    match spec.id {
        _ if spec.flags.has(CommandFlags::NO_MULTI) => fail("ERR Command not allowed inside a transaction"),
        // In Redis it removes replies from EXEC's array, which clients then cannot parse.
        CommandId::ClientReply => fail("ERR CLIENT REPLY is not allowed inside a transaction"),
        // Its reply waits for the system range, which a command inside EXEC cannot do.
        CommandId::BgSave => fail("ERR BGSAVE is not allowed inside a transaction"),
        _ => Ok(()),
    }
}
