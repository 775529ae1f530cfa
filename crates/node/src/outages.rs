//! [`Outages`]: the ranges without a leader. After a grace period for its election, such a range is *down*, and its requests fail at once.
//!
//! That protects the requests for other ranges on the same connections. While no range has a leader there are none, so all requests wait.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dstore_raft::Time;
use dstore_storage::RangeId;

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct Outages {
    /// When the grace period of each range without a leader began.
    since: BTreeMap<RangeId, Time>,
    down: BTreeSet<RangeId>,
}

impl Outages {
    /// Takes in whether a range lacks a leader. Returns whether it is down.
    pub(crate) fn note(&mut self, now: Time, range: RangeId, lacks_leader: bool) -> bool {
        if lacks_leader {
            self.since.entry(range).or_insert(now);
        } else if self.since.remove(&range).is_some() {
            self.down.remove(&range);
        }
        self.down.contains(&range)
    }

    /// Returns the ranges that are down from now on, or no longer.
    pub(crate) fn tick(&mut self, now: Time, grace: Duration, has_any_leader: bool) -> Vec<RangeId> {
        if !has_any_leader {
            self.since.values_mut().for_each(|since| *since = now);
        }
        let down =
            self.since.iter().filter(|(_, since)| now.since(**since) >= grace).map(|(range, _)| *range).collect();
        std::mem::replace(&mut self.down, down).symmetric_difference(&self.down).copied().collect()
    }
}
