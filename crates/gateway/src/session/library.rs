//! [`Library`]: the client libraries that need answers of their own.
//!
//! One port answers as a single Redis, as a Sentinel and as a Redis Cluster. Most libraries are told by their user which of these to expect.
//! Some find it out by trying commands, and would take the wrong one.

use dstore_resp::{CommandId, CommandSpec};

/// See the [module](self).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Library {
    #[default]
    Other,
    /// Any whose first command is SENTINEL. StackExchange.Redis then wants `redis_mode:sentinel` in INFO.
    SentinelClient,
    /// Takes the server for a cluster if CLUSTER NODES works, and sends no writes to a replica.
    StackExchange,
    /// Also valkey-go. Takes the server for a cluster if CLUSTER SLOTS or SHARDS works.
    Rueidis,
    /// Follows MOVING between two uses of a connection. It takes only the host from it, not the port.
    RedisPy,
    /// Follows MOVING between two uses of a connection.
    GoRedis,
}

impl Library {
    /// By the `LIB-NAME` of CLIENT SETINFO. Frameworks add their own name in parentheses.
    pub(crate) fn named(name: &[u8]) -> Library {
        match name.split(|byte| *byte == b'(').next().unwrap_or(name) {
            b"rueidis" | b"valkey" => Library::Rueidis,
            b"redis-py" => Library::RedisPy,
            b"go-redis" => Library::GoRedis,
            _ if name.starts_with(b"SE.Redis") => Library::StackExchange,
            _ => Library::Other,
        }
    }

    /// By a SENTINEL command and the command before it. StackExchange.Redis tells its name only in later versions, and never to a Sentinel.
    pub(super) fn asking_sentinel(self, spec: &CommandSpec, previous: Option<&CommandSpec>) -> Library {
        match previous.map(|previous| previous.id) {
            None | Some(CommandId::Auth | CommandId::Hello) => Library::SentinelClient,
            Some(CommandId::ConfigGet) if spec.id == CommandId::SentinelMasters => Library::StackExchange,
            _ => self,
        }
    }

    /// Whether it goes into cluster mode by itself, and then refuses commands with keys of several slots.
    pub(crate) fn probes_for_cluster(self) -> bool {
        matches!(self, Library::StackExchange | Library::Rueidis)
    }
}
