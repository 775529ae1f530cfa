//! [`Verdict`]: detects clock skew against the majority of a range's voters, and corrects the wall-clock time (*date*) for log entries.
//!
//! Clocks are compared by their *epoch*: the wall-clock time that they showed when this node's monotonic clock was 0.

use dstore_raft::Time;
use dstore_storage::layout::Stamp;
use dstore_wire::Now;

/// Clocks that differ by at most this much agree. Clocks synchronized by NTP differ by milliseconds.
pub const BOUND_MS: i64 = 2000;

/// An estimate of the voters' wall clocks, against which this node's clock skew is measured.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verdict {
    /// A lower and an upper bound on the clock epoch. Each bound certainly holds for more than half of the voters.
    epoch_ms: (i64, i64),
    /// The epochs of the voters heard so far, while no majority can decide: a voter has never been heard, or there are only two clocks. Else empty.
    heard_ms: Vec<i64>,
    /// Whether other clocks could correct this one, but none has been heard since the start.
    is_pending: bool,
}

impl Default for Verdict {
    fn default() -> Verdict {
        Verdict { epoch_ms: (i64::MIN, i64::MAX), heard_ms: Vec::new(), is_pending: false }
    }
}

/// The monotonic clock in milliseconds.
pub fn monotonic_ms(time: Time) -> i64 {
    // The cast holds 292 million years.
    (time.as_nanos() / 1_000_000) as i64
}

/// The epoch of this node's own clock: its wall-clock time when the monotonic clock was 0.
pub fn own_epoch_ms(now: Now) -> i64 {
    i64::try_from(now.wall_ms()).unwrap_or(i64::MAX / 2) - monotonic_ms(now.mono)
}

impl Verdict {
    /// Creates a verdict. `epoch_ms` bounds the epochs of more than half of the voters; `heard_ms` are the epochs of
    /// the voters heard so far, while a voter has never been heard or there are only two clocks.
    pub fn new(epoch_ms: (i64, i64), heard_ms: Vec<i64>) -> Verdict {
        Verdict { epoch_ms, heard_ms, is_pending: false }
    }

    /// The state of a node that has not yet compared its clock with any other voter's.
    pub fn pending() -> Verdict {
        Verdict { is_pending: true, ..Verdict::default() }
    }

    /// Whether the clock is still unchecked. The range must not begin to serve then: stamps never decrease, and wrong ones would spread
    /// to all ranges.
    pub fn is_pending(&self) -> bool {
        self.is_pending
    }

    /// How far this node's clock is ahead of most voters' clocks; negative if behind. 0 if it agrees or the clocks
    /// cannot decide.
    pub fn stray_ms(&self, now: Now) -> i64 {
        let (own, (earliest, latest)) = (own_epoch_ms(now), self.epoch_ms);
        if own > latest.saturating_add(BOUND_MS) {
            own - latest
        } else if own < earliest.saturating_sub(BOUND_MS) {
            own - earliest
        } else {
            0
        }
    }

    /// The wall-clock time for the next log entry, corrected for skew. `last` is the last stamp of the log.
    pub fn date_ms(&self, now: Now, last: Stamp) -> u64 {
        let own = own_epoch_ms(now);
        let epoch = match self.stray_ms(now) {
            0 if self.heard_ms.is_empty() => return now.wall_ms(),
            0 => self.most_credible(now, last),
            stray_ms => own - stray_ms,
        };
        u64::try_from(epoch.saturating_add(monotonic_ms(now.mono))).unwrap_or(0)
    }

    /// Picks an epoch when two clocks disagree and no third was heard. Clocks behind the log's last stamp are ruled out. Of the rest,
    /// the earliest does the least harm, since stamps can still rise once the third voter is heard.
    fn most_credible(&self, now: Now, last: Stamp) -> i64 {
        let own = own_epoch_ms(now);
        let logged = i64::try_from(last.ms()).unwrap_or(i64::MAX / 2) - monotonic_ms(now.mono) - BOUND_MS;
        let others = self.heard_ms.iter().copied().filter(|other| other.abs_diff(own) > BOUND_MS.unsigned_abs());
        others.chain([own]).filter(|epoch| *epoch >= logged).min().unwrap_or(own)
    }
}
