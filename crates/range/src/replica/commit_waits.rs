//! [`CommitWaits`] helps to explain slow requests. For each of a leader's entries, it records which member's log write the commit waited
//! for.
//!
//! An entry is committed by the write that completes its majority. The other members' disks do not matter, however slow they are.

use std::collections::VecDeque;
use std::time::Duration;

use dstore_raft::{LogIndex, NodeId, Time};
use dstore_wire::waits::{Cause, Stopwatch, Wait};

/// Waits shorter than this are not reported as a cause of slow requests. Applies to a follower's log write and to a transaction
/// participant's commit.
pub(crate) const REPORTED_WAIT_MIN: Duration = Duration::from_micros(500);

/// The commit timing of the entries that were proposed in one event loop iteration.
#[derive(Debug)]
pub(crate) struct CommitWait {
    last: LogIndex,
    proposed_at: Time,
    committed_at: Time,
    /// The member whose acknowledgement completed the quorum. Its log write took the time in `sync`.
    node: NodeId,
    sync: Duration,
    /// Whether applying the entries was delayed because the engine was busy.
    is_deferred: bool,
}

impl CommitWait {
    /// Records how long a batch of commands has waited for this Raft commit, and why. Called when the batch is answered.
    pub(crate) fn add_to_latency_breakdown(&self, now: Time, stopwatch: &Stopwatch) {
        let sync = Wait::new(Cause::Sync, Some(self.node), self.sync);
        stopwatch.note_answer(self.proposed_at..self.committed_at, Some(self.node), &[sync]);
        if self.is_deferred {
            stopwatch.note(self.committed_at..now, Cause::Flush, None);
        }
    }
}

/// Tracks when a leader's entries were proposed and committed. An entry's timing is kept only until the end of the event loop iteration
/// that applies the entry.
#[derive(Debug, Default)]
pub(crate) struct CommitWaits {
    /// The last entry proposed in each event loop iteration, with the time of the proposal.
    proposed: VecDeque<(LogIndex, Time)>,
    committed: VecDeque<CommitWait>,
}

impl CommitWaits {
    /// Records that this leader has proposed the entries up to `last`.
    pub(super) fn record_proposed(&mut self, now: Time, last: LogIndex) {
        self.proposed.push_back((last, now));
    }

    /// Records that the entries up to `commit` have just committed, and that the log write of `node` completed their quorum. `sync` is the
    /// duration of that write.
    pub(super) fn attribute_commit_to_sync(&mut self, now: Time, commit: LogIndex, node: NodeId, sync: Duration) {
        while let Some((last, proposed_at)) = self.proposed.pop_front_if(|(last, _)| *last <= commit) {
            self.committed.push_back(CommitWait {
                last,
                proposed_at,
                committed_at: now,
                node,
                sync,
                is_deferred: false,
            });
        }
    }

    /// Forgets how long the log entries up to `applied` took to commit, since their replies have been sent. Marks the remaining committed
    /// entries as waiting for the storage engine.
    pub(crate) fn drop_applied(&mut self, applied: LogIndex) {
        while self.committed.pop_front_if(|wait| wait.last <= applied).is_some() {}
        for wait in self.committed.iter_mut().rev().take_while(|wait| !wait.is_deferred) {
            wait.is_deferred = true;
        }
    }

    /// Forgets when log entries were proposed and committed. Only a leader needs these times.
    pub(super) fn clear(&mut self) {
        self.proposed.clear();
        self.committed.clear();
    }

    /// The commit timing of the entry at `index`.
    pub(crate) fn of_entry(&self, index: LogIndex) -> Option<&CommitWait> {
        self.committed.get(self.committed.partition_point(|wait| wait.last < index))
    }

    /// Returns the causes and durations of a reply's wait for a Raft commit. Assumes that the reply waited for the first entry proposed at
    /// or after `since`. `here` is this node's id.
    pub(crate) fn latency_breakdown(&self, since: Time, now: Time, here: NodeId) -> Vec<Wait> {
        if now.since(since) < REPORTED_WAIT_MIN {
            return Vec::new();
        }
        let stopwatch = Stopwatch::new(since, since);
        if let Some(wait) = self.committed.get(self.committed.partition_point(|wait| wait.proposed_at < since)) {
            wait.add_to_latency_breakdown(now, &stopwatch);
        }
        stopwatch.report(now, here)
    }
}
