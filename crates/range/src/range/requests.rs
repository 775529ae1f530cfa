//! The request path: how a range executes a batch (consecutive commands of one client), and resumes it after a wait.
//!
//! ```text
//!  read-only batch ──> lease or ReadIndex ──> read the applied state ──> reply
//!  any other batch ──> Leader::execute, in log order ──> wait until its log entry is applied ──> reply
//!  batch that cannot run yet ──> Scheduler::park ──> resume_parked_task
//! ```

use std::time::Duration;

use dstore_kv::ViewError;
use dstore_raft::{NodeId, ReadId, Time};
use dstore_resp::Reply;
use dstore_rpc::Incarnation;
use dstore_storage::{Engine, Term};
use dstore_transaction::messages::Step;
use dstore_wire::messages::{Awaited, Forget, UNBLOCKED};
use dstore_wire::waits::Cause;
use dstore_wire::{Batch, Done, Item, LaneId, Now, Origin, Refused, Request, Routing, Work, planted};

use super::{Range, serving_leader_mut};
use crate::context::Context;
use crate::error::NodeError;
use crate::eval::Attempt;
use crate::eval::decided::DecidedTransactions;
use crate::eval::view::IoMode;
use crate::executor::{Executor, prefetch, searches};
use crate::job::{FinishedJob, JobOutput, PrefetchedReply, Token};
use crate::leader::Leader;
use crate::leader::gateways::delete_client_dedup_records;
use crate::leader::steps::not_leader_answer;
use crate::replica::Replica;
use crate::scheduler::{GatewayEpoch, ParkedTask, ResumeAction, Task, WaitReason};

/// How long a client's commands wait for locked keys if the key space is split. To avoid starvation, they are then rerun as a transaction,
/// which queues for its locks. Plain commands cannot queue: their keys are known only up to the first locked one, and followers have no
/// lock queue.
const LOCK_WAIT_MAX: Duration = Duration::from_millis(50);

impl<E: Engine> Range<E> {
    /// Executes a batch of commands from a client of this node. The range emits the result as [`Output::Outcome`](crate::Output::Outcome),
    /// either immediately or later.
    ///
    /// # Errors
    ///
    /// The engine failed: the node must stop.
    pub fn handle_request(&mut self, now: Now, request: Request) -> Result<(), NodeError> {
        self.execute_batch(now, request, None)
    }

    #[inline]
    fn execute_batch(&mut self, now: Now, request: Request, replica_term: Option<Term>) -> Result<(), NodeError> {
        let task = Task::new(request);
        self.executor.record_batch_accesses(now, task.batch(), &self.replica);
        self.executor.sample_pipeline_bounds(now, &task.request);
        if !task.batch().only_reads() || task.request.routing == Routing::ToHome {
            self.write(now, task, None)
        } else if self.has_valid_lease(now) || self.replica.is_confirmed_by(task.origin().node, replica_term) {
            self.read(now, task, None)
        } else {
            self.request_read_index(now, task, ResumeAction::Read, replica_term);
            Ok(())
        }
    }

    /// Executes a batch from another node's gateway, the component that serves clients. `term` is the term of the leader that the gateway
    /// meant to reach. `epoch` counts the gateway's peer connections, so that the leader can refuse requests from an older connection.
    /// `replica_term` is the [`Range::followed_term`] of that node's replica, taken after the batch had arrived there.
    ///
    /// # Errors
    ///
    /// The engine failed: the node must stop.
    pub fn handle_remote_request(
        &mut self,
        now: Now,
        request: Request,
        (term, epoch): (Term, u64),
        replica_term: Option<Term>,
        is_congested: bool,
    ) -> Result<(), NodeError> {
        let origin = request.origin;
        match self.admit_remote_request(term, origin.node, GatewayEpoch { incarnation: origin.incarnation, epoch }) {
            Err(why) => self.scheduler.refuse(Task::new(request), why),
            Ok(()) if is_congested => self.scheduler.refuse(Task::new(request), Refused::Busy),
            Ok(()) => {
                // Cancels earlier attempts of the batch, which could otherwise run after the client has this attempt's result.
                self.cancel_connection_work(origin);
                self.execute_batch(now, request, replica_term)?;
            }
        }
        Ok(())
    }

    /// Handles a coordinator's transaction message. Its answer follows as [`Output::Answer`](crate::Output::Answer),
    /// now or later.
    ///
    /// # Errors
    ///
    /// The engine failed: the node must stop.
    pub fn handle_transaction_step(
        &mut self,
        now: Now,
        from: NodeId,
        step: Step,
        is_congested: bool,
    ) -> Result<(), NodeError> {
        let Range { replica, leader, executor, scheduler, .. } = self;
        executor.sample_transaction_load(now, &step, replica);
        let Some(leader) =
            serving_leader_mut(leader, replica).filter(|leader| leader.proposals().ownership().is_some())
        else {
            scheduler.push_output(not_leader_answer(from, step.subject));
            return Ok(());
        };
        let is_stalled = leader.detect_apply_stall(now.mono, replica, executor);
        let is_congested = is_congested || leader.writes_to_lagging_index(&step);
        match (is_congested || is_stalled)
            .then(|| leader.refuse_txn_step_for_overload(from, &step, is_stalled))
            .flatten()
        {
            Some(refusal) => scheduler.push_output(refusal),
            None => leader.handle_transaction_step((from, step), &mut Context { now, replica, executor, scheduler })?,
        }
        Ok(())
    }

    /// On the leader: advances the hybrid logical clock to another range's `stamp`, so that later writes get higher versions.
    pub fn advance_clock(&mut self, now: Now, stamp: u64) {
        if let Some(leader) =
            serving_leader_mut(&mut self.leader, &self.replica).filter(|_| self.replica.state().span().is_some())
        {
            leader.proposals_mut().advance_clock_if_behind(now, stamp, &self.replica);
        }
    }

    /// Whether commands may run: the range is not frozen for a merge, and this node has the users and settings that they need.
    #[inline]
    pub(super) fn may_run_commands(&mut self) -> Result<bool, NodeError> {
        let Some(applied) = self.replica.state().ownership() else { return Ok(true) };
        let latest = self.leader.as_ref().and_then(|leader| leader.proposals().ownership()).unwrap_or(applied);
        let version = latest.metadata_version().max(self.executor.node_resources().latest_metadata_version());
        Ok(!applied.descriptor().is_frozen_for_merge() && self.executor.load_metadata(version, &self.replica)?)
    }

    /// Whether commands may run, and the batch was admitted by this range's users or newer ones. Otherwise its gateway admits it again.
    #[inline]
    fn may_run_batch(&mut self, batch: &Batch) -> Result<bool, NodeError> {
        // A follower's read may have waited for the very entry that changes the users.
        if self.replica.state().has_new_settings() {
            self.executor.refresh_settings(&mut self.replica)?;
        }
        Ok(self.may_run_commands()? && batch.users_version >= self.executor.settings().state.shared.user_changes)
    }

    fn admit_remote_request(&mut self, term: Term, node: NodeId, life: GatewayEpoch) -> Result<(), Refused> {
        self.leader.as_mut().ok_or(Refused::NotLeader)?.admit_remote_request(term, node, life, &self.replica)
    }

    /// Whether this node holds the leader lease, and so can serve up-to-date reads without asking the other replicas.
    pub(super) fn has_valid_lease(&mut self, now: Now) -> bool {
        self.leader.as_ref().is_some_and(|leader| self.replica.has_valid_lease(now, leader.proposals().term()))
            || planted!(self.replica, ReadWithoutLease)
    }

    /// Parks a read until a quorum confirms that the applied state is the latest (ReadIndex). If the term of the forwarding
    /// node's replica confirms this leader, the read waits only until the committed entries are applied.
    fn request_read_index(&mut self, now: Now, task: Task, resume: ResumeAction, replica_term: Option<Term>) {
        mark!(ReadWithoutLease);
        let from = task.origin().node;
        let token = self.scheduler.park(now.mono, task, WaitReason::Quorum, resume);
        let (raft, id) = (self.replica.raft_mut(), ReadId(token.0));
        let requested = match replica_term {
            Some(term) => raft.read_for(id, from, term),
            None => raft.read(id),
        };
        if requested.is_err() {
            self.scheduler.cancel(WaitReason::Quorum, token, Refused::NotLeader);
        }
    }

    /// Whether a client's commands must wait for the next event loop iteration, because this iteration's budget is spent or earlier
    /// commands are queued. If `waited` shows that they were just postponed this way, they are not postponed again.
    fn must_defer_batch(&self, waited: Option<WaitReason>) -> bool {
        let is_spent = self.executor.node_resources().turn.is_spent()
            || !self.scheduler.parked_tasks(WaitReason::NextTurn).is_empty();
        is_spent && waited != Some(WaitReason::NextTurn)
    }

    /// Runs a batch of read-only commands on this replica's data. After the batch arrived, the leader lease or ReadIndex must have
    /// confirmed that the data is up to date.
    fn read(&mut self, now: Now, task: Task, waited: Option<WaitReason>) -> Result<(), NodeError> {
        if !self.may_run_batch(task.batch())? {
            self.scheduler.refuse(task, Refused::NotReady);
            return Ok(());
        }
        if self.must_defer_batch(waited) {
            mark!(BatchPutOff);
            self.scheduler.park(now.mono, task, WaitReason::NextTurn, ResumeAction::Read);
            return Ok(());
        }
        let Range { replica, executor, scheduler, .. } = self;
        let is_one_search = matches!(&task.batch().items[..], [item] if searches::is_search(&item.work));
        if is_one_search && self.long_reads.should_offload_search(&task.batch().items[0].work, executor, replica) {
            executor.maybe_sample_load(now, &task.batch().items[0].work, replica);
            self.long_reads.push(now.mono, task, executor, scheduler);
            return Ok(());
        }
        self.read_on_event_loop(now, task, waited, is_one_search)
    }

    #[inline]
    fn read_on_event_loop(
        &mut self,
        now: Now,
        mut task: Task,
        waited: Option<WaitReason>,
        is_one_search: bool,
    ) -> Result<(), NodeError> {
        let Range { replica, leader, executor, scheduler, .. } = self;
        let spent_before = executor.node_resources().turn.read_bytes();
        executor.begin_batch(task.batch(), replica);
        let (mut done, mut events, mut bytes) = (Vec::with_capacity(task.batch().items.len()), Vec::new(), 0);
        let io = if task.prefetches == 0 { IoMode::IfLikely } else { task.io_mode() };
        for Item { work, .. } in &task.batch().items {
            let tried = executor.read(now, work, io, leader.as_deref().map(Leader::absent_keys), replica);
            let tried = match (tried?, &leader) {
                (Attempt::Locked, Some(leader)) => read_with_txn_outcomes(now, work, &task, leader, replica, executor)?,
                (tried, _) => tried,
            };
            match tried {
                Attempt::Done(result, _) => {
                    if is_one_search {
                        self.long_reads
                            .search_costs
                            .record_cost(work, executor.node_resources().turn.read_bytes() - spent_before);
                    }
                    if let Some(new) = executor.take_read_events() {
                        events.push((done.len(), new));
                    }
                    done.push(result);
                }
                Attempt::NotInMemory => {
                    mark!(ColdRead);
                    prefetch::prefetch_and_park(now, task, ResumeAction::Read, replica, executor, scheduler);
                    return Ok(());
                }
                Attempt::TooMuch if done.is_empty() => {
                    self.long_reads.push(now.mono, task, executor, scheduler);
                    return Ok(());
                }
                Attempt::NotHere if done.is_empty() => {
                    scheduler.refuse(task, Refused::WrongRange);
                    return Ok(());
                }
                Attempt::Locked if done.is_empty() => {
                    mark!(ReadWaitsForLock);
                    scheduler.park(now.mono, task, WaitReason::Lock, ResumeAction::Read);
                    return Ok(());
                }
                Attempt::TooMuch | Attempt::NotHere | Attempt::Locked => break,
                // A key has expired by the clock, but not by the log's last timestamp. Rerun as a write, which logs the current time.
                Attempt::NeedsTime | Attempt::EntryFull => {
                    mark!(ReadNeedsTime);
                    return self.write(now, task, waited);
                }
            }
            bytes += done.last().map_or(0, Done::bytes);
            if executor.must_end_batch(bytes) || matches!(done.last(), Some(Done::Question(_))) {
                break;
            }
        }
        task.script_calls = executor.take_script_calls();
        events.into_iter().for_each(|(at, events)| scheduler.publish_events(&task, at, events));
        scheduler.send_results(task, done);
        Ok(())
    }

    /// Executes a client's commands on the leader, after all earlier writes. The client gets the result once the log entry for these
    /// commands is applied.
    fn write(&mut self, now: Now, task: Task, waited: Option<WaitReason>) -> Result<(), NodeError> {
        if !self.may_run_batch(task.batch())? {
            self.scheduler.refuse(task, Refused::NotReady);
            return Ok(());
        }
        let is_busy = self.must_defer_batch(waited);
        let Range { replica, leader, executor, scheduler, .. } = self;
        let Some(leader) = serving_leader_mut(leader, replica) else {
            scheduler.refuse(task, Refused::NotLeader);
            return Ok(());
        };
        let context = &mut Context { now, replica, executor, scheduler };
        if is_busy {
            mark!(BatchPutOff);
            leader.park(task, WaitReason::NextTurn, context);
        } else if waited != Some(WaitReason::Backlog)
            && leader.must_throttle(task.batch(), context.replica, context.executor)
        {
            leader.park(task, WaitReason::Backlog, context);
        } else if let Some(long_read) = leader.execute(task, context)? {
            if self.has_valid_lease(now) {
                self.long_reads.push(now.mono, long_read, &self.executor, &mut self.scheduler);
            } else {
                self.request_read_index(now, long_read, ResumeAction::LongRead, None);
            }
        }
        Ok(())
    }

    /// Records a finished wait in the batch's latency breakdown.
    fn record_wait_latency(&self, now: Now, waiter: &ParkedTask, waited: WaitReason) {
        let raft = self.replica.raft();
        let (cause, node) = match waited {
            WaitReason::Quorum => (Cause::Peer, raft.leader().filter(|leader| *leader != raft.id())),
            WaitReason::Disk => (Cause::Read, None),
            WaitReason::Lock => (Cause::Lock, None),
            WaitReason::NextTurn
            | WaitReason::Backlog
            | WaitReason::Key
            | WaitReason::LongRead
            | WaitReason::LongWrite => return,
        };
        waiter.task.batch().stopwatch.note(waiter.since..now.mono, cause, node);
    }

    /// Continues to run a client's commands after they have finished waiting for the reason `waited`.
    pub(super) fn resume_parked_task(
        &mut self,
        now: Now,
        waiter: ParkedTask,
        waited: WaitReason,
    ) -> Result<(), NodeError> {
        self.record_wait_latency(now, &waiter, waited);
        match waiter.resume {
            ResumeAction::Read => self.read(now, waiter.task, Some(waited))?,
            ResumeAction::LongRead => self.long_reads.push(now.mono, waiter.task, &self.executor, &mut self.scheduler),
            ResumeAction::Write(_) => {
                match self
                    .leader
                    .as_ref()
                    .expect("a step-down cancels waiting writes")
                    .check_task_may_resume(&waiter, &self.replica)
                {
                    Ok(()) => self.write(now, waiter.task, Some(waited))?,
                    Err(why) => {
                        mark!(ColdBatchOvertaken);
                        self.scheduler.refuse(waiter.task, why);
                    }
                }
            }
        }
        Ok(())
    }

    /// Resumes, in order, the parked batches whose wait for locks, eviction or indexing has ended.
    pub(super) fn resume_unblocked_batches(&mut self, now: Now) -> Result<(), NodeError> {
        let has_released =
            self.leader.as_deref_mut().is_some_and(|leader| leader.concurrency_mut().take_locks_released_flag());
        if self.replica.state_mut().take_keys_unlocked_flag() || has_released {
            // Retries each batch only once: it may meet another lock and be parked again.
            for _ in 0..self.scheduler.parked_tasks(WaitReason::Lock).len() {
                let Some(waiter) = self.scheduler.pop_oldest_parked_if(WaitReason::Lock, |_| true) else { break };
                self.resume_parked_task(now, waiter, WaitReason::Lock)?;
            }
        }
        if has_released && let Range { replica, leader: Some(leader), executor, scheduler, .. } = self {
            let context = &mut Context { now, replica, executor, scheduler };
            leader.wake_blocked(context)?;
            leader.grant_locks(context);
        }
        while self.lock_wait_deadline().is_some_and(|at| at <= now.mono)
            && let Some(waiter) = self.scheduler.pop_oldest_parked_if(WaitReason::Lock, |_| true)
        {
            mark!(BatchLeavesLock);
            self.record_wait_latency(now, &waiter, WaitReason::Lock);
            self.scheduler.refuse(waiter.task, Refused::Locked);
        }
        while self.may_resume_throttled_write(now)
            && let Some(waiter) = self.scheduler.pop_oldest_parked_if(WaitReason::Backlog, |_| true)
        {
            self.resume_parked_task(now, waiter, WaitReason::Backlog)?;
        }
        Ok(())
    }

    /// When the first batch that waits for a lock has waited for [`LOCK_WAIT_MAX`].
    #[inline]
    pub(super) fn lock_wait_deadline(&self) -> Option<Time> {
        self.span()?;
        Some(self.scheduler.parked_tasks(WaitReason::Lock).first_key_value()?.1.task.locked_at + LOCK_WAIT_MAX)
    }

    /// Handles the result or the failure of a background job that [`Output::Read`](crate::Output::Read) requested.
    ///
    /// # Errors
    ///
    /// The engine or the log failed: the node must stop.
    pub fn handle_job_result(&mut self, now: Now, done: FinishedJob) -> Result<(), NodeError> {
        let Range { replica, leader, executor, scheduler, long_reads, .. } = self;
        let (token, read) = (done.token, done.result?);
        if let Some(waiter) = scheduler.take_parked(WaitReason::Disk, token) {
            self.record_wait_latency(now, &waiter, WaitReason::Disk);
            return self.resume_prefetched(now, waiter, read);
        }
        match read {
            // Raft asks for these entries again at the end of this event loop iteration.
            JobOutput::Entries(from, found) => replica.raft().storage().finish_read(from, found).map_err(|error| {
                mark!(LogDamaged);
                NodeError::Log(error)
            })?,
            JobOutput::Stopped => _ = long_reads.handle_job_result(token, None, replica, executor, scheduler),
            JobOutput::Answer(answer) => {
                let needs_time = long_reads.handle_job_result(token, Some(answer), replica, executor, scheduler);
                match serving_leader_mut(leader, replica) {
                    _ if !needs_time => {}
                    Some(leader) => leader.proposals_mut().ensure_timestamp_is_logged(now, replica),
                    None => long_reads.cancel(token, Refused::NotLeader, scheduler),
                }
            }
            JobOutput::Refused(why) if scheduler.parked_tasks(WaitReason::LongRead).contains_key(&token) => {
                long_reads.cancel(token, why, scheduler)
            }
            JobOutput::SplitKey(split_key) => self.store_found_split_key(now, token, split_key),
            JobOutput::Refused(_)
            | JobOutput::Nothing
            | JobOutput::Prefetched(_)
            | JobOutput::Records(_)
            | JobOutput::Deferred(_)
            | JobOutput::Written(_)
            | JobOutput::KeyStats(_)
            | JobOutput::GarbageRecords(_)
            | JobOutput::GarbageBytes(_)
            | JobOutput::Receipts(_)
            | JobOutput::EvictionSample(_)
            | JobOutput::Catalog(_)
            | JobOutput::Indexed(_)
            | JobOutput::IndexChecked(_)
            | JobOutput::Uses(..) => {
                if let (JobOutput::KeyStats(tally), Some(division)) = (&read, replica.state_mut().pending_split_mut()) {
                    division.add_snapshot_counts(token, tally);
                }
                if let Some(leader) = leader {
                    leader.handle_job_result(token, read, &mut Context { now, replica, executor, scheduler })?;
                }
            }
        }
        Ok(())
    }

    /// Resumes a client's commands after a background thread has read their data from disk. Uses the reply that the thread computed if the
    /// data has not changed since, and otherwise runs the commands again.
    fn resume_prefetched(&mut self, now: Now, waiter: ParkedTask, read: JobOutput) -> Result<(), NodeError> {
        if let JobOutput::Records(misses) = &read {
            self.replica.state().engine().cache_misses(misses);
        }
        let JobOutput::Prefetched(prefetched) = read else {
            return self.resume_parked_task(now, waiter, WaitReason::Disk);
        };
        let PrefetchedReply { done, events, read, misses } = *prefetched;
        self.replica.state().engine().offer_misses(&misses);
        if !read.is_unchanged_since(self.replica.state().engine(), misses.frozen_at()) {
            mark!(ColdAnswerOutdated);
            self.resume_parked_task(now, waiter, WaitReason::Disk)?;
        } else if self.executor.node_resources().replies.admits(|| done.bytes()) {
            mark!(ColdReadAnswered);
            self.scheduler.publish_events(&waiter.task, 0, events);
            self.scheduler.send_results(waiter.task, vec![done]);
        } else {
            self.long_reads.push(now.mono, waiter.task, &self.executor, &mut self.scheduler);
        }
        Ok(())
    }

    /// Cancels a client connection's pending requests, because the connection has closed, or because the client's node has abandoned the
    /// batch and may resend it. Commands that have not started must never run after this call.
    pub fn cancel_connection_work(&mut self, origin: Origin) {
        self.leader.iter_mut().for_each(|leader| leader.forwarded_requests_mut().revoke_ticket(origin));
        for (reason, token) in self.scheduler.parked_by_connection(origin) {
            self.cancel_parked_task(reason, token);
        }
    }

    fn cancel_parked_task(&mut self, reason: WaitReason, token: Token) {
        if reason == WaitReason::LongRead {
            self.long_reads.cancel(token, Refused::Cancelled, &mut self.scheduler);
        } else if let Some(leader) = &mut self.leader {
            leader.cancel_parked_task(reason, token, &mut self.scheduler);
        }
    }

    /// Deletes the deduplication records of a gateway's closed connections.
    ///
    /// # Errors
    ///
    /// The engine failed: the node must stop.
    pub fn delete_client_dedup_records(&mut self, now: Now, node: NodeId, forget: &Forget) -> Result<(), NodeError> {
        let Forget { term, epoch, incarnation, .. } = *forget;
        if self
            .admit_remote_request(Term(term), node, GatewayEpoch { incarnation: Incarnation(incarnation), epoch })
            .is_err()
        {
            return Ok(());
        }
        let origins =
            forget.connections.iter().map(|&connection| Origin::from_numbers(node.0, incarnation, connection));
        origins.clone().for_each(|origin| self.cancel_connection_work(origin));
        let Some(leader) = &mut self.leader else { return Ok(()) };
        origins.clone().for_each(|origin| leader.drop_forwarded_dedup_records(origin));
        delete_client_dedup_records(now, origins, leader.proposals_mut(), &mut self.replica)
    }

    /// The connection to another node is lost.
    pub(super) fn handle_peer_lost(&mut self, now: Time, peer: NodeId) {
        self.replica.raft_mut().peer_lost(now, peer);
        self.leader.iter_mut().for_each(|leader| leader.handle_peer_lost(peer));
        // Cancel the peer's blocked requests: elements popped for them would be lost. A live peer resends them with their original arrival
        // times.
        for token in self.scheduler.find_parked_tokens(WaitReason::Key, |origin| origin.node == peer) {
            self.cancel_parked_task(WaitReason::Key, token);
        }
    }

    /// Handles CLIENT UNBLOCK: ends the client's blocking command as if it had timed out, or with an error if `with_error` is set.
    pub fn unblock_client(&mut self, now: Now, client: (NodeId, LaneId), with_error: bool) {
        let Range { replica, leader, executor, scheduler, .. } = self;
        let Some(leader) = serving_leader_mut(leader, replica) else { return };
        for token in scheduler.find_parked_tokens(WaitReason::Key, |of| (of.node, of.lane) == client) {
            let error = with_error.then(|| Reply::error(UNBLOCKED));
            leader.unblock_client(token, error, &mut Context { now, replica, executor, scheduler });
        }
    }

    /// Returns the client connections in `awaited` whose commands are still queued or running in the background, so that the node `gateway`
    /// does not time them out. If a log entry has stayed uncommitted for the whole request timeout, only connections with a background read
    /// are returned.
    pub fn batches_in_progress(&self, now: Now, gateway: NodeId, awaited: &Awaited) -> Awaited {
        let timeout = self.executor.settings().limits.request_timeout;
        let commits = self.replica.commit_latency().first_proposed_at().is_none_or(|at| now.mono.since(at) < timeout);
        let reasons = [WaitReason::Lock, WaitReason::NextTurn, WaitReason::LongWrite].into_iter().filter(|_| commits);
        let waiters =
            reasons.chain([WaitReason::LongRead]).flat_map(|reason| self.scheduler.parked_tasks(reason).values());
        let origins = waiters.map(|waiter| waiter.task.origin()).filter(|origin| awaited.has(gateway, *origin));
        let mut connections: Vec<u64> = origins.map(|origin| origin.lane.encode()).collect();
        connections.sort_unstable();
        Awaited { connections, ..*awaited }
    }

    /// Returns the batches of client commands that are currently running a read or a write on a background thread.
    pub fn background_batches(&self) -> impl Iterator<Item = &Batch> {
        self.long_reads.running_batches().chain(self.leader.as_deref().and_then(Leader::running_background_write))
    }

    /// Extends the deadlines of the background reads whose clients are still waiting on the node `gateway`.
    pub fn extend_read_deadlines(&mut self, now: Now, gateway: NodeId, awaited: &Awaited) {
        self.long_reads.extend_deadlines(now.mono + self.executor.settings().limits.request_timeout, |origin| {
            awaited.has(gateway, origin)
        });
    }
}

/// Retries a read that hit a prepared transaction's lock, because the leader may already know that the transaction has committed.
/// Background threads do not know this, so a read that needs such a thread returns `Locked` and waits.
#[cold]
fn read_with_txn_outcomes(
    now: Now,
    work: &Work,
    task: &Task,
    leader: &Leader,
    replica: &mut Replica<impl Engine>,
    executor: &mut Executor,
) -> Result<Attempt, ViewError> {
    let ownership = replica.state().ownership().filter(|_| !matches!(work, Work::Watch { .. }));
    let decided = ownership
        .map(|ownership| DecidedTransactions::from_prepared(ownership, |id| leader.transaction_outcome(id, replica)));
    let Some(decided) = decided.filter(|decided| !decided.is_empty()) else { return Ok(Attempt::Locked) };
    let tried = executor.read_with_txn_outcomes(now, work, task.io_mode(), &decided, replica)?;
    if !matches!(tried, Attempt::Done(..)) {
        return Ok(Attempt::Locked);
    }
    mark!(ReadAfterBatch);
    Ok(tried)
}
