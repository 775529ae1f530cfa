//! Logins by a client's TLS certificate.

use std::sync::Arc;

use dstore_acl::{User, Users};

use crate::session::Session;

/// The user that a session's certificate names, if it exists and is on. The certificate takes the place of its password.
pub(super) fn certified_user<'a>(users: &'a Users, session: &Session) -> Option<&'a Arc<User>> {
    users.get(session.client.certificate_name.as_ref()?).filter(|user| user.is_on())
}
