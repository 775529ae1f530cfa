//! [`HotKeySampler`]: which keys are used most, and which are the largest of them. For people who look at the web console.
//!
//! Counting every command would cost too much. So one of [`ONE_OF`] commands is counted, chosen at random, and at most one key per
//! [`MEASURE_INTERVAL`] is measured.

use std::ops::Range as Span;
use std::time::Duration;

use bytes::Bytes;
use dstore_kv::{View, ViewError, Visitor};
use dstore_raft::Time;
use dstore_storage::Direction;
use dstore_wire::overview::KeyFigure;

/// On average, one of this many commands is counted.
pub(super) const ONE_OF: u32 = 16;
/// The time over which commands are counted.
const PERIOD: Duration = Duration::from_secs(10);
/// Minimum time between two measurements.
const MEASURE_INTERVAL: Duration = Duration::from_millis(50);
/// Keys that are counted at a time. A key with more than this fraction of all commands is always among them.
const COUNTED_MAX: usize = 128;
/// The largest keys to remember. One in four measurements checks whether they are still so large.
const LARGE_MAX: usize = 16;
/// Keys with longer names are left out.
const NAME_BYTES_MAX: usize = 256;

/// A database and the name of a key.
pub(crate) type Name = (u8, Bytes);

/// See the [module](self).
#[derive(Debug)]
pub(crate) struct HotKeySampler {
    /// Commands until the next one that counts.
    skip: u32,
    random: u32,
    since: Time,
    /// Keys and their counts in this period, and in the one before.
    counts: Vec<(Name, u64)>,
    before: Vec<(Name, u64)>,
    /// Keys and their sizes in bytes.
    large: Vec<(Name, u64)>,
    next_measurement: Time,
    measurements: usize,
    /// The key to measure next. It was used a moment ago, so it is in memory, and what changed it is applied.
    chosen: Option<Name>,
}

impl Default for HotKeySampler {
    fn default() -> HotKeySampler {
        HotKeySampler {
            skip: 1,
            random: 1,
            since: Time::default(),
            counts: Vec::new(),
            before: Vec::new(),
            large: Vec::new(),
            next_measurement: Time::default(),
            measurements: 0,
            chosen: None,
        }
    }
}

impl HotKeySampler {
    /// Whether the next command counts. Called for every command.
    #[inline]
    pub(crate) fn is_next(&mut self) -> bool {
        self.skip -= 1;
        if self.skip > 0 {
            return false;
        }
        // Marsaglia's xorshift. Regular steps would miss keys of clients that repeat a few commands.
        self.random ^= self.random << 13;
        self.random ^= self.random >> 17;
        self.random ^= self.random << 5;
        self.skip = 1 + self.random % (2 * ONE_OF - 1);
        true
    }

    /// Counts a command on this key. Returns a key to measure, if it is time for that.
    pub(crate) fn count(&mut self, now: Time, (db, name): (u8, &[u8])) -> Option<Name> {
        if now.since(self.since) >= PERIOD {
            self.before = self.period_before(now).to_vec();
            (self.since, self.counts) = (now, Vec::new());
        }
        if name.len() > NAME_BYTES_MAX {
            return None;
        }
        // Misra and Gries, "Finding repeated elements" (1982).
        match self.counts.iter().position(|((at, known), _)| *at == db && known == name) {
            Some(place) => self.counts[place].1 += 1,
            None if self.counts.len() < COUNTED_MAX => self.counts.push(((db, Bytes::copy_from_slice(name)), 1)),
            None => self.counts.retain_mut(|(_, count)| {
                *count -= 1;
                *count > 0
            }),
        }
        if now < self.next_measurement {
            return None;
        }
        self.next_measurement = now + MEASURE_INTERVAL;
        self.measurements += 1;
        let again =
            self.measurements.is_multiple_of(4).then(|| self.large.get(self.measurements / 4 % LARGE_MAX)).flatten();
        let chosen = self.chosen.replace((db, Bytes::copy_from_slice(name)));
        again.map(|(name, _)| name.clone()).or(chosen)
    }

    /// A key has this size; none if it is gone.
    pub(crate) fn measured(&mut self, name: Name, bytes: Option<u64>) {
        self.large.retain(|(known, _)| *known != name);
        if let Some(bytes) = bytes {
            let place = self.large.partition_point(|(_, larger)| *larger >= bytes);
            self.large.insert(place, (name, bytes));
            self.large.truncate(LARGE_MAX);
        }
    }

    /// The counts of the last complete period.
    fn period_before(&self, now: Time) -> &[(Name, u64)] {
        match now.since(self.since) {
            age if age < PERIOD => &self.before,
            age if age < 2 * PERIOD => &self.counts,
            _ => &[],
        }
    }

    /// The most used keys with their commands per second, in no order.
    pub(crate) fn busy(&self, now: Time) -> impl Iterator<Item = (&Name, u64)> {
        let per_second = |count: u64| (count * u64::from(ONE_OF)).div_ceil(PERIOD.as_secs());
        self.period_before(now).iter().map(move |(name, count)| (name, per_second(*count)))
    }

    /// The largest keys with their sizes, largest first.
    pub(crate) fn large(&self) -> impl Iterator<Item = (&Name, u64)> {
        self.large.iter().map(|(name, bytes)| (name, *bytes))
    }
}

/// The data as an estimate needs it: scans miss the write buffer. To see it, they would have to sort it, and every later
/// write would have to keep it sorted.
pub(super) struct Estimate<'a> {
    pub(super) view: &'a dyn View,
    pub(super) engine: &'a dyn View,
}

impl View for Estimate<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        self.view.get(key)
    }

    fn key_count(&self, db: u8) -> Result<u64, ViewError> {
        self.view.key_count(db)
    }

    fn scan(&self, span: Span<&[u8]>, direction: Direction, visit: &mut Visitor<'_>) -> Result<(), ViewError> {
        self.engine.scan(span, direction, visit)
    }
}

pub(crate) fn key_figure(((db, name), figure): (&Name, u64)) -> KeyFigure {
    KeyFigure { db: (*db).into(), name: name.clone(), figure }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Time {
        Time::from_millis(1000 * seconds)
    }

    #[test]
    fn one_of_sixteen_commands_counts() {
        let mut sampler = HotKeySampler::default();
        let counted = (0..160_000).filter(|_| sampler.is_next()).count();
        assert!((9_000..11_000).contains(&counted), "{counted}");
    }

    #[test]
    fn a_busy_key_is_found_among_many_others() {
        let mut sampler = HotKeySampler::default();
        for number in 0..10_000_u32 {
            let name = if number % 10 == 0 { "busy".to_owned() } else { number.to_string() };
            sampler.count(at(20), (0, name.as_bytes()));
        }
        assert_eq!(sampler.busy(at(21)).count(), 0, "the period is not over");
        let top = sampler.busy(at(31)).max_by_key(|(_, count)| *count);
        let ((db, name), per_second) = top.unwrap();
        assert_eq!((*db, &name[..]), (0, &b"busy"[..]));
        // Too low by the share of a place in the table at most.
        assert!((1_600 - 16 * 8..=1_600).contains(&per_second), "{per_second}");
        assert!(sampler.counts.len() <= COUNTED_MAX);
        assert_eq!(sampler.busy(at(50)).count(), 0, "that was long ago");
    }

    #[test]
    fn the_largest_keys_are_remembered_and_measured_again() {
        let mut sampler = HotKeySampler::default();
        let name = |number: u64| (0, Bytes::from(number.to_string()));
        (0..100).for_each(|number| sampler.measured(name(number), Some(number)));
        assert_eq!(sampler.large().next(), Some((&name(99), 99)));
        assert_eq!(sampler.large().count(), LARGE_MAX);
        sampler.measured(name(99), None);
        sampler.measured(name(98), Some(1));
        assert_eq!(sampler.large().next(), Some((&name(97), 97)));
        let chosen: Vec<Name> = (1..200).filter_map(|second| sampler.count(at(second), (0, b"small"))).collect();
        assert!(sampler.large().all(|(name, _)| chosen.contains(name)));
        assert!(chosen.contains(&(0, Bytes::from_static(b"small"))));
        assert_eq!(sampler.count(at(200), (0, &[b'x'; 300])), None);
    }
}
