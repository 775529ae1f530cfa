//! [`VoteLatency`]: measures how long leaders take to vote, so that timeouts can tell an overloaded cluster from a failed range.
//!
//! A late batch is broken up, and a late commit is recovered. Both multiply the messages. If overload alone caused that, the cluster
//! would never catch up again. So these timeouts grow with the time that the answering ranges need, as TCP's timeout does.

use std::time::Duration;

use dstore_raft::Time;

/// Each new sample enters the mean with the weight 1 / `SMOOTHING`.
const SMOOTHING: u32 = 16;

/// The mean is forgotten after this time without a sample.
const MEAN_TTL: Duration = Duration::from_secs(10);

/// A step counts as late only after this many times the mean.
const MEANS_UNTIL_LATE: u32 = 4;

/// Timeouts grow by at most this many election timeouts.
const EXTENSION_ELECTION_TIMEOUTS_MAX: u32 = 2;

/// The moving average of the time from a Prepare to a Yes. A silent range adds no sample.
#[derive(Debug, Default)]
pub(super) struct VoteLatency {
    mean: Duration,
    sampled_at: Time,
}

impl VoteLatency {
    pub(super) fn record(&mut self, now: Time, sample: Duration) {
        (self.mean, self.sampled_at) = ((self.mean(now) * (SMOOTHING - 1) + sample) / SMOOTHING, now);
    }

    fn mean(&self, now: Time) -> Duration {
        if now.since(self.sampled_at) < MEAN_TTL { self.mean } else { Duration::ZERO }
    }

    /// The time to add to the timeouts of batches and commits. It is zero while the shortest of them, `interval`, is ample.
    pub(super) fn timeout_extension(&self, now: Time, interval: Duration, election_timeout: Duration) -> Duration {
        (self.mean(now) * MEANS_UNTIL_LATE)
            .saturating_sub(interval)
            .min(election_timeout * EXTENSION_ELECTION_TIMEOUTS_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_grow_only_while_most_votes_are_slow_and_only_up_to_a_bound() {
        let (ms, mut latency) = (Duration::from_millis, VoteLatency::default());
        let mut extension_after = |count, sample| {
            (0..count).for_each(|_| latency.record(Time::default(), ms(sample)));
            latency.timeout_extension(Time::default(), ms(125), ms(500)).as_millis()
        };
        assert_eq!([extension_after(100, 2), extension_after(1, 400)], [0, 0]);
        assert!((250..=275).contains(&extension_after(100, 100)));
        assert_eq!([extension_after(100, 5000), extension_after(100, 2)], [1000, 0]);
        assert!(!latency.mean(Time::default()).is_zero() && latency.mean(Time::default() + MEAN_TTL).is_zero());
    }
}
