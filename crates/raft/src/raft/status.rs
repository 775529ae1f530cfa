//! The status of a node, for operators.

use super::Raft;
use crate::configuration::Configuration;
use crate::progress::{Progress, ProgressState};
use crate::ready::Role;
use crate::storage::LogStorage;
use crate::types::{EntryId, LogIndex, NodeId, Term, Time};

/// The status of a node at one moment.
#[derive(Clone, Debug)]
pub struct Status {
    /// This node's id.
    pub id: NodeId,
    /// Its role.
    pub role: Role,
    /// Its term.
    pub term: Term,
    /// Its vote in this term.
    pub vote: Option<NodeId>,
    /// The leader, if known.
    pub leader: Option<NodeId>,
    /// The entry before the first one of its log.
    pub base: EntryId,
    /// The last entry of its log.
    pub last: EntryId,
    /// The last durable entry of its log.
    pub durable: LogIndex,
    /// The commit index.
    pub commit: LogIndex,
    /// The last applied entry.
    pub applied: LogIndex,
    /// The configuration in force.
    pub configuration: Configuration,
    /// Leader: until when it may answer reads from its own state.
    pub lease_until: Option<Time>,
    /// Leader: the target of a transfer in progress.
    pub transferring_to: Option<NodeId>,
    /// Leader: bytes of entries that wait for a quorum.
    pub uncommitted_bytes: u64,
    /// Leader: the other members.
    pub peers: Vec<PeerStatus>,
}

/// Another member, as its leader knows it.
#[derive(Clone, Debug)]
pub struct PeerStatus {
    /// The member's id.
    pub id: NodeId,
    /// Whether it votes.
    pub is_voter: bool,
    /// How the log is sent to it.
    pub state: ProgressState,
    /// Its last durable entry that matches the leader's log.
    pub matched: LogIndex,
    /// The next entry to send it.
    pub next: LogIndex,
    /// Number of unanswered appends.
    pub inflight_appends: usize,
    /// When its last message arrived.
    pub heard_at: Time,
}

impl<S: LogStorage> Raft<S> {
    /// The node's current status.
    pub fn status(&self) -> Status {
        Status {
            id: self.id,
            role: self.role,
            term: self.hard.term,
            vote: self.hard.vote,
            leader: self.leader,
            base: self.log.base(),
            last: self.log.last(),
            durable: self.log.durable(),
            commit: self.log.commit(),
            applied: self.log.applied(),
            configuration: self.configuration().clone(),
            lease_until: self.lease_until(),
            transferring_to: self.transfer.as_ref().map(|t| t.to),
            uncommitted_bytes: self.uncommitted_bytes,
            peers: self.peers.iter().map(|p| self.peer_status(p)).collect(),
        }
    }

    /// The term of a log entry, committed or not; `None` if the log does not have it, or no longer.
    pub fn term_at(&self, index: LogIndex) -> Option<Term> {
        self.log.term(index)
    }

    fn peer_status(&self, p: &Progress) -> PeerStatus {
        PeerStatus {
            id: p.id,
            is_voter: self.configuration().is_voter(p.id),
            state: p.state,
            matched: p.matched,
            next: p.next,
            inflight_appends: p.inflight_appends(),
            heard_at: p.heard_at,
        }
    }
}

/// Accessors for tests.
#[cfg(test)]
impl<S: LogStorage> Raft<S> {
    pub(crate) fn log_base(&self) -> EntryId {
        self.log.base()
    }

    pub(crate) fn entry(&self, index: LogIndex) -> Option<crate::types::Entry> {
        self.log.read(index, index, u64::MAX).ok()?.pop()
    }
}
