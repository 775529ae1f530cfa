//! [`Homes`]: where this node sends work across ranges that would meet conflicts at its own coordinator.
//!
//! Transactions of different nodes on one key can only fail or wait for each other. So all gateways send them to the leader of that key's
//! range, which runs them in batches. Nothing is agreed on: each gateway learns from its own conflicts, and tries without a home now and then.

use std::collections::BTreeMap;
use std::time::Duration;

use dstore_raft::Time;
use dstore_storage::RangeId;

/// Conflicts within this time are counted together.
const COUNTED_FOR: Duration = Duration::from_secs(1);

/// A home is used for so long. Then the work meets a few conflicts, and goes home again.
const USED_FOR: Duration = Duration::from_secs(10);

/// Further keys are not remembered.
const KEYS_MAX: usize = 4096;
const KEY_BYTES_MAX: usize = 1024;

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct Homes {
    /// The data keys that had one conflict, with the time at which they are forgotten.
    warm: BTreeMap<Box<[u8]>, Time>,
    /// The same for those that had several.
    hot: BTreeMap<Box<[u8]>, Time>,
    /// The same for the ranges of the requests that had the first.
    ranges: BTreeMap<RangeId, Time>,
    crowded_until: Option<Time>,
    /// The data keys whose blocked clients have their home in another range, with that range and the time at which they are forgotten.
    awaited: BTreeMap<Box<[u8]>, (RangeId, Time)>,
    /// The same for the keys that this node's own clients wait for at a home.
    requested: BTreeMap<Box<[u8]>, (RangeId, Time)>,
}

impl Homes {
    /// A request with keys in these ranges has met a conflict on one key. They are *crowded* if that is frequent, although no key is hot.
    pub(super) fn note_conflict(&mut self, now: Time, data_key: &[u8], ranges: Vec<RangeId>, is_crowded: bool) {
        if self.warm.remove(data_key).is_some() || self.hot.contains_key(data_key) {
            self.hot.insert(data_key.into(), now + USED_FOR);
            return;
        }
        if self.warm.len() + self.hot.len() < KEYS_MAX && data_key.len() <= KEY_BYTES_MAX {
            self.warm.insert(data_key.into(), now + COUNTED_FOR);
        }
        self.ranges.extend(ranges.into_iter().map(|range| (range, now + COUNTED_FOR)));
        if is_crowded {
            self.crowded_until.get_or_insert(now + USED_FOR);
        }
    }

    /// The clients that wait for a key have this home. It serves them in the transaction of the write.
    pub(super) fn note_awaited(&mut self, now: Time, data_key: &[u8], home: RangeId) {
        if self.awaited.len() < KEYS_MAX && data_key.len() <= KEY_BYTES_MAX {
            self.awaited.insert(data_key.into(), (home, now + USED_FOR));
        }
    }

    /// A blocking command for a key is on its way to this home. Writes across ranges follow it, so that one batch serves all clients in order.
    pub(super) fn note_requested(&mut self, now: Time, data_key: &[u8], home: RangeId) {
        if self.requested.len() < KEYS_MAX && data_key.len() <= KEY_BYTES_MAX {
            self.requested.insert(data_key.into(), (home, now + USED_FOR));
        }
    }

    pub(super) fn of_requested(&self, data_key: &[u8]) -> Option<RangeId> {
        self.requested.get(data_key).map(|(home, _)| *home)
    }

    pub(super) fn has_awaited(&self) -> bool {
        !self.awaited.is_empty()
    }

    pub(super) fn of_awaited(&self, data_key: &[u8]) -> Option<RangeId> {
        self.awaited.get(data_key).map(|(home, _)| *home)
    }

    pub(super) fn expire(&mut self, now: Time) {
        [&mut self.awaited, &mut self.requested].into_iter().for_each(|keys| keys.retain(|_, (_, until)| now < *until));
        [&mut self.warm, &mut self.hot].into_iter().for_each(|keys| keys.retain(|_, until| now < *until));
        self.crowded_until.take_if(|until| *until <= now);
        if self.crowded_until.is_none() {
            self.ranges.retain(|_, until| now < *until);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.hot.is_empty() && self.crowded_until.is_none() && self.awaited.is_empty() && self.requested.is_empty()
    }

    pub(super) fn is_hot(&self, data_key: &[u8]) -> bool {
        self.hot.contains_key(data_key)
    }

    /// The one home for all writes in the crowded ranges, if this is one of them. With two, every large batch would meet the other's locks.
    pub(super) fn of_crowded(&self, range: RangeId) -> Option<RangeId> {
        self.ranges.keys().next().copied().filter(|_| self.crowded_until.is_some() && self.ranges.contains_key(&range))
    }
}
