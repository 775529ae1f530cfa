//! What the gateway does when the users change, and how it stores its node's password.

use std::collections::VecDeque;
use std::time::Duration;

use dstore_raft::{NodeId, Time};
use dstore_resp::Reply;
use dstore_wire::SessionId;
use dstore_wire::channels::Published;
use prost::Message as _;

use super::Gateway;
use crate::auth::{DENIED, password_change};
use crate::env::Env;
use crate::session::Session;

/// The pause between two attempts to store the node's password.
const STORE_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum bytes of messages that wait for newer users. Beyond that they are dropped, and the subscribers are disconnected.
const EARLY_BYTES_MAX: usize = 64 << 20;

/// The attempts to store the node's password.
#[derive(Default)]
pub(super) struct PasswordWriter {
    /// The internal session that sends the change.
    session: Option<SessionId>,
    next_attempt: Time,
}

/// Pub/Sub messages of nodes with newer users, in their order. Those users may no longer let a subscriber of this node have them.
#[derive(Default)]
pub(super) struct EarlyMessages {
    queue: VecDeque<(NodeId, Published)>,
    bytes: usize,
}

impl Gateway {
    /// Takes in the users if they have changed, tells the other nodes, and finds out whether they are the latest.
    pub(super) fn load_users(&mut self, env: Env<'_>) {
        if env.node.user_changes() > self.auth.version() {
            let expelled = self.auth.load(env, &self.settings, &mut self.sessions, &self.pubsub);
            self.abort(expelled);
            self.abort(self.monitors.without_right(&self.sessions));
            self.cancel_password_change();
            let version = self.auth.version().unwrap_or(0);
            self.dispatcher.sender.set_users_version(env.now.mono, version);
            self.pubsub.set_users_version(version);
            self.cursors.retain_users(|user| self.auth.user(user.name()) == Some(user));
            self.pubsub.linked_nodes().for_each(|node| self.auth.send_version(node, &mut self.out));
            self.deliver_early_messages();
        }
        let Some(denied) = self.auth.review(env, &self.settings, &mut self.sessions, &mut self.out) else { return };
        for id in denied {
            self.sessions.unblock(id);
            self.sessions.get_mut(id).into_iter().for_each(Session::drop_backlog);
            self.refuse(id, Reply::error(DENIED));
        }
    }

    /// The node's password file has a new password.
    pub fn set_password(&mut self, password: &[u8]) {
        self.auth.set_password(password);
        self.cancel_password_change();
        tracing::info!("the password for clients has changed");
        tracing::info!(target: "audit", event = "changed", what = "requirepass_file");
    }

    /// Sends the change that gives the stored user `default` this node's password, if that is due. The new users show its success.
    pub(super) fn store_password(&mut self, env: Env<'_>) {
        let now = env.now.mono;
        let Some(password) = self.auth.password_to_store(now) else { return };
        let session = self.password_writer.session.and_then(|id| self.sessions.get(id));
        if now < self.password_writer.next_attempt || session.is_some_and(|session| session.replies_owed() > 0) {
            return;
        }
        self.cancel_password_change();
        let session = Some(self.submit_internal(env, password_change(password)));
        self.password_writer = PasswordWriter { session, next_attempt: now + STORE_INTERVAL };
    }

    /// Ends the attempt to store the password. It was decided by older users, and must not be sent again with the version of newer ones.
    fn cancel_password_change(&mut self) {
        if let Some(id) = self.password_writer.session.take() {
            self.disconnect(id);
        }
    }

    /// Delivers another node's messages, as soon as this node has the sender's users.
    pub(super) fn receive_messages(&mut self, from: NodeId, published: Published) {
        if self.early_messages.queue.is_empty() && published.users_version <= self.auth.version().unwrap_or(0) {
            return self.pubsub.handle_published(from, published, &self.sessions, &mut self.out);
        }
        self.early_messages.bytes += published.encoded_len();
        self.early_messages.queue.push_back((from, published));
        if self.early_messages.bytes > EARLY_BYTES_MAX {
            self.abort(self.sessions.select(|session| self.pubsub.is_subscriber(session.id())));
            for (from, published) in std::mem::take(&mut self.early_messages).queue {
                self.pubsub.handle_published(from, published, &self.sessions, &mut self.out);
            }
        }
    }

    fn deliver_early_messages(&mut self) {
        let version = self.auth.version().unwrap_or(0);
        while let Some((from, published)) =
            self.early_messages.queue.pop_front_if(|(_, it)| it.users_version <= version)
        {
            self.early_messages.bytes -= published.encoded_len();
            self.pubsub.handle_published(from, published, &self.sessions, &mut self.out);
        }
        self.abort_dropped_subscribers();
    }
}
