//! The log archive of a cluster with several ranges.
//!
//! Each range has its own Raft log, so a restore that stops each log at an arbitrary index could apply half of a transaction. The archive
//! therefore interleaves all logs in one sequence, and marks where a restore may stop. Such a mark, a [`RestorePoint`], holds one log index
//! per range. The entries up to a *complete* restore point form a consistent snapshot. A *partial* one is written while some ranges are
//! unavailable, and may include a transaction in only some of its ranges.
//!
//! The sequence keeps each key's changes in order: each range's entries are in log order, a new range's entries follow the split that
//! creates it, and an absorbed range's entries precede the merge.
//!
//! As in the archive of a single range, a file consists of *frames*: compressed batches of key-value records. The records are:
//!
//! ```text
//! range (u64, big endian) | index (u64, big endian)     the payload of that entry; empty if it has no effects
//! 16 bytes 0xff                                         a restore point's details. The point is partial unless "point" follows
//! "point"                                               last, if at all: a complete restore point, with the time of the frame
//! ```
//!
//! Older releases parse a restore point's details record as an entry of an unknown range, and skip it. So they can
//! still restore to complete restore points.
//!
//! The ranges share no log index, so file names use frame numbers instead. A frame's number is its time as an HLC timestamp, or the
//! previous number plus one if that is higher. An archiver's first frame holds the restore point from which it starts: that of its backup
//! or, after a restart, the last complete one in the archive.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use dstore_range::Entry;
use dstore_storage::RangeId;
use dstore_storage::layout::Stamp;
use dstore_storage::snapshot::Records;

use super::file::{LogFile, LogFileEnd, RESTORE_POINTS_DIR, restore_points_directory};
use super::read::is_abandoned;
use super::{ArchiveWriter, frame};
use crate::compression::COMPRESSED_FILE_BYTES_MAX;
use crate::deferred::DeferredChanges;
use crate::error::StoreError;
use crate::files::StorageBackend;
use crate::manifest::{Manifest, RangeBackup};
use crate::point::{LastLogIndexByRange, RestorePoint, advance_log_indexes};
use crate::store::Store;
use crate::transactions::{TransactionResolution, TransactionTracker};

const RESTORE_POINT_KEY: &[u8] = b"point";
const RESTORE_POINT_DETAILS_KEY: &[u8] = &[u8::MAX; 16];

/// The archiver writes out its buffered Raft log entries as one compressed frame when they reach this size, or earlier if it adds a restore
/// point.
const FRAME_TARGET_BYTES: usize = 1 << 20;

fn next_frame_number(previous: u64, at_ms: u64) -> u64 {
    Stamp::from_ms(at_ms.min(Stamp::MS_MAX)).as_u64().max(previous.saturating_add(1))
}

/// A lower bound on the times of the file's restore points.
fn earliest_restore_point_ms(file: &LogFile) -> u64 {
    Stamp::from_u64(file.after).ms()
}

/// The writer of a multi-range archive: appends the entries of all ranges, and the restore points between them, to one
/// sequence of frames.
#[derive(Debug)]
pub(crate) struct MultiRangeArchiveWriter {
    pub(crate) archive: ArchiveWriter,
    /// The encoded records that are buffered until the next frame is written to the archive.
    records: Vec<u8>,
}

impl MultiRangeArchiveWriter {
    /// Starts a multi-range archive at the log positions of a backup.
    pub(crate) fn begin(
        files: Arc<dyn StorageBackend>,
        backup: &Manifest,
    ) -> Result<MultiRangeArchiveWriter, StoreError> {
        MultiRangeArchiveWriter::begin_at_restore_point(files, &backup.cluster, &backup.restore_point())
    }

    /// Starts a log archive for a cluster with several ranges, and writes `point` as its first frame. That restore point must be consistent
    /// across all ranges.
    pub(crate) fn begin_at_restore_point(
        files: Arc<dyn StorageBackend>,
        cluster: &str,
        point: &RestorePoint,
    ) -> Result<MultiRangeArchiveWriter, StoreError> {
        let archive = ArchiveWriter::new_multi_range(files, cluster, next_frame_number(0, point.at_ms));
        let mut sequence = MultiRangeArchiveWriter { archive, records: Vec::new() };
        sequence.add_restore_point(point)?;
        Ok(sequence)
    }

    pub(crate) fn add_entry(&mut self, (range, index): (u64, u64), payload: &[u8]) -> Result<(), StoreError> {
        Records::push(&mut self.records, [range, index].map(u64::to_be_bytes).as_flattened(), payload);
        if self.records.len() >= FRAME_TARGET_BYTES {
            self.write_frame(self.archive.appended_until_ms())
        } else {
            Ok(())
        }
    }

    /// Writes the buffered entries and `point` as one frame. The restore point must not be earlier than the previous
    /// point.
    pub(crate) fn add_restore_point(&mut self, point: &RestorePoint) -> Result<(), StoreError> {
        Records::push(&mut self.records, RESTORE_POINT_DETAILS_KEY, &point.encode_with_terms_and_lag());
        if point.is_complete() {
            Records::push(&mut self.records, RESTORE_POINT_KEY, &point.encode());
            self.archive.mark_next_append_consistent(point.at_ms);
        }
        self.write_frame(point.at_ms)
    }

    fn write_frame(&mut self, at_ms: u64) -> Result<(), StoreError> {
        self.archive.append(
            next_frame_number(self.archive.last_index(), at_ms),
            at_ms,
            &std::mem::take(&mut self.records),
        )
    }
}

/// A decoded block of the multi-range archive: log entries, optionally followed by a restore point.
struct MultiRangeFrame {
    number: u64,
    /// The frame's log entries, as ((range id, log index), payload).
    entries: Vec<((u64, u64), Bytes)>,
    point: Option<RestorePoint>,
}

/// The archived log files that a restore must replay on top of a backup to reach a restore point.
#[derive(Debug, Default)]
pub struct ReplayPlan {
    /// The stretches of archived log to replay, in order. All but the last must end at a restore point that is consistent across all
    /// ranges.
    segments: Vec<ReplaySegment>,
    /// The name of a file that follows a gap in the archive, if the plan stopped at one. The file has later restore points within the
    /// requested time, but the entries that connect them to the plan's last segment are missing.
    gap: Option<String>,
}

/// One segment of a replay plan: consecutive files of one writer, and the frames to replay from them.
#[derive(Debug)]
struct ReplaySegment {
    files: Vec<LogFile>,
    /// The replay starts after frame number `from`, and ends with frame number `to`. Each of these two frames contains a restore point.
    from: u64,
    to: u64,
    end: RestorePoint,
}

/// What a sequence of archived log files adds to a restore plan.
enum ReplayContinuation {
    Nothing,
    ReplaySegment(ReplaySegment),
    /// The files contain restore points beyond the plan's end, but the log entries needed to reach those points are missing.
    AfterGap,
}

impl ReplayPlan {
    /// The time of the replay plan's last restore point, in milliseconds since the Unix epoch. `None` if the plan replays nothing after the
    /// backup.
    pub fn end_ms(&self) -> Option<u64> {
        self.last_restore_point().map(|end| end.at_ms)
    }

    /// The time of the replay plan's last complete (transactionally consistent) restore point. `None` if no such point follows the backup.
    pub fn last_complete_restore_point_ms(&self) -> Option<u64> {
        self.last_complete_restore_point().map(|point| point.at_ms)
    }

    pub(crate) fn last_complete_restore_point(&self) -> Option<&RestorePoint> {
        self.segments.iter().map(|segment| &segment.end).rfind(|end| end.is_complete())
    }

    /// Advances the log positions in `position` to this plan's last complete restore point, so that the next replay begins there. The
    /// manifest then no longer lists the backup's data chunks, and is usable only as a replay cursor.
    pub(crate) fn advance_manifest_positions(&self, position: &mut Manifest) {
        let Some(point) = self.last_complete_restore_point() else { return };
        let stamp = Stamp::from_ms(point.at_ms.min(Stamp::MS_MAX)).as_u64();
        let range = |(&range, &index)| RangeBackup {
            range,
            index,
            stamp,
            term: point.terms.get(&range).map_or(0, |last| last.term),
            ..RangeBackup::default()
        };
        position.ranges = point.indexes.iter().map(range).collect();
    }

    /// The restore point at which the replay plan ends.
    pub fn last_restore_point(&self) -> Option<&RestorePoint> {
        self.segments.last().map(|segment| &segment.end)
    }
}

/// Groups files into *runs*: consecutive files of one writer. A run ends where the names show that a file is missing.
fn contiguous_file_runs(files: &[LogFile]) -> Vec<Vec<LogFile>> {
    let mut writers: BTreeMap<u64, Vec<LogFile>> = BTreeMap::new();
    files.iter().for_each(|file| writers.entry(file.writer).or_default().push(file.clone()));
    let follows = |file: &LogFile, next: &LogFile| file.end.is_none_or(|end| end.last == next.after);
    writers.values().flat_map(|files| files.chunk_by(follows)).map(<[LogFile]>::to_vec).collect()
}

impl Store {
    /// Plans the replay from a backup to the last restore point at or before `until_ms`. That restore point may be partial: not a
    /// consistent snapshot of all ranges.
    ///
    /// # Errors
    ///
    /// The archive cannot be read, or it has a gap before that time.
    pub fn plan_replay(&self, backup: &Manifest, until_ms: u64) -> Result<ReplayPlan, StoreError> {
        let route = self.plan_replay_until_gap(backup, until_ms)?;
        let Some(next) = &route.gap else { return Ok(route) };
        // Archivers can overlap: a new one backdates its first restore point to the last write before its backup, which can look like a
        // gap. The gap is not real if replay can continue to `until_ms` or beyond.
        if self.plan_replay_until_gap(backup, u64::MAX)?.end_ms().is_some_and(|end_ms| end_ms >= until_ms) {
            return Ok(route);
        }
        let end_ms = route.end_ms().unwrap_or(0).max(backup.snapshot_time_ms());
        Err(StoreError::Interrupted { end_ms, path: self.backend().display_path(next) })
    }

    /// Plans the replay from a backup to the last restore point at or before `until_ms`. A gap in the archive ends the plan instead of
    /// causing an error.
    ///
    /// # Errors
    ///
    /// The archive cannot be read.
    pub fn plan_replay_until_gap(&self, backup: &Manifest, until_ms: u64) -> Result<ReplayPlan, StoreError> {
        let mut files = LogFile::list(self.backend(), &restore_points_directory(&backup.cluster))?;
        files.retain(|file| earliest_restore_point_ms(file) <= until_ms);
        let (mut route, mut reached, mut runs) =
            (ReplayPlan::default(), backup.restore_point(), contiguous_file_runs(&files));
        let mut partial_ends = Vec::new();
        loop {
            let (mut segments, now_ms) = (Vec::new(), reached.at_ms.max(backup.snapshot_time_ms()));
            route.gap = None;
            // A run is one archiver's consecutive files. Drop runs with nothing to replay: later rounds cannot use them.
            for run in std::mem::take(&mut runs) {
                match self.find_replay_segment(&run, (&reached, now_ms), until_ms, &mut partial_ends)? {
                    ReplayContinuation::Nothing => continue,
                    ReplayContinuation::ReplaySegment(segment) => segments.push((runs.len(), segment)),
                    ReplayContinuation::AfterGap => route.gap = Some(run[0].listed.name.clone()),
                }
                runs.push(run);
            }
            let Some((at, segment)) = segments.into_iter().max_by_key(|(_, segment)| segment.end.at_ms) else { break };
            runs.swap_remove(at);
            reached = segment.end.clone();
            route.segments.push(segment);
        }
        let now_ms = reached.at_ms.max(backup.snapshot_time_ms());
        partial_ends.sort_by_key(|last| last.end.at_ms);
        while let Some(last) = partial_ends.pop().filter(|last| last.end.at_ms > now_ms) {
            if let ReplayContinuation::ReplaySegment(segment) =
                self.trim_replay_segment_start(last, (&reached, now_ms))?
            {
                route.segments.push(segment);
                break;
            }
        }
        Ok(route)
    }

    /// Finds the next stretch of log to replay from `run`, one archiver's consecutive files. The restore has so far reached `state` and the
    /// time `now_ms`. The stretch ends at the last complete restore point up to `until_ms`. If a partial restore point follows, a stretch
    /// that ends there is added to `partial_ends`.
    fn find_replay_segment(
        &self,
        run: &[LogFile],
        (state, now_ms): (&RestorePoint, u64),
        until_ms: u64,
        partial_ends: &mut Vec<ReplaySegment>,
    ) -> Result<ReplayContinuation, StoreError> {
        if run.last().and_then(|file| file.end).is_some_and(|end| end.covered_ms <= state.at_ms) {
            return Ok(ReplayContinuation::Nothing);
        } else if earliest_restore_point_ms(&run[0]) > now_ms {
            return Ok(ReplayContinuation::AfterGap);
        }
        let up_to = |(last, to, end): (usize, u64, RestorePoint)| ReplaySegment {
            files: run[..=last].to_vec(),
            from: 0,
            to,
            end,
        };
        let mut last = self.find_last_restore_point(run, |point| point.at_ms <= until_ms)?.map(up_to);
        if let Some(partial) = last.take_if(|last| !last.end.is_complete() && last.end.at_ms > state.at_ms) {
            last = self
                .find_last_restore_point(&partial.files, |point| point.is_complete() && point.at_ms <= until_ms)?
                .map(up_to);
            partial_ends.push(partial);
        }
        last.filter(|last| last.end.at_ms > state.at_ms)
            .map_or(Ok(ReplayContinuation::Nothing), |last| self.trim_replay_segment_start(last, (state, now_ms)))
    }

    /// Drops the leading files and frames that a restore no longer needs from a stretch of archived log. `state` holds the log positions
    /// that the restore has already reached, at time `now_ms`.
    fn trim_replay_segment_start(
        &self,
        ReplaySegment { files, to, end, .. }: ReplaySegment,
        (state, now_ms): (&RestorePoint, u64),
    ) -> Result<ReplayContinuation, StoreError> {
        if end.diverges_from(state) {
            return Ok(if end.has_discarded_entries_of(state) && end.at_ms > now_ms {
                ReplayContinuation::AfterGap
            } else {
                ReplayContinuation::Nothing
            });
        }
        Ok(match self.find_replay_start(&files, (state, now_ms.min(end.at_ms)))? {
            Some((first, from)) => {
                ReplayContinuation::ReplaySegment(ReplaySegment { files: files[first..].to_vec(), from, to, end })
            }
            None if end.at_ms > now_ms => ReplayContinuation::AfterGap,
            None => ReplayContinuation::Nothing,
        })
    }

    /// Returns the file index and frame number in `run` at which to start replaying. This is the last restore point that is consistent
    /// across ranges, and is after neither the log positions in `state` nor the time `now_ms`.
    fn find_replay_start(
        &self,
        run: &[LogFile],
        (state, now_ms): (&RestorePoint, u64),
    ) -> Result<Option<(usize, u64)>, StoreError> {
        let earlier = &run[..run.partition_point(|file| earliest_restore_point_ms(file) <= now_ms)];
        let start = self.find_last_restore_point(earlier, |point| {
            point.is_complete()
                && point.at_ms <= now_ms
                && point.is_at_or_before(&state.indexes)
                && !point.diverges_from(state)
        })?;
        Ok(start.map(|(file, number, _)| (file, number)))
    }

    /// Finds the last restore point that satisfies `fits` in `run`, one writer's consecutive files. Returns the file's index in `run`, the
    /// frame number, and the restore point.
    fn find_last_restore_point(
        &self,
        run: &[LogFile],
        fits: impl Fn(&RestorePoint) -> bool,
    ) -> Result<Option<(usize, u64, RestorePoint)>, StoreError> {
        for (at, file) in run.iter().enumerate().rev() {
            let mut found = None;
            self.for_each_multi_range_frame(file, &self.read_log_file(file, COMPRESSED_FILE_BYTES_MAX)?, |frame| {
                found = frame.point.filter(&fits).map(|point| (at, frame.number, point)).or(found.take());
                Ok::<_, StoreError>(ControlFlow::Continue(()))
            })?;
            if found.is_some() {
                return Ok(found);
            }
        }
        Ok(None)
    }

    /// Reads the archived Raft log from a backup to the end of the replay plan, and calls `take` with each non-empty entry.
    ///
    /// # Errors
    ///
    /// A file cannot be read, entries are missing, or `take` has failed.
    pub fn replay<E: From<StoreError>>(
        &self,
        (backup, route): (&Manifest, &ReplayPlan),
        mut take: impl FnMut(RangeId, Entry) -> Result<(), E>,
    ) -> Result<(), E> {
        self.replay_with_log_positions((backup, route), |(range, _), entry| take(RangeId(range), entry))
    }

    /// Reads the archived Raft log from a backup to the end of the replay plan. Calls `take` with the range id, log index and content of
    /// each non-empty entry.
    pub(crate) fn replay_with_log_positions<E: From<StoreError>>(
        &self,
        (backup, route): (&Manifest, &ReplayPlan),
        mut take: impl FnMut((u64, u64), Entry) -> Result<(), E>,
    ) -> Result<(), E> {
        self.replay_segments(&backup.restore_point(), &route.segments, |at, _, entry| {
            entry.map_or(Ok(()), |entry| take(at, entry))
        })
        .map(drop)
    }

    /// Decides whether to commit the transactions that [`Store::replay`] leaves unfinished, and lists the ranges whose archived logs end
    /// early. Returns `None` if the plan ends at a point where all ranges are consistent.
    ///
    /// # Errors
    ///
    /// A file cannot be read, or entries are missing.
    pub fn plan_transaction_resolution(
        &self,
        (backup, route): (&Manifest, &ReplayPlan),
    ) -> Result<Option<TransactionResolution>, StoreError> {
        let Some((last, earlier)) = route.segments.split_last() else { return Ok(None) };
        let Some(behind) = &last.end.behind else { return Ok(None) };
        let complete = earlier.last().map_or_else(|| backup.restore_point(), |segment| segment.end.clone());
        let mut transactions = TransactionTracker::default();
        let reached = self.replay_last_segment(&complete, route, |(range, _), _, entry| {
            let Some(entry) = entry else { return Ok(()) };
            transactions
                .track_entry(range, &entry)
                .map_err(|why| self.damaged_file_error(&restore_points_directory(&backup.cluster), why))
        })?;
        let complete_ms = complete.at_ms.max(backup.snapshot_time_ms());
        // Also report ranges that are in the backup but have no archived log at all.
        let unseen = reached.into_keys().filter(|range| !last.end.indexes.contains_key(range));
        let behind = behind.iter().map(|(range, end_ms)| (*range, complete_ms.max(*end_ms)));
        Ok(Some(
            transactions.resolve_open_transactions(
                complete_ms,
                behind.chain(unseen.map(|range| (range, complete_ms))).collect(),
            ),
        ))
    }

    /// Replays only the last stretch of archived log in the plan, calling `take` with each entry's range, log index, raw bytes and decoded
    /// form. Returns the last log index reached in each range.
    pub(crate) fn replay_last_segment<E: From<StoreError>>(
        &self,
        start: &RestorePoint,
        route: &ReplayPlan,
        take: impl FnMut((u64, u64), &[u8], Option<Entry>) -> Result<(), E>,
    ) -> Result<LastLogIndexByRange, E> {
        self.replay_segments(start, &route.segments[route.segments.len().saturating_sub(1)..], take)
    }

    fn replay_segments<E: From<StoreError>>(
        &self,
        start: &RestorePoint,
        segments: &[ReplaySegment],
        mut take: impl FnMut((u64, u64), &[u8], Option<Entry>) -> Result<(), E>,
    ) -> Result<LastLogIndexByRange, E> {
        let (mut reached, mut deferred) = (start.indexes.clone(), DeferredChanges::default());
        let starts = std::iter::once(start).chain(segments.iter().map(|segment| &segment.end));
        for (ReplaySegment { files, from, to, end }, start) in segments.iter().zip(starts) {
            self.for_each_log_file(files, |file, content| {
                let damaged = |why: String| E::from(self.damaged_file_error(&file.listed.name, why));
                self.for_each_multi_range_frame(file, &content, |frame| {
                    if frame.point.is_some_and(|point| point.diverges_from(start)) {
                        return Err(damaged("a recovered range has another log in it than in the backup".to_owned()));
                    }
                    for ((range, index), payload) in frame.entries.into_iter().filter(|_| frame.number > *from) {
                        // Skip the entry if it is already restored, or its range was already merged away.
                        if reached.get(&range).is_none_or(|last| index <= *last) {
                            continue;
                        }
                        let entry = (!payload.is_empty()).then(|| Entry::decode(&payload)).transpose();
                        let mut entry = entry.map_err(|error| damaged(error.to_string()))?;
                        entry.iter_mut().try_for_each(|it| deferred.add_to_prepares(range, it)).map_err(damaged)?;
                        advance_log_indexes(&mut reached, (range, index), entry.as_ref()).map_err(damaged)?;
                        take((range, index), &payload, entry)?;
                    }
                    Ok::<_, E>(if frame.number < *to { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
                })?;
                Ok::<_, E>(ControlFlow::Continue(()))
            })?;
            // Every range must have reached the restore point `end`. A newer backup may be past it.
            if !end.is_at_or_before(&reached) {
                let name = files.last().map_or("", |file| &file.listed.name);
                return Err(self.damaged_file_error(name, "entries before its point are missing".to_owned()).into());
            }
        }
        Ok(reached)
    }

    /// Verifies every archived log file of clusters with several ranges, and checks that no Raft entry written after `backups` is missing.
    /// Returns the number of files.
    pub(super) fn verify_multi_range_archives(&self, backups: &[Manifest]) -> Result<usize, StoreError> {
        let mut count = 0;
        for directory in self.backend().list(RESTORE_POINTS_DIR)?.iter().filter(|listed| listed.is_directory) {
            let files = LogFile::list(self.backend(), &directory.name)?;
            self.for_each_log_file(&files, |file, content| {
                self.for_each_multi_range_frame::<StoreError>(file, &content, |_| Ok(ControlFlow::Continue(())))
                    .map(ControlFlow::Continue)
            })?;
            let own = backups.iter().filter(|backup| {
                backup.uses_restore_points() && restore_points_directory(&backup.cluster) == directory.name
            });
            let oldest_ms = own.map(Manifest::snapshot_time_ms).min().unwrap_or(u64::MAX);
            for run in contiguous_file_runs(&files).iter().filter(|run| run[0].after > next_frame_number(0, oldest_ms))
            {
                self.check_is_first_file_of_writer(&run[0])?;
            }
            count += files.len();
        }
        for (at, backup) in backups.iter().enumerate().filter(|(_, backup)| backup.uses_restore_points()) {
            let mut later = backups[at + 1..].iter().filter(|later| later.cluster == backup.cluster);
            // A gap before the next backup is not corruption: a restarted archiver begins again from a new backup.
            let route = match later.next() {
                Some(next) => self.plan_replay_until_gap(backup, next.snapshot_time_ms())?,
                None => self.plan_replay(backup, u64::MAX)?,
            };
            self.replay::<StoreError>((backup, &route), |_, _| Ok(()))?;
        }
        Ok(count)
    }

    /// Checks that `file` is the first file that its writer created, and otherwise reports the preceding file as missing. Only a writer's
    /// first file begins with a restore point whose time equals the time in the file's name.
    fn check_is_first_file_of_writer(&self, file: &LogFile) -> Result<(), StoreError> {
        self.for_each_multi_range_frame(
            file,
            &self.read_log_file(file, COMPRESSED_FILE_BYTES_MAX)?,
            |frame| match frame.point {
                Some(point) if point.at_ms == earliest_restore_point_ms(file) => Ok(ControlFlow::Break(())),
                _ => Err(self.damaged_file_error(&file.listed.name, "the file before it is missing".to_owned())),
            },
        )
    }

    /// Deletes the archived log files of multi-range clusters that no restore from `backups` would need.
    pub(super) fn prune_multi_range_archives(&self, backups: &[Manifest]) -> Result<(), StoreError> {
        for directory in self.backend().list(RESTORE_POINTS_DIR)?.iter().filter(|listed| listed.is_directory) {
            let is_own = |backup: &&Manifest| {
                backup.uses_restore_points() && restore_points_directory(&backup.cluster) == directory.name
            };
            for run in contiguous_file_runs(&LogFile::list(self.backend(), &directory.name)?) {
                let needed =
                    backups.iter().filter(is_own).map(|backup| self.count_obsolete_leading_files(&run, backup));
                let needed = match needed.collect::<Result<Vec<usize>, _>>() {
                    // A damaged or cold archive must not prevent the removal of backups.
                    Err(StoreError::Damaged { .. } | StoreError::Cold { .. }) => 0,
                    needed => needed?.into_iter().min().unwrap_or(run.len()),
                };
                let may_grow = |file: &LogFile| (file.end, file.next_after) == (None, None) && !is_abandoned(file);
                for file in run[..needed].iter().filter(|file| !may_grow(file)) {
                    self.check_lock()?;
                    self.backend().remove(&file.listed.name)?;
                }
            }
        }
        Ok(())
    }

    /// Returns how many files at the start of `run`, one archiver's consecutive log files, a restore from `backup` does not need.
    fn count_obsolete_leading_files(&self, run: &[LogFile], backup: &Manifest) -> Result<usize, StoreError> {
        let state @ RestorePoint { at_ms, .. } = &backup.restore_point();
        let Some(last) = run.last() else { return Ok(0) };
        // A bucket has no open files, so use the last file's age to tell if the archiver stopped.
        let has_writer_stopped = is_abandoned(&LogFile { end: None, ..last.clone() });
        if has_writer_stopped
            && (last.end.is_some_and(|end| end.covered_ms < *at_ms)
                || self.find_last_restore_point(run, |_| true)?.is_none_or(|(_, _, end)| end.at_ms < *at_ms))
        {
            return Ok(run.len());
        }
        // No restore targets a time before the backup's. Its last write may be far older, and an idle cluster's files would pile up.
        Ok(self.find_replay_start(run, (state, backup.snapshot_time_ms()))?.map_or(0, |(first, _)| first))
    }

    /// Checks the frames of a file, and passes them to `take` until `take` returns `Break`.
    fn for_each_multi_range_frame<E: From<StoreError>>(
        &self,
        file: &LogFile,
        mut content: &[u8],
        mut take: impl FnMut(MultiRangeFrame) -> Result<ControlFlow<()>, E>,
    ) -> Result<(), E> {
        let damaged = |why: String| E::from(self.damaged_file_error(&file.listed.name, why));
        let mut end = LogFileEnd { last: file.after, covered_ms: 0 };
        while let Some((at_ms, records)) = frame::decode_next(&mut content).map_err(damaged)? {
            end = LogFileEnd { last: next_frame_number(end.last, at_ms), covered_ms: at_ms };
            if take(MultiRangeFrame::decode(end, &records.into()).map_err(damaged)?)?.is_break() {
                return Ok(());
            }
        }
        if file.end.is_some_and(|named| named != end) {
            Err(damaged("it does not end where its name says".to_owned()))
        } else if file.end.is_none() && file.next_after.is_some_and(|next| next != end.last) {
            Err(damaged("its end is missing, or the file behind it".to_owned()))
        } else {
            Ok(())
        }
    }
}

impl MultiRangeFrame {
    fn decode(LogFileEnd { last: number, covered_ms }: LogFileEnd, records: &Bytes) -> Result<MultiRangeFrame, String> {
        let mut frame = MultiRangeFrame { number, entries: Vec::new(), point: None };
        for (key, value) in Records::parse(records)? {
            match key.as_chunks::<8>() {
                _ if frame.point.as_ref().is_some_and(|point| point.is_complete() || key != RESTORE_POINT_KEY) => {
                    return Err("a frame goes on behind its point".to_owned());
                }
                _ if key == RESTORE_POINT_DETAILS_KEY => {
                    frame.point =
                        Some(RestorePoint::decode_with_terms_and_lag(covered_ms, value).ok_or("a point is malformed")?)
                }
                (&[range, index], []) => {
                    frame.entries.push(([range, index].map(u64::from_be_bytes).into(), records.slice_ref(value)))
                }
                _ => {
                    let point = RestorePoint::decode(covered_ms, value).filter(|_| key == RESTORE_POINT_KEY);
                    let terms = frame.point.take().unwrap_or_default().terms;
                    frame.point =
                        Some(RestorePoint { terms, ..point.ok_or("a record is neither an entry nor a point")? });
                }
            }
        }
        Ok(frame)
    }
}

#[cfg(test)]
mod tests;
