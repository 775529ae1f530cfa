//! [`Creations`]: when keys were last created, so that WATCH of an absent key outlives changes of leader, splits and merges.
//!
//! If the key space is split, the version of an absent key is the stamp at which it was seen. It is unchanged if it is absent still, and was not
//! created since. A leader notes the keys that it creates. Other replicas cannot tell these from other writes, and note all. A false alarm only makes a
//! transaction fail.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use dstore_storage::WriteOp;
use dstore_storage::layout::{Stamp, key};

/// Few enough to copy at a split: they take 64 KiB.
const SLOTS: usize = 1 << 13;

/// See the [module](self). Only the loop writes it.
#[derive(Debug)]
pub(crate) struct Creations {
    /// By the hash of a key: it was not created behind this stamp.
    slots: Box<[AtomicU64]>,
}

impl Creations {
    /// For a replica that knows nothing of the time up to `applied`.
    pub(crate) fn new(applied: Stamp) -> Creations {
        Creations { slots: (0..SLOTS).map(|_| AtomicU64::new(applied.as_u64())).collect() }
    }

    /// Forgets what it knows, and takes what the replica of a parent knows.
    pub(crate) fn copy(&self, parent: &Creations) {
        self.slots.iter().zip(&parent.slots).for_each(|(slot, known)| slot.store(known.load(Relaxed), Relaxed));
    }

    /// Adds what the replica of an absorbed range knows.
    pub(crate) fn join(&self, other: &Creations) {
        self.slots.iter().zip(&other.slots).for_each(|(slot, known)| _ = slot.fetch_max(known.load(Relaxed), Relaxed));
    }

    fn slot(&self, data_key: &[u8]) -> &AtomicU64 {
        &self.slots[crc32c::crc32c(data_key) as usize % SLOTS]
    }

    pub(crate) fn note(&self, data_key: &[u8], stamp: u64) {
        let slot = self.slot(data_key);
        slot.store(slot.load(Relaxed).max(stamp), Relaxed);
    }

    /// Notes the keys that an entry of another leader changes. It has only the deletion of a key that it creates and deletes.
    pub(crate) fn note_entry(&self, ops: &[WriteOp], last: Stamp) {
        for op in ops {
            if let Some(key) = op.key()
                && key::is_users(key)
                && key::is_head(key) == Ok(true)
            {
                self.note(key, last.as_u64());
            }
        }
    }

    /// Whether the key was certainly not created behind this stamp.
    pub(crate) fn has_none_behind(&self, data_key: &[u8], stamp: u64) -> bool {
        self.slot(data_key).load(Relaxed) <= stamp
    }
}
