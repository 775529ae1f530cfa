//! [`Layer`]: one batch of the write buffer.

use std::ops::{Bound, Range};

use bytes::Bytes;
use dstore_storage::{Direction, WriteOp};

use crate::key_hasher::KeyHasher;
use crate::key_map::{Bounds, KeyMap, Keyed};
use crate::record_cache::Record;

/// A put or a delete in the write buffer.
#[derive(Clone, Debug)]
pub(crate) struct Buffered {
    /// The key, and behind it a value that is [`Value::InBlock`].
    block: Bytes,
    key_len: usize,
    value: Value,
}

#[derive(Clone, Debug)]
enum Value {
    Deleted,
    InBlock,
    /// A value that was too long to be copied.
    Apart(Box<Bytes>),
}

impl Buffered {
    /// Shares the memory of a record that has its value, or is absent.
    #[inline]
    pub(super) fn sharing(record: &Record) -> Buffered {
        let value = if record.is_absent() { Value::Deleted } else { Value::InBlock };
        Buffered { block: record.block().clone(), key_len: record.key().len(), value }
    }

    /// A put whose value is not copied.
    pub(super) fn apart(key: &Bytes, value: &Bytes) -> Buffered {
        Buffered { block: key.clone(), key_len: key.len(), value: Value::Apart(value.clone().into()) }
    }

    /// The new value; `None` if the key is deleted.
    #[inline]
    pub(crate) fn value(&self) -> Option<Bytes> {
        match &self.value {
            Value::Deleted => None,
            Value::InBlock => Some(self.block.slice(self.key_len..)),
            Value::Apart(value) => Some(Bytes::clone(value)),
        }
    }

    /// The key, without a copy of its bytes.
    pub(super) fn shared_key(&self) -> Bytes {
        self.block.slice(..self.key_len)
    }

    /// Bytes of key and value.
    #[inline]
    fn bytes(&self) -> usize {
        self.block.len() + if let Value::Apart(value) = &self.value { value.len() } else { 0 }
    }
}

impl Keyed for Buffered {
    #[inline]
    fn key(&self) -> &[u8] {
        &self.block[..self.key_len]
    }
}

/// The newest operation on each key.
#[derive(Clone, Debug)]
pub(crate) struct Layer {
    records: KeyMap<Buffered>,
    /// Bytes of keys and values.
    bytes: usize,
    /// Bytes of everything that was added, including operations replaced since.
    written_bytes: usize,
}

impl Layer {
    pub(super) fn new(hasher: &KeyHasher) -> Layer {
        Layer { records: KeyMap::new(hasher), bytes: 0, written_bytes: 0 }
    }

    /// Creates an empty layer with capacity for as many records as this one has.
    pub(super) fn empty_of_same_size(&self) -> Layer {
        Layer { records: self.records.empty_of_same_size(), bytes: 0, written_bytes: 0 }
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
    pub(super) fn get(&self, key: &[u8]) -> Option<&Buffered> {
        self.records.get(key)
    }

    /// See [`KeyMap::preload`].
    #[inline]
    pub(super) fn preload<'a>(&self, keys: impl Iterator<Item = (&'a [u8], u64)>) {
        self.records.preload(keys);
    }

    /// Adds an operation whose key has this hash.
    #[inline]
    pub(super) fn add(&mut self, hash: u64, op: Buffered) {
        self.written_bytes += op.bytes();
        self.bytes += op.bytes();
        self.bytes -= self.records.replace_hashed(hash, op).1.map_or(0, |old| old.bytes());
    }

    /// All operations, sorted by key.
    pub(crate) fn ops(&self) -> Vec<WriteOp> {
        let op = |buffered: &Buffered| match buffered.value() {
            Some(value) => WriteOp::Put { key: buffered.shared_key(), value },
            None => WriteOp::Delete { key: buffered.shared_key() },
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
    pub(super) fn nearest(&self, bounds: Bounds<'_>, direction: Direction) -> Option<&Buffered> {
        self.records.nearest(bounds, direction)
    }
}
