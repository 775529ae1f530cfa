//! The node's disk: free space, stalls, and how the cluster reacts to them.
//!
//! ```text
//!  driver: set_space ─┐                         ┌─> hand leadership to a voter with a healthy disk
//!  oldest log write ──┴─> Disk ──REPORT──> leader ─> refuse growth, if no member has a healthy disk
//!                           └─> take no entries that grow, stand for no election
//! ```
//!
//! Every node reports the state of its disk to the other members of its ranges, once a second and on every change. A
//! leader whose disk stalls or is nearly full hands over to a voter that answers, has the log, and has a healthy disk.
//! Until then Raft commits with the followers' disks, so one slow disk delays no write.
//!
//! What must hold:
//!
//! 1. A disk is *stalled* when its oldest write has been in progress for longer than a limit, which grows with the largest write.
//!    It stays stalled until no write has been that old for a while. Otherwise a merely slow disk would make leadership flap.
//! 2. A leader refuses writes that grow the data ([`CommandFlags::DENYOOM`]) while its own disk is [`Space::Low`] and no other
//!    node takes over, or while fewer voters than a quorum have space. Reads, deletes and the removal of expired keys continue.
//! 3. A follower at [`Space::Critical`] drops entries that grow the data; to consensus this looks like message loss. It
//!    answers heartbeats and accepts deletes, so a cluster whose disks are all full can still be emptied.
//! 4. All of this follows from the current state: once space returns or the disk recovers, nothing has to be reset.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dstore_kv::Growth;
use dstore_raft::{Body, EntryKind, Message, Status, Time};
use dstore_range::{Entry, Event, SYSTEM_RANGE};
use dstore_rpc::NodeId;
use dstore_storage::layout::key;
use dstore_storage::{Engine, RangeId, WriteOp};
use dstore_wire::Now;
use dstore_wire::messages::{REPORT, Report};

use super::Governor;
use crate::disk::{DiskStatus, Heard, Served, Space, Stall};
use crate::output::Output;

/// A large write may take so much longer for each MiB. A healthy disk is faster than that, and another leader would need as long.
const TIME_PER_MEBIBYTE: Duration = Duration::from_millis(25);

/// Interval between disk reports while nothing changes.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// A stalled disk counts as healthy again after this long without an overdue write.
const CALM: Duration = Duration::from_secs(1);
/// Interval between checks of the disk.
const LOOK_INTERVAL: Duration = Duration::from_millis(25);
/// Minimum time between attempts to hand over a range because of the disk: a failed attempt costs an election timeout without service.
const HAND_OVER_INTERVAL: Duration = Duration::from_secs(10);
/// How long a leader with low space looks for a successor before it refuses writes. Reports come within a second.
const SEARCH: Duration = Duration::from_secs(2);
/// The same at critical space.
const SEARCH_CRITICAL: Duration = Duration::from_millis(500);
/// A node that was silent for this long counts as away; until then its last report counts. Longer than a restart takes.
const AWAY_AFTER: Duration = Duration::from_secs(10);
/// A successor may lack this many entries when a non-urgent handover begins.
const LACKING_MAX: u64 = 1000;

impl<E: Engine> Governor<E> {
    /// Takes in the free space on the filesystem of log and data.
    pub(crate) fn set_space(&mut self, now: Now, space: Space, free_bytes: u64) {
        self.disk.free_bytes = Some(free_bytes);
        let before = std::mem::replace(&mut self.disk.space, space);
        if before == space {
            return;
        }
        if before == Space::Ample {
            self.disk.short_since = now.mono;
        }
        let free = free_bytes >> 20;
        match space {
            Space::Ample => tracing::info!("there is room on the disk again: {free} MiB are free"),
            Space::Low => tracing::warn!("the disk is nearly full: {free} MiB are free"),
            Space::Critical => {
                tracing::error!("the disk is full, {free} MiB are free: only commands that remove data are accepted");
            }
        }
        self.tell_disk(now);
    }

    /// The state of this node's disk, for operators.
    pub(crate) fn disk_status(&self) -> DiskStatus {
        let mut served = self.disk.served.iter().filter(|(range, _)| **range != SYSTEM_RANGE);
        DiskStatus {
            space: self.disk.space,
            free_bytes: self.disk.free_bytes,
            stalled: self.disk.is_stalled(),
            refuses: served.find_map(|(_, served)| Some(served.refusal.as_ref()?.why.clone())),
        }
    }

    /// Handles a peer's report on its disk and clock.
    pub(crate) fn note_report(&mut self, now: Now, from: NodeId, report: &Report) {
        if self.roster.get(from.0).is_some() {
            if self.dates.suggests_pause(now, from.0, report) {
                self.ranges.iter_mut().for_each(|here| here.drop_lease());
            }
            if self.dates.hear(now, from.0, report) {
                // Answer first: a node should know its clock offset before it is asked to vote.
                self.report_to(now, from);
            }
            self.judge_dates(now);
            let Report { space, stalled, .. } = *report;
            let space = match space {
                0 => Space::Ample,
                1 => Space::Low,
                _ => Space::Critical,
            };
            self.disk.heard.insert(from.0, Heard { space, stalled, at: now.mono });
        }
    }

    /// Checks the disk and acts on its state.
    pub(crate) fn check_disk(&mut self, now: Now) {
        if now.mono < self.disk.next_look {
            return;
        }
        self.disk.next_look = now.mono + LOOK_INTERVAL;
        self.watch_writes(now);
        self.judge_dates(now);
        let (stalled, strays) = (self.disk.is_stalled(), self.watch_date(now));
        for here in self.ranges.iter_mut() {
            here.hold_back(stalled, strays);
        }
        if now.mono >= self.disk.next_report {
            self.tell_disk(now);
        }
        for range in self.led() {
            self.maybe_give_away(now, range);
        }
        self.judge_growth(now);
    }

    /// Leadership has changed: re-evaluates what this node refuses, and reports the disk to the new leader.
    pub(crate) fn disk_event(&mut self, now: Now, event: &Event) {
        match event {
            Event::Serving | Event::Lost => self.judge_growth(now),
            Event::Leadership => self.tell_disk(now),
            _ => {}
        }
    }

    /// Detects that the disk has stalled, and that it has recovered.
    fn watch_writes(&mut self, now: Now) {
        // A small write may share its sync with a large one, also of another range.
        let mebibytes = self.ranges.iter().map(|here| here.largest_write_bytes() >> 20).max().unwrap_or(0);
        let allowed = self.limits.disk_stall + TIME_PER_MEBIBYTE * u32::try_from(mebibytes).unwrap_or(u32::MAX);
        let oldest = self.ranges.iter().filter_map(|here| here.oldest_write()).min();
        let late = oldest.filter(|since| now.mono.since(*since) > allowed);
        // If only this loop was delayed, the completion of the write is already queued. So a write must be overdue at two checks in a row.
        let before = std::mem::replace(&mut self.disk.late, late);
        let late = late.filter(|_| before == late);
        match (&mut self.disk.stall, late) {
            (Some(stall), Some(_)) => stall.last_seen = now.mono,
            (None, Some(since)) => {
                mark!(DiskStalled);
                let ms = now.mono.since(since).as_millis();
                tracing::warn!("the disk does not respond: a write to the log has taken {ms} ms so far");
                self.disk.stall = Some(Stall { since, last_seen: now.mono });
                self.tell_disk(now);
            }
            (Some(stall), None) if now.mono.since(stall.last_seen) > CALM => {
                let ms = stall.last_seen.since(stall.since).as_millis();
                tracing::info!("the disk responds again, after {ms} ms");
                self.disk.stall = None;
                self.tell_disk(now);
            }
            _ => {}
        }
    }

    /// Reports this node's disk and date to the other members.
    fn tell_disk(&mut self, now: Now) {
        self.disk.next_report = now.mono + REPORT_INTERVAL;
        let leaders = self.ranges.iter().filter_map(|here| here.leader()).map(|(leader, _)| leader.0);
        let members = self.ranges.iter().flat_map(|here| here.members().members());
        let mut others: BTreeSet<u64> = members.map(|member| member.0).chain(leaders).collect();
        others.remove(&self.identity.node.0);
        others.into_iter().for_each(|other| self.report_to(now, NodeId(other)));
    }

    /// Reports this node's disk and date to one node.
    pub(crate) fn report_to(&mut self, now: Now, to: NodeId) {
        let stalled = self.disk.is_stalled();
        let mut report = Report { space: self.disk.space as u32, stalled, ..Report::default() };
        self.dates.tell(now, to.0, &mut report);
        let (method, body) = (REPORT.number, REPORT.encode(&report));
        self.outputs.push_back(Output::Send { to, method, body });
    }

    /// Hands over a range if this node's disk or clock is bad and another voter's are good.
    fn maybe_give_away(&mut self, now: Now, range: RangeId) {
        let (stalled, short) = (self.disk.is_stalled(), self.disk.space > Space::Ample);
        let strays = self.ranges.get(range).is_some_and(|here| here.verdict().stray_ms(now) != 0);
        let tried = self.disk.given_away.get(&range).is_some_and(|at| now.mono.since(*at) < HAND_OVER_INTERVAL);
        if tried || !(stalled || short || strays) {
            return;
        }
        let Some(to) = self.successor(now, range) else { return };
        match self.hand_over_range(now, range, Some(to)) {
            Ok(to) => {
                let why = if stalled || short {
                    mark!(GivenAwayForDisk);
                    if stalled { "this node's disk does not respond" } else { "this node's disk is nearly full" }
                } else {
                    mark!(GivenAwayForClock);
                    "this node's clock differs from the others'"
                };
                tracing::warn!("range {range}: transferring leadership to node {to:016x}, because {why}");
                self.disk.given_away.insert(range, now.mono);
            }
            Err(error) => tracing::debug!("range {range}: keeping leadership: {error}"),
        }
    }

    /// The best voter to lead a range instead of this node.
    fn successor(&self, now: Now, range: RangeId) -> Option<u64> {
        let here = self.ranges.get(range)?;
        here.serving()?;
        let status = here.status();
        let stalled = self.disk.is_stalled();
        let is_ready = |peer: &&dstore_raft::PeerStatus| {
            let answers = now.mono.since(peer.heard_at) <= self.limits.lease;
            // While writes wait for this disk, a peer that has acknowledged more than this disk has a working one.
            let moves = !stalled || status.durable == status.last.index || peer.matched > status.durable;
            let has_log = peer.matched >= status.commit || status.last.index.0 - peer.matched.0 <= LACKING_MAX;
            peer.is_voter && answers && moves && has_log
        };
        let is_well = |peer: &&dstore_raft::PeerStatus| match self.disk.heard(now.mono, peer.id.0) {
            Some(heard) => !heard.stalled && heard.space == Space::Ample,
            // An older version may not report. That is good enough to escape a stall.
            None => stalled,
        };
        // If the clock is the only reason, the successor's clock must be right.
        let for_clock = !stalled && self.disk.space == Space::Ample;
        let is_dated =
            |peer: &&dstore_raft::PeerStatus| !for_clock || self.dates.agrees(now, peer.id.0, here.verdict());
        let ready = status.peers.iter().filter(is_ready).filter(is_well).filter(is_dated);
        ready.max_by_key(|peer| (peer.matched, peer.heard_at)).map(|peer| peer.id.0)
    }

    /// Decides which writes are refused in the ranges that are served here.
    fn judge_growth(&mut self, now: Now) {
        let mut before = std::mem::take(&mut self.disk.served);
        let mut after = BTreeMap::new();
        for range in self.ranges.ids() {
            let Some(here) = self.ranges.get(range) else { continue };
            let was = before.remove(&range);
            if here.serving().is_none() {
                if was.is_some() {
                    self.set_growth(range, None);
                }
                continue;
            }
            let since = was.as_ref().map_or(now.mono, |was| was.since);
            let refusal = self.refusal(now, &here.status(), since);
            let was = was.and_then(|was| was.refusal);
            match (&was, &refusal) {
                (None, Some(now)) => tracing::warn!("range {range}: writes that add data are refused: {}", now.why),
                (Some(_), None) => tracing::info!("range {range}: writes that add data are accepted again"),
                _ => {}
            }
            if was != refusal {
                self.set_growth(range, refusal.clone());
            }
            after.insert(range, Served { since, refusal });
        }
        self.disk.served = after;
    }

    fn set_growth(&mut self, range: RangeId, growth: Option<Growth>) {
        if let Some(here) = self.ranges.get_mut(range) {
            here.set_growth(growth);
        }
    }

    /// The writes that this leader refuses because disks are full.
    fn refusal(&self, now: Now, status: &Status, led_since: Time) -> Option<Growth> {
        let own = self.disk.space;
        let voters = status.configuration.voters();
        let quorum = voters.len() / 2 + 1;
        // Counts only voters that answer: a silent voter is not a matter of disk space.
        let mut known: Vec<(u64, Option<Space>)> = vec![(self.identity.node.0, Some(own))];
        for peer in status.peers.iter().filter(|peer| peer.is_voter) {
            if now.mono.since(peer.heard_at) < AWAY_AFTER {
                known.push((peer.id.0, self.disk.heard(now.mono, peer.id.0).map(|heard| heard.space)));
            }
        }
        let count = |most: Space| known.iter().filter(|(_, space)| space.unwrap_or_default() <= most).count();
        let short: Vec<u64> =
            known.iter().filter(|(_, space)| *space > Some(Space::Ample)).map(|(node, _)| *node).collect();
        let search = if own == Space::Critical { SEARCH_CRITICAL } else { SEARCH };
        let searching = voters.len() > 1 && now.mono.since(led_since.max(self.disk.short_since)) < search;
        let too_few = count(Space::Ample) < quorum && !short.is_empty();
        if !too_few && (own == Space::Ample || searching) {
            return None;
        }
        mark!(GrowthRefused);
        let all_but_removals = own == Space::Critical || count(Space::Low) < quorum;
        if all_but_removals {
            mark!(RemovalsAloneTaken);
        }
        Some(Growth { all_but_removals, why: self.describe_short(&short) })
    }

    fn describe_short(&self, nodes: &[u64]) -> String {
        let name = |node: &u64| {
            let own = (*node == self.identity.node.0).then(|| self.own_record());
            match own.as_ref().or_else(|| self.roster.get(*node)).map(|record| record.address_for_client(false)) {
                Some(address) if !address.is_empty() => format!("{node:016x} ({address})"),
                _ => format!("{node:016x}"),
            }
        };
        let names: Vec<String> = nodes.iter().map(name).collect();
        match &names[..] {
            [one] => format!("the disk of node {one} is nearly full"),
            several => format!("the disks of nodes {} are nearly full", several.join(", ")),
        }
    }

    /// Whether this node accepts a message from a leader. To consensus, a dropped message looks lost; heartbeats pace
    /// the leader's retries.
    pub(crate) fn takes_in(&self, message: &Message) -> bool {
        let Body::Append { entries, .. } = &message.body else { return true };
        if entries.is_empty() {
            return true;
        }
        let backlog = self.ranges.load().unwritten_bytes;
        let grows = |entry: &dstore_raft::Entry| match entry.kind {
            EntryKind::Normal => Entry::decode(&entry.data).is_ok_and(|entry| entry.ops.iter().any(is_growth)),
            EntryKind::Blank | EntryKind::Config => false,
        };
        let full = self.disk.space == Space::Critical && entries.iter().any(grows);
        if full {
            mark!(AppendNotTakenIn);
        }
        !full && backlog <= self.limits.inflight_bytes_max
    }

    /// Whether there may be space for a second copy of a range's data. The engine ends a snapshot that does not fit.
    pub(crate) fn takes_snapshots(&self) -> bool {
        self.disk.space != Space::Critical
    }
}

/// Whether an operation stores user data. Records that ranges keep for themselves, such as key counts, are small and
/// accompany deletes.
fn is_growth(op: &WriteOp) -> bool {
    matches!(op, WriteOp::Put { key, .. } if key::is_users(key))
}
