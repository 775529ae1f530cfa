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
    /// Subscribes to all channels of a Sentinel.
    Lettuce,
    /// A fork of redis-py from before MOVING.
    ValkeyPy,
    /// Any other that is known to replace a connection that was closed.
    Reconnecting,
}

impl Library {
    /// By the `LIB-NAME` of CLIENT SETINFO. Frameworks add their own name in parentheses.
    pub(crate) fn named(name: &[u8]) -> Library {
        match name.split(|byte| *byte == b'(').next().unwrap_or(name) {
            b"rueidis" | b"valkey" => Library::Rueidis,
            b"redis-py" => Library::RedisPy,
            b"go-redis" => Library::GoRedis,
            b"Lettuce" => Library::Lettuce,
            b"valkey-py" => Library::ValkeyPy,
            b"ioredis" | b"iovalkey" | b"node-redis" | b"jedis" => Library::Reconnecting,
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

    /// Whether it replaces a connection that was closed. In Sentinel or cluster mode it may then choose another node.
    pub(crate) fn reconnects(self) -> bool {
        !matches!(self, Library::Other | Library::SentinelClient)
    }

    /// Whether it keeps a connection until its reply has come, and replaces an idle one that was closed. By default it sends nothing again
    /// in Sentinel mode, so a request that is held and dropped would be an error.
    pub(crate) fn awaits_replies(self) -> bool {
        matches!(self, Library::RedisPy | Library::ValkeyPy)
    }

    /// Whether its cluster mode returns to the same node until that says CLUSTERDOWN. In other modes it removes this word from the error.
    pub(crate) fn needs_cluster_down(self) -> bool {
        matches!(self, Library::RedisPy | Library::ValkeyPy)
    }

    /// Whether libraries send this command on each new connection, though Redis does not know it. A refusal then shows no misuse.
    pub(crate) fn only_probes(self, command: CommandId) -> bool {
        matches!(command, CommandId::ClientMaintNotifications | CommandId::ClientCapa)
            || (self == Library::StackExchange && command == CommandId::SentinelMasters)
    }

    /// Whether it goes into cluster mode by itself, and then refuses commands with keys of several slots.
    pub(crate) fn probes_for_cluster(self) -> bool {
        matches!(self, Library::StackExchange | Library::Rueidis)
    }
}
