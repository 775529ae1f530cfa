//! Reads the log when a node starts: which frames are accepted, dropped or refused.
//!
//! # The rule
//!
//! A crash can leave exactly one thing incomplete: the **last frame** of the **newest segment**. For a frame is written
//! only after the previous one is synced, and a segment is started only after the previous one is complete. So:
//!
//! - In all segments but the newest, frames must be contiguous up to the end stated in the next segment's header.
//!   Anything else is damage.
//! - In the newest segment, the first unreadable frame ends the log, *unless* a frame header of the same life follows
//!   anywhere after it. Such a frame was written after the unreadable one was synced, so the unreadable one is damaged,
//!   not incomplete.
//! - Headers are synced before their file gets the name of a segment, so an invalid header is always damage.
//! - The frames must reach as far as the [`Marker`] says. Otherwise damage to the very last frame would look like an
//!   interrupted write.
//!
//! The dropped frame was never acknowledged.
//!
//! # Data that was read may not be durable
//!
//! If only the process crashed, the last frame may be in the page cache but not on the disk; and after a failed sync
//! the kernel may treat its pages as clean. So the last frame is written and synced again before anything is added.

use std::collections::{BTreeMap, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use dstore_ids::RangeId;

use super::file::{SegmentFile, segment_name};
use super::format::{
    ALIGN, FRAME_HEADER_BYTES, FrameHeader, HEADER_BYTES, Header, HeaderError, Life, RANGE_STATE_BYTES, Record, Records,
};
use super::ledger::Ledger;
use super::marker::Marker;
use crate::log::disk::{Disk, DiskFile};
use crate::log::error::LogError;
use crate::log::index::{Place, RangeLogs, Slot};

/// Bytes of a segment read at once, unless a frame is larger.
const PIECE_BYTES: u32 = 1 << 20;

/// The search for frames skips zeros in steps of this size, if any header that begins in the step would be all zeros too.
const ZERO_STEP_BYTES: u32 = 4096;
const ZEROS: &[u8] = &[0; (ZERO_STEP_BYTES + FRAME_HEADER_BYTES) as usize];

/// The result of recovery. `segments` is never empty and has no gaps; writing continues in the last one at `end`.
pub(crate) struct Recovered {
    pub(crate) segments: BTreeMap<u64, Arc<SegmentFile>>,
    pub(crate) end: u32,
    pub(crate) ledger: Ledger,
    pub(crate) logs: RangeLogs,
    /// The offset and bytes of the newest segment's last frame, until [`Recovered::settle`].
    last_frame: Option<(u32, Vec<u8>)>,
}

impl Recovered {
    /// Writes and syncs the last frame again. See the [module](self).
    pub(crate) fn settle(&mut self) -> Result<(), LogError> {
        let Some((offset, frame)) = self.last_frame.take() else { return Ok(()) };
        let newest = self.segments.values().next_back().expect("there is at least one segment");
        newest
            .file
            .write_at(&frame, offset.into())
            .map_err(|error| LogError::io("write again the last frame of", &newest.path, error))?;
        newest.file.sync_data().map_err(|error| LogError::io("fdatasync", &newest.path, error))
    }
}

/// Checks that segments are contiguous, and that there is one if there ever was.
pub(crate) fn check_numbers(path: &Path, numbers: &[u64], spares: &[String]) -> Result<(), LogError> {
    let damaged = |what: String| Err(LogError::Damaged { path: path.to_owned(), offset: 0, what });
    if let Some(pair) = numbers.windows(2).find(|pair| pair[1] != pair[0] + 1) {
        let missing = segment_name(pair[0] + 1);
        return damaged(format!(
            "{missing} is missing: segments {} and {} are there, but none between them",
            pair[0], pair[1]
        ));
    }
    // The first segment is created before any spare gets its name.
    if numbers.is_empty() && spares.iter().any(|name| !name.ends_with(".making")) {
        return damaged("there are spare segments, but the log itself is gone".to_owned());
    }
    Ok(())
}

/// Reads all segments, oldest first, without changing them. `numbers` are consecutive and not empty.
/// `is_new` says that this process has just created the only segment.
pub(crate) fn recover(
    disk: &dyn Disk,
    numbers: &[u64],
    marker: &Marker,
    cache_bytes_max: usize,
    is_new: bool,
) -> Result<Recovered, LogError> {
    let mut found = Vec::new();
    for &number in numbers {
        found.push(open_segment(disk, number)?);
    }
    for pair in found.windows(2) {
        let (segment, next) = (&pair[0], &pair[1]);
        if next.header.previous_salt != segment.header.life.salt {
            return Err(next.damaged(0, format!("it does not follow the segment {} that is there", segment.number())));
        }
        if next.header.previous_end < HEADER_BYTES || next.header.previous_end > segment.header.file_bytes {
            return Err(next.damaged(0, format!("it says that the one before ends at {}", next.header.previous_end)));
        }
    }
    let mut replay = Replay { is_new, ..Replay::default() };
    let mut end = HEADER_BYTES;
    let mut progress = Progress::begin();
    for (i, segment) in found.iter().enumerate() {
        progress.tell(|| format!("reading the log: segment {} of {}", i + 1, found.len()));
        let stated_end = found.get(i + 1).map(|next| next.header.previous_end);
        let oldest = i == 0 && segment.header.previous_end != 0;
        end = replay.read_segment(segment, stated_end, oldest)?;
    }
    let newest = found.last().expect("there is at least one segment");
    let last_frame = replay.last_frame.take();
    let (ledger, logs) = replay.finish(cache_bytes_max).map_err(|what| match numbers[0] {
        0 | 1 => newest.damaged(end.into(), what),
        oldest => newest.damaged(end.into(), format!("{what}; {} is missing", segment_name(oldest - 1))),
    })?;
    let segments: BTreeMap<_, _> = found.into_iter().map(|it| (it.number(), Arc::new(it.into_file()))).collect();
    marker.check_end(disk, &segments[&numbers[numbers.len() - 1]], end)?;
    Ok(Recovered { segments, end, ledger, logs, last_frame })
}

/// Logs the progress, at most once per second.
struct Progress {
    said: Instant,
}

impl Progress {
    fn begin() -> Progress {
        Progress { said: Instant::now() }
    }

    fn tell(&mut self, what: impl FnOnce() -> String) {
        if self.said.elapsed() >= Duration::from_secs(1) {
            tracing::info!("{}", what());
            self.said = Instant::now();
        }
    }
}

struct Found {
    header: Header,
    name: String,
    path: PathBuf,
    file: Box<dyn DiskFile>,
}

fn open_segment(disk: &dyn Disk, number: u64) -> Result<Found, LogError> {
    let name = segment_name(number);
    let path = disk.path(&name);
    let file = disk.open(&name).map_err(|error| LogError::io("open", &path, error))?;
    let bytes_len = file.bytes_len().map_err(|error| LogError::io("look at", &path, error))?;
    let mut bytes = vec![0; bytes_len.min(u64::from(HEADER_BYTES)) as usize];
    file.read_at(&mut bytes, 0).map_err(|error| LogError::io("read", &path, error))?;
    match Header::decode(&bytes, number, bytes_len) {
        Ok(header) => Ok(Found { header, name, path, file }),
        Err(HeaderError::Unknown(what)) => Err(LogError::UnknownFormat { path, what }),
        Err(HeaderError::Damaged(what)) => Err(LogError::Damaged { path, offset: 0, what }),
    }
}

impl Found {
    fn number(&self) -> u64 {
        self.header.life.segment
    }

    fn life(&self) -> Life {
        self.header.life
    }

    fn damaged(&self, offset: u64, what: String) -> LogError {
        LogError::Damaged { path: self.path.clone(), offset, what }
    }

    fn into_file(self) -> SegmentFile {
        SegmentFile {
            life: self.header.life,
            bytes: self.header.file_bytes,
            name: self.name,
            path: self.path,
            file: self.file,
        }
    }
}

/// A part of a segment's file, so that a start needs less memory than a whole segment.
struct Window<'a> {
    segment: &'a Found,
    /// The file offset of `bytes`.
    begin: u32,
    bytes: Vec<u8>,
}

impl Window<'_> {
    /// `len` bytes from `offset` on, or fewer at the end of the file.
    fn bytes(&mut self, offset: u32, len: u32) -> Result<&[u8], LogError> {
        let file_bytes = self.segment.header.file_bytes;
        let end = offset.saturating_add(len).min(file_bytes);
        let offset = offset.min(end);
        if offset < self.begin || (end - self.begin) as usize > self.bytes.len() {
            let piece = (end - offset).max(PIECE_BYTES.min(file_bytes - offset));
            self.begin = offset;
            self.bytes.resize(piece as usize, 0);
            let read = self.segment.file.read_at(&mut self.bytes, offset.into());
            read.map_err(|error| LogError::io("read", &self.segment.path, error))?;
        }
        let from = (offset - self.begin) as usize;
        Ok(&self.bytes[from..from + (end - offset) as usize])
    }

    /// The frame header at `offset`, if it belongs to this segment's life.
    fn header(&mut self, offset: u32) -> Result<Option<FrameHeader>, LogError> {
        let Header { life, file_bytes, .. } = self.segment.header;
        let bytes = self.bytes(offset, FRAME_HEADER_BYTES)?;
        Ok(FrameHeader::decode(bytes, life, offset, file_bytes.into()))
    }

    /// The frame at `offset` with its records, if it is complete.
    fn frame(&mut self, offset: u32) -> Result<Option<(FrameHeader, Records)>, LogError> {
        let Some(header) = self.header(offset)? else { return Ok(None) };
        let (life, start) = (self.segment.life(), offset + FRAME_HEADER_BYTES);
        let records = header.records_in(self.bytes(start, header.end(offset) - start)?, life, offset);
        Ok(records.map(|records| (header, records)))
    }
}

#[derive(Default)]
struct Replay {
    ledger: Ledger,
    /// The entries of each range in existing segments, by index. Entries that are only in the ledger must be truncated
    /// before the end of the log.
    slots: BTreeMap<RangeId, VecDeque<(u64, Slot)>>,
    /// The last frame of the newest segment.
    last_frame: Option<(u32, Vec<u8>)>,
    /// A new log has only zeros behind its header. A search for frames would read the whole segment.
    is_new: bool,
}

impl Replay {
    /// Reads one segment and returns the end of its frames. `stated_end` is the required end; `None` for the newest
    /// segment. `oldest`: the previous segments are gone, so the ranges' states come from its head.
    fn read_segment(&mut self, segment: &Found, stated_end: Option<u32>, oldest: bool) -> Result<u32, LogError> {
        let mut window = Window { segment, begin: 0, bytes: Vec::new() };
        let (mut offset, mut last_frame) = (HEADER_BYTES, None);
        while stated_end.is_none_or(|end| offset < end) {
            let Some((frame, records)) = window.frame(offset)? else {
                match stated_end {
                    Some(end) => {
                        let what = format!("a frame cannot be read, but the segment is complete up to {end}");
                        return Err(segment.damaged(offset.into(), what));
                    }
                    None if self.is_new => {}
                    None => refuse_frames_behind(&mut window, offset)?,
                }
                break;
            };
            let first = offset == HEADER_BYTES;
            self.read_frame(segment, &records, first, first && oldest)
                .map_err(|(at, what)| segment.damaged(at.into(), what))?;
            last_frame = Some(offset);
            offset = frame.end(offset);
        }
        match (stated_end, last_frame) {
            (Some(end), _) if offset != end => {
                Err(segment.damaged(offset.into(), format!("frames run beyond {end}, where the segment ends")))
            }
            (None, None) if oldest => {
                let what = "its first frame cannot be read, and the segments before it are gone".to_owned();
                Err(segment.damaged(offset.into(), what))
            }
            (None, Some(last_frame)) => {
                self.last_frame = Some((last_frame, window.bytes(last_frame, offset - last_frame)?.to_vec()));
                Ok(offset)
            }
            _ => Ok(offset),
        }
    }

    /// Applies the records of a frame. The first frame of a segment begins with the states of the ranges: in the oldest
    /// segment they are adopted, in others they are checked.
    fn read_frame(
        &mut self,
        segment: &Found,
        records: &[(u32, Record)],
        first: bool,
        learn: bool,
    ) -> Result<(), (u32, String)> {
        let mut told = 0;
        for (at, record) in records {
            let Record::RangeState { range, state } = record else { break };
            told += 1;
            if !first {
                return Err((*at, "a range's state is not at the head of its segment".to_owned()));
            }
            if learn {
                self.ledger.seed(*range, *state).map_err(|what| (*at, what))?;
                self.slots.insert(*range, VecDeque::new());
            } else if self.ledger.state(*range) != Some(*state) {
                let known = self.ledger.state(*range);
                return Err((*at, format!("it tells range {range} as {state:?}, but before it was {known:?}")));
            }
        }
        if first && told != self.ledger.ranges_len() {
            let what = format!("its head tells {told} ranges, but there are {}", self.ledger.ranges_len());
            return Err((HEADER_BYTES, what));
        }
        for (at, record) in &records[told..] {
            self.ledger.apply(record, segment.number()).map_err(|what| (*at, what))?;
            self.note(record, segment.number(), *at);
        }
        Ok(())
    }

    /// Applies a record to the list of entries.
    fn note(&mut self, record: &Record, segment: u64, offset: u32) {
        let slots = self.slots.entry(record.range()).or_default();
        match record {
            Record::Entry { entry, .. } => {
                while slots.back().is_some_and(|(index, _)| *index >= entry.index.0) {
                    slots.pop_back();
                }
                let payload_len = u32::try_from(entry.payload.len()).expect("it was inside a segment");
                let place = Place::At { segment, offset };
                slots.push_back((entry.index.0, Slot { term: entry.term, place, payload_len, kind: entry.kind }));
            }
            Record::TruncatePrefix { begin, .. } => {
                while slots.front().is_some_and(|(index, _)| *index <= begin.index.0) {
                    slots.pop_front();
                }
            }
            Record::Reset { .. } => slots.clear(),
            Record::RemoveRange { range } => {
                self.slots.remove(range);
            }
            Record::HardState { .. } | Record::RangeState { .. } => {}
        }
    }

    /// Checks that all entries exist, and builds the index.
    fn finish(mut self, cache_bytes_max: usize) -> Result<(Ledger, RangeLogs), String> {
        let mut logs = RangeLogs::new(cache_bytes_max);
        for (range, state) in self.ledger.states() {
            let slots = self.slots.remove(&range).unwrap_or_default();
            let wanted = state.last.0 - state.begin.index.0;
            let contiguous = slots.iter().zip(state.begin.index.0 + 1..).all(|((index, _), wanted)| *index == wanted);
            if slots.len() as u64 != wanted || !contiguous {
                let (begin, last) = (state.begin, state.last);
                return Err(format!(
                    "the log of range {range} begins at {begin} and ends at {last}, but only {} of its entries are in \
                     the segments that are there",
                    slots.len()
                ));
            }
            logs.restore(range, state.begin, state.hard_state, slots.into_iter().map(|(_, slot)| slot).collect());
        }
        Ok((self.ledger, logs))
    }
}

/// Fails if there is a frame header of this life after the unreadable frame at `bad`.
fn refuse_frames_behind(window: &mut Window<'_>, bad: u32) -> Result<(), LogError> {
    let segment = window.segment;
    let mut offset = bad + ALIGN;
    while u64::from(offset) + u64::from(FRAME_HEADER_BYTES) <= u64::from(segment.header.file_bytes) {
        // Most of a new segment is zeros. A header is not: it has its own offset.
        if offset.is_multiple_of(ZERO_STEP_BYTES) && window.bytes(offset, ZEROS.len() as u32)? == ZEROS {
            offset += ZERO_STEP_BYTES;
            continue;
        }
        if window.header(offset)?.is_some() {
            let what = format!("a frame cannot be read, but one at {offset} was written after it was synced");
            return Err(segment.damaged(bad.into(), what));
        }
        offset += ALIGN;
    }
    if window.header(bad)?.is_some() {
        tracing::warn!(path = %segment.path.display(), offset = bad, "dropped an incomplete frame at the end of the log");
    }
    Ok(())
}

/// Maximum number of ranges whose states fit into the head of a segment, which may use a quarter of it.
pub(crate) fn ranges_max(segment_bytes: u32) -> usize {
    (segment_bytes / 4 / RANGE_STATE_BYTES) as usize
}
