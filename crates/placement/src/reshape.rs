//! Splits and merges. A merged range is far below every threshold for a split, so the two do not alternate.

use std::cmp::Reverse;

use dstore_wire::placement::Reason;

use crate::room;
use crate::round::{BUSY_LOAD, MERGE_PIN_MS, Node, Round, VOTER};

/// A cluster with less load in all is not split by load.
const HEAVY_LOAD: u64 = 3 * BUSY_LOAD;
/// A leader with so much of the mean load has a range split, if that range alone has the second figure.
const HOT_NODE_PERCENT: u64 = 140;
const HOT_RANGE_PERCENT: u64 = 80;
/// A range with less load is idle.
const IDLE_LOAD: u64 = BUSY_LOAD / 40;
/// A range is merged no sooner after its last split or merge.
const MERGE_AFTER_MS: u64 = 600_000;
/// A node whose loop is busy for so much of the time is saturated.
const SATURATED_PERCENT: u32 = 75;
/// A cut costs more than it brings if one in so many reads and writes of its two ranges crosses it, since those cost about three.
const COSTLY_ONE_IN: u64 = 4;
/// A cut that fewer reads and writes a second cross does no harm.
pub const CROSSING_MIN: u64 = IDLE_LOAD;
/// A cut is judged no sooner after the last split or merge.
const LOOK_BACK_AFTER_MS: u64 = 30_000;
/// A merged range may be this fraction of a node's share. Balance splits only those above a tenth.
const MERGED_PER_SHARE: u64 = 32;

pub(crate) fn split_by_size(round: &mut Round<'_>) {
    let bytes_max = room::range_bytes_max(round);
    let large = with_keys(round).filter(|at| round.range(*at).state.bytes > bytes_max);
    if let Some(at) = largest(round, large) {
        round.split(at, Reason::Size);
    }
}

/// Splits the only range, or one that is too large to move, once moves have done what they can.
pub(crate) fn split_for_balance(round: &mut Round<'_>, too_large: &[usize]) {
    if !has_spare_nodes(round) || round.has_moves() || !room::wants_even_shares(round) {
        return;
    }
    let ranges = too_large.iter().copied().chain((round.core() <= 1).then_some(0));
    let bytes_min = round.cluster.policy.range_bytes_min.max(1);
    let ranges = ranges.filter(|at| round.range(*at).state.bytes / 2 >= bytes_min && round.may_move(*at));
    if let Some(at) = largest(round, ranges) {
        round.split(at, Reason::Balance);
    }
}

pub(crate) fn split_by_load(round: &mut Round<'_>) {
    let total: u64 = with_keys(round).map(|at| round.range(at).load).sum();
    if !has_spare_nodes(round) || total < HEAVY_LOAD {
        return;
    }
    let placed = round.pool(VOTER).filter(|node| round.places.in_leader_place(*node)).count();
    let leaders = if placed > 0 { placed } else { round.pool(VOTER).count() };
    // Ranges without known rates make the mean too low.
    let unmeasured = with_keys(round).filter(|at| !round.range(*at).is_measured() || round.range(*at).has_step).count();
    if unmeasured * 50 > round.core() {
        return;
    }
    let mean = total / leaders as u64;
    let hot = with_keys(round).filter(|at| {
        let range = round.range(*at);
        let Some(index) = range.leader else { return false };
        let (leader, discount) = (round.node(index), |rate| round.discount(&[index], rate));
        discount(total) >= HEAVY_LOAD
            && discount(range.load) >= (mean * HOT_RANGE_PERCENT / 100).max(BUSY_LOAD / 2)
            && discount(leader.load.max(range.load)) >= (mean * HOT_NODE_PERCENT / 100).max(BUSY_LOAD)
            && is_saturated_alone(round, leader)
            && leader.sends == 0
            && range.is_measured()
            && !range.state.lacks_split_key
            && round.may_move(*at)
    });
    // Not the hottest: noise would change the choice while the cut is searched.
    if let Some(at) = hot.max_by_key(|at| (round.range(*at).state.reshaped_ms, Reverse(*at))) {
        round.split(at, Reason::Load);
    }
}

/// Whether a leader has no time left, and another node has plenty. Where that is not known, the rates decide alone.
fn is_saturated_alone(round: &Round<'_>, leader: &Node) -> bool {
    let Some(busy) = leader.busy_percent else { return true };
    let has_time = |node: usize| round.node(node).busy_percent.is_none_or(|other| other * 3 <= busy * 2);
    busy >= SATURATED_PERCENT && round.pool(VOTER).any(has_time)
}

/// Merges two neighbours whose cut is not wanted, and that are on the same nodes.
pub(crate) fn merge(round: &mut Round<'_>) {
    let found = mergeable(round).find(|at| round.range(*at - 1).members == round.range(*at).members);
    found.into_iter().for_each(|at| round.merge(at));
}

/// Moves the smaller of two such neighbours to the nodes of the other, if nothing else moves. The first range stays.
pub(crate) fn prepare_merge(round: &mut Round<'_>) {
    if !round.may_reshape() || round.has_moves() {
        return;
    }
    let found = mergeable(round).find_map(|right| {
        let mut pair = [right, right - 1];
        pair.sort_by_key(|at| (*at == 0, round.range(*at).state.bytes));
        let [small, large] = pair.map(|at| round.range(at));
        let mut nodes = large.members.iter().flatten().map(|node| round.node(*node));
        let is_quiet = pair.iter().all(|at| round.may_move(*at) && round.range(*at).assigned_ms >= MERGE_PIN_MS);
        (is_quiet && nodes.all(|node| small.has_copy(node) || node.welcomes(small.state.bytes)))
            .then(|| (pair[0], large.members.clone()))
    });
    if let Some((at, members)) = found {
        round.assign(at, members, Reason::Merge);
    }
}

/// The ranges that should be merged into their left neighbours.
fn mergeable(round: &Round<'_>) -> impl Iterator<Item = usize> {
    let (policy, share) = (&round.cluster.policy, round.mean(VOTER, |node| node.bytes));
    let bytes_max = (share / MERGED_PER_SHARE).max(policy.range_bytes_min).min(policy.range_bytes_max / 4);
    let is_idle = move |at: usize| {
        let range = round.range(at);
        let is_quiet = range.load < IDLE_LOAD && range.is_measured() && range.state.reshaped_ms >= MERGE_AFTER_MS;
        is_quiet && round.is_healthy(at) && !range.is_pinned
    };
    (1..round.core()).filter(move |at| {
        let (left, right) = (round.range(at - 1).state, round.range(*at).state);
        let is_needless = || left.bytes + right.bytes <= bytes_max && is_idle(at - 1) && is_idle(*at);
        right.has_planned_split && (is_needless() || is_harmful(round, *at))
    })
}

/// Whether the cut at the start of a range parts keys that belong together. If the data needs a cut, the next one avoids these keys.
fn is_harmful(round: &Round<'_>, at: usize) -> bool {
    let (left, right) = (round.range(at - 1), round.range(at));
    let rates = [left, right].map(|range| range.state.reads.saturating_add(range.state.writes));
    let is_costly = || {
        right.state.crossing >= CROSSING_MIN
            && right.state.crossing.saturating_mul(COSTLY_ONE_IN) >= rates[0].saturating_add(rates[1])
            && [left, right].iter().all(|range| range.is_measured() && range.state.reshaped_ms >= LOOK_BACK_AFTER_MS)
    };
    (right.state.parts_prefix || is_costly())
        && [at - 1, at].into_iter().all(|at| round.is_healthy(at) && !round.range(at).is_pinned)
}

/// The ranges with keys of clients: the core, if there is no other.
fn with_keys(round: &Round<'_>) -> std::ops::Range<usize> {
    0..round.core().max(1)
}

fn has_spare_nodes(round: &Round<'_>) -> bool {
    round.pool(VOTER).count() > round.cluster.policy.replicas as usize
}

/// One of the largest ranges that can be split. Sizes count in powers of two, so growth seldom changes the choice.
fn largest(round: &Round<'_>, ranges: impl Iterator<Item = usize>) -> Option<usize> {
    let ready = ranges.filter(|at| round.range(*at).is_at_rest() && !round.range(*at).state.lacks_split_key);
    ready.max_by_key(|at| (round.range(*at).state.bytes.checked_ilog2(), Reverse(round.range(*at).state.id)))
}
