//! [`RangeLog`] gives Raft access to one range's entries in the node's shared log. This module also converts between Raft's types and the
//! log's types.
//!
//! The event loop must not block on the disk, so a background thread reads the entries that are not in memory. Meanwhile Raft gets
//! `ReadLogError::NotNow`. It asks again on each later event, including the completion of that read.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::sync::Arc;

use dstore_raft as raft;
use dstore_storage as storage;
use dstore_storage::{Log, LogError, LogOp, RangeId};
use dstore_wire::{kind_number, kind_of};

use crate::error::NodeError;

/// The maximum number of results of background log reads that are kept for Raft to collect. A limit is needed because Raft may never ask
/// for those entries again.
const CACHED_ASYNC_LOG_READS_MAX: usize = 4;

/// Checks that the log of a range has all entries after `applied`.
///
/// # Errors
///
/// The log is missing, or has been truncated past `applied`.
pub fn check_no_log_gap(log: &dyn Log, range: RangeId, applied: storage::Position) -> Result<(), NodeError> {
    let begin = log.status(range).map(|status| status.begin);
    if let Some(begin) = begin.filter(|begin| begin.index > applied.index) {
        return Err(NodeError::LogGap { range, begin, applied });
    }
    // A newly bootstrapped range needs no log yet.
    let bootstrapped =
        applied == to_storage_position(raft::Restored::bootstrap(raft::Configuration::default()).applied);
    // Nor does an empty, joining node.
    let fresh = bootstrapped || applied == storage::Position::default();
    if begin.is_none() && !fresh { Err(NodeError::LogMissing { range, applied }) } else { Ok(()) }
}

/// Read access to a range's log.
pub(crate) struct RangeLog {
    log: Arc<dyn Log>,
    range: RangeId,
    /// The state of background log reads. None while the Raft group starts: reads then block on the disk.
    async_reads: Option<RefCell<AsyncReads>>,
}

/// Tracks the reads of the Raft log that run on background threads, from their request until Raft collects the result.
#[derive(Default)]
struct AsyncReads {
    wanted: Vec<ReadRequest>,
    /// The log index at which each running background read starts.
    under_way: Vec<raft::LogIndex>,
    read: VecDeque<(raft::LogIndex, Result<Vec<raft::Entry>, raft::ReadLogError>)>,
}

/// A request to read the Raft log entries `from..=to`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadRequest {
    pub(crate) from: raft::LogIndex,
    to: raft::LogIndex,
    bytes_max: usize,
}

impl RangeLog {
    /// Creates a log whose reads block on the disk.
    pub(crate) fn new(log: Arc<dyn Log>, range: RangeId) -> RangeLog {
        RangeLog { log, range, async_reads: None }
    }

    /// Moves all later disk reads to background threads.
    pub(crate) fn enable_async_reads(&mut self) {
        self.async_reads = Some(RefCell::default());
    }

    /// Takes the log reads that Raft has requested. Run each with [`RangeLog::blocking_read_closure`], and pass its result to
    /// [`RangeLog::finish_read`].
    pub(crate) fn take_read_requests(&self) -> Vec<ReadRequest> {
        let Some(async_reads) = &self.async_reads else { return Vec::new() };
        let mut async_reads = async_reads.borrow_mut();
        let wanted = std::mem::take(&mut async_reads.wanted);
        async_reads.under_way.extend(wanted.iter().map(|wanted| wanted.from));
        wanted
    }

    /// Returns a closure that reads the log entries in `wanted`. The closure may block on the disk, so it is meant for a background thread.
    pub(crate) fn blocking_read_closure(
        &self,
        wanted: ReadRequest,
    ) -> impl FnOnce() -> Result<Vec<storage::Entry>, LogError> + use<> {
        let (log, range) = (self.log.clone(), self.range);
        let ReadRequest { from, to, bytes_max } = wanted;
        move || log.entries(range, from, to.next(), bytes_max)
    }

    /// Keeps the result of a log read until Raft asks for the entries again.
    ///
    /// # Errors
    ///
    /// The disk returned damaged data: the node must stop.
    pub(crate) fn finish_read(
        &self,
        from: raft::LogIndex,
        found: Result<Vec<storage::Entry>, LogError>,
    ) -> Result<(), LogError> {
        let Some(async_reads) = &self.async_reads else { return Ok(()) };
        let mut async_reads = async_reads.borrow_mut();
        async_reads.under_way.retain(|under_way| *under_way != from);
        async_reads.read.push_back((from, to_raft_result(found)?));
        if async_reads.read.len() > CACHED_ASYNC_LOG_READS_MAX {
            async_reads.read.pop_front();
        }
        Ok(())
    }

    /// The offset up to which the node's log is durable: see [`Log::durable_offset`].
    pub(crate) fn durable_offset(&self) -> u64 {
        self.log.durable_offset()
    }

    fn status(&self) -> storage::log::RangeStatus {
        let empty = storage::log::RangeStatus {
            begin: storage::Position::default(),
            last: storage::Position::default(),
            hard_state: storage::log::HardState::default(),
        };
        self.log.status(self.range).unwrap_or(empty)
    }

    /// Term and vote as last written.
    pub(crate) fn hard_state(&self) -> raft::HardState {
        let state = self.status().hard_state;
        raft::HardState { term: state.term, vote: (state.vote != 0).then_some(raft::NodeId(state.vote)) }
    }

    /// Returns the log entries in `wanted` if a background thread has already read them. Otherwise requests that read, and Raft must ask
    /// again later.
    fn read_async(
        &self,
        async_reads: &mut AsyncReads,
        wanted: ReadRequest,
    ) -> Result<Vec<raft::Entry>, raft::ReadLogError> {
        let at = async_reads.read.iter().position(|(from, _)| *from == wanted.from);
        match at.and_then(|at| async_reads.read.remove(at)) {
            Some((_, Err(error))) => return Err(error),
            Some((_, Ok(mut entries))) => {
                entries.retain(|entry| entry.index <= wanted.to);
                if self.entries_match_log(&entries) {
                    return Ok(entries);
                }
            }
            None => {}
        }
        async_reads.wanted.push(wanted);
        Err(raft::ReadLogError::NotNow)
    }

    /// Whether entries read some time ago are still those of the log. If the last one has the same index and term, all
    /// before it match too: the Log Matching Property (Ongaro and Ousterhout, "In Search of an Understandable Consensus
    /// Algorithm", section 5.3).
    fn entries_match_log(&self, entries: &[raft::Entry]) -> bool {
        use raft::LogStorage as _;
        entries.last().is_some_and(|last| self.term(last.index) == Some(last.term))
    }
}

impl raft::LogStorage for RangeLog {
    fn base(&self) -> raft::EntryId {
        to_raft_entry_id(self.status().begin)
    }

    fn last_index(&self) -> raft::LogIndex {
        self.status().last.index
    }

    fn term(&self, index: raft::LogIndex) -> Option<raft::Term> {
        self.log.term(self.range, index)
    }

    fn entries(
        &self,
        from: raft::LogIndex,
        to: raft::LogIndex,
        bytes_max: u64,
    ) -> Result<Vec<raft::Entry>, raft::ReadLogError> {
        let bytes_max = usize::try_from(bytes_max).unwrap_or(usize::MAX);
        let (lo, hi) = (from, to.next());
        let Some(async_reads) = &self.async_reads else {
            // No corruption is expected here: opening the log checked for it.
            let found = self.log.entries(self.range, lo, hi, bytes_max);
            return to_raft_result(found).unwrap_or(Err(raft::ReadLogError::NotNow));
        };
        let mut async_reads = async_reads.borrow_mut();
        let is_awaited = async_reads.under_way.contains(&from) || async_reads.wanted.iter().any(|one| one.from == from);
        if is_awaited {
            return Err(raft::ReadLogError::NotNow);
        }
        match self.log.entries_in_memory(self.range, lo, hi, bytes_max) {
            Ok(found) if found.is_empty() => self.read_async(&mut async_reads, ReadRequest { from, to, bytes_max }),
            found => to_raft_result(found).unwrap_or(Err(raft::ReadLogError::NotNow)),
        }
    }
}

/// Converts the result of a log read into the entry and error types that Raft expects.
///
/// # Errors
///
/// The disk returned damaged data.
fn to_raft_result(
    found: Result<Vec<storage::Entry>, LogError>,
) -> Result<Result<Vec<raft::Entry>, raft::ReadLogError>, LogError> {
    match found {
        // An entry of an unknown kind makes the whole read fail with `NotHeld`.
        Ok(entries) => {
            Ok(entries.into_iter().map(|entry| from_stored(entry).ok_or(raft::ReadLogError::NotHeld)).collect())
        }
        Err(LogError::Compacted { .. } | LogError::Unavailable { .. }) => Ok(Err(raft::ReadLogError::NotHeld)),
        Err(error) => Err(error),
    }
}

/// The log operations of a write, ordered so that after a crash any prefix of them is a valid Raft state.
pub(crate) fn write_ops(range: RangeId, persist: &mut raft::Persist) -> Vec<LogOp> {
    let mut ops = Vec::with_capacity(2);
    if let Some(begin) = persist.restart_log {
        ops.push(LogOp::Reset { range, begin: to_storage_position(begin) });
    }
    if let Some(state) = persist.hard_state {
        let vote = state.vote.map_or(0, |node| node.0);
        let commit = storage::LogIndex::default();
        let state = storage::log::HardState { term: state.term, vote, commit };
        ops.push(LogOp::SetHardState { range, state });
    }
    if !persist.entries.is_empty() {
        let entries = std::mem::take(&mut persist.entries).into_iter().map(to_stored).collect();
        ops.push(LogOp::Append { range, entries });
    }
    ops
}

fn to_stored(entry: raft::Entry) -> storage::Entry {
    storage::Entry { index: entry.index, term: entry.term, kind: kind_number(entry.kind), payload: entry.data }
}

fn from_stored(entry: storage::Entry) -> Option<raft::Entry> {
    Some(raft::Entry { index: entry.index, term: entry.term, kind: kind_of(entry.kind.into())?, data: entry.payload })
}

/// Converts a position from Raft to the log's type.
pub fn to_storage_position(id: raft::EntryId) -> storage::Position {
    storage::Position::new(id.index.0, id.term.0)
}

/// Converts the storage crate's log position (a term and an index) to the Raft crate's `EntryId`.
pub fn to_raft_entry_id(position: storage::Position) -> raft::EntryId {
    raft::EntryId::new(position.term, position.index)
}

#[cfg(test)]
mod tests {
    use dstore_raft::LogStorage as _;
    use dstore_storage::MemoryLog;

    use super::*;

    const RANGE: RangeId = RangeId(1);

    fn entries(terms: &[u64], from: u64) -> Vec<storage::Entry> {
        let entry = |(at, term): (usize, &u64)| storage::Entry {
            index: storage::LogIndex(from + at as u64),
            term: storage::Term(*term),
            kind: kind_number(raft::EntryKind::Normal),
            payload: vec![b'x'; 10].into(),
        };
        terms.iter().enumerate().map(entry).collect()
    }

    fn append(log: &MemoryLog, terms: &[u64], from: u64) {
        let op = LogOp::Append { range: RANGE, entries: entries(terms, from) };
        log.submit(vec![op], Box::new(|result| result.unwrap())).unwrap();
        log.sync();
    }

    /// A log of six entries, the last two in memory.
    fn six_entry_log() -> (Arc<MemoryLog>, RangeLog) {
        let log = Arc::new(MemoryLog::new());
        append(&log, &[1, 1, 1, 2, 2, 2], 1);
        log.set_remembered(2);
        let mut range_log = RangeLog::new(log.clone(), RANGE);
        range_log.enable_async_reads();
        (log, range_log)
    }

    fn ask(log: &RangeLog, from: u64, to: u64) -> Result<Vec<u64>, raft::ReadLogError> {
        let found = log.entries(raft::LogIndex(from), raft::LogIndex(to), 1 << 20)?;
        Ok(found.iter().map(|entry| entry.index.0).collect())
    }

    #[test]
    fn entries_that_are_not_in_memory_are_read_elsewhere_once_and_given_when_they_are_asked_for_again() {
        let (_, log) = six_entry_log();
        assert_eq!(ask(&log, 5, 6), Ok(vec![5, 6]));
        for _ in 0..3 {
            assert_eq!(ask(&log, 2, 4), Err(raft::ReadLogError::NotNow));
        }
        let wanted = log.take_read_requests();
        assert_eq!(wanted.iter().map(|wanted| wanted.from.0).collect::<Vec<_>>(), [2]);
        assert_eq!(ask(&log, 2, 4), Err(raft::ReadLogError::NotNow));
        assert!(log.take_read_requests().is_empty(), "it is under way");
        log.finish_read(wanted[0].from, log.blocking_read_closure(wanted[0])()).unwrap();
        assert_eq!(ask(&log, 2, 4), Ok(vec![2, 3, 4]));
        assert_eq!(ask(&log, 2, 4), Err(raft::ReadLogError::NotNow), "what was given is not kept");
    }

    #[test]
    fn entries_that_others_have_replaced_since_they_were_read_are_read_again() {
        let (log, range_log) = six_entry_log();
        assert_eq!(ask(&range_log, 2, 4), Err(raft::ReadLogError::NotNow));
        let wanted = range_log.take_read_requests()[0];
        let old = range_log.blocking_read_closure(wanted)();
        append(&log, &[3, 3, 3, 3], 3);
        range_log.finish_read(wanted.from, old).unwrap();
        assert_eq!(ask(&range_log, 2, 4), Err(raft::ReadLogError::NotNow));
        let wanted = range_log.take_read_requests()[0];
        range_log.finish_read(wanted.from, range_log.blocking_read_closure(wanted)()).unwrap();
        let found = range_log.entries(raft::LogIndex(2), raft::LogIndex(4), 1 << 20).unwrap();
        assert_eq!(found.iter().map(|entry| entry.term.0).collect::<Vec<_>>(), [1, 3, 3]);
    }

    #[test]
    fn what_the_log_does_not_hold_any_more_is_told_when_it_is_asked_for_again() {
        let (log, range_log) = six_entry_log();
        assert_eq!(ask(&range_log, 2, 4), Err(raft::ReadLogError::NotNow));
        let wanted = range_log.take_read_requests()[0];
        let op = LogOp::TruncatePrefix { range: RANGE, index: storage::LogIndex(3) };
        log.submit(vec![op], Box::new(|result| result.unwrap())).unwrap();
        range_log.finish_read(wanted.from, range_log.blocking_read_closure(wanted)()).unwrap();
        assert_eq!(ask(&range_log, 2, 4), Err(raft::ReadLogError::NotHeld));
    }

    #[test]
    fn damage_that_a_read_meets_is_told_to_the_node() {
        let (log, range_log) = six_entry_log();
        assert_eq!(ask(&range_log, 1, 4), Err(raft::ReadLogError::NotNow));
        let wanted = range_log.take_read_requests()[0];
        let rots = |seed| log.rot(seed) && log.damage().is_some_and(|error| error.to_string().contains("entry 3 "));
        assert!((0..1000).any(rots));
        let error = range_log.finish_read(wanted.from, range_log.blocking_read_closure(wanted)()).unwrap_err();
        assert!(error.to_string().contains("entry 3 "), "{error}");
    }

    #[test]
    fn no_more_is_kept_than_a_few_reads_that_nobody_asked_for_again() {
        let (log, range_log) = six_entry_log();
        log.set_remembered(0);
        for from in 1..=6 {
            assert_eq!(ask(&range_log, from, 6), Err(raft::ReadLogError::NotNow));
            let wanted = range_log.take_read_requests()[0];
            range_log.finish_read(wanted.from, range_log.blocking_read_closure(wanted)()).unwrap();
        }
        assert_eq!(range_log.async_reads.unwrap().borrow().read.len(), CACHED_ASYNC_LOG_READS_MAX);
    }
}
