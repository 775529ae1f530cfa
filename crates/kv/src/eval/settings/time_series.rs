//! [`TimeSeriesDefaults`]: the settings of CONFIG SET that new time series get.

use dstore_rdb::{Aggregator, DuplicatePolicy, SeriesOptions};

use crate::eval::settings::tuning::NumberForm;

pub(crate) const BAD_CHUNK_SIZE: &str =
    "ERR TSDB: CHUNK_SIZE value must be a multiple of 8 in the range [48 .. 1048576]";

/// The most rules of `ts-compaction-policy`. Each creates a series beside every new one.
const RULES_MAX: usize = 64;
const DURATION: NumberForm = NumberForm::Integer(0, i64::MAX);

/// A rule of `ts-compaction-policy`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DefaultRule {
    pub(crate) aggregator: Aggregator,
    pub(crate) bucket_ms: u64,
    /// That of the destination.
    pub(crate) retention_ms: u64,
    pub(crate) alignment_ms: u64,
}

impl DefaultRule {
    /// Parses `aggregator:duration:retention[:alignment]`.
    fn parse(text: &str) -> Option<DefaultRule> {
        let (aggregator, durations) = text.split_once(':')?;
        let (bucket_ms, retention_ms, alignment_ms) =
            match durations.split(':').map(parse_duration).collect::<Option<Vec<_>>>()?[..] {
                [bucket_ms @ (1..), retention_ms] => (bucket_ms, retention_ms, 0),
                [bucket_ms @ (1..), retention_ms, alignment_ms] => (bucket_ms, retention_ms, alignment_ms),
                _ => return None,
            };
        Some(DefaultRule {
            aggregator: Aggregator::named(aggregator.as_bytes())?,
            bucket_ms,
            retention_ms,
            alignment_ms,
        })
    }
}

/// Parses a number with a unit, as in `30s`. Minutes are `M`, and milliseconds `m`.
fn parse_duration(text: &str) -> Option<u64> {
    let (number, unit) = text.split_at_checked(text.find(|char: char| !char.is_ascii_digit()).unwrap_or(text.len()))?;
    let unit_ms = match unit {
        "" if number == "0" => 0,
        "m" => 1,
        "s" | "S" => 1000,
        "M" => 60_000,
        "h" | "H" => 3_600_000,
        "d" | "D" => 86_400_000,
        _ => return None,
    };
    number.parse::<i64>().ok()?.checked_mul(unit_ms).map(i64::cast_unsigned)
}

/// The size of chunks, if Redis allows it.
pub(crate) fn valid_chunk_bytes(bytes: i64) -> Option<u32> {
    u32::try_from(bytes).ok().filter(|bytes| SeriesOptions::CHUNK_BYTES.contains(bytes) && bytes.is_multiple_of(8))
}

/// The options and the rules that a new time series gets.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TimeSeriesDefaults {
    options: SeriesOptions,
    /// `ts-compaction-policy` as it was set.
    compaction_policy: String,
    rules: Vec<DefaultRule>,
}

/// The ignored difference is never NaN.
impl Eq for TimeSeriesDefaults {}

impl TimeSeriesDefaults {
    /// The names of the settings.
    pub const NAMES: [&str; 7] = [
        "ts-chunk-size-bytes",
        "ts-compaction-policy",
        "ts-duplicate-policy",
        "ts-encoding",
        "ts-ignore-max-time-diff",
        "ts-ignore-max-val-diff",
        "ts-retention-policy",
    ];

    /// The options of a series that a client creates. `ts-encoding` does not apply to it.
    pub(crate) fn options(&self) -> SeriesOptions {
        SeriesOptions { is_compressed: true, ..self.options }
    }

    /// The options of the destinations that `ts-compaction-policy` creates.
    pub(crate) fn destination_options(&self) -> SeriesOptions {
        self.options
    }

    pub(crate) fn rules(&self) -> &[DefaultRule] {
        &self.rules
    }

    /// Changes a setting. None if there is no such setting; an error if the value is invalid.
    pub(crate) fn set(&mut self, name: &str, value: &[u8]) -> Option<Result<(), String>> {
        let (options, text) = (&mut self.options, String::from_utf8_lossy(value));
        Some(match name {
            "ts-chunk-size-bytes" => DURATION.parse(value).and_then(|bytes| {
                options.chunk_bytes = valid_chunk_bytes(bytes).ok_or(&BAD_CHUNK_SIZE["ERR ".len()..])?;
                Ok(())
            }),
            "ts-compaction-policy" => {
                let rules: Option<Vec<_>> =
                    text.split(';').filter(|rule| !rule.is_empty()).map(DefaultRule::parse).collect();
                let rules = rules.filter(|rules| rules.len() <= RULES_MAX);
                let rules = rules.ok_or_else(|| format!("Invalid compaction policy: {text}"));
                rules.map(|rules| (self.rules, self.compaction_policy) = (rules, text.into_owned()))
            }
            "ts-duplicate-policy" => DuplicatePolicy::named(value)
                .map(|policy| options.duplicate_policy = Some(policy))
                .ok_or_else(|| format!("Invalid duplicate policy: {text}")),
            "ts-encoding" => ["uncompressed", "compressed"]
                .iter()
                .position(|known| text.eq_ignore_ascii_case(known))
                .map(|at| options.is_compressed = at == 1)
                .ok_or_else(|| format!("Invalid encoding: {text}")),
            "ts-ignore-max-time-diff" => DURATION.parse(value).map(|ms| options.ignored_ms = ms.cast_unsigned()),
            "ts-ignore-max-val-diff" => text
                .parse()
                .ok()
                .filter(|difference| (0.0..=f64::MAX).contains(difference))
                .map(|difference| options.ignored_difference = difference)
                .ok_or_else(|| format!("Invalid value for `{name}`")),
            "ts-retention-policy" => DURATION.parse(value).map(|ms| options.retention_ms = ms.cast_unsigned()),
            _ => return None,
        })
    }

    /// All settings with their values, for CONFIG GET.
    pub fn list(&self) -> impl Iterator<Item = (&'static str, String)> {
        let options = &self.options;
        TimeSeriesDefaults::NAMES.into_iter().zip([
            options.chunk_bytes.to_string(),
            self.compaction_policy.clone(),
            options.duplicate_policy.unwrap_or_default().name().to_owned(),
            if options.is_compressed { "compressed" } else { "uncompressed" }.to_owned(),
            options.ignored_ms.to_string(),
            options.ignored_difference.to_string(),
            options.retention_ms.to_string(),
        ])
    }
}
