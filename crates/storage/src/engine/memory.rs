//! [`MemoryEngine`]: the engine for the simulator and tests, with the crash behaviour of the real one.
//!
//! It has two maps: the data that readers see, and the data on the simulated disk. Batches between the two are queued in order. A flush
//! applies them all to the disk. [`MemoryEngine::lose_power`] applies a seeded number of them, since the real engine also flushes by itself
//! when a memtable is full, and drops the others. So a prefix of whole batches survives that includes every completed flush.
//!
//! [`MemoryEngine::rot`] damages a block: some adjacent records cannot be read until they are written again, as with an
//! engine that verifies checksums.
//!
//! A staged snapshot is kept outside of both maps and enters both at once, after the queued batches. A power loss
//! before that drops it.
//!
//! [`MemoryEngine::set_cold`] makes some non-blocking reads report that their data is not in memory.
//!
//! Snapshots and cursors hold the map that they started with, so a write in the meantime copies the map. That is fine
//! for tests, but not for large data.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, Range};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use dstore_numbers::SplitMix64;

use super::error::EngineError;
use super::{Caching, Cursor, Direction, Engine, EngineStats, Reader, Stage};
use crate::batch::WriteOp;
use crate::spans::Spans;

type Map = BTreeMap<Bytes, Bytes>;

/// An in-memory [`Engine`] with simulated power losses and failures. See the [module](self).
#[derive(Debug, Default)]
pub struct MemoryEngine {
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    /// The data that readers see: `persisted` plus all of `unflushed`.
    current: Arc<Map>,
    /// How often `current` has changed.
    changes: u64,
    /// The data that certainly survives a power loss.
    persisted: Map,
    /// Batches that are in `current` but not in `persisted`, oldest first.
    unflushed: Vec<Vec<WriteOp>>,
    /// The failure set by [`MemoryEngine::fail_writes`]; only a power loss clears it.
    failed: Option<String>,
    /// Number of writes to refuse as busy.
    busy_next: u64,
    busy_total: u64,
    /// Whether staging fails for lack of space.
    full: bool,
    /// Number of power losses so far. Stages from an earlier life are invalid.
    lives: u64,
    free_bytes: Option<u64>,
    write_rate_max: Option<u64>,
    /// Records in a damaged block.
    rotten: Arc<BTreeSet<Bytes>>,
    /// Set while some data counts as not in memory.
    cold: Option<Cold>,
}

/// Determines which data is not in memory.
#[derive(Debug)]
struct Cold {
    one_in: u64,
    mix: SplitMix64,
    /// Keys that were recently read by a blocking call, and so stay in memory for a while.
    warm: Option<Warm>,
}

type Warm = Arc<Mutex<BTreeSet<Bytes>>>;

/// Above this many keys, `warm` is cleared.
const WARM_KEYS_MAX: usize = 200;

impl MemoryEngine {
    /// Creates an empty engine.
    #[must_use]
    pub fn new() -> MemoryEngine {
        MemoryEngine::default()
    }

    /// Simulates a power loss and a restart: drops what was not flushed, except for some of the oldest batches, chosen
    /// by `seed`. Ends an injected failure.
    pub fn lose_power(&self, seed: u64) {
        let mut state = self.lock();
        let waiting = state.unflushed.len() as u64;
        let survivors = SplitMix64::new(seed).up_to(waiting);
        state.persist(survivors as usize);
        state.unflushed.clear();
        state.current = Arc::new(state.persisted.clone());
        state.changes += 1;
        state.failed = None;
        state.busy_next = 0;
        state.lives += 1;
    }

    /// A copy of what is flushed, as a snapshot of the disk would have it.
    #[must_use]
    pub fn copy_disk(&self) -> MemoryEngine {
        let persisted = self.lock().persisted.clone();
        let state = State { current: Arc::new(persisted.clone()), persisted, ..State::default() };
        MemoryEngine { state: Arc::new(Mutex::new(state)) }
    }

    /// Flushes some of the oldest batches, chosen by `seed`, as the real engine does when a memtable is full.
    pub fn flush_some(&self, seed: u64) {
        let mut state = self.lock();
        let waiting = state.unflushed.len() as u64;
        state.persist(SplitMix64::new(seed).up_to(waiting) as usize);
    }

    /// Makes the next `count` writes fail with [`EngineError::Busy`].
    pub fn refuse_writes(&self, count: u64) {
        self.lock().busy_next = count;
    }

    /// From now on every write and flush fails, as after a disk error.
    pub fn fail_writes(&self, reason: &str) {
        self.lock().failed = Some(reason.to_owned());
    }

    /// Damages a block on disk: some adjacent records, chosen by `seed`. False if there is nothing on disk.
    pub fn rot(&self, seed: u64) -> bool {
        let mut state = self.lock();
        let mut mix = SplitMix64::new(seed);
        let keys = state.persisted.len() as u64;
        let (first, length) = (mix.up_to(keys.saturating_sub(1)) as usize, 1 + mix.up_to(7) as usize);
        let block = state.persisted.keys().skip(first).take(length).cloned().collect();
        state.rotten = Arc::new(block);
        keys > 0
    }

    /// Sets whether staging fails for lack of space. Other writes continue, as in the real engine until a flush fails.
    pub fn set_full(&self, full: bool) {
        self.lock().full = full;
    }

    /// Sets the value of [`EngineStats::free_bytes`]; it has no other effect.
    pub fn set_free_bytes(&self, bytes: Option<u64>) {
        self.lock().free_bytes = bytes;
    }

    /// Sets the answer of [`Engine::write_rate_max`].
    pub fn set_write_rate_max(&self, bytes_per_second: Option<u64>) {
        self.lock().write_rate_max = bytes_per_second;
    }

    /// From now on one in `one_in` non-blocking reads reports that its data is not in memory, chosen by `seed`; 0
    /// disables this. With `warms`, data read by blocking calls stays in memory for a while.
    pub fn set_cold(&self, one_in: u64, seed: u64, warms: bool) {
        let cold = || Cold { one_in, mix: SplitMix64::new(seed), warm: warms.then(Warm::default) };
        self.lock().cold = (one_in > 0).then(cold);
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// A number that rises whenever the data changes: for checks from outside.
    #[must_use]
    pub fn changes(&self) -> u64 {
        self.lock().changes
    }

    /// The data as it was written, ignoring damaged blocks: for checks from outside.
    #[must_use]
    pub fn sound(&self) -> Box<dyn Reader + Send + Sync> {
        Box::new(View { rotten: Arc::default(), ..self.view() })
    }

    fn view(&self) -> View {
        let state = self.lock();
        let warm = state.cold.as_ref().and_then(|cold| cold.warm.clone());
        View { map: Arc::clone(&state.current), rotten: Arc::clone(&state.rotten), warm }
    }
}

fn lock_warm(warm: &Warm) -> MutexGuard<'_, BTreeSet<Bytes>> {
    warm.lock().unwrap_or_else(PoisonError::into_inner)
}

fn note_warm(warm: Option<&Warm>, key: &[u8]) {
    let Some(warm) = warm else { return };
    let mut keys = lock_warm(warm);
    if keys.len() >= WARM_KEYS_MAX {
        keys.clear();
    }
    keys.insert(Bytes::copy_from_slice(key));
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    // No code under this lock can leave inconsistent state, so the lock stays usable after a panic elsewhere.
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

impl State {
    fn check_room(&self) -> Result<(), EngineError> {
        self.check()?;
        if self.full { Err(EngineError::Full("the disk is full on demand".to_owned())) } else { Ok(()) }
    }

    fn persist(&mut self, batches: usize) {
        for batch in self.unflushed.drain(..batches) {
            apply(&mut self.persisted, &batch);
        }
    }

    /// Records that were written again are no longer damaged.
    fn heal(&mut self, ops: &[WriteOp]) {
        if self.rotten.is_empty() {
            return;
        }
        let written = |key: &Bytes| {
            ops.iter().any(|op| match op {
                WriteOp::Put { key: written, .. } | WriteOp::Delete { key: written } => written == key,
                WriteOp::DeleteRange { start, end } => start <= key && key < end,
            })
        };
        Arc::make_mut(&mut self.rotten).retain(|key| !written(key));
    }

    /// The number of steps that a read from `key` takes until its data is not in memory; none if it never happens.
    fn draw_cold(&mut self, key: &[u8]) -> Option<u64> {
        let cold = self.cold.as_mut()?;
        let is_warm = cold.warm.as_ref().is_some_and(|warm| lock_warm(warm).contains(key));
        (!is_warm).then(|| cold.mix.up_to(cold.one_in - 1))
    }

    fn check(&self) -> Result<(), EngineError> {
        match &self.failed {
            Some(reason) => Err(EngineError::Failed(reason.clone())),
            None => Ok(()),
        }
    }
}

fn check(rotten: &BTreeSet<Bytes>, key: &[u8]) -> Result<(), EngineError> {
    if rotten.contains(key) {
        return Err(EngineError::Corrupt("the checksum of a block is wrong".to_owned()));
    }
    Ok(())
}

fn apply(map: &mut Map, ops: &[WriteOp]) {
    for op in ops {
        match op {
            WriteOp::Put { key, value } => {
                map.insert(key.clone(), value.clone());
            }
            WriteOp::Delete { key } => {
                map.remove(key);
            }
            WriteOp::DeleteRange { start, end } if start < end => {
                let doomed: Vec<Bytes> = map.range(start.clone()..end.clone()).map(|(key, _)| key.clone()).collect();
                for key in doomed {
                    map.remove(&key);
                }
            }
            WriteOp::DeleteRange { .. } => {}
        }
    }
}

impl Reader for MemoryEngine {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.view().get(key)
    }

    fn scan<'a>(&'a self, range: Range<&[u8]>, direction: Direction) -> Result<Box<dyn Cursor + 'a>, EngineError> {
        Ok(Box::new(self.view().cursor(range, direction)?))
    }

    fn try_get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        if self.lock().draw_cold(key) == Some(0) {
            return Err(EngineError::WouldBlock);
        }
        View { warm: None, ..self.view() }.get(key)
    }

    fn try_scan<'a>(&'a self, range: Range<&[u8]>, direction: Direction) -> Result<Box<dyn Cursor + 'a>, EngineError> {
        let steps_left = self.lock().draw_cold(range.start);
        if steps_left == Some(0) {
            return Err(EngineError::WouldBlock);
        }
        let view = View { warm: None, ..self.view() };
        Ok(Box::new(MemoryCursor { steps_left, ..view.cursor(range, direction)? }))
    }
}

impl Engine for MemoryEngine {
    fn write(&self, ops: &[WriteOp]) -> Result<(), EngineError> {
        let mut state = self.lock();
        state.check()?;
        if state.busy_next > 0 {
            state.busy_next -= 1;
            state.busy_total += 1;
            return Err(EngineError::Busy("refused on demand".to_owned()));
        }
        apply(Arc::make_mut(&mut state.current), ops);
        state.changes += 1;
        state.unflushed.push(ops.to_vec());
        state.heal(ops);
        Ok(())
    }

    fn snapshot(&self) -> Box<dyn Reader + Send + Sync + '_> {
        Box::new(self.view())
    }

    fn freeze(&self, _: Caching) -> Box<dyn Reader + Send + Sync> {
        Box::new(self.view())
    }

    fn stage(&self, spans: &Spans) -> Result<Box<dyn Stage>, EngineError> {
        let state = self.lock();
        state.check_room()?;
        let cleared =
            spans.iter().map(|span| WriteOp::DeleteRange { start: span.start.clone(), end: span.end.clone() });
        Ok(Box::new(MemoryStage { state: Arc::clone(&self.state), life: state.lives, ops: cleared.collect() }))
    }

    fn get_persisted(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        let state = self.lock();
        check(&state.rotten, key)?;
        Ok(state.persisted.get(key).cloned())
    }

    fn flush(&self) -> Result<(), EngineError> {
        let mut state = self.lock();
        state.check()?;
        let all = state.unflushed.len();
        state.persist(all);
        Ok(())
    }

    fn write_rate_max(&self) -> Option<u64> {
        self.lock().write_rate_max
    }

    fn stats(&self) -> EngineStats {
        let state = self.lock();
        EngineStats {
            keys_estimate: state.current.len() as u64,
            unflushed_bytes: state.unflushed.iter().flatten().map(WriteOp::bytes_len).sum::<usize>() as u64,
            busy_total: state.busy_total,
            background_errors: u64::from(state.failed.is_some()),
            free_bytes: state.free_bytes,
            ..EngineStats::default()
        }
    }
}

/// A snapshot being staged.
struct MemoryStage {
    state: Arc<Mutex<State>>,
    /// The engine's life in which it was started.
    life: u64,
    /// The deletion of its spans, followed by its records.
    ops: Vec<WriteOp>,
}

impl MemoryStage {
    fn check(&self, state: &State) -> Result<(), EngineError> {
        if state.lives != self.life {
            return Err(EngineError::Failed("the power was lost since the snapshot began".to_owned()));
        }
        state.check_room()
    }
}

impl Stage for MemoryStage {
    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), EngineError> {
        self.check(&lock(&self.state))?;
        self.ops.push(WriteOp::Put { key: Bytes::copy_from_slice(key), value: Bytes::copy_from_slice(value) });
        Ok(())
    }

    fn commit(self: Box<Self>, ops: &[WriteOp]) -> Result<(), EngineError> {
        let mut state = lock(&self.state);
        self.check(&state)?;
        let all = state.unflushed.len();
        state.persist(all);
        state.changes += 1;
        for ops in [&self.ops, ops] {
            apply(&mut state.persisted, ops);
            apply(Arc::make_mut(&mut state.current), ops);
            state.heal(ops);
        }
        Ok(())
    }
}

/// The data at one moment.
struct View {
    map: Arc<Map>,
    rotten: Arc<BTreeSet<Bytes>>,
    /// Where reads are recorded.
    warm: Option<Warm>,
}

impl View {
    fn cursor(&self, range: Range<&[u8]>, direction: Direction) -> Result<MemoryCursor, EngineError> {
        // A scan is recorded by its start.
        note_warm(self.warm.as_ref(), range.start);
        let mut cursor = MemoryCursor {
            map: Arc::clone(&self.map),
            rotten: Arc::clone(&self.rotten),
            lower: Bound::Included(Bytes::copy_from_slice(range.start)),
            upper: Bound::Excluded(Bytes::copy_from_slice(range.end)),
            direction,
            entry: None,
            steps_left: None,
        };
        if range.start < range.end {
            cursor.step()?;
        }
        Ok(cursor)
    }
}

impl Reader for View {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        note_warm(self.warm.as_ref(), key);
        check(&self.rotten, key)?;
        Ok(self.map.get(key).cloned())
    }

    fn scan<'a>(&'a self, range: Range<&[u8]>, direction: Direction) -> Result<Box<dyn Cursor + 'a>, EngineError> {
        Ok(Box::new(self.cursor(range, direction)?))
    }
}

struct MemoryCursor {
    map: Arc<Map>,
    rotten: Arc<BTreeSet<Bytes>>,
    /// The remaining part of the range: `lower` increases in a forward scan, `upper` decreases in a backward scan.
    lower: Bound<Bytes>,
    upper: Bound<Bytes>,
    direction: Direction,
    entry: Option<(Bytes, Bytes)>,
    /// Number of steps until the data is not in memory.
    steps_left: Option<u64>,
}

impl MemoryCursor {
    fn step(&mut self) -> Result<(), EngineError> {
        let mut rest = self.map.range((self.lower.clone(), self.upper.clone()));
        let next = match self.direction {
            Direction::Forward => rest.next(),
            Direction::Backward => rest.next_back(),
        };
        self.entry = next.map(|(key, value)| (key.clone(), value.clone()));
        if let Some((key, _)) = &self.entry {
            check(&self.rotten, key)?;
            match self.direction {
                Direction::Forward => self.lower = Bound::Excluded(key.clone()),
                Direction::Backward => self.upper = Bound::Excluded(key.clone()),
            }
        }
        Ok(())
    }
}

impl Cursor for MemoryCursor {
    fn entry(&self) -> Option<(&[u8], &[u8])> {
        self.entry.as_ref().map(|(key, value)| (key.as_ref(), value.as_ref()))
    }

    fn advance(&mut self) -> Result<(), EngineError> {
        if self.entry.is_none() {
            return Ok(());
        }
        match &mut self.steps_left {
            Some(0) => {
                self.entry = None;
                return Err(EngineError::WouldBlock);
            }
            Some(left) => *left -= 1,
            None => {}
        }
        self.step()
    }
}
