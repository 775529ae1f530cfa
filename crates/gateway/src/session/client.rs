//! [`Client`]: the addresses and attributes of a connected client, as CLIENT LIST shows them.

use bytes::Bytes;
use dstore_resp::{CommandId, CommandSpec, ProtocolVersion};

use super::{Library, ReplicaHandshake};

/// The addresses of a client's connection, for `CLIENT LIST`.
#[derive(Clone, Debug, Default)]
pub struct ClientAddress {
    /// The client's address, `ip:port`.
    pub remote: String,
    /// This node's address, `ip:port`.
    pub local: String,
}

impl ClientAddress {
    /// The addresses of a client of this Unix socket. As in Redis, both are its path and the port 0.
    pub fn of_socket(path: &str) -> ClientAddress {
        ClientAddress { remote: format!("{path}:0"), local: format!("{path}:0") }
    }

    /// The path of the Unix socket, if the client has come by one. No connection over TCP has the port 0.
    pub(crate) fn socket(&self) -> Option<&str> {
        self.local.strip_suffix(":0").filter(|_| self.remote == self.local)
    }

    /// The client's address without its port.
    pub(crate) fn host(&self) -> &str {
        self.remote.rsplit_once(':').map_or(&self.remote, |(host, _)| host)
    }
}

/// The attributes of a client, as CLIENT LIST shows them. Any combination of values is valid.
#[derive(Debug, Default)]
pub(crate) struct Client {
    pub(crate) address: ClientAddress,
    /// The user that its TLS certificate names, if certificates name users.
    pub(crate) certificate_name: Option<Bytes>,
    pub(crate) connected_us: u64,
    pub(crate) active_us: u64,
    /// When the client last caught up with reading its replies.
    pub(crate) caught_up_us: u64,
    pub(crate) db: u8,
    pub(crate) resp: ProtocolVersion,
    pub(crate) name: Bytes,
    pub(crate) lib_name: Bytes,
    pub(crate) lib_version: Bytes,
    pub(crate) last_command: Option<&'static CommandSpec>,
    /// CLIENT NO-EVICT: it is evicted last when clients use too much memory.
    pub(crate) no_evict: bool,
    /// CLIENT NO-TOUCH: its commands do not count as uses of keys, for eviction.
    pub(crate) no_touch: bool,
    /// Whether the web console reads through it. Its commands are left out of the statistics.
    pub(crate) is_console: bool,
    /// Whether a thread of the node itself uses it. Its commands are left out of the statistics too.
    pub(crate) is_internal: bool,
    /// CLIENT CAPA REDIRECT. No node redirects, so only filters look at it.
    pub(crate) takes_redirects: bool,
    pub(crate) library: Library,
    pub(crate) replica_handshake: ReplicaHandshake,
    /// Whether it reads too slowly: none of its work is started.
    pub(crate) is_slow: bool,
    /// Whether it has closed its sending side. It is probably gone, so it must not wait for data any more.
    pub(crate) is_half_closed: bool,
}

impl Client {
    /// Whether its commands count in the statistics.
    #[inline]
    pub(crate) fn is_counted(&self) -> bool {
        !self.is_console && !self.is_internal
    }

    #[inline]
    pub(crate) fn note_command(&mut self, spec: &'static CommandSpec) {
        if spec.parent == Some(CommandId::Sentinel) && self.lib_name.is_empty() {
            self.library = self.library.asking_sentinel(spec, self.last_command);
        }
        self.last_command = Some(spec);
    }
}
