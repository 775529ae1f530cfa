//! Derives the id of a restored or recovered cluster.

use dstore_rpc::ClusterId;

/// The id of a cluster whose nodes are prepared apart. `seed` is what they must agree on, and has a random part.
pub(crate) fn cluster_from(seed: &[u8]) -> ClusterId {
    ClusterId(dstore_backup::hash(seed).iter().fold(0, |id, byte| id << 8 | u128::from(*byte)).max(1))
}
