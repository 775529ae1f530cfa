//! [`RangeCommand`]: what the cluster controller and the node tell a replica to do.

use std::sync::Arc;

use bytes::Bytes;
use dstore_kv::{Growth, Limits, Quota};
use dstore_raft::{EntryId, NodeId};
use dstore_storage::layout::Stamp;
use dstore_storage::{Engine, LogIndex, Position, WriteOp};
use dstore_transaction::messages::{Id, Part};
use dstore_wire::eviction::Uses;
use dstore_wire::messages::Sum;
use dstore_wire::placement::Policy;
use dstore_wire::plan::Plan;
use dstore_wire::{Now, Origin};

use super::{Range, serving_leader_mut};
use crate::error::NodeError;

use crate::format::shape::LocalDescriptor;
use crate::pool::UnappliedMetadataChange;
use crate::replica::RangeCounts;
use crate::replica::clock_skew::ClockEstimate;
use crate::replica::leases::Leases;
use crate::shares::EvictionAllowance;

/// An instruction to a replica. A command borrows nothing and has no reply, so the sender can queue it for another thread. Followers ignore
/// the variants marked "Leader".
#[derive(Clone)]
pub enum RangeCommand {
    /// Leader: write a range-local metadata record.
    Put(WriteOp),
    /// Leader: record that a node was removed from the cluster, so that no later leader adds the node again.
    RecordRemoval(NodeId),
    /// Leader: delete the deduplication records of a node that was removed long ago.
    ForgetNode(NodeId),
    /// Leader: raise the range's stored feature level to this one, which is the cluster's.
    FollowLevel(u32),
    /// Leader: start a consistency check if one is due, store the set of diverged replicas, and delete outdated deduplication records. The
    /// replica gets this command once a second.
    Maintain,
    /// Leader: advance the range's clock beyond this timestamp. It enters a later era only once no expired key can come back.
    AdvanceClock(Stamp),
    /// Leader: start a consistency check of the replicas, unless one is running.
    BeginCheck,
    /// Leader: record a replica's checksum for the running consistency check.
    RecordChecksum(NodeId, Sum),
    /// Leader: look for a key at which to split the range. The leader later reports the key along with the range's status.
    FindSplitKey {
        /// Whether the split key should divide the range's request load evenly, instead of its data size.
        by_load: bool,
        /// The policy that says which keys a split must not separate.
        policy: Box<Policy>,
    },
    /// Leader: take the next step of a split or a merge.
    FollowPlan {
        /// The split or the merge.
        plan: Box<Plan>,
        /// The newest known descriptor of the left range of the split or merge, which is the range with the lower keys.
        left: Option<LocalDescriptor>,
    },
    /// Leader: evict keys up to the given allowance, which is this range's share of the data by which the cluster exceeds a size limit
    /// (quota).
    AllowEviction(Quota, EvictionAllowance),
    /// Leader: a follower has received its snapshot.
    SnapshotSent(NodeId),
    /// Leader: a follower has not received its snapshot.
    SnapshotFailed(NodeId),
    /// Start an election, if the range has never had a leader.
    CampaignIfNew,
    /// Set whether this node delays its own election campaigns, or starts none at all.
    AvoidElections {
        /// Start no election, because the disk is stalled.
        is_stalled: bool,
        /// Start elections later than other nodes, because this node's clock is skewed.
        strays: bool,
    },
    /// Give up the lease, because this node may have been paused while its monotonic clock stood still.
    DropLease,
    /// The connection to a node is lost.
    PeerLost(NodeId),
    /// Mark this entry as committed, because the log of another range proves that it was committed.
    LearnCommit(EntryId),
    /// Tell the metadata range's replica that this prepared metadata transaction has committed. The node may then use the new metadata
    /// before the replica applies the commit.
    UseMetadataChange(Id, Box<Part>),
    /// The leader reports that no member needs the log up to this entry.
    ReleaseLog(LogIndex),
    /// Keep the log after this entry for archives; with none, keep nothing for them.
    KeepLogAfter(Option<LogIndex>),
    /// The engine was flushed.
    Flushed {
        /// The index of the log entry up to which the engine's data is on disk.
        persisted: LogIndex,
        /// Whether a backup is archiving the Raft log. If so, the replica retains more log entries.
        is_archived: bool,
    },
    /// Update the estimate of this node's clock skew against the other voters.
    SetClockEstimate(ClockEstimate),
    /// Set which writes are refused because disks are full.
    SetGrowth(Option<Growth>),
    /// Set the per-command limits. A cluster-wide setting overrides the corresponding limit given here.
    SetLimits(Box<Limits>),
    /// Turn reports of changed keys on or off, for client tracking.
    ReportChanges(bool),
    /// Record which of this node's clients wrote each key of a log entry, as reported by the leader. With `CLIENT TRACKING NOLOOP`, a
    /// client is not notified of its own writes.
    RecordWriters(Position, Vec<(Bytes, Origin)>),
    /// Merge another node's key access statistics. All ranges of a node share one table, so any range can handle this command.
    MergeAccessStats(Uses),
    /// From now on, publish the range's leader lease in this table, so that I/O threads can serve reads themselves.
    PublishLease(Arc<Leases>),
    /// Reset the range's statistics, such as its counts of proposed entries and consistency checks.
    ResetCounts,
}

impl RangeCommand {
    /// False for the commands that go to all replicas or come often, and must not wake idle ranges.
    fn wakes_range(&self) -> bool {
        use RangeCommand as C;
        !matches!(
            self,
            C::AvoidElections { .. }
                | C::DropLease
                | C::SetLimits(_)
                | C::ReportChanges(_)
                | C::MergeAccessStats(_)
                | C::PublishLease(_)
                | C::ResetCounts
        )
    }
}

const _: () = {
    const fn assert_send<T: Send + 'static>() {}
    assert_send::<RangeCommand>();
};

impl<E: Engine> Range<E> {
    /// Carries out a command. True if the range must be polled afterwards.
    ///
    /// # Errors
    ///
    /// The engine failed: the node must stop.
    pub fn handle_command(&mut self, now: Now, command: RangeCommand) -> Result<bool, NodeError> {
        use RangeCommand as C;
        let mut needs_turn = command.wakes_range();
        match command {
            C::Put(op) => self.put_local_record(now, op),
            C::RecordRemoval(node) => self.record_node_removal(now, node)?,
            C::ForgetNode(node) => self.delete_node_dedup_records(now, node)?,
            C::FollowLevel(level) => self.raise_feature_level(now, level)?,
            C::Maintain => {
                self.store_suspect_replicas(now)?;
                self.poll_consistency_check(now)?;
                self.delete_stale_dedup_records(now)?;
            }
            C::AdvanceClock(stamp) => {
                if let Some(leader) = serving_leader_mut(&mut self.leader, &self.replica) {
                    leader.proposals_mut().advance_clock_if_behind(now, stamp.as_u64(), &self.replica);
                }
            }
            C::BeginCheck => _ = self.begin_consistency_check(now),
            C::RecordChecksum(node, sum) => self.record_checksum(node, &sum),
            C::FindSplitKey { by_load, policy } => self.start_split_key_search(now, by_load, *policy),
            C::FollowPlan { plan, left } => needs_turn = self.advance_split_merge_plan(now, &plan, left.as_ref())?,
            C::AllowEviction(quota, allowance) => {
                needs_turn = allowance.bytes > 0;
                if let Some(leader) = &mut self.leader {
                    leader.eviction_mut().set_allowance(&quota, allowance);
                }
            }
            C::SnapshotSent(to) => self.replica.raft_mut().snapshot_sent(to),
            C::SnapshotFailed(to) => self.replica.raft_mut().snapshot_failed(to),
            C::CampaignIfNew => self.campaign_if_new(now.mono),
            C::AvoidElections { is_stalled, strays } => {
                self.replica.raft_mut().abstain(is_stalled);
                self.replica.raft_mut().hesitate(strays);
            }
            C::DropLease => self.replica.invalidate_raft_lease(),
            C::PeerLost(peer) => self.handle_peer_lost(now.mono, peer),
            C::LearnCommit(entry) => needs_turn = self.replica.raft_mut().learn_commit(entry),
            C::UseMetadataChange(id, part) => {
                let version = part.assumptions.stamp;
                *self.executor.node_resources().unapplied_metadata_change() =
                    UnappliedMetadataChange { id, part: *part };
                self.executor.load_metadata(version, &self.replica)?;
            }
            C::ReleaseLog(index) => needs_turn = self.replica.set_truncatable_index(now.mono, index),
            C::KeepLogAfter(index) => needs_turn = self.replica.keep_log_after(now.mono, index),
            C::Flushed { persisted, is_archived } => {
                self.replica.handle_engine_flushed(now.mono, persisted, is_archived)
            }
            C::SetClockEstimate(new) => {
                needs_turn = self.replica.clock_estimate().awaits_peer_comparison() && !new.awaits_peer_comparison();
                self.replica.set_clock_estimate(new);
            }
            C::SetGrowth(growth) => self.executor.settings_mut().state.growth = growth,
            C::SetLimits(limits) => self.set_command_limits(&limits),
            C::ReportChanges(wanted) => self.set_changed_key_reporting(wanted),
            C::RecordWriters(entry, writers) => {
                let tracking = self.replica.state_mut().client_tracking_mut();
                tracking.record_reported_change_authors(entry, writers.into_iter().collect());
            }
            C::MergeAccessStats(uses) => self.executor.merge_access_stats(now, &uses, &self.replica),
            C::PublishLease(leases) => self.set_lease_registry(&leases),
            C::ResetCounts => *self.replica.counts_mut() = RangeCounts::default(),
        }
        Ok(needs_turn)
    }
}
