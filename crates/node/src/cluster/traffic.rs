//! [`TrafficReports`]: how busy each member is, and which commands cross ranges. Each node tells its own to all others once a second.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use dstore_raft::{NodeId, Time};
use dstore_wire::traffic::{CROSSINGS_MAX, TRAFFIC, Traffic};

use super::Controller;
use crate::output::{Outbox, Output};

/// A report has the means of so many seconds, and counts for as long.
const SECONDS: usize = 5;

/// What a node has counted so far.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Totals {
    pub(crate) at: Time,
    pub(crate) commands: u64,
    /// The time for which its loop was not idle, if that is known.
    pub(crate) busy: Option<Duration>,
}

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct TrafficReports {
    /// This node's last seconds: its totals at the beginning of each, and what was counted in it.
    own: VecDeque<(Totals, Traffic)>,
    last: Option<Totals>,
    /// The last report of each member, this node included.
    heard: BTreeMap<NodeId, (Time, Traffic)>,
}

impl TrafficReports {
    /// Takes in a node's report.
    pub(crate) fn hear(&mut self, now: Time, from: NodeId, mut report: Traffic) {
        report.crossings.truncate(CROSSINGS_MAX);
        report.busy_percent = report.busy_percent.map(|percent| percent.min(100));
        self.heard.insert(from, (now, report));
    }

    /// The sum over all members.
    pub(crate) fn of_cluster(&self) -> Traffic {
        Traffic::sum(self.heard.values().map(|(_, report)| report), 1)
    }

    pub(super) fn busy_percent(&self, node: NodeId) -> Option<u32> {
        self.heard.get(&node)?.1.busy_percent
    }

    /// Adds a second, and returns this node's report.
    fn add(&mut self, totals: Totals, crossings: Traffic) -> Traffic {
        let Some(before) = self.last.replace(totals) else { return Traffic::default() };
        if self.own.len() == SECONDS {
            self.own.pop_front();
        }
        // CONFIG RESETSTAT makes the total fall.
        self.own
            .push_back((before, Traffic { commands: totals.commands.saturating_sub(before.commands), ..crossings }));
        let (first, mut report) = (self.own[0].0, Traffic::sum(self.own.iter().map(|it| &it.1), self.own.len() as u64));
        report.crossings.truncate(CROSSINGS_MAX);
        let busy = totals.busy.zip(first.busy).map(|(now, then)| now.saturating_sub(then).as_micros() * 100);
        let percent = busy.and_then(|busy| busy.checked_div(totals.at.since(first.at).as_micros()));
        Traffic { busy_percent: percent.map(|percent| percent.min(100) as u32), ..report }
    }
}

impl Controller {
    /// Tells this node's traffic to all others. To be called once a second, with the crossings since the last call.
    pub(crate) fn report_traffic(&mut self, totals: Totals, crossings: Traffic, out: &mut Outbox) {
        let (report, registry) = (self.traffic.add(totals, crossings), self.membership.registry());
        let (method, body) = (TRAFFIC.number, TRAFFIC.encode(&report));
        out.extend(registry.peers().into_iter().map(|to| Output::Send { to, method, body: body.clone() }));
        self.traffic.hear(totals.at, NodeId(registry.own().node), report);
        self.traffic.heard.retain(|_, (at, _)| totals.at.since(*at).as_secs() < SECONDS as u64);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_has_the_means_of_the_last_seconds() {
        let mut reports = TrafficReports::default();
        let mut after = |second: u64, commands, busy_ms| {
            let totals =
                Totals { at: Time::from_millis(1000 * second), commands, busy: Some(Duration::from_millis(busy_ms)) };
            let report = reports.add(totals, Traffic { crossing: 10, ..Traffic::default() });
            (report.commands, report.crossing, report.busy_percent)
        };
        assert_eq!(after(1, 700, 700), (0, 0, None));
        assert_eq!(after(2, 1700, 1600), (1000, 10, Some(90)));
        assert_eq!(after(3, 1700, 1700), (500, 10, Some(50)));
        assert_eq!((4..=7).map(|second| after(second, 0, 1700)).last(), Some((0, 10, Some(2))));
    }
}
