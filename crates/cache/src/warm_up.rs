//! The warm-up: loads the spans that the record cache is to have completely, [`Step`] by step, while the node serves.
//!
//! A step reads records from the engine, and then adds them to the cache. None of them may be outdated by then:
//!
//! - If the engine was written in between, the caller drops the step, and it is done again.
//! - Otherwise a newer operation on a key is still in the write buffer. The cache has seen it, and the step skips that key.
//!
//! The warm-up ends early if the data does not fit, or cannot be read.

use std::collections::VecDeque;
use std::ops::{ControlFlow, Range};

use dstore_storage::{Caching, Direction, Engine, EngineError};

use crate::record_cache::{Record, RecordCache};

/// Maximum bytes that one step reads: the write buffer waits for the same thread.
const STEP_BYTES_MAX: usize = 4 << 20;

/// Records that are added while the loop has to wait for the cache.
const LOCKED_RECORDS_MAX: usize = 128;

/// See the [module](self).
pub(crate) struct Step {
    /// The keys to read; after that, the keys that were read.
    span: Range<Vec<u8>>,
    records: VecDeque<Record>,
    cache_bytes: u64,
    /// False if the data behind this step is too large for the cache.
    may_fit: bool,
}

impl Step {
    /// The next step, if a span is still to be loaded.
    pub(crate) fn next(cache: &RecordCache) -> Option<Step> {
        let span = cache.next_to_load().map(|span| span.start.to_vec()..span.end.to_vec())?;
        Some(Step { span, records: VecDeque::new(), cache_bytes: cache.bytes_max() as u64, may_fit: true })
    }

    /// Reads the step's records. Blocks on the disk.
    pub(crate) fn read(mut self, engine: &impl Engine, records_max: usize) -> Result<Step, EngineError> {
        let data = engine.freeze(Caching::Pass);
        let mut cursor = data.scan(&self.span.start..&self.span.end, Direction::Forward)?;
        let mut bytes = 0;
        while let Some((key, value)) = cursor.entry() {
            if self.records.len() >= records_max || bytes >= STEP_BYTES_MAX {
                self.may_fit = engine.stats().disk_bytes <= self.cache_bytes;
                self.span.end = key.to_vec();
                break;
            }
            bytes += key.len() + value.len();
            self.records.push_back(Record::unless_long(key, value));
            cursor.advance()?;
        }
        Ok(self)
    }

    /// Adds a few of the records to the cache. Breaks after the last.
    pub(crate) fn add_some(&mut self, cache: &mut RecordCache, is_buffered: impl Fn(&[u8]) -> bool) -> ControlFlow<()> {
        let some = self.records.drain(..self.records.len().min(LOCKED_RECORDS_MAX));
        some.filter(|record| !is_buffered(record.key())).for_each(|record| cache.insert(record));
        if !self.records.is_empty() {
            return ControlFlow::Continue(());
        }
        if self.may_fit {
            cache.handle_loaded(&self.span.start..&self.span.end);
        } else {
            cache.give_up_loading();
        }
        ControlFlow::Break(())
    }
}
