//! Writes that are too long for the loop: another thread evaluates them while other work continues.
//!
//! ```text
//!  a piece of work that writes ── too much for the loop ──> what is logged before it is applied ──> the data is frozen ──> Output::Read
//!                                                                                                                            │
//!    its changes are logged <── nothing that it read was changed meanwhile <── handle_read <── evaluated over it, elsewhere <┘
//!                               └── else: its keys are locked, and it begins again
//! ```
//!
//! If it creates a large collection or string, the records of that are logged first, in [portions](crate::eval::staged). Its keys are locked
//! meanwhile.
//!
//! Work that changes a locked key waits, in order. Other keys are unaffected, and locked keys can still be read. A range
//! runs one long write at a time.
//!
//! Invariants:
//!
//! 1. The result is as if the work had run at the moment its changes are logged. So nothing that it read may have
//!    changed or expired between the frozen state and that moment.
//! 2. No starvation. The keys that it read are locked for the second attempt, including other keys that it reads then; for the
//!    [third](LOCKS_ALL_FROM) all keys are locked. Work that waits for a lock waits for one piece of work, which is bounded.
//! 3. All of this is only in the leader's memory. When leadership is lost, the locks are gone and nothing was logged:
//!    gateways send their batches to the next leader.
//! 4. The work ends when its client no longer waits for it (`Range::leave`: CLIENT KILL, or a closed connection).

use std::collections::VecDeque;
use std::sync::Arc;

use dstore_kv::{Change, Meter, Mode, Outcome, ViewError};
use dstore_raft::Time;
use dstore_resp::{CommandId, Reply};
use dstore_storage::layout::Stamp;
use dstore_storage::{Caching, Engine, LogIndex};
use dstore_transaction::{KeySet, LockOwner, LockTable, Locks};
use dstore_wire::{Batch, Claim, Done, Item, NodeLimits, Now, Work, planted};

use super::proposals::Proposals;
use crate::eval::overflow::WorkMemory;
use crate::eval::read_set::{Granularity, ReadSet, Recorder};
use crate::eval::refusals::{EXPIRES_TOO_FAST, LOADS_TOO_LONG, READS_TOO_MUCH, RUNS_TOO_LONG, nothing_done};
use crate::eval::staged::Staged;
use crate::eval::view::OverlayView;
use crate::eval::{Evaluator, encoded};
use crate::executor::Executor;
use crate::job::{Read, Token, Written};
use crate::replica::Replica;
use crate::scheduler::{Reason, Resume, Scheduler, Task};

/// From this attempt on all keys are locked.
const LOCKS_ALL_FROM: u32 = 2;

/// After this many attempts, the keys that it reads expire faster than it can run.
const TRIES_MAX: u32 = 8;

/// If nothing follows a portion for this many request timeouts, the sweep removes what was staged.
const STAGED_FOR: u32 = 2;

/// Maximum bytes read. Bounds its time and its scratch file.
const READ_BYTES_MAX: u64 = 2 << 30;

/// Maximum work of a script: what Redis does in a few seconds. Other long writes wait that long for one that never ends.
const SCRIPT_WORK_MAX: u64 = 8 << 30;

/// The limit of the meter.
pub fn work_max(work: &Work) -> u64 {
    let loads = |id| matches!(id, CommandId::FunctionLoad | CommandId::FunctionRestore);
    let only_loads = work.commands().iter().all(|command| loads(command.spec.id));
    if work.runs_script() && !only_loads { SCRIPT_WORK_MAX } else { READ_BYTES_MAX }
}

/// The progress of the batches that wait with [`Reason::LongWrite`]. See the [module](self).
#[derive(Default)]
pub(super) struct LongWrites {
    /// In order; only the first is in progress.
    queue: VecDeque<LongWrite>,
    /// Of the first.
    phase: Phase,
}

struct LongWrite {
    token: Token,
    batch: Arc<Batch>,
    /// The memory of its reply, changes and messages.
    claim: Claim,
    /// Number of failed attempts.
    tries: u32,
}

#[derive(Default)]
enum Phase {
    #[default]
    Idle,
    /// Starts once everything up to this entry is applied. Changes by others are recorded from here on.
    Draining(LogIndex),
    /// Running on another thread, which stops when this is dropped.
    Running { _wanted: Arc<()> },
    /// Evaluated, and being logged in portions. The next one follows when it is loaded and this entry is applied.
    Staging(Box<Written>, LogIndex),
}

/// What the leader must do next for the first long write.
pub(super) enum Step {
    /// Nothing.
    Wait,
    /// [`LongWrites::spawn`], unless the batch can be answered without an evaluation.
    Start(Arc<Batch>),
    /// [`LongWrites::validate`].
    Validate(Box<Written>),
    /// Log its changes, in a new entry.
    Commit(Box<Written>),
    /// Answer it. It has changed nothing.
    Refuse(Done),
    /// Return it, to run as a transaction.
    Elsewhere,
}

impl LongWrites {
    /// Queues the first piece of a batch.
    pub(super) fn push(
        &mut self,
        now: Time,
        resume: Resume,
        task: Task,
        executor: &Executor,
        scheduler: &mut Scheduler,
    ) {
        let (batch, claim) = (task.request.batch.clone(), executor.pool().replies.claim());
        let token = scheduler.park(now, task, Reason::LongWrite, resume);
        self.queue.push_back(LongWrite { token, batch, claim, tries: 0 });
    }

    pub(super) fn first(&self) -> Option<Token> {
        self.queue.front().map(|write| write.token)
    }

    /// The batch that is being evaluated, or is about to be.
    pub(super) fn running(&self) -> Option<&Batch> {
        self.queue.front().filter(|_| !matches!(self.phase, Phase::Staging(..))).map(|write| &*write.batch)
    }

    pub(super) fn waits_for_memory(&self) -> bool {
        self.queue.iter().any(|write| write.claim.waits())
    }

    /// Ends a write and releases its locks. Its thread stops.
    pub(super) fn take(
        &mut self,
        token: Token,
        locks: &mut LockTable,
        proposals: &mut Proposals,
        scheduler: &mut Scheduler,
    ) -> Task {
        if self.first() == Some(token) {
            self.phase = Phase::Idle;
            proposals.take_changes();
        }
        self.queue.retain(|write| write.token != token);
        locks.release(LockOwner::LongWrite(token));
        scheduler.take(Reason::LongWrite, token).expect("a long write is in the table").task
    }

    /// The next step, as far as it depends on memory and on applied entries.
    pub(super) fn poll(
        &mut self,
        proposals: &mut Proposals,
        replica: &mut Replica<impl Engine>,
        scheduler: &mut Scheduler,
    ) -> Step {
        if matches!(self.phase, Phase::Idle)
            && let Some(at) = self.queue.iter().position(|write| write.claim.try_grant())
        {
            // It passes those that wait for memory, which hold no locks.
            self.queue.make_contiguous()[..=at].rotate_right(1);
            proposals.seal(replica);
            proposals.track_changes();
            self.phase = Phase::Draining(replica.state().last());
        }
        if let Phase::Staging(written, _) = &mut self.phase
            && let Some(staged) = &mut written.staged
            && !staged.is_loaded()
        {
            if let Some(load) = staged.take_load() {
                scheduler.spawn(replica.id(), self.queue[0].token, move || Ok(load.run().map(|()| Read::Nothing)?));
            }
            return Step::Wait;
        }
        let applied = replica.state().applied().position.index;
        match std::mem::take(&mut self.phase) {
            Phase::Draining(last) if last <= applied => Step::Start(self.queue[0].batch.clone()),
            Phase::Staging(written, last) if last <= applied => Step::Validate(written),
            phase => {
                self.phase = phase;
                Step::Wait
            }
        }
    }

    /// Evaluates the first write on another thread, over the data as it is now.
    pub(super) fn spawn(
        &mut self,
        now: Now,
        replica: &Replica<impl Engine>,
        executor: &mut Executor,
        scheduler: &mut Scheduler,
    ) {
        mark!(LongWriteElsewhere);
        let (write, running) = (&self.queue[0], Arc::new(()));
        let (batch, claim, wanted) = (write.batch.clone(), write.claim.clone(), Arc::downgrade(&running));
        #[cfg(feature = "planted")]
        let batch = super::planted::hide_kill(replica.planted, batch);
        let (range, settings, now_ms) = (replica.id(), executor.settings().clone(), replica.date_ms(now));
        let stamp = Stamp::next(replica.state().applied().stamp.as_u64(), now_ms);
        let data = replica.state().engine().freeze(Caching::Keep);
        let ownership = replica.state().ownership().cloned();
        let mut cursors = executor.cursors().branch(&batch.items[0].work.cursors());
        let pool = executor.pool().clone();
        self.phase = Phase::Running { _wanted: running };
        scheduler.spawn(range, write.token, move || {
            let (limits, work) = (&settings.limits, &batch.items[0].work);
            let most = work_max(work);
            let goes_on = |read_bytes| wanted.strong_count() > 0 && read_bytes <= most;
            let memory = WorkMemory::new(claim.clone(), pool, limits);
            let meter = Meter::in_portions(limits.portion_bytes_max, &goes_on).with_memory(&memory);
            let view = OverlayView::frozen(range, &*data).within(ownership.as_deref());
            let (recorder, mode) = (Recorder::new(&view, Granularity::Key(stamp)), Mode::Write { stamp, ordinal: 0 });
            let outcome = Evaluator::new(now_ms, &settings, &mut cursors, &meter).unchecked(work, &recorder, mode);
            let check = |outcome: Outcome| {
                ownership.iter().try_for_each(|own| own.check_changes(&outcome.changes)).map(|()| outcome)
            };
            let mut staged = None;
            let outcome = match outcome.and_then(check) {
                Ok(outcome) if !claim.hold(outcome.reply.bytes_len()) => None,
                Ok(mut outcome) => {
                    outcome.reply = encoded_for(&batch.items[0], outcome.reply);
                    staged = Staged::take_from(&mut outcome, stamp, limits, &memory)?;
                    // The evaluation may have needed much more memory than its result does.
                    claim.clear();
                    claim.hold(bytes_of(&outcome)).then_some(outcome)
                }
                Err(ViewError::TooMuch) => None,
                Err(ViewError::NotHere | ViewError::Locked) => return Ok(Read::Elsewhere),
                Err(error) => return Err(error.into()),
            };
            let (script_calls, read) = (meter.take_script_calls(), recorder.finish());
            Ok(Read::Written(Box::new(Written { outcome, staged, script_calls, stamp, read, cursors })))
        });
    }

    /// Checks that nothing has changed that the first write has read. If so, logs its next portion or lets it commit; else it begins again.
    pub(super) fn validate(
        &mut self,
        now: Now,
        mut written: Box<Written>,
        limits: &NodeLimits,
        locks: &mut LockTable,
        proposals: &mut Proposals,
        replica: &mut Replica<impl Engine>,
    ) -> Result<Step, ViewError> {
        self.phase = Phase::Idle;
        let (write, mut changed) = (&mut self.queue[0], proposals.take_changes());
        if write.claim.waits() {
            mark!(ReplyWaitsForMemory);
            locks.release(write.owner());
            return Ok(Step::Wait);
        }
        #[cfg(feature = "planted")]
        super::planted::report_kill(replica.planted, &write.batch.items[0].work, &mut written.outcome);
        let Some(outcome) = &written.outcome else {
            return Ok(refusal(why_too_long(&write.batch.items[0].work)));
        };
        // Only holds can win against transactions.
        if locks.forbids(Some(write.owner()), &outcome.changes)
            || proposals.ownership().is_some_and(|own| own.locked().meets(written.read.keys()))
        {
            return Ok(Step::Elsewhere);
        }
        // It gets an entry of its own, which has the full size available, and comes after the time of the open one.
        proposals.seal(replica);
        let next_ms = replica.next_stamp(now).ms();
        let trusts_locks = planted!(replica, IgnoreLocks) && write.tries > 0;
        if trusts_locks || planted!(replica, MissChangesMeanwhile) {
            changed = KeySet::default();
        }
        if !written.read.is_valid(&changed, next_ms)
            || written.staged.as_ref().is_some_and(|staged| staged.is_overdue(next_ms))
        {
            return Ok(write.retry(&written.read, locks));
        }
        let Some(staged) = &mut written.staged else { return Ok(Step::Commit(written)) };
        let Some(mut changes) = staged.next_portion() else { return Ok(Step::Commit(written)) };
        mark!(LongWriteStaged);
        if planted!(replica, LoseStaged) {
            changes.clear();
        }
        let mut portion = Outcome { changes, versions_used: outcome.versions_used, ..Outcome::unchanged(Reply::Null) };
        proposals.append_evaluated(now, &mut portion, written.stamp, replica)?;
        if matches!(portion.reply, Reply::Error(_)) {
            return Ok(Step::Refuse(Done::Reply(portion.reply)));
        }
        if !staged.has_begun() {
            locks.lock(write.owner(), Locks::shared(written.read.keys().clone()));
        }
        for op in staged.keep(replica.id(), next_ms, STAGED_FOR * limits.request_timeout) {
            proposals.put(now, op, replica);
        }
        proposals.track_changes();
        self.phase = Phase::Staging(written, replica.state().last().next());
        Ok(Step::Wait)
    }
}

impl LongWrite {
    fn owner(&self) -> LockOwner {
        LockOwner::LongWrite(self.token)
    }

    /// Its input has changed: it runs again, with its keys locked.
    fn retry(&mut self, read: &ReadSet, locks: &mut LockTable) -> Step {
        mark!(LongWriteAgain);
        self.claim.clear();
        self.tries += 1;
        match self.tries {
            TRIES_MAX.. => return refusal(EXPIRES_TOO_FAST),
            LOCKS_ALL_FROM.. => locks.lock(self.owner(), Locks::shared(KeySet::everything())),
            _ => locks.lock(self.owner(), Locks::shared(read.keys().clone())),
        }
        Step::Wait
    }
}

/// The error for work that exceeds [`work_max`].
pub fn why_too_long(work: &Work) -> &'static str {
    match work {
        Work::One(command) if command.spec.id == CommandId::FunctionLoad => LOADS_TOO_LONG,
        work if work.runs_script() => RUNS_TOO_LONG,
        _ => READS_TOO_MUCH,
    }
}

/// The memory of a reply with its changes and messages.
fn bytes_of(outcome: &Outcome) -> usize {
    let messages = outcome.messages.iter().map(|message| message.channel.len() + message.payload.len());
    outcome.reply.bytes_len() + outcome.changes.iter().map(Change::bytes_len).chain(messages).sum::<usize>()
}

fn refusal(why: &str) -> Step {
    Step::Refuse(Done::Reply(nothing_done(why)))
}

/// Encodes the large replies of a piece of work.
pub fn encoded_for(item: &Item, reply: Reply) -> Reply {
    match (&item.work, reply) {
        (Work::Block { .. }, Reply::Array(replies)) => {
            Reply::Array(replies.into_iter().map(|reply| encoded(reply, item.version)).collect())
        }
        (_, reply) => encoded(reply, item.version),
    }
}
