//! Splits and merges, each with its [`Plan`]: the leader of the system range begins and ends them, and the leaders of the ranges carry them out.
//!
//! A plan waits for the one before it, unless that is stalled or slow. All state is in the replicas. See `docs/internals/ranges.md`.

use bytes::Bytes;
use dstore_raft::NodeId;
use dstore_range::{LocalDescriptor, METADATA_RANGE, RangeCommand, SYSTEM_RANGE, metadata_span};
use dstore_storage::layout::{key, system, tag};
use dstore_storage::{RangeId, WriteOp};
use dstore_wire::Now;
use dstore_wire::messages::{Administered, Descriptor};
use dstore_wire::placement::Policy;
use dstore_wire::plan::{Plan, Reshape, ReshapeKind};

use super::admin::{Answer, done, pending, refuse, require_served};
use super::membership::Registry;
use super::operations::{held_by, obstacle_to_removal, stalled_range};
use super::rebalancer::is_settled;
use super::{Controller, level_20};
use crate::NodeError;
use crate::cluster::store::Store;
use crate::descriptors::Descriptors;
use crate::metadata;

/// Each node hears of all ranges, and each transaction looks at all of them.
const RANGES_MAX: usize = 4096;

/// So many plans can be open at a time. They share one record, and each turn of a node looks at all of them.
const OPEN_PLANS_MAX: usize = 64;

const CANCELLED: &str =
    "the split or merge was cancelled, by an operator or at its deadline; see `dstore cluster operations`";

pub(super) const NEEDS_CONSENT: &str =
    "this cluster keeps one range until its operator allows more: dstore cluster enable-sharding";

/// The refusal of a merge that was begun and given up. Tools, also those of other versions, try again when they see this text.
pub const MERGE_DECLINED: &str = "the ranges are not merged: a node is down or lags, or work on their keys does not end; see `dstore cluster status`";

/// Handles an operator's request, on the leader of the system range.
pub(super) fn administer(now: Now, wanted: &Reshape, controller: &Controller, ranges: &mut impl Store) -> Answer {
    require_served(SYSTEM_RANGE, ranges)?;
    let logged: Option<Plan> = metadata::decode(ranges.read_system(&system::plan_key())?);
    let (descriptors, Ok(kind)) = (Descriptors::read(ranges.data())?, ReshapeKind::try_from(wanted.kind)) else {
        return refuse("this version does not know what is asked");
    };
    let last = match &descriptors.plan {
        Some(last) => last,
        None if logged.is_some() || descriptors.ranges.is_empty() => return Ok(pending("")),
        None => return level_20::ask_without_consent(now, kind, ranges),
    };
    match (descriptors.policy.as_ref().filter(|policy| policy.keeps_one_range), kind) {
        (None, ReshapeKind::Allow) => return Ok(done("sharding is on")),
        (None, _) => {}
        (Some(policy), ReshapeKind::Allow) if is_settled(ranges) => {
            let policy = Policy { keeps_one_range: false, ..policy.clone() };
            return Ok(allow(now, metadata::put(system::policy_key(), &policy), ranges));
        }
        (Some(_), ReshapeKind::Allow) => return Ok(pending("")),
        (Some(_), _) => return refuse(NEEDS_CONSENT),
    }
    if !is_valid_split_key(&wanted.split_key, ranges.limits().commands.key_bytes_max) {
        return refuse("a range cannot begin there: the key is too long, or the database does not exist");
    }
    if logged.as_ref() != Some(last) {
        return Ok(Administered { plan: wanted.plan, ..pending("") });
    }
    reshape(now, wanted, (&descriptors, last), controller, ranges)
}

/// Logs the record by which an operator allows splits.
pub(super) fn allow(now: Now, record: WriteOp, ranges: &mut impl Store) -> Administered {
    ranges.write_system(now, record);
    tracing::info!(target: "audit", event = "sharding enabled", what = "");
    pending("")
}

/// Answers a valid request for a split or a merge. `last` is the latest plan, and is applied.
fn reshape(
    now: Now,
    wanted: &Reshape,
    (descriptors, last): (&Descriptors, &Plan),
    controller: &Controller,
    ranges: &mut impl Store,
) -> Answer {
    let kind = wanted.kind();
    let begins_range = |range: &Descriptor| range.start == wanted.split_key;
    let (exists, is_first) = (descriptors.ranges.values().any(begins_range), wanted.split_key == key::db_span(0).start);
    let has_begun = (1..=last.number).contains(&wanted.plan);
    let is_cancelled = last.cancelled.contains(&wanted.plan);
    // A cancelled plan may still take effect, so the answer waits for its end if that is near.
    let is_open =
        |plan: &Plan| plan.number == wanted.plan && !(is_cancelled && controller.timers.may_pass(plan, ranges));
    let same =
        last.open().find(|plan| (plan.kind(), &plan.split_key) == (kind, &wanted.split_key) && !plan.is_cancelled);
    let waiting = Administered { plan: same.map_or(wanted.plan, |plan| plan.number), ..pending("") };
    let is_changing = |plan: &Plan| plan.split_key == wanted.split_key && !controller.timers.may_pass(plan, ranges);
    match kind {
        _ if same.is_some() || last.open().any(is_open) => Ok(waiting),
        _ if is_cancelled && exists == (kind == ReshapeKind::Merge) => refuse(CANCELLED),
        _ if last.open().any(is_changing) => Ok(waiting),
        ReshapeKind::Split if exists && last.open().any(|plan| plan.split_key == wanted.split_key) => {
            refuse("a merge at that key has not ended; see `dstore cluster operations`")
        }
        ReshapeKind::Split
            if descriptors.ranges.values().any(|range| begins_range(range) && range.has_planned_split) =>
        {
            // The cut is the operator's from now on: the planner must not remove it.
            if let Some(range) = range_around(&wanted.split_key, descriptors).filter(|_| is_settled(ranges)) {
                ranges.write_system(now, put(&Descriptor { has_planned_split: false, ..range.clone() }));
            }
            Ok(pending(""))
        }
        ReshapeKind::Split if exists || is_first => Ok(done("a range begins at that key")),
        ReshapeKind::Split if has_most_ranges(descriptors) => {
            refuse(format!("the cluster has {RANGES_MAX} ranges, which is the maximum"))
        }
        ReshapeKind::Merge if has_begun && exists => refuse(MERGE_DECLINED),
        ReshapeKind::Merge if has_begun => Ok(done("the ranges are merged")),
        ReshapeKind::Merge if is_first => refuse("no range begins before that key, so there is no cut to remove"),
        ReshapeKind::Merge if !exists => {
            refuse("no range begins at that key, so there is no cut to remove; see `dstore cluster ranges`")
        }
        _ if last.open().count() >= OPEN_PLANS_MAX => {
            refuse(format!("{OPEN_PLANS_MAX} splits and merges have not ended; see `dstore cluster operations`"))
        }
        _ if ranges.descriptors().plan.as_ref() != Some(last) || !controller.may_begin_plan(ranges) => Ok(waiting),
        _ if is_node_leaving(controller.registry(), ranges) => {
            refuse("a node is being removed; try again when it has left")
        }
        _ => plan_for(kind, &wanted.split_key, descriptors)
            .map_or(Ok(pending("")), |plan| begin(now, &plan, controller, ranges)),
    }
}

/// Begins an operator's plan, once its ranges are free and on the same nodes.
fn begin(now: Now, plan: &Plan, controller: &Controller, ranges: &mut impl Store) -> Answer {
    let both = [plan.left, plan.right].map(RangeId);
    let rival = rival_of(plan);
    let mut needed = both.into_iter().chain(rival.and_then(|rival| stalled_range(rival, ranges)));
    if let Some(range) = needed.find(|range| ranges.is_long_stalled(*range)) {
        return refuse(format!("range {range} has no leader; see `dstore cluster status`"));
    } else if rival.is_some() {
        return Ok(pending(""));
    } else if plan.kind() == ReshapeKind::Merge
        && let Some(moving) = controller.gather(now, both, ranges)?
    {
        return Ok(moving);
    }
    ranges.write_system(now, metadata::put(system::plan_key(), plan));
    let event = if plan.kind() == ReshapeKind::Merge { "merge begun" } else { "split begun" };
    tracing::info!(target: "audit", event, what = format!("ranges {} and {}", plan.left, plan.right));
    Ok(Administered { plan: plan.number, ..pending("") })
}

/// The parked plan that has a range of the latest one.
fn rival_of(plan: &Plan) -> Option<&Plan> {
    plan.parked.iter().find(|it| [it.left, it.right].iter().any(|range| [plan.left, plan.right].contains(range)))
}

impl Controller {
    /// Whether no open plan holds up a new one on other ranges.
    pub(super) fn may_begin_plan(&self, ranges: &impl Store) -> bool {
        let open = || ranges.descriptors().open_plans();
        open().count() < OPEN_PLANS_MAX && open().all(|plan| self.timers.may_pass(plan, ranges))
    }
}

pub(super) fn has_most_ranges(descriptors: &Descriptors) -> bool {
    descriptors.ranges.len() > RANGES_MAX
}

/// No plan begins then: a node that leaves must know all ranges that it votes in. A node that only waits for stalled ranges does not count.
pub(super) fn is_node_leaving(registry: &Registry, ranges: &impl Store) -> bool {
    let is_stuck = |node| {
        level_20::is_done(ranges)
            && obstacle_to_removal(node, ranges).is_some()
            && held_by(node, ranges).all(|range| ranges.is_stalled(range))
    };
    registry.all().any(|it| {
        ranges.descriptors().is_leaving(it)
            && ranges.has_member(SYSTEM_RANGE, NodeId(it.node))
            && !is_stuck(NodeId(it.node))
    })
}

/// Begins the planner's split of a range, or its merge into its left neighbour. False if the range's leader has yet to find a cut.
pub(super) fn begin_planned(now: Now, kind: ReshapeKind, range: RangeId, ranges: &mut impl Store) -> bool {
    let (descriptors, key_bytes_max) = (ranges.descriptors(), ranges.limits().commands.key_bytes_max);
    let split_key = if kind == ReshapeKind::Merge || range == descriptors.core() {
        descriptors.start_of(range)
    } else {
        let is_inside = |split_key: &Bytes| {
            range_around(split_key, descriptors).is_some_and(|owner| owner.range == range.0 && owner.start < split_key)
        };
        ranges
            .reports()
            .get(range)
            .and_then(|it| it.report.split_key.as_ref())
            .filter(|split_key| is_valid_split_key(split_key, key_bytes_max) && is_inside(split_key))
            .filter(|split_key| !descriptors.policy.as_ref().is_some_and(|policy| policy.forbids_split_at(split_key)))
    };
    let Some(plan) = split_key.and_then(|split_key| plan_for(kind, split_key, descriptors)) else { return false };
    if rival_of(&plan).is_none() {
        ranges.write_system(now, metadata::put(system::plan_key(), &Plan { is_planned: true, ..plan }));
    }
    true
}

/// The range that a split at this key would divide, or that begins at the key.
fn range_around<'a>(data_key: &[u8], descriptors: &'a Descriptors) -> Option<&'a Descriptor> {
    descriptors.ranges.values().filter(|range| range.start <= data_key).max_by_key(|range| &range.start)
}

/// Whether a range may begin at these bytes: they are the prefix of a key.
fn is_valid_split_key(split_key: &[u8], key_bytes_max: usize) -> bool {
    let head = key::named_like(split_key);
    let is_sound = |name: key::UserKey<'_>| name.sub.is_empty() && name.key.len() <= key_bytes_max;
    key::is_users(split_key) && split_key.len() >= 2 && key::decode(&head).is_ok_and(is_sound)
}

/// The next plan on the way to making or removing a cut, with the open ones parked in it.
pub(super) fn plan_for(kind: ReshapeKind, split_key: &Bytes, descriptors: &Descriptors) -> Option<Plan> {
    let last = descriptors.plan.clone()?;
    let number = last.number + 1;
    let owner = range_around(split_key, descriptors)?.range;
    let (split_key, left, right) = if let Some(cut) = level_20::missing_cut(descriptors) {
        cut
    } else if kind == ReshapeKind::Split {
        (split_key.clone(), owner, number)
    } else {
        (split_key.clone(), descriptors.ranges.values().find(|left| left.end == split_key)?.range, owner)
    };
    Some(last.followed_by(Plan {
        number,
        kind: kind.into(),
        split_key,
        left,
        right,
        is_running: true,
        ..Plan::default()
    }))
}

/// Takes the steps of an open plan that are due at this node. True if it has just ended a merge of the planner that was not declined.
pub(super) fn advance(now: Now, plan: &Plan, ranges: &mut impl Store) -> Result<bool, NodeError> {
    let left = ranges.shape(RangeId(plan.left)).cloned();
    for id in [plan.left, plan.right].map(RangeId) {
        if ranges.leader(id) == Some(ranges.me()) {
            ranges.send(now, id, RangeCommand::FollowPlan { plan: Box::new(plan.clone()), left: left.clone() });
        }
    }
    if !ranges.serves(SYSTEM_RANGE) {
        return Ok(false);
    }
    let Some(ops) = result_of(plan, ranges) else { return Ok(false) };
    let logged: Option<Plan> = metadata::decode(ranges.read_system(&system::plan_key())?);
    if let Some(mut latest) = logged.filter(|logged| Some(logged) == ranges.descriptors().plan.as_ref()) {
        latest.end(plan.number);
        let ended = metadata::put(system::plan_key(), &latest);
        let has_merged = plan.is_planned && plan.kind() == ReshapeKind::Merge && !ops.is_empty();
        ops.into_iter().chain([ended]).for_each(|op| ranges.write_system(now, op));
        return Ok(has_merged);
    }
    Ok(false)
}

/// Hands over the right range of a merge, on a node that is being removed. A leader of the left range that does not know the plan may have
/// removed it there.
pub(super) fn hand_over_sealed(now: Now, ranges: &mut impl Store) {
    for right in Vec::from_iter(ranges.descriptors().open_plans().map(|plan| RangeId(plan.right))) {
        if ranges
            .status(right)
            .is_some_and(|range| range.leads && range.shape.is_some_and(LocalDescriptor::is_frozen_for_merge))
        {
            _ = ranges.hand_over(now, right, None);
        }
    }
}

/// The changes to the descriptors, once replicas or reports show how a plan has ended.
fn result_of(plan: &Plan, ranges: &impl Store) -> Option<Vec<WriteOp>> {
    let (left, right, descriptors) = (RangeId(plan.left), RangeId(plan.right), &ranges.descriptors().ranges);
    let after = |id| ranges.shape(id).filter(|shape| shape.generation >= plan.number);
    if plan.kind() == ReshapeKind::Merge && after(right).is_some() {
        return Some(Vec::new());
    }
    let (shape, before) = (after(left)?, descriptors.get(&left)?);
    let mut left = Descriptor { end: shape.span.end.clone(), generation: plan.number, ..before.clone() };
    if plan.kind() == ReshapeKind::Merge {
        // If the left range has declined, the right one must see that first.
        return (left.end > plan.split_key)
            .then(|| vec![put(&left), WriteOp::Delete { key: system::descriptor_key(right) }]);
    }
    if plan.is_cancelled && left.end > plan.split_key {
        return Some(vec![put(&left)]);
    }
    // A report proves that a majority has the child. Before that, no node may drop the parent.
    ranges.reports().get(right)?;
    let end = if plan.split_key[..] == [tag::LIBRARY] { metadata_span().end } else { before.end.clone() };
    let child = Descriptor {
        range: right.0,
        start: plan.split_key.clone(),
        end,
        has_planned_split: plan.is_planned,
        ..left.clone()
    };
    if right == METADATA_RANGE {
        // The assignment of the only range has named its voters, not its copies.
        left.assignment = None;
    }
    Some(vec![put(&left), put(&child)])
}

fn put(range: &Descriptor) -> WriteOp {
    metadata::put(system::descriptor_key(RangeId(range.range)), range)
}
