//! [`LongWrites`]: writes that are too long for the loop, and the keys locked for them. `range/long_writes.rs` runs them.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use dstore_kv::{Cursors, Outcome, ScriptCalls};
use dstore_storage::LogIndex;
use dstore_storage::layout::Stamp;
use dstore_wire::{Claim, Origin};

use crate::footprint::{Footprint, Notes};
use crate::staged::Staged;
use crate::task::{Conditions, Task};

/// See the [module](self).
#[derive(Default)]
pub(crate) struct LongWrites {
    /// In order; only the first is in progress.
    pub(crate) queue: VecDeque<LongWrite>,
    /// Keys that no other work may change until the first is done.
    pub(crate) locked: Footprint,
    /// Tokens of the parked batches that wait for locked keys, in order.
    pub(crate) behind: Vec<u64>,
    /// Keys with blocked clients that could not be served because keys were locked.
    pub(crate) called: Vec<Bytes>,
}

/// A batch whose first piece is a long write.
pub(crate) struct LongWrite {
    pub(crate) task: Task,
    pub(crate) conditions: Conditions,
    /// The memory of its reply.
    pub(crate) claim: Claim,
    /// Number of failed attempts.
    pub(crate) tries: u32,
    pub(crate) phase: Phase,
}

/// The progress of a long write.
pub(crate) enum Phase {
    /// Not started.
    Waiting,
    /// Starts once everything up to this entry is applied. Changes by others are recorded from here on.
    Settling(LogIndex),
    /// Running on another thread, which stops when this is dropped.
    Running { token: u64, _wanted: Arc<()> },
    /// Evaluated, and being logged in portions. The next one follows when this entry is applied.
    Staging(Box<Written>, LogIndex),
}

/// The result from the other thread.
#[derive(Debug)]
pub(crate) struct Written {
    /// None if it would read more than any work may, or if its reply waits for memory.
    pub(crate) outcome: Option<Outcome>,
    /// Changes that are logged before those in the outcome.
    pub(crate) staged: Option<Staged>,
    /// What scripts have called.
    pub(crate) script_calls: Option<Box<ScriptCalls>>,
    /// The time that it was evaluated at; its versions start here.
    pub(crate) stamp: Stamp,
    pub(crate) notes: Notes,
    pub(crate) cursors: Cursors,
}

impl LongWrites {
    /// The connections with a batch here.
    pub(crate) fn origins(&self) -> impl Iterator<Item = Origin> {
        self.queue.iter().map(|write| write.task.origin())
    }

    pub(crate) fn waits_for_memory(&self) -> bool {
        self.queue.iter().any(|write| write.claim.waits())
    }

    /// Whether a write may start now; it is then the first. It passes those that wait for memory, which hold no locks.
    pub(crate) fn try_begin(&mut self) -> bool {
        if !matches!(self.queue.front(), Some(LongWrite { phase: Phase::Waiting, .. })) {
            return false;
        }
        let Some(at) = self.queue.iter().position(|write| write.claim.try_grant()) else { return false };
        self.queue.make_contiguous()[..=at].rotate_right(1);
        true
    }

    /// Removes the first write if it runs under `token`.
    pub(crate) fn take_running(&mut self, token: u64) -> Option<LongWrite> {
        let is_meant = |write: &mut LongWrite| matches!(write.phase, Phase::Running { token: at, .. } if at == token);
        self.queue.pop_front_if(is_meant)
    }

    /// Removes the first write if it is being logged in portions, and everything up to `applied` is applied.
    pub(crate) fn take_staging(&mut self, applied: LogIndex) -> Option<(LongWrite, Written)> {
        let is_next = |write: &mut LongWrite| matches!(write.phase, Phase::Staging(_, last) if last <= applied);
        let mut write = self.queue.pop_front_if(is_next)?;
        let Phase::Staging(written, _) = std::mem::replace(&mut write.phase, Phase::Waiting) else { return None };
        Some((write, *written))
    }

    /// Removes a connection's write. The flag says whether it was in progress.
    pub(crate) fn take_of(&mut self, origin: Origin) -> Option<(Task, bool)> {
        let at = self.queue.iter().position(|write| write.task.origin() == origin)?;
        if at == 0 {
            self.locked = Footprint::default();
        }
        self.queue.remove(at).map(|write| (write.task, at == 0))
    }
}
