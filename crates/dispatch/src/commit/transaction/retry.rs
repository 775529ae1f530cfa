//! What a transaction does when an attempt is refused or makes no progress: it retries, backs off or fails.

use std::sync::Arc;
use std::time::Duration;

use dstore_range::eval::{CHANGES_TOO_LARGE, rejection_reply};
use dstore_storage::RangeId;
use dstore_transaction::messages::{Refusal, RefusalReason};
use dstore_wire::{Done, Work};

use super::{Event, IMMEDIATE_RETRIES_MAX, Phase, RETRY_BACKOFF, StallCause, Transaction};
use crate::commit::context::Context;
use crate::commit::locking::LockWait;

/// An attempt is expected to commit within so many times the time that it has taken so far.
const ATTEMPT_TIME_FACTOR: u32 = 4;

impl Transaction {
    /// Retries in a way that suits the refusal, such as with locks after a conflict. Fails the transaction if a retry cannot help.
    pub(in crate::commit) fn retry(&mut self, refusal: Refusal, context: &mut Context<'_>) {
        match refusal.why {
            Some(RefusalReason::Stalled(range)) => {
                self.was_revoked = context.outbox.ranges.participant(RangeId(range)).is_some();
                self.emit(Event::Obstructed(StallCause::Range(RangeId(range))))
            }
            Some(RefusalReason::WatchedKeyChanged(())) => self.handle_failed_watch(context),
            Some(RefusalReason::TooLarge(())) if !std::mem::replace(&mut self.must_defer, true) => {
                self.retry(Refusal::default(), context)
            }
            Some(RefusalReason::TooLarge(())) => self.fail_for_size(),
            Some(RefusalReason::OverQuota(quota_state)) => {
                self.quota_state = self.quota_state.join(&quota_state);
                self.begin_attempt(context);
            }
            Some(RefusalReason::Overtaken(())) => {
                self.evaluation
                    .iter()
                    .for_each(|evaluation| self.locking.lock_whole_ranges(evaluation, &context.outbox));
                self.report_aborted_attempt(Refusal::default(), context);
            }
            Some(RefusalReason::Busy(range)) => {
                mark!(TransactionBusy);
                // Retry with locks to avoid starving: an overloaded leader still accepts a Prepare from a lock holder.
                self.evaluation
                    .iter()
                    .for_each(|evaluation| self.locking.add_wanted_locks(evaluation, &context.outbox));
                self.emit(Event::Obstructed(StallCause::Busy(RangeId(range))));
            }
            Some(RefusalReason::InDoubt(in_doubt)) => {
                mark!(TransactionInDoubt);
                self.emit(Event::Obstructed(StallCause::InDoubt(in_doubt)));
            }
            // Retry as after a conflict. Callers that expect `Observed`, `Dismissed` or `Unread` handle those reasons themselves.
            None | Some(RefusalReason::Observed(()) | RefusalReason::Dismissed(_) | RefusalReason::Unread(())) => {
                mark!(TransactionHolds);
                self.evaluation
                    .iter()
                    .for_each(|evaluation| self.locking.add_wanted_locks(evaluation, &context.outbox));
                self.log_locks_if_keys_expire(context);
                self.conflicts += 1;
                if self.conflicts < IMMEDIATE_RETRIES_MAX && context.now < self.deadline {
                    self.begin_attempt(context)
                } else {
                    self.emit(Event::Obstructed(StallCause::Conflicts))
                }
            }
        }
    }

    /// Fails a transaction with a change that no log entry can hold.
    pub(super) fn fail_for_size(&mut self) {
        self.emit(Event::Failed(Done::Reply(rejection_reply(CHANGES_TOO_LARGE))));
    }

    /// Has the locks of all further attempts logged if the transaction writes, and has read a key that may expire before it can commit.
    /// Returns true if they were not logged so far.
    pub(super) fn log_locks_if_keys_expire(&mut self, context: &Context<'_>) -> bool {
        let expires_in = self.evaluation.as_ref().and_then(|evaluation| evaluation.read_keys_expire_in);
        let took = context.now.since(self.before_evaluation.0) + Duration::from_millis(1);
        expires_in.is_some_and(|time| time <= ATTEMPT_TIME_FACTOR * took) && self.locking.log_locks()
    }

    /// Fails a MULTI whose watched key has changed. With KV.ONCE, an earlier copy of the MULTI may have changed it after this evaluation.
    /// So one more attempt looks for the receipt, and runs nothing.
    fn handle_failed_watch(&mut self, context: &mut Context<'_>) {
        if self.first_item().work.once().is_none() {
            return self.emit(Event::Failed(Done::Block(None)));
        }
        let mut item = self.first_item().clone();
        if let Work::Block { commands, .. } = &mut item.work
            && let Some(once) = &mut commands[0].once
        {
            Arc::make_mut(once).has_failed_watch = true;
        }
        self.work = self.work.with_items(vec![item]);
        self.begin_attempt(context);
    }

    /// Ends the attempt, and begins the next one after a delay.
    pub(in crate::commit) fn back_off(&mut self, obstacle: StallCause, context: &mut Context<'_>) {
        self.end(context);
        self.phase = Phase::Backoff;
        self.obstacle = obstacle;
        self.timer = context.now + RETRY_BACKOFF;
        if self.needs_down_range(context) {
            self.time_out(context);
        }
    }

    pub(in crate::commit) fn handle_timeout(&mut self, context: &mut Context<'_>) {
        self.timer = context.now + context.interval;
        if self.awaits_evaluation() || matches!(self.phase, Phase::CollectingKeys) {
            self.extend_deadline(context);
        }
        self.extend_commit_deadline(context);
        let is_late = context.now >= self.deadline;
        match &self.phase {
            // Committed but slow to apply: reply now, even though CLIENT TRACKING invalidations will then follow the reply.
            Phase::Voting(id) if context.commits.is_committed(*id) && !self.changes_metadata => {
                self.handle_vote(*id, Ok(()), context)
            }
            Phase::Voting(_) if is_late => self.emit(Event::Lost),
            Phase::Validating { pending, .. } if !pending.is_empty() => {
                self.emit(Event::Obstructed(StallCause::Range(pending[0].range)))
            }
            _ if is_late => self.time_out(context),
            Phase::Backoff => self.begin_attempt(context),
            Phase::Idle => self.emit(Event::Timeout),
            // While all ranges are slow, every replica lags. A batch then waits until it counts as slow.
            &Phase::Locking(LockWait::Replica(range))
                if (!self.locking.is_for_cross_range_batch() || !context.are_votes_slow())
                    && self.locking.should_unlock_after_wait(range, &mut context.outbox) =>
            {
                self.emit(Event::Lagged)
            }
            // Stuck commands give up their locks. Long-running ones keep them, except a metadata change, whose locks block everyone.
            &Phase::Evaluating { is_long }
                if (!is_long || self.changes_metadata) && self.is_evaluation_stuck(context) =>
            {
                self.stuck_evaluations += 1;
                self.locking.release(&[], &mut context.outbox);
            }
            Phase::Locking(_) | Phase::Staging(_) => {
                if !self.locking.renew(&mut context.outbox) {
                    self.begin_attempt(context);
                } else if matches!(self.phase, Phase::Staging(_)) {
                    self.stage_next_chunk(context);
                }
            }
            Phase::Evaluating { .. } => _ = self.locking.renew(&mut context.outbox),
            Phase::CollectingKeys | Phase::Validating { .. } | Phase::Voting(_) | Phase::Ended => {}
        }
    }

    /// Whether the commands have run too long under locks. The limit doubles each time, so that a slow transaction eventually finishes.
    fn is_evaluation_stuck(&self, context: &Context<'_>) -> bool {
        let patience = context.election_timeout.saturating_mul(2u32.saturating_pow(self.stuck_evaluations));
        self.locking.lock_request_number() != 0 && context.now.since(self.before_evaluation.0) >= patience
    }
}
