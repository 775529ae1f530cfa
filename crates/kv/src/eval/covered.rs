//! [`Covered`]: the spans of keys in which the view below a [`Block`](crate::Block) has nothing to show.
//!
//! A loop that removes the first record again and again, as ZPOPMIN or SCAN with DEL do, would pass all earlier removals each time. So a scan
//! remembers the runs of removed records that it has passed, and later scans jump over them.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow, Range};

use bytes::Bytes;
use dstore_storage::Direction;

use crate::eval::error::ViewError;
use crate::eval::view::{View, Visitor};

/// Passing fewer removed records is cheaper than starting another scan behind them.
const RUN_RECORDS_MIN: usize = 8;

/// See the [module](self).
#[derive(Default)]
pub(crate) struct Covered {
    /// The end of each span, by its start. Spans neither overlap nor touch. Never borrowed during a visit, which may scan too.
    spans: RefCell<BTreeMap<Bytes, Bytes>>,
}

impl Covered {
    /// Adds a span, for good.
    pub(crate) fn add(&self, span: Range<&[u8]>) {
        let (mut start, mut end) = (Bytes::copy_from_slice(span.start), Bytes::copy_from_slice(span.end));
        while let Some(other) = self.last_until(Bound::Included(&end)).filter(|other| other.end >= start) {
            self.spans.borrow_mut().remove(&other.start);
            (start, end) = (start.min(other.start), end.max(other.end));
        }
        self.spans.borrow_mut().insert(start, end);
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        let spans = self.spans.borrow();
        spans
            .range::<[u8], _>((Bound::Unbounded, Bound::Included(key)))
            .next_back()
            .is_some_and(|(_, end)| key < &end[..])
    }

    /// The last span that starts within this bound.
    fn last_until(&self, bound: Bound<&[u8]>) -> Option<Range<Bytes>> {
        let spans = self.spans.borrow();
        spans.range::<[u8], _>((Bound::Unbounded, bound)).next_back().map(|(start, end)| start.clone()..end.clone())
    }

    /// The first span that a scan of `span` meets.
    fn first_in(&self, span: &Range<&[u8]>, direction: Direction) -> Option<Range<Bytes>> {
        let reaches = |found: &Range<Bytes>| span.start < &found.end[..];
        match direction {
            Direction::Backward => self.last_until(Bound::Excluded(span.end)).filter(reaches),
            Direction::Forward => self.last_until(Bound::Excluded(span.start)).filter(reaches).or_else(|| {
                let spans = self.spans.borrow();
                let mut within = spans.range::<[u8], _>((Bound::Included(span.start), Bound::Excluded(span.end)));
                within.next().map(|(start, end)| start.clone()..end.clone())
            }),
        }
    }

    /// Scans the records of `below` that are neither covered nor removed. A record that is removed once must never show again.
    pub(crate) fn scan(
        &self,
        below: &dyn View,
        is_removed: impl Fn(&[u8]) -> bool,
        span: Range<&[u8]>,
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<(), ViewError> {
        let mut passed: Option<Range<Bytes>> = None;
        loop {
            let rest = match (&passed, direction) {
                (None, _) => span.clone(),
                (Some(passed), Direction::Forward) => &passed.end[..]..span.end,
                (Some(passed), Direction::Backward) => span.start..&passed.start[..],
            };
            if rest.is_empty() {
                return Ok(());
            }
            let next = self.first_in(&rest, direction);
            let part = match (&next, direction) {
                (None, _) => rest,
                (Some(next), Direction::Forward) => rest.start..&next.start[..],
                (Some(next), Direction::Backward) => &next.end[..]..rest.end,
            };
            if !part.is_empty() {
                let (mut run, mut flow) = (Run::default(), None);
                below.scan(part.clone(), direction, &mut |key, value| {
                    if is_removed(key) {
                        run.extend(key);
                        return ControlFlow::Continue(());
                    }
                    run.end(self);
                    *flow.insert(visit(key, value))
                })?;
                run.end(self);
                match flow {
                    Some(ControlFlow::Break(())) => return Ok(()),
                    // Joins two spans with nothing between them.
                    None if next.is_some() => self.add(part),
                    _ => {}
                }
            }
            if next.is_none() {
                return Ok(());
            }
            passed = next;
        }
    }
}

/// Removed records that a scan has passed in a row.
#[derive(Default)]
struct Run {
    first: Vec<u8>,
    last: Vec<u8>,
    len: usize,
}

impl Run {
    fn extend(&mut self, key: &[u8]) {
        key.clone_into(if self.len == 0 { &mut self.first } else { &mut self.last });
        self.len += 1;
    }

    fn end(&mut self, covered: &Covered) {
        if std::mem::take(&mut self.len) >= RUN_RECORDS_MIN {
            if self.first > self.last {
                std::mem::swap(&mut self.first, &mut self.last);
            }
            self.last.push(0);
            covered.add(&self.first..&self.last);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::eval::cursors::{CursorTable, Cursors};

    /// Has a record for each even byte.
    struct Even;

    fn keys(span: &Range<&[u8]>, direction: Direction) -> Vec<u8> {
        let mut keys: Vec<u8> = (0..=255).step_by(2).filter(|key| span.contains(&&[*key][..])).collect();
        if direction == Direction::Backward {
            keys.reverse();
        }
        keys
    }

    impl View for Even {
        fn get(&self, _: &[u8]) -> Result<Option<Bytes>, ViewError> {
            unreachable!("it is only scanned")
        }

        fn scan(&self, span: Range<&[u8]>, direction: Direction, visit: &mut Visitor<'_>) -> Result<(), ViewError> {
            let _ = keys(&span, direction).into_iter().try_for_each(|key| visit(&[key], &[]));
            Ok(())
        }

        fn key_count(&self, _: u8) -> Result<u64, ViewError> {
            unreachable!("it is only scanned")
        }
    }

    #[test]
    fn scans_show_exactly_what_is_neither_removed_nor_covered() {
        let mut random = Cursors::new(1);
        for _ in 0..200 {
            let (covered, mut removed, mut hidden) = (Covered::default(), BTreeSet::new(), BTreeSet::new());
            for _ in 0..40 {
                let [from, len, kind, a, b, way, limit, _] = random.draw().to_le_bytes();
                let gone = from % 230..from % 230 + 1 + len % 24;
                if kind % 4 == 0 {
                    covered.add(&[gone.start]..&[gone.end]);
                } else {
                    removed.extend(gone.clone());
                }
                hidden.extend(gone);
                let (span, limit) = (&[a.min(b)][..]..&[a.max(b)][..], 1 + usize::from(limit % 32));
                let direction = if way % 2 == 0 { Direction::Forward } else { Direction::Backward };
                let mut seen = Vec::new();
                let mut visit = |key: &[u8], _: &[u8]| {
                    seen.push(key[0]);
                    if seen.len() == limit { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
                };
                covered.scan(&Even, |key| removed.contains(&key[0]), span.clone(), direction, &mut visit).unwrap();
                let expected = keys(&span, direction).into_iter().filter(|key| !hidden.contains(key)).take(limit);
                assert_eq!(seen, expected.collect::<Vec<_>>());
                assert!((0..=255).step_by(2).all(|key| !covered.contains(&[key]) || hidden.contains(&key)));
            }
        }
    }
}
