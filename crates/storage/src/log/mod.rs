//! [`Log`]: the replicated log on disk, with the entries and hard states of all ranges of a node.
//!
//! The node submits what Raft wants persisted, and reads the entries that Raft wants to send or apply. It is
//! implemented by the segment log on disk and by [`MemoryLog`] for the simulator; one suite tests both.
//!
//! # The contract
//!
//! - [`Log::submit`] never blocks on the disk. Submitted operations are **readable at once** and **durable when their
//!   completion is called with `Ok`**. Completions are called in the order of submission, on one of the log's threads.
//!   They must be short, and must not wait for another submission.
//! - Submissions become durable in order. After a crash the log contains a *prefix* of all submitted operations, entry
//!   by entry: every completed submission, perhaps a part of later ones, but never a later one without an earlier one.
//! - Within a submission, put the hard state before the entries of its term, so that any prefix is a valid Raft state.
//! - A failed write or sync is final: its completion and all later ones get the error, and every later `submit` is
//!   refused with [`LogError::Failed`]. A failed sync is never retried. Stop the node.
//!
//! A range's log begins at a [`Position`], its *begin*: entries at or below that index are gone, but
//! the term at the begin is still known for the log matching check. `begin.index < first entry`; it is `(0, 0)` for a
//! new range.
//!
//! # When the data is ahead of the log
//!
//! A majority may commit an entry that this node applies, and the engine flushes, before the node's own log is synced.
//! After a crash the data is then at a position that the log does not reach. [`begin_at_applied`] returns the operation
//! that repairs this: the log restarts at the applied position.

pub mod disk;
mod entry;
mod error;
mod index;
pub mod memory;
mod op;
pub mod scheduling;
pub mod segment;
mod torn;

use std::time::Duration;

use dstore_ids::{LogIndex, RangeId, Term};

use crate::position::Position;
pub use dstore_numbers::PowerHistogram;
pub use entry::{Entry, HardState};
pub use error::LogError;
pub use memory::MemoryLog;
pub use op::LogOp;
pub use segment::inspect;
pub use segment::{SEGMENT_BYTES_MIN, SegmentLog, SegmentOptions};

/// The state of a range's log, including submitted operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RangeStatus {
    /// The position before the first entry.
    pub begin: Position,
    /// The position of the last entry; the begin if there is none.
    pub last: Position,
    /// The hard state; all zero if it was never set.
    pub hard_state: HardState,
}

impl RangeStatus {
    /// The index of the first entry, existing or future.
    #[must_use]
    pub fn first_index(&self) -> LogIndex {
        self.begin.index.next()
    }
}

/// Called once when a submission is durable, or with the error that made it fail. Dropped without a call only if the
/// log refuses the submission, or in a simulated power loss of a [`MemoryLog`].
pub type Completion = Box<dyn FnOnce(Result<(), LogError>) + Send>;

/// The log of all ranges of a node. See the [module](self) for the contract.
pub trait Log: Send + Sync {
    /// Submits `ops` in order. They are readable from now on, and durable when `done` is called.
    ///
    /// # Errors
    /// If the submission is refused completely, and `done` is never called: [`LogError::Busy`] (try again later),
    /// [`LogError::EntryTooLarge`], [`LogError::Refused`] (the operations do not match the log, a bug of the caller),
    /// [`LogError::Failed`] (stop the node).
    fn submit(&self, ops: Vec<LogOp>, done: Completion) -> Result<(), LogError>;

    /// The entries `lo..hi` of `range`, or as many of them as fit into `payload_bytes_max`, but at least one if `lo <
    /// hi`. Recent entries come from memory; older ones are read from the disk, which may block.
    ///
    /// # Errors
    /// [`LogError::Compacted`] if `lo` is at or below the begin, [`LogError::Unavailable`] if `hi` is beyond the last entry
    /// or the range does not exist, [`LogError::Damaged`] and [`LogError::Io`] if the disk returns damaged data or an error.
    fn entries(
        &self,
        range: RangeId,
        lo: LogIndex,
        hi: LogIndex,
        payload_bytes_max: usize,
    ) -> Result<Vec<Entry>, LogError>;

    /// The same, as far as the entries are in memory; none if the first one is not. Never accesses the disk.
    ///
    /// # Errors
    /// The errors of [`Log::entries`], except those of the disk.
    fn entries_in_memory(
        &self,
        _range: RangeId,
        _lo: LogIndex,
        _hi: LogIndex,
        _payload_bytes_max: usize,
    ) -> Result<Vec<Entry>, LogError> {
        Ok(Vec::new())
    }

    /// The term of the entry at `index`, or at the begin; `None` if unknown. Never accesses the disk.
    fn term(&self, range: RangeId, index: LogIndex) -> Option<Term>;

    /// The state of `range`'s log; `None` if the range does not exist. Never accesses the disk.
    fn status(&self, range: RangeId) -> Option<RangeStatus>;

    /// All ranges, in order.
    fn ranges(&self) -> Vec<RangeId>;

    /// The maximum payload of an entry.
    fn payload_bytes_max(&self) -> usize;

    /// Figures for INFO and metrics.
    fn stats(&self) -> LogStats;

    /// The part of all [`LogStats::sync_us`] for which the writer waited for a processor, not for the disk. 0 if the log cannot tell.
    fn sync_run_delay_us(&self) -> u64 {
        0
    }

    /// Whether the writer runs or waits for a processor now. If so, it does not wait for the disk. False if the log cannot tell.
    fn is_writer_runnable(&self) -> bool {
        false
    }

    /// How far the log is durable. The number grows with every write, before its completion is called, and no crash makes it fall.
    /// So a lower number than before proves that the disk was replaced by an older copy. 0 if the log cannot tell.
    fn durable_offset(&self) -> u64 {
        0
    }

    /// Disk space is available again: immediately retries the operation reported in [`LogStats::prepare_error`].
    fn prepare_again(&self) {}

    /// Deletes the files that are kept for a burst of writes, if they have been unused for so long. Blocks on the disk.
    fn drop_surplus(&self, _unused_for: Duration) {}
}

/// The operation that restarts the log of `range` at `applied` if the data is ahead of the log after a crash; `None` if
/// the log reaches `applied` and matches it. Submit it before any other operation on that range.
///
/// # Panics
/// If the log begins above `applied`: then entries that the data needs are missing, because the log was truncated
/// beyond the persisted data. This cannot happen if the rule of [`Engine::get_persisted`](crate::Engine::get_persisted)
/// is followed; check [`Log::status`] first to return an error instead.
#[must_use]
pub fn begin_at_applied(log: &dyn Log, range: RangeId, applied: Position) -> Option<LogOp> {
    let status = log.status(range)?;
    assert!(
        status.begin.index <= applied.index,
        "log of range {range} begins at {} but the data stands at {applied}",
        status.begin
    );
    let agrees = log.term(range, applied.index) == Some(applied.term);
    (!agrees).then_some(LogOp::Reset { range, begin: applied })
}

/// Figures of a log. Those that an implementation does not have are 0 or empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogStats {
    /// Number of ranges.
    pub ranges: u64,
    /// Number of entries of all ranges.
    pub entries: u64,
    /// Bytes of payload cached in memory.
    pub cache_bytes: u64,
    /// Bytes submitted but not durable yet.
    pub backlog_bytes: u64,
    /// Records made durable.
    pub records_total: u64,
    /// Bytes written to segments.
    pub bytes_total: u64,
    /// Duration of each sync in microseconds. Its count is the number of written frames.
    pub sync_us: PowerHistogram,
    /// Number of submissions per sync.
    pub submissions_per_sync: PowerHistogram,
    /// Bytes per sync.
    pub bytes_per_sync: PowerHistogram,
    /// Segments in use, including the current one.
    pub segments: u64,
    /// Number of prepared segments.
    pub segments_spare: u64,
    /// The range whose oldest entry prevents the reuse of the oldest segment, and the number of segments that it holds back.
    pub pinned_by: Option<(RangeId, u64)>,
    /// Why the next segment could not be prepared. While this is set, the log still accepts what fits into the current
    /// segment; refuse growth now.
    pub prepare_error: Option<String>,
    /// The failure that has stopped the log.
    pub failed: Option<String>,
}
