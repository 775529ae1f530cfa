//! [`Header`]: the options of a series, and its links to other series.

use dstore_rdb::{Aggregator, CompactionRule, DuplicatePolicy, PartialAggregate, SeriesOptions};

use super::codec::{put_double, put_numbers, put_string, take_double, take_numbers, take_string};
use crate::eval::own_error::OwnError;
use crate::eval::stop::Stop;

const IS_COMPRESSED: u64 = 1;
const HAS_LABELS: u64 = 2;
const HAS_SOURCE: u64 = 4;
const IGNORES_SAMPLES: u64 = 8;
const IS_RESTORED: u64 = 16;
// Release 0.2.0 drops the next two flags when it writes a head. It does not update what they announce.
const HAS_SQUARED_DIFFERENCES: u64 = 32;
const HAS_FREED_BUCKETS: u64 = 64;

/// Each write logs the header, so it must stay short.
const LINK_BYTES_MAX: usize = 256 << 10;
/// The bytes of a rule besides its destination, at most.
const RULE_BYTES_MAX: usize = 80;
/// The bits of a twa rule's count. Twa only asks whether it is 0 or 1, so the bits above are free.
const TWA_COUNT_BITS: u32 = 31;

/// The part of a head before the samples.
#[derive(Clone)]
pub(super) struct Header {
    pub(super) options: SeriesOptions,
    pub(super) has_labels: bool,
    /// Whether the series has a valid record in the table `FreedBuckets`.
    pub(super) has_freed_buckets: bool,
    /// Whether the series is as RESTORE has made it. Then its links may be meant for the name that a RENAME will give it.
    pub(super) is_restored: bool,
    /// The series that had a rule for this one when it was last looked at.
    pub(super) source: Option<Vec<u8>>,
    /// The rules, oldest first. Their destinations may be gone.
    pub(super) rules: Vec<CompactionRule>,
}

impl Header {
    pub(super) fn check_size(&self) -> Result<(), Stop> {
        let rule_bytes: usize = self.rules.iter().map(|rule| rule.destination.len() + RULE_BYTES_MAX).sum();
        if rule_bytes + self.source.as_ref().map_or(0, Vec::len) > LINK_BYTES_MAX {
            return Err(Stop::own(OwnError::SeriesSize, "ERR TSDB: the rules of a series may have 256 KiB"));
        }
        Ok(())
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let options = &self.options;
        let ignores_samples = options.ignored_ms != 0 || options.ignored_difference != 0.0;
        let has_differences = self.rules.iter().any(|rule| rule.partial.squared_differences.is_some());
        let flags = u64::from(options.is_compressed) * IS_COMPRESSED
            + u64::from(self.has_labels) * HAS_LABELS
            + u64::from(self.source.is_some()) * HAS_SOURCE
            + u64::from(ignores_samples) * IGNORES_SAMPLES
            + u64::from(self.is_restored) * IS_RESTORED
            + u64::from(has_differences) * HAS_SQUARED_DIFFERENCES
            + u64::from(self.has_freed_buckets) * HAS_FREED_BUCKETS;
        let policy = options.duplicate_policy.map_or(0, |policy| policy as u64);
        put_numbers(out, [flags, options.retention_ms, options.chunk_bytes.into(), policy, self.rules.len() as u64]);
        if ignores_samples {
            put_numbers(out, [options.ignored_ms]);
            put_double(out, options.ignored_difference);
        }
        if let Some(source) = &self.source {
            put_string(out, source);
        }
        for rule in &self.rules {
            encode_rule(rule, out);
        }
    }

    pub(super) fn decode(bytes: &mut &[u8]) -> Option<Header> {
        let [flags, retention_ms, chunk_bytes, policy, rule_count] = take_numbers(bytes)?;
        let ([ignored_ms], ignored_difference) =
            if flags & IGNORES_SAMPLES == 0 { ([0], 0.0) } else { (take_numbers(bytes)?, take_double(bytes)?) };
        let options = SeriesOptions {
            retention_ms,
            chunk_bytes: chunk_bytes.try_into().ok()?,
            is_compressed: flags & IS_COMPRESSED != 0,
            duplicate_policy: DuplicatePolicy::numbered(policy),
            ignored_ms,
            ignored_difference,
        };
        let source = if flags & HAS_SOURCE == 0 { None } else { Some(take_string(bytes)?.to_vec()) };
        let mut rules: Vec<_> = (0..rule_count).map(|_| decode_rule(bytes)).collect::<Option<_>>()?;
        if flags & HAS_SQUARED_DIFFERENCES == 0 {
            for rule in &mut rules {
                rule.partial.squared_differences = None;
            }
        }
        Some(Header {
            options,
            has_labels: flags & HAS_LABELS != 0,
            has_freed_buckets: flags & HAS_FREED_BUCKETS != 0,
            is_restored: flags & IS_RESTORED != 0,
            source,
            rules,
        })
    }
}

/// A rule has three words and two doubles, which is all that release 0.2.0 reads. Twa needs two words for times, and has its rounding error
/// above its count, as an `f32` share of the area. The other aggregators have the bits of two more doubles in those words.
pub(super) fn encode_rule(rule: &CompactionRule, out: &mut Vec<u8>) {
    let PartialAggregate { count, value, second, begin_ms, last_ms, rounding_error, squared_differences } =
        rule.partial;
    let words = if rule.aggregator == Aggregator::Twa {
        let share = if rounding_error == 0.0 { 0.0 } else { (rounding_error / value) as f32 };
        [count.min(1 << (TWA_COUNT_BITS - 1)) | (u64::from(share.to_bits()) << TWA_COUNT_BITS), begin_ms, last_ms]
    } else {
        [count, rounding_error.to_bits(), squared_differences.map_or(0, |sum| sum.to_bits().saturating_add(1))]
    };
    put_string(out, &rule.destination);
    let open_bucket = rule.open_bucket_ms.map_or(0, |start_ms| start_ms + 1);
    put_numbers(out, [rule.aggregator as u64, rule.bucket_ms, rule.alignment_ms, open_bucket]);
    put_numbers(out, words);
    put_double(out, value);
    put_double(out, second);
}

pub(super) fn decode_rule(bytes: &mut &[u8]) -> Option<CompactionRule> {
    let destination = take_string(bytes)?.to_vec();
    let [aggregator, bucket_ms, alignment_ms, open_bucket, count, words @ ..] = take_numbers::<7>(bytes)?;
    let (aggregator, open_bucket_ms) = (Aggregator::numbered(aggregator)?, open_bucket.checked_sub(1));
    let (value, second) = (take_double(bytes)?, take_double(bytes)?);
    let mut partial = PartialAggregate { count, value, second, ..PartialAggregate::default() };
    if aggregator == Aggregator::Twa {
        let share = f32::from_bits((count >> TWA_COUNT_BITS) as u32);
        partial.rounding_error = if share == 0.0 { 0.0 } else { f64::from(share) * value };
        partial.count = count % (1 << TWA_COUNT_BITS);
        [partial.begin_ms, partial.last_ms] = words;
    } else {
        partial.rounding_error = f64::from_bits(words[0]);
        partial.squared_differences = words[1].checked_sub(1).map(f64::from_bits);
    }
    Some(CompactionRule { destination, aggregator, bucket_ms, alignment_ms, open_bucket_ms, partial })
}
