//! [`BackgroundWrites`]: runs writes that would stall the event loop on a background thread, one at a time.
//!
//! Only an [unsplit](super::unsplit) range does this, so the file goes with feature level 20. Elsewhere such a write is a transaction.
//!
//! Other writes continue meanwhile, so each background write is an optimistic transaction. It involves only this range, and therefore
//! commits in one phase. A large new value is first [logged in chunks](crate::eval::staged), while an in-memory lock protects the keys.
//!
//! ```text
//!  wait until the log is applied ──> run on a snapshot ──> validate the reads ──> log any chunks ──> log the commit
//!                ^                                                 │ conflict
//!                └───────────────── lock the keys <────────────────┘
//! ```
//!
//! Invariants:
//!
//! 1. The write appears to run at the moment its commit is logged. Nothing that it read may change or expire between snapshot and commit.
//! 2. Other writes cannot starve it. The second attempt locks the keys that the first one used, and the
//!    [third](LOCK_ALL_KEYS_AFTER_ATTEMPTS) locks all keys.
//! 3. Only the first write in the queue holds or requests a lock. If the lock would take long to get, a transaction coordinator reruns the
//!    write, so that the queue is not held up.
//! 4. The queue and its locks exist only in the leader's memory. After a leader change, the clients' nodes resend their requests.
//! 5. A write is cancelled when its client disconnects or is killed (`Range::cancel_connection_work`).

use std::collections::VecDeque;
use std::sync::Arc;

use dstore_kv::{Change, Meter, Outcome, ViewError};
use dstore_raft::Time;
use dstore_resp::Reply;
use dstore_storage::layout::Stamp;
use dstore_storage::{Engine, LogIndex};
use dstore_transaction::{KeySet, Locks};
use dstore_wire::{Batch, Claim, Done, Refused};

use super::proposals::Proposals;
use super::{waking, watch};
use crate::blocking::{StillBlockedReason, timeout_reply};
use crate::concurrency::{ConcurrencyManager, LockHolder, LockStatus, Validation};
use crate::context::Context;
use crate::eval::refusals::{READ_KEYS_EXPIRE_TOO_FAST, rejection_reply};
use crate::eval::staged::StagedValues;
use crate::eval::view::{IoMode, OverlayView};
use crate::eval::{
    BackgroundEvaluation, CancelOnDrop, Evaluator, encode_large_item_replies, finalize_script_calls,
    limit_exceeded_message, take_snapshot_for, to_item_result, unlimited_meter,
};
use crate::executor::Executor;
use crate::job::{BackgroundWriteResult, JobOutput, Token};
use crate::replica::tracking::ChangeAuthor;
use crate::scheduler::{ResumeAction, Scheduler, Task, WaitReason};

/// After this many failed attempts, a background write locks all keys of the range.
const LOCK_ALL_KEYS_AFTER_ATTEMPTS: u32 = 2;

/// The maximum number of attempts for a background write. A write reaches this limit if keys that it reads keep expiring before it
/// finishes, or if it keeps conflicting with other locks.
const BACKGROUND_WRITE_ATTEMPTS_MAX: u32 = 8;

/// How long the leader keeps a partly logged large value, as a multiple of the request timeout. The value is garbage collected if neither
/// its next chunk nor its commit follows in that time.
const STAGED_VALUE_TIMEOUT_FACTOR: u32 = 2;

/// The queue of write commands that are too slow for the event loop. They run on a background thread, one at a time.
#[derive(Default)]
pub(super) struct BackgroundWrites {
    /// The background writes in order. Only the first is in progress.
    queue: VecDeque<BackgroundWrite>,
    /// The phase of the first write in the queue.
    phase: Phase,
    /// The running background write sees all changes up to this timestamp. The leader checks later changes for conflicts with the write.
    since: Stamp,
}

struct BackgroundWrite {
    token: Token,
    batch: Arc<Batch>,
    /// The memory reservation for the write's reply, changes and Pub/Sub messages.
    claim: Claim,
    /// Number of failed attempts.
    tries: u32,
    /// Whether an attempt has failed on the lock of a transaction.
    has_met_lock: bool,
}

#[derive(Default)]
enum Phase {
    #[default]
    Idle,
    /// The write waits until the log is applied up to this index.
    Draining(LogIndex),
    /// The write is running on a background thread. Dropping the handle cancels the write.
    Running { _handle: CancelOnDrop },
    /// The write has been evaluated, and the leader is logging its large values in chunks. The leader logs the next chunk once that chunk
    /// is loaded and the log is applied up to the given index.
    Staging(Box<BackgroundWriteResult>, LogIndex),
}

/// What the leader must do next for the background write at the head of the queue.
pub(super) enum Step {
    /// Do nothing for now, because the background write cannot proceed yet.
    Wait,
    /// Check with [`BackgroundWrites::validate`] that the data which the write has read is unchanged.
    Validate(Box<BackgroundWriteResult>),
    /// Log the write's changes, in a new entry.
    Commit(Box<BackgroundWriteResult>),
    /// Send this reply. The write has changed nothing.
    Refuse(Done),
    /// Refuse the write for this reason, and return its request to the client's node.
    Return(Refused),
}

impl BackgroundWrites {
    /// Queues the first command or MULTI block of `task` to run on a background thread, and suspends the task meanwhile.
    pub(super) fn push(
        &mut self,
        now: Time,
        resume: ResumeAction,
        task: Task,
        executor: &Executor,
        scheduler: &mut Scheduler,
    ) {
        let (batch, claim) = (task.request.batch.clone(), executor.node_resources().replies.claim());
        let token = scheduler.park(now, task, WaitReason::LongWrite, resume);
        self.queue.push_back(BackgroundWrite { token, batch, claim, tries: 0, has_met_lock: false });
    }

    pub(super) fn oldest_write_token(&self) -> Option<Token> {
        self.queue.front().map(|write| write.token)
    }

    /// Returns the batch of commands whose first command is running as a background write, or is about to run.
    pub(super) fn running_batch(&self) -> Option<&Batch> {
        self.queue.front().filter(|_| !matches!(self.phase, Phase::Staging(..))).map(|write| &*write.batch)
    }

    pub(super) fn waits_for_memory(&self) -> bool {
        self.queue.iter().any(|write| write.claim.waits())
    }

    /// Removes a write from the queue, releases its unreplicated lock, and cancels its background job.
    pub(super) fn remove_and_unlock(
        &mut self,
        token: Token,
        concurrency: &mut ConcurrencyManager,
        scheduler: &mut Scheduler,
    ) -> Task {
        if self.oldest_write_token() == Some(token) {
            self.phase = Phase::Idle;
            concurrency.unlock(LockHolder::LongWrite(token));
        }
        self.queue.retain(|write| write.token != token);
        scheduler.take_parked(WaitReason::LongWrite, token).expect("a long write is in the table").task
    }

    /// Advances the background write at the head of the queue, and returns what the leader must do next. The write may have to wait for its
    /// lock, for memory, or for earlier log entries to be applied.
    pub(super) fn poll(
        &mut self,
        proposals: &mut Proposals,
        concurrency: &mut ConcurrencyManager,
        context: &mut Context<'_, impl Engine>,
    ) -> Result<Step, ViewError> {
        if matches!(self.phase, Phase::Idle) {
            let next = match concurrency.lock_status(LockHolder::LongWrite(self.queue[0].token)) {
                LockStatus::Waiting(Some(_)) => return Ok(Step::Return(Refused::Locked)),
                LockStatus::Waiting(None) => None,
                LockStatus::Granted(_) => self.queue[0].claim.try_grant().then_some(0),
                // A write may overtake earlier writes that wait for memory.
                LockStatus::Ended => self.queue.iter().position(|write| write.claim.try_grant()),
            };
            let Some(next) = next else { return Ok(Step::Wait) };
            self.queue.make_contiguous()[..=next].rotate_right(1);
            proposals.propose_open_entry(context.replica);
            self.since = context.replica.state().last_timestamp();
            concurrency.pin_key_change_history(self.since);
            self.phase = Phase::Draining(context.replica.state().last_index());
        }
        if let Phase::Staging(written, _) = &mut self.phase
            && let Some(load) = written.staged.portions.take_load()
        {
            let load = move || Ok(load.run().map(|()| JobOutput::Nothing)?);
            context.scheduler.spawn_job(context.replica.id(), self.queue[0].token, load);
        }
        let applied = context.replica.state().applied().position.index;
        match std::mem::take(&mut self.phase) {
            Phase::Draining(last) if last <= applied => self.start(proposals, concurrency, context),
            Phase::Staging(written, last) if last <= applied && written.staged.portions.is_loaded() => {
                Ok(Step::Validate(written))
            }
            phase => {
                self.phase = phase;
                Ok(Step::Wait)
            }
        }
    }

    /// Starts to run the first queued write on a background thread. Refuses the write instead if it is bound to fail, for example because a
    /// watched key has changed or the database is full.
    fn start(
        &mut self,
        proposals: &mut Proposals,
        concurrency: &ConcurrencyManager,
        context: &mut Context<'_, impl Engine>,
    ) -> Result<Step, ViewError> {
        let work = &self.queue[0].batch.items[0].work;
        if let Some(refusal) = context.executor.settings().oom_error(work) {
            return Ok(Step::Refuse(refusal));
        }
        let reading = (IoMode::Blocking, &unlimited_meter());
        match watch::passes_watch(context.now, work, reading, proposals, concurrency, context.replica) {
            Ok(true) => {}
            Ok(false) => return Ok(Step::Refuse(Done::Block(None))),
            Err(ViewError::NotHere) => return Ok(Step::Return(Refused::WrongRange)),
            Err(ViewError::Locked) => return Ok(Step::Return(Refused::Locked)),
            Err(error) => return Err(error),
        }
        self.phase = Phase::Running { _handle: self.queue[0].spawn(context) };
        Ok(Step::Wait)
    }

    /// Checks that the data which a background write has read is unchanged, and retries the write if not. A write that passes may log the
    /// next chunk of its large values, or commit if no chunk is left.
    pub(super) fn validate(
        &mut self,
        mut written: Box<BackgroundWriteResult>,
        proposals: &mut Proposals,
        concurrency: &mut ConcurrencyManager,
        context: &mut Context<'_, impl Engine>,
    ) -> Result<Step, ViewError> {
        self.phase = Phase::Idle;
        let (holder, write) = (LockHolder::LongWrite(self.queue[0].token), &mut self.queue[0]);
        if write.claim.waits() {
            mark!(ReplyWaitsForMemory);
            concurrency.unlock(holder);
            return Ok(Step::Wait);
        }
        let Some(Outcome { versions_used, .. }) = written.outcome else {
            return Ok(refuse_with_error(limit_exceeded_message(&write.batch.items[0].work)));
        };
        // Propose the open entry first, so that this write gets an empty log entry with a later timestamp.
        proposals.propose_open_entry(context.replica);
        let next_ms = context.replica.next_timestamp(context.now).ms();
        let is_current = write.passes_validation(&written, self.since, proposals, concurrency);
        let BackgroundWriteResult { locks, staged, expires_at_ms, stamp, .. } = &mut *written;
        if !is_current || expires_at_ms.is_some_and(|at_ms| at_ms <= next_ms) || staged.is_cleanup_due(next_ms) {
            return Ok(write.retry(written.locks, concurrency, context.executor));
        } else if staged.portions.is_empty() {
            return Ok(Step::Commit(written));
        } else if !staged.portions.has_begun() {
            concurrency.grant_to_background_write(write.token, write.locks_for_retry(locks.clone()));
        }
        mark!(LongWriteStaged);
        let changes = staged.portions.changes().expect("the portion is loaded").clone();
        staged.portions.advance();
        let mut portion = Outcome { changes, versions_used, ..Outcome::unchanged(Reply::Null) };
        proposals.append_background_write(context.now, &mut portion, *stamp, concurrency, context.replica)?;
        if matches!(portion.reply, Reply::Error(_)) {
            return Ok(Step::Refuse(Done::Reply(portion.reply)));
        }
        let timeout = STAGED_VALUE_TIMEOUT_FACTOR * context.executor.settings().limits.request_timeout;
        for op in staged.postpone_cleanup(context.replica.id(), next_ms, timeout) {
            proposals.append_internal_op(context.now, op, context.replica);
        }
        self.phase = Phase::Staging(written, context.replica.state().last_index().next());
        Ok(Step::Wait)
    }

    /// Logs the changes of the first queued write, which has passed validation, and removes the write from the queue.
    pub(super) fn commit(
        &mut self,
        written: BackgroundWriteResult,
        proposals: &mut Proposals,
        concurrency: &mut ConcurrencyManager,
        context: &mut Context<'_, impl Engine>,
    ) -> Result<(), ViewError> {
        let mut task = self.remove_and_unlock(self.queue[0].token, concurrency, context.scheduler);
        let BackgroundWriteResult { outcome, staged, script_calls, stamp, cursors, .. } = written;
        let (mut outcome, state) = (outcome.expect("it is validated"), context.replica.state());
        context.executor.scan_cursors_mut().join(cursors);
        concurrency.record_late_changes(&outcome.changes, stamp, state.last_timestamp(), state.applied().stamp);
        proposals.set_change_author(Some(ChangeAuthor::Client(task.origin())));
        let has_changed =
            proposals.append_background_write(context.now, &mut outcome, stamp, concurrency, context.replica)?;
        proposals.set_change_author(None);
        for op in staged.ops_to_cancel_cleanup().filter(|_| has_changed) {
            proposals.append_internal_op(context.now, op, context.replica);
        }
        let mut done = to_item_result(&task.batch().items[0].work, outcome.reply);
        task.script_calls = script_calls.map(|calls| finalize_script_calls(calls, &mut done));
        if StillBlockedReason::from_result(&task.batch().items[0].work, &done, false).is_some() {
            waking::block_client(task, timeout_reply(&done), proposals, concurrency, context);
        } else {
            proposals.order_pubsub_after_reply(&task, 0);
            proposals.answer_first_batch_item(task, (done, has_changed), context);
        }
        Ok(())
    }
}

impl BackgroundWrite {
    /// Evaluates the write on another thread, over a snapshot of the current data.
    fn spawn(&self, context: &mut Context<'_, impl Engine>) -> CancelOnDrop {
        mark!(LongWriteElsewhere);
        let Context { now, replica, executor, scheduler } = context;
        let (batch, work, handle) = (self.batch.clone(), &self.batch.items[0].work, CancelOnDrop::default());
        let (long, pool) = (
            BackgroundEvaluation::new(work, self.claim.clone(), &handle).with_default_read_limit(),
            executor.node_resources().clone(),
        );
        let (range, settings, now_ms) =
            (replica.id(), executor.settings().clone(), replica.corrected_wall_clock_ms(*now));
        let stamp = Stamp::next(replica.state().applied().stamp.as_u64(), now_ms);
        let (data, ownership) =
            (take_snapshot_for(work, replica.state().engine()), replica.state().ownership().cloned());
        let mut cursors = executor.scan_cursors_mut().branch(&work.cursors());
        scheduler.spawn_job(range, self.token, move || {
            let (limits, item, claim) = (&settings.limits, &batch.items[0], long.memory_reservation());
            let memory = long.new_memory_budget(pool, limits).without_deferring();
            let view = OverlayView::of_snapshot(range, &*data).restricted_to(ownership.as_deref());
            let evaluate = |meter: &Meter<'_>| {
                let mut evaluator = Evaluator::new(now_ms, &settings, &mut cursors, meter);
                (evaluator.evaluate_optimistically(&item.work, &view, stamp, Some(&memory)), meter.take_script_calls())
            };
            let ((result, read), script_calls) = long.run_metered(limits, Some(&memory), || true, evaluate);
            let expires_at_ms = read.earliest_expiry_ms();
            let (mut locks, mut staged) = (Locks::shared(read.into_keys()), StagedValues::default());
            let are_foreign =
                |changes: &[Change]| ownership.iter().any(|own| own.check_changes_in_range(changes).is_err());
            let outcome = match result {
                Ok((outcome, new)) if are_foreign(&outcome.changes) || are_foreign(&new.changes) => {
                    return Ok(JobOutput::Refused(Refused::WrongRange));
                }
                Ok((outcome, _)) if !claim.hold(outcome.reply.bytes_len()) => None,
                Ok((mut outcome, new)) => {
                    outcome.reply = encode_large_item_replies(item, outcome.reply);
                    for change in &outcome.changes {
                        locks.writes.add_change(change);
                    }
                    staged = StagedValues::new(range, new, &outcome.changes, stamp, limits, &memory)?;
                    // Keep memory only for the result; running the command may have taken much more.
                    claim.clear();
                    claim.hold(outcome_memory_bytes(&outcome)).then_some(outcome)
                }
                Err(ViewError::TooMuch) => None,
                Err(ViewError::NotHere) => return Ok(JobOutput::Refused(Refused::WrongRange)),
                Err(ViewError::Locked) => return Ok(JobOutput::Refused(Refused::Locked)),
                Err(error) => return Err(error.into()),
            };
            Ok(JobOutput::Written(Box::new(BackgroundWriteResult {
                outcome,
                staged,
                script_calls,
                stamp,
                locks,
                expires_at_ms,
                cursors,
            })))
        });
        handle
    }

    /// Whether a background write may log its next entry. The keys that it read must be unchanged since timestamp `since`, and no other
    /// lock may conflict with the write.
    fn passes_validation(
        &mut self,
        BackgroundWriteResult { outcome, locks, staged, .. }: &BackgroundWriteResult,
        since: Stamp,
        proposals: &Proposals,
        concurrency: &mut ConcurrencyManager,
    ) -> bool {
        // Do not validate between chunks of large values: the write has locked all its keys since the first chunk.
        if staged.portions.has_begun() && !staged.portions.is_empty() {
            return true;
        }
        let Validation { is_unchanged, was_locked } =
            concurrency.validate_reads_and_unlock(LockHolder::LongWrite(self.token), &locks.reads, since, &[]);
        let is_free = if staged.portions.is_empty() {
            // The commit takes no locks, but must respect those of others. As an exception, a write that held a lock may change keys that
            // are reserved for woken clients.
            let is_forbidden = outcome.as_ref().is_some_and(|outcome| concurrency.blocks_changes(&outcome.changes));
            (!is_forbidden || (was_locked && concurrency.may_lock_without_waiting(locks, was_locked)))
                && !proposals.ownership().is_some_and(|own| own.locked_keys().meets(&locks.reads))
        } else {
            concurrency.may_lock_without_waiting(locks, was_locked)
        };
        self.has_met_lock |= !is_free;
        is_free && (is_unchanged || staged.portions.has_begun())
    }

    /// Returns the locks to request for the next attempt. The write normally requests only read locks, so that transactions can still read
    /// its keys. It keeps its write locks if an earlier attempt has conflicted with a transaction's lock.
    fn locks_for_retry(&self, mut locks: Locks) -> Locks {
        if !self.has_met_lock {
            locks.reads.join(&std::mem::take(&mut locks.writes));
        }
        locks
    }

    /// Prepares to retry the write after a conflict, by requesting an unreplicated (in-memory) lock for the next attempt. `locks` holds the
    /// keys that the failed attempt read and wrote. The write gives up after `BACKGROUND_WRITE_ATTEMPTS_MAX` attempts.
    fn retry(&mut self, locks: Locks, concurrency: &mut ConcurrencyManager, executor: &Executor) -> Step {
        mark!(LongWriteAgain);
        self.claim.clear();
        self.tries += 1;
        let reads = match self.tries {
            // The write changes different keys each time, and keeps hitting read locks of transactions. Let a coordinator rerun it as a
            // transaction.
            BACKGROUND_WRITE_ATTEMPTS_MAX.. if self.has_met_lock => return Step::Return(Refused::Locked),
            BACKGROUND_WRITE_ATTEMPTS_MAX.. => return refuse_with_error(READ_KEYS_EXPIRE_TOO_FAST),
            LOCK_ALL_KEYS_AFTER_ATTEMPTS.. => KeySet::everything(),
            _ => locks.reads,
        };
        concurrency
            .request_background_write_lock(self.token, self.locks_for_retry(Locks { reads, writes: locks.writes }));
        if let LockStatus::Waiting(_) = concurrency.lock_status(LockHolder::LongWrite(self.token)) {
            // Release the reserved memory, which requests ahead in the lock queue may need.
            self.claim = executor.node_resources().replies.claim();
        }
        Step::Wait
    }
}

/// Returns the bytes of memory that a command's reply, data changes and Pub/Sub messages use.
fn outcome_memory_bytes(outcome: &Outcome) -> usize {
    let messages = outcome.messages.iter().map(|message| message.channel.len() + message.payload.len());
    outcome.reply.bytes_len() + outcome.changes.iter().map(Change::bytes_len).chain(messages).sum::<usize>()
}

fn refuse_with_error(why: &str) -> Step {
    Step::Refuse(Done::Reply(rejection_reply(why)))
}
