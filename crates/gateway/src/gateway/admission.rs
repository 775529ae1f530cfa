//! The checks that every command passes, whether it comes alone, in a run or ahead of a blocking pop; and again after a change of users.

use bytes::Bytes;
use dstore_acl::{Denied, User};
use dstore_raft::Time;
use dstore_resp::{CommandId, CommandSpec, Reply};
use dstore_wire::{Command, SessionLane, Work};

use super::Gateway;
use super::console::needs_no_right;
use crate::auth::{Refusal, restricted_user};
use crate::env::Env;
use crate::reply::error_text;
use crate::session::Session;

/// Why a command is not admitted.
pub(super) enum Objection {
    /// The user lacks a right.
    Denied(Denied),
    /// Any other reason, as the error for the client.
    Error(Reply),
}

impl Objection {
    pub(super) fn reply(self, user: &User, spec: &CommandSpec) -> Reply {
        match self {
            Objection::Denied(denied) => denied.reply(user.name(), spec),
            Objection::Error(reply) => reply,
        }
    }
}

/// Checks a command for the database `db`. `user` is none if the command needs no rights, or its user has all.
#[inline(always)]
pub(super) fn check_command(
    user: Option<&User>,
    (spec, args, db): (&CommandSpec, &[Bytes], u8),
) -> Result<(), Objection> {
    if let Some(user) = user {
        user.check(spec, args, db).map_err(Objection::Denied)?;
        user.refuses_options(spec, args, db).map_or(Ok(()), |reply| Err(Objection::Error(reply)))?;
    }
    Ok(())
}

impl Gateway {
    /// Whether nothing on this node holds a session's plain commands back. This alone decides it, for runs and for single commands.
    #[inline]
    pub(super) fn lets_plain_commands_pass(&self, now: Time, session: &Session) -> bool {
        !(self.auth.is_in_doubt(now)
            || self.handover.is_some()
            || self.migrating_since.is_some()
            || self.sessions.pauses.is_any(now)
            || (session.paths.published && !self.pubsub.is_unused()))
    }

    /// Checks the sub-batch of a lane by its session's current user, before it is sent. False if it was answered with an error instead.
    #[cold]
    pub(super) fn readmit(&mut self, env: Env<'_>, lane: SessionLane) -> bool {
        let Some(session) = self.sessions.get(lane.session()) else { return true };
        let (user, mut refusal) = (session.user(), None);
        let mut check = |command: &mut Command, in_multi: bool| {
            let Command { spec, args, db, .. } = &*command;
            let checked = check_command((!needs_no_right(session, spec)).then_some(&**user), (spec, args, *db));
            if let Err(Objection::Denied(denied)) = checked {
                refusal = Some(Refusal::new(denied, (spec, args), user.name(), in_multi));
            }
            let checked = checked.map_err(|objection| objection.reply(user, spec));
            command.user = command.user.take().or_else(|| restricted_user(session, command.spec));
            checked.map_err(|reply| String::from_utf8_lossy(error_text(&reply).unwrap_or_default()).into_owned())
        };
        let finished = self.dispatcher.sender.readmit(lane, |work| match work {
            Work::One(command) => check(command, false),
            Work::Block { commands, .. } => (commands.iter_mut().try_for_each(|command| check(command, true)))
                .map_err(|why| format!("EXECABORT Transaction discarded because of: {why}")),
            Work::Watch { db, keys } => {
                let args = std::iter::once(Bytes::from_static(b"WATCH")).chain(keys.iter().cloned()).collect();
                check(&mut Command::new(CommandSpec::of(CommandId::Watch), args, *db), false)
            }
        });
        let Some(finished) = finished else { return true };
        // The outcome of a blocking command is logged when it is finished.
        if let Some(refusal) = refusal.filter(|_| finished.batch.waiting_command().is_none()) {
            self.log_refusal(env.now, lane.session(), refusal);
        }
        self.finish(env, Some(finished));
        false
    }
}
