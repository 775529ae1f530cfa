//! Removes the time series that have expired or were evicted from the index of labels.
//!
//! That index may be in another range than a series, so the sweep cannot write to it. A command can: the gateway sends KV.TSUNLIST as a
//! client would. It ignores the reply, because the next read by labels notes a series again.

use bytes::Bytes;
use dstore_resp::{CommandId, CommandSpec};
use dstore_wire::Command;

use super::Gateway;
use crate::env::Env;

/// The first feature level at which every leader knows KV.TSUNLIST.
pub(super) const UNLIST_LEVEL: u32 = 21;
/// One command takes names with so much memory: about 400 short ones.
const NAMES_BYTES_MAX: usize = 32 << 10;

impl Gateway {
    /// Sends the next KV.TSUNLIST, unless one is under way.
    pub(super) fn unlist_stale_series(&mut self, env: Env<'_>) {
        if self.unlister.and_then(|id| self.sessions.get(id)).is_some_and(|session| session.replies_owed() > 0) {
            return;
        }
        self.unlister.take().into_iter().for_each(|id| self.disconnect(id));
        let stale = env
            .node
            .stale_series()
            .filter(|_| env.node.feature_level() >= UNLIST_LEVEL && !self.are_writes_paused(env.now));
        let Some((db, mut args)) = stale.and_then(|stale| stale.take(NAMES_BYTES_MAX)) else { return };
        let spec = CommandSpec::of(CommandId::KvTsUnlist);
        args.insert(0, Bytes::from_static(spec.full_name.as_bytes()));
        self.unlister = Some(self.submit_internal(env, Command::new(spec, args, db)));
    }
}
