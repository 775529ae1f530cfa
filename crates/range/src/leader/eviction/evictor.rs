//! [`Evictor`]: a leader's keys to evict for one quota, and the surveys that find them.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use dstore_kv::{
    Candidate, Evicted, KeyHash, Lap, PerDatabase, Policy, Quota, Ranking, Sample, SurveyLimits, UseRecorder,
};
use dstore_raft::Time;
use dstore_storage::{Caching, Engine, LogIndex};
use dstore_wire::eviction::{ScoreStep, Scores};

use crate::context::Context;
use crate::eval::view::OverlayView;
use crate::job::{Read, Token};
use crate::leader::sweep::SWEEP_INTERVAL;
use crate::shares::{Allowance, divide};

/// The memory for the candidates of all leaders on a node, and the least that one quota of one range gets.
const CANDIDATES_BYTES_MAX: usize = 8 << 20;
const CANDIDATES_BYTES_MIN: usize = 64 << 10;

/// What a candidate with a usual name takes.
const CANDIDATE_BYTES: usize = 128;

/// A survey keeps at least so many candidates, so that a small range is not surveyed for each key.
const CANDIDATES_MIN: u64 = 16;

/// Under `volatile-ttl`, a new key with a short life is the best candidate at once, and stays only until the next survey. The time between
/// two surveys is multiplied by this, so that such a key can be read before it goes.
const TTL_SURVEY_FACTOR: u64 = 2;

/// The next survey begins when this share of the candidates is left.
const REFILL_SHARE: usize = 4;

/// The sample is outdated when the range has gained or lost this share of its keys, besides those evicted.
const CHANGED_SHARE: u64 = 4;

/// It is also outdated after any write, once it is so old, and so many times older than its survey took.
const SAMPLE_AGE_MIN: Duration = Duration::from_secs(2);
const SAMPLE_AGE_IN_SURVEYS: u32 = 50;

/// The pause after a survey of which no key was evicted.
const FRUITLESS_PAUSE: Duration = Duration::from_millis(10);

/// A lap goes through the expiry index if at most one in so many keys has an expiry.
const INDEX_SHARE: u64 = 8;

/// The places in the sorted sample at which the steps of [`Scores`] begin. The lowest scores matter most.
const STEP_PLACES: [usize; 18] = [0, 1, 2, 3, 4, 5, 6, 8, 11, 16, 22, 30, 40, 52, 72, 104, 152, 208];

/// So many evictions of collections are remembered while the sweep is behind. So an endless sweep does not lift the limit.
const ORPHANS_MAX: usize = 100;

/// What the range has of the quota's databases, in log order.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Stock {
    pub(super) bytes: u64,
    pub(super) keys: u64,
    /// The number of keys in the applied data, which is all that a survey sees.
    pub(super) applied_keys: u64,
    /// The keys that the policy may evict; none if the range has not counted them yet.
    pub(super) eligible: Option<u64>,
}

/// A survey on another thread.
#[derive(Debug)]
struct Running {
    token: Token,
    /// The survey ends when this is dropped.
    _wanted: Arc<()>,
    began: Began,
    /// Whether it will find the lowest keys of the whole range.
    is_whole: bool,
}

/// The state of the range when a survey began.
#[derive(Clone, Copy, Debug)]
struct Began {
    at: Time,
    index: LogIndex,
    keys: u64,
}

/// What the last complete lap has found.
#[derive(Debug)]
struct Surveyed {
    sample: Sample,
    began: Began,
    /// After this time, any write outdates it.
    fresh_until: Time,
    /// Keys evicted since.
    evicted: u64,
    /// Keys below this score are evicted or were deleted, if the candidates are the lowest of the range.
    passed_score: Option<u64>,
}

/// See the [module](self).
#[derive(Debug)]
pub(super) struct Evictor {
    pub(super) quota: Quota,
    stock: Stock,
    /// In order. The first `passed` of them are done with.
    candidates: Vec<Candidate>,
    passed: usize,
    ranking: Option<Ranking>,
    /// Whether a key was evicted since the last survey ended, and since the one before.
    has_evicted: bool,
    had_evicted: bool,
    surveyed: Option<Surveyed>,
    /// A lap that needs further surveys.
    lap: Option<Lap>,
    running: Option<Running>,
    /// The keys evicted since the last survey ended. The next one's sample may have them.
    evicted: Vec<KeyHash>,
    pauses_until: Time,
    /// While a survey waits for a burst of writes to be applied: the least number of keys that the log has had since.
    awaited_keys: Option<u64>,
    /// None if the key space is not split: the only range evicts all that is too much.
    allowance: Option<Allowance>,
    /// Whether it needs the cluster's lowest score, and has not been told. Random scores from zero would be the worst of all.
    lacks_floor: bool,
    /// The size of the members of evicted collections, and the time from which the sweep removes them; oldest first.
    orphans: VecDeque<(u64, Time)>,
}

impl Evictor {
    /// `is_late` is true for a new leader: the other ranges may have begun to evict long ago.
    pub(super) fn new(quota: Quota, is_split: bool, is_late: bool) -> Evictor {
        Evictor {
            quota,
            stock: Stock::default(),
            candidates: Vec::new(),
            passed: 0,
            ranking: None,
            has_evicted: true,
            had_evicted: true,
            surveyed: None,
            lap: None,
            running: None,
            evicted: Vec::new(),
            pauses_until: Time::default(),
            awaited_keys: None,
            allowance: is_split.then(Allowance::default),
            lacks_floor: is_split && is_late && matches!(quota.policy, Policy::AllRandom | Policy::VolatileRandom),
            orphans: VecDeque::new(),
        }
    }

    pub(super) fn allow(&mut self, allowance: Allowance) {
        (self.allowance, self.lacks_floor) = (Some(allowance), false);
    }

    pub(super) fn set_stock(&mut self, stock: Stock) {
        self.stock = stock;
    }

    /// The sweep has removed all orphans that were due.
    pub(super) fn swept(&mut self, now: Time) {
        self.orphans.retain(|(_, due)| now < *due);
    }

    /// The keys that the policy may evict. Without a count, the last lap tells.
    fn eligible(&self) -> u64 {
        self.stock.eligible.or(self.surveyed.as_ref().map(|it| it.sample.visited)).unwrap_or(self.stock.keys)
    }

    /// Whether nothing can be evicted, and the sweep will not make room either.
    pub(super) fn is_exhausted(&self) -> bool {
        self.eligible() == 0 && self.orphans.is_empty()
    }

    /// How many bytes to evict now. Evicted members may still count as data, and no further keys go for them.
    pub(super) fn bytes_wanted(&self, excess: u64) -> u64 {
        let excess = excess.saturating_sub(self.orphans.iter().map(|(bytes, _)| bytes).sum());
        self.allowance.map_or(excess, |allowance| excess.min(allowance.bytes))
    }

    /// The next candidates, their ranking, and whether to spare those that were used since the survey. If that has spared all of the
    /// last survey's candidates, every key is in use, and some must go anyway.
    pub(super) fn next(&self) -> Option<(&[Candidate], Ranking, bool)> {
        let left = Some(&self.candidates[self.passed..]).filter(|left| !left.is_empty())?;
        Some((left, self.ranking?, self.had_evicted))
    }

    /// Some of these candidates were evicted or spared.
    pub(super) fn note_evicted(&mut self, now: Time, done: &Evicted) {
        self.passed += done.passed;
        self.has_evicted |= !done.keys.is_empty();
        self.evicted.extend(done.keys.iter().map(|key| key.hash));
        if let Some(surveyed) = &mut self.surveyed {
            done.keys.iter().for_each(|key| surveyed.sample.remove(key.hash));
            surveyed.evicted += done.keys.len() as u64;
            let last = self.passed.checked_sub(1).map_or(0, |last| self.candidates[last].score);
            surveyed.passed_score = surveyed.passed_score.map(|_| last);
        }
        if let Some(allowance) = &mut self.allowance {
            allowance.bytes = allowance.bytes.saturating_sub(done.bytes);
        }
        if done.orphan_bytes > 0 {
            self.orphans.push_back((done.orphan_bytes, now + SWEEP_INTERVAL));
            self.orphans.drain(..self.orphans.len().saturating_sub(ORPHANS_MAX));
        }
    }

    /// How the range's keys rank now.
    fn scores(&self, uses: Option<&UseRecorder>, now_ms: u64) -> Scores {
        let (databases, policy) = (self.quota.databases.0.into(), self.quota.policy as u32);
        let mut scores = Scores { databases, policy, steps: Vec::new(), is_exhausted: self.is_exhausted() };
        let Some(Surveyed { sample, passed_score, .. }) = self.surveyed.as_ref().filter(|_| self.eligible() > 0) else {
            return scores;
        };
        let mut all = sample.scores(uses, now_ms);
        all.retain(|score| Some(*score) >= *passed_score);
        let bytes_each = sample.weight() * self.stock.bytes as f64 / self.stock.keys.max(1) as f64;
        let ends = STEP_PLACES.into_iter().skip(1).chain([all.len()]);
        for (start, end) in STEP_PLACES.into_iter().zip(ends).take_while(|(start, _)| *start < all.len()) {
            let step = &all[start..end.min(all.len())];
            let bytes = (bytes_each * step.len() as f64) as u64;
            scores.steps.push(ScoreStep { score: step[(step.len() - 1) / 2], bytes });
        }
        scores
    }

    /// The same for those who know only the `applied` size. It still has the keys that were just evicted, so they stay in the first
    /// step. Otherwise other ranges would evict better keys in their place.
    pub(super) fn told_scores(&self, applied: &PerDatabase, uses: Option<&UseRecorder>, now_ms: u64) -> Scores {
        let mut scores = self.scores(uses, now_ms);
        if let Some(first) = scores.steps.first_mut() {
            first.bytes += self.quota.databases.sum(applied).saturating_sub(self.stock.bytes);
        }
        scores
    }

    /// Whether the range is too large for one survey to keep its share of candidates. Its first lap then takes long.
    pub(super) fn is_large(&self, context: &Context<'_, impl Engine>) -> bool {
        self.candidates_wanted(context) > (candidates_bytes_max(context) / CANDIDATE_BYTES) as u64
    }

    fn survey_factor(&self) -> u64 {
        if self.quota.policy == Policy::VolatileTtl { TTL_SURVEY_FACTOR } else { 1 }
    }

    fn candidates_wanted(&self, context: &Context<'_, impl Engine>) -> u64 {
        let seen = self.eligible().min(self.stock.applied_keys);
        (self.survey_factor() * seen / context.executor.settings().limits.commands.maxmemory_samples as u64)
            .max(CANDIDATES_MIN)
    }

    /// Whether the last lap no longer describes the range.
    fn is_outdated(&self, context: &Context<'_, impl Engine>) -> bool {
        let Some(Surveyed { sample, began, fresh_until, evicted, .. }) = &self.surveyed else { return true };
        let is_written = context.replica.state().applied().position.index > began.index;
        let changes_max = self.survey_factor() * began.keys / CHANGED_SHARE;
        let has_changed = (self.eligible() + evicted).abs_diff(began.keys) > changes_max;
        let is_old = context.now.mono >= *fresh_until && !self.is_large(context);
        is_written && (sample.is_empty() || is_old || (has_changed && self.lap.is_none()))
    }

    /// Begins a survey if the candidates run out while the range `has_work`, or if the last lap is outdated. Nodes tell the lowest
    /// score only while the data `is_near` its limit.
    pub(super) fn maybe_survey(&mut self, has_work: bool, is_near: bool, context: &mut Context<'_, impl Engine>) {
        let is_low = self.candidates.len() - self.passed <= self.candidates.len() / REFILL_SHARE;
        let is_idle = self.running.is_none() && (self.has_evicted || context.now.mono >= self.pauses_until);
        let is_due = is_idle
            && !(self.lacks_floor && is_near)
            && self.stock.eligible != Some(0)
            && ((is_low && has_work) || self.is_outdated(context));
        // Before a burst is applied, the survey would find only the older keys, and take even the best of them.
        let keys = self.awaited_keys.map_or(self.stock.keys, |awaited| awaited.min(self.stock.keys));
        self.awaited_keys = (is_due && self.stock.applied_keys < keys - keys / CHANGED_SHARE).then_some(keys);
        if is_due && self.awaited_keys.is_none() {
            self.survey(is_low, context);
        }
    }

    fn survey(&mut self, is_low: bool, context: &mut Context<'_, impl Engine>) {
        let (uses, now_ms) = (context.executor.settings().state.uses.clone(), context.replica.date_ms(context.now));
        let Allowance { floor, ceiling, .. } =
            self.allowance.unwrap_or_else(|| divide(&[&self.scores(uses.as_deref(), now_ms).steps], 0)[0]);
        // Without a sample, nobody knows which scores are low.
        let has_sample = self.surveyed.as_ref().is_some_and(|surveyed| !surveyed.sample.is_empty());
        let ceiling = (is_low && has_sample && self.is_large(context)).then_some(ceiling);
        // The other ranges have evicted up to the same score since the floor was told.
        let floor = self.candidates[..self.passed].last().map_or(floor, |last| floor.max(last.score));
        let mut lap = self.lap.take().filter(|_| ceiling.is_some()).unwrap_or_else(|| {
            let ranking = Ranking {
                policy: self.quota.policy,
                seed: context.now.mono.as_nanos() ^ context.replica.id().0.rotate_right(16),
                floor,
            };
            Lap::new(self.quota.databases, ranking, self.eligible() < self.stock.keys / INDEX_SHARE)
        });
        let bytes_max = candidates_bytes_max(context);
        let limits = SurveyLimits { keys_max: self.candidates_wanted(context) as usize, bytes_max, ceiling };
        let (state, token, wanted) = (context.replica.state(), context.scheduler.next_token(), Arc::new(()));
        let (data, owner, is_wanted) =
            (state.engine().freeze(Caching::Pass), state.owner().clone(), Arc::downgrade(&wanted));
        let began = Began { at: context.now.mono, index: state.applied().position.index, keys: self.eligible() };
        self.running = Some(Running { token, _wanted: wanted, began, is_whole: ceiling.is_none() });
        context.scheduler.spawn(owner.range, token, move || {
            let view = OverlayView::frozen(owner.range, &*data);
            let found =
                lap.survey((&view, &owner), (uses.as_deref(), now_ms), limits, &|| is_wanted.strong_count() > 0)?;
            Ok(Read::Survey(Box::new((lap, found))))
        });
    }

    pub(super) fn awaits(&self, token: Token) -> bool {
        self.running.as_ref().is_some_and(|running| running.token == token)
    }

    /// The survey that it [awaits](Self::awaits) has ended.
    pub(super) fn take_survey(&mut self, now: Time, mut lap: Lap, mut found: Vec<Candidate>) {
        let Some(Running { began, is_whole, .. }) = self.running.take() else { return };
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
        self.pauses_until = now + FRUITLESS_PAUSE.max(now.since(began.at));
        if lap.is_complete() {
            let fresh_until = now + SAMPLE_AGE_MIN.max(SAMPLE_AGE_IN_SURVEYS * now.since(began.at));
            let (sample, passed_score) = (lap.sample, is_whole.then_some(0));
            self.surveyed = Some(Surveyed { sample, began, fresh_until, evicted: 0, passed_score });
        } else {
            self.surveyed.iter_mut().for_each(|surveyed| surveyed.passed_score = None);
            self.lap = Some(lap);
        }
    }
}

fn candidates_bytes_max(context: &Context<'_, impl Engine>) -> usize {
    let settings = context.executor.settings();
    let quotas = settings.state.shared.quotas().filter(Quota::evicts).count().max(1);
    // Small nodes have a small cache.
    let all = CANDIDATES_BYTES_MAX.min(settings.limits.cache_bytes_max / 4);
    (all / context.executor.pool().log_cache.shares() / quotas).max(CANDIDATES_BYTES_MIN.min(all)).max(CANDIDATE_BYTES)
}
