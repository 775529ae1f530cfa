//! [`SingleRangeArchiver`] archives the Raft log of an unsplit cluster, up to its first split. Entries are appended only at consecutive
//! indexes. This file goes with level 20.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use dstore_range::{Entry, METADATA_RANGE, TERMS_SKIPPED_ON_RECOVERY};
use dstore_resp_client::{Client, has_error_code};
use dstore_storage::layout::{Stamp, tag};
use dstore_storage::snapshot::Records;

use super::points::MultiRangeArchiverState;
use super::{ArchiverControl, ArchiverOutcome, IDLE_HEARTBEAT_INTERVAL_MS, LOG_POLL_INTERVAL};
use crate::archive::ArchiveWriter;
use crate::connection::{NODE_CATCH_UP_TIMEOUT, error_with_code, node_time_ms};
use crate::error::StoreError;
use crate::files::StorageBackend;
use crate::level_20::{SHARDED_ERROR_CODE, check_no_recovery_since_term};
use crate::log_source::{
    ArchivedLogEnd, LOG_DIVERGED_ERROR_CODE, LOG_GONE_ERROR_CODE, NotYetApplied, check_log_not_rewritten,
    fetch_log_entries,
};
use crate::manifest::{FORMAT_MULTI_RANGE, Manifest, RangeBackup, without_recovery_epoch};
use crate::point::{INITIAL_LOG_INDEX, RestorePoint, range_created_by};
use crate::store::Store;
use crate::take::BackupSession;

/// The log entry that splits the metadata range off a cluster's only range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FirstSplit {
    /// The name of the archive that ends before it: the cluster's id with its recovery epoch.
    pub(crate) archive: String,
    pub(crate) range: u64,
    pub(crate) index: u64,
    pub(crate) term: u64,
    /// The entry's last timestamp.
    pub(crate) stamp: Stamp,
}

impl FirstSplit {
    /// The [continuation](Store::continuation) of the archive.
    pub(crate) fn continuation(&self) -> Manifest {
        let range = |range, index, term, tag: u8| RangeBackup {
            range,
            index,
            term,
            stamp: self.stamp.as_u64(),
            spans: vec![[[tag], [tag + 1]].map(hex::encode)],
            ..RangeBackup::default()
        };
        Manifest {
            format: FORMAT_MULTI_RANGE,
            began_ms: self.stamp.ms(),
            cluster: without_recovery_epoch(&self.archive).to_owned(),
            // The term of a new range is unknown until its first entry is archived.
            ranges: vec![
                range(self.range, self.index, self.term, tag::USER),
                range(METADATA_RANGE.0, INITIAL_LOG_INDEX, 0, tag::LIBRARY),
            ],
            begins_archive: true,
            is_at_first_split: true,
            ..Manifest::default()
        }
    }
}

/// The state of the log archiver. To delete this file, put [`MultiRangeArchiverState`] in its place.
pub(super) enum ArchiverState {
    Range(Box<SingleRangeArchiver>),
    Ranges(Box<MultiRangeArchiverState>),
}

impl ArchiverState {
    /// Begins the archive that follows `backup`. `with_points` does that unless the backup is of an unsplit cluster.
    pub(super) fn begin(
        files: Arc<dyn StorageBackend>,
        backup: &Manifest,
        with_points: impl FnOnce(Arc<dyn StorageBackend>) -> anyhow::Result<MultiRangeArchiverState>,
    ) -> anyhow::Result<ArchiverState> {
        Ok(if backup.uses_restore_points() {
            ArchiverState::Ranges(Box::new(with_points(files)?))
        } else {
            ArchiverState::Range(Box::new(SingleRangeArchiver::begin(files, backup)?))
        })
    }

    /// Resumes the archive that follows `start`. `with_points` does that unless `start` is a backup of an unsplit cluster.
    pub(super) fn resume(
        store: &Store,
        start: &Manifest,
        with_points: impl FnOnce() -> anyhow::Result<MultiRangeArchiverState>,
    ) -> anyhow::Result<ArchiverState> {
        Ok(if start.uses_restore_points() {
            ArchiverState::Ranges(Box::new(with_points()?))
        } else {
            ArchiverState::Range(Box::new(SingleRangeArchiver::resume(store, start)?))
        })
    }

    pub(super) fn points(&self) -> Option<&MultiRangeArchiverState> {
        if let ArchiverState::Ranges(points) = self { Some(points) } else { None }
    }

    pub(super) fn points_mut(&mut self) -> Option<&mut MultiRangeArchiverState> {
        if let ArchiverState::Ranges(points) = self { Some(points) } else { None }
    }

    pub(super) fn archive_writer(&mut self) -> &mut ArchiveWriter {
        match self {
            ArchiverState::Range(log) => &mut log.archive,
            ArchiverState::Ranges(points) => &mut points.logs.sequence.archive,
        }
    }

    /// The end of the archive, unless it lacks some ranges.
    pub(super) fn complete_position(&self) -> Option<RestorePoint> {
        match self {
            ArchiverState::Range(log) => Some(log.position()),
            ArchiverState::Ranges(points) => {
                Some(points.logs.last_restore_point()).filter(|it| it.is_complete()).cloned()
            }
        }
    }

    /// How archiving ends, if `error` says that the cluster has split.
    pub(super) fn outcome_of_refusal(&self, error: &anyhow::Error) -> Option<ArchiverOutcome> {
        let split = if let ArchiverState::Range(log) = self { log.first_split.clone() } else { None };
        has_error_code(error, SHARDED_ERROR_CODE).then(|| split.map_or(ArchiverOutcome::Lost, ArchiverOutcome::Split))
    }
}

/// Archives the Raft log of a cluster that has only one range.
pub(super) struct SingleRangeArchiver {
    /// The archive's name.
    cluster: String,
    range: u64,
    /// The Raft term at the backup's log index.
    term: u64,
    /// The highest timestamp in the last non-empty archived entry.
    stamp: u64,
    /// The era of the backup's timestamps.
    era: u64,
    /// Whether the cluster's log is known to match the last archived entry.
    is_confirmed: bool,
    /// Set when the archive has all entries before the first split.
    first_split: Option<FirstSplit>,
    pub(super) archive: ArchiveWriter,
}

impl SingleRangeArchiver {
    /// Starts archiving at the log index of a new backup.
    fn begin(files: Arc<dyn StorageBackend>, backup: &Manifest) -> anyhow::Result<SingleRangeArchiver> {
        let range = backup.ranges.first().context("the backup has no range")?;
        let archive = ArchiveWriter::new(files, &backup.cluster, range.range, range.index);
        Ok(SingleRangeArchiver {
            cluster: backup.cluster.clone(),
            range: range.range,
            term: range.term,
            stamp: range.stamp,
            era: backup.era(),
            is_confirmed: true,
            first_split: None,
            archive,
        })
    }

    /// Creates an archiver that continues after the last log entry that is archived for `backup`.
    fn resume(store: &Store, backup: &Manifest) -> anyhow::Result<SingleRangeArchiver> {
        let range = backup.ranges.first().context("the backup has no range")?;
        let (index, stamp) = store.last_index_and_timestamp((backup, range))?;
        let archive = ArchiveWriter::new(store.location().open(false)?, &backup.cluster, range.range, index);
        Ok(SingleRangeArchiver {
            cluster: backup.cluster.clone(),
            range: range.range,
            term: range.term,
            stamp,
            era: backup.era(),
            is_confirmed: false,
            first_split: None,
            archive,
        })
    }

    /// The log position that the archive has reached.
    fn position(&self) -> RestorePoint {
        RestorePoint::of_single_range(self.range, self.archive.last_index(), self.term)
    }

    fn archived_log_end(&self) -> ArchivedLogEnd {
        ArchivedLogEnd { range: self.range, index: self.archive.last_index(), term: self.term }
    }

    /// After the archiver restarts, checks that the node's Raft log still matches the last archived entry. Does nothing once the check has
    /// passed.
    fn verify_resume_position(
        &mut self,
        client: &mut Client,
        subcommand: &str,
        end: ArchivedLogEnd,
    ) -> anyhow::Result<()> {
        if !self.is_confirmed {
            let ms = Stamp::from_u64(self.stamp).ms();
            let mut checked = check_log_not_rewritten(client, subcommand, (end, ms..=ms), NODE_CATCH_UP_TIMEOUT);
            // This node may only lag behind the others. Older nodes reply ERR, since they search their peers only after the first split.
            if checked.as_ref().is_err_and(|error| error.is::<NotYetApplied>()) {
                let end = ArchivedLogEnd { term: 0, ..end };
                checked = check_log_not_rewritten(client, "ENTRIES", (end, ms..=ms), Duration::ZERO);
            }
            match checked {
                Err(error) if error.is::<NotYetApplied>() || has_error_code(&error, "ERR") => {
                    bail!(error_with_code(LOG_GONE_ERROR_CODE, "its log is shorter than the archive"))
                }
                checked => checked?,
            }
            self.is_confirmed = true;
        }
        Ok(())
    }

    /// Appends log entries to the archive. `newest` is the cluster's latest timestamp as of `now_ms`. If the entries reach that timestamp,
    /// the archive records that it has every write acknowledged up to `now_ms`.
    fn append_entries(&mut self, entries: &[u8], (newest, now_ms): (u64, u64)) -> anyhow::Result<()> {
        let (mut last, mut stamp) = (self.archive.last_index(), self.stamp);
        for (index, payload) in Records::parse(entries).map_err(anyhow::Error::msg)? {
            let index = index.try_into().map(u64::from_be_bytes)?;
            if index != last + 1 {
                bail!("it sent entry {index} behind entry {last}");
            }
            last = index;
            // A payload is a version (u8), and the entry's first and last timestamp (u64, little-endian).
            if let Some(last_stamp) = payload.get(9..17) {
                stamp = u64::from_le_bytes(last_stamp.try_into()?);
            }
        }
        let covered_ms = if stamp >= newest { now_ms } else { self.archive.appended_until_ms() };
        self.archive.append(last, covered_ms, entries)?;
        self.stamp = stamp;
        Ok(())
    }

    /// Appends the next entries from whichever node has them, but none from the first split on. Returns true if it has reached that split.
    fn append_entries_from_any_node(&mut self, client: &mut Client) -> anyhow::Result<bool> {
        let end = ArchivedLogEnd { term: 0, ..self.archived_log_end() };
        let (term, piece) = fetch_log_entries(client, "ENTRIES", end, NODE_CATCH_UP_TIMEOUT)?;
        ensure!(!piece.is_empty(), "it sent no entry");
        ensure!(
            term / TERMS_SKIPPED_ON_RECOVERY == self.term / TERMS_SKIPPED_ON_RECOVERY,
            error_with_code(LOG_DIVERGED_ERROR_CODE, "the range was recovered")
        );
        let mut earlier = Vec::new();
        for (index, payload) in Records::parse(&piece).map_err(anyhow::Error::msg)? {
            let entry = (!payload.is_empty()).then(|| Entry::decode(&piece.slice_ref(payload))).transpose()?;
            if let Some(split) = entry.filter(|entry| range_created_by(entry).is_some()) {
                // Later writes may share the millisecond of the split.
                let stamp = split.last_stamp;
                self.append_entries(&earlier, (0, stamp.ms().saturating_sub(1)))?;
                let (archive, index) = (self.cluster.clone(), self.archive.last_index() + 1);
                self.first_split = Some(FirstSplit { archive, range: self.range, index, term, stamp });
                return Ok(true);
            }
            Records::push(&mut earlier, index, payload);
        }
        self.append_entries(&earlier, (u64::MAX, 0)).map(|()| false)
    }
}

impl BackupSession<'_> {
    /// Archives from one node until a stop is requested. Returns the time up to which all writes are archived.
    pub(super) fn archive_logs(
        &mut self,
        (client, cluster): (&mut Client, &str),
        tail: &mut ArchiverState,
        control: &mut ArchiverControl<'_>,
    ) -> anyhow::Result<u64> {
        match tail {
            ArchiverState::Range(log) => self.archive_single_range_log(client, log, control),
            ArchiverState::Ranges(points) => self.archive_logs_of_all_ranges((client, cluster), points, control),
        }
    }

    fn archive_single_range_log(
        &mut self,
        client: &mut Client,
        log: &mut SingleRangeArchiver,
        control: &mut ArchiverControl<'_>,
    ) -> anyhow::Result<u64> {
        let followed = self.archive_log_while_unsplit(client, log, control);
        if followed.as_ref().is_err_and(|error| has_error_code(error, SHARDED_ERROR_CODE)) {
            self.archive_until_first_split(client, log, control)?;
        }
        followed
    }

    fn archive_log_while_unsplit(
        &mut self,
        client: &mut Client,
        log: &mut SingleRangeArchiver,
        control: &mut ArchiverControl<'_>,
    ) -> anyhow::Result<u64> {
        loop {
            // Read the stop flag before the log, so that every write acknowledged before the stop is archived.
            let (ends, asked) = (control.is_last_round(), Instant::now());
            // Read the node's clock first, so that the log up to `stamp` has every write acknowledged by `now_ms`.
            let now_ms = node_time_ms(client)?;
            let stamp = client.call_text(&["KV.STAMP"])?.parse()?;
            ensure!(Stamp::from_u64(stamp).era() <= log.era, StoreError::TimeWasReset);
            log.verify_resume_position(client, "LOG", log.archived_log_end())?;
            if log.stamp >= stamp {
                // The log looks idle, but so would a log that disaster recovery has truncated. Rule that out.
                check_no_recovery_since_term(client, log.range, log.term)?;
            }
            loop {
                self.limit_upload_backlog(&log.archive, control)?;
                if log.stamp >= stamp {
                    break;
                }
                let end = log.archived_log_end();
                let piece = match self.cluster.spool.read_entries_after(end).filter(|(last, _)| last.term == log.term) {
                    Some((_, saved)) => check_no_recovery_since_term(client, log.range, log.term).map(|()| saved)?,
                    None => match fetch_log_entries(client, "LOG", end, NODE_CATCH_UP_TIMEOUT) {
                        // A node that has installed a snapshot lacks entries that its peers may have.
                        Err(gone) if has_error_code(&gone, LOG_GONE_ERROR_CODE) => {
                            let is_split = log
                                .append_entries_from_any_node(client)
                                .map_err(|error| if has_error_code(&error, "ERR") { gone } else { error })?;
                            ensure!(!is_split, error_with_code(SHARDED_ERROR_CODE, "the range was split"));
                            continue;
                        }
                        fetched => fetched?.1,
                    },
                };
                log.append_entries(&piece, (stamp, now_ms))?;
            }
            self.cluster.spool.discard_if_caught_up(asked.elapsed());
            let archive = &mut log.archive;
            let (is_due, idle_ms) = (archive.is_flush_due(), now_ms.saturating_sub(archive.appended_until_ms()));
            // Even without new entries, record that the archive is complete up to `now_ms`.
            let ends_with_write = Stamp::from_u64(log.stamp).ms() >= archive.appended_until_ms();
            if idle_ms > 0 && (ends || is_due || ends_with_write || idle_ms >= IDLE_HEARTBEAT_INTERVAL_MS) {
                archive.append(archive.last_index(), now_ms, &[])?;
            }
            if is_due {
                archive.flush();
            }
            let end = log.position();
            self.finish_polling_round(&mut log.archive, end, control)?;
            self.progressed = Instant::now();
            if ends {
                return Ok(now_ms);
            }
            control.pause(LOG_POLL_INTERVAL);
        }
    }

    /// Archives the entries before the first split. After the split, nodes serve them only through the multi-range subcommand `ENTRIES`.
    fn archive_until_first_split(
        &mut self,
        client: &mut Client,
        log: &mut SingleRangeArchiver,
        control: &mut ArchiverControl<'_>,
    ) -> anyhow::Result<()> {
        loop {
            self.limit_upload_backlog(&log.archive, control)?;
            log.verify_resume_position(client, "ENTRIES", ArchivedLogEnd { term: 0, ..log.archived_log_end() })?;
            if log.append_entries_from_any_node(client)? {
                return Ok(());
            }
        }
    }
}
