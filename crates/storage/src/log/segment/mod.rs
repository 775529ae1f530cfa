//! [`SegmentLog`]: the log on disk, in preallocated segment files that are recycled.
//!
//! The server opens one per node. Its loops submit and read; a separate thread writes. How it works:
//!
//! 1. [`SegmentLog::submit`](Log::submit) validates the operations, makes them readable in the index, and queues them.
//! 2. The writer encodes everything queued into one *frame* and syncs it. Later submissions share the next frame.
//! 3. Then it records the location of each entry in the index, and calls the completions.
//! 4. When a segment is full, writing continues in one that the keeper has prepared. Every segment begins with the
//!    state of all ranges, so older ones can be recycled as soon as they contain no live entries.
//!
//! The module `format` documents the bytes, `recovery` the possible states after a crash, `writer` the order of writes.
//!
//! # Caveats
//!
//! A write into the block that also contains the end of the previous frame must not damage existing data. Disks
//! guarantee this even in a power loss (a sector is written or not). The log relies on it, and detects violations.

mod file;
pub(crate) mod format;
pub mod inspect;
mod keeper;
mod ledger;
mod marker;
mod recovery;
mod shared;
mod writer;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use dstore_ids::{LogIndex, RangeId, Term};
use dstore_numbers::SplitMix64;

use self::file::{segment_name, segment_number};
use self::format::{Header, Life};
use self::keeper::Keeper;
use self::marker::Marker;
use self::shared::{Shared, Submission};
use self::writer::Writer;
use super::disk::{Directory, Disk};
use super::entry::Entry;
use super::error::LogError;
use super::index::{Found, Place, Slot};
use super::op::LogOp;
use super::scheduling::ThreadScheduling;
use super::{Completion, Log, LogStats, RangeStatus};

/// The settings of the log.
#[derive(Clone, Debug)]
pub struct SegmentOptions {
    /// Size of a segment file. An entry's payload may take half of it. At least [`SEGMENT_BYTES_MIN`].
    pub segment_bytes: u32,
    /// Maximum bytes of payloads kept in memory after they are written.
    pub cache_bytes_max: usize,
    /// Submissions are refused as busy while this many bytes wait for the disk.
    pub backlog_bytes_max: u64,
    /// A random number, different at every start; the salts of segments are derived from it.
    pub salt: u64,
}

/// The minimum size of a segment: enough for its header, a head and an entry.
pub const SEGMENT_BYTES_MIN: u32 = 32 << 10;

impl SegmentOptions {
    /// Segments of 64 MiB: starting one is rare, and it is acceptable that a slow range holds one back. The same amount
    /// for the backlog. A small cache, since consensus keeps recent entries itself.
    #[must_use]
    pub fn new(salt: u64) -> SegmentOptions {
        SegmentOptions { segment_bytes: 64 << 20, cache_bytes_max: 1 << 20, backlog_bytes_max: 64 << 20, salt }
    }
}

/// The log of a node on disk. See the [module](self). Dropping it writes everything submitted and joins its threads.
pub struct SegmentLog {
    shared: Arc<Shared>,
    keeper: Arc<Keeper>,
    payload_bytes_max: usize,
    ranges_max: usize,
    backlog_bytes_max: u64,
    created: bool,
    drive: Drive,
}

/// Who runs the writer.
enum Drive {
    /// The log's own threads: the keeper, then the writer.
    Threads(Vec<JoinHandle<()>>),
    /// The caller, through [`SegmentLog::step`].
    Steps(Mutex<Option<Box<Writer>>>),
}

impl SegmentLog {
    /// Opens the log in the directory `path`, or creates it if there is none. Starts its threads.
    ///
    /// # Errors
    /// [`LogError::Damaged`] and [`LogError::UnknownFormat`] if the files are damaged or unknown; [`LogError::Io`] and
    /// [`LogError::Full`].
    pub fn open(path: &Path, options: &SegmentOptions) -> Result<SegmentLog, LogError> {
        let disk = Directory::open(path).map_err(|error| LogError::io("open", path, error))?;
        SegmentLog::open_on(Arc::new(disk), options)
    }

    /// Like [`SegmentLog::open`], on any disk.
    ///
    /// # Errors
    /// The errors of [`SegmentLog::open`].
    pub fn open_on(disk: Arc<dyn Disk>, options: &SegmentOptions) -> Result<SegmentLog, LogError> {
        let (mut log, writer) = SegmentLog::recover(disk, options, true)?;
        let keeper = Arc::clone(&log.keeper);
        let spawn = |name: &str, body: Box<dyn FnOnce() + Send>| {
            let thread = std::thread::Builder::new().name(name.to_owned()).spawn(body);
            thread.map_err(|error| LogError::io("start a thread for", Path::new("the log"), error))
        };
        log.drive = Drive::Threads(vec![spawn("log-keeper", Box::new(move || keeper.run()))?]);
        let writer = spawn("log-writer", Box::new(move || writer.run()))?;
        if let Drive::Threads(threads) = &mut log.drive {
            threads.push(writer);
        }
        Ok(log)
    }

    /// Like [`SegmentLog::open_on`], but without threads: nothing is written until [`SegmentLog::step`]. So a test or
    /// simulator determines what shares a frame, and a seed is reproducible.
    ///
    /// # Errors
    /// The errors of [`SegmentLog::open`].
    pub fn open_stepped(disk: Arc<dyn Disk>, options: &SegmentOptions) -> Result<SegmentLog, LogError> {
        let (mut log, writer) = SegmentLog::recover(disk, options, false)?;
        log.drive = Drive::Steps(Mutex::new(Some(Box::new(writer))));
        Ok(log)
    }

    /// Writes and syncs what was submitted, as far as it fits into one frame, and calls the completions. False if there
    /// was nothing. Only for a log opened with [`SegmentLog::open_stepped`].
    ///
    /// # Panics
    /// If the log has threads.
    pub fn step(&self) -> bool {
        let Drive::Steps(writer) = &self.drive else { panic!("this log steps by itself") };
        let mut slot = writer.lock().unwrap_or_else(PoisonError::into_inner);
        let batch = self.shared.lock().take_submissions(writer::FRAME_BYTES_MAX as u64);
        if batch.is_empty() {
            return false;
        }
        if let Some(mut writer) = slot.take()
            && writer.write(batch)
        {
            *slot = Some(writer);
        }
        self.keeper.work();
        true
    }

    /// The thread that writes and syncs, so that the caller can set its priority. None if the log has no threads.
    #[must_use]
    pub fn writer_thread(&self) -> Option<&JoinHandle<()>> {
        let Drive::Threads(threads) = &self.drive else { return None };
        threads.last()
    }

    /// Checks that the disk has not failed while a segment was prepared or retired. No entry depends on that work, so the log
    /// itself goes on.
    ///
    /// # Errors
    /// The first such failure. Stop the node.
    pub fn check_disk(&self) -> Result<(), LogError> {
        self.keeper.check_disk()
    }

    /// Whether opening has created the log. If the node already has data or an identity, its log is missing.
    #[must_use]
    pub fn created(&self) -> bool {
        self.created
    }

    /// Total payload of the entries of `range` after `index`: what a restart replays if the data is at that index.
    #[must_use]
    pub fn payload_bytes_behind(&self, range: RangeId, index: LogIndex) -> u64 {
        self.shared.lock().logs.payload_bytes_behind(range, index)
    }

    fn recover(
        disk: Arc<dyn Disk>,
        options: &SegmentOptions,
        threaded: bool,
    ) -> Result<(SegmentLog, Writer), LogError> {
        assert!(options.segment_bytes >= SEGMENT_BYTES_MIN, "segments of {} bytes", options.segment_bytes);
        let here = disk.path("");
        let names = disk.list().map_err(|error| LogError::io("list", &here, error))?;
        let mut numbers: Vec<u64> = names.iter().filter_map(|name| segment_number(name)).collect();
        let mut marker = Marker::find(&names);
        let spares: Vec<String> = names.into_iter().filter(|name| keeper::is_spare_name(name)).collect();
        numbers.sort_unstable();
        marker.check(&*disk, &numbers)?;
        recovery::check_numbers(&here, &numbers, &spares)?;
        let mut salts = SplitMix64::new(options.salt);
        let created = numbers.is_empty();
        if created {
            create_first(&*disk, options, salts.next_u64())?;
            numbers.push(1);
        }
        // Makes renames durable that a previous process did not sync.
        disk.sync().map_err(|error| LogError::io("fsync", &here, error))?;
        let mut recovered = recovery::recover(&*disk, &numbers, &marker, options.cache_bytes_max, created)?;
        recovered.settle()?;
        marker.advance(&*disk, numbers[numbers.len() - 1])?;
        if recovered.ledger.ranges_len() > recovery::ranges_max(options.segment_bytes) {
            let what = format!("segments of {} bytes are too small for its ranges", options.segment_bytes);
            return Err(LogError::Refused { range: RangeId(0), what });
        }
        tracing::info!(
            path = %here.display(),
            segments = numbers.len(),
            ranges = recovered.logs.ranges_len(),
            entries = recovered.logs.entries_len(),
            "log opened"
        );
        let keeper = Arc::new(Keeper::new(Arc::clone(&disk), options.segment_bytes, spares, threaded)?);
        let newest = recovered.segments.values().next_back().expect("there is at least one segment");
        marker.record_end(&*disk, newest, recovered.end)?;
        let newest = (Arc::clone(newest), recovered.end, marker);
        let shared = Arc::new(Shared::new(recovered.logs, recovered.segments));
        let writer =
            Writer::new(disk, Arc::clone(&shared), Arc::clone(&keeper), recovered.ledger, salts, newest, numbers[0]);
        let log = SegmentLog {
            shared,
            keeper,
            payload_bytes_max: options.segment_bytes as usize / 2,
            ranges_max: recovery::ranges_max(options.segment_bytes),
            backlog_bytes_max: options.backlog_bytes_max,
            created,
            drive: Drive::Steps(Mutex::new(None)),
        };
        Ok((log, writer))
    }
}

fn create_first(disk: &dyn Disk, options: &SegmentOptions, salt: u64) -> Result<(), LogError> {
    let making = "spare-0.making";
    let path = disk.path(making);
    let file = disk.create(making, options.segment_bytes).map_err(|error| LogError::io("allocate", &path, error))?;
    let life = Life { segment: 1, salt };
    let header = Header { life, file_bytes: options.segment_bytes, previous_end: 0, previous_salt: 0 };
    file.write_at(&header.encode(), 0).map_err(|error| LogError::io("write", &path, error))?;
    file.sync_data().map_err(|error| LogError::io("fdatasync", &path, error))?;
    disk.rename(making, &segment_name(1)).map_err(|error| LogError::io("rename", &path, error))
}

impl Log for SegmentLog {
    fn submit(&self, ops: Vec<LogOp>, done: Completion) -> Result<(), LogError> {
        let mut state = self.shared.lock();
        if let Some(failed) = &state.failed {
            return Err(failed.sticky());
        }
        if state.backlog_bytes >= self.backlog_bytes_max {
            return Err(LogError::Busy { backlog_bytes: state.backlog_bytes });
        }
        state.logs.check(&ops, self.payload_bytes_max, self.ranges_max)?;
        let mut records = Vec::new();
        for op in ops {
            state.take(op, &mut records);
        }
        let bytes = records.iter().map(|(record, _)| record.encoded_bytes()).sum();
        state.backlog_bytes += bytes;
        state.queue.push_back(Submission { records, bytes, done });
        drop(state);
        self.shared.wake.notify_one();
        Ok(())
    }

    fn entries(
        &self,
        range: RangeId,
        lo: LogIndex,
        hi: LogIndex,
        payload_bytes_max: usize,
    ) -> Result<Vec<Entry>, LogError> {
        let state = self.shared.lock();
        let found: Vec<Found> = state.logs.entries(range, lo, hi, payload_bytes_max)?.collect();
        // Hold the segments while they are read, so that they are not recycled in the meantime.
        let mut segments = BTreeMap::new();
        for slot in &found {
            if let Found::OnDisk { slot: Slot { place: Place::At { segment, .. }, .. }, .. } = slot {
                let file = state.segments.get(segment).expect("an entry keeps its segment");
                segments.entry(*segment).or_insert_with(|| Arc::clone(file));
            }
        }
        drop(state);
        let read = |found| match found {
            Found::Whole(entry) => Ok(entry),
            Found::OnDisk { index, slot } => {
                let Place::At { segment, offset } = slot.place else {
                    unreachable!("entry {index} of range {range} left memory before it was written")
                };
                segments[&segment].read_entry(range, index, slot, offset)
            }
        };
        found.into_iter().map(read).collect()
    }

    fn entries_in_memory(
        &self,
        range: RangeId,
        lo: LogIndex,
        hi: LogIndex,
        payload_bytes_max: usize,
    ) -> Result<Vec<Entry>, LogError> {
        self.shared.lock().logs.entries_in_memory(range, lo, hi, payload_bytes_max)
    }

    fn term(&self, range: RangeId, index: LogIndex) -> Option<Term> {
        self.shared.lock().logs.term(range, index)
    }

    fn status(&self, range: RangeId) -> Option<RangeStatus> {
        self.shared.lock().logs.status(range)
    }

    fn ranges(&self) -> Vec<RangeId> {
        self.shared.lock().logs.ranges()
    }

    fn payload_bytes_max(&self) -> usize {
        self.payload_bytes_max
    }

    fn durable_offset(&self) -> u64 {
        self.shared.durable_offset()
    }

    fn prepare_again(&self) {
        self.keeper.prepare_again();
    }

    fn drop_surplus(&self, unused_for: Duration) {
        self.keeper.drop_surplus(unused_for);
    }

    fn sync_run_delay_us(&self) -> u64 {
        self.shared.lock().sync_run_delay_us
    }

    fn is_writer_runnable(&self) -> bool {
        self.shared.writer_scheduling.get().is_some_and(ThreadScheduling::is_runnable)
    }

    fn stats(&self) -> LogStats {
        let (segments_spare, prepare_error) = self.keeper.stats();
        let state = self.shared.lock();
        LogStats {
            ranges: state.logs.ranges_len(),
            entries: state.logs.entries_len(),
            cache_bytes: state.logs.cache_bytes(),
            backlog_bytes: state.backlog_bytes,
            segments: state.segments.len() as u64,
            segments_spare,
            prepare_error,
            failed: state.failed.as_ref().map(ToString::to_string),
            ..state.stats.clone()
        }
    }
}

impl Drop for SegmentLog {
    fn drop(&mut self) {
        self.shared.lock().closed = true;
        self.shared.wake.notify_all();
        if let Drive::Threads(threads) = &mut self.drive {
            // Join the writer, which was started last, first: it may still need the keeper. A completion may own the
            // log, so this may run on the writer's own thread, which then ends by itself.
            while let Some(thread) = threads.pop() {
                if threads.is_empty() {
                    self.keeper.close();
                }
                if thread.thread().id() != std::thread::current().id() {
                    // If the thread has panicked, that was reported already.
                    let _panicked = thread.join();
                }
            }
        }
    }
}

impl std::fmt::Debug for SegmentLog {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SegmentLog").field("stats", &self.stats()).finish_non_exhaustive()
    }
}
