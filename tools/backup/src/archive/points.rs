//! The archive of a cluster with several ranges: the entries of all ranges in one sequence, with [points](Point) between them.
//!
//! A range's entries are in order. Those of a child follow the entry that splits its parent, and those of a range that is merged away precede the
//! entry that absorbs it. So each key's changes are in order, and the entries up to a complete point form a consistent snapshot.
//!
//! Files are named and framed as in the archive of a single range. A frame has these records:
//!
//! ```text
//! range (u64, big endian) | index (u64, big endian)     the payload of that entry; empty if it has no effects
//! 16 bytes 0xff                                         the details of a point. Unless "point" follows, the point is partial
//! "point"                                               last, if at all: a complete point. Its time is that of the frame
//! ```
//!
//! Older releases take the details for an entry of an unknown range, and skip them. So they still restore the complete points.
//!
//! In place of an index, a frame has a *number*: its time as a stamp, or the number before it plus one if that is higher. A writer begins
//! with the point of its backup, or with the last complete point of the writer that it continues.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use dstore_range::Entry;
use dstore_storage::RangeId;
use dstore_storage::layout::Stamp;
use dstore_storage::snapshot::Records;

use super::file::{End, LogFile, POINTS, points_directory};
use super::read::is_abandoned;
use super::{Archive, frame};
use crate::compression::FILE_BYTES_MAX;
use crate::error::StoreError;
use crate::files::Files;
use crate::ledger::{Ledger, Settlement};
use crate::manifest::{Manifest, RangeBackup};
use crate::point::{Indexes, Point, advance};
use crate::store::Store;

const POINT_KEY: &[u8] = b"point";
const DETAILS_KEY: &[u8] = &[u8::MAX; 16];

/// Buffered entries are written as a frame when they reach this size, or with the next point.
const FRAME_BYTES: usize = 1 << 20;

fn number_behind(previous: u64, at_ms: u64) -> u64 {
    Stamp::from_ms(at_ms.min(Stamp::MS_MAX)).as_u64().max(previous.saturating_add(1))
}

/// A lower bound on the times of the file's points.
fn earliest_ms(file: &LogFile) -> u64 {
    Stamp::from_u64(file.after).ms()
}

/// The writer of a multi-range archive: appends the entries of all ranges, and the points between them, to one sequence of frames.
#[derive(Debug)]
pub(crate) struct Sequence {
    pub(crate) archive: Archive,
    /// The records of the next frame.
    records: Vec<u8>,
}

impl Sequence {
    /// Starts a sequence at the log positions of a backup.
    pub(crate) fn begin(files: Arc<dyn Files>, backup: &Manifest) -> Result<Sequence, StoreError> {
        Sequence::begin_at(files, &backup.cluster, &backup.point())
    }

    /// Starts a sequence at a complete point, which becomes its first frame.
    pub(crate) fn begin_at(files: Arc<dyn Files>, cluster: &str, point: &Point) -> Result<Sequence, StoreError> {
        let archive = Archive::of_points(files, cluster, number_behind(0, point.at_ms));
        let mut sequence = Sequence { archive, records: Vec::new() };
        sequence.add_point(point)?;
        Ok(sequence)
    }

    pub(crate) fn add_entry(&mut self, (range, index): (u64, u64), payload: &[u8]) -> Result<(), StoreError> {
        Records::push(&mut self.records, [range, index].map(u64::to_be_bytes).as_flattened(), payload);
        if self.records.len() >= FRAME_BYTES { self.write(self.archive.covered_ms()) } else { Ok(()) }
    }

    /// Writes the buffered entries and `point` as one frame. The point must not be earlier than the previous point.
    pub(crate) fn add_point(&mut self, point: &Point) -> Result<(), StoreError> {
        Records::push(&mut self.records, DETAILS_KEY, &point.encode_details());
        if point.is_complete() {
            Records::push(&mut self.records, POINT_KEY, &point.encode());
            self.archive.expect_complete(point.at_ms);
        }
        self.write(point.at_ms)
    }

    fn write(&mut self, at_ms: u64) -> Result<(), StoreError> {
        self.archive.append(number_behind(self.archive.last(), at_ms), at_ms, &std::mem::take(&mut self.records))
    }
}

/// A decoded frame.
struct Frame {
    number: u64,
    /// Range, index and payload.
    entries: Vec<((u64, u64), Bytes)>,
    point: Option<Point>,
}

/// A replay plan (*route*): the archive files that lead from a backup to a point.
#[derive(Debug, Default)]
pub struct Route {
    /// Only the last leg may end at a partial point.
    legs: Vec<Leg>,
    /// A file beyond a gap: it has later points up to the requested time, but does not continue the last leg.
    gap: Option<String>,
}

/// One segment of a route: consecutive files of one writer, and the frames to replay from them.
#[derive(Debug)]
struct Leg {
    files: Vec<LogFile>,
    /// The replay covers the frame numbers after `from`, up to and including `to`. Both frames have points.
    from: u64,
    to: u64,
    end: Point,
}

/// How a run of one writer's files extends the state that a route has reached.
enum Adds {
    Nothing,
    Leg(Leg),
    /// The files have later points, but lack the entries that lead to them.
    BehindGap,
}

impl Route {
    /// The time of the route's last point, in milliseconds since the Unix epoch; none if there is only the backup.
    pub fn end_ms(&self) -> Option<u64> {
        self.end().map(|end| end.at_ms)
    }

    /// The time of the route's last complete point; none if no complete point follows the backup.
    pub fn complete_ms(&self) -> Option<u64> {
        self.last_complete().map(|point| point.at_ms)
    }

    pub(crate) fn last_complete(&self) -> Option<&Point> {
        self.legs.iter().map(|leg| &leg.end).rfind(|end| end.is_complete())
    }

    /// Moves the positions of a backup to the last complete point, so that a later route begins there. The manifest loses its chunks, and serves only
    /// as a cursor.
    pub(crate) fn advance(&self, position: &mut Manifest) {
        let Some(point) = self.last_complete() else { return };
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

    /// The point at which the route ends.
    pub fn end(&self) -> Option<&Point> {
        self.legs.last().map(|leg| &leg.end)
    }
}

/// Groups files into *runs*: consecutive files of one writer. A run ends where the names show that a file is missing.
fn runs(files: &[LogFile]) -> Vec<Vec<LogFile>> {
    let mut writers: BTreeMap<u64, Vec<LogFile>> = BTreeMap::new();
    files.iter().for_each(|file| writers.entry(file.writer).or_default().push(file.clone()));
    let follows = |file: &LogFile, next: &LogFile| file.end.is_none_or(|end| end.last == next.after);
    writers.values().flat_map(|files| files.chunk_by(follows)).map(<[LogFile]>::to_vec).collect()
}

impl Store {
    /// Plans the replay from a backup to the last point at or before `until_ms`, which may be a partial point.
    ///
    /// # Errors
    ///
    /// The archive cannot be read, or it has a gap before that time.
    pub fn route(&self, backup: &Manifest, until_ms: u64) -> Result<Route, StoreError> {
        let route = self.route_until_gap(backup, until_ms)?;
        let Some(next) = &route.gap else { return Ok(route) };
        // A writer's first point has the time of the last write before its backup. That may lie between two points of another writer,
        // and then only the later of these shows that no entry is missing.
        if self.route_until_gap(backup, u64::MAX)?.end_ms().is_some_and(|end_ms| end_ms >= until_ms) {
            return Ok(route);
        }
        let end_ms = route.end_ms().unwrap_or(0).max(backup.state_ms());
        Err(StoreError::Interrupted { end_ms, path: self.files().shown(next) })
    }

    /// As [`Store::route`], but a gap only ends the route.
    ///
    /// # Errors
    ///
    /// The archive cannot be read.
    pub fn route_until_gap(&self, backup: &Manifest, until_ms: u64) -> Result<Route, StoreError> {
        let mut files = LogFile::list(self.files(), &points_directory(&backup.cluster))?;
        files.retain(|file| earliest_ms(file) <= until_ms);
        let (mut route, mut reached, mut runs) = (Route::default(), backup.point(), runs(&files));
        let mut partial_ends = Vec::new();
        loop {
            let (mut legs, now_ms) = (Vec::new(), reached.at_ms.max(backup.state_ms()));
            route.gap = None;
            // Each restart adds a run. A run that adds nothing to this state adds nothing to a later one, so it is not read again.
            for run in std::mem::take(&mut runs) {
                match self.leg(&run, (&reached, now_ms), until_ms, &mut partial_ends)? {
                    Adds::Nothing => continue,
                    Adds::Leg(leg) => legs.push((runs.len(), leg)),
                    Adds::BehindGap => route.gap = Some(run[0].listed.name.clone()),
                }
                runs.push(run);
            }
            let Some((at, leg)) = legs.into_iter().max_by_key(|(_, leg)| leg.end.at_ms) else { break };
            runs.swap_remove(at);
            reached = leg.end.clone();
            route.legs.push(leg);
        }
        let now_ms = reached.at_ms.max(backup.state_ms());
        partial_ends.sort_by_key(|last| last.end.at_ms);
        while let Some(last) = partial_ends.pop().filter(|last| last.end.at_ms > now_ms) {
            if let Adds::Leg(leg) = self.connect(last, (&reached, now_ms))? {
                route.legs.push(leg);
                break;
            }
        }
        Ok(route)
    }

    /// Finds the leg from `state`, which is current at `now_ms`, to the run's last complete point up to `until_ms`. If a partial point follows, the
    /// leg to that point is pushed to `partial_ends`.
    fn leg(
        &self,
        run: &[LogFile],
        (state, now_ms): (&Point, u64),
        until_ms: u64,
        partial_ends: &mut Vec<Leg>,
    ) -> Result<Adds, StoreError> {
        if run.last().and_then(|file| file.end).is_some_and(|end| end.covered_ms <= state.at_ms) {
            return Ok(Adds::Nothing);
        } else if earliest_ms(&run[0]) > now_ms {
            return Ok(Adds::BehindGap);
        }
        let up_to = |(last, to, end): (usize, u64, Point)| Leg { files: run[..=last].to_vec(), from: 0, to, end };
        let mut last = self.last_point_in(run, |point| point.at_ms <= until_ms)?.map(up_to);
        if let Some(partial) = last.take_if(|last| !last.end.is_complete() && last.end.at_ms > state.at_ms) {
            last =
                self.last_point_in(&partial.files, |point| point.is_complete() && point.at_ms <= until_ms)?.map(up_to);
            partial_ends.push(partial);
        }
        last.filter(|last| last.end.at_ms > state.at_ms)
            .map_or(Ok(Adds::Nothing), |last| self.connect(last, (state, now_ms)))
    }

    /// Trims the start of a leg, which begins at the start of its run, so that it continues `state`. That state is current at `now_ms`.
    fn connect(&self, Leg { files, to, end, .. }: Leg, (state, now_ms): (&Point, u64)) -> Result<Adds, StoreError> {
        if end.contradicts(state) {
            return Ok(if end.replaces(state) && end.at_ms > now_ms { Adds::BehindGap } else { Adds::Nothing });
        }
        Ok(match self.start_in(&files, (state, now_ms.min(end.at_ms)))? {
            Some((first, from)) => Adds::Leg(Leg { files: files[first..].to_vec(), from, to, end }),
            None if end.at_ms > now_ms => Adds::BehindGap,
            None => Adds::Nothing,
        })
    }

    /// Finds where a replay from `state` starts: the last complete point up to `now_ms` that `state` contains. Returns its file and frame number.
    fn start_in(&self, run: &[LogFile], (state, now_ms): (&Point, u64)) -> Result<Option<(usize, u64)>, StoreError> {
        let earlier = &run[..run.partition_point(|file| earliest_ms(file) <= now_ms)];
        let start = self.last_point_in(earlier, |point| {
            point.is_complete() && point.at_ms <= now_ms && point.is_within(&state.indexes) && !point.contradicts(state)
        })?;
        Ok(start.map(|(file, number, _)| (file, number)))
    }

    /// The last point that `fits`, with its file and the number of its frame.
    fn last_point_in(
        &self,
        run: &[LogFile],
        fits: impl Fn(&Point) -> bool,
    ) -> Result<Option<(usize, u64, Point)>, StoreError> {
        for (at, file) in run.iter().enumerate().rev() {
            let mut found = None;
            self.frames_in(file, &self.fetch(file, FILE_BYTES_MAX)?, |frame| {
                found = frame.point.filter(&fits).map(|point| (at, frame.number, point)).or(found.take());
                Ok::<_, StoreError>(ControlFlow::Continue(()))
            })?;
            if found.is_some() {
                return Ok(found);
            }
        }
        Ok(None)
    }

    /// Passes each non-empty entry between a backup and the end of its route to `take`.
    ///
    /// # Errors
    ///
    /// A file cannot be read, entries are missing, or `take` has failed.
    pub fn replay<E: From<StoreError>>(
        &self,
        (backup, route): (&Manifest, &Route),
        mut take: impl FnMut(RangeId, Entry) -> Result<(), E>,
    ) -> Result<(), E> {
        self.replay_indexed((backup, route), |(range, _), entry| take(RangeId(range), entry))
    }

    /// As [`Store::replay`], with the range and the index of each entry.
    pub(crate) fn replay_indexed<E: From<StoreError>>(
        &self,
        (backup, route): (&Manifest, &Route),
        mut take: impl FnMut((u64, u64), Entry) -> Result<(), E>,
    ) -> Result<(), E> {
        self.replay_legs(&backup.point(), &route.legs, |at, _, entry| entry.map_or(Ok(()), |entry| take(at, entry)))
            .map(drop)
    }

    /// The open transactions and lagging ranges that a restore must resolve or report after [`Store::replay`]. None unless the route ends at a
    /// partial point.
    ///
    /// # Errors
    ///
    /// A file cannot be read, or entries are missing.
    pub fn settlement(&self, (backup, route): (&Manifest, &Route)) -> Result<Option<Settlement>, StoreError> {
        let Some((last, earlier)) = route.legs.split_last() else { return Ok(None) };
        let Some(behind) = &last.end.behind else { return Ok(None) };
        let complete = earlier.last().map_or_else(|| backup.point(), |leg| leg.end.clone());
        let mut ledger = Ledger::default();
        let reached = self.replay_last_leg(&complete, route, |(range, _), _, entry| {
            let Some(entry) = entry else { return Ok(()) };
            ledger.note(range, &entry).map_err(|why| self.damaged(&points_directory(&backup.cluster), why))
        })?;
        let complete_ms = complete.at_ms.max(backup.state_ms());
        // The backup may have a range that the writer has never seen.
        let unseen = reached.into_keys().filter(|range| !last.end.indexes.contains_key(range));
        let behind = behind.iter().map(|(range, end_ms)| (*range, complete_ms.max(*end_ms)));
        Ok(Some(ledger.settle(complete_ms, behind.chain(unseen.map(|range| (range, complete_ms))).collect())))
    }

    /// Passes range and index, payload and effects of each entry of a route's last leg to `take`. Returns where the logs end.
    pub(crate) fn replay_last_leg<E: From<StoreError>>(
        &self,
        start: &Point,
        route: &Route,
        take: impl FnMut((u64, u64), &[u8], Option<Entry>) -> Result<(), E>,
    ) -> Result<Indexes, E> {
        self.replay_legs(start, &route.legs[route.legs.len().saturating_sub(1)..], take)
    }

    fn replay_legs<E: From<StoreError>>(
        &self,
        start: &Point,
        legs: &[Leg],
        mut take: impl FnMut((u64, u64), &[u8], Option<Entry>) -> Result<(), E>,
    ) -> Result<Indexes, E> {
        let mut reached = start.indexes.clone();
        let starts = std::iter::once(start).chain(legs.iter().map(|leg| &leg.end));
        for (Leg { files, from, to, end }, start) in legs.iter().zip(starts) {
            self.each_file(files, |file, content| {
                let damaged = |why: String| E::from(self.damaged(&file.listed.name, why));
                self.frames_in(file, &content, |frame| {
                    if frame.point.is_some_and(|point| point.contradicts(start)) {
                        return Err(damaged("a recovered range has another log in it than in the backup".to_owned()));
                    }
                    for ((range, index), payload) in frame.entries.into_iter().filter(|_| frame.number > *from) {
                        // The backup already contains this entry, or the merge that absorbed its range.
                        if reached.get(&range).is_none_or(|last| index <= *last) {
                            continue;
                        }
                        let entry = (!payload.is_empty()).then(|| Entry::decode(&payload)).transpose();
                        let entry = entry.map_err(|error| damaged(error.to_string()))?;
                        advance(&mut reached, (range, index), entry.as_ref()).map_err(damaged)?;
                        take((range, index), &payload, entry)?;
                    }
                    Ok::<_, E>(if frame.number < *to { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
                })?;
                Ok::<_, E>(ControlFlow::Continue(()))
            })?;
            // The backup is a point too. If it is later than `end`, then `end` adds no change of data.
            if !end.is_within(&reached) {
                let name = files.last().map_or("", |file| &file.listed.name);
                return Err(self.damaged(name, "entries before its point are missing".to_owned()).into());
            }
        }
        Ok(reached)
    }

    /// Reads all files with points, and checks that no entry is missing after these backups. Returns the number of files.
    pub(super) fn verify_points(&self, backups: &[Manifest]) -> Result<usize, StoreError> {
        let mut count = 0;
        for directory in self.files().list(POINTS)?.iter().filter(|listed| listed.is_directory) {
            let files = LogFile::list(self.files(), &directory.name)?;
            self.each_file(&files, |file, content| {
                self.frames_in::<StoreError>(file, &content, |_| Ok(ControlFlow::Continue(())))
                    .map(ControlFlow::Continue)
            })?;
            let own = backups
                .iter()
                .filter(|backup| backup.has_points() && points_directory(&backup.cluster) == directory.name);
            let oldest_ms = own.map(Manifest::state_ms).min().unwrap_or(u64::MAX);
            for run in runs(&files).iter().filter(|run| run[0].after > number_behind(0, oldest_ms)) {
                self.check_is_first(&run[0])?;
            }
            count += files.len();
        }
        for (at, backup) in backups.iter().enumerate().filter(|(_, backup)| backup.has_points()) {
            let mut later = backups[at + 1..].iter().filter(|later| later.cluster == backup.cluster);
            // A gap between two runs is no damage: the second one begins with a backup.
            let route = match later.next() {
                Some(next) => self.route_until_gap(backup, next.state_ms())?,
                None => self.route(backup, u64::MAX)?,
            };
            self.replay::<StoreError>((backup, &route), |_, _| Ok(()))?;
        }
        Ok(count)
    }

    /// Fails unless a file is the first of its writer: only a first file begins with a point of the time in its name.
    fn check_is_first(&self, file: &LogFile) -> Result<(), StoreError> {
        self.frames_in(file, &self.fetch(file, FILE_BYTES_MAX)?, |frame| match frame.point {
            Some(point) if point.at_ms == earliest_ms(file) => Ok(ControlFlow::Break(())),
            _ => Err(self.damaged(&file.listed.name, "the file before it is missing".to_owned())),
        })
    }

    /// Removes the files that no backup of their cluster needs.
    pub(super) fn thin_points(&self, backups: &[Manifest]) -> Result<(), StoreError> {
        for directory in self.files().list(POINTS)?.iter().filter(|listed| listed.is_directory) {
            let is_own =
                |backup: &&Manifest| backup.has_points() && points_directory(&backup.cluster) == directory.name;
            for run in runs(&LogFile::list(self.files(), &directory.name)?) {
                let needed = backups.iter().filter(is_own).map(|backup| self.first_needed(&run, backup));
                let needed = match needed.collect::<Result<Vec<usize>, _>>() {
                    // A damaged archive must not prevent the removal of backups.
                    Err(StoreError::Damaged { .. }) => 0,
                    needed => needed?.into_iter().min().unwrap_or(run.len()),
                };
                let may_grow = |file: &LogFile| (file.end, file.next_after) == (None, None) && !is_abandoned(file);
                for file in run[..needed].iter().filter(|file| !may_grow(file)) {
                    self.check_claim()?;
                    self.files().remove(&file.listed.name)?;
                }
            }
        }
        Ok(())
    }

    /// The number of files at the beginning of a run that a backup does not need.
    fn first_needed(&self, run: &[LogFile], backup: &Manifest) -> Result<usize, StoreError> {
        let state @ Point { at_ms, .. } = &backup.point();
        let Some(last) = run.last() else { return Ok(0) };
        // In a bucket, only the age of the last file shows that its writer has stopped.
        let is_over = is_abandoned(&LogFile { end: None, ..last.clone() });
        if is_over && self.last_point_in(run, |_| true)?.is_none_or(|(_, _, end)| end.at_ms < *at_ms) {
            return Ok(run.len());
        }
        // A route that ends before the time of the backup's state starts earlier too.
        Ok(self.start_in(run, (state, *at_ms))?.map_or(0, |(first, _)| first))
    }

    /// Checks the frames of a file, and passes them to `take` until it breaks.
    fn frames_in<E: From<StoreError>>(
        &self,
        file: &LogFile,
        mut content: &[u8],
        mut take: impl FnMut(Frame) -> Result<ControlFlow<()>, E>,
    ) -> Result<(), E> {
        let damaged = |why: String| E::from(self.damaged(&file.listed.name, why));
        let mut end = End { last: file.after, covered_ms: 0 };
        while let Some((at_ms, records)) = frame::next(&mut content).map_err(damaged)? {
            end = End { last: number_behind(end.last, at_ms), covered_ms: at_ms };
            if take(Frame::decode(end, &records.into()).map_err(damaged)?)?.is_break() {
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

impl Frame {
    fn decode(End { last: number, covered_ms }: End, records: &Bytes) -> Result<Frame, String> {
        let mut frame = Frame { number, entries: Vec::new(), point: None };
        for (key, value) in Records::parse(records)? {
            match key.as_chunks::<8>() {
                _ if frame.point.as_ref().is_some_and(|point| point.is_complete() || key != POINT_KEY) => {
                    return Err("a frame goes on behind its point".to_owned());
                }
                _ if key == DETAILS_KEY => {
                    frame.point = Some(Point::decode_details(covered_ms, value).ok_or("a point is malformed")?)
                }
                (&[range, index], []) => {
                    frame.entries.push(([range, index].map(u64::from_be_bytes).into(), records.slice_ref(value)))
                }
                _ => {
                    let point = Point::decode(covered_ms, value).filter(|_| key == POINT_KEY);
                    let terms = frame.point.take().unwrap_or_default().terms;
                    frame.point = Some(Point { terms, ..point.ok_or("a record is neither an entry nor a point")? });
                }
            }
        }
        Ok(frame)
    }
}

#[cfg(test)]
mod tests;
