//! Transactions: MULTI, WATCH, EXEC and DISCARD.

use bytes::Bytes;
use dstore_resp::{CommandId, CommandSpec, Reply};
use dstore_wire::{Command, SessionId, Work, bytes_of, publishes};

use super::audit::text_of;
use super::fences::leader_publishes_for;
use super::state::Gateway;
use super::users;
use crate::at::At;
use crate::connection;
use crate::session::Multi;
use crate::slot::{Expects, Part};

/// Commands queued by one MULTI, or the number of their keys: no other client is served while they run. Their bytes are
/// limited too, by the maximum request size.
const MULTI_COMMANDS_MAX: usize = 100_000;
/// The weight of a command that scans keys.
const WALK_WEIGHT: usize = 1_000;

/// Maximum size of the replies that the gateway makes for one transaction, such as those of INFO. Also bounds the time for them.
const BYTES_HERE_MAX: usize = 8 << 20;

/// The weight of a command within a MULTI.
fn weight(spec: &CommandSpec, args: &[Bytes]) -> usize {
    if spec.walks() { WALK_WEIGHT } else { spec.keys(args).count().max(1) }
}

impl Gateway {
    pub(super) fn multi(&mut self, id: SessionId) -> Reply {
        let Some(session) = self.sessions.get_mut(id) else { return Reply::Null };
        if session.multi.is_some() {
            return Reply::error("ERR MULTI calls can not be nested");
        }
        session.multi = Some(Multi::default());
        Reply::OK
    }

    pub(super) fn queue(&mut self, id: SessionId, spec: &'static CommandSpec, args: Vec<Bytes>) -> Reply {
        let bytes_max = self.limits.multi_bytes_max;
        let guesses = self.may_guess(id, spec.id, &args);
        let Some(multi) = self.sessions.get_mut(id).and_then(|session| session.multi.as_mut()) else {
            return Reply::Null;
        };
        if guesses {
            // EXEC would check them all at once, without the pause after a wrong one.
            multi.aborted = true;
            return Reply::error("ERR a user with restricted rights cannot give a password inside MULTI");
        }
        let bytes = bytes_of(&args);
        let weight = weight(spec, &args);
        if multi.weight + weight > MULTI_COMMANDS_MAX || multi.bytes + bytes > bytes_max {
            multi.aborted = true;
            return Reply::error(format!(
                "ERR the transaction is too large: it may hold {MULTI_COMMANDS_MAX} commands, or keys of commands, and \
                 {bytes_max} bytes"
            ));
        }
        if !multi.aborted {
            multi.bytes += bytes;
            multi.args += args.len();
            multi.weight += weight;
            multi.commands.push((spec, args));
        }
        Reply::Simple("QUEUED")
    }

    pub(super) fn discard(&mut self, id: SessionId) -> Reply {
        let Some(session) = self.sessions.get_mut(id) else { return Reply::Null };
        if session.multi.is_none() {
            return Reply::error("ERR DISCARD without MULTI");
        }
        session.end_transaction();
        Reply::OK
    }

    /// WATCH key [key ...]: the range returns the versions after everything that is logged. If one of those entries is
    /// lost, EXEC finds another version and does nothing.
    pub(super) fn watch(&mut self, at: At<'_>, id: SessionId, mut args: Vec<Bytes>) {
        let Some(session) = self.sessions.get_mut(id) else { return };
        if session.multi.is_some() {
            return self.answer(id, Reply::error("ERR WATCH inside MULTI is not allowed"));
        }
        let keys = args.split_off(1);
        let (db, transaction) = (session.db, session.transaction);
        session.watches_pending += 1;
        let expects = Expects::Versions { transaction, db, keys: keys.clone() };
        self.submit(at, id, Work::Watch { db, keys }, None, expects);
    }

    /// EXEC: the commands on data go to the range as one block; the others run here after it has succeeded.
    pub(super) fn exec(&mut self, at: At<'_>, id: SessionId) {
        let Some(session) = self.sessions.get_mut(id) else { return };
        let Some(multi) = session.multi.take() else {
            self.answer(id, Reply::error("ERR EXEC without MULTI"));
            return;
        };
        if multi.aborted {
            session.unwatch();
            self.answer(id, Reply::error("EXECABORT Transaction discarded because of previous errors."));
            return;
        }
        self.counts.commands += multi.commands.len() as u64;
        let (watches, transaction) = (session.watches(), session.transaction);
        let is_first = session.slots.is_empty();
        session.transaction += 1;
        let first_db = session.db;
        let (mut commands, mut parts) = (Vec::new(), Vec::with_capacity(multi.commands.len()));
        let mut db = first_db;
        let leader_publishes = multi.publishes() && leader_publishes_for(at, &multi);
        for (spec, args) in multi.commands {
            // The rights may have changed since the command was queued.
            if let Err(denied) = self.check_rights(at, id, (spec, &args), true) {
                parts.push(Part::Refused(denied.reply_in_exec()));
                continue;
            }
            self.show(at, id, spec, &args, db);
            if spec.is_evaluated() {
                let user = self.caller(id, spec);
                commands.push(Command { spec, args, db, user });
                parts.push(Part::Range);
                continue;
            }
            if leader_publishes && publishes(spec) {
                let counted = self.count_receivers(spec.id, &args);
                commands.extend(counted.is_ok().then_some(Command { spec, args, db, user: None }));
                parts.push(counted.map_or_else(Part::Refused, Part::Published));
                continue;
            }
            if let Some(change) = users::change(&self.accounts, spec, &args) {
                commands.push(change);
                parts.push(Part::Users { what: text_of(&args) });
                continue;
            }
            if spec.id == CommandId::Select
                && let Ok(selected) = connection::database(&args[1])
            {
                db = selected;
            }
            parts.push(Part::Here(Command { spec, args, db, user: None }));
        }
        // Behind other requests it waits for its turn, so that a PUBLISH in it does not overtake them.
        if commands.is_empty() && !watches && is_first {
            let (reply, _) = self.combine(at, id, parts, Vec::new());
            self.answer(id, reply);
            return;
        }
        if let Some(session) = self.sessions.get_mut(id) {
            session.barrier = parts.iter().any(Part::changes_session);
        }
        self.track_reads(id, commands.iter().map(|command| (command.spec, &command.args[..])));
        let work = Work::Block { watched: Vec::new(), commands };
        self.submit(at, id, work, Some(transaction), Expects::Exec(parts));
    }

    /// The replies of a transaction: merges those of the range with those made here. Also how often users were changed, if it
    /// has changed them.
    pub(super) fn combine(
        &mut self,
        at: At<'_>,
        id: SessionId,
        parts: Vec<Part>,
        replies: Vec<Reply>,
    ) -> (Reply, Option<u64>) {
        if parts.iter().all(|part| matches!(part, Part::Range)) {
            return (Reply::Array(replies), None);
        }
        let (mut of_range, mut changes) = (replies.into_iter(), None);
        let mut all = Vec::with_capacity(parts.len());
        let mut bytes_here = 0;
        for part in parts {
            all.push(match part {
                Part::Range => of_range.next().unwrap_or(Reply::Null),
                Part::Published(receivers) => {
                    of_range.next();
                    receivers
                }
                Part::Here(_) if bytes_here > BYTES_HERE_MAX => Reply::error(
                    "ERR not executed: the replies of the transaction about this node are too large together",
                ),
                Part::Here(command) => {
                    let reply = self.answer_here(at, id, &command);
                    bytes_here += reply.bytes_len();
                    reply
                }
                Part::Users { what } => {
                    let (reply, changed) = users::unpack(of_range.next().unwrap_or(Reply::Null));
                    if changed.is_some() {
                        self.audit(id, "changed", || what);
                        changes = changed;
                    }
                    reply
                }
                Part::Refused(refusal) => refusal,
            });
        }
        (Reply::Array(all), changes)
    }
}
