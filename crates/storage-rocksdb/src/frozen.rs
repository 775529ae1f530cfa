//! [`RocksFrozen`]: a view of the data at one moment, for a thread that may wait for the disk.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use dstore_storage::{Caching, Cursor, Direction, EngineError, Reader};
use rocksdb::ReadOptions;

use crate::cursor::{EmptyCursor, RocksCursor, scan_options};
use crate::database::{Database, found};
use crate::error::classify_read;
use crate::nonblocking;
use crate::owned::OwnedSnapshot;

/// Read-ahead of a view that does not fill the cache, so that an export reads a chunk at a time instead of a block.
const READAHEAD_BYTES: usize = 1 << 20;

/// A preload keeps at most so many bytes of keys and values. Further records are only in RocksDB's cache.
const PRELOADED_BYTES_MAX: usize = 1 << 20;

/// The records of the last preload that have not been read yet.
#[derive(Default)]
struct Preloaded {
    records: HashMap<Box<[u8]>, Option<Bytes>>,
    bytes: usize,
}

/// A view that is independent of the engine's lifetime.
pub(crate) struct RocksFrozen {
    snapshot: OwnedSnapshot,
    caching: Caching,
    preloaded: Mutex<Preloaded>,
}

impl RocksFrozen {
    pub(crate) fn new(database: Arc<Database>, caching: Caching) -> RocksFrozen {
        database.pace.begin_handover();
        RocksFrozen { snapshot: OwnedSnapshot::new(database), caching, preloaded: Mutex::default() }
    }

    fn preloaded(&self) -> MutexGuard<'_, Preloaded> {
        self.preloaded.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn read(&self, key: &[u8], options: ReadOptions) -> Result<Option<Bytes>, EngineError> {
        let value = self.snapshot.snapshot().get_pinned_cf_opt(self.snapshot.database().data(), key, options);
        value.map(found).map_err(|error| classify_read(&error))
    }

    /// Reads a record, and keeps it for [`Reader::get`], which would otherwise look it up again. That also reports a failure.
    fn load(&self, key: &[u8], options: ReadOptions) -> Result<(), EngineError> {
        let (value, mut preloaded) = (self.read(key, options)?, self.preloaded());
        preloaded.bytes += key.len() + value.as_ref().map_or(0, Bytes::len);
        if preloaded.bytes <= PRELOADED_BYTES_MAX {
            preloaded.records.insert(key.into(), value);
        }
        Ok(())
    }
}

impl Drop for RocksFrozen {
    fn drop(&mut self) {
        self.snapshot.database().pace.end_handover();
    }
}

impl Reader for RocksFrozen {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        let mut preloaded = self.preloaded();
        let kept = if preloaded.records.is_empty() { None } else { preloaded.records.remove(key) };
        drop(preloaded);
        kept.map_or_else(|| self.read(key, ReadOptions::default()), Ok)
    }

    fn preload(&self, keys: &[&[u8]]) {
        *self.preloaded() = Preloaded::default();
        let would_block = |key| matches!(self.load(key, nonblocking::options()), Err(EngineError::WouldBlock));
        nonblocking::load_together(keys, would_block, |key| _ = self.load(key, ReadOptions::default()));
    }

    fn scan<'a>(&'a self, range: Range<&[u8]>, direction: Direction) -> Result<Box<dyn Cursor + 'a>, EngineError> {
        if range.start >= range.end {
            return Ok(Box::new(EmptyCursor));
        }
        let mut options = scan_options(ReadOptions::default(), &range);
        if self.caching == Caching::Pass {
            options.fill_cache(false);
            options.set_readahead_size(READAHEAD_BYTES);
        }
        let iterator = self.snapshot.snapshot().raw_iterator_cf_opt(self.snapshot.database().data(), options);
        RocksCursor::start(iterator, direction)
    }
}
