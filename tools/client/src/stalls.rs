//! [`StallDetector`] detects stalled replication, which looks like ordinary lag in a single status poll.
//!
//! A replica counts as stuck only if it lags at the same applied index in successive polls.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// A lagging replica is stuck if its applied index does not advance for this duration, however small the lag.
const REPLICA_STUCK_AFTER: Duration = Duration::from_secs(2);

/// The prefix of a node's state text if one of its replicas is stuck.
pub const STUCK_REPLICA_TEXT_PREFIX: &str = "gets no entries";

/// A replica that has not applied all committed entries.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LaggingReplica {
    pub(crate) node: String,
    /// The id of the lagging replica's range. `None` stands for the metadata range, or for the only range of an unsplit cluster.
    pub(crate) range: Option<u64>,
    pub(crate) applied: u64,
}

/// Detects replicas whose replication has stalled, by comparing successive status polls.
#[derive(Default)]
pub struct StallDetector {
    /// When each lagging replica was first seen at its current applied index.
    since: BTreeMap<LaggingReplica, Instant>,
}

impl StallDetector {
    /// Records the currently lagging replicas, and returns the stuck ones among them.
    pub(crate) fn detect_stuck_replicas(
        &mut self,
        now: Instant,
        laggards: &BTreeSet<LaggingReplica>,
    ) -> BTreeSet<LaggingReplica> {
        self.since = laggards.iter().map(|it| (it.clone(), self.since.get(it).copied().unwrap_or(now))).collect();
        let stuck =
            self.since.iter().filter(|(_, since)| now.saturating_duration_since(**since) >= REPLICA_STUCK_AFTER);
        stuck.map(|(laggard, _)| laggard.clone()).collect()
    }
}
