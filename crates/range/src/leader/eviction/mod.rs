//! [`Eviction`]: keeps the databases of each quota below its limit. See `docs/internals/eviction.md`.
//!
//! It runs at the end of each turn, so keys are evicted in the entry of the writes that need their room.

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
use dstore_wire::{Batch, Command, planted};

use self::evictor::{Evictor, Stock};
use super::Leader;
use super::reshape::Around;
use crate::eval::view::IoMode;
use crate::eval::{Evaluator, unmetered};
use crate::executor::Executor;
use crate::executor::prefetch::Prefetches;
use crate::job::Token;
use crate::pool::data_size::DataSize;
use crate::replica::Replica;
use crate::shares::Allowance;

/// Writes wait for eviction no longer than this, so that they do not fail when the limit is lowered by much.
pub const WAIT_MAX: Duration = Duration::from_millis(500);

/// Keys are ranked once the data is within this share of its limit. A large range begins earlier, and so does the bookkeeping.
pub const NEAR_SHARE: u64 = 64;
const LARGE_NEAR_SHARE: u64 = 8;

/// Candidates that one step looks at. Bounds how long it blocks the loop.
const STEP_KEYS_MAX: usize = 1_000;

/// Their names may take this share of an entry. Each name is also in the expiry index, and in those of up to 64 chunks.
const ENTRY_SHARE: usize = 256;

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct Eviction {
    /// One for each quota that evicts and is near its limit.
    evictors: Vec<Evictor>,
    /// The node holds sweeps back, and so evictions.
    is_held: bool,
    /// Whether this leader has looked at the quotas before. If one comes near its limit later, all ranges begin to rank together.
    has_looked: bool,
    prefetches: Prefetches,
}

/// Whether a batch may grow one of these databases.
pub fn may_grow(batch: &Batch, databases: DatabaseSet) -> bool {
    let grows = |it: &Command| it.spec.group == Group::Scripting || it.spec.flags.has(CommandFlags::DENYOOM);
    !databases.is_empty()
        && batch.items.iter().flat_map(|item| item.work.commands()).any(|it| databases.has(it.db) && grows(it))
}

impl Eviction {
    /// A sweep has run. `has_more` if it has left something.
    pub(super) fn swept(&mut self, now: Time, has_more: bool) {
        self.evictors.iter_mut().filter(|_| !has_more).for_each(|evictor| evictor.swept(now));
    }

    pub(super) fn hold(&mut self, is_held: bool) {
        self.is_held = is_held;
    }

    pub(super) fn prefetch_ended(&mut self, token: Token) {
        self.prefetches.ended(token);
    }

    pub(super) fn take_survey(&mut self, now: Time, token: Token, (lap, found): (Lap, Vec<Candidate>)) {
        if let Some(evictor) = self.evictors.iter_mut().find(|evictor| evictor.awaits(token)) {
            evictor.take_survey(now, lap, found);
        }
    }

    /// How the range's keys rank, for each quota that is near its limit.
    pub(crate) fn scores(&self, applied: &PerDatabase, now_ms: u64, executor: &Executor) -> Vec<Scores> {
        let uses = executor.settings().state.uses.as_deref();
        self.evictors.iter().map(|evictor| evictor.told_scores(applied, uses, now_ms)).collect()
    }

    /// Sets what the range may evict for a quota.
    pub(crate) fn allow(&mut self, quota: &Quota, allowance: Allowance) {
        self.evictors.iter_mut().filter(|it| it.quota == *quota).for_each(|evictor| evictor.allow(allowance));
    }

    /// Keeps the evictors of the quotas that are near their limits. What one has found outlasts a change of the limit alone.
    fn follow(&mut self, quotas: impl Iterator<Item = Quota>, size: &DataSize, is_cut: bool) {
        let mut before = std::mem::take(&mut self.evictors);
        let is_late = !std::mem::replace(&mut self.has_looked, true);
        for quota in quotas.filter(|it| it.evicts() && it.excess(&size.bytes, it.bytes_max / LARGE_NEAR_SHARE) > 0) {
            let is_alike = |it: &Evictor| (it.quota.databases, it.quota.policy) == (quota.databases, quota.policy);
            let kept = before.iter().position(is_alike).map(|at| before.swap_remove(at));
            let mut evictor = kept.unwrap_or_else(|| Evictor::new(quota, is_cut, is_late));
            evictor.quota = quota;
            self.evictors.push(evictor);
        }
    }
}

impl Leader {
    /// The size of the cluster's databases, with all that this leader has logged. Data of unknown size counts as empty.
    pub(super) fn data_size(&self, replica: &Replica<impl Engine>, executor: &Executor) -> DataSize {
        let logged = self.proposals.sizes().bytes().unwrap_or_default();
        if self.proposals.ownership().is_none() {
            let exhausted = self.eviction.evictors.iter().filter(|evictor| evictor.is_exhausted());
            return DataSize { bytes: logged, exhausted: exhausted.map(|evictor| evictor.quota.databases).collect() };
        }
        let (mut size, applied) = (executor.pool().size.get(), replica.state().stored_size().0);
        // The node adds up the applied sizes after the turn, so its sum may lack a part of this range's.
        for (db, sum) in size.bytes.iter_mut().enumerate() {
            *sum = sum.saturating_add(logged[db]).saturating_sub(applied[db]);
        }
        size
    }

    /// Whether a batch has to wait, because eviction does not keep up with the writes to its database.
    #[inline]
    pub(crate) fn is_outrun_by(&self, batch: &Batch, replica: &Replica<impl Engine>, executor: &Executor) -> bool {
        let shared = &executor.settings().state.shared;
        shared.has_limit() && may_grow(batch, self.data_size(replica, executor).outrun(shared))
    }

    /// Evicts keys if a database is too large.
    #[inline]
    pub(crate) fn evict(&mut self, at: &mut Around<'_, impl Engine>) -> Result<(), ViewError> {
        if self.eviction.evictors.is_empty() && !at.executor.settings().state.shared.has_limit() {
            self.eviction.has_looked = true;
            return Ok(());
        }
        self.evict_for_all_quotas(at)
    }

    #[inline(never)]
    fn evict_for_all_quotas(&mut self, at: &mut Around<'_, impl Engine>) -> Result<(), ViewError> {
        if !self.serves(at.replica) {
            return Ok(());
        }
        let (size, is_cut) = (self.data_size(at.replica, at.executor), self.proposals.ownership().is_some());
        self.eviction.follow(at.executor.settings().state.shared.quotas(), &size, is_cut);
        let is_held = self.eviction.is_held || at.replica.state().is_behind() || self.locks.has_long_write();
        for place in 0..self.eviction.evictors.len() {
            let quota = self.eviction.evictors[place].quota;
            let excess = quota.excess(&size.bytes, 0);
            let bytes = self.eviction.evictors[place].bytes_wanted(excess);
            if bytes > 0 && !is_held && !self.eviction.prefetches.is_running() && self.has_logged_quotas(at)? {
                self.evict_some(place, bytes, at)?;
            }
            let (stock, evictor) = (self.stock(&quota, at.replica)?, &mut self.eviction.evictors[place]);
            evictor.set_stock(stock);
            let is_near = quota.excess(&size.bytes, quota.bytes_max / NEAR_SHARE) > 0;
            if is_near || evictor.is_large(at) {
                evictor.maybe_survey(bytes > 0, is_near, at);
            }
            if excess > 0
                && !evictor.is_exhausted()
                && quota.excess(&self.data_size(at.replica, at.executor).bytes, 0) > 0
            {
                self.sweeper.hurry(at.now.mono);
            }
        }
        Ok(())
    }

    /// Whether the settings in use have the quotas that the log asks for. Older ones may evict keys that must now stay.
    fn has_logged_quotas(&self, at: &Around<'_, impl Engine>) -> Result<bool, ViewError> {
        match self.proposals.ownership() {
            Some(ownership) => Ok(at.executor.has_library(ownership.library_version())),
            None => {
                at.executor.settings().state.shared.has_quotas_of(&self.proposals.view(IoMode::Blocking, at.replica))
            }
        }
    }

    fn stock(&self, quota: &Quota, replica: &Replica<impl Engine>) -> Result<Stock, ViewError> {
        let (sizes, view) = (self.proposals.sizes().bytes(), self.proposals.view(IoMode::Blocking, replica));
        let used = quota.databases.iter().filter(|db| sizes.is_none_or(|sizes| sizes[usize::from(*db)] > 0));
        let (applied, mut keys, mut applied_keys) = (replica.state().view(IoMode::Blocking), 0, 0);
        for db in used {
            keys += view.key_count(db)?;
            applied_keys += applied.key_count(db)?;
        }
        let eligible = match quota.policy.is_volatile() && keys > 0 {
            true => expiring_counts(&view, replica.id())?.map(|counts| quota.databases.sum(&counts)),
            false => Some(keys),
        };
        Ok(Stock { bytes: quota.databases.sum(&sizes.unwrap_or_default()), keys, applied_keys, eligible })
    }

    /// Evicts an evictor's next candidates, up to so many bytes; or reads them into memory.
    fn evict_some(&mut self, place: usize, bytes: u64, at: &mut Around<'_, impl Engine>) -> Result<(), ViewError> {
        let Some((left, ranking, spares_used)) = self.eviction.evictors[place].next() else { return Ok(()) };
        let (settings, now_ms) = (at.executor.settings().clone(), at.replica.date_ms(at.now));
        let candidates = first_step(left, settings.limits.entry_bytes_max / ENTRY_SHARE, bytes);
        let is_locked = |data_key: &[u8]| self.locks.has(data_key) && !planted!(at.replica, EvictLocked);
        let wanted = Wanted { candidates, ranking, spares_used, is_locked: &is_locked, bytes };
        let (mode, io) = (self.proposals.mode(at.now, at.replica), self.eviction.prefetches.io());
        let view = self.proposals.view(io, at.replica);
        let evicted = Evaluator::new(now_ms, &settings, &mut Cursors::new(0), &unmetered()).evict(&view, mode, wanted);
        match evicted.and_then(|mut done| Ok((self.append(at.now, &mut done.outcome, io, at.replica)?, done))) {
            Ok((Some(has_changed), mut done)) => {
                if has_changed {
                    mark!(KeysEvicted);
                } else {
                    done.keys.clear();
                }
                self.eviction.prefetches.succeeded();
                self.eviction.evictors[place].note_evicted(at.now.mono, &done);
                at.executor.pool().removals().count_evicted(&done.keys);
            }
            // The next turn has a new entry.
            Ok((None, _)) => {}
            Err(ViewError::NotInMemory) => self.prefetch_candidates(place, at),
            Err(error) => return Err(error),
        }
        Ok(())
    }

    fn prefetch_candidates(&mut self, place: usize, at: &mut Around<'_, impl Engine>) {
        let Some((left, ranking, _)) = self.eviction.evictors[place].next() else { return };
        let (candidates, owner) = (left[..left.len().min(STEP_KEYS_MAX)].to_vec(), at.replica.state().owner().clone());
        let (settings, now_ms, mut cursors) =
            (at.executor.settings().clone(), at.replica.date_ms(at.now), Cursors::new(0));
        let stamp = Stamp::next(at.replica.state().applied().stamp.as_u64(), now_ms);
        self.eviction.prefetches.start(at.replica, at.scheduler, move |view| {
            let (mode, meter) = (Mode::Write { stamp, ordinal: 0 }, unmetered());
            for candidates in candidates.chunks(1) {
                let wanted = Wanted { candidates, ranking, spares_used: false, is_locked: &|_| false, bytes: 1 };
                match Evaluator::new(now_ms, &settings, &mut cursors, &meter).evict(view, mode, wanted) {
                    Ok(done) => dstore_kv::settle(done.outcome.changes, &owner, stamp, view, &mut Vec::new())?,
                    Err(ViewError::Locked) => {}
                    Err(error) => return Err(error),
                }
            }
            Ok(())
        });
    }
}

/// The candidates for one step: at least one, and no more than fit into an entry.
fn first_step(candidates: &[Candidate], names_bytes_max: usize, bytes_wanted: u64) -> &[Candidate] {
    // Most turns evict a few keys, and should not add up the lengths of a thousand.
    let keys_max = STEP_KEYS_MAX.min(64 + (bytes_wanted / 32) as usize);
    let mut bytes = 0;
    let fitting = candidates.iter().take(keys_max).take_while(|candidate| {
        bytes += candidate.data_key.len();
        bytes <= names_bytes_max
    });
    &candidates[..fitting.count().max(1)]
}
