//! [`Frozen`]: a frozen view of the engine that takes unchanged records from the record cache, where a lookup is much faster.
//!
//! Its thread never writes to the cache: with its low priority, it could keep the loop waiting for the lock. It may collect [`Misses`] instead.

use std::ops::Range;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use dstore_storage::{Caching, Direction, Engine, Reader};
use smallvec::SmallVec;

use super::{Begun, Cached, EngineWrites, Found, Shared, State, WrittenKeys, is_cacheable, lock};
use crate::record_cache::{Record, RecordCache};

/// A search collects at most so many records and bytes, so that a long one neither empties the cache nor holds up the loop.
const SEARCH_ROOM: Room = Room { records: 128, bytes: 512 << 10 };

/// A prefetch collects about as much as a turn of the loop may read: the loop would otherwise ask the engine for these records again.
const PREFETCH_ROOM: Room = Room { records: 8192, bytes: 4 << 20 };

/// How many more records a view may collect, and bytes of their keys and values.
struct Room {
    records: usize,
    bytes: usize,
}

/// The records that a view has read from the engine so far.
struct Collected {
    records: Vec<Record>,
    room: Room,
}

/// See the [module](self).
pub(super) struct Frozen<E> {
    view: Box<dyn Reader + Send + Sync>,
    /// Taken before the view.
    frozen_at: EngineWrites,
    shared: Arc<Shared<E>>,
    written_keys: Arc<WrittenKeys>,
    misses: Option<Arc<Mutex<Collected>>>,
}

/// The first records that a frozen view had to read from the engine.
pub struct Misses {
    frozen_at: EngineWrites,
    collected: Arc<Mutex<Collected>>,
}

impl Misses {
    /// When the view was frozen, for [`Cached::is_current`].
    pub fn frozen_at(&self) -> EngineWrites {
        self.frozen_at
    }
}

impl std::fmt::Debug for Misses {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Misses")
    }
}

impl State {
    /// A change since the freeze is still in the write buffer, or it was written to the engine, with or without a note of its key.
    fn is_unchanged(&self, key: &[u8], frozen_at: EngineWrites, written_keys: &WrittenKeys) -> bool {
        let is_written_back = self.engine_writes != frozen_at
            && (self.unnoted_write.0 > frozen_at.0 || written_keys.has_since(key, frozen_at));
        !is_written_back && !self.is_installing && self.buffer.get(key).is_none()
    }
}

impl<E: Engine> Cached<E> {
    /// Freezes what is below the write buffer.
    pub(super) fn frozen(&self) -> Frozen<E> {
        // Taken first: a batch that is written back in between then makes the view count as outdated.
        let frozen_at = self.state().engine_writes;
        Frozen {
            view: self.shared.engine.freeze(Caching::Keep),
            frozen_at,
            shared: self.shared.clone(),
            written_keys: self.shared.written_keys.clone(),
            misses: None,
        }
    }

    /// Freezes the data without the write buffer. Unlike [`Engine::freeze`], this does not make the next write copy that buffer.
    pub fn freeze_inner(&self) -> Box<dyn Reader + Send + Sync> {
        Box::new(self.frozen())
    }

    /// As [`Engine::freeze`], for a reader whose records should go to [`Cached::cache_misses`] afterwards.
    pub fn freeze_with_misses(&self) -> (Box<dyn Reader + Send + Sync>, Misses) {
        let layers = self.state().buffer.layers();
        let (below, misses) = self.collecting(SEARCH_ROOM);
        (self.counted(layers.over_view(below)), misses)
    }

    /// The same without the write buffer, as [`Cached::freeze_inner`].
    pub fn freeze_inner_with_misses(&self) -> (Box<dyn Reader + Send + Sync>, Misses) {
        self.collecting(PREFETCH_ROOM)
    }

    fn collecting(&self, room: Room) -> (Box<dyn Reader + Send + Sync>, Misses) {
        let frozen = self.frozen();
        let misses = Misses {
            frozen_at: frozen.frozen_at,
            collected: Arc::new(Mutex::new(Collected { records: Vec::new(), room })),
        };
        (Box::new(Frozen { misses: Some(misses.collected.clone()), ..frozen }), misses)
    }

    /// Caches those of the records that are still current. Returns the number of all.
    pub fn cache_misses(&self, misses: &Misses) -> usize {
        self.add_misses(misses, RecordCache::insert)
    }

    /// The same for records that are not needed again now. A full cache takes them at their second miss.
    pub fn offer_misses(&self, misses: &Misses) {
        self.add_misses(misses, RecordCache::offer);
    }

    fn add_misses(&self, misses: &Misses, add: fn(&mut RecordCache, Record)) -> usize {
        let records = std::mem::take(&mut lock(&misses.collected).records);
        let count = records.len();
        if count > 0 {
            let mut state = self.state_mut();
            for record in records {
                if state.is_unchanged(record.key(), misses.frozen_at, &self.shared.written_keys) {
                    add(&mut state.records, record);
                }
            }
        }
        count
    }
}

impl<E> Frozen<E> {
    fn unchanged(&self, key: &[u8]) -> Option<Option<Bytes>> {
        let state = self.shared.state.try_read()?;
        let is_unchanged = state.is_unchanged(key, self.frozen_at, &self.written_keys);
        if is_unchanged || planted!(state, FrozenSeesCache) { state.records.get(key) } else { None }
    }

    fn read_engine(&self, key: &[u8]) -> Found {
        let value = self.view.get(key)?;
        if let Some(mut misses) = self.misses.as_deref().map(lock)
            && misses.room.records > 0
            && misses.room.bytes > 0
            && is_cacheable(key, value.as_ref())
        {
            misses.room.records -= 1;
            misses.room.bytes = misses.room.bytes.saturating_sub(key.len() + value.as_ref().map_or(0, Bytes::len));
            misses.records.push(Record::new(key, value.as_deref()));
        }
        Ok(value)
    }
}

impl<E: Engine> Reader for Frozen<E> {
    fn get(&self, key: &[u8]) -> Found {
        self.unchanged(key).map_or_else(|| self.read_engine(key), Ok)
    }

    fn preload(&self, keys: &[&[u8]]) {
        self.view.preload(&Vec::from_iter(keys.iter().copied().filter(|key| self.unchanged(key).is_none())));
    }

    fn visit_cached(&self, keys: &[&[u8]], visit: &mut dyn FnMut(usize, &[u8])) {
        // `visit` runs after the lock is released, since the loop would wait while this thread is preempted.
        let mut found = SmallVec::<[(usize, Bytes); 16]>::new();
        if let Some(state) = self.shared.state.try_read() {
            if state.records.is_worth_preloading() {
                state.records.preload(|load| keys.iter().for_each(|key| load(key)));
            }
            let unchanged =
                keys.iter().enumerate().filter(|(_, key)| state.is_unchanged(key, self.frozen_at, &self.written_keys));
            found.extend(unchanged.filter_map(|(at, key)| Some((at, state.records.get(key)??))));
        }
        found.iter().for_each(|(at, value)| visit(*at, value));
    }

    fn scan<'a>(&'a self, range: Range<&[u8]>, direction: Direction) -> Begun<'a> {
        self.view.scan(range, direction)
    }
}
