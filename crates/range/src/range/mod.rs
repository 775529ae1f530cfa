//! [`Range`]: one replicated range on this node. It passes events between its components.
//!
//! This file has the work of each event loop iteration (*turn*), and handles leader changes. The other methods are in:
//!
//! - `requests.rs`: client requests and transaction messages.
//! - `home.rs`: support for requests that span several ranges.
//! - `lease.rs`: lease reads on I/O threads.
//! - `control.rs`: Raft, snapshots and consistency checks.
//! - `reshape.rs` and `load.rs`: splits and merges, and the statistics used to plan them.
//! - `eviction.rs`: data sizes and eviction scores.
//! - `freshness.rs`: whether the replica may be stale.
//! - `status.rs` and `command.rs`: the cluster controller's only interface to a range.

pub(crate) mod command;
mod control;
mod eviction;
mod freshness;
pub(crate) mod home;
mod lease;
mod load;
mod requests;
mod reshape;
pub(crate) mod split_key;
pub(crate) mod status;

use dstore_raft::{Leadership, Ready, Role, Time};
use dstore_storage::{Engine, Term};
use dstore_wire::{CLAIM_INTERVAL, Now, Refused, Told};

use crate::context::Context;
use crate::error::NodeError;
use crate::executor::Executor;
use crate::executor::long_reads::BackgroundReads;
use crate::job::Token;
use crate::leader::results::InDoubtResults;
use crate::leader::{Leader, unsplit};
use crate::output::{Event, Output};
use crate::replica::Replica;
use crate::replica::commits::UncommittedWriteCounts;
use crate::replica::start::RangeOpenArgs;
use crate::scheduler::{Scheduler, WaitReason};

/// One replicated range on this node.
///
/// It *serves* once this node leads it and has applied the first entry of its term. Then the state contains every
/// committed entry, and commands may be evaluated over it.
pub struct Range<E> {
    replica: Replica<E>,
    /// The leader's state; set from when the range begins to serve until it steps down.
    leader: Option<Box<Leader>>,
    /// When the range last began to serve.
    serving_since: Time,
    executor: Executor,
    scheduler: Scheduler,
    long_reads: BackgroundReads,
    unresolved: InDoubtResults,
    split_key_search: Option<load::SplitKeySearch>,
    /// The time at which the range next retries the long-running reads and writes that are waiting for memory.
    claims_at: Option<Time>,
    /// The wall-clock time at which the replica was opened. The first consistency check is due one interval later.
    opened_ms: u64,
}

impl<E: Engine> Range<E> {
    /// Opens a range from disk, or bootstraps a new one with its initial members. Unapplied log entries are applied once they
    /// are known to be committed.
    ///
    /// # Errors
    ///
    /// The data or the log cannot be read, or they do not match.
    pub fn open(parts: RangeOpenArgs<'_, E>, now: Now) -> Result<Range<E>, NodeError> {
        let mut replica = Replica::open(&parts, now)?;
        let mut executor = Executor::new(parts.limits, parts.pool, parts.seed);
        executor.refresh_settings(&mut replica)?;
        Ok(Range {
            replica,
            leader: None,
            serving_since: now.mono,
            executor,
            scheduler: Scheduler::default(),
            long_reads: BackgroundReads::default(),
            unresolved: InDoubtResults::default(),
            split_key_search: None,
            claims_at: None,
            opened_ms: now.wall_ms(),
        })
    }

    /// The term that this node leads, if it may execute commands. Reads the current state of Raft, which may be newer
    /// than what [`Range::end_turn`] last reported.
    pub fn serving_term(&self) -> Option<Term> {
        self.serving_leader().map(|leader| leader.proposals().term())
    }

    fn serving_leader(&self) -> Option<&Leader> {
        self.leader.as_deref().filter(|leader| leader.is_serving(&self.replica))
    }

    /// Handles the range's expired timers, such as Raft ticks and read timeouts. The caller must then call [`Range::end_turn`].
    ///
    /// # Errors
    ///
    /// The engine failed: the node must stop.
    pub fn handle_timeout(&mut self, now: Now, suspends_sweeps: bool) -> Result<(), NodeError> {
        if self.replica.raft().deadline() <= now.mono {
            self.replica.raft_mut().tick(now.mono);
        }
        let Range { replica, leader, executor, scheduler, .. } = self;
        if let Some(leader) = serving_leader_mut(leader, replica) {
            leader.proposals().results().record_log_stall(now.mono, replica);
            leader.handle_timeout(suspends_sweeps, &mut Context { now, replica, executor, scheduler })?;
        }
        self.long_reads.cancel_overdue(now.mono, &mut self.scheduler);
        Ok(())
    }

    /// The next time at which [`Range::handle_timeout`] has work.
    pub fn deadline(&self) -> Time {
        let leader = self.serving_leader().map_or(Time::FAR_FUTURE, |leader| leader.deadline(&self.replica));
        let deadline = self.replica.raft().deadline().min(leader);
        self.long_reads
            .deadline()
            .into_iter()
            .chain(self.claims_at)
            .chain(self.lock_wait_deadline())
            .fold(deadline, Time::min)
    }

    /// Runs the client commands that earlier event loop iterations had to postpone, until this iteration has used up its read budget.
    ///
    /// # Errors
    ///
    /// The engine failed: the node must stop.
    pub fn begin_loop_iteration(&mut self, now: Now) -> Result<(), NodeError> {
        // Resumes at least one batch, so that other ranges cannot starve this one.
        while let Some(waiter) = self.scheduler.pop_oldest_parked_if(WaitReason::NextTurn, |_| true) {
            self.resume_parked_task(now, waiter, WaitReason::NextTurn)?;
            if self.executor.node_resources().turn.is_spent() {
                break;
            }
        }
        Ok(())
    }

    /// Ends an event loop iteration: proposes the collected writes if `seals` is set, applies the committed entries, and replies to the
    /// requests that waited for them. Returns true if the range has more work that it can do without waiting.
    ///
    /// # Errors
    ///
    /// The engine failed: the node must stop.
    #[inline(never)]
    pub fn end_turn(&mut self, now: Now, seals: bool) -> Result<bool, NodeError> {
        self.resume_unblocked_batches(now)?;
        if let Range { replica, leader: Some(leader), executor, scheduler, .. } = self {
            let context = &mut Context { now, replica, executor, scheduler };
            leader.wake_blocked(context)?;
            leader.evict(context)?;
            leader.proposals_mut().maybe_propose_open_entry(seals, replica);
        }
        self.report_key_writers();
        let mut has_more = self.process_ready(now)?;
        let pumped = self.replica.raft().last_index();
        let Range { replica, leader, executor, scheduler, long_reads, .. } = self;
        executor.refresh_settings(replica)?;
        long_reads.start_queued(now, leader.as_deref().map(Leader::absent_keys), replica, executor, scheduler);
        unsplit::update_full_databases(leader.as_deref(), replica, executor);
        if let Some(leader) = leader {
            has_more |= leader.end_loop_iteration(&mut Context { now, replica, executor, scheduler })?;
        }
        replica.drop_applied_commit_waits();
        executor.maybe_send_access_stats(now, replica, scheduler);
        report_changed_keys(replica, scheduler);
        self.unresolved.record_leader_change_waits(now.mono);
        self.unresolved.resolve(replica, scheduler);
        let waits_for_memory = long_reads.waits_for_memory() || leader.as_deref().is_some_and(Leader::waits_for_memory);
        self.claims_at = waits_for_memory.then(|| now.mono + CLAIM_INTERVAL);
        has_more |= replica.state().may_have_released_locks() && !scheduler.parked_tasks(WaitReason::Lock).is_empty();
        // A background write may have proposed an entry, which this event loop iteration must persist and send.
        has_more |= replica.raft().last_index() != pumped || replica.has_unsent_round();
        self.publish_lease(now)?;
        Ok(has_more || self.may_resume_throttled_write(now))
    }

    /// Takes the next action that the node must perform for this range.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.replica.poll_output().or_else(|| self.scheduler.poll_output())
    }

    /// Whether work for clients waits for the next event loop iteration.
    pub fn has_deferred_work(&self) -> bool {
        !self.scheduler.parked_tasks(WaitReason::NextTurn).is_empty()
            || self.leader.as_ref().is_some_and(|leader| leader.has_deferred_work(&self.replica, &self.executor))
    }

    /// Counts of the writes that are not committed yet; all zero unless this node is the serving leader.
    pub fn uncommitted_counts(&self) -> UncommittedWriteCounts {
        self.serving_leader()
            .map(|leader| leader.uncommitted_counts(&self.replica, &self.scheduler))
            .unwrap_or_default()
    }

    /// Processes all of Raft's pending `Ready` output. Returns true if the leadership has changed, or if Raft has confirmed or dropped a
    /// ReadIndex request.
    fn process_ready(&mut self, now: Now) -> Result<bool, NodeError> {
        let (mut has_news, had_leader) = (false, self.leader.is_some());
        self.replica.before_raft_ready(now);
        while let Some(ready) = self.replica.raft_mut().ready(now.mono) {
            let Ready { leadership, messages, persist, committed, reads, reads_dropped, snapshots_wanted } = ready;
            has_news |= leadership.is_some() || !reads.is_empty() || !reads_dropped.is_empty();
            if let Some(leadership) = leadership {
                // Handle a step-down before the new leader's entries replace this node's uncommitted ones.
                self.handle_leadership_change(leadership);
            }
            self.replica.send(messages);
            if let Some(persist) = persist {
                self.replica.persist(now.mono, persist);
            }
            for entry in committed {
                let is_open = || self.leader.as_ref().is_some_and(|leader| leader.proposals().has_open_entry());
                assert!(
                    entry.index <= self.replica.state().last_index() || !is_open(),
                    "entry {} of another came while one is open here",
                    entry.id()
                );
                self.replica.commit(entry)?;
            }
            self.apply()?;
            self.maybe_start_serving(now.mono)?;
            for read in reads {
                self.handle_confirmed_read(now, Token(read.id.0))?;
            }
            for id in reads_dropped {
                mark!(ReadHandedBack);
                self.scheduler.cancel(WaitReason::Quorum, Token(id.0), Refused::NotLeader);
                if let Some(output) = self.scheduler.round_waiters.finish(Token(id.0), false) {
                    self.scheduler.push_output(output);
                }
            }
            snapshots_wanted.into_iter().for_each(|node| self.replica.emit_event(Event::SnapshotWanted(node)));
        }
        // Check even if Raft had no output: the term's first entry may have been applied late, between event loop iterations.
        self.maybe_start_serving(now.mono)?;
        self.replica.after_raft_ready(now.mono);
        Ok(has_news || self.leader.is_some() != had_leader)
    }

    /// Goes on with whatever has waited for the read that Raft has released.
    fn handle_confirmed_read(&mut self, now: Now, token: Token) -> Result<(), NodeError> {
        if let Some(waiter) = self.scheduler.take_parked(WaitReason::Quorum, token) {
            self.resume_parked_task(now, waiter, WaitReason::Quorum)?;
        } else if let Some(output) = self.scheduler.round_waiters.finish(token, true) {
            self.scheduler.push_output(output);
        } else if let Some(leader) = &mut self.leader {
            leader.proposals_mut().send_confirmed_result(token, &mut self.scheduler);
        }
        Ok(())
    }

    /// Applies committed log entries until none are left or the storage engine is too busy to take more.
    ///
    /// # Errors
    ///
    /// The engine failed: the node must stop.
    pub fn apply(&mut self) -> Result<(), NodeError> {
        if let Some(leader) = &mut self.leader {
            return leader.apply(&mut self.replica);
        }
        self.replica.apply(None)
    }

    /// Creates the leader's state once the first entry of this node's term is applied, and the node's clock is checked for skew.
    fn maybe_start_serving(&mut self, now: Time) -> Result<(), NodeError> {
        if self.leader.is_none()
            && !self.replica.clock_estimate().awaits_peer_comparison()
            && let Some(term) = self.replica.caught_up_leader_term()
        {
            self.leader = Some(Box::new(Leader::new(now, term, &self.replica, &self.executor)?));
            self.serving_since = now;
            self.replica.emit_event(Event::Serving);
        }
        Ok(())
    }

    fn handle_leadership_change(&mut self, Leadership { term, role, leader }: Leadership) {
        let leader = leader.map_or_else(|| "nobody".to_owned(), |leader| format!("node {:016x}", leader.0));
        tracing::debug!("range {}: {role:?} in term {term}, {leader} leads", self.id());
        if let Some(leader) = self.leader.take_if(|leader| role != Role::Leader || leader.proposals().term() != term) {
            leader.step_down(&mut self.unresolved, &mut self.scheduler);
            self.long_reads.cancel_timestamp_waits(&mut self.scheduler);
            self.replica.state_mut().drop_uncommitted();
            self.replica.emit_event(Event::Lost);
        }
        self.replica.emit_event(Event::Leadership);
    }

    /// Injects a bug for the simulator to find.
    #[cfg(feature = "planted")]
    pub fn inject_bug(&mut self, bug: dstore_wire::Planted) {
        self.replica.planted = Some(bug);
    }
}

/// The leader's state, if this node leads the range and may execute commands.
fn serving_leader_mut<'a>(
    leader: &'a mut Option<Box<Leader>>,
    replica: &Replica<impl Engine>,
) -> Option<&'a mut Leader> {
    leader.as_deref_mut().filter(|leader| leader.is_serving(replica))
}

/// Reports the keys that applied entries have changed, if client tracking is on.
#[inline]
fn report_changed_keys(replica: &mut Replica<impl Engine>, scheduler: &mut Scheduler) {
    if replica.state_mut().client_tracking_mut().is_collecting_changed_keys() {
        let (leads, applied) = (replica.raft().role() == Role::Leader, replica.state().applied().position.index);
        let unapplied = Some(replica.raft().commit()).filter(|commit| applied < *commit);
        let changes = replica.state_mut().client_tracking_mut().take_applied_changes(leads, unapplied, applied);
        changes.into_iter().for_each(|changes| scheduler.notify_gateway(Told::Applied(changes)));
    }
}
