//! Inventory files, for `dstore debug recover` with several surviving nodes. An inventory lists one survivor's replicas. Every survivor
//! reads all inventories, and must derive the same recovery plan from them.
//!
//! ```text
//! "dstore inventory 1\n" | the old cluster's id (u128, big-endian) | an Inventory | the SHA-256 of all that
//! ```

use std::fs::OpenOptions;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use dstore_backup::sha256;
use dstore_node::offline::{Chosen, Inventory, Recovery};
use dstore_rpc::ClusterId;
use prost::Message as _;

use super::describe;
use crate::cluster_id::derive_cluster_id;

const INVENTORY_FILE_MAGIC: &[u8] = b"dstore inventory 1\n";

/// Writes a surviving node's list of replicas into a new file, with a checksum.
pub(super) fn write_inventory(path: &Path, cluster: ClusterId, inventory: &Inventory) -> anyhow::Result<()> {
    let mut content = [INVENTORY_FILE_MAGIC, &cluster.0.to_be_bytes(), &inventory.encode_to_vec()].concat();
    content.extend(sha256(&content));
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
    let written = file.and_then(|mut file| file.write_all(&content).and_then(|()| file.sync_all()));
    written.with_context(|| format!("cannot write {}", path.display()))
}

fn decode_inventory(content: &[u8]) -> Option<(ClusterId, Inventory)> {
    let (body, _) = content.split_last_chunk().filter(|(body, sum)| sha256(body) == **sum)?;
    let (cluster, inventory) = body.strip_prefix(INVENTORY_FILE_MAGIC)?.split_first_chunk()?;
    Some((ClusterId(u128::from_be_bytes(*cluster)), Inventory::decode(inventory).ok()?))
}

/// Reads the surviving nodes' inventory files (their lists of replicas), and sorts them by node.
pub(super) fn read_inventories(paths: &[PathBuf], old: ClusterId) -> anyhow::Result<Vec<Inventory>> {
    let mut all = Vec::<Inventory>::new();
    for path in paths {
        let shown = path.display();
        let content = std::fs::read(path).with_context(|| format!("cannot read {shown}"))?;
        let (cluster, inventory) =
            decode_inventory(&content).with_context(|| format!("{shown} is no inventory, or is damaged"))?;
        ensure!(cluster == old, "{shown} is of cluster {cluster}, and this node of cluster {old}");
        let is_new = all.iter().all(|other| other.node != inventory.node);
        ensure!(is_new, "{shown} is a second inventory of node {}", describe::format_node_id(inventory.node));
        all.push(inventory);
    }
    all.sort_by_key(|inventory| inventory.node);
    Ok(all)
}

/// The new cluster's id. Nodes that were given different inventories get different ids, and so reject each other.
pub(super) fn new_cluster_id(all: &[Inventory]) -> ClusterId {
    derive_cluster_id(&Vec::from_iter(all.iter().flat_map(Inventory::encode_length_delimited_to_vec)))
}

/// Describes the recovery plan: the new node ids, the replica kept for each range, and the lost ranges. The text is the same on all
/// surviving nodes.
pub(super) fn describe_joint_recovery(recovery: &Recovery, survivors: &[Inventory], cluster: ClusterId) -> String {
    let mut lines = vec![format!("the survivors go on, under new ids, as cluster {cluster}")];
    lines.extend(survivors.iter().map(|Inventory { node, successor, .. }| {
        let part = if *successor == recovery.first() { "starts first" } else { "joins" };
        format!(
            "  node {} becomes {}, and {part}",
            describe::format_node_id(*node),
            describe::format_node_id(*successor)
        )
    }));
    lines.extend(recovery.chosen().iter().map(|Chosen { range, shape, survivor, last, stamp, .. }| {
        let name = describe::format_range_id(*range);
        let shape = shape.as_ref().map_or_else(|| "all keys".to_owned(), describe::format_descriptor);
        format!(
            "{name}: {shape}\n  kept by node {}: its log ends at {last}, {}",
            describe::format_node_id(*survivor),
            describe::format_timestamp(*stamp)
        )
    }));
    lines.extend(
        recovery.lost().iter().map(|new| format!("LOST: all keys {}", describe::format_descriptor(&new.shape))),
    );
    lines.join("\n")
        + "\n\nAll other nodes are GIVEN UP, and all other replicas are deleted.\n\
           - Writes that only those had are LOST, acknowledged or not: all behind the last entries above.\n\
           - Those nodes must NEVER RUN AGAIN: they would go on as the old cluster. Empty their directories.\n"
}
