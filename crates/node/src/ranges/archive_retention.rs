//! [`ArchiveRetention`]: keeps this node's logs after the positions of archives. `docs/internals/archive-retention.md` gives the reasons.
//!
//! Invariants:
//!
//! 1. While the node holds a position, it deletes no committed entry after it, except for a snapshot, or for a range that cannot wait to return.
//! 2. Each node gives a position up by itself, without consensus, and before its disk is short enough to refuse a write.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dstore_raft::{NodeId, Time};
use dstore_range::{LocalDescriptor, NodeError, RangeCommand, SYSTEM_RANGE, TERMS_SKIPPED_ON_RECOVERY, Tombstone};
use dstore_storage::{Engine, LogIndex, RangeId, Term};
use dstore_wire::archive::{ArchivePosition, ArchiveRecord, ArchivedEntry};
use dstore_wire::{Now, planted};

use super::Ranges;
use super::archive_quota::{ArchiveLogUse, ArchiveQuota, MEMORY_BYTES_PER_ENTRY};
use crate::cluster::backup_times;
use crate::cluster::health::{DiskStatus, Space};
use crate::cluster::store::Store;
use crate::metadata;

/// After a position was given up, the log gets this time to release its files, before the position of another archive follows.
const RELEASE_TIME: Duration = Duration::from_secs(3);

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct ArchiveRetention {
    /// By target.
    holds: BTreeMap<String, Hold>,
    /// Positions that the system range's log had at the start, with their entries. They count until those are applied.
    unapplied: Vec<(LogIndex, ArchiveRecord)>,
    /// The removed replicas whose logs are left only for an archive.
    retired: BTreeSet<RangeId>,
    /// For each of these that was merged away: an entry of another range that is later than its creation.
    later_entries: BTreeMap<RangeId, (RangeId, LogIndex)>,
    /// Those of them whose ranges are assigned to this node, and wait for the archive.
    delayed: BTreeSet<RangeId>,
    /// The removed replicas whose logs must go at once, because their ranges cannot wait to return.
    urgent: BTreeSet<RangeId>,
    urgent_total: u64,
    quota: ArchiveQuota,
    given_up_total: u64,
    /// No further position is given up before this time, unless the disk is nearly full.
    next_give_up: Time,
}

/// The position of one archive.
#[derive(Debug)]
struct Hold {
    position: ArchivePosition,
    position_ms: u64,
    given_up: Option<GivenUp>,
}

/// Why a node no longer keeps its log for an archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GivenUp {
    /// The archive may lack the writes from this time on, in milliseconds since the Unix epoch.
    pub since_ms: u64,
    /// The reason, for people.
    pub why: &'static str,
    /// Identifies the position. The node keeps its log again for a later one.
    pub position_ms: u64,
}

impl ArchiveRetention {
    /// The use of the quota; none without positions.
    pub(crate) fn log_use(&self) -> Option<ArchiveLogUse> {
        (!self.holds.is_empty()).then(|| self.quota.used())
    }

    /// The memory that the kept entries take.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.log_use().map_or(0, |used| (used.entries * MEMORY_BYTES_PER_ENTRY) as usize)
    }

    pub(crate) fn given_up(&self, target: &str) -> Option<GivenUp> {
        self.holds.get(target)?.given_up
    }

    pub(crate) fn given_up_total(&self) -> u64 {
        self.given_up_total
    }

    pub(crate) fn urgent_returns_total(&self) -> u64 {
        self.urgent_total
    }

    /// The positions that are not given up, with their targets.
    fn positions(&self) -> impl Iterator<Item = (&String, &ArchivePosition)> {
        self.holds.iter().filter(|(_, hold)| hold.given_up.is_none()).map(|(target, hold)| (target, &hold.position))
    }

    /// Takes in the records of a copy of the system range that has applied this entry. True if a position has changed.
    fn set_records(&mut self, applied: LogIndex, records: &BTreeMap<u64, ArchiveRecord>) -> bool {
        self.unapplied.retain(|(index, _)| *index > applied);
        let (mut before, mut has_changed) = (std::mem::take(&mut self.holds), false);
        for record in records.values().chain(self.unapplied.iter().map(|(_, record)| record)) {
            let Some(position) = record.position.as_ref().filter(|_| !self.holds.contains_key(&record.target)) else {
                continue;
            };
            let old = before.remove(&record.target);
            has_changed |= old.as_ref().is_none_or(|old| old.position != *position);
            let given_up = old.and_then(|old| old.given_up);
            let hold = Hold { position: position.clone(), position_ms: record.position_ms, given_up };
            self.holds.insert(record.target.clone(), hold);
        }
        has_changed || !before.is_empty()
    }
}

impl<E: Engine> Ranges<E> {
    pub(crate) fn archive_retention(&self) -> &ArchiveRetention {
        &self.retention
    }

    /// Reads the positions at a start. A crash may have undone the first one of an archive, and the system range may stay without a
    /// leader while other ranges cut their logs. So the unapplied entries count too.
    pub(super) fn open_retention(&mut self, now: Now) -> Result<(), NodeError> {
        let applied = metadata::applied(self.engine(), SYSTEM_RANGE)?.position.index;
        self.retention.unapplied = metadata::logged_archives(self.log(), applied)?;
        let records = metadata::archives(self.engine())?;
        if self.retention.set_records(applied, &records) {
            self.tell_positions(now);
        }
        Ok(())
    }

    /// The system range has changed.
    pub(crate) fn follow_archives(&mut self, now: Now) {
        if self.retention.set_records(self.descriptors.index, &self.descriptors.archives) {
            self.tell_positions(now);
        }
    }

    fn tell_positions(&mut self, now: Now) {
        for id in Vec::from_iter(self.ids()) {
            self.command(now, id, RangeCommand::KeepLogAfter(self.archived_index(id)));
        }
    }

    /// The index after which a replica must keep its log; none if no archive needs it.
    pub(super) fn archived_index(&self, id: RangeId) -> Option<LogIndex> {
        // A position does not name a range that was created later, and needs all of its log.
        let unnamed = if planted!(self, CutLogOfNewRange) { u64::MAX } else { 0 };
        let indexes = self.retention.positions().map(|(_, position)| position.index_of(id.0).unwrap_or(unnamed));
        indexes.min().filter(|_| id != SYSTEM_RANGE).map(LogIndex)
    }

    /// Whether the log of a removed replica, which could be deleted now, stays for an archive.
    pub(super) fn keeps_retired_log(&mut self, id: RangeId) -> bool {
        let is_kept = self.is_retired_log_needed(id) && !self.retention.urgent.contains(&id);
        if is_kept {
            self.retention.retired.insert(id);
        } else {
            self.retention.retired.remove(&id);
            self.retention.later_entries.remove(&id);
            self.retention.delayed.remove(&id);
        }
        is_kept
    }

    /// The log of a removed replica is deleted.
    pub(super) fn forget_retired_log(&mut self, id: RangeId) {
        self.retention.urgent.remove(&id);
    }

    fn is_retired_log_needed(&mut self, id: RangeId) -> bool {
        if self.retention.holds.is_empty() {
            return false;
        }
        let known = self.retention.later_entries.get(&id);
        if self.is_gone(id)
            && known.is_none_or(|(other, _)| self.is_gone(*other))
            && let Some(entry) = self.entry_after_all_plans()
        {
            self.retention.later_entries.insert(id, entry);
        }
        self.retention.positions().any(|(_, position)| self.retired_entries_after(id, position) > 0)
    }

    /// A range cannot return while this node has its old log. So an optional move waits for the archive, and any other ends the retention.
    fn decide_return(&mut self, id: RangeId, stays: impl Fn(NodeId) -> bool) {
        let reported = self.reports().get(id);
        let is_member = reported.is_some_and(|it| it.report.has(self.me()));
        // A merged range never returns, although the last report and this node's copy of the assignments may still name it.
        let is_merged = matches!(Tombstone::read(self.engine(), id), Ok(Some(Tombstone::Absorbed(_))));
        if is_merged || (!is_member && !self.is_assigned(id)) {
            self.retention.delayed.remove(&id);
            return;
        }
        let assigned = self.descriptors().assignment(id);
        let needs_copy = reported.filter(|it| it.is_current).zip(assigned).is_some_and(|(it, assigned)| {
            // Voters and far copies do not replace each other, so only those in this node's role count.
            let votes = |node: &u64| it.report.voters.contains(node) || assigned.voters.contains(node);
            let is_voter = assigned.voters.contains(&self.me().0);
            let members = it.report.voters.iter().chain(&it.report.learners);
            let count = members.filter(|node| votes(node) == is_voter && stays(NodeId(**node))).count();
            count < if is_voter { assigned.voters.len() } else { assigned.learners.len() }
        });
        if is_member || needs_copy {
            self.discard_retired_log(id);
        } else if self.retention.delayed.insert(id) {
            tracing::info!(
                "range {id}: its move to this node waits until the archive has the old log that is kept here"
            );
        }
    }

    /// Lets the log of a removed replica go, even if an archive needs it.
    pub(super) fn discard_retired_log(&mut self, id: RangeId) {
        if self.retention.retired.contains(&id) && self.retention.urgent.insert(id) {
            tracing::warn!(
                "range {id}: its old log is no longer kept for the archive, since the range needs a copy here"
            );
            self.retention.urgent_total += 1;
        }
    }

    /// An entry that follows the newest split or merge, if this node knows one.
    fn entry_after_all_plans(&self) -> Option<(RangeId, LogIndex)> {
        let (&id, newest) = self.descriptors().ranges.iter().max_by_key(|(_, descriptor)| descriptor.generation)?;
        let is_current = |shape: Option<&LocalDescriptor>| shape.is_some_and(|it| it.generation >= newest.generation);
        let own = self.get(id).filter(|replica| is_current(replica.descriptor()));
        let reported = self.reports().get(id).filter(|reported| is_current(reported.shape.as_ref()));
        let index = own.map(|replica| replica.applied_state().position.index);
        Some((id, index.or(reported.map(|reported| LogIndex(reported.report.index)))?))
    }

    /// The number of committed entries in a removed replica's log that an archive at this position lacks.
    fn retired_entries_after(&self, id: RangeId, position: &ArchivePosition) -> u64 {
        let (Some(status), Some(end)) = (self.log().status(id), self.committed_in_log(id)) else { return 0 };
        // A position that is later than a range's creation, and does not name it, is later than its merge too.
        let is_later = |&(other, index): &(RangeId, LogIndex)| position.index_of(other.0) >= Some(index.0);
        match position.index_of(id.0) {
            None if self.retention.later_entries.get(&id).is_some_and(is_later) => 0,
            archived => end.0.saturating_sub(archived.unwrap_or(0).max(status.begin.index.0)),
        }
    }

    /// The number of entries that would be deleted without this position.
    fn entries_kept_for(&self, position: &ArchivePosition) -> u64 {
        let of_replicas = self.user_ranges().map(|replica| {
            let begin = self.log().status(replica.id()).map_or(0, |status| status.begin.index.0);
            let archived = position.index_of(replica.id().0).unwrap_or(0);
            replica.last_unneeded_log_index().0.saturating_sub(archived.max(begin))
        });
        of_replicas.chain(self.retention.retired.iter().map(|id| self.retired_entries_after(*id, position))).sum()
    }

    /// Once a second: enforces the quota.
    pub(crate) fn tick_retention(&mut self, now: Now, log_bytes: u64, disk: &DiskStatus) -> Result<(), NodeError> {
        if !self.retention.holds.is_empty() {
            let kept = self.retention.positions().map(|(target, position)| (self.entries_kept_for(position), target));
            let (entries, costliest) =
                kept.max().map(|(entries, target)| (entries, target.clone())).unwrap_or_default();
            let stats = self.log().stats();
            self.retention.quota.measure(now.mono, (log_bytes, entries), &stats, disk, &self.resources.limits);
            let is_due = now.mono >= self.retention.next_give_up || disk.space != Space::Ample;
            if let Some(why) = self.retention.quota.shortage().filter(|_| entries > 0 && is_due) {
                self.give_up_position(now, &costliest, why)?;
            }
            self.resume_positions(now);
            let recovered = self.retention.positions().find(|(_, position)| self.is_recovered_since(position));
            if let Some(target) = recovered.map(|(target, _)| target.clone()) {
                self.give_up_position(now, &target, "a range was recovered, and the archive needs a new backup")?;
            }
        }
        Ok(())
    }

    /// Whether logs of removed replicas are kept for an archive.
    pub(crate) fn has_kept_logs(&self) -> bool {
        !self.retention.retired.is_empty()
    }

    /// Once a second: releases the logs of removed replicas that are archived, or in the way of a repair. `staying` has the nodes that are
    /// not dead, leaving or full.
    pub(crate) fn release_kept_logs(&mut self, staying: &BTreeSet<NodeId>) {
        for id in self.retention.retired.clone() {
            if self.is_retired_log_needed(id) {
                self.decide_return(id, |node| staying.contains(&node));
            }
            if !self.keeps_retired_log(id) {
                self.request_flush();
            }
        }
    }

    /// Whether a local replica is in a later recovery epoch than a position. No archive continues across a recovery.
    fn is_recovered_since(&self, position: &ArchivePosition) -> bool {
        let is_outdated = |end: &ArchivedEntry| {
            let applied = self.get(RangeId(end.range)).map(|replica| replica.applied_state().position);
            end.term != 0 && applied.is_some_and(|applied| epoch(applied.term) > epoch(Term(end.term)))
        };
        position.ends.iter().any(is_outdated)
    }

    fn give_up_position(&mut self, now: Now, target: &str, why: &'static str) -> Result<(), NodeError> {
        let archive_ms = backup_times::read(&*self)?.archive_ms;
        let Some(hold) = self.retention.holds.get_mut(target) else { return Ok(()) };
        // An archive that catches up reports positions long after their time.
        let since_ms = if archive_ms > 0 { archive_ms.min(hold.position_ms) } else { hold.position_ms };
        hold.given_up = Some(GivenUp { since_ms, why, position_ms: hold.position_ms });
        tracing::warn!(
            "the log is no longer kept for the archive in {target}: {why}. Unless another node has them, the archive will lack the \
             writes from {} UTC until its next backup",
            dstore_storage::date::time(since_ms)
        );
        self.retention.given_up_total += 1;
        self.retention.next_give_up = now.mono + RELEASE_TIME;
        self.tell_positions(now);
        Ok(())
    }

    /// Keeps the log again for the archives that have advanced since they were given up. That costs nothing until the next flush.
    fn resume_positions(&mut self, now: Now) {
        let mut has_changed = false;
        for (target, hold) in &mut self.retention.holds {
            if hold.given_up.take_if(|given_up| given_up.position_ms != hold.position_ms).is_some() {
                tracing::info!("the log is kept for the archive in {target} again");
                has_changed = true;
            }
        }
        if has_changed {
            self.tell_positions(now);
        }
    }
}

/// The number of recoveries before a term. Within one epoch, a committed entry is never replaced.
pub(crate) fn epoch(term: Term) -> u64 {
    term.0 / TERMS_SKIPPED_ON_RECOVERY
}
