//! [`Cached`]: an engine with a cache of small records in front of point reads, and a buffer for applied writes.
//!
//! Reading a cached record costs a hash lookup instead of a search through the engine's memtable and files. Writes
//! benefit too, since they read the record they replace.
//!
//! Applied operations *gather* in memory. When there are enough, they *settle*: the engine gets them as one batch
//! sorted by key, with one operation per key however often it was written. That is much cheaper for the engine than
//! random writes. Another thread does it ([`WriteBack`]) while new operations gather.
//!
//! ```text
//!  apply ──> gathered ──full──> settling ──WriteBack::run──> engine
//!    └─────> cache, if it has the key or all user data
//!  read  ──> cache ──> gathered ──> settling ──> engine
//! ```
//!
//! After a start, the same thread loads all user data into the cache, if it fits: see [`warm_up`].
//!
//! No data is lost this way: on a power failure the engine loses what it has not flushed anyway, and the log still has
//! it. Each batch includes the applied state of every range, so the engine is always at an exact log position of each.
//!
//! All reads and writes of a node's engine go through this type and see the gathered operations. Code that bypasses it
//! (a flush, a test of a power loss) sees an earlier state.
//!
//! Invariants: for any key, gathered is newer than settling, and settling is newer than or equal to the engine. The
//! cache has the newest of them. The engine gets operations in the order in which they were applied: no write overtakes
//! a settling batch. A refused write changes nothing.

#[cfg(test)]
mod tests;
mod warm_up;

use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use dstore_storage::snapshot::{Spans, Stage};
use dstore_storage::{Caching, Cursor, Direction, Engine, EngineError, EngineStats, Reader, WriteOp};

use crate::records::{Coverage, Known, Records, VALUE_BYTES_MAX};
use crate::write_buffer::{Gathered, Layers, Merged};

/// An engine with a cache and a write buffer.
pub struct Cached<E> {
    shared: Arc<Shared<E>>,
    buffer_limits: WriteBufferLimits,
}

/// How much may gather; the settling batch may hold as much again.
#[derive(Clone, Copy, Debug)]
pub struct WriteBufferLimits {
    /// Number of records; 0: no gathering.
    pub records: usize,
    /// Bytes of their keys and values.
    pub bytes: usize,
    /// The same, including records that were replaced since. The log has to keep all of them.
    pub written_bytes: usize,
}

/// State shared by the loop, the settling thread, and a thread that installs a snapshot.
struct Shared<E> {
    engine: E,
    /// Held while a thread other than the loop writes to the engine. Locked before `state`.
    writing: Mutex<()>,
    state: Mutex<State>,
}

struct State {
    /// Cached records, including the knowledge that a key is absent.
    records: Records,
    gathered: Arc<Gathered>,
    /// Being written to the engine, or written but not yet confirmed to the loop.
    settling: Arc<Gathered>,
    /// A write_back is in progress and its result has not been reported.
    asked: bool,
    /// A snapshot is being installed: no other write may reach the engine.
    installing: bool,
    /// Records that one step of a warm-up loads; 0: no warm-up.
    warm_up_records: usize,
    /// Counts the writes to the engine that were made without `writing`.
    direct_writes: u64,
    engine_writes: EngineWrites,
    #[cfg(feature = "planted")]
    planted: Option<dstore_wire::Planted>,
}

/// Counts how often operations have left the layers above the engine, or bypassed them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EngineWrites(u64);

/// The state of the cache of records, for operators.
#[derive(Clone, Copy, Debug)]
pub struct CacheStatus {
    /// How much of the user data it has.
    pub data: DataInCache,
    /// The memory in use.
    pub bytes: u64,
    /// The memory that it may use now.
    pub bytes_max: u64,
}

/// How much of the user data the cache of records has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DataInCache {
    /// It is being loaded, as after a start.
    Loading,
    /// It has all records but the longest. Only these and scans need the engine.
    All,
    /// The data does not fit.
    Part,
}

impl DataInCache {
    /// Every value.
    pub const EVERY: [DataInCache; 3] = [DataInCache::Loading, DataInCache::All, DataInCache::Part];

    /// The word that operators see.
    pub fn name(self) -> &'static str {
        match self {
            DataInCache::Loading => "loading",
            DataInCache::All => "all",
            DataInCache::Part => "part",
        }
    }
}

/// Loads cached records into the processor's caches. It holds the cache's lock: drop it before any other call.
pub struct Preloader<'a>(MutexGuard<'a, State>);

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

/// Work for another thread: a batch of gathered operations for the engine, and the next step of a warm-up.
pub struct WriteBack {
    work: Arc<dyn Settle>,
}

impl WriteBack {
    /// Writes the batch. Then report the result to the node: `Node::handle_written_back`.
    ///
    /// # Errors
    ///
    /// The errors of [`Engine::write`]. Nothing was written then.
    pub fn run(self) -> Result<(), EngineError> {
        self.work.settle()
    }
}

impl std::fmt::Debug for WriteBack {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("WriteBack")
    }
}

impl<E> Clone for Cached<E> {
    fn clone(&self) -> Cached<E> {
        Cached { shared: self.shared.clone(), buffer_limits: self.buffer_limits }
    }
}

trait Settle: Send + Sync {
    fn settle(&self) -> Result<(), EngineError>;
}

impl<E: Engine> Settle for Shared<E> {
    fn settle(&self) -> Result<(), EngineError> {
        let _writing = lock(&self.writing);
        self.write_settling()?;
        self.warm_up();
        Ok(())
    }
}

impl<E: Engine> Shared<E> {
    /// The caller holds `writing`.
    fn write_settling(&self) -> Result<(), EngineError> {
        // Read it again: a snapshot may have replaced parts of it since the write_back was created.
        let (settling, cleared) = {
            let mut state = lock(&self.state);
            (state.settling.clone(), state.records.take_cleared())
        };
        drop(cleared);
        if settling.is_empty() {
            return Ok(());
        }
        let batch = settling.ops();
        self.engine.write(&batch)?;
        let settled = {
            let mut state = lock(&self.state);
            state.engine_writes.0 += 1;
            std::mem::take(&mut state.settling)
        };
        // Frees the memory here instead of on the loop.
        drop((batch, settling, settled));
        Ok(())
    }
}

impl State {
    /// The layers above the engine, newest first.
    fn layers(&self) -> Layers {
        [&self.gathered, &self.settling].into_iter().filter(|layer| !layer.is_empty()).cloned().collect()
    }

    /// Empties the cache, and begins a warm-up.
    fn reset_cache(&mut self) {
        self.records.clear();
        if self.warm_up_records > 0 {
            self.records.begin_warm_up();
            // The warm-up only finds the records that are in the engine.
            self.layers().iter().rev().flat_map(|layer| layer.ops()).for_each(|op| self.note(&op));
        }
    }

    /// Tells the cache of an operation.
    fn note(&mut self, op: &WriteOp) {
        match op {
            WriteOp::Put { key, value } => self.records.update(Known::unless_long(key, value)),
            WriteOp::Delete { key } => self.records.update(Known::new(key, None)),
            // Range deletes are rare and mostly cover a whole database. Clearing the cache is cheaper than searching it.
            WriteOp::DeleteRange { .. } => self.reset_cache(),
        }
    }

    /// No write may overtake a settling batch.
    fn check_settled(&self) -> Result<(), EngineError> {
        if !self.settling.is_empty() {
            return Err(EngineError::Busy("what gathered before is on its way into the engine".to_owned()));
        }
        Ok(())
    }

    /// Moves the gathered operations to `settling`, if the previous batch has settled.
    fn begin_to_settle(&mut self) -> Result<(), EngineError> {
        self.check_settled()?;
        // The next batch will be about as large; reserving avoids rehashing.
        let next = Arc::new(Gathered::with_capacity(self.gathered.len()));
        self.settling = std::mem::replace(&mut self.gathered, next);
        Ok(())
    }
}

impl<E: Engine> Cached<E> {
    /// Wraps `engine` with a cache of at most `bytes_max` bytes and a buffer of up to `buffer_limits`. Clients must not know `seed`.
    pub fn new(engine: E, bytes_max: usize, buffer_limits: WriteBufferLimits, seed: u64) -> Cached<E> {
        let state = State {
            records: Records::new(bytes_max, seed),
            gathered: Arc::default(),
            settling: Arc::default(),
            asked: false,
            installing: false,
            warm_up_records: 0,
            direct_writes: 0,
            engine_writes: EngineWrites::default(),
            #[cfg(feature = "planted")]
            planted: None,
        };
        Cached { shared: Arc::new(Shared { engine, writing: Mutex::new(()), state: Mutex::new(state) }), buffer_limits }
    }

    /// Loads all user data into the cache if it fits, so many records with each [`WriteBack`]. Does so again whenever
    /// the cache was cleared. With 0, the cache only gets what is read.
    pub fn keep_warm(&self, records_at_once: usize) {
        let mut state = self.state();
        state.warm_up_records = records_at_once;
        state.reset_cache();
    }

    /// Plants a bug for the simulator to find.
    #[cfg(feature = "planted")]
    pub fn plant(&self, bug: dstore_wire::Planted) {
        self.state().planted = Some(bug);
    }

    /// The engine itself, without the cache and the gathered operations. For reads only.
    pub fn inner(&self) -> &E {
        &self.shared.engine
    }

    /// Freezes the engine alone. Unlike [`Engine::freeze`], this does not make the next write copy all that has gathered.
    pub fn freeze_inner(&self) -> (Box<dyn Reader + Send + Sync>, EngineWrites) {
        // Taken first: a batch that settles in between then makes the view count as outdated.
        let writes = self.state().engine_writes;
        (self.shared.engine.freeze(Caching::Keep), writes)
    }

    /// Whether what was seen in a view of [`Cached::freeze_inner`] is certainly what a read would find now.
    pub fn is_current<'a>(
        &self,
        frozen_at: EngineWrites,
        mut keys: impl Iterator<Item = &'a [u8]>,
        mut spans: impl Iterator<Item = Range<&'a [u8]>>,
    ) -> bool {
        let state = self.state();
        let layers = [&state.gathered, &state.settling];
        let mut is_hidden = || {
            keys.any(|key| layers.iter().any(|layer| layer.get(key).is_some()))
                || spans.any(|span| layers.iter().any(|layer| layer.has_any_in(&span)))
        };
        state.engine_writes == frozen_at
            && !state.installing
            && (planted!(state, AnswerWithoutGathered) || !is_hidden())
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.shared.state)
    }

    /// Locks the cache to preload records. `None` if it is so small that the processor has them anyway.
    pub fn preloader(&self) -> Option<Preloader<'_>> {
        let state = self.state();
        state.records.is_worth_preloading().then(|| Preloader(state))
    }

    /// Loads what writes of these keys replace into the processor's caches.
    pub fn preload_replaced<'a>(&self, keys: impl Iterator<Item = &'a Bytes> + Clone) {
        let state = self.state();
        state.gathered.preload(keys.clone());
        state.records.preload(|load| keys.for_each(|key| load(key)));
    }

    /// What the cache holds now.
    pub fn cache_status(&self) -> CacheStatus {
        let records = &self.state().records;
        let data = match records.coverage() {
            Coverage::Before(_) => DataInCache::Loading,
            Coverage::Whole => DataInCache::All,
            Coverage::Partial => DataInCache::Part,
        };
        CacheStatus { data, bytes: records.bytes() as u64, bytes_max: records.bytes_max() as u64 }
    }

    /// Changes the size of the cache.
    pub fn set_cache_bytes(&self, bytes_max: usize) {
        self.state().records.resize(bytes_max);
    }

    /// Makes room for `records` more records of `bytes` bytes in total. If they are too many, nothing else gathers with them.
    /// False if nothing gathers at all: write them with [`Engine::write`] instead.
    ///
    /// # Errors
    ///
    /// [`EngineError::Busy`]: the previous batch has not settled yet.
    pub fn make_room(&self, records: usize, bytes: usize) -> Result<bool, EngineError> {
        if self.buffer_limits.records == 0 {
            return Ok(false);
        }
        let mut state = self.state();
        let (len, gathered_bytes) = (state.gathered.len(), state.gathered.bytes());
        let is_full = len + records > self.buffer_limits.records || gathered_bytes + bytes > self.buffer_limits.bytes;
        if is_full && len > 0 {
            state.begin_to_settle()?;
        }
        Ok(true)
    }

    /// Adds operations that there is room for. They become visible at once. Range deletes are not allowed.
    pub fn buffer(&self, ops: impl Iterator<Item = WriteOp>) {
        let mut state = self.state();
        let State { records, gathered, .. } = &mut *state;
        let gathered = Arc::make_mut(gathered);
        let mut is_full = false;
        for op in ops {
            // One copy serves both, and is freed when the key is written again. So a key that is written often takes no more room.
            let known = match op {
                // It settles at once, and copying all of a very long value would stop the loop.
                WriteOp::Put { key, value } if gathered.bytes() + value.len() > self.buffer_limits.bytes => {
                    is_full = true;
                    records.update(Known::elsewhere(&key));
                    gathered.add((key, Some(value)));
                    continue;
                }
                WriteOp::Put { key, value } => Known::new(&key, Some(&value)),
                WriteOp::Delete { key } => Known::new(&key, None),
                WriteOp::DeleteRange { .. } => panic!("what is removed by range goes to the engine at once"),
            };
            gathered.add(known.share());
            records.update(known);
        }
        let max = self.buffer_limits;
        if is_full || gathered.len() > max.records || gathered.written_bytes() > max.written_bytes {
            // If it is busy, a later call does it.
            let _busy = state.begin_to_settle();
        }
    }

    /// Called once a second. Starts to settle the gathered operations, unless they are being replaced all the time: the engine
    /// would then get the same keys again and again.
    pub fn keep_house(&self) {
        let stays = self.state().gathered.stays_another_second();
        if !stays {
            self.settle_soon();
        }
    }

    /// Starts to settle the gathered operations, unless the previous batch is still settling.
    fn settle_soon(&self) {
        // If it is busy, a later call does it.
        let _busy = self.state().begin_to_settle();
    }

    /// The batch to write to the engine, if there is one and no thread has it yet.
    pub fn poll_write_back(&self) -> Option<WriteBack> {
        let mut state = self.state();
        let warms_up = matches!(state.records.coverage(), Coverage::Before(_));
        if state.asked || (state.settling.is_empty() && !state.records.has_cleared() && !warms_up) {
            return None;
        }
        state.asked = true;
        Some(WriteBack { work: self.shared.clone() })
    }

    /// The write_back was written or has failed.
    pub fn handle_written_back(&self) {
        self.state().asked = false;
    }

    /// Writes all gathered operations to the engine and waits for it.
    ///
    /// # Errors
    ///
    /// The errors of [`Engine::write`].
    pub fn write_back_all(&self) -> Result<(), EngineError> {
        let _writing = lock(&self.shared.writing);
        self.shared.write_settling()?;
        if self.state().gathered.is_empty() { Ok(()) } else { self.write(&[]) }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Stages snapshot records into the engine, bypassing the cache, then clears it. The staged spans are neither read nor
/// written meanwhile; gathered operations in them are discarded.
struct CachedStage<E> {
    stage: Box<dyn Stage>,
    spans: Spans,
    shared: Arc<Shared<E>>,
}

impl<E: Engine> Stage for CachedStage<E> {
    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), EngineError> {
        self.stage.put(key, value)
    }

    fn commit(self: Box<Self>, ops: &[WriteOp]) -> Result<(), EngineError> {
        let CachedStage { stage, spans, shared } = *self;
        let _writing = lock(&shared.writing);
        lock(&shared.state).installing = true;
        let result = stage.commit(ops);
        let mut state = lock(&shared.state);
        state.installing = false;
        state.engine_writes.0 += 1;
        if result.is_ok() {
            let State { gathered, settling, .. } = &mut *state;
            for layer in [gathered, settling].map(Arc::make_mut) {
                layer.retain(|key| !spans.contain(key));
                ops.iter().for_each(|op| layer.forget(op));
            }
        }
        state.reset_cache();
        result
    }
}

/// The result of a point read from an engine.
type Found = Result<Option<Bytes>, EngineError>;

/// A scan that an engine has started.
type Begun<'a> = Result<Box<dyn Cursor + 'a>, EngineError>;

impl<E: Engine> Cached<E> {
    /// Looks a key up in the cache and the gathered operations, then with `read` in the engine.
    fn get_with(&self, key: &[u8], read: impl FnOnce(&E) -> Found) -> Found {
        {
            let state = self.state();
            if let Some(known) = state.records.get(key) {
                return Ok(known);
            }
            if let Some(known) = state.gathered.get(key).or_else(|| state.settling.get(key)) {
                return Ok(known.clone());
            }
        }
        let value = read(&self.shared.engine)?;
        if value.as_ref().is_none_or(|value| value.len() <= VALUE_BYTES_MAX) {
            self.state().records.insert(Known::new(key, value.as_deref()));
        }
        Ok(value)
    }

    /// A scan of the engine with the unsettled operations on top.
    fn scan_with<'a>(
        &'a self,
        range: Range<&[u8]>,
        direction: Direction,
        below: impl FnOnce(&'a E) -> Begun<'a>,
    ) -> Begun<'a> {
        let mut layers = self.state().layers();
        layers.retain(|layer| layer.has_any_in(&range));
        let below = below(&self.shared.engine)?;
        if layers.is_empty() { Ok(below) } else { Merged::scan(below, layers, range, direction) }
    }
}

impl<E: Engine> Reader for Cached<E> {
    fn get(&self, key: &[u8]) -> Found {
        self.get_with(key, |engine| engine.get(key))
    }

    fn scan<'a>(&'a self, range: Range<&[u8]>, direction: Direction) -> Begun<'a> {
        self.scan_with(range.clone(), direction, |engine| engine.scan(range, direction))
    }

    fn preload(&self, keys: &[&[u8]]) {
        self.state().records.preload(|load| keys.iter().for_each(|key| load(key)));
    }

    fn try_get(&self, key: &[u8]) -> Found {
        self.get_with(key, |engine| engine.try_get(key))
    }

    fn try_scan<'a>(&'a self, range: Range<&[u8]>, direction: Direction) -> Begun<'a> {
        self.scan_with(range.clone(), direction, |engine| engine.try_scan(range, direction))
    }
}

impl<E: Engine> Engine for Cached<E> {
    /// Writes to the engine at once, in one batch with the gathered operations.
    fn write(&self, ops: &[WriteOp]) -> Result<(), EngineError> {
        let mut state = self.state();
        if state.installing {
            return Err(EngineError::Busy("a snapshot is being let in".to_owned()));
        }
        state.check_settled()?;
        let mut batch = state.gathered.ops();
        batch.extend_from_slice(ops);
        self.shared.engine.write(&batch)?;
        state.gathered = Arc::default();
        state.engine_writes.0 += 1;
        state.direct_writes += 1;
        // The cache knows what had gathered.
        for op in ops {
            if !(planted!(state, KeepDeletedRange) && matches!(op, WriteOp::DeleteRange { .. })) {
                state.note(op);
            }
        }
        Ok(())
    }

    fn snapshot(&self) -> Box<dyn Reader + Send + Sync + '_> {
        // Taken before the engine's snapshot: what settles in between is then in both, not in neither.
        let layers = self.state().layers();
        let below = self.shared.engine.snapshot();
        if layers.is_empty() { below } else { Box::new(Merged { below, layers }) }
    }

    fn freeze(&self, caching: Caching) -> Box<dyn Reader + Send + Sync> {
        let layers = self.state().layers();
        let below = self.shared.engine.freeze(caching);
        if planted!(self.state(), FreezeWithoutGathered) {
            return below;
        }
        if layers.is_empty() { below } else { Box::new(Merged { below, layers }) }
    }

    fn stage(&self, spans: &Spans) -> Result<Box<dyn Stage>, EngineError> {
        let stage = self.shared.engine.stage(spans)?;
        if planted!(self.state(), KeepCache) {
            return Ok(stage);
        }
        Ok(Box::new(CachedStage { stage, spans: spans.clone(), shared: self.shared.clone() }))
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
}
