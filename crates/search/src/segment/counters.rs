//! Counters that all threads of a node share through its [`SegmentCache`].

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use super::cache::SegmentCache;

impl SegmentCache {
    /// The counter with this name. It begins at zero again if the cache evicts it, so it can only be a hint.
    pub fn counter(&self, name: [u8; 16]) -> Arc<AtomicU64> {
        self.get_or_derive(name, || Ok((AtomicU64::new(0), 0))).unwrap_or_default()
    }
}
