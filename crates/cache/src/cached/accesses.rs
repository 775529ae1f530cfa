//! [`Accesses`]: counts the records that a node reads and writes, whether they are in memory or in the engine.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use dstore_storage::{Cursor, Direction, EngineError, Reader};

use super::{Begun, Found};

/// Totals since the start. They leave out the reads of I/O threads, which would contend for the counters, and those of exports and checks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Accesses {
    /// Point reads, also of missing records, and the positions of iterators.
    pub records_read: u64,
    /// Puts and deletes. A range delete counts once.
    pub records_written: u64,
    /// Iterators that were opened.
    pub iterators: u64,
}

#[derive(Default)]
pub(super) struct Counters {
    records_read: AtomicU64,
    records_written: AtomicU64,
    iterators: AtomicU64,
}

impl Counters {
    pub(super) fn totals(&self) -> Accesses {
        Accesses {
            records_read: self.records_read.load(Relaxed),
            records_written: self.records_written.load(Relaxed),
            iterators: self.iterators.load(Relaxed),
        }
    }

    #[inline]
    pub(super) fn count_read(&self) {
        self.records_read.fetch_add(1, Relaxed);
    }

    #[inline]
    pub(super) fn count_reads(&self, records: u64) {
        self.records_read.fetch_add(records, Relaxed);
    }

    #[inline]
    pub(super) fn count_writes(&self, records: usize) {
        self.records_written.fetch_add(records as u64, Relaxed);
    }

    pub(super) fn count_scan<'a>(&'a self, begun: Begun<'a>) -> Begun<'a> {
        self.iterators.fetch_add(1, Relaxed);
        Ok(Box::new(CountedCursor { cursor: begun?, positions: 1, counters: self }))
    }
}

/// Adds its positions to the shared counter once, when it is dropped.
struct CountedCursor<'a> {
    cursor: Box<dyn Cursor + 'a>,
    positions: u64,
    counters: &'a Counters,
}

impl Cursor for CountedCursor<'_> {
    fn entry(&self) -> Option<(&[u8], &[u8])> {
        self.cursor.entry()
    }

    fn advance(&mut self) -> Result<(), EngineError> {
        self.positions += 1;
        self.cursor.advance()
    }
}

impl Drop for CountedCursor<'_> {
    fn drop(&mut self) {
        self.counters.records_read.fetch_add(self.positions, Relaxed);
    }
}

/// A frozen view whose reads are counted.
pub(super) struct CountedView {
    pub(super) view: Box<dyn Reader + Send + Sync>,
    pub(super) counters: Arc<Counters>,
}

impl Reader for CountedView {
    fn get(&self, key: &[u8]) -> Found {
        self.counters.count_read();
        self.view.get(key)
    }

    fn visit_cached(&self, keys: &[&[u8]], visit: &mut dyn FnMut(usize, &[u8])) {
        let mut visited = 0;
        self.view.visit_cached(keys, &mut |at, value| {
            visited += 1;
            visit(at, value);
        });
        self.counters.count_reads(visited);
    }

    fn scan<'a>(&'a self, range: Range<&[u8]>, direction: Direction) -> Begun<'a> {
        self.counters.count_scan(self.view.scan(range, direction))
    }
}
