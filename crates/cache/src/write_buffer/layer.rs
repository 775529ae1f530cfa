//! [`Layer`]: one batch of the write buffer.

use std::ops::{Bound, Range};

use bytes::Bytes;
use dstore_storage::{Direction, WriteOp};

use crate::key_map::{Bounds, KeyMap};

/// The newest operation on each key.
#[derive(Clone, Debug, Default)]
pub(crate) struct Layer {
    /// `None` means deleted.
    records: KeyMap<Option<Bytes>>,
    /// Bytes of keys and values. Not reduced by [`Layer::retain`] and [`Layer::forget`].
    bytes: usize,
    /// Bytes of everything that was added, including operations replaced since.
    written_bytes: usize,
}

impl Layer {
    /// Creates an empty layer with capacity for as many records as this one has.
    pub(super) fn empty_of_same_size(&self) -> Layer {
        Layer { records: self.records.empty_of_same_size(), ..Layer::default() }
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    #[inline]
    pub(super) fn len(&self) -> usize {
        self.records.len()
    }

    #[inline]
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    #[inline]
    pub(super) fn written_bytes(&self) -> usize {
        self.written_bytes
    }

    #[inline]
    pub(super) fn get(&self, key: &[u8]) -> Option<&Option<Bytes>> {
        self.records.get(key)
    }

    /// See [`KeyMap::preload`].
    pub(super) fn preload<'a>(&self, keys: impl Iterator<Item = &'a Bytes> + Clone) {
        self.records.preload(keys);
    }

    /// Adds a record; without a value, it is deleted.
    #[inline]
    pub(super) fn add(&mut self, (key, value): (Bytes, Option<Bytes>)) {
        let key_bytes = key.len();
        let bytes = |value: &Option<Bytes>| key_bytes + value.as_ref().map_or(0, Bytes::len);
        self.written_bytes += bytes(&value);
        self.bytes += bytes(&value);
        self.bytes -= self.records.replace(key, value).as_ref().map_or(0, bytes);
    }

    /// All operations, sorted by key.
    pub(crate) fn ops(&self) -> Vec<WriteOp> {
        let op = |(key, value): (&Bytes, &Option<Bytes>)| match value.clone() {
            Some(value) => WriteOp::Put { key: key.clone(), value },
            None => WriteOp::Delete { key: key.clone() },
        };
        self.records.sorted().into_iter().map(op).collect()
    }

    /// Whether there is an operation in a range of keys.
    pub(super) fn has_any_in(&self, range: &Range<&[u8]>) -> bool {
        let bounds = (Bound::Included(range.start), Bound::Excluded(range.end));
        range.start < range.end && self.nearest(bounds, Direction::Forward).is_some()
    }

    /// The first operation within the bounds, or the last for a backward scan.
    #[inline(never)] // with a PGO profile, LLVM 22.1 crashes on the inlined code: see docs/internals/tuning.md
    pub(super) fn nearest(&self, bounds: Bounds<'_>, direction: Direction) -> Option<(&Bytes, &Option<Bytes>)> {
        self.records.nearest(bounds, direction)
    }
}
