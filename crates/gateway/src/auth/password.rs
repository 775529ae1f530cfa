//! [`NodePassword`]: the password in a node's settings, and when it replaces those of the stored user `default`.
//!
//! The stored user is the one source of truth. The node's password goes into it if it is new to the node, or if `default` would otherwise
//! be open. Until the cluster has stored it, the node enforces it by itself. A change that the cluster has already made and replaced again is
//! not repeated: the node was away, or its file came late.

use std::sync::Arc;

use dstore_acl::{PasswordHash, User};
use dstore_kv::{ReplacedPasswords, Shared};
use dstore_resp::DatabaseCount;

use crate::env::ServerInfo;

/// The text by which a node recognizes a password that it has seen before.
pub fn password_digest(password: &[u8]) -> String {
    PasswordHash::of(password).text()
}

/// See the [module](self).
#[derive(Debug)]
pub(super) struct NodePassword {
    hash: Option<PasswordHash>,
    /// Whether it has changed, and the cluster has not stored it since.
    is_new: bool,
    /// The node's password before that change, if it had one.
    previous: Option<PasswordHash>,
    replaced: ReplacedPasswords,
    /// The user `default` as the cluster stores it, if it does.
    stored: Option<Arc<User>>,
    /// Whether that user lacks the password, and must get it.
    is_due: bool,
}

impl NodePassword {
    pub(super) fn new(info: &ServerInfo) -> NodePassword {
        let hash = info.password.as_deref().map(PasswordHash::of);
        NodePassword {
            hash,
            is_new: info.previous_password.is_some(),
            previous: info.previous_password.as_ref().and_then(|digest| PasswordHash::parse(digest.as_bytes())),
            replaced: ReplacedPasswords::default(),
            stored: None,
            is_due: hash.is_some(),
        }
    }

    pub(super) fn hash(&self) -> Option<PasswordHash> {
        self.hash
    }

    /// The password, if the cluster has yet to store it.
    pub(super) fn due(&self) -> Option<PasswordHash> {
        self.hash.filter(|_| self.is_due)
    }

    /// The node's file has another password. Returns the user `default` that is in force at this node.
    pub(super) fn replace(&mut self, password: &[u8], databases: DatabaseCount) -> Arc<User> {
        if !self.is_new {
            self.previous = self.hash;
        }
        (self.hash, self.is_new) = (Some(PasswordHash::of(password)), true);
        self.user_in_force(databases)
    }

    /// Takes the stored user `default`, and returns the one that is in force at this node.
    pub(super) fn apply_to(&mut self, stored: Option<Arc<User>>, shared: &Shared) -> Arc<User> {
        self.stored = stored;
        self.replaced.clone_from(&shared.replaced_passwords);
        self.user_in_force(shared.databases)
    }

    fn user_in_force(&mut self, databases: DatabaseCount) -> Arc<User> {
        self.is_due = self.hash.is_some();
        let Some(stored) = self.stored.clone() else {
            return Arc::new(User::default_user(self.hash).with_database_count(databases));
        };
        let mut changed = User::clone(&stored);
        let replaces_stored =
            |hash: &PasswordHash| self.is_new && !self.replaced.is_past(&stored, self.previous, *hash);
        if let Some(hash) = self.hash.filter(|hash| replaces_stored(hash) || stored.is_open()) {
            let rules = ["resetpass".into(), format!("#{}", hash.text()).into()];
            changed.apply_all(&rules, false).expect("these rules are valid");
        }
        self.is_due = changed != *stored;
        if self.is_due { Arc::new(changed) } else { stored }
    }

    /// The users are confirmed. Returns the digest of a new password that they have, once.
    pub(super) fn take_stored(&mut self) -> Option<String> {
        (!self.is_due && std::mem::take(&mut self.is_new)).then_some(self.hash?).map(PasswordHash::text)
    }
}
