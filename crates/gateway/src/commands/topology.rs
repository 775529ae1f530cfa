//! CLUSTER, SENTINEL and ROLE: for clients that discover the nodes of a Redis Cluster or a primary watched by Sentinels.
//!
//! Every node accepts every command, so clients need no discovery. These commands spread clients over the live nodes:
//! each node is reported with a share of the hash slots, although it serves all of them. SENTINEL reports the leader as
//! the primary, since it is closest to the data; any other node would work too.

use std::net::SocketAddr;

use bytes::Bytes;
use dstore_resp::{CommandId, Reply, help};
use dstore_storage::RangeId;
use dstore_wire::SessionId;

use super::sentinel::{Instance, PRIMARY, Sentinel};
use crate::env::{ClusterNode, Env, LocalNode};
use crate::output::Outbox;
use crate::pubsub::{PubSub, Topic, TopicKind};
use crate::reply::one_line;
use crate::session::{Client, Sessions};
use crate::settings::Settings;

/// Number of hash slots in a Redis Cluster.
const SLOTS: usize = 16384;

/// A node's address for clients.
struct Endpoint {
    /// Padded to forty digits, like ids in Redis.
    id: String,
    host: String,
    port: u16,
    leads: bool,
    is_me: bool,
}

fn text(text: impl Into<Bytes>) -> Reply {
    Reply::Bulk(text.into())
}

/// The hash slot of a key: of the part within the first braces if it is not empty, else of the whole key.
fn slot_of(key: &[u8]) -> u16 {
    let tag = key.iter().position(|byte| *byte == b'{').and_then(|open| {
        let rest = &key[open + 1..];
        rest.iter().position(|byte| *byte == b'}').filter(|close| *close > 0).map(|close| &rest[..close])
    });
    // CRC16 (XMODEM).
    let crc = tag.unwrap_or(key).iter().fold(0u16, |crc, byte| {
        (0..8).fold(crc ^ u16::from(*byte) << 8, |crc, _| if crc & 0x8000 == 0 { crc << 1 } else { crc << 1 ^ 0x1021 })
    });
    crc % SLOTS as u16
}

/// The first and last slot of each of `nodes` nodes.
fn shares(nodes: usize) -> impl Iterator<Item = (usize, usize)> {
    (0..nodes).map(move |at| (at * SLOTS / nodes, (at + 1) * SLOTS / nodes - 1))
}

/// The cluster as this node sees it.
pub(crate) struct Topology<'a> {
    node: &'a dyn LocalNode,
    me: u64,
    settings: &'a Settings,
    pubsub: &'a PubSub,
}

impl<'a> Topology<'a> {
    pub(crate) fn new(env: Env<'a>, settings: &'a Settings, pubsub: &'a PubSub) -> Topology<'a> {
        Topology { node: env.node, me: settings.identity().node.0, settings, pubsub }
    }

    fn is_up(&self, node: u64) -> bool {
        node == self.me || self.pubsub.linked_nodes().any(|linked| linked == node)
    }

    /// The host and the port that a client is told for a node with this address.
    fn host_and_port(&self, client: &Client, node: u64, address: &str) -> Option<(String, u16)> {
        let is_vague = address.is_empty() || address.parse::<SocketAddr>().is_ok_and(|all| all.ip().is_unspecified());
        let address = if is_vague && node == self.me { &client.address.local } else { address };
        let (host, port) = address.rsplit_once(':')?;
        Some((host.trim_matches(['[', ']']).to_owned(), port.parse().ok()?))
    }

    /// The live nodes that this one knows, ordered by id, including itself.
    fn endpoints(&self, client: &Client) -> Vec<Endpoint> {
        let endpoint = |ClusterNode { node, client_address, leads }| {
            let (host, port) = self.host_and_port(client, node, &client_address).filter(|_| self.is_up(node))?;
            Some(Endpoint { id: format!("{node:040x}"), host, port, leads, is_me: node == self.me })
        };
        let mut endpoints: Vec<Endpoint> = self
            .node
            .cluster_nodes(self.settings.is_tls_port(&client.address.local))
            .into_iter()
            .filter_map(endpoint)
            .collect();
        endpoints.sort_by(|a, b| a.id.cmp(&b.id));
        endpoints
    }

    /// Tells this node's subscribers what has changed in the cluster, as a Sentinel does, each with the addresses that are right for it.
    /// Returns the sessions to close: they are still subscribing, and may know only the old leader. They connect and ask again.
    pub(crate) fn publish_changes(
        &self,
        sentinel: &mut Sentinel,
        sessions: &Sessions,
        out: &mut Outbox,
    ) -> Vec<SessionId> {
        let both = self.node.cluster_nodes(false).into_iter().zip(self.node.cluster_nodes(true));
        let instances = both.filter(|(plain, _)| !plain.client_address.is_empty()).map(|(plain, tls)| Instance {
            node: plain.node,
            is_up: self.is_up(plain.node),
            leads: plain.leads,
            addresses: [plain.client_address, tls.client_address],
        });
        let mut subscribing = Vec::new();
        for event in sentinel.observe(instances.collect()) {
            let channel = Topic { kind: TopicKind::Channel, name: event.channel().into() };
            for (topic, id, is_confirmed) in self.pubsub.subscribers_of(&channel) {
                subscribing.extend((!is_confirmed && *topic == channel).then_some(id));
                let Some(session) = sessions.get(id).filter(|it| is_confirmed && !it.is_closing()) else { continue };
                let client = &session.client;
                let port = usize::from(self.settings.is_tls_port(&client.address.local));
                let endpoint =
                    |instance: &Instance| self.host_and_port(client, instance.node, &instance.addresses[port]);
                let Some(payload) = event.payload(endpoint) else { continue };
                session.push(Reply::Encoded(topic.encode_message(&channel.name, &payload.into(), client.resp)), out);
            }
        }
        subscribing
    }

    /// CLUSTER
    pub(crate) fn cluster(&self, client: &Client, command: CommandId, args: &[Bytes]) -> Reply {
        let nodes = self.endpoints(client);
        let shared = || shares(nodes.len()).zip(&nodes);
        match command {
            CommandId::ClusterKeySlot => Reply::Integer(slot_of(&args[2]).into()),
            CommandId::ClusterMyId => text(format!("{:040x}", self.me)),
            CommandId::ClusterSlots => Reply::Array(shared().map(slots).collect()),
            CommandId::ClusterShards => Reply::Array(shared().map(shard).collect()),
            CommandId::ClusterNodes => {
                Reply::Text(shared().map(|(share, node)| line(share, node)).collect::<String>().into())
            }
            CommandId::ClusterInfo => Reply::Text(info(nodes.len()).into()),
            CommandId::ClusterReplicas | CommandId::ClusterSlaves => {
                let wanted = one_line(&args[2]);
                if nodes.iter().any(|node| node.id == wanted) {
                    return Reply::Array(Vec::new());
                }
                Reply::error(format!("ERR Unknown node {wanted}"))
            }
            _ => help(CommandId::Cluster),
        }
    }

    /// SENTINEL. Call [`Topology::publish_changes`] first: the next event must start from what this client is told.
    pub(crate) fn sentinel(
        &self,
        sentinel: &mut Sentinel,
        client: &Client,
        command: CommandId,
        args: &[Bytes],
    ) -> Reply {
        let nodes = self.endpoints(client);
        let Some(primary) = nodes.iter().find(|node| node.leads).or(nodes.iter().find(|node| node.is_me)) else {
            return Reply::error("ERR this node does not know yet where clients reach it");
        };
        let others = nodes.len() - 1;
        let name = args.get(2).map_or(PRIMARY.into(), |name| String::from_utf8_lossy(name));
        if matches!(
            command,
            CommandId::SentinelGetMasterAddrByName | CommandId::SentinelMaster | CommandId::SentinelMasters
        ) {
            sentinel.note_answer(&name, (!primary.leads).then_some(self.me));
        }
        let but = |left_out: fn(&Endpoint) -> bool| {
            let rest = nodes.iter().filter(move |node| !left_out(node));
            Reply::Array(rest.map(|node| described(&node.id, "slave", node, others)).collect())
        };
        match command {
            CommandId::SentinelGetMasterAddrByName => {
                Reply::Array(vec![text(primary.host.clone()), text(primary.port.to_string())])
            }
            CommandId::SentinelMaster => described(&name, "master", primary, others),
            CommandId::SentinelMasters => Reply::Array(vec![described(&name, "master", primary, others)]),
            CommandId::SentinelReplicas | CommandId::SentinelSlaves => but(|node| node.leads),
            CommandId::SentinelSentinels => but(|node| node.is_me),
            CommandId::SentinelMyId => text(format!("{:040x}", self.me)),
            _ => help(CommandId::Sentinel),
        }
    }

    /// ROLE: every node accepts writes, so each reports itself as a primary.
    pub(crate) fn role(&self, ranges: &[RangeId], client: &Client) -> Reply {
        let offset: u64 = ranges.iter().map(|&range| self.node.replication(range).last).sum();
        let nodes = self.endpoints(client);
        let others = nodes.iter().filter(|node| !node.is_me);
        let others = others.map(|node| {
            Reply::Array(vec![text(node.host.clone()), text(node.port.to_string()), text(offset.to_string())])
        });
        Reply::Array(vec![Reply::bulk_static("master"), Reply::Integer(offset as i64), Reply::Array(others.collect())])
    }
}

/// One entry of CLUSTER SLOTS.
fn slots(((first, last), node): ((usize, usize), &Endpoint)) -> Reply {
    let fields = vec![
        text(node.host.clone()),
        Reply::Integer(node.port.into()),
        text(node.id.clone()),
        Reply::Array(Vec::new()),
    ];
    Reply::Array(vec![Reply::Integer(first as i64), Reply::Integer(last as i64), Reply::Array(fields)])
}

/// One entry of CLUSTER SHARDS.
fn shard(((first, last), node): ((usize, usize), &Endpoint)) -> Reply {
    let name = Reply::bulk_static;
    let fields = Reply::Map(vec![
        (name("id"), text(node.id.clone())),
        (name("port"), Reply::Integer(node.port.into())),
        (name("ip"), text(node.host.clone())),
        (name("endpoint"), text(node.host.clone())),
        (name("role"), name("master")),
        (name("replication-offset"), Reply::Integer(0)),
        (name("health"), name("online")),
    ]);
    let slots = Reply::Array(vec![Reply::Integer(first as i64), Reply::Integer(last as i64)]);
    Reply::Map(vec![(name("slots"), slots), (name("nodes"), Reply::Array(vec![fields]))])
}

/// One line of CLUSTER NODES.
fn line((first, last): (usize, usize), node: &Endpoint) -> String {
    let Endpoint { id, host, port, is_me, .. } = node;
    let flags = if *is_me { "myself,master" } else { "master" };
    format!("{id} {host}:{port}@0 {flags} - 0 0 1 connected {first}-{last}\n")
}

fn info(nodes: usize) -> String {
    format!(
        "cluster_state:ok\r\ncluster_slots_assigned:{SLOTS}\r\ncluster_slots_ok:{SLOTS}\r\ncluster_slots_pfail:0\r\n\
         cluster_slots_fail:0\r\ncluster_known_nodes:{nodes}\r\ncluster_size:{nodes}\r\ncluster_current_epoch:1\r\n\
         cluster_my_epoch:1\r\n"
    )
}

/// A node in the format of Sentinel.
fn described(name: &str, role: &str, node: &Endpoint, others: usize) -> Reply {
    let others = others.to_string();
    let fields = [
        ("name", name),
        ("ip", &node.host),
        ("port", &node.port.to_string()),
        ("runid", &node.id),
        ("flags", role),
        ("link-pending-commands", "0"),
        ("link-refcount", "1"),
        ("last-ping-sent", "0"),
        ("last-ok-ping-reply", "0"),
        ("last-ping-reply", "0"),
        ("down-after-milliseconds", "30000"),
        ("role-reported", role),
        ("config-epoch", "1"),
        ("num-slaves", &others),
        ("num-other-sentinels", &others),
        ("quorum", "1"),
    ];
    Reply::Map(fields.map(|(name, value)| (Reply::bulk_static(name), text(value.to_owned()))).into())
}

#[cfg(test)]
mod tests {
    use super::{SLOTS, shares, slot_of};

    #[test]
    fn keys_have_the_slots_of_a_redis_cluster() {
        assert_eq!(slot_of(b"123456789"), 0x31c3);
        assert_eq!(slot_of(b"foo"), 12182);
        assert_eq!(slot_of(b"x{foo}y{bar}"), 12182);
        assert_eq!(slot_of(b"foo{}{bar}"), 8363);
        assert_ne!(slot_of(b"foo{}{bar}"), slot_of(b"bar"), "empty braces are no tag");
    }

    #[test]
    fn all_slots_are_given_once() {
        for nodes in 1..=9 {
            let mut next = 0;
            for (first, last) in shares(nodes) {
                assert!(first == next && last >= first);
                next = last + 1;
            }
            assert_eq!(next, SLOTS);
        }
    }
}
