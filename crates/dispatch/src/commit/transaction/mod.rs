//! [`Transaction`]: executes commands whose keys lie in several ranges, and commits their writes atomically, retrying as needed.
//!
//! ```text
//!  Locking ──> Evaluating ──> Validating, or Voting ──> confirmed
//!     ^
//!     └── Backoff <── a conflict, or a leader is gone
//! ```
//!
//! The first attempt usually takes no locks; a retry after a conflict does. Very many changes are logged (`Staging`) before `Voting`.
//!
//! This state machine sends no replies. At each decision it emits an [`Event`] to its [driver](super::clients), the request-specific code
//! that chooses the next step. A driver may also leave it `Idle`, and talk to the leaders itself.

mod deadline;
mod frozen;
pub(crate) mod named_keys;
mod retry;
mod status;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dstore_raft::Time;
use dstore_resp::Reply;
use dstore_storage::RangeId;
use dstore_transaction::messages::batch::Reserved;
use dstore_transaction::messages::{
    Action, Id, InDoubt, Part, Participant, QuotaState, Refusal, RefusalReason, Subject, TransactionName, Verdict,
};
use dstore_transaction::{KeySet, Locks};
use dstore_wire::{Batch, Done, Item, Told};

use super::context::Context;
use super::locking::{LockWait, TransactionLocks};
use super::outbox::Output;
use super::staging::LargeValueStaging;
use crate::evaluation::{Evaluation, EvaluationRequest, EvaluationStatus, Regroup};

/// The delay of the next attempt while a range or a key is unavailable.
const RETRY_BACKOFF: Duration = Duration::from_millis(20);

/// After this many conflicts, each retry is delayed by `RETRY_BACKOFF`, and progress no longer extends the timeout.
const IMMEDIATE_RETRIES_MAX: u32 = 8;

#[derive(Debug)]
enum Phase {
    Backoff,
    /// Another thread collects the keys that very many arguments name.
    CollectingKeys,
    Locking(LockWait),
    /// The transaction's commands are executing. `is_long` is true once they run on a background thread against a snapshot.
    Evaluating {
        is_long: bool,
    },
    Staging(LargeValueStaging),
    /// The leaders are checking that the transaction's reads are still valid. A background read that holds locks enters this phase while
    /// its commands are still running.
    Validating {
        id: Id,
        pending: Vec<Participant>,
    },
    Voting(Id),
    /// No attempt is running, for example because the client is blocked. Answers and timeouts go to the transaction's owner as events.
    Idle,
    Ended,
}

/// What a transaction reports to its driver. "Next" names the method that the driver usually calls in response.
#[derive(Debug)]
pub(super) enum Event {
    /// A new attempt to run the transaction has begun. Next: [`Transaction::advance_locks`].
    Begun,
    /// The leader has locked only some of the keys, because other transactions hold the rest. Next: [`Transaction::handle_verdict`].
    Reserved(RangeId, Reserved),
    /// The attempt has its locks. Next: [`Transaction::begin_evaluation`].
    Locked,
    /// The commands have executed. Next: [`Transaction::precheck_evaluation`].
    Evaluated(Box<Evaluation>),
    /// The batched requests cannot run in one transaction, and must be grouped into new batches.
    Regroup(Regroup),
    /// The users have changed since the request was admitted. Its gateway must admit it again.
    Readmit,
    /// No conflict is known, and all participants have a leader. Next: [`Transaction::send_prepare_or_validate`].
    Checked(Box<Evaluation>, Vec<Participant>),
    /// All leaders have voted Yes. Next: [`Transaction::finish_and_take_evaluation`].
    Confirmed { has_written: bool },
    /// A range's leader has refused this attempt of the transaction, or this node knows that a leader would. Next: [`Transaction::retry`].
    Refused(Refusal),
    /// The transaction cannot proceed, because a range or a key that it needs is unavailable. Next: [`Transaction::back_off`].
    Obstructed(StallCause),
    /// The transaction has waited too long for a replica on this node to catch up with its leader. Next: [`Transaction::back_off`].
    Lagged,
    /// A range has split or merged. If `is_void` is set, the current attempt is no longer valid, and the driver usually starts over with
    /// [`Transaction::begin_attempt`].
    Reshaped { is_void: bool },
    /// The transaction has failed without changing anything, and this is its reply.
    Failed(Done),
    /// The votes did not arrive before the deadline, so the outcome is ambiguous.
    Lost,
    /// A range's leader has sent an answer while no attempt was running (`Phase::Idle`).
    Answer(Subject, Verdict),
    /// A local replica has applied more log entries. Only an idle transaction emits this event.
    Applied,
    /// The transaction's timer has expired. Only an idle transaction emits this event.
    Timeout,
}

/// Why a transaction has not made progress lately.
#[derive(Debug)]
pub(super) enum StallCause {
    Range(RangeId),
    Busy(RangeId),
    InDoubt(InDoubt),
    Replicas,
    Conflicts,
    Prepared,
    Queue,
}

/// The coordinator's state machine for one transaction across ranges.
#[derive(Debug)]
pub(super) struct Transaction {
    /// The commands to run. If several requests share this transaction, these are only the first request's commands.
    pub(super) work: Arc<Batch>,
    phase: Phase,
    event: Option<Event>,
    pub(super) locking: TransactionLocks,
    /// The results, reads and writes of this attempt, once its commands have executed.
    pub(super) evaluation: Option<Box<Evaluation>>,
    /// The key versions that leaders have reported for a WATCH.
    versions: BTreeMap<Bytes, u64>,
    /// How many times the transaction has released its locks because its commands took too long to execute.
    stuck_evaluations: u32,
    /// Whether the commands are known to be too long for the event loop.
    is_long: bool,
    /// Whether the next attempt must first add the [keys in the arguments](named_keys) to its locks.
    must_lock_named_keys: bool,
    /// Whether a leader has found that the changes exceed an entry, together with the records that it derives from them.
    must_defer: bool,
    quota_state: QuotaState,
    conflicts: u32,
    obstacle: StallCause,
    /// When the transaction times out. Progress extends the deadline.
    deadline: Time,
    /// When the commands of the current attempt began to execute, and what the transaction's deadline was at that time.
    before_evaluation: (Time, Time),
    /// The timestamp at which the leaders validate the snapshot of a background read.
    frozen_at: u64,
    /// The scripts, functions and index definitions that earlier attempts have read. Validating a background read checks these too.
    used_code: KeySet,
    /// Whether the commands, when they last ran, changed scripts, functions, indexes, users or settings.
    changes_metadata: bool,
    /// Whether the transaction's client has closed its sending side.
    is_half_closed: bool,
    /// Whether an earlier attempt was aborted because a range voted too late. The next attempt then waits longer for the votes.
    was_revoked: bool,
    /// When [`Transaction::handle_timeout`] is due.
    pub(super) timer: Time,
}

impl Transaction {
    pub(super) fn new(work: Arc<Batch>, locking: TransactionLocks, deadline: Time) -> Transaction {
        Transaction {
            work,
            locking,
            deadline,
            phase: Phase::Backoff,
            event: None,
            evaluation: None,
            versions: BTreeMap::new(),
            stuck_evaluations: 0,
            is_long: false,
            must_lock_named_keys: false,
            must_defer: false,
            quota_state: QuotaState::default(),
            conflicts: 0,
            obstacle: StallCause::Conflicts,
            before_evaluation: Default::default(),
            frozen_at: 0,
            used_code: KeySet::default(),
            changes_metadata: false,
            is_half_closed: false,
            was_revoked: false,
            timer: Time::default(),
        }
    }

    pub(super) fn name(&self) -> TransactionName {
        self.locking.transaction_name()
    }

    /// Stores an event for `poll_event` to return. Panics if the previous event has not been taken.
    fn emit(&mut self, event: Event) {
        let untaken = self.event.replace(event);
        assert!(untaken.is_none(), "the client has not taken {untaken:?}");
    }

    pub(super) fn poll_event(&mut self) -> Option<Event> {
        self.event.take()
    }

    pub(super) fn has_ended(&self) -> bool {
        matches!(self.phase, Phase::Ended)
    }

    fn first_item(&self) -> &Item {
        &self.work.items[0]
    }

    pub(super) fn awaits_evaluation(&self) -> bool {
        matches!(self.phase, Phase::Evaluating { .. } | Phase::Validating { .. }) && self.evaluation.is_none()
    }

    /// Whether the transaction is backing off or taking locks, and so has yet to execute the commands of its next attempt.
    pub(super) fn is_between_attempts(&self) -> bool {
        matches!(self.phase, Phase::Backoff | Phase::Locking(_))
    }

    /// Whether the transaction is a batch that waits for its try-locks. Its records are fetched meanwhile.
    pub(super) fn is_reserving(&self) -> bool {
        matches!(self.phase, Phase::Locking(_)) && self.locking.is_try_lock()
    }

    /// Whether the transaction has sent its Prepare messages and awaits the votes. From then on, it may commit even if this node fails.
    pub(super) fn is_voting(&self) -> bool {
        matches!(self.phase, Phase::Voting(_))
    }

    pub(super) fn is_idle(&self) -> bool {
        matches!(self.phase, Phase::Idle)
    }

    /// Pauses the transaction, so that its `TransactionDriver` handles replies and timeouts instead. A timeout error names `obstacle`.
    pub(super) fn go_idle(&mut self, obstacle: Option<StallCause>) {
        self.phase = Phase::Idle;
        if let Some(obstacle) = obstacle {
            self.obstacle = obstacle;
        }
    }

    /// Whether the transaction is in its locking phase, and waits for a local replica to apply more log entries.
    pub(super) fn awaits_local_replica(&self) -> bool {
        matches!(self.phase, Phase::Locking(LockWait::Replica(_)))
    }

    /// Resumes the transaction after a local replica has applied entries.
    pub(super) fn handle_entries_applied(&mut self, context: &mut Context<'_>) {
        if self.is_idle() { self.emit(Event::Applied) } else { self.advance_locks(context) }
    }

    /// Handles a split or merge of `range`. This may invalidate the attempt, since the leader drops all locks and wait queue entries.
    pub(super) fn handle_split_or_merge(&mut self, range: RangeId) {
        let is_void = match &self.phase {
            Phase::Backoff | Phase::CollectingKeys | Phase::Voting(_) | Phase::Ended => false,
            Phase::Validating { pending, .. } => pending.iter().any(|participant| participant.range == range),
            Phase::Locking(_) | Phase::Evaluating { .. } | Phase::Staging(_) | Phase::Idle => {
                self.locking.involves_range(range)
            }
        };
        self.emit(Event::Reshaped { is_void });
    }

    /// Resets the conflict count, so that the next attempts do not back off.
    pub(super) fn reset_conflict_count(&mut self) {
        self.conflicts = 0;
    }

    pub(super) fn begin_attempt(&mut self, context: &mut Context<'_>) {
        self.end_attempt(context);
        self.timer = context.now + context.interval;
        self.emit(Event::Begun);
    }

    /// Requests the next lock, or emits `Event::Locked` once all are held.
    pub(super) fn advance_locks(&mut self, context: &mut Context<'_>) {
        if std::mem::take(&mut self.must_lock_named_keys) {
            return self.collect_named_keys(context);
        }
        match self.locking.request_next_locks(&mut context.outbox) {
            Some(LockWait::Leader(range)) => self.emit(Event::Obstructed(StallCause::Range(range))),
            Some(awaits @ LockWait::Grant(range)) => {
                (self.phase, self.obstacle) = (Phase::Locking(awaits), StallCause::Range(range))
            }
            Some(awaits @ LockWait::Replica(_)) => {
                (self.phase, self.obstacle) = (Phase::Locking(awaits), StallCause::Replicas)
            }
            None => self.emit(Event::Locked),
        }
    }

    /// Builds the request to execute this transaction's commands, unbatched, under the current locks.
    pub(super) fn evaluation_request(&self, now: Time) -> EvaluationRequest {
        EvaluationRequest {
            name: self.name(),
            batch: self.work.clone(),
            members: None,
            forwarded: None,
            is_long: self.is_long,
            must_defer: self.must_defer,
            date_ms: self.locking.fastest_leader_clock_ms(now),
            quota_state: self.quota_state.clone(),
            at_least: self.locking.last_change_timestamps(),
            snapshot: None,
        }
    }

    pub(super) fn begin_evaluation(&mut self, request: EvaluationRequest, context: &mut Context<'_>) {
        self.phase = Phase::Evaluating { is_long: false };
        self.evaluation = None;
        self.before_evaluation = (context.now, self.deadline);
        context.outbox.outputs.push_back(Output::Evaluate(request));
    }

    pub(super) fn handle_evaluation_result(&mut self, evaluated: EvaluationStatus, context: &mut Context<'_>) {
        let is_validated = matches!(self.phase, Phase::Validating { .. });
        match evaluated {
            _ if !self.awaits_evaluation() => {}
            EvaluationStatus::Refused(error) => self.emit(Event::Failed(error)),
            EvaluationStatus::Readmit => self.emit(Event::Readmit),
            EvaluationStatus::Regroup(how) => self.emit(Event::Regroup(how)),
            EvaluationStatus::Unavailable => self.emit(Event::Obstructed(StallCause::Replicas)),
            EvaluationStatus::Unreachable(range) => {
                // Waiting for a silent leader is not progress, so restore the earlier deadline, unless the commands ran for long.
                let (began, deadline) = self.before_evaluation;
                if context.now.since(began) < context.election_timeout * 2 {
                    self.deadline = self.deadline.min(deadline);
                } else {
                    self.conflicts += 1;
                }
                self.emit(Event::Obstructed(StallCause::Range(range)))
            }
            // While it waits, it gives up its locks like any evaluation that is stuck.
            EvaluationStatus::Requeued if !is_validated => self.phase = Phase::Evaluating { is_long: false },
            EvaluationStatus::Requeued => {}
            // The commands have restarted on a new snapshot, which the leaders have not validated.
            EvaluationStatus::Frozen(_) if is_validated => self.phase = Phase::Evaluating { is_long: true },
            // Start over: the transaction released its locks while waiting for a background thread, and would conflict again without them.
            EvaluationStatus::Frozen(_)
                if matches!(self.phase, Phase::Evaluating { is_long: false })
                    && self.locking.lock_request_number() == 0
                    && !self.locking.wanted_locks().is_empty() =>
            {
                self.begin_attempt(context)
            }
            EvaluationStatus::Frozen(_) if self.is_unlocked_long_write() => {
                self.expect_long_work();
                self.begin_attempt(context)
            }
            EvaluationStatus::Frozen(assumptions) => {
                self.phase = Phase::Evaluating { is_long: true };
                self.validate_snapshot_and_unlock(&assumptions, context);
                // Renewing marks the locks as long-running, which makes splits and merges wait for them.
                self.locking.renew(&mut context.outbox);
            }
            EvaluationStatus::Done(evaluation)
                if is_validated
                    && evaluation.is_read_only_at(self.frozen_at)
                    && self.locking.wanted_locks_cover(&evaluation)
                    && self.used_code.covers(&evaluation.used_code) =>
            {
                self.evaluation = Some(evaluation);
                self.emit_validated_if_complete();
            }
            EvaluationStatus::Done(evaluation) => {
                self.used_code.join(&evaluation.used_code);
                self.emit(Event::Evaluated(evaluation));
            }
        }
    }

    /// Checks, before asking the range leaders to vote, that all of the transaction's ranges have a leader and that no conflict is known.
    /// Any large values are replicated first.
    pub(super) fn precheck_evaluation(&mut self, mut evaluation: Box<Evaluation>, context: &mut Context<'_>) {
        let participants = evaluation.parts.keys().map(|range| context.outbox.ranges.participant(*range).ok_or(*range));
        let participants: Vec<Participant> = match participants.collect() {
            Ok(participants) => participants,
            Err(range) => return self.emit(Event::Obstructed(StallCause::Range(range))),
        };
        self.locking.keep_wait_queue_priority(&evaluation, &mut context.outbox);
        if evaluation.staged.is_some() {
            return self.begin_staging_large_values(evaluation, context);
        }
        let lock_number = self.locking.lock_request_number();
        // A metadata change locks first, to check that all leaders answer. If stuck, it would block all later ones.
        let locks_all = evaluation.parts.values().any(|(_, part)| part.assumptions.changes_metadata);
        self.changes_metadata = locks_all;
        if let Some(keys) =
            self.predicted_conflict(&mut evaluation, context).or((lock_number == 0 && locks_all).then(Vec::new))
        {
            self.evaluation = Some(evaluation);
            return self.report_aborted_attempt(Refusal { why: None, keys }, context);
        }
        self.locking.release(&participants, &mut context.outbox);
        // For metadata changes, flushes and CLIENT TRACKING, reply only after the commit is applied: nodes read users and settings without
        // checking locks, and send invalidations on apply.
        let flushes = evaluation.parts.values().any(|(locks, _)| !locks.writes.spans().is_empty());
        evaluation.set_await_and_wakeup_flags(locks_all || flushes || self.work.is_tracking(), false);
        for (_, part) in evaluation.parts.values_mut() {
            part.lock_number = lock_number;
        }
        self.emit(Event::Checked(evaluation, participants));
    }

    /// Sends each participant its reads and writes: in a Prepare if the transaction writes, else in a Validate.
    pub(super) fn send_prepare_or_validate(
        &mut self,
        mut evaluation: Box<Evaluation>,
        participants: Vec<Participant>,
        context: &mut Context<'_>,
    ) {
        if evaluation.has_writes() {
            let timeout = context.election_timeout + context.request_timeout / 2 * self.was_revoked.into();
            self.phase = Phase::Voting(context.commits.prepare(
                context.now,
                (self.name(), timeout, context.timeout_extension()),
                participants,
                &mut evaluation,
                &mut context.outbox,
            ));
        } else {
            self.validate(participants, evaluation.parts.values_mut().map(|(_, part)| std::mem::take(part)), context);
        }
        self.evaluation = Some(evaluation);
    }

    /// Checks for a conflict that this node already knows of, without asking the range leaders. Returns `None` if there is none. Otherwise
    /// returns the keys known to conflict, which may be an empty list.
    fn predicted_conflict(&self, evaluation: &mut Evaluation, context: &Context<'_>) -> Option<Vec<Bytes>> {
        // Skip the ranges where this transaction has locks: a conflict that this node still sees there may already be over.
        let is_unlocked = |range: &RangeId| match self.locking.is_for_cross_range_batch() {
            true => !self.locking.has_requested_lock_or_wait(*range),
            false => self.locking.lock_request_number() == 0,
        };
        let unlocked = evaluation.parts.iter().filter(|(range, _)| is_unlocked(range)).map(|(_, (locks, _))| locks);
        let mut conflicting = unlocked.filter(|locks| context.commits.any_conflicts_with(locks)).peekable();
        (conflicting.peek().is_some() || evaluation.locked_ranges.iter().any(is_unlocked)).then(|| {
            let own = conflicting.flat_map(|locks| context.commits.conflicting_keys(locks));
            own.chain(std::mem::take(&mut evaluation.locked_keys)).collect()
        })
    }

    /// Starts replicating the transaction's large values ahead of its commit. Aborts the attempt if it lacks locks, because only locks keep
    /// these values from being garbage collected.
    fn begin_staging_large_values(&mut self, mut evaluation: Box<Evaluation>, context: &mut Context<'_>) {
        let is_locked = self.locking.lock_request_number() != 0 && self.locking.wanted_locks_cover(&evaluation);
        let staged = evaluation.staged.take().filter(|staged| !staged.portions.is_empty() && is_locked);
        (self.evaluation, self.is_long) = (Some(evaluation), true);
        // Staging is in vain if a key expires before the Prepare.
        let staged = staged.filter(|_| !self.log_locks_if_keys_expire(context));
        let Some(staged) = staged else { return self.report_aborted_attempt(Refusal::default(), context) };
        self.phase = Phase::Staging(LargeValueStaging::new(staged));
        self.stage_next_chunk(context);
    }

    /// Sends the next chunk of the large values, if it is due. After the last chunk, continues with the commit.
    pub(super) fn stage_next_chunk(&mut self, context: &mut Context<'_>) {
        let Phase::Staging(staging) = &mut self.phase else { return };
        let Some(evaluation) = self.evaluation.take() else { return };
        let Some(range) = staging.current_chunk_range() else { return self.precheck_evaluation(evaluation, context) };
        if !staging.ensure_chunk_loaded(self.locking.transaction_name(), &mut context.outbox) {
            self.deadline = self.deadline.max(context.now + context.request_timeout);
        } else if staging.current_chunk_bytes() > context.entry_bytes_max {
            return self.fail_for_size();
        }
        staging.send_chunk_if_due(
            context.now,
            context.election_timeout,
            &evaluation,
            &self.locking,
            &mut context.outbox,
        );
        (self.evaluation, self.obstacle) = (Some(evaluation), StallCause::Range(range));
    }

    /// Retries a lock request or a chunk of a large value after `RETRY_BACKOFF`, because an overloaded leader has refused it.
    fn defer_resend(&mut self, range: RangeId, context: &mut Context<'_>) {
        mark!(TransactionBusy);
        (self.obstacle, self.timer) = (StallCause::Busy(range), self.timer.min(context.now + RETRY_BACKOFF));
        match &mut self.phase {
            Phase::Staging(staging) => staging.defer_resend(self.timer),
            _ => self.locking.handle_range_busy(range, &mut context.outbox),
        }
    }

    fn validate(
        &mut self,
        participants: Vec<Participant>,
        parts: impl IntoIterator<Item = Part>,
        context: &mut Context<'_>,
    ) {
        let id = context.outbox.next_transaction_id();
        for (participant, part) in participants.iter().zip(parts) {
            context.outbox.send(*participant, (id, self.name()), Action::Validate(part.into()));
        }
        // If a message is lost, this timer repeats the attempt.
        (self.phase, self.timer) =
            (Phase::Validating { id, pending: participants }, context.now + context.election_timeout);
    }

    /// Handles a range leader's answer, and ignores answers to earlier attempts. An idle transaction only emits `Event::Answer`.
    pub(super) fn handle_answer(&mut self, subject: Subject, verdict: Verdict, context: &mut Context<'_>) {
        let is_expected = match &self.phase {
            Phase::Validating { id, pending } => {
                *id == subject.id && pending.iter().any(|participant| participant.range == subject.range)
            }
            Phase::Locking(_) | Phase::Staging(_) => self.locking.matches_answer(subject),
            Phase::Idle => return self.emit(Event::Answer(subject, verdict)),
            Phase::Backoff | Phase::CollectingKeys | Phase::Evaluating { .. } | Phase::Voting(_) | Phase::Ended => {
                false
            }
        };
        if is_expected {
            self.handle_verdict(subject.range, verdict, context);
        }
    }

    /// Handles a leader's answer that is known to belong to the current attempt.
    pub(super) fn handle_verdict(&mut self, range: RangeId, verdict: Verdict, context: &mut Context<'_>) {
        match (verdict, &mut self.phase) {
            (Verdict::Yes(versions), Phase::Validating { pending, .. }) => {
                pending.retain(|participant| participant.range != range);
                self.versions.extend(versions.keys.into_iter().filter_map(|key| Some((key.name, key.version?))));
                self.emit_validated_if_complete();
            }
            (Verdict::Granted(grant), Phase::Locking(_) | Phase::Idle) => {
                self.locking.record_grant(context.now, range, grant);
                if self.locking.record_locking_progress() {
                    self.extend_deadline(context);
                }
                self.advance_locks(context);
            }
            (Verdict::Reserved(reserved), Phase::Locking(_)) => self.emit(Event::Reserved(range, reserved)),
            (Verdict::Staged(count), Phase::Staging(staging)) => {
                if staging.handle_chunks_logged(range, count) {
                    self.deadline = self.deadline.max(context.now + context.request_timeout);
                    self.stage_next_chunk(context);
                }
            }
            (Verdict::No(Refusal { why: Some(RefusalReason::Busy(_)), .. }), Phase::Locking(_) | Phase::Staging(_)) => {
                self.defer_resend(range, context)
            }
            (Verdict::Waiting(()), Phase::Locking(_)) => self.handle_lock_queued(range, context),
            (Verdict::Waiting(()), _) => self.extend_deadline(context),
            (Verdict::No(refusal), _) => self.report_aborted_attempt(refusal, context),
            (Verdict::NotLeader(()), _) => self.emit(Event::Obstructed(StallCause::Range(range))),
            (Verdict::Yes(_) | Verdict::Granted(_) | Verdict::Finished(()) | Verdict::Forgotten(()), _) => {}
            (Verdict::Staged(_) | Verdict::Replies(_), _) => {}
            (Verdict::Confirmed(()) | Verdict::Reserved(_), _) => {}
        }
    }

    fn emit_validated_if_complete(&mut self) {
        if matches!(&self.phase, Phase::Validating { pending, .. } if pending.is_empty()) && self.evaluation.is_some() {
            self.emit(Event::Confirmed { has_written: false });
        }
    }

    /// Handles the outcome of the vote: commit, or a participant's refusal.
    pub(super) fn handle_vote(&mut self, id: Id, vote: Result<(), Refusal>, context: &mut Context<'_>) {
        match vote {
            _ if !matches!(self.phase, Phase::Voting(own) if own == id) => {}
            Err(refusal) => self.report_aborted_attempt(refusal, context),
            Ok(()) => self.emit(Event::Confirmed { has_written: true }),
        }
    }

    /// Emits `Event::Refused` for an aborted attempt, and increments the conflict counter if a conflict caused the abort.
    fn report_aborted_attempt(&mut self, refusal: Refusal, context: &mut Context<'_>) {
        context.counts.conflicts += u64::from(refusal.why.is_none());
        self.emit(Event::Refused(refusal));
    }

    pub(super) fn fail(&mut self, error: &str) {
        self.emit(Event::Failed(Done::Reply(Reply::error(error.to_owned()))));
    }

    /// Ends a successful transaction, and returns the result of running its commands. `requests` is used only for statistics.
    pub(super) fn finish_and_take_evaluation<'a>(
        &mut self,
        has_written: bool,
        requests: impl ExactSizeIterator<Item = &'a Batch>,
        context: &mut Context<'_>,
    ) -> Box<Evaluation> {
        let mut evaluation = self.evaluation.take().expect("it was confirmed");
        self.phase = Phase::Ended;
        self.end(context);
        let count = if has_written { &mut context.counts.commits } else { &mut context.counts.reads };
        *count += requests.len() as u64;
        if let Some((first, last)) = &evaluation.ends {
            let counted =
                |locks: &Locks| if locks.writes.is_empty() { &locks.reads } else { &locks.writes }.keys().count();
            let keys = evaluation.parts.values().map(|(locks, _)| counted(locks)).sum();
            context.crossings.record_requests((first, last), requests, keys, &context.outbox);
        }
        context
            .outbox
            .outputs
            .extend(evaluation.messages.drain(..).map(|message| Output::Tell(Told::Message(message.into()))));
        evaluation
    }

    /// The version that a leader has reported for a key of a WATCH.
    pub(super) fn watched_version(&self, name: &[u8]) -> Option<u64> {
        self.versions.get(name).copied()
    }

    /// Ends the current attempt. A woken blocking command also gives up its priority over the other blocked clients.
    pub(super) fn end(&mut self, context: &mut Context<'_>) {
        self.end_attempt(context);
        self.locking.release_wait_queue_priority(&mut context.outbox);
    }

    /// Ends the current attempt: cancels its commands if they are still running, discards their results, and releases its locks.
    fn end_attempt(&mut self, context: &mut Context<'_>) {
        if self.awaits_evaluation() || self.is_reserving() {
            let name = self.name();
            context
                .outbox
                .outputs
                .retain(|output| !matches!(output, Output::Evaluate(evaluation) if evaluation.name == name));
            context.outbox.outputs.push_back(Output::CancelEvaluation(name));
        }
        self.locking.release(&[], &mut context.outbox);
        (self.phase, self.evaluation) = (Phase::Ended, None);
    }
}
