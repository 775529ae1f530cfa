//! [`Pattern`]: which keys an application asks its cache for, and what it calls them.
//!
//! All sizes are multiples of the number of keys that the cache holds, so a smaller run has the same shape.

use dstore_load::Zipf;
use dstore_testkit::powerloss::{Choose, Seeded};

/// A run has so many requests for each key that the cache holds.
const REQUESTS_PER_KEY: usize = 14;

/// The first requests, so many for each key, fill the cache and do not count.
pub(super) const WARM_UP_PER_KEY: usize = 4;

/// Lifetimes in seconds. None of them ends during a run.
const HOUR: u32 = 3_600;
const DAY: u32 = 24 * HOUR;
const MIXED_LIFETIMES: [u32; 4] = [HOUR / 2, 2 * HOUR, DAY, 7 * DAY];

/// See the [module](self).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pattern {
    /// Zipf's law over ten times the keys that fit.
    Zipf,
    /// The same, while a job twice reads more cold keys than fit, each once and in order.
    Scan,
    /// Nine of ten requests go to a hot set of half the cache. Another set takes its place four times.
    Shift,
    /// Two of five requests go to sessions that fill a third of the cache, the others by Zipf's law to 30 times the keys that fit.
    Sessions,
    /// Zipf's law, where every key has a deadline, between half an hour and a week.
    Deadlines,
}

pub(super) const PATTERNS: [Pattern; 5] =
    [Pattern::Zipf, Pattern::Scan, Pattern::Shift, Pattern::Sessions, Pattern::Deadlines];

/// A GET, and the lifetime that the key gets after a miss, if keys have deadlines.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Request {
    pub(super) key: String,
    pub(super) lifetime_s: u32,
}

impl Pattern {
    pub(super) fn name(self) -> &'static str {
        match self {
            Pattern::Zipf => "zipf",
            Pattern::Scan => "scan",
            Pattern::Shift => "shift",
            Pattern::Sessions => "sessions",
            Pattern::Deadlines => "deadlines",
        }
    }

    /// The requests for a cache that holds `keys`. Each `version` has other names, so that a server remembers nothing of an earlier run.
    pub(super) fn requests(self, keys: usize, version: usize) -> Vec<Request> {
        let (mut random, names) = (Seeded::new(1), Names { version });
        let (popular, many) = (Zipf::new(10 * keys), Zipf::new(30 * keys));
        let mut scanned = 0;
        let request = |at: usize| match self {
            Pattern::Scan if matches!(at / keys, 5 | 6 | 9 | 10) && random.choose(3) > 0 => {
                scanned += 1;
                Request { key: format!("cache:order:{}:v{version}", 1_000_000 + scanned), lifetime_s: HOUR }
            }
            Pattern::Zipf | Pattern::Scan => names.entry(popular.sample_key_index(random.next_u64())),
            Pattern::Shift if random.choose(10) == 0 => names.entry(random.choose(10 * keys)),
            Pattern::Shift => names.entry(at / (3 * keys) * keys + random.choose(keys / 2)),
            Pattern::Sessions if random.choose(5) < 2 => names.session(random.choose(keys / 3)),
            Pattern::Sessions => names.entry(many.sample_key_index(random.next_u64())),
            Pattern::Deadlines => {
                let number = popular.sample_key_index(random.next_u64());
                let lifetime_s = MIXED_LIFETIMES[Seeded::new(number as u64).choose(MIXED_LIFETIMES.len())];
                Request { lifetime_s, ..names.entry(number) }
            }
        };
        (0..REQUESTS_PER_KEY * keys).map(request).collect()
    }
}

struct Names {
    version: usize,
}

impl Names {
    fn entry(&self, number: usize) -> Request {
        let key = match number % 3 {
            0 => format!("cache:product:{number}:v{}", self.version),
            1 => format!("cache:page:{}", self.digest(number)),
            _ => format!("user:{number}:profile:v{}", self.version),
        };
        Request { key, lifetime_s: HOUR }
    }

    fn session(&self, number: usize) -> Request {
        Request { key: format!("session:{}", self.digest(number)), lifetime_s: DAY }
    }

    fn digest(&self, number: usize) -> String {
        digest(&mut Seeded::new(((self.version as u64) << 32) + number as u64))
    }
}

/// 32 hexadecimal digits, as an MD5 sum has.
pub(super) fn digest(random: &mut Seeded) -> String {
    format!("{:016x}{:016x}", random.next_u64(), random.next_u64())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_pattern_repeats_and_overflows_the_cache_with_fresh_names() {
        for pattern in PATTERNS {
            let names = |version| BTreeSet::from_iter(pattern.requests(300, version).into_iter().map(|it| it.key));
            assert_eq!(pattern.requests(300, 1), pattern.requests(300, 1));
            assert!(names(1).len() > 2 * 300, "{pattern:?} has {} keys", names(1).len());
            assert!(names(1).is_disjoint(&names(2)), "{pattern:?}");
        }
    }
}
