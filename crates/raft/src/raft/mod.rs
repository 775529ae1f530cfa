//! The state machine of one member.
//!
//! This file has its fields, and what all submodules use. Each of these has one task: [`start`], [`election`], [`follower`]
//! (receiving entries), [`leader`] (sending and committing entries), [`reading`] (reads without log entries), [`handover`] (leadership
//! transfer), [`step`] (handling messages and the time), [`output`] (actions for the driver), [`status`] (information for operators).

mod election;
mod follower;
mod handover;
mod leader;
mod output;
mod reading;
mod start;
mod status;
mod step;

use dstore_numbers::SplitMix64;

use crate::config::Config;
use crate::configuration::{Configuration, History};
use crate::log::Log;
use crate::message::{Body, Handover, Message, SnapshotMeta};
use crate::progress::Progress;
use crate::reads::Reads;
use crate::ready::{Leadership, Role};
use crate::rounds::Rounds;
use crate::storage::LogStorage;
use crate::types::{EntryId, HardState, LogIndex, NodeId, Term, Time};
pub use start::Restored;
pub use status::{PeerStatus, Status};

/// A transfer in progress.
#[derive(Debug)]
struct Transfer {
    to: NodeId,
    /// When it is given up.
    deadline: Time,
    /// Whether the successor was told to start.
    sent: bool,
}

/// Output collected since the last [`Ready`](crate::Ready).
#[derive(Debug)]
struct Outbox {
    now: Vec<Message>,
    after: Vec<Message>,
    snapshots_wanted: Vec<NodeId>,
    /// The leadership last reported to the driver.
    leadership: Leadership,
    /// Number of the last write.
    number: u64,
    /// All writes up to this number are durable.
    durable_number: u64,
}

impl Outbox {
    fn new(leadership: Leadership) -> Outbox {
        Outbox {
            now: Vec::new(),
            after: Vec::new(),
            snapshots_wanted: Vec::new(),
            leadership,
            number: 0,
            durable_number: 0,
        }
    }
}

/// One member of one group.
#[derive(Debug)]
pub struct Raft<S> {
    id: NodeId,
    config: Config,
    /// Randomizes election timeouts. Two starts of a node must not use the same seed: see [`Reads`](crate::reads).
    random: SplitMix64,
    /// The latest time passed in. Never moves back.
    now: Time,

    /// The current term and vote.
    hard: HardState,
    /// The term and vote last handed to the driver, and the number of their write.
    hard_handed: HardState,
    hard_number: u64,

    role: Role,
    leader: Option<NodeId>,
    /// Whether the driver has reported the connection to the leader as lost, with no message from it since.
    leader_lost: bool,
    /// When the last message from a leader of any term arrived. For one lease after that, this node grants no vote.
    heard_at: Option<Time>,
    /// The latest heartbeat heard: its leader's term, and its round.
    heard_round: Handover,
    /// A restarted node does not know its earlier promises; until this time it grants no vote.
    grace_until: Time,
    /// The election timeout for the current role: configured plus random.
    timeout_nanos: u64,
    /// For a leader the next heartbeat, otherwise the next election.
    deadline: Time,
    /// Whether this node leaves leadership to others: see [`Raft::abstain`].
    abstains: bool,
    /// Whether it lets others start elections first: see [`Raft::hesitate`].
    hesitates: bool,
    /// Number of election timeouts that it has skipped since it last heard from a leader.
    left_to_others: u32,
    /// Votes received by this candidate, including its own once that is durable.
    votes: Vec<(NodeId, bool)>,
    /// The old leader's permission for this election, if any.
    handover: Option<Handover>,

    log: Log<S>,
    configurations: History,
    /// This node's log is known to equal the current leader's up to here.
    verified: LogIndex,
    /// An accepted snapshot that was not handed to the driver yet.
    installing: Option<Box<SnapshotMeta>>,

    /// Leader: every other member, ascending.
    peers: Vec<Progress>,
    rounds: Rounds,
    /// Leader: index of the blank entry that began its term.
    term_start: LogIndex,
    uncommitted_bytes: u64,
    transfer: Option<Transfer>,
    /// Leader: a configuration without it is committed; it steps down after telling the others.
    retiring: bool,

    reads: Reads,
    out: Outbox,
}

impl<S: LogStorage> Raft<S> {
    /// This node's id.
    pub fn id(&self) -> NodeId {
        self.id
    }

    /// The current term.
    pub fn term(&self) -> Term {
        self.hard.term
    }

    /// This node's role in the term.
    pub fn role(&self) -> Role {
        self.role
    }

    /// The leader of the term, if known; may be this node.
    pub fn leader(&self) -> Option<NodeId> {
        self.leader
    }

    /// The commit index. Never moves back.
    pub fn commit(&self) -> LogIndex {
        self.log.commit()
    }

    /// The last entry reported applied.
    pub fn applied_index(&self) -> LogIndex {
        self.log.applied()
    }

    /// The log is durable on this node up to this entry. Moves back when entries are overwritten. The log must not be compacted
    /// further than this, even if more is applied: the store may still hold later entries that are about to be replaced.
    pub fn durable_index(&self) -> LogIndex {
        self.log.durable()
    }

    /// The last entry of the log.
    pub fn last(&self) -> EntryId {
        self.log.last()
    }

    /// Its index. This never asks the storage.
    pub fn last_index(&self) -> LogIndex {
        self.log.last_index()
    }

    /// The configuration in force: the last one in the log, committed or not.
    pub fn configuration(&self) -> &Configuration {
        self.configurations.current()
    }

    /// The configuration in force at an entry that is not before the applied one, for a snapshot taken there.
    pub fn configuration_at(&self, index: LogIndex) -> Option<&Configuration> {
        self.configurations.at(index)
    }

    /// Whether a node belongs to the configuration in force, to an earlier one that may come into force again, or to
    /// the previous one.
    pub fn may_belong(&self, id: NodeId) -> bool {
        self.configurations.all().any(|c| c.is_member(id))
    }

    /// The durable log, read-only.
    pub fn storage(&self) -> &S {
        self.log.storage()
    }

    /// The durable log, for writes as requested by [`Persist`](crate::Persist) and for compaction.
    pub fn storage_mut(&mut self) -> &mut S {
        self.log.storage_mut()
    }

    /// The time of the next [`Raft::tick`], unless another event comes first.
    pub fn deadline(&self) -> Time {
        match &self.transfer {
            Some(t) => self.deadline.min(t.deadline),
            None => self.deadline,
        }
    }

    fn observe(&mut self, now: Time) {
        self.now = self.now.max(now);
    }

    fn send(&mut self, to: NodeId, body: Body) {
        if self.out.now.is_empty() {
            // Usually there is one message per follower, or one for the leader.
            self.out.now.reserve_exact(self.peers.len().max(1));
        }
        self.out.now.push(Message { from: self.id, to, term: self.hard.term, body });
    }

    /// Sends a message once everything up to now is durable.
    fn send_after_persist(&mut self, to: NodeId, body: Body) {
        if self.out.after.is_empty() {
            self.out.after.reserve_exact(1);
        }
        self.out.after.push(Message { from: self.id, to, term: self.hard.term, body });
    }

    /// Sends a message that reveals only this node's term: now if the term is durable, else after it is. So no other
    /// node sees a term that a crash could revert.
    fn send_bound_to_term(&mut self, to: NodeId, body: Body) {
        if self.is_term_durable() {
            self.send(to, body);
        } else {
            self.send_after_persist(to, body);
        }
    }

    fn is_term_durable(&self) -> bool {
        self.hard == self.hard_handed && self.hard_number <= self.out.durable_number
    }
}
