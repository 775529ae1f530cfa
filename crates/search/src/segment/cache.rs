//! [`SegmentCache`]: pages and decoded parts of files, for all threads of a node.
//!
//! Entries are keyed by the digest of their file's content. So an entry is never stale, whichever Raft term, range or snapshot it came from.

use std::any::Any;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use foldhash::fast::FixedState;
use quick_cache::Weighter;
use quick_cache::unsync::{Cache, DefaultLifecycle};

use crate::error::Error;

/// The memory of an item besides its content.
const ITEM_BYTES: usize = 200;
/// A bundle of pages is evicted as a whole, so it may take at most about `1 / BUNDLE_PART` of the cache.
const BUNDLE_PART: usize = 8;

/// The first half of a SHA-256.
pub(super) type Digest = [u8; 16];

/// Identifies a cache entry within a file.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Part {
    Page(u32),
    /// The concatenated pages of a multi-page chunk, by the number of the first page.
    Pages(u32),
    /// Consecutive pages as one entry, by the number of the first page. See [`SegmentCache::bundle`].
    Bundle(u32),
    Root,
    /// The rows whose keys a user may not read, by the digest of the user's ACL permissions.
    Forbidden(Digest),
    /// The first expiry term that still has live rows, by the digest of the live-row bitmap.
    FirstDeadline(Digest),
}

/// Consecutive pages that are cached as one entry.
pub(super) type Bundle = Vec<Vec<u8>>;

/// A cached value with its size in bytes.
type Item = (Arc<dyn Any + Send + Sync>, usize);
type Items = Cache<(Digest, Part), Item, BySize, FixedState>;

#[derive(Clone)]
struct BySize;

impl Weighter<(Digest, Part), Item> for BySize {
    fn weight(&self, _: &(Digest, Part), (_, bytes): &Item) -> u64 {
        (ITEM_BYTES + bytes) as u64
    }
}

/// A cache of segment pages. Clones share it. The default value caches nothing.
#[derive(Clone, Debug, Default)]
pub struct SegmentCache(Option<Arc<Mutex<Items>>>);

impl SegmentCache {
    /// An empty cache of this size.
    pub fn new(bytes_max: usize) -> SegmentCache {
        let items = Cache::with(bytes_max as u64, BySize, FixedState::default(), DefaultLifecycle::default());
        SegmentCache(Some(Arc::new(Mutex::new(items))))
    }

    /// The memory that the cached entries use, in bytes.
    pub fn bytes(&self) -> usize {
        self.items().map_or(0, |items| items.weight() as usize)
    }

    /// Changes the cache's capacity.
    pub fn resize(&self, bytes_max: usize) {
        if let Some(mut items) = self.items() {
            items.set_capacity(bytes_max as u64);
        }
    }

    fn items(&self) -> Option<MutexGuard<'_, Items>> {
        Some(self.0.as_ref()?.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Combines these pages into one cache entry and returns it, so that a reader of many pages needs only one lookup. `None` if a page is not
    /// cached, or the bundle would be too large.
    pub(super) fn bundle(&self, digest: Digest, numbers: Range<u32>) -> Option<Arc<Bundle>> {
        let (mut items, key) = (self.items()?, (digest, Part::Bundle(numbers.start)));
        if let Some((bundle, _)) = items.get(&key) {
            return bundle.clone().downcast().ok();
        }
        let first_bytes = items.peek(&(digest, Part::Page(numbers.start)))?.1;
        if numbers.len() * first_bytes > items.capacity() as usize / BUNDLE_PART {
            return None;
        }
        let keys = numbers.map(|number| (digest, Part::Page(number)));
        let bytes = keys.clone().map(|key| Some(items.peek(&key)?.1)).sum::<Option<usize>>()?;
        let pages = keys.map(|key| items.remove(&key)?.1.0.downcast().ok().map(Arc::unwrap_or_clone));
        let bundle = Arc::new(pages.collect::<Option<Bundle>>()?);
        items.insert(key, (bundle.clone(), bytes));
        Some(bundle)
    }

    /// The cached item, or else the one that `load` returns with its size. The cache is not locked while that runs.
    pub(super) fn get_or<T: Any + Send + Sync>(
        &self,
        key: (Digest, Part),
        load: impl FnOnce() -> Result<(T, usize), Error>,
    ) -> Result<Arc<T>, Error> {
        if let Some(found) = self.items().and_then(|items| items.get(&key)?.0.clone().downcast().ok()) {
            return Ok(found);
        }
        let (loaded, bytes) = load().map(|(loaded, bytes)| (Arc::new(loaded), bytes))?;
        if let Some(mut items) = self.items() {
            items.insert(key, (loaded.clone(), bytes));
        }
        Ok(loaded)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cached_pages_become_a_bundle_that_takes_no_more_memory() {
        let (cache, digest) = (SegmentCache::new(32_000), [1; 16]);
        let page = |number: u32| vec![number as u8; 1000];
        let load = |number| _ = cache.get_or((digest, Part::Page(number)), || Ok((page(number), 1000)));
        [0, 1, 2, 4].into_iter().for_each(load);
        assert_eq!(cache.bundle(digest, 2..5), None);
        load(3);
        let before = cache.bytes();
        assert_eq!(cache.bundle(digest, 0..5), None, "it is too large");
        for _ in 0..2 {
            assert_eq!(*cache.bundle(digest, 2..5).unwrap(), [2, 3, 4].map(page));
            assert!((5000..=before).contains(&cache.bytes()));
        }
    }
}
