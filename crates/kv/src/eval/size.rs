//! The size of the data, as `maxmemory` counts it: the sum of the sizes of its records.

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
        let bytes = (self.len + stored.len() + RECORD_OVERHEAD_BYTES) as u64;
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
    /// The growth by `changes`, if they are one change to a key without sub-records. That is known without another lookup. `meter` must have
    /// served only the evaluation that made the changes.
    #[inline]
    pub fn of_single_record(changes: &[Change], meter: &Meter<'_>) -> Option<SizeChange> {
        let [Change::Key { key, record, was }] = changes else { return None };
        let has_sub_records = was.as_ref().is_some_and(|was| was.generation.is_some())
            || record
                .as_deref()
                .is_some_and(|record| !Head::decode(record).is_ok_and(|head| head.generation.is_none()));
        let replaced_len = meter.only_replaced_head_len().filter(|_| !has_sub_records)?;
        let size = |len: usize| (key.len() + len + RECORD_OVERHEAD_BYTES) as i64;
        let before = if was.is_some() { size(replaced_len) } else { 0 };
        Some(SizeChange { db: *key.get(1)?, bytes: record.as_ref().map_or(0, |record| size(record.len())) - before })
    }
}
