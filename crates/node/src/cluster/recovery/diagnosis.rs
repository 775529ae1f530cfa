//! [`Diagnosis`]: from the reports of all surviving nodes, which ranges have lost their majority and how each can continue. It changes nothing.

use std::collections::BTreeMap;

use bytes::Bytes;
use dstore_raft::{Configuration, EntryId, NodeId};
use dstore_range::{LocalDescriptor, METADATA_RANGE, SYSTEM_RANGE, SplitMergePhase, TERMS_SKIPPED_ON_RECOVERY};
use dstore_storage::layout::tag;
use dstore_storage::{LogIndex, RangeId, Term};
use dstore_wire::operations::{Inspected, RangeShape, ReplicaReport, Revival};
use dstore_wire::plan::ReshapeKind;

use crate::descriptors::Descriptors;
use crate::level_20::unsplit::has_span;
use crate::metadata::USER_RANGE;
use crate::replica_choice::{Candidate, choose, supersedes};

/// How a range stands.
#[derive(Debug)]
pub(super) enum Finding {
    /// A survivor leads it, and has a majority.
    Led,
    /// It gets a leader by itself.
    Electing,
    /// Its replica appears when its parent has applied their split.
    Unborn,
    /// It can continue from a replica with this last stamp.
    Recoverable(Revival, u64),
    /// It can only continue without keys. With whether a replica is left that has missed a split or a merge.
    Lost(Revival, bool),
}

/// What the survivors know of one range.
#[derive(Default)]
struct Facts<'a> {
    /// By their nodes.
    replicas: BTreeMap<NodeId, &'a ReplicaReport>,
    /// The newest shape, and the highest term.
    shape: Option<LocalDescriptor>,
    term: Term,
    is_unborn: bool,
}

impl<'a> Facts<'a> {
    /// Of two shapes with the same generation, the first one stays.
    fn note_shape(&mut self, shape: Option<LocalDescriptor>) {
        if shape.as_ref().map(|it| it.generation) > self.shape.as_ref().map(|it| it.generation) {
            self.shape = shape;
        }
    }

    /// The replica whose log is the most up to date.
    fn best(&self) -> Option<&'a ReplicaReport> {
        self.replicas.values().copied().filter(|replica| replica.last_index > 0).max_by_key(|replica| last(replica))
    }

    fn is_led(&self) -> bool {
        self.replicas.iter().any(|(node, replica)| replica.leads && self.has_majority(*node, replica))
    }

    /// Whether a replica has the votes of a majority among the survivors.
    fn has_majority(&self, node: NodeId, replica: &ReplicaReport) -> bool {
        let members = members(replica);
        let grants = |voter: &&NodeId| {
            self.replicas.get(voter).is_some_and(|other| replica.leads || last(other) <= last(replica))
        };
        let wins = |voters: &[NodeId]| voters.is_empty() || 2 * voters.iter().filter(grants).count() > voters.len();
        members.is_voter(node) && wins(members.voters()) && wins(members.outgoing())
    }
}

/// See the [module](self).
pub(super) struct Diagnosis<'a> {
    replies: &'a BTreeMap<NodeId, Inspected>,
    descriptors: &'a Descriptors,
    ranges: BTreeMap<RangeId, Facts<'a>>,
    /// For each range without a leader: the replica from which it can continue, and its node.
    chosen: BTreeMap<RangeId, (NodeId, &'a ReplicaReport)>,
}

impl<'a> Diagnosis<'a> {
    pub(super) fn new(replies: &'a BTreeMap<NodeId, Inspected>, descriptors: &'a Descriptors) -> Diagnosis<'a> {
        let mut ranges = BTreeMap::from([SYSTEM_RANGE, USER_RANGE].map(|id| (id, Facts::default())));
        for (id, it) in descriptors.ranges.iter().filter(|(_, it)| has_span(it)) {
            let start = if it.start.is_empty() { Bytes::from_static(&[tag::USER]) } else { it.start.clone() };
            let shape = LocalDescriptor { span: start..it.end.clone(), generation: it.generation, phase: None };
            ranges.entry(*id).or_default().note_shape(Some(shape));
        }
        for (node, reply) in replies {
            for heard in &reply.heard {
                let facts = ranges.entry(RangeId(heard.range)).or_default();
                facts.note_shape(shape(heard));
                facts.term = facts.term.max(Term(heard.term));
            }
            for replica in &reply.replicas {
                let facts = ranges.entry(RangeId(replica.of.range)).or_default();
                facts.replicas.insert(*node, replica);
                facts.term = facts.term.max(Term(replica.of.term));
            }
        }
        // The ends of logs come last, because they may not be committed.
        for best in Vec::from_iter(ranges.values().filter_map(Facts::best)) {
            ranges.entry(RangeId(best.of.range)).or_default().note_shape(shape(&best.of));
            for child in &best.children {
                let facts = ranges.entry(RangeId(child.range)).or_default();
                facts.note_shape(shape(child));
                facts.is_unborn = true;
            }
        }
        // A split may have happened without any survivor hearing from its child.
        for plan in descriptors.open_plans().filter(|plan| plan.right == plan.number) {
            let parent = ranges.get(&RangeId(plan.left)).and_then(|facts| facts.shape.as_ref());
            let has_split = parent.is_some_and(|parent| parent.span.end == plan.split_key);
            if let Some(before) = descriptors.ranges.get(&RangeId(plan.left)).filter(|_| has_split) {
                let child = LocalDescriptor {
                    span: plan.split_key.clone()..before.end.clone(),
                    generation: plan.number,
                    phase: None,
                };
                ranges.entry(RangeId(plan.right)).or_default().note_shape(Some(child));
            }
        }
        ranges.retain(|id, facts| !descriptors.is_gone(*id) && (*id <= USER_RANGE || facts.shape.is_some()));
        let mut diagnosis = Diagnosis { replies, descriptors, ranges, chosen: BTreeMap::new() };
        diagnosis.chosen = diagnosis.choose_replicas();
        diagnosis
    }

    fn choose_replicas(&self) -> BTreeMap<RangeId, (NodeId, &'a ReplicaReport)> {
        let (mut candidates, mut required) = (Vec::new(), BTreeMap::new());
        for (&range, facts) in self.ranges.iter().filter(|(_, facts)| !facts.is_led()) {
            if let Some(newest) = &facts.shape {
                let Some(wanted) = self.unclaimed(range, newest) else { continue };
                required.insert(range, wanted);
            }
            for (&node, &replica) in facts.replicas.iter().rev().filter(|(_, replica)| replica.last_index > 0) {
                let source = (node, replica);
                candidates.push(Candidate { range, last: last(replica), shape: shape(&replica.of), source });
            }
        }
        choose(candidates, &required).into_iter().map(|it| (it.range, it.source)).collect()
    }

    /// The finding for each range that has not been absorbed.
    pub(super) fn findings(&self) -> BTreeMap<RangeId, Finding> {
        self.ranges.iter().filter_map(|(id, facts)| Some((*id, self.finding(*id, facts)?))).collect()
    }

    /// The newest known shape of a range.
    pub(super) fn shape(&self, id: RangeId) -> Option<&LocalDescriptor> {
        self.ranges.get(&id)?.shape.as_ref()
    }

    /// Whether a range has taken part in a plan that no replica of the system range has. Its number would be used again.
    pub(super) fn has_lost_plan(&self) -> bool {
        let known = self.ranges[&SYSTEM_RANGE].best().map_or(0, |system| system.plan).max(1);
        let logged = self.ranges.values().filter_map(|facts| shape(&facts.best()?.of));
        let mut shapes = logged.chain(self.ranges.values().filter_map(|facts| facts.shape.clone()));
        shapes.any(|shape| unfinished_plan(&shape).unwrap_or(shape.generation) > known)
    }

    pub(super) fn survivor_count(&self) -> usize {
        self.replies.len()
    }

    /// The newest version of the metadata that any replica has.
    pub(super) fn newest_metadata_version(&self) -> u64 {
        self.replicas().map(|replica| replica.metadata_version).max().unwrap_or(0)
    }

    /// Whether a leader lacks that version.
    pub(super) fn has_leader_with_old_metadata(&self) -> bool {
        let newest = self.newest_metadata_version();
        self.replicas().any(|it| it.leads && it.of.shape.is_some() && it.metadata_version < newest)
    }

    /// Whether the metadata range must continue from a replica that lacks that version.
    pub(super) fn loses_metadata_change(&self) -> bool {
        let Some(facts) = self.ranges.get(&METADATA_RANGE) else { return false };
        matches!(self.finding(METADATA_RANGE, facts), Some(Finding::Recoverable(..)))
            && facts.best().is_some_and(|best| best.metadata_version < self.newest_metadata_version())
    }

    fn replicas(&self) -> impl Iterator<Item = &ReplicaReport> {
        self.ranges.values().flat_map(|facts| facts.replicas.values().copied())
    }

    fn finding(&self, id: RangeId, facts: &Facts<'_>) -> Option<Finding> {
        if facts.is_led() {
            return Some(Finding::Led);
        }
        let wanted = match &facts.shape {
            Some(newest) => Some(self.unclaimed(id, newest)?),
            None => None,
        };
        let is_electable = facts.replicas.iter().any(|(node, replica)| facts.has_majority(*node, replica));
        if is_electable || self.replies.values().any(|reply| reply.given_up.contains(&id.0)) {
            return Some(Finding::Electing);
        }
        let order = |node: NodeId| {
            let end = facts.replicas.get(&node).map(|replica| last(replica)).unwrap_or_default();
            let term = facts.term.0.saturating_add(TERMS_SKIPPED_ON_RECOVERY);
            Revival {
                range: id.0,
                node: node.0,
                last_term: end.term.0,
                last_index: end.index.0,
                term,
                ..Revival::default()
            }
        };
        let has_data = facts.best().is_some();
        Some(match self.chosen.get(&id).copied() {
            Some((node, best)) => {
                let others = members(best).members().into_iter().filter(|other| *other != node);
                let learners = others.filter(|other| facts.replicas.contains_key(other)).map(|other| other.0).collect();
                let settled = shape(&best.of).zip(wanted).and_then(|(own, it)| self.settled(id, &own, it.generation));
                let order = Revival { learners, shape: settled.as_ref().map(LocalDescriptor::encode), ..order(node) };
                Finding::Recoverable(order, best.stamp)
            }
            None if facts.is_unborn && !has_data => Finding::Unborn,
            None => {
                // Always the same node, so that a repeated order creates no second range.
                let node = *self.replies.keys().nth(id.0 as usize % self.replies.len().max(1))?;
                let shape = wanted.filter(|_| id != METADATA_RANGE).as_ref().map(LocalDescriptor::encode);
                Finding::Lost(Revival { shape, is_given_up: true, ..order(node) }, has_data)
            }
        })
    }

    /// A range's shape without the keys that later ranges have. None if one of them has absorbed it.
    fn unclaimed(&self, id: RangeId, newest: &LocalDescriptor) -> Option<LocalDescriptor> {
        let mut rest = LocalDescriptor { phase: None, ..newest.clone() };
        for (other, facts) in self.ranges.iter().filter(|(other, _)| **other != id) {
            let Some(shape) = facts.shape.as_ref().filter(|it| it.overlaps(&rest) && supersedes(it, newest)) else {
                continue;
            };
            if shape.span.start <= rest.span.start {
                return None;
            }
            // A child's id is the generation that its parent got.
            rest.span.end = shape.span.start.clone();
            rest.generation = rest.generation.max(other.0.min(shape.generation));
        }
        Some(rest)
    }

    /// The shape that a replica needs, if it may have lost the entry that declined a plan. `generation` is the highest that any node knows.
    fn settled(&self, id: RangeId, own: &LocalDescriptor, generation: u64) -> Option<LocalDescriptor> {
        let (open, mut new) = (self.descriptors.plan_of(id), LocalDescriptor { generation, ..own.clone() });
        let has_ended = |number: &u64| *number <= generation || open.is_none_or(|plan| plan.number != *number);
        let absorbing = open.filter(|it| it.kind() == ReshapeKind::Merge && it.left == id.0 && own.phase.is_none());
        if let Some(number) = unfinished_plan(own).filter(has_ended).or(absorbing.map(|plan| plan.number)) {
            new = LocalDescriptor { generation: generation.max(number), phase: None, ..new };
        }
        (new != *own).then_some(new)
    }
}

/// The plan that a range has begun, and neither carried out nor declined.
fn unfinished_plan(shape: &LocalDescriptor) -> Option<u64> {
    match shape.phase.as_ref()? {
        SplitMergePhase::Dividing(child) => Some(*child),
        SplitMergePhase::Sealed(sealed) => Some(sealed.plan),
        SplitMergePhase::Divided(_) | SplitMergePhase::Sharded(()) | SplitMergePhase::Absorbed(_) => None,
    }
}

fn shape(of: &RangeShape) -> Option<LocalDescriptor> {
    LocalDescriptor::decode(of.shape.as_ref()?)
}

pub(super) fn members(replica: &ReplicaReport) -> Configuration {
    Configuration::decode(&replica.members).unwrap_or_default()
}

fn last(replica: &ReplicaReport) -> EntryId {
    EntryId::new(Term(replica.last_term), LogIndex(replica.last_index))
}
