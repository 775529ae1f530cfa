//! [`LongWork`]: the limits, the memory and the cancellation of an evaluation that is too long for the loop.
//!
//! Long reads, long writes and long cross-range evaluations all use it, over an [engine snapshot](freeze_for). Their callers decide
//! only when they start.

use std::sync::{Arc, Weak};

use dstore_kv::Meter;
use dstore_resp::CommandId;
use dstore_storage::{Caching, Engine, Reader};
use dstore_wire::{Claim, NodeLimits, Work};

use super::overflow::WorkMemory;
use super::refusals::{LOADS_TOO_LONG, READS_TOO_MUCH, RUNS_TOO_LONG};
use crate::pool::NodePool;

/// Maximum bytes that a write reads. Bounds its time and its scratch file.
const READ_BYTES_MAX: u64 = 2 << 30;

/// Maximum work of a script: what Redis does in a few seconds. Other long writes wait that long for one that never ends.
const SCRIPT_WORK_MAX: u64 = 8 << 30;

/// On the loop, a script that may write may read this multiple of `portion_bytes_max`: it costs more to restart on another thread than a read.
const SCRIPT_PORTIONS: u64 = 4;

/// The limit for a read-only script: about ten seconds.
const SCRIPT_BYTES_MAX: u64 = 10 << 30;

/// The event loop's handle to a [`LongWork`]. Dropping it stops the evaluation within `portion_bytes_max` of further reads.
#[derive(Debug, Default)]
pub struct CancelOnDrop(Arc<()>);

/// The read limit, memory reservation and cancellation flag of one evaluation on another thread.
pub struct LongWork {
    wanted: Weak<()>,
    /// The memory reservation for the reply, the changes and the messages.
    claim: Claim,
    read_bytes_max: u64,
}

impl LongWork {
    /// Prepares an evaluation of `work`. The memory reservation `claim` must be granted already.
    pub fn new(work: &Work, claim: Claim, handle: &CancelOnDrop) -> LongWork {
        let loads = |id| matches!(id, CommandId::FunctionLoad | CommandId::FunctionRestore);
        let read_bytes_max = match (work.writes(), work.runs_script()) {
            (true, true) if !work.commands().iter().all(|command| loads(command.spec.id)) => SCRIPT_WORK_MAX,
            (true, _) => READ_BYTES_MAX,
            (false, true) => SCRIPT_BYTES_MAX,
            (false, false) => u64::MAX,
        };
        LongWork { wanted: Arc::downgrade(&handle.0), claim, read_bytes_max }
    }

    /// Applies the read limit of writes to otherwise unlimited read-only work, because that work delays the range's long writes.
    pub(crate) fn within_write_limit(self) -> LongWork {
        LongWork {
            read_bytes_max: if self.read_bytes_max == u64::MAX { READ_BYTES_MAX } else { self.read_bytes_max },
            ..self
        }
    }

    pub(crate) fn set_limit(&mut self, read_bytes_max: u64) {
        self.read_bytes_max = read_bytes_max;
    }

    /// The memory reservation that must cover the result.
    pub fn claim(&self) -> &Claim {
        &self.claim
    }

    /// Memory from which large new values overflow into a scratch file.
    pub fn memory(&self, pool: NodePool, limits: &NodeLimits) -> WorkMemory {
        WorkMemory::new(self.claim.clone(), pool, limits)
    }

    /// Calls `evaluate` with a meter that stops it at the read limit, when memory runs out, on cancellation, or once `is_worth_more` returns false.
    pub fn metered<T>(
        &self,
        limits: &NodeLimits,
        memory: Option<&WorkMemory>,
        is_worth_more: impl Fn() -> bool,
        evaluate: impl FnOnce(&Meter<'_>) -> T,
    ) -> T {
        let goes_on =
            |read_bytes| self.wanted.strong_count() > 0 && read_bytes <= self.read_bytes_max && is_worth_more();
        let may_hold = |bytes| self.claim.hold(bytes);
        let meter = Meter::in_portions(limits.portion_bytes_max, &goes_on);
        evaluate(&match memory {
            Some(memory) => meter.with_memory(memory),
            None => meter.with_memory(&may_hold),
        })
    }
}

/// Takes an engine snapshot for evaluating `work` on another thread. Scans do not fill the cache: their many keys are not worth caching.
pub fn freeze_for(work: &Work, engine: &impl Engine) -> Box<dyn Reader + Send + Sync> {
    let walks = work.commands().iter().any(|command| command.spec.walks());
    engine.freeze(if walks { Caching::Pass } else { Caching::Keep })
}

/// The meter that limits how much `work` may read on the event loop.
#[inline]
pub fn loop_meter(limits: &NodeLimits, work: &Work) -> Meter<'static> {
    Meter::new(match work.writes() {
        // The runtime of a script is unknown: a long one should move to another thread soon.
        true if work.runs_script() => SCRIPT_PORTIONS * limits.portion_bytes_max,
        true => limits.read_bytes_max,
        false => limits.portion_bytes_max,
    })
}

/// The error for work that exceeds the limit of [`LongWork`].
pub fn why_too_long(work: &Work) -> &'static str {
    match work {
        Work::One(command) if command.spec.id == CommandId::FunctionLoad => LOADS_TOO_LONG,
        work if work.runs_script() => RUNS_TOO_LONG,
        _ => READS_TOO_MUCH,
    }
}
