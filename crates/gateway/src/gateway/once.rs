//! KV.ONCE: unwraps the command inside, and names the receipt that its range keeps for it.
//!
//! From here on the request is that command, with [`Command::once`] set. So rights, tracking, the slow log and statistics need nothing else.

use std::sync::Arc;

use bytes::Bytes;
use dstore_kv::describe_receipt;
use dstore_raft::Time;
use dstore_resp::{CommandFlags, CommandId, CommandSpec, Reply, Traits, split_once};
use dstore_wire::{Command, Now, SessionId, Work, has_caller, publishes};

use super::Gateway;
use crate::auth::{may_be_guessing, restricted_user};
use crate::commands::script_kill;
use crate::env::Env;
use crate::fences::changes_subscriptions;
use crate::reply::{OrError, error_text, fail, integer};
use crate::run::CHANGED_KEYS_MAX;
use crate::session::{Blocked, Expects, Multi, OnceOptions, Session};

/// The longest id. It is stored twice for each receipt.
const ID_BYTES_MAX: usize = 128;
/// For how long a receipt is kept without EX, and at most.
const KEEP_S_DEFAULT: u32 = 600;
const KEEP_S_MAX: u32 = 30 * 86_400;

/// An admitted KV.ONCE.
struct OnceRequest {
    options: OnceOptions,
    /// The row of the command inside, and the position of its name. None if the request only marks a MULTI.
    inner: Option<(&'static CommandSpec, usize)>,
}

impl Gateway {
    /// Starts a request of KV.ONCE, whose own arity is checked.
    #[inline(never)]
    pub(super) fn start_once(&mut self, env: Env<'_>, id: SessionId, mut args: Vec<Bytes>) {
        let OnceRequest { options, inner } = match self.admit_once(env, id, &args) {
            Ok(request) => request,
            Err(refusal) => return self.reject(id, &args[0], refusal),
        };
        if let Some((reason, until)) = self.once_must_wait(env, id, inner, &args) {
            return self.sessions.defer(id, args, reason, until, &mut self.out);
        }
        let (spec, at) = inner.unwrap_or((CommandSpec::of(CommandId::KvOnce), 0));
        args.drain(..at);
        let Some(session) = self.sessions.get_mut(id) else { return };
        session.client.note_command(spec);
        session.begin_request();
        self.stats.count_commands(usize::from(session.client.is_counted()));
        if session.transaction.is_open() {
            session.transaction.set_once(options);
            let reply =
                session.transaction.queue(spec, args, self.settings.limits().multi_bytes_max, self.auth.databases());
            return self.answer(id, reply);
        }
        let (db, version, user) = (session.client.db, session.client.resp, restricted_user(session, spec));
        let mut command = Command { version, user, ..Command::new(spec, args, db) };
        attach_receipt(std::slice::from_mut(&mut command), false, &options, session);
        self.announce_command(env.now, id, &mut command);
        self.submit(env, id, Work::One(command), None, Expects::Reply);
    }

    fn once_must_wait(
        &mut self,
        env: Env<'_>,
        id: SessionId,
        inner: Option<(&'static CommandSpec, usize)>,
        args: &[Bytes],
    ) -> Option<(Blocked, Time)> {
        let (spec, at) = inner?;
        self.must_wait(env, id, spec, &args[at..])
    }

    fn admit_once(&mut self, env: Env<'_>, id: SessionId, args: &[Bytes]) -> OrError<OnceRequest> {
        let (seconds, inner) = split_once(args);
        let options = parse_options(&args[1], seconds)?;
        let multi = self.sessions.get(id).and_then(|session| session.transaction.multi());
        if multi.is_some_and(|multi| !multi.commands().is_empty()) {
            return fail("ERR KV.ONCE must be the first command of a MULTI, and then covers all of it");
        } else if inner.is_empty() {
            let marks_multi = multi.map(|_| OnceRequest { options, inner: None });
            return marks_multi
                .ok_or_else(|| Reply::error("ERR KV.ONCE needs a command, except at the start of a MULTI"));
        }
        if let Some(session) = self.sessions.get_mut(id).filter(|session| session.transaction.is_open()) {
            // The command is admitted as one of a MULTI that has an id.
            session.transaction.set_once(options.clone());
        }
        let spec = self.admit(env, id, inner)?;
        let name = || spec.full_name.replace('|', " ").to_ascii_uppercase();
        let may_wait = spec.flags.has(CommandFlags::BLOCKING) && Command::new(spec, inner.to_vec(), 0).may_wait();
        let request = OnceRequest { options, inner: Some((spec, args.len() - inner.len())) };
        if self.sessions.get(id).is_some_and(|session| is_queued(session, spec, inner)) {
            Ok(request)
        } else if may_wait || spec.id == CommandId::KvWatch {
            fail(format!("ERR KV.ONCE does not take {}, which could wait for longer than its receipt is kept", name()))
        } else if !spec.is_evaluated() || script_kill::is_kill(spec.id) || !(spec.writes() || has_caller(spec)) {
            fail(format!("ERR KV.ONCE takes a write, a script or a function, and {} is none of these", name()))
        } else if inner.len() > CHANGED_KEYS_MAX && spec.keys(inner).count() > CHANGED_KEYS_MAX {
            fail(format!("ERR too many keys: one command may change {CHANGED_KEYS_MAX}; use several commands"))
        } else {
            self.refusal_of_read(id, !has_effects(spec)).map_or(Ok(request), Err)
        }
    }

    /// Fails if a MULTI has an id, and its user has lost the right to one of its commands. It would otherwise run without that
    /// command, and so no longer match its receipt.
    pub(super) fn check_rights_of_once(&mut self, now: Now, id: SessionId) -> OrError<()> {
        let Some(session) = self.sessions.get(id) else { return Ok(()) };
        let Some(multi) = session.transaction.multi().filter(|it| it.once().is_some()) else { return Ok(()) };
        if session.user().is_unrestricted() {
            return Ok(());
        }
        let only_reads = !multi.any(has_effects);
        let commands = multi
            .with_databases(session.client.db, self.auth.databases())
            .map(|(db, spec, args)| Command::new(spec, args.to_vec(), db));
        let denied = Vec::from_iter(commands).iter().find_map(|it| self.recheck(now, id, it, true));
        let Some(refusal) = denied.map(|it| it.reply_in_exec()).or_else(|| self.refusal_of_read(id, only_reads)) else {
            return Ok(());
        };
        self.sessions.get_mut(id).into_iter().for_each(|session| session.transaction.end());
        let why = String::from_utf8_lossy(error_text(&refusal).unwrap_or_default()).into_owned();
        fail(format!("EXECABORT Transaction discarded because of: {why}"))
    }

    /// A request that `only_reads` needs the right to KV.ONCE itself. Otherwise a user who may not write could fill the budget.
    fn refusal_of_read(&self, id: SessionId, only_reads: bool) -> Option<Reply> {
        let (session, spec) = (self.sessions.get(id).filter(|_| only_reads)?, CommandSpec::of(CommandId::KvOnce));
        session.user().check(spec, &[Bytes::from_static(spec.full_name.as_bytes())], session.client.db).err()?;
        Some(Reply::error("NOPERM a request that only reads needs the permission to run the 'kv.once' command"))
    }
}

/// Whether a command may write or publish.
fn has_effects(spec: &CommandSpec) -> bool {
    spec.writes() && spec.id != CommandId::KvOnce
        || has_caller(spec) && !spec.flags.has(CommandFlags::READONLY)
        || publishes(spec)
}

/// Whether a command joins an open MULTI. The id is then that of the MULTI, so the command need not write.
fn is_queued(session: &Session, spec: &CommandSpec, args: &[Bytes]) -> bool {
    let is_excluded = spec.traits.has(Traits::CONTROLS) || spec.id == CommandId::KvOnce;
    session.transaction.is_open() && !is_excluded && !may_be_guessing(session, spec.id, args)
}

fn parse_options(id: &Bytes, seconds: Option<&Bytes>) -> OrError<OnceOptions> {
    if !(1..=ID_BYTES_MAX).contains(&id.len()) {
        return fail(format!("ERR the id of KV.ONCE must have 1 to {ID_BYTES_MAX} bytes"));
    }
    let seconds = seconds.map_or(Ok(KEEP_S_DEFAULT.into()), |seconds| integer(seconds))?;
    match u32::try_from(seconds) {
        Ok(keep_s @ 1..=KEEP_S_MAX) => Ok(OnceOptions { id: id.clone(), keep_s }),
        _ => fail(format!("ERR invalid expire time in 'kv.once' command: it must be 1 to {KEEP_S_MAX} seconds")),
    }
}

/// Makes the commands that go to a range run at most once together.
pub(super) fn attach_receipt(commands: &mut [Command], is_multi: bool, options: &OnceOptions, session: &Session) {
    let all = commands.iter().map(|command| (command.db, command.spec, &command.args[..]));
    let once = describe_receipt((session.user().name(), &options.id), options.keep_s, is_multi, all);
    if let Some(first) = commands.first_mut() {
        first.once = Some(Arc::new(once));
    }
}

/// Fails if a command may not be queued in this MULTI. The receipt does not cover what the gateway does, so a repeat would do that again.
pub(super) fn check_fits_receipt(multi: &Multi, spec: &CommandSpec) -> OrError<()> {
    let has_effect = !spec.is_evaluated() && (spec.flags.has(CommandFlags::ADMIN) || changes_subscriptions(spec));
    if has_effect && multi.once().is_some() {
        return fail(format!("ERR Command '{}' is not allowed inside a transaction with KV.ONCE", spec.full_name));
    }
    Ok(())
}
