//! Replays, verifies and prunes the archived Raft log.
//!
//! The files of several writers may overlap. A replay delivers each entry once, in order, and never skips a gap.
//!
//! This file reads the log of an unsplit cluster itself, and leaves all other archives to `points.rs`. Stores keep such logs for good, so
//! these readers outlive feature level 20.

use std::collections::{BTreeMap, HashSet};
use std::ops::ControlFlow;

use bytes::Bytes;
use dstore_range::Entry;
use dstore_storage::snapshot::Records;

use super::file::{LOG_DIR, LogFile, LogFileEnd, range_log_directory};
use super::frame;
use crate::compression::COMPRESSED_FILE_BYTES_MAX;
use crate::error::StoreError;
use crate::files::now_ms;
use crate::manifest::{Manifest, RangeBackup};
use crate::point::RestorePoint;
use crate::read_ahead::read_files_in_order;
use crate::store::Store;

/// An archiver counts as stopped once its file has not been modified for this long. A running archiver writes every few seconds.
const FILE_ABANDONED_AFTER_MS: u64 = 60 * 60_000;

/// Whether `file` is the file that an archiver was appending to when it stopped. The last log index of such a file cannot be derived from
/// file names.
pub(super) fn is_abandoned(file: &LogFile) -> bool {
    (file.end, file.next_after) == (None, None) && file.listed.changed_ms + FILE_ABANDONED_AFTER_MS < now_ms()
}

/// How far the archived log after a backup extends without a gap.
struct GaplessLogExtent<'a> {
    end: LogFileEnd,
    /// The first file after a gap in the archived log, if there is a gap. The `bool` is true if the same archiver wrote files on both sides
    /// of the gap.
    gap: Option<(&'a LogFile, bool)>,
}

fn gapless_log_extent<'a>(files: &'a [LogFile], ends: &[LogFileEnd], index: u64) -> GaplessLogExtent<'a> {
    let (mut end, mut writers) = (LogFileEnd { last: index, covered_ms: 0 }, HashSet::new());
    for (file, own) in files.iter().zip(ends).filter(|(_, own)| own.last >= index) {
        let has_earlier = !writers.insert(file.writer);
        if file.after > end.last {
            return GaplessLogExtent { end, gap: Some((file, has_earlier)) };
        }
        end = LogFileEnd { last: end.last.max(own.last), covered_ms: end.covered_ms.max(own.covered_ms) };
    }
    GaplessLogExtent { end, gap: None }
}

/// The log indexes of the single-range backups, grouped by the directory of their archived log.
fn backup_log_indexes_by_dir(backups: &[Manifest]) -> BTreeMap<String, Vec<u64>> {
    let mut found: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for backup in backups.iter().filter(|backup| !backup.uses_restore_points()) {
        for range in &backup.ranges {
            found.entry(range_log_directory(&backup.cluster, range.range)).or_default().push(range.index);
        }
    }
    found
}

impl Store {
    /// Passes the log entries archived after a backup to `take`, in order. It stops when `take` returns `Break`, or once it has passed
    /// every write acknowledged up to `until_ms`. Returns the time, in milliseconds, up to which the frames it read contain all
    /// acknowledged writes, or 0 if it read no frame.
    ///
    /// # Errors
    ///
    /// A file cannot be read, entries are missing between others, or `take` has failed.
    pub fn read_log<E: From<StoreError>>(
        &self,
        (manifest, range): (&Manifest, &RangeBackup),
        until_ms: u64,
        mut take: impl FnMut(&[u8]) -> Result<ControlFlow<()>, E>,
    ) -> Result<u64, E> {
        let files = self.log_files_after_backup((manifest, range))?;
        let mut end = LogFileEnd { last: range.index, covered_ms: 0 };
        self.for_each_log_file(&files, |file, content| {
            if file.after > end.last {
                return Err(E::from(self.gap_error(end, file)));
            }
            let flow = self.for_each_log_frame(file, &content, |covered_ms, entries| {
                end.covered_ms = end.covered_ms.max(covered_ms);
                for (index, payload) in entries {
                    // Skip duplicates: two archivers may overlap.
                    if index > end.last {
                        end.last = index;
                        if take(payload)?.is_break() {
                            return Ok(ControlFlow::Break(()));
                        }
                    }
                }
                Ok::<_, E>(if end.covered_ms >= until_ms { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
            })?;
            Ok(flow.map_continue(drop))
        })?;
        Ok(end.covered_ms)
    }

    /// Returns, for each backup, the time in milliseconds up to which the logs of all its ranges are archived, or 0 if nothing is archived
    /// after the backup. This does not verify the archive: most files are judged by their names alone.
    ///
    /// # Errors
    ///
    /// The log cannot be read.
    pub fn archived_until_ms(&self, backups: &[Manifest]) -> Result<Vec<u64>, StoreError> {
        let mut until = BTreeMap::new();
        for (directory, indexes) in backup_log_indexes_by_dir(backups) {
            let files = LogFile::list(self.backend(), &directory)?;
            let ends = self.log_file_ends(&files)?;
            for index in indexes {
                until.insert((directory.clone(), index), gapless_log_extent(&files, &ends, index).end.covered_ms);
            }
        }
        let last_point_ms = |backup: &Manifest| {
            self.plan_replay_until_gap(backup, u64::MAX).map(|plan| plan.last_complete_restore_point_ms())
        };
        let of = |backup: &Manifest| {
            if backup.uses_restore_points() {
                return Ok(last_point_ms(backup)?.unwrap_or(0));
            } else if let Some(next) = self.continuation(backup, u64::MAX)? {
                return Ok(last_point_ms(&next)?.unwrap_or_else(|| next.snapshot_time_ms()));
            }
            let found = |range: &RangeBackup| until[&(range_log_directory(&backup.cluster, range.range), range.index)];
            Ok(backup.ranges.iter().map(found).min().unwrap_or(0))
        };
        backups.iter().map(of).collect()
    }

    /// The last log positions, one per range, that the archive after a backup reaches without a gap. `None` if nothing is archived.
    /// It does not look beyond the first split: see [`Store::continuation`].
    pub(crate) fn archive_end(&self, backup: &Manifest) -> Result<Option<RestorePoint>, StoreError> {
        let Some(range) = backup.ranges.first().filter(|_| !backup.uses_restore_points()) else {
            return Ok(self.plan_replay_until_gap(backup, u64::MAX)?.last_complete_restore_point().cloned());
        };
        let files = self.log_files_after_backup((backup, range))?;
        let LogFileEnd { last, covered_ms } = gapless_log_extent(&files, &self.log_file_ends(&files)?, range.index).end;
        Ok((covered_ms > 0).then(|| RestorePoint {
            at_ms: covered_ms,
            indexes: [(range.range, last)].into(),
            ..RestorePoint::default()
        }))
    }

    /// Returns the last log index and timestamp that can be restored from a single-range backup, by replaying its archived log up to the
    /// first gap.
    pub(crate) fn last_index_and_timestamp(
        &self,
        backup @ (_, range): (&Manifest, &RangeBackup),
    ) -> Result<(u64, u64), StoreError> {
        let files = self.log_files_after_backup(backup)?;
        let ends = self.log_file_ends(&files)?;
        let last = gapless_log_extent(&files, &ends, range.index).end.last;
        let (mut stamped, mut stamp) = (range.index, range.stamp);
        for (file, end) in files.iter().zip(&ends).rev() {
            if file.after >= last || end.last <= stamped.max(file.after) {
                continue;
            }
            _ =
                self.for_each_log_frame(file, &self.read_log_file(file, COMPRESSED_FILE_BYTES_MAX)?, |_, entries| {
                    let later =
                        entries.filter(|(index, payload)| (stamped + 1..=last).contains(index) && !payload.is_empty());
                    if let Some((index, payload)) = later.last() {
                        let entry = Entry::decode(&Bytes::copy_from_slice(payload));
                        stamp = entry
                            .map_err(|why| self.damaged_file_error(&file.listed.name, why.to_string()))?
                            .last_stamp
                            .as_u64();
                        stamped = index;
                    }
                    Ok::<_, StoreError>(ControlFlow::Continue(()))
                })?;
        }
        Ok((last, stamp))
    }

    /// Lists the archive files that a replay after a single-range backup may need.
    fn log_files_after_backup(&self, (backup, range): (&Manifest, &RangeBackup)) -> Result<Vec<LogFile>, StoreError> {
        let mut files = LogFile::list(self.backend(), &range_log_directory(&backup.cluster, range.range))?;
        files.retain(|file| !file.is_obsolete_for_backup_at(range.index));
        Ok(files)
    }

    /// Returns the log index and time at which each archive file ends. A file is read only if neither its own name nor the next file's name
    /// gives its last index.
    fn log_file_ends(&self, files: &[LogFile]) -> Result<Vec<LogFileEnd>, StoreError> {
        let end = |file: &LogFile| match file.end.or(file.next_after.map(|last| LogFileEnd { last, covered_ms: 0 })) {
            Some(end) => Ok(end),
            None => self.scan_log_file_end(file, &self.read_log_file(file, COMPRESSED_FILE_BYTES_MAX)?),
        };
        files.iter().map(end).collect()
    }

    /// Reads all files of the archived logs, and checks that no file is missing after these backups. Returns the number of files.
    pub(crate) fn verify_logs(&self, backups: &[Manifest]) -> Result<usize, StoreError> {
        let (mut indexes, mut count) = (backup_log_indexes_by_dir(backups), 0);
        for directory in self.log_directories()? {
            let (files, mut ends) = (LogFile::list(self.backend(), &directory)?, Vec::new());
            self.for_each_log_file(&files, |file, content| {
                ends.push(self.scan_log_file_end(file, &content)?);
                Ok::<_, StoreError>(ControlFlow::Continue(()))
            })?;
            let indexes = indexes.remove(&directory).unwrap_or_default();
            for index in &indexes {
                // A gap between two runs of the archiver is not corruption, since the later run begins with a new
                // backup.
                if let GaplessLogExtent { end, gap: Some((file, is_within_run)) } =
                    gapless_log_extent(&files, &ends, *index)
                    && (is_within_run || indexes.iter().all(|index| *index < file.after))
                {
                    return Err(self.gap_error(end, file));
                }
            }
            count += files.len();
        }
        let backups = &self.with_continuations(backups)?;
        Ok(count
            + if backups.iter().any(Manifest::uses_restore_points) {
                self.verify_multi_range_archives(backups)?
            } else {
                0
            })
    }

    /// Removes archived entries that no backup needs.
    pub(crate) fn prune_log(&self, backups: &[Manifest]) -> Result<(), StoreError> {
        let mut indexes = backup_log_indexes_by_dir(backups);
        for directory in self.log_directories()? {
            // The log of a cluster without a backup is not needed.
            let index = indexes.remove(&directory).into_iter().flatten().min().unwrap_or(u64::MAX);
            for file in LogFile::list(self.backend(), &directory)? {
                if file.is_obsolete_for_backup_at(index)
                    || is_abandoned(&file)
                        && self.scan_log_file_end(&file, &self.read_log_file(&file, COMPRESSED_FILE_BYTES_MAX)?)?.last
                            < index
                {
                    self.check_lock()?;
                    self.backend().remove(&file.listed.name)?;
                }
            }
            if index == u64::MAX {
                self.remove_continuation(&directory)?;
            }
        }
        let backups = match self.with_continuations(backups) {
            // It is unknown what the continuation needs. That must not prevent the removal of backups.
            Err(StoreError::Damaged { .. } | StoreError::Cold { .. }) => return Ok(()),
            all => all?,
        };
        self.prune_multi_range_archives(&backups)?;
        self.prune_end_records(&backups)
    }

    /// Returns the last time that a replay after `backup` reaches, or 0, and the gap that ends it there, if there is one. It reads the whole
    /// log of a single range, since a file may be shorter than the next one's name says.
    ///
    /// # Errors
    ///
    /// A file cannot be read, or is damaged.
    pub fn find_end_of_replay(&self, backup: &Manifest) -> Result<(u64, Option<StoreError>), StoreError> {
        let end = match backup.ranges.first().filter(|_| !backup.uses_restore_points()) {
            Some(range) => self.read_log((backup, range), u64::MAX, |_| Ok(ControlFlow::Continue(()))),
            None => self.plan_replay(backup, u64::MAX).map(|plan| plan.end_ms().unwrap_or(0)),
        };
        match end {
            Err(
                gap @ (StoreError::NotArchived { covered_ms: ms, .. } | StoreError::Interrupted { end_ms: ms, .. }),
            ) => Ok((ms, Some(gap))),
            end => match (end?, self.continuation(backup, u64::MAX)?) {
                (_, Some(next)) => {
                    self.find_end_of_replay(&next).map(|(ms, gap)| (ms.max(next.snapshot_time_ms()), gap))
                }
                (ms, None) => Ok((ms, None)),
            },
        }
    }

    fn log_directories(&self) -> Result<Vec<String>, StoreError> {
        let below = |name: &str| Ok(self.backend().list(name)?.into_iter().filter(|listed| listed.is_directory));
        let mut found = Vec::new();
        for cluster in below(LOG_DIR)? {
            found.extend(below(&cluster.name)?.map(|range| range.name));
        }
        Ok(found)
    }

    fn gap_error(&self, LogFileEnd { last, covered_ms }: LogFileEnd, next: &LogFile) -> StoreError {
        StoreError::NotArchived {
            last,
            covered_ms,
            after: next.after,
            path: self.backend().display_path(&next.listed.name),
        }
    }

    /// Reads an archive file. Fails if the file is missing, or shorter than in the directory listing.
    pub(super) fn read_log_file(&self, file: &LogFile, bytes_max: u64) -> Result<Vec<u8>, StoreError> {
        let (name, bytes) = (&file.listed.name, file.listed.bytes);
        let content = self.read_file(name, if file.end.is_some() { bytes.min(bytes_max) } else { bytes_max })?;
        if content.stored_bytes < bytes {
            let why = format!("only {} of its {bytes} bytes were read", content.stored_bytes);
            return Err(self.damaged_file_error(name, why));
        }
        Ok(content.bytes)
    }

    pub(super) fn for_each_log_file<E: From<StoreError>>(
        &self,
        files: &[LogFile],
        take: impl FnMut(&LogFile, Vec<u8>) -> Result<ControlFlow<()>, E>,
    ) -> Result<(), E> {
        read_files_in_order(
            files,
            COMPRESSED_FILE_BYTES_MAX,
            |file, bytes_max| self.read_log_file(file, bytes_max),
            take,
        )
    }

    /// Verifies each frame (a batch of log entries) in an archive file, and passes the frame's time and entries to `take`. Returns the log
    /// index and time at which the file ends, unless `take` stops early with `Break`.
    fn for_each_log_frame<E: From<StoreError>>(
        &self,
        file: &LogFile,
        mut content: &[u8],
        mut take: impl FnMut(u64, &mut dyn Iterator<Item = (u64, &[u8])>) -> Result<ControlFlow<()>, E>,
    ) -> Result<ControlFlow<(), LogFileEnd>, E> {
        let damaged = |why: String| E::from(self.damaged_file_error(&file.listed.name, why));
        let mut end = LogFileEnd { last: file.after, covered_ms: 0 };
        while let Some((covered_ms, entries)) = frame::decode_next(&mut content).map_err(damaged)? {
            let first = end.last.saturating_add(1);
            for (key, _) in Records::parse(&entries).map_err(damaged)? {
                let next = end.last.checked_add(1).filter(|next| key == next.to_be_bytes());
                end.last = next.ok_or_else(|| damaged(format!("the entry behind entry {} is missing", end.last)))?;
            }
            end.covered_ms = end.covered_ms.max(covered_ms);
            let payloads = Records::parse(&entries).map_err(damaged)?.map(|(_, payload)| payload);
            if take(covered_ms, &mut (first..=end.last).zip(payloads))?.is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
        if file.end.is_some_and(|named| named != end) {
            return Err(damaged("it does not end where its name says".to_owned()));
        }
        Ok(ControlFlow::Continue(end))
    }

    pub(super) fn scan_log_file_end(&self, file: &LogFile, content: &[u8]) -> Result<LogFileEnd, StoreError> {
        let flow = self.for_each_log_frame(file, content, |_, _| Ok::<_, StoreError>(ControlFlow::Continue(())))?;
        Ok(flow.continue_value().expect("nothing breaks"))
    }
}
