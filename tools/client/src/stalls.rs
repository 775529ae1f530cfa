//! [`Stalls`]: finds the replicas that get no entries, by comparing statuses of different moments.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// A replica that lacks committed entries and applies none for so long is stuck, however few it lacks.
const STUCK_AFTER: Duration = Duration::from_secs(2);

/// The state of a node with such a replica begins with these words.
pub const STUCK: &str = "gets no entries";

/// A replica that has not applied all committed entries.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Laggard {
    pub(crate) node: String,
    /// None for the range by which the cluster as a whole is judged.
    pub(crate) range: Option<u64>,
    pub(crate) applied: u64,
}

/// Finds the replicas that get no entries, by comparing successive statuses of a cluster.
#[derive(Default)]
pub struct Stalls {
    /// Since when each replica has lagged at the same entry.
    since: BTreeMap<Laggard, Instant>,
}

impl Stalls {
    /// Takes in the replicas that lag now, and returns those that are stuck.
    pub(crate) fn stuck(&mut self, now: Instant, laggards: &BTreeSet<Laggard>) -> BTreeSet<Laggard> {
        self.since = laggards.iter().map(|it| (it.clone(), self.since.get(it).copied().unwrap_or(now))).collect();
        let stuck = self.since.iter().filter(|(_, since)| now.saturating_duration_since(**since) >= STUCK_AFTER);
        stuck.map(|(laggard, _)| laggard.clone()).collect()
    }
}
