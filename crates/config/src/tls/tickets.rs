//! [`Tickets`]: session tickets that end when the client's certificate expires.
//!
//! A client that resumes a session does not present its certificate again, and gets a new ticket each time. So `rustls` alone would admit
//! it for ever.

use std::sync::Arc;

use rustls::server::ProducesTickets;

use super::provider::ticketer;
use super::validity::{SEQUENCE, not_after};
use crate::clock;

/// Encrypts and decrypts tickets with keys of its own, so the tickets of an earlier configuration, and of its authorities, are void.
#[derive(Debug)]
pub(super) struct Tickets(Arc<dyn ProducesTickets>);

impl Tickets {
    pub(super) fn new() -> Result<Tickets, rustls::Error> {
        ticketer().map(Tickets)
    }
}

impl ProducesTickets for Tickets {
    fn enabled(&self) -> bool {
        true
    }

    fn lifetime(&self) -> u32 {
        self.0.lifetime()
    }

    fn encrypt(&self, session: &[u8]) -> Option<Vec<u8>> {
        self.0.encrypt(session)
    }

    /// A ticket that is refused leads to a full handshake, in which the client can present a renewed certificate.
    fn decrypt(&self, ticket: &[u8]) -> Option<Vec<u8>> {
        let now_s = clock::now().wall_ms() / 1000;
        self.0.decrypt(ticket).filter(|session| expiries(session).all(|expires_s| now_s <= expires_s))
    }
}

/// When the certificates in a session expire. The layout of a session is private to `rustls`, so every position is tried.
fn expiries(session: &[u8]) -> impl Iterator<Item = u64> {
    (0..session.len()).filter(|at| session[*at] == SEQUENCE).filter_map(|at| not_after(&session[at..]))
}
