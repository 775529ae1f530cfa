//! [`Writer`]: writes submissions to disk, one frame and one sync at a time.
//!
//! Everything submitted during a sync goes into the next frame together, up to [`FRAME_BYTES_MAX`]. Only the writer
//! accesses the newest segment. It must never write a frame before the previous one is synced, nor start a segment
//! before the previous one is complete: recovery relies on this.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use dstore_ids::{LogIndex, RangeId};
use dstore_numbers::SplitMix64;

use super::file::{SegmentFile, segment_name};
use super::format::{FRAME_HEADER_BYTES, HEADER_BYTES, Header, Life, Record, seal_frame};
use super::keeper::Keeper;
use super::ledger::Ledger;
use super::marker::Marker;
use super::shared::{Numbered, Shared, Submission};
use crate::log::Completion;
use crate::log::disk::Disk;
use crate::log::error::LogError;
use crate::log::scheduling::{ThreadScheduling, Timing};

/// Maximum size of a frame, so that a sync is short and its buffer small. Several values of a megabyte can share it.
/// A single larger record gets its own frame.
pub(crate) const FRAME_BYTES_MAX: usize = 4 << 20;

/// The unit in which the kernel caches files.
const PAGE_BYTES: usize = 4096;

/// When this many segments are held back, a warning is logged with every new segment.
const SEGMENTS_WARN: u64 = 16;

/// See the [module](self).
pub(crate) struct Writer {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) shared: Arc<Shared>,
    pub(crate) keeper: Arc<Keeper>,
    pub(crate) ledger: Ledger,
    pub(crate) salts: SplitMix64,
    /// The newest segment.
    pub(crate) segment: Arc<SegmentFile>,
    /// The offset of the next frame.
    pub(crate) end: u32,
    /// The oldest segment that is not retired.
    pub(crate) oldest: u64,
    marker: Marker,
    frame: Frame,
    /// Completions of submissions whose last record is in the current frame or on disk.
    finished: Vec<Completion>,
    finished_bytes: u64,
}

/// The frame being built.
#[derive(Default)]
struct Frame {
    /// Space for the header, then records; empty if there are no records.
    bytes: Vec<u8>,
    records: u32,
    /// The entries in it: range, index, number of the append, offset in the segment.
    placed: Vec<(RangeId, LogIndex, u64, u32)>,
}

impl Writer {
    pub(crate) fn new(
        disk: Arc<dyn Disk>,
        shared: Arc<Shared>,
        keeper: Arc<Keeper>,
        ledger: Ledger,
        salts: SplitMix64,
        (segment, end, marker): (Arc<SegmentFile>, u32, Marker),
        oldest: u64,
    ) -> Writer {
        shared.set_durable_offset(segment.life.segment, end);
        let (frame, finished) = (Frame::default(), Vec::new());
        Writer { disk, shared, keeper, ledger, salts, segment, end, oldest, marker, frame, finished, finished_bytes: 0 }
    }

    /// Writes until the log is closed and everything submitted is on disk, or until an error. Runs on the writer's
    /// thread.
    pub(crate) fn run(mut self) {
        let _told = TellPanic(Arc::clone(&self.shared));
        if let Some(scheduling) = ThreadScheduling::of_this_thread() {
            self.shared.writer_scheduling.get_or_init(|| scheduling);
        }
        while let Some(batch) = self.shared.wait_for_submissions(FRAME_BYTES_MAX as u64) {
            if !self.write(batch) {
                return;
            }
        }
    }

    /// Writes `batch` and calls the completions. False if the log has failed: then nothing may be written any more.
    pub(crate) fn write(&mut self, batch: VecDeque<Submission>) -> bool {
        let mut batch = batch.into_iter();
        let result = self.write_submissions(&mut batch);
        let Err(error) = result else { return true };
        tracing::error!(%error, "the log failed");
        let unwritten = self.shared.fail(&error);
        let doomed = batch.chain(unwritten).map(|submission| submission.done);
        for done in std::mem::take(&mut self.finished).into_iter().chain(doomed) {
            done(Err(error.clone()));
        }
        false
    }

    fn write_submissions(&mut self, batch: &mut impl Iterator<Item = Submission>) -> Result<(), LogError> {
        for submission in batch {
            // Add the completion before the records: if one of them fails, it gets the error with the others.
            let Submission { records, bytes, done } = submission;
            self.finished.push(done);
            for record in records {
                self.push(record)?;
            }
            self.finished_bytes += bytes;
        }
        self.commit()
    }

    /// Adds a record to the frame. Writes the frame first if it is full, and starts a segment if that is full.
    fn push(&mut self, (record, number): Numbered) -> Result<(), LogError> {
        let bytes = record.encoded_bytes();
        if self.frame.records > 0 && self.frame.bytes.len() as u64 + bytes > FRAME_BYTES_MAX as u64 {
            self.commit_unfinished()?;
        }
        if !self.fits(bytes) {
            if self.frame.records > 0 {
                self.commit_unfinished()?;
            }
            self.begin_segment()?;
            assert!(self.fits(bytes), "a record of {bytes} bytes does not fit an empty segment");
        }
        if self.end == HEADER_BYTES && self.frame.records == 0 {
            self.write_head();
        }
        self.ledger.apply(&record, self.segment.life.segment).expect("checked when it was submitted");
        let offset = self.encode(&record);
        if let Record::Entry { range, entry } = &record {
            self.frame.placed.push((*range, entry.index, number, offset));
        }
        Ok(())
    }

    /// Whether a record of this size fits into the segment after the current frame.
    fn fits(&self, bytes: u64) -> bool {
        let frame = (self.frame.bytes.len() as u64).max(FRAME_HEADER_BYTES.into());
        let head = if self.end == HEADER_BYTES && self.frame.records == 0 { self.head_bytes() } else { 0 };
        u64::from(self.end) + frame + head + bytes <= u64::from(self.segment.bytes)
    }

    fn head_bytes(&self) -> u64 {
        self.ledger.ranges_len() as u64 * u64::from(super::format::RANGE_STATE_BYTES)
    }

    /// Writes the head of a segment: the state of every range at the end of the previous segments.
    fn write_head(&mut self) {
        let states: Vec<_> = self.ledger.states().map(|(range, state)| Record::RangeState { range, state }).collect();
        for record in &states {
            self.encode(record);
        }
    }

    /// Adds a record to the frame and returns its offset in the segment.
    fn encode(&mut self, record: &Record) -> u32 {
        if self.frame.bytes.is_empty() {
            self.frame.bytes.resize(FRAME_HEADER_BYTES as usize, 0);
        }
        let offset = self.end + self.frame.bytes.len() as u32;
        record.encode(&mut self.frame.bytes, self.segment.life);
        self.frame.records += 1;
        offset
    }

    /// Writes the frame within a submission, whose completion must wait for the rest.
    fn commit_unfinished(&mut self) -> Result<(), LogError> {
        let unfinished = self.finished.pop();
        let result = self.commit();
        self.finished.extend(unfinished);
        result
    }

    /// Writes and syncs the frame, and calls all completions that this finishes.
    fn commit(&mut self) -> Result<(), LogError> {
        let mut frame = std::mem::take(&mut self.frame);
        let sync = if frame.records > 0 { Some(self.write_frame(&mut frame)?) } else { None };
        let finished = std::mem::take(&mut self.finished);
        let bytes = std::mem::take(&mut self.finished_bytes);
        {
            let mut state = self.shared.lock();
            for (range, index, number, offset) in &frame.placed {
                state.logs.place(*range, *index, *number, self.segment.life.segment, *offset);
            }
            state.logs.evict();
            state.backlog_bytes -= bytes;
            if let Some(sync) = sync {
                state.sync_run_delay_us += micros(sync.run_delay);
                let stats = &mut state.stats;
                stats.records_total += u64::from(frame.records);
                stats.bytes_total += frame.bytes.len() as u64;
                stats.sync_us.record(micros(sync.elapsed));
                stats.bytes_per_sync.record(frame.bytes.len() as u64);
                stats.submissions_per_sync.record(finished.len() as u64);
            }
        }
        for done in finished {
            done(Ok(()));
        }
        self.reuse(frame);
        self.retire();
        Ok(())
    }

    /// Returns the duration of the sync.
    fn write_frame(&mut self, frame: &mut Frame) -> Result<Timing, LogError> {
        seal_frame(&mut frame.bytes, self.segment.life, self.end, frame.records);
        let segment = &self.segment;
        let (start, length) = (self.end as usize, frame.bytes.len());
        frame.bytes.resize(padded_end(start, start + length).min(segment.bytes as usize) - start, 0);
        assert!(frame.bytes.len() >= length, "a frame fits its segment");
        let written = segment.file.write_at(&frame.bytes, self.end.into());
        frame.bytes.truncate(length);
        written.map_err(|error| LogError::io("write", &segment.path, error))?;
        let (synced, timing) = ThreadScheduling::time(self.shared.writer_scheduling.get(), || segment.file.sync_data());
        synced.map_err(|error| LogError::io("fdatasync", &segment.path, error))?;
        self.end += frame.bytes.len() as u32;
        self.marker.record_end(&*self.disk, segment, self.end)?;
        self.shared.set_durable_offset(segment.life.segment, self.end);
        Ok(timing)
    }

    /// Keeps the frame's buffers for the next one, unless they have become too large.
    fn reuse(&mut self, mut frame: Frame) {
        frame.bytes.clear();
        frame.bytes.shrink_to(2 * FRAME_BYTES_MAX);
        frame.placed.clear();
        self.frame = Frame { bytes: frame.bytes, records: 0, placed: frame.placed };
    }

    /// Starts the next segment. The current one is complete and synced. The header is synced before the file gets its
    /// name, and the name is durable before anything is written after the header.
    fn begin_segment(&mut self) -> Result<(), LogError> {
        let spare = self.keeper.take()?;
        let life = Life { segment: self.segment.life.segment + 1, salt: self.salts.next_u64() };
        let name = segment_name(life.segment);
        let (from, path) = (self.disk.path(&spare.name), self.disk.path(&name));
        let bytes = spare.file.bytes_len().map_err(|error| LogError::io("look at", &from, error))?;
        let file_bytes = u32::try_from(bytes).expect("a spare has the length of a segment");
        let (previous_end, previous_salt) = (self.end, self.segment.life.salt);
        let header = Header { life, file_bytes, previous_end, previous_salt };
        spare.file.write_at(&header.encode(), 0).map_err(|error| LogError::io("write", &from, error))?;
        spare.file.sync_data().map_err(|error| LogError::io("fdatasync", &from, error))?;
        self.disk.rename(&spare.name, &name).map_err(|error| LogError::io("rename", &from, error))?;
        self.disk.sync().map_err(|error| LogError::io("fsync the directory of", &path, error))?;
        self.marker.advance(&*self.disk, life.segment)?;
        let segment = SegmentFile { life, bytes: file_bytes, name, path, file: spare.file };
        self.segment = Arc::new(segment);
        self.end = HEADER_BYTES;
        let pinned_by = self.ledger.pinned_by(life.segment);
        let mut state = self.shared.lock();
        state.segments.insert(life.segment, Arc::clone(&self.segment));
        state.stats.pinned_by = pinned_by;
        let segments = state.segments.len() as u64;
        drop(state);
        if let Some((range, held)) = pinned_by
            && segments >= SEGMENTS_WARN
        {
            tracing::warn!(segments, held, %range, "old log segments are kept, because a range still needs them");
        }
        Ok(())
    }

    /// Passes unneeded segments to the keeper. Call only after a commit, when everything in the ledger is on disk.
    fn retire(&mut self) {
        if self.end == HEADER_BYTES {
            // Until this segment has a head, the ranges' states are only in the previous one.
            return;
        }
        let newest = self.segment.life.segment;
        let needed = self.ledger.oldest_segment().unwrap_or(newest).min(newest);
        while self.oldest < needed {
            let mut state = self.shared.lock();
            let segment = state.segments.remove(&self.oldest);
            if self.oldest + 1 == needed {
                state.stats.pinned_by = self.ledger.pinned_by(newest);
            }
            drop(state);
            self.keeper.retire(segment.expect("segments have no gap"));
            self.oldest += 1;
        }
    }
}

/// Where the write of a frame ends. A page that it is the first to touch is filled up with zeros. To change only a part of a page
/// that is no longer cached, the kernel would first read it from the disk.
fn padded_end(start: usize, end: usize) -> usize {
    if end > start.next_multiple_of(PAGE_BYTES) { end.next_multiple_of(PAGE_BYTES) } else { end }
}

/// A duration in whole microseconds.
fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

/// If the writer panics (a caller's completion may), the log must not accept further submissions.
struct TellPanic(Arc<Shared>);

impl Drop for TellPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let source = std::io::Error::other("the log writer panicked");
            let unwritten = self.0.fail(&LogError::io("write", std::path::Path::new("the log"), source));
            drop(unwritten);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_is_written_whole_by_the_first_frame_in_it() {
        assert_eq!(padded_end(4096, 4100), 8192);
        assert_eq!(padded_end(4100, 4200), 4200);
        assert_eq!(padded_end(4200, 8192), 8192);
        assert_eq!(padded_end(4200, 8193), 12288);
    }
}
