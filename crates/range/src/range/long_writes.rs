//! Writes that are too long for the loop: another thread evaluates them while other work continues.
//!
//! ```text
//!  a piece of work that writes ── too much for the loop ──> what is logged before it is applied ──> the data is frozen ──> Output::Read
//!                                                                                                                            │
//!    its changes are logged <── nothing that it read was changed meanwhile <── handle_read <── evaluated over it, elsewhere <┘
//!                               └── else: its keys are locked, and it begins again
//! ```
//!
//! If it creates a large collection or string, the records of that are logged first, in [portions](crate::staged). Its keys are locked
//! meanwhile.
//!
//! Work that changes a locked key waits, in order. Other keys are unaffected, and locked keys can still be read. Only
//! one long write runs at a time.
//!
//! Invariants:
//!
//! 1. The result is as if the work had run at the moment its changes are logged. So nothing that it read may have
//!    changed or expired between the frozen state and that moment.
//! 2. No starvation. The keys that it read are locked for the second attempt, including other keys that it reads then; for the
//!    [third](LOCKS_ALL_FROM) all keys are locked. Work that waits for a lock waits for one piece of work, which is bounded.
//! 3. All of this is only in the leader's memory. When leadership is lost, the locks are gone and nothing was logged:
//!    gateways send their batches to the next leader.
//! 4. The work ends when its client no longer waits for it ([`Range::leave`]: CLIENT KILL, or a closed connection).

use std::sync::{Arc, Weak};

use dstore_kv::{Changes, Meter, Mode, Outcome, ViewError, version_of};
use dstore_resp::{CommandId, Reply};
use dstore_storage::layout::Stamp;
use dstore_storage::{Caching, Engine};
use dstore_wire::{Claim, Done, Item, Now, Origin, Refused, Watched, Work, planted};

use super::Range;
use crate::error::NodeError;
use crate::footprint::{Footprint, Noting};
use crate::long_reads::encoded;
use crate::long_writes::{LongWrite, Phase, Written};
use crate::output::Output;
use crate::parked::{Read, Reading};
use crate::refusals::{EXPIRES_TOO_FAST, LOADS_TOO_LONG, READS_TOO_MUCH, RUNS_TOO_LONG, nothing_done};
use crate::replica::{Evaluated, Order};
use crate::staged::Staged;
use crate::task::{Task, Way, has_nothing, without_returned};
use crate::tools::Tools;
use crate::view::{OverlayView, Patience};

/// From this attempt on all keys are locked.
const LOCKS_ALL_FROM: u32 = 2;
/// After this many attempts, the keys that it reads expire faster than it can run.
const TRIES_MAX: u32 = 8;
/// If nothing follows a portion for this many request timeouts, the sweep removes what was staged.
const STAGED_FOR: u32 = 2;
/// Maximum bytes read. Bounds its memory.
const READ_BYTES_MAX: u64 = 2 << 30;
/// Maximum work of a script: what Redis does in a few seconds. Other long writes wait that long for one that never ends.
const SCRIPT_WORK_MAX: u64 = 8 << 30;

/// The limit of the meter.
fn work_max(work: &Work) -> u64 {
    let loads = |id| matches!(id, CommandId::FunctionLoad | CommandId::FunctionRestore);
    let only_loads = work.commands().iter().all(|command| loads(command.spec.id));
    if work.runs_script() && !only_loads { SCRIPT_WORK_MAX } else { READ_BYTES_MAX }
}

impl<E: Engine> Range<E> {
    /// Queues the first piece of a batch as a long write.
    pub(super) fn write_at_length(&mut self, task: Task) {
        let Some(conditions) = self.conditions(&task) else { return self.hand_back(task, Refused::NotLeader) };
        let claim = self.load.replies.claim();
        self.long_writes.queue.push_back(LongWrite { task, claim, conditions, tries: 0, phase: Phase::Waiting });
    }

    /// Parks a batch that changes locked keys until they are unlocked.
    pub(super) fn wait_for_locks(&mut self, task: Task) {
        mark!(BatchWaitsForLock);
        let token = self.parking.next_token();
        self.park(token, task, Order::Logged);
        self.long_writes.behind.push(token);
    }

    /// Resumes the batches that waited for locks, in order, once nothing is locked.
    pub(super) fn go_on_behind_locks(&mut self, now: Now) -> Result<(), NodeError> {
        if !self.long_writes.locked.is_empty() {
            return Ok(());
        }
        for key in std::mem::take(&mut self.long_writes.called) {
            self.line.put_back(key);
        }
        for token in std::mem::take(&mut self.long_writes.behind) {
            self.unpark(now, token)?;
        }
        Ok(())
    }

    /// Starts the first long write, once everything logged before it is applied.
    pub(super) fn begin_long_write(&mut self, now: Now) -> Result<(), NodeError> {
        if self.serving().is_none() {
            return Ok(());
        }
        if let Some((write, written)) = self.long_writes.take_staging(self.replica.applied().position.index) {
            return self.log_long_write(now, write, written);
        }
        if self.long_writes.try_begin() {
            self.seal();
            let last = self.replica.last();
            self.replica.written = Some(Footprint::default());
            self.long_writes.queue[0].phase = Phase::Settling(last);
        }
        let applied = self.replica.applied().position.index;
        let Some(LongWrite { phase: Phase::Settling(last), task, claim, .. }) = self.long_writes.queue.front() else {
            return Ok(());
        };
        if applied < *last {
            return Ok(());
        }
        let (task, claim) = (task.clone(), claim.clone());
        if let Some(outcome) = self.refuses_at_length(now, &task)? {
            self.long_writes.queue.pop_front();
            self.end_long_write(now, task, outcome, false);
            return Ok(());
        }
        mark!(LongWriteElsewhere);
        let (token, wanted) = (self.parking.next_token(), Arc::new(()));
        let reading = self.writing(now, token, &task, claim, Arc::downgrade(&wanted));
        self.outputs.push_back(Output::Read(reading));
        self.long_writes.queue[0].phase = Phase::Running { token, _wanted: wanted };
        Ok(())
    }

    /// Replies that need no evaluation: the disks are full, or a watched key has changed.
    fn refuses_at_length(&mut self, now: Now, task: &Task) -> Result<Option<Done>, NodeError> {
        let work = &task.batch().items[0].work;
        if let Some(refusal) = self.has_no_room(work) {
            return Ok(Some(refusal));
        }
        let Work::Block { watched, .. } = work else { return Ok(None) };
        let meter = Meter::new(u64::MAX);
        let way = Way { order: Order::Logged, patience: Patience::Waits, meter: &meter };
        Ok((!self.unchanged(now, way, watched)?).then_some(Done::Block(None)))
    }

    /// Creates the evaluation for another thread, over the data as it is now.
    fn writing(&mut self, now: Now, token: u64, task: &Task, claim: Claim, wanted: Weak<()>) -> Reading {
        let (range, batch, limits) = (self.id(), task.request.batch.clone(), self.limits.clone());
        let now_ms = self.replica.date_ms(now);
        let stamp = Stamp::next(self.replica.applied().stamp.as_u64(), now_ms);
        let data = self.engine.freeze(Caching::Keep);
        let mut cursors = self.cursors.branch(&batch.items[0].work.cursors());
        Reading::new(range, token, move || {
            let most = work_max(&batch.items[0].work);
            let goes_on = |read_bytes| wanted.strong_count() > 0 && read_bytes <= most;
            let may_hold = |bytes| claim.hold(bytes);
            let meter = Meter::in_portions(limits.portion_bytes_max, &goes_on).with_memory(&may_hold);
            let view = OverlayView { range, engine: &*data, overlay: None, patience: Patience::Waits };
            let noting = Noting::new(&view, stamp);
            let mut tools = Tools::new(now_ms, &limits, &mut cursors, &meter);
            let mode = Mode::Write { stamp, ordinal: 0 };
            let outcome = match &batch.items[0].work {
                Work::One(command) => tools.one(command, &noting, mode),
                Work::Block { watched, commands } => {
                    // Watched keys count as read: they must not change until the changes are logged.
                    let look_at = |watched: &Watched| version_of(&noting, watched.db, &watched.key, stamp).map(drop);
                    watched.iter().try_for_each(look_at).and_then(|()| tools.block(commands, &noting, mode))
                }
                Work::Watch { .. } => unreachable!("it writes nothing"),
            };
            let mut staged = None;
            let outcome = match outcome {
                Ok(outcome) if !claim.hold(outcome.reply.bytes_len()) => None,
                Ok(mut outcome) => {
                    outcome.reply = encoded_for(&batch.items[0], outcome.reply);
                    staged = Staged::take_from(&mut outcome.changes, stamp, limits.staged_records_max);
                    Some(outcome)
                }
                Err(ViewError::TooMuch) => None,
                Err(error) => return Err(error.into()),
            };
            Ok(Read::Written(Box::new(Written {
                outcome,
                staged,
                script_calls: meter.take_script_calls(),
                stamp,
                notes: noting.into_notes(),
                cursors,
            })))
        })
    }

    /// A long write was evaluated.
    pub(super) fn long_write_done(&mut self, now: Now, token: u64, written: Written) -> Result<(), NodeError> {
        let write = self.long_writes.take_running(token);
        write.map_or(Ok(()), |write| self.log_long_write(now, write, written))
    }

    /// Logs the changes of a long write or their next portion, unless something that it read has changed since.
    fn log_long_write(&mut self, now: Now, mut write: LongWrite, mut written: Written) -> Result<(), NodeError> {
        let meanwhile = self.replica.written.take().unwrap_or_default();
        if self.conditions(&write.task) != Some(write.conditions) {
            self.long_writes.locked = Footprint::default();
            self.hand_back(write.task, Refused::NotLeader);
            return Ok(());
        }
        if write.claim.waits() {
            mark!(ReplyWaitsForMemory);
            self.unlock();
            self.long_writes.queue.push_front(LongWrite { phase: Phase::Waiting, ..write });
            return Ok(());
        }
        if written.outcome.is_none() {
            let why = match &write.task.batch().items[0].work {
                Work::One(command) if command.spec.id == CommandId::FunctionLoad => LOADS_TOO_LONG,
                work if work.runs_script() => RUNS_TOO_LONG,
                _ => READS_TOO_MUCH,
            };
            self.end_long_write(now, write.task, Done::Reply(nothing_done(why)), false);
            return Ok(());
        }
        // It gets an entry of its own, which has the full size available, and comes after the time of the open one.
        self.seal();
        let next_ms = self.replica.next_ms(now);
        let trusts_locks = planted!(self, IgnoreLocks) && write.tries > 0;
        let is_stale = meanwhile.meets(&written.notes.read) && !planted!(self, MissChangesMeanwhile) && !trusts_locks;
        let has_expired = written.notes.first_deadline_ms <= next_ms;
        if is_stale || has_expired || written.staged.as_ref().is_some_and(|staged| staged.is_overdue(next_ms)) {
            mark!(LongWriteAgain);
            self.write_again(now, write, written.notes.read);
            return Ok(());
        }
        if let Some(portion) =
            written.staged.as_mut().and_then(|staged| staged.next_portion(self.limits.entry_bytes_max))
        {
            return self.stage(now, write, written, portion);
        }
        let Written { outcome, staged, script_calls, stamp, cursors, .. } = written;
        let outcome = outcome.expect("checked above");
        self.cursors.join(cursors);
        self.note_changes(&outcome.changes, stamp);
        let at_hand = (&self.engine, self.limits.entry_bytes_max);
        self.replica.touches.writer = Some(write.task.origin());
        let logged = self.replica.log(now, outcome, stamp, at_hand);
        self.replica.touches.writer = None;
        let Evaluated::Done(reply, changed) = logged? else {
            unreachable!("a new entry has room, and the time");
        };
        if changed && let Some(staged) = staged {
            staged.release(self.id()).for_each(|op| self.replica.put(now, op));
        }
        self.call_watchers();
        // It may have set deadlines that are already past.
        self.sweep_from_ms = self.sweep_from_ms.min(stamp.ms());
        let done = match (&write.task.batch().items[0].work, reply) {
            (Work::Block { .. }, Reply::Array(replies)) => Done::Block(Some(replies)),
            (_, reply) => Done::Reply(reply),
        };
        write.task.script_calls = script_calls.map(|calls| without_returned(calls, &done));
        let waits = has_nothing(&write.task.batch().items[0], &done);
        match done {
            Done::Reply(nothing) if waits => {
                self.unlock();
                self.line_up(now, write.task, nothing);
            }
            done => self.end_long_write(now, write.task, done, changed),
        }
        Ok(())
    }

    /// Logs a portion of what a long write has created. The next one follows when this is applied.
    fn stage(
        &mut self,
        now: Now,
        mut write: LongWrite,
        mut written: Written,
        mut portion: Changes,
    ) -> Result<(), NodeError> {
        mark!(LongWriteStaged);
        if planted!(self, LoseStaged) {
            portion.clear();
        }
        let versions_used = written.outcome.as_ref().map_or(0, |outcome| outcome.versions_used);
        let portion = Outcome { changes: portion, versions_used, ..Outcome::unchanged(Reply::Null) };
        let at_hand = (&self.engine, self.limits.entry_bytes_max);
        if let Evaluated::Done(refusal @ Reply::Error(_), _) = self.replica.log(now, portion, written.stamp, at_hand)? {
            self.end_long_write(now, write.task, Done::Reply(refusal), false);
            return Ok(());
        }
        if let Some(staged) = &mut written.staged {
            if !staged.has_begun() {
                self.long_writes.locked.join(written.notes.read.clone());
            }
            let kept = staged.keep(self.id(), self.replica.next_ms(now), STAGED_FOR * self.limits.request_timeout);
            kept.into_iter().for_each(|op| self.replica.put(now, op));
        }
        self.replica.written = Some(Footprint::default());
        write.phase = Phase::Staging(Box::new(written), self.replica.last().next());
        self.long_writes.queue.push_front(write);
        Ok(())
    }

    /// Retries work whose input has changed, now with its keys locked.
    fn write_again(&mut self, now: Now, mut write: LongWrite, read: Footprint) {
        write.claim.clear();
        write.tries += 1;
        if write.tries >= TRIES_MAX {
            return self.end_long_write(now, write.task, Done::Reply(nothing_done(EXPIRES_TOO_FAST)), false);
        }
        if write.tries >= LOCKS_ALL_FROM {
            self.long_writes.locked = Footprint::everything();
        } else {
            self.long_writes.locked.join(read);
        }
        write.phase = Phase::Waiting;
        self.long_writes.queue.push_front(write);
    }

    /// Sends the result once its entry is applied, and unlocks. Work that waited for the locks resumes in the same turn.
    fn end_long_write(&mut self, now: Now, task: Task, done: Done, mut wrote: bool) {
        self.unlock();
        self.remember(now, &task, std::slice::from_ref(&done), &mut wrote);
        self.await_outcome(now, task, done);
    }

    fn unlock(&mut self) {
        self.long_writes.locked = Footprint::default();
        self.replica.written = None;
    }

    /// Leadership is lost, and with it all locks.
    pub(super) fn hand_back_long_writes(&mut self) {
        self.replica.written = None;
        for LongWrite { task, .. } in std::mem::take(&mut self.long_writes).queue {
            mark!(LongWriteHandedBack);
            self.hand_back(task, Refused::NotLeader);
        }
    }

    /// Ends a connection's long write: no client waits for it any more.
    pub(super) fn drop_long_write(&mut self, origin: Origin) {
        if let Some((task, was_under_way)) = self.long_writes.take_of(origin) {
            mark!(LongWriteEnded);
            if was_under_way {
                self.replica.written = None;
            }
            self.hand_back(task, Refused::Stale);
        }
    }
}

/// Encodes the large replies of a piece of work.
fn encoded_for(item: &Item, reply: Reply) -> Reply {
    match (&item.work, reply) {
        (Work::Block { .. }, Reply::Array(replies)) => {
            Reply::Array(replies.into_iter().map(|reply| encoded(reply, item.version)).collect())
        }
        (_, reply) => encoded(reply, item.version),
    }
}
