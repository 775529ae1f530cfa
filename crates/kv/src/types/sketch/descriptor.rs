//! The generic operations that all sketches share: size, DUMP and RESTORE.

use dstore_rdb::{FilterHeader, FilterValue, ModuleName, SketchValue};
use dstore_storage::layout::head::Kind;

use super::StoredSketch;
use super::array::PAGE_BYTES;
use crate::eval::errors;
use crate::eval::evaluation::{Evaluation, ReplyRoom, Slot};
use crate::eval::size::RECORD_OVERHEAD_BYTES;
use crate::eval::stop::Stop;
use crate::eval::value::Record;
use crate::types::payload::{Dumped, refuse};

/// The size of the pages, as if none were missing. So MEMORY USAGE tells what a sketch will take, as it does in Redis.
pub(crate) fn page_bytes(evaluation: &Evaluation<'_>, record: &Record, key: &[u8], _: usize) -> Result<u64, Stop> {
    let sketch = StoredSketch::existing(evaluation, record.head.kind, key, errors::NO_SUCH_KEY)?;
    let len = sketch.array.records().map_or(0, |_| sketch.array.len());
    Ok(len + len.div_ceil(PAGE_BYTES as u64) * (record.data_key().len() + RECORD_OVERHEAD_BYTES) as u64)
}

pub(crate) fn is_of(dumped: &Dumped<'_>, name: ModuleName) -> bool {
    SketchValue::name_of(dumped.bytes) == Some(name)
}

/// The whole array of a sketch, if a reply has room for it and for the payload that is made of it.
pub(crate) fn dumped_array(evaluation: &Evaluation<'_>, sketch: &StoredSketch<'_>) -> Result<Vec<u8>, Stop> {
    let len = sketch.array.len() as usize;
    ReplyRoom::new(evaluation).take(len)?;
    evaluation.context.meter.hold(2 * len)?;
    sketch.array.to_vec(0..len as u64)
}

/// Decodes the payload of a RESTORE.
pub(crate) fn decode(evaluation: &Evaluation<'_>, dumped: &Dumped<'_>) -> Result<SketchValue, Stop> {
    // A compressed payload may grow to the limit, which is too much work for the loop.
    let bytes_max = evaluation.context.limits.value_bytes_max;
    evaluation.context.meter.expect(dumped.unpacked_bytes_max(bytes_max) as u64)?;
    SketchValue::decode(dumped.bytes, bytes_max).map_err(refuse)
}

/// The DUMP payload of a filter.
pub(crate) fn dump_filter(
    evaluation: &Evaluation<'_>,
    sketch: &StoredSketch<'_>,
    header: FilterHeader,
) -> Result<Vec<u8>, Stop> {
    Ok(SketchValue::Filter(FilterValue { header, bytes: dumped_array(evaluation, sketch)? }).dump())
}

/// Stores the filter of a DUMP payload in a slot.
pub(crate) fn restore_filter(
    evaluation: &mut Evaluation<'_>,
    slot: Slot,
    dumped: Dumped<'_>,
    expires_at_ms: Option<u64>,
) -> Result<(), Stop> {
    let SketchValue::Filter(filter) = decode(evaluation, &dumped)? else { return Err(Stop::error(errors::BAD_FORMAT)) };
    let kind = if matches!(filter.header, FilterHeader::Bloom(_)) { Kind::BloomFilter } else { Kind::CuckooFilter };
    let mut sketch =
        StoredSketch { expires_at_ms, ..StoredSketch::new(evaluation, kind, slot, filter.header.bytes())? };
    sketch.array.write(0, &filter.bytes)?;
    sketch.store(evaluation, &filter.header.encode())
}
