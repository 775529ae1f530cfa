//! Handovers: into the leaders' place, by load, and by count.

use std::cmp::Reverse;
use std::collections::VecDeque;

use dstore_wire::placement::Reason;

use crate::round::{BUSY_LOAD, Round, VOTER};

/// A leader stays at least so long. Until then a handover may be under way.
const LED_MS_MIN: u64 = 1000;
/// A range whose leader changed or was told to within this time goes last. So a failing handover blocks no other.
const RETRY_AFTER_MS: u64 = 10_000;
/// The first range is handed over only after no range has changed for so long.
const FIRST_RANGE_AFTER_MS: u64 = 15_000;
/// Handovers that one node begins in a round, for each reason.
const HANDOVERS_MAX: usize = 16;
/// After a handover by load, the successor has at most so much of the load that the leader had. Noise alone does not reach that.
const LOAD_AFTER_PERCENT: u64 = 70;
/// The same for a busy range that is handed over by count.
const COUNT_AFTER_PERCENT: u64 = 80;
/// The same in a chain of handovers. There are many chains, and noise would favour one of them.
const CHAIN_AFTER_PERCENT: u64 = 60;
/// A range is handed over by load if it causes so much of its leader's load. Below half of that, only its count matters.
const BUSY_RANGE_PERCENT: u64 = 4;

/// For each node, the ranges that it may hand over, in the order in which they go. None if its figures are about to change.
type Offers = Vec<Option<Vec<usize>>>;

pub(crate) fn plan(round: &mut Round<'_>) {
    if !round.cluster.may_move_leaders {
        return;
    }
    by_place(round);
    spread(round, &offers(round, 1));
}

/// Hands over the first range as well, once nothing else helps. See [`Round::is_primary`].
pub(crate) fn plan_first_range(round: &mut Round<'_>) {
    let has_rested = |at| round.range(at).is_at_rest() && round.range(at).changed_ms() >= FIRST_RANGE_AFTER_MS;
    if round.cluster.may_move_leaders && (0..round.core()).all(has_rested) {
        spread(round, &offers(round, 0));
    }
}

fn spread(round: &mut Round<'_>, offers: &Offers) {
    let mut nodes: Vec<usize> = round.pool(VOTER).collect();
    nodes.sort_by_key(|node| Reverse(round.node(*node).load));
    nodes.iter().for_each(|from| by_load(round, offers, *from));
    // Nodes that a search has passed in vain.
    let mut is_stuck = vec![false; offers.len()];
    for _ in 0..HANDOVERS_MAX {
        nodes.sort_by_key(|node| Reverse(round.node(*node).leads));
        let fewest = nodes.last().map_or(0, |node| round.node(*node).leads);
        for from in &nodes {
            if !is_stuck[*from] && round.node(*from).leads >= fewest + 2 {
                let chain = find_chain(round, offers, *from, &mut is_stuck);
                chain.into_iter().for_each(|(at, to)| round.lead(at, to, Reason::Balance));
            }
        }
    }
}

/// Offers the ranges from the index `first` on.
fn offers(round: &Round<'_>, first: usize) -> Offers {
    let (mut offers, is_loaded) = (vec![Some(Vec::new()); round.nodes().len()], round.is_loaded());
    for at in 0..round.core() {
        let range = round.range(at);
        let Some(offer) = range.leader.map(|leader| &mut offers[leader]) else { continue };
        if range.state.led_ms < LED_MS_MIN || (is_loaded && !range.is_measured()) {
            *offer = None;
        } else if let Some(ranges) = offer.as_mut().filter(|_| at >= first) {
            ranges.push(at);
        }
    }
    // The newest range goes first.
    let order = |at: &usize| (round.range(*at).state.led_ms < RETRY_AFTER_MS, Reverse(round.range(*at).state.id));
    offers.iter_mut().flatten().for_each(|ranges| ranges.sort_by_cached_key(order));
    offers
}

/// The voters that may take over a range now. A moving range has none: its snapshot would begin again.
fn successors(round: &Round<'_>, at: usize) -> impl Iterator<Item = usize> {
    let range = round.range(at);
    let leader = range.leader.filter(|_| range.is_at_rest() && range.state.led_ms >= LED_MS_MIN);
    range.members[VOTER].iter().copied().filter(move |to| {
        let (node, places) = (round.node(*to), &round.places);
        leader.is_some_and(|from| from != *to && (places.in_leader_place(*to) || !places.in_leader_place(from)))
            && node.takes_leadership
            && node.is_up()
            && !node.is_full
            && node.role == VOTER
    })
}

fn by_place(round: &mut Round<'_>) {
    if round.cluster.policy.leader_place.is_empty() {
        return;
    }
    let mut begun = vec![0; round.nodes().len()];
    for at in (0..=round.core()).rev() {
        let Some(from) = round.range(at).leader.filter(|from| !round.places.in_leader_place(*from)) else { continue };
        let placed = successors(round, at).filter(|to| round.places.in_leader_place(*to));
        if let Some(to) = placed.min_by_key(|to| round.node(*to).leads).filter(|_| begun[from] < HANDOVERS_MAX) {
            begun[from] += 1;
            round.lead(at, to, Reason::Place);
        }
    }
}

/// Hands over the range that relieves a busy node most.
fn by_load(round: &mut Round<'_>, offers: &Offers, from: usize) {
    let load = round.node(from).load;
    if round.discount(&[from], load) < BUSY_LOAD {
        return;
    }
    let busy = offers[from]
        .iter()
        .flatten()
        .filter(|at| round.discount(&[from], round.range(**at).load) * 100 >= load * BUSY_RANGE_PERCENT);
    let handovers = busy.flat_map(|at| successors(round, *at).map(|to| (*at, to))).filter_map(|(at, to)| {
        let range = round.range(at);
        let after = round.node(to).load + range.load;
        let helps = offers[to].is_some() && after * 100 <= round.discount(&[from, to], load) * LOAD_AFTER_PERCENT;
        helps.then(|| (range.state.led_ms < RETRY_AFTER_MS, after.max(load.saturating_sub(range.load)), at, to))
    });
    if let Some((.., at, to)) = handovers.min() {
        round.lead(at, to, Reason::Load);
    }
}

/// The shortest chain of handovers from a node to one that leads at least two fewer. The nodes in between keep their counts: they
/// are needed if the two share no range.
fn find_chain(round: &Round<'_>, offers: &Offers, start: usize, is_stuck: &mut [bool]) -> Vec<(usize, usize)> {
    let origin = round.node(start);
    // For each node that is reached: the range that it gets, and from which node.
    let mut gets: Vec<Option<(usize, usize)>> = vec![None; offers.len()];
    let mut queue = VecDeque::from([start]);
    while let Some(from) = queue.pop_front() {
        let mut end: Option<(usize, usize)> = None;
        for &at in offers[from].iter().flatten() {
            if gets[from].is_some_and(|got| !bears(round, from, got, round.range(at).load, &gets)) {
                continue;
            }
            for to in successors(round, at).filter(|to| *to != start && offers[*to].is_some()) {
                let leads = round.node(to).leads;
                if leads + 2 <= origin.leads {
                    if bears(round, to, (at, from), 0, &gets)
                        && end.is_none_or(|(_, best)| leads < round.node(best).leads)
                    {
                        end = Some((at, to));
                    }
                } else if gets[to].is_none() && !is_stuck[to] {
                    gets[to] = Some((at, from));
                    queue.push_back(to);
                }
            }
        }
        if let Some(end) = end {
            let (mut chain, mut node) = (vec![end], from);
            while let Some((at, before)) = gets[node] {
                chain.push((at, node));
                node = before;
            }
            return chain;
        }
        // Longer chains wait until all counts are certain.
        if from == start && offers.iter().any(Option::is_none) {
            is_stuck[start] = true;
            return Vec::new();
        }
    }
    (0..gets.len()).filter(|node| *node == start || gets[*node].is_some()).for_each(|node| is_stuck[node] = true);
    Vec::new()
}

/// Whether a node in a chain can take a range from the one before it, if it passes on so much load. Otherwise a handover by load
/// might undo that.
fn bears(round: &Round<'_>, to: usize, (at, from): (usize, usize), lost: u64, gets: &[Option<(usize, usize)>]) -> bool {
    let (load, gained) = (round.node(to).load, round.range(at).load);
    let before = round.node(from).load + gets[from].map_or(0, |(got, _)| round.range(got).load);
    let percent = if lost == 0 && gets[from].is_none() { COUNT_AFTER_PERCENT } else { CHAIN_AFTER_PERCENT };
    let load_max = (before * percent / 100).max(BUSY_LOAD / 2);
    let discount = |rate| round.discount(&[from, to], rate);
    gained * 200 <= discount(load) * BUSY_RANGE_PERCENT || load + gained <= discount(load_max + lost)
}
