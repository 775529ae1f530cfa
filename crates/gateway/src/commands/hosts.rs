//! [`Hosts`]: what the clients on each machine have asked this node about the cluster.
//!
//! Libraries ask for the primary on one connection, and work on others. These do not show that their library is in Sentinel or cluster
//! mode, so only the address connects them.

use std::collections::BTreeMap;

use dstore_resp::CommandId;
use dstore_wire::channels::LettuceHost;

use crate::session::{Client, Library};

/// Beyond this number, a host is forgotten for each new one. Its clients are then treated as those of a single Redis.
const HOSTS_MAX: usize = 10_000;
/// A client connects right after it was told the primary, so only the last answers matter.
const PRIMARIES_MAX: usize = 2;

#[derive(Debug, Default)]
struct Host {
    /// Whether a client was told that this node is the primary.
    was_sent_here: bool,
    lettuce: LettuceHost,
}

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct Hosts(BTreeMap<String, Host>);

impl Hosts {
    /// Notes a subcommand of SENTINEL or CLUSTER, and the node that is named as the primary.
    pub(crate) fn note(&mut self, client: &Client, command: CommandId, primary: u64, me: u64) {
        let (resolves, watches) = match command {
            CommandId::SentinelGetMasterAddrByName | CommandId::SentinelGetPrimaryAddrByName => (true, false),
            CommandId::SentinelReplicas | CommandId::SentinelSlaves => (false, true),
            CommandId::SentinelMaster | CommandId::SentinelPrimary => (false, false),
            CommandId::SentinelMasters | CommandId::SentinelPrimaries => (false, false),
            CommandId::ClusterSlots | CommandId::ClusterShards | CommandId::ClusterNodes => (false, false),
            _ => return,
        };
        if self.0.len() >= HOSTS_MAX && !self.0.contains_key(client.address.host()) {
            self.0.pop_first();
        }
        let Host { was_sent_here, lettuce } = self.0.entry(client.address.host().to_owned()).or_default();
        *was_sent_here |= primary == me;
        if client.library == Library::Lettuce {
            lettuce.watches |= watches;
            if resolves {
                lettuce.primaries.retain(|known| *known != primary);
                lettuce.primaries.insert(0, primary);
                lettuce.primaries.truncate(PRIMARIES_MAX);
            }
        }
    }

    /// Whether a client on the same machine was told that this node is the primary.
    pub(crate) fn was_sent_here(&self, client: &Client) -> bool {
        self.0.get(client.address.host()).is_some_and(|host| host.was_sent_here)
    }

    /// What Lettuce has asked from this host.
    pub(crate) fn lettuce(&self, host: &str) -> LettuceHost {
        self.0.get(host).map(|host| host.lettuce.clone()).unwrap_or_default()
    }
}
