//! Where the cluster's ranges are, for operators. The descriptors give the bounds, so these neither overlap nor leave gaps.

use dstore_placement::{NodeState, holdings};
use dstore_raft::NodeId;
use dstore_storage::{Engine, RangeId};
use dstore_wire::Now;
use dstore_wire::messages::Descriptor;
use dstore_wire::overview::{PlacedNode, PlacedRange, PlacementOverview, Share};
use dstore_wire::placement::Reason;
use dstore_wire::plan::ReshapeKind;

use super::ranges::{RangeState, share};
use super::view::NodeView;
use crate::NodeError;
use crate::cluster::far_lag::site_lag;
use crate::cluster::store::Store;
use crate::descriptors::cut;
use crate::ranges::Ranges;

/// A connected node seems to be down when it has sent no report for so many election timeouts.
const SILENT_TIMEOUTS: u64 = 4;

/// None before the cluster has a plan record. A range at rest has the reason `Operator` only while it is pinned.
pub(crate) fn placement(node: &NodeView<'_, impl Engine>, now: Now) -> Result<Option<PlacementOverview>, NodeError> {
    let NodeView { ranges, cluster, .. } = *node;
    if ranges.descriptors().plan.is_none() {
        return Ok(None);
    }
    let survey = cluster.survey(now, ranges);
    let holdings = holdings(&survey);
    let silent_ms_max = SILENT_TIMEOUTS * ranges.resources().limits.election_timeout.as_millis() as u64;
    let placed = |(&id, state): (&NodeId, &NodeState)| {
        let is_up = id == ranges.me() || (cluster.is_connected(id) && state.silent_ms <= silent_ms_max);
        let (holding, silent_ms) = (holdings[&id], (!is_up).then_some(state.silent_ms));
        PlacedNode {
            node: id.0,
            place: state.place.clone(),
            bytes: holding.bytes,
            share_bytes: holding.share_bytes,
            silent_ms,
        }
    };
    let staying = survey.nodes.values().filter(|state| !state.is_leaving);
    // Far nodes vote if no others are left.
    let may_vote = match staying.clone().filter(|state| !survey.policy.is_far(&state.place)).count() {
        0 => staying.count(),
        near => near,
    };
    let mut all = placed_ranges(ranges)?;
    for assignment in all.iter_mut().filter(|it| it.destination().is_none()).flat_map(|it| &mut it.assignment) {
        if assignment.reason() == Reason::Operator && !assignment.is_pinned(now.wall_ms()) {
            assignment.set_reason(Reason::default());
        }
    }
    Ok(Some(PlacementOverview {
        nodes: survey.nodes.iter().map(placed).collect(),
        ranges: all,
        copies: u64::from(survey.policy.replicas).min(may_vote as u64),
        system_index: ranges.descriptors().index.0,
        policy: survey.policy,
        far_lag: site_lag(now.mono, ranges),
        traffic: cluster.traffic.of_cluster(),
    }))
}

/// The ranges with keys of clients, in the order of these. Empty if the key space is not cut.
pub(crate) fn placed_ranges(ranges: &Ranges<impl Engine>) -> Result<Vec<PlacedRange>, NodeError> {
    let descriptors = ranges.descriptors();
    let mut all = Vec::from_iter(descriptors.ranges.values().filter(|it| it.range != descriptors.core().0));
    all.sort_by_key(|descriptor| &descriptor.start);
    all.into_iter().map(|descriptor| placed_range(descriptor, ranges)).collect()
}

fn placed_range(descriptor: &Descriptor, ranges: &Ranges<impl Engine>) -> Result<PlacedRange, NodeError> {
    let id = RangeId(descriptor.range);
    let (reported, assignment) = (ranges.reports().get(id), descriptor.assignment.clone());
    let report = reported.map(|reported| &reported.report);
    let (voters, learners) = match (report, &assignment) {
        (Some(report), _) => (report.voters.clone(), report.learners.clone()),
        (None, Some(assignment)) => (assignment.voters.clone(), assignment.learners.clone()),
        (None, None) => (descriptor.replicas.clone(), Vec::new()),
    };
    let (shape, figures) = match ranges.up_to_date(id) {
        Some(replica) => (replica.descriptor(), share(replica, ranges)?),
        None => {
            let figures = report.map(|report| Share {
                keys: report.keys.iter().sum(),
                bytes: Some(report.bytes),
                ..Share::default()
            });
            (reported.and_then(|reported| reported.shape.as_ref()), figures)
        }
    };
    let placed = PlacedRange {
        range: id.0,
        share: Share { start: cut(&descriptor.start), end: cut(&descriptor.end), ..figures.unwrap_or_default() },
        leader: ranges.leader(id).map_or(0, |leader| leader.0),
        voters,
        learners,
        assignment,
        reads: report.map_or(0, |report| report.reads),
        writes: report.map_or(0, |report| report.writes),
        state: String::new(),
    };
    // The figures are those from before the last plan until its result has arrived here.
    let descriptors = ranges.descriptors();
    let is_reshaping =
        descriptors.is_reshaping(id) || shape.is_some_and(|it| it.generation.max(1) < descriptor.generation);
    let is_merge =
        descriptors.plan_of(id).or(descriptors.plan.as_ref()).is_some_and(|plan| plan.kind() == ReshapeKind::Merge);
    let state = match RangeState::of(shape, placed.leader != 0) {
        RangeState::Active if is_reshaping && is_merge => RangeState::Merging,
        RangeState::NoLeader if is_reshaping && is_merge && shape.is_none() => RangeState::Merging,
        RangeState::Active if is_reshaping => RangeState::Splitting,
        RangeState::Active if placed.destination().is_some() => RangeState::Moving,
        state => state,
    };
    Ok(PlacedRange { state: state.name().to_owned(), ..placed })
}
