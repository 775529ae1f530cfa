//! [`SplitMergeDriver`]: the leader's side of a range split or merge. `docs/internals/ranges.md` has the protocol.
//!
//! A range's bounds must not change under running commands. So both operations take these steps:
//!
//! 1. Wait for prepared transactions on the keys that will change ranges. A split first counts those keys, and copies their per-range
//!    records, such as the expiry index.
//! 2. *Pause* the range, and log its new descriptor.
//! 3. Once that entry is applied, rebuild the leader's state and resume serving.
//! 4. Clean up in the background: delete the expiry records of the keys given away, or take over the absorbed range's records.
//!
//! Invariants:
//!
//! 1. A paused leader serves no requests, and has no waiting commands, in-memory locks or background writes. Only this module logs entries
//!    during the pause.
//! 2. A step begins only once the previous step's entries are applied, so it always sees the latest descriptor. Only the
//!    chunks of moved records follow each other sooner.
//! 3. The descriptor records the current [`SplitMergePhase`], but not the progress within it. A new leader restarts the phase.

mod entries;
mod level_20;
mod merge;
mod mover;
mod split;

use std::collections::VecDeque;

use dstore_kv::ViewError;
use dstore_raft::Time;
use dstore_storage::{Engine, LogIndex, WriteOp};
use dstore_transaction::Locks;
use dstore_wire::plan::{Plan, ReshapeKind};

use self::merge::MergeFreeze;
use self::mover::RecordMover;
use self::split::Split;
use super::Leader;
use super::long_writes::BackgroundWrites;
use super::participant::ParticipantState;
use super::proposals::Proposals;
use super::sweep::Sweeper;
use crate::context::Context;
use crate::error::NodeError;
use crate::executor::prefetch::PrefetchState;
use crate::format::shape::{LocalDescriptor, SplitMergePhase};
use crate::job::Token;
use crate::replica::Replica;
use crate::scheduler::Scheduler;

/// So many chunks of moved records may be unapplied. Each would otherwise take a commit of its own.
const CHUNKS_IN_FLIGHT_MAX: usize = 8;

/// The state machine that takes a leader through a split or a merge.
#[derive(Debug, Default)]
pub(super) struct SplitMergeDriver {
    job: Option<SplitMergeJob>,
    is_paused: bool,
    /// The last log entry that the split or merge has proposed. The split or merge continues only once that entry is applied.
    logged: LogIndex,
    /// The last entry of each of the latest chunks of moved records, if nothing else was proposed after the first of them.
    chunks: VecDeque<LogIndex>,
    /// Whether the split or merge can take its next step immediately, without waiting for an event.
    has_more: bool,
    prefetches: PrefetchState,
}

#[derive(Debug)]
enum SplitMergeJob {
    Split(Box<Split>),
    /// The right range of a merge stops serving, so that the left one can absorb it.
    Seal(MergeFreeze),
    /// The left range of a merge waits, until this deadline, for its own replicas to answer before it takes over the right range's keys.
    Absorb(Time),
    /// The leader waits until the last log entry of the split or merge is applied. It then rebuilds its state and resumes serving.
    Resume,
    /// After a split, the leader deletes the expiry index records of the keys that it gave away. After a merge or the cluster's first
    /// split, it moves the records that it has inherited under its own range id.
    Cleanup(RecordMover),
}

/// The work in a range that a split or a merge waits for.
struct InFlightWork<'a> {
    participant: &'a ParticipantState,
    /// Whether a background write or a long transaction is running. A split or merge would abort it, and therefore waits. Otherwise
    /// frequent splits and merges could keep such a write or transaction from ever finishing.
    has_long_work: bool,
}

impl SplitMergeDriver {
    /// Creates the driver for a new leader, and resumes any split or merge that the range descriptor shows as unfinished. A split that has
    /// not yet logged its split entry starts over.
    pub(super) fn new(now: Time, replica: &Replica<impl Engine>) -> SplitMergeDriver {
        let Some(shape) = replica.state().descriptor() else { return SplitMergeDriver::default() };
        let job = match &shape.phase {
            None | Some(SplitMergePhase::Dividing(_)) => None,
            Some(SplitMergePhase::Divided(_)) => {
                Some(SplitMergeJob::Cleanup(RecordMover::for_expiry_index_trim(replica.id(), shape.span.end.clone())))
            }
            Some(SplitMergePhase::Sharded(()) | SplitMergePhase::Absorbed(_)) => shape
                .inherited_records_range_id()
                .map(|annex| SplitMergeJob::Cleanup(RecordMover::for_inherited_records(replica.id(), annex))),
            Some(SplitMergePhase::Sealed(_)) => {
                Some(SplitMergeJob::Seal(MergeFreeze::Sealed(now, replica.state().applied().position)))
            }
        };
        let is_paused = shape.is_frozen_for_merge();
        SplitMergeDriver { has_more: job.is_some(), job, is_paused, ..SplitMergeDriver::default() }
    }

    #[inline]
    pub(super) fn is_paused(&self) -> bool {
        self.is_paused
    }

    #[inline]
    pub(super) fn is_splitting_or_merging(&self) -> bool {
        self.job.is_some()
    }

    #[inline]
    pub(super) fn has_more_work(&self) -> bool {
        self.has_more
    }

    /// The key at which the range is about to be split.
    pub(super) fn split_key(&self) -> Option<&bytes::Bytes> {
        if let Some(SplitMergeJob::Split(split)) = &self.job { split.split_key() } else { None }
    }

    /// Whether the leader must refuse a Prepare that needs `locks`. It does so while a split or merge waits for the transactions on those
    /// keys to end.
    pub(super) fn refuses_prepare(&self, locks: &Locks) -> bool {
        match &self.job {
            Some(SplitMergeJob::Split(split)) => split.refuses_prepare(locks),
            Some(SplitMergeJob::Seal(sealing)) => matches!(sealing, MergeFreeze::Draining { .. }),
            Some(SplitMergeJob::Absorb(_) | SplitMergeJob::Resume | SplitMergeJob::Cleanup(_)) | None => false,
        }
    }

    pub(super) fn handle_prefetch_finished(&mut self, token: Token) {
        self.prefetches.mark_finished(token);
    }

    /// Begins, advances or aborts the split or merge that `plan` describes. In a merge, the next step also depends on the other range's
    /// state. Returns true if the leader took a step.
    fn advance_plan(
        &mut self,
        plan: &Plan,
        left: Option<&LocalDescriptor>,
        activity: &InFlightWork<'_>,
        proposals: &mut Proposals,
        context: &mut Context<'_, impl Engine>,
    ) -> Result<bool, NodeError> {
        if !self.may_step(proposals, context)
            || context.replica.state().descriptor().is_some_and(|shape| shape.generation >= plan.number)
        {
            return Ok(false);
        }
        if plan.is_cancelled && self.may_abort_plan(plan.number, context) {
            tracing::info!("range {}: its split or merge is cancelled", context.replica.id());
            context.replica.state_mut().end_split_tracking();
            self.job = self.log_split_or_merge_abort(plan.number, proposals, context);
            return Ok(true);
        }
        match (plan.kind(), context.replica.id().0 == plan.left) {
            (ReshapeKind::Split, true) => Ok(self.begin_split(plan, proposals, context)),
            (ReshapeKind::Merge, true) => self.advance_merge_as_left(plan, activity, proposals, context),
            (ReshapeKind::Merge, false) => Ok(self.advance_merge_as_right(plan, left, proposals, context)),
            (ReshapeKind::Split, false) | (ReshapeKind::Allow, _) => Ok(false),
        }
    }

    /// Whether this range may still abort its split or merge on its own. The right range of a merge no longer may once it has logged that
    /// it is ready to be absorbed.
    fn may_abort_plan(&self, plan: u64, context: &Context<'_, impl Engine>) -> bool {
        let is_undecided = |shape: &LocalDescriptor| match &shape.phase {
            None => true,
            // Abort only if the running split or merge is `plan`: it may be a newer one that this node has not heard of yet.
            Some(SplitMergePhase::Dividing(child)) => *child == plan,
            Some(SplitMergePhase::Sealed(sealed)) => sealed.plan == plan && sealed.seal.is_none(),
            Some(SplitMergePhase::Divided(_) | SplitMergePhase::Sharded(()) | SplitMergePhase::Absorbed(_)) => false,
        };
        !matches!(self.job, Some(SplitMergeJob::Resume))
            && context.replica.state().descriptor().is_some_and(is_undecided)
    }

    /// Aborts a split or merge, and returns the driver's next state. The plan's number `plan` is written to the Raft log, so that later
    /// leaders do not run it again.
    fn log_split_or_merge_abort(
        &mut self,
        plan: u64,
        proposals: &mut Proposals,
        context: &mut Context<'_, impl Engine>,
    ) -> Option<SplitMergeJob> {
        proposals.propose_open_entry(context.replica);
        self.log_descriptor(
            &LocalDescriptor { generation: plan, phase: None, ..context.descriptor() },
            proposals,
            context,
        );
        self.is_paused.then_some(SplitMergeJob::Resume)
    }

    fn may_step(&self, proposals: &Proposals, context: &Context<'_, impl Engine>) -> bool {
        self.may_step_after(self.logged, proposals, context)
    }

    fn may_step_after(&self, entry: LogIndex, proposals: &Proposals, context: &Context<'_, impl Engine>) -> bool {
        context.replica.can_propose_in_term(proposals.term())
            && context.replica.state().applied().position.index >= entry
            && !self.prefetches.is_running()
    }

    /// The entry that must be applied before the next step.
    fn awaited_entry(&self) -> LogIndex {
        let moves_records = match &self.job {
            Some(SplitMergeJob::Split(split)) => split.is_copying(),
            Some(SplitMergeJob::Cleanup(mover)) => !mover.is_done(),
            _ => false,
        };
        match self.chunks.len() {
            count if count == 0 || !moves_records => self.logged,
            ..CHUNKS_IN_FLIGHT_MAX => LogIndex::default(),
            _ => self.chunks[0],
        }
    }

    fn step(
        &mut self,
        activity: &InFlightWork<'_>,
        sweeper: &mut Sweeper,
        proposals: &mut Proposals,
        context: &mut Context<'_, impl Engine>,
    ) -> Result<(), NodeError> {
        self.has_more = false;
        if !self.may_step_after(self.awaited_entry(), proposals, context) {
            return Ok(());
        }
        self.job = match self.job.take() {
            Some(SplitMergeJob::Split(split)) => Some(self.step_split(split, activity, proposals, context)?),
            Some(SplitMergeJob::Seal(sealing)) => self.step_merge_freeze(sealing, activity, proposals, context),

            Some(SplitMergeJob::Cleanup(mover)) if mover.is_done() => {
                self.log_descriptor(&LocalDescriptor { phase: None, ..context.descriptor() }, proposals, context);
                None
            }
            Some(SplitMergeJob::Cleanup(mut mover)) => {
                self.move_next_records(&mut mover, proposals, context)?;
                // Restart the expiry sweep, or it could miss moved records whose expiry time has passed.
                sweeper.rewind_expiry_cursor(0);
                Some(SplitMergeJob::Cleanup(mover))
            }
            job @ (Some(SplitMergeJob::Resume | SplitMergeJob::Absorb(_)) | None) => job,
        };
        Ok(())
    }

    /// Logs the next chunk of the records that a split or merge must move, or prefetches them if they are not in memory.
    fn move_next_records(
        &mut self,
        mover: &mut RecordMover,
        proposals: &mut Proposals,
        context: &mut Context<'_, impl Engine>,
    ) -> Result<(), ViewError> {
        let records_max = context.executor.settings().limits.moved_records_max;
        match mover.next_chunk_ops(&proposals.view(self.prefetches.next_io_mode(), context.replica), records_max) {
            Err(ViewError::NotInMemory) => {
                let mut twin = mover.clone();
                let read = move |view: &dyn dstore_kv::View| twin.next_chunk_ops(view, records_max).map(drop);
                self.prefetches.start(context.replica, context.scheduler, read);
            }
            ops => {
                self.prefetches.reset_attempts();
                self.log_moved_records(ops?, proposals, context);
            }
        }
        Ok(())
    }

    /// Logs the writes that copy, move or delete records for a split or merge. The writes may be spread over several log entries, so they
    /// are not atomic.
    fn log_moved_records(
        &mut self,
        ops: Vec<WriteOp>,
        proposals: &mut Proposals,
        context: &mut Context<'_, impl Engine>,
    ) {
        self.has_more = true;
        if ops.is_empty() {
            return;
        }
        for op in ops {
            proposals.propose_entry_if_half_full(context.replica);
            proposals.append_internal_op(context.now, op, context.replica);
        }
        proposals.propose_open_entry(context.replica);
        self.logged = context.replica.state().last_index();
        self.chunks.push_back(self.logged);
        self.chunks.drain(..self.chunks.len().saturating_sub(CHUNKS_IN_FLIGHT_MAX));
    }

    /// Adds the range's new descriptor to the current log entry, and proposes the entry.
    fn log_descriptor(
        &mut self,
        shape: &LocalDescriptor,
        proposals: &mut Proposals,
        context: &mut Context<'_, impl Engine>,
    ) {
        proposals.append_internal_op(context.now, shape.to_write_op(context.replica.id()), context.replica);
        self.propose_and_track_entry(proposals, context);
    }

    fn propose_and_track_entry(&mut self, proposals: &mut Proposals, context: &mut Context<'_, impl Engine>) {
        proposals.propose_open_entry(context.replica);
        self.logged = context.replica.state().last_index();
        self.chunks.clear();
    }

    /// Stops the range from serving requests, for a split or merge. `cancel_waiting_if_paused` later cancels the client requests that are
    /// still waiting.
    fn pause_serving(&mut self, proposals: &mut Proposals, context: &mut Context<'_, impl Engine>) {
        self.propose_and_track_entry(proposals, context);
        (self.is_paused, self.has_more) = (true, true);
    }
}

impl Leader {
    /// Begins, advances or aborts the split or merge that `plan` describes. In a merge, the next step also depends on the other range's
    /// state. Returns true if the leader took a step.
    pub(crate) fn advance_split_merge_plan(
        &mut self,
        plan: &Plan,
        left: Option<&LocalDescriptor>,
        context: &mut Context<'_, impl Engine>,
    ) -> Result<bool, NodeError> {
        let was_paused = self.reshaper.is_paused;
        let activity =
            &InFlightWork { participant: &self.participant, has_long_work: self.has_background_write_or_txn() };
        let has_stepped = self.reshaper.advance_plan(plan, left, activity, &mut self.proposals, context)?;
        self.cancel_waiting_if_paused(was_paused, context.scheduler);
        Ok(has_stepped)
    }

    /// Advances a split or a merge, at the end of an event loop iteration.
    #[inline(never)]
    pub(super) fn step_split_or_merge(&mut self, context: &mut Context<'_, impl Engine>) -> Result<(), NodeError> {
        if matches!(self.reshaper.job, Some(SplitMergeJob::Resume))
            && self.reshaper.may_step(&self.proposals, context)
            && !context.replica.state().has_unapplied()
        {
            return self.resume_after_split_merge(context);
        }
        let was_paused = self.reshaper.is_paused;
        let activity =
            &InFlightWork { participant: &self.participant, has_long_work: self.has_background_write_or_txn() };
        self.reshaper.step(activity, &mut self.sweeper, &mut self.proposals, context)?;
        self.cancel_waiting_if_paused(was_paused, context.scheduler);
        Ok(())
    }

    fn has_background_write_or_txn(&self) -> bool {
        self.long_writes.oldest_write_token().is_some() || self.concurrency.is_locked_by_long_transaction()
    }

    /// If the range has just paused for a split or merge, returns the waiting batches to the nodes that sent them. Batches that have
    /// already run still get their replies when their log entries are applied.
    fn cancel_waiting_if_paused(&mut self, was_paused: bool, scheduler: &mut Scheduler) {
        if self.reshaper.is_paused && !was_paused {
            scheduler.cancel_writes();
            self.long_writes = BackgroundWrites::default();
            self.concurrency.drop_waiters();
        }
    }

    /// Rebuilds the leader's state after a split or merge, keeping only the parts that must last for the whole Raft term.
    fn resume_after_split_merge(&mut self, context: &mut Context<'_, impl Engine>) -> Result<(), NodeError> {
        context.replica.state_mut().end_split_tracking();
        let before = std::mem::replace(
            self,
            Leader::new(context.now.mono, self.proposals.term(), context.replica, context.executor)?,
        );
        self.participant.inherit_latest_votes(before.participant);
        self.proposals.inherit_unconfirmed_results(before.proposals);
        (self.gateways, self.check) = (before.gateways, before.check);
        self.index_checker = before.index_checker;
        Ok(())
    }
}
