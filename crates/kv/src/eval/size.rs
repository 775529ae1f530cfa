//! The size of the data, as `maxmemory` counts it: the sum of the sizes of its records.

use dstore_storage::layout::head::Head;
use dstore_storage::layout::{chunk, key};

/// A generous estimate of a record's overhead besides key and value: lengths, blocks of the engine.
pub(crate) const RECORD_OVERHEAD_BYTES: usize = 64;

/// Whether the record with this key has a size. The chunks of a string have none, since its head tells their length.
pub fn has_size(data_key: &[u8]) -> bool {
    key::is_users(data_key) && key::head(data_key).is_ok_and(|head| chunk::decode(&data_key[head.len()..]).is_none())
}

/// The size of a record that [has one](has_size), in bytes.
pub fn size_of_record(data_key: &[u8], stored: &[u8]) -> u64 {
    let head = matches!(key::is_head(data_key), Ok(true)).then(|| Head::decode(stored).ok()).flatten();
    let chunk_bytes = head.and_then(|head| head.chunked).map_or(0, |chunked| chunked.len);
    (data_key.len() + stored.len() + RECORD_OVERHEAD_BYTES) as u64 + chunk_bytes
}
