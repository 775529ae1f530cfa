//! [`Frozen`]: a frozen view of the engine that takes unchanged records from the record cache, where a lookup is much faster.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use dstore_storage::{Direction, Engine, Reader};

use super::{Begun, EngineWrites, Found, Shared};

/// See the [module](self).
pub(super) struct Frozen<E> {
    pub(super) view: Box<dyn Reader + Send + Sync>,
    /// Taken before the view.
    pub(super) frozen_at: EngineWrites,
    pub(super) shared: Arc<Shared<E>>,
}

impl<E> Frozen<E> {
    /// A change since the freeze is either still in the write buffer, or has been counted as a write to the engine.
    fn unchanged(&self, key: &[u8]) -> Option<Option<Bytes>> {
        let state = self.shared.state.try_read()?;
        let is_unchanged =
            state.engine_writes == self.frozen_at && !state.is_installing && state.buffer.get(key).is_none();
        if is_unchanged || planted!(state, FrozenSeesCache) { state.records.get(key) } else { None }
    }
}

impl<E: Engine> Reader for Frozen<E> {
    fn get(&self, key: &[u8]) -> Found {
        self.unchanged(key).map_or_else(|| self.view.get(key), Ok)
    }

    fn scan<'a>(&'a self, range: Range<&[u8]>, direction: Direction) -> Begun<'a> {
        self.view.scan(range, direction)
    }
}
