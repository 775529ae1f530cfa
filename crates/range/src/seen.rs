//! [`Seen`]: exactly the records that a read has looked at, present or absent; and [`Seeing`], a view that records them.
//!
//! A [footprint](crate::footprint) is too coarse for this: it names whole keys and whole spans, and none of the range's own records.

use std::cell::RefCell;
use std::ops::Range;

use bytes::Bytes;
use dstore_kv::{View, ViewError, Visitor};
use dstore_storage::{Direction, RangeId};

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct Seen {
    pub(crate) keys: Vec<Vec<u8>>,
    /// For each scan, the part of its span up to where it stopped.
    pub(crate) spans: Vec<Range<Vec<u8>>>,
}

/// See the [module](self).
pub(crate) struct Seeing<'a> {
    view: &'a dyn View,
    range: RangeId,
    seen: RefCell<Seen>,
}

impl<'a> Seeing<'a> {
    /// `view` shows the data of `range`.
    pub(crate) fn new(view: &'a dyn View, range: RangeId) -> Seeing<'a> {
        Seeing { view, range, seen: RefCell::default() }
    }

    pub(crate) fn into_seen(self) -> Seen {
        self.seen.into_inner()
    }
}

impl View for Seeing<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        self.seen.borrow_mut().keys.push(key.to_vec());
        self.view.get(key)
    }

    fn scan(&self, span: Range<&[u8]>, direction: Direction, visit: &mut Visitor<'_>) -> Result<(), ViewError> {
        let mut seen = span.start.to_vec()..span.end.to_vec();
        self.view.scan(span, direction, &mut |key, value| {
            let flow = visit(key, value);
            match direction {
                _ if flow.is_continue() => {}
                Direction::Forward => seen.end = [key, &[0]].concat(),
                Direction::Backward => seen.start = key.to_vec(),
            }
            flow
        })?;
        self.seen.borrow_mut().spans.push(seen);
        Ok(())
    }

    fn key_count(&self, db: u8) -> Result<u64, ViewError> {
        dstore_kv::key_count(self, self.range, db)
    }
}
