//! [`MultiRangeArchiver`]: archives the logs of several ranges from one [`RestorePoint`] to the next, through splits and merges.
//!
//! A restore point holds a log index for each range that exists at its time. A range can be created and merged away between two restore
//! points, so the archiver also discovers ranges from the logs: a split entry names the new range, and a merge entry names the absorbed
//! range and its final index.
//!
//! While a range has no leader, the cluster cannot provide consistent indexes. The archiver then copies each log up to its commit index,
//! which may capture a committed transaction in only some of its ranges. The [`TransactionTracker`] tells which logs to read further to
//! find the rest. The positions reached are recorded as a *partial* restore point.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{anyhow, ensure};
use dstore_range::{Entry, TERMS_SKIPPED_ON_RECOVERY};
use dstore_resp_client::has_error_code;
use dstore_storage::snapshot::Records;

use crate::archive::{ArchiveWriter, MultiRangeArchiveWriter};
use crate::connection::error_with_code;
use crate::error::StoreError;
use crate::log_source::{ArchivedLogEnd, LOG_DIVERGED_ERROR_CODE, LOG_GONE_ERROR_CODE, LogSource, NotYetApplied};
use crate::manifest::Manifest;
use crate::point::{LastLogEntryTerm, LastLogIndexByRange, RestorePoint, advance_log_indexes, range_absorbed_by};
use crate::store::Store;
use crate::transactions::TransactionTracker;

/// Copies the Raft logs of all ranges into the archive, and tracks how far each log is copied. If copying up to one restore point fails,
/// the caller may retry with any later restore point.
#[derive(Debug)]
pub(crate) struct MultiRangeArchiver {
    pub(crate) sequence: MultiRangeArchiveWriter,
    /// The last archived log index of each range that exists at the end of the archive.
    reached: LastLogIndexByRange,
    terms: BTreeMap<u64, LastLogEntryTerm>,
    /// The time of the newest archived write.
    written_ms: u64,
    /// The era of the backup's timestamps. The archive ends before the first entry of a later one.
    era: u64,
    /// The last restore point that was written to the archive.
    last_point: RestorePoint,
    /// Tracks the transactions in the log entries archived since the last restore point at which all ranges were consistent.
    transactions: TransactionTracker,
}

/// The ranges that could not be archived up to their leader's commit index.
#[derive(Debug, Default)]
pub(crate) struct LaggingRanges {
    leaderless: BTreeSet<u64>,
    /// The ranges that have a leader, but whose log is truncated or has diverged from the archive. Archiving them can continue only after a
    /// new backup, and a backup can be taken only while all ranges are available.
    broken: BTreeSet<u64>,
}

impl LaggingRanges {
    /// Whether every range has a leader, which the cluster needs in order to give consistent log positions for all ranges.
    pub(crate) fn every_range_has_leader(&self) -> bool {
        self.leaderless.is_empty()
    }

    /// Whether some range has a leader, but a log that is truncated or has diverged from the archive.
    pub(crate) fn has_truncated_or_diverged_log(&self) -> bool {
        !self.broken.is_empty()
    }

    fn contains(&self, range: u64) -> bool {
        self.leaderless.contains(&range) || self.broken.contains(&range)
    }
}

/// Whether to read a log all the way to the target index, or to stop early.
#[derive(Clone, Copy, PartialEq, Eq)]
enum LogReadLimit {
    All,
    /// Read the range's log only until every transaction that is known to have committed there has appeared in it. Reading further could
    /// reveal more commits to look for in other ranges, so the restore point might never be finished.
    Awaited,
}

impl MultiRangeArchiver {
    pub(crate) fn new(sequence: MultiRangeArchiveWriter, backup: RestorePoint, era: u64) -> MultiRangeArchiver {
        let (reached, terms) = (backup.indexes.clone(), backup.terms.clone());
        MultiRangeArchiver {
            sequence,
            reached,
            terms,
            written_ms: 0,
            era,
            last_point: backup,
            transactions: TransactionTracker::default(),
        }
    }

    /// Creates an archiver that continues a backup's existing log archive. The new files begin at the last restore point at which all
    /// ranges are consistent, because only there can a restore switch from the old files to the new. Later entries are copied from the old
    /// files, since the cluster may no longer have them.
    pub(crate) fn resume(
        store: &Store,
        backup: &Manifest,
        make_room: impl Fn(&ArchiveWriter),
    ) -> anyhow::Result<MultiRangeArchiver> {
        let route = store.plan_replay_until_gap(backup, u64::MAX)?;
        let complete = route.last_complete_restore_point().cloned().unwrap_or_else(|| backup.restore_point());
        let sequence =
            MultiRangeArchiveWriter::begin_at_restore_point(store.location().open(false)?, &backup.cluster, &complete)?;
        let mut logs = MultiRangeArchiver::new(sequence, complete.clone(), backup.era());
        let Some(end) = route.last_restore_point().filter(|end| !end.is_complete()) else { return Ok(logs) };
        logs.reached = store.replay_last_segment(&complete, &route, |at, payload, entry| {
            make_room(&logs.sequence.archive);
            logs.sequence.add_entry(at, payload)?;
            entry.map_or(Ok(()), |entry| logs.transactions.track_entry(at.0, &entry).map_err(anyhow::Error::msg))
        })?;
        // Take Raft terms from the archive, except where the backup is newer.
        logs.terms.extend(end.terms.iter().filter(|(range, _)| end.indexes.get(range) == logs.reached.get(range)));
        (logs.written_ms, logs.last_point) = (end.at_ms, end.clone());
        Ok(logs)
    }

    /// The last restore point that was written to the archive.
    pub(crate) fn last_restore_point(&self) -> &RestorePoint {
        &self.last_point
    }

    fn archived_log_end(&self, range: u64) -> Option<ArchivedLogEnd> {
        Some(ArchivedLogEnd {
            range,
            index: *self.reached.get(&range)?,
            term: self.terms.get(&range).map_or(0, |last| last.term),
        })
    }

    /// Archives each range's log up to its index in `point`, a restore point at which all ranges are consistent.
    ///
    /// Fetching entries also checks that a log has not diverged from the archive. A log that disaster recovery has
    /// truncated may have no new entries to fetch. So if `after_pause` is set, idle logs are checked explicitly.
    pub(crate) fn archive_to_restore_point(
        &mut self,
        point: &RestorePoint,
        after_pause: bool,
        source: &mut dyn LogSource,
    ) -> anyhow::Result<()> {
        for (&range, &index) in &point.indexes {
            if let Some(end) =
                self.archived_log_end(range).filter(|end| index < end.index || (after_pause && index == end.index))
            {
                source.commit_position(end)?;
            }
        }
        let next = |reached: &LastLogIndexByRange| {
            point.indexes.iter().find(|(range, index)| reached.get(range).is_some_and(|last| last < index))
        };
        while let Some((&range, &index)) = next(&self.reached) {
            self.archive_range_to_index((range, index), LogReadLimit::All, &mut BTreeSet::new(), source)?;
        }
        ensure!(self.reached.keys().eq(point.indexes.keys()), "its logs do not lead to the ranges that it has");
        Ok(())
    }

    /// Archives each range's log up to its commit index, or as far as the log can be read. Returns the ranges that could not be archived up
    /// to a leader's commit index, or `None` if no range has a leader.
    pub(crate) fn archive_all_committed(
        &mut self,
        source: &mut dyn LogSource,
    ) -> anyhow::Result<Option<LaggingRanges>> {
        let mut lag = self.archive_each_range(source)?;
        // A committed transaction may name a range that was split off after its parent's log was read. If so, read all logs again.
        if self.transactions.ranges_with_awaited_records().any(|range| !self.reached.contains_key(&range)) {
            lag = self.archive_each_range(source)?;
        }
        for range in &lag.broken {
            self.transactions.stop_awaiting_range(*range);
        }
        lag.leaderless.retain(|range| self.reached.contains_key(range));
        Ok((lag.leaderless.len() < self.reached.len()).then_some(lag))
    }

    fn archive_each_range(&mut self, source: &mut dyn LogSource) -> anyhow::Result<LaggingRanges> {
        let (mut lag, mut visited) = (LaggingRanges::default(), 0);
        // A split gives the new range a higher id than its parent, so ascending order visits new ranges too.
        while let Some((&range, _)) = self.reached.range(visited + 1..).next() {
            self.archive_range_to_commit_index(range, LogReadLimit::All, &mut lag, source)?;
            visited = range;
        }
        let mut exhausted = BTreeSet::new();
        loop {
            let is_readable = |range: &u64| self.reached.contains_key(range) && !exhausted.contains(range);
            let Some(range) = self.transactions.ranges_with_awaited_records().find(is_readable) else { return Ok(lag) };
            self.archive_range_to_commit_index(range, LogReadLimit::Awaited, &mut lag, source)?;
            exhausted.extend(self.transactions.needs_more_log(range).then_some(range));
        }
    }

    fn archive_range_to_commit_index(
        &mut self,
        range: u64,
        extent: LogReadLimit,
        lag: &mut LaggingRanges,
        source: &mut dyn LogSource,
    ) -> anyhow::Result<()> {
        let Some(end) = self.archived_log_end(range) else { return Ok(()) };
        let read = source.commit_position(end).and_then(|tip| {
            lag.leaderless.extend((!tip.has_leader).then_some(range));
            self.archive_range_to_index((range, tip.index), extent, &mut BTreeSet::new(), source)
        });
        match read {
            Err(error)
                if has_error_code(&error, LOG_DIVERGED_ERROR_CODE)
                    || has_error_code(&error, LOG_GONE_ERROR_CODE)
                    || error.is::<NotYetApplied>() =>
            {
                lag.broken.extend((!lag.contains(range)).then_some(range));
                Ok(())
            }
            read => read,
        }
    }

    /// Archives a range's log up to the index `goal`, and recursively the log of each range that is merged into it. `waiting` holds the
    /// ranges on the recursion stack, to detect cycles.
    fn archive_range_to_index(
        &mut self,
        (range, goal): (u64, u64),
        extent: LogReadLimit,
        waiting: &mut BTreeSet<u64>,
        source: &mut dyn LogSource,
    ) -> anyhow::Result<()> {
        ensure!(waiting.insert(range), "its logs say that range {range} absorbs itself");
        'log: while let Some(end) = self.archived_log_end(range).filter(|end| end.index < goal) {
            let (term, entries) = source.entries(&self.sequence.archive, end)?;
            ensure!(!entries.is_empty(), "it sent no entry of range {range}");
            // Disaster recovery skips many Raft terms. It may have lost keys, even if the log still matches the archive.
            ensure!(
                term.saturating_sub(end.term) < TERMS_SKIPPED_ON_RECOVERY / 2,
                error_with_code(LOG_DIVERGED_ERROR_CODE, format!("range {range} was recovered"))
            );
            let wanted = usize::try_from(goal - end.index).unwrap_or(usize::MAX);
            for (index, payload) in Records::parse(&entries).map_err(anyhow::Error::msg)?.take(wanted) {
                let at = (range, u64::from_be_bytes(index.try_into()?));
                let entry = (!payload.is_empty()).then(|| Entry::decode(&entries.slice_ref(payload))).transpose()?;
                ensure!(
                    entry.as_ref().is_none_or(|entry| entry.last_stamp.era() <= self.era),
                    StoreError::TimeWasReset
                );
                if let Some(right) = entry.as_ref().and_then(range_absorbed_by) {
                    self.archive_range_to_index(right, LogReadLimit::All, waiting, source)?;
                    self.terms.remove(&right.0);
                }
                advance_log_indexes(&mut self.reached, at, entry.as_ref())
                    .map_err(|why| anyhow!("in its logs, {why}"))?;
                self.sequence.add_entry(at, payload)?;
                if term != end.term {
                    self.terms.insert(range, LastLogEntryTerm { term, since: end.index + 1 });
                }
                if let Some(entry) = entry {
                    self.written_ms = self.written_ms.max(entry.last_stamp.ms());
                    self.transactions.track_entry(range, &entry).map_err(|why| anyhow!("in its logs, {why}"))?;
                }
                if extent == LogReadLimit::Awaited && !self.transactions.needs_more_log(range) {
                    break 'log;
                }
            }
        }
        waiting.remove(&range);
        Ok(())
    }

    /// Whether entries were added since the last restore point, or that point shares its millisecond with a write. Only a later
    /// millisecond tells a reader that the archive has this write: another one may have followed the point within the same.
    pub(crate) fn needs_restore_point(&self) -> bool {
        self.reached != self.last_point.indexes || self.written_ms >= self.last_point.at_ms
    }

    /// Returns the ranges whose logs were not fully archived at the last restore point, each with the time up to which it is archived.
    /// Returns `None` if that restore point is consistent across all ranges.
    pub(crate) fn progress_of_lagging_ranges(&self) -> Option<&BTreeMap<u64, u64>> {
        self.last_point.behind.as_ref()
    }

    /// Whether `lag` names different ranges from those that lagged at the last restore point. Always true if that restore point was
    /// consistent across all ranges.
    pub(crate) fn have_lagging_ranges_changed(&self, lag: &LaggingRanges) -> bool {
        self.progress_of_lagging_ranges()
            .is_none_or(|behind| behind.keys().ne(self.reached.keys().filter(|range| lag.contains(**range))))
    }

    /// Writes the current log positions to the archive as a complete restore point, at which all ranges are consistent. The positions may
    /// cover entries that the connected node has not applied yet. That is harmless, because such entries change no data.
    pub(crate) fn add_complete_restore_point(&mut self, at_ms: u64) -> anyhow::Result<()> {
        self.transactions = TransactionTracker::default();
        self.write_restore_point(at_ms, None)
    }

    /// Writes the current log positions to the archive as a partial restore point, at which the ranges may be inconsistent with each other.
    /// For each range in `lag`, it records the earlier time up to which that range is archived.
    pub(crate) fn add_partial_restore_point(&mut self, at_ms: u64, lag: &LaggingRanges) -> anyhow::Result<()> {
        let end_ms = |range: &u64| match self.progress_of_lagging_ranges().and_then(|behind| behind.get(range)) {
            Some(end_ms) => *end_ms,
            None if self.last_point.indexes.contains_key(range) => self.last_point.at_ms,
            // A new range may have split off a lagging one, so use the time that all archives reach.
            None => self.sequence.archive.all_ranges_appended_until_ms(),
        };
        let behind = self.reached.keys().filter(|range| lag.contains(**range)).map(|range| (*range, end_ms(range)));
        self.write_restore_point(at_ms.max(self.written_ms), Some(behind.collect()))
    }

    fn write_restore_point(&mut self, at_ms: u64, behind: Option<BTreeMap<u64, u64>>) -> anyhow::Result<()> {
        // Keep the archive's time monotonic despite clock skew between nodes.
        let at_ms = at_ms.max(self.sequence.archive.appended_until_ms() + 1);
        self.last_point = RestorePoint { at_ms, indexes: self.reached.clone(), behind, terms: self.terms.clone() };
        Ok(self.sequence.add_restore_point(&self.last_point)?)
    }
}
