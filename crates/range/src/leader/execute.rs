//! Executes batches of commands on the leader, in log order. A *piece* is one item of a batch: a command, a WATCH or a MULTI block.
//!
//! ```text
//!  execute ──> run_batch ──> try_work ──> append ──> open entry
//!     │            └── a key with blocked clients was written ──> wake_blocked ──> try_work
//!     └── the result waits for its entry; or the batch waits in the scheduler, if its first piece cannot run
//! ```
//!
//! A batch that may be retried stores a deduplication record (its *request record*) in the same log entry as its effects. Items that
//! the record covers are not executed again. The gateway resends the unfinished rest of a batch.

use dstore_kv::{Meter, View, ViewError};
use dstore_resp::{CommandId, Reply};
use dstore_storage::{Engine, Position};
use dstore_wire::{Batch, Command, Done, Hint, Now, Refused, Routing, Told, Work, planted};

use super::proposals::Proposals;
use super::results::Pending;
use super::{Leader, forwarded_requests, waking, watch};
use crate::blocking::{Found, timeout_reply};
use crate::context::Context;
use crate::error::NodeError;
use crate::eval::view::IoMode;
use crate::eval::{Tried, done_of};
use crate::executor::{Executor, prefetch};
use crate::format::request_record;
use crate::format::request_record::{Remembered, RequestRecord};
use crate::format::shape::Shape;
use crate::replica::Replica;
use crate::replica::tracking::Author;
use crate::scheduler::{Reason, Task};

/// An entry is sealed early once it holds this many bytes of effects, and work with larger arguments gets a new entry.
/// So a flood of writes does not become one huge write to disk.
pub(super) const SHARED_BYTES_MAX: usize = 1 << 20;

/// The result of running a batch in log order.
enum Ran {
    /// At least the first item has run. Holds the position of the batch's first log entry, if that is already proposed, and the results.
    Done(Option<Position>, Vec<Done>),
    /// The batch must not be executed.
    Refused(Refused),
    /// Nothing has run: the batch should join a cross-range batch at this node's coordinator, with this range as its home.
    Joins,
    /// Nothing has run: the gateway should send the batch to the home range that the hint names.
    HasHome(Hint),
    /// Nothing has run: the first item must wait.
    Waits(Reason),
    /// Nothing has run: the first item is a blocking command that found no data. Holds the reply to send on timeout.
    Blocks(Reply),
}

impl Leader {
    /// Executes or parks a batch. Returns the batch if its first item is a read that is too long for the event loop.
    pub(crate) fn execute(
        &mut self,
        mut task: Task,
        context: &mut Context<'_, impl Engine>,
    ) -> Result<Option<Task>, NodeError> {
        let ran = match recall(&task, &self.proposals, context.replica) {
            Err(NodeError::View(ViewError::NotInMemory)) => Ran::Waits(Reason::Disk),
            Ok(Some(record)) if record.is_later_than(task.batch().first) && !planted!(context.replica, AcceptStale) => {
                // An outdated copy. Only a read-only batch gets here: its gateway gave it up while it waited for confirmation.
                // Writing batches are given up only with their connection, and their late copies carry an earlier `Life` of the gateway.
                mark!(BatchOvertaken);
                Ran::Refused(Refused::Stale)
            }
            Ok(_)
                if self.participant.is_in_prepared_part(&task) && !planted!(context.replica, IgnorePreparedGuests) =>
            {
                mark!(GuestComesAgain);
                Ran::Refused(Refused::Lost)
            }
            Ok(record)
                if self.may_have_home(&task)
                    && let Some(ran) = self.send_home(&task, record.as_ref(), context) =>
            {
                ran
            }
            record => {
                context.executor.begin_batch(task.batch(), context.replica);
                let record = record?;
                let ran = self.run_batch(&task, record.as_ref(), context)?;
                // A request record omits the commands that scripts called. Report none on a replay, or the gateway would get a partial list.
                let is_new = || record.is_none_or(|record| !record.has(task.batch().first));
                task.script_calls = context.executor.take_script_calls().filter(|_| is_new());
                ran
            }
        };
        match ran {
            Ran::Done(begun, done) => self.proposals.answer(Pending { begun, task, done }, context),
            Ran::Refused(why) => context.scheduler.refuse(task, why),
            Ran::Joins if context.executor.has_homes() => {
                self.forwarded_requests.hand_over(context.now, task, context.scheduler)
            }
            Ran::Joins => context.scheduler.refuse(task, Refused::Unbatched),
            Ran::HasHome(hint) => context.scheduler.refuse_with(task, Refused::Contended, hint),
            Ran::Blocks(nothing) => waking::block(task, nothing, &mut self.proposals, &mut self.concurrency, context),
            Ran::Waits(Reason::LongRead) => return Ok(Some(task)),
            Ran::Waits(reason) => self.park(task, reason, context),
        }
        Ok(None)
    }

    /// Parks a batch that will run in log order, and starts what it waits for.
    pub(crate) fn park(&mut self, task: Task, reason: Reason, context: &mut Context<'_, impl Engine>) {
        let resume = self.gateways.resume(&task);
        match reason {
            Reason::Disk => {
                mark!(ColdWrite);
                prefetch::park(context.now, task, resume, context.replica, context.executor, context.scheduler);
            }
            Reason::LongWrite => {
                self.long_writes.push(context.now.mono, resume, task, context.executor, context.scheduler)
            }
            Reason::NextTurn | Reason::Lock | Reason::Backlog => {
                _ = context.scheduler.park(context.now.mono, task, reason, resume)
            }
            Reason::Quorum | Reason::LongRead | Reason::Key => unreachable!("{reason:?} has a way of its own"),
        }
    }

    #[inline]
    fn may_have_home(&self, task: &Task) -> bool {
        task.request.routing == Routing::ToHome
            || self.forwarded_requests.is_inviting()
            || self.concurrency.blocked().has_forwarded()
    }

    /// Decides whether a batch that has not run yet should join the cross-range batch of a home range. None if it should run here.
    fn send_home(
        &self,
        task: &Task,
        record: Option<&RequestRecord>,
        context: &mut Context<'_, impl Engine>,
    ) -> Option<Ran> {
        if record.is_some_and(|record| record.has(task.batch().first)) {
            return None;
        } else if self.forwarded_requests.is_invited(&task.request, context.executor.has_homes(), &self.concurrency) {
            return Some(Ran::Joins);
        }
        let (key, home) = forwarded_requests::awaited_at_home(
            task.batch(),
            context.replica.id(),
            &self.concurrency,
            context.scheduler,
        )?;
        let hint = Hint { contended: Some(key), home: Some(home.0), ..Hint::default() };
        Some(if home == context.replica.id() { Ran::Joins } else { Ran::HasHome(hint) })
    }

    /// Runs the items of a batch, as many as the budget of one event loop iteration allows.
    fn run_batch(
        &mut self,
        task: &Task,
        record: Option<&RequestRecord>,
        context: &mut Context<'_, impl Engine>,
    ) -> Result<Ran, ViewError> {
        let Batch { first, items, .. } = task.batch();
        let mut run = Progress { task, done: Vec::with_capacity(items.len()), begun: None, is_unrecorded: false };
        let mut bytes = 0;
        for (at, item) in items.iter().enumerate() {
            let item = if planted!(context.replica, ReorderConnection) { &items[items.len() - 1 - at] } else { item };
            match record.map_or(Remembered::No, |record| record.recall(first + at as u64)) {
                Remembered::Done(done) => {
                    mark!(BatchRemembered);
                    self.proposals.publish(context.now, task.request.copies(at, &done), context.replica);
                    run.done.push(done);
                }
                Remembered::Forgotten => {
                    mark!(BatchForgotten);
                    return Ok(Ran::Refused(Refused::Forgotten));
                }
                Remembered::No => match self.run_piece(&item.work, &mut run, context)? {
                    // A `Question` is returned alone, so that no request record stores it.
                    Tried::Done(question @ Done::Question(_), _) if at == 0 => {
                        return Ok(Ran::Done(None, vec![question]));
                    }
                    Tried::Done(Done::Question(_), _) => break,
                    // Side effects of an empty result (a new consumer) may safely be repeated.
                    Tried::Done(done, _) if Found::of(&item.work, &done, item.has_waited && at == 0).is_some() => {
                        if at == 0 {
                            return Ok(Ran::Blocks(timeout_reply(&done)));
                        }
                        break;
                    }
                    Tried::Done(done, has_changed) => {
                        if !has_changed && has_flushed(&item.work, &done) {
                            context.scheduler.tell(Told::FlushedNothing);
                        }
                        self.proposals.sign_messages(task, at);
                        run.is_unrecorded |= has_changed;
                        run.done.push(done);
                        if self.concurrency.blocked().has_ready_keys() {
                            // The record must be in the same entry as the effects, whatever is added to the entry next.
                            run.record(context.now, &mut self.proposals, context.replica);
                            self.wake_blocked(context)?;
                        }
                    }
                    Tried::NotHere if at == 0 => return Ok(self.not_here(task.batch())),
                    tried if at == 0 => return Ok(Ran::Waits(reason_to_wait(&tried, &item.work))),
                    _ => break,
                },
            }
            bytes += run.done.last().map_or(0, Done::bytes);
            // Never stop before a recorded item: the gateway reroutes the rest, perhaps to a range without the request record.
            if context.executor.ends_batch(bytes) && !record.is_some_and(|record| record.has(first + at as u64 + 1)) {
                break;
            }
        }
        if planted!(context.replica, ReorderConnection) {
            run.done.reverse();
        }
        run.record(context.now, &mut self.proposals, context.replica);
        Ok(Ran::Done(run.begun, run.done))
    }

    /// Handles a batch whose first item needs keys of other ranges.
    fn not_here(&self, batch: &Batch) -> Ran {
        mark!(BatchNotHere);
        if forwarded_requests::is_home_of_script(batch, &self.proposals) {
            Ran::Joins
        } else {
            Ran::Refused(Refused::WrongRange)
        }
    }

    /// Runs the next item of a batch. Proposes the open log entry first if the effects do not fit into it.
    fn run_piece(
        &mut self,
        work: &Work,
        run: &mut Progress<'_>,
        context: &mut Context<'_, impl Engine>,
    ) -> Result<Tried, ViewError> {
        let mut is_full = self.proposals.has_open() && work.bytes().max(self.proposals.open_bytes()) > SHARED_BYTES_MAX;
        loop {
            if is_full {
                run.record(context.now, &mut self.proposals, context.replica);
                // This entry may be committed without the rest of the batch.
                let sealed = self.proposals.seal(context.replica);
                run.begun = run.begun.or(sealed.filter(|_| !run.done.is_empty()));
            }
            match self.try_work(work, run.task, run.task.io(), context) {
                Ok(Tried::EntryFull) if !is_full => is_full = true,
                tried => return tried,
            }
        }
    }

    /// Runs one item of `task` in log order, or returns why it cannot run now. The commands of a MULTI block run atomically: at one
    /// timestamp, in one log entry, over one state.
    pub(crate) fn try_work(
        &mut self,
        work: &Work,
        task: &Task,
        io: IoMode,
        context: &mut Context<'_, impl Engine>,
    ) -> Result<Tried, ViewError> {
        let (now, Context { replica, executor, .. }) = (context.now, context);
        self.proposals.set_writer(Some(Author::Client(task.origin())));
        let tried = executor.metered(now, work, replica, |executor, replica, meter| match work {
            Work::Watch { db, keys } => Ok(Tried::Done(
                watch::with_versions(now, (io, meter), &mut self.proposals, &self.concurrency, replica, |versions| {
                    versions.watch(*db, keys)
                })?,
                false,
            )),
            Work::Block { watched, .. }
                if !watch::are_unchanged(
                    now,
                    watched,
                    (io, meter),
                    &mut self.proposals,
                    &self.concurrency,
                    replica,
                )? =>
            {
                Ok(Tried::Done(Done::Block(None), false))
            }
            Work::Block { commands, .. } if planted!(replica, SplitBlock) => {
                let mut replies = Vec::new();
                for command in commands {
                    match self.evaluate(now, &Work::One(command.clone()), (io, meter), replica, executor)? {
                        Tried::Done(Done::Reply(reply), _) => replies.push(reply),
                        other => return Ok(other),
                    }
                    self.proposals.seal(replica);
                }
                Ok(Tried::Done(Done::Block(Some(replies)), true))
            }
            Work::One(_) | Work::Block { .. } => self.evaluate(now, work, (io, meter), replica, executor),
        });
        self.proposals.set_writer(None);
        tried
    }

    /// Evaluates a command or block over the overlay, and adds its changes to the open entry.
    #[inline]
    fn evaluate(
        &mut self,
        now: Now,
        work: &Work,
        (io, meter): (IoMode, &Meter<'_>),
        replica: &mut Replica<impl Engine>,
        executor: &mut Executor,
    ) -> Result<Tried, ViewError> {
        let mode = self.proposals.mode(now, replica);
        let mut outcome = {
            let view = self.proposals.view(io, replica).within(self.proposals.ownership());
            #[cfg(feature = "planted")]
            let applied = replica.state().view(io);
            let mut evaluator = executor.evaluator(replica.date_ms(now), meter);
            #[cfg(feature = "planted")]
            {
                evaluator.planted = replica.planted;
                evaluator.stale = Some(&applied);
            }
            match work {
                Work::One(command) => evaluator.one(command, &view, mode),
                block => evaluator.block(block.commands(), &view, mode),
            }?
        };
        executor.admit(&outcome.reply)?;
        if let Some(ownership) = self.proposals.ownership() {
            ownership.check_changes(&outcome.changes)?;
        }
        if self.concurrency.forbids(&outcome.changes) && !planted!(replica, IgnoreLocks) {
            return Ok(Tried::Locked);
        }
        let Some(has_changed) = self.proposals.append(now, &mut outcome, io, &mut self.concurrency, replica)? else {
            return Ok(Tried::EntryFull);
        };
        executor.recycle(outcome.changes);
        if planted!(replica, KeepHalfBlock) && matches!((work, &outcome.reply), (Work::Block { .. }, Reply::Null)) {
            return Ok(Tried::NotInMemory);
        }
        Ok(Tried::Done(done_of(work, outcome.reply), has_changed))
    }
}

/// A batch while it runs.
struct Progress<'a> {
    task: &'a Task,
    done: Vec<Done>,
    /// The position of the batch's first log entry, once that is proposed.
    begun: Option<Position>,
    /// Whether the batch has changed data since its request record was last written.
    is_unrecorded: bool,
}

impl Progress<'_> {
    #[inline]
    fn record(&mut self, now: Now, proposals: &mut Proposals, replica: &mut Replica<impl Engine>) {
        if std::mem::take(&mut self.is_unrecorded) {
            proposals.remember(now, self.task, &self.done, replica);
        }
    }
}

fn reason_to_wait(tried: &Tried, work: &Work) -> Reason {
    match tried {
        Tried::TooMuch if work.writes() => Reason::LongWrite,
        Tried::TooMuch => Reason::LongRead,
        Tried::NotInMemory => Reason::Disk,
        Tried::Locked => {
            mark!(BatchWaitsForLock);
            Reason::Lock
        }
        Tried::Done(..) | Tried::NotHere | Tried::NeedsTime | Tried::EntryFull => {
            unreachable!("no wait helps with these")
        }
    }
}

/// Whether the work has run a FLUSHDB or FLUSHALL, even on an empty database.
fn has_flushed(work: &Work, done: &Done) -> bool {
    let flushes = |command: &Command| matches!(command.spec.id, CommandId::FlushAll | CommandId::FlushDb);
    let succeeded = matches!(done, Done::Reply(reply) if *reply == Reply::OK) || matches!(done, Done::Block(Some(_)));
    succeeded && work.commands().iter().any(flushes)
}

/// The request record of the batch's connection.
fn recall(
    task: &Task,
    proposals: &Proposals,
    replica: &Replica<impl Engine>,
) -> Result<Option<RequestRecord>, NodeError> {
    let Some(origin) = task.remembered().filter(|_| !planted!(replica, ForgetRequests)) else { return Ok(None) };
    let read = |range| {
        let stored = proposals.view(task.io(), replica).get(&request_record::key(range, origin))?;
        stored.map(|stored| RequestRecord::decode(stored).ok_or(NodeError::RequestRecord { range })).transpose()
    };
    let Some(annex) = replica.state().shape().and_then(Shape::inherited) else { return read(replica.id()) };
    Ok([read(replica.id())?, read(annex)?].into_iter().flatten().max_by_key(RequestRecord::progress))
}
