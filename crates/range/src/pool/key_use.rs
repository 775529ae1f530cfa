//! [`KeyUse`]: when and how often keys were used, for the LRU and LFU policies of eviction.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use dstore_kv::Policy;
use dstore_raft::Time;
use dstore_storage::layout::key;
use dstore_wire::Command;

use super::KeyTable;

/// A key's use count halves after this many seconds without use.
const FORGETS_AFTER_S: u32 = 60;

/// For each key, the second of its last use in the high half, and its use count in the low half.
#[derive(Debug, Default)]
pub(crate) struct KeyUse(KeyTable);

fn seconds(now: Time) -> u32 {
    u32::try_from(now.since(Time::default()).as_secs()).unwrap_or(u32::MAX)
}

/// The seconds since the last use, and what is left of the use count.
fn decayed(slot: &AtomicU64, now: Time) -> (u32, u32) {
    let packed = slot.load(Relaxed);
    let idle = seconds(now).saturating_sub((packed >> 32) as u32);
    (idle, packed as u32 >> (idle / FORGETS_AFTER_S).min(31))
}

impl KeyUse {
    pub(crate) fn note_use(&self, now: Time, data_key: &[u8]) {
        let slot = self.0.slot(data_key);
        let (_, uses) = decayed(slot, now);
        slot.store(u64::from(seconds(now)) << 32 | u64::from(uses.saturating_add(1)), Relaxed);
    }

    pub(crate) fn note_command(&self, now: Time, command: &Command) {
        command.spec.keys(&command.args).for_each(|name| self.note_use(now, &key::encode_buf(command.db, name)));
    }

    /// The eviction priority of a key: higher if it was used longer ago, or less often.
    pub(crate) fn age(&self, now: Time, policy: Policy, data_key: &[u8]) -> u64 {
        if !policy.looks_at_use() {
            return seconds(now).into();
        }
        let (idle, uses) = decayed(self.0.slot(data_key), now);
        u64::from(if policy.counts_uses() { u32::MAX - uses } else { idle })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_used_longest_ago_or_least_often_goes_first() {
        let keys = KeyUse::default();
        let at = |seconds: u64| Time::from_millis(seconds * 1000);
        keys.note_use(at(10), b"often");
        keys.note_use(at(11), b"often");
        keys.note_use(at(20), b"lately");
        assert!(keys.age(at(30), Policy::AllLru, b"often") > keys.age(at(30), Policy::AllLru, b"lately"));
        assert!(keys.age(at(30), Policy::AllLfu, b"often") < keys.age(at(30), Policy::AllLfu, b"lately"));
        assert!(keys.age(at(30), Policy::AllLfu, b"never") > keys.age(at(30), Policy::AllLfu, b"lately"));
        assert_eq!(keys.age(at(30), Policy::AllRandom, b"often"), keys.age(at(30), Policy::AllRandom, b"never"));
    }
}
