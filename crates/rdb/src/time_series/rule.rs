//! [`CompactionRule`]: aggregates the buckets of one series into another.

use super::INVALID;
use crate::error::RdbError;
use crate::module::{ModuleParts, ModuleWriter};

/// Before this version of the encoding, the state of `sum`, `last` and `count` ends with a flag, as that of `first` does.
const NO_FLAG_VERSION: u16 = 7;

/// How the samples of a bucket become one value. The numbers are those of Redis.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
#[expect(missing_docs, reason = "the names are those of Redis's documentation")]
pub enum Aggregator {
    Min = 1,
    Max,
    Sum,
    Avg,
    Count,
    First,
    Last,
    Range,
    StdP,
    StdS,
    VarP,
    VarS,
    /// The time-weighted average.
    Twa,
    CountNan,
    CountAll,
}

impl Aggregator {
    const ALL: [(Aggregator, &str); 15] = [
        (Aggregator::Min, "min"),
        (Aggregator::Max, "max"),
        (Aggregator::Sum, "sum"),
        (Aggregator::Avg, "avg"),
        (Aggregator::Count, "count"),
        (Aggregator::First, "first"),
        (Aggregator::Last, "last"),
        (Aggregator::Range, "range"),
        (Aggregator::StdP, "std.p"),
        (Aggregator::StdS, "std.s"),
        (Aggregator::VarP, "var.p"),
        (Aggregator::VarS, "var.s"),
        (Aggregator::Twa, "twa"),
        (Aggregator::CountNan, "countnan"),
        (Aggregator::CountAll, "countall"),
    ];

    /// Finds one by its name, ignoring case.
    pub fn named(name: &[u8]) -> Option<Aggregator> {
        Aggregator::ALL.iter().find(|(_, known)| name.eq_ignore_ascii_case(known.as_bytes())).map(|(one, _)| *one)
    }

    /// Finds one by its number.
    pub fn numbered(number: u64) -> Option<Aggregator> {
        Aggregator::ALL.iter().map(|(one, _)| *one).find(|one| *one as u64 == number)
    }

    /// Whether it is a variance or a standard deviation.
    pub fn is_variance(self) -> bool {
        matches!(self, Aggregator::StdP | Aggregator::StdS | Aggregator::VarP | Aggregator::VarS)
    }

    /// Its name, in lower case.
    pub fn name(self) -> &'static str {
        Aggregator::ALL[self as usize - 1].1
    }
}

/// What an aggregator remembers of the samples of a bucket.
///
/// | aggregator | `value` | `second` |
/// |---|---|---|
/// | min, max, first, last, sum | the result | |
/// | avg | the sum, or the mean once the sum has overflowed | 1 if it has |
/// | range | the maximum | the minimum |
/// | deviations and variances | the sum | the sum of squares |
/// | twa | the area from `begin_ms` to `last_ms` | the value at `last_ms` |
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct PartialAggregate {
    /// The number of samples. Aggregators that do not need it may keep 1 for any number.
    pub count: u64,
    /// See the table.
    pub value: f64,
    /// See the table.
    pub second: f64,
    /// See the table.
    pub begin_ms: u64,
    /// See the table.
    pub last_ms: u64,
    /// If `value` is a sum or an area: what its additions have lost by rounding. A payload has no field for it.
    pub rounding_error: f64,
    /// For deviations and variances: the sum of the squared differences between any two samples. It is `count²` times the variance, and
    /// keeps its precision when the mean is large. None if only `value` and `second` are known, as from a payload.
    pub squared_differences: Option<f64>,
}

/// A rule of a source series.
#[derive(Clone, Debug, PartialEq)]
pub struct CompactionRule {
    /// The key that gets a sample for each bucket.
    pub destination: Vec<u8>,
    /// What that sample holds.
    pub aggregator: Aggregator,
    /// The duration of a bucket, from 1 to `i64::MAX`.
    pub bucket_ms: u64,
    /// A time at which a bucket begins.
    pub alignment_ms: u64,
    /// The start of the bucket that is not written to the destination yet. None before the first sample.
    pub open_bucket_ms: Option<u64>,
    /// The samples of that bucket.
    pub partial: PartialAggregate,
}

impl CompactionRule {
    pub(super) fn read(parts: &mut ModuleParts<'_>) -> Result<CompactionRule, RdbError> {
        let (destination, bucket_ms, alignment_ms) = (parts.string()?, parts.integer()?, parts.integer()?);
        let aggregator = Aggregator::numbered(parts.integer()?).ok_or(INVALID)?;
        let open_bucket_ms = Some(parts.integer()?).filter(|start_ms| *start_ms != u64::MAX);
        let partial = Some(read_partial(aggregator, parts)?).filter(|partial| partial.count > 0);
        let partial = open_bucket_ms.and(partial).unwrap_or_default();
        let numbers = [bucket_ms, alignment_ms, open_bucket_ms.unwrap_or(0), partial.count];
        if bucket_ms == 0 || numbers.iter().any(|number| i64::try_from(*number).is_err()) {
            return Err(INVALID);
        }
        Ok(CompactionRule { destination, aggregator, bucket_ms, alignment_ms, open_bucket_ms, partial })
    }

    pub(super) fn write(&self, parts: &mut ModuleWriter) {
        parts.string(&self.destination);
        parts.integers([self.bucket_ms, self.alignment_ms, self.aggregator as u64]);
        // The state of a sum cannot tell that its bucket has only NaN.
        parts.integer(self.open_bucket_ms.filter(|_| self.partial.count > 0).unwrap_or(u64::MAX));
        let PartialAggregate { count, value, second, begin_ms, last_ms, rounding_error, .. } = self.partial;
        let mut doubles = |doubles: &[f64]| doubles.iter().for_each(|double| parts.double(*double));
        match self.aggregator {
            Aggregator::Min | Aggregator::Max | Aggregator::Range if count == 0 => doubles(&[f64::MIN, f64::MAX]),
            Aggregator::Min => doubles(&[f64::MIN, value]),
            Aggregator::Max => doubles(&[value, f64::MAX]),
            Aggregator::Range => doubles(&[value, second]),
            Aggregator::Sum => doubles(&[value + rounding_error]),
            Aggregator::Last => doubles(&[value]),
            Aggregator::Count | Aggregator::CountNan | Aggregator::CountAll => doubles(&[count as f64]),
            Aggregator::Avg => {
                doubles(&[value + rounding_error, count as f64]);
                parts.integer((second != 0.0).into());
            }
            Aggregator::First => {
                doubles(&[value]);
                parts.integer((count == 0).into());
            }
            Aggregator::StdP | Aggregator::StdS | Aggregator::VarP | Aggregator::VarS => {
                doubles(&[value, second]);
                parts.integer(count);
            }
            Aggregator::Twa => {
                doubles(&[value]);
                parts.integer(last_ms);
                parts.double(second);
                let start_ms = self.open_bucket_ms.unwrap_or(0);
                let end_ms = self.open_bucket_ms.map_or(0, |start_ms| start_ms + self.bucket_ms);
                let is_first_bucket = count == 0 || begin_ms > start_ms;
                parts.integers([start_ms, end_ms, begin_ms, last_ms, is_first_bucket.into(), count, 0]);
            }
        }
    }
}

fn read_partial(aggregator: Aggregator, parts: &mut ModuleParts<'_>) -> Result<PartialAggregate, RdbError> {
    let one = PartialAggregate { count: 1, value: parts.double()?, ..PartialAggregate::default() };
    if parts.version() < NO_FLAG_VERSION && matches!(aggregator, Aggregator::Sum | Aggregator::Last | Aggregator::Count)
    {
        // The rule's open bucket already tells whether there is a sample.
        parts.integer()?;
    }
    Ok(match aggregator {
        Aggregator::Sum | Aggregator::Last => one,
        Aggregator::Min => PartialAggregate { value: parts.double()?, ..one },
        Aggregator::Max => parts.double().map(|_| one)?,
        Aggregator::Range => PartialAggregate { second: parts.double()?, ..one },
        Aggregator::Count | Aggregator::CountNan | Aggregator::CountAll => {
            PartialAggregate { count: one.value as u64, ..PartialAggregate::default() }
        }
        Aggregator::Avg => {
            PartialAggregate { count: parts.double()? as u64, second: f64::from(parts.integer()? != 0), ..one }
        }
        Aggregator::First => PartialAggregate { count: (parts.integer()? == 0).into(), ..one },
        Aggregator::StdP | Aggregator::StdS | Aggregator::VarP | Aggregator::VarS => {
            PartialAggregate { second: parts.double()?, count: parts.integer()?, ..one }
        }
        Aggregator::Twa => {
            let (last_ms, second) = (parts.integer()?, parts.double()?);
            let [_start_ms, _end_ms, begin_ms, _last_ms, _is_first_bucket, count, _is_reversed] = parts.integers()?;
            PartialAggregate { count, second, begin_ms, last_ms, ..one }
        }
    })
}
