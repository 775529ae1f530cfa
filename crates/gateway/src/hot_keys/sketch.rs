//! [`Sketch`]: the heaviest keys of a stream, in bounded memory.
//!
//! This is the weighted summary of Misra and Gries ("Finding repeated elements", 1982), which drops the lighter half of its keys at once.
//! A figure is never too high. It lacks what a key had when it was dropped, which is at most the total weight divided by [`KEPT`].

use std::collections::BTreeMap;

use bytes::Bytes;
use dstore_wire::channels::Ranking;

/// The sketch holds at most twice as many keys. With the longest names, that is about 2 MiB.
const KEPT: usize = 1024;
/// A longer name counts by its beginning.
const NAME_BYTES_MAX: usize = 1024;
/// The keys that a node reports. More than COUNT can ask for, since a key may be heavy only in the sum over all nodes.
const REPORTED: usize = 256;

struct Counter {
    /// The key's weight since it last entered the sketch.
    weight: u64,
    /// The most that it may have had before.
    missed_max: u64,
}

/// See the [module](self).
#[derive(Default)]
pub(super) struct Sketch {
    counters: BTreeMap<Bytes, Counter>,
    /// No key outside of the sketch has had more weight.
    dropped_max: u64,
    total: u64,
}

impl Sketch {
    pub(super) fn add(&mut self, name: &[u8], weight: u64) {
        let name = &name[..name.len().min(NAME_BYTES_MAX)];
        self.total += weight;
        if let Some(counter) = self.counters.get_mut(name) {
            counter.weight += weight;
            return;
        }
        if self.counters.len() == 2 * KEPT {
            self.drop_lighter_half();
        }
        // A copy, so that the sketch does not keep the buffer of a request alive.
        self.counters.insert(Bytes::copy_from_slice(name), Counter { weight, missed_max: self.dropped_max });
    }

    fn drop_lighter_half(&mut self) {
        let mut bounds = Vec::from_iter(self.counters.values().map(|counter| counter.weight + counter.missed_max));
        let median = *bounds.select_nth_unstable(KEPT).1;
        self.counters.retain(|_, counter| counter.weight + counter.missed_max > median);
        self.dropped_max = median;
    }

    pub(super) fn ranking(&self) -> Ranking {
        let figures = self.counters.iter().map(|(name, counter)| (name, counter.weight));
        let (names, figures) = heaviest(figures, REPORTED).unzip();
        Ranking { names, figures, total: self.total }
    }
}

/// The keys with the highest figures, highest first. Equal ones keep their order.
pub(super) fn heaviest<'a>(
    all: impl Iterator<Item = (&'a Bytes, u64)>,
    count: usize,
) -> impl Iterator<Item = (Bytes, u64)> {
    let mut all = Vec::from_iter(all);
    all.sort_by_key(|(_, figure)| std::cmp::Reverse(*figure));
    all.into_iter().take(count).map(|(name, figure)| (name.clone(), figure))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heavy_keys_stand_out_among_far_more_keys_than_fit() {
        let mut sketch = Sketch::default();
        for number in 0..100_000 {
            sketch.add(format!("cold:{number}").as_bytes(), 10);
            if number % 100 == 0 {
                sketch.add(b"steady", 10);
            }
            if number >= 90_000 && number % 20 == 0 {
                sketch.add(b"late", 10);
            }
            assert!(sketch.counters.len() <= 2 * KEPT);
        }
        let Ranking { names, figures, total } = sketch.ranking();
        assert_eq!((names.len(), total), (REPORTED, 1_015_000));
        assert_eq!(names[..2], ["steady", "late"]);
        for (figure, truth) in figures.into_iter().zip([10_000, 5_000]) {
            assert!((truth - total / KEPT as u64..=truth).contains(&figure), "{figure} for {truth}");
        }
    }

    #[test]
    fn a_long_name_counts_by_its_beginning() {
        let mut sketch = Sketch::default();
        sketch.add(&[b'k'; NAME_BYTES_MAX + 1], 1);
        sketch.add(&[b'k'; NAME_BYTES_MAX + 2], 2);
        let ranking = sketch.ranking();
        assert_eq!((ranking.names[0].len(), ranking.figures), (NAME_BYTES_MAX, vec![3]));
    }
}
