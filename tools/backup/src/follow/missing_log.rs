//! [`MissingLog`] decides when the archiver stops asking for log entries that the nodes lack, and accepts a gap.
//!
//! The entries of one range may lie in pieces on several nodes, and each of these may be down for a while. So the wait begins anew for each
//! missing position. Progress in other ranges does not prolong it.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use crate::log_source::{MissingEntries, is_from_silent_node};

/// How long the archiver waits for a node that does not answer, and may have the entries.
const SILENT_NODE_TIMEOUT: Duration = Duration::from_secs(30);

/// See the [module](self).
#[derive(Default)]
pub(super) struct MissingLog {
    position: Option<MissingEntries>,
    /// The nodes that have replied that the entries are gone.
    nodes: BTreeSet<String>,
    /// For how long the replies have said so.
    waited: Duration,
    /// The time of the last attempt, if it got such a reply.
    replied_at: Option<Instant>,
}

impl MissingLog {
    /// Records the `GONE` reply of a node. Returns true if that node was asked before, and the wait is over. It lasts at least `timeout`.
    pub(super) fn is_lost(&mut self, now: Instant, node: &str, gone: &anyhow::Error, timeout: Duration) -> bool {
        let position = gone.downcast_ref().copied();
        if position != self.position {
            *self = MissingLog { position, ..MissingLog::default() };
        }
        self.waited += self.replied_at.replace(now).map_or(Duration::ZERO, |last| now - last);
        let timeout = if is_from_silent_node(gone) { timeout.max(SILENT_NODE_TIMEOUT) } else { timeout };
        !self.nodes.insert(node.to_owned()) && self.waited >= timeout
    }

    /// Records an outage. Its time does not count, since the nodes return one after another.
    pub(super) fn pause(&mut self) {
        self.replied_at = None;
    }

    /// Records that a node has failed otherwise. Only one that has replied before pauses the wait: another may be cut off for good.
    pub(super) fn note_failure(&mut self, node: &str) {
        if self.nodes.contains(node) {
            self.pause();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SILENT: &str = "GONE the log does not have these entries any more, but a node does not answer";

    #[test]
    fn each_missing_position_has_a_wait_of_its_own() {
        let (mut missing, start) = (MissingLog::default(), Instant::now());
        for (seconds, node, text, index, expected) in [
            (0, "a", SILENT, 1, false),
            (29, "a", SILENT, 1, false),
            (40, "a", SILENT, 2, false),
            (60, "a", SILENT, 2, false),
            (70, "a", SILENT, 2, true),
            (71, "a", "GONE everywhere", 3, false),
            (72, "b", "GONE everywhere", 3, false),
            (73, "a", "GONE everywhere", 3, true),
        ] {
            let gone = anyhow::anyhow!(text).context(MissingEntries { range: 1, index });
            let is_lost = missing.is_lost(start + Duration::from_secs(seconds), node, &gone, Duration::ZERO);
            assert_eq!(is_lost, expected, "after {seconds} s");
        }
    }

    #[test]
    fn an_outage_does_not_use_up_the_wait() {
        let (mut missing, start, gone) = (MissingLog::default(), Instant::now(), anyhow::anyhow!(SILENT));
        assert!(!missing.is_lost(start, "a", &gone, Duration::ZERO));
        missing.note_failure("a");
        let lost =
            [100, 129, 130].map(|at| missing.is_lost(start + Duration::from_secs(at), "a", &gone, Duration::ZERO));
        assert_eq!(lost, [false, false, true]);
    }

    #[test]
    fn a_node_that_is_cut_off_does_not_prolong_the_wait() {
        let (mut missing, start, gone) = (MissingLog::default(), Instant::now(), anyhow::anyhow!(SILENT));
        let lost = [0, 29, 30].map(|at| {
            missing.note_failure("b");
            missing.is_lost(start + Duration::from_secs(at), "a", &gone, Duration::ZERO)
        });
        assert_eq!(lost, [false, false, true]);
    }
}
