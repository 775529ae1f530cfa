//! Decides when the records of a transaction need not wait for its coordinator any more.

use std::collections::BTreeMap;

use dstore_raft::NodeId;
use dstore_range::SYSTEM_RANGE;
use dstore_transaction::messages::{Id, Participant};
use dstore_wire::Now;

use super::{Controller, SILENT_AFTER};
use crate::NodeError;
use crate::cluster::store::Store;
use crate::output::Outbox;

/// A node joins before it coordinates. So a coordinator is no member if a current copy of the system range lacks it for so many seconds.
const UNKNOWN_S_MIN: u8 = 4;

/// The coordinators that have no node record, each with the seconds for which that has been certain. An offline recovery keeps transactions
/// of the old cluster, but none of its nodes.
#[derive(Debug, Default)]
pub(super) struct UnknownCoordinators(BTreeMap<NodeId, u8>);

impl Controller {
    /// Whether a transaction's coordinator has restarted, has left its ranges for good, or belonged to an earlier cluster.
    pub(crate) fn is_orphan(
        &mut self,
        id: Id,
        participants: &[Participant],
        ranges: &impl Store,
        out: &mut Outbox,
    ) -> Result<bool, NodeError> {
        let Some(record) = self.membership.registry().get(id.node) else {
            let unknown_s = *self.unknown_coordinators.0.entry(id.node).or_default();
            return Ok(unknown_s >= UNKNOWN_S_MIN && !ranges.has_member(SYSTEM_RANGE, id.node));
        };
        if record.incarnation > id.incarnation.0 || !record.is_removed() {
            return Ok(record.incarnation > id.incarnation.0);
        }
        let parts = participants.iter().map(|participant| participant.range).filter(|range| !ranges.is_gone(*range));
        Ok(self.membership.ranges_to_leave(id.node, parts.chain([SYSTEM_RANGE]), ranges, out)? == 0)
    }

    /// Runs once a second.
    pub(super) fn count_unknown_coordinators(&mut self, now: Now, ranges: &impl Store) {
        let is_heard = |leader| self.gossip.last_heard(now.mono, leader).0 < SILENT_AFTER;
        let is_current = ranges.leader(SYSTEM_RANGE).is_some_and(is_heard) && self.gossip.is_informed(now.mono, ranges);
        self.unknown_coordinators.0.retain(|node, seconds| {
            *seconds = if is_current { seconds.saturating_add(1) } else { 0 };
            self.membership.registry().get(*node).is_none()
        });
    }
}
