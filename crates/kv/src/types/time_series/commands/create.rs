//! TS.CREATE and TS.ALTER, and the series that other writes create.

use bytes::Bytes;
use dstore_rdb::{CompactionRule, PartialAggregate, SeriesOptions};
use dstore_resp::Reply;

use super::arguments::{Keywords, OrError, arity_error, is};
use crate::eval::evaluation::{Command, Evaluation, Slot};
use crate::eval::number::parse_i64;
use crate::eval::settings::time_series::{BAD_CHUNK_SIZE, DefaultRule, valid_chunk_bytes};
use crate::eval::stop::Stop;
use crate::types::time_series::compaction::SeriesWriter;
use crate::types::time_series::labels::Labels;
use crate::types::time_series::{Opened, Series, index};
use crate::types::zset::bounds::parse_score;

/// `TS.CREATE key [option ...] [LABELS name value ...]`
pub(crate) fn create(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let (name, defaults) = (&command.args[1], evaluation.context.state.shared.time_series.options());
    let (options, labels) = parse(command, Keywords(&command.args[2..]), defaults)?;
    let Opened::Missing(slot) = Series::open(evaluation, name)? else {
        return Err(Stop::error("ERR TSDB: key already exists"));
    };
    let series = new_series(evaluation, name, slot, options, &labels.unwrap_or_default())?;
    series.tell(evaluation, "ts.create");
    series.store(evaluation).map(|()| Reply::OK)
}

/// `TS.ALTER key [option ...] [LABELS name value ...]`. The encoding stays.
pub(crate) fn alter(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let keywords = Keywords(&command.args[2..]);
    // Redis reports a bad option before a missing key.
    parse(command, keywords, SeriesOptions::default())?;
    let mut series = Series::existing(evaluation, &command.args[1])?;
    let (options, labels) = parse(command, keywords, series.header.options)?;
    series.header.options = SeriesOptions { is_compressed: series.header.options.is_compressed, ..options };
    if let Some(labels) = labels {
        series.set_labels(evaluation, &labels)?;
        index::collect_garbage(evaluation, &series.name)?;
    }
    series.is_changed = true;
    series.tell(evaluation, "ts.alter");
    series.store(evaluation).map(|()| Reply::OK)
}

/// Creates the missing series of a TS.ADD, TS.INCRBY or TS.DECRBY, with the rules of `ts-compaction-policy`.
pub(super) fn create_for_write<'a>(
    evaluation: &mut Evaluation<'a>,
    command: Command<'_>,
    keywords: Keywords<'_>,
    slot: Slot,
    writer: &mut SeriesWriter<'a>,
) -> Result<(), Stop> {
    let (name, defaults) = (&command.args[1], &evaluation.context.state.shared.time_series);
    let (options, labels) = parse(command, keywords, defaults.options())?;
    let labels = labels.unwrap_or_default();
    let mut series = new_series(evaluation, name, slot, options, &labels)?;
    for &DefaultRule { aggregator, bucket_ms, retention_ms, alignment_ms } in defaults.rules() {
        let (upper_name, duration) = (aggregator.name().to_ascii_uppercase(), bucket_ms.to_string());
        let alignment = if alignment_ms == 0 { String::new() } else { format!("_{alignment_ms}") };
        let destination = [name, format!("_{upper_name}_{duration}{alignment}").as_bytes()].concat();
        if series.header.rules.iter().any(|rule| rule.destination == destination) {
            continue;
        }
        let Opened::Missing(slot) = Series::open(evaluation, &destination.clone().into())? else { continue };
        let options = SeriesOptions { retention_ms, ..defaults.destination_options() };
        let mut compacted = Series::new(evaluation, &destination.clone().into(), slot, options)?;
        let own_labels = [("aggregation".into(), upper_name.into()), ("time_bucket".into(), duration.into())];
        compacted.set_labels(evaluation, &Labels([&labels.0[..], &own_labels].concat()))?;
        compacted.header.source = Some(name.to_vec());
        writer.insert(compacted);
        let (open_bucket_ms, partial) = (None, PartialAggregate::default());
        let rule = CompactionRule { destination, aggregator, bucket_ms, alignment_ms, open_bucket_ms, partial };
        series.header.rules.push(rule);
    }
    if labels.is_empty() && !series.header.rules.is_empty() {
        index::collect_garbage(evaluation, name)?;
    }
    series.header.check_size()?;
    writer.insert(series);
    Ok(())
}

fn new_series<'a>(
    evaluation: &mut Evaluation<'a>,
    name: &Bytes,
    slot: Slot,
    options: SeriesOptions,
    labels: &Labels,
) -> Result<Series<'a>, Stop> {
    let mut series = Series::new(evaluation, name, slot, options)?;
    if !labels.is_empty() {
        series.set_labels(evaluation, labels)?;
        index::collect_garbage(evaluation, name)?;
    }
    Ok(series)
}

/// Changes `options` by the arguments, and returns the labels if there are any.
fn parse(
    command: Command<'_>,
    keywords: Keywords<'_>,
    mut options: SeriesOptions,
) -> Result<(SeriesOptions, Option<Labels>), Stop> {
    let labels = keywords.behind("LABELS").map(Labels::parse).transpose()?;
    let integer = |rest: &[Bytes]| parse_i64(rest.first()?);
    if let Some(rest) = keywords.behind("RETENTION") {
        let retention_ms = integer(rest).or_error("ERR TSDB: Couldn't parse RETENTION")?;
        options.retention_ms = retention_ms.try_into().ok().or_error("TSDB: Couldn't parse RETENTION")?;
    }
    if let Some(rest) = keywords.behind("CHUNK_SIZE") {
        let bytes = integer(rest).or_error("ERR TSDB: Couldn't parse CHUNK_SIZE")?;
        options.chunk_bytes = valid_chunk_bytes(bytes).or_error(BAD_CHUNK_SIZE)?;
    }
    match keywords.behind("ENCODING") {
        Some([]) => return Err(arity_error(command)),
        Some([name, ..]) if is(name, "COMPRESSED") => options.is_compressed = true,
        Some([name, ..]) if is(name, "UNCOMPRESSED") => options.is_compressed = false,
        Some(_) => return Err(Stop::error("ERR TSDB: unknown ENCODING parameter")),
        None if keywords.has("COMPRESSED") => options.is_compressed = true,
        None => options.is_compressed &= !keywords.has("UNCOMPRESSED"),
    }
    options.duplicate_policy = keywords.policy("DUPLICATE_POLICY")?.or(options.duplicate_policy);
    if let Some(rest) = keywords.behind("IGNORE") {
        let bounds = integer(rest).zip(rest.get(1).and_then(|text| parse_score(text)));
        let (ignored_ms, difference) = bounds.or_error("ERR TSDB: Couldn't parse IGNORE")?;
        if ignored_ms < 0 || difference < 0.0 {
            return Err(Stop::error("ERR TSDB: IGNORE arguments cannot be negative"));
        }
        (options.ignored_ms, options.ignored_difference) = (ignored_ms.cast_unsigned(), difference);
    }
    Ok((options, labels))
}
