//! [`GatewayTable`]: rejects stale requests of the nodes that forward commands to a leader (gateways), and deletes their
//! obsolete deduplication records.
//!
//! The deduplication records of restarted and removed nodes are deleted one by one, a limited number at a time. A
//! single range delete would be simpler, but the record cache would then search all its records for stale ones.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dstore_kv::View;
use dstore_raft::NodeId;
use dstore_rpc::Incarnation;
use dstore_storage::layout::local;
use dstore_storage::{Direction, Engine, Reader, WriteOp};
use dstore_wire::{Now, Origin};

use super::proposals::Proposals;
use crate::error::NodeError;
use crate::eval::view::IoMode;
use crate::format::request_record;
use crate::format::shape::LocalDescriptor;
use crate::replica::Replica;
use crate::scheduler::{GatewayEpoch, ResumeAction, Task};

/// The maximum number of one node's deduplication records that the leader deletes per second. There is one record per client connection,
/// and most nodes have fewer connections than this.
const DEDUP_DELETES_PER_SECOND: usize = 1000;

/// The latest `GatewayEpoch` of each gateway (its process incarnation and connection epoch), and the progress of deleting its
/// old deduplication records.
#[derive(Debug, Default)]
pub(crate) struct GatewayTable {
    /// The latest `GatewayEpoch` of each node that has sent client commands to this leader. The epoch grows when the node restarts or
    /// reconnects.
    lives: BTreeMap<NodeId, GatewayEpoch>,
    /// The nodes that send client requests to this leader and have restarted or are new to it. Deduplication records from their earlier
    /// processes are still to be deleted.
    restarted: BTreeMap<NodeId, Incarnation>,
    /// The nodes that were removed from the cluster, and whose clients' stored results (deduplication records) are all deleted.
    forgotten: BTreeSet<NodeId>,
}

impl GatewayTable {
    /// Returns how to resume a client's writes after a wait. For a client of another node, the result holds that node's `GatewayEpoch`, so
    /// that the leader can tell whether the node has restarted or reconnected meanwhile.
    pub(super) fn resume_state_for(&self, task: &Task) -> ResumeAction {
        ResumeAction::Write(self.lives.get(&task.origin().node).copied().filter(|_| !task.is_from_local_client()))
    }

    /// Records the `GatewayEpoch` that came with a request from `node`. Returns false if the request is stale, because the node has
    /// restarted or reconnected since sending it.
    pub(super) fn record_epoch(&mut self, node: NodeId, life: GatewayEpoch) -> bool {
        let known = self.lives.get(&node).copied();
        if known == Some(life) {
            return true;
        }
        if known > Some(life) {
            mark!(GatewayOvertaken);
            return false;
        }
        self.lives.insert(node, life);
        if known.is_none_or(|known| known.incarnation < life.incarnation) {
            // The node has restarted, or is new to this leader. The requests of its earlier processes will never be retried.
            self.restarted.insert(node, life.incarnation);
        }
        true
    }

    /// Deletes the deduplication records of client connections whose node has restarted since.
    pub(crate) fn delete_stale_dedup_records(
        &mut self,
        now: Now,
        proposals: &mut Proposals,
        replica: &mut Replica<impl Engine>,
    ) -> Result<(), NodeError> {
        for (node, start) in self.restarted.clone() {
            if delete_dedup_records_before(now, node, start, proposals, replica)? {
                mark!(GatewayRestarted);
            } else {
                self.restarted.remove(&node);
            }
        }
        Ok(())
    }

    /// Deletes the next deduplication records of a node that was removed from the cluster. Once a call finds no record, later calls do
    /// nothing, because a removed node sends no new requests.
    pub(crate) fn delete_node_dedup_records(
        &mut self,
        now: Now,
        node: NodeId,
        proposals: &mut Proposals,
        replica: &mut Replica<impl Engine>,
    ) -> Result<(), NodeError> {
        if !self.forgotten.contains(&node)
            && !delete_dedup_records_before(now, node, Incarnation(u64::MAX), proposals, replica)?
        {
            self.forgotten.insert(node);
        }
        Ok(())
    }
}

/// Deletes the deduplication records of closed connections.
pub(crate) fn delete_client_dedup_records(
    now: Now,
    origins: impl Iterator<Item = Origin>,
    proposals: &mut Proposals,
    replica: &mut Replica<impl Engine>,
) -> Result<(), NodeError> {
    proposals.propose_entry_if_half_full(replica);
    let ranges =
        [Some(replica.id()), replica.state().descriptor().and_then(LocalDescriptor::inherited_records_range_id)];
    for key in
        origins.flat_map(|origin| ranges.into_iter().flatten().map(move |range| request_record::key(range, origin)))
    {
        if proposals.view(IoMode::Blocking, replica).get(&key)?.is_some() {
            mark!(ForgottenConnections);
            proposals.append_internal_op(now, WriteOp::Delete { key }, replica);
        }
    }
    Ok(())
}

/// Deletes up to `DEDUP_DELETES_PER_SECOND` deduplication records that `node` left behind before the restart identified by `start`. Returns
/// false if there were none.
fn delete_dedup_records_before(
    now: Now,
    node: NodeId,
    start: Incarnation,
    proposals: &mut Proposals,
    replica: &mut Replica<impl Engine>,
) -> Result<bool, NodeError> {
    let [first, end] = [0, start.0].map(|start| local::request_bound(replica.id(), node.0, start));
    let mut keys = Vec::new();
    let mut cursor = replica.state().engine().scan(&first..&end, Direction::Forward)?;
    while let Some((key, _)) = cursor.entry().filter(|_| keys.len() < DEDUP_DELETES_PER_SECOND) {
        keys.push(Bytes::copy_from_slice(key));
        cursor.advance()?;
    }
    drop(cursor);
    let found = !keys.is_empty();
    proposals.propose_entry_if_half_full(replica);
    keys.into_iter().for_each(|key| proposals.append_internal_op(now, WriteOp::Delete { key }, replica));
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_from_an_earlier_start_or_connection_is_stale() {
        let mut gateways = GatewayTable::default();
        let heard = [(2, 5), (2, 5), (2, 4), (3, 0), (2, 9)]
            .map(|(start, epoch)| GatewayEpoch { incarnation: Incarnation(start), epoch })
            .map(|life| gateways.record_epoch(NodeId(7), life));
        assert_eq!(heard, [true, true, false, true, false]);
        assert_eq!(gateways.restarted, [(NodeId(7), Incarnation(3))].into());
    }
}
