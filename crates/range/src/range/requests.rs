//! The request path: how a range executes a batch, and how the batch resumes after a wait.
//!
//! ```text
//!  a batch that only reads ── the lease holds, or a quorum confirms ──> read: the applied state ──> answered
//!  any other batch ──> write ──> Leader::execute, in log order ──> waits for its entry ──> answered
//!  either cannot run now ──> Scheduler::park ... resume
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

use super::{Range, serving};
use crate::context::Context;
use crate::error::NodeError;
use crate::eval::Attempt;
use crate::eval::decided::DecidedTransactions;
use crate::executor::{Executor, prefetch, searches};
use crate::job::{Prefetched, Read, ReadDone, Token};
use crate::leader::Leader;
use crate::leader::gateways::forget_connections;
use crate::leader::steps::not_leader;
use crate::replica::Replica;
use crate::scheduler::{GatewayEpoch, ParkedTask, Reason, Resume, Task};

/// If the key space is split, a batch waits at most this long for locks. Then it runs as a transaction, whose unreplicated locks are
/// granted in order. The batch itself cannot join the lock queue: its evaluation has stopped at the first lock, so its keys are
/// unknown, and a follower has no queue.
const LOCK_WAIT_MAX: Duration = Duration::from_millis(50);

impl<E: Engine> Range<E> {
    /// Executes a batch from a local gateway. The result follows as [`Output::Outcome`](crate::Output::Outcome), now or later.
    ///
    /// # Errors
    ///
    /// The engine failed: the node must stop.
    pub fn handle_request(&mut self, now: Now, request: Request) -> Result<(), NodeError> {
        let task = Task::new(request);
        self.executor.note_batch(now, task.batch(), &self.replica);
        self.executor.note_pipeline(now, &task.request);
        if !task.batch().only_reads() || task.request.routing == Routing::ToHome {
            self.write(now, task, None)
        } else if self.is_latest(now) {
            self.read(now, task, None)
        } else {
            self.request_read_index(now, task, Resume::Read);
            Ok(())
        }
    }

    /// Executes a batch from another node's gateway. `term` is the term of the leader it is meant for, `epoch` the gateway's count of connections.
    ///
    /// # Errors
    ///
    /// The engine failed: the node must stop.
    pub fn handle_remote_request(
        &mut self,
        now: Now,
        request: Request,
        (term, epoch): (Term, u64),
        is_congested: bool,
    ) -> Result<(), NodeError> {
        let origin = request.origin;
        match self.admit(term, origin.node, GatewayEpoch { incarnation: origin.incarnation, epoch }) {
            Err(why) => self.scheduler.refuse(Task::new(request), why),
            Ok(()) if is_congested => self.scheduler.refuse(Task::new(request), Refused::Busy),
            Ok(()) => {
                // Cancels earlier attempts of the batch, which could otherwise run after the client has this attempt's result.
                self.leave(origin);
                self.handle_request(now, request)?;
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
    pub fn handle_step(&mut self, now: Now, from: NodeId, step: Step, is_congested: bool) -> Result<(), NodeError> {
        let Range { replica, leader, executor, scheduler, .. } = self;
        executor.note_step(now, &step, replica);
        let Some(leader) = serving(leader, replica).filter(|leader| leader.proposals().ownership().is_some()) else {
            scheduler.push(not_leader(from, step.subject));
            return Ok(());
        };
        let is_stalled = leader.check_stall(now.mono, replica, executor);
        let is_congested = is_congested || leader.index_lags_for_step(&step);
        match (is_congested || is_stalled).then(|| leader.refuse_for_load(from, &step, is_stalled)).flatten() {
            Some(refusal) => scheduler.push(refusal),
            None => leader.handle_step((from, step), &mut Context { now, replica, executor, scheduler })?,
        }
        Ok(())
    }

    /// On the leader: advances the hybrid logical clock to another range's `stamp`, so that later writes get higher versions.
    pub fn advance_clock(&mut self, now: Now, stamp: u64) {
        if let Some(leader) = serving(&mut self.leader, &self.replica).filter(|_| self.replica.state().span().is_some())
        {
            leader.proposals_mut().catch_up(now, stamp, &self.replica);
        }
    }

    /// Whether commands may run: the range is not frozen for a merge, and this node has the users and settings that they need.
    #[inline]
    pub(super) fn may_run(&mut self) -> Result<bool, NodeError> {
        let Some(applied) = self.replica.state().ownership() else { return Ok(true) };
        let latest = self.leader.as_ref().and_then(|leader| leader.proposals().ownership()).unwrap_or(applied);
        let version = latest.metadata_version().max(self.executor.pool().latest_metadata());
        Ok(!applied.shape().is_sealed() && self.executor.load_metadata(version, &self.replica)?)
    }

    fn admit(&mut self, term: Term, node: NodeId, life: GatewayEpoch) -> Result<(), Refused> {
        self.leader.as_mut().ok_or(Refused::NotLeader)?.admit(term, node, life, &self.replica)
    }

    /// Whether the lease proves that the applied state is the latest.
    pub(super) fn is_latest(&mut self, now: Now) -> bool {
        self.leader.as_ref().is_some_and(|leader| self.replica.is_latest(now, leader.proposals().term()))
            || planted!(self.replica, ReadWithoutLease)
    }

    /// Parks a read until a quorum confirms that the applied state is the latest (ReadIndex).
    fn request_read_index(&mut self, now: Now, task: Task, resume: Resume) {
        mark!(ReadWithoutLease);
        let token = self.scheduler.park(now.mono, task, Reason::Quorum, resume);
        if self.replica.raft_mut().read(ReadId(token.0)).is_err() {
            self.scheduler.cancel(Reason::Quorum, token, Refused::NotLeader);
        }
    }

    /// Whether a batch must wait for the next event loop iteration. `waited` is what it has just waited for.
    fn is_busy(&self, waited: Option<Reason>) -> bool {
        let is_spent = self.executor.pool().turn.is_spent() || !self.scheduler.waiting(Reason::NextTurn).is_empty();
        is_spent && waited != Some(Reason::NextTurn)
    }

    /// Answers a read-only batch from the applied state. The lease or ReadIndex must have confirmed that state after
    /// the batch arrived.
    fn read(&mut self, now: Now, task: Task, waited: Option<Reason>) -> Result<(), NodeError> {
        if !self.may_run()? {
            self.scheduler.refuse(task, Refused::NotReady);
            return Ok(());
        }
        if self.is_busy(waited) {
            mark!(BatchPutOff);
            self.scheduler.park(now.mono, task, Reason::NextTurn, Resume::Read);
            return Ok(());
        }
        let Range { replica, executor, scheduler, .. } = self;
        let is_one_search = matches!(&task.batch().items[..], [item] if searches::is_search(&item.work));
        if is_one_search && self.long_reads.should_offload_search(&task.batch().items[0].work, executor, replica) {
            executor.maybe_sample(now, &task.batch().items[0].work, replica);
            self.long_reads.push(now.mono, task, executor, scheduler);
            return Ok(());
        }
        self.read_on_loop(now, task, waited, is_one_search)
    }

    #[inline]
    fn read_on_loop(
        &mut self,
        now: Now,
        mut task: Task,
        waited: Option<Reason>,
        is_one_search: bool,
    ) -> Result<(), NodeError> {
        let Range { replica, leader, executor, scheduler, .. } = self;
        let spent_before = executor.pool().turn.read_bytes();
        executor.begin_batch(task.batch(), replica);
        let (mut done, mut events, mut bytes) = (Vec::with_capacity(task.batch().items.len()), Vec::new(), 0);
        for Item { work, .. } in &task.batch().items {
            let watches_ahead = planted!(replica, WatchAhead) && matches!(work, Work::Watch { .. });
            let tried = match leader {
                Some(leader) if watches_ahead || planted!(replica, ReadUncommitted) => {
                    leader.try_work(work, &task, task.io(), &mut Context { now, replica, executor, scheduler })
                }
                _ => executor.read(now, work, task.io(), leader.as_deref().map(Leader::absent), replica),
            };
            let tried = match (tried?, &leader) {
                (Attempt::Locked, Some(leader)) => read_decided(now, work, &task, leader, replica, executor)?,
                (tried, _) => tried,
            };
            match tried {
                Attempt::Done(result, _) => {
                    if is_one_search {
                        self.long_reads.search_costs.note(work, executor.pool().turn.read_bytes() - spent_before);
                    }
                    if let Some(new) = executor.take_read_events() {
                        events.push((done.len(), new));
                    }
                    done.push(result);
                }
                Attempt::NotInMemory => {
                    mark!(ColdRead);
                    prefetch::park(now, task, Resume::Read, replica, executor, scheduler);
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
                    scheduler.park(now.mono, task, Reason::Lock, Resume::Read);
                    return Ok(());
                }
                Attempt::TooMuch | Attempt::NotHere | Attempt::Locked => break,
                // By the clock a key has expired, but the log has not reached that time. Log the time and run everything in log order.
                Attempt::NeedsTime | Attempt::EntryFull => {
                    mark!(ReadNeedsTime);
                    return self.write(now, task, waited);
                }
            }
            bytes += done.last().map_or(0, Done::bytes);
            if executor.ends_batch(bytes) || matches!(done.last(), Some(Done::Question(_))) {
                break;
            }
        }
        task.script_calls = executor.take_script_calls();
        events.into_iter().for_each(|(at, events)| scheduler.publish_events(&task, at, events));
        scheduler.finish(task, done);
        Ok(())
    }

    /// Executes a batch in log order. The result is sent when its entry is applied.
    fn write(&mut self, now: Now, task: Task, waited: Option<Reason>) -> Result<(), NodeError> {
        if !self.may_run()? {
            self.scheduler.refuse(task, Refused::NotReady);
            return Ok(());
        }
        let is_busy = self.is_busy(waited);
        let Range { replica, leader, executor, scheduler, .. } = self;
        let Some(leader) = serving(leader, replica) else {
            scheduler.refuse(task, Refused::NotLeader);
            return Ok(());
        };
        let context = &mut Context { now, replica, executor, scheduler };
        if is_busy {
            mark!(BatchPutOff);
            leader.park(task, Reason::NextTurn, context);
        } else if waited != Some(Reason::Backlog)
            && leader.must_throttle(task.batch(), context.replica, context.executor)
        {
            leader.park(task, Reason::Backlog, context);
        } else if let Some(long_read) = leader.execute(task, context)? {
            if self.is_latest(now) {
                self.long_reads.push(now.mono, long_read, &self.executor, &mut self.scheduler);
            } else {
                self.request_read_index(now, long_read, Resume::LongRead);
            }
        }
        Ok(())
    }

    /// Records a finished wait in the batch's latency breakdown.
    fn note_wait(&self, now: Now, waiter: &ParkedTask, waited: Reason) {
        let raft = self.replica.raft();
        let (cause, node) = match waited {
            Reason::Quorum => (Cause::Peer, raft.leader().filter(|leader| *leader != raft.id())),
            Reason::Disk => (Cause::Read, None),
            Reason::Lock => (Cause::Lock, None),
            Reason::NextTurn | Reason::Backlog | Reason::Key | Reason::LongRead | Reason::LongWrite => return,
        };
        waiter.task.batch().stopwatch.note(waiter.since..now.mono, cause, node);
    }

    /// Goes on with a batch whose wait is over.
    pub(super) fn resume(&mut self, now: Now, waiter: ParkedTask, waited: Reason) -> Result<(), NodeError> {
        self.note_wait(now, &waiter, waited);
        match waiter.resume {
            Resume::Read => self.read(now, waiter.task, Some(waited))?,
            Resume::LongRead => self.long_reads.push(now.mono, waiter.task, &self.executor, &mut self.scheduler),
            Resume::Write(_) => {
                match self.leader.as_ref().expect("a step-down cancels waiting writes").readmit(&waiter, &self.replica)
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

    /// Resumes the batches that need no longer wait for locks, eviction or indexing, in order.
    pub(super) fn resume_writes(&mut self, now: Now) -> Result<(), NodeError> {
        let has_released = self.leader.as_deref_mut().is_some_and(|leader| leader.concurrency_mut().take_released());
        if self.replica.state_mut().take_unlocked() || has_released {
            // Retries each batch only once: it may meet another lock and be parked again.
            for _ in 0..self.scheduler.waiting(Reason::Lock).len() {
                let Some(waiter) = self.scheduler.pop_if(Reason::Lock, |_| true) else { break };
                self.resume(now, waiter, Reason::Lock)?;
            }
        }
        if has_released && let Range { replica, leader: Some(leader), executor, scheduler, .. } = self {
            let context = &mut Context { now, replica, executor, scheduler };
            leader.wake_blocked(context)?;
            leader.grant_locks(context);
        }
        while self.lock_deadline().is_some_and(|at| at <= now.mono)
            && let Some(waiter) = self.scheduler.pop_if(Reason::Lock, |_| true)
        {
            mark!(BatchLeavesLock);
            self.note_wait(now, &waiter, Reason::Lock);
            self.scheduler.refuse(waiter.task, Refused::Locked);
        }
        while self.may_resume_throttled(now)
            && let Some(waiter) = self.scheduler.pop_if(Reason::Backlog, |_| true)
        {
            self.resume(now, waiter, Reason::Backlog)?;
        }
        Ok(())
    }

    /// When the first batch that waits for a lock has waited for [`LOCK_WAIT_MAX`].
    #[inline]
    pub(super) fn lock_deadline(&self) -> Option<Time> {
        self.span()?;
        Some(self.scheduler.waiting(Reason::Lock).first_key_value()?.1.task.locked_at + LOCK_WAIT_MAX)
    }

    /// The read that [`Output::Read`](crate::Output::Read) asked for has finished or failed.
    ///
    /// # Errors
    ///
    /// The engine or the log failed: the node must stop.
    pub fn handle_read(&mut self, now: Now, done: ReadDone) -> Result<(), NodeError> {
        let Range { replica, leader, executor, scheduler, long_reads, .. } = self;
        let (token, read) = (done.token, done.result?);
        if let Some(waiter) = scheduler.take(Reason::Disk, token) {
            self.note_wait(now, &waiter, Reason::Disk);
            return self.resume_prefetched(now, waiter, read);
        }
        match read {
            // Raft asks for these entries again at the end of this event loop iteration.
            Read::Entries(from, found) => replica.raft().storage().finish_read(from, found).map_err(|error| {
                mark!(LogDamaged);
                NodeError::Log(error)
            })?,
            Read::Stopped => _ = long_reads.ended(token, None, replica, executor, scheduler),
            Read::Answer(answer) => {
                let needs_time = long_reads.ended(token, Some(answer), replica, executor, scheduler);
                match serving(leader, replica) {
                    _ if !needs_time => {}
                    Some(leader) => leader.proposals_mut().log_timestamp(now, replica),
                    None => long_reads.cancel(token, Refused::NotLeader, scheduler),
                }
            }
            Read::Refused(why) if scheduler.waiting(Reason::LongRead).contains_key(&token) => {
                long_reads.cancel(token, why, scheduler)
            }
            Read::SplitKey(split_key) => self.found_split_key(now, token, split_key),
            Read::Refused(_)
            | Read::Nothing
            | Read::Prefetched(_)
            | Read::Records(_)
            | Read::Written(_)
            | Read::KeyStats(_)
            | Read::EvictionSample(_)
            | Read::Catalog(_)
            | Read::Indexed(_)
            | Read::IndexChecked(_)
            | Read::Uses(..) => {
                if let (Read::KeyStats(tally), Some(division)) = (&read, replica.state_mut().division()) {
                    division.add_snapshot_counts(token, tally);
                }
                if let Some(leader) = leader {
                    leader.handle_read(token, read, &mut Context { now, replica, executor, scheduler })?;
                }
            }
        }
        Ok(())
    }

    /// Sends the answer of a prefetch if it has one that is current; otherwise runs the batch again.
    fn resume_prefetched(&mut self, now: Now, waiter: ParkedTask, read: Read) -> Result<(), NodeError> {
        if let Read::Records(misses) = &read {
            self.replica.state().engine().cache_misses(misses);
        }
        let Read::Prefetched(prefetched) = read else { return self.resume(now, waiter, Reason::Disk) };
        let Prefetched { done, events, read, frozen_at } = *prefetched;
        if !read.is_current(self.replica.state().engine(), frozen_at) {
            mark!(ColdAnswerOutdated);
            self.resume(now, waiter, Reason::Disk)?;
        } else if self.executor.pool().replies.admits(|| done.bytes()) {
            mark!(ColdReadAnswered);
            self.scheduler.publish_events(&waiter.task, 0, events);
            self.scheduler.finish(waiter.task, vec![done]);
        } else {
            self.long_reads.push(now.mono, waiter.task, &self.executor, &mut self.scheduler);
        }
        Ok(())
    }

    /// Drops the pending work of a connection: it is closed, or its gateway has given up the batch and may resend it.
    /// Work that has not started must not be executed any more.
    pub fn leave(&mut self, origin: Origin) {
        self.leader.iter_mut().for_each(|leader| leader.forwarded_requests_mut().revoke_ticket(origin));
        for (reason, token) in self.scheduler.of_connection(origin) {
            self.cancel(reason, token);
        }
    }

    fn cancel(&mut self, reason: Reason, token: Token) {
        if reason == Reason::LongRead {
            self.long_reads.cancel(token, Refused::Cancelled, &mut self.scheduler);
        } else if let Some(leader) = &mut self.leader {
            leader.cancel(reason, token, &mut self.scheduler);
        }
    }

    /// Deletes the deduplication records of a gateway's closed connections.
    ///
    /// # Errors
    ///
    /// The engine failed: the node must stop.
    pub fn forget(&mut self, now: Now, node: NodeId, forget: &Forget) -> Result<(), NodeError> {
        let Forget { term, epoch, incarnation, .. } = *forget;
        if self.admit(Term(term), node, GatewayEpoch { incarnation: Incarnation(incarnation), epoch }).is_err() {
            return Ok(());
        }
        let origins =
            forget.connections.iter().map(|&connection| Origin::from_numbers(node.0, incarnation, connection));
        origins.clone().for_each(|origin| self.leave(origin));
        let Some(leader) = &mut self.leader else { return Ok(()) };
        origins.clone().for_each(|origin| leader.forget_forwarded(origin));
        forget_connections(now, origins, leader.proposals_mut(), &mut self.replica)
    }

    /// The connection to another node is lost.
    pub(super) fn peer_lost(&mut self, now: Time, peer: NodeId) {
        self.replica.raft_mut().peer_lost(now, peer);
        self.leader.iter_mut().for_each(|leader| leader.peer_lost(peer));
        // Elements popped for the peer's blocked clients would be lost. A live peer resends their requests, with the original arrival times.
        for token in self.scheduler.select(Reason::Key, |origin| origin.node == peer) {
            self.cancel(Reason::Key, token);
        }
    }

    /// Ends a client's wait early: CLIENT UNBLOCK.
    pub fn unblock(&mut self, now: Now, client: (NodeId, LaneId), with_error: bool) {
        let Range { replica, leader, executor, scheduler, .. } = self;
        let Some(leader) = serving(leader, replica) else { return };
        for token in scheduler.select(Reason::Key, |of| (of.node, of.lane) == client) {
            let error = with_error.then(|| Reply::error(UNBLOCKED));
            leader.unblock(token, error, &mut Context { now, replica, executor, scheduler });
        }
    }

    /// The subset of a gateway's `awaited` batches that are long reads or writes, or are queued behind other work. Their clients do not
    /// time out meanwhile. Batches other than long reads are included only while entries commit within the request timeout.
    pub fn working_on(&self, now: Now, gateway: NodeId, awaited: &Awaited) -> Awaited {
        let timeout = self.executor.settings().limits.request_timeout;
        let commits = self.replica.commits().first_proposed_at().is_none_or(|at| now.mono.since(at) < timeout);
        let reasons = [Reason::Lock, Reason::NextTurn, Reason::LongWrite].into_iter().filter(|_| commits);
        let waiters = reasons.chain([Reason::LongRead]).flat_map(|reason| self.scheduler.waiting(reason).values());
        let origins = waiters.map(|waiter| waiter.task.origin()).filter(|origin| awaited.has(gateway, *origin));
        let mut connections: Vec<u64> = origins.map(|origin| origin.lane.encode()).collect();
        connections.sort_unstable();
        Awaited { connections, ..*awaited }
    }

    /// The batches whose first item runs on another thread.
    pub fn long_work(&self) -> impl Iterator<Item = &Batch> {
        self.long_reads.running().chain(self.leader.as_deref().and_then(Leader::long_write))
    }

    /// Extends the deadlines of the long reads that a remote gateway still waits for.
    pub fn renew(&mut self, now: Now, gateway: NodeId, awaited: &Awaited) {
        self.long_reads
            .renew(now.mono + self.executor.settings().limits.request_timeout, |origin| awaited.has(gateway, origin));
    }
}

/// Retries a read that has met the lock of a prepared transaction, using the outcomes that the leader knows. Prefetches and long reads
/// do not know these outcomes, so a read that needs either returns `Locked` and waits.
#[cold]
fn read_decided(
    now: Now,
    work: &Work,
    task: &Task,
    leader: &Leader,
    replica: &mut Replica<impl Engine>,
    executor: &mut Executor,
) -> Result<Attempt, ViewError> {
    let ownership = replica.state().ownership().filter(|_| !matches!(work, Work::Watch { .. }));
    let decided = ownership.map(|ownership| DecidedTransactions::of(ownership, |id| leader.outcome(id, replica)));
    let Some(decided) = decided.filter(|decided| !decided.is_empty()) else { return Ok(Attempt::Locked) };
    let tried = executor.read_decided(now, work, task.io(), &decided, replica)?;
    if !matches!(tried, Attempt::Done(..)) {
        return Ok(Attempt::Locked);
    }
    mark!(ReadAfterBatch);
    Ok(tried)
}
