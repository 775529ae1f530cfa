//! [`ClockEstimate`]: detects clock skew against the majority of a range's voters, and corrects the wall-clock time (*date*) for log entries.
//!
//! Clocks are compared by their *epoch*: the wall-clock time that they showed when this node's monotonic clock was 0.

use dstore_raft::Time;
use dstore_storage::layout::Stamp;
use dstore_wire::Now;

/// Clocks that differ by at most this much agree. Clocks synchronized by NTP differ by milliseconds.
pub const CLOCK_SKEW_MS_MAX: i64 = 2000;

/// An estimate of the voters' wall clocks, against which this node's clock skew is measured.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClockEstimate {
    /// Lower and upper bounds on the voters' wall-clock time at this node's monotonic time 0. Each bound holds for more
    /// than half of the voters.
    epoch_ms: (i64, i64),
    /// The clock offsets of the voters heard so far. Set only while no majority can decide: a voter has never been
    /// heard, or there are only two clocks.
    heard_ms: Vec<i64>,
    /// Whether other voters' clocks could correct this node's, but no voter has been heard since the start.
    is_pending: bool,
}

impl Default for ClockEstimate {
    fn default() -> ClockEstimate {
        ClockEstimate { epoch_ms: (i64::MIN, i64::MAX), heard_ms: Vec::new(), is_pending: false }
    }
}

/// The monotonic clock in milliseconds.
pub fn monotonic_ms(time: Time) -> i64 {
    // The cast cannot overflow: an `i64` of milliseconds holds 292 million years.
    (time.as_nanos() / 1_000_000) as i64
}

/// The epoch of this node's own clock: its wall-clock time when the monotonic clock was 0.
pub fn own_wall_clock_offset_ms(now: Now) -> i64 {
    i64::try_from(now.wall_ms()).unwrap_or(i64::MAX / 2) - monotonic_ms(now.mono)
}

impl ClockEstimate {
    /// Creates an estimate from clock offsets (wall-clock time minus this node's monotonic time). `epoch_ms` bounds
    /// those of more than half of the voters; `heard_ms` has the individual ones while no majority can decide.
    pub fn new(epoch_ms: (i64, i64), heard_ms: Vec<i64>) -> ClockEstimate {
        ClockEstimate { epoch_ms, heard_ms, is_pending: false }
    }

    /// The state of a node that has not yet compared its clock with any other voter's.
    pub fn unchecked() -> ClockEstimate {
        ClockEstimate { is_pending: true, ..ClockEstimate::default() }
    }

    /// Whether the clock is still unchecked. The range must not begin to serve then: timestamps never decrease, and
    /// wrong ones would spread to all ranges.
    pub fn is_unchecked(&self) -> bool {
        self.is_pending
    }

    /// How far this node's clock is ahead of most voters' clocks; negative if behind. 0 if it agrees or the clocks
    /// cannot decide.
    pub fn skew_ms(&self, now: Now) -> i64 {
        let (own, (earliest, latest)) = (own_wall_clock_offset_ms(now), self.epoch_ms);
        if own > latest.saturating_add(CLOCK_SKEW_MS_MAX) {
            own - latest
        } else if own < earliest.saturating_sub(CLOCK_SKEW_MS_MAX) {
            own - earliest
        } else {
            0
        }
    }

    /// The wall-clock time for the next log entry, corrected for skew. `last` is the last timestamp of the log.
    pub fn corrected_wall_clock_ms(&self, now: Now, last: Stamp) -> u64 {
        let own = own_wall_clock_offset_ms(now);
        let epoch = match self.skew_ms(now) {
            0 if self.heard_ms.is_empty() => return now.wall_ms(),
            0 => self.guess_wall_clock_offset_ms(now, last),
            skew_ms => own - skew_ms,
        };
        u64::try_from(epoch.saturating_add(monotonic_ms(now.mono))).unwrap_or(0)
    }

    /// Picks the clock to trust when two disagree and no third was heard. Clocks behind the log's last timestamp are
    /// ruled out. Of the rest, the earliest does the least harm, since timestamps can still rise once the third voter
    /// is heard.
    fn guess_wall_clock_offset_ms(&self, now: Now, last: Stamp) -> i64 {
        let own = own_wall_clock_offset_ms(now);
        let logged = i64::try_from(last.ms()).unwrap_or(i64::MAX / 2) - monotonic_ms(now.mono) - CLOCK_SKEW_MS_MAX;
        let others =
            self.heard_ms.iter().copied().filter(|other| other.abs_diff(own) > CLOCK_SKEW_MS_MAX.unsigned_abs());
        others.chain([own]).filter(|epoch| *epoch >= logged).min().unwrap_or(own)
    }
}
