//! Whether the data needs more room than its nodes have.
//!
//! Every cut slows the requests that cross it. So with the default sizes, a range is split for its bytes only if that helps: because a part
//! can go to other nodes, or because its snapshot would not fit beside the data. A size that an operator has set always holds.

use dstore_wire::placement::Policy;

use crate::level_20;
use crate::round::{LEARNER, Node, ROLES, Round, VOTER};

/// Data takes about half as much again in the cache as `maxmemory` counts.
const CACHED_PERCENT: u64 = 150;

/// A snapshot needs twice the size of its range. The range is split when it takes this share of the free space, which is well before.
const SNAPSHOT_SHARE: u64 = 4;

/// A node's free space, if it has told it. A node that has not announced itself yet is given zero, which says nothing about its disk.
fn free_bytes(node: &Node) -> Option<u64> {
    node.free_bytes.filter(|free| *free > 0 || node.is_full)
}

/// Whether some node would be better off with less data, and other nodes could take it.
pub(crate) fn is_cramped(round: &Round<'_>) -> bool {
    let policy = &round.cluster.policy;
    let common_bytes = level_20::bytes_on_every_node(round.cluster);
    let is_cramped = |node: &Node| {
        let bytes = node.bytes + common_bytes;
        node.is_full
            || bytes.saturating_mul(CACHED_PERCENT) / 100 > round.cluster.cache_bytes
            || free_bytes(node).is_some_and(|free| free < bytes)
    };
    let mut copies = [0; ROLES.len()];
    (copies[VOTER], copies[LEARNER]) = (policy.replicas, policy.far_copies());
    let mut with_spare_nodes = ROLES.into_iter().filter(|role| round.pool(*role).count() > copies[*role] as usize);
    with_spare_nodes.any(|role| round.pool(role).any(|node| is_cramped(round.node(node))))
}

/// The size above which a range is split.
pub(crate) fn range_bytes_max(round: &Round<'_>) -> u64 {
    let bytes_max = round.cluster.policy.range_bytes_max;
    if round.cluster.policy.has_set_bytes_max || bytes_max != Policy::default().range_bytes_max || is_cramped(round) {
        return bytes_max;
    }
    let least_free = round.nodes().iter().filter(|node| node.stays()).filter_map(free_bytes).min();
    bytes_max.max(least_free.unwrap_or(0) / SNAPSHOT_SHARE)
}

/// Whether ranges may be split so that the nodes get even shares.
pub(crate) fn wants_even_shares(round: &Round<'_>) -> bool {
    let policy = &round.cluster.policy;
    policy.has_set_bytes_min || policy.range_bytes_min != Policy::default().range_bytes_min || is_cramped(round)
}
