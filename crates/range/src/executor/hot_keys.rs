//! [`HotKeySampler`]: finds the most frequently accessed keys, for the web console.
//!
//! Counting every command would cost too much, so it samples at random, on average one in [`COMMANDS_PER_SAMPLE`].

use std::time::Duration;

use bytes::Bytes;
use dstore_raft::Time;
use dstore_wire::overview::KeyFigure;

/// On average, one in this many commands is sampled for the hot-key and load statistics.
pub(super) const COMMANDS_PER_SAMPLE: u32 = 16;
/// The length of one counting window. Hot keys are reported from the last complete window.
const COUNTING_WINDOW: Duration = Duration::from_secs(10);
/// Maximum number of keys tracked at a time. A key is always tracked if its share of the sampled commands exceeds `1 / TRACKED_KEYS_MAX`.
const TRACKED_KEYS_MAX: usize = 128;
/// Keys longer than this are not tracked.
const TRACKED_KEY_BYTES_MAX: usize = 256;

/// A database number and a key.
pub(crate) type DatabaseKey = (u8, Bytes);

/// Estimates a range's hottest keys from a random sample of its commands, with the Misra-Gries algorithm.
#[derive(Debug)]
pub(crate) struct HotKeySampler {
    /// Commands until the next sample.
    commands_until_sample: u32,
    rng_state: u32,
    window_start: Time,
    /// The sampled keys and their counts in the current window.
    counts: Vec<CountedKey>,
    previous_counts: Vec<CountedKey>,
}

#[derive(Clone, Debug)]
struct CountedKey {
    key: DatabaseKey,
    /// The hash of the key's name. Comparing it first spares most comparisons of names.
    hash: u32,
    count: u64,
}

impl Default for HotKeySampler {
    fn default() -> HotKeySampler {
        HotKeySampler {
            commands_until_sample: 1,
            rng_state: 1,
            window_start: Time::default(),
            counts: Vec::new(),
            previous_counts: Vec::new(),
        }
    }
}

impl HotKeySampler {
    /// Whether to sample the next command. Called for every command.
    #[inline]
    pub(crate) fn should_sample(&mut self) -> bool {
        self.commands_until_sample -= 1;
        if self.commands_until_sample > 0 {
            return false;
        }
        // Draws a random gap with Marsaglia's xorshift. A fixed gap could always miss the same keys of a client that
        // repeats a short cycle of commands.
        self.rng_state ^= self.rng_state << 13;
        self.rng_state ^= self.rng_state >> 17;
        self.rng_state ^= self.rng_state << 5;
        self.commands_until_sample = 1 + self.rng_state % (2 * COMMANDS_PER_SAMPLE - 1);
        true
    }

    /// Counts one sampled access to the key `name` in database `db`.
    pub(crate) fn record_access(&mut self, now: Time, (db, name): (u8, &[u8])) {
        if now.since(self.window_start) >= COUNTING_WINDOW {
            self.previous_counts = self.last_window_counts(now).to_vec();
            (self.window_start, self.counts) = (now, Vec::new());
        }
        if name.len() > TRACKED_KEY_BYTES_MAX {
            return;
        }
        // Counts frequent keys as in Misra and Gries, "Finding repeated elements" (1982).
        let hash = name.iter().fold(0_u32, |hash, byte| hash.wrapping_mul(31).wrapping_add(u32::from(*byte)));
        match self.counts.iter().position(|known| known.hash == hash && known.key.0 == db && known.key.1 == name) {
            Some(index) => self.counts[index].count += 1,
            None if self.counts.len() < TRACKED_KEYS_MAX => {
                self.counts.push(CountedKey { key: (db, Bytes::copy_from_slice(name)), hash, count: 1 });
            }
            None => self.counts.retain_mut(|known| {
                known.count -= 1;
                known.count > 0
            }),
        }
    }

    /// The per-key counts of the last complete window.
    fn last_window_counts(&self, now: Time) -> &[CountedKey] {
        match now.since(self.window_start) {
            age if age < COUNTING_WINDOW => &self.previous_counts,
            age if age < 2 * COUNTING_WINDOW => &self.counts,
            _ => &[],
        }
    }

    /// The hottest keys of the last complete window, unordered, each with its estimated commands per second.
    pub(crate) fn hottest_key_rates(&self, now: Time) -> impl Iterator<Item = (&DatabaseKey, u64)> {
        let per_second = |count: u64| (count * u64::from(COMMANDS_PER_SAMPLE)).div_ceil(COUNTING_WINDOW.as_secs());
        self.last_window_counts(now).iter().map(move |known| (&known.key, per_second(known.count)))
    }
}

pub(crate) fn to_key_metric(((db, name), figure): (&DatabaseKey, u64)) -> KeyFigure {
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
        let counted = (0..160_000).filter(|_| sampler.should_sample()).count();
        assert!((9_000..11_000).contains(&counted), "{counted}");
    }

    #[test]
    fn a_busy_key_is_found_among_many_others() {
        let mut sampler = HotKeySampler::default();
        for number in 0..10_000_u32 {
            let name = if number % 10 == 0 { "busy".to_owned() } else { number.to_string() };
            sampler.record_access(at(20), (0, name.as_bytes()));
        }
        assert_eq!(sampler.hottest_key_rates(at(21)).count(), 0, "the period is not over");
        let top = sampler.hottest_key_rates(at(31)).max_by_key(|(_, count)| *count);
        let ((db, name), per_second) = top.unwrap();
        assert_eq!((*db, &name[..]), (0, &b"busy"[..]));
        // Misra-Gries undercounts by at most the number of samples divided by the table size.
        assert!((1_600 - 16 * 8..=1_600).contains(&per_second), "{per_second}");
        assert!(sampler.counts.len() <= TRACKED_KEYS_MAX);
        assert_eq!(sampler.hottest_key_rates(at(50)).count(), 0, "that was long ago");
    }
}
