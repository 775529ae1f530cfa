//! [`copy_running_cluster`]: fills an engine with one moment of a running cluster, for an export into a file.
//!
//! The records go straight into table files. They keep the cluster's ranges, so the engine is fit for reading keys, but not for a node.

use dstore_backup::{BackupProgress, SourceCluster, copy_snapshot};
use dstore_node::{LEVEL_MAX, decode_level};
use dstore_storage::layout::{Stamp, local};
use dstore_storage::{RangeId, Reader};
use dstore_storage_rocksdb::RocksEngine;
use indicatif::HumanCount;

use super::{RestoreError, RestoreSummary};
use crate::progress::ProgressLine;

/// Copies all data of a cluster into an empty engine.
///
/// # Errors
///
/// The cluster refuses, does not answer or is too new, or the engine has failed.
pub(crate) fn copy_running_cluster(
    cluster: &SourceCluster<'_>,
    engine: &RocksEngine,
    line: &mut ProgressLine,
) -> anyhow::Result<RestoreSummary> {
    let manifest = copy_snapshot(engine, cluster, &mut |progress| {
        if let BackupProgress::Reading { keys, keys_total, .. } = *progress {
            line.show(|_| format!("{} of {} keys are read", HumanCount(keys), HumanCount(keys_total)));
        } else if let BackupProgress::Failed(why) = progress {
            line.print_message(&format!("{why}: trying again"));
        }
    })?;
    for range in &manifest.ranges {
        let level = engine.get(&local::level_key(RangeId(range.range)))?.as_deref().map_or(0, decode_level);
        anyhow::ensure!(level <= LEVEL_MAX, RestoreError::Level(level));
    }
    let last = Stamp::from_u64(manifest.last_stamp());
    Ok(RestoreSummary { last, state_ms: manifest.snapshot_time_ms(), entries: 0 })
}
