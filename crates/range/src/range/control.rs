//! A range's control interface for its node: Raft, snapshots, settings, consistency checks and statistics.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use dstore_kv::{Limits, PerDatabase, Shared, View};
use dstore_raft::{
    Change, Configuration, Message, NodeId, ProposalDropped, Restored, Role, SnapshotMeta, Status, Time,
};
use dstore_resp::CommandSpec;
use dstore_storage::layout::local;
use dstore_storage::snapshot::{Install, SpanSum, Spans};
use dstore_storage::{Engine, EngineError, LogIndex, Position, RangeId, Reader, Term, WriteOp};
use dstore_transaction::PreparedPart;
use dstore_wire::Now;
use dstore_wire::Told;
use dstore_wire::messages::Sum;
use dstore_wire::overview::KeyFigure;

use super::{Range, serving_leader_mut};
use crate::error::{NodeError, TransferLeaderError};
use crate::eval::view::IoMode;
use crate::executor::hot_keys::to_key_metric;
use crate::format::level::{decode_level, level_write_op};
use crate::format::shape::LocalDescriptor;
use crate::leader::Leader;
use crate::leader::check::ConsistencyCheckStatus;
use crate::replica::applied::AppliedState;
use crate::replica::validator;

impl<E: Engine> Range<E> {
    /// The range's id.
    pub fn id(&self) -> RangeId {
        self.replica.id()
    }

    /// The encoded keys that the range owns; none if the key space is not split.
    pub fn span(&self) -> Option<&std::ops::Range<Bytes>> {
        self.replica.state().span()
    }

    /// The leader and its term, if known.
    pub fn leader(&self) -> Option<(NodeId, Term)> {
        self.replica.raft().leader().map(|leader| (leader, self.replica.raft().term()))
    }

    /// Whether this node leads, even if it is transferring leadership.
    pub fn is_leader(&self) -> bool {
        self.replica.raft().role() == Role::Leader
    }

    /// The state of Raft, with the progress of each follower. It allocates.
    pub fn raft_status(&self) -> Status {
        self.replica.raft().status()
    }

    /// Whether a node is, was or will be a member, as far as the log tells.
    pub fn may_be_member(&self, node: NodeId) -> bool {
        self.replica.raft().may_belong(node)
    }

    /// The old and the new membership, if it has changed since the last call.
    pub fn take_member_changes(&mut self) -> Option<(Configuration, Configuration)> {
        self.replica.take_member_changes()
    }

    /// Handles a Raft message from another replica. Drops an invalid message, which Raft tolerates like any lost message. `sync` is how
    /// long the sender held the message back while it waited for its log write.
    pub fn handle_message(&mut self, now: Now, message: Message, sync: Duration) {
        self.replica.handle_message(now, message, sync);
    }

    /// Returns the Raft messages to send if the range has no other work, or `None` otherwise. After a heartbeat or a heartbeat response,
    /// this fast path saves the node from polling the range.
    pub fn take_raft_messages_if_idle(&mut self) -> Option<impl Iterator<Item = Message>> {
        // A serving leader counts as idle even if client commands are waiting: its timers handle those.
        let is_idle = self.serving_term().is_some() || (self.leader.is_none() && self.scheduler.is_idle());
        if is_idle { self.replica.raft_mut().messages_if_idle() } else { None }
    }

    /// Handles the report that the log writes up to sequence number `ticket` are durable.
    pub fn handle_log_durable(&mut self, now: Time, ticket: u64) {
        self.replica.handle_log_durable(now, ticket);
    }

    /// Starts an election, if this range has never had a leader.
    pub(super) fn campaign_if_new(&mut self, now: Time) {
        let bootstrapped = Restored::bootstrap(Configuration::default()).applied;
        if self.replica.raft().last() == bootstrapped && self.replica.raft().leader().is_none() {
            self.replica.raft_mut().campaign(now);
        }
    }

    /// Transfers leadership to the voter `to`, or to the most up-to-date other voter if `to` is `None`. This replica executes no commands
    /// until the transfer completes or is aborted.
    ///
    /// # Errors
    ///
    /// See [`TransferLeaderError`].
    pub fn transfer_leadership(&mut self, now: Time, to: Option<NodeId>) -> Result<NodeId, TransferLeaderError> {
        self.propose_open_entry();
        if self.replica.raft().role() != Role::Leader {
            return Err(TransferLeaderError::NotLeader { leader: self.replica.raft().leader().map(|leader| leader.0) });
        }
        if self.leader.as_ref().is_some_and(|leader| leader.proposals().has_entry_to_propose()) {
            // Writes from an earlier term are still pending, as the range has not handled its step-down yet.
            return Err(TransferLeaderError::Unsettled);
        }
        let status = self.replica.raft().status();
        let best = || status.peers.iter().filter(|peer| peer.is_voter).max_by_key(|peer| (peer.matched, peer.heard_at));
        let to = to.or_else(|| best().map(|peer| peer.id)).ok_or(TransferLeaderError::NoOtherVoter)?;
        self.replica.raft_mut().transfer_leadership(now, to).map_err(TransferLeaderError::Refused)?;
        Ok(to)
    }

    /// Proposes a change of members as one configuration change.
    ///
    /// # Errors
    ///
    /// Raft refuses the change.
    pub fn change_members(&mut self, changes: &[Change]) -> Result<(), ProposalDropped> {
        self.propose_open_entry();
        self.replica.raft_mut().propose_change(changes).map(drop)
    }

    fn propose_open_entry(&mut self) {
        if let Some(leader) = &mut self.leader {
            leader.proposals_mut().propose_open_entry(&mut self.replica);
        }
    }

    /// Tells Raft that the snapshot described by `meta` is ready for the follower `to`. Returns false if the snapshot is no longer needed.
    pub fn handle_snapshot_produced(&mut self, to: NodeId, meta: SnapshotMeta) -> bool {
        self.replica.raft_mut().snapshot_produced(to, meta)
    }

    /// Whether a snapshot is being received into this range.
    pub fn is_receiving_snapshot(&self) -> bool {
        self.replica.has_snapshot_to_install()
    }

    /// Starts receiving the snapshot `id`. The snapshot contains the data of the key spans `sent`, and installing it replaces all local
    /// data in `spans`. The caller writes the snapshot's chunks to the returned `Install`, off the event loop.
    ///
    /// # Errors
    ///
    /// The engine accepts no snapshot now.
    pub fn begin_receiving_snapshot(&mut self, id: u64, sent: Spans, spans: &Spans) -> Result<Install, EngineError> {
        let mut install = Install::into_stage(self.replica.state().engine().stage(spans)?, id, sent);
        validator::capture_snapshot_metadata(&mut install, self.id());
        Ok(install)
    }

    /// A snapshot has arrived completely: `install` holds its data, `message` is the Raft message that announced it.
    pub fn handle_snapshot(
        &mut self,
        now: Time,
        announced: (&SnapshotMeta, Option<&LocalDescriptor>),
        message: Message,
        install: Install,
    ) {
        self.replica.handle_snapshot(now, announced, message, install);
    }

    /// Handles the result of replacing the range's data with a received snapshot.
    ///
    /// # Errors
    ///
    /// The replacement failed, or the data cannot be read: the node must stop.
    pub fn handle_snapshot_installed(&mut self, result: Result<(), EngineError>) -> Result<(), NodeError> {
        self.replica.handle_snapshot_installed(result)
    }

    /// On the leader: returns the index up to which the log may be truncated. Each member either has the entries up to that index, or lags
    /// so far that the leader no longer keeps entries for it.
    pub fn truncatable_index(&self, now: Time, has_room: bool) -> LogIndex {
        self.replica.log_retention().truncatable_index(now, &self.raft_status(), has_room)
    }

    /// Returns the index up to which this replica would truncate its log without the position of an archive.
    pub fn last_unneeded_log_index(&self) -> LogIndex {
        self.replica.last_unneeded_log_index()
    }

    /// Returns the position and timestamp of the last log entry that this replica has applied.
    #[inline]
    pub fn applied_state(&self) -> AppliedState {
        self.replica.state().applied()
    }

    /// The number of keys in a database, including expired keys that are not removed yet.
    ///
    /// # Errors
    ///
    /// The engine failed.
    pub fn key_count(&self, db: u8) -> Result<u64, NodeError> {
        let stored = self.replica.state().engine().get(&local::count_key(self.id(), db))?;
        Ok(stored.and_then(|stored| local::decode_count(&stored)).unwrap_or(0))
    }

    /// The number of keys in each database, as of the last applied entry.
    ///
    /// # Errors
    ///
    /// The engine failed.
    pub fn key_counts(&self) -> Result<PerDatabase, NodeError> {
        // With several ranges, the settings may be behind the data. The sizes are not.
        let count = self.cluster_settings().databases.max(self.replica.state().stored_size().0.count());
        count.all().map(|db| self.key_count(db)).collect()
    }

    /// Reads a record, including the leader's unapplied writes, whether proposed or not.
    ///
    /// # Errors
    ///
    /// The engine failed.
    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>, NodeError> {
        let view = match &self.leader {
            Some(leader) => leader.proposals().view(IoMode::Blocking, &self.replica),
            None => self.replica.state().view(IoMode::Blocking),
        };
        Ok(view.get(key)?)
    }

    /// Writes a range-local metadata record, if this node leads the range.
    pub(super) fn put_local_record(&mut self, now: Now, op: WriteOp) {
        if let Some(leader) = &mut self.leader {
            leader.proposals_mut().append_internal_op(now, op, &mut self.replica);
        }
    }

    /// Records that a node was removed from the cluster, unless that is logged already.
    pub(super) fn record_node_removal(&mut self, now: Now, node: NodeId) -> Result<(), NodeError> {
        let key = local::removed_key(self.id(), node.0);
        if self.get(&key)?.is_none() {
            self.put_local_record(now, WriteOp::Put { key, value: Bytes::new() });
        }
        Ok(())
    }

    /// On the leader: deletes the deduplication records of the requests that nodes sent before their last restart.
    ///
    /// # Errors
    ///
    /// The engine failed: the node must stop.
    pub(super) fn delete_stale_dedup_records(&mut self, now: Now) -> Result<(), NodeError> {
        let Some((gateways, proposals)) =
            serving_leader_mut(&mut self.leader, &self.replica).map(Leader::gateways_and_proposals_mut)
        else {
            return Ok(());
        };
        gateways.delete_stale_dedup_records(now, proposals, &mut self.replica)
    }

    /// Deletes the deduplication records of a node that was removed long ago.
    ///
    /// # Errors
    ///
    /// The engine failed: the node must stop.
    pub(super) fn delete_node_dedup_records(&mut self, now: Now, node: NodeId) -> Result<(), NodeError> {
        let Some((gateways, proposals)) =
            serving_leader_mut(&mut self.leader, &self.replica).map(Leader::gateways_and_proposals_mut)
        else {
            return Ok(());
        };
        gateways.delete_node_dedup_records(now, node, proposals, &mut self.replica)
    }

    /// The error reply for a command that must not run for lack of space. `metadata` is the replica of the metadata
    /// range, which has the newest `maxmemory`.
    pub fn out_of_space_error(&self, spec: &CommandSpec, db: u8, metadata: &Range<E>) -> Option<String> {
        let for_disks = || self.executor.settings().state.growth.as_ref()?.refusal(spec);
        metadata.executor.settings().state.refusal(spec, db).or_else(for_disks)
    }

    /// Reports which clients have written which keys in the entries proposed since the last call, for `NOLOOP` tracking.
    #[inline]
    pub(super) fn report_key_writers(&mut self) {
        let (last, Some(leader)) = (self.replica.state().last_index(), &self.leader) else { return };
        while let Some((index, writers)) = self.replica.state_mut().client_tracking_mut().poll_writers(last) {
            self.scheduler.notify_gateway(Told::Proposed(Position { index, term: leader.proposals().term() }, writers));
        }
    }

    /// Sets whether the range reports the keys that applied entries change, for client tracking. The range sends these reports as
    /// [`Told::Applied`](dstore_wire::Told::Applied).
    pub(super) fn set_changed_key_reporting(&mut self, wanted: bool) {
        if !self.replica.is_system() {
            self.replica.state_mut().client_tracking_mut().set_change_reporting(wanted);
        }
    }

    /// The cluster-wide settings, as this replica has them.
    pub fn cluster_settings(&self) -> &Shared {
        &self.executor.settings().state.shared
    }

    /// Updates the per-command limits. A cluster-wide setting overrides the corresponding value in `limits`.
    pub(super) fn set_command_limits(&mut self, limits: &Limits) {
        let settings = self.executor.settings_mut();
        settings.limits.commands = limits.clone();
        settings.state.shared.tuning.apply(&mut settings.limits.commands);
        self.replica.unpublish_lease();
    }

    /// On the leader: stores the cluster's feature level in the range, if it is higher than the stored one.
    ///
    /// # Errors
    ///
    /// The engine failed: the node must stop.
    pub(super) fn raise_feature_level(&mut self, now: Now, cluster: u32) -> Result<(), NodeError> {
        if self.replica.is_system() || self.serving_term().is_none() {
            return Ok(());
        }
        let key = local::level_key(self.id());
        let written = self.get(&key)?.map_or(0, |stored| decode_level(&stored));
        if cluster > written {
            self.put_local_record(now, level_write_op(key, cluster));
        }
        Ok(())
    }

    /// Whether this node leads the range, and its time may fall to the date without bringing an expired key back.
    pub fn allows_new_era(&self, now: Now) -> bool {
        self.leader.as_ref().is_some_and(|leader| leader.proposals().allows_new_era(now, &self.replica))
    }

    /// On the leader: the last consistency check of the replicas.
    pub(super) fn consistency_check(&self) -> Option<&ConsistencyCheckStatus> {
        self.leader.as_ref()?.consistency_check()
    }

    /// Starts a consistency check of the replicas, if this node leads. Returns the id of the running check.
    pub(super) fn begin_consistency_check(&mut self, now: Now) -> Option<u64> {
        self.leader.as_mut()?.begin_consistency_check(now, &mut self.replica)
    }

    /// Starts a consistency check if one is due, or ends one that has timed out waiting for checksums.
    ///
    /// # Errors
    ///
    /// The engine failed: the node must stop.
    pub(super) fn poll_consistency_check(&mut self, now: Now) -> Result<(), NodeError> {
        let Some(leader) = serving_leader_mut(&mut self.leader, &self.replica) else { return Ok(()) };
        if let Some(check) = leader.running_consistency_check() {
            check.end_if_overdue(now.mono, &mut self.replica);
            return Ok(());
        }
        let last = self.get(&local::check_key(self.id()))?;
        let last = last.and_then(|stored| Some(u64::from_le_bytes(stored.as_ref().try_into().ok()?)));
        let interval_ms = self.executor.settings().limits.check_interval.as_millis() as u64;
        if now.wall_ms() >= last.unwrap_or(self.opened_ms).saturating_add(interval_ms) {
            self.begin_consistency_check(now);
        }
        Ok(())
    }

    /// The nodes whose replicas have failed a consistency check, and have not passed one since.
    ///
    /// # Errors
    ///
    /// The engine failed: the node must stop.
    pub fn suspect_replicas(&self) -> Result<BTreeSet<u64>, NodeError> {
        let mut suspects = self.stored_suspect_replicas()?;
        if let Some(check) = self.consistency_check() {
            suspects = check.updated_suspect_nodes(suspects);
        }
        suspects.retain(|node| self.replica.raft().configuration().is_member(dstore_raft::NodeId(*node)));
        Ok(suspects)
    }

    /// On the leader: stores which replicas have failed a consistency check, if that set has changed.
    ///
    /// # Errors
    ///
    /// The engine failed: the node must stop.
    pub(super) fn store_suspect_replicas(&mut self, now: Now) -> Result<(), NodeError> {
        if self.consistency_check().is_none() || self.serving_term().is_none() {
            return Ok(());
        }
        let suspects = self.suspect_replicas()?;
        if suspects != self.stored_suspect_replicas()? {
            let value = suspects.into_iter().flat_map(u64::to_be_bytes).collect();
            self.put_local_record(now, WriteOp::Put { key: local::suspects_key(self.id()), value });
        }
        Ok(())
    }

    fn stored_suspect_replicas(&self) -> Result<BTreeSet<u64>, NodeError> {
        let stored = self.get(&local::suspects_key(self.id()))?.unwrap_or_default();
        Ok(stored.as_chunks().0.iter().copied().map(u64::from_be_bytes).collect())
    }

    /// Handles the checksum of the range's data that a background thread has computed for [`Output::Checksum`](crate::Output::Checksum).
    ///
    /// # Errors
    ///
    /// The data cannot be read: the node must stop.
    pub fn handle_checksum(&mut self, result: Result<SpanSum, EngineError>) -> Result<(), NodeError> {
        if let Some((me, sum)) = self.replica.report_checksum(result?) {
            self.record_checksum(me, &sum);
        }
        Ok(())
    }

    /// Records a replica's checksum for the running consistency check.
    pub(super) fn record_checksum(&mut self, node: NodeId, sum: &Sum) {
        if let Some(check) = self.leader.as_deref_mut().and_then(Leader::running_consistency_check) {
            check.record_checksum(node, sum, &mut self.replica);
        }
    }

    /// The queueing delay of commits: how much longer recent commits have taken than the fastest.
    pub fn commit_queueing_delay(&self) -> std::time::Duration {
        self.replica.commit_latency().queueing_delay()
    }

    /// The most used keys with their commands per second, in no order.
    pub fn hot_keys(&self, now: Now) -> Vec<KeyFigure> {
        self.executor.hot_keys().hottest_key_rates(now.mono).map(to_key_metric).collect()
    }

    /// The transactions that are prepared in this range, if this node leads it.
    pub fn prepared_transactions(&self) -> impl Iterator<Item = PreparedPart<'_>> {
        self.leader.iter().flat_map(|leader| leader.prepared_transactions())
    }
}
