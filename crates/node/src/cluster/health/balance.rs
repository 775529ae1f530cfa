//! [`Balance`]: whether leaders may move for the sake of balance, and which nodes are fit to get them. The planner chooses the moves.

use std::collections::BTreeMap;
use std::time::Duration;

use dstore_raft::{NodeId, Time};
use dstore_storage::{RangeId, Term};
use dstore_wire::messages::Report;

/// Pause after a handover that did not happen: it has cost an election timeout without service.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(30);
/// Pause after an operator has moved leaders: long enough to stop the node that had them.
const PAUSE_AFTER_OPERATOR: Duration = Duration::from_secs(600);
/// A node takes leadership once it has been fit for so long. So a node that keeps failing gets none.
const FIT_FOR: Duration = Duration::from_secs(2);
/// A peer's offer counts until the next report should have come.
const OFFER_COUNTS_FOR: Duration = Duration::from_millis(1500);

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct Balance {
    /// When handovers began, by range and term.
    tried: BTreeMap<(RangeId, Term), Time>,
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
        report.takes_leadership = self.offers(now);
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

    /// Whether this node offers to lead more.
    pub(super) fn offers(&self, now: Time) -> bool {
        !self.is_stopping && self.fit_since.is_some_and(|since| now.since(since) >= FIT_FOR)
    }

    pub(super) fn is_paused(&self, now: Time) -> bool {
        now < self.pause_end
    }

    /// Whether a range that is led in this term may be handed over. If so, that counts as tried.
    pub(super) fn try_handover(&mut self, now: Time, range: RangeId, term: Term) -> bool {
        self.tried.retain(|_, at| now.since(*at) < PAUSE_AFTER_FAILURE);
        let may = !self.is_paused(now) && !self.is_stopping && !self.tried.contains_key(&(range, term));
        self.tried.extend(may.then_some(((range, term), now)));
        may
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Time = Time::from_nanos(0);

    fn hands_over(balance: &mut Balance, at: Time) -> bool {
        balance.try_handover(at, RangeId(1), Term(1))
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
        let mut balance = Balance::default();
        assert!(hands_over(&mut balance, START));
        assert!(!hands_over(&mut balance, START + PAUSE_AFTER_FAILURE / 2));
        assert!(hands_over(&mut balance, START + PAUSE_AFTER_FAILURE));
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
