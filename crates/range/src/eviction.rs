//! [`Eviction`]: when keys were last used, and what else the leader keeps between evictions. See [`dstore_kv::evict`].

use std::collections::VecDeque;
use std::hash::{DefaultHasher, Hash, Hasher};

use dstore_kv::{Cursors, Policy};
use dstore_raft::Time;

/// Slots for key use, by hash. Keys in the same slot share their statistics.
const PLACES: usize = 1 << 16;

/// A key's use count halves after this many seconds without use.
const FORGETS_AFTER_S: u32 = 60;

/// So many evictions are remembered while the sweep is behind. So an endless sweep does not lift the limit.
const ORPHANS_MAX: usize = 100;

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct Eviction {
    /// The size of the members of evicted collections, and the time from which the sweep removes them; oldest first.
    orphans: VecDeque<(u64, Time)>,
    /// The data is far above the limit: batches that may grow it wait.
    pub(crate) is_outrun: bool,
    /// The tokens of these parked batches, in order, and since when each waits.
    pub(crate) behind: VecDeque<(u64, Time)>,
    /// The last eviction found no key.
    pub(crate) is_in_vain: bool,
    /// The random numbers for the next choice of keys, if that is rehearsed: it must draw the same keys again.
    pub(crate) draws: Option<Cursors>,
    /// Per slot: when a key was last used, in seconds, and how often. Empty if the policy does not need it.
    places: Vec<(u32, u32)>,
}

fn place(data_key: &[u8]) -> usize {
    let mut hasher = DefaultHasher::new();
    data_key.hash(&mut hasher);
    hasher.finish() as usize % PLACES
}

fn seconds(now: Time) -> u32 {
    u32::try_from(now.since(Time::default()).as_secs()).unwrap_or(u32::MAX)
}

impl Eviction {
    /// Records key use from now on if the policy depends on it.
    pub(crate) fn follow(&mut self, policy: Policy) {
        if policy.looks_at_use() != self.is_noting() {
            self.places = if self.is_noting() { Vec::new() } else { vec![(0, 0); PLACES] };
        }
    }

    /// An eviction has left members for the sweep.
    pub(crate) fn note_orphans(&mut self, bytes: u64, due: Time) {
        if bytes > 0 {
            self.orphans.push_back((bytes, due));
            self.orphans.drain(..self.orphans.len().saturating_sub(ORPHANS_MAX));
        }
    }

    /// The size of evicted members that may still count as data. No further keys are evicted for them.
    pub(crate) fn orphan_bytes(&mut self, now: Time, is_sweeping: bool) -> u64 {
        self.orphans.retain(|(_, due)| is_sweeping || now < *due);
        self.orphans.iter().map(|(bytes, _)| bytes).sum()
    }

    /// Whether key use is recorded.
    pub(crate) fn is_noting(&self) -> bool {
        !self.places.is_empty()
    }

    /// Records the use of a key.
    pub(crate) fn note_use(&mut self, now: Time, data_key: &[u8]) {
        if let Some((last, uses)) = self.places.get_mut(place(data_key)) {
            let now = seconds(now);
            *uses = (*uses >> (now.saturating_sub(*last) / FORGETS_AFTER_S).min(31)).saturating_add(1);
            *last = now;
        }
    }

    /// The eviction priority of a key: higher if it was used longer ago, or less often.
    pub(crate) fn age(&self, now: Time, policy: Policy, data_key: &[u8]) -> u64 {
        let (last, uses) = self.places.get(place(data_key)).copied().unwrap_or_default();
        let idle = seconds(now).saturating_sub(last);
        if policy.counts_uses() {
            u64::from(u32::MAX - (uses >> (idle / FORGETS_AFTER_S).min(31)))
        } else {
            idle.into()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_used_longest_ago_or_least_often_goes_first() {
        let mut eviction = Eviction::default();
        eviction.follow(Policy::AllLru);
        let at = |seconds: u64| Time::from_millis(seconds * 1000);
        eviction.note_use(at(10), b"often");
        eviction.note_use(at(11), b"often");
        eviction.note_use(at(20), b"lately");
        assert!(eviction.age(at(30), Policy::AllLru, b"often") > eviction.age(at(30), Policy::AllLru, b"lately"));
        assert!(eviction.age(at(30), Policy::AllLfu, b"often") < eviction.age(at(30), Policy::AllLfu, b"lately"));
        assert!(eviction.age(at(30), Policy::AllLfu, b"never") > eviction.age(at(30), Policy::AllLfu, b"lately"));
        eviction.follow(Policy::AllRandom);
        assert!(!eviction.is_noting());
    }
}
