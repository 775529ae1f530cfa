//! [`Reshaper`]: a leader's share of a split or a merge. `docs/internals/ranges.md` has the protocol.
//!
//! ```text
//!  split.rs   count and copy ──> drain ──> pause ──> Divided ─┐
//!  merge.rs   right: drain ──> pause ──> Sealed ──> ready     ├─ applied: the leader starts anew ──> trim or inherit ──> no phase
//!             left:  pause ──> Absorbed ──────────────────────┘
//! ```
//!
//! Invariants:
//!
//! 1. A leader that is *paused* serves nothing, and has no waiting batch, hold or long write. Only this module logs entries then.
//! 2. A step begins when the entries of the step before it are applied. So the applied shape is the latest.
//! 3. Progress is not logged. A new leader begins its phase again.

mod entries;
mod merge;
mod mover;
mod split;

use std::time::Duration;

use dstore_kv::ViewError;
use dstore_raft::Time;
use dstore_storage::{Engine, LogIndex, WriteOp};
use dstore_transaction::{Holds, Locks};
use dstore_wire::plan::{Plan, ReshapeKind};
use dstore_wire::{Now, planted};

use self::merge::Sealing;
use self::mover::Mover;
use self::split::Split;
use super::Leader;
use super::blocked::BlockedClients;
use super::long_writes::LongWrites;
use crate::error::NodeError;
use crate::executor::Executor;
use crate::executor::prefetch::Prefetches;
use crate::format::shape::{Phase, Shape};
use crate::job::Token;
use crate::replica::Replica;
use crate::scheduler::Scheduler;

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct Reshaper {
    job: Option<Job>,
    is_paused: bool,
    /// The last entry of the last step.
    logged: LogIndex,
    /// The next step needs no event.
    has_more: bool,
    prefetches: Prefetches,
}

#[derive(Debug)]
enum Job {
    Split(Box<Split>),
    /// The right range of a merge.
    Seal(Sealing),
    /// The left range waits until this time for its members to answer.
    Absorb(Time),
    /// The leader starts anew when the last step is applied.
    Resume,
    /// The last phase of a split or a merge.
    Tidy(Mover),
}

/// The rest of the range, for one step.
pub(crate) struct Around<'a, E> {
    pub(crate) now: Now,
    pub(crate) replica: &'a mut Replica<E>,
    pub(crate) executor: &'a Executor,
    pub(crate) scheduler: &'a mut Scheduler,
}

impl<E: Engine> Around<'_, E> {
    fn shape(&self) -> Shape {
        self.replica.state().shape().cloned().unwrap_or_default()
    }

    pub(super) fn election_timeout(&self) -> Duration {
        self.executor.settings().limits.election_timeout
    }
}

impl Reshaper {
    /// Goes on with the phase of the applied state. A split that has not happened yet begins again with its plan.
    pub(super) fn new(now: Time, replica: &Replica<impl Engine>) -> Reshaper {
        let Some(shape) = replica.state().shape() else { return Reshaper::default() };
        let job = match &shape.phase {
            None | Some(Phase::Dividing(_)) => None,
            Some(Phase::Divided(_)) => Some(Job::Tidy(Mover::trim(replica.id(), shape.span.end.clone()))),
            Some(Phase::Sharded(()) | Phase::Absorbed(_)) => {
                shape.inherited().map(|annex| Job::Tidy(Mover::inherit(replica.id(), annex)))
            }
            Some(Phase::Sealed(_)) => Some(Job::Seal(Sealing::Sealed(now, replica.state().applied().position))),
        };
        let is_paused = shape.is_sealed() && !planted!(replica, ServeWhileSealed);
        Reshaper { has_more: job.is_some(), job, is_paused, ..Reshaper::default() }
    }

    #[inline]
    pub(super) fn is_paused(&self) -> bool {
        self.is_paused
    }

    #[inline]
    pub(super) fn is_busy(&self) -> bool {
        self.job.is_some()
    }

    #[inline]
    pub(super) fn has_more(&self) -> bool {
        self.has_more
    }

    /// Whether a Prepare with these locks is refused, because the range waits for such transactions to end.
    pub(super) fn refuses(&self, locks: &Locks) -> bool {
        match &self.job {
            Some(Job::Split(split)) => split.refuses(locks),
            Some(Job::Seal(sealing)) => matches!(sealing, Sealing::Draining { .. }),
            Some(Job::Absorb(_) | Job::Resume | Job::Tidy(_)) | None => false,
        }
    }

    pub(super) fn prefetch_ended(&mut self, token: Token) {
        self.prefetches.ended(token);
    }
}

impl Leader {
    /// Takes this range's next step in the running plan, as far as that depends on the plan or on the other range. True if it has.
    pub(crate) fn follow_plan(
        &mut self,
        plan: &Plan,
        left: Option<&Shape>,
        at: &mut Around<'_, impl Engine>,
    ) -> Result<bool, NodeError> {
        if !self.may_step(at) || at.replica.state().shape().is_some_and(|shape| shape.generation >= plan.number) {
            return Ok(false);
        }
        if plan.is_cancelled && self.may_decline(plan.number, at) {
            tracing::info!("range {}: its split or merge is cancelled", at.replica.id());
            at.replica.state_mut().end_division();
            self.reshaper.job = self.log_declined(plan.number, at);
            return Ok(true);
        }
        match (plan.kind(), at.replica.id().0 == plan.left) {
            (ReshapeKind::Split, true) => Ok(self.begin_split(plan, at)),
            (ReshapeKind::Merge, true) => self.follow_merge_as_left(plan, at),
            (ReshapeKind::Merge, false) => Ok(self.follow_merge_as_right(plan, left, at)),
            (ReshapeKind::Split, false) | (ReshapeKind::Allow, _) => Ok(false),
        }
    }

    /// Whether the range may decline its plan now. Once the right range of a merge is ready, only the left one decides.
    fn may_decline(&self, plan: u64, at: &Around<'_, impl Engine>) -> bool {
        let is_undecided = |shape: &Shape| match &shape.phase {
            None => true,
            // This node's copy of the system range may lag, and the phase be that of a later plan.
            Some(Phase::Dividing(child)) => *child == plan,
            Some(Phase::Sealed(sealed)) => sealed.plan == plan && sealed.seal.is_none(),
            Some(Phase::Divided(_) | Phase::Sharded(()) | Phase::Absorbed(_)) => false,
        };
        !matches!(self.reshaper.job, Some(Job::Resume)) && at.replica.state().shape().is_some_and(is_undecided)
    }

    /// Takes the plan's number as the generation, and keeps the span. So no later leader carries the plan out. Returns the next job.
    fn log_declined(&mut self, plan: u64, at: &mut Around<'_, impl Engine>) -> Option<Job> {
        self.proposals.seal(at.replica);
        self.log_shape(&Shape { generation: plan, phase: None, ..at.shape() }, at);
        self.reshaper.is_paused.then_some(Job::Resume)
    }

    fn may_step(&self, at: &Around<'_, impl Engine>) -> bool {
        at.replica.leads_in(self.proposals.term())
            && at.replica.state().applied().position.index >= self.reshaper.logged
            && !self.reshaper.prefetches.is_running()
    }

    /// Takes the next step of its job, at the end of a turn.
    #[inline(never)]
    pub(super) fn reshape(&mut self, at: &mut Around<'_, impl Engine>) -> Result<(), NodeError> {
        self.reshaper.has_more = false;
        if !self.may_step(at) {
            return Ok(());
        }
        self.reshaper.job = match self.reshaper.job.take() {
            Some(Job::Split(split)) => Some(self.step_split(split, at)?),
            Some(Job::Seal(sealing)) => self.step_sealing(sealing, at),
            Some(Job::Resume) if !at.replica.state().has_unapplied() => return self.resume(at),
            Some(Job::Tidy(mover))
                if mover.is_done() || (planted!(at.replica, InheritNothing) && at.shape().annex().is_some()) =>
            {
                self.log_shape(&Shape { phase: None, ..at.shape() }, at);
                None
            }
            Some(Job::Tidy(mut mover)) => {
                self.move_portion(&mut mover, at)?;
                // Deadlines may have arrived that are long past.
                self.sweeper.rewind(0);
                Some(Job::Tidy(mover))
            }
            job @ (Some(Job::Resume | Job::Absorb(_)) | None) => job,
        };
        Ok(())
    }

    /// Logs the next portion of a mover, or reads its records into memory.
    fn move_portion(&mut self, mover: &mut Mover, at: &mut Around<'_, impl Engine>) -> Result<(), ViewError> {
        let records_max = at.executor.settings().limits.moved_records_max;
        match mover.portion(&self.proposals.view(self.reshaper.prefetches.io(), at.replica), records_max) {
            Err(ViewError::NotInMemory) => {
                let mut twin = mover.clone();
                let read = move |view: &dyn dstore_kv::View| twin.portion(view, records_max).map(drop);
                self.reshaper.prefetches.start(at.replica, at.scheduler, read);
            }
            ops => {
                self.reshaper.prefetches.succeeded();
                self.log_moved(ops?, at);
            }
        }
        Ok(())
    }

    /// Logs operations that need not be in one entry.
    fn log_moved(&mut self, ops: Vec<WriteOp>, at: &mut Around<'_, impl Engine>) {
        if ops.is_empty() {
            self.reshaper.has_more = true;
            return;
        }
        for op in ops {
            self.proposals.make_room_for_cleanup(at.replica);
            self.proposals.put(at.now, op, at.replica);
        }
        self.end_step(at);
    }

    /// Ends the open entry with a new shape.
    fn log_shape(&mut self, shape: &Shape, at: &mut Around<'_, impl Engine>) {
        self.proposals.put(at.now, shape.put(at.replica.id()), at.replica);
        self.end_step(at);
    }

    fn end_step(&mut self, at: &mut Around<'_, impl Engine>) {
        self.proposals.seal(at.replica);
        self.reshaper.logged = at.replica.state().last();
    }

    /// Whether a pause would end work that takes long. Under constant splits and merges, that would never finish.
    fn has_long_work(&self) -> bool {
        self.long_writes.first().is_some() || self.holds.has_lasting()
    }

    /// Stops serving. The waiting batches return to their gateways; the results of the others follow with their entries.
    fn pause(&mut self, at: &mut Around<'_, impl Engine>) {
        self.end_step(at);
        self.proposals.take_changes();
        at.scheduler.cancel_writes();
        (self.blocked, self.long_writes, self.holds) =
            (BlockedClients::default(), LongWrites::default(), Holds::default());
        (self.reshaper.is_paused, self.reshaper.has_more) = (true, true);
    }

    /// Starts anew from the applied state. It keeps what must hold for the whole term.
    fn resume(&mut self, at: &mut Around<'_, impl Engine>) -> Result<(), NodeError> {
        at.replica.state_mut().end_division();
        let before = std::mem::replace(self, Leader::new(at.now.mono, self.proposals.term(), at.replica, at.executor)?);
        self.participant.keep_fences(before.participant);
        (self.gateways, self.check) = (before.gateways, before.check);
        Ok(())
    }
}
