//! Checks which nodes hold which ranges, against the [`Catalog`] of the system range. It reads only the disks, never a node's hints.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dstore_node::{Descriptor, METADATA_RANGE, Plan, SYSTEM_RANGE, decode_level};
use dstore_raft::Configuration;
use dstore_storage::RangeId;
use dstore_storage::layout::{system, tag};
use dstore_wire::placement::{Assignment, Policy, Reason};
use prost::Message as _;

use crate::machine::{Machine, Shapes};
use crate::peers::{machine_of, node_of};
use crate::shapes::{gap, unfinished};

/// The records about ranges in one node's replica of the system range.
#[derive(Debug, PartialEq)]
pub(crate) struct Catalog {
    level: Option<u32>,
    plan: Option<Plan>,
    policy: Option<Policy>,
    descriptors: BTreeMap<RangeId, Descriptor>,
}

impl Catalog {
    pub(crate) fn read(machine: &Machine) -> Catalog {
        let span = system::descriptors_span();
        let records = machine.records(&span.start[..]..&span.end[..]).into_iter();
        let descriptors = records.map(|(_, stored)| Descriptor::decode(stored).expect("it is a descriptor"));
        Catalog {
            level: machine.record(&system::level_key()).map(|stored| decode_level(&stored)),
            plan: machine.record(&system::plan_key()).map(|stored| Plan::decode(stored).expect("it is a plan")),
            policy: machine.record(&system::policy_key()).map(|stored| Policy::decode(stored).expect("it is a policy")),
            descriptors: descriptors.map(|descriptor| (RangeId(descriptor.range), descriptor)).collect(),
        }
    }

    pub(crate) fn level(&self) -> Option<u32> {
        self.level
    }

    /// Whether the planner runs. In an unsplit cluster, that needs the consent to sharding.
    pub(crate) fn has_planner(&self) -> bool {
        self.plan.is_some()
    }

    pub(crate) fn allows_sharding(&self) -> bool {
        self.has_planner() && self.policy.as_ref().is_some_and(|policy| !policy.keeps_one_range)
    }

    /// Whether it has all records that only an unsplit cluster may lack.
    pub(crate) fn has_one_shape(&self) -> bool {
        self.has_planner() && self.policy.is_some() && self.descriptors.contains_key(&METADATA_RANGE)
    }

    /// Whether a range was merged away. The id of a split's child is the number of its plan, so that plan is over.
    fn is_gone(&self, range: RangeId) -> bool {
        let is_over = |plan: &Plan| plan.number > range.0 && plan.open().all(|open| open.right != range.0);
        !self.descriptors.contains_key(&range) && self.plan.as_ref().is_some_and(is_over)
    }

    /// Whether a range is only where it is assigned. All others are on every node.
    fn is_placed(&self, range: RangeId) -> bool {
        self.has_planner()
            && self.descriptors.contains_key(&METADATA_RANGE)
            && ![SYSTEM_RANGE, METADATA_RANGE].contains(&range)
    }

    /// The assignments of such ranges.
    pub(crate) fn assignments(&self) -> Vec<(u64, Assignment)> {
        let placed = self.descriptors.iter().filter(|(range, _)| self.is_placed(**range));
        placed.filter_map(|(range, descriptor)| Some((range.0, descriptor.assignment.clone()?))).collect()
    }

    /// The cuts that the planner has made.
    pub(crate) fn planned_splits(&self) -> impl Iterator<Item = Bytes> {
        self.descriptors.values().filter(|it| it.has_planned_split).map(|it| it.start.clone())
    }

    /// Whether a node may vote.
    pub(crate) fn is_near(&self, machine: &Machine) -> bool {
        self.policy.as_ref().is_none_or(|policy| !policy.is_far(&machine.place))
    }

    /// Describes a difference between the descriptors and the ranges of the cluster.
    fn undescribed(&self, shapes: &Shapes) -> Option<String> {
        let or = |bound: &Bytes, tag: u8| if bound.is_empty() { vec![tag].into() } else { bound.clone() };
        let span_of =
            |range| self.descriptors.get(range).map(|it| or(&it.start, tag::USER)..or(&it.end, tag::USER + 1));
        let is_alike =
            shapes.iter().all(|(range, it)| it.as_ref().is_none_or(|it| span_of(range) == Some(it.span.clone())))
                && self.descriptors.keys().all(|range| shapes.contains_key(range));
        (!is_alike).then(|| format!("the descriptors say {:?}, and the replicas {shapes:?}", self.descriptors))
    }

    /// Describes how the copies of a range differ from its assignment, or that from the policy.
    fn misplaced(&self, range: RangeId, members: &[&Machine]) -> Option<String> {
        let holders: Vec<&Machine> = members.iter().copied().filter(|it| it.applied(range).is_some()).collect();
        let (held, mut wanted) = (ids(&holders), ids(members));
        let assignment = self.descriptors.get(&range).and_then(|it| it.assignment.as_ref());
        let assignment = assignment.filter(|_| self.is_placed(range));
        match assignment {
            Some(assignment) => wanted = assignment.voters.iter().chain(&assignment.learners).copied().collect(),
            None if self.is_placed(range) => return Some("it has no assignment".to_owned()),
            None => {}
        }
        if held != wanted {
            return Some(format!("it is on {held:?}, and belongs on {wanted:?}"));
        }
        let is_right = |view: &Configuration| {
            !view.is_joint()
                && BTreeSet::from_iter(view.members().iter().map(|node| node.0)) == wanted
                && assignment.is_none_or(|it| voters(view).iter().eq(&it.voters))
        };
        if let Some(view) = holders.iter().map(|it| it.members_of(range)).find(|it| !it.as_ref().is_some_and(is_right))
        {
            return Some(format!("it has the members {view:?}, and {assignment:?}"));
        }
        let assignment = assignment.filter(|it| !self.follows_policy(it, members))?;
        Some(format!("{assignment:?} does not follow {:?}", self.policy))
    }

    /// Whether an assignment has the right numbers of copies, and voters in as many zones as possible.
    fn follows_policy(&self, assignment: &Assignment, members: &[&Machine]) -> bool {
        let Some(policy) = &self.policy else { return false };
        let (near, far): (Vec<&Machine>, Vec<&Machine>) = members.iter().partition(|member| self.is_near(member));
        if assignment.reason() == Reason::Operator || near.is_empty() {
            return true;
        }
        // Two descriptors are the metadata range and one range of keys.
        if self.descriptors.len() == 2 {
            return is_on_every_node(assignment, members);
        }
        let voters = Vec::from_iter(near.iter().copied().filter(|it| assignment.voters.contains(&node_of(it.id).0)));
        let zones = |nodes: &[&Machine]| BTreeSet::from_iter(nodes.iter().map(|node| node.place.first())).len();
        voters.len() == assignment.voters.len()
            && voters.len() == near.len().min(policy.replicas as usize)
            && assignment.learners.len() == far.len().min(policy.far_replicas as usize)
            && (assignment.reason() == Reason::Merge || zones(&voters) == zones(&near).min(voters.len()))
    }
}

/// Whether a cluster's only range of keys has the voters of the metadata range, and a learner on every other member.
fn is_on_every_node(assignment: &Assignment, members: &[&Machine]) -> bool {
    let Some(core) = members[0].members_of(METADATA_RANGE).map(|view| voters(&view)) else { return false };
    assignment.voters.len() == core.len()
        && (assignment.reason() == Reason::Merge || core.iter().eq(&assignment.voters))
        && assignment.voters.len() + assignment.learners.len() == members.len()
}

fn ids(machines: &[&Machine]) -> BTreeSet<u64> {
    machines.iter().map(|machine| node_of(machine.id).0).collect()
}

fn voters(view: &Configuration) -> BTreeSet<u64> {
    view.voters().iter().map(|node| node.0).collect()
}

/// Describes the first thing that a split, a merge or a move has left unfinished among the members of a cluster.
pub(crate) fn unsettled(members: &[&Machine]) -> Option<String> {
    let catalog = Catalog::read(members[0]);
    if let Some(plan) = catalog.plan.as_ref().and_then(|plan| plan.open().next()) {
        return Some(format!("{plan:?} has not ended"));
    }
    let misplaced = |range: &RangeId| Some(format!("range {range}: {}", catalog.misplaced(*range, members)?));
    if let Some(what) = catalog.descriptors.keys().find_map(misplaced) {
        return Some(what);
    }
    let mut all = Shapes::new();
    for member in members {
        let shapes = member.shapes();
        let differs = || (Catalog::read(member) != catalog).then(|| "its descriptors differ".to_owned());
        if let Some(what) = unfinished(member, &shapes).or_else(differs) {
            return Some(format!("{}: {what}", member.name()));
        }
        for (range, shape) in shapes {
            if let Some(other) = all.insert(range, shape.clone()).filter(|other| *other != shape) {
                return Some(format!("range {range} has {shape:?} at {}, and {other:?} elsewhere", member.name()));
            }
        }
    }
    gap(&all).or_else(|| catalog.undescribed(&all))
}

/// Whether no plan is open, and a range was moved for a merge. The planner leaves such a range and its neighbours alone for a minute.
pub(crate) fn has_merge_pin(member: &Machine) -> bool {
    let catalog = Catalog::read(member);
    catalog.plan.iter().all(|plan| plan.open().next().is_none())
        && catalog.assignments().iter().any(|(_, it)| it.reason() == Reason::Merge)
}

/// Whether every replica and every assignment has three voters or more, all among these members. Then one disk can be lost, also during a move.
pub(crate) fn is_redundant(members: &[&Machine]) -> bool {
    let ids = ids(members);
    let suffice = |voters: BTreeSet<u64>| voters.len() >= 3 && voters.is_subset(&ids);
    members.iter().all(|member| {
        let mut views = member.shapes().into_keys().map(|range| member.members_of(range));
        let mut assignments = Catalog::read(member).descriptors.into_values().filter_map(|it| it.assignment);
        views.all(|view| view.is_some_and(|view| !view.is_joint() && suffice(voters(&view))))
            && assignments.all(|assignment| suffice(assignment.voters.into_iter().collect()))
    })
}

/// Describes a node that has dropped its replica, although it votes at that entry or a later one, which `witness` has applied.
/// A node that knows the range to be gone may drop it at any entry.
pub(crate) fn dropped_voter(
    machines: &[Machine],
    witness: &Machine,
    range: RangeId,
    is_trusted: impl Fn(usize) -> bool,
) -> Option<String> {
    let applied = witness.applied(range)?.position.index;
    voters(&witness.members_of(range)?).into_iter().filter(|voter| is_trusted(machine_of(*voter))).find_map(|voter| {
        let machine = machines.get(machine_of(voter))?;
        let dropped = machine.dropped_at(range).filter(|dropped| (1..=applied.0).contains(&dropped.0))?;
        (!Catalog::read(machine).is_gone(range))
            .then(|| format!("n{voter} votes at entry {applied}, and has dropped its replica at entry {dropped}"))
    })
}
