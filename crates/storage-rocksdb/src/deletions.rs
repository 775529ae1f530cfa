//! [`Deletions`]: a sample of the deleted keys, to find the spans in which much was deleted.
//!
//! A deleted key leaves a tombstone, which scans must pass, and its value stays on disk until both meet in a compaction. Whether that
//! compaction pays depends on how many keys around it are alive. So the live keys between neighbouring samples are counted, once the
//! deletions have calmed down. Samples in sparse places are kept, and add up with later ones.

use std::ops::Range;
use std::time::{Duration, Instant};

use bytes::Bytes;

/// One in so many deleted keys is a sample.
const KEYS_PER_SAMPLE: u64 = 32;
/// At this number, neighbours are joined until about half are left.
const SAMPLES_MAX: usize = 4096;
/// A sample is at most so much of the beginning of its key.
const SAMPLE_BYTES_MAX: usize = 256;
/// So many gaps between samples are judged together. Single ones differ too much by chance.
const WINDOW_GAPS: usize = 8;
/// Fewer deleted keys cost a scan less than a quarter of a millisecond.
pub(crate) const DELETED_MIN: u64 = KEYS_PER_SAMPLE * WINDOW_GAPS as u64;
/// A window that was sparse is judged again when one in so many of its deletions is new.
const NEW_ONE_IN: u64 = 8;

/// Deletions are calm if the last interval has added at most one in so many. At a steady rate, that is so once a minute.
const CALM_ONE_IN: u64 = 20;
const CALM_INTERVAL: Duration = Duration::from_secs(3);

/// See the [module](self).
#[derive(Default)]
pub(crate) struct Deletions {
    samples: Vec<Sample>,
    /// Deleted keys since the samples were last taken.
    count: u64,
    /// The start of the interval, and the count then.
    interval: Option<(Instant, u64)>,
    is_due: bool,
}

/// A key that stands for deletions near it.
pub(crate) struct Sample {
    key: Bytes,
    deleted: u64,
    /// Those that were not found sparse yet.
    new: u64,
}

impl Deletions {
    pub(crate) fn note(&mut self, key: &[u8]) {
        self.count += 1;
        if self.count.is_multiple_of(KEYS_PER_SAMPLE) {
            let key = Bytes::copy_from_slice(&key[..key.len().min(SAMPLE_BYTES_MAX)]);
            self.add([Sample { key, deleted: KEYS_PER_SAMPLE, new: KEYS_PER_SAMPLE }]);
        }
    }

    pub(crate) fn add(&mut self, samples: impl IntoIterator<Item = Sample>) {
        self.samples.extend(samples);
        if self.samples.len() < SAMPLES_MAX {
            return;
        }
        // Afterwards any two neighbours together are above this.
        let deleted_max = 4 * deleted(&self.samples) / SAMPLES_MAX as u64;
        self.samples.sort_by(|a, b| a.key.cmp(&b.key));
        self.samples.dedup_by(|next, joined| {
            let fits = joined.deleted + next.deleted <= deleted_max;
            if fits {
                (joined.deleted, joined.new) = (joined.deleted + next.deleted, joined.new + next.new);
            }
            fits
        });
    }

    pub(crate) fn tick(&mut self, now: Instant) {
        let (start, before) = *self.interval.get_or_insert((now, self.count));
        if now >= start + CALM_INTERVAL {
            self.is_due = self.count > DELETED_MIN && (self.count - before) * CALM_ONE_IN <= self.count;
            self.interval = Some((now, self.count));
        }
    }

    pub(crate) fn is_due(&self) -> bool {
        self.is_due
    }

    /// All samples, if it is time to judge them.
    pub(crate) fn take_due(&mut self) -> Vec<Sample> {
        if self.is_due { std::mem::take(self).samples } else { Vec::new() }
    }
}

fn deleted(samples: &[Sample]) -> u64 {
    samples.iter().map(|sample| sample.deleted).sum()
}

/// From the first sample to the last; if that is cut short, to the keys that begin with it.
fn span(samples: &[Sample]) -> Range<Bytes> {
    let last = &samples[samples.len() - 1].key;
    let behind = if last.len() < SAMPLE_BYTES_MAX { 0 } else { u8::MAX };
    samples[0].key.clone()..[&last[..], &[behind]].concat().into()
}

/// Takes the dense spans with at least `deleted_min` deletions out of the samples, in order. `is_dense` judges a span with so many.
pub(crate) fn take_dense<E>(
    samples: &mut Vec<Sample>,
    deleted_min: u64,
    mut is_dense: impl FnMut(&Range<Bytes>, u64) -> Result<bool, E>,
) -> Result<Vec<Range<Bytes>>, E> {
    samples.sort_by(|a, b| a.key.cmp(&b.key));
    // Each run and each window also has the sample at its end.
    let mut runs: Vec<Range<usize>> = Vec::new();
    let last = samples.len().saturating_sub(1);
    for start in (0..last).step_by(WINDOW_GAPS) {
        let end = last.min(start + WINDOW_GAPS);
        let run = runs.last_mut().filter(|run| run.end == start);
        let (all, new) =
            (deleted(&samples[start..end]), samples[start..end].iter().map(|sample| sample.new).sum::<u64>());
        if run.is_none() && new * NEW_ONE_IN < all {
            continue;
        }
        match (is_dense(&span(&samples[start..=end]), all)?, run) {
            (true, Some(run)) => run.end = end,
            (true, None) => runs.push(start..end),
            (false, _) => samples[start..end].iter_mut().for_each(|sample| sample.new = 0),
        }
    }
    runs.retain(|run| deleted(&samples[run.clone()]) >= deleted_min);
    let spans = runs.iter().map(|run| span(&samples[run.start..=run.end])).collect();
    runs.iter().rev().for_each(|run| drop(samples.drain(run.start..=run.end)));
    Ok(spans)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steady_deletions_are_due_once_a_minute_and_their_samples_stay_few_and_even() {
        let (mut deletions, start) = (Deletions::default(), Instant::now());
        for second in 0..=60u64 {
            assert!(!deletions.is_due(), "after {second} s");
            deletions.tick(start + Duration::from_secs(second));
            (0..6_400).for_each(|number| deletions.note(&(second * 6_400 + number).to_be_bytes()));
        }
        let samples = deletions.take_due();
        assert_eq!(deleted(&samples), 61 * 6_400);
        assert!(samples.len() < SAMPLES_MAX && samples.iter().all(|sample| sample.deleted < 400));
    }
}
