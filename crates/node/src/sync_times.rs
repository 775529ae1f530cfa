//! [`SyncTimes`]: how long the syncs of this node's log usually take, so that a warning and the web console can name a slow disk.

use std::collections::VecDeque;
use std::time::Duration;

use dstore_raft::Time;
use dstore_storage::PowerHistogram;

/// The median is taken over so many seconds in which a sync has ended. So a few bad seconds do not count.
const SECONDS_MIN: usize = 5;
const SECONDS_MAX: usize = 15;

/// Older seconds say nothing about the disk now.
const AGE_MAX: Duration = Duration::from_secs(60);

/// A disk is slow if its syncs usually take so many microseconds.
pub const SLOW_SYNC_US: u64 = 50_000;

/// The least time between two warnings about a slow disk.
const WARNING_INTERVAL: Duration = Duration::from_secs(300);

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct SyncTimes {
    before: PowerHistogram,
    /// The end of each second, and the mean of its syncs in microseconds.
    seconds: VecDeque<(Time, u64)>,
    warned_at: Option<Time>,
}

impl SyncTimes {
    /// Takes in the durations of all syncs so far, and warns of a slow disk. To be called once a second.
    pub(crate) fn tick(&mut self, now: Time, sync_us: &PowerHistogram) {
        let count = sync_us.count.saturating_sub(self.before.count);
        let mean_us = sync_us.sum.saturating_sub(self.before.sum).checked_div(count);
        self.before = *sync_us;
        self.seconds.extend(mean_us.map(|us| (now, us)));
        self.seconds.drain(..self.seconds.len().saturating_sub(SECONDS_MAX));
        self.seconds.retain(|(at, _)| now.since(*at) <= AGE_MAX);
        if let Some(us) = self.median_us().filter(|us| *us >= SLOW_SYNC_US)
            && self.warned_at.is_none_or(|at| now.since(at) >= WARNING_INTERVAL)
        {
            self.warned_at = Some(now);
            tracing::warn!(
                "this node's disk is slow: a sync usually takes {} ms; the web console says whether writes wait for it",
                us / 1000
            );
        }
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

    #[test]
    fn a_node_warns_every_five_minutes_while_its_disk_is_slow() {
        let (mut times, mut all, mut warned) = (SyncTimes::default(), PowerHistogram::default(), Vec::new());
        for second in 0..1200 {
            let now = Time::from_millis(1000 * second);
            all.record(if matches!(second, 20..23 | 100..500) { SLOW_SYNC_US } else { SLOW_SYNC_US - 1 });
            times.tick(now, &all);
            warned.extend((times.warned_at == Some(now)).then_some(second));
        }
        assert_eq!(warned, [107, 407]);
    }
}
