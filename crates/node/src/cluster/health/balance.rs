//! [`Balance`]: spreads the leaders of the ranges with clients' keys over the nodes.
//!
//! Every node has all ranges, so each counts the same leaders. Only the node that leads most acts, and it hands over one range at a time.
//! The successor leads at least two fewer, so no handover undoes another.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use dstore_raft::{NodeId, Time};
use dstore_storage::RangeId;
use dstore_wire::messages::Report;

/// Interval between two looks at the leaders. A handover needs two looks in a row that call for it, so that elections have ended.
const LOOK_INTERVAL: Duration = Duration::from_millis(500);
/// Pause after a handover that did not happen: it has cost an election timeout without service.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(30);
/// Pause after an operator has moved leaders: long enough to stop the node that had them.
const PAUSE_AFTER_OPERATOR: Duration = Duration::from_secs(600);
/// A node takes leadership once it has been fit for so long. So a node that keeps failing gets none.
const FIT_FOR: Duration = Duration::from_secs(2);
/// A peer's offer counts until the next report should have come.
const OFFER_COUNTS_FOR: Duration = Duration::from_millis(1500);

/// A range with keys of clients.
#[derive(Clone, Debug)]
pub(super) struct Seat {
    pub(super) range: RangeId,
    pub(super) leader: Option<NodeId>,
    /// If it is served here and may move now: the voters that can take it.
    pub(super) successors: Vec<NodeId>,
}

/// The range that this node should hand over, and to whom.
fn next_handover(me: NodeId, seats: &[Seat]) -> Option<(RangeId, NodeId)> {
    let mut led: BTreeMap<NodeId, usize> = BTreeMap::new();
    seats.iter().filter_map(|seat| seat.leader).for_each(|leader| *led.entry(leader).or_default() += 1);
    let (_, most) =
        led.iter().max_by_key(|(node, count)| (**count, Reverse(**node))).filter(|(node, _)| **node == me)?;
    let own = seats.iter().filter(|seat| seat.leader == Some(me));
    let moves =
        own.flat_map(|seat| seat.successors.iter().map(|to| (led.get(to).copied().unwrap_or(0), *to, seat.range)));
    // The newest range goes first. The first range stays longest, since clients that look for a primary find its leader.
    let (fewest, to, range) = moves.min_by_key(|(count, to, range)| (*count, *to, Reverse(*range)))?;
    (*most >= fewest + 2).then_some((range, to))
}

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct Balance {
    next_look: Time,
    /// Whether the last look called for a handover.
    was_uneven: bool,
    /// The range that was last handed over, until the result is known.
    moving: Option<RangeId>,
    /// The end of the pause that an operator has caused at this node, and that of all pauses.
    own_pause_end: Time,
    pause_end: Time,
    /// Since when this node is fit to lead more; none while it is not.
    fit_since: Option<Time>,
    is_stopping: bool,
    /// When each peer last offered to lead more.
    offers: BTreeMap<NodeId, Time>,
}

impl Balance {
    /// An operator has moved this node's leaders.
    pub(super) fn pause(&mut self, now: Time) {
        self.own_pause_end = now + PAUSE_AFTER_OPERATOR;
        self.pause_end = self.own_pause_end;
    }

    /// This node stops. True if that is new.
    pub(super) fn retire(&mut self) -> bool {
        !std::mem::replace(&mut self.is_stopping, true)
    }

    pub(super) fn set_fit(&mut self, now: Time, is_fit: bool) {
        self.fit_since = is_fit.then(|| self.fit_since.unwrap_or(now));
    }

    pub(super) fn fill_report(&self, now: Time, report: &mut Report) {
        report.takes_leadership = !self.is_stopping && self.fit_since.is_some_and(|since| now.since(since) >= FIT_FOR);
        report.balance_pause_ms = self.own_pause_end.since(now).as_millis() as u64;
    }

    pub(super) fn handle_report(&mut self, now: Time, from: NodeId, report: &Report) {
        let pause = Duration::from_millis(report.balance_pause_ms).min(PAUSE_AFTER_OPERATOR);
        self.pause_end = self.pause_end.max(now + pause);
        if report.takes_leadership {
            self.offers.insert(from, now);
        } else {
            self.offers.remove(&from);
        }
    }

    /// Whether a peer offers to lead more.
    pub(super) fn has_offer(&self, now: Time, node: NodeId) -> bool {
        self.offers.get(&node).is_some_and(|at| now.since(*at) < OFFER_COUNTS_FOR)
    }

    pub(super) fn is_due(&self, now: Time) -> bool {
        now >= self.next_look
    }

    /// Looks at the leaders. Returns a handover that the caller must begin.
    pub(super) fn look(&mut self, now: Time, me: NodeId, seats: &[Seat]) -> Option<(RangeId, NodeId)> {
        self.next_look = now + LOOK_INTERVAL;
        let was_uneven = std::mem::take(&mut self.was_uneven);
        if let Some(seat) = seats.iter().find(|seat| Some(seat.range) == self.moving && seat.leader == Some(me)) {
            // It has successors again once the handover is given up.
            if !seat.successors.is_empty() {
                (self.moving, self.pause_end) = (None, self.pause_end.max(now + PAUSE_AFTER_FAILURE));
            }
            return None;
        }
        self.moving = None;
        let (range, to) = next_handover(me, seats).filter(|_| now >= self.pause_end && !self.is_stopping)?;
        (self.was_uneven, self.moving) = (true, was_uneven.then_some(range));
        was_uneven.then_some((range, to))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Time = Time::from_nanos(0);

    /// Ranges from 1 on with these leaders, 0 for none. Each can go to the `fit` nodes.
    fn seats(leaders: &[u64], fit: &[u64]) -> Vec<Seat> {
        let seat = |(range, leader): (u64, &u64)| Seat {
            range: RangeId(range),
            leader: (*leader != 0).then_some(NodeId(*leader)),
            successors: fit.iter().filter(|node| *node != leader).copied().map(NodeId).collect(),
        };
        (1..).zip(leaders).map(seat).collect()
    }

    fn decide(me: u64, leaders: &[u64], fit: &[u64]) -> Option<(u64, u64)> {
        next_handover(NodeId(me), &seats(leaders, fit)).map(|(range, to)| (range.0, to.0))
    }

    #[test]
    fn a_leader_moves_only_at_a_difference_of_two() {
        assert_eq!(decide(1, &[1], &[1, 2, 3]), None);
        assert_eq!(decide(1, &[1, 1, 2, 3], &[1, 2, 3]), None);
        assert_eq!(decide(1, &[1, 0, 0], &[1, 2, 3]), None);
        assert_eq!(decide(1, &[1, 1, 2], &[1, 2, 3]), Some((2, 3)));
    }

    #[test]
    fn only_a_fit_node_gets_a_range_and_only_one_that_may_move() {
        assert_eq!(decide(1, &[1, 1, 2], &[1, 2]), None);
        assert_eq!(decide(1, &[1, 1, 1, 2], &[1, 2]), Some((3, 2)));
        let mut seats = seats(&[1, 1, 1], &[1, 2]);
        seats[2].successors.clear();
        assert_eq!(next_handover(NodeId(1), &seats), Some((RangeId(2), NodeId(2))));
    }

    #[test]
    fn one_node_acts_at_a_time_until_leaders_are_even() {
        for number in 0..3_u64.pow(7) {
            let mut leaders: Vec<u64> = (0..7).map(|place| 1 + number / 3_u64.pow(place) % 3).collect();
            for step in 0.. {
                let moves: Vec<_> = (1..=4).filter_map(|me| decide(me, &leaders, &[1, 2, 3, 4])).collect();
                assert!(moves.len() <= 1 && step <= 5, "{leaders:?}: {moves:?} at step {step}");
                let [(range, to)] = moves[..] else { break };
                leaders[range as usize - 1] = to;
            }
            let led = |node| leaders.iter().filter(|leader| **leader == node).count();
            assert!((1..=4).all(|node| (1..=2).contains(&led(node))), "{leaders:?}");
        }
    }

    /// Looks twice at two ranges of node 1.
    fn hands_over(balance: &mut Balance, at: Time) -> bool {
        assert_eq!(balance.look(at, NodeId(1), &seats(&[1, 1], &[2])), None);
        balance.look(at + LOOK_INTERVAL, NodeId(1), &seats(&[1, 1], &[2])).is_some()
    }

    #[test]
    fn an_operators_handover_at_another_node_pauses_the_balance() {
        let (mut asked, mut other, mut report) = (Balance::default(), Balance::default(), Report::default());
        asked.pause(START);
        asked.fill_report(START, &mut report);
        other.handle_report(START, NodeId(2), &report);
        assert!(!hands_over(&mut other, START + PAUSE_AFTER_OPERATOR / 2));
        other.fill_report(START, &mut report);
        assert_eq!(report.balance_pause_ms, 0, "a pause that is passed on would never end");
        assert!(hands_over(&mut other, START + PAUSE_AFTER_OPERATOR));
    }

    #[test]
    fn a_handover_that_failed_is_not_repeated_soon() {
        let (mut balance, later) = (Balance::default(), START + LOOK_INTERVAL * 2);
        assert!(hands_over(&mut balance, START));
        assert_eq!(balance.look(later, NodeId(1), &seats(&[1, 1], &[2])), None);
        assert!(balance.is_due(later + LOOK_INTERVAL), "the looks also tell whether this node is fit");
        assert!(!hands_over(&mut balance, later + PAUSE_AFTER_FAILURE / 2));
        assert!(hands_over(&mut balance, later + PAUSE_AFTER_FAILURE));
    }

    #[test]
    fn a_node_offers_to_lead_after_it_was_fit_for_a_while_and_until_it_stops() {
        let offers = |balance: &Balance, at| {
            let mut report = Report::default();
            balance.fill_report(at, &mut report);
            report.takes_leadership
        };
        let mut balance = Balance::default();
        balance.set_fit(START, true);
        assert!(!offers(&balance, START) && offers(&balance, START + FIT_FOR));
        balance.retire();
        assert!(!offers(&balance, START + FIT_FOR));
    }
}
