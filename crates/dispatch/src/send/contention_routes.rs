//! [`Homes`]: routes contended transactions to one coordinator, instead of this node's own.
//!
//! Transactions of different nodes on one key can only fail or wait for each other. So all gateways forward them to the leader of that key's range,
//! their *home*, which runs them in batches. Nodes do not agree on homes: each gateway learns from its own conflicts, and its entries expire.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

use dstore_raft::Time;
use dstore_storage::RangeId;
use dstore_storage::layout::key::KeyBuf;

/// Conflicts within this time are counted together.
const COUNTED_FOR: Duration = Duration::from_secs(1);

/// How long a learned home is used. If the contention lasts, a few new conflicts then teach it again.
const USED_FOR: Duration = Duration::from_secs(10);

/// Limits on the number and the length of the remembered keys.
const KEYS_MAX: usize = 4096;
const KEY_BYTES_MAX: usize = 1024;

/// While ranges are crowded, a key becomes hot if this many requests write it before another key takes its slot in `Homes::written`.
const HOT_WRITERS: u8 = 4;

/// The hot keys, contended ranges and keys with blocked clients that decide where a request is forwarded.
#[derive(Debug, Default)]
pub(super) struct Homes {
    /// The data keys that had one conflict, with the time at which they are forgotten.
    warm: BTreeMap<Box<[u8]>, Time>,
    /// The data keys that had several conflicts, with the time at which they are forgotten.
    hot: BTreeMap<Box<[u8]>, Time>,
    /// The ranges of the requests that had the first conflict on a key, with the time at which they are forgotten.
    ranges: BTreeMap<RangeId, Time>,
    crowded_until: Option<Time>,
    /// While ranges are crowded: the hashes of written keys, by their lowest byte, each with the number of requests.
    written: BTreeMap<u8, (u64, u8)>,
    /// The data keys whose blocked clients have their home in another range, with that range and the time at which they are forgotten.
    awaited: BTreeMap<Box<[u8]>, (RangeId, Time)>,
    /// The data keys that this node's own clients wait for at a home, with that home and the time at which they are forgotten.
    requested: BTreeMap<Box<[u8]>, (RangeId, Time)>,
}

impl Homes {
    /// Records a conflict on `data_key` of a request with keys in `ranges`. The ranges are *crowded* if conflicts are frequent although no key is
    /// hot.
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

    /// Counts the keys that a forwarded request writes. In crowded ranges such requests meet no conflicts, so only counting finds the hot keys.
    pub(super) fn note_written(&mut self, now: Time, data_keys: impl Iterator<Item = KeyBuf>) {
        if self.crowded_until.is_none() {
            return;
        }
        let hashed = data_keys.map(|key| (BuildHasherDefault::<DefaultHasher>::default().hash_one(&key[..]), key));
        for (hash, key) in BTreeMap::from_iter(hashed) {
            let slot = self.written.entry(hash as u8).or_default();
            *slot = (hash, if slot.0 == hash { slot.1.wrapping_add(1) } else { 1 });
            if slot.1 == HOT_WRITERS && self.hot.len() < KEYS_MAX && key.len() <= KEY_BYTES_MAX {
                self.hot.insert(key[..].into(), now + USED_FOR);
            }
        }
    }

    /// Records that clients are blocked on a key at `home`. Writes of the key go there, so that a push and its pop commit together.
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
            self.written.clear();
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.hot.is_empty() && self.crowded_until.is_none() && self.awaited.is_empty() && self.requested.is_empty()
    }

    pub(super) fn is_hot(&self, data_key: &[u8]) -> bool {
        self.hot.contains_key(data_key)
    }

    /// The common home of all crowded ranges, if `range` is one of them. With two homes, every large batch would meet the other home's locks.
    pub(super) fn of_crowded(&self, range: RangeId) -> Option<RangeId> {
        self.ranges.keys().next().copied().filter(|_| self.crowded_until.is_some() && self.ranges.contains_key(&range))
    }
}

#[cfg(test)]
mod tests {
    use dstore_storage::layout::key::encode_buf;

    use super::*;

    #[test]
    fn in_crowded_ranges_a_key_is_hot_if_many_requests_write_it() {
        let (mut homes, now) = (Homes::default(), Time::default());
        homes.note_conflict(now, b"any", vec![RangeId(1)], true);
        for own in 0..20 {
            homes.note_written(now, [99, own, own, own, own].into_iter().map(|name| encode_buf(0, &[name])));
        }
        assert_eq!((homes.hot.len(), homes.is_hot(&encode_buf(0, &[99]))), (1, true));
    }
}
