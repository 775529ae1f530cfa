//! [`SyncTimes`]: how long the syncs of this node's log usually take, so that the web console can name a slow disk.

use std::collections::VecDeque;
use std::time::Duration;

use dstore_raft::Time;
use dstore_storage::PowerHistogram;

/// The median is taken over so many seconds in which a sync has ended. So a few bad seconds do not count.
const SECONDS_MIN: usize = 5;
const SECONDS_MAX: usize = 15;

/// Older seconds say nothing about the disk now.
const AGE_MAX: Duration = Duration::from_secs(60);

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct SyncTimes {
    before: PowerHistogram,
    /// The end of each second, and the mean of its syncs in microseconds.
    seconds: VecDeque<(Time, u64)>,
}

impl SyncTimes {
    /// Takes in the durations of all syncs so far. To be called once a second.
    pub(crate) fn tick(&mut self, now: Time, sync_us: &PowerHistogram) {
        let count = sync_us.count.saturating_sub(self.before.count);
        let mean_us = sync_us.sum.saturating_sub(self.before.sum).checked_div(count);
        self.before = *sync_us;
        self.seconds.extend(mean_us.map(|us| (now, us)));
        self.seconds.drain(..self.seconds.len().saturating_sub(SECONDS_MAX));
        self.seconds.retain(|(at, _)| now.since(*at) <= AGE_MAX);
    }

    /// The usual duration of a sync; none if there were too few lately.
    pub(crate) fn median_us(&self) -> Option<u64> {
        let mut means = Vec::from_iter(self.seconds.iter().map(|(_, us)| *us));
        means.sort_unstable();
        (means.len() >= SECONDS_MIN).then(|| means[means.len() / 2])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_slow_only_if_most_of_its_recent_seconds_were() {
        let (mut times, mut all, mut now) = (SyncTimes::default(), PowerHistogram::default(), Time::default());
        let mut after = |seconds, sync_us: Option<u64>| {
            for _ in 0..seconds {
                now = now + Duration::from_secs(1);
                sync_us.into_iter().for_each(|us| all.record(us));
                times.tick(now, &all);
            }
            times.median_us()
        };
        assert_eq!(after(2, Some(900_000)), None);
        assert_eq!(after(3, Some(500)), Some(500));
        assert_eq!(after(100, Some(80_000)), Some(80_000));
        assert_eq!(after(8, Some(500)), Some(500));
        assert_eq!(after(60, None), None);
    }
}
