//! [`DeadSpans`]: the spans of a list's or a stream's records that a bulk removal has left to the sweep.
//!
//! A removal of many neighbouring records does not delete them. It declares their span *dead*, in one record:
//!
//! ```text
//! table 11   =  span ...                                                      ascending and disjoint
//! span          group (varint) | length (varint) | start | length (varint) | end      both begin with their table; the end is excluded
//! ```
//!
//! Invariants, which [`Records`](super::records::Records) keeps:
//!
//! 1. No scan sees a record in a dead span. A record that is written there is cut out of the span, and so lives.
//! 2. While there is a dead span, the head has [`FLAG_DEAD_SPANS`], and the expiry index names the record of table 11. The sweep never writes
//!    the head, so no client notices it; the next write of the head clears the flag.

use std::ops::Range;

use dstore_numbers::{put_varint, take_varint};

/// The feature level from which spans are declared dead. Below it, a removal deletes each record.
pub(crate) const DEAD_SPANS_LEVEL: u32 = 21;

/// In the flags of a list or a stream: it may have dead spans.
pub(crate) const FLAG_DEAD_SPANS: u8 = 0x01;

/// Fewer records are deleted at once.
const DEAD_RECORDS_MIN: u64 = 16;

/// A span of records. Its bounds are what follows the generation in their keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DeadSpan {
    pub(crate) keys: Range<Vec<u8>>,
    /// For the entries that a deleted consumer held: the number of its group. Otherwise 0.
    pub(crate) group: u64,
}

/// See the [module](self).
#[derive(Clone, Debug, Default)]
pub(crate) struct DeadSpans {
    spans: Vec<DeadSpan>,
    is_changed: bool,
}

impl DeadSpans {
    pub(crate) fn decode(mut stored: &[u8]) -> Option<DeadSpans> {
        let take_key = |stored: &mut &[u8]| {
            let len = usize::try_from(take_varint(stored)?).ok()?;
            stored.split_off(..len).filter(|key| !key.is_empty()).map(<[u8]>::to_vec)
        };
        let mut spans = Vec::new();
        while !stored.is_empty() {
            let group = take_varint(&mut stored)?;
            spans.push(DeadSpan { keys: take_key(&mut stored)?..take_key(&mut stored)?, group });
        }
        Some(DeadSpans { spans, is_changed: false })
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for DeadSpan { keys, group } in &self.spans {
            put_varint(&mut out, *group);
            for key in [&keys.start, &keys.end] {
                put_varint(&mut out, key.len() as u64);
                out.extend_from_slice(key);
            }
        }
        out
    }

    pub(crate) fn all(&self) -> &[DeadSpan] {
        &self.spans
    }

    /// Whether the spans differ from the stored ones.
    pub(super) fn is_changed(&self) -> bool {
        self.is_changed
    }

    /// Whether it is cheaper to declare so many records dead than to delete them. A declaration writes all spans again.
    pub(super) fn pays_for(&self, records: u64) -> bool {
        records >= DEAD_RECORDS_MIN.max(self.spans.len() as u64)
    }

    /// The index of the first span that ends after a key.
    fn first_after(&self, key: &[u8]) -> usize {
        self.spans.partition_point(|span| span.keys.end[..] <= *key)
    }

    /// The span that contains a key.
    pub(crate) fn at(&self, key: &[u8]) -> Option<&DeadSpan> {
        self.spans.get(self.first_after(key)).filter(|span| span.keys.start[..] <= *key)
    }

    /// The parts of `keys` that are not dead, in order.
    pub(crate) fn live_parts<'k>(&'k self, keys: Range<&'k [u8]>) -> Vec<Range<&'k [u8]>> {
        let (mut parts, mut start) = (Vec::new(), keys.start);
        for span in self.spans[self.first_after(start)..].iter().take_while(|span| span.keys.start[..] < *keys.end) {
            parts.push(start..&span.keys.start[..]);
            start = &span.keys.end;
        }
        parts.push(start..keys.end);
        parts.retain(|part| part.start < part.end);
        parts
    }

    /// Adds a span. It absorbs those that it overlaps.
    pub(super) fn add(&mut self, mut new: DeadSpan) {
        let first = self.first_after(&new.keys.start);
        let overlapped = first..self.spans.partition_point(|span| span.keys.start < new.keys.end);
        for span in self.spans.drain(overlapped) {
            new.keys = new.keys.start.min(span.keys.start)..new.keys.end.max(span.keys.end);
        }
        self.spans.insert(first, new);
        self.is_changed = true;
    }

    /// Cuts a key out of its span, if it is in one.
    pub(super) fn revive(&mut self, key: &[u8]) {
        let Some(DeadSpan { keys, group }) = self.at(key).cloned() else { return };
        let (at, parts) = (self.first_after(key), [keys.start..key.to_vec(), [key, &[0]].concat()..keys.end]);
        let parts = parts.into_iter().filter(|keys| keys.start < keys.end);
        self.spans.splice(at..=at, parts.map(|keys| DeadSpan { keys, group }));
        self.is_changed = true;
    }

    /// The sweep has deleted the records of the first span before `left`; or all of them.
    pub(super) fn shorten_first(&mut self, left: Option<Vec<u8>>) {
        match left {
            Some(left) => self.spans[0].keys.start = left,
            None => _ = self.spans.remove(0),
        }
        self.is_changed = true;
    }
}
