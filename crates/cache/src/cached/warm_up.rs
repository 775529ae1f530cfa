//! The warm-up: loads all user data into an empty cache, step by step, while the node serves.
//!
//! A step reads records from the engine, and then adds them to the cache. None of them may be outdated by then:
//!
//! - The step holds `writing`, so nothing settles meanwhile. A newer operation on a key is still in a layer above the
//!   engine, and the step skips that key.
//! - After a write that goes to the engine directly, the step is dropped and done again.
//!
//! The warm-up ends early if the data does not fit, or cannot be read.

use bytes::Bytes;
use dstore_storage::layout::key;
use dstore_storage::{Caching, Direction, Engine, EngineError};

use super::{Shared, lock};
use crate::records::{Coverage, Known};

/// Maximum bytes that one step reads: applied records wait for the same thread.
const STEP_BYTES_MAX: usize = 4 << 20;

/// Records that are added while the loop has to wait for the cache.
const LOCKED_RECORDS_MAX: usize = 128;

/// The records that a step has read.
struct Step {
    records: Vec<Known>,
    /// The coverage once they are cached.
    coverage: Coverage,
    /// The number of direct writes before they were read.
    direct_writes: u64,
}

impl<E: Engine> Shared<E> {
    /// Does the next step, if there is one. The caller holds `writing`.
    pub(super) fn warm_up(&self) {
        match self.read_step() {
            Ok(Some(step)) => self.cache_step(step),
            Ok(None) => {}
            // The node stops when it needs the damaged data. Stopping now would keep it from ever starting, and all other data with it.
            Err(error) => {
                tracing::error!("the warm-up of the cache ends, because data cannot be read: {error}");
                lock(&self.state).records.advance_warm_up(Coverage::Partial);
            }
        }
    }

    fn read_step(&self) -> Result<Option<Step>, EngineError> {
        let state = lock(&self.state);
        let Coverage::Before(from) = state.records.coverage().clone() else { return Ok(None) };
        let (records_max, cache_bytes) = (state.warm_up_records, state.records.bytes_max() as u64);
        let mut step = Step { records: Vec::new(), coverage: Coverage::Whole, direct_writes: state.direct_writes };
        drop(state);
        let data = self.engine.freeze(Caching::Pass);
        let mut cursor = data.scan(&from..&key::user_span().end, Direction::Forward)?;
        let mut bytes = 0;
        while let Some((key, value)) = cursor.entry() {
            if step.records.len() >= records_max || bytes >= STEP_BYTES_MAX {
                let may_fit = self.engine.stats().disk_bytes <= cache_bytes;
                step.coverage = if may_fit { Coverage::Before(Bytes::copy_from_slice(key)) } else { Coverage::Partial };
                break;
            }
            bytes += key.len() + value.len();
            step.records.push(Known::unless_long(key, value));
            cursor.advance()?;
        }
        Ok(Some(step))
    }

    fn cache_step(&self, Step { records, coverage, direct_writes }: Step) {
        let mut records = records.into_iter();
        loop {
            let mut state = lock(&self.state);
            if state.direct_writes != direct_writes {
                return;
            }
            for known in records.by_ref().take(LOCKED_RECORDS_MAX) {
                let is_outdated = state.gathered.get(known.key()).or(state.settling.get(known.key())).is_some();
                if !is_outdated || planted!(state, WarmUpOutdated) {
                    state.records.insert(known);
                }
            }
            if records.len() == 0 {
                return state.records.advance_warm_up(coverage);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use dstore_storage::snapshot::Spans;
    use dstore_storage::{MemoryEngine, Reader, WriteOp};

    use super::*;
    use crate::cached::{Cached, WriteBufferLimits};

    fn name(number: u8) -> Bytes {
        key::encode(0, &[b'a' + number])
    }

    fn put(number: u8, value: &'static str) -> WriteOp {
        WriteOp::Put { key: name(number), value: value.into() }
    }

    /// A cache that begins to warm up, over keys 0 to 9.
    fn started() -> Cached<MemoryEngine> {
        let engine = MemoryEngine::new();
        engine.write(&(0..10).map(|number| put(number, "o")).collect::<Vec<_>>()).unwrap();
        let cached =
            Cached::new(engine, 1 << 20, WriteBufferLimits { records: 100, bytes: 1 << 20, written_bytes: 1 << 20 }, 1);
        cached.keep_warm(4);
        cached
    }

    /// Ends the warm-up. Returns the values of keys 0 to 11 that the cache alone knows, with `-` for an absent one.
    fn warmed(cached: &Cached<MemoryEngine>) -> String {
        while let Some(write_back) = cached.poll_write_back() {
            write_back.run().unwrap();
            cached.handle_written_back();
        }
        let known = (0..12).filter_map(|number| cached.state().records.get(&name(number)));
        known.map(|value| value.map_or('-', |value| value[0].into())).collect()
    }

    #[test]
    fn writes_during_a_step_are_not_undone() {
        let cached = started();
        let step = cached.shared.read_step().unwrap().unwrap();
        cached.buffer([put(0, "n"), WriteOp::Delete { key: name(1) }].into_iter());
        cached.settle_soon();
        cached.buffer([WriteOp::Delete { key: name(2) }, put(7, "n"), put(11, "n")].into_iter());
        cached.shared.cache_step(step);
        assert_eq!(warmed(&cached), "n--oooonoo-n");
    }

    #[test]
    fn a_range_that_is_deleted_during_a_step_stays_deleted() {
        let cached = started();
        let step = cached.shared.read_step().unwrap().unwrap();
        cached.write(&[WriteOp::DeleteRange { start: name(1), end: name(6) }]).unwrap();
        cached.shared.cache_step(step);
        assert_eq!(warmed(&cached), "o-----oooo--");
    }

    #[test]
    fn after_a_snapshot_the_cache_has_its_records_and_those_gathered_beside_it() {
        let cached = started();
        warmed(&cached);
        cached.buffer([put(0, "n"), put(11, "n")].into_iter());
        let mut stage = cached.stage(&Spans::new(vec![name(0)..name(3)]).unwrap()).unwrap();
        stage.put(&name(1), b"s").unwrap();
        stage.commit(&[]).unwrap();
        assert_eq!(warmed(&cached), "-s-ooooooo-n");
    }

    #[test]
    fn data_that_does_not_fit_is_read_from_the_engine() {
        let cached = started();
        cached.set_cache_bytes(700);
        assert!(!warmed(&cached).contains('-'));
        assert!((0..10).all(|number| cached.get(&name(number)).unwrap().is_some()));
    }
}
