//! [`Load`]: limits the work for clients in one turn of the loop, by the bytes read ([`Meter`]) instead of the number of commands.
//!
//! ```text
//!  a piece of work ── reads little ──> done at once
//!                  └─ more than the loop has time for ──> another thread
//!  a batch, when this turn has done enough ──> put off; the next turn begins with it
//! ```
//!
//! So no client delays heartbeats or small requests for long: neither one with a lot of work, nor many at once. No
//! batch can silence a leader, so any batch may be resent to the next one.

use dstore_kv::Meter;
use dstore_raft::Time;
use dstore_wire::{NodeLimits, ReplyBudget, Work};

/// Work per turn, in portions: a portion is the most that one piece of work may read on the loop.
const PORTIONS_A_TURN: u64 = 4;

/// The limit for a script that may write: restarting it on another thread costs more than restarting a read.
const SCRIPT_PORTIONS: u64 = 4;

/// See the [module](self).
#[derive(Debug)]
pub(crate) struct Load {
    /// Bytes read for clients in this turn.
    pub(crate) read_bytes: u64,
    /// The part of it that was read for blocked clients whose keys were written.
    pub(crate) line_bytes: u64,
    /// Tokens of parked batches that the next turn starts with, in order.
    pub(crate) put_off: Vec<u64>,
    /// The node's memory for replies. While it is used up, the loop builds only small ones.
    pub(crate) replies: ReplyBudget,
    /// When long work that waits for that memory is tried again.
    pub(crate) claims_at: Option<Time>,
}

impl Load {
    pub(crate) fn new(replies: ReplyBudget) -> Load {
        Load { read_bytes: 0, line_bytes: 0, put_off: Vec::new(), replies, claims_at: None }
    }
}

/// The meter for a piece of work on the loop.
pub(crate) fn meter(limits: &NodeLimits, work: &Work) -> Meter<'static> {
    Meter::new(match work.writes() {
        // The runtime of a script is unknown: a long one should move to another thread soon.
        true if work.runs_script() => SCRIPT_PORTIONS * limits.portion_bytes_max,
        true => limits.read_bytes_max,
        false => limits.portion_bytes_max,
    })
}

/// A meter without a limit, for reads of the range itself, which are bounded otherwise.
pub(crate) fn unmetered() -> Meter<'static> {
    Meter::new(u64::MAX)
}

/// Bytes read for clients after which a turn ends.
pub(crate) fn turn_bytes(limits: &NodeLimits) -> u64 {
    PORTIONS_A_TURN * limits.portion_bytes_max
}
