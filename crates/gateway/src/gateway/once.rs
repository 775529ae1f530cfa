//! The gateway's share in KV.ONCE: its options and rights, and the name of the receipt that a range keeps for the request.

use std::sync::Arc;

use bytes::Bytes;
use dstore_kv::describe_receipt;
use dstore_resp::{CommandFlags, CommandId, CommandSpec, Reply};
use dstore_wire::{Command, Now, SessionId, has_caller, publishes};

use super::Gateway;
use crate::fences::changes_subscriptions;
use crate::reply::{OrError, error_text, fail, integer};
use crate::session::{Multi, OnceOptions, Session};

/// The longest id. It is stored twice for each receipt.
const ID_BYTES_MAX: usize = 128;
/// For how long a receipt is kept without EX, and at most.
const KEEP_S_DEFAULT: u32 = 600;
const KEEP_S_MAX: u32 = 30 * 86_400;

impl Gateway {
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
    pub(super) fn refusal_of_read(&self, id: SessionId, only_reads: bool) -> Option<Reply> {
        let (session, spec) = (self.sessions.get(id).filter(|_| only_reads)?, CommandSpec::of(CommandId::KvOnce));
        session.user().check(spec, &[Bytes::from_static(spec.full_name.as_bytes())], session.client.db).err()?;
        Some(Reply::error("NOPERM a request that only reads needs the permission to run the 'kv.once' command"))
    }
}

/// Whether a command may write or publish.
pub(super) fn has_effects(spec: &CommandSpec) -> bool {
    spec.writes() && !spec.id.is_wrapper()
        || has_caller(spec) && !spec.flags.has(CommandFlags::READONLY)
        || publishes(spec)
}

pub(super) fn parse_options(id: &Bytes, seconds: Option<&Bytes>) -> OrError<OnceOptions> {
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
    let is_atomic = commands.iter().any(Command::is_atomic);
    let all = commands.iter().map(|command| (command.db, command.spec, &command.args[..]));
    let once = describe_receipt((session.user().name(), &options.id), options.keep_s, (is_multi, is_atomic), all);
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
