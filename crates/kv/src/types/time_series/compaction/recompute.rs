//! [`Recomputer`]: aggregates a rule's bucket again from the samples of its source.

use std::ops::{ControlFlow, RangeInclusive};

use dstore_rdb::{Aggregator, CompactionRule, Sample};
use dstore_storage::Direction;

use super::freed::FreedBuckets;
use super::{Compaction, Compactions};
use crate::eval::stop::Stop;
use crate::types::time_series::aggregate::{Accumulator, Bucket, Bucketing, is_number};
use crate::types::time_series::samples::{ALL_TIMES, Samples};

/// All that a series knows of its samples. A bucket keeps those beyond the retention, whether they are still stored or have been freed.
pub(super) struct Recomputer<'s, 'a> {
    pub(super) freed: FreedBuckets,
    pub(super) samples: &'s Samples<'a>,
}

impl Recomputer<'_, '_> {
    /// The bucket of the last sample.
    pub(super) fn open_bucket(&self, rule: &CompactionRule) -> Option<Bucket> {
        self.samples.last().map(|last| Bucketing::of(rule).bucket_at(last.time_ms))
    }

    pub(super) fn reopen(&self, rule: &mut CompactionRule, bucket: Bucket) -> Result<(), Stop> {
        rule.partial = self.accumulate(rule, bucket)?.partial;
        rule.open_bucket_ms = Some(bucket.start_ms);
        Ok(())
    }

    /// What the destination needs to have the present value of a closed bucket.
    pub(super) fn closed(&self, rule: &CompactionRule, bucket: Bucket) -> Result<Compaction, Stop> {
        let sample = self.closed_sample(rule, bucket)?;
        Ok(sample.map_or(Compaction::Remove(bucket.start_ms..=bucket.start_ms), Compaction::Correct))
    }

    /// Updates all buckets that depend on the sample at this time.
    pub(super) fn correct(
        &self,
        rule: &mut CompactionRule,
        time_ms: u64,
        compactions: &mut Compactions,
    ) -> Result<(), Stop> {
        let bucket = Bucketing::of(rule).bucket_at(time_ms);
        if self.open_bucket(rule) == Some(bucket) {
            self.reopen(rule, bucket)?;
        } else {
            compactions.push((rule.destination.clone(), self.closed(rule, bucket)?));
        }
        self.correct_neighbours(rule, time_ms..=time_ms, compactions)
    }

    /// For twa, updates the other buckets whose lines lead into these times: those of the nearest number on each side.
    pub(super) fn correct_neighbours(
        &self,
        rule: &mut CompactionRule,
        times: RangeInclusive<u64>,
        compactions: &mut Compactions,
    ) -> Result<(), Stop> {
        if rule.aggregator != Aggregator::Twa {
            return Ok(());
        }
        let (from_ms, to_ms) = times.into_inner();
        for neighbour in [self.number_before(rule, from_ms)?, self.number_from(to_ms + 1)?].into_iter().flatten() {
            let bucket = Bucketing::of(rule).bucket_at(neighbour.time_ms);
            if !bucket.contains(from_ms) && !bucket.contains(to_ms) {
                self.amend(rule, bucket, compactions)?;
            }
        }
        Ok(())
    }

    /// Updates a bucket whose own samples are unchanged. A bucket from before the rule's first sample stays unwritten.
    pub(super) fn amend(
        &self,
        rule: &mut CompactionRule,
        bucket: Bucket,
        compactions: &mut Compactions,
    ) -> Result<(), Stop> {
        if rule.open_bucket_ms == Some(bucket.start_ms) {
            return self.reopen(rule, bucket);
        }
        let sample = self.closed_sample(rule, bucket)?;
        compactions.extend(sample.map(|sample| (rule.destination.clone(), Compaction::Amend(sample))));
        Ok(())
    }

    fn closed_sample(&self, rule: &CompactionRule, bucket: Bucket) -> Result<Option<Sample>, Stop> {
        let accumulator = self.accumulate(rule, bucket)?;
        if accumulator.is_empty() {
            return Ok(None);
        }
        let after = if rule.aggregator == Aggregator::Twa { self.number_from(bucket.end_ms)? } else { None };
        Ok(Some(Sample { time_ms: bucket.start_ms, value: accumulator.finish(bucket.end_ms, after) }))
    }

    fn accumulate(&self, rule: &CompactionRule, bucket: Bucket) -> Result<Accumulator, Stop> {
        let before = if rule.aggregator == Aggregator::Twa { self.number_before(rule, bucket.start_ms)? } else { None };
        let mut accumulator = self.freed.accumulator(rule, bucket);
        self.samples.visit(bucket.start_ms..=bucket.end_ms - 1, Direction::Forward, |sample| {
            accumulator.add(sample, bucket.start_ms, before);
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(accumulator)
    }

    /// The last number before a time, for a twa rule.
    fn number_before(&self, rule: &CompactionRule, time_ms: u64) -> Result<Option<Sample>, Stop> {
        let Some(to_ms) = time_ms.checked_sub(1) else { return Ok(None) };
        let stored = self.samples.find(0..=to_ms, Direction::Backward, is_number)?;
        Ok(stored.or_else(|| self.freed.last_number(rule).filter(|freed| freed.time_ms <= to_ms)))
    }

    fn number_from(&self, time_ms: u64) -> Result<Option<Sample>, Stop> {
        self.samples.find(time_ms..=*ALL_TIMES.end(), Direction::Forward, is_number)
    }
}

/// The open bucket of a rule. A variance that has only its sums, as after a RESTORE, is computed again if its samples are still there.
pub(super) fn with_squared_differences(source: &Samples<'_>, rule: &CompactionRule) -> Result<Accumulator, Stop> {
    let stored = Accumulator::of(rule);
    let is_imprecise =
        rule.aggregator.is_variance() && !stored.is_empty() && rule.partial.squared_differences.is_none();
    let Some(open_ms) = rule.open_bucket_ms.filter(|_| is_imprecise) else { return Ok(stored) };
    // A rule that was created within its open bucket has seen only the last samples of it.
    let (mut left, times) = (rule.partial.count, open_ms..=*ALL_TIMES.end());
    let mut first_ms = None;
    source.visit(times, Direction::Backward, |sample| {
        left -= u64::from(is_number(sample));
        first_ms = (left == 0).then_some(sample.time_ms);
        Ok(if left == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    })?;
    let Some(first_ms) = first_ms else { return Ok(stored) };
    let mut accumulator = Accumulator::new(rule.aggregator);
    source.visit(first_ms..=*ALL_TIMES.end(), Direction::Forward, |sample| {
        accumulator.add(sample, open_ms, None);
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(accumulator)
}
