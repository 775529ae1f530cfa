//! [`BackgroundEvaluation`]: controls a command that runs on a background thread because it would stall the event loop. Limits the
//! command's reads and memory, and lets the range cancel it.
//!
//! Background reads, background writes and long cross-range transactions all use it, over an [engine snapshot](take_snapshot_for). The
//! caller only schedules the evaluation.

use std::sync::{Arc, Weak};

use dstore_kv::Meter;
use dstore_resp::CommandId;
use dstore_storage::{Caching, Engine, Reader};
use dstore_wire::{Claim, Command, NodeLimits, Work};

use super::overflow::SpillingMemoryBudget;
use super::refusals::{FUNCTION_LOAD_TIMED_OUT, READ_LIMIT_EXCEEDED, SCRIPT_RUNS_TOO_LONG};
use crate::pool::NodeResources;

/// Maximum bytes that FUNCTION LOAD may read, or a long write of an unsplit range, which holds up the others.
const WRITE_COMMAND_READ_BYTES_MAX: u64 = 2 << 30;

/// Limits how long a script that may write can run, since an endless script would block other background writes. Running time is counted as
/// if it were bytes read. This amount corresponds to a few seconds of script execution in Redis.
const WRITE_SCRIPT_BUDGET_BYTES: u64 = 8 << 30;

/// On the event loop, a script that may write can read this many times as much as a read-only command. Restarting such a script on a
/// background thread costs more than restarting a read.
const SCRIPT_READ_LIMIT_FACTOR: u64 = 4;

/// Limits a read-only script to about ten seconds. Running time is counted as if it were bytes read.
const READ_ONLY_SCRIPT_BUDGET_BYTES: u64 = 10 << 30;

/// A script's budget grows by so much for each byte of memory that it holds, such as its changes. So a script that writes much data is
/// limited by the node's memory, not by its budget.
const SCRIPT_BUDGET_PER_HELD_BYTE: u64 = 32;

/// Cancels a [`BackgroundEvaluation`] when dropped. The evaluation checks for cancellation each time it has read another
/// `portion_bytes_max` bytes.
#[derive(Debug, Default)]
pub struct CancelOnDrop(Arc<()>);

/// The read limit, memory reservation and cancellation flag of a command or MULTI block that runs on a background thread.
pub struct BackgroundEvaluation {
    cancel_handle: Weak<()>,
    /// The memory reserved for the command's reply, writes and Pub/Sub messages.
    claim: Claim,
    read_bytes_max: u64,
    /// The command, if it may open a cursor. In a MULTI or a script, an aggregation returns all its rows instead.
    pub(crate) aggregation: Option<Command>,
}

impl BackgroundEvaluation {
    /// Sets up the limits for running the commands in `work` on a background thread. The memory reservation `claim` must already have been
    /// granted.
    pub fn new(work: &Work, claim: Claim, handle: &CancelOnDrop) -> BackgroundEvaluation {
        let loads_functions = |id| matches!(id, CommandId::FunctionLoad | CommandId::FunctionRestore);
        let read_bytes_max = match (work.writes(), work.runs_script()) {
            (true, true) if !work.commands().iter().all(|command| loads_functions(command.spec.id)) => {
                WRITE_SCRIPT_BUDGET_BYTES
            }
            (true, true) => WRITE_COMMAND_READ_BYTES_MAX,
            (false, true) => READ_ONLY_SCRIPT_BUDGET_BYTES,
            (_, false) => u64::MAX,
        };
        let aggregation = if let Work::One(command) = work {
            (command.spec.id == CommandId::FtAggregate).then(|| command.clone())
        } else {
            None
        };
        BackgroundEvaluation { cancel_handle: Arc::downgrade(&handle.0), claim, read_bytes_max, aggregation }
    }

    /// Gives a command that has no read limit the same limit as a write command. Otherwise a read-only command could hold up the background
    /// writes queued behind it for too long.
    pub(crate) fn with_default_read_limit(self) -> BackgroundEvaluation {
        BackgroundEvaluation {
            read_bytes_max: if self.read_bytes_max == u64::MAX {
                WRITE_COMMAND_READ_BYTES_MAX
            } else {
                self.read_bytes_max
            },
            ..self
        }
    }

    pub(crate) fn set_read_limit(&mut self, read_bytes_max: u64) {
        self.read_bytes_max = read_bytes_max;
    }

    /// The memory reserved for the command's reply, writes and Pub/Sub messages.
    pub fn memory_reservation(&self) -> &Claim {
        &self.claim
    }

    /// Creates the memory budget of this background command. The budget spills large new values to a temporary file.
    pub fn new_memory_budget(&self, pool: NodeResources, limits: &NodeLimits) -> SpillingMemoryBudget {
        SpillingMemoryBudget::new(self.claim.clone(), pool, limits, self.aggregation.as_ref())
    }

    fn may_read(&self, bytes: u64) -> bool {
        let has_script_budget = self.read_bytes_max >= WRITE_SCRIPT_BUDGET_BYTES;
        let earned = || SCRIPT_BUDGET_PER_HELD_BYTE * self.claim.held_bytes() as u64;
        bytes <= self.read_bytes_max || (has_script_budget && bytes - self.read_bytes_max <= earned())
    }

    /// Calls `evaluate` with a meter that stops it at the read limit, when memory runs out, on cancellation, or once `should_continue`
    /// returns false.
    pub fn run_metered<T>(
        &self,
        limits: &NodeLimits,
        memory: Option<&SpillingMemoryBudget>,
        should_continue: impl Fn() -> bool,
        evaluate: impl FnOnce(&Meter<'_>) -> T,
    ) -> T {
        let may_continue =
            |read_bytes| self.cancel_handle.strong_count() > 0 && self.may_read(read_bytes) && should_continue();
        let may_hold = |bytes| self.claim.hold(bytes);
        let meter = Meter::in_portions(limits.portion_bytes_max, &may_continue);
        evaluate(&match memory {
            Some(memory) => meter.with_memory(memory),
            None => meter.with_memory(&may_hold),
        })
    }
}

/// Takes an engine snapshot for running the commands in `work` on another thread. If any command is a scan, reads from the snapshot are not
/// cached, since a scan reads many keys that are not worth caching.
pub fn take_snapshot_for(work: &Work, engine: &impl Engine) -> Box<dyn Reader + Send + Sync> {
    let is_scan = work.commands().iter().any(|command| command.spec.walks());
    engine.freeze(if is_scan { Caching::Pass } else { Caching::Keep })
}

/// Returns a counter of bytes read, which stops the commands in `work` once they have read too much for the event loop.
#[inline]
pub fn event_loop_read_meter(limits: &NodeLimits, work: &Work) -> Meter<'static> {
    Meter::new(match work.writes() {
        // A script may run for long, so a low limit moves it to a background thread early.
        true if work.runs_script() => SCRIPT_READ_LIMIT_FACTOR * limits.portion_bytes_max,
        true => limits.read_bytes_max,
        false => limits.portion_bytes_max,
    })
}

/// The error message for `work` that has exceeded its read limit or script budget on a background thread.
pub fn limit_exceeded_message(work: &Work) -> &'static str {
    match work {
        Work::One(command) if command.spec.id == CommandId::FunctionLoad => FUNCTION_LOAD_TIMED_OUT,
        work if work.runs_script() => SCRIPT_RUNS_TOO_LONG,
        _ => READ_LIMIT_EXCEEDED,
    }
}
