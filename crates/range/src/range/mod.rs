//! [`Range`]: one replicated range on this node.
//!
//! ```text
//!  request ──> serve ──> open entry ──seal──> Raft::propose ──> consensus ──> applied ──> serve: released
//!               ├─ what it needs is not in memory ──> cold ──┐
//!               ├─ it reads much ──> long_reads, long_writes ┤ another thread, then again
//!               └─ it waits for a key ──> waiting            └
//! ```
//!
//! A range *serves* once this node leads it and has applied the first entry of its term. Then the state contains every
//! committed entry, and commands may be evaluated over it.

mod census;
mod check;
mod cold;
mod consensus;
mod evaluate;
mod evict;
mod install;
mod long_reads;
mod long_writes;
mod retention;
mod serve;
mod sweep;
mod waiting;

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use dstore_cache::Cached;
use dstore_kv::{Cursors, Growth, Limits, Shared};
use dstore_raft::{Configuration, Message, NodeId, Raft, Role, Status, Time};
use dstore_resp::CommandSpec;
use dstore_storage::layout::local;
use dstore_storage::{Engine, Log, LogIndex, Position, PowerHistogram, RangeId, Term, WriteOp};
use dstore_wire::{CLAIM_INTERVAL, NodeLimits, Now, ReplyBudget};

use crate::applied::Applied;
use crate::census::Census;
use crate::check::CheckStatus;
use crate::commits::Commits;
use crate::date::Verdict;
use crate::error::NodeError;
use crate::eviction::Eviction;
use crate::gateways::Gateways;
use crate::gone::Gone;
use crate::installation::Installation;
use crate::level::{self, decode_level, encode_level};
use crate::line::Line;
use crate::load::Load;
use crate::long_reads::LongReads;
use crate::long_writes::LongWrites;
use crate::outcomes::Outcomes;
use crate::output::Output;
use crate::parked::Parking;
use crate::pause::PauseDetector;
use crate::range_log::RangeLog;
use crate::replica::Replica;
use crate::retention::Retention;
use crate::spans::SYSTEM_RANGE;
use crate::validator::Validator;
use crate::writes::Writes;

/// Counters since the start or the last reset.
#[derive(Clone, Copy, Debug, Default)]
pub struct RangeCounts {
    /// Entries proposed.
    pub entries: u64,
    /// Bytes of their payloads.
    pub entry_bytes: u64,
    /// Keys removed after they expired.
    pub expired_keys: u64,
    /// Keys evicted because the data had reached `maxmemory`.
    pub evicted_keys: u64,
    /// Batches, sweeps and evictions that had to wait for data to be read into memory.
    pub rehearsals: u64,
    /// Comparisons of the replicas.
    pub checks: u64,
    /// Comparisons that found a difference.
    pub checks_failed: u64,
}

/// The parts that a range is opened with.
pub struct RangeParts<'a, E> {
    /// The range's id.
    pub range: RangeId,
    /// This node's id.
    pub me: NodeId,
    /// The first members; empty if the range gets its state from its leader.
    pub founders: &'a [NodeId],
    /// The storage engine.
    pub engine: Cached<E>,
    /// The log of all ranges, for reading.
    pub log: Arc<dyn Log>,
    /// Limits.
    pub limits: NodeLimits,
    /// The node's memory for replies.
    pub replies: ReplyBudget,
    /// Random seed; must differ at every start and for each range of a node.
    pub seed: u64,
}

/// One replicated range on this node.
pub struct Range<E> {
    me: NodeId,
    engine: Cached<E>,
    limits: NodeLimits,

    // Replication.
    replica: Replica,
    raft: Raft<RangeLog>,
    pauses: PauseDetector,
    /// Validates entries from the leader before consensus accepts them.
    validator: Validator,
    /// Log writes that are not durable yet.
    writes: Writes,
    /// The incoming snapshot, if any.
    installation: Installation,
    /// How much of the log to keep.
    retention: Retention,
    /// The term that this node leads, once it serves.
    serving: Option<Term>,
    /// The first entry of the current term, once it is committed.
    opening: Option<Position>,
    /// The committed members as last logged; and the change still to be logged: members before and after.
    members_told: Configuration,
    members_news: Option<(Configuration, Configuration)>,

    // Client work in progress, on the leader.
    /// Results that wait for their entries, and reads that wait for a confirmation of leadership.
    outcomes: Outcomes,
    /// Blocked clients: BLPOP and similar commands.
    line: Line,
    /// Batches and sweeps that wait for the disk or for the next turn.
    parking: Parking,
    long_reads: LongReads,
    /// Long writes, and the keys locked for them.
    long_writes: LongWrites,
    load: Load,
    cursors: Cursors,
    /// Keys created and deleted in the current term.
    gone: Gone,
    gateways: Gateways,

    next_sweep: Time,
    next_feed_sweep: Time,
    eviction: Eviction,
    census: Census,
    /// No record of the expiry index is due before this time.
    sweep_from_ms: u64,
    /// What scripts of the current batch have called.
    script_calls: Option<Box<dstore_kv::ScriptCalls>>,
    opened_ms: u64,
    /// On the leader: the last comparison of replicas.
    check: Option<CheckStatus>,
    /// The check whose checksum is being computed, and its entry.
    summing: Option<(u64, Position)>,
    counts: RangeCounts,
    commits: Commits,
    outputs: VecDeque<Output>,
    /// Something happened in this turn that other work may wait for.
    has_news: bool,
    #[cfg(feature = "planted")]
    planted: Option<dstore_wire::Planted>,
}

impl<E: Engine> Range<E> {
    /// Runs everything that is due. The caller then calls [`Range::end_turn`].
    ///
    /// # Errors
    ///
    /// The engine failed: the node must stop.
    pub fn handle_timeout(&mut self, now: Now, is_congested: bool) -> Result<(), NodeError> {
        if self.raft.deadline() <= now.mono {
            self.raft.tick(now.mono);
        }
        if now.mono >= self.next_sweep && !self.is_system() {
            self.next_sweep = now.mono + self.sweep(now, is_congested)?;
        }
        self.end_waits(now);
        self.give_up_long_reads(now);
        Ok(())
    }

    /// The next time at which [`Range::handle_timeout`] has work.
    pub fn deadline(&self) -> Time {
        let mut deadline = self.raft.deadline();
        if self.serving().is_some() {
            deadline = deadline.min(self.line.next_end().unwrap_or(deadline));
            deadline = if self.is_system() { deadline } else { deadline.min(self.next_sweep) };
        }
        self.long_reads.next_end().into_iter().chain(self.load.claims_at).fold(deadline, Time::min)
    }

    /// Begins the end of a turn of the loop with the work that the last turn left.
    ///
    /// # Errors
    ///
    /// The engine failed: the node must stop.
    pub fn begin_turn(&mut self, now: Now) -> Result<(), NodeError> {
        (self.load.read_bytes, self.load.line_bytes) = (0, 0);
        for token in std::mem::take(&mut self.load.put_off) {
            self.unpark(now, token)?;
        }
        Ok(())
    }

    /// Proposes the open entry if the node `seals` in this turn. Then applies and answers committed entries. True if there is more
    /// work for this turn.
    ///
    /// # Errors
    ///
    /// The engine failed: the node must stop.
    pub fn end_turn(&mut self, now: Now, seals: bool) -> Result<bool, NodeError> {
        self.go_on_behind_locks(now)?;
        self.go_on_behind_eviction(now)?;
        self.serve_line(now)?;
        self.seal_or_keep(seals);
        let has_news = self.pump(now)?;
        if !self.is_system()
            && let Some(shared) = self.replica.take_settings(&self.limits.commands.shared, &self.engine)?
        {
            self.limits.commands.shared = shared;
            // Followers hand out cursors too, with `follower_reads`.
            self.limits.commands.has_short_cursors |= level::applied(self.id(), &self.engine)? >= level::SHORT_CURSORS;
        }
        self.watch_size();
        self.release();
        self.resolve();
        self.drop_unwanted_snapshot();
        self.begin_sums();
        self.begin_long_reads(now);
        self.begin_long_write(now)?;
        let waits_for_memory = self.long_reads.waits_for_memory() || self.long_writes.waits_for_memory();
        self.load.claims_at = waits_for_memory.then(|| now.mono + CLAIM_INTERVAL);
        let is_unlocked = self.long_writes.locked.is_empty() && !self.long_writes.behind.is_empty();
        // Reads that were confirmed meanwhile may have written: the next turn must not use their stamp.
        self.replica.keep_open();
        Ok(has_news || is_unlocked || self.serves_line())
    }

    /// The next output to carry out.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// Whether work for clients waits for the next turn.
    pub fn waits_for_turn(&self) -> bool {
        !self.load.put_off.is_empty() || (self.serving().is_some() && self.line.is_called() && self.has_served_enough())
    }

    /// The range's id.
    pub fn id(&self) -> RangeId {
        self.replica.range()
    }

    fn is_system(&self) -> bool {
        self.id() == SYSTEM_RANGE
    }

    /// The term that this node leads, if it serves. Reads the current state of consensus, which may be newer than what
    /// [`Range::end_turn`] last reported.
    pub fn serving(&self) -> Option<Term> {
        let leads = self.raft.role() == Role::Leader && !self.raft.is_transferring();
        self.serving.filter(|term| leads && term.0 == self.raft.term().0)
    }

    /// The leader and its term, if known.
    pub fn leader(&self) -> Option<(NodeId, Term)> {
        self.raft.leader().map(|leader| (leader, self.raft.term()))
    }

    /// Whether this node leads, even if it is transferring leadership.
    pub fn leads(&self) -> bool {
        self.raft.role() == Role::Leader
    }

    /// The state of consensus.
    pub fn status(&self) -> Status {
        self.raft.status()
    }

    /// The members according to this node's log.
    pub fn members(&self) -> &Configuration {
        self.raft.configuration()
    }

    /// Whether a node is, was or will be a member, as far as the log tells.
    pub fn may_belong(&self, node: NodeId) -> bool {
        self.raft.may_belong(node)
    }

    /// The members before and after, if they have changed since the last call.
    pub fn take_members_news(&mut self) -> Option<(Configuration, Configuration)> {
        self.members_news.take()
    }

    /// How far the data is applied.
    pub fn applied(&self) -> Applied {
        self.replica.applied()
    }

    /// Bytes of changes that are not applied yet.
    pub fn inflight_bytes(&self) -> usize {
        self.replica.inflight_bytes()
    }

    /// Whether committed entries wait because the engine is busy.
    pub fn is_behind(&self) -> bool {
        self.replica.is_behind()
    }

    /// Bytes submitted to the log and not durable yet.
    pub fn unwritten_bytes(&self) -> usize {
        self.writes.bytes()
    }

    /// Bytes of the largest log write that is not durable.
    pub fn largest_write_bytes(&self) -> usize {
        self.writes.largest_bytes()
    }

    /// Submission time of the oldest log write that is not durable.
    pub fn oldest_write(&self) -> Option<Time> {
        self.writes.oldest()
    }

    /// The number of keys in a database, including expired keys that are not removed yet.
    ///
    /// # Errors
    ///
    /// The engine failed.
    pub fn key_count(&self, db: u8) -> Result<u64, NodeError> {
        self.replica.key_count(db, &self.engine)
    }

    /// Reads a record, including logged and open effects that are not applied yet.
    ///
    /// # Errors
    ///
    /// The engine failed.
    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>, NodeError> {
        self.replica.get(key, &self.engine)
    }

    /// Writes one of the range's own records, if this node leads it.
    pub fn put(&mut self, now: Now, op: WriteOp) {
        self.replica.put(now, op);
    }

    /// On the leader: the last comparison of replicas.
    pub fn check_status(&self) -> Option<&CheckStatus> {
        self.check.as_ref()
    }

    /// The counters.
    pub fn counts(&self) -> RangeCounts {
        self.counts
    }

    /// Resets the counters.
    pub fn count_anew(&mut self) {
        self.counts = RangeCounts::default();
    }

    /// Microseconds from the proposal of entries to their commit, while this node led.
    pub fn commit_times(&self) -> &PowerHistogram {
        &self.commits.took_us
    }

    /// The index of the last entry of the log.
    pub fn last_index(&self) -> LogIndex {
        self.raft.last().index
    }

    /// What the other voters' clocks say about this node's clock.
    pub fn verdict(&self) -> &Verdict {
        &self.replica.dates
    }

    /// Updates the verdict on this node's clock.
    pub fn set_verdict(&mut self, verdict: Verdict) {
        self.replica.dates = verdict;
    }

    /// Keeps this node from starting elections while its disk is stalled, and makes it start them later than others while its clock strays.
    pub fn hold_back(&mut self, stalled: bool, strays: bool) {
        self.raft.abstain(stalled);
        self.raft.hesitate(strays);
    }

    /// Sets which writes are refused because disks are full.
    pub fn set_growth(&mut self, growth: Option<Growth>) {
        self.limits.commands.growth = growth;
    }

    /// The error reply for a command that must not run because disks are full.
    pub fn refuses(&self, spec: &CommandSpec) -> Option<String> {
        self.limits.commands.refusal(spec)
    }

    /// Turns reports of changed keys on or off: [`Told::Changed`](dstore_wire::Told::Changed).
    pub fn tell_changes(&mut self, wanted: bool) {
        if !self.is_system() {
            self.replica.touches.tell_changes(wanted);
        }
    }

    /// The cluster-wide settings, as this replica has them.
    pub fn shared(&self) -> &Shared {
        &self.limits.commands.shared
    }

    /// Updates the limits of single commands.
    pub fn set_command_limits(&mut self, limits: &Limits) {
        let before = std::mem::replace(&mut self.limits.commands, limits.clone());
        let Limits { has_collections, has_streams, has_users, has_late_counts, shared, is_full, growth, .. } = before;
        let now = &mut self.limits.commands;
        now.has_short_cursors = before.has_short_cursors;
        (now.has_collections, now.has_streams, now.has_users) = (has_collections, has_streams, has_users);
        (now.has_late_counts, now.shared, now.is_full, now.growth) = (has_late_counts, shared, is_full, growth);
    }

    /// On the leader: raises the range to the cluster's level and enables its features.
    ///
    /// # Errors
    ///
    /// The engine failed: the node must stop.
    pub fn follow_level(&mut self, now: Now, cluster: u32) -> Result<(), NodeError> {
        if self.is_system() || self.serving().is_none() {
            return Ok(());
        }
        let key = local::level_key(self.id());
        let written = self.get(&key)?.map_or(0, |stored| decode_level(&stored));
        if cluster > written {
            self.put(now, encode_level(key, cluster));
        }
        let level = cluster.max(written);
        self.limits.commands.has_collections = level >= level::COLLECTIONS;
        self.limits.commands.has_streams = level >= level::STREAMS;
        self.limits.commands.has_users = level >= level::USERS;
        self.limits.commands.has_late_counts = level >= level::LATE_COUNTS;
        self.limits.commands.has_short_cursors = level >= level::SHORT_CURSORS;
        Ok(())
    }

    /// Handles a consensus message from another replica. An invalid one is dropped: to consensus it looks lost.
    pub fn handle_message(&mut self, now: Now, message: Message) {
        if self.validator.accepts(self.replica.applied(), &message)
            && let Err(error) = self.raft.step(now.mono, message)
        {
            tracing::warn!("range {}: {error}", self.id());
        }
    }

    /// Plants a bug for the simulator to find.
    #[cfg(feature = "planted")]
    pub fn plant(&mut self, bug: dstore_wire::Planted) {
        self.planted = Some(bug);
        self.replica.planted = Some(bug);
    }
}
