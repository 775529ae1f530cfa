//! Finds the nodes whose disks are slow, and whether clients suffer from that.

use dstore_driver::ClusterOverview;
use dstore_node::{SAMPLE_S, SLOW_SYNC_US, Sample, WaitCause};
use dstore_rpc::NodeId;

use super::history::History;

/// Below [`SLOW_SYNC_US`], a disk is slow from this time on, if that is so many times the time of the other nodes' disks.
const NOTABLE_US: u64 = 10_000;
const NOTABLE_FACTOR: u64 = 4;

/// Writes wait for a disk if the slow requests of this time have together waited for so many of its syncs, and for one in so
/// many parts of their time.
const RECENT_S: u64 = 2 * SAMPLE_S;
const AWAITED_SYNCS_MIN: u64 = 3;
const AWAITED_PART: u64 = 5;

/// A node with a slow disk.
pub(super) struct SlowDisk<'a> {
    pub(super) node: NodeId,
    pub(super) directory: &'a str,
    pub(super) sync_us: u64,
    /// The median of the other nodes, if any has synced lately.
    pub(super) others_us: Option<u64>,
    /// Whether slow requests have waited for it lately.
    pub(super) is_awaited: bool,
}

/// The slow disks of the nodes that answer.
pub(super) fn slow_disks<'a>(cluster: &'a ClusterOverview, history: &History) -> Vec<SlowDisk<'a>> {
    let answers = || cluster.nodes.iter().filter_map(|(node, answer)| Some((*node, answer.as_ref().ok()?)));
    let mut slow = Vec::new();
    for (node, overview) in answers() {
        let Some(sync_us) = overview.sync_us.filter(|us| *us >= NOTABLE_US) else { continue };
        let mut others = Vec::from_iter(answers().filter(|(other, _)| *other != node).filter_map(|(_, it)| it.sync_us));
        others.sort_unstable();
        let others_us = others.get(others.len().saturating_sub(1) / 2).copied();
        if sync_us >= SLOW_SYNC_US || others_us.is_some_and(|us| sync_us / NOTABLE_FACTOR >= us) {
            let is_awaited = is_awaited(node, sync_us, history.since(cluster.now_s.saturating_sub(RECENT_S)));
            slow.push(SlowDisk { node, directory: &overview.data_dir, sync_us, others_us, is_awaited });
        }
    }
    slow
}

fn is_awaited<'a>(node: NodeId, sync_us: u64, recent: impl Iterator<Item = &'a Sample>) -> bool {
    let (mut own_us, mut all_us) = (0_u64, 0_u64);
    // Waits for other requests only multiply the waits of those.
    for wait in recent
        .flat_map(|sample| &sample.slow_waits)
        .filter(|wait| !matches!(wait.cause(), WaitCause::Connection | WaitCause::Lock))
    {
        all_us = all_us.saturating_add(wait.us);
        if wait.node == node.0 && wait.cause() == WaitCause::Sync {
            own_us = own_us.saturating_add(wait.us);
        }
    }
    own_us / AWAITED_SYNCS_MIN >= sync_us && own_us >= all_us / AWAITED_PART
}
