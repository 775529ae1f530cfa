//! [`CommitLatency`]: measures how long a leader's entries take from proposal to commit.

use std::collections::VecDeque;
use std::time::Duration;

use dstore_raft::{LogIndex, Time};
use dstore_storage::PowerHistogram;

use super::commit_waits::CommitWaits;

/// Each sample has a weight of 1/N in the moving average of the queueing delay.
const QUEUE_DELAY_EWMA_SAMPLES: u32 = 8;

/// Limits how fast the estimate of the lowest commit latency rises: by at most 1/N of each measured latency. The estimate must be able to
/// rise because the network may get slower.
const BASE_LATENCY_DRIFT_DIVISOR: u32 = 4096;

/// Counts of a leader's uncommitted writes. The node uses them to decide when to *seal* (close and propose) the log entries that are still
/// collecting writes. A *writer* is a batch or a transaction vote that waits for an entry to commit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UncommittedWriteCounts {
    /// Entries that still collect writes; a range has at most one.
    pub open_entries: usize,
    /// The number of log entries that are not proposed yet and that no client waits for. They only commit or clean up transactions.
    pub unawaited_entries: usize,
    /// The size of the log entries that are still collecting writes, and are not proposed to Raft yet.
    pub open_bytes: usize,
    /// The number of client requests and transaction votes whose replies are waiting for log entries that are not proposed yet.
    pub open_writers: usize,
    /// Entries that are proposed and not committed.
    pub sealed_entries: usize,
    /// The number of client requests and transaction votes whose replies are waiting for log entries that are already proposed.
    pub sealed_writers: usize,
}

impl std::ops::AddAssign for UncommittedWriteCounts {
    fn add_assign(&mut self, other: UncommittedWriteCounts) {
        self.open_entries += other.open_entries;
        self.unawaited_entries += other.unawaited_entries;
        self.open_bytes += other.open_bytes;
        self.open_writers += other.open_writers;
        self.sealed_entries += other.sealed_entries;
        self.sealed_writers += other.sealed_writers;
    }
}

/// Measures a leader's commit latency. The entries of one event loop iteration are proposed together and count as one sample.
#[derive(Debug, Default)]
pub(crate) struct CommitLatency {
    /// The index and proposal time of uncommitted log entries. Only the last entry of each event loop iteration is listed. Raft limits how
    /// many there can be.
    waiting: VecDeque<(LogIndex, Time)>,
    /// The last entry that was proposed.
    last: LogIndex,
    /// `least` estimates the time that a commit takes without queueing. `queueing` is a moving average of how much longer commits take.
    least: Option<Duration>,
    queueing: Duration,
    /// Microseconds from proposal to commit.
    pub(crate) took_us: PowerHistogram,
    pub(crate) waits: CommitWaits,
}

impl CommitLatency {
    /// Records the proposal time of the leader's new entries up to `last`.
    pub(crate) fn record_proposed(&mut self, now: Time, last: LogIndex) {
        if last > self.last {
            self.waiting.push_back((last, now));
            self.waits.record_proposed(now, last);
            self.last = last;
        }
    }

    /// Records the latency of the entries up to `commit`, which are committed now.
    pub(crate) fn record_committed(&mut self, now: Time, commit: LogIndex) {
        while let Some((_, since)) = self.waiting.pop_front_if(|(last, _)| *last <= commit) {
            let took = now.since(since);
            let least = self.least.map_or(took, |least| took.min(least + took / BASE_LATENCY_DRIFT_DIVISOR));
            (self.least, self.queueing) = (
                Some(least),
                self.queueing - self.queueing / QUEUE_DELAY_EWMA_SAMPLES + (took - least) / QUEUE_DELAY_EWMA_SAMPLES,
            );
            self.took_us.record(u64::try_from(took.as_micros()).unwrap_or(u64::MAX));
        }
    }

    /// How long recent entries have waited for busy nodes or disks. Excludes the constant network latency.
    pub(crate) fn queueing_delay(&self) -> Duration {
        self.queueing
    }

    /// When the oldest entry that is not committed was proposed.
    pub(crate) fn first_proposed_at(&self) -> Option<Time> {
        self.waiting.front().map(|(_, since)| *since)
    }

    /// Drops the pending measurements after a step-down: the next leader decides whether their entries commit.
    pub(crate) fn clear_pending(&mut self) {
        self.waiting.clear();
        self.waits.clear();
        self.last = LogIndex::ZERO;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commits_that_are_always_slow_do_not_queue() {
        let mut commits = CommitLatency::default();
        for (took_ms, queueing_ms) in [(60, 0), (70, 9), (60, 0)] {
            for _ in 0..40 {
                commits.record_proposed(Time::default(), commits.last.next());
                commits.record_committed(Time::from_millis(took_ms), commits.last);
            }
            assert_eq!(commits.queueing_delay().as_millis(), queueing_ms);
        }
    }

    #[test]
    fn each_turn_with_entries_counts_once_when_all_of_them_are_committed() {
        let mut commits = CommitLatency::default();
        let at = Time::from_millis;
        commits.record_proposed(at(1), LogIndex(5));
        commits.record_proposed(at(2), LogIndex(5));
        commits.record_proposed(at(3), LogIndex(9));
        commits.record_committed(at(4), LogIndex(8));
        assert_eq!((commits.took_us.count, commits.took_us.sum), (1, 3000));
        commits.record_committed(at(5), LogIndex(9));
        assert_eq!((commits.took_us.count, commits.took_us.sum), (2, 5000));
        commits.record_proposed(at(6), LogIndex(9));
        commits.record_proposed(at(6), LogIndex(10));
        commits.clear_pending();
        commits.record_committed(at(7), LogIndex(10));
        assert_eq!(commits.took_us.count, 2);
    }
}
