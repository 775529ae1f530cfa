//! End records say how far each writer has archived, so that a lost tail of the archive is not taken for its end.
//!
//! ```text
//! DIR/ends/CLUSTER/RANGE-WRITER             has the text LAST-TIME, and is replaced after each append
//! DIR/ends/CLUSTER/RANGE-WRITER-LAST-TIME   in a bucket: one for each upload, since a bucket may refuse to replace an object
//! ```
//!
//! LAST and TIME are as in the name of a log file. RANGE is 0 for the sequence of several ranges. A record is written after the entries that
//! it names, and lies outside their directory. A manifest says whether its archive has records, so the loss of these shows too.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use dstore_storage::date::time;

use super::file::{LogFile, LogFileEnd, range_log_directory, restore_points_directory};
use super::frame;
use crate::compression::COMPRESSED_FILE_BYTES_MAX;
use crate::error::StoreError;
use crate::files::{ENDS_DIR, StorageBackend, random_id};
use crate::manifest::{Manifest, without_recovery_epoch};
use crate::store::{Store, directory_name_set};

/// Stands for all ranges in the name of a record.
const ALL_RANGES: u64 = 0;
const RECORD_BYTES_MAX: u64 = 4096;

/// One archive: the log of a cluster's only range, or the sequence of all its ranges.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ArchiveId {
    /// The cluster's id with its recovery epoch.
    cluster: String,
    range: u64,
}

impl ArchiveId {
    pub(super) fn of_range(cluster: &str, range: u64) -> ArchiveId {
        ArchiveId { cluster: cluster.to_owned(), range }
    }

    pub(super) fn of_all_ranges(cluster: &str) -> ArchiveId {
        ArchiveId::of_range(cluster, ALL_RANGES)
    }

    fn of_backup(backup: &Manifest) -> ArchiveId {
        let only = backup.ranges.first().filter(|_| !backup.uses_restore_points());
        ArchiveId::of_range(&backup.cluster, only.map_or(ALL_RANGES, |range| range.range))
    }

    /// The directory of the archive's log files.
    pub(super) fn directory(&self) -> String {
        match self.range {
            ALL_RANGES => restore_points_directory(&self.cluster),
            range => range_log_directory(&self.cluster, range),
        }
    }
}

/// Writes the end records of one writer.
#[derive(Clone, Debug)]
pub(super) struct EndRecorder {
    files: Arc<dyn StorageBackend>,
    name: String,
}

impl EndRecorder {
    pub(super) fn new(files: Arc<dyn StorageBackend>, archive: &ArchiveId, writer: u64) -> EndRecorder {
        EndRecorder { files, name: record_name(archive, writer) }
    }

    /// Records that the writer's files are stored up to `end`. `warn` receives the reason for each retry.
    pub(super) fn record(&self, end: LogFileEnd, warn: &dyn Fn(String)) -> Result<(), StoreError> {
        write_record(&*self.files, &self.name, end, warn)
    }
}

fn record_name(archive: &ArchiveId, writer: u64) -> String {
    format!("{ENDS_DIR}/{}/{}-{writer:016x}", archive.cluster, archive.range)
}

fn write_record(
    files: &dyn StorageBackend,
    name: &str,
    end: LogFileEnd,
    warn: &dyn Fn(String),
) -> Result<(), StoreError> {
    let text = format!("{:020}-{:013}", end.last, end.covered_ms);
    if !files.supports_append() {
        return files.upload_once(&format!("{name}-{text}"), text.as_bytes(), warn);
    }
    // The archiver holds no lock, so a removal of backups may take its temporary file for a leftover.
    files.write(name, text.clone().into_bytes()).or_else(|_| files.write(name, text.into_bytes()))
}

/// A stored end record.
#[derive(Debug)]
struct EndRecord {
    archive: ArchiveId,
    writer: u64,
    end: LogFileEnd,
    name: String,
}

impl EndRecord {
    /// Whether the record names entries that a restore from `backup` would replay.
    fn follows(&self, backup: &Manifest) -> bool {
        self.archive == ArchiveId::of_backup(backup)
            && match self.archive.range {
                ALL_RANGES => self.end.covered_ms > backup.snapshot_time_ms(),
                _ => backup.ranges.iter().any(|range| self.end.last > range.index),
            }
    }

    /// Whether an archive that ends at `end` has all that this record names.
    fn is_reached_by(&self, end: LogFileEnd) -> bool {
        if self.archive.range == ALL_RANGES { end.covered_ms >= self.end.covered_ms } else { end.last >= self.end.last }
    }
}

/// A part of a store that was written once, and is no longer there.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ArchiveLoss {
    /// The last files of a writer are missing or cut short.
    #[error("the archive in {} has lost files or their ends: it went on until {} UTC", .path.display(), time(*.recorded_ms))]
    Tail {
        /// The archive's directory.
        path: PathBuf,
        /// The time of the writer's end record.
        recorded_ms: u64,
    },
    /// The archive went on from a backup that is missing.
    #[error("the archive in {} went on until {} UTC, but the backup that it continues is missing", .path.display(), time(*.recorded_ms))]
    Backup {
        /// The archive's directory.
        path: PathBuf,
        /// The time of the archive's last end record.
        recorded_ms: u64,
    },
    /// The end records are missing.
    #[error("{} has lost the record of where the archive ends, so later writes may be missing too", .path.display())]
    Records {
        /// The records' directory.
        path: PathBuf,
    },
    /// An end record is damaged.
    #[error("{} is damaged: it recorded where the archive ends, so later writes may be missing", .path.display())]
    DamagedRecord {
        /// The record's file.
        path: PathBuf,
    },
    /// A backup began an archive without end records, and that archive has no file.
    #[error("an archive was begun in {}, but none of its files is there", .path.display())]
    Everything {
        /// The archive's directory.
        path: PathBuf,
    },
}

/// The result of comparing archives with their end records.
#[derive(Debug, Default)]
pub struct ArchiveEndCheck {
    /// What is known to be lost.
    pub losses: Vec<ArchiveLoss>,
    /// Whether an older release has written the end of an archive. Nothing tells whether that end is the real one.
    pub is_unknown: bool,
}

impl Store {
    /// Gives the archive after `backup` a first end record, if the backup begins an archive or its cluster has one with records. Returns
    /// whether it did.
    pub(crate) fn begin_end_records(&self, backup: &Manifest) -> Result<bool, StoreError> {
        if !backup.begins_archive && !self.clusters_in(ENDS_DIR)?.contains(backup.cluster_id()) {
            return Ok(false);
        }
        let name = record_name(&ArchiveId::of_backup(backup), random_id());
        write_record(self.backend(), &name, LogFileEnd::default(), &|_| {})?;
        self.backend().sync(&directory_name_set([&format!("{ENDS_DIR}/{}", backup.cluster)[..], ENDS_DIR, ""]))?;
        Ok(true)
    }

    /// The ids of the clusters that have a subdirectory in `directory`.
    pub(crate) fn clusters_in(&self, directory: &str) -> Result<BTreeSet<String>, StoreError> {
        let listed = self.backend().list(directory)?.into_iter().filter(|listed| listed.is_directory);
        Ok(listed.map(|listed| without_recovery_epoch(listed.file_name()).to_owned()).collect())
    }

    /// Reads the end records of the clusters whose ids satisfy `is_wanted`. Those of one writer are adjacent, and its latest comes last.
    /// Also returns a loss for each damaged record.
    fn read_end_records(
        &self,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Result<(Vec<EndRecord>, Vec<ArchiveLoss>), StoreError> {
        let (mut records, mut damaged) = (Vec::new(), Vec::new());
        for directory in self.backend().list(ENDS_DIR)? {
            let cluster = directory.file_name();
            if !directory.is_directory || !is_wanted(without_recovery_epoch(cluster)) {
                continue;
            }
            for file in self.backend().list(&directory.name)? {
                let mut parts = file.file_name().splitn(3, '-');
                let range = parts.next().and_then(|range| range.parse().ok());
                let writer = parts.next().and_then(|writer| u64::from_str_radix(writer, 16).ok());
                let Some((range, writer)) = range.zip(writer) else { continue };
                let end = match parts.next() {
                    Some(text) => parse_end(text.as_bytes()),
                    None => match self.backend().read(&file.name, RECORD_BYTES_MAX) {
                        Ok(Some(text)) => parse_end(&text),
                        // A removal of backups may have deleted the record since the listing.
                        Ok(None) => continue,
                        Err(error) if error.is_too_large() || matches!(error, StoreError::Damaged { .. }) => None,
                        Err(error) => return Err(error),
                    },
                };
                let Some(end) = end else {
                    damaged.push(ArchiveLoss::DamagedRecord { path: self.backend().display_path(&file.name) });
                    continue;
                };
                records.push(EndRecord { archive: ArchiveId::of_range(cluster, range), writer, end, name: file.name });
            }
        }
        records.sort_by(|a, b| (&a.archive, a.writer, a.end).cmp(&(&b.archive, b.writer, b.end)));
        Ok((records, damaged))
    }

    /// Checks that the archives after `backups`, which are oldest first and not standalone, end where their writers have recorded.
    ///
    /// # Errors
    ///
    /// A record or the last file of a writer cannot be read.
    pub fn check_archive_ends(&self, backups: &[Manifest]) -> Result<ArchiveEndCheck, StoreError> {
        let backups = &self.with_continuations(backups)?;
        // The records are read before the files, so a running archiver can only be ahead of them.
        let (records, losses) = self.read_end_records(|id| backups.iter().any(|backup| backup.cluster_id() == id))?;
        let mut archives: BTreeMap<ArchiveId, Vec<&EndRecord>> =
            backups.iter().map(|backup| (ArchiveId::of_backup(backup), Vec::new())).collect();
        for record in records.chunk_by(is_same_writer).filter_map(<[EndRecord]>::last) {
            archives.entry(record.archive.clone()).or_default().push(record);
        }
        let mut check = ArchiveEndCheck { losses, is_unknown: false };
        for (archive, records) in archives {
            let own = Vec::from_iter(backups.iter().filter(|backup| ArchiveId::of_backup(backup) == archive));
            if own.is_empty() {
                check.losses.extend(self.find_lost_backup(&archive, &records, backups)?);
                continue;
            }
            let files = LogFile::list(self.backend(), &archive.directory())?;
            check.losses.extend(self.find_lost_files(&archive, &records, &own, &files)?);
            let last_after = files.last().map(|file| file.after);
            let mut last_files = files.iter().filter(|file| Some(file.after) == last_after);
            let has_record = |file: &LogFile| records.iter().any(|record| record.writer == file.writer);
            check.is_unknown |= !files.is_empty() && !last_files.any(has_record);
        }
        Ok(check)
    }

    /// An archive without a backup is a loss if it goes on beyond all that its cluster's `backups` can restore.
    fn find_lost_backup(
        &self,
        archive: &ArchiveId,
        records: &[&EndRecord],
        backups: &[Manifest],
    ) -> Result<Option<ArchiveLoss>, StoreError> {
        let recorded_ms = records.iter().map(|record| record.end.covered_ms).max().unwrap_or(0);
        let newest = backups.iter().rfind(|backup| backup.cluster_id() == without_recovery_epoch(&archive.cluster));
        let Some(newest) = newest.filter(|newest| newest.snapshot_time_ms() < recorded_ms) else { return Ok(None) };
        let path = self.backend().display_path(&archive.directory());
        Ok((self.reached_end(newest)?.covered_ms < recorded_ms).then_some(ArchiveLoss::Backup { path, recorded_ms }))
    }

    fn find_lost_files(
        &self,
        archive: &ArchiveId,
        records: &[&EndRecord],
        backups: &[&Manifest],
        files: &[LogFile],
    ) -> Result<Option<ArchiveLoss>, StoreError> {
        let path = self.backend().display_path(&archive.directory());
        if records.is_empty() && backups.iter().any(|backup| backup.has_end_records) {
            let path = self.backend().display_path(&format!("{ENDS_DIR}/{}", archive.cluster));
            return Ok(Some(ArchiveLoss::Records { path }));
        } else if records.is_empty() && files.is_empty() && backups.iter().any(|backup| backup.begins_archive) {
            return Ok(Some(ArchiveLoss::Everything { path }));
        }
        let mut lost_ms = None;
        for record in records {
            let Some(backup) = backups.iter().rfind(|backup| record.follows(backup)) else { continue };
            let last_file = files.iter().rfind(|file| file.writer == record.writer);
            let written = last_file.map(|file| self.read_file_end(archive, file)).transpose()?;
            // Another writer may have archived the same entries.
            if !written.is_some_and(|end| record.is_reached_by(end)) && !record.is_reached_by(self.reached_end(backup)?)
            {
                lost_ms = lost_ms.max(Some(record.end.covered_ms.max(backup.snapshot_time_ms())));
            }
        }
        Ok(lost_ms.map(|recorded_ms| ArchiveLoss::Tail { path, recorded_ms }))
    }

    /// Where a log file ends. For the sequence of several ranges, only the time is set.
    fn read_file_end(&self, archive: &ArchiveId, file: &LogFile) -> Result<LogFileEnd, StoreError> {
        if let Some(end) = file.end {
            return Ok(end);
        }
        let content = self.read_log_file(file, COMPRESSED_FILE_BYTES_MAX)?;
        if archive.range != ALL_RANGES {
            return self.scan_log_file_end(file, &content);
        }
        let (mut rest, mut end) = (&content[..], LogFileEnd::default());
        while let Some((covered_ms, _)) =
            frame::decode_next(&mut rest).map_err(|why| self.damaged_file_error(&file.listed.name, why))?
        {
            end.covered_ms = covered_ms;
        }
        Ok(end)
    }

    /// Where a replay after `backup` ends. For the sequence of several ranges, only the time is set.
    fn reached_end(&self, backup: &Manifest) -> Result<LogFileEnd, StoreError> {
        if backup.uses_restore_points() {
            let covered_ms = self.plan_replay_until_gap(backup, u64::MAX)?.end_ms().unwrap_or(0);
            return Ok(LogFileEnd { last: 0, covered_ms });
        }
        let end = self.archive_end(backup)?.unwrap_or_default();
        Ok(LogFileEnd { last: end.indexes.into_values().max().unwrap_or(0), covered_ms: end.at_ms })
    }

    /// Deletes the end records that say nothing about the archives after `backups`. Each of these archives keeps at least one.
    /// A damaged record stays, since it may be the only sign of a lost tail.
    pub(super) fn prune_end_records(&self, backups: &[Manifest]) -> Result<(), StoreError> {
        let (records, _) = self.read_end_records(|_| true)?;
        for of_archive in records.chunk_by(|a, b| a.archive == b.archive) {
            let archive = &of_archive[0].archive;
            let has_backup = backups.iter().any(|backup| ArchiveId::of_backup(backup) == *archive);
            let files = LogFile::list(self.backend(), &archive.directory())?;
            let latest = of_archive.iter().map(|record| record.end).max();
            for of_writer in of_archive.chunk_by(is_same_writer) {
                let last = &of_writer[of_writer.len() - 1];
                let is_needed = Some(last.end) == latest
                    || files.iter().any(|file| file.writer == last.writer)
                    || backups.iter().any(|backup| last.follows(backup));
                for record in &of_writer[..of_writer.len() - usize::from(has_backup && is_needed)] {
                    self.check_lock()?;
                    self.backend().remove(&record.name)?;
                }
            }
        }
        Ok(())
    }
}

fn is_same_writer(one: &EndRecord, other: &EndRecord) -> bool {
    (&one.archive, one.writer) == (&other.archive, other.writer)
}

fn parse_end(text: &[u8]) -> Option<LogFileEnd> {
    let (last, covered_ms) = str::from_utf8(text).ok()?.split_once('-').filter(|(_, ms)| ms.len() >= 13)?;
    Some(LogFileEnd { last: last.parse().ok()?, covered_ms: covered_ms.parse().ok()? })
}
