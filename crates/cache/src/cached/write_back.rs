//! [`WriteBack`]: the work of the write-back thread. It takes the state's lock only briefly, since the loop waits meanwhile.

use std::sync::Arc;

use dstore_storage::{Engine, EngineError};

use super::{EngineWrites, Shared, State, lock};
use crate::warm_up::Step;

/// Slots that the purge visits while the loop has to wait for the cache.
const LOCKED_SLOTS_MAX: usize = 256;

/// Slots that the purge visits in one step. The lock is not fair, so at worst the loop waits for all of them.
const STEP_SLOTS_MAX: usize = 16_384;

/// Work for another thread: a batch of the write buffer for the engine, and the next step of a purge or a warm-up.
pub struct WriteBack(Box<dyn FnOnce() -> Result<(), EngineError> + Send + Sync>);

impl WriteBack {
    pub(super) fn new<E: Engine>(shared: Arc<Shared<E>>) -> WriteBack {
        WriteBack(Box::new(move || {
            let _writing = lock(&shared.writing);
            shared.write_outgoing()?;
            shared.purge();
            if let Some((step, read_at)) = shared.read_step() {
                shared.cache_step(step, read_at);
            }
            Ok(())
        }))
    }

    /// Does the work. Then report the result to the node: `Node::handle_written_back`.
    ///
    /// # Errors
    ///
    /// The errors of [`Engine::write`]. Nothing was written then.
    pub fn run(self) -> Result<(), EngineError> {
        self.0()
    }
}

impl std::fmt::Debug for WriteBack {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("WriteBack")
    }
}

impl<E: Engine> Shared<E> {
    /// The caller holds `writing`, so no other thread writes the same batch.
    pub(super) fn write_outgoing(&self) -> Result<(), EngineError> {
        // This reference outlives the lock below, so the loop does not wait while the memory is freed.
        let Some(outgoing) = self.state.read().buffer.outgoing().cloned() else { return Ok(()) };
        let ops = outgoing.ops();
        self.engine.write(&ops)?;
        let noted_as = (Arc::strong_count(&self.written_keys) > 1).then(|| {
            let next = EngineWrites(self.state.read().engine_writes.0 + 1);
            self.written_keys.note(ops.iter().filter_map(|op| op.key().map(|key| &key[..])), next);
            next
        });
        let rate_max = self.engine.write_rate_max();
        let mut state = self.state.write();
        match noted_as {
            Some(next) if next.0 == state.engine_writes.0 + 1 => state.engine_writes = next,
            _ => state.count_unnoted_write(),
        }
        state.buffer.drop_outgoing(rate_max);
        Ok(())
    }

    fn purge(&self) {
        for _ in 0..STEP_SLOTS_MAX / LOCKED_SLOTS_MAX {
            let Some(removed) = self.state.write().records.purge(LOCKED_SLOTS_MAX) else { return };
            // Freed without the lock.
            drop(removed);
        }
    }

    /// Reads the next step of the warm-up, if there is one.
    pub(super) fn read_step(&self) -> Option<(Step, EngineWrites)> {
        let (step, records_max, read_at) = {
            let state = self.state.read();
            (Step::next(&state.records)?, state.records.warm_up_records, state.engine_writes)
        };
        match step.read(&self.engine, records_max) {
            Ok(step) => Some((step, read_at)),
            // The node stops when it needs the damaged data. Stopping now would keep it from ever starting, and all other data with it.
            Err(error) => {
                tracing::error!("the warm-up of the cache ends, because data cannot be read: {error}");
                self.state.write().records.give_up_loading();
                None
            }
        }
    }

    pub(super) fn cache_step(&self, mut step: Step, read_at: EngineWrites) {
        loop {
            let mut state = self.state.write();
            let State { records, buffer, engine_writes, .. } = &mut *state;
            let is_buffered = |key: &[u8]| buffer.get(key).is_some();
            if *engine_writes != read_at || step.add_some(records, is_buffered).is_break() {
                return;
            }
        }
    }
}
