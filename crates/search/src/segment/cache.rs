//! [`SegmentCache`]: pages and decoded parts of files, for all threads of a node.
//!
//! A file is named by the digest of its content. So an item is never stale, whichever term, range or view it came from.

use std::any::Any;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use foldhash::fast::FixedState;
use quick_cache::Weighter;
use quick_cache::unsync::{Cache, DefaultLifecycle};

use crate::error::Error;

/// The memory of an item besides its content.
const ITEM_BYTES: usize = 200;

/// The first half of a SHA-256.
pub(super) type Digest = [u8; 16];

/// Something of a file that can be cached.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Part {
    Page(u32),
    /// The pages of the divided chunk that begins in this one.
    Pages(u32),
    Root,
    /// The rows that the rights with this digest do not allow.
    Forbidden(Digest),
    /// The first term of a deadline that has rows in the mask with this digest.
    FirstDeadline(Digest),
}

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
