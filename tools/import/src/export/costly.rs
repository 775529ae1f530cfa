//! [`CostlyKeys`]: the large keys that have changed lately.
//!
//! Each copy of a key is a whole one, so a large key that changes all the time would take all of the export's time. Such a key rests between
//! its copies. The switch must copy it once more while writes are paused, so its cost also predicts that pause.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use dstore_transfer::command::Key;

/// After a copy, a key rests for this multiple of the time that the copy took.
const REST_TO_COST_RATIO: u32 = 4;
/// A key that has not changed for this time after its rest is forgotten.
const FORGET_AFTER: Duration = Duration::from_secs(10);
/// Further keys are copied without a rest.
const KEYS_MAX: usize = 1000;

struct CostlyKey {
    cost: Duration,
    rests_until: Instant,
    /// The time until which the target has all writes of the key, if it has changed during its rest.
    outdated_since: Option<Instant>,
}

/// See the [module](self).
#[derive(Default)]
pub(super) struct CostlyKeys(BTreeMap<Key, CostlyKey>);

impl CostlyKeys {
    /// Records that a changed key was just copied in the time `cost`.
    pub(super) fn record_copy(&mut self, now: Instant, key: Key, cost: Duration) {
        if self.0.len() < KEYS_MAX || self.0.contains_key(&key) {
            self.0.insert(key, CostlyKey { cost, rests_until: now + cost * REST_TO_COST_RATIO, outdated_since: None });
        }
    }

    /// Records that a key has changed after the time `since`, if it is costly. Returns whether it is: `take_due` then returns it later.
    pub(super) fn defer(&mut self, key: &Key, since: Instant) -> bool {
        self.0.get_mut(key).map(|costly| costly.outdated_since.get_or_insert(since)).is_some()
    }

    /// Returns the deferred keys whose rest is over; with `is_urgent`, all deferred keys. The caller must copy them.
    pub(super) fn take_due(&mut self, now: Instant, is_urgent: bool) -> Vec<Key> {
        self.0.retain(|_, costly| costly.outdated_since.is_some() || now < costly.rests_until + FORGET_AFTER);
        let is_due = |costly: &CostlyKey| costly.outdated_since.is_some() && (is_urgent || now >= costly.rests_until);
        self.0.extract_if(.., |_, costly| is_due(costly)).map(|(key, _)| key).collect()
    }

    /// The time until which the target has all writes of the deferred keys.
    pub(super) fn outdated_since(&self) -> Option<Instant> {
        self.0.values().filter_map(|costly| costly.outdated_since).min()
    }

    /// All keys with their costs, the highest first.
    pub(super) fn by_cost(&self) -> Vec<(&Key, Duration)> {
        let mut keys = Vec::from_iter(self.0.iter().map(|(key, costly)| (key, costly.cost)));
        keys.sort_by_key(|(_, cost)| std::cmp::Reverse(*cost));
        keys
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_during_the_rest_is_copied_after_it_and_an_idle_key_is_forgotten() {
        let (start, second, mut costly) = (Instant::now(), Duration::from_secs(1), CostlyKeys::default());
        let key = Key { database: 0, name: "large".into() };
        assert!(!costly.defer(&key, start));
        costly.record_copy(start, key.clone(), second);
        assert!(costly.defer(&key, start) && costly.defer(&key, start + second));
        assert_eq!((costly.take_due(start + second, false), costly.outdated_since()), (Vec::new(), Some(start)));
        assert_eq!(costly.take_due(start + 100 * second, false), std::slice::from_ref(&key));

        costly.record_copy(start, key.clone(), second);
        costly.defer(&key, start);
        assert_eq!(costly.take_due(start, true), std::slice::from_ref(&key));

        costly.record_copy(start, key, second);
        assert!(costly.take_due(start + 100 * second, true).is_empty() && costly.by_cost().is_empty());
    }
}
