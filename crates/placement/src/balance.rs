//! The optional moves of replicas: off full disks, by bytes, and by requests.
//!
//! Nodes are compared in pairs, since places may give them unequal shares. A move leaves its target clearly below where its source
//! was, so the reverse move never qualifies.

use std::cmp::Reverse;

use dstore_wire::placement::Reason;

use crate::round::{BUSY_LOAD, Node, ROLES, Round, VOTER};

/// A replica moves to a node that holds so much less than its source.
const MOVE_GAP_PERCENT: u64 = 8;
/// A range is split if no move can close a gap of this size.
const SPLIT_GAP_PERCENT: u64 = 13;
/// A node with so much of the mean heat gives up hot ranges.
const HOT_PERCENT: u64 = 140;
/// A move by bytes heats no node beyond this. The distance to [`HOT_PERCENT`] is for noise.
const WARM_PERCENT: u64 = 110;
/// A range counts as hot from this part of the mean heat of a node.
const HOT_RANGE_PERCENT: u64 = 4;
/// A range that was moved for its load is not moved by bytes until it has a leader with known rates.
const LOAD_PIN_MS: u64 = 10_000;
/// The targets that are tried for each source: in one zone, and in all. They bound the time of a round.
const ZONE_TARGETS_MAX: usize = 4;
const TARGETS_MAX: usize = 16;

/// Moves one range at a time off each full node.
pub(crate) fn relieve_full_nodes(round: &mut Round<'_>) {
    // The only range follows the core, and would come back.
    if round.core() == 1 {
        return;
    }
    for from in 0..round.nodes().len() {
        let source = round.node(from);
        if !source.is_full || source.sheds > 0 {
            continue;
        }
        let found = targets(round, source.role, |node| node.weight).into_iter().find_map(|to| {
            let ranges = allowed(round, from, to).filter(|at| round.may_move(*at));
            Some((ranges.max_by_key(|at| (!round.is_primary(*at, from), round.range(*at).weight))?, to))
        });
        if let Some((at, to)) = found {
            round.move_replica(at, from, to, Reason::Balance);
        }
    }
}

/// Moves replicas to nodes with less data. Returns the ranges that are too large for the gaps that remain.
pub(crate) fn spread_bytes(round: &mut Round<'_>) -> Vec<usize> {
    let mut too_large = Vec::new();
    for role in ROLES {
        // Across the mean first: other moves may turn out to be detours.
        let mean = round.mean(role, |node| node.weight);
        close_gaps(round, role, |from, to| from > mean && to < mean, &mut too_large);
        if !round.has_moves() {
            close_gaps(round, role, |from, to| from <= mean || to >= mean, &mut too_large);
        }
    }
    too_large
}

/// Moves at most one replica off each node, between the pairs whose weights pass the test.
fn close_gaps(round: &mut Round<'_>, role: usize, is_pair: impl Fn(u64, u64) -> bool, too_large: &mut Vec<usize>) {
    let (mean_heat, is_loaded) = (round.mean(role, |node| node.heat), round.is_loaded());
    let warm = (mean_heat * WARM_PERCENT / 100).max(BUSY_LOAD / 2);
    for from in sources(round, role, |node| node.weight) {
        for to in targets(round, role, |node| node.weight) {
            let (source, target) = (round.node(from), round.node(to));
            let gap = source.weight.saturating_sub(target.weight);
            if gap * 100 <= source.weight * MOVE_GAP_PERCENT || !is_pair(source.weight, target.weight) {
                continue;
            }
            // The primary keeps its replica: a split makes a part that can go.
            let (mut fitting, large): (Vec<usize>, Vec<usize>) = allowed(round, from, to)
                .partition(|at| round.range(*at).weight * 5 <= gap * 4 && !round.is_primary(*at, from));
            fitting.retain(|at| {
                let heat = round.range(*at).heat;
                role != VOTER
                    || heat * 200 < round.discount(&[from, to], mean_heat) * HOT_RANGE_PERCENT
                    || target.heat + heat <= round.discount(&[from, to], warm.max(source.heat))
            });
            if fitting.is_empty() && role == VOTER && gap * 100 > source.weight * SPLIT_GAP_PERCENT {
                too_large.extend(large);
            }
            let ready = fitting.into_iter().map(|at| (at, round.range(at))).filter(|(at, range)| {
                let is_pinned = range.has_reason(Reason::Load) && range.assigned_ms < LOAD_PIN_MS;
                round.may_move(*at) && !is_pinned && (range.is_measured() || !is_loaded)
            });
            // Half of the gap closes it. A follower moves without a handover.
            let best = ready.min_by_key(|(_, range)| (range.weight.abs_diff(gap / 2), range.leader == Some(from)));
            if let Some((at, _)) = best {
                round.move_replica(at, from, to, Reason::Balance);
                break;
            }
        }
    }
}

/// Moves hot replicas off the nodes that have too many.
pub(crate) fn spread_heat(round: &mut Round<'_>) {
    let mean = round.mean(VOTER, |node| node.heat);
    for from in sources(round, VOTER, |node| node.heat) {
        let is_known = |node: &Node| {
            node.receives + node.sheds == 0 && node.ranges.iter().all(|at| round.range(*at).is_measured())
        };
        let source = round.node(from);
        if round.discount(&[from], source.heat) < BUSY_LOAD.max(mean * HOT_PERCENT / 100) || !is_known(source) {
            continue;
        }
        let mut known = targets(round, VOTER, |node| node.heat).into_iter().filter(|to| is_known(round.node(*to)));
        let found = known.find_map(|to| {
            let discount = |rate| round.discount(&[from, to], rate);
            let helps = |heat| {
                discount(heat) * 100 >= mean * HOT_RANGE_PERCENT
                    && (round.node(to).heat + heat) * 10 <= discount(source.heat) * 7
            };
            let ranges = allowed(round, from, to).filter(|at| helps(round.range(*at).heat) && round.may_move(*at));
            let ranges = ranges.filter(|at| !round.is_primary(*at, from));
            // The most relief for each byte.
            Some((ranges.min_by_key(|at| round.range(*at).weight / round.range(*at).heat.max(1))?, to))
        });
        if let Some((at, to)) = found {
            round.move_replica(at, from, to, Reason::Load);
        }
    }
}

/// The nodes that are up, highest figure first.
fn sources(round: &Round<'_>, role: usize, figure: fn(&Node) -> u64) -> Vec<usize> {
    let mut nodes: Vec<usize> = round.pool(role).filter(|node| round.node(*node).is_up()).collect();
    nodes.sort_by_key(|node| Reverse(figure(round.node(*node))));
    nodes
}

/// A few nodes of each zone that can receive now, lowest figure first.
fn targets(round: &Round<'_>, role: usize, figure: fn(&Node) -> u64) -> Vec<usize> {
    let mut nodes: Vec<usize> = round.pool(role).filter(|node| round.node(*node).welcomes(0)).collect();
    nodes.sort_by_key(|node| figure(round.node(*node)));
    let mut seen = vec![0; round.nodes().len()];
    nodes.retain(|node| {
        let count = &mut seen[round.places.widest(*node).unwrap_or(*node)];
        *count += 1;
        *count <= ZONE_TARGETS_MAX
    });
    nodes.truncate(TARGETS_MAX);
    nodes
}

/// The ranges that places and free space allow to move between two nodes.
fn allowed(round: &Round<'_>, from: usize, to: usize) -> impl Iterator<Item = usize> {
    round.node(from).ranges.iter().copied().filter(move |at| {
        let (range, target) = (round.range(*at), round.node(to));
        let nodes = &range.members[target.role];
        nodes.contains(&from)
            && !range.members.iter().any(|nodes| nodes.contains(&to))
            && target.welcomes(range.state.bytes)
            && round.places.penalty_after(nodes, Some(from), Some(to)) <= round.places.penalty(nodes.iter().copied())
    })
}
