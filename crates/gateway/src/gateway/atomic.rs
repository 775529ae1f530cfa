//! The gateway's share in KV.ATOMIC. The evaluator discards the writes at an error of a command on data.
//!
//! The commands that the gateway answers itself run after the others have committed. So an atomic MULTI takes only those whose errors are
//! known in advance, and EXEC looks for these errors first.

use std::num::NonZeroU32;

use dstore_kv::{DISCARDED_TRANSACTION, describe_failure, discarded_transaction};
use dstore_resp::{CommandId, CommandSpec, Reply, Traits};
use dstore_wire::{Command, Now, SessionId, Work, publishes};

use super::Gateway;
use crate::auth::Refusal;
use crate::commands::connection;
use crate::env::Env;
use crate::pubsub::Topic;
use crate::reply::{OrError, database, error_text, fail};
use crate::session::Multi;

/// The first feature level at which every leader knows KV.ATOMIC. An older one would keep the writes.
const ATOMIC_LEVEL: u32 = 21;

pub(super) fn check_level(env: Env<'_>) -> OrError<()> {
    if env.node.feature_level() < ATOMIC_LEVEL {
        return fail(
            "ERR not executed: KV.ATOMIC works once the upgrade is final: run `dstore cluster upgrade --finalize`",
        );
    }
    Ok(())
}

/// Fails if a command may not be queued in this MULTI, because it could fail after the commit.
pub(super) fn check_can_be_discarded(multi: &Multi, spec: &CommandSpec) -> OrError<()> {
    use CommandId::{Echo, Ping, Select, Time, Unwatch};
    let is_not_queued = spec.traits.has(Traits::CONTROLS);
    let is_checked_first = matches!(spec.id, Select | Ping | Echo | Time | Unwatch) || publishes(spec);
    if !multi.is_atomic() || spec.is_evaluated() || spec.id.is_wrapper() || is_not_queued || is_checked_first {
        return Ok(());
    }
    fail(format!("ERR Command '{}' is not allowed inside a transaction with KV.ATOMIC", spec.full_name))
}

impl Gateway {
    /// Discards an atomic MULTI if its user has lost the right to a command, or if a command that this node answers would fail.
    pub(super) fn check_atomic_multi(&mut self, now: Now, id: SessionId) -> OrError<()> {
        let Some(session) = self.sessions.get(id) else { return Ok(()) };
        let Some(multi) = session.transaction.multi().filter(|it| it.is_atomic() && !it.is_aborted()) else {
            return Ok(());
        };
        let is_restricted = !session.user().is_unrestricted();
        let suspects: Vec<_> = std::iter::successors(Some(NonZeroU32::MIN), |position| position.checked_add(1))
            .zip(multi.with_databases(session.client.db, self.auth.databases()))
            .filter(|(_, (_, spec, _))| is_restricted || !spec.is_evaluated())
            .map(|(position, (db, spec, args))| (position, Command::new(spec, args.to_vec(), db)))
            .collect();
        for (position, command) in suspects {
            if let Some(Reply::Error(text)) = self.foresee_reply(now, id, &command) {
                self.sessions.get_mut(id).into_iter().for_each(|session| session.transaction.end());
                return Err(discarded_transaction(&describe_failure(&text, position, command.spec)));
            }
        }
        Ok(())
    }

    /// The reply of a queued command, if it is known before the command runs and may be an error.
    fn foresee_reply(&mut self, now: Now, id: SessionId, command: &Command) -> Option<Reply> {
        if let Some(denied) = self.recheck(now, id, command, true) {
            return Some(denied.reply_in_exec());
        }
        match command.spec.id {
            CommandId::Select => database(&command.args[1], self.auth.databases()).err(),
            CommandId::Ping => Some(connection::ping(&command.args, false)),
            id if publishes(command.spec) => {
                Topic::to_publish(id, &command.args[1], &command.args[2], &self.settings.limits().commands).err()
            }
            _ => None,
        }
    }

    /// Logs the refusal of a script's call, if that is the `error` for which a MULTI was discarded.
    #[cold]
    pub(super) fn log_refusal_in_discarded(&mut self, now: Now, id: SessionId, work: &Work, error: &Reply) {
        let cause = error_text(error).and_then(|text| text.strip_prefix(DISCARDED_TRANSACTION));
        let user = work.commands().iter().find_map(|command| command.user.as_ref());
        if let Some(refusal) = cause.zip(user).and_then(|(cause, user)| Refusal::in_script(cause, user)) {
            self.log_refusal(now, id, refusal);
        }
    }
}
