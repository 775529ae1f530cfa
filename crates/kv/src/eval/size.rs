//! The size of the data, as `maxmemory` counts it: the sum of the sizes of its records.

use dstore_storage::layout::head::Head;
use dstore_storage::layout::{chunk, key};

use crate::eval::change::Change;
use crate::eval::meter::Meter;

/// A generous estimate of a record's overhead besides key and value: lengths, blocks of the engine.
pub(crate) const RECORD_OVERHEAD_BYTES: usize = 64;

/// Whether the record with this key has a size. The chunks of a string have none, since its head tells their length.
pub fn has_size(data_key: &[u8]) -> bool {
    key::is_users(data_key) && key::head(data_key).is_ok_and(|head| chunk::decode(&data_key[head.len()..]).is_none())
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

/// The size of a record that [has one](has_size), in bytes.
pub fn size_of_record(data_key: &[u8], stored: &[u8]) -> u64 {
    let head = matches!(key::is_head(data_key), Ok(true)).then(|| Head::decode(stored).ok()).flatten();
    let chunk_bytes = head.and_then(|head| head.chunked).map_or(0, |chunked| chunked.len);
    (data_key.len() + stored.len() + RECORD_OVERHEAD_BYTES) as u64 + chunk_bytes
}
