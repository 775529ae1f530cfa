//! [`FreedBuckets`]: what the rules of a series remember of the samples that its retention has freed.
//!
//! A late sample makes a rule aggregate its bucket again, and the retention may have freed the first part of that bucket. So each rule has a
//! twin that takes the samples as they are freed. The twin's open bucket is that first part, and the stored samples are the rest.

use std::collections::BTreeMap;

use dstore_rdb::{Aggregator, CompactionRule, PartialAggregate, Sample};

use super::{SAMPLE_COST, advance};
use crate::eval::stop::Stop;
use crate::types::collection::records::Table;
use crate::types::time_series::Series;
use crate::types::time_series::aggregate::{Accumulator, Bucket};
use crate::types::time_series::codec::{put_numbers, take_numbers};
use crate::types::time_series::header::{decode_rule, encode_rule};

/// What a rule computes. Rules that agree in this share their twin, and a destination may be renamed.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Definition {
    aggregator: u8,
    bucket_ms: u64,
    alignment_ms: u64,
}

impl Definition {
    fn of(rule: &CompactionRule) -> Definition {
        Definition { aggregator: rule.aggregator as u8, bucket_ms: rule.bucket_ms, alignment_ms: rule.alignment_ms }
    }
}

/// See the [module](self).
#[derive(Default)]
pub(super) struct FreedBuckets {
    /// The time after the last freed sample. No stored sample is earlier.
    end_ms: u64,
    /// The twins have no destination.
    twins: BTreeMap<Definition, CompactionRule>,
}

impl FreedBuckets {
    /// A rule's aggregate of the freed samples of a bucket.
    pub(super) fn accumulator(&self, rule: &CompactionRule, bucket: Bucket) -> Accumulator {
        let twin = self.twins.get(&Definition::of(rule)).filter(|twin| twin.open_bucket_ms == Some(bucket.start_ms));
        twin.map_or(Accumulator::new(rule.aggregator), Accumulator::of)
    }

    /// The last freed number. Only a twa rule knows it.
    pub(super) fn last_number(&self, rule: &CompactionRule) -> Option<Sample> {
        self.twins.get(&Definition::of(rule)).and_then(last_number)
    }

    /// Gives freed samples to the twins of these rules, and forgets all other twins.
    fn add(&mut self, rules: &[CompactionRule], samples: &[Sample]) {
        let mut earlier = std::mem::take(&mut self.twins);
        for rule in rules {
            self.twins.entry(Definition::of(rule)).or_insert_with_key(|definition| {
                earlier.remove(definition).unwrap_or(CompactionRule {
                    destination: Vec::new(),
                    open_bucket_ms: None,
                    partial: PartialAggregate::default(),
                    ..*rule
                })
            });
        }
        for twin in self.twins.values_mut() {
            let empty = Accumulator::new(twin.aggregator);
            for sample in samples.iter().filter(|sample| empty.takes(sample.value)) {
                advance(twin, last_number(twin), *sample);
            }
        }
        self.end_ms = samples.last().map_or(self.end_ms, |last| last.time_ms + 1);
    }

    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_numbers(&mut out, [self.end_ms]);
        for twin in self.twins.values() {
            encode_rule(twin, &mut out);
        }
        out
    }

    fn decode(mut bytes: &[u8]) -> Option<FreedBuckets> {
        let ([end_ms], mut twins) = (take_numbers(&mut bytes)?, BTreeMap::new());
        while !bytes.is_empty() {
            let twin = decode_rule(&mut bytes)?;
            twins.insert(Definition::of(&twin), twin);
        }
        Some(FreedBuckets { end_ms, twins })
    }
}

fn last_number(twin: &CompactionRule) -> Option<Sample> {
    let PartialAggregate { count, last_ms, second, .. } = twin.partial;
    (twin.aggregator == Aggregator::Twa && count > 0).then_some(Sample { time_ms: last_ms, value: second })
}

impl Series<'_> {
    /// Frees the oldest chunks that are beyond the retention.
    pub(super) fn trim(&mut self) -> Result<(), Stop> {
        let (has_rules, mut samples, mut has_freed) = (!self.header.rules.is_empty(), Vec::new(), false);
        self.samples.trim(self.retained_from_ms(), |chunk| {
            has_freed = true;
            if has_rules {
                samples.extend(chunk.samples());
            }
        })?;
        if has_freed && has_rules {
            self.samples.records.spend(self.header.rules.len() * samples.len() * SAMPLE_COST)?;
            let mut freed = self.freed_buckets()?;
            freed.add(&self.header.rules, &samples);
            self.samples.records.put(Table::FreedBuckets, b"", freed.encode().into());
            self.header.has_freed_buckets = true;
        } else if has_freed {
            self.forget_freed_buckets();
        }
        Ok(())
    }

    pub(super) fn freed_buckets(&self) -> Result<FreedBuckets, Stop> {
        if !self.header.has_freed_buckets {
            return Ok(FreedBuckets::default());
        }
        let records = &self.samples.records;
        match records.get(Table::FreedBuckets, b"")? {
            // The evaluation will run again, with the record.
            None if records.remote().is_some_and(|remote| remote.has_misses()) => Ok(FreedBuckets::default()),
            record => record.and_then(|record| FreedBuckets::decode(&record)).ok_or_else(|| records.corrupt()),
        }
    }

    /// The freed buckets, for a write that changes samples from this time on. A write among the freed samples, as a raised retention allows,
    /// may add one of them again. So the series then forgets them.
    pub(super) fn freed_buckets_before(&mut self, time_ms: u64) -> Result<FreedBuckets, Stop> {
        let freed = self.freed_buckets()?;
        if freed.end_ms <= time_ms {
            return Ok(freed);
        }
        self.forget_freed_buckets();
        Ok(FreedBuckets::default())
    }

    fn forget_freed_buckets(&mut self) {
        if std::mem::take(&mut self.header.has_freed_buckets) {
            self.samples.records.remove(Table::FreedBuckets, b"");
            self.is_changed = true;
        }
    }
}
