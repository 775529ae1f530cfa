//! The size of the data, as `maxmemory` counts it: the sum of the sizes of its records.

use std::cell::Cell;

use dstore_storage::layout::head::Head;
use dstore_storage::layout::{chunk, key};

use crate::eval::change::Change;
use crate::eval::meter::Meter;

/// A generous estimate of a record's overhead besides key and value: lengths, blocks of the engine.
pub(crate) const RECORD_OVERHEAD_BYTES: usize = 64;

/// What the key of a record tells about its size.
#[derive(Clone, Copy, Debug)]
pub struct SizedKey {
    /// Its database.
    pub db: u8,
    /// Whether the record is a head.
    pub is_head: bool,
    len: usize,
}

/// What one record adds to its database.
#[derive(Clone, Copy, Debug)]
pub struct RecordSize {
    /// Its size.
    pub bytes: u64,
    /// Whether it is the head of a key that expires.
    pub expires: bool,
}

impl SizedKey {
    /// None if the record has no size. The chunks of a string have none, since its head tells their length.
    #[inline]
    pub fn of(data_key: &[u8]) -> Option<SizedKey> {
        let sub = &data_key[key::head(data_key).ok()?.len()..];
        let sized = SizedKey { db: data_key[1], is_head: sub.is_empty(), len: data_key.len() };
        (sized.is_head || chunk::decode(sub).is_none()).then_some(sized)
    }

    /// Measures the record with this value.
    #[inline]
    pub fn measure(self, stored: &[u8]) -> RecordSize {
        let bytes = plain_size(self.len, Some(stored.len()));
        match self.is_head.then(|| Head::decode(stored)) {
            Some(Ok(head)) => RecordSize {
                bytes: bytes + head.chunked.map_or(0, |chunked| chunked.len),
                expires: head.expires_at_ms.is_some(),
            },
            _ => RecordSize { bytes, expires: false },
        }
    }
}

/// The size of a record in bytes; 0 if it [has none](SizedKey::of).
pub fn size_of_record(data_key: &[u8], stored: &[u8]) -> u64 {
    SizedKey::of(data_key).map_or(0, |key| key.measure(stored).bytes)
}

/// How much a command has made a database grow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SizeChange {
    /// The database.
    pub db: u8,
    /// The added bytes; negative if the database has shrunk.
    pub bytes: i64,
}

impl SizeChange {
    /// The growth by `changes`, if they write one key whose sub-records keep their generation, and the evaluation has read all that they
    /// replace. That is known without another lookup. `meter` must have served only the evaluation that made the changes.
    #[inline]
    pub fn of_one_key(changes: &[Change], meter: &Meter<'_>) -> Option<SizeChange> {
        let (key, record, was, subs) = match changes {
            [Change::Key { key, record, was }, subs @ ..] | [subs @ .., Change::Key { key, record, was }] => {
                (key, record, was, subs)
            }
            _ => return None,
        };
        let replaced_bytes = meter.replaced.bytes(subs.len())?;
        let is = record.as_deref().map(Head::decode).transpose().ok()?;
        let sub_records = |head: &Option<Head>| head.as_ref().and_then(|head| Some((head.generation?, head.chunked)));
        let is_plain = match (sub_records(was), sub_records(&is)) {
            (None, None) => subs.is_empty(),
            (Some((before, None)), Some((after, None))) => before == after,
            _ => false,
        };
        let mut bytes = plain_size(key.len(), record.as_ref().map(|record| record.len()));
        for change in subs {
            let Change::Sub { key: sub_key, record } = change else { return None };
            bytes += plain_size(sub_key.len(), record.as_ref().map(|record| record.len()));
        }
        // All sub-records are of one collection, so the first speaks for them.
        let are_own = !matches!(subs, [Change::Sub { key: sub_key, .. }, ..] if !sub_key.starts_with(key));
        let db = *key.get(1).filter(|_| is_plain && are_own)?;
        Some(SizeChange { db, bytes: bytes.cast_signed() - replaced_bytes.cast_signed() })
    }
}

/// The size of a record that has no chunks, from the lengths of its key and value; 0 if it is absent.
#[inline]
pub(crate) fn plain_size(key_len: usize, value_len: Option<usize>) -> u64 {
    value_len.map_or(0, |value_len| (key_len + value_len + RECORD_OVERHEAD_BYTES) as u64)
}

/// The records that an evaluation has overwritten or removed.
#[derive(Default)]
pub(crate) struct Replaced {
    heads: Cell<usize>,
    sub_records: Cell<usize>,
    bytes: Cell<u64>,
    /// Whether `bytes` lacks a record, or may count one twice.
    is_inexact: Cell<bool>,
}

impl Replaced {
    /// A command writes or removes a head record, whose value had this length.
    #[inline]
    pub(crate) fn note_head(&self, key: &[u8], value_len: Option<usize>) {
        self.heads.update(|heads| heads + 1);
        self.bytes.update(|bytes| bytes + plain_size(key.len(), value_len));
    }

    /// A command writes or removes so many records of a collection. They had `bytes`, if that is known.
    #[inline]
    pub(crate) fn note_sub_records(&self, count: usize, bytes: Option<u64>) {
        if count > 0 {
            let is_first = self.sub_records.replace(count) == 0;
            self.is_inexact.update(|is_inexact| is_inexact || !is_first || bytes.is_none());
            self.bytes.update(|total| total + bytes.unwrap_or(0));
        }
    }

    /// Their size, if it is known, and they are one head and so many records of one collection.
    #[inline]
    fn bytes(&self, sub_records: usize) -> Option<u64> {
        (self.heads.get() == 1 && self.sub_records.get() == sub_records && !self.is_inexact.get())
            .then(|| self.bytes.get())
    }
}
