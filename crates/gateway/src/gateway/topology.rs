//! CLUSTER, SENTINEL and ROLE: for clients that discover the nodes of a Redis Cluster or a primary watched by Sentinels.
//!
//! Every node accepts every command, so clients need no discovery. These commands spread clients over the live nodes:
//! each node is reported with a share of the hash slots, although it serves all of them. SENTINEL reports the leader as
//! the primary, since it is closest to the data; any other node would work too.

use std::net::SocketAddr;

use bytes::Bytes;
use dstore_resp::{CommandId, Reply, help};
use dstore_wire::SessionId;

use super::state::Gateway;
use crate::at::{At, Neighbour};
use crate::output::Output;
use crate::sentinel::{Event, Instance, PRIMARY};
use crate::topics::{Kind, Topic, as_sent, matching};

/// Number of hash slots in a Redis Cluster.
const SLOTS: usize = 16384;

/// A node's address for clients.
struct Place {
    /// Padded to forty digits, like ids in Redis.
    id: String,
    host: String,
    port: u16,
    leads: bool,
    is_me: bool,
}

impl Place {
    fn port(&self) -> Reply {
        Reply::Integer(self.port.into())
    }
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

impl Gateway {
    /// The address at which a client has reached this node.
    fn local_address(&self, id: SessionId) -> &str {
        self.sessions.get(id).map_or("", |session| &session.address.local)
    }

    /// Whether a client has come to a port with TLS beside a plain one. It is then told such ports of all nodes.
    pub(super) fn is_on_tls_port(&self, id: SessionId) -> bool {
        let both = self.facts.tls_beside_plain.zip(self.local_address(id).parse::<SocketAddr>().ok());
        both.is_some_and(|(tls, local)| tls == local || (tls.ip().is_unspecified() && tls.port() == local.port()))
    }

    fn is_up(&self, node: u64) -> bool {
        node == self.identity.node.0 || self.channels.peers.get(&node).is_some_and(|peer| peer.is_linked)
    }

    /// The host and the port that a client is told for a node with this address.
    fn host_and_port(&self, id: SessionId, node: u64, address: &str) -> Option<(String, u16)> {
        let is_vague = address.is_empty() || address.parse::<SocketAddr>().is_ok_and(|all| all.ip().is_unspecified());
        let address = if is_vague && node == self.identity.node.0 { self.local_address(id) } else { address };
        let (host, port) = address.rsplit_once(':')?;
        Some((host.trim_matches(['[', ']']).to_owned(), port.parse().ok()?))
    }

    /// The live nodes that this one knows, ordered by id, including itself.
    fn places(&self, at: At<'_>, id: SessionId) -> Vec<Place> {
        let place = |Neighbour { node, client_address, leads }| {
            let (host, port) = self.host_and_port(id, node, &client_address).filter(|_| self.is_up(node))?;
            Some(Place { id: format!("{node:040x}"), host, port, leads, is_me: node == self.identity.node.0 })
        };
        let mut places: Vec<Place> =
            at.node.neighbours(self.is_on_tls_port(id)).into_iter().filter_map(place).collect();
        places.sort_by(|a, b| a.id.cmp(&b.id));
        places
    }

    /// Tells this node's subscribers what has changed in the cluster, as a Sentinel does. Every node does so for its own clients.
    pub(super) fn publish_sentinel_events(&mut self, at: At<'_>) {
        let both = at.node.neighbours(false).into_iter().zip(at.node.neighbours(true));
        let instances = both.filter(|(plain, _)| !plain.client_address.is_empty()).map(|(plain, tls)| Instance {
            node: plain.node,
            is_up: self.is_up(plain.node),
            leads: plain.leads,
            addresses: [plain.client_address, tls.client_address],
        });
        let instances = instances.collect();
        for event in self.sentinel.observe(instances) {
            self.publish_event(&event);
        }
    }

    /// Sends an event to each subscriber, with the addresses that are right for it.
    fn publish_event(&mut self, event: &Event) {
        let exact = Topic { kind: Kind::Channel, name: event.channel().into() };
        let (listeners, mut subscribing) = (&self.channels.listeners, Vec::new());
        for (topic, clients) in listeners.get_key_value(&exact).into_iter().chain(matching(listeners, &exact)) {
            for (&id, &is_confirmed) in clients {
                if !is_confirmed {
                    subscribing.extend(Some(id).filter(|_| *topic == exact));
                    continue;
                }
                let Some(session) = self.sessions.get(id).filter(|session| !session.closing) else { continue };
                let port = usize::from(self.is_on_tls_port(id));
                let place = |instance: &Instance| self.host_and_port(id, instance.node, &instance.addresses[port]);
                let Some(payload) = event.payload(place) else { continue };
                let reply = Reply::Encoded(as_sent(topic, &exact.name, &payload.into(), session.resp));
                self.outputs.push_back(Output::Reply { session: id, reply, version: session.resp });
            }
        }
        // These cannot be told yet, and may know only the old leader. They connect and ask again.
        subscribing.into_iter().for_each(|id| self.close_at_once(id));
    }

    /// CLUSTER
    pub(super) fn cluster(&self, at: At<'_>, id: SessionId, command: CommandId, args: &[Bytes]) -> Reply {
        let places = self.places(at, id);
        let shared = || shares(places.len()).zip(&places);
        match command {
            CommandId::ClusterKeySlot => Reply::Integer(slot_of(&args[2]).into()),
            CommandId::ClusterMyId => text(format!("{:040x}", self.identity.node.0)),
            CommandId::ClusterSlots => Reply::Array(shared().map(slots).collect()),
            CommandId::ClusterShards => Reply::Array(shared().map(shard).collect()),
            CommandId::ClusterNodes => {
                Reply::Text(shared().map(|(share, place)| line(share, place)).collect::<String>().into())
            }
            CommandId::ClusterInfo => Reply::Text(info(places.len()).into()),
            CommandId::ClusterReplicas | CommandId::ClusterSlaves => {
                let wanted = String::from_utf8_lossy(&args[2]).replace(['\r', '\n'], " ");
                if places.iter().any(|place| place.id == wanted) {
                    return Reply::Array(Vec::new());
                }
                Reply::error(format!("ERR Unknown node {wanted}"))
            }
            _ => help(CommandId::Cluster),
        }
    }

    /// SENTINEL
    pub(super) fn sentinel(&mut self, at: At<'_>, id: SessionId, command: CommandId, args: &[Bytes]) -> Reply {
        // The next event must start from what this client is told.
        self.publish_sentinel_events(at);
        let places = self.places(at, id);
        let Some(primary) = places.iter().find(|place| place.leads).or(places.iter().find(|place| place.is_me)) else {
            return Reply::error("ERR this node does not know yet where clients reach it");
        };
        let others = places.len() - 1;
        let name = args.get(2).map_or(PRIMARY.into(), |name| String::from_utf8_lossy(name));
        if matches!(
            command,
            CommandId::SentinelGetMasterAddrByName | CommandId::SentinelMaster | CommandId::SentinelMasters
        ) {
            self.sentinel.note_answer(&name, (!primary.leads).then_some(self.identity.node.0));
        }
        let but = |left_out: fn(&Place) -> bool| {
            let rest = places.iter().filter(move |place| !left_out(place));
            Reply::Array(rest.map(|place| described(&place.id, "slave", place, others)).collect())
        };
        match command {
            CommandId::SentinelGetMasterAddrByName => {
                Reply::Array(vec![text(primary.host.clone()), text(primary.port.to_string())])
            }
            CommandId::SentinelMaster => described(&name, "master", primary, others),
            CommandId::SentinelMasters => Reply::Array(vec![described(&name, "master", primary, others)]),
            CommandId::SentinelReplicas | CommandId::SentinelSlaves => but(|place| place.leads),
            CommandId::SentinelSentinels => but(|place| place.is_me),
            CommandId::SentinelMyId => text(format!("{:040x}", self.identity.node.0)),
            _ => help(CommandId::Sentinel),
        }
    }

    /// ROLE: every node accepts writes, so each reports itself as a primary.
    pub(super) fn role(&self, at: At<'_>, id: SessionId) -> Reply {
        let offset: u64 = self.routes.ranges().map(|range| at.node.replication(range).last).sum();
        let places = self.places(at, id);
        let others = places.iter().filter(|place| !place.is_me);
        let others = others.map(|place| {
            Reply::Array(vec![text(place.host.clone()), text(place.port.to_string()), text(offset.to_string())])
        });
        Reply::Array(vec![Reply::bulk_static("master"), Reply::Integer(offset as i64), Reply::Array(others.collect())])
    }
}

/// One entry of CLUSTER SLOTS.
fn slots(((first, last), place): ((usize, usize), &Place)) -> Reply {
    let node = vec![text(place.host.clone()), place.port(), text(place.id.clone()), Reply::Array(Vec::new())];
    Reply::Array(vec![Reply::Integer(first as i64), Reply::Integer(last as i64), Reply::Array(node)])
}

/// One entry of CLUSTER SHARDS.
fn shard(((first, last), place): ((usize, usize), &Place)) -> Reply {
    let name = Reply::bulk_static;
    let node = Reply::Map(vec![
        (name("id"), text(place.id.clone())),
        (name("port"), place.port()),
        (name("ip"), text(place.host.clone())),
        (name("endpoint"), text(place.host.clone())),
        (name("role"), name("master")),
        (name("replication-offset"), Reply::Integer(0)),
        (name("health"), name("online")),
    ]);
    let slots = Reply::Array(vec![Reply::Integer(first as i64), Reply::Integer(last as i64)]);
    Reply::Map(vec![(name("slots"), slots), (name("nodes"), Reply::Array(vec![node]))])
}

/// One line of CLUSTER NODES.
fn line((first, last): (usize, usize), place: &Place) -> String {
    let Place { id, host, port, is_me, .. } = place;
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
fn described(name: &str, role: &str, place: &Place, others: usize) -> Reply {
    let others = others.to_string();
    let fields = [
        ("name", name),
        ("ip", &place.host),
        ("port", &place.port.to_string()),
        ("runid", &place.id),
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
        assert_eq!(slot_of(b"foo{}{bar}"), slot_of(b"foo{}{bar}"));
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
