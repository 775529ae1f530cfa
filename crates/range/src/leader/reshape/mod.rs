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

use self::merge::Sealing;
use self::mover::Mover;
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

/// The work in a range that a split or a merge waits for.
struct Activity<'a> {
    participant: &'a ParticipantState,
    /// Whether a pause would end work that takes long. Under constant splits and merges, that would never finish.
    has_long_work: bool,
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

    /// The key at which the range is about to be split.
    pub(super) fn cut(&self) -> Option<&bytes::Bytes> {
        if let Some(Job::Split(split)) = &self.job { split.cut() } else { None }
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

    /// Takes this range's next step in the running plan, as far as that depends on the plan or on the other range. True if it has.
    fn follow(
        &mut self,
        plan: &Plan,
        left: Option<&Shape>,
        activity: &Activity<'_>,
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
            context.replica.state_mut().end_division();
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

    /// Whether the range may decline its plan now. Once the right range of a merge is ready, only the left one decides.
    fn may_decline(&self, plan: u64, context: &Context<'_, impl Engine>) -> bool {
        let is_undecided = |shape: &Shape| match &shape.phase {
            None => true,
            // This node's copy of the system range may lag, and the phase be that of a later plan.
            Some(Phase::Dividing(child)) => *child == plan,
            Some(Phase::Sealed(sealed)) => sealed.plan == plan && sealed.seal.is_none(),
            Some(Phase::Divided(_) | Phase::Sharded(()) | Phase::Absorbed(_)) => false,
        };
        !matches!(self.job, Some(Job::Resume)) && context.replica.state().shape().is_some_and(is_undecided)
    }

    /// Takes the plan's number as the generation, and keeps the span. So no later leader carries the plan out. Returns the next job.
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
        activity: &Activity<'_>,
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

            Some(Job::Tidy(mover))
                if mover.is_done()
                    || (planted!(context.replica, InheritNothing) && context.shape().annex().is_some()) =>
            {
                self.log_shape(&Shape { phase: None, ..context.shape() }, proposals, context);
                None
            }
            Some(Job::Tidy(mut mover)) => {
                self.move_portion(&mut mover, proposals, context)?;
                // Deadlines may have arrived that are long past.
                sweeper.rewind(0);
                Some(Job::Tidy(mover))
            }
            job @ (Some(Job::Resume | Job::Absorb(_)) | None) => job,
        };
        Ok(())
    }

    /// Logs the next portion of a mover, or reads its records into memory.
    fn move_portion(
        &mut self,
        mover: &mut Mover,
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

    /// Ends the open entry with a new shape.
    fn log_shape(&mut self, shape: &Shape, proposals: &mut Proposals, context: &mut Context<'_, impl Engine>) {
        proposals.put(context.now, shape.put(context.replica.id()), context.replica);
        self.end_step(proposals, context);
    }

    fn end_step(&mut self, proposals: &mut Proposals, context: &mut Context<'_, impl Engine>) {
        proposals.seal(context.replica);
        self.logged = context.replica.state().last();
    }

    /// Stops serving.  The leader then drops the work that waits.
    fn pause(&mut self, proposals: &mut Proposals, context: &mut Context<'_, impl Engine>) {
        self.end_step(proposals, context);
        (self.is_paused, self.has_more) = (true, true);
    }
}

impl Leader {
    /// Takes this range's next step in the running plan, as far as that depends on the plan or on the other range. True if it has.
    pub(crate) fn follow_plan(
        &mut self,
        plan: &Plan,
        left: Option<&Shape>,
        context: &mut Context<'_, impl Engine>,
    ) -> Result<bool, NodeError> {
        let was_paused = self.reshaper.is_paused;
        let activity = &Activity { participant: &self.participant, has_long_work: self.has_long_work() };
        let has_stepped = self.reshaper.follow(plan, left, activity, &mut self.proposals, context)?;
        self.drop_waiters_at_pause(was_paused, context.scheduler);
        Ok(has_stepped)
    }

    /// Goes on with a split or a merge, at the end of a turn.
    #[inline(never)]
    pub(super) fn reshape(&mut self, context: &mut Context<'_, impl Engine>) -> Result<(), NodeError> {
        if matches!(self.reshaper.job, Some(Job::Resume))
            && self.reshaper.may_step(&self.proposals, context)
            && !context.replica.state().has_unapplied()
        {
            return self.resume(context);
        }
        let was_paused = self.reshaper.is_paused;
        let activity = &Activity { participant: &self.participant, has_long_work: self.has_long_work() };
        self.reshaper.step(activity, &mut self.sweeper, &mut self.proposals, context)?;
        self.drop_waiters_at_pause(was_paused, context.scheduler);
        Ok(())
    }

    fn has_long_work(&self) -> bool {
        self.long_writes.first().is_some() || self.concurrency.is_locked_by_long_transaction()
    }

    /// If a pause has just begun, the waiting batches return to their gateways. The results of the others follow with their entries.
    fn drop_waiters_at_pause(&mut self, was_paused: bool, scheduler: &mut Scheduler) {
        if self.reshaper.is_paused && !was_paused {
            scheduler.cancel_writes();
            self.long_writes = LongWrites::default();
            self.concurrency.drop_waiters();
        }
    }

    /// Starts anew from the applied state. It keeps what must hold for the whole term.
    fn resume(&mut self, context: &mut Context<'_, impl Engine>) -> Result<(), NodeError> {
        context.replica.state_mut().end_division();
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
