//! Logs a client in as the user that its TLS certificate names.

use bytes::Bytes;
use dstore_wire::{Now, SessionId};

use super::Gateway;
use crate::auth::{Refusal, audit};

impl Gateway {
    /// A client that has just connected has a valid certificate with this name. Without such a user it stays `default`, as in Redis.
    pub fn present_certificate(&mut self, now: Now, id: SessionId, name: Bytes) {
        let Some(session) = self.sessions.get_mut(id).filter(|session| !session.is_closing()) else { return };
        session.client.certificate_name = Some(name.clone());
        self.auth.begin_session(now.mono, session);
        if session.is_authenticated() && *session.user().name() == name {
            audit(session, "login", || "certificate".to_owned());
        } else if !session.login.is_provisional {
            let refusal = Refusal { reason: "tls-cert", context: "toplevel", object: Bytes::new(), user: name };
            self.log_refusal(now, id, refusal);
        }
    }
}
