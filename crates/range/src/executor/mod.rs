//! [`Executor`]: runs commands on the event loop, within the range's settings and the node's budgets. Every replica has one,
//! since followers read too.
//!
//! ```text
//!  a piece of work ── reads little ──> done at once
//!                  ├─ its data is not in memory ──> prefetch, then again
//!                  └─ more than the loop has time for ──> another thread: long_reads, or the leader's long_writes
//! ```

pub(crate) mod hot_keys;
pub(crate) mod lease_reader;
mod load;
pub(crate) mod long_reads;
pub(crate) mod prefetch;
pub(crate) mod preload;
pub(crate) mod searches;
pub(crate) mod uses;

use std::sync::Arc;

use dstore_kv::{
    Changes, Cursors, DatabaseSet, Message, Meter, Mode, RangeState, ScriptCalls, Shared, UseRecorder, View, ViewError,
};
use dstore_raft::Time;
use dstore_resp::{CommandId, Reply};
use dstore_storage::layout::{Stamp, local};
use dstore_storage::{Engine, Reader};
use dstore_transaction::messages::{Action, Step};
use dstore_wire::{Batch, Done, NodeLimits, Now, Request, Work, planted};

use self::hot_keys::HotKeySampler;
use self::load::{LoadMeter, Period};
use self::preload::preload_for;
use crate::error::NodeError;
use crate::eval::decided::Decided;
use crate::eval::ownership::{Guarded, metadata_version};
use crate::eval::view::IoMode;
use crate::eval::{Evaluator, Settings, Tried, Versions, conclude_calls, done_of, loop_meter};
use crate::format::level;
use crate::format::request_record::RECORD_BYTES_MAX;
use crate::format::spans::METADATA_RANGE;
use crate::pool::NodePool;
use crate::pool::absent_keys::AbsentKeys;
use crate::pool::data_size::DataSize;
use crate::replica::Replica;

/// A batch ends early once its replies reach this size; the gateway resends the rest. Bounds the memory held for the
/// log and for slow readers.
const REPLIES_BYTES_MAX: usize = 1 << 20;

/// Runs a range's commands on the event loop. Owns the range's settings, cursors and load statistics.
pub(crate) struct Executor {
    /// Jobs on other threads keep the settings that they began with.
    settings: Arc<Settings>,
    /// The metadata version that `settings` were read from, if the key space is split.
    metadata_version: u64,
    /// The feature level, on the leader.
    level: u32,
    pool: NodePool,
    /// How often the metadata was reloaded. A new value means that it may have changed.
    metadata_reads: u64,
    cursors: Cursors,
    hot_keys: HotKeySampler,
    load: LoadMeter,
    /// When key access statistics are next sent to the other replicas.
    tells_uses_at: Time,
    /// The commands that the current batch's scripts have called.
    script_calls: Option<Box<ScriptCalls>>,
    /// The keyspace events of the current batch's reads that bypass the log.
    read_events: Vec<Message>,
    /// Empty between commands; kept to reuse its memory.
    spare: Changes,
}

impl Executor {
    pub(crate) fn new(mut limits: NodeLimits, pool: NodePool, seed: u64) -> Executor {
        // Leaves space for the request record, which is in the same entry as the batch's effects.
        limits.entry_bytes_max = limits.entry_bytes_max.saturating_sub(2 * RECORD_BYTES_MAX);
        let mut state = RangeState { segments: pool.segments.clone(), ..RangeState::default() };
        state.features.has_short_cursors = false;
        state.features.has_member_pages = false;
        Executor {
            settings: Arc::new(Settings { limits, state }),
            metadata_version: 0,
            metadata_reads: 0,
            level: 0,
            pool,
            cursors: Cursors::new(seed),
            hot_keys: HotKeySampler::default(),
            load: LoadMeter::default(),
            tells_uses_at: Time::default(),
            script_calls: None,
            read_events: Vec::new(),
            spare: Changes::new(),
        }
    }

    pub(crate) fn settings(&self) -> &Arc<Settings> {
        &self.settings
    }

    pub(crate) fn settings_mut(&mut self) -> &mut Settings {
        Arc::make_mut(&mut self.settings)
    }

    /// Sets the range's feature level, on the leader.
    pub(crate) fn set_level(&mut self, level: u32) {
        self.level = level;
    }

    pub(crate) fn has_homes(&self) -> bool {
        self.level >= level::HOMES
    }

    pub(crate) fn has_sections(&self) -> bool {
        self.level >= level::SECTIONS
    }

    pub(crate) fn pool(&self) -> &NodePool {
        &self.pool
    }

    pub(crate) fn cursors(&mut self) -> &mut Cursors {
        &mut self.cursors
    }

    pub(crate) fn hot_keys(&self) -> &HotKeySampler {
        &self.hot_keys
    }

    pub(crate) fn load(&self) -> &LoadMeter {
        &self.load
    }

    /// Samples pipelines for the choice of a split key. Skips the extra lanes of `KV.ORDER KEY`, whose commands are only ordered per key.
    #[inline]
    pub(crate) fn note_pipeline(&mut self, now: Now, request: &Request) {
        if request.batch.items.len() > 1 && request.origin.lane == request.origin.lane.first() {
            self.load.note_pipeline(now.mono, &request.batch);
        }
    }

    /// Samples the Validate and Prepare steps of transactions for the load statistics.
    pub(crate) fn note_step(&mut self, now: Now, step: &Step, replica: &Replica<impl Engine>) {
        if let Some(Action::Validate(part) | Action::Prepare(part)) = &step.action
            && self.hot_keys.is_next()
        {
            self.load.count_part(now.mono, period_of(replica), part);
        }
    }

    /// Sets the databases in which commands must not grow the data.
    #[inline]
    pub(crate) fn set_full(&mut self, full: DatabaseSet) {
        if self.settings.state.full != full {
            self.settings_mut().state.full = full;
        }
    }

    /// Derives the databases that must not grow from `size`, which is called only if a size limit is set.
    #[inline]
    pub(crate) fn set_full_by(&mut self, size: impl FnOnce(&NodePool) -> DataSize) {
        let shared = &self.settings.state.shared;
        self.set_full(if shared.has_limit() { size(&self.pool).full(shared) } else { DatabaseSet::NONE });
    }

    /// Reads the cluster's settings again if applied entries may have changed them.
    pub(crate) fn refresh_settings(&mut self, replica: &mut Replica<impl Engine>) -> Result<(), NodeError> {
        if replica.state_mut().take_new_settings() && !replica.is_system() {
            self.read_shared(replica)?;
            let state = &mut self.settings_mut().state;
            // Followers hand out cursors too, with `follower_reads`.
            let applied = level::applied(replica.id(), replica.state().engine())?;
            state.features.has_short_cursors |=
                level::features(applied).has_short_cursors || replica.state().span().is_some();
            // A coordinator evaluates writes with the settings of its own replica, which may be a follower.
            state.features.has_member_pages |= level::features(applied).has_member_pages;
        }
        replica
            .state()
            .ownership()
            .map_or(Ok(true), |ownership| self.load_metadata(ownership.metadata_version(), replica))
            .map(drop)
    }

    fn read_shared(&mut self, replica: &Replica<impl Engine>) -> Result<(), NodeError> {
        let (stored, unfinished) = (stored_metadata_version(replica)?, self.pool.unfinished_metadata());
        let changes =
            if stored < unfinished.version() { Decided::of_metadata(&unfinished) } else { Decided::default() };
        let Settings { limits, state, .. } = Arc::make_mut(&mut self.settings);
        state.shared = Shared::read(&state.shared, &changes.over(&replica.state().view(IoMode::Blocking)))?;
        self.metadata_reads += 1;
        state.shared.tuning.apply(&mut limits.commands);
        // Cross-range evaluations use the metadata range's settings. They may be repeated, so the participants' leaders record their keys.
        let recorder = || UseRecorder::new(self.pool.uses.clone(), &limits.commands, replica.id() != METADATA_RANGE);
        state.uses = state.shared.records_uses().then(|| recorder().into());
        Ok(())
    }

    /// Whether the users and settings in use are at least of this version.
    pub(crate) fn has_metadata(&self, version: u64) -> bool {
        self.metadata_version >= version
    }

    /// Reloads users and settings from the node's replica of the metadata range, if the loaded ones are older than `version`. False if
    /// that replica is older too. Also updates which databases are full.
    pub(crate) fn load_metadata(&mut self, version: u64, replica: &Replica<impl Engine>) -> Result<bool, NodeError> {
        if self.metadata_version < version {
            self.metadata_version = stored_metadata_version(replica)?.max(self.pool.unfinished_metadata().version());
            self.read_shared(replica)?;
        }
        // Outdated settings may have a lower limit than the cluster has now.
        let own = self.metadata_version;
        self.set_full_by(|pool| if own < pool.latest_metadata() { DataSize::default() } else { pool.size.get() });
        Ok(self.metadata_version >= version)
    }

    pub(crate) fn metadata_reads(&self) -> u64 {
        self.metadata_reads
    }

    pub(crate) fn metadata_version(&self) -> u64 {
        self.metadata_version
    }

    /// Resets the per-batch state, and preloads the batch's records into the CPU caches. For a single command the node has preloaded them.
    pub(crate) fn begin_batch(&mut self, batch: &Batch, replica: &Replica<impl Engine>) {
        self.script_calls = None;
        self.read_events.clear();
        if batch.items.len() > 1 {
            preload_for(replica.state().engine(), batch.items.iter().flat_map(|item| item.work.commands()));
        }
    }

    /// Whether a batch ends early after replies of this size.
    #[inline]
    pub(crate) fn ends_batch(&self, bytes: usize) -> bool {
        self.pool.turn.is_spent() || bytes > REPLIES_BYTES_MAX || !self.pool.replies.admits(|| bytes)
    }

    /// Takes the record of the commands that the batch's scripts have called.
    pub(crate) fn take_script_calls(&mut self) -> Option<Box<ScriptCalls>> {
        self.script_calls.take()
    }

    /// The keyspace events of the last [read](Executor::read), if it had any.
    #[inline]
    pub(crate) fn take_read_events(&mut self) -> Option<Vec<Message>> {
        (!self.read_events.is_empty()).then(|| std::mem::take(&mut self.read_events))
    }

    /// Calls `run` with a meter for `work`, and charges its reads to the turn's budget. Replies with an OOM error instead if space is lacking.
    #[inline]
    pub(crate) fn metered<E: Engine>(
        &mut self,
        now: Now,
        work: &Work,
        replica: &mut Replica<E>,
        run: impl FnOnce(&mut Executor, &mut Replica<E>, &Meter<'_>) -> Result<Tried, ViewError>,
    ) -> Result<Tried, ViewError> {
        if let Some(refusal) = self.settings.has_no_room(work) {
            return Ok(Tried::Done(refusal, false));
        }
        self.maybe_sample(now, work, replica);
        let meter = loop_meter(&self.settings.limits, work);
        let mut tried = match run(self, replica, &meter) {
            Err(ViewError::NotInMemory) => Ok(Tried::NotInMemory),
            Err(ViewError::TooMuch) => Ok(Tried::TooMuch),
            Err(ViewError::NotHere) => Ok(Tried::NotHere),
            Err(ViewError::Locked) => Ok(Tried::Locked),
            tried => tried,
        };
        self.pool.turn.spend(meter.spent());
        if let (Ok(Tried::Done(done, _)), Some(calls)) = (&mut tried, meter.take_script_calls()) {
            self.script_calls.get_or_insert_default().add(*conclude_calls(calls, done));
        }
        tried
    }

    /// An evaluator for the loop. Give the changes of its outcome to [`Executor::recycle`].
    #[inline]
    pub(crate) fn evaluator<'a>(&'a mut self, now_ms: u64, meter: &'a Meter<'a>) -> Evaluator<'a> {
        let mut evaluator = Evaluator::new(now_ms, &self.settings, &mut self.cursors, meter);
        evaluator.spare = std::mem::take(&mut self.spare);
        evaluator
    }

    /// Keeps an empty list of changes for the next evaluation.
    #[inline]
    pub(crate) fn recycle(&mut self, changes: Changes) {
        self.spare = changes;
    }

    /// Fails if the memory budget cannot hold `reply`. The command then restarts as a long read or write, which waits for memory.
    #[inline]
    pub(crate) fn admit(&self, reply: &Reply) -> Result<(), ViewError> {
        if self.pool.replies.admits(|| reply.bytes_len()) { Ok(()) } else { Err(ViewError::TooMuch) }
    }

    /// Runs a read-only piece of work over the applied state. `absent` is the leader's, if this node leads.
    pub(crate) fn read(
        &mut self,
        now: Now,
        work: &Work,
        io: IoMode,
        absent: Option<&AbsentKeys>,
        replica: &mut Replica<impl Engine>,
    ) -> Result<Tried, ViewError> {
        self.metered(now, work, replica, |executor, replica, meter| {
            let ownership =
                replica.state().ownership().map(Arc::as_ref).filter(|_| !planted!(replica, ReadPastPrepared));
            executor.read_over(now, work, (&replica.state().view(io).within(ownership), meter), absent, replica)
        })
    }

    /// Like `read`, but also sees the committed transactions in `decided`, and ignores the locks of the aborted ones.
    pub(crate) fn read_decided(
        &mut self,
        now: Now,
        work: &Work,
        io: IoMode,
        decided: &Decided,
        replica: &mut Replica<impl Engine>,
    ) -> Result<Tried, ViewError> {
        self.metered(now, work, replica, |executor, replica, meter| {
            let Some(ownership) = replica.state().ownership() else { return Ok(Tried::Locked) };
            let applied = replica.state().view(io);
            let view = Guarded { below: &decided.over(&applied), ownership, barrier: &decided.undecided(ownership) };
            executor.read_over(now, work, (&view, meter), None, replica)
        })
    }

    /// Runs a read-only piece of work over a view of the applied state.
    #[inline]
    pub(crate) fn read_over(
        &mut self,
        now: Now,
        work: &Work,
        (view, meter): (&impl View, &Meter<'_>),
        absent: Option<&AbsentKeys>,
        replica: &Replica<impl Engine>,
    ) -> Result<Tried, ViewError> {
        let (applied, now_ms) = (replica.state().applied().stamp, replica.date_ms(now));
        let by_clock = || applied.max(Stamp::from_ms(now.wall_ms()));
        let mode = Mode::Read { applied: if planted!(replica, ExpiredByClockAlone) { by_clock() } else { applied } };
        let outcome = match work {
            Work::One(command) => {
                // Fast path for GET. A key is certainly live only if it has expired neither by the clock nor by the log's timestamp.
                if let (CommandId::Get, [_, name]) = (command.spec.id, &command.args[..])
                    && !self.settings.state.shared.events.has_misses()
                    && let Some(reply) =
                        dstore_kv::get_plain(view, meter, (command.db, name), now_ms.max(applied.ms()))?
                {
                    return Ok(Tried::Done(Done::Reply(reply), false));
                }
                self.evaluator(now_ms, meter).one(command, view, mode)?
            }
            // A block that watches keys runs in log order.
            Work::Block { commands, .. } => self.evaluator(now_ms, meter).block(commands, view, mode)?,
            // Uses the applied versions, not the logged ones: a later GET must not see an older state than WATCH did.
            Work::Watch { db, keys } => {
                let at = if planted!(replica, WatchMissesExpiry) { Stamp::ZERO } else { applied };
                return Ok(Tried::Done(Versions { view, absent, at, seen: applied, meter }.watch(*db, keys)?, false));
            }
        };
        self.admit(&outcome.reply)?;
        self.recycle(outcome.changes);
        self.read_events.extend(outcome.messages);
        Ok(if outcome.needs_time { Tried::NeedsTime } else { Tried::Done(done_of(work, outcome.reply), false) })
    }

    /// [Samples](Executor::sample) a random fraction of the work. Must be called for all work.
    #[inline(always)]
    pub(crate) fn maybe_sample(&mut self, now: Now, work: &Work, replica: &Replica<impl Engine>) {
        if self.hot_keys.is_next() {
            self.sample(now, work, replica);
        }
    }

    /// Adds `work` to the load statistics, and the first key of a single command to the hot-key counts.
    #[inline(never)]
    pub(crate) fn sample(&mut self, now: Now, work: &Work, replica: &Replica<impl Engine>) {
        self.load.count_work(now.mono, period_of(replica), work);
        let Work::One(command) = work else { return };
        let Some(name) = command.spec.keys(&command.args).next() else { return };
        self.hot_keys.count(now.mono, (command.db, name));
    }
}

/// The range's current generation and term, under which its load is counted.
pub(crate) fn period_of(replica: &Replica<impl Engine>) -> Period {
    (replica.state().shape().map_or(0, |shape| shape.generation), replica.raft().term().0)
}

/// The metadata version that the node's replica of the metadata range has applied.
fn stored_metadata_version(replica: &Replica<impl Engine>) -> Result<u64, NodeError> {
    Ok(metadata_version(replica.state().engine().get(&local::library_version_key(METADATA_RANGE))?.as_deref()))
}
