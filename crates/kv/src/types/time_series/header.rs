//! [`Header`]: the options of a series, and its links to other series.

use dstore_rdb::{Aggregator, CompactionRule, DuplicatePolicy, PartialAggregate, SeriesOptions};

use super::codec::{put_double, put_numbers, put_string, take_double, take_numbers, take_string};
use crate::eval::stop::Stop;

const IS_COMPRESSED: u64 = 1;
const HAS_LABELS: u64 = 2;
const HAS_SOURCE: u64 = 4;
const IGNORES_SAMPLES: u64 = 8;
const IS_RESTORED: u64 = 16;

/// Each write logs the header, so it must stay short.
const LINK_BYTES_MAX: usize = 256 << 10;
/// The bytes of a rule besides its destination, at most.
const RULE_BYTES_MAX: usize = 80;

/// The part of a head before the samples.
#[derive(Clone)]
pub(super) struct Header {
    pub(super) options: SeriesOptions,
    pub(super) has_labels: bool,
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
            return Err(Stop::error("ERR TSDB: the rules of a series may have 256 KiB"));
        }
        Ok(())
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let options = &self.options;
        let ignores_samples = options.ignored_ms != 0 || options.ignored_difference != 0.0;
        let flags = u64::from(options.is_compressed) * IS_COMPRESSED
            + u64::from(self.has_labels) * HAS_LABELS
            + u64::from(self.source.is_some()) * HAS_SOURCE
            + u64::from(ignores_samples) * IGNORES_SAMPLES
            + u64::from(self.is_restored) * IS_RESTORED;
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
        let rules = (0..rule_count).map(|_| decode_rule(bytes)).collect::<Option<_>>()?;
        Some(Header {
            options,
            has_labels: flags & HAS_LABELS != 0,
            is_restored: flags & IS_RESTORED != 0,
            source,
            rules,
        })
    }
}

fn encode_rule(rule: &CompactionRule, out: &mut Vec<u8>) {
    let PartialAggregate { count, value, second, begin_ms, last_ms } = rule.partial;
    put_string(out, &rule.destination);
    let open_bucket = rule.open_bucket_ms.map_or(0, |start_ms| start_ms + 1);
    put_numbers(out, [rule.aggregator as u64, rule.bucket_ms, rule.alignment_ms, open_bucket]);
    put_numbers(out, [count, begin_ms, last_ms]);
    put_double(out, value);
    put_double(out, second);
}

fn decode_rule(bytes: &mut &[u8]) -> Option<CompactionRule> {
    let destination = take_string(bytes)?.to_vec();
    let [aggregator, bucket_ms, alignment_ms, open_bucket, count, begin_ms, last_ms] = take_numbers(bytes)?;
    let partial =
        PartialAggregate { count, value: take_double(bytes)?, second: take_double(bytes)?, begin_ms, last_ms };
    let (aggregator, open_bucket_ms) = (Aggregator::numbered(aggregator)?, open_bucket.checked_sub(1));
    Some(CompactionRule { destination, aggregator, bucket_ms, alignment_ms, open_bucket_ms, partial })
}
