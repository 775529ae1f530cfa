//! [`Placement`]: moves the members of the ranges that are served here towards their assignments and the node records,
//! one step of the [`MemberChanges`] at a time.
//!
//! A removed node runs until it has left every range *for good*. A range's leader may have an old copy of the system range in which the
//! node is still a member, and would add it again. So each range records removed nodes itself, and no later leader adds them again.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dstore_raft::{EntryId, NodeId, Time};
use dstore_range::{RangeCommand, ReplicaStatus, SYSTEM_RANGE};
use dstore_storage::layout::local;
use dstore_storage::{LogIndex, Position, RangeId, Term};
use dstore_wire::Now;
use dstore_wire::messages::NodeRecord;
use dstore_wire::placement::ReplicaReservation;
use dstore_wire::plan::ReshapeKind;

use super::member_changes::{Goal, MemberChanges, Step, Target};
use super::membership::Membership;
use super::operations::stalled_range;
use super::rebalancer::core_voters;
use crate::cluster::store::Store;
use crate::level_20::unsplit;
use crate::output::Outbox;
use crate::{NodeError, metadata};

/// Interval at which the members of ranges led here are compared with their target.
const ROUND_INTERVAL: Duration = Duration::from_secs(1);
/// The same interval while they differ.
const ROUND_INTERVAL_BUSY: Duration = Duration::from_millis(100);

/// How long ranges remember the executed requests of a removed node: far longer than the longest request timeout.
const REMEMBERED_MS: u64 = 3_600_000;

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct Placement {
    next_round: Time,
    /// Whether this round may follow the assignments: no peer has later ones.
    is_informed: bool,
    led: BTreeMap<RangeId, Led>,
}

/// A range that is led here.
#[derive(Debug, Default)]
struct Led {
    /// Its commit index in the last round.
    commit: LogIndex,
    /// The entry of its last change of members. An older replica reservation may have been filled and left since.
    changed_at: EntryId,
    reservations: BTreeMap<NodeId, ReplicaReservation>,
}

impl Placement {
    /// Something has happened that may call for a step.
    pub(super) fn hurry(&mut self, now: Time) {
        self.next_round = self.next_round.min(now + ROUND_INTERVAL_BUSY / 2);
    }

    pub(super) fn note_reservation(&mut self, now: Time, from: NodeId, reservation: ReplicaReservation) {
        self.led.entry(RangeId(reservation.range)).or_default().reservations.insert(from, reservation);
        self.hurry(now);
    }

    /// Which nodes a range should have now.
    fn goal(&self, replica: &ReplicaStatus<'_>, ranges: &impl Store) -> Goal {
        let (id, descriptors) = (replica.id, ranges.descriptors());
        let ids = |nodes: &[u64]| Vec::from_iter(nodes.iter().copied().map(NodeId));
        // This node's copy of the system range may not show the plan yet.
        let is_at_rest =
            replica.shape.is_none_or(|shape| shape.phase.is_none() && shape.generation < descriptors.horizon());
        let may_change = self.is_informed && is_at_rest && !descriptors.is_reshaping(id);
        if !unsplit::follows_assignment(id, replica.shape) {
            // The planner does not see the system range. That follows the metadata range, whose report names extra voters during a change.
            let told = ranges.reports().get(descriptors.core()).filter(|it| it.is_current && id == SYSTEM_RANGE);
            let is_settled = |voters: &Vec<NodeId>| {
                ranges.metadata_status().is_some_and(|metadata| metadata.members.voters() == voters)
            };
            let followed = || told.map(|it| ids(&it.report.voters)).filter(is_settled);
            let voters = descriptors.assignment(descriptors.core()).map(|it| ids(&it.voters)).or_else(followed);
            return Goal::Everywhere { voters: voters.filter(|_| may_change).unwrap_or_default() };
        }
        let Some(assignment) = descriptors.assignment(id).filter(|_| may_change) else { return Goal::Unchanged };
        let term = replica.applied.position.term.0;
        let reservations = self.led.get(&id).into_iter().flat_map(|led| {
            led.reservations.iter().filter(move |(_, it)| {
                it.term == term && EntryId::new(Term(it.term), LogIndex(it.index)) >= led.changed_at
            })
        });
        let reserved = reservations.map(|(node, _)| *node).collect();
        Goal::Assigned { voters: ids(&assignment.voters), learners: ids(&assignment.learners), reserved }
    }

    /// Begins a round, if one is due and this node serves a range. Returns the node records.
    pub(super) fn begin_round<S: Store>(
        &mut self,
        now: Now,
        is_informed: impl FnOnce(&S) -> bool,
        ranges: &mut S,
    ) -> Result<Option<Vec<NodeRecord>>, NodeError> {
        if now.mono < self.next_round {
            return Ok(None);
        }
        (self.next_round, self.is_informed) = (now.mono + ROUND_INTERVAL, is_informed(ranges));
        self.led.retain(|id, _| ranges.status(*id).is_some_and(|replica| replica.leads));
        let served = ranges.served();
        if served.is_empty() {
            return Ok(None);
        }
        if ranges.status(SYSTEM_RANGE).is_some_and(|replica| replica.applied.position != Position::default()) {
            return Ok(Some(metadata::nodes(ranges.data())?));
        }
        // A node that joined gets the system range later, unless it is removed first. Without it, a leader cannot add or remove any
        // node, itself included.
        mark!(LeadsUninformed);
        self.next_round = now.mono + ROUND_INTERVAL_BUSY;
        for range in served {
            let Ok(to) = ranges.hand_over(now, range, None) else { continue };
            tracing::info!(
                "range {range}: transferring leadership to node {to:016x}, which has the current list of nodes"
            );
        }
        Ok(None)
    }

    /// Takes the next step for one range.
    pub(super) fn step(
        &mut self,
        now: Now,
        range: RangeId,
        records: &[NodeRecord],
        membership: &mut Membership,
        ranges: &mut impl Store,
        out: &mut Outbox,
    ) -> Result<(), NodeError> {
        let Some(goal) = ranges.status(range).map(|replica| self.goal(&replica, ranges)) else { return Ok(()) };
        let policy = ranges.descriptors().policy.as_ref();
        let is_far = |record: &&NodeRecord| policy.is_some_and(|it| it.is_far(&record.place));
        let mut target = Target {
            goal,
            far: records.iter().filter(is_far).map(|record| record.id()).collect(),
            far_copies: policy.map_or(0, |policy| policy.far_copies() as usize),
            nodes: records.iter().map(|record| record.id()).collect(),
            removed: record_removals(now, range, records, ranges)?,
            kept: Vec::new(),
            // A node that has left the ranges of a plan never sees how it ends.
            needs_other_leader: ranges.descriptors().open_plans().next().is_some(),
            voters_max: core_voters(ranges),
        };
        let removed = records.iter().filter(|record| record.is_removed());
        // Nodes leave the system range last: the leader of a range must be able to read the node records.
        for record in removed.clone().filter(|record| range == SYSTEM_RANGE && ranges.has_member(range, record.id())) {
            let others = awaited_ranges(record.id(), ranges).into_iter().filter(|other| *other != SYSTEM_RANGE);
            if membership.ranges_to_leave(record.id(), others, ranges, out)? > 0 || is_needed_by_plan(record, ranges) {
                target.kept.push(record.id());
            }
        }
        // Any member of a sealed range may lead it, and must then see what the left range decides.
        let plan = ranges.descriptors().plan_of(range);
        if plan.is_some_and(|plan| plan.kind() == ReshapeKind::Merge && plan.left == range.0) {
            target.kept.extend(&target.removed);
        }
        let Some(status) = &ranges.raft_status(range) else { return Ok(()) };
        let led = self.led.entry(range).or_default();
        let caught_up_at = std::mem::replace(&mut led.commit, status.commit);
        let step = MemberChanges { now: now.mono, status, target: &target, caught_up_at }.next_step();
        if step != Step::Nothing || !target.kept.is_empty() {
            self.next_round = now.mono + ROUND_INTERVAL_BUSY;
        }
        match step {
            Step::Nothing | Step::Wait => {}
            Step::HandOver(to) => {
                if let Ok(to) = ranges.hand_over(now, range, Some(to)) {
                    tracing::info!(
                        "range {range}: this node gives up its vote and transfers leadership to node {to:016x}"
                    );
                }
            }
            Step::Change(changes) => match ranges.change_members(range, &changes) {
                None => {}
                Some(Ok(entry)) => {
                    led.changed_at = entry;
                    tracing::debug!("range {range}: members are to change: {changes:016x?}");
                    membership.sync_peers(ranges, out);
                }
                Some(Err(refused)) => tracing::debug!("range {range}: members do not change yet: {refused}"),
            },
        }

        for record in removed.filter(|record| is_long_gone(now, record)) {
            ranges.send(now, range, RangeCommand::ForgetNode(record.id()));
        }
        Ok(())
    }
}

/// The ranges that must record a node's removal before the node may go.
pub(super) fn awaited_ranges(node: NodeId, ranges: &impl Store) -> BTreeSet<RangeId> {
    ranges.known().filter(|range| !ranges.is_stalled_without(*range, node)).collect()
}

/// Whether a removed node must stay for a plan. A split may give it a vote in one more range.
fn is_needed_by_plan(record: &NodeRecord, ranges: &impl Store) -> bool {
    let lacks_node = |range| ranges.is_placed_without(RangeId(range), record.id());
    !record.is_lost
        && ranges.descriptors().open_plans().any(|plan| {
            let is_apart = lacks_node(plan.left) && (plan.kind() == ReshapeKind::Split || lacks_node(plan.right));
            !is_apart || stalled_range(plan, ranges).is_none()
        })
}

/// Whether a node was removed so long ago that its requests have timed out everywhere.
fn is_long_gone(now: Now, record: &NodeRecord) -> bool {
    record.is_removed() && now.wall_ms() > record.removed_at_ms.saturating_add(REMEMBERED_MS)
}

/// All removed nodes, by the node records or by the range's own records. Those that the range lacks are recorded now.
fn record_removals(
    now: Now,
    range: RangeId,
    records: &[NodeRecord],
    ranges: &mut impl Store,
) -> Result<BTreeSet<NodeId>, NodeError> {
    let span = local::removed_span(range);
    let recorded = metadata::scan(ranges.data(), span, usize::MAX, |key, _| local::decode_removed(key).map(NodeId))?;
    let mut removed = BTreeSet::from_iter(recorded);

    for record in records {
        if record.is_removed() && removed.insert(record.id()) {
            ranges.send(now, range, RangeCommand::RecordRemoval(record.id()));
        } else if !record.is_removed() && removed.contains(&record.id()) {
            mark!(RemovalKnownToRangeAlone);
        }
    }
    Ok(removed)
}
