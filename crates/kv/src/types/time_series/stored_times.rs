//! Reads the times and the number of samples from one record, without the others of its series.

use bytes::Bytes;
use dstore_storage::layout::collection;
use dstore_storage::layout::head::Head;

use super::header::Header;
use super::samples::{StoredChunk, head_samples};
use crate::types::collection::records::Table;

/// The times in a record, ascending. `sub` follows the key's name in its storage key. None if it has no chunk, or is damaged.
pub(crate) fn times_in_record(sub: &[u8], record: &Bytes) -> Option<Vec<u64>> {
    if sub.is_empty() {
        let mut fields = &Head::decode(record).ok()?.into_value(record.clone())[..];
        Header::decode(&mut fields)?;
        return Some(head_samples(fields)?.1.samples().map(|sample| sample.time_ms).collect());
    }
    let (_, _, last_ms) = collection::decode(sub).filter(|(_, table, _)| *table == Table::SampleChunks as u8)?;
    Some(StoredChunk::decode(last_ms, record)?.samples().map(|sample| sample.time_ms).collect())
}

/// The number of samples that a time series stores, with those beyond its retention that are not removed yet.
pub(super) fn sample_count(_: &Head, mut behind_head: &[u8]) -> Option<u64> {
    Header::decode(&mut behind_head)?;
    head_samples(behind_head).map(|(older, newest)| older + newest.count)
}
