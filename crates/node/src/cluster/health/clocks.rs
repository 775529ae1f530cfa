//! [`Clocks`]: estimates of other nodes' clocks, and whether this node's clock strays from them.
//!
//! Stamps of the log never fall. A stamp from a clock that is an hour ahead would let every key expire an hour early,
//! and then none for an hour. So nodes exchange their dates once a second, in the report on their disks. The offset
//! between two clocks is known to within one round trip (as in NTP, RFC 5905), however long messages take:
//!
//! ```text
//!  this node ──its monotonic clock──> the other ──its date, and what this node's monotonic clock shows at least by now──> this node
//! ```
//!
//! For each clock we keep its *epoch*: its date when this node's monotonic clock was 0. So a jump of this node's own
//! date shows at once, before any other node reports.
//!
//! What must hold:
//!
//! 1. A clock strays if the clocks of more than half of the voters are certainly more than [`CLOCK_SKEW_MS_MAX`] behind it, or
//!    more than [`CLOCK_SKEW_MS_MAX`] ahead. So at least one voter never strays, and in a cluster of one or two no node does.
//! 2. A node whose clock strays stamps its entries by the other clocks, and does not lead while another node can.
//! 3. A range with fewer than three voters cannot outvote a clock, and may have a leader before any report has come. So other nodes
//!    [judge](Clocks::verdict_for_few) for it, and it serves only after one of them was heard.

use std::collections::BTreeMap;

use dstore_raft::{NodeId, Time};
use dstore_range::{CLOCK_SKEW_MS_MAX, ClockEstimate, monotonic_ms, own_wall_clock_offset_ms};
use dstore_wire::Now;
use dstore_wire::messages::Report;

/// Later dates are rejected as invalid. This is in the 23rd century; stamps have room for more.
const DATE_MS_MAX: i64 = 1 << 43;

/// The rates of two clocks differ by at most one part in this many.
const DRIFT: i64 = 1000;

/// Delays of reports usually differ by less than this.
const JITTER_MS: u64 = 100;

/// A peer whose clock runs faster overestimates this node's monotonic clock, but by less than this.
const OVERESTIMATE_MS_MAX: i64 = 500;

/// What this node knows of other nodes' clocks.
#[derive(Debug, Default)]
pub(super) struct Clocks {
    peers: BTreeMap<NodeId, PeerClock>,
    /// The deviation of this node's clock that was last logged; 0 if none.
    logged_ms: i64,
}

/// Another node's clock.
#[derive(Clone, Copy, Debug)]
struct PeerClock {
    /// Bounds of its epoch at the time `received_at`.
    epoch_ms: (i64, i64),
    received_at: Time,
    /// Its monotonic clock in its last report.
    sent_ms: u64,
}

impl PeerClock {
    /// The bounds of its epoch now; they widen with clock drift.
    fn epoch_at(&self, now: Time) -> (i64, i64) {
        let drift_ms = monotonic_ms(now).saturating_sub(monotonic_ms(self.received_at)) / DRIFT;
        (self.epoch_ms.0.saturating_sub(drift_ms), self.epoch_ms.1.saturating_add(drift_ms))
    }
}

impl Clocks {
    /// Fills in the date fields of a report to a node.
    pub(super) fn fill_report(&self, now: Now, to: NodeId, report: &mut Report) {
        report.date_ms = now.wall_ms();
        report.sent_ms = monotonic_ms(now.mono) as u64;
        let heard = self
            .peers
            .get(&to)
            .map(|other| other.sent_ms.saturating_add(now.mono.since(other.received_at).as_millis() as u64));
        report.heard_ms = heard.unwrap_or(0);
    }

    /// When the last report of each node came.
    pub(super) fn last_reports(&self) -> impl Iterator<Item = (NodeId, Time)> {
        self.peers.iter().map(|(node, clock)| (*node, clock.received_at))
    }

    /// Whether more time has passed for a node than here since its last report. Then this machine may have been paused.
    pub(super) fn suggests_pause(&self, now: Now, from: NodeId, report: &Report) -> bool {
        self.peers.get(&from).is_some_and(|other| {
            report.sent_ms.saturating_sub(other.sent_ms)
                > now.mono.since(other.received_at).as_millis() as u64 + JITTER_MS
        })
    }

    /// Takes in the date fields of a node's report. True if the node should get a report at
    /// once: one of the two has just started, and an offset is known only after each has heard the other.
    pub(super) fn handle_report(&mut self, now: Now, from: NodeId, report: &Report) -> bool {
        let Report { date_ms, sent_ms, heard_ms, .. } = *report;
        let (Ok(date_ms), Ok(heard_ms)) = (i64::try_from(date_ms), i64::try_from(heard_ms)) else { return false };
        if date_ms == 0 || date_ms > DATE_MS_MAX {
            return false;
        }
        let now_ms = monotonic_ms(now.mono);
        let is_from_before_reboot = heard_ms > now_ms + OVERESTIMATE_MS_MAX;
        let latest = if heard_ms == 0 || is_from_before_reboot { i64::MAX } else { date_ms - heard_ms.min(now_ms) };
        let reported = (date_ms - now_ms - 1, latest);
        let known = self.peers.get(&from).map(|other| other.epoch_at(now.mono));
        let both = known.map(|known| (known.0.max(reported.0), known.1.min(reported.1)));
        // If the bounds do not overlap, the other clock was set.
        let epoch_ms = both.filter(|both| both.0 <= both.1).unwrap_or(reported);
        self.peers.insert(from, PeerClock { epoch_ms, received_at: now.mono, sent_ms });
        heard_ms == 0 || known.is_none()
    }

    /// Computes the verdict of the voters other than `me`.
    pub(super) fn verdict(&self, now: Time, voters: &[NodeId], me: NodeId) -> ClockEstimate {
        let others = voters.iter().filter(|voter| **voter != me);
        let epochs: Vec<(i64, i64)> =
            others.filter_map(|voter| self.peers.get(voter)).map(|other| other.epoch_at(now)).collect();
        let majority = voters.len() / 2;
        let mut earliest: Vec<i64> = epochs.iter().map(|epoch| epoch.0).collect();
        earliest.sort_unstable_by(|a, b| b.cmp(a));
        let mut latest: Vec<i64> = epochs.iter().map(|epoch| epoch.1).collect();
        latest.sort_unstable();
        let epoch_ms =
            (earliest.get(majority).copied().unwrap_or(i64::MIN), latest.get(majority).copied().unwrap_or(i64::MAX));
        latest.retain(|epoch| *epoch < i64::MAX);
        let is_silent = voters.len() > 2 && latest.len() + 1 < voters.len();
        let heard_ms = if is_silent { latest } else { Vec::new() };
        ClockEstimate::new(epoch_ms, heard_ms)
    }

    /// The verdict for a range with fewer than three voters, by the clocks of `judges`. With `may_wait`, it is pending until one is heard.
    pub(super) fn verdict_for_few(&self, now: Time, judges: &[NodeId], me: NodeId, may_wait: bool) -> ClockEstimate {
        let others = judges.iter().filter(|judge| **judge != me).filter_map(|judge| self.peers.get(judge));
        let heard_ms = Vec::from_iter(others.map(|other| other.epoch_at(now).1).filter(|epoch| *epoch < i64::MAX));
        if heard_ms.is_empty() && may_wait {
            ClockEstimate::unchecked()
        } else if judges.len() == 2 {
            // Neither of two clocks strays. If they differ, the log decides, so that the later one cannot expire the other's keys.
            ClockEstimate::new((i64::MIN, i64::MAX), heard_ms)
        } else {
            self.verdict(now, judges, me)
        }
    }

    /// Logs when this node's clock begins or ceases to stray. `skew_ms` is its deviation, 0 if it does not stray.
    pub(super) fn log_deviation(&mut self, skew_ms: i64) {
        match (std::mem::replace(&mut self.logged_ms, skew_ms), skew_ms) {
            (0, 0) => {}
            (_, 0) => tracing::info!("the clock of this node agrees with those of the others again"),
            (0, _) => {
                mark!(ClockStrays);
                let (seconds, side) =
                    (skew_ms.unsigned_abs() as f64 / 1000.0, if skew_ms > 0 { "ahead of" } else { "behind" });
                tracing::warn!(
                    "the clock of this node is {seconds:.1} s {side} those of most voters, and should differ by no more than {} s: \
                     others lead while they can, and date what is written",
                    CLOCK_SKEW_MS_MAX / 1000
                );
            }
            _ => {}
        }
    }

    /// Whether another node's clock agrees with most voters of a range.
    pub(super) fn agrees(&self, now: Now, node: NodeId, verdict: &ClockEstimate) -> bool {
        let date = own_wall_clock_offset_ms(now) - verdict.skew_ms(now);
        let epoch = self.peers.get(&node).map(|other| other.epoch_at(now.mono));
        epoch.is_some_and(|(earliest, latest)| {
            earliest <= date.saturating_add(CLOCK_SKEW_MS_MAX) && date.saturating_sub(CLOCK_SKEW_MS_MAX) <= latest
        })
    }
}

#[cfg(test)]
mod tests {
    use dstore_storage::layout::Stamp;

    use super::*;

    const HOUR_MS: u64 = 3_600_000;
    const VOTERS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

    /// A test node with its own clocks and its estimates of the others'.
    struct Machine {
        id: u64,
        date_ms: u64,
        monotonic_ms: u64,
        clocks: Clocks,
    }

    fn machine(id: u64, date_ms: u64) -> Machine {
        Machine { id, date_ms, monotonic_ms: 1000 * id, clocks: Clocks::default() }
    }

    impl Machine {
        /// Its clocks this long after the beginning.
        fn at(&self, ms: u64) -> Now {
            Now { wall_us: (self.date_ms + ms) * 1000, mono: Time::from_millis(self.monotonic_ms + ms) }
        }

        fn verdict(&self, ms: u64, voters: &[NodeId]) -> ClockEstimate {
            self.clocks.verdict(self.at(ms).mono, voters, NodeId(self.id))
        }

        fn skew_ms(&self, ms: u64) -> i64 {
            self.verdict(ms, &VOTERS).skew_ms(self.at(ms))
        }

        fn date_ms(&self, ms: u64, last_ms: u64) -> u64 {
            self.verdict(ms, &VOTERS).corrected_wall_clock_ms(self.at(ms), Stamp::from_ms(last_ms))
        }
    }

    /// One node reports to the other; the report takes `delay_ms` to arrive.
    fn report(from: &Machine, to: &mut Machine, ms: u64, delay_ms: u64) {
        let mut report = Report::default();
        from.clocks.fill_report(from.at(ms), NodeId(to.id), &mut report);
        to.clocks.handle_report(to.at(ms + delay_ms), NodeId(from.id), &report);
    }

    /// Every node reports to every other, twice, starting at `ms`.
    fn exchange_reports(nodes: &mut [Machine], ms: u64, delay_ms: u64) {
        for round in 0..2 {
            for from in 0..nodes.len() {
                for to in (0..nodes.len()).filter(|to| *to != from) {
                    let speaker = Machine {
                        clocks: Clocks { peers: nodes[from].clocks.peers.clone(), logged_ms: 0 },
                        ..nodes[from]
                    };
                    report(&speaker, &mut nodes[to], ms + round * 2 * delay_ms, delay_ms);
                }
            }
        }
    }

    #[test]
    fn of_three_the_odd_one_strays_and_dates_by_the_others() {
        for (odd_ms, sign) in [(9 * HOUR_MS, 1), (7 * HOUR_MS, -1)] {
            let mut nodes = [machine(1, odd_ms), machine(2, 8 * HOUR_MS), machine(3, 8 * HOUR_MS + 50)];
            assert_eq!(nodes[0].skew_ms(0), 0, "nobody has said anything");
            exchange_reports(&mut nodes, 0, 10);
            let skew_ms = nodes[0].skew_ms(100);
            assert!((skew_ms - sign * HOUR_MS as i64).abs() < 200, "{skew_ms}");
            assert!(nodes[0].date_ms(100, 1).abs_diff(8 * HOUR_MS + 100) < 200);
            assert_eq!([nodes[1].skew_ms(100), nodes[2].skew_ms(100)], [0, 0]);
            assert_eq!(nodes[1].date_ms(100, 1), 8 * HOUR_MS + 100, "its own date, to the millisecond");
        }
    }

    #[test]
    fn a_node_with_the_slowest_clock_gets_a_verdict() {
        let (mut slow, mut fast) = (machine(1, HOUR_MS), machine(2, HOUR_MS));
        report(&slow, &mut fast, 0, 0);
        fast.monotonic_ms += 20;
        report(&fast, &mut slow, 1000, 0);
        assert!(!slow.clocks.verdict_for_few(slow.at(1000).mono, &VOTERS, NodeId(1), true).awaits_peer_comparison());
    }

    #[test]
    fn a_jump_shows_before_anybody_has_said_anything() {
        let mut nodes = [machine(1, HOUR_MS), machine(2, HOUR_MS), machine(3, HOUR_MS)];
        exchange_reports(&mut nodes, 0, 10);
        nodes[0].date_ms += HOUR_MS;
        assert!(nodes[0].skew_ms(5000) > 3_500_000);
        assert!(nodes[0].date_ms(5000, 1).abs_diff(HOUR_MS + 5000) < 200);
        // If the other two jump as well, the first jump was right.
        nodes[1].date_ms += HOUR_MS;
        nodes[2].date_ms += HOUR_MS;
        exchange_reports(&mut nodes, 6000, 10);
        assert_eq!(nodes[0].skew_ms(6100), 0);
    }

    #[test]
    fn slow_messages_make_nobody_stray() {
        let mut nodes = [machine(1, HOUR_MS), machine(2, HOUR_MS), machine(3, HOUR_MS)];
        exchange_reports(&mut nodes, 0, 60_000);
        for node in &nodes {
            assert_eq!(node.skew_ms(300_000), 0);
            assert_eq!(node.date_ms(300_000, 1), HOUR_MS + 300_000);
        }
    }

    #[test]
    fn nobody_strays_in_a_cluster_of_two_and_somebody_does_not_where_all_differ() {
        let mut nodes = [machine(1, HOUR_MS), machine(2, 2 * HOUR_MS), machine(3, 3 * HOUR_MS)];
        exchange_reports(&mut nodes, 0, 10);
        for node in &nodes[..2] {
            assert_eq!(node.verdict(100, &VOTERS[..2]).skew_ms(node.at(100)), 0);
            assert_eq!(
                node.verdict(100, &VOTERS[..2]).corrected_wall_clock_ms(node.at(100), Stamp::ZERO),
                node.date_ms + 100
            );
        }
        assert!(nodes[0].skew_ms(100) < 0 && nodes[1].skew_ms(100) == 0 && nodes[2].skew_ms(100) > 0);
    }

    #[test]
    fn while_the_third_is_silent_the_log_speaks_for_it() {
        let mut nodes = [machine(1, 9 * HOUR_MS), machine(2, 8 * HOUR_MS)];
        exchange_reports(&mut nodes, 0, 10);
        let logged = 8 * HOUR_MS - 5000;
        assert!(nodes[0].date_ms(100, logged).abs_diff(8 * HOUR_MS + 100) < 200, "its own may be an hour ahead");
        assert_eq!(nodes[1].date_ms(100, logged), 8 * HOUR_MS + 100);
        let logged = 9 * HOUR_MS - 500;
        assert_eq!(nodes[0].date_ms(100, logged), 9 * HOUR_MS + 100, "the other is behind the log");
        assert!(nodes[1].date_ms(100, logged).abs_diff(9 * HOUR_MS + 100) < 200);
    }

    #[test]
    fn a_log_that_is_seconds_ahead_does_not_speak_for_a_clock_that_is_an_hour_ahead() {
        let mut nodes = [machine(1, 9 * HOUR_MS), machine(2, 8 * HOUR_MS)];
        exchange_reports(&mut nodes, 0, 10);
        for ahead_ms in [2500, 60_000] {
            assert!(nodes[0].date_ms(100, 8 * HOUR_MS + ahead_ms).abs_diff(8 * HOUR_MS + 100) < 200);
            assert_eq!(nodes[1].date_ms(100, 8 * HOUR_MS + ahead_ms), 8 * HOUR_MS + 100);
        }
    }

    #[test]
    fn absurd_dates_do_no_harm() {
        let mut node = machine(1, HOUR_MS);
        for (date_ms, sent_ms, heard_ms) in
            [(u64::MAX, 1, 1), (i64::MAX as u64, u64::MAX, i64::MAX as u64), (1, 0, 1), (0, 5, 5)]
        {
            let reported = Report { date_ms, sent_ms, heard_ms, ..Report::default() };
            for from in [2, 3] {
                node.clocks.handle_report(node.at(0), NodeId(from), &reported);
                node.clocks.fill_report(node.at(HOUR_MS), NodeId(from), &mut Report::default());
            }
            let _any = (node.skew_ms(HOUR_MS), node.date_ms(HOUR_MS, 1));
        }
    }
}
