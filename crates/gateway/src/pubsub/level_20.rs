//! [`Senders`]: in an unsplit cluster, only the leader sends the messages of writes. This file goes with level 20.
//!
//! In any other cluster every node coordinates writes, so [`Senders::take`] returns true.

use std::collections::BTreeSet;

use dstore_dispatch::RangeCache;
use dstore_raft::NodeId;

/// The nodes that have led the only range since their last outage.
#[derive(Debug, Default)]
pub(super) struct Senders(BTreeSet<NodeId>);

impl Senders {
    pub(super) fn note_leader(&mut self, ranges: &RangeCache) {
        self.0.extend(ranges.unsplit_range().and_then(|only| ranges.leader(only)));
    }

    /// Whether a node may have sent the messages of writes since its last outage. Forgets the node.
    pub(super) fn take(&mut self, node: NodeId, ranges: &RangeCache) -> bool {
        self.0.remove(&node) || ranges.unsplit_range().is_none()
    }
}
