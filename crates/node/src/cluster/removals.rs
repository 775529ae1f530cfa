//! Begins, cancels and finishes the removal of a node, on the leader of the system range.
//!
//! ```text
//!  member ──remove──> draining ──holds no placed range──> removed
//!     ^──────cancel──────┘
//! ```
//!
//! A draining node is a full member whose replicas the planner moves away. The mark *removed* is final, because greetings spread it and each
//! range records it. A removal that cannot drain begins with that mark.
//!
//! The system range's log decides between a cancellation and the mark: each is written only if the log lacks the other.

use dstore_raft::NodeId;
use dstore_range::SYSTEM_RANGE;
use dstore_storage::layout::system;
use dstore_storage::{LogIndex, RangeId};
use dstore_wire::Now;
use dstore_wire::messages::{Administered, NodeRecord, Remove};
use dstore_wire::operations::DrainRecord;

use super::Controller;
use super::admin::{Answer, Failure, addresses, applied_record, done, pending, refuse, require_served, store_record};
use super::member_changes::{MemberChanges, Target};
use super::operations::{held_by, obstacle_to_removal};
use super::placement::awaited_ranges;
use super::rebalancer::core_voters;
use crate::cluster::store::Store;
use crate::output::Outbox;
use crate::{NodeError, metadata};

/// Each list in a drain's record keeps so many ids. Far fewer commands wait for one node at a time.
const REQUESTS_MAX: usize = 64;

impl Controller {
    /// Begins a node's removal, or reports its progress.
    pub(super) fn remove(&mut self, now: Now, wanted: &Remove, ranges: &mut impl Store, out: &mut Outbox) -> Answer {
        require_served(SYSTEM_RANGE, ranges)?;
        let node = self.registry().find(NodeId(wanted.node), &wanted.names).map_err(Failure::Refused)?;
        let record = applied_record(node, ranges)?;
        if record.is_none() && !ranges.has_member(SYSTEM_RANGE, node) {
            return refuse(format!("there is no node {node:016x} in this cluster"));
        }
        let drain = applied_drain(node, ranges)?;
        let progress = if record.as_ref().is_some_and(NodeRecord::is_removed) {
            let left = self.membership.ranges_to_leave(node, awaited_ranges(node, ranges), ranges, out)?;
            // The count must not rise again while the drained ranges record the removal.
            let left = if drain.since_ms.is_some() { left.min(ranges_with(node, ranges)) } else { left };
            self.removal_progress(node, left, wanted, ranges)?
        } else if wanted.id != 0 && drain.ended.contains(&wanted.id) {
            return refuse(format!("the removal of node {node:016x} was cancelled"));
        } else if drain.requests.contains(&wanted.id) {
            self.removal_progress(node, ranges_with(node, ranges), wanted, ranges)?
        } else {
            if drain == logged_drain(node, ranges)? && !is_removal_logged(node, ranges)? {
                self.begin_removal(now, wanted, drain, ranges)?;
            }
            pending(format!("node {node:016x} leaves"))
        };
        Ok(Administered { members: addresses(self.registry()), node: node.0, ..progress })
    }

    /// Logs a new request: it begins a drain, joins one, or marks the node as removed.
    fn begin_removal(
        &self,
        now: Now,
        wanted: &Remove,
        mut drain: DrainRecord,
        ranges: &mut impl Store,
    ) -> Result<(), Failure> {
        let node = NodeId(drain.node);
        let mut may_drain = wanted.id != 0 && !wanted.force && self.is_up(now, node);
        if drain.since_ms.is_none() {
            if !wanted.force {
                self.check_dispensable(now, node, ranges)?;
            }
            if let Some(loss) = self.loss_by_removal(now, node, ranges)? {
                if wanted.accepts_fewer_copies == Some(false) {
                    return refuse(format!(
                        "without node {node:016x}, {loss}: let another node join first, or say --yes"
                    ));
                }
                tracing::warn!("node {node:016x} is being removed: {loss}");
                may_drain = false;
            }
        }
        if !may_drain || !self.is_placing(ranges) || held_by(node, ranges).next().is_none() {
            return Ok(self.mark_removed(now, node, ranges)?);
        }
        if drain.since_ms.is_none() {
            drain.since_ms = Some(now.wall_ms());
            tracing::info!(target: "audit", event = "drain begun", what = format!("{node:016x}"));
        }
        drain.requests.push(wanted.id);
        store_drain(now, drain, ranges);
        Ok(())
    }

    /// Refuses the removal of a node that a majority or a drain depends on.
    fn check_dispensable(&self, now: Now, node: NodeId, ranges: &impl Store) -> Result<(), Failure> {
        let status = &ranges.raft_status(SYSTEM_RANGE).ok_or(Failure::NotServed(SYSTEM_RANGE))?;
        // Any learner that follows the log counts: it has time to catch up.
        let target = &Target { voters_max: core_voters(ranges), ..Target::default() };
        let changes = MemberChanges { now: now.mono, status, target, caught_up_at: LogIndex(0) };
        if let Some(why) = changes.objection_to_removing(node) {
            mark!(RemovalRefused);
            return refuse(why);
        }
        if self.registry().members().count() > 1 && self.staying(ranges)?.iter().all(|record| record.id() == node) {
            return refuse(format!("all nodes but {node:016x} are being removed; see `dstore cluster operations`"));
        }
        self.check_removal(now, node, ranges)
    }

    /// The answer about a removal that has `left` ranges to go.
    fn removal_progress(&self, node: NodeId, left: usize, wanted: &Remove, ranges: &impl Store) -> Answer {
        // A pod would take an error for a refusal, and shows no note.
        let is_operator = wanted.accepts_fewer_copies.is_some();
        if left == 0 {
            let note = if is_operator { self.shortage_of_nodes(ranges)? } else { String::new() };
            // An old copy of the node's disk may hold any range, also one that has moved away since.
            let is_data_redundant = !self.registry().is_lost(node) && !ranges.known().any(|id| ranges.is_stalled(id));
            return Ok(Administered { note, is_data_redundant, ..done(format!("node {node:016x} is removed")) });
        }
        if let Some(range) =
            obstacle_to_removal(node, ranges).filter(|range| is_operator && ranges.is_long_stalled(*range))
        {
            return refuse(format!(
                "node {node:016x} cannot leave range {range}, which has no leader; the removal goes on when that range is back, \
                 or after `dstore cluster recover`"
            ));
        }
        let held =
            ranges.reports().iter().filter(|it| it.report.has(node) && !ranges.is_everywhere(RangeId(it.report.range)));
        let bytes_left = held.map(|reported| reported.report.replica_bytes()).sum();
        let all = awaited_ranges(node, ranges).len();
        Ok(Administered { bytes_left, ..pending(format!("node {node:016x} leaves, {left} of {all} ranges to go")) })
    }

    /// Ends a node's drain. The answer is *done* only when the request with this `id` is committed.
    pub(super) fn cancel_removal(&self, now: Now, node: NodeId, id: u64, ranges: &mut impl Store) -> Answer {
        let mut drain = applied_drain(node, ranges)?;
        if self.registry().is_removed(node) {
            return refuse(format!(
                "it is too late: the removal of node {node:016x} is final; when the node has stopped, its machine can join \
                 with an empty data directory"
            ));
        } else if drain != logged_drain(node, ranges)? || is_removal_logged(node, ranges)? {
            return Ok(pending(""));
        } else if drain.ended.contains(&id) {
            return Ok(done(format!("the removal of node {node:016x} is cancelled")));
        } else if drain.since_ms.is_none() {
            return refuse(format!("node {node:016x} is not being removed; see `dstore cluster operations`"));
        }
        drain.since_ms = None;
        drain.ended.append(&mut drain.requests);
        drain.ended.push(id);
        store_drain(now, drain, ranges);
        tracing::info!(target: "audit", event = "operation cancelled", what = format!("removal of node {node:016x}"));
        Ok(pending(""))
    }

    /// Marks the drained nodes as removed, if this node leads the system range. They first wait for archives that need their logs.
    pub(super) fn finish_drains(&mut self, now: Now, ranges: &mut impl Store) -> Result<(), NodeError> {
        if !ranges.serves(SYSTEM_RANGE) {
            return Ok(());
        }
        let draining = ranges.descriptors().drains.keys().copied().filter(|node| !self.registry().is_removed(*node));
        let drained = Vec::from_iter(draining.filter(|node| held_by(*node, ranges).next().is_none()));
        for node in self.archives.release_drained(now.mono, drained, ranges) {
            if logged_drain(node, ranges)?.since_ms.is_some() && !is_removal_logged(node, ranges)? {
                self.mark_removed(now, node, ranges)?;
            }
        }
        Ok(())
    }

    fn mark_removed(&self, now: Now, node: NodeId, ranges: &mut impl Store) -> Result<(), NodeError> {
        let known = applied_record(node, ranges)?.or_else(|| self.registry().get(node).cloned()).unwrap_or_default();
        store_record(now, &NodeRecord { node: node.0, removed_at_ms: now.wall_ms().max(1), ..known }, ranges)?;
        tracing::info!(target: "audit", event = "node removed", what = format!("{node:016x}"));
        Ok(())
    }
}

/// How many ranges may still have a node as a member. The system range always counts.
fn ranges_with(node: NodeId, ranges: &impl Store) -> usize {
    awaited_ranges(node, ranges).into_iter().filter(|range| !ranges.is_placed_without(*range, node)).count()
}

/// Whether the system range's log marks a node as removed, applied or not.
pub(super) fn is_removal_logged(node: NodeId, ranges: &impl Store) -> Result<bool, NodeError> {
    let logged: Option<NodeRecord> = metadata::decode(ranges.read_system(&system::node_key(node.0))?);
    Ok(logged.is_some_and(|record| record.is_removed()))
}

/// A node's drain according to the system range's log, applied or not.
pub(super) fn logged_drain(node: NodeId, ranges: &impl Store) -> Result<DrainRecord, NodeError> {
    let stored = metadata::decode(ranges.read_system(&system::drain_key(node.0))?);
    Ok(DrainRecord { node: node.0, ..stored.unwrap_or_default() })
}

fn applied_drain(node: NodeId, ranges: &impl Store) -> Result<DrainRecord, NodeError> {
    let stored = metadata::decode(ranges.data().get(&system::drain_key(node.0))?);
    Ok(DrainRecord { node: node.0, ..stored.unwrap_or_default() })
}

fn store_drain(now: Now, mut drain: DrainRecord, ranges: &mut impl Store) {
    for ids in [&mut drain.requests, &mut drain.ended] {
        ids.drain(..ids.len().saturating_sub(REQUESTS_MAX));
    }
    ranges.write_system(now, metadata::put(system::drain_key(drain.node), &drain));
}
