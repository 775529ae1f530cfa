//! Exponential backoff with jitter, for reconnecting.
//!
//! The ceiling of the delay doubles with each failure, from `base` up to `max`. The delay is a uniformly random time
//! between half of the ceiling and the whole ("equal jitter": M. Brooker, *Exponential Backoff and Jitter*, 2015), so
//! that after an outage the clients of a server do not all reconnect at once. Pure: the caller provides the seed, so a
//! run can be repeated.

use std::time::Duration;

use dstore_numbers::SplitMix64;

/// The delays of one series of attempts.
#[derive(Clone, Debug)]
pub struct Backoff {
    base: Duration,
    max: Duration,
    attempts: u32,
    random: SplitMix64,
}

impl Backoff {
    /// The first delay is at most `base`, and no delay is longer than `max`. Nodes should have different seeds.
    pub fn new(base: Duration, max: Duration, seed: u64) -> Self {
        Backoff { base, max, attempts: 0, random: SplitMix64::new(seed) }
    }

    /// How long to wait before the next attempt.
    pub fn next_delay(&mut self) -> Duration {
        self.attempts = self.attempts.saturating_add(1);
        self.delay_after(self.attempts)
    }

    /// How long to wait after so many consecutive failures, for a caller that counts them itself.
    pub fn delay_after(&mut self, failures: u32) -> Duration {
        let factor = 2_u32.saturating_pow(failures.saturating_sub(1));
        let half = self.base.saturating_mul(factor).min(self.max) / 2;
        half + Duration::from_nanos(self.random.up_to(u64::try_from(half.as_nanos()).unwrap_or(u64::MAX)))
    }

    /// Resets the delay after a successful attempt.
    pub fn reset(&mut self) {
        self.attempts = 0;
    }

    /// The maximum delay.
    pub fn max(&self) -> Duration {
        self.max
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BASE: Duration = Duration::from_millis(10);
    const MAX: Duration = Duration::from_secs(1);

    #[test]
    fn the_ceiling_doubles_up_to_the_maximum_and_reset_begins_anew() {
        let mut backoff = Backoff::new(BASE, MAX, 1);
        for _ in 0..2 {
            for ceiling_ms in [10, 20, 40, 80, 160, 320, 640].into_iter().chain([1000; 200]) {
                let (delay, ceiling) = (backoff.next_delay(), Duration::from_millis(ceiling_ms));
                assert!((ceiling / 2..=ceiling).contains(&delay), "{delay:?} of {ceiling:?}");
            }
            backoff.reset();
        }
    }

    #[test]
    fn waits_fill_the_upper_half_and_follow_the_seed() {
        let series = |seed| {
            let mut backoff = Backoff::new(MAX, MAX, seed);
            (0..1000).map(|_| backoff.next_delay()).collect::<Vec<_>>()
        };
        assert_eq!(series(7), series(7));
        assert_ne!(series(7), series(8));
        let mut tenths = [0; 10];
        for wait in series(7) {
            tenths[((wait - MAX / 2).as_secs_f64() * 20.0).min(9.0) as usize] += 1;
        }
        assert!(tenths.iter().all(|count| (50..200).contains(count)), "{tenths:?}");
    }
}
