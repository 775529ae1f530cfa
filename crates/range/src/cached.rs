//! [`Cached`]: an engine with a cache of small records in front of point reads, and a buffer for applied writes.
//!
//! Reading a cached record costs a hash lookup instead of a search through the engine's memtable and files. Writes
//! benefit too, since they read the record they replace.
//!
//! Applied operations *gather* in memory. When there are enough, they *settle*: the engine gets them as one batch
//! sorted by key, with one operation per key however often it was written. That is much cheaper for the engine than
//! random writes. Another thread does it ([`Settlement`]) while new operations gather.
//!
//! ```text
//!  apply ──> gathered ──full──> settling ──Settlement::run──> engine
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

mod warm_up;

use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use dstore_kv::NamedMember;
use dstore_storage::layout::key;
use dstore_storage::snapshot::{Spans, Stage};
use dstore_storage::{Caching, Cursor, Direction, Engine, EngineError, EngineStats, Reader, WriteOp};
use dstore_wire::{Command, planted};

use crate::gathered::{Gathered, Layers, Merged};
use crate::records::{Coverage, Known, Records, VALUE_BYTES_MAX};

/// An engine with a cache and a write buffer.
pub struct Cached<E> {
    shared: Arc<Shared<E>>,
    gathered_max: GatheredMax,
    #[cfg(feature = "planted")]
    pub(crate) planted: Option<dstore_wire::Planted>,
}

/// How much may gather; the settling batch may hold as much again.
#[derive(Clone, Copy, Debug)]
pub struct GatheredMax {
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
    /// A settlement is in progress and its result has not been reported.
    asked: bool,
    /// A snapshot is being installed: no other write may reach the engine.
    installing: bool,
    /// Records that one step of a warm-up loads; 0: no warm-up.
    warm_up_records: usize,
    /// Counts the writes to the engine that were made without `writing`.
    direct_writes: u64,
    #[cfg(feature = "planted")]
    planted: Option<dstore_wire::Planted>,
}

/// Work for another thread: a batch of gathered operations for the engine, and the next step of a warm-up.
pub struct Settlement {
    work: Arc<dyn Settle>,
}

impl Settlement {
    /// Writes the batch. Then report the result to the node: `Node::handle_settled`.
    ///
    /// # Errors
    ///
    /// The errors of [`Engine::write`]. Nothing was written then.
    pub fn run(self) -> Result<(), EngineError> {
        self.work.settle()
    }
}

impl std::fmt::Debug for Settlement {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Settlement")
    }
}

impl<E> Clone for Cached<E> {
    fn clone(&self) -> Cached<E> {
        Cached {
            shared: self.shared.clone(),
            gathered_max: self.gathered_max,
            #[cfg(feature = "planted")]
            planted: self.planted,
        }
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
        // Read it again: a snapshot may have replaced parts of it since the settlement was created.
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
        let settled = std::mem::take(&mut lock(&self.state).settling);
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

    /// Moves the gathered operations to `settling`, if the previous batch has settled.
    fn begin_to_settle(&mut self) -> Result<(), EngineError> {
        if !self.settling.is_empty() {
            return Err(EngineError::Busy("what gathered before is on its way into the engine".to_owned()));
        }
        // The next batch will be about as large; reserving avoids rehashing.
        let next = Arc::new(Gathered::with_capacity(self.gathered.len()));
        self.settling = std::mem::replace(&mut self.gathered, next);
        Ok(())
    }
}

impl<E: Engine> Cached<E> {
    /// Wraps `engine` with a cache of at most `bytes_max` bytes and a buffer of up to `gathered_max`. Clients must not know `seed`.
    pub fn new(engine: E, bytes_max: usize, gathered_max: GatheredMax, seed: u64) -> Cached<E> {
        let state = State {
            records: Records::new(bytes_max, seed),
            gathered: Arc::default(),
            settling: Arc::default(),
            asked: false,
            installing: false,
            warm_up_records: 0,
            direct_writes: 0,
            #[cfg(feature = "planted")]
            planted: None,
        };
        Cached {
            shared: Arc::new(Shared { engine, writing: Mutex::new(()), state: Mutex::new(state) }),
            gathered_max,
            #[cfg(feature = "planted")]
            planted: None,
        }
    }

    /// Loads all user data into the cache if it fits, so many records with each [`Settlement`]. Does so again whenever
    /// the cache was cleared. With 0, the cache only gets what is read.
    pub fn keep_warm(&self, records_at_once: usize) {
        let mut state = self.state();
        state.warm_up_records = records_at_once;
        state.reset_cache();
    }

    /// Plants a bug for the simulator to find.
    #[cfg(feature = "planted")]
    pub fn plant(&mut self, bug: dstore_wire::Planted) {
        self.planted = Some(bug);
        self.state().planted = Some(bug);
    }

    /// The engine itself, without the cache and the gathered operations. For reads only.
    pub fn inner(&self) -> &E {
        &self.shared.engine
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.shared.state)
    }

    /// Loads the records that these commands name into the processor's caches: those of their keys, then those of members.
    pub fn preload_for<'a>(&self, commands: impl Iterator<Item = &'a Command>) {
        let records = &self.state().records;
        let mut members = Vec::new();
        records.preload(|load| {
            for command in commands {
                command.spec.keys(&command.args).for_each(|name| load(&key::encode_buf(command.db, name)));
                members.extend(NamedMember::of(command.spec, command.db, &command.args));
            }
        });
        let head = |key: &[u8]| records.get(key)?;
        records.preload(|load| members.iter().filter_map(|member| member.record_key(head)).for_each(|key| load(&key)));
    }

    /// Loads the records of these keys. See [`Records::preload`].
    pub(crate) fn preload<K: AsRef<[u8]>>(&self, keys: impl Iterator<Item = K>) {
        self.state().records.preload(|load| keys.for_each(|key| load(key.as_ref())));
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
    pub(crate) fn make_room(&self, records: usize, bytes: usize) -> Result<bool, EngineError> {
        if self.gathered_max.records == 0 {
            return Ok(false);
        }
        let mut state = self.state();
        let (len, gathered_bytes) = (state.gathered.len(), state.gathered.bytes());
        let is_full = len + records > self.gathered_max.records || gathered_bytes + bytes > self.gathered_max.bytes;
        if is_full && len > 0 {
            state.begin_to_settle()?;
        }
        Ok(true)
    }

    /// Adds operations that there is room for. They become visible at once. Range deletes are not allowed.
    pub(crate) fn gather(&self, ops: impl Iterator<Item = WriteOp>) {
        let mut state = self.state();
        let State { records, gathered, .. } = &mut *state;
        let gathered = Arc::make_mut(gathered);
        let mut is_full = false;
        for op in ops {
            // One copy serves both, and is freed when the key is written again. So a key that is written often takes no more room.
            let known = match op {
                // It settles at once, and copying all of a very long value would stop the loop.
                WriteOp::Put { key, value } if gathered.bytes() + value.len() > self.gathered_max.bytes => {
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
        let max = self.gathered_max;
        if is_full || gathered.len() > max.records || gathered.written_bytes() > max.written_bytes {
            // If it is busy, a later call does it.
            let _busy = state.begin_to_settle();
        }
    }

    /// Starts to settle the gathered operations, unless the previous batch is still settling.
    pub fn settle_soon(&self) {
        // If it is busy, a later call does it.
        let _busy = self.state().begin_to_settle();
    }

    /// The batch to write to the engine, if there is one and no thread has it yet.
    pub fn settlement(&self) -> Option<Settlement> {
        let mut state = self.state();
        let warms_up = matches!(state.records.coverage(), Coverage::Before(_));
        if state.asked || (state.settling.is_empty() && !state.records.has_cleared() && !warms_up) {
            return None;
        }
        state.asked = true;
        Some(Settlement { work: self.shared.clone() })
    }

    /// The settlement was written or has failed.
    pub fn settled(&self) {
        self.state().asked = false;
    }

    /// Writes all gathered operations to the engine and waits for it.
    ///
    /// # Errors
    ///
    /// The errors of [`Engine::write`].
    pub fn settle(&self) -> Result<(), EngineError> {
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
        if !state.settling.is_empty() {
            return Err(EngineError::Busy("what gathered before is on its way into the engine".to_owned()));
        }
        let mut batch = state.gathered.ops();
        batch.extend_from_slice(ops);
        self.shared.engine.write(&batch)?;
        state.gathered = Arc::default();
        state.direct_writes += 1;
        // The cache knows what had gathered.
        for op in ops {
            if !(planted!(self, KeepDeletedRange) && matches!(op, WriteOp::DeleteRange { .. })) {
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
        if planted!(self, FreezeWithoutGathered) {
            return below;
        }
        if layers.is_empty() { below } else { Box::new(Merged { below, layers }) }
    }

    fn stage(&self, spans: &Spans) -> Result<Box<dyn Stage>, EngineError> {
        let stage = self.shared.engine.stage(spans)?;
        if planted!(self, KeepCache) {
            return Ok(stage);
        }
        Ok(Box::new(CachedStage { stage, spans: spans.clone(), shared: self.shared.clone() }))
    }

    fn get_persisted(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.shared.engine.get_persisted(key)
    }

    fn flush(&self) -> Result<(), EngineError> {
        self.settle()?;
        self.shared.engine.flush()
    }

    fn stats(&self) -> EngineStats {
        self.shared.engine.stats()
    }
}

#[cfg(test)]
mod tests {
    use dstore_storage::MemoryEngine;

    use super::*;

    const BYTES_MAX: usize = 2 << 20;

    /// A small cache in which so many records may gather.
    fn small(records: usize) -> Cached<MemoryEngine> {
        Cached::new(
            MemoryEngine::new(),
            8 << 10,
            GatheredMax { records, bytes: BYTES_MAX, written_bytes: 4 * BYTES_MAX },
            1,
        )
    }

    fn random(state: &mut u64) -> u64 {
        *state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        *state >> 33
    }

    fn key(state: &mut u64) -> Bytes {
        Bytes::from(format!("k{:02}", random(state) % 60))
    }

    fn random_op(state: &mut u64) -> WriteOp {
        match random(state) % 8 {
            0 => WriteOp::Delete { key: key(state) },
            1 if random(state).is_multiple_of(8) => {
                let (start, end) = (key(state), key(state));
                WriteOp::DeleteRange { start: start.clone().min(end.clone()), end: end.max(start) }
            }
            _ => {
                let length = [0, 3, 100, VALUE_BYTES_MAX, VALUE_BYTES_MAX + 1][(random(state) % 5) as usize];
                let value = vec![b'a' + (random(state) % 26) as u8; length];
                WriteOp::Put { key: key(state), value: Bytes::from(value) }
            }
        }
    }

    /// Runs a settlement as the settling thread does.
    fn run_settlement(cached: &Cached<MemoryEngine>) -> Option<Result<(), EngineError>> {
        let settlement = cached.settlement()?;
        assert!(cached.settlement().is_none(), "one at a time");
        let result = settlement.run();
        cached.settled();
        Some(result)
    }

    /// Applies an operation as a replica does.
    fn apply(cached: &Cached<MemoryEngine>, op: WriteOp) -> Result<(), EngineError> {
        if !matches!(op, WriteOp::DeleteRange { .. }) && cached.make_room(1, 100)? {
            cached.gather(std::iter::once(op));
            return Ok(());
        }
        cached.write(&[op])
    }

    fn seen(reader: &(impl Reader + ?Sized), direction: Direction) -> Vec<(Bytes, Bytes)> {
        let mut cursor = reader.scan(b"k05"..b"k50", direction).unwrap();
        let mut seen = Vec::new();
        while let Some((key, value)) = cursor.entry() {
            seen.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
            cursor.advance().unwrap();
        }
        seen
    }

    #[test]
    fn the_cache_never_differs_from_the_engine() {
        for seed in 0..20 {
            let mut state = seed;
            let cached = small(0);
            for _ in 0..2000 {
                let op = random_op(&mut state);
                if random(&mut state).is_multiple_of(10) {
                    cached.inner().refuse_writes(1);
                }
                let _ = cached.write(std::slice::from_ref(&op));
                let key = key(&mut state);
                assert_eq!(cached.get(&key).unwrap(), cached.inner().get(&key).unwrap(), "seed {seed}");
            }
        }
    }

    #[test]
    fn what_gathers_is_seen_as_if_the_engine_had_it() {
        for seed in 0..60 {
            let mut state = seed;
            let cached = small([0, 1, 10, 50][(seed % 4) as usize]);
            let plain = MemoryEngine::new();
            let mut frozen = None;
            for _ in 0..1000 {
                let op = random_op(&mut state);
                if random(&mut state).is_multiple_of(10) {
                    cached.inner().refuse_writes(1 + random(&mut state) % 3);
                }
                let settlement = if random(&mut state).is_multiple_of(5) { cached.settlement() } else { None };
                if apply(&cached, op.clone()).is_ok() {
                    plain.write(&[op]).unwrap();
                }
                if let Some(settlement) = settlement {
                    let _busy = settlement.run();
                    cached.settled();
                }
                if random(&mut state).is_multiple_of(50) {
                    cached.settle_soon();
                }
                let key = key(&mut state);
                assert_eq!(cached.get(&key).unwrap(), plain.get(&key).unwrap(), "seed {seed}");
                let direction =
                    if random(&mut state).is_multiple_of(2) { Direction::Forward } else { Direction::Backward };
                match random(&mut state) % 10 {
                    0 => assert_eq!(seen(&cached, direction), seen(&plain, direction), "seed {seed}"),
                    1 => assert_eq!(seen(&*cached.snapshot(), direction), seen(&plain, direction), "seed {seed}"),
                    2 => {
                        frozen = Some((
                            cached.freeze(Caching::Pass),
                            seen(&plain, Direction::Forward),
                            plain.get(&key).unwrap(),
                            key,
                        ))
                    }
                    _ => {}
                }
                if let Some((view, all, value, key)) = &frozen {
                    assert_eq!(view.get(key).unwrap(), *value, "seed {seed}");
                    assert_eq!(seen(&**view, Direction::Forward), *all, "seed {seed}");
                }
            }
        }
    }

    #[test]
    fn each_key_that_gathers_reaches_the_engine_once_and_with_all_others() {
        let cached = small(3);
        let put = |key: &'static str, value: &'static str| {
            apply(&cached, WriteOp::Put { key: key.into(), value: value.into() }).unwrap();
        };
        put("k10", "1");
        put("k11", "1");
        put("k10", "2");
        put("k12", "1");
        assert!(cached.settlement().is_none(), "it is not full");
        put("k13", "1");
        assert_eq!(cached.inner().get(b"k10").unwrap(), None);
        run_settlement(&cached).unwrap().unwrap();
        assert_eq!(cached.inner().get(b"k10").unwrap(), Some("2".into()));
        assert_eq!(cached.inner().get(b"k12").unwrap(), Some("1".into()));
        assert_eq!(cached.inner().get(b"k13").unwrap(), None);
    }

    #[test]
    fn a_key_that_is_written_often_settles_only_so_that_the_log_can_be_cut() {
        let cached = small(10);
        let put = || apply(&cached, WriteOp::Put { key: "k".into(), value: vec![7; BYTES_MAX / 4 - 1].into() });
        (0..16).for_each(|_| put().unwrap());
        assert!(cached.settlement().is_none());
        put().unwrap();
        assert!(cached.settlement().is_some());
    }

    #[test]
    fn nothing_is_written_past_what_settles() {
        let cached = small(1);
        let put = |key: &'static str| WriteOp::Put { key: key.into(), value: "1".into() };
        let range = WriteOp::DeleteRange { start: "k10".into(), end: "k11".into() };
        apply(&cached, put("k10")).unwrap();
        apply(&cached, put("k20")).unwrap();
        // The first is settling, the second is gathered.
        assert!(matches!(cached.write(std::slice::from_ref(&range)), Err(EngineError::Busy(_))));
        assert!(matches!(apply(&cached, put("k30")), Err(EngineError::Busy(_))));
        cached.inner().refuse_writes(1);
        assert!(matches!(run_settlement(&cached), Some(Err(EngineError::Busy(_)))));
        assert_eq!(cached.get(b"k10").unwrap(), Some("1".into()), "it still settles");
        run_settlement(&cached).unwrap().unwrap();
        assert!(run_settlement(&cached).is_none());
        cached.write(&[range]).unwrap();
        assert_eq!(cached.get(b"k10").unwrap(), None);
        assert_eq!(cached.inner().get(b"k20").unwrap(), Some("1".into()));
    }

    #[test]
    fn a_snapshot_replaces_what_has_gathered_in_its_spans_and_nothing_else() {
        let cached = small(100);
        let put = |key: &'static str| WriteOp::Put { key: key.into(), value: "old".into() };
        for settles in [["k10", "k11", "k41"], ["k10", "k20", "k40"]] {
            cached.settle_soon();
            settles.into_iter().for_each(|key| apply(&cached, put(key)).unwrap());
        }
        let settlement = cached.settlement().unwrap();
        let spans = Spans::new(vec![Bytes::from("k10")..Bytes::from("k30")]).unwrap();
        let mut stage = cached.stage(&spans).unwrap();
        stage.put(b"k20", b"new").unwrap();
        stage.commit(&[WriteOp::Put { key: "k10".into(), value: "new".into() }]).unwrap();
        settlement.run().unwrap();
        cached.settled();
        cached.settle().unwrap();
        let read = |key: &str| cached.get(key.as_bytes()).unwrap().map(|value| value.to_vec());
        let written = [b"new", b"new", b"old", b"old"].map(|value| Some(value.to_vec()));
        assert_eq!(["k10", "k20", "k40", "k41"].map(read), written);
        assert_eq!(read("k11"), None);
    }

    #[test]
    fn what_gathers_is_not_persisted_by_a_flush_of_the_engine_alone() {
        let cached = small(100);
        let put = |value: &'static str| WriteOp::Put { key: "applied".into(), value: value.into() };
        apply(&cached, put("1")).unwrap();
        cached.settle().unwrap();
        apply(&cached, put("2")).unwrap();
        // Flushes as the flusher does, which ignores gathered operations.
        cached.inner().flush().unwrap();
        assert_eq!(cached.get(b"applied").unwrap(), Some("2".into()));
        assert_eq!(cached.get_persisted(b"applied").unwrap(), Some("1".into()));
        cached.flush().unwrap();
        assert_eq!(cached.get_persisted(b"applied").unwrap(), Some("2".into()));
    }

    #[test]
    fn what_gathers_is_bounded_in_records_and_in_bytes_however_busy_the_engine_is() {
        let cached = small(10);
        let put = |key: usize, bytes: usize| WriteOp::Put { key: key.to_string().into(), value: vec![7; bytes].into() };
        cached.inner().refuse_writes(1000);
        let taken = (0..30).filter(|key| apply(&cached, put(*key, 10)).is_ok()).count();
        assert_eq!(taken, 20, "as many settle as gather");
        let many = small(usize::MAX);
        many.inner().refuse_writes(1000);
        let (half, key_bytes) = (BYTES_MAX / 2, 1);
        for key in 0..5 {
            let fits = match many.make_room(1, half) {
                Ok(fits) => fits,
                Err(EngineError::Busy(_)) => false,
                Err(error) => panic!("{error}"),
            };
            assert_eq!(fits, key < 4);
            if fits {
                many.gather(std::iter::once(put(key, half - key_bytes)));
            }
        }
        assert!(matches!(many.make_room(1, BYTES_MAX + 1), Err(EngineError::Busy(_))), "not beside others");
        let alone = small(10);
        alone.inner().refuse_writes(1000);
        assert!(alone.make_room(100, BYTES_MAX + 1).unwrap(), "alone, anything has room");
        alone.gather((0..100).map(|key| put(key, 1)));
        assert!(alone.settlement().is_some(), "it settles at once");
    }
}
