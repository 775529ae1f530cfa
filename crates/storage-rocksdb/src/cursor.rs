//! [`RocksCursor`]: a scan of the database, for the engine and every view of it.

use std::ops::Range;

use dstore_storage::{Cursor, Direction, EngineError};
use rocksdb::{DBRawIterator, ReadOptions};

use crate::error::classify_read;

/// Limits a scan to `range`.
pub(crate) fn scan_options(mut options: ReadOptions, range: &Range<&[u8]>) -> ReadOptions {
    options.set_iterate_lower_bound(range.start);
    options.set_iterate_upper_bound(range.end);
    options
}

/// A scan over an empty range. RocksDB must not be given a range that ends before it starts.
pub(crate) struct EmptyCursor;

impl Cursor for EmptyCursor {
    fn entry(&self) -> Option<(&[u8], &[u8])> {
        None
    }

    fn advance(&mut self) -> Result<(), EngineError> {
        Ok(())
    }
}

/// A scan in progress.
pub(crate) struct RocksCursor<'a> {
    iterator: DBRawIterator<'a>,
    direction: Direction,
}

impl<'a> RocksCursor<'a> {
    pub(crate) fn start(
        iterator: DBRawIterator<'a>,
        direction: Direction,
    ) -> Result<Box<dyn Cursor + 'a>, EngineError> {
        let mut cursor = RocksCursor { iterator, direction };
        match direction {
            Direction::Forward => cursor.iterator.seek_to_first(),
            Direction::Backward => cursor.iterator.seek_to_last(),
        }
        cursor.check()?;
        Ok(Box::new(cursor))
    }

    /// An invalid iterator is at its end or has failed.
    fn check(&self) -> Result<(), EngineError> {
        if self.iterator.valid() { Ok(()) } else { self.iterator.status().map_err(|error| classify_read(&error)) }
    }
}

impl Cursor for RocksCursor<'_> {
    fn entry(&self) -> Option<(&[u8], &[u8])> {
        self.iterator.item()
    }

    fn advance(&mut self) -> Result<(), EngineError> {
        if self.iterator.valid() {
            match self.direction {
                Direction::Forward => self.iterator.next(),
                Direction::Backward => self.iterator.prev(),
            }
        }
        self.check()
    }
}
