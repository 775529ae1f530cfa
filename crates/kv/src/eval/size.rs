//! The size of the data, as `maxmemory` counts it: the sum of the sizes of its records.

use std::cell::Cell;

use bytes::Bytes;
use dstore_storage::layout::head::Head;
use dstore_storage::layout::{chunk, key};

use crate::eval::change::Change;
use crate::eval::error::ViewError;
use crate::eval::meter::Meter;

/// A generous estimate of a record's overhead besides key and value: lengths, blocks of the engine.
pub(crate) const RECORD_OVERHEAD_BYTES: usize = 64;

/// With more replaced records that it has not just read, a command gains little from knowing the sizes of the others.
const UNREAD_RECORDS_MAX: usize = 32;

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
    /// The growth by `changes`, if the evaluation has read nearly all that they replace; `get` looks up the rest. They must write only
    /// keys without sub-records, or one key whose sub-records keep their generation. `meter` must have served only their evaluation.
    #[inline]
    pub fn of(
        changes: &[Change],
        meter: &Meter<'_>,
        get: impl Fn(&[u8]) -> Result<Option<Bytes>, ViewError>,
    ) -> Option<SizeChange> {
        match meter.replaced.heads.get() {
            1 => SizeChange::of_one_key(changes, meter, get),
            _ => SizeChange::of_heads(changes, meter),
        }
    }

    fn of_heads(changes: &[Change], meter: &Meter<'_>) -> Option<SizeChange> {
        let replaced_bytes = meter.replaced.bytes(changes.len(), 0)?;
        let (mut bytes, mut db) = (0, None);
        for change in changes {
            let Change::Key { key, record, was } = change else { return None };
            let is = record.as_deref().map(Head::decode).transpose().ok()?;
            let has_sub_records = |head: &Option<Head>| head.as_ref().is_some_and(|head| head.generation.is_some());
            if has_sub_records(was) || has_sub_records(&is) || *db.get_or_insert(key[1]) != key[1] {
                return None;
            }
            bytes += plain_size(key.len(), record.as_ref().map(Bytes::len));
        }
        Some(SizeChange { db: db?, bytes: bytes.cast_signed() - replaced_bytes.cast_signed() })
    }

    #[inline]
    fn of_one_key(
        changes: &[Change],
        meter: &Meter<'_>,
        get: impl Fn(&[u8]) -> Result<Option<Bytes>, ViewError>,
    ) -> Option<SizeChange> {
        let (key, record, was, subs) = match changes {
            [Change::Key { key, record, was }, subs @ ..] | [subs @ .., Change::Key { key, record, was }] => {
                (key, record, was, subs)
            }
            _ => return None,
        };
        let mut replaced_bytes = meter.replaced.bytes(1, subs.len())?;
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
        if !subs.is_empty() {
            for sub_key in meter.replaced.unread.take() {
                replaced_bytes += plain_size(sub_key.len(), get(&sub_key).ok()?.as_ref().map(Bytes::len));
            }
        }
        Some(SizeChange { db, bytes: bytes.cast_signed() - replaced_bytes.cast_signed() })
    }
}

/// The size of a record that has no chunks, from the lengths of its key and value; 0 if it is absent.
#[inline]
pub(crate) fn plain_size(key_len: usize, value_len: Option<usize>) -> u64 {
    value_len.map_or(0, |value_len| (key_len + value_len + RECORD_OVERHEAD_BYTES) as u64)
}

/// The stored records of one collection that a command overwrites or removes.
#[derive(Default)]
pub(crate) struct ReplacedRecords {
    /// The size of those that it has read.
    bytes: u64,
    /// The keys of the others.
    unread: Vec<Bytes>,
}

impl ReplacedRecords {
    /// Adds a record by its size, or else by its key. Returns false if there are too many keys.
    #[inline]
    pub(crate) fn add(&mut self, record: Result<u64, Bytes>) -> bool {
        match record {
            Ok(bytes) => self.bytes += bytes,
            Err(key) => self.unread.push(key),
        }
        self.unread.len() <= UNREAD_RECORDS_MAX
    }
}

/// The records that an evaluation has overwritten or removed.
#[derive(Default)]
pub(crate) struct Replaced {
    heads: Cell<usize>,
    sub_records: Cell<usize>,
    bytes: Cell<u64>,
    /// The keys of the sub-records that `bytes` leaves out.
    unread: Cell<Vec<Bytes>>,
    /// Whether a record is missing, or may count twice.
    is_inexact: Cell<bool>,
}

impl Replaced {
    /// A command writes or removes a head record, whose value had this length.
    #[inline]
    pub(crate) fn note_head(&self, key: &[u8], value_len: Option<usize>) {
        self.heads.update(|heads| heads + 1);
        self.bytes.update(|bytes| bytes + plain_size(key.len(), value_len));
    }

    /// A command writes or removes so many records of a collection. `replaced` is none if it does not know what they replace.
    #[inline]
    pub(crate) fn note_sub_records(&self, count: usize, replaced: Option<ReplacedRecords>) {
        if count > 0 {
            let is_first = self.sub_records.replace(count) == 0;
            self.is_inexact.update(|is_inexact| is_inexact || !is_first || replaced.is_none());
            let ReplacedRecords { bytes, unread } = replaced.unwrap_or_default();
            self.bytes.update(|total| total + bytes);
            self.unread.set(unread);
        }
    }

    /// The size of those that were read, if all are known, and they are so many heads, and so many records of one collection.
    #[inline]
    fn bytes(&self, heads: usize, sub_records: usize) -> Option<u64> {
        (self.heads.get() == heads && self.sub_records.get() == sub_records && !self.is_inexact.get())
            .then(|| self.bytes.get())
    }
}
