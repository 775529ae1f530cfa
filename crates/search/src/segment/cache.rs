//! [`SegmentCache`]: pages and decoded parts of files, for all threads of a node.
//!
//! A file is named by the digest of its content. So an item is never stale, whichever term, range or view it came from.

use std::any::Any;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use foldhash::fast::FixedState;
use quick_cache::Weighter;
use quick_cache::unsync::{Cache, DefaultLifecycle};

use crate::error::Error;

/// The memory of an item besides its content.
const ITEM_BYTES: usize = 200;
/// A bundle is evicted as a whole, so it takes at most about this part of the cache.
const BUNDLE_PART: usize = 8;

/// The first half of a SHA-256.
pub(super) type Digest = [u8; 16];

/// Something of a file that can be cached.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Part {
    Page(u32),
    /// The pages of the divided chunk that begins in this one.
    Pages(u32),
    /// See [`SegmentCache::bundle`]. It begins with this page.
    Bundle(u32),
    Root,
    /// The rows that the rights with this digest do not allow.
    Forbidden(Digest),
    /// The first term of a deadline that has rows in the mask with this digest.
    FirstDeadline(Digest),
}

/// Pages that follow each other.
pub(super) type Bundle = Vec<Vec<u8>>;

/// With its size.
type Item = (Arc<dyn Any + Send + Sync>, usize);
type Items = Cache<(Digest, Part), Item, BySize, FixedState>;

#[derive(Clone)]
struct BySize;

impl Weighter<(Digest, Part), Item> for BySize {
    fn weight(&self, _: &(Digest, Part), (_, bytes): &Item) -> u64 {
        (ITEM_BYTES + bytes) as u64
    }
}

/// A cache of segments. Clones share it. The default has no room.
#[derive(Clone, Debug, Default)]
pub struct SegmentCache(Option<Arc<Mutex<Items>>>);

impl SegmentCache {
    /// An empty cache of this size.
    pub fn new(bytes_max: usize) -> SegmentCache {
        let items = Cache::with(bytes_max as u64, BySize, FixedState::default(), DefaultLifecycle::default());
        SegmentCache(Some(Arc::new(Mutex::new(items))))
    }

    /// The memory that it uses.
    pub fn bytes(&self) -> usize {
        self.items().map_or(0, |items| items.weight() as usize)
    }

    /// Changes its size.
    pub fn resize(&self, bytes_max: usize) {
        if let Some(mut items) = self.items() {
            items.set_capacity(bytes_max as u64);
        }
    }

    fn items(&self) -> Option<MutexGuard<'_, Items>> {
        Some(self.0.as_ref()?.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// These pages, if all are cached. From then on they are one item, so a reader of many needs only one lookup.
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
