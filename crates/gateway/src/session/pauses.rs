//! [`Pauses`]: the requests that CLIENT PAUSE and KV.PAUSE hold back on this node, and until when.

use std::time::Duration;

use bytes::Bytes;
use dstore_kv::PausedKeys;
use dstore_raft::Time;
use dstore_resp::{CommandId, CommandSpec, DatabaseCount, Wrapped, resolve};

use super::{Blocked, Session};
use crate::env::Env;

/// The requests that a pause holds back.
#[derive(Debug, PartialEq)]
pub(crate) enum Held {
    Everything,
    Writes,
    WritesTo(PausedKeys),
}

/// The pauses of a node. They end by themselves, so a client that dies leaves none behind.
#[derive(Debug, Default)]
pub(crate) struct Pauses {
    /// Each with its end. At most one concerns all keys.
    each: Vec<(Held, Time)>,
    /// The latest of these ends. Outside of a pause, requests read nothing else.
    until: Time,
}

impl Pauses {
    /// If two pauses of the same keys overlap, the later end and the stricter mode apply.
    pub(crate) fn begin(&mut self, now: Time, length: Duration, held: Held) {
        self.each.retain(|(_, until)| *until > now);
        self.until = self.until.max(now + length);
        match self.each.iter_mut().find(|(old, _)| old.keys() == held.keys()) {
            Some((old, until)) => {
                *until = (*until).max(now + length);
                if held == Held::Everything {
                    *old = held;
                }
            }
            None => self.each.push((held, now + length)),
        }
    }

    /// Ends the pause of these keys, or all pauses.
    pub(super) fn end(&mut self, keys: Option<&PausedKeys>) {
        self.each.retain(|(held, _)| keys.is_some() && held.keys() != keys);
        self.until = self.each.iter().map(|(_, until)| *until).max().unwrap_or_default();
    }

    /// Whether any request may have to wait.
    #[inline]
    pub(crate) fn is_any(&self, now: Time) -> bool {
        self.until > now
    }

    fn current(&self, now: Time) -> impl Iterator<Item = &(Held, Time)> {
        self.each.iter().filter(move |(_, until)| *until > now)
    }

    pub(crate) fn hold_all_writes(&self, now: Time) -> bool {
        self.current(now).any(|(held, _)| held.keys().is_none())
    }

    pub(crate) fn hold_reads(&self, now: Time) -> bool {
        self.current(now).any(|(held, _)| *held == Held::Everything)
    }

    /// The keys of each pause that concerns only some.
    pub(crate) fn selections(&self, now: Time) -> impl Iterator<Item = &PausedKeys> {
        self.current(now).filter_map(|(held, _)| held.keys())
    }

    /// Until when a pause holds a request. CLIENT UNPAUSE is never held. (In Redis it is, so no client can end a pause of all commands.)
    pub(crate) fn holds_until(
        &self,
        env: Env<'_>,
        databases: DatabaseCount,
        session: &Session,
        (spec, args): (&CommandSpec, &[Bytes]),
    ) -> Option<Time> {
        if !self.is_any(env.now.mono) || spec.id == CommandId::ClientUnpause || session.client.is_internal {
            return None;
        }
        let holds =
            |held: &Held| *held == Held::Everything || writes(env, databases, session, (spec, args), held.keys());
        self.current(env.now.mono).find(|(held, _)| holds(held)).map(|(_, until)| *until)
    }
}

impl Held {
    fn keys(&self) -> Option<&PausedKeys> {
        if let Held::WritesTo(keys) = self { Some(keys) } else { None }
    }
}

impl Session {
    /// Whether it waits for a pause, with a write to these keys.
    pub(crate) fn is_held_for(&self, env: Env<'_>, databases: DatabaseCount, keys: &PausedKeys) -> bool {
        let request = self.backlog.front().filter(|_| self.blocked == Some(Blocked::Paused));
        request
            .map(|args| Wrapped::split(args).inner)
            .filter(|args| !args.is_empty())
            .is_some_and(|args| resolve(args).is_ok_and(|spec| writes(env, databases, self, (spec, args), Some(keys))))
    }
}

/// Whether a session's next request writes: anything, or one of `keys`.
fn writes(
    env: Env<'_>,
    databases: DatabaseCount,
    session: &Session,
    (spec, args): (&CommandSpec, &[Bytes]),
    keys: Option<&PausedKeys>,
) -> bool {
    let is_write = |db: u8, spec: &CommandSpec, args: &[Bytes]| {
        is_replicated(env, spec, args) && keys.is_none_or(|keys| keys.concern(db, spec, args))
    };
    match session.transaction.multi().filter(|_| spec.id == CommandId::Exec) {
        Some(multi) => {
            multi.with_databases(session.client.db, databases).any(|(db, spec, args)| is_write(db, spec, args))
        }
        None => is_write(session.next_db(), spec, args),
    }
}

/// Whether Redis may pass a command on to its replicas. CLIENT PAUSE WRITE holds those.
fn is_replicated(env: Env<'_>, spec: &CommandSpec, args: &[Bytes]) -> bool {
    match spec.parent.unwrap_or(spec.id) {
        CommandId::Publish | CommandId::SPublish | CommandId::PfCount => true,
        CommandId::Script => false,
        CommandId::Eval | CommandId::EvalSha | CommandId::FCall => !env.node.declares_no_writes(spec.id, &args[1]),
        _ => spec.writes(),
    }
}
