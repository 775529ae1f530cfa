//! Merges an older copy into a series that is in use: its samples, its links, and the buckets that its rules have missed.

use std::ops::ControlFlow;

use dstore_rdb::{Aggregator, CompactionRule, PartialAggregate, Sample, SeriesOptions};
use dstore_storage::Direction;

use super::recompute::Recomputer;
use super::{Compactions, SAMPLE_COST, SeriesWriter, advance};
use crate::eval::evaluation::Evaluation;
use crate::eval::stop::Stop;
use crate::types::time_series::Series;
use crate::types::time_series::aggregate::{Bucket, Bucketing, is_number};
use crate::types::time_series::samples::{ALL_TIMES, Samples};

/// The memory of a bucket that is to be written, besides the key of its destination.
const COMPACTION_BYTES: usize = 96;

/// The times for which an older copy had all samples.
#[derive(Clone, Copy)]
pub(in crate::types::time_series) struct CopiedTimes {
    /// The first time within its retention.
    from_ms: u64,
    /// The time after its last sample.
    end_ms: u64,
}

impl CopiedTimes {
    pub(in crate::types::time_series) fn new(options: &SeriesOptions, end_ms: u64) -> CopiedTimes {
        CopiedTimes { from_ms: options.retained_from_ms(end_ms.saturating_sub(1)), end_ms }
    }
}

impl<'a> SeriesWriter<'a> {
    /// Adds those of these ascending samples of an older copy that an open series lacks, and returns their number.
    ///
    /// A destination has its own older copy. So the rules aggregate only the buckets in which added samples meet present ones.
    pub(in crate::types::time_series) fn merge(
        &mut self,
        evaluation: &mut Evaluation<'a>,
        name: &[u8],
        samples: &[Sample],
        copied: CopiedTimes,
    ) -> Result<u64, Stop> {
        let series = self.opened.get_mut(name).expect("the caller has opened it");
        let Some(newest) = samples.last() else { return Ok(0) };
        evaluation.spend((1 + series.header.rules.len()) * samples.len() * SAMPLE_COST)?;
        let from_ms = series.retained_from_ms().max(series.header.options.retained_from_ms(newest.time_ms));
        let lacking = series.samples.lacking(&samples[samples.partition_point(|it| it.time_ms < from_ms)..])?;
        if lacking.is_empty() {
            return Ok(0);
        }
        let (mut shared, mut held_bytes) = (Vec::new(), 0);
        for rule in &series.header.rules {
            let buckets = shared_buckets(&series.samples, rule, &lacking)?;
            let neighbours = neighbouring_buckets(&series.samples, rule, &lacking)?;
            held_bytes += (buckets.len() + neighbours.len()) * (COMPACTION_BYTES + rule.destination.len());
            evaluation.context.meter.hold(held_bytes)?;
            shared.push((buckets, neighbours));
        }
        series.samples.insert_all(&lacking)?;
        series.is_changed = true;

        let recomputer =
            Recomputer { freed: series.freed_buckets_before(lacking[0].time_ms)?, samples: &series.samples };
        let mut compactions = Compactions::new();
        let is_whole = |bucket: &Bucket| bucket.start_ms >= from_ms.max(copied.from_ms);
        for (rule, (buckets, neighbours)) in series.header.rules.iter_mut().zip(shared) {
            let open = recomputer.open_bucket(rule).expect("samples were added");
            if open.start_ms <= lacking[lacking.len() - 1].time_ms {
                recomputer.reopen(rule, open)?;
            }
            for bucket in buckets.into_iter().filter(|it| *it != open && is_whole(it)) {
                compactions.push((rule.destination.clone(), recomputer.closed(rule, bucket)?));
            }
            for bucket in neighbours.into_iter().filter(is_whole) {
                recomputer.amend(rule, bucket, &mut compactions)?;
            }
        }
        self.compact(evaluation, name, compactions).map(|()| lacking.len() as u64)
    }

    /// Lets the rule `old` of an older copy write its buckets again, from the first one that its destination lacks since that copy. Returns
    /// their number, which is 0 if the series no longer has that rule.
    ///
    /// Earlier buckets stay: they may have samples that a retention has taken from the source.
    pub(in crate::types::time_series) fn backfill(
        &mut self,
        evaluation: &mut Evaluation<'a>,
        name: &[u8],
        old: &CompactionRule,
        copied: CopiedTimes,
    ) -> Result<u64, Stop> {
        if !self.opened.contains_key(&old.destination[..]) {
            Series::find(evaluation, &old.destination)?.into_iter().for_each(|found| self.insert(found));
        }
        let series = &self.opened[name];
        let rule = self.opened.get(&old.destination[..]).and_then(|destination| series.rule_for(destination));
        if old.destination == name || rule.is_none_or(|rule| unstarted(rule) != unstarted(old)) {
            return Ok(0);
        }
        let (replayed, closed) = replay(series, old, copied)?;
        let destination = self.opened.get_mut(&old.destination[..]).expect("it has the rule");
        let closed = &closed[closed.partition_point(|it| it.time_ms < destination.retained_from_ms())..];
        let Some(missed) = destination.samples.lacking(closed)?.first().copied() else { return Ok(0) };
        let written = &closed[closed.partition_point(|it| it.time_ms < missed.time_ms)..];
        destination.samples.insert_all(written)?;
        destination.is_changed = true;
        destination.tell(evaluation, "ts.add:dest");

        // A rule that was created again lacks the earlier samples of its open bucket.
        let series = self.opened.get_mut(name).expect("the caller has opened it");
        if let Some(rule) = series.header.rules.iter_mut().find(|rule| rule.destination == old.destination) {
            (*rule, series.is_changed) = (replayed, true);
        }
        self.hold(evaluation).map(|()| written.len() as u64)
    }
}

impl<'a> Series<'a> {
    /// Adds the links of an older copy, as far as TS.CREATERULE would allow them. Each counts once the other series links back.
    pub(in crate::types::time_series) fn add_links(
        &mut self,
        evaluation: &Evaluation<'a>,
        source: Option<Vec<u8>>,
        rules: &[CompactionRule],
        copied: CopiedTimes,
    ) -> Result<(), Stop> {
        if self.header.source.is_none() && self.header.rules.is_empty() && source.is_some() {
            (self.header.source, self.is_changed) = (source, true);
        }
        for old in rules {
            evaluation.spend(self.header.rules.len() * SAMPLE_COST)?;
            let is_taken = self.header.rules.iter().any(|own| own.destination == old.destination);
            if self.header.source.is_none() && !is_taken && old.destination != self.name {
                let rule = self.with_open_bucket(old, copied)?;
                self.header.rules.push(rule);
                self.is_changed = true;
            }
            self.header.check_size()?;
        }
        self.header.check_size()
    }

    /// A rule of an older copy, with the bucket that is open now.
    fn with_open_bucket(&self, old: &CompactionRule, copied: CopiedTimes) -> Result<CompactionRule, Stop> {
        let (recomputer, mut rule) =
            (Recomputer { freed: self.freed_buckets()?, samples: &self.samples }, unstarted(old));
        match recomputer.open_bucket(old) {
            Some(open) if old.open_bucket_ms.map_or(open.start_ms < copied.end_ms, |ms| ms == open.start_ms) => {
                (rule, _) = replay(self, old, copied)?
            }
            Some(open) => recomputer.reopen(&mut rule, open)?,
            None => {}
        }
        Ok(rule)
    }
}

/// The same rule before its first sample.
fn unstarted(rule: &CompactionRule) -> CompactionRule {
    CompactionRule { open_bucket_ms: None, partial: PartialAggregate::default(), ..rule.clone() }
}

/// Runs a rule of an older copy over the samples from its open bucket on. Returns its last state, and the buckets that it has closed.
fn replay(
    series: &Series<'_>,
    old: &CompactionRule,
    copied: CopiedTimes,
) -> Result<(CompactionRule, Vec<Sample>), Stop> {
    let (samples, retained_from_ms) = (&series.samples, series.retained_from_ms());
    // If the copy's retention had cut the open bucket, only the rule remembers the first samples.
    let resumes = old.open_bucket_ms.is_none_or(|ms| ms < copied.from_ms) && retained_from_ms <= copied.end_ms;
    let (mut rule, from_ms) = match resumes {
        true => (old.clone(), copied.end_ms),
        false => (unstarted(old), old.open_bucket_ms.unwrap_or(0).max(retained_from_ms)),
    };
    // The aggregator twa also needs the number before a bucket, and its line leads across NaN. The last sample opens its bucket in any case.
    let counts = |sample: Sample| {
        old.aggregator != Aggregator::Twa
            || is_number(sample)
            || samples.last().is_some_and(|last| last.time_ms == sample.time_ms)
    };
    let mut last = match from_ms.checked_sub(1) {
        Some(to_ms) => samples.find(retained_from_ms..=to_ms, Direction::Backward, counts)?,
        None => None,
    };
    if let Some(before) = last.filter(|_| !resumes) {
        advance(&mut rule, None, before);
    }
    let mut closed = Vec::new();
    samples.visit(from_ms..=*ALL_TIMES.end(), Direction::Forward, |sample| {
        if !counts(sample) {
            return Ok(ControlFlow::Continue(()));
        }
        let bucket = advance(&mut rule, last.replace(sample), sample);
        closed.extend(bucket.filter(|bucket| resumes || bucket.time_ms >= from_ms));
        samples.records.hold(closed.len() * COMPACTION_BYTES)?;
        Ok(ControlFlow::Continue(()))
    })?;
    Ok((rule, closed))
}

/// The buckets of a rule that have samples and will get some of the `added` ones; and the open bucket, if these will close it.
fn shared_buckets(samples: &Samples<'_>, rule: &CompactionRule, added: &[Sample]) -> Result<Vec<Bucket>, Stop> {
    let (bucketing, mut buckets, mut rest) = (Bucketing::of(rule), Vec::new(), added);
    while let Some(first) = rest.first() {
        let times = bucketing.bucket_at(first.time_ms).start_ms..=*ALL_TIMES.end();
        let Some(present) = samples.find(times, Direction::Forward, |_| true)? else { break };
        let bucket = bucketing.bucket_at(present.time_ms);
        let [start, end] = [bucket.start_ms, bucket.end_ms].map(|ms| rest.partition_point(|it| it.time_ms < ms));
        buckets.extend((start < end).then_some(bucket));
        rest = &rest[end..];
    }
    let open = samples.last().map(|last| bucketing.bucket_at(last.time_ms));
    buckets.extend(open.filter(|open| added.last().is_some_and(|last| last.time_ms >= open.end_ms)));
    buckets.dedup();
    Ok(buckets)
}

/// The buckets of a twa rule with the present numbers next to the `added` ones. Their lines will lead to other samples.
fn neighbouring_buckets(samples: &Samples<'_>, rule: &CompactionRule, added: &[Sample]) -> Result<Vec<Bucket>, Stop> {
    let (mut buckets, mut rest) = (Vec::new(), added);
    while let Some(first) = rest.first().filter(|_| rule.aggregator == Aggregator::Twa) {
        let before = samples.find(0..=first.time_ms, Direction::Backward, is_number)?;
        let after = samples.find(first.time_ms..=*ALL_TIMES.end(), Direction::Forward, is_number)?;
        buckets.extend([before, after].into_iter().flatten().map(|it| Bucketing::of(rule).bucket_at(it.time_ms)));
        rest = &rest[rest.partition_point(|it| after.is_none_or(|after| it.time_ms <= after.time_ms))..];
    }
    buckets.dedup();
    Ok(buckets)
}
