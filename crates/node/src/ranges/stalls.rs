//! [`Leaderless`]: for how long each range has had no leader, as this node sees it. Requests and operations take their deadlines from that.

use std::collections::BTreeMap;

use dstore_range::SYSTEM_RANGE;
use dstore_storage::{Engine, RangeId};

use super::Ranges;
use crate::cluster::store::Store;

/// No range is down before so many election timeouts. By then, a node that is cut off with it no longer trusts its users.
const DOWN_AFTER_TIMEOUTS: u32 = 5;

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct Leaderless {
    /// The seconds without a leader, for the ranges that have none.
    seconds: BTreeMap<RangeId, u64>,
    /// For how many seconds some range with data of clients has had a leader.
    served_s: u64,
}

impl Leaderless {
    /// The seconds for which a range had no leader at the last count.
    pub(super) fn seconds(&self, id: RangeId) -> Option<u64> {
        self.seconds.get(&id).copied()
    }
}

impl<E: Engine> Ranges<E> {
    /// Runs once a second.
    pub(crate) fn count_stalls(&mut self) {
        let leaderless = self.known().filter(|id| self.leader(*id).is_none());
        let seconds = leaderless.map(|id| (id, self.leaderless_s(id) + 1)).collect();
        let is_any_served = self.known().any(|id| id != SYSTEM_RANGE && self.leader(id).is_some());
        self.stalls = Leaderless { seconds, served_s: if is_any_served { self.stalls.served_s + 1 } else { 0 } };
    }

    /// The ranges that had no leader at the last count.
    pub(crate) fn leaderless(&self) -> Vec<RangeId> {
        self.stalls.seconds.keys().copied().collect()
    }

    /// Whether requests for a range fail at once, so that they do not hold up those for others. While no range is served, all requests wait.
    pub(crate) fn is_down(&self, id: RangeId) -> bool {
        let limits = &self.resources().limits;
        let grace = limits.request_timeout.max(DOWN_AFTER_TIMEOUTS * limits.election_timeout);
        // The first second may have just begun.
        self.leaderless_s(id).min(self.stalls.served_s) > (grace.as_millis() as u64).div_ceil(1000)
    }
}
