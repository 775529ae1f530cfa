//! [`DataSize`]: the size of data compared with `maxmemory`; and [`ClusterSize`], by which a node tells its ranges their sum.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use dstore_kv::{Policy, Shared};

/// What counts as the size of no data at all. So a `maxmemory` of 1 refuses every write, as in Redis: tests of applications rely on it.
const EMPTY_BYTES: u64 = 100;

/// Writes wait if the data exceeds the limit by this share of it (an eighth), and by so many bytes.
const OVER_SHARE: u64 = 8;
const OVER_BYTES_MIN: u64 = 1 << 20;

/// By how many bytes data of this size is too large. Data of unknown size counts as empty.
pub(crate) fn bytes_over(shared: &Shared, bytes: Option<u64>) -> u64 {
    match shared.data_bytes_max {
        0 => 0,
        bytes_max => bytes.unwrap_or(0).saturating_add(EMPTY_BYTES).saturating_sub(bytes_max),
    }
}

/// Whether writes must wait for eviction at this excess.
pub(crate) fn is_far_over(shared: &Shared, over: u64) -> bool {
    over > (shared.data_bytes_max / OVER_SHARE).max(OVER_BYTES_MIN)
}

/// The stored size of one range, or the sum of several.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DataSize {
    /// Of all data.
    pub bytes: u64,
    /// Of the ranges in which eviction may find keys.
    pub evictable_bytes: u64,
}

impl DataSize {
    /// Replaces one term of a sum.
    pub fn replace(&mut self, old: DataSize, new: DataSize) {
        self.bytes = self.bytes.wrapping_sub(old.bytes).wrapping_add(new.bytes);
        self.evictable_bytes = self.evictable_bytes.wrapping_sub(old.evictable_bytes).wrapping_add(new.evictable_bytes);
    }

    /// Whether commands must not grow the data of a cluster of this size.
    pub(crate) fn is_full(self, shared: &Shared) -> bool {
        bytes_over(shared, Some(self.bytes)) > 0 && (shared.policy == Policy::NoEviction || self.evictable_bytes == 0)
    }
}

/// The size of all ranges of a cluster with cuts.
#[derive(Debug, Default)]
pub struct ClusterSize {
    bytes: AtomicU64,
    evictable_bytes: AtomicU64,
    is_outrun: AtomicBool,
}

impl ClusterSize {
    /// Sets it. True if that changes which writes are admitted: then every range needs a turn.
    pub fn set(&self, size: DataSize, shared: &Shared) -> bool {
        let (before, is_full) = ((self.get().is_full(shared), self.is_outrun()), size.is_full(shared));
        self.bytes.store(size.bytes, Relaxed);
        self.evictable_bytes.store(size.evictable_bytes, Relaxed);
        self.is_outrun.store(!is_full && is_far_over(shared, bytes_over(shared, Some(size.bytes))), Relaxed);
        before != (is_full, self.is_outrun())
    }

    /// The size that was last set.
    pub fn get(&self) -> DataSize {
        DataSize { bytes: self.bytes.load(Relaxed), evictable_bytes: self.evictable_bytes.load(Relaxed) }
    }

    /// Whether eviction does not keep up with the writes.
    pub(crate) fn is_outrun(&self) -> bool {
        self.is_outrun.load(Relaxed)
    }
}
