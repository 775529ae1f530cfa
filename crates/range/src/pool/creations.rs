//! [`CreationTimes`]: when keys were last created, so that WATCH of an absent key outlives changes of leader, splits and merges.
//!
//! If the key space is split, the version of an absent key is the timestamp at which WATCH saw it. The key is unchanged
//! if it is still absent and was not created since. A leader records the keys that it creates. Followers cannot tell
//! creations from other writes, and record every written key. A false positive only makes a transaction fail.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use dstore_storage::WriteOp;
use dstore_storage::layout::{Stamp, key};

/// The number of slots in the table of key creation times. The table takes 64 KiB, so it is cheap to copy when a range splits.
const CREATION_TIME_TABLE_SLOTS: usize = 1 << 13;

/// An upper bound on each key's last creation time, by key hash. Only the event loop writes the table.
#[derive(Debug)]
pub(crate) struct CreationTimes {
    /// A table of timestamps, indexed by key hash. Each is at least as late as the creation of every key that hashes to it.
    slots: Box<[AtomicU64]>,
}

impl CreationTimes {
    /// Creates a table that gives every key the creation time `applied`, an upper bound for the keys that already exist.
    pub(crate) fn new(applied: Stamp) -> CreationTimes {
        CreationTimes { slots: (0..CREATION_TIME_TABLE_SLOTS).map(|_| AtomicU64::new(applied.as_u64())).collect() }
    }

    /// Replaces all key creation times with those of `parent`, the range that this one was split from.
    pub(crate) fn copy_from(&self, parent: &CreationTimes) {
        self.slots.iter().zip(&parent.slots).for_each(|(slot, known)| slot.store(known.load(Relaxed), Relaxed));
    }

    /// Adds the key creation times of a range that was merged into this one, keeping the later time in each slot.
    pub(crate) fn merge_from(&self, other: &CreationTimes) {
        self.slots.iter().zip(&other.slots).for_each(|(slot, known)| _ = slot.fetch_max(known.load(Relaxed), Relaxed));
    }

    fn slot(&self, data_key: &[u8]) -> &AtomicU64 {
        &self.slots[Self::slot_of(data_key)]
    }

    /// The number of a key's slot. Keys with the same number have the same creation time.
    #[inline]
    pub(crate) fn slot_of(data_key: &[u8]) -> usize {
        // Followers hash each written key, and a checksum takes several times as long. Chosen collisions only make a WATCH fail.
        let mix = |hash: u64, word: u64| (hash.rotate_left(29) ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let hash = data_key.as_chunks().0.iter().map(|word| u64::from_le_bytes(*word)).fold(0, mix);
        let last = data_key.last_chunk().map_or_else(
            || data_key.iter().fold(0, |word, byte| (word << 8) | u64::from(*byte)),
            |word| u64::from_le_bytes(*word),
        );
        (mix(mix(hash, last), 0) >> (u64::BITS - CREATION_TIME_TABLE_SLOTS.ilog2())) as usize
    }

    pub(crate) fn record_creation(&self, data_key: &[u8], stamp: u64) {
        let slot = self.slot(data_key);
        slot.store(slot.load(Relaxed).max(stamp), Relaxed);
    }

    /// Records that each user key in `ops`, the writes of another leader's log entry, may have been created at the timestamp `last`.
    /// Deleted keys count too, because an entry that creates and then deletes a key contains only the deletion.
    pub(crate) fn record_entry_keys(&self, ops: &[WriteOp], last: Stamp) {
        for op in ops {
            // Every head's key has this ending. So have those of a few sub-records, which only adds false positives.
            if let Some(key) = op.key()
                && key::is_users(key)
                && key.ends_with(&key::TERMINATOR)
            {
                self.record_creation(key, last.as_u64());
            }
        }
    }

    /// Whether the key was certainly not created after `stamp`.
    pub(crate) fn is_not_created_after(&self, data_key: &[u8], stamp: u64) -> bool {
        self.slot(data_key).load(Relaxed) <= stamp
    }
}
