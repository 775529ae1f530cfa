//! [`World`]: a cluster that carries out the planner's steps, with delays and noisy rates. It checks each step against the contract.

use std::collections::{BTreeMap, BTreeSet};

use dstore_ids::{NodeId, RangeId};
use dstore_placement::{Cluster, NodeState, RangeState, Step, holdings, plan};
use dstore_wire::placement::Assignment;

pub(crate) const MIB: u64 = 1 << 20;
pub(crate) const GIB: u64 = 1 << 30;
const HOUR_MS: u64 = 3_600_000;

/// What the steps have caused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    pub(crate) moves: u64,
    pub(crate) moved_bytes: u64,
    pub(crate) handovers: u64,
    pub(crate) splits: u64,
    pub(crate) merges: u64,
}

/// See the [module](self).
#[derive(Default)]
pub(crate) struct World {
    pub(crate) cluster: Cluster,
    pub(crate) round_ms: u64,
    pub(crate) down: BTreeSet<u64>,
    /// The true reads and writes a second, by range.
    pub(crate) rates: BTreeMap<u64, (u64, u64)>,
    pub(crate) counts: Counts,
    /// The bytes that each moving range has yet to send.
    unsent: BTreeMap<RangeId, u64>,
    /// The ranges that have searched a cut.
    searched: BTreeSet<RangeId>,
    last_range: u64,
    random: u64,
}

impl World {
    /// Nodes from 1 on, in so many zones; in none for 0. The key space is not cut.
    pub(crate) fn new(seed: u64, nodes: u64, zones: u64) -> World {
        let core = RangeState { assignment: None, ..range(1, (1..=nodes.min(3)).collect(), 0) };
        let cluster = Cluster {
            now_ms: HOUR_MS,
            core,
            core_voters: 3,
            may_reshape: true,
            may_move_leaders: true,
            ..Cluster::default()
        };
        let mut world = World { cluster, round_ms: 500, last_range: 1, random: seed, ..World::default() };
        (1..=nodes).for_each(|id| world.join(id, id.checked_rem(zones)));
        world
    }

    pub(crate) fn join(&mut self, id: u64, zone: Option<u64>) {
        let place = zone.map(|zone| vec![format!("zone={zone}"), format!("host={id}")]).unwrap_or_default();
        self.cluster.nodes.insert(NodeId(id), NodeState { place, takes_leadership: true, ..NodeState::default() });
        if !self.cluster.core.voters.contains(&id) {
            self.cluster.core.learners.push(id);
        }
    }

    /// Adds ranges that the first of these voters leads.
    pub(crate) fn add(&mut self, count: usize, voters: &[u64], bytes: u64) {
        for _ in 0..count {
            self.last_range += 1;
            self.cluster.ranges.push(range(self.last_range, voters.to_vec(), bytes));
        }
    }

    /// Adds an empty range that gets no step, because it never ends its split.
    pub(crate) fn add_idle(&mut self) {
        self.add(1, &[1, 2, 3], 0);
        self.cluster.ranges.last_mut().expect("it was added").is_reshaping = true;
    }

    pub(crate) fn node(&mut self, id: u64) -> &mut NodeState {
        self.cluster.nodes.get_mut(&NodeId(id)).expect("a node")
    }

    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.random >> 24) % bound
    }

    pub(crate) fn run(&mut self, seconds: u64) -> Counts {
        for _ in 0..seconds * 1000 / self.round_ms {
            self.advance(plan(&self.cluster));
        }
        std::mem::take(&mut self.counts)
    }

    /// Carries out steps, and lets the time of a round pass.
    pub(crate) fn advance(&mut self, steps: Vec<Step>) {
        assert!(steps.iter().filter(|step| matches!(step, Step::Split(..) | Step::Merge(_))).count() <= 1);
        let mut seen = BTreeSet::new();
        for step in steps {
            let (Step::Assign(id, _) | Step::Lead(id, ..) | Step::Split(id, _) | Step::Merge(id)) = step;
            assert!(seen.insert(id), "a second step: {step:?}");
            match self.cluster.ranges.iter().position(|range| range.id == id) {
                Some(at) => self.apply(at, step),
                None => self.apply_to_core(step),
            }
        }
        self.cluster.now_ms += self.round_ms;
        for (id, node) in &mut self.cluster.nodes {
            node.silent_ms = if self.down.contains(&id.0) { node.silent_ms + self.round_ms } else { 0 };
        }
        let budget = self.cluster.policy.move_bytes_per_second * self.round_ms / 1000;
        let mut budgets = self.cluster.nodes.keys().map(|id| (*id, budget)).collect();
        let (mut ranges, mut core) = (std::mem::take(&mut self.cluster.ranges), std::mem::take(&mut self.cluster.core));
        ranges.iter_mut().chain([&mut core]).for_each(|range| self.tick(range, &mut budgets));
        (self.cluster.ranges, self.cluster.core) = (ranges, core);
    }

    pub(crate) fn is_moving(&self) -> bool {
        !self.unsent.is_empty()
    }

    /// The most that a node holds, as a multiple of its share.
    pub(crate) fn imbalance(&self) -> f64 {
        let held = holdings(&self.cluster).into_values().filter(|held| held.share_bytes > 0);
        held.map(|held| held.bytes as f64 / held.share_bytes as f64).fold(0.0, f64::max)
    }

    /// The true load of the busiest node, as a multiple of the mean. A write costs a leader four reads, and a follower two.
    pub(crate) fn load_imbalance(&self) -> f64 {
        let mut loads: BTreeMap<u64, u64> = BTreeMap::new();
        for range in &self.cluster.ranges {
            let (reads, writes) = self.rates.get(&range.id.0).copied().unwrap_or_default();
            for node in &range.voters {
                *loads.entry(*node).or_default() +=
                    if range.leader == Some(NodeId(*node)) { reads + 4 * writes } else { 2 * writes };
            }
        }
        let mean = loads.values().sum::<u64>() as f64 / (self.cluster.nodes.len() - self.down.len()) as f64;
        loads.into_values().max().unwrap_or(0) as f64 / mean
    }

    /// Whether each range has three live voters, in so many zones.
    pub(crate) fn is_spread(&self, zones: usize) -> bool {
        self.cluster.ranges.iter().all(|range| {
            let places: BTreeSet<_> =
                range.voters.iter().filter_map(|id| self.cluster.nodes[&NodeId(*id)].place.first()).collect();
            range.voters.len() == 3 && places.len() == zones && !range.voters.iter().any(|id| self.down.contains(id))
        })
    }

    fn apply_to_core(&mut self, step: Step) {
        let core = &mut self.cluster.core;
        match step {
            Step::Assign(_, assignment) => {
                assert!(
                    assignment.learners.is_empty()
                        && Some(&assignment.voters) != core.assignment.as_ref().map(|old| &old.voters)
                );
                core.learners =
                    self.cluster.nodes.keys().copied().filter(|id| !assignment.has(*id)).map(|id| id.0).collect();
                (core.voters, core.assignment) = (assignment.voters.clone(), Some(assignment));
                self.counts.moves += 1;
            }
            Step::Lead(_, to, _) => (core.leader, core.led_ms) = (Some(to), 0),
            Step::Split(..) => {
                assert!(self.cluster.ranges.is_empty());
                self.cluster.ranges.push(RangeState { assignment: None, reshaped_ms: 0, ..core.clone() });
                (core.id, core.bytes) = (RangeId(0), 0);
            }
            Step::Merge(_) => panic!("the core has no neighbour"),
        }
    }

    fn apply(&mut self, at: usize, step: Step) {
        let percent = 46 + self.below(9);
        let range = &mut self.cluster.ranges[at];
        assert!(matches!(step, Step::Assign(..)) || !self.unsent.contains_key(&range.id), "{step:?} while moving");
        match step {
            Step::Assign(id, new) => {
                assert!(!new.voters.is_empty() && new.voters.is_sorted_by(|a, b| a < b), "{new:?}");
                assert!(!new.learners.iter().any(|node| new.voters.contains(node)), "{new:?}");
                let is_new = |node: &&u64| !range.voters.contains(node) && !range.learners.contains(node);
                let targets = new.voters.iter().chain(&new.learners).filter(is_new);
                for node in
                    targets.clone().filter(|node| !range.assignment.as_ref().is_some_and(|old| old.has(NodeId(**node))))
                {
                    let node = &self.cluster.nodes[&NodeId(*node)];
                    assert!(node.silent_ms <= 3000 && !node.is_leaving && !node.is_full, "{new:?} onto {node:?}");
                }
                self.unsent.insert(id, targets.count() as u64 * range.bytes);
                range.assignment = Some(new);
                self.counts.moves += 1;
            }
            Step::Lead(_, to, _) => {
                assert!(range.voters.contains(&to.0) && range.leader != Some(to));
                (range.leader, range.led_ms) = (Some(to), 0);
                self.counts.handovers += 1;
            }
            Step::Split(id, _) if self.searched.insert(id) => {}
            Step::Split(id, _) => {
                self.searched.remove(&id);
                self.last_range += 1;
                let part = |whole: &mut u64| {
                    let part = *whole * percent / 100;
                    *whole -= part;
                    part
                };
                let (bytes, rates) = (part(&mut range.bytes), self.rates.entry(id.0).or_default());
                let rates = (part(&mut rates.0), part(&mut rates.1));
                self.rates.insert(self.last_range, rates);
                range.reshaped_ms = 0;
                let child = RangeState {
                    id: RangeId(self.last_range),
                    bytes,
                    has_planned_split: true,
                    led_ms: 0,
                    ..range.clone()
                };
                self.cluster.ranges.insert(at + 1, child);
                self.counts.splits += 1;
            }
            Step::Merge(_) => {
                let right = self.cluster.ranges.remove(at);
                let left = &mut self.cluster.ranges[at - 1];
                assert!(right.has_planned_split && !self.unsent.contains_key(&left.id));
                assert_eq!((&left.voters, &left.learners), (&right.voters, &right.learners));
                (left.bytes, left.reshaped_ms) = (left.bytes + right.bytes, 0);
                self.counts.merges += 1;
            }
        }
    }

    /// Sends snapshots, elects a leader, and measures rates.
    fn tick(&mut self, range: &mut RangeState, budgets: &mut BTreeMap<NodeId, u64>) {
        if let (Some(unsent), Some(goal), Some(leader)) =
            (self.unsent.get_mut(&range.id), &range.assignment, range.leader)
            && !goal.voters.iter().any(|node| self.down.contains(node) && !range.voters.contains(node))
        {
            let budget = budgets.entry(leader).or_default();
            let sent = (*unsent).min(*budget);
            (*unsent, *budget) = (*unsent - sent, *budget - sent);
            self.counts.moved_bytes += sent;
            if *unsent == 0 {
                (range.voters, range.learners) = (goal.voters.clone(), goal.learners.clone());
                self.unsent.remove(&range.id);
            }
        }
        if range.leader.is_none_or(|leader| self.down.contains(&leader.0) || !range.voters.contains(&leader.0)) {
            let live: Vec<u64> = range.voters.iter().copied().filter(|node| !self.down.contains(node)).collect();
            range.leader =
                (live.len() * 2 > range.voters.len()).then(|| NodeId(live[self.below(live.len() as u64) as usize]));
            range.led_ms = 0;
        }
        let is_far = |id: &&u64| {
            self.cluster.nodes.get(&NodeId(**id)).is_some_and(|node| self.cluster.policy.is_far(&node.place))
        };
        let members = range.voters.iter().chain(&range.learners);
        range.far_copies = members.filter(is_far).filter(|id| !self.down.contains(id)).count();
        range.led_ms += self.round_ms;
        range.reshaped_ms += self.round_ms;
        let (reads, writes) = self.rates.get(&range.id.0).copied().unwrap_or_default();
        let percent = if range.led_ms.min(range.reshaped_ms) < 3000 { 0 } else { 80 + self.below(41) };
        (range.reads, range.writes) = (reads * percent / 100, writes * percent / 100);
    }
}

fn range(id: u64, mut voters: Vec<u64>, bytes: u64) -> RangeState {
    let leader = voters.first().copied().map(NodeId);
    voters.sort_unstable();
    let assignment = Some(Assignment { voters: voters.clone(), ..Assignment::default() });
    RangeState {
        id: RangeId(id),
        assignment,
        voters,
        leader,
        bytes,
        reshaped_ms: HOUR_MS,
        led_ms: HOUR_MS,
        ..RangeState::default()
    }
}
