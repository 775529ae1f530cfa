//! [`Cached`]: holds the engine, the record cache and the write buffer, and keeps them consistent across threads.

mod accesses;
mod frozen;
mod state_lock;
#[cfg(test)]
mod tests;
mod write_back;
mod written_keys;

use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use dstore_storage::layout::tag;
use dstore_storage::snapshot::{Spans, Stage};
use dstore_storage::{Caching, Cursor, Direction, Engine, EngineError, EngineStats, Reader, WriteOp};

pub use self::accesses::Accesses;
use self::accesses::{CountedView, Counters};
pub use self::frozen::Misses;
use self::state_lock::{ReadGuard, StateLock, WriteGuard};
pub use self::write_back::WriteBack;
use self::written_keys::WrittenKeys;
use crate::record_cache::{CacheStatus, DataInCache, Record, RecordCache, takes_value};
use crate::write_buffer::{WriteBuffer, WriteBufferLimits};

/// Larger records of indexes are pages of segments, which have a cache of their own.
const INDEX_VALUE_BYTES_MAX: usize = 4 << 10;

/// Whether a record that was read may enter the record cache.
fn is_cacheable(key: &[u8], value: Option<&Bytes>) -> bool {
    let value_bytes = value.map_or(0, Bytes::len);
    match key.first() {
        Some(&tag::RECEIPT) => false,
        Some(&tag::INDEX) => value_bytes <= INDEX_VALUE_BYTES_MAX,
        _ => takes_value(key, value_bytes),
    }
}

/// An engine with a record cache and a write buffer. Clones share all three.
pub struct Cached<E> {
    shared: Arc<Shared<E>>,
}

/// Shared by the loop, the I/O threads, the write-back thread, and a thread that installs a snapshot.
struct Shared<E> {
    engine: E,
    /// Held during the commit of a snapshot. Locked before `writing`.
    installing: Mutex<()>,
    /// Held while a thread other than the loop writes to the engine. Locked before `state`.
    writing: Mutex<()>,
    state: StateLock,
    counters: Arc<Counters>,
    /// Each frozen view shares this table. While there is no such view, write-backs do not fill it.
    written_keys: Arc<WrittenKeys>,
}

struct State {
    records: RecordCache,
    buffer: WriteBuffer,
    /// A [`WriteBack`] was handed out, and its result has not been reported.
    is_writing_back: bool,
    /// A snapshot is being installed: the engine may block a writer, so only the write-back thread writes to it.
    is_installing: bool,
    engine_writes: EngineWrites,
    /// The last write to the engine whose keys are not in [`WrittenKeys`].
    unnoted_write: EngineWrites,
    #[cfg(feature = "planted")]
    planted: Option<dstore_wire::Planted>,
}

impl State {
    /// The newest value of a key; `None` if only the engine can tell.
    #[inline]
    fn get(&self, key: &[u8]) -> Option<Option<Bytes>> {
        self.records.get(key).or_else(|| self.buffer.get(key).map(|buffered| buffered.value()))
    }

    /// Counts a write to the engine that may have changed any key.
    fn count_unnoted_write(&mut self) {
        self.engine_writes.0 += 1;
        self.unnoted_write = self.engine_writes;
    }

    fn wants_write_back(&self) -> bool {
        !self.is_writing_back && (self.buffer.outgoing().is_some() || self.records.has_work())
    }
}

/// The record cache and the write buffer at one moment. Writers wait until it is dropped. Scans, and records that only the engine has,
/// give [`EngineError::WouldBlock`].
pub struct Pinned<'a>(ReadGuard<'a>);

impl Reader for Pinned<'_> {
    #[inline]
    fn get(&self, key: &[u8]) -> Found {
        self.0.get(key).ok_or(EngineError::WouldBlock)
    }

    fn scan<'a>(&'a self, _: Range<&[u8]>, _: Direction) -> Begun<'a> {
        Err(EngineError::WouldBlock)
    }
}

/// Counts the writes to the engine. A record that was read from the engine at another count may be outdated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EngineWrites(u64);

/// Loads cached records into the processor's caches. It holds the cache's lock: drop it before any other call.
pub struct Preloader<'a>(ReadGuard<'a>);

impl Preloader<'_> {
    /// Loads the records of many keys at once. `keys` passes each key to its argument.
    pub fn preload(&self, keys: impl FnOnce(&mut dyn FnMut(&[u8]))) {
        self.0.records.preload(keys);
    }

    /// The value of a key, if it is cached.
    #[inline]
    pub fn get(&self, key: &[u8]) -> Option<Bytes> {
        self.0.records.get(key)?
    }
}

impl<E> Clone for Cached<E> {
    fn clone(&self) -> Cached<E> {
        Cached { shared: self.shared.clone() }
    }
}

impl<E: Engine> Cached<E> {
    /// Wraps `engine` with a record cache of at most `bytes_max` bytes and a write buffer. Clients must not know `seed`.
    pub fn new(engine: E, bytes_max: usize, buffer_limits: WriteBufferLimits, seed: u64) -> Cached<E> {
        let records = RecordCache::new(bytes_max, seed);
        let state = State {
            buffer: WriteBuffer::new(buffer_limits, records.hasher().clone()),
            records,
            is_writing_back: false,
            is_installing: false,
            engine_writes: EngineWrites::default(),
            unnoted_write: EngineWrites::default(),
            #[cfg(feature = "planted")]
            planted: None,
        };
        let (installing, writing) = (Mutex::new(()), Mutex::new(()));
        let (state, written_keys) = (StateLock::new(state), WrittenKeys::new(bytes_max, seed).into());
        let shared = Shared { engine, installing, writing, state, counters: Arc::default(), written_keys };
        Cached { shared: Arc::new(shared) }
    }

    /// Loads all user data into the cache if it fits, so many records with each [`WriteBack`], and later the spans of each snapshot.
    /// With 0, this does nothing: the cache only gets what is read.
    ///
    /// # Panics
    ///
    /// If operations are buffered.
    pub fn keep_warm(&self, records_at_once: usize) {
        let mut state = self.state_mut();
        assert!(state.buffer.is_empty(), "the warm-up would miss the buffered records");
        state.records.warm_up_records = records_at_once;
        state.records.begin_loading();
    }

    /// Plants a bug for the simulator to find.
    #[cfg(feature = "planted")]
    pub fn plant(&self, bug: dstore_wire::Planted) {
        self.state_mut().planted = Some(bug);
    }

    /// The engine itself, without the cache and the write buffer. For reads only.
    pub fn inner(&self) -> &E {
        &self.shared.engine
    }

    /// Whether the view that was [frozen then](Misses::frozen_at) certainly shows these keys and spans as a read would find them now.
    pub fn is_current<'a>(
        &self,
        frozen_at: EngineWrites,
        mut keys: impl Iterator<Item = &'a [u8]>,
        mut spans: impl Iterator<Item = Range<&'a [u8]>>,
    ) -> bool {
        let state = self.state();
        if state.engine_writes != frozen_at || state.is_installing {
            return false;
        }
        let is_hidden =
            keys.any(|key| state.buffer.get(key).is_some()) || spans.any(|span| state.buffer.has_any_in(&span));
        !is_hidden || planted!(state, AnswerWithoutGathered)
    }

    fn state(&self) -> ReadGuard<'_> {
        self.shared.state.read()
    }

    fn state_mut(&self) -> WriteGuard<'_> {
        self.shared.state.write()
    }

    /// The data in memory, unless it is being changed. Never waits.
    pub fn try_pin(&self) -> Option<Pinned<'_>> {
        self.shared.state.try_read().map(Pinned)
    }

    /// Locks the cache to preload records. `None` if it is so small that the processor has them anyway.
    pub fn preloader(&self) -> Option<Preloader<'_>> {
        let state = self.state();
        state.records.is_worth_preloading().then(|| Preloader(state))
    }

    /// What the cache holds now.
    pub fn cache_status(&self) -> CacheStatus {
        self.state().records.status()
    }

    /// The records that were read and written so far.
    pub fn accesses(&self) -> Accesses {
        self.shared.counters.totals()
    }

    fn counted(&self, view: Box<dyn Reader + Send + Sync>) -> Box<dyn Reader + Send + Sync> {
        Box::new(CountedView { view, counters: self.shared.counters.clone() })
    }

    /// Changes the size of the cache.
    pub fn set_cache_bytes(&self, bytes_max: usize) {
        self.state_mut().records.resize(bytes_max);
    }

    /// Makes room for `records` more records of `bytes` bytes in total. If they are too many, nothing else is buffered with them.
    /// False if there is no write buffer: write them with [`Engine::write`] instead.
    ///
    /// # Errors
    ///
    /// [`EngineError::Busy`]: the previous batch is not written back yet.
    pub fn make_room(&self, records: usize, bytes: usize) -> Result<bool, EngineError> {
        self.state_mut().buffer.make_room(records, bytes)
    }

    /// How many bytes a writer should buffer at once to keep to [the engine's rate](Engine::write_rate_max). Mostly there is no limit.
    pub fn paced_bytes_max(&self) -> usize {
        self.state().buffer.paced_bytes_max
    }

    /// Adds operations that there is room for. They become visible at once. Range deletes are not allowed.
    pub fn buffer<'a>(&self, ops: impl IntoIterator<Item = &'a WriteOp>) {
        let State { records, buffer, .. } = &mut *self.state_mut();
        let mut written = 0;
        buffer.add(ops.into_iter().inspect(|_| written += 1), records);
        self.shared.counters.count_writes(written);
    }

    /// Called once a second. Starts a write-back, unless the buffered operations are being replaced all the time: the engine would then
    /// get the same keys again and again.
    pub fn tick(&self) {
        self.state_mut().buffer.tick();
    }

    /// Work for the write-back thread, if there is some and the previous work is done.
    pub fn poll_write_back(&self) -> Option<WriteBack> {
        if !self.state().wants_write_back() {
            return None;
        }
        self.state_mut().is_writing_back = true;
        Some(WriteBack::new(self.shared.clone()))
    }

    /// The [`WriteBack`] is done or has failed. Returns how long the next one must wait, so that the engine's compactions catch up.
    pub fn handle_written_back(&self) -> Duration {
        let mut state = self.state_mut();
        state.is_writing_back = false;
        state.buffer.take_pause()
    }

    /// Writes all buffered operations to the engine and waits for it, and for a running install.
    ///
    /// # Errors
    ///
    /// The errors of [`Engine::write`].
    pub fn write_back_all(&self) -> Result<(), EngineError> {
        let _installing = lock(&self.shared.installing);
        let _writing = lock(&self.shared.writing);
        self.shared.write_outgoing()?;
        if self.state().buffer.is_empty() { Ok(()) } else { self.write(&[]) }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Stages the records of a snapshot in the engine. Its commit first writes the buffer back, so all earlier operations are durable no
/// later than the snapshot. It discards the cached records of its spans, and has them warmed up again. These spans are neither read nor
/// written meanwhile; all others are served and written back as usual.
struct CachedStage<E> {
    stage: Box<dyn Stage>,
    spans: Spans,
    shared: Arc<Shared<E>>,
    is_prepared: bool,
}

impl<E: Engine> Stage for CachedStage<E> {
    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), EngineError> {
        self.stage.put(key, value)
    }

    fn prepare(&mut self) -> Result<(), EngineError> {
        if !self.is_prepared {
            let _writing = lock(&self.shared.writing);
            self.shared.write_outgoing()?;
            self.shared.state.write().buffer.maybe_rotate();
            self.shared.write_outgoing()?;
            self.is_prepared = true;
        }
        self.stage.prepare()
    }

    fn commit(mut self: Box<Self>, ops: &[WriteOp]) -> Result<(), EngineError> {
        self.prepare()?;
        let CachedStage { stage, spans, shared, .. } = *self;
        let _installing = lock(&shared.installing);
        shared.state.write().is_installing = true;
        let result = stage.commit(ops);
        let mut state = shared.state.write();
        state.is_installing = false;
        state.count_unnoted_write();
        // After an error the data is as it was, or the node stops.
        result?;
        spans.iter().for_each(|span| state.records.invalidate(&span.start..&span.end, DataInCache::Loading));
        ops.iter().for_each(|op| state.records.apply(op));
        Ok(())
    }
}

/// The result of a point read from an engine.
type Found = Result<Option<Bytes>, EngineError>;

/// A scan that an engine has started.
type Begun<'a> = Result<Box<dyn Cursor + 'a>, EngineError>;

impl<E: Engine> Cached<E> {
    /// Looks a key up in the cache and the write buffer, then with `read` in the engine.
    fn get_with(&self, key: &[u8], read: impl FnOnce(&E) -> Found) -> Found {
        self.shared.counters.count_read();
        let read_at = {
            let state = self.state();
            if let Some(value) = state.get(key) {
                return Ok(value);
            }
            state.engine_writes
        };
        let value = read(&self.shared.engine)?;
        if is_cacheable(key, value.as_ref()) {
            let mut state = self.state_mut();
            if state.engine_writes == read_at {
                state.records.offer(Record::new(key, value.as_deref()));
            }
        }
        Ok(value)
    }
}

impl<E: Engine> Reader for Cached<E> {
    fn get(&self, key: &[u8]) -> Found {
        self.get_with(key, |engine| engine.get(key))
    }

    fn scan<'a>(&'a self, range: Range<&[u8]>, direction: Direction) -> Begun<'a> {
        let layers = self.state().buffer.layers();
        let below = self.shared.engine.scan(range.clone(), direction)?;
        self.shared.counters.count_scan(layers.over_scan(below, range, direction))
    }

    fn preload(&self, keys: &[&[u8]]) {
        if let Some(records) = self.preloader() {
            records.preload(|load| keys.iter().for_each(|key| load(key)));
        }
    }

    fn visit_cached(&self, keys: &[&[u8]], visit: &mut dyn FnMut(usize, &[u8])) {
        let mut visited = 0;
        self.state().records.visit(keys, |at, value| {
            visited += 1;
            visit(at, value);
        });
        self.shared.counters.count_reads(visited);
    }

    fn try_get(&self, key: &[u8]) -> Found {
        self.get_with(key, |engine| engine.try_get(key))
    }

    fn try_get_if_likely(&self, key: &[u8]) -> Found {
        self.get_with(key, |engine| engine.try_get_if_likely(key))
    }

    fn try_scan<'a>(&'a self, range: Range<&[u8]>, direction: Direction) -> Begun<'a> {
        let layers = self.state().buffer.layers();
        let below = self.shared.engine.try_scan(range.clone(), direction)?;
        self.shared.counters.count_scan(layers.over_scan(below, range, direction))
    }
}

impl<E: Engine> Engine for Cached<E> {
    /// Writes to the engine at once, in one batch with the buffered operations.
    fn write(&self, ops: &[WriteOp]) -> Result<(), EngineError> {
        let mut state = self.state_mut();
        if state.is_installing {
            return Err(EngineError::Busy("a snapshot is being installed".to_owned()));
        }
        state.buffer.drain(|mut batch| {
            batch.extend_from_slice(ops);
            self.shared.engine.write(&batch)
        })?;
        state.count_unnoted_write();
        self.shared.counters.count_writes(ops.len());
        let deletes_range = |op: &WriteOp| matches!(op, WriteOp::DeleteRange { .. });
        for op in ops {
            if !(planted!(state, KeepDeletedRange) && deletes_range(op)) {
                state.records.apply(op);
            }
        }
        if ops.iter().any(deletes_range) {
            // The data that is left may fit now.
            state.records.begin_loading();
        }
        Ok(())
    }

    fn snapshot(&self) -> Box<dyn Reader + Send + Sync + '_> {
        let layers = self.state().buffer.layers();
        layers.over_view(self.shared.engine.snapshot())
    }

    fn freeze(&self, caching: Caching) -> Box<dyn Reader + Send + Sync> {
        let layers = self.state().buffer.layers();
        let below = match caching {
            Caching::Keep => Box::new(self.frozen()),
            // Checks must see what the engine has.
            Caching::Pass => self.shared.engine.freeze(caching),
        };
        let view = layers.over_view(below);
        if caching == Caching::Keep { self.counted(view) } else { view }
    }

    fn stage(&self, spans: &Spans) -> Result<Box<dyn Stage>, EngineError> {
        let stage = self.shared.engine.stage(spans)?;
        Ok(Box::new(CachedStage { stage, spans: spans.clone(), shared: self.shared.clone(), is_prepared: false }))
    }

    fn get_persisted(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.shared.engine.get_persisted(key)
    }

    fn flush(&self) -> Result<(), EngineError> {
        self.write_back_all()?;
        self.shared.engine.flush()
    }

    fn stats(&self) -> EngineStats {
        self.shared.engine.stats()
    }

    fn lend_memory(&self, bytes: usize) -> usize {
        self.shared.engine.lend_memory(bytes)
    }
}
