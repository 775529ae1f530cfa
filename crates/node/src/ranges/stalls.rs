//! [`Leaderless`]: for how long each range has had no leader, as this node sees it. Requests and operations take their deadlines from that.

use std::collections::BTreeMap;

use dstore_range::SYSTEM_RANGE;
use dstore_storage::{Engine, RangeId};

use super::Ranges;

/// After so many seconds without a leader, no other operation waits for a range. An election takes less.
const STALLED_AFTER_S: u64 = 5;

/// After so many, the range's own operations are given up. A restart takes less.
const LONG_STALLED_AFTER_S: u64 = 30;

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

impl<E: Engine> Ranges<E> {
    /// Runs once a second.
    pub(crate) fn count_stalls(&mut self) {
        let leaderless = self.known().filter(|id| self.leader(**id).is_none());
        let seconds = leaderless.map(|id| (*id, self.leaderless_s(*id) + 1)).collect();
        let is_any_served = self.known().any(|id| *id != SYSTEM_RANGE && self.leader(*id).is_some());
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

    fn leaderless_s(&self, id: RangeId) -> u64 {
        self.stalls.seconds.get(&id).copied().filter(|_| self.leader(id).is_none()).unwrap_or(0)
    }

    /// Whether a range has had no leader for longer than an election takes.
    pub(crate) fn is_stalled(&self, id: RangeId) -> bool {
        self.leaderless_s(id) >= STALLED_AFTER_S
    }

    /// Whether a range has had no leader for longer than a restart takes.
    pub(crate) fn is_long_stalled(&self, id: RangeId) -> bool {
        self.leaderless_s(id) >= LONG_STALLED_AFTER_S
    }

    /// Whether a node's removal need not wait for a range: that is stalled, and neither its last report nor its assignment names the node.
    /// The range cannot add the node when it returns, because a leader adds only a node that offers it room.
    pub(crate) fn is_stalled_without(&self, id: RangeId, node: u64) -> bool {
        self.is_stalled(id) && self.is_placed_without(id, node)
    }

    /// Whether a range is known neither to have a node nor to want it.
    pub(crate) fn is_placed_without(&self, id: RangeId, node: u64) -> bool {
        !self.is_everywhere(id)
            && !self.has_member(id, node)
            && self.atlas().get(id).is_some_and(|sighting| !sighting.news.has(node))
            && self.described().assignment(id).is_some_and(|assignment| !assignment.has(node))
    }
}
