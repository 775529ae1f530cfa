//! [`SegmentCache`]: caches the pages and decoded metadata of segment files. All threads of a node share it.
//!
//! Entries are keyed by the digest of their file's content. So an entry is never stale, whichever Raft term, range or snapshot it came
//! from.

use std::any::Any;
use std::hash::Hash;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use foldhash::fast::FixedState;
use quick_cache::Weighter;
use quick_cache::unsync::{Cache, DefaultLifecycle};

use crate::error::Error;

/// The memory overhead of one cache entry.
const ENTRY_OVERHEAD_BYTES: usize = 200;
/// Consecutive pages are cached as a single entry only if the cache is at least about this many times their size, because such pages are
/// all evicted together.
const CACHE_TO_PAGE_BUNDLE_RATIO_MIN: usize = 8;

/// A content hash: SHA-256, truncated to 128 bits.
pub(super) type ContentHash = [u8; 16];

/// Identifies a cache entry within a file.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum CacheKey {
    Page(u32),
    /// The concatenated pages of a multi-page chunk, by the number of the first page.
    Pages(u32),
    /// Consecutive pages that are cached together, so that a reader needs only one lookup. The value is the first page's number.
    PageBundle(u32),
    Footer,
    /// The rows whose keys a user is not allowed to read. The entry is keyed by the digest of the user's ACL permissions.
    Forbidden(ContentHash),
    /// Caches which term holds the earliest expiry time of the segment's live documents. Deleting documents can change the answer, so the
    /// cache key includes a hash of the live-row bitmap.
    FirstDeadline(ContentHash),
    /// A block of terms in the order of their endings, by the ordinal of its first term.
    Suffixes(u32),
    /// A value that is derived from index definitions, and belongs to no file.
    Definition,
    /// The decoded fields of a document that is in no segment yet.
    Document,
}

/// Consecutive pages that are cached as one entry.
pub(super) type PageBundle = Vec<Vec<u8>>;

/// A cached value with its size in bytes.
type CacheEntry = (Arc<dyn Any + Send + Sync>, usize);
type CacheEntries<K = (ContentHash, CacheKey)> = Cache<K, CacheEntry, SizeWeighter, FixedState>;

#[derive(Clone)]
struct SizeWeighter;

impl<K> Weighter<K, CacheEntry> for SizeWeighter {
    fn weight(&self, _: &K, (_, bytes): &CacheEntry) -> u64 {
        (ENTRY_OVERHEAD_BYTES + bytes) as u64
    }
}

/// A cache of segment pages. Clones share it. The default value caches nothing.
#[derive(Clone, Debug, Default)]
pub struct SegmentCache(Option<Arc<Shared>>);

#[derive(Debug)]
struct Shared {
    entries: Mutex<CacheEntries>,
    /// By the names of their indexes. They are apart, since a small index may have a large definition.
    definitions: Mutex<CacheEntries<Vec<u8>>>,
}

fn new_entries<K: Eq + Hash>(bytes_max: usize) -> Mutex<CacheEntries<K>> {
    Mutex::new(Cache::with(bytes_max as u64, SizeWeighter, FixedState::default(), DefaultLifecycle::default()))
}

impl SegmentCache {
    /// An empty cache of this size. Parsed definitions may take half as much again.
    pub fn new(bytes_max: usize) -> SegmentCache {
        SegmentCache(Some(Arc::new(Shared {
            entries: new_entries(bytes_max),
            definitions: new_entries(bytes_max / 2),
        })))
    }

    /// The memory that the parsed definitions use, in bytes.
    pub fn definition_bytes(&self) -> usize {
        self.lock_definitions().map_or(0, |items| items.weight() as usize)
    }

    /// The memory that the other entries use, in bytes.
    pub fn used_bytes(&self) -> usize {
        self.lock_entries().map_or(0, |items| items.weight() as usize)
    }

    /// Changes the cache's capacity.
    pub fn resize(&self, bytes_max: usize) {
        if let Some(mut items) = self.lock_entries() {
            items.set_capacity(bytes_max as u64);
        }
    }

    fn lock_entries(&self) -> Option<MutexGuard<'_, CacheEntries>> {
        Some(self.0.as_ref()?.entries.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn lock_definitions(&self) -> Option<MutexGuard<'_, CacheEntries<Vec<u8>>>> {
        Some(self.0.as_ref()?.definitions.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Combines these pages into one cache entry and returns it, so that a reader of many pages needs only one lookup. `None` if a page is
    /// not cached, or the bundle would be too large.
    pub(super) fn combine_pages_into_one_entry(
        &self,
        digest: ContentHash,
        numbers: Range<u32>,
    ) -> Option<Arc<PageBundle>> {
        let (mut items, key) = (self.lock_entries()?, (digest, CacheKey::PageBundle(numbers.start)));
        if let Some((bundle, _)) = items.get(&key) {
            return bundle.clone().downcast().ok();
        }
        let first_bytes = items.peek(&(digest, CacheKey::Page(numbers.start)))?.1;
        if numbers.len() * first_bytes > items.capacity() as usize / CACHE_TO_PAGE_BUNDLE_RATIO_MIN {
            return None;
        }
        let keys = numbers.map(|number| (digest, CacheKey::Page(number)));
        let bytes = keys.clone().map(|key| Some(items.peek(&key)?.1)).sum::<Option<usize>>()?;
        let pages = keys.map(|key| items.remove(&key)?.1.0.downcast().ok().map(Arc::unwrap_or_clone));
        let bundle = Arc::new(pages.collect::<Option<PageBundle>>()?);
        items.insert(key, (bundle.clone(), bytes));
        Some(bundle)
    }

    /// Returns the value that `digest` names among those derived from index definitions. See [`SegmentCache::get_or_load`].
    pub(crate) fn get_or_derive<T: Any + Send + Sync>(
        &self,
        digest: ContentHash,
        derive: impl FnOnce() -> Result<(T, usize), Error>,
    ) -> Result<Arc<T>, Error> {
        self.get_or_load((digest, CacheKey::Definition), derive)
    }

    /// The parsed definitions of an index, unless they were evicted.
    pub(crate) fn definitions<T: Any + Send + Sync>(&self, name: &[u8]) -> Option<Arc<T>> {
        self.lock_definitions()?.get(name)?.0.clone().downcast().ok()
    }

    /// Replaces the parsed definitions of an index by some that take `bytes` of memory. False if they do not fit.
    pub(crate) fn insert_definitions<T: Any + Send + Sync>(&self, name: &[u8], parsed: Arc<T>, bytes: usize) -> bool {
        self.lock_definitions().is_some_and(|mut items| {
            items.insert(name.to_vec(), (parsed, bytes));
            items.contains_key(name)
        })
    }

    /// Drops the parsed definitions of the indexes whose names fail a test.
    pub fn retain_definitions(&self, exists: impl Fn(&[u8]) -> bool) {
        let names = Vec::from_iter(self.lock_definitions().iter().flat_map(|all| all.iter().map(|it| it.0.clone())));
        for name in names.iter().filter(|name| !exists(name)) {
            _ = self.lock_definitions().and_then(|mut all| all.remove(name));
        }
    }

    /// The document that was inserted under this name, unless it was evicted. The caller must check that it is the wanted one.
    pub fn document<T: Any + Send + Sync>(&self, name: [u8; 16]) -> Option<Arc<T>> {
        self.lock_entries()?.get(&(name, CacheKey::Document))?.0.clone().downcast().ok()
    }

    /// Caches a decoded document that takes `bytes` of memory.
    pub fn insert_document<T: Any + Send + Sync>(&self, name: [u8; 16], document: Arc<T>, bytes: usize) {
        if let Some(mut items) = self.lock_entries() {
            items.insert((name, CacheKey::Document), (document, bytes));
        }
    }

    /// Returns the entry for `key`. On a miss, calls `load` for the value and its size, without holding the lock, and
    /// caches the value.
    pub(super) fn get_or_load<T: Any + Send + Sync>(
        &self,
        key: (ContentHash, CacheKey),
        load: impl FnOnce() -> Result<(T, usize), Error>,
    ) -> Result<Arc<T>, Error> {
        if let Some(found) = self.lock_entries().and_then(|items| items.get(&key)?.0.clone().downcast().ok()) {
            return Ok(found);
        }
        let (loaded, bytes) = load().map(|(loaded, bytes)| (Arc::new(loaded), bytes))?;
        if let Some(mut items) = self.lock_entries() {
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
        let load = |number| _ = cache.get_or_load((digest, CacheKey::Page(number)), || Ok((page(number), 1000)));
        [0, 1, 2, 4].into_iter().for_each(load);
        assert_eq!(cache.combine_pages_into_one_entry(digest, 2..5), None);
        load(3);
        let before = cache.used_bytes();
        assert_eq!(cache.combine_pages_into_one_entry(digest, 0..5), None, "it is too large");
        for _ in 0..2 {
            assert_eq!(*cache.combine_pages_into_one_entry(digest, 2..5).unwrap(), [2, 3, 4].map(page));
            assert!((5000..=before).contains(&cache.used_bytes()));
        }
    }
}
