//! [`Evaluations`]: executes the commands of the transactions that this node coordinates, on the event loop or on a background thread.
//!
//! Commands normally start on the event loop, which must not block. They start over on another thread in two cases:
//!
//! - They need data from disk. They then keep the event loop's limit on how much they may read.
//! - They exceed that limit. They then count as *long-running*, and only a few such transactions execute at a time.
//!
//! A *pass* is one run of the commands. A pass that lacks records of [remote] ranges is repeated once those records are fetched.

mod batch;
mod blind;
mod data;
mod feeds;
pub(crate) mod job;
mod metadata;
mod misses;
mod point;
mod remote;
mod revocations;
mod shared_snapshots;
mod source;
mod sources;
mod staging;
mod waiters;
mod wakeup_keys;
mod watches;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use dstore_cache::Cached;
use dstore_kv::{Cursors, Meter, ViewError};
use dstore_raft::{NodeId, Time};
use dstore_range::eval::{
    BackgroundEvaluation, CancelOnDrop, FETCH_SPILL_FAILED, IoMode, OverlayView, event_loop_read_meter,
    take_snapshot_for,
};
use dstore_range::{
    EVICTION_WAIT_MAX, Job, NodeError, NodeResources, Range, TIMESTAMP_MAX, may_grow_databases, warm_cpu_caches,
};
use dstore_storage::{Engine, Reader};
use dstore_transaction::messages::fetch::Page;
use dstore_transaction::messages::{Id, TransactionName};
use dstore_wire::waits::Cause;
use dstore_wire::{Batch, CLAIM_INTERVAL, Claim, Done, NodeLimits, Now};

use self::data::ClusterView;
use self::job::{JobDone, JobResult, PassOutcome, new_dispatcher_job};
pub(crate) use self::remote::fetch_server::{FetchServer, FetchServerOutput};
pub(crate) use self::remote::fetches::EvaluationOutput;
use self::remote::fetches::{FetchRoundOutcome, Fetches};
use self::shared_snapshots::FrozenSnapshots;
use self::sources::EvaluationInputs;
use crate::cache::RangeCache;
use crate::commit::Coordinator;
use crate::evaluation::{Evaluation, EvaluationRequest, EvaluationStatus, Regroup, SnapshotUse};

/// The maximum number of long-running transactions that execute concurrently. It is below the number of reader threads, so that other reads
/// still get a thread.
const BACKGROUND_EVALUATIONS_MAX: usize = 3;

/// A snapshot of the node's storage engine.
type EngineSnapshot = Arc<dyn Reader + Send + Sync>;

/// An evaluation request, with the state that is kept when its commands run again.
struct Task {
    request: EvaluationRequest,
    /// The SCAN cursors and random state from before the transaction's commands first ran. Each rerun starts from a copy, so that it draws
    /// the same random numbers.
    cursors: Option<Box<Cursors>>,
    long: Option<Box<BackgroundTaskState>>,
    has_begun: bool,
    /// When the current execution pass or round of fetches began.
    since: Time,
    /// The node that has answered this task's latest remote read.
    sender: Option<NodeId>,
}

/// The extra state of a transaction that runs on a background thread because it is too expensive for the event loop.
struct BackgroundTaskState {
    /// The memory reserved for the transaction's reply, writes and Pub/Sub messages.
    claim: Claim,
    /// A snapshot of this node's data, kept so that the transaction's commands read the same data each time they rerun.
    frozen: Option<(EvaluationInputs, EngineSnapshot)>,
    _slot: Arc<()>,
}

/// The result of trying to run a transaction's commands on the event loop.
enum PassStart {
    Ended(PassOutcome),
    /// The commands must run on a background thread. `is_first` is true for the first run of a long-running transaction, which has just
    /// taken the snapshot that all its runs read.
    Elsewhere {
        sources: Box<EvaluationInputs>,
        data: EngineSnapshot,
        is_first: bool,
    },
}

/// Executes the commands of the transactions that this node coordinates, without committing their writes.
pub(crate) struct Evaluations {
    pool: NodeResources,
    cursors: Cursors,
    /// The transactions that are ready to execute. Once an event loop iteration has used up its budget, the rest wait for the next
    /// iteration.
    new: VecDeque<Task>,
    /// The write requests that are delayed because key eviction is not freeing space fast enough.
    throttled: VecDeque<EvaluationRequest>,
    /// The long-running requests that are waiting for a background thread or for memory.
    long: VecDeque<(EvaluationRequest, Claim)>,
    /// The tasks that wait for records from other nodes.
    fetching: BTreeMap<TransactionName, Task>,
    fetches: Fetches,
    shared_snapshots: FrozenSnapshots,
    /// The transactions whose commands are running on background threads, by job token.
    jobs: BTreeMap<u64, (Task, CancelOnDrop)>,
    /// A semaphore that limits the number of long-running evaluations through its reference count. Each such evaluation holds a clone, and
    /// keeps it while the large values that it wrote are being replicated.
    slots: Arc<()>,
    last_token: u64,
    /// Every transaction that executes from now on gets a timestamp above this one.
    passed: u64,
}

impl Task {
    fn new(request: EvaluationRequest) -> Task {
        Task { request, cursors: None, long: None, has_begun: false, since: Time::default(), sender: None }
    }

    /// Adds the duration of a round of remote reads to the requests' latency breakdowns.
    fn record_fetch_latency(&self, now: Time) {
        self.request.batches().for_each(|batch| batch.stopwatch.note(self.since..now, Cause::Peer, self.sender));
    }

    /// Reports the time that this task spent on a background thread as disk latency. Long-running tasks and tasks that use a shared search
    /// snapshot are skipped, because they run in the background for other reasons.
    fn record_disk_latency(&mut self, now: Time) {
        let since = std::mem::replace(&mut self.since, now);
        if self.long.is_none() && self.request.snapshot.is_none() {
            self.request.batches().for_each(|batch| batch.stopwatch.note(since..now, Cause::Read, None));
        }
    }

    /// Copies the SCAN cursors for one run of the commands, so that discarding the run's result also discards its cursor changes.
    fn copy_scan_cursors(&mut self, all: &mut Cursors) -> Cursors {
        let named =
            Vec::from_iter(self.request.batches().flat_map(|batch| &batch.items).flat_map(|item| item.work.cursors()));
        Cursors::clone(self.cursors.get_or_insert_with(|| all.branch(&named).into()))
    }
}

impl Evaluations {
    /// Creates the executor for a node's transactions. The caller must pass a different random `seed` each time the node starts.
    pub(crate) fn new(last_id: Id, limits: &NodeLimits, pool: NodeResources, seed: u64) -> Evaluations {
        let (new, throttled, long, fetching, shared_snapshots, jobs, slots, last_token, passed) = Default::default();
        let fetches = Fetches::new(last_id, limits, pool.replies.clone(), pool.scratch.clone());
        let cursors = Cursors::new(seed);
        Evaluations {
            pool,
            cursors,
            new,
            throttled,
            long,
            fetching,
            fetches,
            shared_snapshots,
            jobs,
            slots,
            last_token,
            passed,
        }
    }

    /// Advances the hybrid logical clock, so that later evaluations get versions above `stamp`, even if the local replicas lag.
    pub(crate) fn advance_clock(&mut self, stamp: u64) {
        if stamp < TIMESTAMP_MAX {
            self.passed = self.passed.max(stamp);
        }
    }

    /// Queues a transaction's commands for execution.
    pub(crate) fn push(&mut self, request: EvaluationRequest) {
        // A transaction that holds locks (`date_ms` is set only then) never waits for eviction, since others wait for it.
        let waits = request.date_ms.is_none() && is_throttled_by_eviction(&request, &self.pool);
        if waits {
            self.throttled.push_back(request);
        } else if request.is_long {
            self.long.push_back((request, self.pool.replies.claim()));
        } else {
            self.new.push_back(Task::new(request));
        }
    }

    /// Begins to fetch the remote keys that a batch declares, while it waits for its try-locks.
    pub(crate) fn fetch_early<'a, E: Engine + 'a>(
        &mut self,
        now: Now,
        request: &EvaluationRequest,
        ranges: impl Iterator<Item = &'a Range<E>>,
        cache: &RangeCache,
        coordinator: &Coordinator,
    ) {
        let inputs = EvaluationInputs::from_current_state(now, ranges, cache, coordinator, request, self.passed);
        if let Some((sources, _)) = inputs.filter(|(sources, _)| !sources.are_local) {
            self.fetches.begin_round((request, false), (sources.declared_key_misses(request), 0), cache);
        }
    }

    /// Cancels a transaction's evaluation, including its background job.
    pub(crate) fn cancel(&mut self, now: Time, name: TransactionName) {
        self.new.retain(|task| task.request.name != name);
        self.throttled.retain(|request| request.name != name);
        self.long.retain(|(request, _)| request.name != name);
        for (_, (mut task, _)) in self.jobs.extract_if(.., |_, (task, _)| task.request.name == name) {
            task.record_disk_latency(now);
        }
        if let Some(task) = self.fetching.remove(&name) {
            // Do not blame the delay on `sender`: that node has already replied.
            Task { sender: None, ..task }.record_fetch_latency(now);
        }
        self.fetches.end_evaluation(name);
    }

    /// Returns the commands of the long-running transactions that have started executing.
    pub(crate) fn background_batches(&self) -> impl Iterator<Item = &Batch> {
        let begun = self.jobs.values().map(|(task, _)| task).chain(self.fetching.values()).chain(&self.new);
        begun.filter(|task| task.long.is_some()).map(|task| &*task.request.batch)
    }

    /// Handles the response of node `from` to a remote read.
    pub(crate) fn handle_fetch_response(&mut self, from: NodeId, page: &Page) {
        if let Some(task) = self.fetching.get_mut(&page.subject.name) {
            task.sender = Some(from);
        }
        self.fetches.handle_response(from, page);
    }

    /// Whether the event loop has no queued evaluations, fetches or shared snapshots to attend to.
    #[inline]
    pub(crate) fn is_idle(&self) -> bool {
        self.new.is_empty()
            && self.long.is_empty()
            && self.throttled.is_empty()
            && self.fetches.is_idle()
            && self.shared_snapshots.is_empty()
    }

    /// The next output to carry out.
    #[inline]
    pub(crate) fn poll_output(&mut self) -> Option<EvaluationOutput> {
        self.fetches.poll_output()
    }

    /// Returns how long the node may wait before it must call [`Evaluations::poll`] again.
    #[inline]
    pub(crate) fn poll_timeout(&self, now: Time) -> Duration {
        match (self.new.is_empty(), self.long.is_empty() && self.throttled.is_empty()) {
            (false, _) => Duration::ZERO,
            (true, false) => CLAIM_INTERVAL.min(self.fetches.poll_timeout(now)),
            (true, true) => self.fetches.poll_timeout(now),
        }
    }

    /// Executes queued transactions until one finishes or a long-running one takes its snapshot, and returns that transaction's status.
    /// Calls `spawn` to start background jobs.
    ///
    /// # Errors
    ///
    /// The engine failed: the node must stop.
    pub(crate) fn poll<'a, E: Engine + 'a>(
        &mut self,
        now: Now,
        ranges: impl Iterator<Item = &'a Range<E>> + Clone,
        cache: &RangeCache,
        coordinator: &Coordinator,
        mut spawn: impl FnMut(Job<JobDone>),
    ) -> Result<Option<(TransactionName, EvaluationStatus)>, NodeError> {
        while let Some(request) = self.throttled.pop_front_if(|request| {
            !is_throttled_by_eviction(request, &self.pool)
                || now.mono.since(request.batch.items[0].arrived) >= EVICTION_WAIT_MAX
        }) {
            self.new.push_back(Task::new(request));
        }
        self.shared_snapshots.drop_unused(&mut self.fetches);
        self.fetches.resend_and_renew_if_due(now.mono, cache);
        loop {
            let (task, pass) = if let Some((name, round)) = self.fetches.poll_finished_round() {
                let Some(task) = self.fetching.remove(&name) else {
                    // An early fetch has ended before its batch has the locks.
                    if round == FetchRoundOutcome::TooMuch {
                        self.fetches.end_evaluation(name);
                    }
                    continue;
                };
                task.record_fetch_latency(now.mono);
                match round {
                    FetchRoundOutcome::Done => {
                        self.new.push_back(task);
                        continue;
                    }
                    FetchRoundOutcome::TooMuch if task.long.is_none() => (task, PassOutcome::TooMuch),
                    FetchRoundOutcome::TooMuch => {
                        (task, PassOutcome::Evaluated(sources::limit_error_result(FETCH_SPILL_FAILED)))
                    }
                }
            } else if let Some(mut task) = self.pop_runnable_task() {
                task.since = now.mono;
                match self.run_pass(now, &mut task, ranges.clone(), cache, coordinator)? {
                    PassStart::Ended(pass) => (task, pass),
                    PassStart::Elsewhere { sources, data, is_first } => {
                        let news = (task.request.name, EvaluationStatus::Frozen(sources.assumptions().clone()));
                        spawn(self.start_background_evaluation(task, *sources, data));
                        if is_first {
                            return Ok(Some(news));
                        }
                        continue;
                    }
                }
            } else {
                return Ok(None);
            };
            if let news @ Some(_) = self.handle_pass_outcome(task, pass, cache) {
                return Ok(news);
            }
        }
    }

    /// The next task that may be evaluated.
    #[inline]
    fn pop_runnable_task(&mut self) -> Option<Task> {
        if let task @ Some(_) = self.new.pop_front_if(|_| !self.pool.turn.is_spent()) {
            return task;
        } else if self.long.is_empty() || Arc::strong_count(&self.slots) > BACKGROUND_EVALUATIONS_MAX {
            return None;
        }
        let at = self.long.iter().position(|(_, claim)| claim.try_grant())?;
        let (request, claim) = self.long.remove(at)?;
        Some(Task {
            long: Some(BackgroundTaskState { claim, frozen: None, _slot: self.slots.clone() }.into()),
            ..Task::new(request)
        })
    }

    /// Runs a transaction's commands on the event loop, or returns a snapshot on which another thread can run them.
    fn run_pass<'a, E: Engine + 'a>(
        &mut self,
        now: Now,
        task: &mut Task,
        ranges: impl Iterator<Item = &'a Range<E>>,
        cache: &RangeCache,
        coordinator: &Coordinator,
    ) -> Result<PassStart, NodeError> {
        if let Some(SnapshotUse::Reads(snapshot)) = &task.request.snapshot {
            let (sources, data) =
                self.shared_snapshots.open(snapshot, (&task.request, task.long.is_some()), &mut self.fetches);
            return Ok(PassStart::Elsewhere { sources: sources.into(), data, is_first: false });
        } else if let Some((sources, data)) = task.long.as_ref().and_then(|long| long.frozen.clone()) {
            let sources = sources.with_fetched_records(&task.request, &self.fetches);
            return Ok(PassStart::Elsewhere { sources: sources.into(), data, is_first: false });
        }
        let Some((mut bare, engine)) =
            EvaluationInputs::from_current_state(now, ranges, cache, coordinator, &task.request, self.passed)
        else {
            return Ok(PassStart::Ended(PassOutcome::Evaluated(EvaluationStatus::Unavailable)));
        };
        bare.are_frozen = task.long.is_some() || task.request.snapshot.is_some();
        if let Some(SnapshotUse::Freezes(snapshot)) = &task.request.snapshot {
            return Ok(PassStart::Ended(self.shared_snapshots.create_snapshot(
                snapshot,
                &task.request,
                (bare, engine),
                &self.fetches,
            )?));
        } else if let Some(long) = &mut task.long {
            // Pin snapshots of the locked remote ranges first: the locks may be released as soon as the local snapshot is taken.
            let sources = bare.clone().with_fetched_records(&task.request, &self.fetches);
            let unfetched_ranges = sources.unfetched_ranges(&task.request);
            if !unfetched_ranges.is_empty() {
                return Ok(PassStart::Ended(PassOutcome::Missed(unfetched_ranges, 0)));
            }
            let data = long
                .frozen
                .insert((bare, take_snapshot_for(&task.request.batch.items[0].work, engine).into()))
                .1
                .clone();
            return Ok(PassStart::Elsewhere { sources: sources.into(), data, is_first: true });
        }
        self.run_pass_on_loop(task, bare, engine)
    }

    /// Runs the commands of a short transaction over the current state. A batch first fetches the keys that it declares.
    fn run_pass_on_loop<E: Engine>(
        &mut self,
        task: &mut Task,
        bare: EvaluationInputs,
        engine: &Cached<E>,
    ) -> Result<PassStart, NodeError> {
        if !task.has_begun && task.request.members.is_some() && self.fetches.refresh_early_fetches(&task.request) {
            return Ok(PassStart::Ended(PassOutcome::Missed(Default::default(), 0)));
        }
        let sources = bare.with_fetched_records(&task.request, &self.fetches);
        if task.request.members.is_some() && !std::mem::replace(&mut task.has_begun, true) {
            let misses =
                if sources.are_local { Default::default() } else { sources.declared_key_misses(&task.request) };
            if !misses.is_empty() {
                return Ok(PassStart::Ended(PassOutcome::Missed(misses, 0)));
            }
            warm_cpu_caches(engine, task.request.batches().flat_map(Batch::commands));
        }
        let mut twin = (!sources.are_local).then(|| task.copy_scan_cursors(&mut self.cursors));
        let (batch, cursors) = (&task.request.batch, twin.as_mut().unwrap_or(&mut self.cursors));
        let meter = event_loop_read_meter(sources.limits(), &batch.items[0].work);
        let local = OverlayView::of_all_ranges(engine, IoMode::NonBlocking);
        let pass = sources.run_pass(batch, &ClusterView::new(&local, &sources), cursors, &meter, &|| false);
        self.pool.turn.spend(meter.spent());
        if let Err(ViewError::NotInMemory) = pass {
            let data = take_snapshot_for(&batch.items[0].work, engine).into();
            return Ok(PassStart::Elsewhere { sources: sources.into(), data, is_first: false });
        } else if let (Ok(PassOutcome::Evaluated(_)), Some(twin)) = (&pass, twin) {
            self.cursors.join(twin);
        }
        Ok(PassStart::Ended(pass?))
    }

    /// Handles the outcome of one run of a transaction's commands. It starts fetching the missing remote records, requeues the request as
    /// long-running, or returns the result.
    fn handle_pass_outcome(
        &mut self,
        mut task: Task,
        pass: PassOutcome,
        cache: &RangeCache,
    ) -> Option<(TransactionName, EvaluationStatus)> {
        let evaluated = match pass {
            PassOutcome::Evaluated(evaluated) => Some(evaluated),
            PassOutcome::TooMuch => {
                // Have the retry pin snapshots of these remote ranges up front, so that it survives if one of them later splits or moves.
                for range in self.fetches.source_ranges_of(task.request.name) {
                    task.request.at_least.entry(range).or_default();
                }
                None
            }
            PassOutcome::Missed(misses, spent) => {
                task.long.iter().for_each(|long| long.claim.clear());
                self.fetches.begin_round((&task.request, task.long.is_some()), (misses, spent), cache);
                self.fetching.insert(task.request.name, task);
                return None;
            }
        };
        if !self.shared_snapshots.needs_snapshots_pinned_by(task.request.name) {
            self.fetches.end_evaluation(task.request.name);
        }
        self.admit_result_or_requeue(task.request, task.long.map(|long| long.claim), evaluated)
    }

    /// Returns the commands' result, if they have finished and it fits the memory budget for replies. Otherwise, a single request is queued
    /// to run again in the background, and a batch is reported as too large.
    fn admit_result_or_requeue(
        &mut self,
        request: EvaluationRequest,
        claim: Option<Claim>,
        evaluated: Option<EvaluationStatus>,
    ) -> Option<(TransactionName, EvaluationStatus)> {
        let fits = |evaluated: &EvaluationStatus| {
            claim.is_some()
                || (!has_staged_chunks(evaluated) && self.pool.replies.admits(|| result_memory_bytes(evaluated)))
        };
        match evaluated.filter(fits) {
            Some(EvaluationStatus::Done(mut evaluation)) => {
                evaluation.staged.iter_mut().for_each(|staged| staged.slot = self.slots.clone());
                let bytes = evaluation_bytes(&evaluation);
                evaluation.charge = (!self.pool.replies.is_small(bytes)).then(|| self.pool.replies.charge(bytes));
                Some((request.name, EvaluationStatus::Done(evaluation)))
            }
            None if request.members.is_none() => {
                let news = claim.is_some().then_some((request.name, EvaluationStatus::Requeued));
                self.long.push_back((request, claim.unwrap_or_else(|| self.pool.replies.claim())));
                news
            }
            evaluated => Some((request.name, evaluated.unwrap_or(EvaluationStatus::Regroup(Regroup::TooMany)))),
        }
    }

    /// Handles the completion of a background job that ran a transaction's commands. Returns the result, or `None` if the commands must run
    /// again or the evaluation was cancelled.
    pub(crate) fn handle_background_pass_done(
        &mut self,
        now: Time,
        token: u64,
        (pass, cursors): (PassOutcome, Cursors),
        cache: &RangeCache,
    ) -> Option<(TransactionName, EvaluationStatus)> {
        let (mut task, _) = self.jobs.remove(&token)?;
        task.record_disk_latency(now);
        if matches!(pass, PassOutcome::Evaluated(_)) {
            self.cursors.join(cursors);
        }
        self.handle_pass_outcome(task, pass, cache)
    }

    /// Handles the end of the job that spilled the fetched records of evaluation `id` to disk.
    pub(crate) fn handle_spill_done(&mut self, id: Id) {
        self.fetches.handle_spill_done(id);
    }

    /// Builds the job that runs a task's commands on another thread.
    fn start_background_evaluation(
        &mut self,
        mut task: Task,
        sources: EvaluationInputs,
        local: EngineSnapshot,
    ) -> Job<JobDone> {
        mark!(DraftElsewhere);
        let (batch, running) = (task.request.batch.clone(), CancelOnDrop::default());
        let long = task
            .long
            .as_ref()
            .map(|long| BackgroundEvaluation::new(&batch.items[0].work, long.claim.clone(), &running));
        let mut cursors = task.copy_scan_cursors(&mut self.cursors);
        let pool = self.pool.clone();
        self.last_token += 1;
        let token = self.last_token;
        self.jobs.insert(token, (task, running));
        new_dispatcher_job(move || {
            let (work, local) = (&batch.items[0].work, OverlayView::of_all_ranges(&*local, IoMode::Blocking));
            let memory = long.as_ref().map(|long| long.new_memory_budget(pool, sources.limits()));
            let data = ClusterView::new(&local, &sources).with_memory_budget(memory.as_ref());
            let claim = long.as_ref().map(BackgroundEvaluation::memory_reservation);
            let is_last_try = || claim.is_some_and(|claim| !claim.waits());
            let mut evaluate = |meter: &Meter<'_>| sources.run_pass(&batch, &data, &mut cursors, meter, &is_last_try);
            let pass = match &long {
                Some(long) => {
                    long.run_metered(sources.limits(), memory.as_ref(), || data.should_continue_evaluation(), evaluate)?
                }
                None => evaluate(&event_loop_read_meter(sources.limits(), work))?,
            };
            let pass = match pass {
                PassOutcome::Evaluated(evaluated)
                    if claim.is_some_and(|claim| !claim.hold(result_memory_bytes(&evaluated))) =>
                {
                    PassOutcome::TooMuch
                }
                pass => pass,
            };
            Ok(JobResult::Pass { token, result: Box::new((pass, cursors)), is_long: long.is_some() })
        })
    }
}

/// Whether the request may add data to a database in which eviction is not keeping up with writes.
fn is_throttled_by_eviction(request: &EvaluationRequest, pool: &NodeResources) -> bool {
    request.batches().any(|batch| may_grow_databases(batch, pool.size.throttled_databases()))
}

fn has_staged_chunks(evaluated: &EvaluationStatus) -> bool {
    matches!(evaluated, EvaluationStatus::Done(evaluation) if evaluation.staged.as_ref().is_some_and(|staged| !staged.portions.is_empty()))
}

fn result_memory_bytes(evaluated: &EvaluationStatus) -> usize {
    if let EvaluationStatus::Done(evaluation) = evaluated { evaluation_bytes(evaluation) } else { 0 }
}

/// The memory of the evaluation's replies, changes and messages.
fn evaluation_bytes(evaluation: &Evaluation) -> usize {
    let changes = evaluation.parts.values().flat_map(|(_, part)| &part.changes);
    let done = evaluation.done.iter().chain(evaluation.results.iter().flat_map(|result| &result.done));
    // Count each Pub/Sub payload twice, because publishing copies it.
    let messages =
        evaluation.messages.iter().map(|it| size_of_val(it) + it.message.channel.len() + 2 * it.message.payload.len());
    done.map(Done::bytes).chain(messages).chain(changes.map(prost::Message::encoded_len)).sum()
}
