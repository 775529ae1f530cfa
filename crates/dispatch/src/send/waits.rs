//! Records how long sub-batches (commands of one connection that are sent together) wait for a leader, or for the leader's answer.

use std::time::Duration;

use dstore_raft::{NodeId, Time};
use dstore_storage::RangeId;
use dstore_wire::waits::{Cause, Wait};

use super::queue::{SubBatch, SubBatchLocation};
use super::{Sender, Target};

impl SubBatch {
    /// Records what these commands have waited for since they were sent or delayed, to explain their latency. `told` holds the waits that
    /// the leader measured during that time.
    pub(super) fn record_wait_time(&self, now: Time, told: &[Wait]) {
        let stopwatch = &self.batch.stopwatch;
        match self.place {
            // A local leader records its own waits, so any time left over was spent waiting for a leader.
            SubBatchLocation::Held | SubBatchLocation::Here => stopwatch.note_until(now, Cause::Leader, None),
            SubBatchLocation::Sent { leader, .. } => stopwatch.note_answer(self.sent_at..now, Some(leader), told),
            SubBatchLocation::Kept(answer) => stopwatch.note_answer(self.sent_at..now, Some(NodeId(answer.node)), told),
        }
    }
}

impl Sender {
    /// Sets the threshold for slow requests. If `slow_after` is `None`, no request counts as slow.
    pub fn set_slow_request_threshold(&mut self, slow_after: Option<Duration>) {
        // Halve the threshold to allow for network time, which a remote leader cannot measure.
        self.late_after_ns = slow_after.and_then(|after| u64::try_from(after.as_nanos() / 2).ok()).unwrap_or(u64::MAX);
    }

    /// The arrival time of the oldest request that waits for a leader. A blocking command counts as arriving `now`, because it may have
    /// spent the earlier time waiting for data.
    pub fn awaiting_leader_since(&self, now: Time) -> Option<Time> {
        let held = self.retries.held.iter().filter_map(|id| Some(&self.sub_batch(*id)?.batch));
        held.map(|batch| if batch.waiting_command().is_some() { now } else { batch.items[0].arrived }).min()
    }

    /// After a range's leader changes, records how long the commands in flight to that range have waited. The time is attributed to the old
    /// leader if there was one, and otherwise to the election.
    pub(super) fn record_leader_change_waits(&self, now: Time, range: RangeId, had_leader: bool) {
        let sent = self.calls.values().filter_map(|id| self.sub_batch(*id));
        for sub_batch in sent.filter(|sub_batch| sub_batch.target == Target::Range(range)) {
            if had_leader {
                sub_batch.record_wait_time(now, &[]);
            } else {
                sub_batch.batch.stopwatch.note(sub_batch.sent_at..now, Cause::Leader, None);
            }
        }
    }
}
