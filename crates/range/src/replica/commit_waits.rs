//! [`CommitWaits`]: whose disk each of a leader's entries has waited for, to explain slow requests.
//!
//! An entry is committed by the write that completes its majority. The other members' disks do not matter, however slow they are.

use std::collections::VecDeque;
use std::time::Duration;

use dstore_raft::{LogIndex, NodeId, Time};
use dstore_wire::waits::{Cause, Stopwatch, Wait};

/// A follower does not tell the duration of a shorter write, nor a participant that of a shorter commit.
pub(crate) const TOLD_MIN: Duration = Duration::from_micros(500);

/// The commit of the entries that were proposed in one turn.
#[derive(Debug)]
pub(crate) struct CommitWait {
    last: LogIndex,
    proposed_at: Time,
    committed_at: Time,
    /// The member that has completed the majority, and the time of its write.
    node: NodeId,
    sync: Duration,
    /// Whether the engine did not accept the entries at once.
    is_deferred: bool,
}

impl CommitWait {
    /// Notes the wait for a batch that is answered now.
    pub(crate) fn note(&self, now: Time, stopwatch: &Stopwatch) {
        let sync = Wait::new(Cause::Sync, Some(self.node), self.sync);
        stopwatch.note_answer(self.proposed_at..self.committed_at, Some(self.node), &[sync]);
        if self.is_deferred {
            stopwatch.note(self.committed_at..now, Cause::Flush, None);
        }
    }
}

/// See the [module](self). Both queues have only entries that are not applied, or were applied in this turn.
#[derive(Debug, Default)]
pub(crate) struct CommitWaits {
    /// The last entry of each turn, with the time of the turn.
    proposed: VecDeque<(LogIndex, Time)>,
    committed: VecDeque<CommitWait>,
}

impl CommitWaits {
    /// This node leads, and has proposed the entries up to `last`.
    pub(super) fn note_proposed(&mut self, now: Time, last: LogIndex) {
        self.proposed.push_back((last, now));
    }

    /// A member has written to its log, which took `sync`. Since then the entries up to `commit` are committed.
    pub(super) fn note_written(&mut self, now: Time, commit: LogIndex, node: NodeId, sync: Duration) {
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

    /// The results up to `applied` were sent.
    pub(crate) fn note_released(&mut self, applied: LogIndex) {
        while self.committed.pop_front_if(|wait| wait.last <= applied).is_some() {}
        for wait in self.committed.iter_mut().rev().take_while(|wait| !wait.is_deferred) {
            wait.is_deferred = true;
        }
    }

    /// This node does not lead.
    pub(super) fn clear(&mut self) {
        self.proposed.clear();
        self.committed.clear();
    }

    /// The commit of an entry.
    pub(crate) fn of_entry(&self, index: LogIndex) -> Option<&CommitWait> {
        self.committed.get(self.committed.partition_point(|wait| wait.last < index))
    }

    /// What an answer has waited for that needed the first entry from `since` on. `here` is this node.
    pub(crate) fn explain(&self, since: Time, now: Time, here: NodeId) -> Vec<Wait> {
        if now.since(since) < TOLD_MIN {
            return Vec::new();
        }
        let stopwatch = Stopwatch::new(since, since);
        if let Some(wait) = self.committed.get(self.committed.partition_point(|wait| wait.proposed_at < since)) {
            wait.note(now, &stopwatch);
        }
        stopwatch.report(now, here)
    }
}
