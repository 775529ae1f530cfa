//! [`Topology`]: the addresses and roles that clients are told. ROLE, INFO, HELLO, CLUSTER and SENTINEL all take them from here.
//!
//! One node is the [`Primary`], and the other nodes are its replicas. These are only names: every node accepts every command.

use std::net::SocketAddr;

use bytes::Bytes;
use dstore_resp::Reply;
use dstore_storage::RangeId;
use dstore_wire::SessionId;

use super::contact::{CutOff, is_up};
use super::primary::{Primary, has_port};
use super::sentinel::{Instance, Sentinel};
use crate::env::{ClusterNode, Env, LocalNode};
use crate::output::Outbox;
use crate::pubsub::{PubSub, Topic, TopicKind};
use crate::session::{Client, Library, Sessions};
use crate::settings::Settings;

/// A node's address for clients.
pub(super) struct Endpoint {
    pub(super) node: u64,
    pub(super) host: String,
    pub(super) port: u16,
}

/// The nodes that are up, as one client is told them.
pub(crate) struct Roles {
    pub(super) me: u64,
    /// While no primary is known, this node stands in. A node that is cut off names another one, and calls it down.
    pub(super) primary: Endpoint,
    pub(super) is_stand_in: bool,
    /// Whether this node reaches a leader of the first range.
    pub(super) has_leader: bool,
    pub(super) is_cut_off: bool,
    /// Ordered by id. A node that is cut off lists all members: its clients may reach them.
    pub(super) replicas: Vec<Endpoint>,
    /// The replication offset of all nodes: no node answers with stale data.
    pub(super) offset: u64,
}

impl Roles {
    /// The node that clients are sent to, if there is one.
    pub(crate) fn usable_primary(&self) -> Option<u64> {
        (!self.is_cut_off).then_some(self.primary.node)
    }

    /// The primary first.
    pub(super) fn all(&self) -> impl Iterator<Item = &Endpoint> {
        std::iter::once(&self.primary).chain(&self.replicas)
    }
}

pub(super) fn text(text: impl Into<Bytes>) -> Reply {
    Reply::Bulk(text.into())
}

/// A node's id, padded to forty digits like those of Redis.
pub(super) fn id_of(node: u64) -> String {
    format!("{node:040x}")
}

/// The cluster as this node sees it.
pub(crate) struct Topology<'a> {
    node: &'a dyn LocalNode,
    me: u64,
    settings: &'a Settings,
    pubsub: &'a PubSub,
    primary: &'a Primary,
    cut_off: Option<CutOff>,
}

impl<'a> Topology<'a> {
    pub(crate) fn new(
        env: Env<'a>,
        settings: &'a Settings,
        pubsub: &'a PubSub,
        primary: &'a Primary,
        cut_off: Option<CutOff>,
    ) -> Topology<'a> {
        Topology { node: env.node, me: settings.identity().node.0, settings, pubsub, primary, cut_off }
    }

    fn is_up(&self, node: u64) -> bool {
        is_up(self.me, node, self.pubsub)
    }

    /// The host and the port that a client is told for a node with this address.
    fn host_and_port(&self, client: &Client, node: u64, address: &str) -> Option<(String, u16)> {
        let address = if has_port(address) { address } else { "" };
        let is_vague = address.is_empty() || address.parse::<SocketAddr>().is_ok_and(|all| all.ip().is_unspecified());
        let address = if is_vague && node == self.me { &client.address.local } else { address };
        let (host, port) = address.rsplit_once(':')?;
        Some((host.trim_matches(['[', ']']).to_owned(), port.parse().ok()?))
    }

    /// The nodes that are up. The offset is the sum over `ranges`.
    pub(crate) fn roles(&self, client: &Client, ranges: &[RangeId]) -> Roles {
        let nodes = self.node.cluster_nodes(self.settings.is_tls_port(&client.address.local));
        let named = self.primary.among(&nodes);
        let endpoint = |ClusterNode { node, client_address, .. }: &ClusterNode| {
            let is_listed = self.cut_off.is_some() || self.is_up(*node) || named.is_some_and(|it| it.node == *node);
            let (host, port) = self.host_and_port(client, *node, client_address).filter(|_| is_listed)?;
            Some(Endpoint { node: *node, host, port })
        };
        let primary = match self.cut_off {
            None => named.and_then(endpoint),
            // Some libraries ignore that the primary is down. A node on the other side may serve them; this one cannot.
            Some(CutOff { last_primary }) => {
                let others = nodes.iter().filter(|node| node.node != self.me).filter_map(endpoint);
                others.min_by_key(|other| (self.is_up(other.node), Some(other.node) != last_primary))
            }
        };
        let is_cut_off = self.cut_off.is_some();
        let is_stand_in = primary.is_none() && !is_cut_off;
        let has_leader = !is_cut_off && nodes.iter().any(|it| it.leads && self.is_up(it.node));
        let primary = primary.unwrap_or_else(|| {
            let own = nodes.iter().find(|node| node.node == self.me).map_or("", |node| &node.client_address);
            let (host, port) = self.host_and_port(client, self.me, own).unwrap_or_default();
            Endpoint { node: self.me, host, port }
        });
        let mut replicas: Vec<_> = nodes.iter().filter(|node| node.node != primary.node).filter_map(endpoint).collect();
        replicas.sort_by_key(|replica| replica.node);
        let offset = ranges.iter().map(|&range| self.node.replication(range).last).fold(0, u64::saturating_add);
        Roles { me: self.me, primary, is_stand_in, has_leader, is_cut_off, replicas, offset }
    }

    /// The primary, if this node calls itself a replica. It never does where a client may then find no node for its writes.
    pub(crate) fn replica_of(&self, client: &Client) -> Option<(String, u16)> {
        let needs_primary = client.library == Library::StackExchange && self.cut_off.is_none();
        if self.settings.info().is_behind_proxy || needs_primary {
            return None;
        }
        let Endpoint { node, host, port } = self.roles(client, &[]).primary;
        (node != self.me).then_some((host, port))
    }

    /// The other nodes that are up.
    fn others(&self, client: &Client) -> Vec<Endpoint> {
        let Roles { primary, replicas, .. } = self.roles(client, &[]);
        std::iter::once(primary).chain(replicas).filter(|it| it.node != self.me && self.is_up(it.node)).collect()
    }

    /// The nodes that INFO and ROLE list as the replicas of a primary. Redisson waits for that many after each write of a lock, so
    /// they are no more than WAIT can count: the followers of the range that has the fewest. Those of the first range are preferred.
    pub(crate) fn replicas(&self, client: &Client, ranges: &[RangeId]) -> Vec<(String, u16)> {
        let voters: Vec<_> = ranges.iter().map(|range| self.node.replication(*range).voters).collect();
        let followers = |voters: &Vec<u64>| voters.iter().filter(|node| self.is_up(**node)).count().saturating_sub(1);
        let fewest = voters.iter().filter(|voters| !voters.is_empty()).map(followers).min().unwrap_or(0);
        let mut others = self.others(client);
        others.sort_by_key(|other| voters.first().is_some_and(|first| !first.contains(&other.node)));
        others.into_iter().take(fewest).map(|other| (other.host, other.port)).collect()
    }

    /// The nodes that a client can move to.
    pub(super) fn other_addresses(&self, client: &Client) -> Vec<(String, u16)> {
        let others = if self.settings.info().is_behind_proxy { Vec::new() } else { self.others(client) };
        others.into_iter().map(|other| (other.host, other.port)).collect()
    }

    /// Tells this node's subscribers what has changed in the cluster, as a Sentinel does, each with the addresses that are right for it.
    /// Returns the sessions to close: they are still subscribing, and may know only the old primary. They connect and ask again.
    pub(crate) fn publish_changes(
        &self,
        sentinel: &mut Sentinel,
        sessions: &Sessions,
        out: &mut Outbox,
    ) -> Vec<SessionId> {
        let nodes = self.node.cluster_nodes(false);
        let primary = self.primary.among(&nodes).filter(|_| !self.primary.is_pending(&nodes)).map(|it| it.node);
        let both = nodes.into_iter().zip(self.node.cluster_nodes(true));
        let instances = both.filter(|(plain, _)| !plain.client_address.is_empty()).map(|(plain, tls)| Instance {
            node: plain.node,
            is_up: self.is_up(plain.node),
            is_primary: Some(plain.node) == primary,
            addresses: [plain.client_address, tls.client_address],
        });
        let mut subscribing = Vec::new();
        for event in sentinel.observe(instances.collect()) {
            let channel = Topic { kind: TopicKind::Channel, name: event.channel().into() };
            for (topic, id, is_confirmed) in
                self.pubsub.subscribers_of(&channel).chain(self.pubsub.sentinel_listeners())
            {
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

    /// ROLE
    pub(crate) fn role(&self, ranges: &[RangeId], client: &Client) -> Reply {
        let roles = self.roles(client, ranges);
        let offset = Reply::Integer(roles.offset.cast_signed());
        if let Some((host, port)) = self.replica_of(client) {
            return Reply::Array(vec![
                text("slave"),
                text(host),
                Reply::Integer(port.into()),
                text(if roles.is_cut_off { "connect" } else { "connected" }),
                offset,
            ]);
        }
        let others = self
            .replicas(client, ranges)
            .into_iter()
            .map(|(host, port)| Reply::Array([host, port.to_string(), roles.offset.to_string()].map(text).into()));
        Reply::Array(vec![text("master"), offset, Reply::Array(others.collect())])
    }
}
