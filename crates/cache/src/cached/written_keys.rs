//! [`WrittenKeys`]: tells a frozen view which keys were written back since its freeze. It takes the others from the record cache, however
//! long it lives.

use std::hash::BuildHasher as _;
use std::sync::OnceLock;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use foldhash::fast::FixedState;

use super::EngineWrites;

/// There is one slot for so many bytes of the cache.
const CACHE_BYTES_PER_SLOT: usize = 1 << 10;
const SLOTS_MIN: usize = 64;
const SLOTS_MAX: usize = 1 << 18;

/// For each hash of a key, the last write of such a key to the engine. A collision only costs a read of the engine.
///
/// Slots are set before the cache's lock is taken to count the write, and are read under that lock.
pub(super) struct WrittenKeys {
    hasher: FixedState,
    len: usize,
    slots: OnceLock<Box<[AtomicU64]>>,
}

impl WrittenKeys {
    pub(super) fn new(cache_bytes: usize, seed: u64) -> WrittenKeys {
        let len = (cache_bytes / CACHE_BYTES_PER_SLOT).clamp(SLOTS_MIN, SLOTS_MAX).next_power_of_two();
        WrittenKeys { hasher: FixedState::with_seed(seed), len, slots: OnceLock::new() }
    }

    fn position(&self, key: &[u8]) -> usize {
        self.hasher.hash_one(key) as usize & (self.len - 1)
    }

    /// Notes the keys of the write that will have this count.
    pub(super) fn note<'a>(&self, keys: impl Iterator<Item = &'a [u8]>, write: EngineWrites) {
        let slots = self.slots.get_or_init(|| (0..self.len).map(|_| AtomicU64::new(0)).collect());
        keys.for_each(|key| slots[self.position(key)].store(write.0, Relaxed));
    }

    /// Whether a noted write after this one may have had the key.
    pub(super) fn has_since(&self, key: &[u8], since: EngineWrites) -> bool {
        self.slots.get().is_some_and(|slots| slots[self.position(key)].load(Relaxed) > since.0)
    }
}
