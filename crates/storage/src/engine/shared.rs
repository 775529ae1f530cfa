//! Implements the engine traits for [`Arc`], so that a loop can use an engine while another thread waits for a flush.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::error::EngineError;
use super::{Caching, Cursor, Direction, Engine, EngineStats, Reader, Stage};
use crate::batch::WriteOp;
use crate::spans::Spans;

impl<T: Reader + ?Sized> Reader for Arc<T> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        (**self).get(key)
    }

    fn scan<'a>(&'a self, range: Range<&[u8]>, direction: Direction) -> Result<Box<dyn Cursor + 'a>, EngineError> {
        (**self).scan(range, direction)
    }

    fn try_get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        (**self).try_get(key)
    }

    fn try_get_if_likely(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        (**self).try_get_if_likely(key)
    }

    fn try_scan<'a>(&'a self, range: Range<&[u8]>, direction: Direction) -> Result<Box<dyn Cursor + 'a>, EngineError> {
        (**self).try_scan(range, direction)
    }
}

impl<T: Engine + ?Sized> Engine for Arc<T> {
    fn write(&self, ops: &[WriteOp]) -> Result<(), EngineError> {
        (**self).write(ops)
    }

    fn snapshot(&self) -> Box<dyn Reader + Send + Sync + '_> {
        (**self).snapshot()
    }

    fn freeze(&self, caching: Caching) -> Box<dyn Reader + Send + Sync> {
        (**self).freeze(caching)
    }

    fn stage(&self, spans: &Spans) -> Result<Box<dyn Stage>, EngineError> {
        (**self).stage(spans)
    }

    fn get_persisted(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        (**self).get_persisted(key)
    }

    fn flush(&self) -> Result<(), EngineError> {
        (**self).flush()
    }

    fn stats(&self) -> EngineStats {
        (**self).stats()
    }

    fn lend_memory(&self, bytes: usize) -> usize {
        (**self).lend_memory(bytes)
    }

    fn write_rate_max(&self) -> Option<u64> {
        (**self).write_rate_max()
    }
}
