//! The only place that chooses cryptography. It is `ring`, which compiles in seconds.

use std::sync::Arc;

use rustls::crypto::{CryptoProvider, ring};
use rustls::server::ProducesTickets;

/// The cryptography for servers and clients.
pub fn provider() -> Arc<CryptoProvider> {
    use ring::cipher_suite::*;
    #[expect(deprecated, reason = "it has no post-quantum key exchange; providers that do take minutes to compile")]
    let provider = ring::default_provider();
    let cipher_suites = vec![
        TLS13_AES_256_GCM_SHA384,
        TLS13_AES_128_GCM_SHA256,
        TLS13_CHACHA20_POLY1305_SHA256,
        // TLS 1.2 cannot change keys: with AES, a connection must end after 16 million records, which a busy client has sent in minutes.
        TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
        TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
        TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,
        TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,
        TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,
        TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
    ];
    CryptoProvider { cipher_suites, ..provider }.into()
}

/// The encryption of session tickets, with random keys that change every six hours.
pub(super) fn ticketer() -> Result<Arc<dyn ProducesTickets>, rustls::Error> {
    ring::Ticketer::new()
}
