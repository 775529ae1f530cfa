//! [`SplitMergeDriver`]: the leader's side of a range split or merge. `docs/internals/ranges.md` has the protocol.
//!
//! ```text
//!  split.rs   count and copy ──> drain ──> pause ──> Divided ─┐
//!  merge.rs   right: drain ──> pause ──> Sealed ──> ready     ├─ applied: the leader starts anew ──> trim or inherit ──> no phase
//!             left:  pause ──> Absorbed ──────────────────────┘
//! ```
//!
//! Invariants:
//!
//! 1. A leader that is *paused* serves nothing, and has no waiting batch, unreplicated lock or long write. Only this module logs entries then.
//! 2. A step begins when the entries of the step before it are applied. So the applied shape is the latest.
//! 3. Progress is not logged. A new leader begins its phase again.

mod entries;
mod merge;
mod mover;
mod split;

use dstore_kv::ViewError;
use dstore_raft::Time;
use dstore_storage::{Engine, LogIndex, WriteOp};
use dstore_transaction::Locks;
use dstore_wire::plan::{Plan, ReshapeKind};
use dstore_wire::planted;

use self::merge::MergeFreeze;
use self::mover::RecordMover;
use self::split::Split;
use super::Leader;
use super::long_writes::LongWrites;
use super::participant::ParticipantState;
use super::proposals::Proposals;
use super::sweep::Sweeper;
use crate::context::Context;
use crate::error::NodeError;
use crate::executor::prefetch::Prefetches;
use crate::format::shape::{Phase, Shape};
use crate::job::Token;
use crate::replica::Replica;
use crate::scheduler::Scheduler;

/// The state machine that takes a leader through a split or a merge.
#[derive(Debug, Default)]
pub(super) struct SplitMergeDriver {
    job: Option<Job>,
    is_paused: bool,
    /// The last log entry of the previous step. The next step waits until it is applied.
    logged: LogIndex,
    /// Whether the next step can run at once, without waiting for an event.
    has_more: bool,
    prefetches: Prefetches,
}

#[derive(Debug)]
enum Job {
    Split(Box<Split>),
    /// The right range of a merge stops serving, so that the left one can absorb it.
    Seal(MergeFreeze),
    /// The left range waits until this time for its members to answer.
    Absorb(Time),
    /// The leader's state is rebuilt once the last step is applied.
    Resume,
    /// The cleanup after a split or a merge: trims the expiry index, or moves inherited records.
    Cleanup(RecordMover),
}

/// The work in a range that a split or a merge waits for.
struct InFlightWork<'a> {
    participant: &'a ParticipantState,
    /// Whether a pause would abort a long write or long transaction. Under constant splits and merges, such work would never finish.
    has_long_work: bool,
}

impl SplitMergeDriver {
    /// Resumes the phase of the applied state. A split whose entry is not logged yet restarts from its plan.
    pub(super) fn new(now: Time, replica: &Replica<impl Engine>) -> SplitMergeDriver {
        let Some(shape) = replica.state().shape() else { return SplitMergeDriver::default() };
        let job = match &shape.phase {
            None | Some(Phase::Dividing(_)) => None,
            Some(Phase::Divided(_)) => Some(Job::Cleanup(RecordMover::trim(replica.id(), shape.span.end.clone()))),
            Some(Phase::Sharded(()) | Phase::Absorbed(_)) => {
                shape.inherited().map(|annex| Job::Cleanup(RecordMover::inherit(replica.id(), annex)))
            }
            Some(Phase::Sealed(_)) => Some(Job::Seal(MergeFreeze::Sealed(now, replica.state().applied().position))),
        };
        let is_paused = shape.is_sealed() && !planted!(replica, ServeWhileSealed);
        SplitMergeDriver { has_more: job.is_some(), job, is_paused, ..SplitMergeDriver::default() }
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

    /// The key at which the range is about to be split.
    pub(super) fn split_key(&self) -> Option<&bytes::Bytes> {
        if let Some(Job::Split(split)) = &self.job { split.split_key() } else { None }
    }

    /// Whether a Prepare with these locks is refused, because the range waits for such transactions to end.
    pub(super) fn refuses(&self, locks: &Locks) -> bool {
        match &self.job {
            Some(Job::Split(split)) => split.refuses(locks),
            Some(Job::Seal(sealing)) => matches!(sealing, MergeFreeze::Draining { .. }),
            Some(Job::Absorb(_) | Job::Resume | Job::Cleanup(_)) | None => false,
        }
    }

    pub(super) fn prefetch_ended(&mut self, token: Token) {
        self.prefetches.ended(token);
    }

    /// Takes the next step that depends on the split or merge plan, or on the other range's state. True if a step was taken.
    fn follow(
        &mut self,
        plan: &Plan,
        left: Option<&Shape>,
        activity: &InFlightWork<'_>,
        proposals: &mut Proposals,
        context: &mut Context<'_, impl Engine>,
    ) -> Result<bool, NodeError> {
        if !self.may_step(proposals, context)
            || context.replica.state().shape().is_some_and(|shape| shape.generation >= plan.number)
        {
            return Ok(false);
        }
        if plan.is_cancelled && self.may_decline(plan.number, context) {
            tracing::info!("range {}: its split or merge is cancelled", context.replica.id());
            context.replica.state_mut().end_split_tracking();
            self.job = self.log_declined(plan.number, proposals, context);
            return Ok(true);
        }
        match (plan.kind(), context.replica.id().0 == plan.left) {
            (ReshapeKind::Split, true) => Ok(self.begin_split(plan, proposals, context)),
            (ReshapeKind::Merge, true) => self.follow_merge_as_left(plan, activity, proposals, context),
            (ReshapeKind::Merge, false) => Ok(self.follow_merge_as_right(plan, left, proposals, context)),
            (ReshapeKind::Split, false) | (ReshapeKind::Allow, _) => Ok(false),
        }
    }

    /// Whether the range may still abort its split or merge. Once all replicas of a merge's right range are frozen,
    /// only the left range decides.
    fn may_decline(&self, plan: u64, context: &Context<'_, impl Engine>) -> bool {
        let is_undecided = |shape: &Shape| match &shape.phase {
            None => true,
            // Compare the plan numbers: this node's copy of the system range may lag, so the phase may belong to a later plan.
            Some(Phase::Dividing(child)) => *child == plan,
            Some(Phase::Sealed(sealed)) => sealed.plan == plan && sealed.seal.is_none(),
            Some(Phase::Divided(_) | Phase::Sharded(()) | Phase::Absorbed(_)) => false,
        };
        !matches!(self.job, Some(Job::Resume)) && context.replica.state().shape().is_some_and(is_undecided)
    }

    /// Aborts a split or merge: raises the range's generation to the plan's number and keeps the span, so no later
    /// leader executes the plan. Returns the next state.
    fn log_declined(
        &mut self,
        plan: u64,
        proposals: &mut Proposals,
        context: &mut Context<'_, impl Engine>,
    ) -> Option<Job> {
        proposals.seal(context.replica);
        self.log_shape(&Shape { generation: plan, phase: None, ..context.shape() }, proposals, context);
        self.is_paused.then_some(Job::Resume)
    }

    fn may_step(&self, proposals: &Proposals, context: &Context<'_, impl Engine>) -> bool {
        context.replica.leads_in(proposals.term())
            && context.replica.state().applied().position.index >= self.logged
            && !self.prefetches.is_running()
    }

    fn step(
        &mut self,
        activity: &InFlightWork<'_>,
        sweeper: &mut Sweeper,
        proposals: &mut Proposals,
        context: &mut Context<'_, impl Engine>,
    ) -> Result<(), NodeError> {
        self.has_more = false;
        if !self.may_step(proposals, context) {
            return Ok(());
        }
        self.job = match self.job.take() {
            Some(Job::Split(split)) => Some(self.step_split(split, activity, proposals, context)?),
            Some(Job::Seal(sealing)) => self.step_sealing(sealing, activity, proposals, context),

            Some(Job::Cleanup(mover))
                if mover.is_done()
                    || (planted!(context.replica, InheritNothing) && context.shape().annex().is_some()) =>
            {
                self.log_shape(&Shape { phase: None, ..context.shape() }, proposals, context);
                None
            }
            Some(Job::Cleanup(mut mover)) => {
                self.move_portion(&mut mover, proposals, context)?;
                // The moved expiry index records may have times before the expiry sweep's position.
                sweeper.rewind(0);
                Some(Job::Cleanup(mover))
            }
            job @ (Some(Job::Resume | Job::Absorb(_)) | None) => job,
        };
        Ok(())
    }

    /// Logs the next chunk of the records that a split or merge must move, or prefetches them if they are not in memory.
    fn move_portion(
        &mut self,
        mover: &mut RecordMover,
        proposals: &mut Proposals,
        context: &mut Context<'_, impl Engine>,
    ) -> Result<(), ViewError> {
        let records_max = context.executor.settings().limits.moved_records_max;
        match mover.portion(&proposals.view(self.prefetches.io(), context.replica), records_max) {
            Err(ViewError::NotInMemory) => {
                let mut twin = mover.clone();
                let read = move |view: &dyn dstore_kv::View| twin.portion(view, records_max).map(drop);
                self.prefetches.start(context.replica, context.scheduler, read);
            }
            ops => {
                self.prefetches.succeeded();
                self.log_moved(ops?, proposals, context);
            }
        }
        Ok(())
    }

    /// Logs operations that need not be in one entry.
    fn log_moved(&mut self, ops: Vec<WriteOp>, proposals: &mut Proposals, context: &mut Context<'_, impl Engine>) {
        if ops.is_empty() {
            self.has_more = true;
            return;
        }
        for op in ops {
            proposals.make_room_for_cleanup(context.replica);
            proposals.put(context.now, op, context.replica);
        }
        self.end_step(proposals, context);
    }

    /// Adds the range's new descriptor to the current log entry, and proposes the entry.
    fn log_shape(&mut self, shape: &Shape, proposals: &mut Proposals, context: &mut Context<'_, impl Engine>) {
        proposals.put(context.now, shape.put(context.replica.id()), context.replica);
        self.end_step(proposals, context);
    }

    fn end_step(&mut self, proposals: &mut Proposals, context: &mut Context<'_, impl Engine>) {
        proposals.seal(context.replica);
        self.logged = context.replica.state().last();
    }

    /// Stops serving. The leader then drops the waiting work.
    fn pause(&mut self, proposals: &mut Proposals, context: &mut Context<'_, impl Engine>) {
        self.end_step(proposals, context);
        (self.is_paused, self.has_more) = (true, true);
    }
}

impl Leader {
    /// Takes the next step that depends on the split or merge plan, or on the other range's state. True if a step was taken.
    pub(crate) fn follow_plan(
        &mut self,
        plan: &Plan,
        left: Option<&Shape>,
        context: &mut Context<'_, impl Engine>,
    ) -> Result<bool, NodeError> {
        let was_paused = self.reshaper.is_paused;
        let activity = &InFlightWork { participant: &self.participant, has_long_work: self.has_long_work() };
        let has_stepped = self.reshaper.follow(plan, left, activity, &mut self.proposals, context)?;
        self.drop_waiters_at_pause(was_paused, context.scheduler);
        Ok(has_stepped)
    }

    /// Advances a split or a merge, at the end of an event loop iteration.
    #[inline(never)]
    pub(super) fn reshape(&mut self, context: &mut Context<'_, impl Engine>) -> Result<(), NodeError> {
        if matches!(self.reshaper.job, Some(Job::Resume))
            && self.reshaper.may_step(&self.proposals, context)
            && !context.replica.state().has_unapplied()
        {
            return self.resume(context);
        }
        let was_paused = self.reshaper.is_paused;
        let activity = &InFlightWork { participant: &self.participant, has_long_work: self.has_long_work() };
        self.reshaper.step(activity, &mut self.sweeper, &mut self.proposals, context)?;
        self.drop_waiters_at_pause(was_paused, context.scheduler);
        Ok(())
    }

    fn has_long_work(&self) -> bool {
        self.long_writes.first().is_some() || self.concurrency.is_locked_by_long_transaction()
    }

    /// If a pause has just begun, returns the waiting batches to their gateways. Batches that have run are answered when their entries are applied.
    fn drop_waiters_at_pause(&mut self, was_paused: bool, scheduler: &mut Scheduler) {
        if self.reshaper.is_paused && !was_paused {
            scheduler.cancel_writes();
            self.long_writes = LongWrites::default();
            self.concurrency.drop_waiters();
        }
    }

    /// Rebuilds the leader's state after a split or merge. The highest voted ids, the gateway table and the consistency
    /// check are kept: they last for the term.
    fn resume(&mut self, context: &mut Context<'_, impl Engine>) -> Result<(), NodeError> {
        context.replica.state_mut().end_split_tracking();
        let before = std::mem::replace(
            self,
            Leader::new(context.now.mono, self.proposals.term(), context.replica, context.executor)?,
        );
        self.participant.keep_vote_floors(before.participant);
        (self.gateways, self.check) = (before.gateways, before.check);
        self.index_checker = before.index_checker;
        Ok(())
    }
}
