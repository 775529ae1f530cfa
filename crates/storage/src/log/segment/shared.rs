//! [`Shared`]: the state that the log's callers share with its writer: the index, the segments in use, and the
//! submissions that wait to be written.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError};

use dstore_ids::LogIndex;

use super::file::SegmentFile;
use super::format::Record;
use crate::log::error::LogError;
use crate::log::index::RangeLogs;
use crate::log::op::LogOp;
use crate::log::scheduling::ThreadScheduling;
use crate::log::{Completion, LogStats};
use crate::position::Position;

/// See the [module](self).
pub(crate) struct Shared {
    state: Mutex<State>,
    /// Notified when operations are submitted or the log is closed.
    pub(crate) wake: Condvar,
    /// The number of the newest segment in the high half, and the end of its last synced frame in the low half.
    durable_offset: AtomicU64,
    /// The scheduler's figures of the writer, if that has a thread of its own.
    pub(crate) writer_scheduling: OnceLock<ThreadScheduling>,
}

pub(crate) struct State {
    pub(crate) logs: RangeLogs,
    /// Contiguous; the last one is being written.
    pub(crate) segments: BTreeMap<u64, Arc<SegmentFile>>,
    pub(crate) queue: VecDeque<Submission>,
    pub(crate) backlog_bytes: u64,
    pub(crate) closed: bool,
    pub(crate) failed: Option<LogError>,
    pub(crate) stats: LogStats,
    pub(crate) sync_run_delay_us: u64,
}

/// Operations to write together.
pub(crate) struct Submission {
    pub(crate) records: Vec<Numbered>,
    pub(crate) bytes: u64,
    pub(crate) done: Completion,
}

/// A record to write; for an entry with the number of its append.
pub(crate) type Numbered = (Record, u64);

impl Shared {
    pub(crate) fn new(logs: RangeLogs, segments: BTreeMap<u64, Arc<SegmentFile>>) -> Shared {
        let state = State {
            logs,
            segments,
            queue: VecDeque::new(),
            backlog_bytes: 0,
            closed: false,
            failed: None,
            stats: LogStats::default(),
            sync_run_delay_us: 0,
        };
        Shared {
            state: Mutex::new(state),
            wake: Condvar::new(),
            durable_offset: AtomicU64::new(0),
            writer_scheduling: OnceLock::new(),
        }
    }

    pub(crate) fn durable_offset(&self) -> u64 {
        self.durable_offset.load(Ordering::Acquire)
    }

    pub(crate) fn set_durable_offset(&self, segment: u64, end: u32) {
        self.durable_offset.store(segment << u32::BITS | u64::from(end), Ordering::Release);
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, State> {
        // No code under this lock can leave the state half changed, so a panic elsewhere does not make it unusable.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Removes submissions from the queue, up to `bytes_max` but at least one; blocks until there are any. `None` if
    /// the log is closed and the queue is empty.
    pub(crate) fn wait_for_submissions(&self, bytes_max: u64) -> Option<VecDeque<Submission>> {
        let mut state = self.lock();
        loop {
            let batch = state.take_submissions(bytes_max);
            if !batch.is_empty() {
                return Some(batch);
            }
            if state.closed {
                return None;
            }
            state = self.wake.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
    }

    /// Refuses everything from now on. Returns the submissions that are not being written.
    pub(crate) fn fail(&self, error: &LogError) -> VecDeque<Submission> {
        let mut state = self.lock();
        state.failed = Some(error.clone());
        std::mem::take(&mut state.queue)
    }
}

impl State {
    pub(crate) fn take_submissions(&mut self, bytes_max: u64) -> VecDeque<Submission> {
        let mut bytes = 0;
        let mut count = 0;
        for submission in &self.queue {
            bytes += submission.bytes;
            if count > 0 && bytes > bytes_max {
                break;
            }
            count += 1;
        }
        let rest = self.queue.split_off(count);
        std::mem::replace(&mut self.queue, rest)
    }

    /// Makes a validated operation readable and turns it into records.
    pub(crate) fn take(&mut self, op: LogOp, records: &mut Vec<Numbered>) {
        let truncated = match &op {
            LogOp::TruncatePrefix { range, index } => {
                let begin = self.logs.status(*range).map_or(LogIndex(0), |status| status.begin.index);
                let term = self.logs.term(*range, *index).filter(|_| *index > begin);
                term.map(|term| Position { index: *index, term })
            }
            _ => None,
        };
        let first_number = self.logs.apply(&op);
        match op {
            LogOp::Append { range, entries } => {
                let numbered = entries.into_iter().zip(first_number..);
                records.extend(numbered.map(|(entry, number)| (Record::Entry { range, entry }, number)));
            }
            LogOp::SetHardState { range, state } => records.push((Record::HardState { range, state }, 0)),
            LogOp::TruncatePrefix { range, .. } => {
                records.extend(truncated.map(|begin| (Record::TruncatePrefix { range, begin }, 0)));
            }
            LogOp::Reset { range, begin } => records.push((Record::Reset { range, begin }, 0)),
            LogOp::RemoveRange { range } => records.push((Record::RemoveRange { range }, 0)),
        }
    }
}
