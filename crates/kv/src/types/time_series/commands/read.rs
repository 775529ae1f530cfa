//! TS.GET, TS.RANGE, TS.REVRANGE and TS.INFO.

use std::ops::ControlFlow;

use dstore_rdb::Sample;
use dstore_resp::Reply;
use dstore_storage::Direction;

use super::arguments::{Keywords, arity_error, is};
use super::query::{RangeQuery, latest};
use super::replies::{RowWriter, Rows, integer};
use crate::eval::evaluation::{Command, Evaluation, ReplyRoom};
use crate::eval::stop::Stop;
use crate::eval::value::Record;
use crate::types::time_series::Series;
use crate::types::time_series::descriptor::{CHUNK_FIELD_BYTES, record_bytes};
use crate::types::time_series::samples::ALL_TIMES;

/// `TS.GET key [LATEST]`
pub(crate) fn get(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    if command.args.len() > 3 {
        return Err(arity_error(command));
    }
    let series = Series::existing(evaluation, &command.args[1])?;
    if command.args.get(2).is_some_and(|option| !is(option, "LATEST")) {
        return Err(Stop::error("ERR TSDB: wrong 3rd argument"));
    }
    last_row(evaluation, &series, command.args.len() == 3, &mut RowWriter::new(evaluation))
}

/// The last sample of a series, or with `is_latest` the open bucket of its rule.
pub(super) fn last_row<'a>(
    evaluation: &Evaluation<'a>,
    series: &Series<'a>,
    is_latest: bool,
    writer: &mut RowWriter<'_>,
) -> Result<Reply, Stop> {
    let open = if is_latest { latest(evaluation, series)? } else { None };
    open.or(series.samples.last()).map_or(Ok(Reply::Array(Vec::new())), |last| writer.row(last.time_ms, &[last.value]))
}

/// `TS.RANGE key from to [option ...]` and TS.REVRANGE
pub(crate) fn range(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let series = Series::existing(evaluation, &command.args[1])?;
    rows(evaluation, &series, &RangeQuery::parse(command, &command.args[2..])?, &mut RowWriter::new(evaluation))
}

pub(super) fn rows<'a>(
    evaluation: &Evaluation<'a>,
    series: &Series<'a>,
    query: &RangeQuery,
    writer: &mut RowWriter<'_>,
) -> Result<Reply, Stop> {
    let mut rows = Rows::default();
    query.each_row(evaluation, series, |time_ms, values| writer.push(&mut rows, time_ms, values))?;
    writer.finish(rows)
}

/// `TS.INFO key [DEBUG]`
pub(crate) fn info(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    if command.args.len() > 3 {
        return Err(arity_error(command));
    }
    let mut series = Series::existing(evaluation, &command.args[1])?;
    series.drop_broken_links(evaluation)?;
    let (samples, options, from_ms) = (&series.samples, series.header.options, series.retained_from_ms());
    let first = samples.find(from_ms..=*ALL_TIMES.end(), Direction::Forward, |_| true)?;
    let stored_bytes = record_bytes(&series)? + series.slot.live().map_or(0, Record::len) as u64;
    let uncompressed_bytes = if options.is_compressed { 0 } else { samples.len() * size_of::<Sample>() as u64 };
    let policy = options.duplicate_policy.or(evaluation.context.state.shared.time_series.options().duplicate_policy);
    let rules = series.header.rules.iter().map(|rule| {
        let aggregator = Reply::Status(rule.aggregator.name().to_ascii_uppercase().into());
        (rule.destination.clone().into(), vec![integer(rule.bucket_ms), aggregator, integer(rule.alignment_ms)])
    });
    let mut fields = vec![
        ("totalSamples", integer(samples.len() - samples.count_before(from_ms)?)),
        ("memoryUsage", integer(stored_bytes.max(uncompressed_bytes))),
        ("firstTimestamp", integer(first.unwrap_or_default().time_ms)),
        ("lastTimestamp", integer(samples.last().unwrap_or_default().time_ms)),
        ("retentionTime", integer(options.retention_ms)),
        ("chunkCount", integer(samples.older_chunks() + 1)),
        ("chunkSize", integer(options.chunk_bytes.into())),
        ("chunkType", Reply::Simple(if options.is_compressed { "compressed" } else { "uncompressed" })),
        ("duplicatePolicy", Reply::Simple(policy.unwrap_or_default().name())),
        ("labels", series.labels()?.into_reply()),
        ("sourceKey", series.header.source.clone().map_or(Reply::Null, |source| Reply::Bulk(source.into()))),
        ("rules", RowWriter::new(evaluation).by_name(rules.collect())),
        ("ignoreMaxTimeDiff", integer(options.ignored_ms)),
        ("ignoreMaxValDiff", Reply::Double(options.ignored_difference)),
    ];
    if Keywords(&command.args[2..]).has("DEBUG") {
        fields.extend([("keySelfName", Reply::Bulk(series.name.clone())), ("Chunks", chunks(evaluation, &series)?)]);
    }
    Ok(map(fields))
}

/// Describes each stored chunk.
fn chunks(evaluation: &Evaluation<'_>, series: &Series<'_>) -> Result<Reply, Stop> {
    let (mut chunks, mut room) = (Vec::new(), ReplyRoom::new(evaluation));
    series.samples.visit_chunks(ALL_TIMES, Direction::Forward, &mut |chunk| {
        let bytes = (CHUNK_FIELD_BYTES + chunk.bits.len()) as u64;
        let described = map(vec![
            ("startTimestamp", integer(chunk.first.time_ms)),
            ("endTimestamp", integer(chunk.last_ms)),
            ("samples", integer(chunk.count)),
            ("size", integer(bytes)),
            ("bytesPerSample", Reply::Double(bytes as f64 / chunk.count as f64)),
        ]);
        room.take(described.bytes_len())?;
        chunks.push(described);
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(Reply::Array(chunks))
}

fn map(fields: Vec<(&'static str, Reply)>) -> Reply {
    Reply::Map(fields.into_iter().map(|(name, value)| (Reply::Simple(name), value)).collect())
}
