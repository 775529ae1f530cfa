//! [`Store`]: the controller's only access to the ranges of its node.
//!
//! The controller reads each replica's [`ReplicaStatus`] and sends it [`RangeCommand`]s. No method gives out a range or the type of the
//! engine, so the controller cannot depend on where ranges run. The module `ranges` implements the trait, and `cluster` never imports it.
//!
//! A store with ranges on other threads would answer reads from published copies, and queue commands. It would have to wait for the few
//! calls that return a range's answer, and keep the system range on the controller's thread.

use std::collections::BTreeSet;

use bytes::Bytes;
use dstore_raft::{Change, EntryId, NodeId, ProposalDropped, Status, Time};
use dstore_range::{LocalDescriptor, NodeError, RangeCommand, ReplicaStatus, SYSTEM_RANGE, TransferLeaderError};
use dstore_storage::snapshot::Export;
use dstore_storage::{Log, RangeId, Reader, WriteOp};
use dstore_wire::messages::SnapshotOpening;
use dstore_wire::operations::{Inspect, Inspected};
use dstore_wire::placement::{MetadataReport, RangeReport, ReplicaReservation};
use dstore_wire::{NodeLimits, Now};

use crate::descriptors::Descriptors;
use crate::level_20::unsplit::KeySpace;
use crate::range_reports::RangeReports;

/// After so many seconds without a leader, no other operation waits for a range. An election takes less.
const STALLED_AFTER_S: u64 = 5;

/// After so many, the range's own operations are given up. A restart takes less.
const LONG_STALLED_AFTER_S: u64 = 30;

/// The bug that the simulator has planted, in the form that `planted!` reads.
#[cfg(feature = "planted")]
pub(crate) struct Bug {
    pub(crate) planted: Option<dstore_wire::Planted>,
}

/// See the [module](self). The provided methods only combine the required ones.
pub(crate) trait Store {
    fn me(&self) -> NodeId;
    fn limits(&self) -> &NodeLimits;
    /// The applied data of all replicas.
    fn data(&self) -> &dyn Reader;
    fn log(&self) -> &dyn Log;
    /// Lets commands write the stored forms of this feature level.
    fn allow_level(&self, level: u32);
    #[cfg(feature = "planted")]
    fn bug(&self) -> Bug;

    fn key_space(&self) -> KeySpace;
    /// The ranges according to this node's copy of the system range.
    fn descriptors(&self) -> &Descriptors;
    /// The ranges according to their leaders.
    fn reports(&self) -> &RangeReports;
    /// Changes take effect at the end of the turn.
    fn reports_mut(&mut self) -> &mut RangeReports;
    /// A range's leader, according to the local replica or else to the last report.
    fn leader(&self, id: RangeId) -> Option<NodeId>;
    /// The newest known shape that a range has applied.
    fn shape(&self, id: RangeId) -> Option<&LocalDescriptor>;
    /// For how many seconds a range has had no leader.
    fn leaderless_s(&self, id: RangeId) -> u64;

    /// The ranges with a replica on this node, ascending.
    fn ids(&self) -> impl Iterator<Item = RangeId>;
    fn status(&self, id: RangeId) -> Option<ReplicaStatus<'_>>;
    /// A replica's state of consensus, with the progress of its followers.
    fn raft_status(&self, id: RangeId) -> Option<Status>;
    /// Whether this node has a replica that is expected to follow its leader closely. Any other may be empty, or lag for ever.
    fn is_in_use(&self, id: RangeId) -> bool;
    /// The status of the replica with scripts, users and settings.
    fn metadata_status(&self) -> Option<ReplicaStatus<'_>>;
    /// Whether a node is, was or will be a member of any replica, as far as the logs tell.
    fn may_belong(&self, node: NodeId) -> bool;
    /// Whether this node has the latest metadata, and no replica in use has more unapplied entries than `lag_max`.
    fn is_caught_up(&self, now: Time, lag_max: u64) -> bool;
    /// The report on a range for other nodes, if this node leads the range and has applied an entry of its own term.
    fn range_report(&self, now: Now, id: RangeId) -> Result<Option<RangeReport>, NodeError>;
    /// The report on this node's replica of the metadata range.
    fn metadata_report(&self, now: Time) -> Option<MetadataReport>;
    /// Whether this node leads a range whose time may fall to the date without bringing an expired key back.
    fn allows_new_era(&self, now: Now, id: RangeId) -> bool;
    /// Reads a record of the system range, including all writes that were sent to it and are not applied yet.
    fn read_system(&self, key: &[u8]) -> Result<Option<Bytes>, NodeError>;

    /// Sends a command to a replica, if there is one. A failure of the engine stops the node at the end of the turn.
    fn send(&mut self, now: Now, id: RangeId, command: RangeCommand);
    /// Takes in a node's report on its replica of the metadata range.
    fn hear_metadata(&mut self, now: Now, from: NodeId, report: MetadataReport);

    /// Starts to transfer the leadership of a range to `to`, or to the best voter. Returns the successor.
    fn hand_over(&mut self, now: Now, id: RangeId, to: Option<NodeId>) -> Result<NodeId, TransferLeaderError>;
    /// Proposes one configuration change, and returns its entry. None without a replica.
    fn change_members(&mut self, id: RangeId, changes: &[Change]) -> Option<Result<EntryId, ProposalDropped>>;
    /// Freezes a range for a follower, if that still needs a snapshot. The opening lacks the message of consensus.
    fn begin_snapshot(
        &mut self,
        now: Now,
        id: RangeId,
        to: NodeId,
        transfer: u64,
    ) -> Result<Option<(Export, SnapshotOpening)>, NodeError>;
    /// Drops a replica that has moved away, or creates an empty one for a range that is to come. Returns the message for its leader.
    fn reconcile(&mut self, now: Now, id: RangeId) -> Result<Option<(NodeId, ReplicaReservation)>, NodeError>;
    /// Carries out the orders of a recovery, if `obeys`. Then reports the replicas or the transactions in doubt, as requested.
    fn inspect(&mut self, now: Now, request: &Inspect, obeys: bool) -> Result<Inspected, NodeError>;

    fn statuses(&self) -> impl Iterator<Item = ReplicaStatus<'_>> {
        self.ids().filter_map(|id| self.status(id))
    }

    fn send_all(&mut self, now: Now, command: &RangeCommand) {
        for id in Vec::from_iter(self.ids()) {
            self.send(now, id, command.clone());
        }
    }

    /// Writes a record of the system range, if that is served here.
    fn write_system(&mut self, now: Now, op: WriteOp) {
        if self.serves(SYSTEM_RANGE) {
            self.send(now, SYSTEM_RANGE, RangeCommand::Put(op));
        }
    }

    /// Whether this node leads a range and executes its commands.
    fn serves(&self, id: RangeId) -> bool {
        self.leader(id) == Some(self.me()) && self.status(id).is_some_and(|status| status.serving.is_some())
    }

    /// The ranges that this node leads and serves.
    fn served(&self) -> Vec<RangeId> {
        self.statuses().filter(|status| status.serving.is_some()).map(|status| status.id).collect()
    }

    /// The ranges that this node leads or is still handing over.
    fn led(&self) -> Vec<RangeId> {
        self.statuses().filter(|status| status.leads).map(|status| status.id).collect()
    }

    /// Whether a range has a node as a member, also by entries that are not applied yet.
    fn has_member(&self, id: RangeId, node: NodeId) -> bool {
        self.status(id).is_some_and(|status| status.members.is_member(node))
    }

    /// The members and leaders of all replicas.
    fn nodes(&self) -> BTreeSet<NodeId> {
        self.statuses().flat_map(|it| it.members.members().into_iter().chain(it.leader.map(|(node, _)| node))).collect()
    }

    /// Every range that this node knows of, with or without a replica. Some come twice.
    fn known(&self) -> impl Iterator<Item = RangeId> {
        self.ids().chain(self.descriptors().ranges.keys().copied()).filter(|id| !self.is_gone(*id))
    }

    /// Whether a range was merged away, as far as this node knows.
    fn is_gone(&self, id: RangeId) -> bool {
        self.descriptors().is_gone(id)
    }

    /// Whether the keys of clients are in several ranges, according to the descriptors. One descriptor is the metadata range's.
    fn has_cuts(&self) -> bool {
        self.descriptors().ranges.len() > 2
    }

    /// Whether every node holds a range.
    #[inline]
    fn is_everywhere(&self, id: RangeId) -> bool {
        self.key_space().is_everywhere(id)
    }

    /// Whether a range has had no leader for longer than an election takes.
    fn is_stalled(&self, id: RangeId) -> bool {
        self.leaderless_s(id) >= STALLED_AFTER_S
    }

    /// Whether a range has had no leader for longer than a restart takes.
    fn is_long_stalled(&self, id: RangeId) -> bool {
        self.leaderless_s(id) >= LONG_STALLED_AFTER_S
    }

    /// Whether a node's removal need not wait for a range: that is stalled, and neither its last report nor its assignment names the node.
    /// The range cannot add the node when it returns, because a leader adds only a node that offers it room.
    fn is_stalled_without(&self, id: RangeId, node: NodeId) -> bool {
        self.is_stalled(id) && self.is_placed_without(id, node)
    }

    /// Whether a range is known neither to have a node nor to want it.
    fn is_placed_without(&self, id: RangeId, node: NodeId) -> bool {
        !self.is_everywhere(id)
            && !self.has_member(id, node)
            && self.reports().get(id).is_some_and(|reported| !reported.report.has(node))
            && self.descriptors().assignment(id).is_some_and(|assignment| !assignment.has(node))
    }
}
