//! [`NamedNodes`]: which nodes an operator means by the ids and addresses in a request for a recovery.
//!
//! An address can outlast its node. A node on an old copy of its disk, or a pod with a new volume, joins there under a new id, before
//! the recovery or during it. Such a *successor* has none of the lost replicas. While it answers, the address means its predecessor.

use std::collections::BTreeSet;

use dstore_raft::NodeId;
use dstore_wire::messages::NodeRecord;
use dstore_wire::operations::Recover;

use super::diagnosis::members;
use crate::cluster::inspections::Inspection;
use crate::cluster::membership::Registry;

/// See the [module](self).
pub(super) struct NamedNodes {
    /// For each name: the removed nodes that it fits, in the order of their removal, and then the member, if one fits.
    candidates: Vec<Vec<NodeRecord>>,
    /// The members at the peer addresses of the removed candidates.
    successors: Vec<NodeId>,
}

impl NamedNodes {
    /// Fails with a text for the operator if a name fits no node, or nodes that have not followed each other.
    pub(super) fn find(wanted: &Recover, registry: &Registry) -> Result<NamedNodes, String> {
        if wanted.nodes.is_empty() || wanted.nodes.iter().any(|node| node.names.is_empty()) {
            return Err("name the lost nodes".to_owned());
        }
        let mut candidates = Vec::new();
        for names in wanted.nodes.iter().map(|node| &node.names) {
            let mut fitting = Vec::from_iter(registry.named(names).cloned());
            let is_address = names.iter().all(|name| name.contains(':'));
            if !is_address || fitting.is_empty() || fitting.iter().filter(|it| !it.is_removed()).count() > 1 {
                let only = registry.find(NodeId(0), names)?;
                fitting.retain(|record| record.id() == only);
            }
            fitting.sort_by_key(|record| (!record.is_removed(), record.removed_at_ms));
            candidates.push(fitting);
        }
        let is_successor = |member: &&NodeRecord| {
            candidates.iter().flatten().any(|named| named.is_removed() && named.peer_address == member.peer_address)
        };
        let successors = registry.members().filter(is_successor).map(NodeRecord::id).collect();
        Ok(NamedNodes { candidates, successors })
    }

    /// A successor that has not answered. It may still be starting.
    pub(super) fn silent_successor(&self, round: &Inspection) -> Option<NodeId> {
        self.successors.iter().copied().find(|node| round.silent.contains(node))
    }

    /// The lost nodes, in ascending order. They do not change once the recovery has begun.
    pub(super) fn lost(&self, round: &Inspection) -> Vec<NodeId> {
        if !round.request.lost.is_empty() {
            return round.request.lost.iter().copied().map(NodeId).collect();
        }
        let replicas = round.replies.values().flat_map(|reply| &reply.replicas);
        let in_ranges = BTreeSet::from_iter(replicas.flat_map(|replica| members(replica).members()));
        let is_missed = |record: &&NodeRecord| {
            round.silent.contains(&record.id()) || (record.is_removed() && in_ranges.contains(&record.id()))
        };
        let mut lost = BTreeSet::new();
        for fitting in &self.candidates {
            let latest = fitting.iter().rfind(|record| record.is_removed() || is_missed(record)).or(fitting.last());
            lost.extend(fitting.iter().filter(is_missed).chain(latest).map(NodeRecord::id));
        }
        Vec::from_iter(lost)
    }
}
