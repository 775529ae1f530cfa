//! [`Facts`]: facts about a node, given at its start; and the addresses of a client's connection.

use std::net::SocketAddr;

use bytes::Bytes;

/// Facts about a node, given at its start.
#[derive(Clone, Debug, Default)]
pub struct Facts {
    /// The node's id, from its data directory.
    pub node_id: String,
    /// Process id.
    pub pid: u32,
    /// Port that clients connect to.
    pub port: u16,
    /// The listeners for clients: `tcp` or `tls`, and the address.
    pub listeners: Vec<(&'static str, SocketAddr)>,
    /// Version of the binary.
    pub version: &'static str,
    /// Settings for CONFIG GET, under Redis's names if they mean the same.
    pub settings: Vec<(&'static str, String)>,
    /// Maximum number of connected clients.
    pub clients_max: usize,
    /// The address that clients connect to, `ip:port`; empty until it is known.
    pub client_address: String,
    /// The listener with TLS, if there is a plain one too.
    pub tls_beside_plain: Option<SocketAddr>,
    /// The password of the user `default`, until the cluster stores that user.
    pub password: Option<Bytes>,
    /// Random and secret: passwords of ACL GENPASS are derived from it. Must differ at every start.
    pub secret: [u8; 32],
}

/// The addresses of a client's connection, for `CLIENT LIST`.
#[derive(Clone, Debug, Default)]
pub struct ClientAddress {
    /// The client's address, `ip:port`.
    pub remote: String,
    /// This node's address, `ip:port`.
    pub local: String,
}
