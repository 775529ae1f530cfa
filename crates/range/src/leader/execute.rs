//! The leader's write path: executes batches of commands in log order, and adds their writes to the log entry being
//! built (the *open entry*). Each *item* of a batch is a command, a WATCH or a MULTI block.
//!
//! ```text
//!  execute ──> run_batch ──> try_run_work ──> append ──> open entry
//!     │            └── a key with blocked clients was written ──> wake_blocked ──> try_run_work
//!     └── the reply waits for its entry to commit; or the batch waits in the scheduler, if its first item cannot run
//! ```
//!
//! The client's node may retry a batch, so the results are stored ([`DedupRecord`]) in the same log entry as the writes. A retry gets the
//! stored results instead of running again. If a batch stops early, the client's node resends the remaining items.
//!
//! Consecutive writes of one kind may run as one; see [`fusion`].
//!
//! Requests for keys that cross-range transactions compete for may go to a transaction coordinator instead; see [`forwarded_requests`].

use dstore_kv::{FusedArgs, Meter, SizeChange, View, ViewError};
use dstore_resp::{CommandId, Reply};
use dstore_storage::{Engine, Position};
use dstore_wire::{Batch, Command, Done, Hint, Item, Now, Refused, Routing, Told, Work, planted};

use super::proposals::Proposals;
use super::results::PendingResult;
use super::{Leader, forwarded_requests, fusion, unsplit, waking, watch};
use crate::blocking::{StillBlockedReason, timeout_reply};
use crate::context::Context;
use crate::error::NodeError;
use crate::eval::refusals::is_changes_too_large;
use crate::eval::view::IoMode;
use crate::eval::{Attempt, to_item_result};
use crate::executor::{Executor, prefetch};
use crate::format::request_record;
use crate::format::request_record::{DedupRecord, RecordedOutcome};
use crate::format::shape::LocalDescriptor;
use crate::replica::Replica;
use crate::replica::tracking::ChangeAuthor;
use crate::scheduler::{Task, WaitReason};

/// The log entry being built is proposed early once its writes exceed this size, and a command with larger arguments
/// starts a new entry. This keeps a burst of writes from becoming one huge disk write.
pub(super) const BATCHED_LOG_ENTRY_BYTES_MAX: usize = 1 << 20;

/// The outcome of the leader's attempt to execute a batch of commands from one client.
enum BatchOutcome {
    /// At least the first command has run, and the second field holds the results. If some of the writes are already proposed to Raft, the
    /// first field is the position of their first log entry.
    Done(Option<Position>, Vec<Done>),
    /// The batch is rejected for this reason.
    Refused(Refused),
    /// Nothing has run: this node's transaction coordinator should commit the batch together with other cross-range
    /// requests.
    ToCoordinator,
    /// No command has run, because another range's leader orders all requests for one of the keys, which is contended. The client's node
    /// should resend the commands to that range, which the hint names.
    Redirect(Hint),
    /// No command has run, because the first one must wait for the given reason.
    MustWait(WaitReason),
    /// The first command is a blocking command, such as BLPOP, that found no data, so no command has finished. Holds the reply to send on
    /// timeout.
    BlockedOnKeys(Reply),
}

impl Leader {
    /// Executes a batch of a client's commands, or suspends the batch until it can run. If the first command is a read that needs a
    /// background thread, returns the task for the caller to handle.
    pub(crate) fn execute(
        &mut self,
        mut task: Task,
        context: &mut Context<'_, impl Engine>,
    ) -> Result<Option<Task>, NodeError> {
        let outcome = match read_dedup_record(&task, &self.proposals, context.replica) {
            Err(NodeError::View(ViewError::NotInMemory)) => BatchOutcome::MustWait(WaitReason::Disk),
            Ok(Some(record)) if record.is_newer_than_batch(task.batch().first) => {
                // Newer commands of this connection have run, so this is an abandoned read. An abandoned write cannot get here: its node
                // would have reconnected, so it would have failed the `GatewayEpoch` check.
                mark!(BatchOvertaken);
                BatchOutcome::Refused(Refused::Stale)
            }
            Ok(_) if self.participant.is_task_prepared(&task) => {
                mark!(GuestComesAgain);
                BatchOutcome::Refused(Refused::Lost)
            }
            Ok(record)
                if self.may_need_rerouting(&task)
                    && let Some(outcome) = self.reroute_contended(&task, record.as_ref(), context) =>
            {
                outcome
            }
            record => {
                context.executor.begin_batch(task.batch(), context.replica);
                let record = record?;
                let outcome = self.run_batch(&task, record.as_ref(), context)?;
                // On a retry, omit the statistics of commands that scripts called: the first attempt's are lost.
                let is_new = || record.is_none_or(|record| !record.covers_sequence_number(task.batch().first));
                task.script_calls = context.executor.take_script_calls().filter(|_| is_new());
                outcome
            }
        };
        match outcome {
            BatchOutcome::Done(begun, done) => {
                self.proposals.answer_when_applied(PendingResult { begun, task, done }, context)
            }
            BatchOutcome::Refused(reason) => context.scheduler.refuse(task, reason),
            BatchOutcome::ToCoordinator => {
                self.forwarded_requests.forward_to_coordinator(context.now, task, context.scheduler)
            }
            BatchOutcome::Redirect(hint) => context.scheduler.refuse_with_hint(task, Refused::Contended, hint),
            BatchOutcome::BlockedOnKeys(on_timeout) => {
                waking::block_client(task, on_timeout, &mut self.proposals, &mut self.concurrency, context)
            }
            BatchOutcome::MustWait(WaitReason::LongRead) => return Ok(Some(task)),
            BatchOutcome::MustWait(reason) => self.park(task, reason, context),
        }
        Ok(None)
    }

    /// Passes on a write that is too long for the event loop. `has_waited` is true for a blocked client that was woken.
    pub(super) fn hand_over_long_write(
        &mut self,
        task: Task,
        has_waited: bool,
        context: &mut Context<'_, impl Engine>,
    ) {
        if unsplit::runs_long_writes(&self.proposals) {
            let resume = self.gateways.resume_state_for(&task);
            self.long_writes.push(context.now.mono, resume, task, context.executor, context.scheduler);
        } else {
            mark!(LongWriteHandedOver);
            context.scheduler.refuse_with_hint(
                task,
                Refused::Long,
                Hint { is_long: true, has_waited, ..Hint::default() },
            );
        }
    }

    /// Suspends a client's batch of commands until the wait that `reason` names is over. Also starts the disk read that the commands wait
    /// for, if any. A write that is too long for the event loop goes back to its node's coordinator instead.
    pub(crate) fn park(&mut self, task: Task, reason: WaitReason, context: &mut Context<'_, impl Engine>) {
        let resume = self.gateways.resume_state_for(&task);
        match reason {
            WaitReason::Disk => {
                mark!(ColdWrite);
                prefetch::prefetch_and_park(
                    context.now,
                    task,
                    resume,
                    context.replica,
                    context.executor,
                    context.scheduler,
                );
            }
            WaitReason::LongWrite => self.hand_over_long_write(task, false, context),
            WaitReason::NextTurn | WaitReason::Lock | WaitReason::Backlog => {
                _ = context.scheduler.park(context.now.mono, task, reason, resume)
            }
            WaitReason::Quorum | WaitReason::LongRead | WaitReason::Key => {
                unreachable!("{reason:?} has a way of its own")
            }
        }
    }

    #[inline]
    fn may_need_rerouting(&self, task: &Task) -> bool {
        task.request.routing == Routing::ToHome
            || self.forwarded_requests.has_joinable_batch()
            || self.concurrency.blocked_clients().has_forwarded_requests()
    }

    /// Decides whether a client's commands must go to a transaction coordinator, on this node or another, because that coordinator orders
    /// all requests for one of their keys. Returns `None` if this range should execute the commands itself.
    fn reroute_contended(
        &self,
        task: &Task,
        record: Option<&DedupRecord>,
        context: &mut Context<'_, impl Engine>,
    ) -> Option<BatchOutcome> {
        if record.is_some_and(|record| record.covers_sequence_number(task.batch().first)) {
            return None;
        } else if self.forwarded_requests.should_join_cross_range_batch(&task.request, &self.concurrency) {
            return Some(BatchOutcome::ToCoordinator);
        }
        let (key, home) = forwarded_requests::find_key_with_forwarded_waiter(
            task.batch(),
            context.replica.id(),
            &self.concurrency,
            context.scheduler,
        )?;
        let hint = Hint { contended: Some(key), home: Some(home.0), ..Hint::default() };
        Some(if home == context.replica.id() { BatchOutcome::ToCoordinator } else { BatchOutcome::Redirect(hint) })
    }

    /// Runs a batch of a client's commands in order. Stops early if a command must wait, or if the batch has used up its share of this
    /// event loop iteration.
    fn run_batch(
        &mut self,
        task: &Task,
        record: Option<&DedupRecord>,
        context: &mut Context<'_, impl Engine>,
    ) -> Result<BatchOutcome, ViewError> {
        let Batch { first, items, .. } = task.batch();
        let (mut run, mut bytes) = (BatchProgress::new(task), 0);
        while let Some(item) = items.get(run.done.len()) {
            let at = run.done.len();
            match record.map_or(RecordedOutcome::No, |record| record.lookup_result(first + at as u64)) {
                RecordedOutcome::Done(done) => {
                    mark!(BatchRemembered);
                    self.proposals.append_pubsub_messages(context.now, task.request.copies(at, &done), context.replica);
                    run.done.push(done);
                }
                RecordedOutcome::Forgotten => {
                    mark!(BatchForgotten);
                    return Ok(BatchOutcome::Refused(Refused::Forgotten));
                }
                RecordedOutcome::No if run.may_fuse && self.run_fused(&items[at..], &mut run, context)? => {}
                RecordedOutcome::No => match self.run_next_batch_item(&item.work, &[], &mut run, context)? {
                    // The script called a command that only the client's node can answer. There is no result to record yet.
                    Attempt::Done(question @ Done::Question(_), _) if at == 0 => {
                        return Ok(BatchOutcome::Done(None, vec![question]));
                    }
                    Attempt::Done(Done::Question(_), _) => break,
                    // A blocking command found no data. Rerunning it is safe: its side effect (creating a stream consumer) is idempotent.
                    Attempt::Done(done, _)
                        if StillBlockedReason::from_result(&item.work, &done, item.has_waited && at == 0).is_some() =>
                    {
                        if at == 0 {
                            return Ok(BatchOutcome::BlockedOnKeys(timeout_reply(&done)));
                        }
                        break;
                    }
                    Attempt::Done(done, has_changed) => {
                        if !has_changed && has_flushed_database(&item.work, &done) {
                            context.scheduler.notify_gateway(Told::FlushedNothing);
                        }
                        self.proposals.order_pubsub_after_reply(task, at);
                        run.needs_dedup_record |= has_changed;
                        run.done.push(done);
                        if self.concurrency.blocked_clients().has_ready_keys() {
                            // Waking clients may start a new log entry, and the record must be in the same entry as the writes.
                            run.write_dedup_record(context.now, &mut self.proposals, context.replica);
                            self.wake_blocked(context)?;
                        }
                    }
                    Attempt::NotHere if at == 0 => return Ok(self.route_cross_range(task.batch())),
                    tried if at == 0 => return Ok(BatchOutcome::MustWait(reason_to_wait(&tried, &item.work))),
                    _ => break,
                },
            }
            bytes += run.done[at..].iter().map(Done::bytes).sum::<usize>();
            // Never stop before a command that already ran: it would be resent, perhaps to a range that cannot detect the duplicate.
            if (context.executor.must_end_batch(bytes) || waking::has_outdated_followers(task.batch(), context))
                && !record.is_some_and(|record| record.covers_sequence_number(first + run.done.len() as u64))
            {
                break;
            }
        }
        if planted!(context.replica, ReverseReplies) {
            run.done.reverse();
        }
        run.write_dedup_record(context.now, &mut self.proposals, context.replica);
        Ok(BatchOutcome::Done(run.begun, run.done))
    }

    /// Runs the first of `items` together with those that can be fused with it. Returns false if nothing has run.
    #[inline]
    fn run_fused(
        &mut self,
        items: &[Item],
        run: &mut BatchProgress<'_>,
        context: &mut Context<'_, impl Engine>,
    ) -> Result<bool, ViewError> {
        let Some(fused) = fusion::fused_args(items, &self.proposals, &self.concurrency, context.executor) else {
            return Ok(false);
        };
        let tried = self.run_next_batch_item(&items[0].work, &fused, run, context)?;
        let Attempt::Done(Done::Reply(Reply::Array(replies)), has_changed) = tried else {
            // One command fails or must wait. Another attempt for each command before it would take quadratic time.
            run.may_fuse = false;
            return Ok(false);
        };
        mark!(CommandsFused);
        for item in &items[1..replies.len()] {
            context.executor.maybe_sample_load(context.now, &item.work, context.replica);
        }
        run.needs_dedup_record |= has_changed;
        run.done.extend(replies.into_iter().map(Done::Reply));
        Ok(true)
    }

    /// Handles a batch whose first item needs keys of other ranges.
    fn route_cross_range(&self, batch: &Batch) -> BatchOutcome {
        mark!(BatchNotHere);
        if forwarded_requests::owns_declared_script_keys(batch, &self.proposals) {
            BatchOutcome::ToCoordinator
        } else {
            BatchOutcome::Refused(Refused::WrongRange)
        }
    }

    /// Runs the next command or MULTI block of a batch. If its writes do not fit into the log entry being built, proposes that entry first.
    fn run_next_batch_item(
        &mut self,
        work: &Work,
        fused: FusedArgs<'_>,
        run: &mut BatchProgress<'_>,
        context: &mut Context<'_, impl Engine>,
    ) -> Result<Attempt, ViewError> {
        let mut is_full = self.proposals.has_entry_to_propose()
            && work.bytes().max(self.proposals.open_entry_bytes()) > BATCHED_LOG_ENTRY_BYTES_MAX;
        loop {
            if is_full {
                run.write_dedup_record(context.now, &mut self.proposals, context.replica);
                // Remember the request's first log entry: it may commit even if later ones are lost.
                let sealed = self.proposals.propose_open_entry(context.replica);
                run.begun = run.begun.or(sealed.filter(|_| !run.done.is_empty()));
            }
            match self.try_run_work(work, fused, run.task, run.task.io_mode(), context) {
                Ok(Attempt::EntryFull) if !is_full => is_full = true,
                tried => return tried,
            }
        }
    }

    /// Runs one command, WATCH or MULTI block after all earlier writes, or returns why it cannot run now. A MULTI block is atomic: its
    /// commands share one timestamp, one view of the data and one log entry.
    pub(crate) fn try_run_work(
        &mut self,
        work: &Work,
        fused: FusedArgs<'_>,
        task: &Task,
        io: IoMode,
        context: &mut Context<'_, impl Engine>,
    ) -> Result<Attempt, ViewError> {
        let (now, Context { replica, executor, .. }) = (context.now, context);
        self.proposals.set_change_author(Some(ChangeAuthor::Client(task.origin())));
        let tried = executor.run_with_read_limit(now, work, replica, |executor, replica, meter| match work {
            Work::Watch { db, keys } => Ok(Attempt::Done(
                watch::with_key_versions(
                    now,
                    (io, meter),
                    &mut self.proposals,
                    &self.concurrency,
                    replica,
                    |versions| versions.expiring_at(replica.state().applied().stamp).watch(*db, keys),
                )?,
                false,
            )),
            Work::Block { .. }
                if !watch::passes_watch(now, work, (io, meter), &mut self.proposals, &self.concurrency, replica)? =>
            {
                Ok(Attempt::Done(Done::Block(None), false))
            }
            Work::One(_) | Work::Block { .. } => self.evaluate(now, (work, fused), (io, meter), replica, executor),
        });
        self.proposals.set_change_author(None);
        tried
    }

    /// Evaluates a command or MULTI block over the leader's latest state, including unapplied writes, and adds its
    /// changes to the log entry being built.
    #[inline]
    fn evaluate(
        &mut self,
        now: Now,
        (work, fused): (&Work, FusedArgs<'_>),
        (io, meter): (IoMode, &Meter<'_>),
        replica: &mut Replica<impl Engine>,
        executor: &mut Executor,
    ) -> Result<Attempt, ViewError> {
        let mode = self.proposals.next_evaluation_mode(now, replica);
        let has_arena = matches!(work, Work::One(_)) && !work.runs_script();
        if has_arena {
            meter.swap_arena(self.proposals.arena_mut());
        }
        meter.set_unwatched(self.proposals.feeds().is_empty());
        let outcome = {
            let is_stale = match work {
                Work::One(it) if planted!(replica, StaleAppend) => it.spec.id == CommandId::Append,
                Work::One(it) if planted!(replica, StaleIncrement) => it.spec.id == CommandId::Incr,
                Work::One(it) if planted!(replica, StaleAcknowledgement) => it.spec.id == CommandId::XAckDel,
                _ => false,
            };
            let view = if is_stale { replica.state().view(io) } else { self.proposals.view(io, replica) };
            let mut evaluator = executor.evaluator(replica.corrected_wall_clock_ms(now), meter);
            #[cfg(feature = "planted")]
            (evaluator.planted = replica.planted);
            let view = view.restricted_to(self.proposals.ownership());
            match work {
                Work::One(first) if !fused.is_empty() => evaluator.evaluate_fused(first, fused, &view, mode),
                _ => evaluator.evaluate_work(work, &view, mode),
            }
        };
        if has_arena {
            meter.swap_arena(self.proposals.arena_mut());
        }
        let mut outcome = outcome?;
        if planted!(replica, KeepPoppedJob) && matches!(work, Work::One(it) if it.spec.id == CommandId::BLPop) {
            outcome.changes.clear();
        }
        executor.check_reply_memory(&outcome.reply)?;
        if let Some(ownership) = self.proposals.ownership() {
            ownership.check_changes_in_range(&outcome.changes)?;
        }
        if self.concurrency.blocks_changes(&outcome.changes) {
            return Ok(Attempt::Locked);
        }
        self.proposals.note_new_generations(&outcome.changes);
        let takes_growth = self.proposals.sizes().takes_growth(outcome.changes.len());
        let get = |key: &[u8]| self.proposals.view(IoMode::NonBlocking, replica).get(key);
        let growth = if takes_growth { SizeChange::of(&outcome.changes, meter, get) } else { None };
        let Some(has_changed) = self.proposals.append(now, &mut outcome, growth, io, &mut self.concurrency, replica)?
        else {
            return Ok(Attempt::EntryFull);
        };
        if !has_changed && is_changes_too_large(&outcome.reply) {
            return Ok(Attempt::TooMuch);
        }
        executor.recycle_changes(outcome.changes);
        Ok(Attempt::Done(to_item_result(work, outcome.reply), has_changed))
    }
}

/// The progress of a running batch of commands: its results so far, and what it has written to the log.
struct BatchProgress<'a> {
    task: &'a Task,
    done: Vec<Done>,
    /// The position of the first log entry that holds writes of these commands. `None` until that entry is proposed to Raft.
    begun: Option<Position>,
    /// Whether the batch has changed data since its deduplication record was last written.
    needs_dedup_record: bool,
    /// False once an attempt to fuse commands has failed.
    may_fuse: bool,
}

impl<'a> BatchProgress<'a> {
    #[inline]
    fn new(task: &'a Task) -> BatchProgress<'a> {
        let done = Vec::with_capacity(task.batch().items.len());
        BatchProgress { task, done, begun: None, needs_dedup_record: false, may_fuse: true }
    }

    #[inline]
    fn write_dedup_record(&mut self, now: Now, proposals: &mut Proposals, replica: &mut Replica<impl Engine>) {
        if std::mem::take(&mut self.needs_dedup_record) {
            proposals.write_dedup_record(now, self.task, &self.done, replica);
        }
    }
}

fn reason_to_wait(tried: &Attempt, work: &Work) -> WaitReason {
    match tried {
        Attempt::TooMuch if work.writes() => WaitReason::LongWrite,
        Attempt::TooMuch => WaitReason::LongRead,
        Attempt::NotInMemory => WaitReason::Disk,
        Attempt::Locked => {
            mark!(BatchWaitsForLock);
            WaitReason::Lock
        }
        Attempt::Done(..) | Attempt::NotHere | Attempt::NeedsTime | Attempt::EntryFull => {
            unreachable!("no wait helps with these")
        }
    }
}

/// Whether the command or MULTI block in `work` has run FLUSHDB or FLUSHALL. Flushing an empty database counts too.
fn has_flushed_database(work: &Work, done: &Done) -> bool {
    let flushes = |command: &Command| matches!(command.spec.id, CommandId::FlushAll | CommandId::FlushDb);
    let succeeded = matches!(done, Done::Reply(reply) if *reply == Reply::OK) || matches!(done, Done::Block(Some(_)));
    succeeded && work.commands().iter().any(flushes)
}

/// Reads the client connection's deduplication record, which tells whether the task's commands have already run. Shortly after a merge, the
/// record may still be stored under the absorbed range's id. This function then reads both places and returns the newer record.
fn read_dedup_record(
    task: &Task,
    proposals: &Proposals,
    replica: &Replica<impl Engine>,
) -> Result<Option<DedupRecord>, NodeError> {
    let Some(origin) = task.connection_to_deduplicate().filter(|_| !planted!(replica, ForgetRequests)) else {
        return Ok(None);
    };
    let read = |range| {
        let stored = proposals.view(task.io_mode(), replica).get(&request_record::key(range, origin))?;
        stored.map(|stored| DedupRecord::decode(stored).ok_or(NodeError::RequestRecord { range })).transpose()
    };
    let Some(source_range) = replica.state().descriptor().and_then(LocalDescriptor::inherited_records_range_id) else {
        return read(replica.id());
    };
    Ok([read(replica.id())?, read(source_range)?].into_iter().flatten().max_by_key(DedupRecord::recency_key))
}
