//! [`Roster`]: the nodes of the cluster and their addresses, as far as this node knows.
//!
//! The system range holds the authoritative records, but this node's copy may be old. What a node says of itself in a
//! later start is newer than a record from an earlier start. A removed node stays removed.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use bytes::Bytes;
use dstore_rpc::{NodeId, PublicKey};
use dstore_storage::LogIndex;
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

/// All nodes that this node knows. Only members are added, see `governor/door.rs`.
#[derive(Debug, Default)]
pub(crate) struct Roster {
    nodes: BTreeMap<u64, NodeRecord>,
    /// Nodes that have moved, by this node's configuration, each with its last start known at that time.
    moved: BTreeMap<u64, u64>,
    /// The peer addresses that the driver was last told.
    pub(crate) told: BTreeMap<u64, String>,
    /// The keys that the driver was told: those in the system range.
    pub(crate) keys: BTreeMap<u64, PublicKey>,
    /// The last entry of the system range that was read.
    pub(crate) read_at: Option<LogIndex>,
    /// The pass shared by members: from the system range, or else the one this node was started with.
    pub(crate) pass: Bytes,
    /// What this node announces.
    pub(crate) announced: Announced,
}

impl Roster {
    /// The roster at a start. An address that the user has changed holds until that node itself reports another in a
    /// later start.
    pub(crate) fn new(records: Vec<NodeRecord>, members: &[Member]) -> Roster {
        let mut roster = Roster::default();
        records.iter().for_each(|record| roster.note(record));
        for Member { node, peer_address, moved } in members {
            let known = roster.nodes.entry(node.0).or_insert_with(|| NodeRecord {
                node: node.0,
                peer_address: peer_address.clone(),
                ..NodeRecord::default()
            });
            if *moved {
                known.peer_address.clone_from(peer_address);
                roster.moved.insert(node.0, known.incarnation);
            }
        }
        roster
    }

    /// Takes in a node's record, unless a newer one is known. A removed node stays removed, but its address is still
    /// updated while a range needs it.
    pub(crate) fn note(&mut self, record: &NodeRecord) {
        let known = self.nodes.entry(record.node).or_insert_with(|| record.clone());
        let removed_at_ms = if known.is_removed() { known.removed_at_ms } else { record.removed_at_ms };
        if record.incarnation >= known.incarnation {
            let place = std::mem::take(&mut known.peer_address);
            if place != record.peer_address {
                mark!(MovedNodeHeard);
            }
            known.clone_from(record);
            if self.moved.get(&record.node).is_some_and(|start| record.incarnation <= *start) {
                known.peer_address = place;
            }
        }
        known.removed_at_ms = removed_at_ms;
    }

    pub(crate) fn get(&self, node: u64) -> Option<&NodeRecord> {
        self.nodes.get(&node)
    }

    pub(crate) fn is_removed(&self, node: u64) -> bool {
        self.nodes.get(&node).is_some_and(NodeRecord::is_removed)
    }

    /// All nodes, including removed ones.
    pub(crate) fn all(&self) -> impl Iterator<Item = &NodeRecord> {
        self.nodes.values()
    }

    /// A node's address for peers; empty if unknown.
    pub(crate) fn address(&self, node: u64) -> &str {
        self.nodes.get(&node).map_or("", |record| &record.peer_address)
    }

    /// The changes to report to the driver: peers with a new address, and nodes that are no longer peers. `needed` are
    /// nodes that still belong to a range, removed or not.
    pub(crate) fn changes(&mut self, me: u64, needed: &BTreeSet<u64>) -> Vec<(u64, Option<String>)> {
        let is_peer = |record: &&NodeRecord| {
            let wanted = !record.is_removed() || needed.contains(&record.node);
            wanted && record.node != me && !record.peer_address.is_empty()
        };
        let peers = self.nodes.values().filter(is_peer);
        let wanted: BTreeMap<u64, String> = peers.map(|record| (record.node, record.peer_address.clone())).collect();
        let gone = self.told.keys().filter(|node| !wanted.contains_key(node)).map(|node| (*node, None));
        let new = wanted.iter().filter(|(node, address)| self.told.get(node) != Some(address));
        let changes = gone.chain(new.map(|(node, address)| (*node, Some(address.clone())))).collect();
        self.told = wanted;
        changes
    }

    /// The peer after `node`, in circular order.
    pub(crate) fn peer_after(&self, node: u64) -> Option<u64> {
        self.told.range(node + 1..).chain(self.told.iter()).map(|(node, _)| *node).next()
    }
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
        let mut roster =
            Roster::new(vec![record(1, 5, "a:1")], &[founder(1, "old:1", false), founder(2, "b:1", false)]);
        assert_eq!((roster.address(1), roster.address(2), roster.address(3)), ("a:1", "b:1", ""));
        roster.note(&record(1, 4, "before:1"));
        assert_eq!(roster.address(1), "a:1");
        roster.note(&record(1, 6, "c:1"));
        assert_eq!(roster.address(1), "c:1");
    }

    #[test]
    fn what_the_user_says_of_a_move_holds_until_the_node_says_otherwise() {
        let mut roster = Roster::new(vec![record(1, 5, "a:1")], &[founder(1, "moved:1", true)]);
        assert_eq!(roster.address(1), "moved:1");
        roster.note(&record(1, 5, "a:1"));
        assert_eq!(roster.address(1), "moved:1", "that is what was out of date");
        roster.note(&record(1, 6, "again:1"));
        assert_eq!(roster.address(1), "again:1");
    }

    #[test]
    fn a_removed_node_stays_removed() {
        let mut roster = Roster::new(vec![record(1, 5, "a:1")], &[]);
        roster.note(&NodeRecord { removed_at_ms: 9, ..record(1, 5, "a:1") });
        roster.note(&record(1, 7, "b:1"));
        assert!(roster.is_removed(1));
        assert_eq!(roster.address(1), "b:1", "who still needs it finds it");
    }

    #[test]
    fn the_driver_is_told_of_changes_once_and_of_a_removed_peer_when_no_range_needs_it() {
        let mut roster = Roster::new(vec![record(1, 1, "a:1"), record(2, 1, "b:1")], &[]);
        let both = BTreeSet::from([1, 2]);
        assert_eq!(roster.changes(1, &both), [(2, Some("b:1".to_owned()))]);
        assert_eq!(roster.changes(1, &both), []);
        roster.note(&NodeRecord { removed_at_ms: 9, ..record(2, 1, "b:1") });
        assert_eq!(roster.changes(1, &both), [], "it is still in a configuration");
        assert_eq!(roster.changes(1, &BTreeSet::from([1])), [(2, None)]);
    }
}
