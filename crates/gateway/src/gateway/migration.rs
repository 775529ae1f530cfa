//! Holds requests for data back while the cluster migrates from an old feature level.
//!
//! A migration takes one election and one log entry. So requests wait for it, and get an error only after the request timeout.

use std::time::Duration;

use bytes::Bytes;
use dstore_raft::Time;
use dstore_resp::{CommandFlags, Reply, resolve};
use dstore_wire::SessionId;

use super::Gateway;
use crate::session::Blocked;

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Client libraries take `LOADING` as a reason to try again.
const MIGRATING: &str = "LOADING the cluster migrates its data to this version: restart all its nodes with --migrate";

impl Gateway {
    /// Tells whether the cluster migrates, as far as this node knows.
    #[inline]
    pub fn set_migrating(&mut self, now: Time, is_migrating: bool) {
        self.migrating_since = is_migrating.then(|| self.migrating_since.unwrap_or(now));
    }

    /// Whether a request must wait for a migration. As in Redis, commands with the flag `loading` do not.
    #[inline]
    pub(super) fn awaits_migration(&self, args: &[Bytes]) -> bool {
        self.migrating_since.is_some()
            && resolve(args).is_ok_and(|spec| spec.is_evaluated() || !spec.flags.has(CommandFlags::LOADING))
    }

    /// Lets such a request wait, or refuses it if the migration has taken too long.
    #[cold]
    pub(super) fn hold_for_migration(&mut self, now: Time, id: SessionId, args: Vec<Bytes>) {
        if self.migrating_since.is_some_and(|since| now < since + self.settings.limits().request_timeout) {
            self.sessions.defer(id, args, Blocked::Migration, now + POLL_INTERVAL, &mut self.out);
        } else {
            self.reject(id, &args[0], Reply::error(MIGRATING));
        }
    }
}
