//! [`Round`]: the sums for each node during one call of the planner. Every step goes through it, so later rules see its effect.
//!
//! Nodes and ranges are indexes into its tables.

use std::collections::BTreeMap;

use dstore_ids::NodeId;
use dstore_wire::placement::{Assignment, Reason};

use crate::places::Places;
use crate::state::{Cluster, NodeState, RangeState, Step};

/// Near nodes hold voters, and far nodes hold learners. A role is an index into [`Members`].
pub(crate) const ROLES: [usize; 2] = [VOTER, LEARNER];
pub(crate) const VOTER: usize = 0;
pub(crate) const LEARNER: usize = 1;
/// The nodes of a range in each role.
pub(crate) type Members = [Vec<usize>; 2];

/// Load counts in reads a second. Below this, a node needs no relief.
pub(crate) const BUSY_LOAD: u64 = 4000;
/// A write costs its leader about so many reads, and all followers together as much again.
const WRITE_COST: u64 = 4;
/// Rates are known so long after a split, a merge or a change of leader.
const MEASURED_AFTER_MS: u64 = 4000;
/// A node is settled once none of its ranges has changed for so long.
const SETTLED_AFTER_MS: u64 = 60_000;
/// See [`Round::discount`].
const SETTLED_PERCENT: u64 = 85;
/// A node that is silent for longer gets nothing.
pub(crate) const SILENT_MS_MAX: u64 = 3000;
/// Optional moves that a node receives at a time, and that a leader sends. Repair and drain get one more.
pub(crate) const MOVES_MAX: usize = 2;
/// No move takes the last of a disk.
pub(crate) const FREE_BYTES_MIN: u64 = 64 << 20;
/// An optional move counts as so much larger. That keeps its target above the default `free_bytes_floor`.
const SPARE_BYTES_MIN: u64 = 128 << 20;
/// For so long, balance leaves a range alone that was moved for a merge, and its neighbours.
pub const MERGE_PIN_MS: u64 = 60_000;

/// A node, and what is assigned to it.
#[derive(Default)]
pub(crate) struct Node {
    pub(crate) id: NodeId,
    pub(crate) role: usize,
    pub(crate) silent_ms: u64,
    pub(crate) is_dead: bool,
    /// Also if it is gone.
    pub(crate) is_leaving: bool,
    pub(crate) is_full: bool,
    pub(crate) takes_leadership: bool,
    pub(crate) free_bytes: Option<u64>,
    pub(crate) busy_percent: Option<u32>,
    /// Its ranges when the round began.
    pub(crate) ranges: Vec<usize>,
    pub(crate) bytes: u64,
    pub(crate) weight: u64,
    pub(crate) heat: u64,
    /// The number of ranges that it leads, and their load.
    pub(crate) leads: usize,
    pub(crate) load: u64,
    /// Moves under way: to it, from it as the leader, and off its disk.
    pub(crate) receives: usize,
    pub(crate) sends: usize,
    pub(crate) sheds: usize,
    incoming_bytes: u64,
    /// Whether one of its ranges has lately changed its keys, its members or its leader.
    has_changed: bool,
}

impl Node {
    pub(crate) fn stays(&self) -> bool {
        !self.is_dead && !self.is_leaving
    }

    pub(crate) fn is_heard(&self) -> bool {
        !self.is_dead && self.silent_ms <= SILENT_MS_MAX
    }

    pub(crate) fn is_up(&self) -> bool {
        self.is_heard() && !self.is_leaving
    }

    /// Whether its disk takes so many more bytes, and as much again for compaction.
    pub(crate) fn has_room(&self, bytes: u64) -> bool {
        !self.is_full && self.free_bytes.is_none_or(|free| free >= 2 * bytes + FREE_BYTES_MIN)
    }

    /// The same after the moves under way.
    pub(crate) fn has_room_now(&self, bytes: u64) -> bool {
        self.has_room(bytes + self.incoming_bytes)
    }

    /// Whether an optional move may go here. It leaves more room, so that a node that was full is not filled again.
    pub(crate) fn welcomes(&self, bytes: u64) -> bool {
        self.is_up() && self.receives < MOVES_MAX && self.has_room_now(bytes + SPARE_BYTES_MIN.max(self.bytes / 8))
    }
}

/// A range.
pub(crate) struct Range<'a> {
    pub(crate) state: &'a RangeState,
    /// As assigned; without an assignment, as they are.
    pub(crate) members: Members,
    pub(crate) leader: Option<usize>,
    /// Its size, but no less than a floor: so tiny ranges spread by count.
    pub(crate) weight: u64,
    /// What its requests cost the leader.
    pub(crate) load: u64,
    /// What they cost the average voter. It does not depend on which one leads.
    pub(crate) heat: u64,
    pub(crate) is_moving: bool,
    /// See [`Assignment::is_pinned`].
    pub(crate) is_pinned: bool,
    pub(crate) has_step: bool,
    /// The time since it was assigned.
    pub(crate) assigned_ms: u64,
}

impl Range<'_> {
    pub(crate) fn has_copy(&self, node: &Node) -> bool {
        self.state.voters.contains(&node.id.0) || self.state.learners.contains(&node.id.0)
    }

    pub(crate) fn has_reason(&self, reason: Reason) -> bool {
        self.state.assignment.as_ref().is_some_and(|assignment| assignment.reason == reason as i32)
    }

    pub(crate) fn awaits_merge(&self) -> bool {
        self.has_reason(Reason::Merge) && (self.is_moving || self.assigned_ms < MERGE_PIN_MS)
    }

    /// Whether it has a leader, and nothing else to do.
    pub(crate) fn is_at_rest(&self) -> bool {
        let is_known = self.leader.is_some() && !self.state.voters.is_empty();
        is_known && !self.is_moving && !self.has_step && !self.state.is_reshaping
    }

    /// The time since its keys, its assignment or its leader changed.
    pub(crate) fn changed_ms(&self) -> u64 {
        self.assigned_ms.min(self.state.led_ms).min(self.state.reshaped_ms)
    }

    /// Whether its rates can be trusted.
    pub(crate) fn is_measured(&self) -> bool {
        self.state.led_ms.min(self.state.reshaped_ms) >= MEASURED_AFTER_MS
    }
}

/// See the [module](self).
pub(crate) struct Round<'a> {
    pub(crate) cluster: &'a Cluster,
    pub(crate) places: Places,
    /// Those of the cluster, then those that are gone.
    nodes: Vec<Node>,
    indexes: BTreeMap<NodeId, usize>,
    /// Those of the cluster, then the core. That counts in no sum.
    ranges: Vec<Range<'a>>,
    may_reshape: bool,
    steps: Vec<Step>,
}

impl<'a> Round<'a> {
    pub(crate) fn new(cluster: &'a Cluster) -> Round<'a> {
        let mut nodes = nodes_of(cluster);
        let mut indexes: BTreeMap<NodeId, usize> = cluster.nodes.keys().copied().zip(0..).collect();
        let mut index = |id: NodeId| {
            *indexes.entry(id).or_insert_with(|| {
                nodes.push(Node { id, is_dead: true, is_leaving: true, ..Node::default() });
                nodes.len() - 1
            })
        };
        let states = cluster.ranges.iter().map(|state| (state, false)).chain([(&cluster.core, true)]);
        let ranges = states.map(|(state, is_core)| range_of(cluster, state, is_core, &mut index)).collect();
        let (places, may_reshape) = (Places::new(cluster, nodes.len()), cluster.may_reshape);
        let mut round = Round { cluster, places, nodes, indexes, ranges, may_reshape, steps: Vec::new() };
        for at in 0..round.core() {
            round.count(at, 1);
            let range = &round.ranges[at];
            for node in range.members.iter().flatten() {
                round.nodes[*node].ranges.push(at);
                round.nodes[*node].has_changed |= range.is_moving || range.changed_ms() < SETTLED_AFTER_MS;
            }
        }
        round
    }

    pub(crate) fn nodes(&self) -> &[Node] {
        &self.nodes
    }

    pub(crate) fn node(&self, at: usize) -> &Node {
        &self.nodes[at]
    }

    pub(crate) fn index_of(&self, id: NodeId) -> Option<usize> {
        self.indexes.get(&id).copied()
    }

    pub(crate) fn range(&self, at: usize) -> &Range<'a> {
        &self.ranges[at]
    }

    /// The index of the core, and the number of other ranges.
    pub(crate) fn core(&self) -> usize {
        self.cluster.ranges.len()
    }

    /// The nodes of a role that are neither dead nor leaving.
    pub(crate) fn pool(&self, role: usize) -> impl Iterator<Item = usize> {
        (0..self.nodes.len()).filter(move |at| self.nodes[*at].role == role && self.nodes[*at].stays())
    }

    /// The sum over all nodes of a role, divided among those that stay.
    pub(crate) fn mean(&self, role: usize, figure: impl Fn(&Node) -> u64) -> u64 {
        let sum: u64 = self.nodes.iter().filter(|node| node.role == role).map(figure).sum();
        sum / self.pool(role).count().max(1) as u64
    }

    /// Whether optional moves may begin: all sizes are known, and less than one node in twenty may be restarting.
    pub(crate) fn is_steady(&self) -> bool {
        let silent = self.nodes.iter().filter(|node| node.stays() && !node.is_heard()).count();
        silent * 20 < self.cluster.nodes.len() && self.cluster.ranges.iter().all(|range| !range.voters.is_empty())
    }

    /// Whether there is enough load that a range without known rates may be a hot one.
    pub(crate) fn is_loaded(&self) -> bool {
        self.nodes.iter().any(|node| node.load >= BUSY_LOAD / 4)
    }

    /// Lowers a rate that speaks for a step, if the nodes of that step are settled. This is the planner's hysteresis.
    ///
    /// With a fixed threshold, a rate just below it crosses it by noise sooner or later. A settled node has stayed below for many
    /// rounds, so only a change of its load closes the wider gap.
    pub(crate) fn discount(&self, nodes: &[usize], rate: u64) -> u64 {
        if nodes.iter().any(|node| self.nodes[*node].has_changed) { rate } else { rate * SETTLED_PERCENT / 100 }
    }

    /// Whether this is the first range and its leader. That node is usually the primary, whose clients pay an extra hop if another node leads.
    pub(crate) fn is_primary(&self, at: usize, node: usize) -> bool {
        at == 0 && self.ranges[at].leader == Some(node)
    }

    pub(crate) fn has_moves(&self) -> bool {
        self.nodes.iter().any(|node| node.sends > 0)
    }

    pub(crate) fn may_reshape(&self) -> bool {
        self.may_reshape
    }

    /// Whether a range is at rest, and all its nodes are up. Nothing replaces a learner of the only range, so those do not count.
    pub(crate) fn is_healthy(&self, at: usize) -> bool {
        let members = &self.ranges[at].members[..if self.core() == 1 { LEARNER } else { ROLES.len() }];
        self.ranges[at].is_at_rest() && members.iter().flatten().all(|node| self.nodes[*node].is_up())
    }

    /// Whether an optional move of a range may begin.
    pub(crate) fn may_move(&self, at: usize) -> bool {
        let range = &self.ranges[at];
        range.leader.is_some_and(|leader| self.nodes[leader].sends < MOVES_MAX)
            && self.is_healthy(at)
            && !range.is_pinned
            && !self.ranges[at.saturating_sub(1)..].iter().take(at.min(1) + 2).any(Range::awaits_merge)
    }

    pub(crate) fn assign(&mut self, at: usize, members: Members, reason: Reason) {
        let [voters, learners] = members.each_ref().map(|nodes| {
            let mut ids: Vec<u64> = nodes.iter().map(|node| self.nodes[*node].id.0).collect();
            ids.sort_unstable();
            ids
        });
        let state = self.ranges[at].state;
        let is_moving = voters != state.voters || learners != state.learners;
        let assignment = Assignment { voters, learners, reason: reason as i32, since_ms: self.cluster.now_ms };
        self.step(at, Step::Assign(state.id, assignment), |range| {
            (range.members, range.is_moving) = (members, is_moving)
        });
    }

    pub(crate) fn move_replica(&mut self, at: usize, from: usize, to: usize, reason: Reason) {
        let mut members = self.ranges[at].members.clone();
        members.iter_mut().flatten().filter(|node| **node == from).for_each(|node| *node = to);
        self.assign(at, members, reason);
    }

    pub(crate) fn lead(&mut self, at: usize, to: usize, reason: Reason) {
        self.step(at, Step::Lead(self.ranges[at].state.id, self.nodes[to].id, reason), |range| range.leader = Some(to));
    }

    /// Splits a range, if a split may begin.
    pub(crate) fn split(&mut self, at: usize, reason: Reason) {
        if !self.cluster.policy.keeps_one_range && std::mem::take(&mut self.may_reshape) {
            self.step(at, Step::Split(self.ranges[at].state.id, reason), |_| ());
        }
    }

    /// Merges a range into its left neighbour, if a merge may begin.
    pub(crate) fn merge(&mut self, at: usize) {
        if std::mem::take(&mut self.may_reshape) {
            self.ranges[at - 1].has_step = true;
            self.step(at, Step::Merge(self.ranges[at].state.id), |_| ());
        }
    }

    pub(crate) fn finish(self) -> Vec<Step> {
        self.steps
    }

    fn step(&mut self, at: usize, step: Step, change: impl FnOnce(&mut Range<'a>)) {
        self.count(at, -1);
        change(&mut self.ranges[at]);
        self.count(at, 1);
        self.ranges[at].has_step = true;
        self.steps.push(step);
    }

    /// Counts a range in the sums of its nodes: once, or minus once.
    fn count(&mut self, at: usize, times: isize) {
        if at == self.core() {
            return;
        }
        let add = |sum: &mut u64, more: u64| *sum = sum.wrapping_add(more.wrapping_mul(times as u64));
        let add_one = |sum: &mut usize| *sum = sum.wrapping_add_signed(times);
        let range = &self.ranges[at];
        // A move without a leader stands still, and must not hold up others.
        let is_moving = range.is_moving && range.leader.is_some();
        for (members, present) in range.members.iter().zip([&range.state.voters, &range.state.learners]) {
            for node in members {
                let node = &mut self.nodes[*node];
                add(&mut node.bytes, range.state.bytes);
                add(&mut node.weight, range.weight);
                add(&mut node.heat, range.heat);
                if is_moving && !present.contains(&node.id.0) {
                    add_one(&mut node.receives);
                    add(&mut node.incoming_bytes, range.state.bytes);
                }
            }
            let present = present.iter().filter(|_| is_moving).filter_map(|id| self.indexes.get(&NodeId(*id)));
            present.filter(|node| !members.contains(node)).for_each(|node| add_one(&mut self.nodes[*node].sheds));
        }
        if let Some(leader) = range.leader.map(|leader| &mut self.nodes[leader]) {
            add_one(&mut leader.leads);
            add(&mut leader.load, range.load);
            if is_moving {
                add_one(&mut leader.sends);
            }
        }
    }
}

fn nodes_of(cluster: &Cluster) -> Vec<Node> {
    let is_far = |state: &NodeState| cluster.policy.is_far(&state.place);
    // Some node must vote.
    let has_near = cluster.nodes.values().any(|state| !is_far(state) && !state.is_leaving);
    let node = |(id, state): (&NodeId, &NodeState)| Node {
        id: *id,
        role: if has_near && is_far(state) { LEARNER } else { VOTER },
        silent_ms: state.silent_ms,
        is_dead: state.silent_ms >= cluster.policy.repair_after_ms,
        is_leaving: state.is_leaving,
        is_full: state.is_full,
        busy_percent: state.busy_percent,
        takes_leadership: state.takes_leadership,
        free_bytes: state.free_bytes,
        ..Node::default()
    };
    cluster.nodes.iter().map(node).collect()
}

fn range_of<'a>(
    cluster: &Cluster,
    state: &'a RangeState,
    is_core: bool,
    mut index: impl FnMut(NodeId) -> usize,
) -> Range<'a> {
    let (voters, learners, since_ms) = match &state.assignment {
        Some(assignment) => (&assignment.voters, &assignment.learners, assignment.since_ms),
        None => (&state.voters, &state.learners, 0),
    };
    let members = [&voters[..], if is_core { &[] } else { learners }];
    Range {
        state,
        members: members.map(|ids| ids.iter().map(|id| index(NodeId(*id))).collect()),
        leader: state.leader.map(index),
        weight: state.bytes.max(cluster.policy.range_bytes_min / 4).max(1),
        load: state.reads + WRITE_COST * state.writes,
        heat: (state.reads + 2 * WRITE_COST * state.writes) / voters.len().max(1) as u64,
        is_moving: *voters != state.voters || (!is_core && *learners != state.learners),
        is_pinned: state.assignment.as_ref().is_some_and(|assignment| assignment.is_pinned(cluster.now_ms)),
        has_step: false,
        // A date far ahead is from a wrong clock, and must not pin the range until then.
        assigned_ms: cluster.now_ms.abs_diff(since_ms),
    }
}
