//! What differs in the status of an unsplit cluster, whose nodes list no ranges in INFO. This file goes with level 20.
//!
//! Each difference is one function here. To delete the file, replace each call by what the function returns once the cluster has split.

use dstore_node::{METADATA_RANGE, USER_RANGE};

use super::ReplicasByRangeAndNode;
use crate::info::NodeInfo;

/// The id of the range that stores users, scripts and settings.
pub(super) fn range_with_metadata(replicas: &ReplicasByRangeAndNode<'_>) -> u64 {
    if replicas.of_range(METADATA_RANGE.0).next().is_some() { METADATA_RANGE.0 } else { USER_RANGE.0 }
}

/// Whether the node's cluster moves leaders by itself.
pub(super) fn rebalances_leaders(info: &NodeInfo) -> bool {
    !info.ranges.is_empty()
}

/// Whether a node has data of a range of clients that it does not list.
pub(super) fn has_unlisted_copy(info: &NodeInfo, range: u64) -> bool {
    range == USER_RANGE.0 && info.ranges.is_empty() && info.applied > 0
}
