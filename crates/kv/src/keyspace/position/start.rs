//! [`Start`]: about when a scan began, in the few bits that a cursor can spare.
//!
//! A scan in key order never ends if new keys appear ahead of it faster than it moves. So keys that were written after
//! its start do not count towards COUNT. They are still returned: a key that was only overwritten looks the same.
//!
//! A cursor has no room for a time. It holds a *level* instead: the number of zeros at the end of the start's binary
//! form. The start is then the latest time with that level. It moves up to the present whenever the clock reaches a
//! time with more zeros:
//!
//! ```text
//!  clock    5   6   7   8   9 ... 15   16   17 ... 31   32
//!  start    5   6   6   8   8      8   16   16     16   32
//!  level    0   1   1   3   3      3    4    4      4    5
//! ```
//!
//! So the start stands still for longer and longer. While it does, each call passes COUNT of the keys from before it,
//! and these get no more. The scan ends at the latest in the first such period that is long enough to pass all keys.
//! After a pause of the client the start may be later than the true one, which only delays the end.
//!
//! The start decides how many keys a call returns, never which keys a scan returns. A wrong one does no harm.

use crate::eval::context::Mode;

/// The unit of time, in steps of a stamp: about 1.618 ms. With a round unit, a client that calls at round intervals
/// could meet the same last bits each time, and stay at a low level.
const TICK: u64 = 1_696_631;

/// The highest level, at which the start stands still for ten days. It also stands for all higher ones.
pub(super) const LEVEL_MAX: u8 = 29;

/// See the [module](self).
#[derive(Clone, Copy, Debug)]
pub(crate) struct Start {
    /// Keys with this version or a higher one were written after the start.
    first_version: u64,
    level: u8,
}

impl Start {
    /// The start of a scan that begins with this call.
    pub(crate) fn now(mode: Mode) -> Start {
        Start { first_version: u64::MAX, level: level_of(tick_of(mode)) }
    }

    /// The start of a scan that goes on. `level` is that of its cursor, if it has one.
    pub(crate) fn resume(level: Option<u8>, mode: Mode) -> Start {
        let now = tick_of(mode);
        let tick = level.map_or(now, |level| roundest(latest(level, now), now));
        let after_tick = (tick + 1).saturating_mul(TICK);
        let first_version = match mode {
            // Time stands still in a script, which may run a whole scan and write between its calls.
            Mode::Write { stamp, .. } => after_tick.min(stamp.as_u64()),
            Mode::Read { .. } => after_tick,
        };
        Start { first_version, level: level_of(tick) }
    }

    /// What the next cursor holds.
    pub(crate) fn level(self) -> u8 {
        self.level
    }

    /// Whether a key with this version was written after the start.
    pub(crate) fn precedes(self, version: u64) -> bool {
        version >= self.first_version
    }
}

fn tick_of(mode: Mode) -> u64 {
    let (Mode::Write { stamp, .. } | Mode::Read { applied: stamp }) = mode;
    stamp.as_u64() / TICK
}

fn level_of(tick: u64) -> u8 {
    tick.trailing_zeros().min(LEVEL_MAX.into()) as u8
}

/// The latest tick up to `now` that has this level.
fn latest(level: u8, now: u64) -> u64 {
    if level >= LEVEL_MAX {
        return now >> LEVEL_MAX << LEVEL_MAX;
    }
    now.saturating_sub(now.wrapping_sub(1 << level) % (2 << level))
}

/// The tick from `first` to `last` that ends in the most zeros.
fn roundest(first: u64, last: u64) -> u64 {
    let Some(before) = first.checked_sub(1) else { return 0 };
    let zeros = (before ^ last).ilog2();
    last >> zeros << zeros
}
