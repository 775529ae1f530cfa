//! [`Leader`]: the state that only the leader of a range has, for one term.
//!
//! It is created once this node leads and has applied the first entry of its term. [`Leader::step_down`] consumes it, so no state leaks
//! into the next term. This file passes timeouts and finished jobs to the leader's components. `execute.rs` runs client commands, and
//! `steps.rs` handles transaction messages.

mod access_stats_sync;
mod blind;
pub(crate) mod check;
mod deferred_finishes;
pub(crate) mod eviction;
mod execute;
mod feeds;
mod forwarded_requests;
mod fusion;
mod garbage;
pub(crate) mod gateways;
mod index_check;
mod indexing;
mod lock_records;
mod locking;
mod long_writes;
mod metadata;
mod moves;
mod new_generations;
mod open_entry;
mod participant;
mod portions;
pub(crate) mod proposals;
mod reads;
mod receipts;
pub(crate) mod reshape;
pub(crate) mod results;
mod size_counter;
mod sizes;
pub(crate) mod steps;
mod sweep;
mod swept;
pub(crate) mod unsplit;
mod validation;
mod versions;
mod waking;
mod watch;

use std::sync::Arc;

use dstore_kv::{ReceiptTotals, ViewError};
use dstore_raft::{NodeId, Time};
use dstore_storage::{Engine, LogIndex, Term};
use dstore_transaction::PreparedPart;
use dstore_transaction::messages::Id;
use dstore_wire::{Now, Refused, planted};

use self::access_stats_sync::AccessStatsSync;
use self::check::ConsistencyCheckStatus;
use self::deferred_finishes::DeferredCommitAcks;
use self::eviction::Eviction;
use self::forwarded_requests::ForwardedRequests;
use self::gateways::GatewayTable;
use self::index_check::IndexChecker;
use self::indexing::IndexScheduler;
use self::long_writes::{BackgroundWrites, Step};
use self::moves::Moves;
use self::participant::ParticipantState;
use self::proposals::Proposals;
use self::receipts::{ReceiptCounter, ReceiptSweeper};
use self::reshape::SplitMergeDriver;
use self::results::InDoubtResults;
use self::sizes::DatabaseSizes;
use self::sweep::Sweeper;
use crate::concurrency::ConcurrencyManager;
use crate::context::Context;
use crate::error::NodeError;
use crate::executor::Executor;
use crate::job::{JobOutput, Token};
use crate::pool::absent_keys::AbsentKeyVersions;
use crate::replica::Replica;
use crate::scheduler::{GatewayEpoch, ParkedTask, Scheduler, WaitReason};

/// The in-memory state of a range's leader for one Raft term: its proposals, locks, transactions and background jobs.
pub(crate) struct Leader {
    proposals: Proposals,
    concurrency: ConcurrencyManager,
    participant: ParticipantState,
    moves: Moves,
    long_writes: BackgroundWrites,
    gateways: GatewayTable,
    forwarded_requests: ForwardedRequests,
    deferred_finishes: DeferredCommitAcks,
    /// While the log has unapplied entries: the applied index, and the time since which it has not advanced.
    stall: Option<(LogIndex, Time)>,
    sweeper: Sweeper,
    receipt_sweeper: ReceiptSweeper,
    eviction: Eviction,
    access_stats_sync: AccessStatsSync,
    indexing: IndexScheduler,
    reshaper: SplitMergeDriver,
    /// The running or last consistency check of the replicas.
    check: Option<ConsistencyCheckStatus>,
    /// Compares the search indexes with their documents. Set from the start of a consistency check until that comparison ends.
    index_checker: Option<Box<IndexChecker>>,
    /// This leader's share of the node's log cache. None for the system range, which logs too little to need one.
    _log_cache_share: Option<Arc<()>>,
}

impl Leader {
    pub(crate) fn new(
        now: Time,
        term: Term,
        replica: &Replica<impl Engine>,
        executor: &Executor,
    ) -> Result<Leader, NodeError> {
        let pool = executor.node_resources();
        let mut proposals = Proposals::new(term, executor.settings().limits.entry_bytes_max, pool.replies.clone());
        if !planted!(replica, ForgetFeeds) {
            proposals.reload_feeds(replica)?;
        }
        *proposals.sizes_mut() = DatabaseSizes::read(replica)?;
        proposals.receipts = ReceiptCounter::new(pool.receipts.clone());
        proposals.indexer = indexing::load_indexer(replica)?;
        let history = unsplit::track_owned_key_span(&mut proposals, replica);
        let absent = AbsentKeyVersions::new(pool.key_turnover.clone(), term)
            .with_creation_times(replica.state().key_creation_times().cloned());
        let (mut concurrency, mut participant) =
            (ConcurrencyManager::new(history, absent), ParticipantState::default());
        participant.load_from_earlier_terms(now, &mut concurrency, replica)?;
        let moves = Moves::read(&mut participant, &mut concurrency, replica)?;
        lock_records::find_inherited(&mut concurrency, replica)?;
        Ok(Leader {
            moves,
            proposals,
            concurrency,
            participant,
            long_writes: BackgroundWrites::default(),
            gateways: GatewayTable::default(),
            forwarded_requests: ForwardedRequests::new(term),
            deferred_finishes: DeferredCommitAcks::default(),
            stall: None,
            sweeper: Sweeper::new(now),
            receipt_sweeper: ReceiptSweeper::new(replica)?,
            eviction: Eviction::default(),
            access_stats_sync: AccessStatsSync::default(),
            indexing: IndexScheduler::default(),
            reshaper: SplitMergeDriver::new(now, replica),
            check: None,
            index_checker: None,
            _log_cache_share: (!replica.is_system()).then(|| pool.log_cache.register_leader()),
        })
    }

    /// Ends the leader's term. The results of unapplied entries are not sent, because they are now in doubt: see [`InDoubtResults`].
    pub(crate) fn step_down(self, unresolved: &mut InDoubtResults, scheduler: &mut Scheduler) {
        scheduler.cancel_writes();
        self.proposals.into_results().handle_step_down(unresolved, scheduler);
    }

    /// Whether the leader may execute commands. False during a leadership transfer, while paused for a split or merge, and once Raft
    /// knows that the term is over.
    pub(crate) fn is_serving(&self, replica: &Replica<impl Engine>) -> bool {
        replica.can_propose_in_term(self.proposals.term()) && !self.reshaper.is_paused()
    }

    pub(crate) fn proposals(&self) -> &Proposals {
        &self.proposals
    }

    pub(crate) fn proposals_mut(&mut self) -> &mut Proposals {
        &mut self.proposals
    }

    pub(crate) fn receipt_totals(&self) -> ReceiptTotals {
        self.proposals.receipts.totals()
    }

    pub(crate) fn absent_keys(&self) -> &AbsentKeyVersions {
        self.concurrency.absent_key_versions()
    }

    pub(crate) fn concurrency_mut(&mut self) -> &mut ConcurrencyManager {
        &mut self.concurrency
    }

    pub(crate) fn forwarded_requests_mut(&mut self) -> &mut ForwardedRequests {
        &mut self.forwarded_requests
    }

    pub(crate) fn eviction(&self) -> &Eviction {
        &self.eviction
    }

    pub(crate) fn eviction_mut(&mut self) -> &mut Eviction {
        &mut self.eviction
    }

    /// Handles a lost connection to `peer`. Prevents that node's forwarded requests from committing, and notes that the key access
    /// statistics must be sent to it again.
    pub(crate) fn handle_peer_lost(&mut self, peer: NodeId) {
        self.access_stats_sync.handle_peer_disconnected(peer);
        self.forwarded_requests.revoke_node_tickets(peer);
    }

    pub(crate) fn prepared_transactions(&self) -> impl Iterator<Item = PreparedPart<'_>> {
        self.participant.prepared_transactions()
    }

    /// Returns `Some(true)` if readers may already treat the prepared transaction `id` as committed, and `None` otherwise.
    pub(crate) fn transaction_outcome(&self, id: Id, replica: &Replica<impl Engine>) -> Option<bool> {
        self.participant.is_committed(id, replica.state().applied().stamp).then_some(true)
    }

    pub(crate) fn consistency_check(&self) -> Option<&ConsistencyCheckStatus> {
        self.check.as_ref()
    }

    pub(crate) fn running_consistency_check(&mut self) -> Option<&mut ConsistencyCheckStatus> {
        self.check.as_mut().filter(|check| !check.finished)
    }

    /// Starts a consistency check of the replicas, unless one is running. Returns its id.
    pub(crate) fn begin_consistency_check(&mut self, now: Now, replica: &mut Replica<impl Engine>) -> Option<u64> {
        if self.check.as_ref().is_none_or(ConsistencyCheckStatus::has_ended) && self.is_serving(replica) {
            self.check = Some(ConsistencyCheckStatus::begin(now, &mut self.proposals, replica));
            self.index_checker = (!self.proposals.indexer.is_empty()).then(Box::default);
        }
        self.check.as_ref().filter(|check| !check.has_ended()).map(|check| check.id)
    }

    /// Borrows the gateway table and the proposals together. The table needs the proposals to log the deletion of deduplication records.
    pub(crate) fn gateways_and_proposals_mut(&mut self) -> (&mut GatewayTable, &mut Proposals) {
        (&mut self.gateways, &mut self.proposals)
    }

    /// Checks that the leader may run a request from another node. The leader must be serving in the term that the request names. It
    /// refuses the request as stale if the `GatewayEpoch` shows that the sender has since restarted or reconnected.
    pub(crate) fn admit_remote_request(
        &mut self,
        term: Term,
        node: NodeId,
        life: GatewayEpoch,
        replica: &Replica<impl Engine>,
    ) -> Result<(), Refused> {
        if term != self.proposals.term() || !self.is_serving(replica) {
            return Err(Refused::NotLeader);
        }
        self.gateways.record_epoch(node, life).then_some(()).ok_or(Refused::Stale)
    }

    /// Checks that a client's suspended commands may still run. This leader must still be serving, and the client's node must not have
    /// restarted or reconnected meanwhile.
    pub(crate) fn check_task_may_resume(
        &self,
        waiter: &ParkedTask,
        replica: &Replica<impl Engine>,
    ) -> Result<(), Refused> {
        if !self.is_serving(replica) {
            return Err(Refused::NotLeader);
        }
        (self.gateways.resume_state_for(&waiter.task) == waiter.resume).then_some(()).ok_or(Refused::Stale)
    }

    /// Cancels the suspended commands of a client that has disconnected.
    pub(crate) fn cancel_parked_task(&mut self, reason: WaitReason, token: Token, scheduler: &mut Scheduler) {
        let task = match reason {
            WaitReason::Key => {
                mark!(ClientLeftLine);
                self.concurrency.blocked_clients_mut().take(token, scheduler).map(|(task, _)| task)
            }
            WaitReason::LongWrite => {
                mark!(LongWriteEnded);
                Some(self.long_writes.remove_and_unlock(token, &mut self.concurrency, scheduler))
            }
            WaitReason::Disk | WaitReason::NextTurn | WaitReason::Lock | WaitReason::Backlog => {
                mark!(ColdBatchDropped);
                scheduler.take_parked(reason, token).map(|waiter| waiter.task)
            }
            WaitReason::Quorum | WaitReason::LongRead => unreachable!("reads need no leader"),
        };
        if let Some(task) = task {
            scheduler.refuse(task, Refused::Cancelled);
        }
    }

    /// Whether the log has unapplied entries and the applied index has not advanced for two election timeouts. Either the Raft log or the
    /// storage engine may have stalled.
    pub(crate) fn detect_apply_stall(
        &mut self,
        now: Time,
        replica: &Replica<impl Engine>,
        executor: &Executor,
    ) -> bool {
        let applied = replica.state().applied().position.index;
        let (_, since) = self.stall.filter(|(index, _)| *index == applied).unwrap_or((applied, now));
        self.stall = (applied < replica.raft().last_index()).then_some((applied, since));
        now.since(since) > 2 * executor.settings().limits.election_timeout
    }

    /// Applies committed entries.
    pub(crate) fn apply(&mut self, replica: &mut Replica<impl Engine>) -> Result<(), NodeError> {
        self.proposals.apply(replica)
    }

    /// Ends an event loop iteration: sends the results of applied entries, and advances background writes and jobs. Returns true if the
    /// leader can continue without waiting, because locks were released or blocked clients can be woken.
    pub(crate) fn end_loop_iteration(&mut self, context: &mut Context<'_, impl Engine>) -> Result<bool, NodeError> {
        self.maintain_size_counter(context)?;
        self.proposals.results().record_commit_waits(context.now.mono, context.replica);
        self.proposals.send_applied_results(context.replica, context.scheduler);
        self.participant.send_answers_once_applied(context.now.mono, context.replica, context.scheduler);
        if self.long_writes.oldest_write_token().is_some() && self.is_serving(context.replica) {
            let step = self.long_writes.poll(&mut self.proposals, &mut self.concurrency, context)?;
            self.step_background_write(step, context)?;
        }
        if !self.moves.is_empty() {
            self.advance_moves(context)?;
        }
        if self.concurrency.has_ended_locks_with_records() {
            self.delete_records_of_ended_locks(context.now, context.replica);
        }
        self.maintain_indexes(context);
        if self.index_checker.is_some() {
            self.check_indexes(context);
        }
        if self.reshaper.is_splitting_or_merging() {
            self.step_split_or_merge(context)?;
        }
        self.proposals.sizes_mut().publish(context);
        // A read may have just started a new log entry. Make sure that the next event loop iteration gives that entry a fresh timestamp.
        self.proposals.keep_entry_open();
        Ok(self.concurrency.has_released_locks() || self.can_wake_clients(context.replica, context.executor))
    }

    /// Whether the leader has left work for the next event loop iteration. This is the case if blocked clients remain to be woken after
    /// this iteration's wakeup budget ran out, or if a split, a merge or a Finish can take another step.
    pub(crate) fn has_deferred_work(&self, replica: &Replica<impl Engine>, executor: &Executor) -> bool {
        let wakes = self.concurrency.blocked_clients().has_ready_keys()
            && executor.node_resources().turn.is_wakeup_budget_spent();
        (wakes && self.is_serving(replica))
            || self.moves.awaits_turn()
            || (self.reshaper.is_splitting_or_merging() && self.reshaper.has_more_work())
    }

    pub(crate) fn waits_for_memory(&self) -> bool {
        self.long_writes.waits_for_memory()
    }

    /// The next time at which [`Leader::handle_timeout`] has work.
    pub(crate) fn deadline(&self, replica: &Replica<impl Engine>) -> Time {
        let sweep = if replica.is_system() { Time::FAR_FUTURE } else { self.sweeper.deadline() };
        self.concurrency.blocked_clients().deadline().map_or(sweep, |deadline| deadline.min(sweep))
    }

    /// Handles the leader's timeouts for locks, expiring keys, forwarded requests and blocked clients. If `suspends_sweeps` is set, the
    /// leader neither deletes expired keys nor evicts keys.
    pub(crate) fn handle_timeout(
        &mut self,
        suspends_sweeps: bool,
        context: &mut Context<'_, impl Engine>,
    ) -> Result<(), NodeError> {
        context.replica.raft_mut().set_log_cache_bytes_max(context.executor.node_resources().log_cache.share_bytes());
        let in_doubt = self.participant.request_overdue_txn_recovery(context.now.mono, context.scheduler);
        self.concurrency.handle_timeout(
            context.now.mono,
            context.executor.settings().limits.election_timeout,
            in_doubt,
        );
        self.forwarded_requests
            .expire_commit_tickets(context.now.mono, context.executor.settings().limits.request_timeout);
        self.detect_apply_stall(context.now.mono, context.replica, context.executor);
        metadata::catch_up_metadata(&mut self.proposals, context)?;
        self.receipt_sweeper.start_count(context);
        self.eviction.set_suspended(suspends_sweeps);
        let is_held_up = suspends_sweeps || context.replica.state().has_apply_backlog();
        if !context.replica.is_system()
            && self.sweeper.reschedule_if_due(context.now.mono)
            && !is_held_up
            && let Some(is_sweeping) =
                self.sweeper.sweep_expired_keys(&mut self.proposals, &mut self.concurrency, context)?
        {
            self.proposals.propose_entry_if_half_full(context.replica);
            let has_more = self.sweeper.sweep_feeds(&mut self.proposals, context)?;
            if self.receipt_sweeper.sweep(&mut self.proposals, context)? {
                self.sweeper.schedule_bulk(&self.proposals, context);
            }
            self.access_stats_sync.start_next_scan(context);
            if has_more || is_sweeping {
                self.sweeper.schedule_soon(context.now.mono);
            }
        }
        self.concurrency.blocked_clients_mut().wake_claiming_readers(context.now.mono);
        let until = if planted!(context.replica, EndWaitsEarly) { Time::FAR_FUTURE } else { context.now.mono };
        while let Some(token) = self.concurrency.blocked_clients().next_timed_out(until) {
            self.unblock_client(token, None, context);
        }
        Ok(())
    }

    /// Dispatches the result of a background job. A job of an earlier term is ignored, because no component knows its token.
    pub(crate) fn handle_job_result(
        &mut self,
        token: Token,
        read: JobOutput,
        context: &mut Context<'_, impl Engine>,
    ) -> Result<(), NodeError> {
        self.concurrency.blocked_clients_mut().prefetch_state_mut().mark_finished(token);
        self.eviction.mark_prefetch_finished(token);
        if self.sweeper.handle_prefetch_finished(token) || self.receipt_sweeper.handle_prefetch_finished(token) {
            self.sweeper.schedule_bulk(&self.proposals, context);
        }
        self.reshaper.handle_prefetch_finished(token);
        let is_long_write = self.long_writes.oldest_write_token() == Some(token);
        match read {
            JobOutput::KeyStats(tally) => self.proposals.sizes_mut().add_snapshot_counts(token, *tally),
            JobOutput::GarbageRecords(found) => self.proposals.handle_found_garbage(token, &found, context.replica)?,
            JobOutput::GarbageBytes(counts) => self.proposals.sizes_mut().handle_counted_garbage(token, &counts),
            JobOutput::Receipts(totals) => {
                self.receipt_sweeper.handle_count(token, totals, &mut self.proposals.receipts)
            }
            JobOutput::EvictionSample(sampled) => self.eviction.store_scan_result(context.now.mono, token, *sampled),
            JobOutput::Catalog(_) | JobOutput::Indexed(_) => {
                self.indexing.handle_job_result(token, read, &mut self.proposals.indexer, context)
            }
            JobOutput::IndexChecked(checked) => {
                if let Some(checker) = &mut self.index_checker {
                    checker.store_check_job_result(token, *checked);
                }
            }
            JobOutput::Uses(known, next) => self.access_stats_sync.send_scanned_stats(token, (known, next), context),
            JobOutput::Deferred(changes) => self.moves.handle_portion(token, changes),
            JobOutput::Refused(why) if is_long_write => self.step_background_write(Step::Return(why), context)?,
            JobOutput::Written(written) if is_long_write => {
                self.step_background_write(Step::Validate(written), context)?
            }
            _ => {}
        }
        Ok(())
    }

    pub(crate) fn running_background_write(&self) -> Option<&dstore_wire::Batch> {
        self.long_writes.running_batch()
    }

    /// Advances the background write at the head of the queue, starting with `step`, until the write ends or must wait.
    fn step_background_write(&mut self, step: Step, context: &mut Context<'_, impl Engine>) -> Result<(), ViewError> {
        let Some(token) = self.long_writes.oldest_write_token() else { return Ok(()) };
        match step {
            Step::Wait => {}
            Step::Validate(written) => {
                let next = match self.check_task_may_resume(
                    &context.scheduler.parked_tasks(WaitReason::LongWrite)[&token],
                    context.replica,
                ) {
                    Ok(()) => {
                        self.long_writes.validate(written, &mut self.proposals, &mut self.concurrency, context)?
                    }
                    Err(_) => Step::Return(Refused::NotLeader),
                };
                self.step_background_write(next, context)?;
            }
            Step::Commit(written) => {
                // Rewind the expiry sweep: the write may have set expiry times in the past.
                self.sweeper.rewind_expiry_cursor(written.stamp.ms());
                self.long_writes.commit(*written, &mut self.proposals, &mut self.concurrency, context)?;
            }
            Step::Refuse(done) => {
                let task = self.long_writes.remove_and_unlock(token, &mut self.concurrency, context.scheduler);
                self.proposals.answer_first_batch_item(task, (done, false), context);
            }
            Step::Return(why) => {
                let task = self.long_writes.remove_and_unlock(token, &mut self.concurrency, context.scheduler);
                context.scheduler.refuse(task, why);
            }
        }
        Ok(())
    }
}
