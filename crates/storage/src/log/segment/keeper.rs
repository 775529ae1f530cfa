//! [`Keeper`]: prepares segments in advance and recycles old ones, separately from appending.
//!
//! There is always one prepared segment. A retired segment becomes the next one, which saves writing a file full of
//! zeros; beyond [`SPARES_MAX`] it is deleted. Segments are retired oldest first, and each rename is durable before the
//! next, so that the remaining segments never have a gap. After a failure no more are retired.
//!
//! If a segment cannot be prepared, the error is reported in the statistics while the log still works. The writer fails
//! only if it needs the segment and another attempt fails. An error that shows a failing disk is kept for [`Keeper::check_disk`].

use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use rustix::io::Errno;

use super::file::SegmentFile;
use crate::log::disk::{Disk, DiskFile};
use crate::log::error::LogError;

/// Maximum number of prepared segments. Under heavy writes several are retired at once, and needed again within seconds.
const SPARES_MAX: usize = 4;

/// So many stay however long they are unused: the next one, and one that was recycled early.
const SPARES_KEPT: usize = 2;

/// A completely written file of the right length that is not part of the log yet.
pub(crate) struct Spare {
    pub(crate) name: String,
    pub(crate) file: Box<dyn DiskFile>,
}

pub(crate) struct Keeper {
    disk: Arc<dyn Disk>,
    segment_bytes: u32,
    state: Mutex<State>,
    wake: Condvar,
    /// Whether a thread runs [`Keeper::run`]. Otherwise the writer does the work on demand.
    threaded: bool,
}

#[derive(Default)]
struct State {
    /// With the time since when each is unused, oldest first. The newest is taken, so those that are not needed grow old.
    ready: VecDeque<(Spare, Instant)>,
    retired: VecDeque<Arc<SegmentFile>>,
    /// The number in the next file's name.
    next_name: u64,
    /// The error of the last preparation.
    error: Option<LogError>,
    /// Why retiring has stopped permanently.
    retire_error: Option<LogError>,
    /// The first error that shows a failing disk. A later success does not clear it.
    disk_error: Option<LogError>,
    closed: bool,
}

pub(crate) fn is_spare_name(name: &str) -> bool {
    name.starts_with("spare-")
}

impl Keeper {
    /// Takes over the spare files `names` of an earlier run if they are usable; removes the others.
    pub(crate) fn new(
        disk: Arc<dyn Disk>,
        segment_bytes: u32,
        names: Vec<String>,
        threaded: bool,
    ) -> Result<Keeper, LogError> {
        let mut state = State::default();
        for name in names {
            let path = disk.path(&name);
            let number = name.strip_prefix("spare-").and_then(|number| number.parse::<u64>().ok());
            state.next_name = state.next_name.max(number.map_or(0, |number| number.saturating_add(1)));
            if number.is_some() && state.ready.len() < SPARES_MAX {
                let file = disk.open(&name).map_err(|error| LogError::io("open", &path, error))?;
                let bytes_len = file.bytes_len().map_err(|error| LogError::io("look at", &path, error))?;
                if bytes_len == u64::from(segment_bytes) {
                    state.add(Spare { name, file });
                    continue;
                }
            }
            match disk.remove(&name) {
                Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                    return Err(LogError::io("remove", &path, error));
                }
                _ => {}
            }
        }
        Ok(Keeper { disk, segment_bytes, state: Mutex::new(state), wake: Condvar::new(), threaded })
    }

    /// Returns a prepared segment. Blocks on the disk if there is none.
    pub(crate) fn take(&self) -> Result<Spare, LogError> {
        let mut state = self.lock();
        // Retry after an earlier failure, since the segment is needed now and there may be space again.
        state.error = None;
        self.wake.notify_all();
        loop {
            if let Some((spare, _)) = state.ready.pop_back() {
                self.wake.notify_all();
                return Ok(spare);
            }
            if let Some(error) = &state.error {
                return Err(error.clone());
            }
            if self.threaded && !state.closed {
                state = self.wake.wait(state).unwrap_or_else(PoisonError::into_inner);
            } else {
                drop(state);
                self.work();
                state = self.lock();
            }
        }
    }

    /// Retries the last preparation if it has failed.
    pub(crate) fn prepare_again(&self) {
        self.lock().error = None;
        self.wake.notify_all();
    }

    /// Deletes the spares beyond [`SPARES_KEPT`] that have been unused for so long. Blocks on the disk, without the lock.
    pub(crate) fn drop_surplus(&self, unused_for: Duration) {
        for Spare { name, .. } in std::iter::from_fn(|| self.lock().take_surplus(unused_for)) {
            if let Err(error) = self.disk.remove(&name) {
                tracing::warn!(%error, name, "a spare log segment cannot be removed, and keeps its disk space");
            }
        }
    }

    /// Recycles a segment that no range needs. Call in order, oldest first.
    pub(crate) fn retire(&self, segment: Arc<SegmentFile>) {
        self.lock().retired.push_back(segment);
        self.wake.notify_all();
    }

    /// The number of prepared segments, and the last error.
    pub(crate) fn stats(&self) -> (u64, Option<String>) {
        let state = self.lock();
        let error = state.error.as_ref().or(state.retire_error.as_ref());
        (state.ready.len() as u64, error.map(ToString::to_string))
    }

    pub(crate) fn check_disk(&self) -> Result<(), LogError> {
        self.lock().disk_error.clone().map_or(Ok(()), Err)
    }

    /// Works until closed. Runs on the keeper's thread.
    pub(crate) fn run(&self) {
        loop {
            self.work();
            let mut state = self.lock();
            while !state.closed && !state.has_work() {
                state = self.wake.wait(state).unwrap_or_else(PoisonError::into_inner);
            }
            if state.closed {
                return;
            }
        }
    }

    pub(crate) fn close(&self) {
        self.lock().closed = true;
        self.wake.notify_all();
    }

    /// Does all pending work. Does not hold the lock during disk operations.
    pub(crate) fn work(&self) {
        loop {
            let mut state = self.lock();
            if let Some(segment) = state.retired.pop_front() {
                if state.retire_error.is_some() {
                    continue;
                }
                let name = state.take_name();
                let keep = state.ready.len() < SPARES_MAX;
                drop(state);
                let result = self.take_back(segment, name, keep);
                let mut state = self.lock();
                match result {
                    Ok(Some(spare)) => state.add(spare),
                    Ok(None) => {}
                    Err(error) => {
                        tracing::error!(%error, "log segments can no longer be removed");
                        state.note_error(&error);
                        state.retire_error = Some(error);
                    }
                }
            } else if state.wants_spare() {
                let name = state.take_name();
                drop(state);
                let result = self.prepare(name);
                let mut state = self.lock();
                match result {
                    Ok(spare) => state.add(spare),
                    Err(error) => {
                        tracing::error!(%error, "the next log segment could not be prepared");
                        state.note_error(&error);
                        state.error = Some(error);
                    }
                }
            } else {
                return;
            }
            self.wake.notify_all();
        }
    }

    fn prepare(&self, name: String) -> Result<Spare, LogError> {
        let making = format!("{name}.making");
        let path = self.disk.path(&making);
        let file = self.disk.create(&making, self.segment_bytes).map_err(|error| {
            // Free the space allocated so far. If even this fails, the next start removes the file.
            let _removed = self.disk.remove(&making);
            LogError::io("allocate", &path, error)
        })?;
        self.disk.rename(&making, &name).map_err(|error| LogError::io("rename", &path, error))?;
        Ok(Spare { name, file })
    }

    /// Turns the segment into a spare if it is needed and no reader has it open; otherwise removes it.
    fn take_back(&self, segment: Arc<SegmentFile>, name: String, keep: bool) -> Result<Option<Spare>, LogError> {
        let path = segment.path.clone();
        let spare = match Arc::try_unwrap(segment) {
            Ok(segment) if keep && segment.bytes == self.segment_bytes => {
                self.disk.rename(&segment.name, &name).map_err(|error| LogError::io("rename", &path, error))?;
                Some(Spare { name, file: segment.file })
            }
            Ok(segment) => {
                self.remove(&segment)?;
                None
            }
            Err(in_use) => {
                self.remove(&in_use)?;
                None
            }
        };
        self.disk.sync().map_err(|error| LogError::io("fsync the directory of", &path, error))?;
        Ok(spare)
    }

    fn remove(&self, segment: &SegmentFile) -> Result<(), LogError> {
        self.disk.remove(&segment.name).map_err(|error| LogError::io("remove", &segment.path, error))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        // No code under this lock can leave inconsistent state, so the lock stays usable after a panic elsewhere.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn add(&mut self, spare: Spare) {
        self.ready.push_back((spare, Instant::now()));
    }

    /// A lack of space or of descriptors may pass, and does not count.
    fn note_error(&mut self, error: &LogError) {
        if let LogError::Io { error: cause, .. } = error
            && matches!(Errno::from_io_error(cause), Some(Errno::IO | Errno::ROFS))
        {
            self.disk_error.get_or_insert_with(|| error.clone());
        }
    }

    fn take_surplus(&mut self, unused_for: Duration) -> Option<Spare> {
        let has_surplus = self.ready.len() > SPARES_KEPT;
        self.ready.pop_front_if(|(_, since)| has_surplus && since.elapsed() >= unused_for).map(|(spare, _)| spare)
    }

    fn wants_spare(&self) -> bool {
        self.ready.is_empty() && self.error.is_none()
    }

    fn has_work(&self) -> bool {
        !self.retired.is_empty() || self.wants_spare()
    }

    fn take_name(&mut self) -> String {
        self.next_name += 1;
        format!("spare-{}", self.next_name)
    }
}
