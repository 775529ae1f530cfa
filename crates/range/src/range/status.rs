//! [`ReplicaStatus`]: the state of a replica as plain data, for the cluster controller and for operators.

use dstore_kv::{IndexStatus, PerDatabase, ReceiptTotals, Shared};
use dstore_raft::{Configuration, EntryId, NodeId, Time};
use dstore_storage::{Engine, LogIndex, PowerHistogram, RangeId, Term};
use dstore_wire::indexes::IndexOverview;

use super::Range;
use crate::format::shape::LocalDescriptor;
use crate::leader::check::ConsistencyCheckStatus;
use crate::replica::RangeCounts;
use crate::replica::applied::AppliedState;
use crate::replica::clock_skew::ClockEstimate;

/// A point-in-time status of a replica. The larger fields are borrowed, so a status costs no allocation.
#[derive(Clone, Copy)]
pub struct ReplicaStatus<'a> {
    /// The range's id.
    pub id: RangeId,
    /// The leader and its term, if known.
    pub leader: Option<(NodeId, Term)>,
    /// Whether this node leads, even if it is transferring leadership.
    pub leads: bool,
    /// The current Raft term if this node is the leader and is ready to execute commands; otherwise `None`.
    pub serving: Option<Term>,
    /// The members according to this node's log.
    pub members: &'a Configuration,
    /// The last entry of the log.
    pub last: EntryId,
    /// The last entry that is durable on this node.
    pub durable: LogIndex,
    /// The last entry that is known to be committed.
    pub commit: LogIndex,
    /// The position and timestamp of the last log entry that this replica has applied.
    pub applied: AppliedState,
    /// The range's descriptor as of the last applied entry. It is `None` for the system range, for a replica without data, and in a cluster
    /// that was never split.
    pub shape: Option<&'a LocalDescriptor>,
    /// The size of each database as `maxmemory` counts it. If the key space is not split, only a leader with a size limit knows the sizes.
    pub database_bytes: Option<&'a PerDatabase>,
    /// The version of the cluster metadata (scripts, functions, users and settings) that this replica has applied, or 0 if the key space is
    /// not split.
    pub metadata_version: u64,
    /// The cluster-wide settings, as this replica has them.
    pub shared: &'a Shared,
    /// How much written data is not yet durable in the Raft log or not yet applied to the storage engine.
    pub backlog: WriteBacklog,
    /// Whether log writes are in progress.
    pub is_writing: bool,
    /// Submission time of the oldest log write that is not durable.
    pub oldest_write: Option<Time>,
    /// The size of the largest Raft log write that is not yet durable. The larger it is, the longer the node waits before it considers its
    /// disk stalled.
    pub largest_write_bytes: usize,
    /// Whether a snapshot is being received into this replica.
    pub is_receiving_snapshot: bool,
    /// Whether Raft has accepted a snapshot that is not installed yet.
    pub is_installing: bool,
    /// The estimate of this node's clock skew against the other voters.
    pub verdict: &'a ClockEstimate,
    /// On the leader: the last consistency check of the replicas.
    pub check: Option<&'a ConsistencyCheckStatus>,
    /// Whether a checksum for a consistency check is being computed.
    pub is_checksumming: bool,
    /// The range's statistics, such as its counts of proposed entries and consistency checks.
    pub counts: RangeCounts,
    /// Microseconds from the proposal of entries to their commit, while this node led.
    pub commit_us: &'a PowerHistogram,
}

impl ReplicaStatus<'_> {
    /// The size of all databases together, if it is known.
    pub fn data_bytes(&self) -> Option<u64> {
        self.database_bytes.map(PerDatabase::total)
    }
}

/// How much of a replica's written data is not yet durable in the Raft log or not yet applied to the storage engine.
#[derive(Clone, Copy, Debug)]
pub struct WriteBacklog {
    /// Bytes of changes that are not applied yet.
    pub inflight_bytes: usize,
    /// Bytes that were submitted to the log and are not durable yet.
    pub unwritten_bytes: usize,
    /// Whether committed entries wait because the engine is busy.
    pub is_behind: bool,
}

impl<E: Engine> Range<E> {
    /// The replica's status. Meant for timers, events and INFO, not for the request path.
    #[inline]
    pub fn status(&self) -> ReplicaStatus<'_> {
        let (replica, raft) = (&self.replica, self.replica.raft());
        ReplicaStatus {
            id: self.id(),
            leader: self.leader(),
            leads: self.is_leader(),
            serving: self.serving_term(),
            members: raft.configuration(),
            last: raft.last(),
            durable: raft.durable_index(),
            commit: raft.commit(),
            applied: self.applied_state(),
            shape: self.descriptor(),
            database_bytes: self.database_bytes(),
            metadata_version: replica.state().ownership().map_or(0, |ownership| ownership.metadata_version()),
            shared: self.cluster_settings(),
            backlog: self.write_backlog(),
            is_writing: !replica.log_writes().is_empty(),
            oldest_write: replica.log_writes().oldest_submitted_at(),
            largest_write_bytes: replica.log_writes().largest_write_bytes(),
            is_receiving_snapshot: replica.has_snapshot_to_install(),
            is_installing: replica.is_installing_snapshot(),
            verdict: replica.clock_estimate(),
            check: self.consistency_check(),
            is_checksumming: replica.is_checksumming(),
            counts: replica.counts(),
            commit_us: &replica.commit_latency().took_us,
        }
    }

    /// On the leader: the number and size of the range's receipts of KV.ONCE.
    pub fn receipt_totals(&self) -> Option<ReceiptTotals> {
        self.leader.as_ref().map(|leader| leader.receipt_totals())
    }

    /// On the leader: the total size of the range's search index segments.
    pub fn search_index_bytes(&self) -> u64 {
        self.leader.as_ref().map_or(0, |leader| leader.indexer().bytes())
    }

    /// On the leader: statistics for each index section (the part of a search index for one key span) in this range.
    pub fn index_section_stats(&self) -> impl Iterator<Item = IndexOverview> {
        let sections = self.leader.iter().flat_map(|leader| leader.indexer().status());
        sections.map(|IndexStatus { name, segments, rows, bytes, backlog, is_filling }| IndexOverview {
            name,
            documents: rows,
            bytes,
            segments,
            backlog,
            is_filling,
        })
    }

    /// The part of the status that the node needs after each event loop iteration, for backpressure.
    #[inline]
    pub fn write_backlog(&self) -> WriteBacklog {
        let open_bytes = self.leader.as_ref().map_or(0, |leader| leader.proposals().open_entry_bytes());
        WriteBacklog {
            inflight_bytes: self.replica.state().unapplied_bytes() + open_bytes,
            unwritten_bytes: self.replica.log_writes().in_flight_bytes(),
            is_behind: self.replica.state().has_apply_backlog(),
        }
    }
}
