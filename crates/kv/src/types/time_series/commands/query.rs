//! [`RangeQuery`]: the options of TS.RANGE and its relatives, and the rows that they give.

use std::ops::{ControlFlow, RangeInclusive};

use bytes::Bytes;
use dstore_rdb::Sample;
use dstore_resp::CommandId;
use dstore_storage::Direction;

use super::arguments::{Keywords, OrError, arity_error, is, parse_aggregation, parse_natural, parse_times};
use crate::eval::evaluation::{Command, Evaluation};
use crate::eval::number::parse_i64;
use crate::eval::stop::Stop;
use crate::types::time_series::Series;
use crate::types::time_series::aggregate::Bucketing;
use crate::types::time_series::buckets::Aggregation;
use crate::types::time_series::compaction::open_sample;
use crate::types::time_series::selection::Selection;
use crate::types::zset::bounds::parse_score;

/// What the meter charges for a row.
const ROW_COST: usize = 100;

/// See the [module](self).
pub(super) struct RangeQuery {
    times: RangeInclusive<u64>,
    pub(super) direction: Direction,
    is_latest: bool,
    /// The most rows.
    pub(super) count: usize,
    /// The times of FILTER_BY_TS, in order.
    listed_ms: Option<Vec<u64>>,
    values: Option<RangeInclusive<f64>>,
    pub(super) aggregation: Option<Aggregation>,
}

impl RangeQuery {
    /// Parses the arguments from the two times on.
    pub(super) fn parse(command: Command<'_>, args: &[Bytes]) -> Result<RangeQuery, Stop> {
        let (times, keywords) = (parse_times(&args[0], &args[1])?, Keywords(&args[2..]));
        let is_reversed = matches!(command.spec.id, CommandId::TsRevRange | CommandId::TsMRevRange);
        let count = parse_count(keywords)?;
        let mut aggregation = keywords.behind("AGGREGATION").map(|rest| parse_buckets(command, rest)).transpose()?;
        if let Some(rest) = keywords.behind("ALIGN") {
            let alignment_ms = match rest.first().ok_or_else(|| arity_error(command))? {
                word if is(word, "start") || word == "-" => parse_natural(&args[0])
                    .ok_or("ERR TSDB: start alignment can only be used with explicit start timestamp"),
                word if is(word, "end") || word == "+" => parse_natural(&args[1])
                    .ok_or("ERR TSDB: end alignment can only be used with explicit end timestamp"),
                time => Ok(parse_natural(time).or_error("ERR TSDB: unknown ALIGN parameter")?),
            };
            let aggregation =
                aggregation.as_mut().or_error("ERR TSDB: ALIGN parameter can only be used with AGGREGATION")?;
            aggregation.bucketing.alignment_ms = alignment_ms.map_err(Stop::error)?;
        }
        Ok(RangeQuery {
            times,
            direction: if is_reversed { Direction::Backward } else { Direction::Forward },
            is_latest: keywords.has("LATEST"),
            count,
            values: keywords.behind("FILTER_BY_VALUE").map(parse_values).transpose()?,
            listed_ms: keywords.behind("FILTER_BY_TS").map(parse_listed_times).transpose()?,
            aggregation,
        })
    }

    /// Gives `sink` the rows of a series.
    pub(super) fn each_row<'a>(
        &self,
        evaluation: &Evaluation<'a>,
        series: &Series<'a>,
        mut sink: impl FnMut(u64, &[f64]) -> Result<(), Stop>,
    ) -> Result<(), Stop> {
        let mut left = self.count;
        let mut counted = |time_ms: u64, values: &[f64]| {
            evaluation.spend(ROW_COST)?;
            sink(time_ms, values)?;
            left -= 1;
            Ok(if left == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        };
        let times = series.retained_from_ms().max(*self.times.start())..=*self.times.end();
        let is_newest = |open: &Sample| series.samples.last().is_none_or(|last| last.time_ms < open.time_ms);
        let latest = if self.is_latest { latest(evaluation, series)?.filter(is_newest) } else { None };
        if self.count == usize::MAX && self.listed_ms.is_none() {
            series.samples.expect(&times)?;
        }
        let selection =
            Selection { series, latest, listed_ms: self.listed_ms.as_deref(), values: self.values.as_ref() };
        match self.aggregation.as_ref().filter(|_| !times.is_empty()) {
            Some(aggregation) => selection.aggregate(aggregation, times, self.direction, &mut counted),
            None => selection.visit(times, self.direction, |it| counted(it.time_ms, &[it.value])).map(drop),
        }
    }
}

/// The open bucket of the rule that writes to a series.
pub(super) fn latest<'a>(evaluation: &Evaluation<'a>, series: &Series<'a>) -> Result<Option<Sample>, Stop> {
    let Some(source) = series.source(evaluation)? else { return Ok(None) };
    source.rule_for(series).map_or(Ok(None), |rule| open_sample(&source.samples, rule))
}

fn parse_count(keywords: Keywords<'_>) -> Result<usize, Stop> {
    // `count` is also an aggregator, a reducer, and perhaps a label.
    let is_value =
        |at: usize| at > 0 && ["AGGREGATION", "REDUCE", "GROUPBY"].iter().any(|it| is(&keywords.0[at - 1], it));
    let Some(at) = (0..keywords.0.len()).find(|at| is(&keywords.0[*at], "COUNT") && !is_value(*at)) else {
        return Ok(usize::MAX);
    };
    let text = keywords.0.get(at + 1).or_error("ERR TSDB: COUNT argument is missing")?;
    let count = parse_i64(text).or_error("ERR TSDB: Couldn't parse COUNT")?;
    usize::try_from(count).ok().filter(|count| *count > 0).or_error("ERR TSDB: Invalid COUNT value")
}

/// Parses the arguments behind AGGREGATION.
fn parse_buckets(command: Command<'_>, rest: &[Bytes]) -> Result<Aggregation, Stop> {
    let ((aggregators, duration_ms), keywords) = (parse_aggregation(rest)?, Keywords(rest));
    let empty_at = keywords.position("EMPTY");
    if empty_at.is_some_and(|at| at != 2 && at != 4) {
        return Err(Stop::error("ERR TSDB: EMPTY flag should be the 3rd or 5th flag after AGGREGATION flag"));
    }
    let reported_after_ms = match keywords.position("BUCKETTIMESTAMP") {
        None => 0,
        Some(at @ (2 | 3)) => match &rest.get(at + 1).ok_or_else(|| arity_error(command))?.to_ascii_lowercase()[..] {
            b"start" | b"low" | b"-" => 0,
            b"mid" | b"~" => duration_ms / 2,
            b"end" | b"high" | b"+" => duration_ms,
            _ => return Err(Stop::error("ERR TSDB: unknown BUCKETTIMESTAMP parameter")),
        },
        Some(_) => {
            return Err(Stop::error(
                "ERR TSDB: BUCKETTIMESTAMP flag should be the 3rd or 4th flag after AGGREGATION flag",
            ));
        }
    };
    let bucketing = Bucketing { duration_ms, alignment_ms: 0 };
    Ok(Aggregation { aggregators, bucketing, reported_after_ms, reports_empty: empty_at.is_some() })
}

fn parse_values(rest: &[Bytes]) -> Result<RangeInclusive<f64>, Stop> {
    let [min, max] = rest.first_chunk().or_error("ERR TSDB: FILTER_BY_VALUE one or more arguments are missing")?;
    let min = parse_score(min).or_error("ERR TSDB: Couldn't parse MIN")?;
    Ok(min..=parse_score(max).or_error("ERR TSDB: Couldn't parse MAX")?)
}

fn parse_listed_times(rest: &[Bytes]) -> Result<Vec<u64>, Stop> {
    let mut listed_ms = Vec::from_iter(rest.iter().map_while(|text| parse_natural(text)));
    listed_ms.sort_unstable();
    listed_ms.dedup();
    (!listed_ms.is_empty()).then_some(listed_ms).or_error("ERR TSDB: FILTER_BY_TS one or more arguments are missing")
}
