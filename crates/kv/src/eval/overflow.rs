//! [`Overflow`]: a place outside memory for the records of the large values that long work creates.
//!
//! A command *spills* records there instead of returning them as changes. It may do so only for a generation that it has begun itself. So
//! spilled records are older than all changes of that generation, and count only if a head among the final changes names it.

use std::ops::Range;

use bytes::Bytes;
use dstore_storage::Direction;

use crate::eval::error::ViewError;
use crate::eval::need::Need;
use crate::eval::remote::RemoteRanges;
use crate::eval::view::{View, Visitor};

/// The memory of a changed record besides its bytes.
pub const CHANGE_OVERHEAD_BYTES: usize = 160;

/// Keeps the records of large new values outside memory. A generation is named by the common prefix of its records' keys.
pub trait Overflow {
    /// A command spills whenever its new records take so much memory.
    fn buffer_bytes_max(&self) -> usize;

    /// The size up to which the work's changes may exceed a log entry, because they can be deferred. None if they must fit into one.
    fn deferred_bytes_max(&self) -> Option<usize> {
        None
    }

    /// Whether a finished value of this size may stay in memory, beside the earlier values of the same work.
    fn may_keep(&self, bytes: usize) -> bool;

    /// Takes records of one generation, in ascending order. They replace spilled records with the same keys.
    fn spill(&self, records: &mut dyn Iterator<Item = (Bytes, Bytes)>);

    /// Drops the generations from this version on. A command that fails leaves its versions to the next one.
    fn discard_from(&self, version: u64);

    /// Whether a span lies within a generation that has spilled records.
    fn covers(&self, span: &Range<&[u8]>) -> bool;

    /// As [`View::scan`], for a span that it [covers](Overflow::covers). The visitor may spill to another generation.
    ///
    /// # Errors
    /// If the records cannot be read.
    fn scan(&self, span: Range<&[u8]>, direction: Direction, visit: &mut Visitor<'_>) -> Result<(), ViewError>;
}

/// A view with the spilled records. Work that may spill must be evaluated over one.
pub struct OverflowView<'a> {
    /// The data before the work.
    pub below: &'a dyn View,
    /// The overflow of the work's meter.
    pub overflow: &'a dyn Overflow,
}

impl View for OverflowView<'_> {
    fn announce(&self, need: Need) {
        self.below.announce(need);
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        if !self.overflow.covers(&(key..key)) {
            return self.below.get(key);
        }
        let (end, mut found) = ([key, &[0]].concat(), None);
        self.overflow.scan(key..&end, Direction::Forward, &mut |_, record| {
            found = Some(Bytes::copy_from_slice(record));
            std::ops::ControlFlow::Break(())
        })?;
        Ok(found)
    }

    fn read_indexed(&self, span: Range<&[u8]>, changed: &mut dyn FnMut(&[u8])) -> Result<bool, ViewError> {
        self.below.read_indexed(span, changed)
    }

    fn remote(&self) -> Option<&dyn RemoteRanges> {
        self.below.remote()
    }

    fn scan(&self, span: Range<&[u8]>, direction: Direction, visit: &mut Visitor<'_>) -> Result<(), ViewError> {
        match self.overflow.covers(&span) {
            true => self.overflow.scan(span, direction, visit),
            false => self.below.scan(span, direction, visit),
        }
    }

    fn key_count(&self, db: u8) -> Result<u64, ViewError> {
        self.below.key_count(db)
    }
}
