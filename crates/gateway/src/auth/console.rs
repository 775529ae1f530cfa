//! Who may look at the web console.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dstore_acl::User;
use dstore_resp::{CommandId, CommandSpec};

/// A user who looks at the web console. Two are equal if neither name nor passwords nor rights differ.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Viewer(Arc<User>);

impl From<Arc<User>> for Viewer {
    fn from(user: Arc<User>) -> Viewer {
        Viewer(user)
    }
}

impl Viewer {
    /// The user's name.
    pub fn name(&self) -> &Bytes {
        self.0.name()
    }

    /// Whether clients are this user without a password.
    pub fn is_open(&self) -> bool {
        self.0.is_open()
    }

    /// Whether the user may look: INFO tells clients the same.
    pub fn may_look(&self) -> bool {
        self.may(CommandId::Info, &[Bytes::from_static(b"INFO")])
    }

    /// Whether the user may see the name of a key: EXISTS would tell it.
    pub fn may_see(&self, key: &Bytes) -> bool {
        self.may(CommandId::Exists, &[Bytes::from_static(b"EXISTS"), key.clone()])
    }

    fn may(&self, command: CommandId, args: &[Bytes]) -> bool {
        self.0.check(CommandSpec::of(command), args).is_ok()
    }
}

/// An attempt to log in to the web console.
#[derive(Clone)]
pub struct Attempt {
    /// Where it comes from, `ip:port`.
    pub address: String,
    /// The user's name.
    pub name: Bytes,
    /// The password.
    pub password: Bytes,
    /// Whether it has waited as [`LogIn::Wait`] said.
    pub has_waited: bool,
}

/// The answer to an [`Attempt`].
#[derive(Debug, PartialEq, Eq)]
pub enum LogIn {
    /// There were wrong passwords from the same address: try again after this time.
    Wait(Duration),
    /// Name or password is wrong.
    Refused,
    /// No leader has confirmed this node's users.
    TooEarly,
    /// The user.
    Granted(Viewer),
}
