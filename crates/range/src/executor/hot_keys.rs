//! [`HotKeySampler`]: finds the most frequently accessed keys, for the web console.
//!
//! Counting every command would cost too much. So one of [`ONE_OF`] commands is counted, chosen at random.

use std::time::Duration;

use bytes::Bytes;
use dstore_raft::Time;
use dstore_wire::overview::KeyFigure;

/// On average, one of this many commands is counted.
pub(super) const ONE_OF: u32 = 16;
/// The time over which commands are counted.
const PERIOD: Duration = Duration::from_secs(10);
/// Maximum number of keys tracked at a time. A key with more than 1/N of the sampled commands is always tracked.
const COUNTED_MAX: usize = 128;
/// Keys with longer names are left out.
const NAME_BYTES_MAX: usize = 256;

/// A database and the name of a key.
pub(crate) type Name = (u8, Bytes);

/// Estimates a range's hottest keys from a random sample of its commands, with the Misra-Gries algorithm.
#[derive(Debug)]
pub(crate) struct HotKeySampler {
    /// Commands until the next sample.
    skip: u32,
    random: u32,
    since: Time,
    /// Keys and their counts in this period, and in the one before.
    counts: Vec<(Name, u64)>,
    before: Vec<(Name, u64)>,
}

impl Default for HotKeySampler {
    fn default() -> HotKeySampler {
        HotKeySampler { skip: 1, random: 1, since: Time::default(), counts: Vec::new(), before: Vec::new() }
    }
}

impl HotKeySampler {
    /// Whether to sample the next command. Called for every command.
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

    /// Counts a command on this key.
    pub(crate) fn count(&mut self, now: Time, (db, name): (u8, &[u8])) {
        if now.since(self.since) >= PERIOD {
            self.before = self.period_before(now).to_vec();
            (self.since, self.counts) = (now, Vec::new());
        }
        if name.len() > NAME_BYTES_MAX {
            return;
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
        // Misra-Gries undercounts by at most the number of samples divided by the table size.
        assert!((1_600 - 16 * 8..=1_600).contains(&per_second), "{per_second}");
        assert!(sampler.counts.len() <= COUNTED_MAX);
        assert_eq!(sampler.busy(at(50)).count(), 0, "that was long ago");
    }
}
