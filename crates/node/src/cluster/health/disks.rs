//! [`Disks`]: free space and stalls of this node's disk and its peers' disks, and the rules that follow from them.
//!
//! What must hold:
//!
//! 1. A disk is *stalled* when its oldest write has been in progress for longer than a limit, which grows with the largest write.
//!    It stays stalled until no write has been that old for a while. Otherwise a merely slow disk would make leadership flap.
//!    A writer that gets no processor stalls the log in the same way. That changes only what operators are told.
//! 2. A leader refuses writes that grow the data (`DENYOOM`) while its own disk is [`Space::Low`] and no other
//!    node takes over, or while fewer voters than a quorum have space. Reads, deletes and the removal of expired keys continue.
//! 3. A follower at [`Space::Critical`] drops entries that grow the data; to consensus this looks like message loss. It
//!    answers heartbeats and accepts deletes, so a cluster whose disks are all full can still be emptied.
//! 4. All of this follows from the current state: once space returns or the disk recovers, nothing has to be reset.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use dstore_kv::Growth;
use dstore_raft::{EntryKind, NodeId, PeerStatus, Status, Time};
use dstore_range::Entry;
use dstore_storage::WriteOp;
use dstore_storage::layout::{index, key, local};
use dstore_transaction::DeferredPortion;
use dstore_transaction::messages::Record;
use dstore_wire::messages::Report;
use prost::Message as _;

/// Older reports are ignored: several reports were lost since.
const REPORT_COUNTS_FOR: Duration = Duration::from_secs(10);
/// A stalled disk counts as healthy again after this long without an overdue write.
const RECOVERY: Duration = Duration::from_secs(1);
/// How long a leader with low space looks for a successor before it refuses writes. Reports come within a second.
const SEARCH: Duration = Duration::from_secs(2);
/// The same at critical space.
const SEARCH_CRITICAL: Duration = Duration::from_millis(500);
/// A node that was silent for this long counts as away; until then its last report counts. Longer than a restart takes.
const AWAY_AFTER: Duration = Duration::from_secs(10);
/// A successor may lack this many entries when a non-urgent handover begins.
const LACKING_MAX: u64 = 1000;

/// A smaller entry of the indexer does not count as growth: it may only hide deleted documents, or drop an index.
const INDEX_GROWTH_BYTES_MIN: usize = 128 << 10;

/// Whether an entry adds much to indexes, and does nothing else.
fn is_index_growth(ops: &[WriteOp]) -> bool {
    let added = ops.iter().map(|op| if let WriteOp::Put { value, .. } = op { value.len() } else { 0 });
    ops.iter().all(|op| op.key().is_some_and(|key| index::mirrored(key).is_some()))
        && added.sum::<usize>() >= INDEX_GROWTH_BYTES_MIN
}

/// Whether an entry adds user data. A transaction does so with its portions and its Prepare: refusing its Finish would block all deletes behind it.
fn is_growth(ops: &[WriteOp]) -> bool {
    let puts =
        || ops.iter().filter_map(|op| if let WriteOp::Put { key, value } = op { Some((key, value)) } else { None });
    let stored = puts().filter(|(key, _)| local::decode_transaction(key).is_some());
    let records = Vec::from_iter(stored.filter_map(|(_, value)| Record::decode(value.clone()).ok()));
    let deferred = puts().filter(|(key, _)| local::decode_deferred(key).is_some());
    let portions = Vec::from_iter(deferred.filter_map(|(_, value)| DeferredPortion::decode(value.clone()).ok()));
    let prepared = records.iter().filter(|record| !record.is_confirmed).flat_map(|record| &record.part.changes);
    let is_finish = records.iter().any(|record| record.is_committed)
        || puts().any(|(key, _)| local::decode_progress(key).is_some());
    prepared
        .chain(portions.iter().flat_map(|portion| &portion.changes))
        .any(|change| change.record.is_some() && key::is_users(&change.key))
        || (puts().any(|(key, _)| key::is_users(key)) && !is_finish)
}

/// Free space on a node's disk, as its driver measures it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Space {
    /// Enough.
    #[default]
    Ample,
    /// So little that the data should not grow.
    Low,
    /// So little that the rest is reserved for deletes.
    Critical,
}

impl fmt::Display for Space {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Space::Ample => "ample",
            Space::Low => "low",
            Space::Critical => "critical",
        })
    }
}

/// The state of a disk, for operators.
#[derive(Clone, Debug, Default)]
pub struct DiskStatus {
    /// Free space as a level.
    pub space: Space,
    /// Free space in bytes, if it was measured.
    pub free_bytes: Option<u64>,
    /// Whether writes are stalled.
    pub stalled: bool,
    /// Whether they are stalled because the log's writer gets no processor.
    pub is_writer_starved: bool,
    /// Why this node refuses writes that grow the data, if it leads user data and does so.
    pub refuses: Option<String>,
}

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct Disks {
    space: Space,
    free_bytes: Option<u64>,
    /// When free space last stopped being ample.
    short_since: Time,
    /// Start time of the write that was overdue at the last check.
    overdue: Option<Time>,
    /// A stall, current or just over: its start, and when it was last seen.
    stall: Option<(Time, Time)>,
    /// The checks during this stall that found the log's writer runnable, less those that found it blocked.
    runnable_lead: i64,
    peers: BTreeMap<NodeId, PeerDisk>,
}

/// The last report on another node's disk.
#[derive(Debug)]
struct PeerDisk {
    space: Space,
    stalled: bool,
    received_at: Time,
}

impl Disks {
    pub(crate) fn space(&self) -> Space {
        self.space
    }

    pub(super) fn is_stalled(&self) -> bool {
        self.stall.is_some()
    }

    pub(super) fn is_writer_starved(&self) -> bool {
        self.is_stalled() && self.runnable_lead > 0
    }

    pub(crate) fn status(&self, refuses: Option<String>) -> DiskStatus {
        DiskStatus {
            space: self.space,
            free_bytes: self.free_bytes,
            stalled: self.is_stalled(),
            is_writer_starved: self.is_writer_starved(),
            refuses,
        }
    }

    /// Takes in the free space on the filesystem of log and data. True if its level has changed.
    pub(super) fn set_space(&mut self, now: Time, space: Space, free_bytes: u64) -> bool {
        self.free_bytes = Some(free_bytes);
        let before = std::mem::replace(&mut self.space, space);
        if before == space {
            return false;
        }
        if before == Space::Ample {
            self.short_since = now;
        }
        let free = free_bytes >> 20;
        match space {
            Space::Ample => tracing::info!("there is room on the disk again: {free} MiB are free"),
            Space::Low => tracing::warn!("the disk is nearly full: {free} MiB are free"),
            Space::Critical => {
                tracing::error!("the disk is full, {free} MiB are free: only commands that remove data are accepted");
            }
        }
        true
    }

    /// Takes in the state of the log's writer while a write is overdue. To be called before [`Disks::detect_stall`].
    pub(super) fn sample_writer(&mut self, is_runnable: bool) {
        if self.overdue.is_none() && !self.is_stalled() {
            self.runnable_lead = 0;
        }
        self.runnable_lead += if is_runnable { 1 } else { -1 };
    }

    /// Takes in the start of the oldest write, if that is overdue. True if the disk has just stalled or recovered.
    pub(super) fn detect_stall(&mut self, now: Time, overdue: Option<Time>) -> bool {
        let was_stalled = self.is_stalled();
        // If only this loop was delayed, the completion of the write is already queued. So a write must be overdue at two checks in a row.
        let before = std::mem::replace(&mut self.overdue, overdue);
        match (self.stall, overdue.filter(|_| before == overdue)) {
            (Some((since, _)), Some(_)) => self.stall = Some((since, now)),
            (None, Some(since)) => {
                mark!(DiskStalled);
                let ms = now.since(since).as_millis();
                self.stall = Some((since, now));
                if self.is_writer_starved() {
                    tracing::warn!("this node lacks processor time: a write to the log has taken {ms} ms so far");
                } else {
                    tracing::warn!("the disk does not respond: a write to the log has taken {ms} ms so far");
                }
            }
            (Some((since, last_seen)), None) if now.since(last_seen) > RECOVERY => {
                let ms = last_seen.since(since).as_millis();
                if self.is_writer_starved() {
                    tracing::info!("the log's writer runs again, after {ms} ms");
                } else {
                    tracing::info!("the disk responds again, after {ms} ms");
                }
                self.stall = None;
            }
            _ => {}
        }
        self.is_stalled() != was_stalled
    }

    pub(super) fn handle_report(&mut self, now: Time, from: NodeId, report: &Report) {
        let space = match report.space {
            0 => Space::Ample,
            1 => Space::Low,
            _ => Space::Critical,
        };
        self.peers.insert(from, PeerDisk { space, stalled: report.stalled, received_at: now });
    }

    fn peer(&self, now: Time, node: NodeId) -> Option<&PeerDisk> {
        self.peers.get(&node).filter(|disk| now.since(disk.received_at) < REPORT_COUNTS_FOR)
    }

    /// A peer's free space; ample without a recent report.
    pub(crate) fn peer_space(&self, now: Time, node: NodeId) -> Space {
        self.peer(now, node).map_or(Space::Ample, |disk| disk.space)
    }

    /// The best voter to lead instead of this node: it is `eligible`, has the log, and has a healthy disk.
    pub(super) fn successor(
        &self,
        now: Time,
        status: &Status,
        eligible: impl Fn(&PeerStatus) -> bool,
    ) -> Option<NodeId> {
        let stalled = self.is_stalled();
        let can_lead = |peer: &&PeerStatus| {
            // While writes wait for this disk, a peer that has acknowledged more than this disk has a working one.
            let moves = !stalled || status.durable == status.last.index || peer.matched > status.durable;
            let has_log = peer.matched >= status.commit || status.last.index.0 - peer.matched.0 <= LACKING_MAX;
            // A peer may have sent no report lately. That is good enough to escape a stall.
            let is_healthy =
                self.peer(now, peer.id).map_or(stalled, |disk| !disk.stalled && disk.space == Space::Ample);
            peer.is_voter && moves && has_log && is_healthy && eligible(peer)
        };
        status.peers.iter().filter(can_lead).max_by_key(|peer| (peer.matched, peer.heard_at)).map(|peer| peer.id)
    }

    /// The writes that a leader refuses because disks are full: rule 2. `name` describes a node for clients.
    pub(super) fn refusal(
        &self,
        now: Time,
        status: &Status,
        led_since: Time,
        name: impl Fn(NodeId) -> String,
    ) -> Option<Growth> {
        let own = self.space;
        let voters = status.configuration.voters();
        let quorum = voters.len() / 2 + 1;
        // Counts only voters that answer: a silent voter is not a matter of disk space.
        let peers = status.peers.iter().filter(|peer| peer.is_voter && now.since(peer.heard_at) < AWAY_AFTER);
        let known = std::iter::once((status.id, own)).chain(peers.map(|peer| (peer.id, self.peer_space(now, peer.id))));
        let count = |most: Space| known.clone().filter(|(_, space)| *space <= most).count();
        let short: Vec<NodeId> = known.clone().filter(|(_, space)| *space > Space::Ample).map(|(id, _)| id).collect();
        let search = if own == Space::Critical { SEARCH_CRITICAL } else { SEARCH };
        let searching = voters.len() > 1 && now.since(led_since.max(self.short_since)) < search;
        let too_few = count(Space::Ample) < quorum && !short.is_empty();
        if !too_few && (own == Space::Ample || searching) {
            return None;
        }
        mark!(GrowthRefused);
        let all_but_removals = own == Space::Critical || count(Space::Low) < quorum;
        if all_but_removals {
            mark!(RemovalsAloneTaken);
        }
        let why = match &short.into_iter().map(name).collect::<Vec<_>>()[..] {
            [one] => format!("the disk of node {one} is nearly full"),
            several => format!("the disks of nodes {} are nearly full", several.join(", ")),
        };
        Some(Growth { all_but_removals, why })
    }

    /// Whether a follower has room for these entries: rule 3. Only user data and indexes count as growth. Records that ranges keep for
    /// themselves, such as key counts, are small and accompany deletes.
    pub(crate) fn has_room_for(&self, entries: &[dstore_raft::Entry]) -> bool {
        let grows = |entry: &dstore_raft::Entry| match entry.kind {
            EntryKind::Normal => {
                Entry::decode(&entry.data).is_ok_and(|entry| is_growth(&entry.ops) || is_index_growth(&entry.ops))
            }
            EntryKind::Blank | EntryKind::Config => false,
        };
        let full = self.space == Space::Critical && entries.iter().any(grows);
        if full {
            mark!(AppendNotTakenIn);
        }
        !full
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::testing::{NOW, leader_of};

    /// The disks of nodes 1, 2 and 3, as node 1 knows them.
    fn disks(own: Space, peers: [Space; 2]) -> Disks {
        let mut disks = Disks::default();
        disks.set_space(NOW, own, 0);
        for (node, space) in (2..).zip(peers) {
            disks.handle_report(NOW, NodeId(node), &Report { space: space as u32, ..Report::default() });
        }
        disks
    }

    #[test]
    fn a_stall_needs_two_checks_and_outlasts_its_write() {
        let mut disks = Disks::default();
        assert!(!disks.detect_stall(NOW, Some(NOW)));
        assert!(disks.detect_stall(NOW, Some(NOW)) && disks.is_stalled());
        assert!(!disks.detect_stall(NOW + RECOVERY, None));
        assert!(disks.detect_stall(NOW + 2 * RECOVERY, None) && !disks.is_stalled());
    }

    #[test]
    fn a_stall_is_blamed_on_the_processor_only_if_the_writer_was_mostly_runnable() {
        let (mut disks, mut now) = (Disks::default(), NOW);
        let mut is_starved_in = |samples: &[bool]| {
            for is_runnable in samples {
                disks.sample_writer(*is_runnable);
                disks.detect_stall(now, Some(now));
            }
            let status = disks.status(None);
            assert!(status.stalled, "either cause stalls the log");
            now = now + 2 * RECOVERY;
            assert!(disks.detect_stall(now, None) && !disks.is_writer_starved());
            status.is_writer_starved
        };
        assert!(is_starved_in(&[true, true, true, true]));
        assert!(!is_starved_in(&[true, false]));
        assert!(!is_starved_in(&[true, true, false, false, false]));
        assert!(is_starved_in(&[true, true]));
    }

    #[test]
    fn growth_is_refused_when_a_quorum_or_the_leader_lacks_space() {
        use Space::{Ample, Critical, Low};
        let status = leader_of(&[1, 2, 3], &[], &[]);
        let refusal = |now, own, peers| disks(own, peers).refusal(now, &status, NOW, |node| node.to_string());
        assert_eq!(refusal(NOW, Ample, [Ample, Critical]), None);
        assert!(!refusal(NOW, Ample, [Low, Critical]).unwrap().all_but_removals);
        assert!(refusal(NOW, Ample, [Critical, Critical]).unwrap().all_but_removals);
        assert_eq!(refusal(NOW, Low, [Ample, Ample]), None, "it looks for a successor first");
        assert_eq!(refusal(NOW + SEARCH, Low, [Ample, Ample]).unwrap().why, "the disk of node 1 is nearly full");
    }

    #[test]
    fn a_successor_votes_and_has_recently_reported_a_healthy_disk() {
        let (disks, status) = (disks(Space::Low, [Space::Ample, Space::Low]), leader_of(&[1, 2, 3], &[], &[]));
        assert_eq!(disks.successor(NOW, &status, |_| true), Some(NodeId(2)));
        assert_eq!(disks.successor(NOW + REPORT_COUNTS_FOR, &status, |_| true), None);
        assert_eq!(disks.successor(NOW, &leader_of(&[1, 3], &[2], &[]), |_| true), None);
    }
}
