//! [`SeriesWriter`]: adds and removes samples, and passes the changes on by the rules of their series.
//!
//! A rule keeps its open bucket in the head of its source. So most new samples touch one key, and one range. The destination is read and
//! written only when a bucket closes, or when a closed one changes.

mod freed;
mod merge;
mod recompute;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::RangeInclusive;

use bytes::Bytes;
use dstore_rdb::{Aggregator, CompactionRule, CompressedChunk, DuplicatePolicy, Sample};
use dstore_storage::Direction;

pub(super) use self::merge::CopiedTimes;
use self::recompute::{Recomputer, with_squared_differences};
use super::aggregate::{Accumulator, Bucket, Bucketing, is_number};
use super::samples::Samples;
use super::{Opened, Series};
use crate::eval::evaluation::Evaluation;
use crate::eval::stop::Stop;

const DUPLICATE: &str = "ERR TSDB: Error at upsert, update is not supported when DUPLICATE_POLICY is set to BLOCK mode, or either current \
    or new value is NaN and DUPLICATE_POLICY is MAX/MIN/SUM";
const BEYOND_RETENTION: &str = "ERR TSDB: When a series has compactions, deleting samples or compaction buckets beyond the series retention \
    period is not possible";

/// The memory of an open series besides its name, about.
const OPEN_SERIES_BYTES: usize = 1 << 10;
/// What the meter charges for a sample, and for each rule that takes it.
const SAMPLE_COST: usize = 64;
/// The memory of a keyspace event with its messages, besides the key. It is also the cost of the event.
const EVENT_BYTES: usize = 2 << 10;

/// What a rule does to its destination.
enum Compaction {
    /// A bucket has closed.
    Close(Sample),
    /// A closed bucket has a new value.
    Correct(Sample),
    /// A closed bucket of twa has a new value because of a sample outside it. That counts only if the destination has the bucket.
    Amend(Sample),
    /// The buckets that start within these times are gone.
    Remove(RangeInclusive<u64>),
}

/// What the rules do, each with the key of its destination.
type Compactions = Vec<(Vec<u8>, Compaction)>;

/// The series that a command writes. A command does not see its own changes, so each is opened once.
#[derive(Default)]
pub(super) struct SeriesWriter<'a> {
    opened: BTreeMap<Bytes, Series<'a>>,
    /// The memory of what the rules have written and reported, at most.
    compacted_bytes: usize,
}

impl<'a> SeriesWriter<'a> {
    pub(super) fn insert(&mut self, series: Series<'a>) {
        self.opened.insert(series.name.clone(), series);
    }

    /// Opens a key unless it is open. Returns whether it holds a series.
    pub(super) fn open(&mut self, evaluation: &Evaluation<'a>, name: &Bytes) -> Result<bool, Stop> {
        self.hold(evaluation)?;
        if let Entry::Vacant(entry) = self.opened.entry(name.clone()) {
            let Opened::Found(series) = Series::open(evaluation, name)? else { return Ok(false) };
            entry.insert(series);
        }
        Ok(true)
    }

    fn hold(&self, evaluation: &Evaluation<'_>) -> Result<(), Stop> {
        Ok(evaluation.context.meter.hold(self.opened.len() * OPEN_SERIES_BYTES + self.compacted_bytes)?)
    }

    /// Adds a sample to an open series. Returns its time, or that of the last sample if it is ignored. An error reply means that nothing
    /// has changed.
    pub(super) fn add(
        &mut self,
        evaluation: &mut Evaluation<'a>,
        name: &[u8],
        sample: Sample,
        on_duplicate: Option<DuplicatePolicy>,
    ) -> Result<u64, Stop> {
        let series = self.opened.get_mut(name).expect("the caller has opened it");
        let default = evaluation.context.state.shared.time_series.options().duplicate_policy;
        let policy = on_duplicate.or(series.header.options.duplicate_policy).or(default).unwrap_or_default();
        if sample.time_ms < series.retained_from_ms() {
            return Err(Stop::error("ERR TSDB: Timestamp is older than retention"));
        }
        evaluation.spend((1 + series.header.rules.len()) * SAMPLE_COST)?;
        let mut compactions = Compactions::new();
        match series.samples.last() {
            Some(last) if policy == DuplicatePolicy::Last && series.ignores(evaluation, last, sample)? => {
                return Ok(last.time_ms);
            }
            Some(last) if sample.time_ms <= last.time_ms => {
                series.samples.upsert(sample, |old| merge(policy, old, sample.value))?;
                series.correct_rules(sample.time_ms, &mut compactions)?;
            }
            _ => series.append(sample, &mut compactions)?,
        }
        series.is_changed = true;
        self.compact(evaluation, name, compactions).map(|()| sample.time_ms)
    }

    /// Removes the samples of an open series within these times, and returns their number.
    pub(super) fn remove(
        &mut self,
        evaluation: &mut Evaluation<'a>,
        name: &[u8],
        times: RangeInclusive<u64>,
    ) -> Result<u64, Stop> {
        let series = self.opened.get_mut(name).expect("the caller has opened it");
        let start_ms = |rule: &CompactionRule| Bucketing::of(rule).bucket_at(*times.start()).start_ms;
        if series.header.rules.iter().any(|rule| start_ms(rule) < series.retained_from_ms()) {
            series.drop_broken_links(evaluation)?;
            if series.header.rules.iter().any(|rule| start_ms(rule) < series.retained_from_ms()) {
                return Err(Stop::error(BEYOND_RETENTION));
            }
        }
        if times.is_empty() || series.samples.last().is_none_or(|last| last.time_ms < *times.start()) {
            return Ok(0);
        }
        let (removed, mut compactions) = (series.samples.remove(times.clone())?, Compactions::new());
        series.is_changed = removed > 0 || !series.header.rules.is_empty();
        series.remove_from_rules(times, &mut compactions)?;
        self.compact(evaluation, name, compactions).map(|()| removed)
    }

    fn compact(&mut self, evaluation: &mut Evaluation<'a>, source: &[u8], all: Compactions) -> Result<(), Stop> {
        for (name, compaction) in all {
            let event_bytes =
                if evaluation.context.state.shared.events.is_any() { EVENT_BYTES + 3 * name.len() } else { 0 };
            self.compacted_bytes += CompressedChunk::SAMPLE_BYTES_MAX + event_bytes;
            evaluation.context.meter.count_record(name.len() + event_bytes)?;
            self.hold(evaluation)?;
            if !self.opened.contains_key(&name[..]) {
                Series::find(evaluation, &name)?.into_iter().for_each(|found| self.insert(found));
            }
            let is_linked =
                |series: &&mut Series<'_>| series.header.source.as_deref() == Some(source) && name != source;
            let Some(destination) = self.opened.get_mut(&name[..]).filter(is_linked) else { continue };
            destination.is_changed = true;
            match compaction {
                Compaction::Close(sample) => {
                    destination.put(sample)?;
                    destination.tell(evaluation, "ts.add:dest");
                }
                Compaction::Correct(sample) => destination.put(sample)?,
                Compaction::Amend(sample) => {
                    let times = sample.time_ms..=sample.time_ms;
                    if destination.samples.find(times, Direction::Forward, |_| true)?.is_some() {
                        destination.put(sample)?;
                    }
                }
                Compaction::Remove(times) => drop(destination.samples.remove(times)?),
            }
        }
        Ok(())
    }

    /// Stores the series that have changed, in the order of their keys.
    pub(super) fn store(self, evaluation: &mut Evaluation<'_>) -> Result<(), Stop> {
        self.opened.into_values().try_for_each(|mut series| {
            series.header.is_restored = false;
            series.store(evaluation)
        })
    }
}

impl<'a> Series<'a> {
    /// Whether a sample is so near the last one that the option IGNORE drops it. That does not apply to a rule's destination.
    fn ignores(&self, evaluation: &Evaluation<'a>, last: Sample, sample: Sample) -> Result<bool, Stop> {
        let options = &self.header.options;
        Ok(sample.time_ms.checked_sub(last.time_ms).is_some_and(|later_ms| later_ms <= options.ignored_ms)
            && (sample.value - last.value).abs() <= options.ignored_difference
            && self.source(evaluation)?.is_none())
    }

    /// Adds a sample that is later than all others.
    fn push(&mut self, sample: Sample) -> Result<(), Stop> {
        if self.samples.push(sample) { self.trim() } else { Ok(()) }
    }

    /// Adds a sample that is later than all others, and gives it to the rules.
    fn append(&mut self, sample: Sample, compactions: &mut Compactions) -> Result<(), Stop> {
        let last = self.samples.last();
        for rule in &mut self.header.rules {
            rule.partial = with_squared_differences(&self.samples, rule)?.partial;
            let closed = advance(rule, last, sample);
            compactions.extend(closed.map(|closed| (rule.destination.clone(), Compaction::Close(closed))));
        }
        self.push(sample)?;
        // The line of twa leads across NaN. So the first number behind them ends the bucket of the number before them.
        let lacks_line = |rule: &CompactionRule| rule.aggregator == Aggregator::Twa && rule.partial.count == 1;
        if is_number(sample) && last.is_some_and(|last| !is_number(last)) && self.header.rules.iter().any(lacks_line) {
            let recomputer = Recomputer { freed: self.freed_buckets()?, samples: &self.samples };
            for rule in self.header.rules.iter_mut().filter(|rule| lacks_line(rule)) {
                recomputer.correct(rule, sample.time_ms, compactions)?;
            }
        }
        Ok(())
    }

    /// Adds or replaces a sample.
    fn put(&mut self, sample: Sample) -> Result<(), Stop> {
        match self.samples.last() {
            Some(last) if sample.time_ms <= last.time_ms => self.samples.upsert(sample, |_| Ok(sample.value)),
            _ => self.push(sample),
        }
    }

    /// Updates the rules after the sample at this time was added or replaced.
    fn correct_rules(&mut self, time_ms: u64, compactions: &mut Compactions) -> Result<(), Stop> {
        let recomputer = Recomputer { freed: self.freed_buckets_before(time_ms)?, samples: &self.samples };
        self.header.rules.iter_mut().try_for_each(|rule| recomputer.correct(rule, time_ms, compactions))
    }

    /// Updates the rules after the samples within these times were removed.
    fn remove_from_rules(&mut self, times: RangeInclusive<u64>, compactions: &mut Compactions) -> Result<(), Stop> {
        // An empty series takes any time as its next one.
        let changed_from_ms = self.samples.last().map_or(0, |_| *times.start());
        let recomputer = Recomputer { freed: self.freed_buckets_before(changed_from_ms)?, samples: &self.samples };
        for rule in &mut self.header.rules {
            let bucketing = Bucketing::of(rule);
            let [first, last] = [*times.start(), *times.end()].map(|time_ms| bucketing.bucket_at(time_ms));
            let open = recomputer.open_bucket(rule);
            let keeps_samples = |bucket: Bucket| -> Result<bool, Stop> {
                Ok(recomputer
                    .samples
                    .find(bucket.start_ms..=bucket.end_ms - 1, Direction::Forward, |_| true)?
                    .is_some())
            };
            let whole_from_ms = if keeps_samples(first)? { first.end_ms } else { first.start_ms };
            let stays_closed = open.is_some_and(|open| last.start_ms < open.start_ms) && keeps_samples(last)?;
            let removed_to_ms = last.start_ms.saturating_sub(if stays_closed { rule.bucket_ms } else { 0 });
            // The bucket of the new last sample is open again, so it leaves the destination.
            let removed_from_ms = open.map_or(first.start_ms, |open| open.start_ms.min(whole_from_ms));
            compactions.push((rule.destination.clone(), Compaction::Remove(removed_from_ms..=removed_to_ms)));
            for bucket in [Some(first), (last != first).then_some(last)].into_iter().flatten() {
                if open.is_some_and(|open| bucket.start_ms < open.start_ms) {
                    compactions.push((rule.destination.clone(), recomputer.closed(rule, bucket)?));
                }
            }
            match open {
                Some(open) if open.start_ms <= last.start_ms => recomputer.reopen(rule, open)?,
                Some(_) => {}
                None => (rule.open_bucket_ms, rule.partial) = Default::default(),
            }
            recomputer.correct_neighbours(rule, times.clone(), compactions)?;
        }
        Ok(())
    }
}

/// Gives a rule the sample that follows `last`. Returns the bucket that this closes, unless it is empty.
fn advance(rule: &mut CompactionRule, last: Option<Sample>, sample: Sample) -> Option<Sample> {
    let bucketing = Bucketing::of(rule);
    let (start_ms, mut accumulator) = (bucketing.bucket_at(sample.time_ms).start_ms, Accumulator::of(rule));
    let (mut closed, mut before) = (None, None);
    if let Some(open_ms) = rule.open_bucket_ms.replace(start_ms).filter(|open_ms| *open_ms != start_ms) {
        let value = accumulator.finish(bucketing.bucket_at(open_ms).end_ms, Some(sample).filter(|it| is_number(*it)));
        closed = (!accumulator.is_empty()).then_some(Sample { time_ms: open_ms, value });
        (accumulator, before) = (Accumulator::new(rule.aggregator), last.filter(|last| is_number(*last)));
    }
    accumulator.add(sample, start_ms, before);
    rule.partial = accumulator.partial;
    closed
}

/// The value that a rule's open bucket has so far.
pub(super) fn open_sample(source: &Samples<'_>, rule: &CompactionRule) -> Result<Option<Sample>, Stop> {
    let accumulator = with_squared_differences(source, rule)?;
    let open_ms = rule.open_bucket_ms.filter(|_| !accumulator.is_empty());
    Ok(open_ms.map(|time_ms| Sample { time_ms, value: accumulator.finish(time_ms, None) }))
}

/// The value of a time that gets a second sample.
fn merge(policy: DuplicatePolicy, old: f64, new: f64) -> Result<f64, Stop> {
    Ok(match policy {
        DuplicatePolicy::Block => return Err(Stop::error(DUPLICATE)),
        DuplicatePolicy::First if old.is_nan() => new,
        DuplicatePolicy::Last if new.is_nan() => old,
        DuplicatePolicy::First => old,
        DuplicatePolicy::Last => new,
        _ if old.is_nan() != new.is_nan() => return Err(Stop::error(DUPLICATE)),
        DuplicatePolicy::Min => old.min(new),
        DuplicatePolicy::Max => old.max(new),
        DuplicatePolicy::Sum => old + new,
    })
}
