//! [`Registry`]: the nodes of the cluster and their addresses, as far as this node knows.
//!
//! The system range holds the authoritative records, but this node's copy may be old. What a node says of itself in a
//! later start is newer than a record from an earlier start. A removed node stays removed.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use dstore_rpc::{Incarnation, NodeId, PublicKey};
use dstore_wire::messages::NodeRecord;

/// A member of a cluster, as a starting node is told of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Its id.
    pub node: NodeId,
    /// The address for its peers.
    pub peer_address: String,
    /// Whether the address differs from the cluster's record, which is then outdated.
    pub moved: bool,
}

/// The addresses that clients are told for this node, each `host:port`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Announced {
    /// For the first listener; empty if that is the listener's own address.
    pub address: String,
    /// A listener with TLS beside a plain one, and the address for its clients.
    pub tls: Option<(SocketAddr, String)>,
}

/// See the [module](self). Only members are added: see [`admission`](super::admission).
#[derive(Debug, Default)]
pub(crate) struct Registry {
    /// This node's current record. Peers are told its entry in `nodes`, which may also say that it was removed.
    own: NodeRecord,
    nodes: BTreeMap<NodeId, NodeRecord>,
    /// Nodes that have moved, by this node's configuration, each with its last start known at that time.
    moved: BTreeMap<NodeId, Incarnation>,
    /// The peer addresses that the driver was last told.
    peers: BTreeMap<NodeId, String>,
    /// The keys that the driver was told: those in the system range.
    keys: BTreeMap<NodeId, PublicKey>,
}

impl Registry {
    /// The registry at a start. An address that the user has changed holds until that node itself reports another in a
    /// later start.
    pub(crate) fn new(own: NodeRecord, records: &[NodeRecord], members: &[Member]) -> Registry {
        let mut registry = Registry::default();
        records.iter().for_each(|record| registry.update(record));
        for Member { node, peer_address, moved } in members {
            let known = registry.nodes.entry(*node).or_insert_with(|| NodeRecord {
                node: node.0,
                peer_address: peer_address.clone(),
                ..NodeRecord::default()
            });
            if *moved {
                known.peer_address.clone_from(peer_address);
                registry.moved.insert(*node, Incarnation(known.incarnation));
            }
        }
        registry.update(&own);
        Registry { own, ..registry }
    }

    /// Takes in a node's record, unless a newer one is known. A removed node stays removed, but its address is still
    /// updated while a range needs it.
    pub(crate) fn update(&mut self, record: &NodeRecord) {
        let known = self.nodes.entry(record.id()).or_insert_with(|| record.clone());
        let removed_at_ms = if known.is_removed() { known.removed_at_ms } else { record.removed_at_ms };
        let is_lost = known.is_lost || record.is_lost;
        // A node joins before it listens for clients, so one start can have two records.
        let recency = |record: &NodeRecord| (record.incarnation, !record.client_address.is_empty());
        if recency(record) >= recency(known) {
            let place = std::mem::take(&mut known.peer_address);
            if place != record.peer_address {
                mark!(MovedNodeHeard);
            }
            known.clone_from(record);
            if self.moved.get(&record.id()).is_some_and(|start| record.incarnation <= start.0) {
                known.peer_address = place;
            }
        }
        known.removed_at_ms = removed_at_ms;
        known.is_lost = is_lost;
    }

    pub(crate) fn own(&self) -> &NodeRecord {
        &self.own
    }

    pub(super) fn change_own(&mut self, change: impl FnOnce(&mut NodeRecord)) {
        change(&mut self.own);
        self.update(&self.own.clone());
    }

    /// Takes in the key from a peer's record in the system range. Returns it if it is new.
    pub(super) fn pin_key(&mut self, record: &NodeRecord) -> Option<PublicKey> {
        let key = record.public_key().filter(|_| record.id() != self.own.id())?;
        (self.keys.insert(record.id(), key) != Some(key)).then_some(key)
    }

    pub(crate) fn knows_key(&self, node: NodeId) -> bool {
        self.keys.contains_key(&node)
    }

    /// The nodes that were not removed.
    pub(crate) fn members(&self) -> impl Iterator<Item = &NodeRecord> {
        self.all().filter(|record| !record.is_removed())
    }

    pub(crate) fn get(&self, node: NodeId) -> Option<&NodeRecord> {
        self.nodes.get(&node)
    }

    pub(crate) fn is_removed(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(NodeRecord::is_removed)
    }

    /// Whether a recovery has removed a node.
    pub(crate) fn is_lost(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|record| record.is_lost)
    }

    /// All nodes, including removed ones.
    pub(crate) fn all(&self) -> impl Iterator<Item = &NodeRecord> {
        self.nodes.values()
    }

    /// A node's address for peers; empty if unknown.
    pub(crate) fn address(&self, node: NodeId) -> &str {
        self.nodes.get(&node).map_or("", |record| &record.peer_address)
    }

    /// The changes to report to the driver: peers with a new address, and nodes that are no longer peers. `needed` are
    /// nodes that still belong to a range, removed or not.
    pub(crate) fn peer_changes(&mut self, needed: &BTreeSet<NodeId>) -> Vec<(NodeId, Option<String>)> {
        let is_peer = |record: &&NodeRecord| {
            let wanted = !record.is_removed() || (needed.contains(&record.id()) && !record.is_lost);
            wanted && record.id() != self.own.id() && !record.peer_address.is_empty()
        };
        let peers = self.nodes.values().filter(is_peer);
        let wanted: BTreeMap<NodeId, String> = peers.map(|record| (record.id(), record.peer_address.clone())).collect();
        let gone = self.peers.keys().filter(|node| !wanted.contains_key(node)).map(|node| (*node, None));
        let new = wanted.iter().filter(|(node, address)| self.peers.get(node) != Some(address));
        let changes = gone.chain(new.map(|(node, address)| (*node, Some(address.clone())))).collect();
        self.peers = wanted;
        changes
    }

    /// The nodes that the driver connects to, in ascending order.
    pub(crate) fn peers(&self) -> Vec<NodeId> {
        self.peers.keys().copied().collect()
    }

    /// Describes a node for the log: its id and its peer address.
    pub(crate) fn name(&self, node: NodeId) -> String {
        format!("node {}", with_address(node, self.address(node)))
    }

    /// Describes a node for an operator: its id and its client address, or its peer address until that is known.
    pub(crate) fn name_for_operators(&self, node: NodeId) -> String {
        match self.get(node).filter(|record| !record.client_address.is_empty()) {
            Some(it) => format!("node {}", with_address(node, &reachable(&it.client_address, &it.peer_address))),
            None => self.name(node),
        }
    }

    /// Describes a node for an error reply: its id and its client address.
    pub(crate) fn name_for_clients(&self, node: NodeId) -> String {
        let record = if node == self.own.id() { Some(&self.own) } else { self.get(node) };
        with_address(node, record.map_or("", |record| record.address_for_client(false)))
    }

    /// The nodes that match one of `names`, including removed ones.
    pub(crate) fn named(&self, names: &[String]) -> impl Iterator<Item = &NodeRecord> {
        self.all().filter(move |record| names.iter().any(|name| is_named(record, name)))
    }

    /// Finds a node: `id`, or if that is 0, the only node that matches one of `names`. A removed node is found only if
    /// no member matches.
    ///
    /// # Errors
    ///
    /// No node matches, or several do. The text is for the operator.
    pub(crate) fn find(&self, id: NodeId, names: &[String]) -> Result<NodeId, String> {
        let Some(shown) = names.first().filter(|_| id == NodeId(0)) else { return Ok(id) };
        let (gone, mut found): (Vec<_>, Vec<_>) = self.named(names).partition(|record| record.is_removed());
        if found.is_empty() {
            found = gone;
        }
        match found[..] {
            [] => Err(format!("there is no node {shown} in this cluster")),
            [record] => Ok(record.id()),
            _ => {
                let all: Vec<String> = found.iter().map(|record| format!("{:016x}", record.id())).collect();
                Err(format!("{shown} may be any of the nodes {}: say which", all.join(", ")))
            }
        }
    }
}

/// Whether a name is the start of a node's id or one of its addresses.
fn is_named(record: &NodeRecord, name: &str) -> bool {
    let NodeRecord { node, peer_address, client_address, announced, announced_tls, .. } = record;
    if !name.contains(':') {
        return !name.is_empty() && format!("{node:016x}").starts_with(name);
    }
    [peer_address, client_address, announced, announced_tls].into_iter().any(|address| name == address)
        || name == reachable(client_address, peer_address)
}

/// The address to reach a node at. A node that listens on all addresses is reached at the host of its peer address.
pub(crate) fn reachable(client_address: &str, peer_address: &str) -> String {
    let everywhere = client_address.parse::<SocketAddr>().ok().filter(|address| address.ip().is_unspecified());
    match (everywhere, peer_address.rsplit_once(':')) {
        (Some(address), Some((host, _))) => format!("{host}:{}", address.port()),
        _ => client_address.to_owned(),
    }
}

fn with_address(node: NodeId, address: &str) -> String {
    if address.is_empty() { format!("{node:016x}") } else { format!("{node:016x} ({address})") }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(node: u64, incarnation: u64, address: &str) -> NodeRecord {
        NodeRecord { node, incarnation, peer_address: address.to_owned(), ..NodeRecord::default() }
    }

    fn founder(node: u64, address: &str, moved: bool) -> Member {
        Member { node: NodeId(node), peer_address: address.to_owned(), moved }
    }

    #[test]
    fn a_later_start_is_believed_and_an_earlier_is_not() {
        let mut registry = Registry::new(
            record(9, 1, ""),
            &[record(1, 5, "a:1")],
            &[founder(1, "old:1", false), founder(2, "b:1", false)],
        );
        assert_eq!(
            (registry.address(NodeId(1)), registry.address(NodeId(2)), registry.address(NodeId(3))),
            ("a:1", "b:1", "")
        );
        registry.update(&record(1, 4, "before:1"));
        assert_eq!(registry.address(NodeId(1)), "a:1");
        registry.update(&record(1, 6, "c:1"));
        assert_eq!(registry.address(NodeId(1)), "c:1");
    }

    #[test]
    fn what_the_user_says_of_a_move_holds_until_the_node_says_otherwise() {
        let mut registry = Registry::new(record(9, 1, ""), &[record(1, 5, "a:1")], &[founder(1, "moved:1", true)]);
        assert_eq!(registry.address(NodeId(1)), "moved:1");
        registry.update(&record(1, 5, "a:1"));
        assert_eq!(registry.address(NodeId(1)), "moved:1", "that is what was out of date");
        registry.update(&record(1, 6, "again:1"));
        assert_eq!(registry.address(NodeId(1)), "again:1");
    }

    #[test]
    fn a_removed_node_stays_removed() {
        let mut registry = Registry::new(record(9, 1, ""), &[record(1, 5, "a:1")], &[]);
        registry.update(&NodeRecord { removed_at_ms: 9, ..record(1, 5, "a:1") });
        registry.update(&record(1, 7, "b:1"));
        assert!(registry.is_removed(NodeId(1)));
        assert_eq!(registry.address(NodeId(1)), "b:1", "who still needs it finds it");
    }

    #[test]
    fn the_driver_is_told_of_changes_once_and_of_a_removed_peer_when_no_range_needs_it() {
        let mut registry = Registry::new(record(1, 1, "a:1"), &[record(2, 1, "b:1")], &[]);
        let both = BTreeSet::from([1, 2].map(NodeId));
        assert_eq!(registry.peer_changes(&both), [(NodeId(2), Some("b:1".to_owned()))]);
        assert_eq!(registry.peer_changes(&both), []);
        registry.update(&NodeRecord { removed_at_ms: 9, ..record(2, 1, "b:1") });
        assert_eq!(registry.peer_changes(&both), [], "it is still in a configuration");
        assert_eq!(registry.peer_changes(&BTreeSet::from([NodeId(1)])), [(NodeId(2), None)]);
    }

    #[test]
    fn peers_are_told_the_addresses_that_were_set_after_the_start() {
        let mut registry = Registry::new(record(1, 1, "a:1"), &[], &[]);
        registry.change_own(|own| own.client_address = "a:2".to_owned());
        assert_eq!(Vec::from_iter(registry.all().map(|told| &told.client_address)), ["a:2"]);
    }

    #[test]
    fn a_late_record_of_the_same_start_erases_no_address() {
        let listening = NodeRecord { client_address: "b:2".to_owned(), ..record(2, 1, "b:1") };
        let mut registry = Registry::new(record(1, 1, "a:1"), std::slice::from_ref(&listening), &[]);
        registry.update(&record(2, 1, "b:1"));
        assert_eq!(registry.get(NodeId(2)), Some(&listening));
        registry.update(&record(2, 2, "c:1"));
        assert_eq!(registry.get(NodeId(2)), Some(&record(2, 2, "c:1")));
    }

    #[test]
    fn a_node_has_many_names() {
        let record = |client: &str| NodeRecord {
            node: 0x4be1_c97d_0a6f_3328,
            peer_address: "10.0.0.1:7379".to_owned(),
            client_address: client.to_owned(),
            ..NodeRecord::default()
        };
        let fits = |name: &str| is_named(&record("10.0.0.1:6379"), name);
        assert!(["4", "4be1", "4be1c97d0a6f3328", "10.0.0.1:7379", "10.0.0.1:6379"].into_iter().all(fits));
        assert!(!["", "be1", "10.0.0.1", "10.0.0.1:1", "10.0.0.2:6379"].into_iter().any(fits));
        let named = NodeRecord { announced: "n1:7000".to_owned(), ..record("10.0.0.1:6379") };
        assert!(is_named(&named, "n1:7000") && is_named(&named, "10.0.0.1:6379"));
        assert!(is_named(&record("0.0.0.0:6379"), "10.0.0.1:6379"));
        assert!(is_named(&record("[::]:6379"), "10.0.0.1:6379"));
    }
}
