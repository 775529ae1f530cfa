//! The generic operations on time series: encoding, size, DUMP and RESTORE.

use std::ops::ControlFlow;

use bytes::Bytes;
use dstore_rdb::TimeSeriesValue;
use dstore_storage::Direction;

use super::labels::Labels;
use super::samples::ALL_TIMES;
use super::stored_times::sample_count;
use super::transfer::name_of;
use super::{Series, index};
use crate::eval::evaluation::{Evaluation, ReplyRoom, Slot};
use crate::eval::size::RECORD_OVERHEAD_BYTES;
use crate::eval::stop::Stop;
use crate::eval::value::Record;
use crate::types::descriptor::Descriptor;
use crate::types::payload::{Dumped, refuse};

/// What the meter charges for each byte of a payload. A byte may hold four samples, which are decoded and encoded twice.
const PAYLOAD_BYTE_COST: usize = 32;
/// The count and the first sample of a chunk.
pub(super) const CHUNK_FIELD_BYTES: usize = 16;

pub(crate) const DESCRIPTOR: Descriptor = Descriptor {
    encoding: |_, _, _| Ok("raw"),
    member_bytes: |evaluation, _, key, _| record_bytes(&Series::existing(evaluation, &Bytes::copy_from_slice(key))?),
    dump,
    recognizes: |dumped| TimeSeriesValue::is_value(dumped.bytes),
    restore,
    each_element: None,
    each_sortable: None,
    count_in_head: Some(sample_count),
    after_removal: Some(index::forget),
};

/// The size of the records below the head.
pub(super) fn record_bytes(series: &Series<'_>) -> Result<u64, Stop> {
    let chunk_bytes = (series.slot.data_key().len() + RECORD_OVERHEAD_BYTES + CHUNK_FIELD_BYTES) as u64;
    Ok(series.samples.older_bytes() + series.samples.older_chunks() * chunk_bytes + series.labels()?.bytes_len() as u64)
}

/// A series without its samples. It has the rules and the source, as a value in Redis's files does. Redis's own DUMP leaves them out, but
/// its RESTORE takes them.
pub(super) fn definition<'a>(evaluation: &Evaluation<'a>, series: &mut Series<'a>) -> Result<TimeSeriesValue, Stop> {
    // An undo reads a backup that has only the keys that it brings back.
    series.drop_links(evaluation, true)?;
    let mut value = TimeSeriesValue::default();
    value.labels = series.labels()?.0.iter().map(|(name, value)| (name.to_vec(), value.to_vec())).collect();
    (value.name, value.options) = (series.name.to_vec(), series.header.options);
    (value.source, value.rules) = (series.header.source.take(), std::mem::take(&mut series.header.rules));
    Ok(value)
}

fn dump(evaluation: &Evaluation<'_>, _: Record, key: &[u8]) -> Result<Option<Vec<u8>>, Stop> {
    let mut series = Series::existing(evaluation, &Bytes::copy_from_slice(key))?;
    let mut value = definition(evaluation, &mut series)?;
    let (mut room, mut counted_bytes) = (ReplyRoom::new(evaluation), 0);
    series.samples.visit(series.retained_from_ms()..=*ALL_TIMES.end(), Direction::Forward, |sample| {
        value.push(sample);
        if value.chunk_bytes() > counted_bytes {
            room.take(value.chunk_bytes() - counted_bytes)?;
            counted_bytes = value.chunk_bytes();
            evaluation.context.meter.hold(2 * counted_bytes)?;
        }
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(Some(value.dump()))
}

pub(super) fn decode(evaluation: &Evaluation<'_>, dumped: &Dumped<'_>) -> Result<TimeSeriesValue, Stop> {
    let bytes_max = evaluation.context.limits.value_bytes_max;
    evaluation.context.meter.expect((dumped.unpacked_bytes_max(bytes_max) * PAYLOAD_BYTE_COST) as u64)?;
    let value = TimeSeriesValue::decode(dumped.bytes, bytes_max).map_err(refuse)?;
    evaluation.context.meter.hold(value.chunk_bytes())?;
    Ok(value)
}

fn restore(
    evaluation: &mut Evaluation<'_>,
    slot: Slot,
    dumped: Dumped<'_>,
    expires_at_ms: Option<u64>,
) -> Result<(), Stop> {
    let mut value = decode(evaluation, &dumped)?;
    let name = name_of(&slot)?;
    let mut series = Series { expires_at_ms, ..Series::new(evaluation, &name, slot, value.options)? };
    (series.header.source, series.header.rules) = (value.source.take(), std::mem::take(&mut value.rules));
    series.header.is_restored = true;
    series.header.check_size()?;
    restore_labels(evaluation, &mut series, &mut value)?;
    for sample in value.samples() {
        if series.samples.push(sample) {
            series.samples.records.maybe_spill(&[]);
            series.samples.records.hold(value.chunk_bytes())?;
        }
    }
    series.samples.records.maybe_spill_rest();
    series.store(evaluation)
}

/// Gives a series the labels of a payload.
pub(super) fn restore_labels(
    evaluation: &mut Evaluation<'_>,
    series: &mut Series<'_>,
    value: &mut TimeSeriesValue,
) -> Result<(), Stop> {
    let labels = Labels(value.labels.drain(..).map(|(name, value)| (name.into(), value.into())).collect());
    series.set_labels(evaluation, &labels)?;
    if labels.is_empty() { Ok(()) } else { index::collect_garbage(evaluation, &series.name) }
}
