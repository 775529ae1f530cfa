//! The members of a cluster's only range of keys.
//!
//! A node without that range would be of no use. So the voters of the core vote in it, and every other node with room is a learner.

use std::cmp::Reverse;

use dstore_wire::placement::Reason;

use crate::members::{WITHDRAW_AFTER_MS, is_overdue};
use crate::room::is_cramped;
use crate::round::{LEARNER, Node, Round, VOTER};

pub(crate) fn plan(round: &mut Round<'_>) {
    let (range, core, policy) = (round.range(0), round.range(round.core()), &round.cluster.policy);
    if range.state.is_reshaping || range.leader.is_none() || core.members[VOTER].is_empty() {
        return;
    }
    let is_assigned = |at: &usize| range.members.iter().any(|nodes| nodes.contains(at));
    let has_copy = |at: &usize| range.has_copy(round.node(*at));
    let votes = |at: &usize| range.state.voters.contains(&round.node(*at).id.0);
    let mut nodes = Vec::from_iter((0..round.nodes().len()).filter(|at| may_hold(round, *at, is_assigned(at))));

    // An operator's move has chosen the voters for a while.
    let (voted, preferred) = (&range.members[VOTER], &if range.is_pinned { range } else { core }.members[VOTER]);
    let may_vote = |at: &usize| {
        let node = round.node(*at);
        let is_available = voted.contains(at) || node.is_up() || (node.stays() && has_copy(at));
        // A learner may lack the data. Its promotion must not keep the vote from a node that has it.
        let is_stuck = !votes(at) && (node.is_full || node.silent_ms >= WITHDRAW_AFTER_MS);
        !is_stuck && ((preferred.contains(at) && !range.is_pinned) || (node.role == VOTER && is_available))
    };
    nodes.sort_by_key(|at| {
        let (node, is_preferred) = (round.node(*at), preferred.contains(at));
        Reverse((policy.is_paused || !node.is_dead, is_preferred, voted.contains(at), node.is_heard(), has_copy(at)))
    });
    let count = core.members[VOTER].len().max(policy.replicas as usize);
    let mut voters = Vec::from_iter(nodes.iter().copied().filter(may_vote).take(count));
    // A voter that drains keeps its copy while a node that could replace it is only silent.
    let may_come = |at: usize| {
        let node = round.node(at);
        node.stays() && node.role == VOTER && !voters.contains(&at) && has_room(round, node)
    };
    if (0..round.nodes().len()).any(may_come) {
        let draining = (0..round.nodes().len()).filter(|at| round.node(*at).is_leaving && round.node(*at).is_heard());
        let missing = count - voters.len();
        voters.extend(draining.filter(votes).take(missing));
    }
    if voters.iter().filter(|at| round.node(**at).is_heard()).count() * 2 <= voters.len() {
        return;
    }

    // A range that is about to be split for lack of room is not copied first, except to the far place.
    let may_split = !policy.keeps_one_range && !policy.is_paused && !range.state.lacks_split_key;
    let will_split = may_split && range.state.bytes / 2 >= policy.range_bytes_min && is_cramped(round);
    let grows = !range.is_pinned && !will_split;
    nodes.retain(|at| !voters.contains(at) && (grows || is_assigned(at) || round.node(*at).role == LEARNER));
    let members = [voters, nodes];
    let is_same =
        |(new, old): (&Vec<usize>, &Vec<usize>)| new.len() == old.len() && new.iter().all(|at| old.contains(at));
    if range.state.assignment.is_none() || !members.iter().zip(&range.members).all(is_same) {
        let drains = range.members.iter().flatten().any(|at| round.node(*at).is_leaving);
        let repairs = voted.iter().any(|at| round.node(*at).is_dead && !members[VOTER].contains(at));
        let reason = match (drains, repairs) {
            (true, _) => Reason::Drain,
            (false, true) => Reason::Repair,
            (false, false) => Reason::Copies,
        };
        round.assign(0, members, reason);
    }
}

/// Whether a node keeps its copy, may go on to receive one, or may begin to.
fn may_hold(round: &Round<'_>, at: usize, is_assigned: bool) -> bool {
    let (range, node) = (round.range(0), round.node(at));
    if node.is_leaving {
        false
    } else if range.has_copy(node) {
        true
    } else if is_assigned {
        !node.is_dead && !node.is_full && node.silent_ms < WITHDRAW_AFTER_MS && !is_overdue(round, 0)
    } else {
        node.is_up() && has_room(round, node)
    }
}

/// Whether a node is offered a copy. A range's size is that before compression, so a range that no split can make smaller is tried anyway.
fn has_room(round: &Round<'_>, node: &Node) -> bool {
    node.has_room(round.range(0).state.bytes) || (round.cluster.policy.keeps_one_range && !node.is_full)
}
