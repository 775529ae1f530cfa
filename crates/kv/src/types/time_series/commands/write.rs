//! TS.ADD, TS.MADD, TS.INCRBY, TS.DECRBY and TS.DEL.

use dstore_rdb::{DuplicatePolicy, Sample};
use dstore_resp::{CommandId, Reply};

use super::arguments::{Keywords, OrError, arity_error, parse_natural, parse_times};
use super::create::create_for_write;
use super::replies::integer;
use crate::eval::deadline::trusted_time_ms;
use crate::eval::evaluation::{Command, Evaluation};
use crate::eval::number::parse_i64;
use crate::eval::stop::Stop;
use crate::types::time_series::compaction::SeriesWriter;
use crate::types::time_series::{Opened, Series, WRONG_TYPE};
use crate::types::zset::bounds::parse_score;

const NOT_A_SERIES: &str = "ERR TSDB: the key is not a TSDB key";
const BAD_TIME: &str = "ERR TSDB: invalid timestamp";

/// `TS.ADD key timestamp value [ON_DUPLICATE policy] [option ...]`
pub(crate) fn add(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let (name, keywords) = (&command.args[1], Keywords(&command.args[4..]));
    let sample = parse_sample(evaluation, &command.args[2], &command.args[3])?;
    let (mut writer, mut on_duplicate) = (SeriesWriter::default(), None);
    match Series::open(evaluation, name)? {
        Opened::Found(series) => {
            on_duplicate = keywords.policy("ON_DUPLICATE")?;
            writer.insert(series);
        }
        Opened::Missing(slot) => create_for_write(evaluation, command, keywords, slot, &mut writer)?,
        Opened::OtherType => return Err(Stop::error(NOT_A_SERIES)),
    }
    let time_ms = writer.add(evaluation, name, sample, on_duplicate)?;
    evaluation.tell_of_module(name, "ts.add");
    writer.store(evaluation).map(|()| integer(time_ms))
}

/// `TS.MADD key timestamp value [key timestamp value ...]`. A sample that is refused does not affect the others.
pub(crate) fn add_many(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let (triples, []) = command.args[1..].as_chunks::<3>() else { return Err(arity_error(command)) };
    let (mut writer, mut replies) = (SeriesWriter::default(), Vec::with_capacity(triples.len()));
    for [name, time, value] in triples {
        let added = parse_sample(evaluation, time, value).and_then(|sample| {
            writer.open(evaluation, name)?.then_some(()).or_error(NOT_A_SERIES)?;
            writer.add(evaluation, name, sample, None)
        });
        replies.push(match added {
            Ok(time_ms) => integer(time_ms),
            Err(Stop::Reply(error)) => error,
            Err(stop) => return Err(stop),
        });
    }
    for [name, ..] in triples {
        evaluation.tell_of_module(name, "ts.add");
    }
    writer.store(evaluation).map(|()| Reply::Array(replies))
}

/// `TS.INCRBY key amount [TIMESTAMP timestamp] [option ...]` and TS.DECRBY
pub(crate) fn increment(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let (name, keywords) = (&command.args[1], Keywords(&command.args[3..]));
    let (mut writer, mut last) = (SeriesWriter::default(), Sample::default());
    match Series::open(evaluation, name)? {
        Opened::Found(series) => {
            last = series.samples.last().unwrap_or_default();
            writer.insert(series);
        }
        Opened::Missing(slot) => create_for_write(evaluation, command, keywords, slot, &mut writer)?,
        Opened::OtherType => return Err(Stop::error(WRONG_TYPE)),
    }
    let amount = parse_score(&command.args[2]).or_error("ERR TSDB: invalid increase/decrease value")?;
    let time_ms = match keywords.behind("TIMESTAMP") {
        Some([time, ..]) if time != "*" => parse_natural(time).or_error(BAD_TIME)?,
        Some([]) => return Err(Stop::error(BAD_TIME)),
        _ => trusted_time_ms(evaluation)?,
    };
    if time_ms < last.time_ms {
        return Err(Stop::error("TSDB: timestamp must be equal to or higher than the maximum existing timestamp"));
    }
    if last.value.is_nan() {
        return Err(Stop::error("ERR TSDB: cannot increment/decrement NaN value"));
    }
    let value = if command.spec.id == CommandId::TsIncrBy { last.value + amount } else { last.value - amount };
    let time_ms = writer.add(evaluation, name, Sample { time_ms, value }, Some(DuplicatePolicy::Last))?;
    evaluation.tell_of_module(name, command.spec.full_name);
    writer.store(evaluation).map(|()| integer(time_ms))
}

/// `TS.DEL key from to`
pub(crate) fn delete(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let (name, times) = (&command.args[1], parse_times(&command.args[2], &command.args[3])?);
    let mut writer = SeriesWriter::default();
    writer.insert(Series::existing(evaluation, name)?);
    let removed = writer.remove(evaluation, name, times)?;
    evaluation.tell_of_module(name, "ts.del");
    writer.store(evaluation).map(|()| integer(removed))
}

fn parse_sample(evaluation: &Evaluation<'_>, time: &[u8], value: &[u8]) -> Result<Sample, Stop> {
    let value = str::from_utf8(value).ok().and_then(|text| text.parse::<f64>().ok());
    let value = value.filter(|value| !value.is_infinite()).or_error("ERR TSDB: invalid value")?;
    if time == b"*" {
        return Ok(Sample { time_ms: trusted_time_ms(evaluation)?, value });
    }
    let time_ms = parse_i64(time).or_error(BAD_TIME)?.try_into().ok();
    Ok(Sample { time_ms: time_ms.or_error("ERR TSDB: invalid timestamp, must be a nonnegative integer")?, value })
}
