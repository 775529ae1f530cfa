//! The moves that the policy demands: first assignments, repair, drain, the number of copies, and places.

use std::cmp::Reverse;

use dstore_ids::NodeId;
use dstore_wire::placement::{Policy, Reason};

use crate::round::{LEARNER, MOVES_MAX, Members, ROLES, Round, VOTER};

/// A move is withdrawn once its target is silent for so long. A restart takes less, and the move then goes on.
pub(crate) const WITHDRAW_AFTER_MS: u64 = 10_000;

/// The ranges of one leader whose votes move out of the far place at a time, if nothing must be copied for that.
const PROMOTIONS_MAX: usize = 16;

/// A move may take so long, and the time for its bytes.
const MOVE_MS_MIN: u64 = 600_000;
/// These count at this rate, or at a tenth of the policy's if that is less: moves share it.
const SLOW_BYTES_PER_SECOND: u64 = 256 << 10;

/// What the policy demands of the members in one role.
#[derive(Clone, Copy)]
struct Goal {
    role: usize,
    count: usize,
    /// The best that places allow.
    penalty: u64,
}

impl Goal {
    fn new(round: &Round<'_>, role: usize, count: usize) -> Goal {
        // Dead nodes count: they keep their copies until others can take them.
        let count = count.min(round.nodes().iter().filter(|node| node.role == role && !node.is_leaving).count());
        let open: Vec<usize> = round.pool(role).collect();
        Goal { role, count, penalty: round.places.best(&open, count) }
    }
}

/// The result of the search for a node.
enum Target {
    Ready(usize),
    /// The right nodes are busy or silent.
    Later,
    None,
}

pub(crate) fn plan_core(round: &mut Round<'_>, is_steady: bool) {
    let goal = Goal::new(round, VOTER, core_voters(round));
    revise(round, round.core(), &[goal], is_steady);
}

pub(crate) fn plan_ranges(round: &mut Round<'_>, is_steady: bool) {
    let policy = &round.cluster.policy;
    let counts = [policy.replicas.max(1), policy.far_copies()];
    let goals = ROLES.map(|role| Goal::new(round, role, counts[role] as usize));
    let mut due: Vec<usize> = (0..round.core()).filter(|at| !is_in_order(round, *at, &goals)).collect();
    due.sort_by_cached_key(|at| {
        let voters = round.range(*at).members[VOTER].iter().map(|node| round.node(*node));
        (voters.clone().filter(|node| node.is_heard()).count(), voters.filter(|node| node.is_up()).count())
    });
    due.into_iter().for_each(|at| revise(round, at, &goals, is_steady));
}

/// How many nodes should vote in the core: fewer than wanted if only that keeps a quorum after the loss of any zone.
fn core_voters(round: &Round<'_>) -> usize {
    // Dead nodes count, so a lost zone does not change the number.
    let mut zones = vec![0; round.nodes().len()];
    for (at, node) in round.nodes().iter().enumerate() {
        zones[round.places.widest(at).unwrap_or(at)] += usize::from(node.role == VOTER && !node.is_leaving);
    }
    let survives = |count: &usize| zones.iter().map(|nodes| ((count - 1) / 2).min(*nodes)).sum::<usize>() >= *count;
    let wanted = round.cluster.core_voters.max(1);
    (round.cluster.policy.replicas.max(1) as usize..=wanted).rev().find(survives).unwrap_or(wanted)
}

/// A quick test that nearly all ranges pass.
fn is_in_order(round: &Round<'_>, at: usize, goals: &[Goal]) -> bool {
    let range = round.range(at);
    let meets = |(goal, nodes): (&Goal, &Vec<usize>)| {
        nodes.len() == goal.count
            && nodes.iter().all(|node| round.node(*node).stays() && round.node(*node).role == goal.role)
            && round.places.penalty(nodes.iter().copied()) <= goal.penalty
    };
    range.state.assignment.is_some() && !range.is_moving && goals.iter().zip(&range.members).all(meets)
}

/// Gives a range a new assignment if it needs one.
fn revise(round: &mut Round<'_>, at: usize, goals: &[Goal], is_steady: bool) {
    let (range, is_core, is_paused) = (round.range(at), at == round.core(), round.cluster.policy.is_paused);
    let is_unassigned = range.state.assignment.is_none();
    if range.state.is_reshaping || range.state.voters.is_empty() {
        return;
    }
    let (mut members, mut reason) = (range.members.clone(), None);
    for goal in goals.iter().filter(|_| range.leader.is_some()) {
        let withdrawn = withdraw(round, at, goal.role, &mut members);
        let revised = replace(round, at, *goal, &members).or_else(|| {
            let may_move = is_steady && !is_paused && (if is_core { round.is_healthy(at) } else { round.may_move(at) });
            may_move.then(|| spread(round, at, *goal, &members)).flatten()
        });
        reason = reason.or(revised.as_ref().map(|(_, reason)| *reason)).or(withdrawn);
        if let Some((nodes, _)) = revised {
            members[goal.role] = nodes;
        }
        let [voters, learners] = &mut members;
        learners.retain(|node| !voters.contains(node));
    }
    match reason {
        Some(Reason::Copies)
            if is_core && core_voters(round) < round.cluster.core_voters.min(range.members[VOTER].len()) =>
        {
            round.assign(at, members, Reason::Place);
        }
        // The core does these by itself.
        None | Some(Reason::Copies | Reason::Drain) if is_core && is_unassigned => {}
        None if !is_unassigned => {}
        _ => round.assign(at, members, reason.unwrap_or(Reason::Copies)),
    }
}

/// Whether a range has moved for too long under one leader. Its target may be heard here, and yet be out of that leader's reach.
pub(crate) fn is_overdue(round: &Round<'_>, at: usize) -> bool {
    let range = round.range(at);
    range.is_moving
        && range.assigned_ms.min(range.state.led_ms) >= move_ms_max(&round.cluster.policy, range.state.bytes)
}

/// The milliseconds after which the move of a range of this size is overdue.
pub fn move_ms_max(policy: &Policy, bytes: u64) -> u64 {
    let rate = match policy.move_bytes_per_second {
        0 => SLOW_BYTES_PER_SECOND,
        allowed => (allowed / 10).clamp(1, SLOW_BYTES_PER_SECOND),
    };
    MOVE_MS_MIN + bytes / rate * 1000
}

/// Takes back the moves whose targets have failed, or that are overdue.
fn withdraw(round: &Round<'_>, at: usize, role: usize, members: &mut Members) -> Option<Reason> {
    let range = round.range(at);
    let present = [&range.state.voters, &range.state.learners][role];
    let is_active = !round.cluster.policy.is_paused || range.has_reason(Reason::Drain);
    let has_failed = |node: &usize| {
        let node = round.node(*node);
        let is_unfit = node.is_dead || node.is_full || node.silent_ms >= WITHDRAW_AFTER_MS || is_overdue(round, at);
        !present.contains(&node.id.0) && (node.is_leaving || (is_active && is_unfit))
    };
    let nodes = &members[role];
    nodes.iter().find(|node| has_failed(node))?;
    let sources = present.iter().filter_map(|id| round.index_of(NodeId(*id))).filter(|node| !nodes.contains(node));
    // A recovered range has lost voters that no source replaces. They stay assigned until the drain finds other nodes.
    let lost = nodes.iter().copied().filter(|node| role == VOTER && has_failed(node) && round.node(*node).is_leaving);
    let kept: Vec<usize> =
        nodes.iter().copied().filter(|node| !has_failed(node)).chain(sources).chain(lost).take(nodes.len()).collect();
    let has_changed = nodes.iter().any(|node| !kept.contains(node));
    (has_changed && (role == LEARNER || !kept.is_empty())).then(|| {
        members[role] = kept;
        Reason::Repair
    })
}

/// Replaces the members that cannot stay, and corrects their number. None if nothing can change now.
fn replace(round: &Round<'_>, at: usize, goal: Goal, members: &Members) -> Option<(Vec<usize>, Reason)> {
    let (range, before, is_paused) = (round.range(at), &members[goal.role], round.cluster.policy.is_paused);
    if goal.role == LEARNER && awaits_promotion(round, members) {
        return None;
    }
    let is_fixed = is_paused || range.is_pinned;
    let fault = |node: usize| match round.node(node) {
        node if node.is_leaving => Some(Reason::Drain),
        node if node.is_dead && !is_paused => Some(Reason::Repair),
        // No move by hand crosses the border of the far place, so a pin is older than this fault.
        node if node.role != goal.role && !is_paused => Some(Reason::Place),
        _ => None,
    };
    let (mut nodes, mut faulty): (Vec<usize>, Vec<usize>) = before.iter().partition(|node| fault(**node).is_none());
    let count = if is_fixed { goal.count.max(nodes.len()) } else { goal.count };
    let count = if is_paused { count.min(before.len()) } else { count };
    let is_urgent = faulty.iter().any(|node| !round.node(*node).stays());
    let moves_max = if only_promotes(round, at) { PROMOTIONS_MAX } else { MOVES_MAX + usize::from(is_urgent) };
    let mut waits = false;
    while nodes.len() < count && !waits {
        match target(round, at, goal.role, (&nodes, members), moves_max) {
            Target::Ready(node) => nodes.push(node),
            Target::Later => waits = true,
            Target::None => break,
        }
    }
    // Without a replacement, a copy stays where it is. Only a leaving node cannot wait for ever.
    faulty.retain(|node| waits || !round.node(*node).is_leaving);
    faulty.sort_by_key(|node| !round.node(*node).is_heard());
    nodes.extend(faulty.into_iter().take(count.saturating_sub(nodes.len())));
    while nodes.len() > count {
        let surplus = least_useful(round, at, &nodes)?;
        nodes.retain(|node| *node != surplus);
    }
    let has_quorum = nodes.iter().filter(|node| round.node(**node).is_heard()).count() * 2 > nodes.len();
    let is_same = nodes.len() == before.len() && nodes.iter().all(|node| before.contains(node));
    let reason = before.iter().filter(|node| !nodes.contains(node)).filter_map(|node| fault(*node)).min();
    (!is_same && (has_quorum || goal.role == LEARNER)).then(|| (nodes, reason.unwrap_or(Reason::Copies)))
}

/// The numbers of voters on far nodes, and of learners on near nodes. A range has both after `far_place` has changed.
fn misplaced(round: &Round<'_>, members: &Members) -> [usize; 2] {
    ROLES.map(|role| {
        members[role].iter().map(|node| round.node(*node)).filter(|node| node.stays() && node.role != role).count()
    })
}

/// Whether the learners must stay as they are, because some of them are about to get a vote.
fn awaits_promotion(round: &Round<'_>, members: &Members) -> bool {
    !misplaced(round, members).contains(&0) && members[LEARNER].iter().all(|node| round.node(*node).stays())
}

/// Whether a range has voters on far nodes, and a learner that can take the vote of each.
fn only_promotes(round: &Round<'_>, at: usize) -> bool {
    let [voters, learners] = misplaced(round, &round.range(at).members);
    (1..=learners).contains(&voters)
}

/// Moves one member to a better place.
fn spread(round: &Round<'_>, at: usize, goal: Goal, members: &Members) -> Option<(Vec<usize>, Reason)> {
    let before = &members[goal.role];
    let penalty = round.places.penalty(before.iter().copied());
    if penalty <= goal.penalty {
        return None;
    }
    let moves = before.iter().filter_map(|from| {
        let mut nodes: Vec<usize> = before.iter().copied().filter(|node| node != from).collect();
        let Target::Ready(to) = target(round, at, goal.role, (&nodes, members), MOVES_MAX) else { return None };
        nodes.push(to);
        let leads = round.range(at).leader == Some(*from);
        let after = round.places.penalty(nodes.iter().copied());
        Some((after, round.is_primary(at, *from), Reverse(round.node(*from).weight), leads, nodes))
    });
    moves.min().filter(|(after, ..)| *after < penalty).map(|(.., nodes)| (nodes, Reason::Place))
}

/// The node to add to `chosen`: in the best place, then with a copy, then with the least data. The target of an overdue move comes last.
fn target(
    round: &Round<'_>,
    at: usize,
    role: usize,
    (chosen, members): (&[usize], &Members),
    moves_max: usize,
) -> Target {
    let (range, is_core) = (round.range(at), at == round.core());
    let mut open = round.pool(role).filter(|index| {
        let node = round.node(*index);
        let fits = if range.has_copy(node) { !node.is_full } else { !is_core && node.has_room(range.state.bytes) };
        fits && !chosen.contains(index) && !members[VOTER].contains(index)
    });
    if !is_core && !range.is_moving && range.leader.is_some_and(|leader| round.node(leader).sends >= moves_max) {
        return open.next().map_or(Target::None, |_| Target::Later);
    }
    let ranked = open.map(|index| {
        let node = round.node(index);
        let has_copy = range.has_copy(node);
        let is_ready =
            node.is_up() && (has_copy || (node.receives < moves_max && node.has_room_now(range.state.bytes)));
        let has_failed = range.members[role].contains(&index) && is_overdue(round, at);
        (has_failed, round.places.penalty_after(chosen, None, Some(index)), !is_ready, !has_copy, node.weight, index)
    });
    ranked.min().map_or(Target::None, |(_, _, waits, .., node)| if waits { Target::Later } else { Target::Ready(node) })
}

/// The member that a range with too many gives up.
fn least_useful(round: &Round<'_>, at: usize, nodes: &[usize]) -> Option<usize> {
    let range = round.range(at);
    nodes.iter().copied().min_by_key(|index| {
        let (node, penalty) = (round.node(*index), round.places.penalty_after(nodes, Some(*index), None));
        (
            node.is_heard(),
            penalty,
            range.has_copy(node),
            !node.is_full,
            range.leader == Some(*index),
            Reverse(node.weight),
        )
    })
}
