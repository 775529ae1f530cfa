//! How the planner counts the keys of an unsplit cluster, which are all in its core range. This file goes with level 20.

use crate::state::Cluster;

/// The size of the keys that every node holds. Zero once the cluster has split.
pub(crate) fn bytes_on_every_node(cluster: &Cluster) -> u64 {
    if cluster.ranges.is_empty() { cluster.core.bytes } else { 0 }
}
