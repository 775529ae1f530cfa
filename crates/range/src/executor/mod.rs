//! [`Executor`]: runs commands on the event loop, within the range's settings and the node's budgets. Every replica has one,
//! since followers read too.
//!
//! ```text
//!  a command ──┬─ reads little ──> runs at once
//!              ├─ its data is not in memory ──> prefetch, then retry
//!              └─ would stall the event loop ──> background thread: long_reads, or the leader's long_writes
//! ```

pub(crate) mod hot_keys;
pub(crate) mod lease_reader;
mod load;
pub(crate) mod long_reads;
pub(crate) mod prefetch;
pub(crate) mod preload;
mod read_ahead;
pub(crate) mod searches;
pub(crate) mod uses;

use std::sync::Arc;

use dstore_kv::{
    Changes, Cursors, DatabaseSet, Message, Meter, Mode, RangeState, ScriptCalls, Shared, UseRecorder, View, ViewError,
};
use dstore_raft::Time;
use dstore_resp::{CommandId, Reply};
use dstore_storage::layout::library::catalog;
use dstore_storage::layout::local;
use dstore_storage::{Engine, Reader};
use dstore_transaction::messages::{Action, Step};
use dstore_wire::{Batch, Done, NodeLimits, Now, Request, Work, planted};

use self::hot_keys::HotKeySampler;
use self::load::{GenerationAndTerm, LoadMeter};
use self::preload::warm_cpu_caches;
use crate::error::NodeError;
use crate::eval::decided::DecidedTransactions;
use crate::eval::ownership::{LockCheckedView, decode_metadata_version};
use crate::eval::view::IoMode;
use crate::eval::{
    Attempt, Evaluator, KeyVersions, Settings, event_loop_read_meter, finalize_script_calls, to_item_result,
};
use crate::format::request_record::RECORD_BYTES_MAX;
use crate::format::spans::METADATA_RANGE;
use crate::pool::NodeResources;
use crate::pool::absent_keys::AbsentKeyVersions;
use crate::pool::data_size::DataSize;
use crate::replica::Replica;

/// Bounds the memory of replies that wait for a Raft commit or for a slow client. A batch ends early once its replies reach this size, and
/// the client's node then resends the remaining commands.
const BATCH_REPLY_BYTES_MAX: usize = 1 << 20;

/// Runs a range's commands on the event loop. Owns the range's settings, cursors and load statistics.
pub(crate) struct Executor {
    /// The settings for the range's commands. They are copied on write, so that background jobs keep the settings that they started with.
    settings: Arc<Settings>,
    /// The version of the cluster metadata (users and settings) from which `settings` were loaded. Used only if the key space is split into
    /// ranges.
    metadata_version: u64,
    pool: NodeResources,
    /// Counts the reloads of the cluster metadata. Callers compare it to detect that the metadata may have changed.
    metadata_reads: u64,
    cursors: Cursors,
    hot_keys: HotKeySampler,
    load: LoadMeter,
    /// When key access statistics are next sent to the other replicas.
    next_access_report_at: Time,
    /// The commands that the current batch's scripts have called.
    script_calls: Option<Box<ScriptCalls>>,
    /// The keyspace events, such as key misses, that reads of the applied state have raised in the current batch of commands.
    read_events: Vec<Message>,
    /// An empty list of changes, whose allocation the next command reuses.
    spare_changes: Changes,
}

impl Executor {
    pub(crate) fn new(mut limits: NodeLimits, pool: NodeResources, seed: u64) -> Executor {
        // Reserves space for the deduplication record, which shares a log entry with the batch's writes.
        limits.entry_bytes_max = limits.entry_bytes_max.saturating_sub(2 * RECORD_BYTES_MAX);
        let state = RangeState {
            segments: pool.segments.clone(),
            receipts: pool.receipts.clone(),
            stale_series: pool.stale_series.clone(),
            level: pool.level.clone(),
            ..RangeState::default()
        };
        Executor {
            settings: Arc::new(Settings { limits, state }),
            metadata_version: 0,
            metadata_reads: 0,
            pool,
            cursors: Cursors::new(seed),
            hot_keys: HotKeySampler::default(),
            load: LoadMeter::default(),
            next_access_report_at: Time::default(),
            script_calls: None,
            read_events: Vec::new(),
            spare_changes: Changes::new(),
        }
    }

    pub(crate) fn settings(&self) -> &Arc<Settings> {
        &self.settings
    }

    pub(crate) fn settings_mut(&mut self) -> &mut Settings {
        Arc::make_mut(&mut self.settings)
    }

    pub(crate) fn node_resources(&self) -> &NodeResources {
        &self.pool
    }

    pub(crate) fn scan_cursors_mut(&mut self) -> &mut Cursors {
        &mut self.cursors
    }

    pub(crate) fn hot_keys(&self) -> &HotKeySampler {
        &self.hot_keys
    }

    pub(crate) fn load_meter(&self) -> &LoadMeter {
        &self.load
    }

    /// Samples the keys of a client's pipeline, to help choose a split key. With `KV.ORDER KEY`, a connection's commands are spread by key
    /// over several independent queues (lanes); only the first lane is sampled.
    #[inline]
    pub(crate) fn sample_pipeline_bounds(&mut self, now: Now, request: &Request) {
        if request.batch.items.len() > 1 && request.origin.lane == request.origin.lane.first() {
            self.load.sample_pipeline_bounds(now.mono, &request.batch);
        }
    }

    /// Adds a random sample of cross-range transactions to the load statistics. A transaction can be sampled when it validates its reads or
    /// prepares its writes in this range.
    pub(crate) fn sample_transaction_load(&mut self, now: Now, step: &Step, replica: &Replica<impl Engine>) {
        if let Some(Action::Validate(part) | Action::Prepare(part)) = &step.action
            && self.hot_keys.should_sample()
        {
            self.load.record_transaction(now.mono, generation_and_term(replica), part);
        }
    }

    /// Sets which databases are over their size limit. These databases reject commands that may add data.
    #[inline]
    pub(crate) fn set_full_databases(&mut self, full: DatabaseSet) {
        if self.settings.state.full != full {
            self.settings_mut().state.full = full;
        }
    }

    /// Recomputes which databases are over their size limit. Calls `size` only if a limit is set.
    #[inline]
    pub(crate) fn recompute_full_databases(&mut self, size: impl FnOnce(&NodeResources) -> DataSize) {
        let shared = &self.settings.state.shared;
        self.set_full_databases(if shared.has_limit() {
            size(&self.pool).full_databases(shared)
        } else {
            DatabaseSet::NONE
        });
    }

    /// Reads the cluster's settings again if applied entries may have changed them.
    pub(crate) fn refresh_settings(&mut self, replica: &mut Replica<impl Engine>) -> Result<(), NodeError> {
        if replica.state_mut().take_settings_changed_flag() && !replica.is_system() {
            self.reload_cluster_settings(replica)?;
            if replica.id() == METADATA_RANGE {
                let view = replica.state().view(IoMode::NonBlocking);
                self.pool.segments.retain_definitions(|name| !matches!(view.get(&catalog::key(name)), Ok(None)));
            }
        }
        replica
            .state()
            .ownership()
            .map_or(Ok(true), |ownership| self.load_metadata(ownership.metadata_version(), replica))
            .map(drop)
    }

    fn reload_cluster_settings(&mut self, replica: &Replica<impl Engine>) -> Result<(), NodeError> {
        let (stored, unfinished) = (stored_metadata_version(replica)?, self.pool.unapplied_metadata_change());
        let changes = if stored < unfinished.version() {
            DecidedTransactions::from_unfinished_metadata(&unfinished)
        } else {
            DecidedTransactions::default()
        };
        let Settings { limits, state, .. } = Arc::make_mut(&mut self.settings);
        state.shared = Shared::read(&state.shared, &changes.overlay_on(&replica.state().view(IoMode::Blocking)))?;
        self.metadata_reads += 1;
        state.shared.tuning.apply(&mut limits.commands);
        // Cross-range transactions use the metadata range's settings. Leave counting their key accesses to the leaders, or every retry
        // would count.
        let recorder = || UseRecorder::new(self.pool.uses.clone(), &limits.commands, replica.id() != METADATA_RANGE);
        state.uses = state.shared.records_uses().then(|| recorder().into());
        Ok(())
    }

    /// Whether the loaded cluster metadata (users and settings) is at `version` or newer.
    pub(crate) fn has_metadata_version_at_least(&self, version: u64) -> bool {
        self.metadata_version >= version
    }

    /// Ensures that the loaded users and settings are at least at `version`, reloading them from this node's replica of the metadata range
    /// if needed. Returns false if that replica has not reached `version` either. Also recomputes which databases are full.
    #[inline]
    pub(crate) fn load_metadata(&mut self, version: u64, replica: &Replica<impl Engine>) -> Result<bool, NodeError> {
        let state = &self.settings.state;
        if self.metadata_version >= version && !state.shared.has_limit() && state.full.is_empty() {
            return Ok(true);
        }
        self.load_metadata_and_limits(version, replica)
    }

    #[inline(never)]
    fn load_metadata_and_limits(&mut self, version: u64, replica: &Replica<impl Engine>) -> Result<bool, NodeError> {
        if self.metadata_version < version {
            self.metadata_version =
                stored_metadata_version(replica)?.max(self.pool.unapplied_metadata_change().version());
            self.reload_cluster_settings(replica)?;
        }
        // Skip size limits until the newest settings are loaded: they may have raised the limits.
        let loaded_version = self.metadata_version;
        self.recompute_full_databases(|pool| {
            if loaded_version < pool.latest_metadata_version() { DataSize::default() } else { pool.size.get() }
        });
        Ok(self.metadata_version >= version)
    }

    pub(crate) fn metadata_reload_count(&self) -> u64 {
        self.metadata_reads
    }

    pub(crate) fn metadata_version(&self) -> u64 {
        self.metadata_version
    }

    /// Prepares to run a batch of client commands: clears the previous batch's events and script statistics, and preloads records into the
    /// CPU caches. Skips the preload for a single command, whose records the node has already preloaded.
    pub(crate) fn begin_batch(&mut self, batch: &Batch, replica: &Replica<impl Engine>) {
        self.script_calls = None;
        self.read_events.clear();
        if batch.items.len() > 1 {
            warm_cpu_caches(replica.state().engine(), batch.items.iter().flat_map(|item| item.work.commands()));
        }
    }

    /// Whether to stop running a client's batch of commands, whose replies so far take `bytes`. True if this event loop iteration has used
    /// up its budget, or if the replies need too much memory.
    #[inline]
    pub(crate) fn must_end_batch(&self, bytes: usize) -> bool {
        self.pool.turn.is_spent() || bytes > BATCH_REPLY_BYTES_MAX || !self.pool.replies.admits(|| bytes)
    }

    /// Takes the statistics of the commands that scripts have called during the current batch of client commands.
    pub(crate) fn take_script_calls(&mut self) -> Option<Box<ScriptCalls>> {
        self.script_calls.take()
    }

    /// Takes the keyspace events, if any, that [reads](Executor::read) have raised in the current batch of client commands.
    #[inline]
    pub(crate) fn take_read_events(&mut self) -> Option<Vec<Message>> {
        (!self.read_events.is_empty()).then(|| std::mem::take(&mut self.read_events))
    }

    /// Calls `run` with a limit on the bytes that the commands in `work` may read, and counts those bytes against this event loop
    /// iteration's budget. Returns an OOM reply instead if a command may add data and the disks or its database are full.
    #[inline]
    pub(crate) fn run_with_read_limit<E: Engine>(
        &mut self,
        now: Now,
        work: &Work,
        replica: &mut Replica<E>,
        run: impl FnOnce(&mut Executor, &mut Replica<E>, &Meter<'_>) -> Result<Attempt, ViewError>,
    ) -> Result<Attempt, ViewError> {
        if let Some(refusal) = self.settings.oom_error(work) {
            return Ok(Attempt::Done(refusal, false));
        }
        self.maybe_sample_load(now, work, replica);
        let meter = event_loop_read_meter(&self.settings.limits, work);
        let mut tried = match run(self, replica, &meter) {
            Err(ViewError::NotInMemory) => Ok(Attempt::NotInMemory),
            Err(ViewError::TooMuch) => Ok(Attempt::TooMuch),
            Err(ViewError::NotHere) => Ok(Attempt::NotHere),
            Err(ViewError::Locked) => Ok(Attempt::Locked),
            tried => tried,
        };
        self.pool.turn.spend(meter.spent());
        if let (Ok(Attempt::Done(done, _)), Some(calls)) = (&mut tried, meter.take_script_calls()) {
            self.script_calls.get_or_insert_default().add(*finalize_script_calls(calls, done));
        }
        tried
    }

    /// Creates an evaluator for use on the event loop. Afterwards, pass the emptied list of changes to
    /// [`Executor::recycle_changes`] to reuse its allocation.
    #[inline]
    pub(crate) fn evaluator<'a>(&'a mut self, now_ms: u64, meter: &'a Meter<'a>) -> Evaluator<'a> {
        meter.lend_changes(std::mem::take(&mut self.spare_changes));
        Evaluator::new(now_ms, &self.settings, &mut self.cursors, meter)
    }

    /// Keeps the empty list `changes`, so that the next command can reuse its allocation.
    #[inline]
    pub(crate) fn recycle_changes(&mut self, changes: Changes) {
        self.spare_changes = changes;
    }

    /// Fails if the memory budget cannot hold `reply`. The command then restarts as a background job, which can wait
    /// for memory.
    #[inline]
    pub(crate) fn check_reply_memory(&self, reply: &Reply) -> Result<(), ViewError> {
        if self.pool.replies.admits(|| reply.bytes_len()) { Ok(()) } else { Err(ViewError::TooMuch) }
    }

    /// Runs read-only `work` over the applied state. `absent` supplies the WATCH versions of keys that do not exist; it
    /// is `None` on a follower.
    pub(crate) fn read(
        &mut self,
        now: Now,
        work: &Work,
        io: IoMode,
        absent: Option<&AbsentKeyVersions>,
        replica: &mut Replica<impl Engine>,
    ) -> Result<Attempt, ViewError> {
        self.run_with_read_limit(now, work, replica, |executor, replica, meter| {
            let ownership =
                replica.state().ownership().map(Arc::as_ref).filter(|_| !planted!(replica, ReadPastPrepared));
            executor.read_from_view(
                now,
                work,
                (&replica.state().view(io).restricted_to(ownership), meter),
                absent,
                replica,
            )
        })
    }

    /// Runs read-only `work` over the applied state plus the changes of the committed transactions in `decided`. Only the locks of
    /// transactions whose outcome is unknown block the read.
    pub(crate) fn read_with_txn_outcomes(
        &mut self,
        now: Now,
        work: &Work,
        io: IoMode,
        decided: &DecidedTransactions,
        replica: &mut Replica<impl Engine>,
    ) -> Result<Attempt, ViewError> {
        self.run_with_read_limit(now, work, replica, |executor, replica, meter| {
            let Some(ownership) = replica.state().ownership() else { return Ok(Attempt::Locked) };
            let applied = replica.state().view(io);
            let view = LockCheckedView {
                below: &decided.overlay_on(&applied),
                ownership,
                barrier: &decided.undecided_locks(ownership),
            };
            executor.read_from_view(now, work, (&view, meter), None, replica)
        })
    }

    /// Runs a read-only command, MULTI block or WATCH over `view`, which must be based on the replica's applied state.
    #[inline]
    pub(crate) fn read_from_view(
        &mut self,
        now: Now,
        work: &Work,
        (view, meter): (&impl View, &Meter<'_>),
        absent: Option<&AbsentKeyVersions>,
        replica: &Replica<impl Engine>,
    ) -> Result<Attempt, ViewError> {
        let (applied, now_ms) = (replica.state().applied().stamp, replica.corrected_wall_clock_ms(now));
        let mode = Mode::Read { applied };
        let outcome = match work {
            Work::One(command) => {
                // Fast path for GET. The key must be unexpired by both the wall clock and the log's timestamp.
                if let (CommandId::Get, [_, name]) = (command.spec.id, &command.args[..])
                    && !self.settings.state.shared.events.has_misses()
                    && let Some(reply) =
                        dstore_kv::get_plain(view, meter, (command.db, name), now_ms.max(applied.ms()))?
                {
                    return Ok(Attempt::Done(Done::Reply(reply), false));
                }
                self.evaluator(now_ms, meter).evaluate_command(command, view, mode)?
            }
            // No WATCH check is needed here: a MULTI block with watched keys takes the leader's write path.
            Work::Block { commands, .. } => self.evaluator(now_ms, meter).evaluate_multi(commands, view, mode)?,
            // WATCH ignores unapplied writes, because a later GET must not see an older state than WATCH did.
            Work::Watch { db, keys } => {
                return Ok(Attempt::Done(
                    KeyVersions { view, absent, at: applied, seen: applied, meter }.watch(*db, keys)?,
                    false,
                ));
            }
        };
        self.check_reply_memory(&outcome.reply)?;
        self.recycle_changes(outcome.changes);
        self.read_events.extend(outcome.messages);
        Ok(if outcome.needs_time {
            Attempt::NeedsTime
        } else {
            Attempt::Done(to_item_result(work, outcome.reply), false)
        })
    }

    /// Adds a random sample of commands to the load and hot-key statistics. Call it for every command or MULTI block, or the estimated
    /// rates will be too low.
    #[inline(always)]
    pub(crate) fn maybe_sample_load(&mut self, now: Now, work: &Work, replica: &Replica<impl Engine>) {
        if self.should_sample_load() {
            self.sample_load(now, work, replica);
        }
    }

    /// Counts a command, and tells whether it must be passed to [`Executor::sample_load`].
    #[inline]
    pub(crate) fn should_sample_load(&mut self) -> bool {
        self.hot_keys.should_sample()
    }

    /// Adds `work` to the load statistics, and the first key of a single command to the hot-key counts.
    #[inline(never)]
    pub(crate) fn sample_load(&mut self, now: Now, work: &Work, replica: &Replica<impl Engine>) {
        self.load.record_work(now.mono, generation_and_term(replica), work);
        let Work::One(command) = work else { return };
        let Some(name) = command.spec.keys(&command.args).next() else { return };
        self.hot_keys.record_access(now.mono, (command.db, name));
    }
}

/// The range's descriptor generation and Raft term. The load statistics restart when either changes.
pub(crate) fn generation_and_term(replica: &Replica<impl Engine>) -> GenerationAndTerm {
    (replica.state().descriptor().map_or(0, |shape| shape.generation), replica.raft().term().0)
}

/// The metadata version that the node's replica of the metadata range has applied.
fn stored_metadata_version(replica: &Replica<impl Engine>) -> Result<u64, NodeError> {
    Ok(decode_metadata_version(replica.state().engine().get(&local::library_version_key(METADATA_RANGE))?.as_deref()))
}
