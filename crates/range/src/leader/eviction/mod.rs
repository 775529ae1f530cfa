//! [`Eviction`]: keeps the databases of each quota below its limit. See `docs/internals/eviction.md`.
//!
//! Eviction runs at the end of each event loop iteration, so keys are evicted in the same log entry as the writes that need the space.

mod evictor;

use std::time::Duration;

use dstore_kv::{
    Candidate, Cursors, DatabaseSet, Lap, Mode, PerDatabase, Quota, View, ViewError, Wanted, expiring_counts,
};
use dstore_raft::Time;
use dstore_resp::{CommandFlags, Group};
use dstore_storage::Engine;
use dstore_storage::layout::Stamp;
use dstore_wire::eviction::Scores;
use dstore_wire::{Batch, Command};

use self::evictor::{Evictor, QuotaUsage};
use super::garbage::Garbage;
use super::proposals::Proposals;
use super::sweep::Sweeper;
use super::{Leader, unsplit};
use crate::concurrency::ConcurrencyManager;
use crate::context::Context;
use crate::eval::view::IoMode;
use crate::eval::{Evaluator, unlimited_meter};
use crate::executor::Executor;
use crate::executor::prefetch::PrefetchState;
use crate::job::Token;
use crate::pool::data_size::DataSize;
use crate::replica::Replica;
use crate::shares::EvictionAllowance;

/// The longest time that the leader delays a write so that eviction or search indexing can catch up. After a large reduction of the quota,
/// eviction takes so long that writes would otherwise time out.
pub const THROTTLE_WAIT_MAX: Duration = Duration::from_millis(500);

/// A range starts choosing keys to evict when less than `1 / QUOTA_HEADROOM_DIVISOR` of the quota is free. A large range starts earlier, at
/// `1 / EARLY_RANKING_HEADROOM_DIVISOR`.
pub const QUOTA_HEADROOM_DIVISOR: u64 = 64;
const EARLY_RANKING_HEADROOM_DIVISOR: u64 = 8;

/// The maximum number of candidates in one eviction step. Bounds how long it blocks the event loop.
const EVICTED_KEYS_PER_STEP_MAX: usize = 1_000;

/// The log entry space to allow for each byte of an evicted key's name. This limits how many keys one entry can evict. The factor is large
/// because the name recurs in the expiry index, and in the storage keys of up to 64 chunks of the value.
const LOG_ENTRY_BYTES_PER_KEY_BYTE: usize = 256;

/// A leader's eviction state for all quotas.
#[derive(Debug, Default)]
pub(crate) struct Eviction {
    /// One evictor for each quota that has an eviction policy and is near its limit.
    evictors: Vec<Evictor>,
    /// Whether eviction is paused. It is paused whenever the node pauses the deletion of expired keys.
    is_held: bool,
    /// Whether this leader has checked the size limits at least once. If a limit is nearly reached at the first check, other ranges may
    /// have been evicting since before this leader was elected.
    has_checked_quotas: bool,
    prefetches: PrefetchState,
}

/// Whether any command in `batch` may add data to one of `databases`.
pub fn may_grow_databases(batch: &Batch, databases: DatabaseSet) -> bool {
    let grows = |it: &Command| it.spec.group == Group::Scripting || it.spec.flags.has(CommandFlags::DENYOOM);
    !databases.is_empty()
        && batch.items.iter().flat_map(|item| item.work.commands()).any(|it| databases.has(it.db) && grows(it))
}

impl Eviction {
    pub(super) fn set_suspended(&mut self, is_held: bool) {
        self.is_held = is_held;
    }

    pub(super) fn mark_prefetch_finished(&mut self, token: Token) {
        self.prefetches.mark_finished(token);
    }

    pub(super) fn store_scan_result(&mut self, now: Time, token: Token, (lap, found): (Lap, Vec<Candidate>)) {
        if let Some(evictor) = self.evictors.iter_mut().find(|evictor| evictor.awaits_scan(token)) {
            evictor.store_scan_result(now, lap, found);
        }
    }

    /// The range's histogram of eviction scores, for each quota that is near its limit.
    pub(crate) fn score_histograms(&self, applied: &PerDatabase, now_ms: u64, executor: &Executor) -> Vec<Scores> {
        let uses = executor.settings().state.uses.as_deref();
        self.evictors.iter().map(|evictor| evictor.reported_score_histogram(applied, uses, now_ms)).collect()
    }

    /// The databases of each quota that has nothing left to evict.
    pub(super) fn databases_unable_to_evict(&self) -> impl Iterator<Item = DatabaseSet> {
        self.evictors.iter().filter(|evictor| evictor.has_nothing_to_free()).map(|evictor| evictor.quota.databases)
    }

    /// Sets this range's share of the bytes that the cluster must evict for `quota`.
    pub(crate) fn set_allowance(&mut self, quota: &Quota, allowance: EvictionAllowance) {
        self.evictors.iter_mut().filter(|it| it.quota == *quota).for_each(|evictor| evictor.set_allowance(allowance));
    }

    /// Keeps one evictor for each quota that is near its limit. An evictor keeps its candidates if only the limit has changed.
    fn sync_evictors_with_quotas(&mut self, quotas: impl Iterator<Item = Quota>, size: &DataSize, is_shared: bool) {
        let mut before = std::mem::take(&mut self.evictors);
        let is_late = !std::mem::replace(&mut self.has_checked_quotas, true);
        for quota in
            quotas.filter(|it| it.evicts() && it.excess(&size.bytes, it.bytes_max / EARLY_RANKING_HEADROOM_DIVISOR) > 0)
        {
            let is_alike = |it: &Evictor| (it.quota.databases, it.quota.policy) == (quota.databases, quota.policy);
            let kept = before.iter().position(is_alike).map(|at| before.swap_remove(at));
            let mut evictor = kept.unwrap_or_else(|| Evictor::new(quota, is_shared, is_late));
            evictor.set_shared(is_shared);
            evictor.quota = quota;
            self.evictors.push(evictor);
        }
    }

    #[inline(never)]
    fn evict_for_all_quotas(
        &mut self,
        sweeper: &mut Sweeper,
        proposals: &mut Proposals,
        concurrency: &mut ConcurrencyManager,
        context: &mut Context<'_, impl Engine>,
    ) -> Result<(), ViewError> {
        proposals.sizes_mut().poll_garbage(context);
        let size = unsplit::cluster_data_size(self, proposals, context.replica, context.executor);
        let is_shared = proposals.ownership().is_some_and(|ownership| !ownership.has_all_keys());
        self.sync_evictors_with_quotas(context.executor.settings().state.shared.quotas(), &size, is_shared);
        // Pause while long work holds many locks: eviction could skip all candidates as locked, and conclude that nothing can be
        // evicted.
        let is_held = self.is_held || context.replica.state().has_apply_backlog() || concurrency.is_widely_locked();
        let is_known = proposals.sizes().garbage().is_some_and(Garbage::is_known);
        for place in 0..self.evictors.len() {
            let quota = self.evictors[place].quota;
            let excess = quota.excess(&size.bytes, 0);
            let bytes = self.evictors[place].bytes_to_evict(excess);
            if bytes > 0
                && !is_held
                && is_known
                && !self.prefetches.is_running()
                && unsplit::has_latest_quotas(proposals, concurrency, context)?
            {
                self.evict_next_candidates(place, bytes, proposals, concurrency, context)?;
            }
            let (usage, evictor) = (quota_usage(&quota, proposals, context.replica)?, &mut self.evictors[place]);
            evictor.set_usage(usage);
            let is_near = quota.excess(&size.bytes, quota.bytes_max / QUOTA_HEADROOM_DIVISOR) > 0;
            // Until the range has ranked its keys, the others evict nothing for it. Its size may still include garbage.
            if is_known && (is_near || evictor.exceeds_candidate_budget(context)) {
                evictor.maybe_scan_candidates(bytes > 0, is_near, context);
            }
            if excess > 0
                && !evictor.has_nothing_to_free()
                && quota
                    .excess(&unsplit::cluster_data_size(self, proposals, context.replica, context.executor).bytes, 0)
                    > 0
            {
                sweeper.schedule_soon(context.now.mono);
            }
        }
        Ok(())
    }

    /// Evicts the next candidates of `evictors[place]` to free `bytes`, or prefetches the candidates if they are not in memory.
    fn evict_next_candidates(
        &mut self,
        place: usize,
        bytes: u64,
        proposals: &mut Proposals,
        concurrency: &mut ConcurrencyManager,
        context: &mut Context<'_, impl Engine>,
    ) -> Result<(), ViewError> {
        let Some((left, ranking, spares_used)) = self.evictors[place].remaining_candidates() else { return Ok(()) };
        let (settings, now_ms) =
            (context.executor.settings().clone(), context.replica.corrected_wall_clock_ms(context.now));
        let candidates =
            candidates_to_evict_now(left, settings.limits.entry_bytes_max / LOG_ENTRY_BYTES_PER_KEY_BYTE, bytes);
        let is_locked = |data_key: &[u8]| concurrency.is_locked(data_key);
        let wanted = Wanted { candidates, ranking, spares_used, is_locked: &is_locked, bytes };
        let (mode, io) = (proposals.next_evaluation_mode(context.now, context.replica), self.prefetches.next_io_mode());
        let view = proposals.view(io, context.replica);
        let evicted = Evaluator::new(now_ms, &settings, &mut Cursors::new(0), &unlimited_meter())
            .evaluate_eviction(&view, mode, wanted);
        let first_op = proposals.open_entry_op_count();
        match evicted.and_then(|mut done| {
            Ok((proposals.append(context.now, &mut done.outcome, None, io, concurrency, context.replica)?, done))
        }) {
            Ok((Some(has_changed), mut done)) => {
                if has_changed {
                    mark!(KeysEvicted);
                    proposals.mark_ops_as_evictions(context.now, first_op, context.replica);
                } else {
                    done.keys.clear();
                }
                self.prefetches.reset_attempts();
                self.evictors[place].record_evicted(&done);
                proposals.sizes_mut().add_evicted(&done);
                context.executor.node_resources().removed_key_counts().count_evicted(&done.keys);
            }
            // The current log entry is full. Retry in the next event loop iteration, with a new entry.
            Ok((None, _)) => {}
            Err(ViewError::NotInMemory) => self.prefetch_candidates(place, context),
            Err(error) => return Err(error),
        }
        Ok(())
    }

    fn prefetch_candidates(&mut self, place: usize, context: &mut Context<'_, impl Engine>) {
        let Some((left, ranking, _)) = self.evictors[place].remaining_candidates() else { return };
        let (candidates, owner) = (
            left[..left.len().min(EVICTED_KEYS_PER_STEP_MAX)].to_vec(),
            context.replica.state().range_and_spans().clone(),
        );
        let (settings, now_ms, mut cursors) = (
            context.executor.settings().clone(),
            context.replica.corrected_wall_clock_ms(context.now),
            Cursors::new(0),
        );
        let stamp = Stamp::next(context.replica.state().applied().stamp.as_u64(), now_ms);
        self.prefetches.start(context.replica, context.scheduler, move |view| {
            let (mode, meter) = (Mode::Write { stamp, ordinal: 0 }, unlimited_meter());
            for candidates in candidates.chunks(1) {
                let wanted = Wanted { candidates, ranking, spares_used: false, is_locked: &|_| false, bytes: 1 };
                match Evaluator::new(now_ms, &settings, &mut cursors, &meter).evaluate_eviction(view, mode, wanted) {
                    Ok(done) => dstore_kv::settle(done.outcome.changes, &owner, stamp, view, &mut Vec::new())?,
                    Err(ViewError::Locked) => {}
                    Err(error) => return Err(error),
                }
            }
            Ok(())
        });
    }
}

impl Leader {
    /// Whether a batch must wait because eviction in its database, or search indexing of its keys, lags behind the writes. It also
    /// waits in a full database whose garbage is being counted, since that may make room.
    #[inline]
    pub(crate) fn must_throttle(&self, batch: &Batch, replica: &Replica<impl Engine>, executor: &Executor) -> bool {
        let shared = &executor.settings().state.shared;
        self.batch_writes_lagging_index(batch)
            || shared.has_limit() && {
                let size = unsplit::cluster_data_size(&self.eviction, &self.proposals, replica, executor);
                let (unsure, full) = (self.proposals.sizes().unsure_databases(), executor.settings().state.full);
                let may_have_room = |quota: &Quota| quota.databases.overlaps(unsure) && quota.databases.overlaps(full);
                let undecided: DatabaseSet =
                    shared.quotas().filter(may_have_room).map(|quota| quota.databases).collect();
                may_grow_databases(batch, size.throttled_databases(shared) | undecided)
            }
    }

    /// Evicts keys if a database is too large.
    #[inline]
    pub(crate) fn evict(&mut self, context: &mut Context<'_, impl Engine>) -> Result<(), ViewError> {
        if self.eviction.evictors.is_empty() && !context.executor.settings().state.shared.has_limit() {
            self.eviction.has_checked_quotas = true;
            return Ok(());
        }
        if !self.is_serving(context.replica) {
            return Ok(());
        }
        self.eviction.evict_for_all_quotas(&mut self.sweeper, &mut self.proposals, &mut self.concurrency, context)
    }
}

/// Returns the leading eviction candidates whose deletions fit into one log entry. Always returns at least one candidate.
fn candidates_to_evict_now(candidates: &[Candidate], names_bytes_max: usize, bytes_wanted: u64) -> &[Candidate] {
    // Look at fewer candidates when only a few bytes must be freed, which is the usual case.
    let keys_max = EVICTED_KEYS_PER_STEP_MAX.min(64 + (bytes_wanted / 32) as usize);
    let mut bytes = 0;
    let fitting = candidates.iter().take(keys_max).take_while(|candidate| {
        bytes += candidate.data_key.len();
        bytes <= names_bytes_max
    });
    &candidates[..fitting.count().max(1)]
}

fn quota_usage(quota: &Quota, proposals: &Proposals, replica: &Replica<impl Engine>) -> Result<QuotaUsage, ViewError> {
    let (sizes, view) = (proposals.sizes().live_bytes(), proposals.view(IoMode::Blocking, replica));
    let used = quota.databases.iter().filter(|db| proposals.sizes().bytes().is_none_or(|sizes| sizes[*db] > 0));
    let (applied, mut keys, mut applied_keys) = (replica.state().view(IoMode::Blocking), 0, 0);
    for db in used {
        keys += view.key_count(db)?;
        applied_keys += applied.key_count(db)?;
    }
    let eligible = match quota.policy.is_volatile() && keys > 0 {
        true => expiring_counts(&view, replica.id())?.map(|counts| quota.databases.sum(&counts)),
        false => Some(keys),
    };
    let is_estimated = proposals.sizes().garbage().is_some_and(|it| it.estimated_databases().overlaps(quota.databases));
    Ok(QuotaUsage {
        bytes: sizes.map_or(0, |sizes| quota.databases.sum(&sizes)),
        keys,
        applied_keys,
        eligible,
        is_estimated,
    })
}
