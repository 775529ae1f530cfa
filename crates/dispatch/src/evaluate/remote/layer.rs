//! [`RecordLayer`]: a sorted in-memory set of fetched records, with the key spans that were fetched completely.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use dstore_kv::{Direction, Visitor};
use dstore_transaction::messages::WireChange;
use dstore_transaction::messages::fetch::Stub;
use prost::Message as _;

use crate::evaluate::misses::fetched_record_memory_bytes;

/// A sorted set of fetched records. It tells records that are absent from records that are not fetched yet.
#[derive(Clone, Debug, Default)]
pub(super) struct RecordLayer {
    /// The fetched records by key. The value is none for a key that is known to be absent.
    records: BTreeMap<Bytes, Option<Bytes>>,
    /// The completely fetched spans, as a map from start to end. They neither overlap nor adjoin.
    known: BTreeMap<Bytes, Bytes>,
    bytes: u64,
}

/// The encoding of a `RecordLayer` in a temporary file.
#[derive(prost::Message)]
struct StoredLayer {
    #[prost(message, repeated, tag = "1")]
    records: Vec<WireChange>,
    /// The key spans whose records were all fetched, as alternating start and end keys.
    #[prost(bytes = "bytes", repeated, tag = "2")]
    bounds: Vec<Bytes>,
}

pub(super) fn is_value_stub(key: &[u8], record: Option<&Bytes>) -> bool {
    record.is_some_and(|record| Stub::decode(key, record).is_some())
}

impl RecordLayer {
    /// Returns an upper bound on the bytes of memory that this layer uses.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.records.keys()
    }

    /// The smallest span that contains all completely fetched spans.
    pub(super) fn bounding_span(&self) -> Option<Range<&Bytes>> {
        Some(self.known.first_key_value()?.0..self.known.last_key_value()?.1)
    }

    pub(super) fn insert(&mut self, key: &Bytes, value: Option<&Bytes>) {
        self.bytes += fetched_record_memory_bytes(key, value.map_or(&[], |value| value));
        if !is_value_stub(key, value) || !self.records.contains_key(key) {
            self.records.insert(key.clone(), value.cloned());
        }
    }

    pub(super) fn add_fetched_span(&mut self, mut start: Bytes, mut end: Bytes) {
        self.bytes += fetched_record_memory_bytes(&start, &end);
        while let Some((from, to)) = self.last_span_at_or_before(&end).filter(|(_, to)| **to >= start) {
            let from = from.clone();
            end = end.max(to.clone());
            self.known.remove(&from);
            start = start.min(from);
        }
        self.known.insert(start, end);
    }

    /// The last completely fetched span that starts at or before `key`.
    fn last_span_at_or_before(&self, key: &[u8]) -> Option<(&Bytes, &Bytes)> {
        self.known.range::<[u8], _>((Unbounded, Included(key))).next_back()
    }

    /// The completely fetched span that contains `key` or ends at it.
    pub(super) fn fetched_span_at(&self, key: &[u8]) -> Option<Range<&[u8]>> {
        self.last_span_at_or_before(key).map(|(start, end)| &start[..]..&end[..]).filter(|span| key <= span.end)
    }

    /// Looks up a record: `None` if it is not fetched, `Some(None)` if it is absent.
    pub(super) fn get(&self, key: &[u8]) -> Option<Option<Bytes>> {
        self.records.get(key).cloned().or_else(|| self.fetched_span_at(key).filter(|span| key < span.end).map(|_| None))
    }

    /// Visits the records of a span, and stops where the fetched data ends. Returns the part of the span that is left to scan, which may be
    /// empty, or `Break` if `visit` stopped the scan.
    pub(super) fn scan<'a>(
        &'a self,
        Range { start, end }: Range<&'a [u8]>,
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> ControlFlow<(), Range<&'a [u8]>> {
        let within = |start: &[u8], end: &[u8]| self.records.range::<[u8], _>((Included(start), Excluded(end)));
        let visit = |(key, value): (&Bytes, &Option<Bytes>)| value.iter().try_for_each(|value| visit(key, value));
        if direction == Direction::Forward {
            let edge = self.fetched_span_at(start).map_or(start, |known| known.end.min(end));
            within(start, edge).try_for_each(visit).map_continue(|()| edge..end)
        } else {
            let edge = self.fetched_span_at(end).map_or(end, |known| known.start.max(start));
            within(edge, end).rev().try_for_each(visit).map_continue(|()| start..edge)
        }
    }

    /// Divides the records into blocks of about `block_bytes`, in descending key order. Each block comes with its start key.
    pub(super) fn into_blocks(mut self, block_bytes: u64) -> impl Iterator<Item = (Bytes, RecordLayer)> {
        let mut sizes = Vec::from_iter(self.entry_sizes());
        sizes.sort_by_key(|(key, _)| *key);
        let (mut starts, mut used) = (Vec::<Bytes>::new(), block_bytes);
        let mut last: &[u8] = &[];
        for (key, bytes) in sizes {
            if used >= block_bytes && (starts.is_empty() || key != last) {
                // A key can be megabytes long, so index only the shortest prefix that separates it from the previous key.
                let common = key.iter().zip(last).take_while(|(one, other)| one == other).count();
                starts.push(Bytes::copy_from_slice(&key[..key.len().min(common + 1)]));
                used = 0;
            }
            used += bytes;
            last = &key[..];
        }
        starts.into_iter().rev().map(move |start| (start.clone(), self.split_off(start)))
    }

    /// Moves the records and spans from `start` on into a new `RecordLayer`.
    fn split_off(&mut self, start: Bytes) -> RecordLayer {
        let (records, mut known) = (self.records.split_off(&start), self.known.split_off(&start));
        if let Some(end) = self.known.values_mut().next_back().filter(|end| **end > start) {
            known.insert(start.clone(), std::mem::replace(end, start));
        }
        RecordLayer::from_records_and_spans(records, known)
    }

    fn from_records_and_spans(records: BTreeMap<Bytes, Option<Bytes>>, known: BTreeMap<Bytes, Bytes>) -> RecordLayer {
        let layer = RecordLayer { records, known, bytes: 0 };
        let bytes = layer.entry_sizes().map(|(_, bytes)| bytes).sum();
        RecordLayer { bytes, ..layer }
    }

    /// Yields the key and memory size of each record, and then the start key and memory size of each fully fetched span.
    fn entry_sizes(&self) -> impl Iterator<Item = (&Bytes, u64)> {
        let records = self
            .records
            .iter()
            .map(|(key, value)| (key, fetched_record_memory_bytes(key, value.as_deref().unwrap_or_default())));
        records.chain(self.known.iter().map(|(start, end)| (start, fetched_record_memory_bytes(start, end))))
    }

    pub(super) fn encode(self) -> Vec<u8> {
        let records = self.records.into_iter().map(|(key, record)| WireChange { key, record, was: None }).collect();
        StoredLayer { records, bounds: self.known.into_iter().flat_map(<[Bytes; 2]>::from).collect() }.encode_to_vec()
    }

    pub(super) fn decode(stored: Bytes) -> Option<RecordLayer> {
        let StoredLayer { records, bounds } = StoredLayer::decode(stored).ok()?;
        let known = bounds.as_chunks::<2>().0.iter().cloned().map(<(Bytes, Bytes)>::from).collect();
        Some(RecordLayer::from_records_and_spans(
            records.into_iter().map(|stored| (stored.key, stored.record)).collect(),
            known,
        ))
    }
}
