//! Implements [`Store`], the controller's access to the ranges.

use bytes::Bytes;
use dstore_raft::{Change, EntryId, NodeId, ProposalDropped, Time};
use dstore_range::{LocalDescriptor, NodeError, Range, RangeCommand, ReplicaStatus, SYSTEM_RANGE, TransferLeaderError};
use dstore_storage::snapshot::Export;
use dstore_storage::{Engine, Log, RangeId, Reader};
use dstore_wire::messages::SnapshotOpening;
use dstore_wire::operations::{Inspect, Inspected};
use dstore_wire::placement::{MetadataReport, RangeReport, ReplicaReservation};
use dstore_wire::{NodeLimits, Now};

use super::{Ranges, in_doubt, metadata_replicas, reporting, snapshots};
use crate::cluster::store::Store;
use crate::descriptors::Descriptors;
use crate::level_20::unsplit::KeySpace;
use crate::range_reports::RangeReports;

impl<E: Engine> Store for Ranges<E> {
    fn me(&self) -> NodeId {
        self.resources.identity.node
    }

    fn hand_over(&mut self, now: Now, id: RangeId, to: Option<NodeId>) -> Result<NodeId, TransferLeaderError> {
        let begun = self.get_mut(id).ok_or(TransferLeaderError::NoOtherVoter)?.transfer_leadership(now.mono, to);
        begun.inspect_err(|error| tracing::debug!("range {id}: keeping leadership: {error}"))
    }

    fn reports(&self) -> &RangeReports {
        &self.reports
    }

    fn reports_mut(&mut self) -> &mut RangeReports {
        &mut self.reports
    }

    fn leader(&self, id: RangeId) -> Option<NodeId> {
        Some(self.leadership(id)?.0)
    }

    fn shape(&self, id: RangeId) -> Option<&LocalDescriptor> {
        let applied = self.get(id).map_or(0, |replica| replica.applied_state().position.index.0);
        match self.reports.get(id).filter(|reported| reported.report.index > applied) {
            Some(reported) => reported.shape.as_ref(),
            None => self.get(id)?.descriptor(),
        }
    }

    fn descriptors(&self) -> &Descriptors {
        &self.descriptors
    }

    fn limits(&self) -> &NodeLimits {
        &self.resources.limits
    }

    fn data(&self) -> &dyn Reader {
        &self.resources.engine
    }

    fn allow_level(&self, level: u32) {
        self.resources.pool.level.raise(level);
    }

    fn log(&self) -> &dyn Log {
        &*self.resources.log
    }

    #[cfg(feature = "planted")]
    fn bug(&self) -> crate::cluster::store::Bug {
        crate::cluster::store::Bug { planted: self.planted }
    }

    #[inline]
    fn key_space(&self) -> KeySpace {
        self.key_space
    }

    fn leaderless_s(&self, id: RangeId) -> u64 {
        self.stalls.seconds(id).filter(|_| self.leader(id).is_none()).unwrap_or(0)
    }

    fn ids(&self) -> impl Iterator<Item = RangeId> {
        self.all.keys().copied()
    }

    #[inline]
    fn status(&self, id: RangeId) -> Option<ReplicaStatus<'_>> {
        self.get(id).map(Range::status)
    }

    fn raft_status(&self, id: RangeId) -> Option<dstore_raft::Status> {
        self.get(id).map(Range::raft_status)
    }

    fn metadata_status(&self) -> Option<ReplicaStatus<'_>> {
        self.metadata_range().map(Range::status)
    }

    fn is_in_use(&self, id: RangeId) -> bool {
        self.local(id).is_some()
    }

    fn may_belong(&self, node: NodeId) -> bool {
        self.iter().any(|replica| replica.may_be_member(node))
    }

    fn is_caught_up(&self, now: Time, lag_max: u64) -> bool {
        let lags = |it: ReplicaStatus<'_>| it.commit > it.applied.position.index + lag_max;
        self.metadata_range().is_some_and(Range::has_data)
            && !metadata_replicas::lags(now, self)
            && !self.locals().map(Range::status).any(lags)
    }

    fn range_report(&self, now: Now, id: RangeId) -> Result<Option<RangeReport>, NodeError> {
        self.get(id).map_or(Ok(None), |replica| reporting::report_of(now, replica, self))
    }

    fn metadata_report(&self, now: Time) -> Option<MetadataReport> {
        metadata_replicas::own_report(now, self)
    }

    fn allows_new_era(&self, now: Now, id: RangeId) -> bool {
        self.get(id).is_some_and(|replica| replica.allows_new_era(now))
    }

    fn read_system(&self, key: &[u8]) -> Result<Option<Bytes>, NodeError> {
        self.get(SYSTEM_RANGE).map_or(Ok(None), |system| system.get(key))
    }

    fn send(&mut self, now: Now, id: RangeId, command: RangeCommand) {
        self.command(now, id, command);
    }

    fn hear_metadata(&mut self, now: Now, from: NodeId, report: MetadataReport) {
        metadata_replicas::hear(now, from, report, self);
    }

    fn change_members(&mut self, id: RangeId, changes: &[Change]) -> Option<Result<EntryId, ProposalDropped>> {
        let replica = self.get_mut(id)?;
        Some(replica.change_members(changes).map(|()| replica.status().last))
    }

    fn begin_snapshot(
        &mut self,
        now: Now,
        id: RangeId,
        to: NodeId,
        transfer: u64,
    ) -> Result<Option<(Export, SnapshotOpening)>, NodeError> {
        snapshots::produce(now, id, to, transfer, self)
    }

    fn reconcile(&mut self, now: Now, id: RangeId) -> Result<Option<(NodeId, ReplicaReservation)>, NodeError> {
        self.follow_report(now, id)
    }

    fn inspect(&mut self, now: Now, request: &Inspect, obeys: bool) -> Result<Inspected, NodeError> {
        if obeys {
            let me = self.me();
            for order in request.revivals.iter().filter(|order| order.node == me.0) {
                self.revive(now, order)?;
            }
            self.raise_metadata_version(now, request.metadata_version)?;
        }
        if request.wants_replicas { self.report_replicas() } else { Ok(in_doubt::parts_in_doubt(now.mono, self)) }
    }
}
