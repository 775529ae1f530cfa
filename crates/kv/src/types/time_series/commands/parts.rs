//! KV.TSDUMP, KV.TSRESTORE, KV.TSMERGE and KV.TSBACKFILL, which move a series in parts. Each part is a DUMP payload.

use std::ops::ControlFlow;

use dstore_rdb::TimeSeriesValue;
use dstore_resp::Reply;
use dstore_storage::Direction;
use dstore_storage::layout::head::Kind;

use super::arguments::{OrError, arity_error, parse_natural};
use super::replies::integer;
use crate::eval::evaluation::{Command, Evaluation};
use crate::eval::stop::Stop;
use crate::types::payload::Dumped;
use crate::types::time_series::compaction::{CopiedTimes, SeriesWriter};
use crate::types::time_series::descriptor::{decode, definition, restore_labels};
use crate::types::time_series::samples::ALL_TIMES;
use crate::types::time_series::{Opened, Series};

fn parse_time(text: &[u8]) -> Result<u64, Stop> {
    parse_natural(text).or_error("ERR TSDB: invalid timestamp")
}

fn parse_payload(evaluation: &Evaluation<'_>, payload: &[u8]) -> Result<TimeSeriesValue, Stop> {
    decode(evaluation, &Dumped::new(payload, evaluation.context.limits.value_bytes_max)?)
}

/// Parses the arguments `end payload`, which describe an older copy of a series.
fn parse_copy(evaluation: &Evaluation<'_>, command: Command<'_>) -> Result<(TimeSeriesValue, CopiedTimes), Stop> {
    let (end_ms, value) = (parse_time(&command.args[2])?, parse_payload(evaluation, &command.args[3])?);
    let copied = CopiedTimes::new(&value.options, end_ms);
    Ok((value, copied))
}

/// `KV.TSDUMP key [from]`: the series without its samples; or only the next samples from a time on, and null if there are none.
pub(crate) fn dump(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let from_ms = match &command.args[2..] {
        [] => None,
        [time] => Some(parse_time(time)?),
        _ => return Err(arity_error(command)),
    };
    let (name, slot) = (&command.args[1], evaluation.open_as(Kind::TimeSeries, &command.args[1])?);
    let Opened::Found(mut series) = Series::in_slot(evaluation, name, slot)? else { return Ok(Reply::Null) };
    let Some(from_ms) = from_ms else { return Ok(Reply::Bulk(definition(evaluation, &mut series)?.dump().into())) };
    let (mut part, mut count) = (TimeSeriesValue::default(), 0);
    series.samples.visit(from_ms.max(series.retained_from_ms())..=*ALL_TIMES.end(), Direction::Forward, |sample| {
        part.push(sample);
        count += 1;
        Ok(if count < TimeSeriesValue::PART_SAMPLES { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    })?;
    Ok(if count == 0 { Reply::Null } else { Reply::Bulk(part.dump().into()) })
}

/// `KV.TSRESTORE key payload`: appends the samples of a payload. The rules of the series do not see them.
pub(crate) fn restore(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let mut series = Series::existing(evaluation, &command.args[1])?;
    let value = parse_payload(evaluation, &command.args[2])?;
    if value.samples().next().zip(series.samples.last()).is_some_and(|(next, last)| next.time_ms <= last.time_ms) {
        return Err(Stop::error("ERR TSDB: the samples must be later than those of the series"));
    }
    for sample in value.samples() {
        if series.samples.push(sample) {
            series.samples.records.hold(value.chunk_bytes())?;
        }
    }
    series.is_changed = true;
    series.tell(evaluation, "ts.add");
    series.store(evaluation).map(|()| Reply::OK)
}

/// `KV.TSMERGE key end payload`: adds what a series lacks of a payload. Returns the number of new samples.
pub(crate) fn merge(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let (name, (mut value, copied)) = (&command.args[1], parse_copy(evaluation, command)?);
    let samples = Vec::from_iter(value.samples().take(TimeSeriesValue::PART_SAMPLES + 1));
    if samples.len() > TimeSeriesValue::PART_SAMPLES {
        return Err(Stop::error("ERR TSDB: a merge takes no more samples than KV.TSDUMP returns"));
    }
    let mut series = match Series::in_slot(evaluation, name, evaluation.open_as(Kind::TimeSeries, name)?)? {
        Opened::Found(series) => series,
        Opened::Missing(slot) => Series::new(evaluation, name, slot, value.options)?,
        Opened::OtherType => unreachable!("the type was checked"),
    };
    if !series.header.has_labels && !value.labels.is_empty() {
        restore_labels(evaluation, &mut series, &mut value)?;
    }
    series.add_links(evaluation, value.source.take(), &value.rules, copied)?;
    if series.is_changed {
        series.tell(evaluation, "ts.alter");
    }
    let mut writer = SeriesWriter::default();
    writer.insert(series);
    let added = writer.merge(evaluation, name, &samples, copied)?;
    if added > 0 {
        evaluation.tell_of_module(name, "ts.add");
    }
    writer.store(evaluation).map(|()| integer(added))
}

/// `KV.TSBACKFILL key end payload`: lets the rules of a payload write the buckets that they have missed. Returns the number of these.
pub(crate) fn backfill(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let (name, (value, copied)) = (&command.args[1], parse_copy(evaluation, command)?);
    let (mut writer, mut added) = (SeriesWriter::default(), 0);
    if writer.open(evaluation, name)? {
        for rule in &value.rules {
            added += writer.backfill(evaluation, name, rule, copied)?;
        }
    }
    writer.store(evaluation).map(|()| integer(added))
}
