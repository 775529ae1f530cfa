//! [`NodeLog`]: submits writes to the log, and decides when the engine is flushed so that the log can be cut.
//!
//! A start must [`Replay`] the part of the log that the data does not include.
//! `log_bytes_max` bounds this part: the data is flushed when half of that has been logged, and entries found at a restart count
//! towards the next flush. The loop applies them as soon as they are known to be committed, while clients already wait.

use std::sync::Arc;
use std::time::{Duration, Instant};

use dstore_node::{AppliedState, METADATA_RANGE, NodeError, all_ranges, applied, ranges_in};
use dstore_storage::{Engine, Log, LogError, LogIndex, LogOp, RangeId, Reader, SegmentLog};

/// Interval between checks of the progress.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Minimum time between log lines about the progress; a shorter replay is not logged.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// The first entry of a new range.
const FIRST_INDEX: LogIndex = LogIndex(2);

/// So many splits cause a flush, however little is written.
const SPLITS_PER_FLUSH: usize = 32;

/// The log that all ranges of the node share, and how far the engine's files are behind it.
pub(crate) struct NodeLog {
    log: Arc<dyn Log>,
    /// Bytes logged since the last flush began, and the limit that starts the next.
    unflushed_bytes: usize,
    unflushed_bytes_max: usize,
    flushing_since: Option<Instant>,
    is_flush_requested: bool,
    was_flush_regular: bool,
    /// Set until the entries found at the start are applied.
    replay: Option<Replay>,
    /// The writes that are not submitted yet, and their tickets.
    ops: Vec<LogOp>,
    tickets: Vec<(RangeId, u64)>,
}

impl NodeLog {
    pub(crate) fn new(log: Arc<dyn Log>, unflushed_bytes_max: usize, replay: Option<Replay>) -> NodeLog {
        // Entries found at a restart count too. Otherwise a node that is killed repeatedly would find more each time.
        let unflushed_bytes = replay.as_ref().map_or(0, |replay| usize::try_from(replay.bytes).unwrap_or(usize::MAX));
        NodeLog {
            log,
            unflushed_bytes,
            unflushed_bytes_max,
            flushing_since: None,
            is_flush_requested: false,
            was_flush_regular: true,
            replay,
            ops: Vec::new(),
            tickets: Vec::new(),
        }
    }

    /// Adds writes to the next submission. If each range submitted its own, the first would get a sync for itself.
    pub(crate) fn push(&mut self, range: RangeId, ticket: u64, ops: Vec<LogOp>) {
        if self.ops.is_empty() {
            self.ops = ops
        } else {
            self.ops.extend(ops)
        }
        self.tickets.push((range, ticket));
    }

    #[inline]
    pub(crate) fn has_writes(&self) -> bool {
        !self.tickets.is_empty()
    }

    /// Submits them. The log's thread calls `done` with their tickets when they are durable or have failed.
    pub(crate) fn submit(
        &mut self,
        done: impl FnOnce(Vec<(RangeId, u64)>, Result<(), LogError>) + Send + 'static,
    ) -> Result<(), LogError> {
        let (ops, tickets) = (std::mem::take(&mut self.ops), std::mem::take(&mut self.tickets));
        for op in &ops {
            if let LogOp::Append { entries, .. } = op {
                self.unflushed_bytes += entries.iter().map(|entry| entry.payload.len()).sum::<usize>();
                // A child's first entry. Only flushes delete the logs of ranges that are gone.
                if entries.first().is_some_and(|entry| entry.index == FIRST_INDEX) && op.range() > METADATA_RANGE {
                    self.unflushed_bytes += self.unflushed_bytes_max / SPLITS_PER_FLUSH;
                }
            }
        }
        self.log.submit(ops, Box::new(move |result| done(tickets, result)))
    }

    /// Asks for a flush, however little was logged.
    pub(crate) fn request_flush(&mut self) {
        self.is_flush_requested = true;
    }

    /// Whether the log's growth has caused the last flush. Only such flushes cut it: ranges keep their logs for a number of them.
    pub(crate) fn was_flush_regular(&mut self) -> bool {
        std::mem::replace(&mut self.was_flush_regular, true)
    }

    /// Whether the caller must start a flush: the log has grown enough or one was requested, and none is running.
    pub(crate) fn poll_flush(&mut self, now: Instant) -> bool {
        let has_grown = self.unflushed_bytes >= self.unflushed_bytes_max;
        let is_due = (has_grown || self.is_flush_requested) && self.flushing_since.is_none();
        if is_due {
            (self.flushing_since, self.is_flush_requested, self.was_flush_regular) = (Some(now), false, has_grown);
            self.unflushed_bytes = if has_grown { 0 } else { self.unflushed_bytes };
        }
        is_due
    }

    pub(crate) fn handle_flushed(&mut self, now: Instant, persisted: &[(RangeId, LogIndex)]) {
        if let Some(since) = self.flushing_since.take() {
            tracing::debug!("flushed the data in {} ms: {persisted:?}", (now - since).as_millis());
        }
    }

    /// Logs the progress of the replay: see [`Replay::check`].
    pub(crate) fn report_replay(&mut self, now: Instant, reach: impl Fn(RangeId) -> Option<(LogIndex, LogIndex)>) {
        let Some((line, is_done)) = self.replay.as_mut().map(|replay| replay.check(now, reach)) else { return };
        if let Some(line) = line {
            tracing::info!("{line}");
        }
        self.replay.take_if(|_| is_done);
    }
}

/// Flushes the engine. Returns up to which entry each range would survive a power loss now.
///
/// # Errors
///
/// The disk failed: the node must stop.
pub fn flush<E: Engine>(engine: &E) -> Result<Vec<(RangeId, LogIndex)>, NodeError> {
    engine.flush()?;
    persisted(engine)
}

/// Up to which entry each range would survive a power loss now.
///
/// # Errors
///
/// The disk failed: the node must stop.
pub fn persisted<E: Engine>(engine: &E) -> Result<Vec<(RangeId, LogIndex)>, NodeError> {
    let applied = |range| {
        let applied = AppliedState::decode(engine.get_persisted(&AppliedState::key(range))?.as_deref())?;
        Ok((range, applied.position.index))
    };
    ranges_in(engine)?.into_iter().map(applied).collect()
}

/// The log entries that are missing in the data at a start.
#[derive(Debug)]
pub struct Replay {
    started: Instant,
    ranges: Vec<Behind>,
    bytes: u64,
    checked: Instant,
    /// The number of applied entries in the last log line, and its time.
    reported: (u64, Instant),
}

/// A range whose data is behind its log.
#[derive(Debug)]
struct Behind {
    range: RangeId,
    applied: LogIndex,
    last: LogIndex,
    bytes: u64,
}

impl Replay {
    /// Compares `log` with `data`.
    ///
    /// # Errors
    ///
    /// The data cannot be read.
    pub fn find(data: &dyn Reader, log: &SegmentLog, now: Instant) -> Result<Replay, NodeError> {
        let mut ranges = Vec::new();
        for range in all_ranges(data, log)? {
            let applied = applied(data, range)?.position.index;
            let last = log.status(range).map_or(applied, |status| status.last.index);
            let bytes = log.payload_bytes_behind(range, applied);
            ranges.push(Behind { range, applied, last, bytes });
        }
        let bytes = ranges.iter().map(|behind| behind.bytes).sum();
        Ok(Replay { started: now, ranges, bytes, checked: now, reported: (0, now) })
    }

    /// Describes the work for the log.
    pub fn text(&self) -> String {
        let text = |behind: &Behind| {
            let Behind { range, bytes, .. } = behind;
            format!("{} entries of {bytes} bytes in range {range}", behind.entries())
        };
        let ranges: Vec<String> = self.ranges.iter().filter(|behind| behind.entries() > 0).map(text).collect();
        if ranges.is_empty() { "nothing to replay".to_owned() } else { format!("to replay: {}", ranges.join(", ")) }
    }

    /// Checks the progress. `reach` returns a range's last applied entry and the last entry of its log. Returns a line
    /// to log, if any, and whether the replay is complete.
    fn check(
        &mut self,
        now: Instant,
        reach: impl Fn(RangeId) -> Option<(LogIndex, LogIndex)>,
    ) -> (Option<String>, bool) {
        if now.saturating_duration_since(self.checked) < CHECK_INTERVAL {
            return (None, false);
        }
        let (mut done, mut left) = (0, 0);
        for behind in &self.ranges {
            let Some((applied, last)) = reach(behind.range) else { continue };
            // Another leader may have truncated uncommitted entries.
            let last = behind.last.min(last);
            done += applied.min(last).0.saturating_sub(behind.applied.0);
            left += last.0.saturating_sub(applied.0);
        }
        self.checked = now;
        let took = now.saturating_duration_since(self.started);
        if left == 0 {
            let line = format!("replayed {done} entries, {} bytes at most, in {} ms", self.bytes, took.as_millis());
            return ((done > 0).then_some(line), true);
        }
        if now.saturating_duration_since(self.reported.1) < REPORT_INTERVAL || (self.reported.0 == done && done > 0) {
            return (None, false);
        }
        let is_stuck = self.reported == (0, self.started) && done == 0;
        if done == 0 && !is_stuck {
            return (None, false);
        }
        self.reported = (done, now);
        let line = if is_stuck {
            format!("{left} entries wait until a leader says that they are decided")
        } else {
            format!("replaying: {done} of {} entries", done + left)
        };
        (Some(line), false)
    }
}

impl Behind {
    fn entries(&self) -> u64 {
        self.last.0.saturating_sub(self.applied.0)
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods)] // any instant will do
mod tests {
    use dstore_node::USER_RANGE;
    use dstore_storage::log::{Entry, MemoryLog};
    use dstore_storage::{Bytes, MemoryEngine, Position, SegmentOptions, Term, WriteOp};

    use super::*;

    fn replay(now: Instant) -> Replay {
        let scratch = tempfile::tempdir().unwrap();
        let options = SegmentOptions { segment_bytes: 64 << 10, ..SegmentOptions::new(1) };
        let log = SegmentLog::open(scratch.path(), &options).unwrap();
        let entry =
            |index| Entry { index: LogIndex(index), term: Term(1), kind: 1, payload: Bytes::from_static(b"12345") };
        let ops = vec![LogOp::Append { range: USER_RANGE, entries: (1..=100).map(entry).collect() }];
        log.submit(ops, Box::new(|result| result.unwrap())).unwrap();
        let engine = MemoryEngine::new();
        let applied = AppliedState { position: Position::new(40, 1), ..AppliedState::default() };
        let op = WriteOp::Put { key: AppliedState::key(USER_RANGE), value: applied.encode() };
        dstore_storage::Engine::write(&engine, &[op]).unwrap();
        Replay::find(&engine, &log, now).unwrap()
    }

    #[test]
    fn replayed_entries_count_towards_a_flush_and_one_flush_runs_at_a_time() {
        let now = Instant::now();
        let mut log = NodeLog::new(Arc::new(MemoryLog::new()), 300, Some(replay(now)));
        assert!(log.poll_flush(now));
        log.unflushed_bytes = 300;
        assert!(!log.poll_flush(now));
        log.handle_flushed(now, &[]);
        assert!(log.poll_flush(now));
    }

    #[test]
    fn a_requested_flush_does_not_keep_the_next_from_cutting_the_log() {
        let mut log = NodeLog::new(Arc::new(MemoryLog::new()), 300, None);
        log.request_flush();
        assert!(log.poll_flush(Instant::now()));
        assert_eq!([log.was_flush_regular(), log.was_flush_regular()], [false, true]);
    }

    #[test]
    fn what_is_to_be_replayed_is_what_the_log_has_beyond_the_data() {
        let replay = replay(Instant::now());
        assert_eq!(replay.bytes, 300);
        assert_eq!(replay.text(), "to replay: 60 entries of 300 bytes in range 1");
    }

    #[test]
    fn a_long_replay_says_how_far_it_is_and_a_short_one_only_its_end() {
        let started = Instant::now();
        let at = |applied, last: u64| {
            move |range: RangeId| (range == USER_RANGE).then_some((LogIndex(applied), LogIndex(last)))
        };
        let after = |ms| started + Duration::from_millis(ms);
        let mut short = replay(started);
        let (line, done) = short.check(after(300), at(105, 110));
        assert_eq!((line.as_deref(), done), (Some("replayed 60 entries, 300 bytes at most, in 300 ms"), true));

        let mut long = replay(started);
        assert_eq!(long.check(after(500), at(50, 100)), (None, false));
        assert_eq!(long.check(after(1100), at(60, 100)), (Some("replaying: 20 of 60 entries".to_owned()), false));
        assert_eq!(long.check(after(1900), at(70, 100)), (None, false), "once a second at most");
        assert_eq!(long.check(after(2200), at(70, 100)), (Some("replaying: 30 of 60 entries".to_owned()), false));
        assert_eq!(long.check(after(3300), at(70, 100)), (None, false), "nothing new");
        // A new leader truncated the log.
        assert!(long.check(after(4400), at(80, 80)).1);
    }

    #[test]
    fn a_node_without_a_leader_says_so_once() {
        let started = Instant::now();
        let mut replay = replay(started);
        let waiting = |_| Some((LogIndex(40), LogIndex(100)));
        let line = replay.check(started + Duration::from_secs(2), waiting).0;
        assert_eq!(line.as_deref(), Some("60 entries wait until a leader says that they are decided"));
        assert_eq!(replay.check(started + Duration::from_secs(4), waiting).0, None);
    }
}
