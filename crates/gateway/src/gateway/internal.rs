//! The sessions of the node's own threads, such as the log archiver.
//!
//! An internal session has all rights, and belongs to no stored user. It does not count as a client, so changes of users, CLIENT KILL, CLIENT PAUSE
//! and the node's shutdown do not affect it. No request can turn a client's session into an internal one.

use std::sync::Arc;

use dstore_acl::User;
use dstore_wire::{Command, Now, SessionId, Work};

use super::Gateway;
use crate::env::Env;
use crate::session::Expects;

/// The time that an internal session gets from TIME. Backups are dated and removed by it, so one machine's wrong clock must not count.
pub(super) fn agreed_time(env: Env<'_>) -> Now {
    Now { wall_us: env.node.agreed_date_ms(env.now).saturating_mul(1000), ..env.now }
}

impl Gateway {
    /// Opens a session for a thread of this node's own process.
    pub fn connect_internal(&mut self, now: Now) -> SessionId {
        self.sessions.open_internal(now, &Arc::new(User::default_user(None)))
    }

    /// Sends a command of the gateway's own, whose reply nobody reads. Returns its session, which the caller must disconnect.
    pub(super) fn submit_internal(&mut self, env: Env<'_>, command: Command) -> SessionId {
        let id = self.connect_internal(env.now);
        if let Some(session) = self.sessions.get_mut(id) {
            session.set_reply_mode(b"OFF").expect("that is a mode");
            session.begin_request();
        }
        self.submit(env, id, Work::One(command), None, Expects::Reply);
        id
    }
}
