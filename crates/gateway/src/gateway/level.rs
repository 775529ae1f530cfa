//! Requests that come just before this node learns the feature level that they need.
//!
//! That happens in the first moments of a new cluster, and right after a crash. Such a request waits, because the error "cannot be used
//! yet" would wrongly tell the operator to finish an upgrade.

use std::time::Duration;

use bytes::Bytes;
use dstore_kv::{Features, NO_REDIS_8, RECEIPT_LEVEL_UNKNOWN};
use dstore_raft::Time;
use dstore_resp::{CommandId, CommandSpec, Reply, resolve, split_once};
use dstore_wire::SessionId;

use super::Gateway;
use crate::env::Env;
use crate::reply::error_text;
use crate::session::Blocked;

const LEVEL_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The level that a request needs, with the command inside a KV.ONCE.
fn needed_level(spec: &CommandSpec, args: &[Bytes]) -> u32 {
    let inner = Some(args).filter(|_| spec.id == CommandId::KvOnce).map(|args| split_once(args).1);
    let inner_level = inner.filter(|it| !it.is_empty()).and_then(|it| Some(resolve(it).ok()?.needed_level(it)));
    spec.needed_level(args).max(inner_level.unwrap_or(0))
}

impl Gateway {
    /// Answers a request that was not admitted, or holds it back if it only lacks a level that this node expects.
    #[cold]
    pub(super) fn reject_or_await_level(&mut self, env: Env<'_>, id: SessionId, args: Vec<Bytes>, refusal: Reply) {
        let spec = resolve(&args).ok().filter(|_| error_text(&refusal) == Some(NO_REDIS_8.as_bytes()));
        let Some(spec) = spec.filter(|spec| env.node.expects_level(needed_level(spec, &args))) else {
            return self.reject(id, &args[0], refusal);
        };
        match self.next_level_poll(env.now.mono) {
            Some(until) => self.sessions.defer(id, args, Blocked::LevelExpected, until, &mut self.out),
            // A client repeats KV.ONCE after this error.
            None if spec.id == CommandId::KvOnce => self.reject(id, &args[0], Reply::error(RECEIPT_LEVEL_UNKNOWN)),
            None => self.reject(id, &args[0], refusal),
        }
    }

    /// Until when a CONFIG SET waits for the level of the newest settings. Admission does not know which level a setting needs.
    pub(super) fn await_level_of_settings(&mut self, env: Env<'_>, spec: &CommandSpec) -> Option<Time> {
        let level = Features::MORE_DATABASES_LEVEL;
        let is_early = spec.id == CommandId::ConfigSet && env.node.lacks_level(level) && env.node.expects_level(level);
        if is_early { self.next_level_poll(env.now.mono) } else { None }
    }

    /// When to check the level again. None once the request timeout has passed since the first request began to wait.
    fn next_level_poll(&mut self, now: Time) -> Option<Time> {
        let deadline = *self.expects_level_since.get_or_insert(now) + self.settings.limits().request_timeout;
        (now < deadline).then(|| now + LEVEL_POLL_INTERVAL)
    }
}
