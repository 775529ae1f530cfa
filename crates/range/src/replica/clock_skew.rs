//! [`ClockEstimate`] detects when this node's wall clock differs from those of most voters, and corrects the time that the node writes into
//! log entries.
//!
//! Clock readings arrive at different times, so clocks are compared by their *offset*: their wall-clock time minus this node's monotonic
//! time.

use dstore_raft::Time;
use dstore_storage::layout::Stamp;
use dstore_wire::Now;

/// The largest difference between two nodes' wall clocks that does not count as skew. Clocks synchronized by NTP differ by only
/// milliseconds.
pub const CLOCK_SKEW_MS_MAX: i64 = 2000;

/// Of two clocks that disagree, the earlier one may be behind the log by their difference divided by this, and is still trusted.
const GAP_TO_TOLERANCE_RATIO: u64 = 10;

/// An estimate of the voters' wall clocks, against which this node's clock skew is measured.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClockEstimate {
    /// A lower and an upper bound on the voters' clock offsets, where an offset is a voter's wall-clock time minus this node's monotonic
    /// time. Each bound holds for a majority of the voters.
    epoch_ms: (i64, i64),
    /// The clock offsets that voters have reported, from which this node guesses the time. Empty unless there are too few clocks for a
    /// majority to decide: a voter has never reported its clock, or there are only two.
    heard_ms: Vec<i64>,
    /// Whether this node's clock has yet to be checked: there are other voters whose clocks could correct it, but the node has heard from
    /// none of them since it started.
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

/// Returns this node's wall-clock time minus its monotonic time, in milliseconds.
pub fn own_wall_clock_offset_ms(now: Now) -> i64 {
    i64::try_from(now.wall_ms()).unwrap_or(i64::MAX / 2) - monotonic_ms(now.mono)
}

impl ClockEstimate {
    /// Creates an estimate from the voters' clock offsets (a voter's wall-clock time minus this node's monotonic time). A majority of the
    /// offsets is at least `epoch_ms.0`, and a majority is at most `epoch_ms.1`. `heard_ms` lists the individual offsets if no majority can
    /// determine the correct time.
    pub fn new(epoch_ms: (i64, i64), heard_ms: Vec<i64>) -> ClockEstimate {
        ClockEstimate { epoch_ms, heard_ms, is_pending: false }
    }

    /// The state of a node that has not yet compared its clock with any other voter's.
    pub fn unchecked() -> ClockEstimate {
        ClockEstimate { is_pending: true, ..ClockEstimate::default() }
    }

    /// Whether this node has yet to compare its clock with another voter's. Until it has, the range must not start serving: a wrong
    /// timestamp would spread to all ranges, and could not be undone because timestamps never decrease.
    pub fn awaits_peer_comparison(&self) -> bool {
        self.is_pending
    }

    /// Returns how far this node's clock is ahead of most voters' clocks, or a negative value if it is behind. Returns 0 if no majority
    /// shows a difference above `CLOCK_SKEW_MS_MAX`.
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
        let epoch = match self.skew_ms(now) {
            0 if self.heard_ms.is_empty() => return now.wall_ms(),
            0 => self.guess_wall_clock_offset_ms(now, last),
            skew_ms => own_wall_clock_offset_ms(now) - skew_ms,
        };
        u64::try_from(epoch.saturating_add(monotonic_ms(now.mono))).unwrap_or(0)
    }

    /// Returns the offset of the clock to trust when two voters disagree and no third has reported its time. Picks the earliest clock that
    /// is not far behind the log's last timestamp. An early clock is the safer guess, because timestamps can jump forward once a third
    /// voter reports, but can never go back.
    fn guess_wall_clock_offset_ms(&self, now: Now, last: Stamp) -> i64 {
        let own = own_wall_clock_offset_ms(now);
        // The log can be seconds ahead of a right clock: a node that strays knows the others' dates only to within a message's delay.
        let gap_ms = self.heard_ms.iter().map(|other| other.abs_diff(own)).max().unwrap_or(0);
        let tolerance_ms = CLOCK_SKEW_MS_MAX.max((gap_ms / GAP_TO_TOLERANCE_RATIO).cast_signed());
        let logged = i64::try_from(last.ms()).unwrap_or(i64::MAX / 2) - monotonic_ms(now.mono) - tolerance_ms;
        let others =
            self.heard_ms.iter().copied().filter(|other| other.abs_diff(own) > CLOCK_SKEW_MS_MAX.unsigned_abs());
        others.chain([own]).filter(|epoch| *epoch >= logged).min().unwrap_or(own)
    }
}
