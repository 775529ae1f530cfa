//! [`Excerpt`]: the records that a draft has fetched from one applied state of a range.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use dstore_kv::{Direction, Visitor};
use dstore_transaction::messages::fetch::{Page, State};
use dstore_transaction::{KeyBag, KeySet};

use crate::eval::misses::record_bytes;

/// See the [module](self).
#[derive(Clone, Debug, Default)]
pub(crate) struct Excerpt {
    state: State,
    /// None for a record that is known to be absent.
    records: BTreeMap<Bytes, Option<Bytes>>,
    /// Start and end of the spans whose records are all known. No two touch.
    known: BTreeMap<Bytes, Bytes>,
    locked: KeyBag,
    bytes: u64,
}

impl Excerpt {
    pub(crate) fn state(&self) -> State {
        self.state
    }

    /// Some of the keys that prepared parts write. Validation finds the others.
    pub(crate) fn locked(&self) -> &KeyBag {
        &self.locked
    }

    /// An upper bound for its memory.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Takes in the answer to a fetch of these keys.
    pub(super) fn add(&mut self, state: State, keys: &[Bytes], page: &Page) {
        let mut locked = KeySet::default();
        for (key, value) in keys.iter().zip(&page.values) {
            if value.is_locked {
                locked.add(key);
            }
            self.insert(key, value.record.as_ref());
        }
        page.records.as_chunks::<2>().0.iter().for_each(|[key, value]| self.insert(key, Some(value)));
        for [start, end] in page.bounds.as_chunks::<2>().0.iter().filter(|[start, end]| start < end) {
            self.add_span(start.clone(), end.clone());
        }
        self.locked.add(&locked);
        self.state = state;
    }

    fn insert(&mut self, key: &Bytes, value: Option<&Bytes>) {
        self.bytes += record_bytes(key, value.map_or(&[], |value| value));
        self.records.insert(key.clone(), value.cloned());
    }

    fn add_span(&mut self, mut start: Bytes, mut end: Bytes) {
        self.bytes += record_bytes(&start, &end);
        while let Some((from, to)) = self.span_from(&end).filter(|(_, to)| **to >= start) {
            let from = from.clone();
            end = end.max(to.clone());
            self.known.remove(&from);
            start = start.min(from);
        }
        self.known.insert(start, end);
    }

    /// The last known span that starts at this key or before it.
    fn span_from(&self, key: &[u8]) -> Option<(&Bytes, &Bytes)> {
        self.known.range::<[u8], _>((Unbounded, Included(key))).next_back()
    }

    /// The known span that has this key or ends at it.
    pub(crate) fn span_at(&self, key: &[u8]) -> Option<Range<&[u8]>> {
        self.span_from(key).map(|(start, end)| &start[..]..&end[..]).filter(|span| key <= span.end)
    }

    /// None if it is not known whether there is such a record.
    pub(crate) fn get(&self, key: &[u8]) -> Option<Option<Bytes>> {
        self.records.get(key).cloned().or_else(|| self.span_at(key).filter(|span| key < span.end).map(|_| None))
    }

    /// Scans as far as the records are known. Unless the visitor breaks, returns the rest of the span, which may be empty.
    pub(crate) fn scan<'a>(
        &'a self,
        Range { start, end }: Range<&'a [u8]>,
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> ControlFlow<(), Range<&'a [u8]>> {
        let within = |start: &[u8], end: &[u8]| self.records.range::<[u8], _>((Included(start), Excluded(end)));
        let visit = |(key, value): (&Bytes, &Option<Bytes>)| value.iter().try_for_each(|value| visit(key, value));
        if direction == Direction::Forward {
            let edge = self.span_at(start).map_or(start, |known| known.end.min(end));
            within(start, edge).try_for_each(visit).map_continue(|()| edge..end)
        } else {
            let edge = self.span_at(end).map_or(end, |known| known.start.max(start));
            within(edge, end).rev().try_for_each(visit).map_continue(|()| start..edge)
        }
    }
}
