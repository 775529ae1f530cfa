//! Runs reads on background threads when they would stall the event loop.
//!
//! ```text
//!  read exceeds the event loop's limit ──> leadership confirmed ──> queued ──> engine snapshot
//!                                                                                    │
//!    reply <── handle_job_result <── run on a background thread <── Output::Read <───┘
//!                  └── a key has just expired ──> the current time is logged ──> queued again
//! ```
//!
//! A read-only command or MULTI block moves here once it reaches the event loop's read limit. Its partial result is
//! dropped.
//!
//! The reply reflects an engine snapshot, taken after the request arrived and after this node's leadership was
//! confirmed. Only a few reads run at a time, since each occupies a thread, holds its reply in memory and pins old
//! data.
//!
//! There are several [queues](ReadQueueKind), so that a GET of a few megabytes does not wait for a scan of the whole database:
//! a read that exceeds [`FIRST_TRY_READ_LIMIT_FACTOR`] times the event loop's limit restarts in `ReadQueueKind::Oversized`. A
//! read also restarts if its reply must wait for [memory](dstore_wire::ReplyBudget).

use std::collections::VecDeque;
use std::sync::Arc;

use dstore_cache::Misses;
use dstore_kv::{Meter, ViewError};
use dstore_raft::Time;
use dstore_resp::CommandId;
use dstore_storage::layout::Stamp;
use dstore_storage::{Engine, Reader};
use dstore_wire::{Batch, Claim, Done, Now, Origin, Refused, Work};

use super::Executor;
use super::searches::{CacheFillLimiter, SearchCosts, is_costly_search, is_search};
use crate::eval::refusals::{SCRIPT_RUNS_TOO_LONG, rejection_reply};
use crate::eval::view::OverlayView;
use crate::eval::{BackgroundEvaluation, CancelOnDrop, Evaluator, finalize_script_calls, take_snapshot_for};
use crate::job::{BackgroundReadResult, JobOutput, JobPurpose, RangeJob, Token};
use crate::output::Output;
use crate::pool::absent_keys::AbsentKeyVersions;
use crate::replica::Replica;
use crate::scheduler::{ResumeAction, Scheduler, Task, WaitReason};

/// Maximum number of background reads from one queue that run at the same time; the queue of searches has its own limit. The limit is low
/// enough to leave some reader threads free for other disk reads.
const RUNNING_READS_PER_QUEUE_MAX: usize = 2;

/// Maximum concurrent searches. High enough that each core's search thread finds its next job without waiting for the
/// event loop.
const SEARCHES_RUNNING_MAX: usize = 16;

/// A background read may read this many times as much data as a read on the event loop. Beyond that, it restarts in the queue for oversized
/// reads.
const FIRST_TRY_READ_LIMIT_FACTOR: u64 = 128;

/// The reads that are queued for or running on background threads, because they would stall the event loop. Meanwhile, the clients'
/// requests wait in the scheduler with [`WaitReason::LongRead`].
#[derive(Default)]
pub(crate) struct BackgroundReads {
    running: Vec<RunningRead>,
    queued: VecDeque<BackgroundRead>,
    pub(crate) search_costs: SearchCosts,
    cache_fill_limiter: CacheFillLimiter,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ReadQueueKind {
    /// Reads other than searches. One that reads too much data restarts in `Oversized`.
    Reads,
    Searches,
    /// Reads that are being retried because their first attempt needed more data than it was allowed to read.
    Oversized,
}

struct BackgroundRead {
    token: Token,
    origin: Origin,
    batch: Arc<Batch>,
    /// The memory reservation for the reply.
    claim: Claim,
    queue: ReadQueueKind,
    /// The time at which the read is cancelled. The node that the client is connected to can extend this deadline. `None` if the client is
    /// connected to this node.
    deadline: Option<Time>,
    /// If set, the read waits until the range has applied a log entry with at least this timestamp. The read then uses this timestamp as
    /// its current time.
    as_of_ms: Option<u64>,
}

struct RunningRead {
    read: BackgroundRead,
    now_ms: u64,
    cancel_handle: CancelOnDrop,
    misses: Option<Misses>,
}

impl BackgroundReads {
    /// Whether a search should go straight to another thread, without an attempt on the event loop.
    pub(crate) fn should_offload_search(
        &self,
        search: &Work,
        executor: &Executor,
        replica: &Replica<impl Engine>,
    ) -> bool {
        let limits = &executor.settings.limits;
        let is_busy = is_costly_search(executor.pool.turn.read_bytes(), limits)
            || self.running_and_queued().any(|read| read.queue == ReadQueueKind::Searches);
        // A background read cannot wait for a lock, so searches start on the event loop while any transaction is
        // prepared.
        let may_be_locked =
            replica.state().ownership().is_some_and(|ownership| !ownership.prepared_transactions().is_empty());
        !may_be_locked && self.search_costs.should_offload(search, is_busy, limits)
    }

    /// Queues the first command or MULTI block of `task` to run as a read on a background thread. The caller must have confirmed that the
    /// replica's applied state is up to date.
    pub(crate) fn push(&mut self, now: Time, task: Task, executor: &Executor, scheduler: &mut Scheduler) {
        // Give the read extra time if the batch may block: the client's node sends no keepalives meanwhile.
        let blocking_timeout = task
            .batch()
            .waiting_command()
            .and_then(|command| dstore_kv::Wait::of(command.spec, &command.args))
            .map(|wait| wait.timeout);
        let deadline = (!task.is_from_local_client())
            .then(|| now + executor.settings.limits.request_timeout + blocking_timeout.unwrap_or_default());
        let (origin, batch, claim) = (task.origin(), task.request.batch.clone(), executor.pool.replies.claim());
        let token = scheduler.park(now, task, WaitReason::LongRead, ResumeAction::LongRead);
        let queue = if is_search(&batch.items[0].work) { ReadQueueKind::Searches } else { ReadQueueKind::Reads };
        self.queued.push_back(BackgroundRead { token, origin, batch, claim, queue, deadline, as_of_ms: None });
    }

    /// Returns whether a queued read may start now, and if so, grants the read's memory reservation.
    fn try_admit(&self, read: &BackgroundRead, applied: Stamp) -> bool {
        let same_queue = self.running.iter().filter(|running| running.read.queue == read.queue);
        let running_max =
            if read.queue == ReadQueueKind::Searches { SEARCHES_RUNNING_MAX } else { RUNNING_READS_PER_QUEUE_MAX };
        read.as_of_ms.is_none_or(|as_of_ms| applied.ms() >= as_of_ms)
            && same_queue.count() < running_max
            && read.claim.try_grant()
    }

    /// Starts queued reads while there is capacity.
    pub(crate) fn start_queued(
        &mut self,
        now: Now,
        absent: Option<&AbsentKeyVersions>,
        replica: &Replica<impl Engine>,
        executor: &mut Executor,
        scheduler: &mut Scheduler,
    ) {
        while let Some(at) = self.queued.iter().position(|read| self.try_admit(read, replica.state().applied().stamp))
            && let Some(read) = self.queued.remove(at)
        {
            mark!(LongReadElsewhere);
            let now_ms = read.as_of_ms.unwrap_or_else(|| replica.corrected_wall_clock_ms(now));
            let work = &read.batch.items[0].work;
            let is_one_search = read.queue == ReadQueueKind::Searches && matches!(work, Work::One(_));
            let (data, misses) = if is_one_search && self.cache_fill_limiter.admit_next_search() {
                let (data, misses) = replica.state().engine().freeze_with_misses();
                (data, Some(misses))
            } else {
                (take_snapshot_for(work, replica.state().engine()), None)
            };
            let running = RunningRead { read, now_ms, cancel_handle: CancelOnDrop::default(), misses };
            running.spawn(data, absent.map(AbsentKeyVersions::snapshot), replica, executor, scheduler);
            self.running.push(running);
        }
    }

    /// Handles the end of a read's background job: sends the reply or queues the read again. `answer` is `None` if the
    /// job stopped at a limit.
    ///
    /// Returns true if the caller must log the current time, because a key has expired by the wall clock but not by the
    /// log timestamp.
    pub(crate) fn handle_job_result(
        &mut self,
        token: Token,
        answer: Option<BackgroundReadResult>,
        replica: &Replica<impl Engine>,
        executor: &mut Executor,
        scheduler: &mut Scheduler,
    ) -> bool {
        let Some(at) = self.running.iter().position(|running| running.read.token == token) else { return false };
        let RunningRead { mut read, now_ms, misses, .. } = self.running.remove(at);
        if read.claim.waits() {
            mark!(ReplyWaitsForMemory);
            self.queued.push_front(read);
            return false;
        }
        // Releases the read's reserved memory, so that other large replies can use it if this read is queued again.
        read.claim = executor.pool.replies.claim();
        let Some(BackgroundReadResult { spent, done, events, script_calls, cursors }) = answer else {
            mark!(LongReadEndless);
            self.queued.push_back(BackgroundRead { queue: ReadQueueKind::Oversized, ..read });
            return false;
        };
        if read.queue == ReadQueueKind::Searches {
            self.search_costs.record_cost(&read.batch.items[0].work, spent);
        }
        if let Some(misses) = misses {
            self.cache_fill_limiter.record_fills(replica.state().engine().cache_misses(&misses));
        }
        executor.cursors.join(cursors);
        let Some(mut done) = done else {
            self.queued.push_back(BackgroundRead { as_of_ms: Some(now_ms), ..read });
            return true;
        };
        let mut task = scheduler.take_parked(WaitReason::LongRead, token).expect("a long read is in the table").task;
        task.script_calls = script_calls.map(|calls| finalize_script_calls(calls, &mut done));
        scheduler.publish_events(&task, 0, events);
        scheduler.send_results(task, vec![done]);
        false
    }

    /// The batches of client commands that have a read running on a background thread.
    pub(crate) fn running_batches(&self) -> impl Iterator<Item = &Batch> {
        self.running.iter().map(|running| &*running.read.batch)
    }

    fn running_and_queued(&self) -> impl Iterator<Item = &BackgroundRead> {
        self.running.iter().map(|running| &running.read).chain(&self.queued)
    }

    /// The earliest deadline of a queued or running read. Only reads from other nodes have deadlines.
    #[inline]
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.running_and_queued().filter_map(|read| read.deadline).min()
    }

    pub(crate) fn waits_for_memory(&self) -> bool {
        self.queued.iter().any(|read| read.claim.waits())
    }

    /// Keeps alive the reads that other nodes have sent: moves a read's deadline to `until` if `is_awaited` says that its client is still
    /// waiting.
    pub(crate) fn extend_deadlines(&mut self, until: Time, is_awaited: impl Fn(Origin) -> bool) {
        let running_and_queued = self.running.iter_mut().map(|running| &mut running.read).chain(&mut self.queued);
        running_and_queued
            .filter(|read| is_awaited(read.origin))
            .for_each(|read| read.deadline = read.deadline.and(Some(until)));
    }

    /// Cancels a queued or running read, and rejects its batch with `reason`.
    pub(crate) fn cancel(&mut self, token: Token, reason: Refused, scheduler: &mut Scheduler) {
        self.running.retain(|running| running.read.token != token);
        self.queued.retain(|read| read.token != token);
        scheduler.cancel(WaitReason::LongRead, token, reason);
    }

    /// Cancels the reads whose deadline has passed because the client's node has sent no keepalive.
    pub(crate) fn cancel_overdue(&mut self, now: Time, scheduler: &mut Scheduler) {
        let mut keep_or_cancel = |token, deadline: Option<Time>| {
            let is_overdue = deadline.is_some_and(|deadline| deadline <= now);
            if is_overdue {
                mark!(LongReadGivenUp);
                scheduler.cancel(WaitReason::LongRead, token, Refused::Busy);
            }
            !is_overdue
        };
        self.running.retain(|running| keep_or_cancel(running.read.token, running.read.deadline));
        self.queued.retain(|read| keep_or_cancel(read.token, read.deadline));
    }

    /// Cancels the reads that are waiting for a log entry with a later timestamp. Once the leader has stepped down, that entry may never
    /// come.
    pub(crate) fn cancel_timestamp_waits(&mut self, scheduler: &mut Scheduler) {
        for read in self.queued.iter().filter(|read| read.as_of_ms.is_some()) {
            scheduler.cancel(WaitReason::LongRead, read.token, Refused::NotLeader);
        }
        self.queued.retain(|read| read.as_of_ms.is_none());
    }
}

impl RunningRead {
    /// Starts the read on a background thread, over the engine snapshot `data`.
    fn spawn(
        &self,
        data: Box<dyn Reader + Send + Sync>,
        absent: Option<AbsentKeyVersions>,
        replica: &Replica<impl Engine>,
        executor: &mut Executor,
        scheduler: &mut Scheduler,
    ) {
        let (batch, is_oversized) = (self.read.batch.clone(), self.read.queue == ReadQueueKind::Oversized);
        let (range, applied, now_ms) = (replica.id(), replica.state().applied().stamp, self.now_ms);
        let (settings, work) = (executor.settings.clone(), &batch.items[0].work);
        let mut long_work = BackgroundEvaluation::new(work, self.read.claim.clone(), &self.cancel_handle);
        if !is_oversized {
            long_work.set_read_limit(FIRST_TRY_READ_LIMIT_FACTOR * settings.limits.portion_bytes_max);
        }
        let ownership = replica.state().ownership().cloned();
        let mut cursors = executor.cursors.branch(&work.cursors());
        let pool = long_work.aggregation.is_some().then(|| executor.node_resources().clone());
        let purpose = match self.read.queue {
            ReadQueueKind::Searches => JobPurpose::Search,
            _ if is_search(work) || work.commands().iter().any(|it| it.spec.id == CommandId::KvSizes) => {
                JobPurpose::Scan
            }
            ReadQueueKind::Reads | ReadQueueKind::Oversized => JobPurpose::Clients,
        };
        let job = RangeJob::new(range, self.read.token, move || {
            let view = OverlayView::of_snapshot(range, &*data).restricted_to(ownership.as_deref());
            let (item, mut events) = (&batch.items[0], Vec::new());
            let evaluate = |meter: &Meter<'_>| {
                let mut evaluator = Evaluator::new(now_ms, &settings, &mut cursors, meter);
                let answer = evaluator.evaluate_read_only(item, &view, applied, absent.as_ref(), &mut events);
                (answer, meter.take_script_calls(), meter.spent())
            };
            let memory = pool.map(|pool| long_work.new_memory_budget(pool, &settings.limits));
            let (answer, script_calls, spent) =
                long_work.run_metered(&settings.limits, memory.as_ref(), || true, evaluate);
            match answer {
                Ok(Some(done)) if !long_work.memory_reservation().hold(done.bytes()) => Ok(JobOutput::Stopped),
                Err(ViewError::TooMuch) if long_work.memory_reservation().waits() => Ok(JobOutput::Stopped),
                Ok(done) => Ok(JobOutput::Answer(BackgroundReadResult { spent, done, events, script_calls, cursors })),
                // Fails a script that has used up its budget: it may never end, and other reads need the thread.
                Err(ViewError::TooMuch) if is_oversized && item.work.runs_script() => {
                    let done = Some(Done::Reply(rejection_reply(SCRIPT_RUNS_TOO_LONG)));
                    Ok(JobOutput::Answer(BackgroundReadResult {
                        spent,
                        done,
                        events: Vec::new(),
                        script_calls: None,
                        cursors,
                    }))
                }
                Err(ViewError::TooMuch) => Ok(JobOutput::Stopped),
                Err(ViewError::NotHere) => Ok(JobOutput::Refused(Refused::WrongRange)),
                Err(ViewError::Locked) => Ok(JobOutput::Refused(Refused::Locked)),
                Err(error) => Err(error.into()),
            }
        });
        scheduler.push_output(Output::Read(job.with_purpose(purpose)));
    }
}
