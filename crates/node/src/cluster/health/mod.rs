//! [`Health`]: watches disks and clocks, exchanges reports on them, and moves leadership away from bad ones.
//!
//! ```text
//!  driver: set_space ─┐                         ┌─> hand leadership to a voter with a healthy disk
//!  oldest log write ──┴─> Disks ─REPORT──> leader ─> refuse growth, if no member has a healthy disk
//!                           └─> take no entries that grow, stand for no election
//! ```
//!
//! Every node reports the state of its disk to the other members of its ranges, once a second and on every change. A
//! leader whose disk stalls or is nearly full hands over to a voter that answers, has the log, and has a healthy disk.
//! Until then Raft commits with the followers' disks, so one slow disk delays no write.
//!
//! The reports also say whether a node is fit to lead more ranges: see [`Balance`].

mod balance;
mod clocks;
mod disks;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dstore_kv::Growth;
use dstore_raft::{NodeId, PeerStatus, Time};
use dstore_range::{ClockEstimate, RangeCommand, ReplicaStatus, SYSTEM_RANGE};
use dstore_storage::RangeId;
use dstore_wire::Now;
use dstore_wire::messages::{REPORT, Report};

use self::balance::Balance;
use self::clocks::Clocks;
pub(crate) use self::disks::Disks;
pub use self::disks::{DiskStatus, Space};
use super::membership::Registry;
use crate::cluster::store::Store;
use crate::output::{Outbox, Output};

/// A large write may take so much longer for each MiB. A healthy disk is faster than that, and another leader would need as long.
const TIME_PER_MEBIBYTE: Duration = Duration::from_millis(25);

/// Interval between disk reports while nothing changes.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between checks of the disk. A check looks at all replicas, so each hundred of them adds another interval, up to ten.
const CHECK_INTERVAL: Duration = Duration::from_millis(25);
/// Minimum time between attempts to hand over a range because of the disk: a failed attempt costs an election timeout without service.
const HAND_OVER_INTERVAL: Duration = Duration::from_secs(10);
/// A replica that lacks more entries, or has not applied them, gets no leadership for the sake of balance.
const BALANCE_LAG_MAX: u64 = 100;
/// How long the only voter of the system range waits for another node's clock after its start. Then it trusts its own.
const CLOCK_WAIT_MAX: Duration = Duration::from_secs(30);

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct Health {
    disks: Disks,
    clocks: Clocks,
    balance: Balance,
    /// When the clocks were first judged, and whether the log says that ranges wait for them.
    started_at: Option<Time>,
    has_told_of_wait: bool,
    next_check: Time,
    next_report: Time,
    /// When the last handover of each range began.
    handed_over_at: BTreeMap<RangeId, Time>,
    /// The ranges that this node serves: since when, and which writes they refuse.
    served: BTreeMap<RangeId, (Time, Option<Growth>)>,
}

impl Health {
    pub(crate) fn disks(&self) -> &Disks {
        &self.disks
    }

    /// The peers whose last report is not older than `age_max`.
    pub(super) fn contacts(&self, now: Time, age_max: Duration) -> Vec<NodeId> {
        self.clocks.last_reports().filter(|(_, at)| now.since(*at) <= age_max).map(|(node, _)| node).collect()
    }

    pub(crate) fn disk_status(&self) -> DiskStatus {
        let mut served = self.served.iter().filter(|(range, _)| **range != SYSTEM_RANGE);
        self.disks.status(served.find_map(|(_, (_, refusal))| Some(refusal.as_ref()?.why.clone())))
    }

    pub(crate) fn set_space(&mut self, now: Now, space: Space, free_bytes: u64, ranges: &impl Store, out: &mut Outbox) {
        if self.disks.set_space(now.mono, space, free_bytes) {
            self.report_to_all(now, ranges, out);
        }
    }

    /// Handles a member's report on its disk and clock.
    pub(crate) fn handle_report(
        &mut self,
        now: Now,
        from: NodeId,
        report: &Report,
        ranges: &mut impl Store,
    ) -> Option<Output> {
        if self.clocks.suggests_pause(now, from, report) {
            ranges.send_all(now, &RangeCommand::DropLease);
        }
        let wants_report = self.clocks.handle_report(now, from, report);
        self.disks.handle_report(now.mono, from, report);
        self.balance.handle_report(now.mono, from, report);
        self.update_verdicts(now, ranges);
        // Answer at once: a node should know its clock offset before it is asked to vote.
        wants_report.then(|| self.report_to(now, from))
    }

    /// Checks disk and clock, if that is due, and acts on their state. A node on probation holds its writes back itself.
    pub(super) fn check(
        &mut self,
        now: Now,
        is_on_probation: bool,
        registry: &Registry,
        ranges: &mut impl Store,
        out: &mut Outbox,
    ) {
        if now.mono < self.next_check {
            return;
        }
        self.next_check = now.mono + CHECK_INTERVAL * (1 + ranges.ids().count() as u32 / 100).min(10);
        let overdue = overdue_write(now.mono, ranges).filter(|_| !is_on_probation);
        if overdue.is_some() {
            self.disks.sample_writer(ranges.log().is_writer_runnable());
        }
        if self.disks.detect_stall(now.mono, overdue) || now.mono >= self.next_report {
            self.report_to_all(now, ranges, out);
        }
        self.update_verdicts(now, ranges);
        let skew_ms = ranges.statuses().map(|replica| replica.verdict.skew_ms(now)).find(|ms| *ms != 0).unwrap_or(0);
        self.clocks.log_deviation(skew_ms);
        ranges
            .send_all(now, &RangeCommand::AvoidElections { is_stalled: self.disks.is_stalled(), strays: skew_ms != 0 });
        self.handed_over_at.retain(|_, at| now.mono.since(*at) < HAND_OVER_INTERVAL);
        self.served.retain(|range, _| ranges.status(*range).is_some());
        let served = ranges.served();
        for range in &served {
            self.maybe_hand_over(now, *range, ranges);
        }
        let ids = BTreeSet::from_iter(served.into_iter().chain(self.served.keys().copied()));
        self.update_refusals(now, ids, registry, ranges);
        self.update_fitness(now.mono, skew_ms != 0, ranges);
    }

    /// An operator has moved this node's leaders: no node moves any for balance for a while.
    pub(super) fn pause_balance(&mut self, now: Now, ranges: &impl Store, out: &mut Outbox) {
        self.balance.pause(now.mono);
        self.report_to_all(now, ranges, out);
    }

    /// This node stops, and wants no leadership.
    pub(crate) fn retire(&mut self, now: Now, ranges: &impl Store, out: &mut Outbox) {
        if self.balance.retire() {
            self.report_to_all(now, ranges, out);
        }
    }

    pub(super) fn is_balance_paused(&self, now: Time) -> bool {
        self.balance.is_paused(now)
    }

    /// Whether a peer, or else this node, is fit to lead more.
    pub(super) fn takes_leadership(&self, now: Time, peer: Option<NodeId>) -> bool {
        peer.map_or_else(|| self.balance.offers(now), |peer| self.balance.has_offer(now, peer))
    }

    /// Notes whether this node is fit to lead more.
    fn update_fitness(&mut self, now: Time, strays: bool, ranges: &impl Store) {
        let is_healthy = !strays && !self.disks.is_stalled() && self.disks.space() == Space::Ample;
        self.balance.set_fit(now, is_healthy && ranges.is_caught_up(now, BALANCE_LAG_MAX));
    }

    /// Hands over a range as the planner says, if the successor can take it now.
    pub(super) fn hand_over(
        &mut self,
        now: Now,
        range: RangeId,
        to: NodeId,
        registry: &Registry,
        ranges: &mut impl Store,
    ) {
        let Some((replica, term)) = ranges.status(range).and_then(|replica| Some((replica, replica.serving?))) else {
            return;
        };
        if self.successors(now.mono, &replica, registry, ranges).contains(&to)
            && self.balance.try_handover(now.mono, range, term)
            && let Ok(to) = ranges.hand_over(now, range, Some(to))
        {
            tracing::info!("range {range}: transferring leadership to node {to:016x}, as planned");
        }
    }

    /// The voters that can take a range for the sake of balance.
    fn successors(
        &self,
        now: Time,
        replica: &ReplicaStatus<'_>,
        registry: &Registry,
        ranges: &impl Store,
    ) -> Vec<NodeId> {
        let is_compared = replica.check.is_some_and(|check| !check.finished);
        let is_reshaped = replica.shape.is_some_and(|shape| shape.phase.is_some());
        if replica.serving.is_none() || is_compared || is_reshaped {
            return Vec::new();
        }
        let Some(status) = ranges.raft_status(replica.id) else { return Vec::new() };
        let is_fit = |peer: &&PeerStatus| {
            let follows = now.since(peer.heard_at) <= ranges.limits().lease
                && peer.matched.0 + BALANCE_LAG_MAX >= status.last.index.0;
            let stays = replica.members.is_settled_voter(peer.id) && !registry.is_removed(peer.id);
            follows && stays && self.balance.has_offer(now, peer.id)
        };
        status.peers.iter().filter(is_fit).map(|peer| peer.id).collect()
    }

    /// Gives each range the verdict of its voters' clocks. Fewer than three cannot outvote a clock, so other nodes judge for them.
    pub(crate) fn update_verdicts(&mut self, now: Now, ranges: &mut impl Store) {
        let (me, mut verdicts, mut changed) = (ranges.me(), BTreeMap::new(), Vec::new());
        let for_few = self.verdict_for_few(now.mono, ranges);
        for replica in ranges.statuses() {
            let voters = replica.members.voters();
            let verdict = match &for_few {
                // The stamps of the system range reach no key.
                Some(few) if voters.len() < 3 && !(few.awaits_peer_comparison() && replica.id == SYSTEM_RANGE) => {
                    few.clone()
                }
                _ => {
                    if !verdicts.contains_key(voters) {
                        verdicts.insert(voters.to_vec(), self.clocks.verdict(now.mono, voters, me));
                    }
                    verdicts[voters].clone()
                }
            };
            changed.extend((verdict != *replica.verdict).then_some((replica.id, verdict)));
        }
        for (range, verdict) in changed {
            ranges.send(now, range, RangeCommand::SetClockEstimate(verdict));
        }
    }

    /// The verdict of the system range's voters, or of all nodes if those are fewer than three. None if no other node can judge.
    fn verdict_for_few(&mut self, now: Time, ranges: &impl Store) -> Option<ClockEstimate> {
        let waited = now.since(*self.started_at.get_or_insert(now));
        let (me, core) = (ranges.me(), ranges.status(SYSTEM_RANGE)?.members);
        let judges = if core.voters().len() >= 3 { core.voters().to_vec() } else { Vec::from_iter(core.members()) };

        if judges.len() < 2 {
            return None;
        }
        // A node that decides alone on the members must come up in the end, so that the others can be removed if they are lost.
        let may_wait = core.voters() != [me] || waited < CLOCK_WAIT_MAX;
        let verdict = self.clocks.verdict_for_few(now, &judges, me, may_wait);
        let waits = |replica: ReplicaStatus<'_>| {
            replica.verdict.awaits_peer_comparison() && replica.leads && replica.serving.is_none()
        };
        if verdict.awaits_peer_comparison()
            && waited >= REPORT_INTERVAL
            && !self.has_told_of_wait
            && ranges.statuses().any(waits)
        {
            self.has_told_of_wait = true;
            tracing::warn!(
                "ranges with fewer than three voters wait until this node has compared its clock with another node's"
            );
        }
        Some(verdict)
    }

    /// A range has another leader, which needs a report. Those that change at the same moment share one.
    pub(super) fn report_to_new_leader(&mut self, now: Now, ranges: &impl Store, out: &mut Outbox) {
        if self.next_report != now.mono + REPORT_INTERVAL {
            self.report_to_all(now, ranges, out);
        }
    }

    pub(super) fn report_to_all(&mut self, now: Now, ranges: &impl Store, out: &mut Outbox) {
        self.next_report = now.mono + REPORT_INTERVAL;
        let others = ranges.nodes().into_iter().filter(|node| *node != ranges.me());
        out.extend(others.map(|node| self.report_to(now, node)));
    }

    /// The report on this node's disk and clock for one node.
    pub(super) fn report_to(&self, now: Now, to: NodeId) -> Output {
        let mut report =
            Report { space: self.disks.space() as u32, stalled: self.disks.is_stalled(), ..Report::default() };
        self.clocks.fill_report(now, to, &mut report);
        self.balance.fill_report(now.mono, &mut report);
        Output::Send { to, method: REPORT.number, body: REPORT.encode(&report) }
    }

    /// Hands over a range if this node's disk or clock is bad and another voter's are good.
    fn maybe_hand_over(&mut self, now: Now, range: RangeId, ranges: &mut impl Store) {
        let Some(replica) = ranges.status(range) else { return };
        let stalled = self.disks.is_stalled();
        let for_disk = stalled || self.disks.space() > Space::Ample;
        let tried = self.handed_over_at.contains_key(&range);
        if tried || !(for_disk || replica.verdict.skew_ms(now) != 0) {
            return;
        }
        let eligible = |peer: &PeerStatus| {
            let answers = now.mono.since(peer.heard_at) <= ranges.limits().lease;
            // If the clock is the only reason, the successor's clock must be right.
            answers && (for_disk || self.clocks.agrees(now, peer.id, replica.verdict))
        };
        let Some(to) = ranges.raft_status(range).and_then(|status| self.disks.successor(now.mono, &status, eligible))
        else {
            return;
        };
        let Ok(to) = ranges.hand_over(now, range, Some(to)) else { return };
        let why = if for_disk {
            mark!(GivenAwayForDisk);
            match (stalled, self.disks.is_writer_starved()) {
                (true, true) => "this node lacks processor time",
                (true, false) => "this node's disk does not respond",
                (false, _) => "this node's disk is nearly full",
            }
        } else {
            mark!(GivenAwayForClock);
            "this node's clock differs from the others'"
        };
        tracing::warn!("range {range}: transferring leadership to node {to:016x}, because {why}");
        self.handed_over_at.insert(range, now.mono);
    }

    /// Sets which writes are refused in these ranges, if they are served here.
    pub(super) fn update_refusals(
        &mut self,
        now: Now,
        ids: impl IntoIterator<Item = RangeId>,
        registry: &Registry,
        ranges: &mut impl Store,
    ) {
        for range in ids {
            let before = self.served.remove(&range);
            let growth = match ranges.raft_status(range).filter(|_| ranges.serves(range)) {
                Some(status) => {
                    let (since, before) = before.unwrap_or((now.mono, None));
                    let name = |node| registry.name_for_clients(node);
                    let refusal = self.disks.refusal(now.mono, &status, since, name);
                    self.served.insert(range, (since, refusal.clone()));
                    match (&before, &refusal) {
                        _ if before == refusal => continue,
                        (None, Some(new)) => {
                            tracing::warn!("range {range}: writes that add data are refused: {}", new.why)
                        }
                        (Some(_), None) => tracing::info!("range {range}: writes that add data are accepted again"),
                        _ => {}
                    }
                    refusal
                }
                None if before.is_some() => None,
                None => continue,
            };
            ranges.send(now, range, RangeCommand::SetGrowth(growth));
        }
    }
}

/// The start of the oldest write to the log, if it has taken too long.
fn overdue_write(now: Time, ranges: &impl Store) -> Option<Time> {
    // A small write may share its sync with a large one, also of another range.
    let mebibytes = ranges.statuses().map(|replica| replica.largest_write_bytes >> 20).max().unwrap_or(0);
    let allowed = ranges.limits().disk_stall + TIME_PER_MEBIBYTE * u32::try_from(mebibytes).unwrap_or(u32::MAX);
    ranges.statuses().filter_map(|replica| replica.oldest_write).min().filter(|since| now.since(*since) > allowed)
}
