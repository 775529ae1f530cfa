//! [`Evictor`]: a leader's eviction candidates for one quota, and the background scans that find them.
//!
//! The eviction policy gives each key a *score*, and the lowest scores are evicted first. Keys are not stored in that order, so a
//! background job scans a snapshot. It returns the keys with the lowest scores (the *candidates*), and a random *sample* of keys. The
//! sample estimates the range's distribution of scores, from which the nodes decide how much each range must evict.
//!
//! In a large range, one full pass over the keys (a [`Lap`]) takes several scans.

use std::sync::Arc;
use std::time::Duration;

use dstore_kv::{
    Candidate, Evicted, KeyHash, Lap, PerDatabase, Policy, Quota, Ranking, Sample, SamplingLimits, UseRecorder,
};
use dstore_raft::Time;
use dstore_storage::{Caching, Engine, LogIndex};
use dstore_wire::eviction::{ScoreStep, Scores};

use crate::context::Context;
use crate::eval::view::OverlayView;
use crate::job::{JobOutput, Token};
use crate::shares::{EvictionAllowance, divide_eviction_bytes};

/// The memory that all leaders on a node may use for eviction candidates, unless a quarter of `cache_bytes_max` is less. Each quota of each
/// range gets at least `CANDIDATE_POOL_BYTES_MIN`, or less if the node's cache is small.
const CANDIDATE_POOL_BYTES_MAX: usize = 8 << 20;
const CANDIDATE_POOL_BYTES_MIN: usize = 64 << 10;

/// The estimated memory of a candidate with a key of typical length.
const CANDIDATE_MEMORY_BYTES: usize = 128;

/// The minimum number of candidates that a scan collects, so that a small range is not rescanned for each evicted key.
const CANDIDATES_PER_SCAN_MIN: u64 = 16;

/// The factor that lengthens the time between candidate scans under `volatile-ttl`. A new key with a short TTL ranks first under that
/// policy, so it survives only until the next scan. Scanning less often gives clients time to read such a key.
const VOLATILE_TTL_RESCAN_SLOWDOWN: u64 = 2;

/// The next scan for keys to evict begins when the remaining candidates drop to their original number divided by this value.
const RESCAN_LOW_WATERMARK_DIVISOR: usize = 4;

/// The sample is outdated when the range has gained or lost more than 1/N of its keys, not counting evictions.
const RESAMPLE_KEY_CHURN_DIVISOR: u64 = 4;

/// The minimum time before a sample of keys is replaced because of its age. After a slow scan, the sample lasts longer:
/// `SAMPLE_LIFETIME_FACTOR` times the scan's duration.
const SAMPLE_LIFETIME_MIN: Duration = Duration::from_secs(2);
const SAMPLE_LIFETIME_FACTOR: u32 = 50;

/// The minimum pause before the next scan, if no candidate of the last scan was evicted.
const RESCAN_DELAY_MIN: Duration = Duration::from_millis(10);

/// A scan walks the expiry index instead of all keys if fewer than 1/N of the keys have an expiry.
const SPARSE_TTL_KEYS_DIVISOR: u64 = 8;

/// The ranks in the sorted sample at which the buckets of the eviction score histogram begin. Buckets are finest at the
/// lowest scores, which are evicted first.
const SCORE_BUCKET_START_RANKS: [usize; 18] = [0, 1, 2, 3, 4, 5, 6, 8, 11, 16, 22, 30, 40, 52, 72, 104, 152, 208];

/// The range's size and key counts in the quota's databases, including unapplied writes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct QuotaUsage {
    pub(super) bytes: u64,
    pub(super) keys: u64,
    /// The number of keys in the applied data, which is all that a scan sees.
    pub(super) applied_keys: u64,
    /// The number of keys that the eviction policy may evict. `None` if the range has not counted them yet.
    pub(super) eligible: Option<u64>,
    /// Whether `bytes` rests on the estimated sizes of evicted collections.
    pub(super) is_estimated: bool,
}

/// A candidate scan that is running on a background thread.
#[derive(Debug)]
struct RunningScan {
    token: Token,
    /// Dropping this cancels the scan.
    _wanted: Arc<()>,
    began: ScanStart,
    /// Whether the scan covers all keys of the range, and is therefore sure to find the keys that should be evicted first.
    is_whole: bool,
}

/// The time, log index and key count at the start of a scan for eviction candidates. The evictor uses them to tell when the scan's sample
/// is stale.
#[derive(Clone, Copy, Debug)]
struct ScanStart {
    at: Time,
    index: LogIndex,
    keys: u64,
}

/// The result of the last full pass over the range's keys.
#[derive(Debug)]
struct CompletedSample {
    sample: Sample,
    began: ScanStart,
    /// When the sample becomes too old, if there were writes since its scan. A sample does not age while the range's eviction candidates
    /// exceed their memory budget.
    fresh_until: Time,
    /// The number of keys evicted since the sample was taken.
    evicted: u64,
    /// All keys with an eviction score below this value are already evicted or deleted. `None` unless the scan covered the whole range, and
    /// so found the keys with the lowest scores.
    passed_score: Option<u64>,
}

/// Chooses the keys that one range evicts for one quota.
#[derive(Debug)]
pub(super) struct Evictor {
    pub(super) quota: Quota,
    usage: QuotaUsage,
    /// Sorted by score, lowest first. The first `passed` of them are already evicted or skipped.
    candidates: Vec<Candidate>,
    passed: usize,
    ranking: Option<Ranking>,
    /// Whether a key was evicted since the last scan for candidates ended. `had_evicted` says the same for the period between the last two
    /// scans, and is also true if no candidate was tried in that period.
    has_evicted: bool,
    had_evicted: bool,
    sampled: Option<CompletedSample>,
    /// An unfinished pass over the keys, which the next scan resumes.
    lap: Option<Lap>,
    running: Option<RunningScan>,
    /// The keys evicted since the last scan ended. They must be removed from the next scan's sample.
    evicted: Vec<KeyHash>,
    pauses_until: Time,
    /// Delays the next scan until the range has applied about this many keys, so that the scan sees a recent burst of writes. The number is
    /// the lowest key count since the wait began, including unapplied writes.
    awaited_keys: Option<u64>,
    /// This range's share of the cluster's evictions. None in the only range of keys, which evicts the whole excess.
    allowance: Option<EvictionAllowance>,
    /// Whether the evictor still waits to learn the lowest eviction score in the cluster (the floor). Only random policies need that score,
    /// as the base of their random scores. With a base of zero, this range would lose its keys before any other range.
    lacks_floor: bool,
}

impl Evictor {
    /// Creates an evictor for a quota. `is_late` means that other ranges may have been evicting for a long time, as when this leader was
    /// just elected. Random eviction then waits to learn how far they have got, so that this range loses only its fair share of keys.
    pub(super) fn new(quota: Quota, is_shared: bool, is_late: bool) -> Evictor {
        Evictor {
            quota,
            usage: QuotaUsage::default(),
            candidates: Vec::new(),
            passed: 0,
            ranking: None,
            has_evicted: true,
            had_evicted: true,
            sampled: None,
            lap: None,
            running: None,
            evicted: Vec::new(),
            pauses_until: Time::default(),
            awaited_keys: None,
            allowance: is_shared.then(EvictionAllowance::default),
            lacks_floor: is_shared && is_late && matches!(quota.policy, Policy::AllRandom | Policy::VolatileRandom),
        }
    }

    pub(super) fn set_allowance(&mut self, allowance: EvictionAllowance) {
        (self.allowance, self.lacks_floor) = (Some(allowance), false);
    }

    /// Only a range that shares the keys with others needs an allowance. The only range of keys evicts the whole excess at once.
    pub(super) fn set_shared(&mut self, is_shared: bool) {
        self.allowance = is_shared.then(|| self.allowance.unwrap_or_default());
        self.lacks_floor &= is_shared;
    }

    pub(super) fn set_usage(&mut self, usage: QuotaUsage) {
        self.usage = usage;
    }

    /// The number of keys that the policy may evict. If the range has not counted them, it is estimated from the last full pass.
    fn evictable_key_count(&self) -> u64 {
        self.usage.eligible.or(self.sampled.as_ref().map(|it| it.sample.visited)).unwrap_or(self.usage.keys)
    }

    /// Whether no key can be evicted, and the count of the evicted collections will not make room either.
    pub(super) fn has_nothing_to_free(&self) -> bool {
        self.evictable_key_count() == 0 && !self.usage.is_estimated
    }

    /// Returns how many bytes this range should evict now, when the data is `excess` bytes over the quota.
    pub(super) fn bytes_to_evict(&self, excess: u64) -> u64 {
        self.allowance.map_or(excess, |allowance| excess.min(allowance.bytes))
    }

    /// Returns the keys left to evict, their ranking, and whether to spare those accessed since the scan. None are spared if the previous
    /// scan led to no eviction, since all keys may be in constant use.
    pub(super) fn remaining_candidates(&self) -> Option<(&[Candidate], Ranking, bool)> {
        let left = Some(&self.candidates[self.passed..]).filter(|left| !left.is_empty())?;
        Some((left, self.ranking?, self.had_evicted))
    }

    /// Advances past the candidates that were just evicted or skipped, and updates the sample and the bytes left to evict.
    pub(super) fn record_evicted(&mut self, done: &Evicted) {
        self.passed += done.passed;
        self.has_evicted |= !done.keys.is_empty();
        self.evicted.extend(done.keys.iter().map(|key| key.hash));
        if let Some(sampled) = &mut self.sampled {
            done.keys.iter().for_each(|key| sampled.sample.remove(key.hash));
            sampled.evicted += done.keys.len() as u64;
            let last = self.passed.checked_sub(1).map_or(0, |last| self.candidates[last].score);
            sampled.passed_score = sampled.passed_score.map(|_| last);
        }
        if let Some(allowance) = &mut self.allowance {
            allowance.bytes = allowance.bytes.saturating_sub(done.bytes);
        }
    }

    /// A histogram of the range's bytes by eviction score, estimated from the sample.
    fn score_histogram(&self, uses: Option<&UseRecorder>, now_ms: u64) -> Scores {
        let (databases, policy) = (self.quota.id(), self.quota.policy as u32);
        let mut scores = Scores { databases, policy, steps: Vec::new(), is_exhausted: self.has_nothing_to_free() };
        let Some(CompletedSample { sample, passed_score, .. }) =
            self.sampled.as_ref().filter(|_| self.evictable_key_count() > 0)
        else {
            return scores;
        };
        let mut all = sample.scores(uses, now_ms);
        all.retain(|score| Some(*score) >= *passed_score);
        let bytes_each = sample.weight() * self.usage.bytes as f64 / self.usage.keys.max(1) as f64;
        let ends = SCORE_BUCKET_START_RANKS.into_iter().skip(1).chain([all.len()]);
        for (start, end) in SCORE_BUCKET_START_RANKS.into_iter().zip(ends).take_while(|(start, _)| *start < all.len()) {
            let step = &all[start..end.min(all.len())];
            let bytes = (bytes_each * step.len() as f64) as u64;
            scores.steps.push(ScoreStep { score: step[(step.len() - 1) / 2], bytes });
        }
        scores
    }

    /// Returns this range's histogram of bytes by eviction score, from which the nodes decide how much each range must evict. The nodes
    /// still count keys whose eviction is not applied yet, so the first bucket includes those bytes. Otherwise other ranges would evict
    /// extra keys to free the same bytes again.
    pub(super) fn reported_score_histogram(
        &self,
        applied: &PerDatabase,
        uses: Option<&UseRecorder>,
        now_ms: u64,
    ) -> Scores {
        let mut scores = self.score_histogram(uses, now_ms);
        if let Some(first) = scores.steps.first_mut() {
            first.bytes += self.quota.databases.sum(applied).saturating_sub(self.usage.bytes);
        }
        scores
    }

    /// Whether the range needs more eviction candidates than fit into its memory budget. Its first full scan then takes long.
    pub(super) fn exceeds_candidate_budget(&self, context: &Context<'_, impl Engine>) -> bool {
        self.candidates_wanted(context) > (candidate_list_bytes_max(context) / CANDIDATE_MEMORY_BYTES) as u64
    }

    fn rescan_slowdown_factor(&self) -> u64 {
        if self.quota.policy == Policy::VolatileTtl { VOLATILE_TTL_RESCAN_SLOWDOWN } else { 1 }
    }

    fn candidates_wanted(&self, context: &Context<'_, impl Engine>) -> u64 {
        let seen = self.evictable_key_count().min(self.usage.applied_keys);
        (self.rescan_slowdown_factor() * seen / context.executor.settings().limits.commands.maxmemory_samples as u64)
            .max(CANDIDATES_PER_SCAN_MIN)
    }

    /// Whether the evictor must sample the range's keys again, because writes have made the last sample unrepresentative.
    fn is_sample_stale(&self, context: &Context<'_, impl Engine>) -> bool {
        let Some(CompletedSample { sample, began, fresh_until, evicted, .. }) = &self.sampled else { return true };
        let is_written = context.replica.state().applied().position.index > began.index;
        let changes_max = self.rescan_slowdown_factor() * began.keys / RESAMPLE_KEY_CHURN_DIVISOR;
        let has_changed = (self.evictable_key_count() + evicted).abs_diff(began.keys) > changes_max;
        let is_old = context.now.mono >= *fresh_until && !self.exceeds_candidate_budget(context);
        is_written && (sample.is_empty() || is_old || (has_changed && self.lap.is_none()))
    }

    /// Starts a scan for candidates if the sample is stale, or if the range must evict (`has_work`) and few candidates remain.
    ///
    /// If the quota is nearly full (`is_near`), a scan under a random policy may first have to wait; see `lacks_floor`.
    pub(super) fn maybe_scan_candidates(
        &mut self,
        has_work: bool,
        is_near: bool,
        context: &mut Context<'_, impl Engine>,
    ) {
        let is_low = self.candidates.len() - self.passed <= self.candidates.len() / RESCAN_LOW_WATERMARK_DIVISOR;
        let is_idle = self.running.is_none() && (self.has_evicted || context.now.mono >= self.pauses_until);
        let is_due = is_idle
            && !(self.lacks_floor && is_near)
            && self.usage.eligible != Some(0)
            && ((is_low && has_work) || self.is_sample_stale(context));
        // Wait until a burst of writes is applied. An earlier scan would see only the old keys, and pick even hot ones for eviction.
        let keys = self.awaited_keys.map_or(self.usage.keys, |awaited| awaited.min(self.usage.keys));
        self.awaited_keys =
            (is_due && self.usage.applied_keys < keys - keys / RESAMPLE_KEY_CHURN_DIVISOR).then_some(keys);
        if is_due && self.awaited_keys.is_none() {
            self.start_candidate_scan(is_low, context);
        }
    }

    fn start_candidate_scan(&mut self, is_low: bool, context: &mut Context<'_, impl Engine>) {
        let (uses, now_ms) =
            (context.executor.settings().state.uses.clone(), context.replica.corrected_wall_clock_ms(context.now));
        let EvictionAllowance { floor, ceiling, .. } = self
            .allowance
            .unwrap_or_else(|| divide_eviction_bytes(&[&self.score_histogram(uses.as_deref(), now_ms).steps], 0)[0]);
        // Without a sample, the distribution of scores is unknown, so the scan gets no upper score limit.
        let has_sample = self.sampled.as_ref().is_some_and(|sampled| !sampled.sample.is_empty());
        let ceiling = (is_low && has_sample && self.exceeds_candidate_budget(context)).then_some(ceiling);
        // `floor`, the cluster's lowest eviction score, may be stale. Assume that other ranges have evicted up to the same score as this
        // one.
        let floor = self.candidates[..self.passed].last().map_or(floor, |last| floor.max(last.score));
        let mut lap = self.lap.take().filter(|_| ceiling.is_some()).unwrap_or_else(|| {
            let ranking = Ranking {
                policy: self.quota.policy,
                seed: context.now.mono.as_nanos() ^ context.replica.id().0.rotate_right(16),
                floor,
            };
            Lap::new(
                self.quota.databases,
                ranking,
                self.evictable_key_count() < self.usage.keys / SPARSE_TTL_KEYS_DIVISOR,
            )
        });
        let bytes_max = candidate_list_bytes_max(context);
        let limits = SamplingLimits { keys_max: self.candidates_wanted(context) as usize, bytes_max, ceiling };
        let (state, token, wanted) = (context.replica.state(), context.scheduler.next_token(), Arc::new(()));
        let (data, owner, is_wanted) =
            (state.engine().freeze(Caching::Pass), state.range_and_spans().clone(), Arc::downgrade(&wanted));
        let began =
            ScanStart { at: context.now.mono, index: state.applied().position.index, keys: self.evictable_key_count() };
        self.running = Some(RunningScan { token, _wanted: wanted, began, is_whole: ceiling.is_none() });
        context.scheduler.spawn_job(owner.range, token, move || {
            let view = OverlayView::of_snapshot(owner.range, &*data);
            let found =
                lap.sample_keys((&view, &owner), (uses.as_deref(), now_ms), limits, &|| is_wanted.strong_count() > 0)?;
            Ok(JobOutput::EvictionSample(Box::new((lap, found))))
        });
    }

    pub(super) fn awaits_scan(&self, token: Token) -> bool {
        self.running.as_ref().is_some_and(|running| running.token == token)
    }

    /// Stores the eviction candidates that the background scan has found.
    pub(super) fn store_scan_result(&mut self, now: Time, mut lap: Lap, mut found: Vec<Candidate>) {
        let Some(RunningScan { began, is_whole, .. }) = self.running.take() else { return };
        self.evicted.drain(..).for_each(|key| lap.sample.remove(key));
        if !is_whole {
            mark!(SurveyInParts);
            if self.ranking.is_some_and(|ranking| ranking.seed == lap.sample.ranking.seed) {
                found.extend(self.candidates.drain(self.passed..));
                found.sort_unstable();
            }
        }
        self.had_evicted = std::mem::take(&mut self.has_evicted) || self.passed == 0;
        (self.candidates, self.passed, self.ranking) = (found, 0, Some(lap.sample.ranking));
        self.pauses_until = now + RESCAN_DELAY_MIN.max(now.since(began.at));
        if lap.is_complete() {
            let fresh_until = now + SAMPLE_LIFETIME_MIN.max(SAMPLE_LIFETIME_FACTOR * now.since(began.at));
            let (sample, passed_score) = (lap.sample, is_whole.then_some(0));
            self.sampled = Some(CompletedSample { sample, began, fresh_until, evicted: 0, passed_score });
        } else {
            self.sampled.iter_mut().for_each(|sampled| sampled.passed_score = None);
            self.lap = Some(lap);
        }
    }
}

fn candidate_list_bytes_max(context: &Context<'_, impl Engine>) -> usize {
    let settings = context.executor.settings();
    let quotas = settings.state.shared.quotas().filter(Quota::evicts).count().max(1);
    // A node with a small cache also spends less memory on eviction candidates.
    let all = CANDIDATE_POOL_BYTES_MAX.min(settings.limits.cache_bytes_max / 4);
    (all / context.executor.node_resources().log_cache.share_count() / quotas)
        .max(CANDIDATE_POOL_BYTES_MIN.min(all))
        .max(CANDIDATE_MEMORY_BYTES)
}
