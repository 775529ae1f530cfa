//! The users of the web console, and the sessions through which it reads data.

use bytes::Bytes;
use dstore_resp::{CommandId, CommandSpec};
use dstore_wire::{Now, SessionId};

use super::Gateway;
use crate::auth::{TurnedAway, Viewer, Visitor};
use crate::env::Env;
use crate::session::{ClientAddress, Session};

/// Whether a command runs without a right of its own. A wrapper has the rights of the command inside it. The console runs some commands on its
/// own account: it filters the keys of KV.SIZES by [`Viewer::listed_patterns`], which also works for patterns that are no spans, and the
/// commands inside its MULTI need the user's rights.
pub(super) fn needs_no_right(session: &Session, spec: &CommandSpec) -> bool {
    spec.id.is_wrapper()
        || (session.client.is_console && matches!(spec.id, CommandId::KvSizes | CommandId::Multi | CommandId::Exec))
}

impl Gateway {
    /// Has a leader confirm the users at the end of this turn. Returns the number of that question.
    pub fn want_users_confirmed(&mut self) -> u64 {
        self.auth.want_confirmation()
    }

    /// Whether this node has every change of users that was acknowledged before the question; none while the answer may still come.
    pub fn are_users_confirmed(&self, now: Now, question: u64) -> Option<bool> {
        let is_confirmed = self.auth.has_confirmed(question);
        (is_confirmed || self.auth.is_in_doubt(now.mono)).then_some(is_confirmed)
    }

    /// Opens a session that has the rights of a visitor, and whose reads do not count as uses of keys.
    ///
    /// # Errors
    ///
    /// The visitor's user is not certain to be as it was at the login.
    pub fn connect_console(&mut self, env: Env<'_>, visitor: Visitor) -> Result<(SessionId, Viewer), TurnedAway> {
        self.load_users(env);
        if self.auth.is_in_doubt(env.now.mono) {
            return Err(TurnedAway::UsersInDoubt);
        }
        let user = match &visitor.viewer {
            Some(viewer) => self.auth.user(viewer.name()),
            None => Some(self.auth.default_user()).filter(|user| user.is_open()),
        };
        let user = user.ok_or(TurnedAway::MustLogIn)?;
        let viewer = Viewer::from(user.clone());
        if !viewer.may_look() || visitor.viewer.is_some_and(|at_login| at_login != viewer) {
            return Err(TurnedAway::MustLogIn);
        }
        let address = ClientAddress { remote: visitor.address, local: "console:0".to_owned() };
        let id = self.sessions.open(env.now, address, user, &mut self.out);
        let session = self.sessions.get_mut(id).expect("it was just opened");
        session.set_user(user, true);
        session.login.at = env.now.mono;
        session.client.db = visitor.db;
        session.client.name = Bytes::from_static(b"web-console");
        session.client.no_touch = true;
        session.client.is_console = true;
        Ok((id, viewer))
    }
}
