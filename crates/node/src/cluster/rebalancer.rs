//! [`Rebalancer`]: on the leader of the system range, runs the [planner](dstore_placement) and carries out its steps.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use dstore_placement::{Cluster, NodeState, RangeState, Step};
use dstore_raft::{NodeId, Time};
use dstore_range::{RangeCommand, SYSTEM_RANGE, unsplittable_span};
use dstore_storage::RangeId;
use dstore_storage::layout::system;
use dstore_wire::Now;
use dstore_wire::messages::{Descriptor, NodeRecord};
use dstore_wire::placement::{Assignment, Directive, ORDER, Order, Policy, REPLICAS_MAX, Reason};
use dstore_wire::plan::{Plan, ReshapeKind};
use dstore_wire::traffic::Crossing;

use super::health::Space;
use super::{Controller, plans};
use crate::cluster::store::Store;
use crate::metadata;
use crate::output::{Outbox, Output};

/// Interval between two rounds of the planner.
const ROUND_INTERVAL: Duration = Duration::from_millis(500);

/// An order to hand over is remembered for so long.
const ORDER_AGE_MAX: Duration = Duration::from_secs(60);

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct Rebalancer {
    next_round: Time,
    /// When ranges were last told to hand over.
    ordered_at: BTreeMap<RangeId, Time>,
}

impl Rebalancer {
    /// This node has become the leader. It may have been cut off, so it first listens to who is there.
    pub(super) fn begin(&mut self, now: Time, election_timeout: Duration) {
        self.next_round = now + election_timeout * 3 / 2;
    }
}

/// The cluster's policy, or the one that it would get from this node.
pub(super) fn policy(ranges: &impl Store) -> Policy {
    let limits = ranges.limits();
    let policy = ranges.descriptors().policy.as_ref().unwrap_or(&limits.policy).clone();
    let voters = u32::try_from(limits.voters_max).unwrap_or(u32::MAX).min(REPLICAS_MAX);
    Policy { replicas: if policy.replicas == 0 { voters } else { policy.replicas }, ..policy }
}

/// How many nodes vote in the ranges that every node holds.
pub(super) fn core_voters(ranges: &impl Store) -> usize {
    let replicas = ranges.descriptors().policy.as_ref().map_or(0, |policy| policy.replicas);
    ranges.limits().voters_max.max(replicas as usize)
}

/// Whether this node leads the system range and has applied all of it. Only then may it change a descriptor.
pub(super) fn is_settled(ranges: &impl Store) -> bool {
    ranges.serves(SYSTEM_RANGE)
        && ranges.status(SYSTEM_RANGE).is_some_and(|system| {
            system.backlog.inflight_bytes == 0 && system.applied.position.index == ranges.descriptors().index
        })
}

/// Stores a range's assignment.
pub(super) fn assign(now: Now, range: RangeId, assignment: Assignment, ranges: &mut impl Store) {
    let Some(before) = ranges.descriptors().ranges.get(&range).cloned() else { return };
    if before.assignment.is_some() && !ranges.is_everywhere(range) {
        tracing::info!("range {range}: assigned to the nodes {:016x?} ({:?})", assignment.voters, assignment.reason());
    }
    let descriptor = Descriptor { assignment: Some(assignment), ..before };
    ranges.write_system(now, metadata::put(system::descriptor_key(range), &descriptor));
}

impl Controller {
    /// Whether the cluster places its ranges.
    pub(crate) fn is_placing(&self, ranges: &impl Store) -> bool {
        ranges.descriptors().plan.is_some()
    }

    /// The cluster as this node sees it: the planner's input.
    pub(crate) fn survey(&self, now: Now, ranges: &impl Store) -> Cluster {
        let (descriptors, registry) = (ranges.descriptors(), self.registry());
        let nodes =
            registry.all().filter(|record| !record.is_removed() || ranges.has_member(SYSTEM_RANGE, record.id()));
        let mut with_keys =
            Vec::from_iter(descriptors.ranges.values().filter(|range| range.range != descriptors.core().0));
        with_keys.sort_by_key(|range| &range.start);
        let state = |descriptor| self.range_state(now.mono, descriptor, ranges);
        let (policy, traffic) = (policy(ranges), self.traffic.of_cluster());
        let mut states = Vec::from_iter(with_keys.iter().copied().map(state));
        for (pair, state) in with_keys.windows(2).zip(states.iter_mut().skip(1)) {
            let split_key = &pair[1].start;
            let was_forced =
                || policy.learned_spans(now.wall_ms()).any(|span| span.start < *split_key && *split_key < span.end);
            let crossing = traffic.between(pair[0].range, pair[1].range).filter(|_| !was_forced());
            (state.parts_prefix, state.crossing) =
                (policy.forbids_split_at(split_key), crossing.map_or(0, |it| it.load));
        }
        let core = descriptors.ranges.get(&descriptors.core()).map(state).unwrap_or_default();
        // All founders vote, however many they are, and a repair does not change their number.
        let voting = core.assignment.as_ref().map_or(&core.voters, |assignment| &assignment.voters).len();
        Cluster {
            now_ms: now.wall_ms(),
            policy,
            nodes: nodes.map(|record| (record.id(), self.node_state(now.mono, record, ranges))).collect(),
            cache_bytes: ranges.limits().cache_bytes_max as u64,
            core,
            core_voters: core_voters(ranges).max(voting),
            ranges: states,
            may_reshape: self.may_begin_plan(ranges) && !plans::is_node_leaving(registry, ranges),
            may_move_leaders: !self.health.is_balance_paused(now.mono),
        }
    }

    pub(super) fn node_state(&self, now: Time, record: &NodeRecord, ranges: &impl Store) -> NodeState {
        let (node, disks, is_own) = (record.id(), self.health.disks(), record.node == self.registry().own().node);
        let (silence, free_bytes) = self.gossip.last_heard(now, node);
        // A node that has joined but not announced itself has no place yet.
        let is_announced = is_own || !record.client_address.is_empty();
        NodeState {
            place: record.place.clone(),
            silent_ms: if is_own { 0 } else { silence.as_millis() as u64 },
            is_leaving: ranges.descriptors().is_leaving(record),
            takes_leadership: self.health.takes_leadership(now, (!is_own).then_some(node)),
            is_full: Space::Ample < if is_own { disks.space() } else { disks.peer_space(now, node) },
            free_bytes: if is_announced { free_bytes } else { Some(0) },
            busy_percent: self.traffic.busy_percent(node),
        }
    }

    /// The members that the planner does not count as dead, leaving or full.
    pub(crate) fn staying_nodes(&self, now: Time, ranges: &impl Store) -> BTreeSet<NodeId> {
        let repair_after_ms = policy(ranges).repair_after_ms;
        let stays = |record: &&NodeRecord| {
            let state = self.node_state(now, record, ranges);
            !state.is_leaving && !state.is_full && state.silent_ms < repair_after_ms
        };
        self.registry().members().filter(stays).map(NodeRecord::id).collect()
    }

    fn range_state(&self, now: Time, descriptor: &Descriptor, ranges: &impl Store) -> RangeState {
        let Descriptor { range: id, has_planned_split, generation, .. } = *descriptor;
        let (assignment, is_reshaping) =
            (descriptor.assignment.clone(), ranges.descriptors().is_reshaping(RangeId(id)));
        let state =
            RangeState { id: RangeId(id), assignment, has_planned_split, is_reshaping, ..RangeState::default() };
        let Some(reported) = ranges.reports().get(RangeId(id)) else { return state };
        let led_since =
            self.rebalancer.ordered_at.get(&RangeId(id)).map_or(reported.led_since, |at| reported.led_since.max(*at));
        let (report, is_busy) = (&reported.report, reported.shape.as_ref().is_some_and(|shape| shape.phase.is_some()));
        RangeState {
            voters: report.voters.clone(),
            learners: report.learners.clone(),
            far_copies: report.far.map_or(0, |far| far.copies as usize),
            far_lag_ms: report.far.map_or(0, |far| far.lag_ms),
            leader: reported.is_current.then_some(reported.leader),
            bytes: report.replica_bytes(),
            reads: report.reads,
            writes: report.writes,
            is_reshaping: is_reshaping || is_busy || reported.generation().max(1) < generation,
            lacks_split_key: report.split_key.as_ref().is_some_and(|split_key| split_key.is_empty())
                || plans::has_most_ranges(ranges.descriptors()),
            reshaped_ms: now.since(reported.shaped_since).as_millis() as u64,
            led_ms: now.since(led_since).as_millis() as u64,
            ..state
        }
    }

    /// Runs a round of the planner, if one is due here.
    pub(super) fn rebalance(&mut self, now: Now, ranges: &mut impl Store, out: &mut Outbox) {
        if now.mono < self.rebalancer.next_round || !self.is_placing(ranges) || !is_settled(ranges) {
            return;
        }
        self.rebalancer.next_round = now.mono + ROUND_INTERVAL;
        self.rebalancer.ordered_at.retain(|_, at| now.mono.since(*at) < ORDER_AGE_MAX);
        let cluster = self.survey(now, ranges);
        if ranges.descriptors().policy.is_none() {
            ranges.write_system(now, metadata::put(system::policy_key(), &cluster.policy));
        }
        for step in dstore_placement::plan(&cluster) {
            match step {
                Step::Assign(range, assignment) => assign(now, range, assignment, ranges),
                Step::Lead(range, successor, _) => {
                    self.rebalancer.ordered_at.insert(range, now.mono);
                    self.order(
                        now,
                        Order { range: range.0, directive: Some(Directive::HandOver(successor.0)) },
                        ranges,
                        out,
                    );
                }
                Step::Split(range, reason) => {
                    if !plans::begin_planned(now, ReshapeKind::Split, range, ranges) {
                        let directive = Some(Directive::FindSplitKey(reason == Reason::Load));
                        self.order(now, Order { range: range.0, directive }, ranges, out);
                    }
                }
                Step::Merge(range) => _ = plans::begin_planned(now, ReshapeKind::Merge, range, ranges),
            }
        }
    }

    /// Remembers which keys were used together across the cut that a merge of the planner has just removed.
    pub(super) fn learn(&self, now: Now, plan: &Plan, ranges: &mut impl Store) {
        let traffic = self.traffic.of_cluster();
        let Some(Crossing { first, last, commands, load, .. }) = traffic.between(plan.left, plan.right) else { return };
        if *load >= dstore_placement::CROSSING_MIN {
            let (mut policy, group) = (policy(ranges), unsplittable_span(&(first.clone(), last.clone())));
            // The keys are shortened, and the span must still have the cut inside.
            let behind = |key: &Bytes| Bytes::from([key, &[0xff][..]].concat());
            policy.learn(now.wall_ms(), group.start..group.end.max(behind(last)).max(behind(&plan.split_key)));
            tracing::info!(
                "ranges {} and {} are merged again: {commands} commands a second needed both",
                plan.left,
                plan.right
            );
            ranges.write_system(now, metadata::put(system::policy_key(), &policy));
        }
    }

    fn order(&mut self, now: Now, order: Order, ranges: &mut impl Store, out: &mut Outbox) {
        match ranges.leader(RangeId(order.range)) {
            Some(leader) if leader == ranges.me() => self.handle_order(now, order, ranges),
            Some(to) => out.push_back(Output::Send { to, method: ORDER.number, body: ORDER.encode(&order) }),
            None => {}
        }
    }

    /// Carries out the planner's word to the leader of a range.
    pub(crate) fn handle_order(&mut self, now: Now, order: Order, ranges: &mut impl Store) {
        let range = RangeId(order.range);
        match order.directive {
            Some(Directive::HandOver(to)) => {
                self.health.hand_over(now, range, NodeId(to), self.membership.registry(), ranges)
            }
            Some(Directive::FindSplitKey(by_load)) => {
                ranges.send(now, range, RangeCommand::FindSplitKey { by_load, policy: Box::new(policy(ranges)) });
            }
            None => {}
        }
    }
}
