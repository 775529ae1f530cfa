//! [`GroupCommitDelay`]: briefly delays the next batch of writes, so that clients who take turns come to share one commit.
//!
//! A client that was just answered usually writes again at once. Without a delay, such clients fall out of step: each write waits for
//! another client's commit, and then pays for its own. So the next batch waits briefly for all of them. A lone client never waits.
//!
//! A batch is a node's open log entries, or a transaction of a coordinator's queue.

use std::time::Duration;

use dstore_raft::Time;

/// The maximum number of consecutive batches that skip the group commit delay. The number of skips doubles each time that a delay ends
/// before the expected writers arrive, and halves when they do.
const BATCHES_SKIPPING_DELAY_MAX: u32 = 32;

/// Decides whether the next batch waits for more writers, and for how long.
#[derive(Debug, Default)]
pub struct GroupCommitDelay {
    /// The start time of the last batch, and its number of writers.
    last: (Time, usize),
    /// How many write requests the next batch waits for before it starts, and the time at which it stops waiting.
    expected: Option<(usize, Time)>,
    /// When a batch has waited in vain for more writers, the next `backoff` batches start without waiting. `skipped` counts down those
    /// batches.
    backoff: u32,
    skipped: u32,
}

impl GroupCommitDelay {
    /// Records that a batch of writes has started. If it waited for more writers than arrived, later batches wait less often.
    pub fn record_batch_start(&mut self, now: Time, writers: usize) {
        match self.expected.take() {
            Some((expected, _)) if writers < expected => {
                self.skipped = self.backoff;
                self.backoff = (self.backoff * 2).clamp(1, BATCHES_SKIPPING_DELAY_MAX);
            }
            Some(_) => self.backoff /= 2,
            None => self.skipped = self.skipped.saturating_sub(1),
        }
        self.last = (now, writers);
    }

    /// Decides whether and how long to delay the next batch, after a batch has answered its clients. `waiting` is the number of writers
    /// already queued. It waits for at most `writers_max`, and for no longer than `delay_max`, or than the last batch took.
    pub fn record_batch_end(&mut self, now: Time, waiting: usize, writers_max: usize, delay_max: Duration) {
        let (began, answered) = self.last;
        let pauses = self.skipped == 0 && (2..=writers_max).contains(&(answered + waiting)) && !delay_max.is_zero();
        self.expected = pauses.then(|| (answered + waiting, now + now.since(began).min(delay_max)));
    }

    /// Returns the time until which the next batch should wait for more writers, or `None` if it should start now.
    pub fn delayed_until(&self, now: Time, waiting: usize) -> Option<Time> {
        self.expected.filter(|(expected, until)| waiting < *expected && now < *until).map(|(_, until)| until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DELAY_MAX: Duration = Duration::from_millis(2);

    #[test]
    fn a_few_clients_wait_for_each_other_but_one_or_many_do_not() {
        let at = Time::from_millis;
        for (answered, waiting, pause) in [(1, 0, None), (1, 1, Some(at(12))), (2, 0, Some(at(12))), (5, 5, None)] {
            let mut group_commit_delay = GroupCommitDelay::default();
            group_commit_delay.record_batch_start(at(10), answered);
            group_commit_delay.record_batch_end(at(11), waiting, 8, DELAY_MAX);
            assert_eq!(group_commit_delay.delayed_until(at(11), waiting.max(1)), pause);
            assert_eq!(group_commit_delay.delayed_until(at(11), waiting + answered), None);
        }
    }

    #[test]
    fn clients_that_do_not_come_back_cause_few_pauses() {
        let (mut group_commit_delay, mut pauses, at) = (GroupCommitDelay::default(), 0, Time::from_millis);
        for ms in (0..5000).step_by(5) {
            group_commit_delay.record_batch_start(at(ms), 1);
            group_commit_delay.record_batch_end(at(ms + 2), 1, 8, DELAY_MAX);
            pauses += usize::from(group_commit_delay.delayed_until(at(ms + 2), 1).is_some());
        }
        assert!((30..40).contains(&pauses), "{pauses} of 1000");
    }
}
