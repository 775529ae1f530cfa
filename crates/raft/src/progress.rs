//! The leader's state for each follower, and how much it may send it.
//!
//! ```text
//!            accepted                       the entry it needs is compacted away
//!   Probe ------------> Replicate      Probe, Replicate --------------------> SnapshotWanted
//!     ^                     |                                                      | produced
//!     +---------------------+                                                      v
//!     ^  rejected, connection lost                                            SnapshotSent
//!     +--------- failed, or sent and not answered yet ----------------------------+
//! ```
//!
//! In `Probe`, one append at a time is sent until the point where the logs agree is found. In `Replicate`, appends are
//! sent without waiting for answers, up to a window in messages and bytes. Each follower has its own window, so a slow
//! one does not delay the others.

use std::collections::VecDeque;

use crate::types::{LogIndex, NodeId, Time};

/// How the log is sent to a follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProgressState {
    /// Searching for the point where the logs agree. If `waiting`, a probe is in flight; an answer to it or to a heartbeat allows the next.
    Probe {
        /// Whether a probe is in flight.
        waiting: bool,
    },
    /// The logs agree; appends are pipelined.
    Replicate,
    /// The follower needs entries that were compacted. The driver was asked for a snapshot.
    SnapshotWanted,
    /// A snapshot is being sent.
    SnapshotSent {
        /// Its last entry.
        last: LogIndex,
    },
}

/// Appends that are not answered yet.
#[derive(Debug, Default)]
struct Inflight {
    /// The last index and the bytes of each, in order.
    appends: VecDeque<(LogIndex, u64)>,
    bytes: u64,
}

#[derive(Debug)]
pub(crate) struct Progress {
    pub(crate) id: NodeId,
    /// The follower's log is durable and equals the leader's up to here. `matched < next`.
    pub(crate) matched: LogIndex,
    /// First entry of the next append.
    pub(crate) next: LogIndex,
    pub(crate) state: ProgressState,
    inflight: Inflight,
    /// The highest commit index sent to this follower.
    pub(crate) commit_sent: LogIndex,
    /// `matched` at its last heartbeat answer: if it did not advance until the next one, a message was lost.
    matched_at_heartbeat: LogIndex,
    /// The last heartbeat round when the last probe was sent; an answer to a later round allows the next probe.
    probe_round: u64,
    /// A message may have been lost: send an append even if there is nothing new or no room in the window.
    pub(crate) nudge: bool,
    /// The time of the last message from it.
    pub(crate) heard_at: Time,
    /// The last heartbeat round that it has answered, and when that round was sent.
    pub(crate) round: u64,
    pub(crate) round_sent_at: Option<Time>,
}

impl Progress {
    pub(crate) fn new(id: NodeId, next: LogIndex, now: Time) -> Progress {
        Progress {
            id,
            matched: LogIndex::ZERO,
            next,
            state: ProgressState::Probe { waiting: false },
            inflight: Inflight::default(),
            commit_sent: LogIndex::ZERO,
            matched_at_heartbeat: LogIndex::ZERO,
            probe_round: 0,
            nudge: false,
            heard_at: now,
            round: 0,
            round_sent_at: None,
        }
    }

    fn become_state(&mut self, state: ProgressState) {
        self.state = state;
        self.nudge = false;
        self.inflight = Inflight::default();
    }

    /// Returns to `Probe`, starting after what is known to match.
    pub(crate) fn become_probe(&mut self) {
        let sent = match self.state {
            ProgressState::SnapshotSent { last } => last,
            _ => LogIndex::ZERO,
        };
        self.become_state(ProgressState::Probe { waiting: false });
        self.next = self.matched.max(sent).next();
    }

    pub(crate) fn become_snapshot_wanted(&mut self) {
        self.become_state(ProgressState::SnapshotWanted);
    }

    pub(crate) fn become_snapshot_sent(&mut self, last: LogIndex) {
        self.become_state(ProgressState::SnapshotSent { last });
    }

    /// The follower's log is durable and matches up to `matched`. True if that has advanced.
    #[inline]
    pub(crate) fn accepted(&mut self, matched: LogIndex, base: LogIndex) -> bool {
        let news = matched > self.matched;
        self.matched = self.matched.max(matched);
        self.next = self.next.max(self.matched.next());
        match self.state {
            ProgressState::Probe { .. } => self.become_replicate(),
            ProgressState::Replicate => self.inflight.free_to(matched),
            // Whatever the source, the follower now has the entries it needs.
            ProgressState::SnapshotWanted | ProgressState::SnapshotSent { .. } if self.matched >= base => {
                self.become_replicate();
            }
            ProgressState::SnapshotWanted | ProgressState::SnapshotSent { .. } => {}
        }
        news
    }

    fn become_replicate(&mut self) {
        self.become_state(ProgressState::Replicate);
        self.next = self.matched.next();
    }

    /// The follower lacks the entry before those sent; the logs may agree at `common`. Outdated answers are ignored, and so
    /// are those that deny an acknowledged entry: the same probe would follow at once, for ever.
    pub(crate) fn rejected(&mut self, rejected: LogIndex, common: LogIndex) {
        match self.state {
            ProgressState::Replicate if rejected > self.matched => self.become_probe(),
            ProgressState::Probe { .. } if rejected == self.next.prev() && rejected > self.matched => {
                self.next = rejected.min(common.next()).max(self.matched.next());
                self.state = ProgressState::Probe { waiting: false };
            }
            _ => {}
        }
    }

    #[inline]
    pub(crate) fn heartbeat_answered(&mut self, round: u64, last: LogIndex) {
        if let ProgressState::Probe { waiting } = &mut self.state
            && round > self.probe_round
        {
            *waiting = false;
        }
        let stuck = self.matched == self.matched_at_heartbeat && self.matched < last;
        self.nudge = stuck && self.state == ProgressState::Replicate;
        self.matched_at_heartbeat = self.matched;
    }

    /// Whether an append may be sent now.
    #[inline]
    pub(crate) fn may_send(&self, appends_max: usize, bytes_max: u64) -> bool {
        match self.state {
            ProgressState::Probe { waiting } => !waiting,
            ProgressState::Replicate => self.inflight.appends.len() < appends_max && self.inflight.bytes < bytes_max,
            ProgressState::SnapshotWanted | ProgressState::SnapshotSent { .. } => false,
        }
    }

    /// Records that an append up to `last` with this many bytes was sent; `round` is the last heartbeat round.
    #[inline]
    pub(crate) fn sent(&mut self, last: LogIndex, bytes: u64, round: u64) {
        match &mut self.state {
            ProgressState::Probe { waiting } => {
                *waiting = true;
                self.probe_round = round;
            }
            ProgressState::Replicate if bytes > 0 => {
                self.next = last.next();
                self.inflight.appends.push_back((last, bytes));
                self.inflight.bytes += bytes;
            }
            _ => {}
        }
    }

    pub(crate) fn inflight_appends(&self) -> usize {
        self.inflight.appends.len()
    }
}

impl Inflight {
    #[inline]
    fn free_to(&mut self, matched: LogIndex) {
        while let Some((_, bytes)) = self.appends.pop_front_if(|(last, _)| *last <= matched) {
            self.bytes -= bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_follower_that_denies_an_acknowledged_entry_gets_no_probe_before_the_next_heartbeat() {
        let mut progress = Progress::new(NodeId(2), LogIndex(1), Time::default());
        progress.accepted(LogIndex(9), LogIndex::ZERO);
        progress.rejected(LogIndex(10), LogIndex(3));
        assert!(progress.may_send(1, 1));
        progress.state = ProgressState::Probe { waiting: true };
        progress.rejected(LogIndex(9), LogIndex(3));
        assert!(!progress.may_send(1, 1));
        progress.heartbeat_answered(1, LogIndex(10));
        assert!(progress.may_send(1, 1));
    }
}
