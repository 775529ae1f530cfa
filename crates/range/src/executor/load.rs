//! [`LoadMeter`]: how many commands a range serves, and on which keys. It sees only the commands that the hot-key sampler counts.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use dstore_raft::Time;
use dstore_storage::layout::key;
use dstore_transaction::messages::Part;
use dstore_wire::{Batch, Work};

use super::hot_keys::ONE_OF;

/// Rates are averaged over this many complete seconds.
const SECONDS: usize = 5;
/// Minimum time between two samples of a kind. So the samples cover two seconds or more.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(8);
/// Samples kept of each kind. The median of this many keys is about 3 % off the true median.
const SAMPLES_MAX: usize = 256;
/// Older samples are ignored.
const SAMPLE_AGE_MAX: Duration = Duration::from_secs(60);
/// Longer key names are truncated.
const NAME_BYTES_MAX: usize = 256;

/// A range's generation and Raft term. Load counts restart when either changes.
pub(crate) type Period = (u64, u64);

/// The lowest and the highest head key of a request.
pub(crate) type Ends = (Bytes, Bytes);

/// A range's read and write rates, and samples of the requested keys for choosing a split key.
#[derive(Debug, Default)]
pub(crate) struct LoadMeter {
    period: Option<Period>,
    since: Time,
    /// A ring buffer with a slot for each second: the seconds elapsed since `since`, and the sampled reads and writes.
    counts: [(u64, [u64; 2]); SECONDS + 1],
    requests: Samples<Ends>,
    groups: Samples<Ends>,
    pipelines: u32,
}

impl LoadMeter {
    /// Counts a sampled piece of work.
    pub(super) fn count_work(&mut self, now: Time, period: Period, work: &Work) {
        self.count(now, period, work.writes(), work.commands().len());
        let names = || work.commands().iter().flat_map(|one| one.spec.keys(&one.args).map(|name| (one.db, &name[..])));
        let ends = || names().min().zip(names().max()).map(|(first, last)| (head(first), head(last)));
        self.requests.offer(now, ends);
        if work.commands().len() > 1 || work.runs_script() {
            self.groups.offer(now, || ends().filter(|(first, last)| first != last));
        }
    }

    /// Samples the lowest and highest key of a pipeline. A split between them would turn the pipeline into a transaction.
    pub(super) fn note_pipeline(&mut self, now: Time, batch: &Batch) {
        self.pipelines = self.pipelines.wrapping_add(1);
        if self.pipelines.is_multiple_of(ONE_OF) {
            let names = || batch.commands().flat_map(|one| one.keys().map(|name| (one.db, &name[..])));
            self.requests
                .offer(now, || names().min().zip(names().max()).map(|(first, last)| (head(first), head(last))));
        }
    }

    /// Counts a sampled part of a transaction, as one command for each key.
    pub(super) fn count_part(&mut self, now: Time, period: Period, part: &Part) {
        let writes = !part.changes.is_empty();
        let keys = if writes { &part.locks.writes.keys } else { &part.locks.reads.keys };
        self.count(now, period, writes, keys.len());
        self.requests.offer(now, || {
            // Picks an arbitrary key: the keys are sorted, so the first would bias the sample.
            let any = (part.assumptions.date_ms as usize).checked_rem(keys.len())?;
            key::decode(&keys[any]).ok().map(|name| head((name.db, &name.key))).map(|head| (head.clone(), head))
        });
    }

    fn count(&mut self, now: Time, period: Period, writes: bool, commands: usize) {
        if self.period.replace(period) != Some(period) {
            (self.since, self.counts) = (now, Default::default());
        }
        let second = now.since(self.since).as_secs();
        let slot = &mut self.counts[second as usize % (SECONDS + 1)];
        if slot.0 != second {
            *slot = (second, [0; 2]);
        }
        slot.1[usize::from(writes)] += commands.max(1) as u64;
    }

    /// Reads and writes a second. Zero in the first second of a period.
    pub(crate) fn rates(&self, now: Time, period: Period) -> (u64, u64) {
        let end = now.since(self.since).as_secs();
        if self.period != Some(period) || end == 0 {
            return (0, 0);
        }
        let start = end.saturating_sub(SECONDS as u64);
        let rate = |kind: usize| {
            let counts = self.counts.iter().filter(|(second, _)| (start..end).contains(second));
            counts.map(|(_, counts)| counts[kind]).sum::<u64>() * u64::from(ONE_OF) / (end - start)
        };
        (rate(0), rate(1))
    }

    /// The lowest and highest keys of recently sampled requests, oldest first.
    pub(crate) fn requests(&self, now: Time) -> impl Iterator<Item = &Ends> {
        self.requests.recent(now)
    }

    /// The lowest and highest keys of recently sampled scripts and MULTIs with several keys.
    pub(crate) fn groups(&self, now: Time) -> impl Iterator<Item = &Ends> {
        self.groups.recent(now)
    }
}

fn head((db, name): (u8, &[u8])) -> Bytes {
    key::encode(db, &name[..name.len().min(NAME_BYTES_MAX)])
}

/// The last samples of a kind, oldest first.
#[derive(Debug, Default)]
struct Samples<T>(VecDeque<(Time, T)>);

impl<T> Samples<T> {
    fn offer(&mut self, now: Time, sample: impl FnOnce() -> Option<T>) {
        if self.0.back().is_none_or(|(at, _)| now.since(*at) >= SAMPLE_INTERVAL)
            && let Some(sample) = sample()
        {
            if self.0.len() == SAMPLES_MAX {
                self.0.pop_front();
            }
            self.0.push_back((now, sample));
        }
    }

    fn recent(&self, now: Time) -> impl Iterator<Item = &T> {
        self.0.iter().filter(move |(at, _)| now.since(*at) < SAMPLE_AGE_MAX).map(|(_, sample)| sample)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_are_right_after_a_second_and_end_with_the_load_or_the_period() {
        let mut meter = LoadMeter::default();
        for tick in 0..1000 {
            let now = Time::from_millis(500 + 10 * tick);
            meter.count(now, (1, 1), tick % 4 == 0, 1);
            assert_eq!(meter.rates(now, (1, 1)), if tick < 100 { (0, 0) } else { (1200, 400) });
        }
        assert_eq!(meter.rates(Time::from_millis(10_500), (2, 1)), (0, 0));
        assert_eq!(meter.rates(Time::from_millis(15_500), (1, 1)), (0, 0));
    }

    #[test]
    fn samples_are_few_and_recent() {
        let mut samples = Samples::default();
        (0..10_000).for_each(|ms| samples.offer(Time::from_millis(ms), || Some(ms)));
        assert_eq!(samples.recent(Time::from_millis(10_000)).count(), SAMPLES_MAX);
        assert_eq!(samples.recent(Time::from_millis(70_000)).count(), 0);
    }
}
