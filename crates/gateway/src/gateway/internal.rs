//! The sessions of the node's own threads, such as the log archiver.
//!
//! An internal session has all rights, and belongs to no stored user. It does not count as a client, so changes of users, CLIENT KILL, CLIENT PAUSE
//! and the node's shutdown do not affect it. No request can turn a client's session into an internal one.

use std::sync::Arc;

use dstore_acl::User;
use dstore_wire::{Now, SessionId};

use super::Gateway;
use crate::env::Env;

/// The time that an internal session gets from TIME. Backups are dated and removed by it, so one machine's wrong clock must not count.
pub(super) fn agreed_time(env: Env<'_>) -> Now {
    Now { wall_us: env.node.agreed_date_ms(env.now).saturating_mul(1000), ..env.now }
}

impl Gateway {
    /// Opens a session for a thread of this node's own process.
    pub fn connect_internal(&mut self, now: Now) -> SessionId {
        self.sessions.open_internal(now, &Arc::new(User::default_user(None)))
    }
}
