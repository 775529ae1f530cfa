//! The marker files by which the nodes of a cluster prove that they share a directory of backups.
//!
//! Each node writes an empty file with its id into the directory that it sees. A node that finds another node's file sees the same directory.

use std::collections::BTreeSet;

use crate::error::StoreError;
use crate::location::StoreLocation;

pub(crate) const NODE_MARKERS_DIR: &str = "nodes";

/// Writes the marker of a node unless it exists, and returns the ids of the cluster's nodes that have one. Creates the directory if needed.
///
/// # Errors
///
/// The directory cannot be read or written.
pub fn exchange_node_markers(
    place: &StoreLocation,
    cluster_id: &str,
    node_id: &str,
) -> Result<BTreeSet<String>, StoreError> {
    let (files, directory) = (place.open_raw(true)?, format!("{NODE_MARKERS_DIR}/{cluster_id}"));
    let mut nodes = BTreeSet::from_iter(files.list(&directory)?.iter().map(|file| file.file_name().to_owned()));
    if nodes.insert(node_id.to_owned()) {
        files.write(&format!("{directory}/{node_id}"), Vec::new())?;
    }
    Ok(nodes)
}
