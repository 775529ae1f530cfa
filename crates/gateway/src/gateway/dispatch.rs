//! Dispatches requests and keeps their replies in order.

use bytes::Bytes;
use dstore_raft::Time;
use dstore_resp::{CommandFlags, CommandId, CommandSpec, PieceEncoder, ProtocolVersion, Reply, Traits, resolve};
use dstore_wire::{Command, Done, Item, SessionId, Watched, Work, bytes_of};

use super::state::Gateway;
use super::{channels, monitor, users};
use crate::at::At;
use crate::output::Output;
use crate::rest::Rest;
use crate::session::Unsent;
use crate::slot::{Expects, Part, Slot};
use crate::topics::is_about_listening;
use crate::{absent, calls};

/// Maximum keys that one command may change, since no other client is served meanwhile.
const CHANGED_KEYS_MAX: usize = 50_000;

/// The start of HTTP request lines. If a malicious web page makes a browser send a request here, the connection closes
/// before the commands in its body are read, as in Redis.
const HTTP_WORDS: [&[u8]; 2] = [b"POST", b"Host:"];

fn changes_too_many(spec: &CommandSpec, args: &[Bytes]) -> bool {
    args.len() > CHANGED_KEYS_MAX && spec.writes() && spec.keys(args).count() > CHANGED_KEYS_MAX
}

/// Whether a command that compares names with a pattern got one that takes too long. KEYS and SCAN check theirs themselves.
fn has_long_pattern(spec: &CommandSpec, args: &[Bytes], bytes_max: usize) -> bool {
    spec.traits.has(Traits::MATCHES) && args.iter().any(|arg| arg.len() > bytes_max)
}

impl Gateway {
    /// Handles a request of a session. Replies come from [`Gateway::poll_output`] in request order: at once if this
    /// node can answer alone, else after [`Gateway::end_turn`].
    pub fn handle_request(&mut self, at: At<'_>, id: SessionId, args: Vec<Bytes>) {
        let Some(session) = self.sessions.get_mut(id).filter(|session| !session.closing) else { return };
        session.active_us = at.now.wall_us;
        if session.holds() {
            session.hold(args);
            self.maybe_pause(id);
            return;
        }
        self.plan(at, id, args)
    }

    fn plan(&mut self, at: At<'_>, id: SessionId, mut args: Vec<Bytes>) {
        if self.waits_for_users(at, id, &mut args) {
            return;
        }
        let spec = match self.admit(at, id, &args) {
            Ok(spec) => spec,
            Err(_) if HTTP_WORDS.iter().any(|word| args[0].eq_ignore_ascii_case(word)) => {
                self.hang_up(id);
                return;
            }
            Err(refusal) => {
                self.answer(id, refusal);
                return;
            }
        };
        let Some(session) = self.sessions.get(id) else { return };
        if self.is_postponed(at, session, spec) {
            self.postpone(id, args);
            return;
        }
        if self.waits_to_guess(at, id, spec.id, &mut args) {
            return;
        }
        if self.waits_its_turn(at, id, spec, &mut args) || self.waits_at_fence(at, id, spec, &mut args) {
            return;
        }
        let Some(session) = self.sessions.get_mut(id) else { return };
        session.last_command = Some(spec);
        session.begin_request();
        let (queues, db) = (session.multi.is_some() && !spec.traits.has(Traits::CONTROLS), session.db);
        self.counts.commands += 1;
        if queues {
            let reply = self.queue(id, spec, args);
            self.answer(id, reply);
            return;
        }
        // Monitors see EXEC after its commands. RESET is shown only to the remaining monitors.
        if spec.id != CommandId::Exec && spec.id != CommandId::Reset {
            self.show(at, id, spec, &args, db);
        }
        if spec.is_evaluated() {
            return self.submit_command(at, id, Command { spec, args, db, user: None });
        }
        self.control(at, id, Command { spec, args, db, user: None })
    }

    /// Queues a command on data. The leader checks the rights of a blocking command again whenever it tries it.
    fn submit_command(&mut self, at: At<'_>, id: SessionId, mut command: Command) {
        self.track_reads(id, std::iter::once((command.spec, &command.args[..])));
        command.user = self.caller(id, command.spec);
        let mut expects = Expects::Reply;
        if command.waits().is_some()
            && let Some(session) = self.sessions.get_mut(id)
        {
            (session.barrier, expects) = (true, Expects::Unblocked);
            command.user = Some(session.user.name().clone());
        }
        self.submit(at, id, Work::One(command), None, expects);
    }

    /// Looks up a request's command and checks whether the client may run it now.
    fn admit(&mut self, at: At<'_>, id: SessionId, args: &[Bytes]) -> Result<&'static CommandSpec, Reply> {
        let Some(session) = self.sessions.get(id) else { return Err(Reply::Null) };
        let in_multi = session.multi.is_some();
        let resolved = resolve(args);
        let lacks_right = resolved.as_ref().ok().and_then(|spec| self.refuses(at, id, spec, args));
        // For a range on another node, its leader refuses the whole block.
        let full = resolved.as_ref().ok().filter(|spec| in_multi && spec.is_evaluated());
        let full = full.and_then(|spec| self.routes.ranges().find_map(|range| at.node.refuses(range, spec)));
        let Some(session) = self.sessions.get_mut(id) else { return Err(Reply::Null) };
        let unauthenticated = || Reply::error("NOAUTH Authentication required.");
        let resolved = resolved.map_err(|refusal| match absent::refusal(args) {
            Some(_) if !session.authenticated => unauthenticated(),
            Some(instead) => instead,
            None => refusal,
        });
        let needs_login = |spec: &CommandSpec| !session.authenticated && !spec.flags.has(CommandFlags::NO_AUTH);
        let resolved = match (resolved, lacks_right) {
            (Ok(spec), _) if needs_login(spec) => Err(unauthenticated()),
            (Ok(_), Some(refusal)) => Err(refusal),
            (Ok(spec), None) => channels::refusal(session, spec).map_or(Ok(spec), Err),
            (Err(refusal), _) => Err(refusal),
        };
        let refusal = match resolved {
            Ok(spec) if session.multi.is_some() && spec.flags.has(CommandFlags::NO_MULTI) => {
                Reply::error("ERR Command not allowed inside a transaction")
            }
            Ok(spec) if session.multi.is_some() && spec.id == CommandId::ClientReply => {
                // In Redis it removes replies from EXEC's array, which clients then cannot parse.
                Reply::error("ERR CLIENT REPLY is not allowed inside a transaction")
            }
            Ok(spec) if session.multi.is_some() && is_about_listening(spec) => {
                // These commands send one reply per argument, which does not fit into EXEC's array.
                Reply::error("ERR Command not allowed inside a transaction")
            }
            Ok(spec) if has_long_pattern(spec, args, self.limits.commands.pattern_bytes_max) => {
                Reply::error("ERR the pattern is too long")
            }
            Ok(spec) if changes_too_many(spec, args) => Reply::error(format!(
                "ERR too many keys: one command may change {CHANGED_KEYS_MAX}; use several commands"
            )),
            Ok(spec) => match full {
                Some(oom) => Reply::error(oom),
                None => return Ok(spec),
            },
            Err(refusal) => refusal,
        };
        session.begin_request();
        if args[0].eq_ignore_ascii_case(b"EXEC") {
            // A malformed EXEC still ends the transaction, as its error says.
            session.end_transaction();
        } else if let Some(multi) = &mut session.multi {
            multi.aborted = true;
        }
        if let Some(spec) = CommandSpec::lookup(&args[0]) {
            self.calls.reject(spec.id);
        }
        Err(refusal)
    }

    /// CLIENT PAUSE holds this request; later ones queue behind it.
    fn postpone(&mut self, id: SessionId, args: Vec<Bytes>) {
        let Some(session) = self.sessions.get_mut(id) else { return };
        session.postponed = true;
        session.hold_first(args);
        self.postponed += 1;
        self.maybe_pause(id);
    }

    /// Runs a command that this node answers itself, or that changes how the session is served.
    fn control(&mut self, at: At<'_>, id: SessionId, command: Command) {
        let Some(session) = self.sessions.get_mut(id) else { return };
        let spec = command.spec;
        let reply = match spec.id {
            CommandId::Exec => {
                self.exec(at, id);
                self.show(at, id, spec, &command.args, command.db);
                self.close_if_asked(id);
                return;
            }
            CommandId::Watch => {
                self.watch(at, id, command.args);
                return;
            }
            CommandId::Quit => {
                session.drop_backlog();
                self.answer(id, Reply::OK);
                self.hang_up(id);
                return;
            }
            CommandId::Wait | CommandId::WaitAof => self.wait(at, id, command.spec.id, &command.args),
            CommandId::Multi => Some(self.multi(id)),
            CommandId::Discard => Some(self.discard(id)),
            CommandId::Reset => {
                session.reset(self.accounts.default_user());
                let listening = std::mem::take(&mut session.listening);
                self.stop_listening(id, listening);
                self.end_tracking(id);
                self.show(at, id, spec, &command.args, command.db);
                Some(Reply::Simple("RESET"))
            }
            CommandId::ConfigSet => self.set_config(at, id, &command.args),
            CommandId::ClientList | CommandId::ClientKill | CommandId::ClientUnblock => {
                self.ask_everywhere(at, id, &command)
            }
            CommandId::ClientReply => self.client_reply(id, &command.args[2]),
            CommandId::Subscribe | CommandId::PSubscribe | CommandId::SSubscribe => {
                self.subscribe(at, id, spec.id, &command.args[1..])
            }
            CommandId::Unsubscribe | CommandId::PUnsubscribe | CommandId::SUnsubscribe => {
                self.unsubscribe(id, spec.id, &command.args[1..]);
                None
            }
            CommandId::KvBackup => self.back_up(id, &command),
            CommandId::Debug => self.debug(at, id, &command.args),
            CommandId::Shutdown => self.shutdown(id, &command.args),
            _ => match users::change(&self.accounts, spec, &command.args) {
                Some(change) => return self.change_users(at, id, change, &command.args),
                None => Some(self.answer_here(at, id, &command)),
            },
        };
        let Some(reply) = reply else { return };
        self.note(at, id, spec, &command.args, (at.now.mono, calls::error_text(&reply).is_some()));
        self.answer(id, reply);
        self.close_if_asked(id);
    }

    /// Closes a connection that has killed itself with CLIENT KILL, after its reply.
    fn close_if_asked(&mut self, id: SessionId) {
        if self.sessions.get(id).is_some_and(|session| session.closes_behind_reply && !session.closing) {
            self.hang_up(id);
        }
    }

    /// Records statistics of an answered command.
    fn note(&mut self, at: At<'_>, id: SessionId, spec: &CommandSpec, args: &[Bytes], call: (Time, bool)) {
        let (arrived, failed) = call;
        let took = at.now.mono.since(arrived);
        self.command_us[spec.kind() as usize].record(u64::try_from(took.as_micros()).unwrap_or(u64::MAX));
        let settings = &self.settings;
        self.calls.note(spec.id, settings.latency_tracking.then_some(took), failed);
        let seconds = at.now.wall_us / 1_000_000;
        self.latency.note(seconds, spec, took, settings.latency_threshold_ms);
        let slow = u128::try_from(settings.slow_log_slower_us).is_ok_and(|slower_us| took.as_micros() >= slower_us);
        if slow && let Some(session) = self.sessions.get(id) {
            let redacted = monitor::redacted(spec.id, args);
            let args = redacted.as_deref().unwrap_or(args);
            self.slow_log.note(seconds, took, args, session, settings.slow_log_len_max);
        }
    }

    /// Records statistics of a finished piece of work.
    pub(super) fn note_done(&mut self, at: At<'_>, id: SessionId, item: &Item, outcome: &Done) {
        match (&item.work, outcome) {
            (Work::One(command), Done::Reply(reply)) => {
                let error = calls::error_text(reply);
                let failed = error.is_some();
                self.note_script_refusal(at, id, command, error.as_ref());
                if !failed && command.spec.flags.has(CommandFlags::READONLY) && command.spec.has_one_key() {
                    let misses = u64::from(calls::is_nothing(reply));
                    self.calls.misses += misses;
                    self.calls.hits += 1 - misses;
                }
                if command.waits().is_some() {
                    if failed {
                        // For ACL LOG, if it has lost its rights meanwhile.
                        let _ = self.check_rights(at, id, (command.spec, &command.args), false);
                    }
                    // The time that it has waited for data says nothing about this node.
                    self.calls.note(command.spec.id, None, failed);
                } else {
                    self.note(at, id, command.spec, &command.args, (item.arrived, failed));
                }
            }
            (Work::Block { commands, .. }, outcome) => {
                if let Done::Block(Some(replies)) = outcome {
                    for (command, reply) in commands.iter().zip(replies) {
                        let error = calls::error_text(reply);
                        self.calls.note(command.spec.id, None, error.is_some());
                        self.note_script_refusal(at, id, command, error.as_ref());
                        if let Some(text) = error {
                            self.counts.errors += 1;
                            self.calls.note_error(&text);
                        }
                    }
                }
                let exec = [Bytes::from_static(b"EXEC")];
                let failed = matches!(outcome, Done::Reply(_));
                self.note(at, id, CommandSpec::of(CommandId::Exec), &exec, (item.arrived, failed));
            }
            (Work::Watch { keys, .. }, outcome) => {
                let spec = CommandSpec::of(CommandId::Watch);
                self.note(at, id, spec, keys, (item.arrived, matches!(outcome, Done::Reply(_))));
            }
            (Work::One(_), _) => {}
        }
    }

    /// Answers input that is not a valid request, after the replies still owed, then closes the session.
    pub fn refuse(&mut self, id: SessionId, reply: Reply) {
        let Some(session) = self.sessions.get_mut(id) else { return };
        if session.holds() {
            // Earlier requests still wait.
            session.refusal = Some(reply);
            return;
        }
        session.begin_request();
        self.answer(id, reply);
        self.hang_up(id);
    }

    /// Closes every session after its last reply and takes no further requests: this node is about to stop.
    pub fn hang_up_all(&mut self) {
        let all: Vec<SessionId> = self.sessions.iter().map(|session| session.id).collect();
        all.into_iter().for_each(|id| self.hang_up(id));
    }

    /// Closes the session after its last reply and takes no further requests from it.
    pub fn hang_up(&mut self, id: SessionId) {
        let Some(session) = self.sessions.get_mut(id) else { return };
        session.closing = true;
        if session.is_done() {
            self.outputs.push_back(Output::Close { session: id });
        }
    }

    /// The client has closed its sending side, and all its requests are here. It may still read the replies.
    pub fn end_of_input(&mut self, id: SessionId) {
        self.announce_end_of_input(id);
        if self.sessions.get(id).is_some_and(|session| !session.closing) {
            self.hang_up(id);
        }
    }

    /// The client has closed its sending side, perhaps behind requests that are not read yet. A client that is blocked is
    /// probably gone: its wait ends, so that it takes no data from others. So it does when it would begin to wait later.
    pub fn announce_end_of_input(&mut self, id: SessionId) {
        let Some(session) = self.sessions.get_mut(id) else { return };
        session.end_announced = true;
        if session.waits_in_line() {
            // At once: a push in the same turn must not hand it an element.
            self.close_at_once(id);
        }
    }

    /// Queues a reply, and sends it if no earlier reply is owed.
    pub(super) fn answer(&mut self, id: SessionId, reply: Reply) {
        let Some(session) = self.sessions.get_mut(id) else { return };
        let (version, muted) = (session.resp, session.muted);
        if session.slots.is_empty() || muted {
            self.send_reply(id, reply, version, muted);
            return;
        }
        session.bytes += reply.bytes_len();
        session.slots.push_back(Slot::Ready { reply, version });
        self.maybe_pause(id);
    }

    fn send_reply(&mut self, session: SessionId, mut reply: Reply, version: ProtocolVersion, muted: bool) {
        if let Some(text) = calls::error_text(&reply) {
            self.counts.errors += 1;
            self.calls.note_error(&text);
        }
        if muted {
            return;
        }
        if let Some(sender) = self.sessions.get_mut(session) {
            if sender.burst_turn != self.turn {
                (sender.burst_turn, sender.burst_bytes) = (self.turn, 0);
            }
            let bytes = reply.bytes_len();
            sender.burst_bytes += bytes;
            self.turn_reply_bytes += bytes;
            let budget = self.fetches.budget();
            if !budget.is_small(bytes) {
                let pieces = PieceEncoder::encode(reply, version).into_iter();
                reply = Reply::Pieces(pieces.map(|piece| budget.charged(piece)).collect());
            }
        }
        self.outputs.push_back(Output::Reply { session, reply, version });
    }

    /// Queues work for a range and a slot for its reply.
    pub(super) fn submit(&mut self, at: At<'_>, id: SessionId, work: Work, transaction: Option<u64>, expects: Expects) {
        let Some(session) = self.sessions.get_mut(id) else { return };
        let (version, muted) = (session.resp, session.muted);
        session.unfenced.note_work(&work);
        let bytes = work.bytes();
        session.bytes += bytes;
        self.waiting_bytes += bytes;
        session.slots.push_back(Slot::Pending { expects, version, muted });
        session.unsent.push_back(Unsent { item: Item { work, version, arrived: at.now.mono }, transaction });
        self.enqueue(id);
        self.maybe_pause(id);
    }

    pub(super) fn maybe_pause(&mut self, id: SessionId) {
        let Some(session) = self.sessions.get_mut(id) else { return };
        if session.waits_too_much() && !session.paused {
            session.paused = true;
            self.outputs.push_back(Output::Pause { session: id });
        }
    }

    /// A session's batch, or the first part of it, is done: sends its replies and the replies that waited behind them.
    pub(super) fn complete(&mut self, at: At<'_>, id: SessionId, first: u64, done: Vec<Done>) {
        let Some(session) = self.sessions.get_mut(id) else { return };
        let Some(outstanding) = session.outstanding.take_if(|outstanding| outstanding.batch.first == first) else {
            return;
        };
        assert!((1..=outstanding.batch.items.len()).contains(&done.len()), "{} outcomes", done.len());
        if outstanding.then.is_some() {
            return self.answer_question(at, id, outstanding, done);
        }
        self.waiting_bytes -= session.finish_batch(&outstanding, done.len());
        session.answered = at.now.mono;
        for (item, outcome) in outstanding.batch.items.iter().zip(done) {
            self.note_done(at, id, item, &outcome);
            self.fulfil(at, id, outcome);
        }
        self.after_outcomes(at, id)
    }

    /// Sends the replies that are ready, resumes held requests, and queues the next batch.
    pub(super) fn after_outcomes(&mut self, at: At<'_>, id: SessionId) {
        self.flush_ready(id);
        if let Some(session) = self.sessions.get_mut(id)
            && session.slots.is_empty()
        {
            session.rest.take_if(|rest| *rest == Rest::Turn);
        }
        while let Some(session) = self.sessions.get_mut(id)
            && !session.holds()
            && let Some(args) = session.backlog.pop_front()
        {
            session.bytes -= bytes_of(&args);
            self.plan(at, id, args);
        }
        if let Some(session) = self.sessions.get_mut(id)
            && !session.holds()
            && let Some(refusal) = session.refusal.take()
        {
            self.refuse(id, refusal);
        }
        self.enqueue(id);
        let Some(session) = self.sessions.get_mut(id) else { return };
        if session.paused && session.waits_little() {
            session.paused = false;
            self.outputs.push_back(Output::Resume { session: id });
        }
        session.closing |= session.closes_behind_reply;
        if session.closing && session.is_done() {
            self.outputs.push_back(Output::Close { session: id });
        }
    }

    fn flush_ready(&mut self, id: SessionId) {
        while let Some(session) = self.sessions.get_mut(id)
            && let Some(slot) = session.slots.pop_front_if(|slot| !matches!(slot, Slot::Pending { .. }))
        {
            match slot {
                Slot::Ready { reply, version } => {
                    session.bytes -= reply.bytes_len();
                    self.send_reply(id, reply, version, false);
                }
                Slot::Void(void) => {
                    session.void_bytes -= void.bytes_len();
                    self.tell_void(id, &void);
                }
                Slot::Pending { .. } => unreachable!("it stays where it is"),
            }
        }
    }

    /// Creates the reply of the first pending slot.
    pub(super) fn fulfil(&mut self, at: At<'_>, id: SessionId, outcome: Done) {
        self.flush_ready(id);
        let Some(session) = self.sessions.get_mut(id) else { return };
        let Some(Slot::Pending { expects, version, muted }) = session.slots.pop_front() else {
            panic!("an outcome came that no reply waits for");
        };
        session.barrier &= !matches!(expects, Expects::Unblocked);
        let reply = match (expects, outcome) {
            (Expects::Versions { transaction, db, keys }, outcome) => {
                session.watches_pending -= 1;
                match outcome {
                    Done::Versions(versions) => {
                        if session.awaits_watched(transaction) {
                            let watched = keys.into_iter().zip(versions);
                            let watched = watched.map(|(key, version)| (transaction, Watched { db, key, version }));
                            session.watched.extend(watched);
                        }
                        Reply::OK
                    }
                    Done::Reply(error) => error,
                    Done::Block(_) => Reply::error(users::NONSENSE),
                }
            }
            (Expects::Exec(parts), outcome) => {
                // An earlier block that needs no barrier must not lift the one of a later block.
                session.barrier &= !parts.iter().any(Part::changes_session);
                match outcome {
                    Done::Block(Some(replies)) => match self.combine(at, id, parts, replies) {
                        (reply, None) => reply,
                        (reply, Some(changes)) => return self.answer_when_obeyed(at, id, reply, changes),
                    },
                    Done::Block(None) => Reply::NullArray,
                    Done::Reply(error) => error,
                    Done::Versions(_) => Reply::error(users::NONSENSE),
                }
            }
            (Expects::Users { what }, outcome) => return self.users_changed(at, id, outcome, what),
            (Expects::Reply | Expects::Unblocked, Done::Reply(reply)) => reply,
            (Expects::Reply | Expects::Unblocked, _) => Reply::error(users::NONSENSE),
        };
        self.send_reply(id, reply, version, muted);
    }
}
