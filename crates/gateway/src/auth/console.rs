//! Who may look at the web console.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dstore_acl::User;
use dstore_resp::{CommandId, CommandSpec, DatabaseCount};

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

    /// How many databases the cluster has.
    pub fn databases(&self) -> DatabaseCount {
        self.0.database_count()
    }

    /// The same user without the right to any key, and so to any key's name.
    #[must_use]
    pub fn without_keys(&self) -> Viewer {
        let mut user = User::clone(&self.0);
        for rule in [&b"resetkeys"[..], b"clearselectors"] {
            user.apply(rule).expect("the rule is valid");
        }
        Viewer(Arc::new(user))
    }

    /// Whether the user may look: INFO tells clients the same.
    pub fn may_look(&self) -> bool {
        self.may(CommandId::Info, &[Bytes::from_static(b"INFO")], 0)
    }

    /// Whether the user may see the name of a key in a database: SCAN would list it, and EXISTS confirm it.
    pub fn may_see(&self, db: u32, key: &Bytes) -> bool {
        let may_list = |db| self.may(CommandId::Scan, &[Bytes::from_static(b"SCAN"), Bytes::from_static(b"0")], db);
        let may_confirm = |db| self.may(CommandId::Exists, &[Bytes::from_static(b"EXISTS"), key.clone()], db);
        u8::try_from(db).is_ok_and(|db| may_list(db) && may_confirm(db))
    }

    /// Whether the user may see the names of all indexes, as in `INFO search`.
    pub fn sees_all_indexes(&self) -> bool {
        self.0.reads_all_keys(0)
    }

    /// Whether the user may see the name of a key whose database is not known.
    pub fn may_see_anywhere(&self, key: &Bytes) -> bool {
        self.databases().all().all(|db| self.may_see(db.into(), key))
    }

    /// The patterns of the keys that the console lists and counts for the user; none if that is all keys of the database.
    pub fn listed_patterns(&self, db: u8) -> Option<Vec<Bytes>> {
        self.0.readable_patterns(CommandSpec::of(CommandId::KvSizes), db)
    }

    fn may(&self, command: CommandId, args: &[Bytes], db: u8) -> bool {
        self.0.check(CommandSpec::of(command), args, db).is_ok()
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

/// On whose behalf the web console reads data.
#[derive(Clone, Debug)]
pub struct Visitor {
    /// The user as at its login; none for a browser that has not logged in.
    pub viewer: Option<Viewer>,
    /// Where the browser is, `ip:port`.
    pub address: String,
    /// The database that it reads.
    pub db: u8,
}

/// Why a [`Visitor`] gets no replies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TurnedAway {
    /// The user was changed since its login, or needs a password.
    MustLogIn,
    /// No leader has confirmed this node's users.
    UsersInDoubt,
    /// The node has closed the session, as for CLIENT KILL.
    Closed,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_viewer_sees_only_the_keys_of_its_databases() {
        let (mut user, key) = (User::default_user(None), Bytes::from_static(b"k"));
        assert!(Viewer::from(Arc::new(user.clone())).may_see_anywhere(&key));
        user.apply(b"db=1").unwrap();
        let viewer = Viewer::from(Arc::new(user));
        assert!(viewer.may_look() && viewer.may_see(1, &key));
        assert!(!viewer.may_see(0, &key) && !viewer.may_see_anywhere(&key));
        assert!(viewer.without_keys().may_look() && !viewer.without_keys().may_see(1, &key));
    }

    #[test]
    fn a_viewer_that_may_not_scan_sees_no_names() {
        let mut user = User::default_user(None);
        user.apply(b"-scan").unwrap();
        let viewer = Viewer::from(Arc::new(user));
        assert!(!viewer.may_see(0, &Bytes::from_static(b"k")) && viewer.listed_patterns(0) == Some(Vec::new()));
    }
}
