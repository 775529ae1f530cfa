//! [`SyncTimes`]: how long the syncs of this node's log usually take, and whether the disk or a wait for a processor is the cause.

use std::collections::VecDeque;
use std::time::Duration;

use dstore_raft::Time;

use crate::host::LogUse;

/// The median is taken over so many seconds in which a sync has ended. So a few bad seconds do not count.
const SECONDS_MIN: usize = 5;
const SECONDS_MAX: usize = 15;

/// Older seconds say nothing about the disk now.
const AGE_MAX: Duration = Duration::from_secs(60);

/// A disk is slow if its syncs usually take so many microseconds.
pub const SLOW_SYNC_US: u64 = 50_000;

/// The least time between two warnings about slow syncs.
const WARNING_INTERVAL: Duration = Duration::from_secs(300);

/// The duration of a sync.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SyncTime {
    pub(crate) us: u64,
    /// The part of `us` for which the log's writer waited for a processor.
    pub(crate) run_delay_us: u64,
}

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct SyncTimes {
    before: LogUse,
    /// The end of each second, and the mean of its syncs.
    seconds: VecDeque<(Time, SyncTime)>,
    warned_at: Option<Time>,
}

impl SyncTimes {
    /// Takes in the durations of all syncs so far, and warns of slow ones. To be called once a second.
    pub(crate) fn tick(&mut self, now: Time, log: &LogUse) {
        let before = std::mem::replace(&mut self.before, *log);
        let count = log.sync_us.count.saturating_sub(before.sync_us.count);
        let mean = |sum: u64, sum_before| sum.saturating_sub(sum_before).checked_div(count);
        let means =
            mean(log.sync_us.sum, before.sync_us.sum).zip(mean(log.sync_run_delay_us, before.sync_run_delay_us));
        self.seconds.extend(means.map(|(us, run_delay_us)| (now, SyncTime { us, run_delay_us: run_delay_us.min(us) })));
        self.seconds.drain(..self.seconds.len().saturating_sub(SECONDS_MAX));
        self.seconds.retain(|(at, _)| now.since(*at) <= AGE_MAX);
        if let Some(sync) = self.median().filter(|sync| sync.us >= SLOW_SYNC_US)
            && self.warned_at.is_none_or(|at| now.since(at) >= WARNING_INTERVAL)
        {
            self.warned_at = Some(now);
            tracing::warn!("{}; the web console says whether writes wait for it", complaint(sync));
        }
    }

    /// The disk's part of a sync, in the best recent second.
    pub(crate) fn least(&self) -> Option<Duration> {
        self.seconds.iter().map(|(_, sync)| Duration::from_micros(sync.us - sync.run_delay_us)).min()
    }

    /// The usual duration of a sync; none if there were too few lately.
    pub(crate) fn median(&self) -> Option<SyncTime> {
        let median = |part: fn(&SyncTime) -> u64| {
            let mut means = Vec::from_iter(self.seconds.iter().map(|(_, sync)| part(sync)));
            means.sort_unstable();
            (means.len() >= SECONDS_MIN).then(|| means[means.len() / 2])
        };
        let (us, disk_us) = (median(|sync| sync.us)?, median(|sync| sync.us - sync.run_delay_us)?);
        Some(SyncTime { us, run_delay_us: us - disk_us })
    }
}

/// Names the cause of the larger part of a slow sync.
fn complaint(SyncTime { us, run_delay_us }: SyncTime) -> String {
    let (ms, run_delay_ms) = (us / 1000, run_delay_us / 1000);
    if run_delay_us > us / 2 {
        format!(
            "this node lacks processor time: a sync usually takes {ms} ms, and waits {run_delay_ms} ms of that for a core"
        )
    } else {
        format!("this node's disk is slow: a sync usually takes {ms} ms")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_slow_only_if_most_of_its_recent_seconds_were() {
        let (mut times, mut all, mut now) = (SyncTimes::default(), LogUse::default(), Time::default());
        let mut after = |seconds, sync_us: Option<u64>| {
            for _ in 0..seconds {
                now = now + Duration::from_secs(1);
                sync_us.into_iter().for_each(|us| all.sync_us.record(us));
                times.tick(now, &all);
            }
            times.median().map(|sync| sync.us)
        };
        assert_eq!(after(2, Some(900_000)), None);
        assert_eq!(after(3, Some(500)), Some(500));
        assert_eq!(after(100, Some(80_000)), Some(80_000));
        assert_eq!(after(8, Some(500)), Some(500));
        assert_eq!(after(60, None), None);
    }

    #[test]
    fn a_wait_for_a_processor_is_not_blamed_on_the_disk() {
        let (mut times, mut all, mut now) = (SyncTimes::default(), LogUse::default(), Time::default());
        let mut complaint_after = |run_delay_us| {
            for _ in 0..SECONDS_MAX {
                now = now + Duration::from_secs(1);
                all.sync_us.record(80_000);
                all.sync_run_delay_us += run_delay_us;
                times.tick(now, &all);
            }
            complaint(times.median().unwrap())
        };
        let starved = "this node lacks processor time: a sync usually takes 80 ms, and waits 79 ms of that for a core";
        assert_eq!(complaint_after(79_000), starved);
        assert_eq!(complaint_after(9_000), "this node's disk is slow: a sync usually takes 80 ms");
    }

    #[test]
    fn a_node_warns_every_five_minutes_while_its_disk_is_slow() {
        let (mut times, mut all, mut warned) = (SyncTimes::default(), LogUse::default(), Vec::new());
        for second in 0..1200 {
            let now = Time::from_millis(1000 * second);
            all.sync_us.record(if matches!(second, 20..23 | 100..500) { SLOW_SYNC_US } else { SLOW_SYNC_US - 1 });
            times.tick(now, &all);
            warned.extend((times.warned_at == Some(now)).then_some(second));
        }
        assert_eq!(warned, [107, 407]);
    }
}
