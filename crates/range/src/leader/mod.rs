//! [`Leader`]: the state that only the leader of a range has, for one term.
//!
//! It is created once this node leads and has applied the first entry of its term. [`Leader::step_down`] consumes it, so nothing of
//! one term reaches the next. This file passes timeouts and finished jobs between the parts; `execute.rs` runs batches,
//! and `steps.rs` the steps of transactions.

pub(crate) mod blocked;
mod briefing;
mod census;
mod chains;
pub(crate) mod check;
pub(crate) mod eviction;
mod execute;
mod feeds;
pub(crate) mod gateways;
pub(crate) mod guests;
mod holding;
mod library;
pub(crate) mod long_writes;
mod participant;
#[cfg(feature = "planted")]
mod planted;
mod portions;
pub(crate) mod proposals;
mod reads;
pub(crate) mod reshape;
pub(crate) mod results;
mod sizes;
pub(crate) mod steps;
mod sweep;
mod versions;

use std::sync::Arc;

use dstore_kv::ViewError;
use dstore_raft::{NodeId, Time};
use dstore_storage::layout::Stamp;
use dstore_storage::{Engine, LogIndex, Term};
use dstore_transaction::messages::Id;
use dstore_transaction::{History, Holds, LockTable, PreparedPart};
use dstore_wire::{Done, Now, Refused, Work, planted};

use self::blocked::{BlockedClients, has_nothing};
use self::briefing::Briefing;
use self::chains::ChainLink;
use self::check::CheckStatus;
use self::eviction::Eviction;
use self::gateways::Gateways;
use self::guests::Guests;
use self::long_writes::{LongWrites, Step};
use self::participant::Participant;
use self::proposals::Proposals;
use self::reshape::{Around, Reshaper};
use self::results::Unresolved;
use self::sizes::Sizes;
use self::sweep::Sweeper;
use crate::error::NodeError;
use crate::eval::view::IoMode;
use crate::eval::{conclude_calls, done_of, unmetered};
use crate::executor::Executor;
use crate::format::shape::Shape;
use crate::format::spans::LIBRARY_RANGE;
use crate::job::{Read, Token, Written};
use crate::pool::absent_keys::AbsentKeys;
use crate::replica::Replica;
use crate::replica::tracking::Author;
use crate::scheduler::{Life, Reason, Scheduler, Task, Waiter};

/// See the [module](self).
pub(crate) struct Leader {
    proposals: Proposals,
    locks: LockTable,
    holds: Holds,
    participant: Participant,
    absent: AbsentKeys,
    blocked: BlockedClients,
    long_writes: LongWrites,
    gateways: Gateways,
    guests: Guests,
    chains: Vec<ChainLink>,
    /// While entries wait to be applied: the last one that was, and since when.
    stall: Option<(LogIndex, Time)>,
    sweeper: Sweeper,
    eviction: Eviction,
    briefing: Briefing,
    reshaper: Reshaper,
    /// The last comparison of replicas.
    check: Option<CheckStatus>,
    /// The system range logs too little to count.
    _log_cache_share: Option<Arc<()>>,
}

impl Leader {
    pub(crate) fn new(
        now: Time,
        term: Term,
        replica: &Replica<impl Engine>,
        executor: &Executor,
    ) -> Result<Leader, NodeError> {
        let pool = executor.pool();
        let mut proposals = Proposals::new(term, executor.settings().limits.entry_bytes_max, pool.replies.clone());
        if !planted!(replica, ForgetFeeds) {
            proposals.read_feeds(replica)?;
        }
        *proposals.sizes_mut() = Sizes::read(replica)?;
        let (mut locks, mut participant) = (LockTable::default(), Participant::default());
        if let Some(ownership) = replica.state().ownership() {
            let begins = if planted!(replica, HistoryFromZero) { Stamp::ZERO } else { replica.state().last_stamp() };
            let mut ownership = Arc::unwrap_or_clone(ownership.clone());
            if planted!(replica, ServeOldSpan)
                && let Some((_, child)) = ownership.shape().child().filter(|(id, _)| *id != LIBRARY_RANGE)
            {
                let span = ownership.span().start.clone()..child.span.end;
                ownership.set_shape(Shape { span, ..ownership.shape().clone() });
            }
            proposals.follow(ownership, History::new(begins), replica.state().last_stamp());
            participant.inherit(now, &mut locks, replica)?;
        }
        Ok(Leader {
            proposals,
            locks,
            holds: Holds::default(),
            participant,
            absent: AbsentKeys::new(pool.key_turnover.clone(), term).with(replica.state().creations().cloned()),
            blocked: BlockedClients::default(),
            long_writes: LongWrites::default(),
            gateways: Gateways::default(),
            guests: Guests::default(),
            chains: Vec::new(),
            stall: None,
            sweeper: Sweeper::new(now),
            eviction: Eviction::default(),
            briefing: Briefing::default(),
            reshaper: Reshaper::new(now, replica),
            check: None,
            _log_cache_share: (!replica.is_system()).then(|| pool.log_cache.take_share()),
        })
    }

    /// Ends the term. No result is sent for an unapplied entry: see [`Unresolved`].
    pub(crate) fn step_down(self, unresolved: &mut Unresolved, scheduler: &mut Scheduler) {
        scheduler.cancel_writes();
        self.proposals.into_results().abandon(unresolved, scheduler);
    }

    /// Whether it may execute commands: not during a transfer of leadership or the pause of a split or merge, nor once consensus knows that the term is over.
    pub(crate) fn serves(&self, replica: &Replica<impl Engine>) -> bool {
        replica.leads_in(self.proposals.term()) && !self.reshaper.is_paused()
    }

    pub(crate) fn proposals(&self) -> &Proposals {
        &self.proposals
    }

    pub(crate) fn proposals_mut(&mut self) -> &mut Proposals {
        &mut self.proposals
    }

    pub(crate) fn absent(&self) -> &AbsentKeys {
        &self.absent
    }

    pub(crate) fn eviction(&self) -> &Eviction {
        &self.eviction
    }

    pub(crate) fn eviction_mut(&mut self) -> &mut Eviction {
        &mut self.eviction
    }

    /// The connection to another node is lost.
    pub(crate) fn peer_lost(&mut self, peer: NodeId) {
        self.briefing.peer_lost(peer);
        self.dismiss_node(peer);
    }

    pub(crate) fn prepared(&self) -> impl Iterator<Item = PreparedPart<'_>> {
        self.participant.prepared()
    }

    /// Whether a transaction that the applied state shows as prepared is committed, if that is known here.
    pub(crate) fn outcome(&self, id: Id, replica: &Replica<impl Engine>) -> Option<bool> {
        let is_committed = self.participant.is_committed(id, replica.state().applied().stamp);
        (is_committed || planted!(replica, ReadUndecided)).then_some(true)
    }

    pub(crate) fn check(&self) -> Option<&CheckStatus> {
        self.check.as_ref()
    }

    pub(crate) fn running_check(&mut self) -> Option<&mut CheckStatus> {
        self.check.as_mut().filter(|check| !check.finished)
    }

    /// Starts a comparison of the replicas, unless one is running. Returns its id.
    pub(crate) fn begin_check(&mut self, now: Now, replica: &mut Replica<impl Engine>) -> Option<u64> {
        if self.running_check().is_none() && self.serves(replica) {
            self.check = Some(CheckStatus::begin(now, &mut self.proposals, replica));
        }
        self.running_check().map(|check| check.id)
    }

    /// The gateways, with the entries that their request records are deleted in.
    pub(crate) fn gateways(&mut self) -> (&mut Gateways, &mut Proposals) {
        (&mut self.gateways, &mut self.proposals)
    }

    /// Checks that a request of another node is meant for this term, and not from an earlier life of its gateway.
    pub(crate) fn admit(
        &mut self,
        term: Term,
        node: NodeId,
        life: Life,
        replica: &Replica<impl Engine>,
    ) -> Result<(), Refused> {
        if term != self.proposals.term() || !self.serves(replica) {
            return Err(Refused::NotLeader);
        }
        self.gateways.hear(node, life, planted!(replica, AcceptStale)).then_some(()).ok_or(Refused::Stale)
    }

    /// The same for a batch that has waited.
    pub(crate) fn readmit(&self, waiter: &Waiter, replica: &Replica<impl Engine>) -> Result<(), Refused> {
        if !self.serves(replica) {
            return Err(Refused::NotLeader);
        }
        (self.gateways.resume(&waiter.task) == waiter.resume).then_some(()).ok_or(Refused::Stale)
    }

    /// Ends a waiting batch whose client is gone.
    pub(crate) fn cancel(&mut self, reason: Reason, token: Token, scheduler: &mut Scheduler) {
        let task = match reason {
            Reason::Key => {
                mark!(ClientLeftLine);
                self.blocked.take(token, scheduler).map(|(task, _)| task)
            }
            Reason::LongWrite => {
                mark!(LongWriteEnded);
                Some(self.long_writes.take(token, &mut self.locks, &mut self.proposals, scheduler))
            }
            Reason::Disk | Reason::NextTurn | Reason::Lock | Reason::Eviction => {
                mark!(ColdBatchDropped);
                scheduler.take(reason, token).map(|waiter| waiter.task)
            }
            Reason::Quorum | Reason::LongRead => unreachable!("reads need no leader"),
        };
        if let Some(task) = task {
            scheduler.refuse(task, Refused::Stale);
        }
    }

    /// Whether entries have waited for two election timeouts, and none was applied. The log or the engine may be the cause.
    pub(crate) fn check_stall(&mut self, now: Time, replica: &Replica<impl Engine>, executor: &Executor) -> bool {
        let applied = replica.state().applied().position.index;
        let (_, since) = self.stall.filter(|(index, _)| *index == applied).unwrap_or((applied, now));
        self.stall = (applied < replica.raft().last_index()).then_some((applied, since));
        now.since(since) > 2 * executor.settings().limits.election_timeout
    }

    /// Applies committed entries.
    pub(crate) fn apply(&mut self, replica: &mut Replica<impl Engine>) -> Result<(), NodeError> {
        self.proposals.apply(replica)
    }

    /// Whether locks were released since the last call. The batches that wait for locks must then be resumed.
    pub(crate) fn take_released_locks(&mut self) -> bool {
        let has_released = self.locks.take_released();
        if has_released {
            self.blocked.locks_released();
        }
        has_released
    }

    /// After entries were applied: sends their results, and goes on with a long write. True if there is more work for this turn.
    pub(crate) fn end_turn(
        &mut self,
        now: Now,
        replica: &mut Replica<impl Engine>,
        executor: &mut Executor,
        scheduler: &mut Scheduler,
    ) -> Result<bool, NodeError> {
        self.keep_census(&mut Around { now, replica, executor, scheduler })?;
        if self.proposals.ownership().is_none() {
            let size = executor.settings().state.shared.has_limit().then(|| self.data_size(replica, executor));
            executor.set_full_by(|_| size.unwrap_or_default());
        }
        self.proposals.release(replica, scheduler);
        self.participant.release(replica.state().applied().stamp, scheduler);
        if self.long_writes.first().is_some() && self.serves(replica) {
            let step = self.long_writes.poll(&mut self.proposals, replica, scheduler);
            self.step_long_write(now, step, replica, executor, scheduler)?;
        }
        if self.reshaper.is_busy() {
            self.reshape(&mut Around { now, replica, executor, scheduler })?;
        }
        // Reads that were confirmed meanwhile may have written: the next turn must not use their stamp.
        self.proposals.keep_open();
        Ok(self.locks.has_released() || self.can_wake(replica, executor))
    }

    /// Whether blocked clients wait for the budget of the next turn, or a split or merge goes on in it.
    pub(crate) fn waits_for_turn(&self, replica: &Replica<impl Engine>, executor: &Executor) -> bool {
        let wakes = self.blocked.has_ready_keys() && executor.pool().turn.is_spent_on_waking();
        (wakes && self.serves(replica)) || (self.reshaper.is_busy() && self.reshaper.has_more())
    }

    pub(crate) fn waits_for_memory(&self) -> bool {
        self.long_writes.waits_for_memory()
    }

    /// The next time at which [`Leader::handle_timeout`] has work.
    pub(crate) fn deadline(&self, replica: &Replica<impl Engine>) -> Time {
        let sweep = if replica.is_system() { Time::FAR_FUTURE } else { self.sweeper.deadline() };
        self.blocked.deadline().map_or(sweep, |deadline| deadline.min(sweep))
    }

    /// Sweeps, unless the node holds that back or a long write has locks; and answers blocked clients whose timeout has ended.
    pub(crate) fn handle_timeout(
        &mut self,
        now: Now,
        holds_sweeps: bool,
        replica: &mut Replica<impl Engine>,
        executor: &mut Executor,
        scheduler: &mut Scheduler,
    ) -> Result<(), NodeError> {
        replica.raft_mut().set_log_cache_bytes_max(executor.pool().log_cache.share_bytes());
        self.end_overdue(now.mono, executor.settings().limits.election_timeout, scheduler);
        self.guests.expire(now.mono, executor.settings().limits.request_timeout);
        self.check_stall(now.mono, replica, executor);
        self.follow_library(now, replica, executor)?;
        self.eviction.hold(holds_sweeps);
        let is_held_up = holds_sweeps || replica.state().is_behind() || self.locks.has_long_write();
        if !replica.is_system()
            && self.sweeper.is_due(now.mono)
            && !is_held_up
            && let Some(is_sweeping) =
                self.sweeper.sweep_keys(now, executor, &self.locks, &mut self.proposals, replica, scheduler)?
        {
            self.proposals.signal_feeds(&mut self.blocked);
            self.proposals.make_room_for_cleanup(replica);
            let has_more = self.sweeper.sweep_feeds(now, &mut self.proposals, replica, scheduler)?;
            self.eviction.swept(now.mono, is_sweeping);
            self.briefing.step(&mut Around { now, replica, executor, scheduler });
            if has_more || is_sweeping {
                self.sweeper.hurry(now.mono);
            }
        }
        self.blocked.signal_claimers(now.mono);
        let until = if planted!(replica, EndWaitsEarly) { Time::FAR_FUTURE } else { now.mono };
        while let Some(token) = self.blocked.timed_out(until) {
            self.unblock(now, token, None, replica, scheduler);
        }
        Ok(())
    }

    /// A job of a leader has ended. That of an earlier term has a token that no part knows.
    pub(crate) fn handle_read(
        &mut self,
        now: Now,
        token: Token,
        read: Read,
        replica: &mut Replica<impl Engine>,
        executor: &mut Executor,
        scheduler: &mut Scheduler,
    ) -> Result<(), NodeError> {
        self.blocked.prefetches().ended(token);
        self.eviction.prefetch_ended(token);
        self.sweeper.prefetch_ended(token);
        self.reshaper.prefetch_ended(token);
        let is_long_write = self.long_writes.first() == Some(token);
        match read {
            Read::Tally(tally) => self.proposals.sizes_mut().counted(token, *tally),
            Read::Survey(surveyed) => self.eviction.take_survey(now.mono, token, *surveyed),
            Read::Uses(known, next) => self.briefing.send(now, token, (known, next), replica, scheduler),
            Read::Elsewhere if is_long_write => {
                self.step_long_write(now, Step::Elsewhere, replica, executor, scheduler)?
            }
            Read::Written(written) if is_long_write => {
                self.step_long_write(now, Step::Validate(written), replica, executor, scheduler)?
            }
            _ => {}
        }
        Ok(())
    }

    pub(crate) fn long_write(&self) -> Option<&dstore_wire::Batch> {
        self.long_writes.running()
    }

    /// Carries out steps of the first long write until it waits or ends.
    fn step_long_write(
        &mut self,
        now: Now,
        step: Step,
        replica: &mut Replica<impl Engine>,
        executor: &mut Executor,
        scheduler: &mut Scheduler,
    ) -> Result<(), ViewError> {
        let Some(token) = self.long_writes.first() else { return Ok(()) };
        let take = |leader: &mut Leader, scheduler: &mut _| {
            leader.long_writes.take(token, &mut leader.locks, &mut leader.proposals, scheduler)
        };
        let next = match step {
            Step::Wait => return Ok(()),
            Step::Start(batch) => self.start_long_write(now, &batch.items[0].work, replica, executor, scheduler)?,
            Step::Elsewhere => {
                let task = take(self, scheduler);
                scheduler.refuse(task, Refused::Elsewhere);
                Step::Wait
            }
            Step::Validate(_) if self.readmit(&scheduler.waiting(Reason::LongWrite)[&token], replica).is_err() => {
                let task = take(self, scheduler);
                scheduler.refuse(task, Refused::NotLeader);
                Step::Wait
            }
            Step::Validate(written) => self.long_writes.validate(
                now,
                written,
                &executor.settings().limits,
                &mut self.locks,
                &mut self.proposals,
                replica,
            )?,
            Step::Commit(written) => {
                let task = take(self, scheduler);
                return self.commit_long_write(now, task, *written, replica, executor, scheduler);
            }
            Step::Refuse(done) => {
                let task = take(self, scheduler);
                self.proposals.answer_one(now, task, (done, false), replica, scheduler);
                Step::Wait
            }
        };
        self.step_long_write(now, next, replica, executor, scheduler)
    }

    /// Hands the first long write to its thread, unless it needs no evaluation.
    fn start_long_write(
        &mut self,
        now: Now,
        work: &Work,
        replica: &Replica<impl Engine>,
        executor: &mut Executor,
        scheduler: &mut Scheduler,
    ) -> Result<Step, ViewError> {
        if let Some(refusal) = executor.settings().has_no_room(work) {
            return Ok(Step::Refuse(refusal));
        }
        if let Work::Block { watched, .. } = work {
            match self.are_unchanged(now, watched, (IoMode::Blocking, &unmetered()), replica) {
                Ok(true) => {}
                Ok(false) => return Ok(Step::Refuse(Done::Block(None))),
                Err(ViewError::NotHere | ViewError::Locked) => return Ok(Step::Elsewhere),
                Err(error) => return Err(error),
            }
        }
        self.long_writes.spawn(now, replica, executor, scheduler);
        Ok(Step::Wait)
    }

    /// Logs the changes of a validated long write.
    fn commit_long_write(
        &mut self,
        now: Now,
        mut task: Task,
        written: Written,
        replica: &mut Replica<impl Engine>,
        executor: &mut Executor,
        scheduler: &mut Scheduler,
    ) -> Result<(), ViewError> {
        let Written { outcome, staged, script_calls, stamp, cursors, .. } = written;
        let mut outcome = outcome.expect("it is validated");
        executor.cursors().join(cursors);
        // `stamp` may be applied already. For WATCH, the changes come behind everything that is logged.
        let next = Stamp::from_u64(replica.state().last_stamp().as_u64() + 1);
        self.absent.begin(next, replica.state().applied().stamp);
        self.note_changes(&outcome.changes, stamp, replica.state().applied().stamp);
        self.proposals.set_writer(Some(Author::Client(task.origin())));
        let has_changed = self.proposals.append_evaluated(now, &mut outcome, stamp, replica)?;
        self.proposals.set_writer(None);
        if has_changed && let Some(staged) = staged {
            staged.release(replica.id()).for_each(|op| self.proposals.put(now, op, replica));
        }
        self.proposals.signal_feeds(&mut self.blocked);
        // It may have set deadlines that are already past.
        self.sweeper.rewind(stamp.ms());
        let mut done = done_of(&task.batch().items[0].work, outcome.reply);
        task.script_calls = script_calls.map(|calls| conclude_calls(calls, &mut done));
        match (has_nothing(&task.batch().items[0], &done), done) {
            (true, Done::Reply(nothing)) => self.block(now, task, nothing, replica, scheduler),
            (_, done) => {
                self.proposals.sign_messages(&task, 0);
                self.proposals.answer_one(now, task, (done, has_changed), replica, scheduler);
            }
        }
        Ok(())
    }
}
