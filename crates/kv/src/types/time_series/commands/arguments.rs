//! [`Keywords`]: the options of a command for time series. As in Redis, they may stand anywhere, and unknown words are ignored.

use bytes::Bytes;
use dstore_rdb::{Aggregator, DuplicatePolicy};
use smallvec::SmallVec;

use crate::eval::evaluation::Command;
use crate::eval::number::parse_i64;
use crate::eval::stop::Stop;
use crate::types::time_series::buckets::AGGREGATORS_MAX;
use crate::types::time_series::samples::ALL_TIMES;

/// The arguments behind the fixed ones.
#[derive(Clone, Copy)]
pub(super) struct Keywords<'r>(pub(super) &'r [Bytes]);

impl<'r> Keywords<'r> {
    pub(super) fn position(self, keyword: &str) -> Option<usize> {
        self.0.iter().position(|arg| is(arg, keyword))
    }

    pub(super) fn has(self, keyword: &str) -> bool {
        self.position(keyword).is_some()
    }

    /// The arguments behind the first occurrence of a keyword.
    pub(super) fn behind(self, keyword: &str) -> Option<&'r [Bytes]> {
        self.position(keyword).map(|at| &self.0[at + 1..])
    }

    /// The duplicate policy behind a keyword.
    pub(super) fn policy(self, keyword: &str) -> Result<Option<DuplicatePolicy>, Stop> {
        let Some(rest) = self.behind(keyword) else { return Ok(None) };
        let name = rest.first().or_error("ERR TSDB: Couldn't parse DUPLICATE_POLICY")?;
        DuplicatePolicy::named(name).or_error("ERR TSDB: Unknown DUPLICATE_POLICY").map(Some)
    }
}

/// Turns a missing thing into an error reply.
pub(super) trait OrError<T> {
    fn or_error(self, text: &'static str) -> Result<T, Stop>;
}

impl<T> OrError<T> for Option<T> {
    fn or_error(self, text: &'static str) -> Result<T, Stop> {
        self.ok_or_else(|| Stop::error(text))
    }
}

pub(super) fn is(arg: &[u8], keyword: &str) -> bool {
    arg.eq_ignore_ascii_case(keyword.as_bytes())
}

pub(super) fn arity_error(command: Command<'_>) -> Stop {
    Stop::Reply(command.spec.arity_error())
}

/// Parses an integer from 0 to `i64::MAX`.
pub(super) fn parse_natural(text: &[u8]) -> Option<u64> {
    parse_i64(text)?.try_into().ok()
}

/// Parses both ends of a span of times.
pub(super) fn parse_times(from: &[u8], to: &[u8]) -> Result<std::ops::RangeInclusive<u64>, Stop> {
    let from_ms = if from == b"-" { Some(*ALL_TIMES.start()) } else { parse_natural(from) };
    let to_ms = if to == b"+" { Some(*ALL_TIMES.end()) } else { parse_natural(to) };
    Ok(from_ms.or_error("ERR TSDB: wrong fromTimestamp")?..=to_ms.or_error("ERR TSDB: wrong toTimestamp")?)
}

/// Parses the arguments behind AGGREGATION: the aggregators, and the duration of a bucket.
pub(super) fn parse_aggregation(rest: &[Bytes]) -> Result<(SmallVec<[Aggregator; AGGREGATORS_MAX]>, u64), Stop> {
    let duration_ms = rest.get(1).and_then(|text| parse_i64(text)).or_error("ERR TSDB: Couldn't parse AGGREGATION")?;
    let mut aggregators = SmallVec::new();
    for name in rest[0].split(|byte| *byte == b',') {
        if name.is_empty() {
            return Err(Stop::error("ERR TSDB: Empty aggregation type in list"));
        }
        if aggregators.len() == AGGREGATORS_MAX {
            return Err(Stop::error("ERR TSDB: Too many aggregation types"));
        }
        aggregators.push(Aggregator::named(name).or_error("ERR TSDB: Unknown aggregation type")?);
    }
    let duration_ms = u64::try_from(duration_ms).ok().filter(|duration_ms| *duration_ms > 0);
    Ok((aggregators, duration_ms.or_error("ERR TSDB: bucketDuration must be greater than zero")?))
}
