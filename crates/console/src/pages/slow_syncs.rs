//! Finds the nodes whose syncs are slow, whether the disk or the processor is the cause, and whether clients suffer from that.

use std::cmp::Reverse;

use dstore_driver::ClusterOverview;
use dstore_node::{Overview, SAMPLE_S, SLOW_SYNC_US, Sample, WaitCause};
use dstore_rpc::NodeId;

use super::history::History;

/// Below [`SLOW_SYNC_US`], a sync is slow from this time on, if that is so many times the time at the other nodes.
const NOTABLE_US: u64 = 10_000;
const NOTABLE_FACTOR: u64 = 4;

/// Writes wait for a node if the slow requests of this time have together waited for so many of its syncs, and for one in so
/// many parts of their time.
const RECENT_S: u64 = 2 * SAMPLE_S;
const AWAITED_SYNCS_MIN: u64 = 3;
const AWAITED_PART: u64 = 5;

/// What makes the syncs of a node slow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    Disk,
    /// The log's writer waits for a core.
    Processor,
}

impl Cause {
    /// Its part of a node's usual sync.
    fn part_us(self, overview: &Overview) -> Option<u64> {
        let run_delay_us = overview.sync_run_delay_us.min(overview.sync_us?);
        Some(match self {
            Cause::Disk => overview.sync_us? - run_delay_us,
            Cause::Processor => run_delay_us,
        })
    }
}

/// A cause of slow syncs at a node.
pub(super) struct SlowSyncs<'a> {
    pub(super) node: NodeId,
    pub(super) overview: &'a Overview,
    pub(super) cause: Cause,
    /// The part of a sync that is due to the cause.
    pub(super) us: u64,
    /// The median of that part at the other nodes, if any has synced lately.
    pub(super) others_us: Option<u64>,
    /// Whether slow requests have waited for the node's syncs lately.
    pub(super) is_awaited: bool,
}

/// The slow syncs of the nodes that answer. A node may have both causes.
pub(super) fn slow_syncs<'a>(cluster: &'a ClusterOverview, history: &History) -> Vec<SlowSyncs<'a>> {
    let answers = || cluster.nodes.iter().filter_map(|(node, answer)| Some((*node, answer.as_ref().ok()?)));
    let mut slow = Vec::new();
    for (node, overview) in answers() {
        let Some(sync_us) = overview.sync_us.filter(|us| *us >= NOTABLE_US) else { continue };
        let others = || answers().filter(|(other, _)| *other != node).map(|(_, other)| other);
        let is_awaited = is_awaited(node, sync_us, history.since(cluster.now_s.saturating_sub(RECENT_S)));
        let mut parts = [Cause::Disk, Cause::Processor].map(|cause| {
            let others_us = median(others().filter_map(|other| cause.part_us(other)));
            SlowSyncs { node, overview, cause, us: cause.part_us(overview).unwrap_or(0), others_us, is_awaited }
        });
        parts.sort_by_key(|part| Reverse(part.us));
        let [larger, smaller] = parts;
        // Two parts can be slow together while neither is alone.
        if is_slow(larger.us, larger.others_us) || is_slow(sync_us, median(others().filter_map(|it| it.sync_us))) {
            slow.push(larger);
        }
        slow.extend(is_slow(smaller.us, smaller.others_us).then_some(smaller));
    }
    slow
}

fn is_slow(us: u64, others_us: Option<u64>) -> bool {
    us >= SLOW_SYNC_US || (us >= NOTABLE_US && others_us.is_some_and(|others_us| us / NOTABLE_FACTOR >= others_us))
}

fn median(values: impl Iterator<Item = u64>) -> Option<u64> {
    let mut values = Vec::from_iter(values);
    values.sort_unstable();
    values.get(values.len().saturating_sub(1) / 2).copied()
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
