//! The same scenarios when node 3 has no replica but the metadata range. Node 5 has the others.

#![allow(clippy::duplicate_mod, reason = "the scenarios run on two kinds of cluster")]

#[path = "blocked.rs"]
mod blocked;
#[path = "commands.rs"]
mod commands;
#[path = "contention.rs"]
mod contention;
#[path = "failures.rs"]
mod failures;
#[path = "isolation.rs"]
mod isolation;
#[path = "large.rs"]
mod large;
#[path = "outlasting.rs"]
mod outlasting;
#[path = "protocol.rs"]
mod protocol;
#[path = "search.rs"]
mod search;
#[path = "shared_snapshots.rs"]
mod shared_snapshots;
#[path = "tracking.rs"]
mod tracking;

use dstore_node::Policy;

use super::*;

pub(super) fn cut_cluster() -> Cluster {
    cut_cluster_with(crate::driver::limits())
}

pub(super) fn cut_cluster_with(limits: NodeLimits) -> Cluster {
    let policy = Policy { is_paused: true, ..Policy::default() };
    let mut cluster = super::cut_cluster_with(NodeLimits { policy, ..limits });
    cluster.join(5, "five:1");
    cluster.pass(200);
    for range in [1, 3, 4].map(RangeId) {
        assert_eq!(cluster.relocate(range, 3, 5).error, "");
        cluster.until("the replica is dropped", |cluster| cluster.machines[&3].node.applied(range).is_none());
    }
    cluster.pass(ELECTION_TIMEOUT);
    lead_at(&mut cluster, 1);
    cluster
}
