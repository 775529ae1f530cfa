//! [`Layer`]: changed records on top of a view; and [`scan_through`], which scans both together.
//!
//! A leader has the logged but unapplied changes on top of its engine; a [`Block`](crate::Block) has its own changes on
//! top of that.

use std::cmp::Ordering;
use std::ops::{Bound, ControlFlow, Range};

use bytes::Bytes;
use dstore_storage::Direction;

use crate::eval::error::ViewError;
use crate::eval::view::Visitor;

/// Bounds of a span of keys. The lower is not above the upper.
pub type Bounds<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);

/// Changed records, ordered by key.
pub trait Layer {
    /// The first changed record within these bounds, or the last for a backward scan. Its value is `None` if it is
    /// removed.
    fn nearest(&self, bounds: Bounds<'_>, direction: Direction) -> Option<(&Bytes, Option<&Bytes>)>;

    /// Whether the record at `key` in the view below is removed by a range delete.
    fn hides(&self, key: &[u8]) -> bool;
}

/// Visits the records in `span`, in order: those of `above`, and the unchanged ones of the view below. `scan_below`
/// scans the same span of that view in the same direction.
///
/// # Errors
/// If the view below fails.
pub fn scan_through(
    above: &impl Layer,
    span: Range<&[u8]>,
    direction: Direction,
    visit: &mut Visitor<'_>,
    scan_below: impl FnOnce(&mut Visitor<'_>) -> Result<(), ViewError>,
) -> Result<(), ViewError> {
    if span.start >= span.end {
        return Ok(());
    }
    let mut changed = Changed { above, direction, left: (Bound::Included(span.start), Bound::Excluded(span.end)) };
    let mut next = changed.next();
    let mut ended = false;
    scan_below(&mut |key, value| {
        while let Some((changed_key, record)) = next {
            let order = match direction {
                Direction::Forward => changed_key[..].cmp(key),
                Direction::Backward => key.cmp(changed_key),
            };
            if order == Ordering::Greater {
                break;
            }
            ended = record.is_some_and(|record| visit(changed_key, record).is_break());
            if ended {
                return ControlFlow::Break(());
            }
            next = changed.next();
            if order == Ordering::Equal {
                return ControlFlow::Continue(());
            }
        }
        if above.hides(key) {
            return ControlFlow::Continue(());
        }
        let flow = visit(key, value);
        ended = flow.is_break();
        flow
    })?;
    while !ended && let Some((changed_key, record)) = next {
        ended = record.is_some_and(|record| visit(changed_key, record).is_break());
        next = changed.next();
    }
    Ok(())
}

/// Iterates over the changed records of a span.
struct Changed<'a, L> {
    above: &'a L,
    direction: Direction,
    left: Bounds<'a>,
}

impl<'a, L: Layer> Changed<'a, L> {
    fn next(&mut self) -> Option<(&'a Bytes, Option<&'a Bytes>)> {
        let next = self.above.nearest(self.left, self.direction)?;
        match self.direction {
            Direction::Forward => self.left.0 = Bound::Excluded(next.0),
            Direction::Backward => self.left.1 = Bound::Excluded(next.0),
        }
        Some(next)
    }
}
