//! Prefetching: when a command needs data that is not in memory, a background thread loads it, so that the event loop
//! does not block on the disk.
//!
//! ```text
//!  evaluation ── not in memory ──> parked ── Output::Read ──> a prefetch, on a thread that may wait
//!      ^                                                              │
//!      └───────────────── handle_job_result <─────────────────────────┘  the records are in the engine's cache now
//! ```
//!
//! A *prefetch* is a dry run of the command on an engine snapshot. The snapshot lacks the writes that are still in the write buffer, which
//! is harmless when the aim is only to warm the caches. (TigerBeetle also separates prefetch from execution.) If the data is still missing
//! after several prefetches, because it was evicted again or has changed, the event loop reads it from disk itself.
//!
//! The keys that a batch names are [read ahead](super::read_ahead), so that their disk reads overlap.
//!
//! Two shortcuts avoid doing the work twice:
//!
//! - The prefetch of a batch can return the records that it has read, which then enter the record cache.
//! - The prefetch of a single read command returns the reply. The event loop sends it if the records that were read are still current,
//!   which linearizes the read at the time it was suspended. A full record cache takes its records only at their second miss.

use std::sync::Arc;

use dstore_cache::Misses;
use dstore_kv::{Mode, View, ViewError};
use dstore_storage::layout::Stamp;
use dstore_storage::{Engine, Reader};
use dstore_wire::{Batch, Item, Now, Work};

use super::Executor;
use super::read_ahead::ReadAhead;
use crate::eval::read_set::{Granularity, RecordingView};
use crate::eval::view::{IoMode, OverlayView};
use crate::eval::{Evaluator, event_loop_read_meter};
use crate::format::request_record;
use crate::job::{JobOutput, JobPurpose, PrefetchedReply, RangeJob, Token};
use crate::output::Output;
use crate::replica::Replica;
use crate::scheduler::{ResumeAction, Scheduler, Task, WaitReason};

/// Tracks the prefetches for one of the range's internal tasks, such as the expiry sweep. The caller retries the task once no prefetch is
/// running.
#[derive(Debug, Default)]
pub(crate) struct PrefetchState {
    /// The number of prefetches since the internal task, such as the expiry sweep, last managed to read its data.
    count: u8,
    running: Option<Token>,
}

impl PrefetchState {
    pub(crate) fn start(
        &mut self,
        replica: &mut Replica<impl Engine>,
        scheduler: &mut Scheduler,
        read: impl FnOnce(&dyn View) -> Result<(), ViewError> + Send + 'static,
    ) {
        let token = scheduler.next_token();
        *self = PrefetchState { count: self.count.saturating_add(1), running: Some(token) };
        let data = replica.state().engine().freeze_inner();
        spawn_prefetch_job(token, data, None, replica, scheduler, |view| read(view).map(|()| JobOutput::Nothing));
    }

    /// Marks the running prefetch as finished, if `token` identifies it. Returns whether it does.
    pub(crate) fn mark_finished(&mut self, token: Token) -> bool {
        self.running.take_if(|running| *running == token).is_some()
    }

    pub(crate) fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// The I/O mode for the next attempt: non-blocking at first, and blocking once several prefetches have not helped.
    pub(crate) fn next_io_mode(&self) -> IoMode {
        IoMode::after_prefetch_attempts(self.count)
    }

    /// Resets the count of prefetches. Call it once the task has read the data that it needs.
    pub(crate) fn reset_attempts(&mut self) {
        self.count = 0;
    }
}

/// Starts loading the records that the commands of `task` need from disk, and suspends the task until the load ends.
pub(crate) fn prefetch_and_park(
    now: Now,
    mut task: Task,
    resume: ResumeAction,
    replica: &mut Replica<impl Engine>,
    executor: &mut Executor,
    scheduler: &mut Scheduler,
) {
    task.prefetches += 1;
    let is_single_read = resume == ResumeAction::Read
        && matches!(&task.batch().items[..], [Item { work: work @ Work::One(_), .. }] if !work.runs_script());
    let ((data, misses), batch) =
        (replica.state().engine().freeze_inner_with_misses(), Some(task.request.batch.clone()));
    if is_single_read {
        let read = single_read_prefetch_job(now, &task, replica, executor);
        let token = scheduler.park(now.mono, task, WaitReason::Disk, resume);
        return spawn_prefetch_job(token, data, batch, replica, scheduler, move |view| read(view, misses));
    }
    let read = batch_dry_run(now, &task, replica, executor);
    let token = scheduler.park(now.mono, task, WaitReason::Disk, resume);
    spawn_prefetch_job(token, data, batch, replica, scheduler, |view| read(view).map(|()| JobOutput::Records(misses)));
}

/// Returns a closure that prefetches the records for a batch of client commands, by running the commands and discarding their results.
pub(crate) fn batch_dry_run<E: Engine>(
    now: Now,
    task: &Task,
    replica: &Replica<E>,
    executor: &Executor,
) -> impl FnOnce(&dyn View) -> Result<(), ViewError> + Send + use<E> {
    let (batch, remembered, owner) =
        (task.request.batch.clone(), task.connection_to_deduplicate(), replica.state().range_and_spans().clone());
    let (applied, now_ms) = (replica.state().applied().stamp, replica.corrected_wall_clock_ms(now));
    // The dry run needs only an approximate timestamp, since its writes are discarded.
    let stamp = Stamp::next(applied.as_u64(), now_ms);
    let cursors: Vec<u64> = batch.items.iter().flat_map(|item| item.work.cursors()).collect();
    let mut cursors = executor.cursors.twin(&cursors);
    let (settings, turn_bytes) = (executor.settings.clone(), executor.pool.turn.bytes_max());
    move |view| {
        remembered.map_or(Ok(None), |origin| view.get(&request_record::key(owner.range, origin)))?;
        let mode = if batch.only_reads() { Mode::Read { applied } } else { Mode::Write { stamp, ordinal: 0 } };
        // Stops at the read budget of one event loop iteration, as the real execution will.
        let mut read_bytes = 0;
        for item in &batch.items {
            let meter = event_loop_read_meter(&settings.limits, &item.work);
            let outcome = Evaluator::new(now_ms, &settings, &mut cursors, &meter)
                .evaluate_without_watch_check(&item.work, view, mode)?;
            dstore_kv::settle(outcome.changes, &owner, stamp, view, &mut Vec::new())?;
            read_bytes += meter.spent();
            if read_bytes >= turn_bytes {
                break;
            }
        }
        Ok(())
    }
}

/// Returns a job that prefetches the records of a single read command by running it. The job also returns the reply and the read set, so
/// that the event loop need not run the command again.
fn single_read_prefetch_job<E: Engine>(
    now: Now,
    task: &Task,
    replica: &Replica<E>,
    executor: &Executor,
) -> impl FnOnce(&dyn View, Misses) -> Result<JobOutput, ViewError> + Send + use<E> {
    let (batch, range, settings) = (task.request.batch.clone(), replica.id(), executor.settings.clone());
    let (applied, now_ms) = (replica.state().applied().stamp, replica.corrected_wall_clock_ms(now));
    let mut cursors = executor.cursors.twin(&batch.items[0].work.cursors());
    let uses_before = cursors.is_empty().then(|| cursors.uses());
    move |view, misses| {
        let (item, view) = (&batch.items[0], RecordingView::new(view, Granularity::Record(range)));
        let meter = event_loop_read_meter(&settings.limits, &item.work);
        let mut events = Vec::new();
        let done = Evaluator::new(now_ms, &settings, &mut cursors, &meter).evaluate_read_only(
            item,
            &view,
            applied,
            None,
            &mut events,
        )?;
        // Discards the reply if the command used a cursor or the random generator: this job cannot update the range's own copies.
        let Some(done) = done.filter(|_| uses_before == Some(cursors.uses())) else { return Ok(JobOutput::Nothing) };
        Ok(JobOutput::Prefetched(Box::new(PrefetchedReply { done, events, read: view.finish(), misses })))
    }
}

/// Runs `read` on another thread, over an engine snapshot that excludes the write buffer. The keys of `batch` are read ahead.
fn spawn_prefetch_job(
    token: Token,
    data: Box<dyn Reader + Send + Sync>,
    batch: Option<Arc<Batch>>,
    replica: &mut Replica<impl Engine>,
    scheduler: &mut Scheduler,
    read: impl FnOnce(&dyn View) -> Result<JobOutput, ViewError> + Send + 'static,
) {
    replica.counts_mut().prefetches += 1;
    let range = replica.id();
    let ownership = replica.state().ownership().cloned();
    let job = RangeJob::new(range, token, move || {
        let data = ReadAhead::new(&*data, batch.iter().flat_map(|batch| batch.data_keys()));
        match read(&OverlayView::of_snapshot(range, &data).restricted_to(ownership.as_deref())) {
            Err(ViewError::TooMuch | ViewError::NotHere | ViewError::Locked) => Ok(JobOutput::Nothing),
            // May be a false alarm: after a split, the snapshot can lack key counts that are not yet flushed. The event loop detects real
            // corruption.
            Err(ViewError::Corrupt { .. }) => Ok(JobOutput::Nothing),
            read => Ok(read?),
        }
    });
    scheduler.push_output(Output::Read(job.with_purpose(JobPurpose::Prefetch)));
}
