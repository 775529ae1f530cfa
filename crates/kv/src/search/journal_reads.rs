//! [`JournalReads`]: tells the indexer how many unread keys of a journal searches have read, so that it flushes when that saves work.
//!
//! The counts are only hints. They are in the node's memory, and no reply depends on them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use dstore_search::SegmentCache;
use dstore_storage::layout::index::SectionId;
use xxhash_rust::xxh3::xxh3_128;

/// See the [module](self).
pub(super) struct JournalReads(Arc<AtomicU64>);

impl JournalReads {
    pub(super) fn of(section: &SectionId, cache: &SegmentCache) -> JournalReads {
        JournalReads(cache.counter(xxh3_128(&section.tail_key()).to_le_bytes()))
    }

    pub(super) fn add(&self, keys: u64) {
        self.0.fetch_add(keys, Ordering::Relaxed);
    }

    /// The keys that were added since the last call.
    pub(super) fn take(&self) -> u64 {
        self.0.swap(0, Ordering::Relaxed)
    }
}
