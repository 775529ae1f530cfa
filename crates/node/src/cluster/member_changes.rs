//! [`MemberChanges`]: decides whom a range adds, promotes or removes next. It reads only its own fields, and changes nothing.
//!
//! ```text
//!  (no member) ──has a record──> learner ──has caught up, room among the voters──> voter ──marked as removed──> (no member)
//! ```
//!
//! That is the way of a range that every node holds. Any other follows its assignment, and adds only nodes that have told of a replica reservation.
//!
//! A leader that is being removed transfers its leadership first. If a learner can replace a leaving voter, both change
//! in one joint configuration change, so the number of voters never drops.
//!
//! A range removes a voter only while a majority of the remaining voters answers.

use std::collections::BTreeSet;

use dstore_raft::{Change, NodeId, PeerStatus, ProgressState, Status, Time};
use dstore_storage::LogIndex;

use super::SILENT_AFTER;

/// The next step towards a range's target members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// The members are as they should be, or no step is possible now.
    Nothing,
    /// A change is in progress.
    Wait,
    /// Transfer leadership to another voter, which continues.
    HandOver(NodeId),
    /// Change the members.
    Change(Vec<Change>),
}

/// Which nodes should hold a range.
#[derive(Debug, Default)]
pub(super) enum Goal {
    /// Those that do.
    #[default]
    Unchanged,
    /// All. The `voters` are preferred, if any are named.
    Everywhere { voters: Vec<NodeId> },
    /// These. The `reserved` ones can be added.
    Assigned { voters: Vec<NodeId>, learners: Vec<NodeId>, reserved: Vec<NodeId> },
}

/// Where a range's members should be.
#[derive(Debug, Default)]
pub(super) struct Target {
    pub(super) goal: Goal,
    /// The nodes that should not vote.
    pub(super) far: Vec<NodeId>,
    /// How many of those should have a copy.
    pub(super) far_copies: usize,
    /// The nodes with a record in the system range.
    pub(super) nodes: Vec<NodeId>,
    /// Nodes that were removed, by those records or by the range's own.
    pub(super) removed: BTreeSet<NodeId>,
    /// Removed nodes that must stay for now.
    pub(super) kept: Vec<NodeId>,
    /// Whether a removed leader hands over although it must stay.
    pub(super) needs_other_leader: bool,
    pub(super) voters_max: usize,
}

/// What a range's leader knows at one moment.
pub(super) struct MemberChanges<'a> {
    pub(super) now: Time,
    pub(super) status: &'a Status,
    pub(super) target: &'a Target,
    /// A learner has caught up when it has the log up to here.
    pub(super) caught_up_at: LogIndex,
}

impl MemberChanges<'_> {
    pub(super) fn next_step(&self) -> Step {
        if self.status.configuration.is_joint() {
            return Step::Wait;
        }
        let successor = self.successor().filter(|_| self.is_removed(self.status.id));
        match (&self.target.goal, successor) {
            (Goal::Everywhere { voters }, _) => match self.step_to_all_nodes() {
                Step::Nothing if self.may_prefer(voters) => {
                    self.step_to_voters(voters, &self.status.configuration.members())
                }
                step => step,
            },
            (_, Some(to)) => Step::HandOver(to),
            (Goal::Assigned { voters, learners, reserved }, None) => self.step_to_assigned(voters, learners, reserved),
            (Goal::Unchanged, None) => Step::Nothing,
        }
    }

    /// Whether these voters can replace the present ones of a range that every node holds, without a step that undoes it.
    fn may_prefer(&self, voters: &[NodeId]) -> bool {
        let near = self.target.nodes.iter().filter(|node| !self.is_removed(**node) && !self.target.far.contains(node));
        voters.len() >= near.count().min(self.target.voters_max).max(1)
            && !voters.iter().any(|node| self.is_removed(*node))
    }

    fn step_to_assigned(&self, voters: &[NodeId], learners: &[NodeId], reserved: &[NodeId]) -> Step {
        let configuration = &self.status.configuration;
        let is_assigned = |node: &NodeId| voters.contains(node) || learners.contains(node);
        // A far copy stays until the one that replaces it has the data.
        let far = self.ready_learners().filter(|node| learners.contains(node) && self.target.far.contains(node));
        let lacks_copy = far.count() < self.target.far_copies
            && learners
                .iter()
                .any(|node| !self.is_removed(*node) && !self.ready_learners().any(|ready| ready == *node));
        let is_needed = |node: &NodeId| lacks_copy && self.target.far.contains(node) && self.answers(*node);
        let old = configuration.learners().iter().filter(|node| !is_assigned(node) && !is_needed(node));
        let new = reserved
            .iter()
            .filter(|node| is_assigned(node) && !self.is_removed(**node) && !configuration.is_member(**node));
        let changes = Vec::from_iter(old.copied().map(Change::Remove).chain(new.copied().map(Change::AddLearner)));
        if changes.is_empty() { self.step_to_voters(voters, learners) } else { Step::Change(changes) }
    }

    /// Promotes, replaces or dismisses one voter. A dismissed one stays if it is among the `learners`.
    fn step_to_voters(&self, wanted: &[NodeId], learners: &[NodeId]) -> Step {
        let (me, configuration) = (self.status.id, &self.status.configuration);
        let (voters, promoted) = (configuration.voters(), self.ready_learners().find(|node| wanted.contains(node)));
        let surplus = voters.iter().copied().filter(|node| !wanted.contains(node));
        let dismissed = surplus.min_by_key(|node| (self.answers(*node), *node == me));
        let dismissed = dismissed.filter(|_| voters.len() + usize::from(promoted.is_some()) > wanted.len());
        if let Some(to) = self.successor().filter(|_| dismissed == Some(me)) {
            return Step::HandOver(to);
        }
        let dismissed = dismissed.filter(|node| {
            let remaining = voters.iter().copied().filter(|voter| voter != node).chain(promoted);
            *node != me && 2 * remaining.clone().filter(|voter| self.answers(*voter)).count() > remaining.count()
        });
        let dismissal = dismissed
            .map(|node| if learners.contains(&node) { Change::AddLearner(node) } else { Change::Remove(node) });
        let changes = Vec::from_iter(dismissal.into_iter().chain(promoted.map(Change::AddVoter)));
        let catches_up = configuration.learners().iter().any(|node| wanted.contains(node) && self.answers(*node));
        match changes.is_empty() {
            false => Step::Change(changes),
            true if catches_up => Step::Wait,
            true => Step::Nothing,
        }
    }

    fn step_to_all_nodes(&self) -> Step {
        let configuration = &self.status.configuration;
        let members = configuration.members();
        let mut ready = self.ready_learners();
        let leaving = members.iter().copied().filter(|node| self.must_leave(*node));
        let mut others = leaving.filter(|node| *node != self.status.id);
        if let Some(step) = others.find_map(|node| self.removal(node)) {
            return step;
        }
        if self.must_leave(self.status.id) || (self.target.needs_other_leader && self.is_removed(self.status.id)) {
            match (self.successor(), ready.next()) {
                (Some(to), _) => return Step::HandOver(to),
                // This node is the only voter: another must be added first.
                (None, Some(learner)) => return Step::Change(vec![Change::AddVoter(learner)]),
                // No learner yet either: the code below adds one.
                (None, None) => {}
            }
        }
        let missing = self.target.nodes.iter().filter(|node| !self.is_removed(**node) && !members.contains(node));
        let new: Vec<Change> = missing.copied().map(Change::AddLearner).collect();
        if !new.is_empty() {
            return Step::Change(new);
        }
        let room = self.target.voters_max.saturating_sub(configuration.voters().len());
        let promoted: Vec<Change> =
            ready.filter(|node| !self.target.far.contains(node)).take(room).map(Change::AddVoter).collect();
        if promoted.is_empty() { Step::Nothing } else { Step::Change(promoted) }
    }

    /// Why an operator should not remove a node, if the range would be left without a majority.
    pub(super) fn objection_to_removing(&self, node: NodeId) -> Option<String> {
        let configuration = &self.status.configuration;
        if configuration.voters().iter().all(|voter| *voter == node) {
            let has_copy = configuration.learners().iter().any(|id| *id != node && self.answers(*id));
            return (!has_copy).then(|| format!("node {:016x} is the only one with the data", node.0));
        }
        let (alive, voting) = self.votes_without(node);
        let needed = voting / 2 + 1;
        (alive < needed).then(|| {
            format!(
                "without node {:016x} only {alive} of {voting} voters answer, and {needed} are needed: bring others back \
                 first, or say --force",
                node.0
            )
        })
    }

    /// Removes a node, if a majority of the remaining voters answers. Otherwise the range could commit nothing any more.
    fn removal(&self, node: NodeId) -> Option<Step> {
        let (alive, voting) = self.votes_without(node);
        if self.status.configuration.is_voter(node) && 2 * alive <= voting {
            mark!(RemovalPutOff);
            return None;
        }
        let promotion = self.replacement(node).map(Change::AddVoter);
        Some(Step::Change(std::iter::once(Change::Remove(node)).chain(promotion).collect()))
    }

    /// The learner that gets a node's vote, in the step that removes the node.
    fn replacement(&self, node: NodeId) -> Option<NodeId> {
        let voters = self.status.configuration.voters();
        let is_preferred =
            |node: &NodeId| matches!(&self.target.goal, Goal::Everywhere { voters } if voters.contains(node));
        let near = self.ready_learners().filter(|node| !self.target.far.contains(node));
        near.min_by_key(|node| !is_preferred(node))
            .filter(|_| voters.contains(&node) && voters.len() <= self.target.voters_max)
    }

    /// How many voters answer after a node's removal, and how many there are.
    fn votes_without(&self, node: NodeId) -> (usize, usize) {
        let others = self.status.configuration.voters().iter().copied().filter(|voter| *voter != node);
        let voters = others.chain(self.replacement(node));
        (voters.clone().filter(|voter| self.answers(*voter)).count(), voters.count())
    }

    /// Learners that can be promoted: they answer and have caught up.
    fn ready_learners(&self) -> impl Iterator<Item = NodeId> {
        let learners = self.candidates().filter(|peer| self.status.configuration.learners().contains(&peer.id));
        let ready = learners.filter(|peer| peer.state == ProgressState::Replicate && peer.matched >= self.caught_up_at);
        ready.map(|peer| peer.id)
    }

    /// The best voter to take over from this node.
    fn successor(&self) -> Option<NodeId> {
        self.candidates().filter(|peer| peer.is_voter).max_by_key(|peer| peer.matched).map(|peer| peer.id)
    }

    /// The peers that stay and answer.
    fn candidates(&self) -> impl Iterator<Item = &PeerStatus> {
        self.status.peers.iter().filter(|peer| !self.is_removed(peer.id) && self.answers(peer.id))
    }

    fn is_removed(&self, node: NodeId) -> bool {
        self.target.removed.contains(&node)
    }

    /// Whether a node must be removed now.
    fn must_leave(&self, node: NodeId) -> bool {
        self.is_removed(node) && !self.target.kept.contains(&node)
    }

    fn answers(&self, node: NodeId) -> bool {
        let mut peers = self.status.peers.iter().filter(|peer| peer.id == node);
        node == self.status.id || peers.any(|peer| self.now.since(peer.heard_at) < SILENT_AFTER)
    }
}

#[cfg(test)]
mod tests {
    use Change::{AddLearner, AddVoter, Remove};

    use super::*;
    use crate::cluster::testing::{NOW, leader_of};

    /// Asks in a cluster of the nodes 1 to 4, with three voters at most.
    fn plan<T>(status: &Status, removed: &[u64], ask: impl Fn(MemberChanges<'_>) -> T) -> T {
        let (nodes, removed) = ((1..=4).map(NodeId).collect(), removed.iter().copied().map(NodeId).collect());
        let target = &Target {
            goal: Goal::Everywhere { voters: Vec::new() },
            nodes,
            removed,
            voters_max: 3,
            ..Target::default()
        };
        ask(MemberChanges { now: NOW, status, target, caught_up_at: status.commit })
    }

    fn step(status: &Status, removed: &[u64]) -> Step {
        plan(status, removed, |changes| changes.next_step())
    }

    #[test]
    fn a_new_node_learns_and_votes_when_it_has_caught_up_and_there_is_room() {
        assert_eq!(step(&leader_of(&[1, 2], &[], &[]), &[4]), Step::Change(vec![AddLearner(NodeId(3))]));
        let mut status = leader_of(&[1, 2], &[3, 4], &[]);
        assert_eq!(step(&status, &[]), Step::Change(vec![AddVoter(NodeId(3))]));
        status.commit = status.commit.next();
        assert_eq!(step(&status, &[]), Step::Nothing);
    }

    #[test]
    fn a_voter_is_removed_only_if_a_majority_remains_with_its_replacement() {
        let objects = |status| plan(status, &[], |changes| changes.objection_to_removing(NodeId(3)).is_some());
        let (enough, too_few) = (leader_of(&[1, 2, 3], &[4], &[2]), leader_of(&[1, 2, 3], &[4], &[2, 4]));
        assert_eq!(step(&enough, &[3]), Step::Change(vec![Remove(NodeId(3)), AddVoter(NodeId(4))]));
        assert_eq!(step(&too_few, &[3]), Step::Nothing);
        assert!(!objects(&enough) && objects(&too_few));
    }

    fn step_to(status: &Status, voters: &[u64], reserved: &[u64]) -> Step {
        let [voters, reserved] = [voters, reserved].map(|nodes| nodes.iter().copied().map(NodeId).collect());
        let target = &Target { goal: Goal::Assigned { voters, learners: Vec::new(), reserved }, ..Target::default() };
        MemberChanges { now: NOW, status, target, caught_up_at: status.commit }.next_step()
    }

    #[test]
    fn a_move_waits_for_a_reservation_and_swaps_two_voters_at_once() {
        let (before, learning) = (leader_of(&[1, 2, 3], &[], &[]), leader_of(&[1, 2, 3], &[4], &[]));
        assert_eq!(step_to(&before, &[1, 2, 4], &[5]), Step::Nothing);
        assert_eq!(step_to(&before, &[1, 2, 4], &[4]), Step::Change(vec![AddLearner(NodeId(4))]));
        assert_eq!(step_to(&learning, &[1, 2, 4], &[]), Step::Change(vec![Remove(NodeId(3)), AddVoter(NodeId(4))]));
        assert_eq!(step_to(&learning, &[2, 3, 4], &[]), Step::HandOver(NodeId(3)));
        assert_eq!(step_to(&learning, &[1, 2, 3], &[]), Step::Change(vec![Remove(NodeId(4))]));
        assert_eq!(step_to(&leader_of(&[1, 2, 3], &[], &[2]), &[1, 2], &[]), Step::Nothing, "no majority would remain");
    }

    #[test]
    fn a_far_copy_goes_only_when_its_replacement_has_the_data() {
        let goal = Goal::Assigned { voters: vec![NodeId(1)], learners: vec![NodeId(3)], reserved: Vec::new() };
        let target = &Target { goal, far: vec![NodeId(2), NodeId(3)], far_copies: 1, ..Target::default() };
        let step =
            |status: &Status| MemberChanges { now: NOW, status, target, caught_up_at: status.commit }.next_step();
        assert_eq!(step(&leader_of(&[1], &[2], &[])), Step::Nothing);
        assert_eq!(step(&leader_of(&[1], &[2, 3], &[])), Step::Change(vec![Remove(NodeId(2))]));
    }

    #[test]
    fn a_far_copy_does_not_wait_for_a_silent_learner_if_enough_others_have_the_data() {
        let (far, learners) = (Vec::from([2, 3, 4].map(NodeId)), vec![NodeId(3), NodeId(4)]);
        let goal = Goal::Assigned { voters: vec![NodeId(1)], learners, reserved: Vec::new() };
        let (target, status) =
            (&Target { goal, far, far_copies: 1, ..Target::default() }, &leader_of(&[1], &[2, 3, 4], &[4]));
        let changes = MemberChanges { now: NOW, status, target, caught_up_at: status.commit };
        assert_eq!(changes.next_step(), Step::Change(vec![Remove(NodeId(2))]));
    }

    #[test]
    fn a_founder_without_a_record_loses_only_its_vote() {
        let (status, nodes) = (&leader_of(&[1, 2, 3, 4], &[], &[4]), Vec::from_iter((1..=3).map(NodeId)));
        let target =
            &Target { goal: Goal::Everywhere { voters: nodes.clone() }, nodes, voters_max: 3, ..Target::default() };
        let step = MemberChanges { now: NOW, status, target, caught_up_at: status.commit }.next_step();
        assert_eq!(step, Step::Change(vec![AddLearner(NodeId(4))]));
    }

    #[test]
    fn a_removed_leader_hands_over_and_a_sole_voter_promotes_a_learner_first() {
        assert_eq!(step(&leader_of(&[1, 2, 3], &[4], &[3]), &[1]), Step::HandOver(NodeId(2)));
        assert_eq!(step(&leader_of(&[1], &[2], &[]), &[1]), Step::Change(vec![AddVoter(NodeId(2))]));
    }
}
