//! Unwraps the command inside KV.ONCE and KV.ATOMIC.
//!
//! From here on the request is that command, with [`Command::once`] or [`Command::atomic_position`] set. So rights, tracking, the slow log
//! and statistics need nothing else.

use std::num::NonZeroU32;

use bytes::Bytes;
use dstore_resp::{CommandFlags, CommandId, CommandSpec, Traits, Wrapped};
use dstore_wire::{Command, SessionId, Work, has_caller};

use super::Gateway;
use super::atomic::check_level;
use super::once::{attach_receipt, has_effects, parse_options};
use crate::auth::{may_be_guessing, restricted_user};
use crate::commands::script_kill;
use crate::env::Env;
use crate::reply::{OrError, fail};
use crate::session::{Expects, OnceOptions, Session, level_20};

/// An admitted request that begins with a wrapper.
struct WrappedRequest {
    once: Option<OnceOptions>,
    is_atomic: bool,
    /// The row of the command inside, and the position of its name. A request that only marks a MULTI has the wrapper's row, and 0.
    command: (&'static CommandSpec, usize),
}

impl Gateway {
    /// Starts a request that begins with a wrapper, whose own arity is checked.
    #[inline(never)]
    pub(super) fn start_wrapped(&mut self, env: Env<'_>, id: SessionId, mut args: Vec<Bytes>) {
        let WrappedRequest { once, is_atomic, command: (spec, at) } = match self.admit_wrapped(env, id, &args) {
            Ok(request) => request,
            Err(refusal) => return self.reject(id, &args[0], refusal),
        };
        if !spec.id.is_wrapper()
            && let Some((reason, until)) = self.must_wait(env, id, spec, &args[at..])
        {
            return self.sessions.defer(id, args, reason, until, &mut self.out);
        }
        args.drain(..at);
        let Some(session) = self.sessions.get_mut(id) else { return };
        session.client.note_command(spec);
        session.begin_request();
        self.stats.count_commands(usize::from(session.client.is_counted()));
        if session.transaction.is_open() {
            let reply =
                session.transaction.queue(spec, args, self.settings.limits().multi_bytes_max, self.auth.databases());
            return self.answer(id, reply);
        }
        let (db, version, user) = (session.client.db, session.client.resp, restricted_user(session, spec));
        let atomic_position = is_atomic.then_some(NonZeroU32::MIN);
        let mut command = Command { version, user, atomic_position, ..Command::new(spec, args, db) };
        if let Some(options) = once {
            attach_receipt(std::slice::from_mut(&mut command), false, &options, session);
        }
        self.announce_command(env.now, id, &mut command);
        self.submit(env, id, Work::One(command), None, Expects::Reply);
    }

    fn admit_wrapped(&mut self, env: Env<'_>, id: SessionId, args: &[Bytes]) -> OrError<WrappedRequest> {
        let Wrapped { id: once_id, seconds, is_atomic, inner } = Wrapped::split(args);
        let once = once_id.map(|once_id| parse_options(once_id, seconds)).transpose()?;
        if is_atomic {
            check_level(env)?;
        }
        let wrapper = CommandSpec::of(if once.is_some() { CommandId::KvOnce } else { CommandId::KvAtomic });
        let name = || wrapper.full_name.to_ascii_uppercase();
        let multi = self.sessions.get(id).and_then(|session| session.transaction.multi());
        // Only the other wrapper may come earlier.
        if multi.is_some_and(|multi| multi.any(|spec| !spec.id.is_wrapper() || spec.id == wrapper.id)) {
            return fail(format!("ERR {} must be the first command of a MULTI, and then covers all of it", name()));
        } else if inner.is_empty() && multi.is_none() {
            return fail(format!("ERR {} needs a command, except at the start of a MULTI", name()));
        }
        if let Some(session) = self.sessions.get_mut(id) {
            // The command is admitted as one of a MULTI that has these wrappers.
            session.transaction.wrap(once.clone(), is_atomic);
        }
        if inner.is_empty() {
            return Ok(WrappedRequest { once, is_atomic, command: (wrapper, 0) });
        }
        let spec = self.admit(env, id, inner)?;
        if !self.sessions.get(id).is_some_and(|session| is_queued(session, spec, inner)) {
            check_can_be_wrapped(wrapper, spec, inner)?;
            level_20::check_key_count(spec, inner, false, || env.node.feature_level())?;
            self.refusal_of_read(id, once.is_some() && !has_effects(spec)).map_or(Ok(()), Err)?;
        }
        Ok(WrappedRequest { once, is_atomic, command: (spec, args.len() - inner.len()) })
    }
}

/// Whether a command joins an open MULTI. The wrappers are then those of the MULTI, so the command need not write.
fn is_queued(session: &Session, spec: &CommandSpec, args: &[Bytes]) -> bool {
    let is_excluded = spec.traits.has(Traits::CONTROLS) || spec.id.is_wrapper();
    session.transaction.is_open() && !is_excluded && !may_be_guessing(session, spec.id, args)
}

/// Fails if a wrapper does not take this command outside of a MULTI.
fn check_can_be_wrapped(wrapper: &CommandSpec, spec: &'static CommandSpec, args: &[Bytes]) -> OrError<()> {
    let name = |spec: &CommandSpec| spec.full_name.replace('|', " ").to_ascii_uppercase();
    let may_wait = spec.flags.has(CommandFlags::BLOCKING) && Command::new(spec, args.to_vec(), 0).may_wait();
    if may_wait || spec.id == CommandId::KvWatch {
        let how_long = if wrapper.id == CommandId::KvOnce { " for longer than its receipt is kept" } else { "" };
        fail(format!("ERR {} does not take {}, which could wait{how_long}", name(wrapper), name(spec)))
    } else if !spec.is_evaluated() || script_kill::is_kill(spec.id) || !(spec.writes() || has_caller(spec)) {
        fail(format!(
            "ERR {} takes a write, a script or a function, and {} is none of these",
            name(wrapper),
            name(spec)
        ))
    } else {
        Ok(())
    }
}
