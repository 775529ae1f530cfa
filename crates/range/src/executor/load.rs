//! [`LoadMeter`]: estimates a range's request rate and key distribution from sampled commands, for load-based
//! splitting.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use dstore_raft::Time;
use dstore_storage::layout::key;
use dstore_transaction::messages::Part;
use dstore_wire::{Batch, Work};

use super::hot_keys::COMMANDS_PER_SAMPLE;

/// Rates are averaged over this many complete seconds.
const RATE_WINDOW_SECONDS: usize = 5;
/// Minimum time between two samples of requested keys, so that a full buffer of samples covers at least two seconds of traffic.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(8);
/// The capacity of a sample buffer. The median of this many keys is typically within 3 percentiles of the true median.
const KEY_SAMPLES_MAX: usize = 256;
/// Key samples older than this are ignored.
const SAMPLE_AGE_MAX: Duration = Duration::from_secs(60);
/// Sampled keys are truncated to this length.
const SAMPLED_KEY_BYTES_MAX: usize = 256;

/// A range's generation, which changes with each split or merge, and its Raft term. The load statistics restart when either changes.
pub(crate) type GenerationAndTerm = (u64, u64);

/// The lowest and the highest key that a request accesses, encoded as engine keys.
pub(crate) type KeyBounds = (Bytes, Bytes);

/// A range's read and write rates, and samples of the requested keys for choosing a split key.
#[derive(Debug, Default)]
pub(crate) struct LoadMeter {
    epoch: Option<GenerationAndTerm>,
    epoch_start: Time,
    /// A ring buffer with a slot for each second: the seconds elapsed since `epoch_start`, and the counts of sampled
    /// reads and writes.
    counts: [(u64, [u64; 2]); RATE_WINDOW_SECONDS + 1],
    request_samples: Samples<KeyBounds>,
    multi_key_samples: Samples<KeyBounds>,
    pipelines_seen: u32,
}

impl LoadMeter {
    /// Adds a sampled command or MULTI block to the rates and to the key samples.
    pub(super) fn record_work(&mut self, now: Time, epoch: GenerationAndTerm, work: &Work) {
        self.add_commands(now, epoch, work.writes(), work.commands().len());
        let names = || {
            work.commands()
                .iter()
                .flat_map(|command| command.spec.keys(&command.args).map(|name| (command.db, &name[..])))
        };
        let key_bounds = || {
            names().min().zip(names().max()).map(|(first, last)| (encode_sampled_key(first), encode_sampled_key(last)))
        };
        self.request_samples.push_if_due(now, key_bounds);
        if work.commands().len() > 1 || work.runs_script() {
            self.multi_key_samples.push_if_due(now, || key_bounds().filter(|(first, last)| first != last));
        }
    }

    /// Samples the lowest and highest key of a pipeline, to help choose a split key. Splitting the range between these two keys would turn
    /// the pipeline into a cross-range transaction.
    pub(super) fn sample_pipeline_bounds(&mut self, now: Time, batch: &Batch) {
        self.pipelines_seen = self.pipelines_seen.wrapping_add(1);
        if self.pipelines_seen.is_multiple_of(COMMANDS_PER_SAMPLE) {
            let names = || batch.commands().flat_map(|command| command.keys().map(|name| (command.db, &name[..])));
            self.request_samples.push_if_due(now, || {
                names()
                    .min()
                    .zip(names().max())
                    .map(|(first, last)| (encode_sampled_key(first), encode_sampled_key(last)))
            });
        }
    }

    /// Adds a sampled cross-range transaction to this range's load statistics. Each key written in this range counts as one write command.
    /// If the transaction only reads from this range, each key read counts as one read command.
    pub(super) fn record_transaction(&mut self, now: Time, epoch: GenerationAndTerm, part: &Part) {
        let writes = part.has_changes();
        let keys = if writes { &part.locks.writes.keys } else { &part.locks.reads.keys };
        self.add_commands(now, epoch, writes, keys.len());
        self.request_samples.push_if_due(now, || {
            // Picks an arbitrary key: the keys are sorted, so the first would bias the sample.
            let index = (part.assumptions.date_ms as usize).checked_rem(keys.len())?;
            key::decode(&keys[index])
                .ok()
                .map(|name| encode_sampled_key((name.db, &name.key)))
                .map(|key| (key.clone(), key))
        });
    }

    fn add_commands(&mut self, now: Time, epoch: GenerationAndTerm, writes: bool, commands: usize) {
        if self.epoch.replace(epoch) != Some(epoch) {
            (self.epoch_start, self.counts) = (now, Default::default());
        }
        let second = now.since(self.epoch_start).as_secs();
        let slot = &mut self.counts[second as usize % (RATE_WINDOW_SECONDS + 1)];
        if slot.0 != second {
            *slot = (second, [0; 2]);
        }
        slot.1[usize::from(writes)] += commands.max(1) as u64;
    }

    /// The estimated reads and writes per second. Both are zero for the first second after the range's generation or
    /// Raft term changes.
    pub(crate) fn read_write_rates(&self, now: Time, epoch: GenerationAndTerm) -> (u64, u64) {
        let end = now.since(self.epoch_start).as_secs();
        if self.epoch != Some(epoch) || end == 0 {
            return (0, 0);
        }
        let start = end.saturating_sub(RATE_WINDOW_SECONDS as u64);
        let rate = |kind: usize| {
            let counts = self.counts.iter().filter(|(second, _)| (start..end).contains(second));
            counts.map(|(_, counts)| counts[kind]).sum::<u64>() * u64::from(COMMANDS_PER_SAMPLE) / (end - start)
        };
        (rate(0), rate(1))
    }

    /// The lowest and highest keys of recently sampled requests, oldest first.
    pub(crate) fn recent_request_key_bounds(&self, now: Time) -> impl Iterator<Item = &KeyBounds> {
        self.request_samples.recent(now)
    }

    /// The lowest and highest keys of recently sampled scripts and MULTIs with several keys.
    pub(crate) fn recent_multi_key_bounds(&self, now: Time) -> impl Iterator<Item = &KeyBounds> {
        self.multi_key_samples.recent(now)
    }
}

fn encode_sampled_key((db, name): (u8, &[u8])) -> Bytes {
    key::encode(db, &name[..name.len().min(SAMPLED_KEY_BYTES_MAX)])
}

/// A bounded buffer of recent samples with their times, oldest first.
#[derive(Debug, Default)]
struct Samples<T>(VecDeque<(Time, T)>);

impl<T> Samples<T> {
    fn push_if_due(&mut self, now: Time, sample: impl FnOnce() -> Option<T>) {
        if self.0.back().is_none_or(|(at, _)| now.since(*at) >= SAMPLE_INTERVAL)
            && let Some(sample) = sample()
        {
            if self.0.len() == KEY_SAMPLES_MAX {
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
            meter.add_commands(now, (1, 1), tick % 4 == 0, 1);
            assert_eq!(meter.read_write_rates(now, (1, 1)), if tick < 100 { (0, 0) } else { (1200, 400) });
        }
        assert_eq!(meter.read_write_rates(Time::from_millis(10_500), (2, 1)), (0, 0));
        assert_eq!(meter.read_write_rates(Time::from_millis(15_500), (1, 1)), (0, 0));
    }

    #[test]
    fn samples_are_few_and_recent() {
        let mut samples = Samples::default();
        (0..10_000).for_each(|ms| samples.push_if_due(Time::from_millis(ms), || Some(ms)));
        assert_eq!(samples.recent(Time::from_millis(10_000)).count(), KEY_SAMPLES_MAX);
        assert_eq!(samples.recent(Time::from_millis(70_000)).count(), 0);
    }
}
