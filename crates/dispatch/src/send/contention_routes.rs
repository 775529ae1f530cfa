//! [`ContentionRoutes`]: routes contended transactions to one coordinator, instead of this node's own.
//!
//! When several nodes coordinate transactions on the same key, those transactions abort or wait for each other. So the nodes forward them
//! to the leader of one range, called their *home*, which runs many of them as a single transaction.
//!
//! The routes are only hints, and the nodes need not agree on them. Each node learns from its own conflicts, and its entries expire.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

use dstore_raft::Time;
use dstore_storage::RangeId;
use dstore_storage::layout::key::KeyBuf;

/// A key becomes hot if it has a second conflict within this time.
const CONFLICT_WINDOW: Duration = Duration::from_secs(1);

/// How long this node keeps forwarding requests for a contended key or range. New conflicts restart this period.
const ROUTE_TTL: Duration = Duration::from_secs(10);

/// Limits on the number and the length of the remembered keys.
const TRACKED_KEYS_MAX: usize = 4096;
const TRACKED_KEY_BYTES_MAX: usize = 1024;

/// The number of writes that make a key hot while conflicts are widespread. A key's count is lost when another key takes its place in the
/// table `ContentionRoutes::written`.
const HOT_KEY_WRITES_MIN: u8 = 4;

/// The hot keys, contended ranges and keys with blocked clients that decide where a request is forwarded.
#[derive(Debug, Default)]
pub(super) struct ContentionRoutes {
    /// The encoded keys that have had one recent conflict, each with the time at which it is forgotten. A second conflict before then moves
    /// the key to `hot`.
    warm: BTreeMap<Box<[u8]>, Time>,
    /// The encoded keys with repeated conflicts or frequent writes, each with the time until which it counts as hot.
    hot: BTreeMap<Box<[u8]>, Time>,
    /// The ranges used by requests that have recently conflicted, each with the time at which to forget it. Conflicts on hot keys do not
    /// count.
    ranges: BTreeMap<RangeId, Time>,
    widespread_until: Option<Time>,
    /// Counts writes per key, to find the hot keys when conflicts are spread over many keys. Each slot holds one key's hash and write
    /// count, and the lowest byte of the hash selects the slot.
    written: BTreeMap<u8, (u64, u8)>,
    /// The keys for which blocked clients wait at another range's leader. Each maps to that range, and to the time at which this node
    /// forgets the key.
    awaited: BTreeMap<Box<[u8]>, (RangeId, Time)>,
    /// The keys of the blocking commands that this node has forwarded, each with the target range and the entry's expiry time.
    requested: BTreeMap<Box<[u8]>, (RangeId, Time)>,
}

impl ContentionRoutes {
    /// Records a conflict on `data_key` of a request with keys in `ranges`. `is_crowded` means that conflicts are
    /// frequent and spread over many keys.
    pub(super) fn record_conflict(&mut self, now: Time, data_key: &[u8], ranges: Vec<RangeId>, is_crowded: bool) {
        if self.warm.remove(data_key).is_some() || self.hot.contains_key(data_key) {
            self.hot.insert(data_key.into(), now + ROUTE_TTL);
            return;
        }
        if self.warm.len() + self.hot.len() < TRACKED_KEYS_MAX && data_key.len() <= TRACKED_KEY_BYTES_MAX {
            self.warm.insert(data_key.into(), now + CONFLICT_WINDOW);
        }
        self.ranges.extend(ranges.into_iter().map(|range| (range, now + CONFLICT_WINDOW)));
        if is_crowded {
            self.widespread_until.get_or_insert(now + ROUTE_TTL);
        }
    }

    /// Counts a forwarded request's writes per key, to find hot keys. When contention is spread over many keys, all writes are forwarded
    /// and stop conflicting, so conflicts no longer reveal which keys are hot.
    pub(super) fn record_written_keys(&mut self, now: Time, data_keys: impl Iterator<Item = KeyBuf>) {
        if self.widespread_until.is_none() {
            return;
        }
        let hashed = data_keys.map(|key| (BuildHasherDefault::<DefaultHasher>::default().hash_one(&key[..]), key));
        for (hash, key) in BTreeMap::from_iter(hashed) {
            let slot = self.written.entry(hash as u8).or_default();
            *slot = (hash, if slot.0 == hash { slot.1.wrapping_add(1) } else { 1 });
            if slot.1 == HOT_KEY_WRITES_MIN && self.hot.len() < TRACKED_KEYS_MAX && key.len() <= TRACKED_KEY_BYTES_MAX {
                self.hot.insert(key[..].into(), now + ROUTE_TTL);
            }
        }
    }

    /// Records that clients wait for data on a key at the leader of range `home`. This node then sends writes of the key to that leader, so
    /// that a push commits together with the pop that it unblocks.
    pub(super) fn record_blocked_key(&mut self, now: Time, data_key: &[u8], home: RangeId) {
        if self.awaited.len() < TRACKED_KEYS_MAX && data_key.len() <= TRACKED_KEY_BYTES_MAX {
            self.awaited.insert(data_key.into(), (home, now + ROUTE_TTL));
        }
    }

    /// Records that this node forwarded a blocking command on a key to the leader of range `home`. Cross-range writes of the key then go to
    /// the same leader, which can serve all the clients in order in one transaction.
    pub(super) fn record_forwarded_key(&mut self, now: Time, data_key: &[u8], home: RangeId) {
        if self.requested.len() < TRACKED_KEYS_MAX && data_key.len() <= TRACKED_KEY_BYTES_MAX {
            self.requested.insert(data_key.into(), (home, now + ROUTE_TTL));
        }
    }

    pub(super) fn target_for_forwarded_key(&self, data_key: &[u8]) -> Option<RangeId> {
        self.requested.get(data_key).map(|(home, _)| *home)
    }

    pub(super) fn has_blocked_keys(&self) -> bool {
        !self.awaited.is_empty()
    }

    pub(super) fn target_for_blocked_key(&self, data_key: &[u8]) -> Option<RangeId> {
        self.awaited.get(data_key).map(|(home, _)| *home)
    }

    pub(super) fn expire(&mut self, now: Time) {
        [&mut self.awaited, &mut self.requested].into_iter().for_each(|keys| keys.retain(|_, (_, until)| now < *until));
        [&mut self.warm, &mut self.hot].into_iter().for_each(|keys| keys.retain(|_, until| now < *until));
        self.widespread_until.take_if(|until| *until <= now);
        if self.widespread_until.is_none() {
            self.ranges.retain(|_, until| now < *until);
            self.written.clear();
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.hot.is_empty() && self.widespread_until.is_none() && self.awaited.is_empty() && self.requested.is_empty()
    }

    pub(super) fn is_hot(&self, data_key: &[u8]) -> bool {
        self.hot.contains_key(data_key)
    }

    /// Returns the range whose leader should coordinate writes to `range`, if `range` is affected by contention on many keys. All contended
    /// ranges share one target, because the batches of two coordinators would keep conflicting with each other's locks.
    pub(super) fn target_for_contended_range(&self, range: RangeId) -> Option<RangeId> {
        self.ranges
            .keys()
            .next()
            .copied()
            .filter(|_| self.widespread_until.is_some() && self.ranges.contains_key(&range))
    }
}

#[cfg(test)]
mod tests {
    use dstore_storage::layout::key::encode_buf;

    use super::*;

    #[test]
    fn under_widespread_contention_a_key_is_hot_if_many_requests_write_it() {
        let (mut homes, now) = (ContentionRoutes::default(), Time::default());
        homes.record_conflict(now, b"any", vec![RangeId(1)], true);
        for own in 0..20 {
            homes.record_written_keys(now, [99, own, own, own, own].into_iter().map(|name| encode_buf(0, &[name])));
        }
        assert_eq!((homes.hot.len(), homes.is_hot(&encode_buf(0, &[99]))), (1, true));
    }
}
