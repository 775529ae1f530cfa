//! [`TlsServer`]: the TLS settings of listeners.

use std::fmt;
use std::sync::{Arc, PoisonError, RwLock};

use bytes::Bytes;
use rustls::ServerConfig;

use super::session::{NameOf, Session};

/// The TLS settings of listeners. Clones share them, and [`TlsServer::replace`] works while listeners use them.
#[derive(Clone)]
pub struct TlsServer {
    config: Arc<RwLock<Arc<ServerConfig>>>,
    answer_to_plaintext: Bytes,
    name_of: Option<NameOf>,
}

impl TlsServer {
    /// Creates the settings.
    pub fn new(config: ServerConfig) -> TlsServer {
        TlsServer { config: Arc::new(RwLock::new(Arc::new(config))), answer_to_plaintext: Bytes::new(), name_of: None }
    }

    /// Sets the answer to a peer that does not speak TLS. It is sent in the clear, and the connection closes. Without it, the peer
    /// gets the alert that TLS has for this.
    #[must_use]
    pub fn with_answer_to_plaintext(self, answer: impl Into<Bytes>) -> TlsServer {
        TlsServer { answer_to_plaintext: answer.into(), ..self }
    }

    /// Sets the function that reads a peer's name from its verified certificate, in DER, for [`Net::peer_name`](crate::Net::peer_name).
    #[must_use]
    pub fn with_peer_names(self, name_of: fn(&[u8]) -> Option<Bytes>) -> TlsServer {
        TlsServer { name_of: Some(name_of), ..self }
    }

    /// Replaces the configuration, for example to use a new certificate. Established connections keep the previous one.
    pub fn replace(&self, config: ServerConfig) {
        *self.config.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(config);
    }

    /// Starts TLS on a new connection.
    pub(crate) fn begin(&self) -> Result<Session, rustls::Error> {
        let config = self.config.read().unwrap_or_else(PoisonError::into_inner).clone();
        Ok(Session::new(config, self.answer_to_plaintext.clone())?.with_peer_names(self.name_of))
    }
}

impl fmt::Debug for TlsServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TlsServer").finish_non_exhaustive()
    }
}
