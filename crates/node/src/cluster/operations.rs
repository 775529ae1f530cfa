//! Lists the splits, merges, moves and removals in progress, and cancels them: at an operator's request, or at their deadlines.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use dstore_raft::NodeId;
use dstore_range::{METADATA_RANGE, SYSTEM_RANGE};
use dstore_storage::RangeId;
use dstore_storage::layout::system;
use dstore_wire::Now;
use dstore_wire::messages::Administered;
use dstore_wire::operations::{Cancel, Inspect, ListOperations, Operation, Operations};
use dstore_wire::placement::{Assignment, Reason};
use dstore_wire::plan::{Plan, ReshapeKind};

use super::Controller;
use super::admin::{Answer, Failure, done, pending, refuse, require_served};

use super::rebalancer::{assign, is_settled, policy};
use crate::cluster::store::Store;
use crate::descriptors::cut;
use crate::metadata;
use crate::output::Outbox;
use crate::range_reports::ReportedRange;

/// An operator's list has so many parts in doubt.
pub(crate) const PARTS_MAX: usize = 64;
/// After so many seconds, other plans need not wait for a plan, even if its ranges have leaders.
const PLAN_SLOW_S: u64 = 60;

/// A plan is cancelled after so many seconds, plus the time to read its range at this rate. A split is a hundred times faster.
const PLAN_S_MAX: u64 = 600;
const PLAN_BYTES_PER_SECOND: u64 = 2 << 20;

/// A cancellation is remembered for so many seconds. The command that waits for a move asks sooner, and must not begin it again.
const REMEMBERED_S: u64 = 5;

/// The clocks of operations, in seconds. They begin again when this node does.
#[derive(Debug, Default)]
pub(super) struct OperationTimers {
    /// The age of each open plan, by its number.
    plans: BTreeMap<u64, u64>,
    /// The ranges whose moves were cancelled here, and how long ago.
    cancelled_moves: BTreeMap<RangeId, u64>,
    /// The same for their plans.
    cancelled_plans: BTreeMap<RangeId, u64>,
}

impl OperationTimers {
    fn age_s(&self, plan: &Plan) -> u64 {
        self.plans.get(&plan.number).copied().unwrap_or(0)
    }

    /// Whether other plans may begin before this one ends.
    pub(super) fn may_pass(&self, plan: &Plan, ranges: &impl Store) -> bool {
        self.age_s(plan) >= PLAN_SLOW_S || stalled_range(plan, ranges).is_some()
    }

    /// Refuses to move a range that is down, or whose move was just cancelled.
    pub(super) fn check_move(&self, range: RangeId, ranges: &impl Store) -> Result<(), Failure> {
        if ranges.is_long_stalled(range) {
            refuse(format!("range {range} has no leader, so it cannot move; see `dstore cluster status`"))
        } else if self.cancelled_moves.contains_key(&range) {
            refuse(format!("the move of range {range} was cancelled"))
        } else {
            Ok(())
        }
    }
}

impl Controller {
    /// Runs once a second. The leader of the system range cancels one operation that has passed its deadline.
    pub(super) fn enforce_deadlines(&mut self, now: Now, ranges: &mut impl Store) {
        let timers = &mut self.timers;
        timers.plans = ranges.descriptors().open_plans().map(|plan| (plan.number, timers.age_s(plan) + 1)).collect();
        for cancelled in [&mut timers.cancelled_moves, &mut timers.cancelled_plans] {
            cancelled.retain(|_, age_s| {
                *age_s += 1;
                *age_s <= REMEMBERED_S
            });
        }
        if !is_settled(ranges) {
            return;
        }
        let is_overdue = |plan: &&Plan| {
            let bytes = ranges.reports().get(RangeId(plan.left)).map_or(0, |reported| reported.report.replica_bytes());
            let is_late = self.timers.age_s(plan) >= PLAN_S_MAX + bytes / PLAN_BYTES_PER_SECOND;
            let is_long_stalled = stalled_range(plan, ranges).is_some_and(|range| ranges.is_long_stalled(range));
            (is_late || is_long_stalled) && !plan.is_cancelled && self.check_cancellable(plan).is_ok()
        };
        let overdue = ranges.descriptors().open_plans().find(is_overdue).cloned();
        if let Some(plan) = overdue {
            tracing::warn!("range {}: its {} has passed its deadline, and is cancelled", plan.left, kind_name(&plan));
            self.cancel_plan(now, &plan, ranges);
        } else if let Some(range) =
            ranges.descriptors().ranges.keys().copied().find(|id| is_move_overdue(now, *id, ranges))
            && self.cancel_move(now, range, ranges).is_ok()
        {
            tracing::warn!("range {range}: its move has passed its deadline, and is cancelled");
        }
    }

    /// Cancels what a range is doing, or the removal of a node, on the leader of the system range.
    pub(super) fn cancel(&mut self, now: Now, wanted: &Cancel, ranges: &mut impl Store) -> Answer {
        let range = RangeId(wanted.range);
        require_served(SYSTEM_RANGE, ranges)?;
        if let Some(named) = &wanted.node {
            let node = self.registry().find(NodeId(0), &named.names).map_err(Failure::Refused)?;
            return self.cancel_removal(now, node, wanted.id, ranges);
        }
        if !is_settled(ranges) {
            return Ok(pending(""));
        }
        let plan = ranges.descriptors().plan_of(range).cloned();
        // The way back of a cancelled move is no new move.
        let was_cancelled = self.timers.cancelled_moves.contains_key(&range);
        let moves = move_of(range, ranges).is_some_and(|(to, _)| !was_cancelled || to.reason() != Reason::Operator);
        if let Some(plan) = plan.as_ref().filter(|plan| !plan.is_cancelled) {
            self.check_cancellable(plan)?;
            self.cancel_plan(now, plan, ranges);
        } else if plan.is_some() || (self.timers.cancelled_plans.contains_key(&range) && !moves) {
            return Ok(done(format!(
                "the split or merge of range {range} is cancelled, unless it had already taken effect"
            )));
        } else if was_cancelled && !moves {
            return Ok(done(format!("the move of range {range} is cancelled")));
        } else if !ranges.known().any(|known| known == range) {
            return refuse(format!("there is no range {range}; see `dstore cluster ranges`"));
        } else {
            self.cancel_move(now, range, ranges)?;
        }
        Ok(pending(""))
    }

    fn check_cancellable(&self, plan: &Plan) -> Result<(), Failure> {
        if plan.right == METADATA_RANGE.0 {
            refuse("the step that gives the metadata its range cannot be cancelled")
        } else {
            Ok(())
        }
    }

    fn cancel_plan(&mut self, now: Now, plan: &Plan, ranges: &mut impl Store) {
        let Some(mut latest) = ranges.descriptors().plan.clone().filter(|_| ranges.serves(SYSTEM_RANGE)) else {
            return;
        };
        latest.cancel(plan.number);
        ranges.write_system(now, metadata::put(system::plan_key(), &latest));
        self.timers.cancelled_plans.extend([plan.left, plan.right].map(|range| (RangeId(range), 0)));
        tracing::info!(target: "audit", event = "operation cancelled", what = format!("{} of range {}", kind_name(plan), plan.left));
    }

    /// Assigns a range to the nodes that have it now.
    fn cancel_move(&mut self, now: Now, range: RangeId, ranges: &mut impl Store) -> Result<(), Failure> {
        let Some((assignment, ReportedRange { report, .. })) = move_of(range, ranges) else {
            return refuse(format!("range {range} does not split, merge or move; see `dstore cluster operations`"));
        };
        if let Some(node) =
            report.voters.iter().chain(&report.learners).find(|node| self.registry().is_removed(NodeId(**node)))
        {
            return refuse(format!("range {range} must leave node {node:016x}, whose removal cannot be taken back"));
        }
        if let Some(node) = ranges.descriptors().drains.keys().find(|node| report.has(**node)) {
            return refuse(format!(
                "range {range} must leave a node that drains: dstore cluster cancel --removal {node:016x}"
            ));
        }
        let mut learners = Vec::from_iter(report.learners.iter().copied().filter(|it| !assignment.voters.contains(it)));
        // Of two far copies, the source stays.
        learners.sort_by_key(|node| assignment.learners.contains(node));
        learners.truncate(assignment.learners.len());
        learners.sort_unstable();
        let (voters, reason) = (report.voters.clone(), Reason::Operator.into());
        assign(now, range, Assignment { voters, learners, reason, since_ms: now.wall_ms() }, ranges);
        self.timers.cancelled_moves.insert(range, 0);
        self.timers.cancelled_plans.remove(&range);
        tracing::info!(target: "audit", event = "operation cancelled", what = format!("move of range {range}"));
        Ok(())
    }

    /// Lists the operations that this node knows of, and the transactions in doubt at all nodes. It needs no leader.
    pub(super) fn list_operations(
        &mut self,
        now: Now,
        ListOperations { id }: ListOperations,
        ranges: &mut impl Store,
        out: &mut Outbox,
    ) -> Answer {
        if self.inspections.is_running(id) {
            return Ok(pending(""));
        }
        let Some(round) = self.inspections.take(id) else {
            self.inspect_all(now, id, Inspect::default(), ranges, out)?;
            return Ok(pending(""));
        };
        let in_doubt_count = round.replies.values().map(|reply| reply.in_doubt_count).fold(0, u64::saturating_add);
        let mut in_doubt = Vec::from_iter(round.replies.into_values().flat_map(|reply| reply.in_doubt));
        in_doubt.sort_by_key(|part| Reverse(part.age_s));
        in_doubt.truncate(PARTS_MAX);
        let all = Operations {
            operations: self.operations(now, ranges),
            in_doubt,
            in_doubt_count,
            silent: round.silent.iter().map(|node| node.0).collect(),
        };
        Ok(Administered { operations: Some(all), ..done("") })
    }

    fn operations(&self, now: Now, ranges: &impl Store) -> Vec<Operation> {
        let (descriptors, age_s) = (ranges.descriptors(), |since_ms| now.wall_ms().saturating_sub(since_ms) / 1000);
        let mut all = Vec::from_iter(descriptors.open_plans().map(|plan| Operation {
            kind: kind_name(plan).to_owned(),
            ranges: [plan.left].into_iter().chain((plan.kind() == ReshapeKind::Merge).then_some(plan.right)).collect(),
            key: cut(&plan.split_key),
            nodes: Vec::new(),
            age_s: self.timers.age_s(plan),
            is_cancelled: plan.is_cancelled,
            waits_for: stalled_range(plan, ranges).map(|range| range.0),
        }));
        for &range in descriptors.ranges.keys() {
            all.extend(move_of(range, ranges).map(|(assignment, _)| Operation {
                kind: "move".to_owned(),
                ranges: vec![range.0],
                nodes: [&assignment.voters[..], &assignment.learners].concat(),
                age_s: age_s(assignment.since_ms),
                waits_for: ranges.is_stalled(range).then_some(range.0),
                ..Operation::default()
            }));
        }
        for record in self
            .registry()
            .all()
            .filter(|it| descriptors.is_leaving(it) && ranges.has_member(SYSTEM_RANGE, NodeId(it.node)))
        {
            all.push(Operation {
                kind: "removal".to_owned(),
                ranges: held_by(record.id(), ranges).map(|range| range.0).collect(),
                nodes: vec![record.node],
                age_s: age_s(descriptors.drains.get(&record.id()).copied().unwrap_or(record.removed_at_ms)),
                waits_for: obstacle_to_removal(record.id(), ranges).map(|range| range.0),
                ..Operation::default()
            });
        }
        all
    }
}

/// A range of a plan that has had no leader for a while.
pub(super) fn stalled_range(plan: &Plan, ranges: &impl Store) -> Option<RangeId> {
    [plan.left, plan.right].map(RangeId).into_iter().find(|range| ranges.is_stalled(*range))
}

/// The user ranges that a node may still be a member of.
pub(super) fn held_by(node: NodeId, ranges: &impl Store) -> impl Iterator<Item = RangeId> {
    let all = ranges.descriptors().ranges.keys().copied();
    all.filter(move |range| !ranges.is_everywhere(*range) && !ranges.is_placed_without(*range, node))
}

/// A stalled range that a removed node has to leave.
pub(super) fn obstacle_to_removal(node: NodeId, ranges: &impl Store) -> Option<RangeId> {
    ranges.known().find(|range| ranges.is_stalled(*range) && !ranges.is_placed_without(*range, node))
}

fn kind_name(plan: &Plan) -> &'static str {
    if plan.kind() == ReshapeKind::Merge { "merge" } else { "split" }
}

/// Where a range should be and where it is, if these differ.
fn move_of(range: RangeId, ranges: &impl Store) -> Option<(&Assignment, &ReportedRange)> {
    let both = ranges.descriptors().assignment(range).zip(ranges.reports().get(range));
    both.filter(|(assignment, reported)| !ranges.is_everywhere(range) && !reported.report.fulfils(assignment))
}

/// Whether a move by hand, or for a merge, has passed its deadline. The planner withdraws its other moves itself.
fn is_move_overdue(now: Now, range: RangeId, ranges: &impl Store) -> bool {
    move_of(range, ranges).is_some_and(|(assignment, reported)| {
        let led_ms = now.mono.since(reported.led_since).as_millis() as u64;
        let age_ms = now.wall_ms().abs_diff(assignment.since_ms).min(led_ms);
        // Just before the planner would withdraw it: the waiting command would then begin it again.
        let is_late = || {
            age_ms + REMEMBERED_S * 1000
                >= dstore_placement::move_ms_max(&policy(ranges), reported.report.replica_bytes())
        };
        matches!(assignment.reason(), Reason::Operator | Reason::Merge)
            && assignment.voters != reported.report.voters
            && (ranges.is_long_stalled(range) || is_late())
    })
}
