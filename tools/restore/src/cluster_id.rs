//! Derives the id of a restored or recovered cluster. The derivation is deterministic, because each node is prepared offline on its own and
//! all nodes must get the same id.

use dstore_rpc::ClusterId;

/// Hashes `seed` into a nonzero cluster id. All nodes of the new cluster must pass the same seed, which includes a random part.
pub(crate) fn derive_cluster_id(seed: &[u8]) -> ClusterId {
    ClusterId(dstore_backup::sha256(seed).iter().fold(0, |id, byte| id << 8 | u128::from(*byte)).max(1))
}
