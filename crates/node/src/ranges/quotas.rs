//! [`Quotas`]: a node's part in keeping the limits of the cluster. It gives the ranges that it
//! leads their shares of what must be evicted. See `docs/internals/eviction.md`.

use std::time::Duration;

use dstore_kv::{DatabaseSet, PerDatabase, Quota, Shared};
use dstore_raft::Time;
use dstore_range::{DataSize, NodeError, QUOTA_HEADROOM_DIVISOR, Range, RangeCommand, divide_eviction_bytes};
use dstore_storage::{Engine, RangeId};
use dstore_wire::Now;
use dstore_wire::eviction::{ScoreStep, Scores};

use super::Ranges;
use crate::cluster::store::Store;
use crate::range_reports::ReportedRange;

/// The time between two looks at the shares; and what each range of the cluster adds to it, since a look visits them all.
const LOOK_INTERVAL: Duration = Duration::from_millis(10);
const INTERVAL_PER_RANGE: Duration = Duration::from_micros(250);

/// The table of uses takes at most this share of the record cache's size, and this much.
const USES_SHARE: usize = 8;
const USES_BYTES_MAX: usize = 192 << 20;

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct Quotas {
    next_look: Time,
    /// Whether the last look found keys that must go.
    is_evicting: bool,
    /// Whether it found a quota without any.
    has_exhausted: bool,
}

impl Quotas {
    pub(super) fn deadline(&self) -> Option<Time> {
        self.is_evicting.then_some(self.next_look)
    }
}

/// A range that is led here.
struct Led {
    range: RangeId,
    size: PerDatabase,
    scores: Vec<Scores>,
}

/// What the ranges offer for one quota.
#[derive(Default)]
struct Offers<'a> {
    /// The steps of each range. Those that are led here come first.
    steps: Vec<&'a [ScoreStep]>,
    /// The size of the ranges that have not ranked their keys yet. These may be the worst, so the others leave that much to them.
    unranked_bytes: u64,
    has_candidates: bool,
}

impl<'a> Offers<'a> {
    fn add(&mut self, quota: &Quota, size: &PerDatabase, all: &'a [Scores]) {
        let (bytes, scores) = (quota.databases.sum(size), scores_for(quota, all));
        let has_candidates = bytes > 0 && !scores.is_some_and(|scores| scores.is_exhausted);
        let steps = scores.filter(|_| has_candidates).map_or(&[][..], |scores| &scores.steps);
        self.unranked_bytes += if has_candidates && steps.is_empty() { bytes } else { 0 };
        self.has_candidates |= has_candidates;
        self.steps.push(steps);
    }
}

fn scores_for<'a>(quota: &Quota, all: &'a [Scores]) -> Option<&'a Scores> {
    all.iter().find(|scores| (scores.databases, scores.policy) == (quota.id(), quota.policy as u32))
}

/// Whether other nodes would divide wrongly by the scores that a range has last told. Scores above the ceiling do not matter yet.
fn is_misleading(told: Option<&Scores>, now: Option<&Scores>, ceiling: u64) -> bool {
    let gist = |scores: Option<&Scores>| {
        let lowest = scores.and_then(|it| it.steps.first()).map(|step| step.score.min(ceiling));
        (scores.is_some_and(|it| it.is_exhausted), lowest)
    };
    gist(told) != gist(now)
}

impl<E: Engine> Ranges<E> {
    /// Changes the total size that the ranges see.
    pub(super) fn update_size(&mut self, change: impl FnOnce(&mut DataSize)) {
        let has_changed = match self.metadata_range() {
            Some(metadata) => self.resources.pool.size.update(metadata.cluster_settings(), change),
            None => self.resources.pool.size.update(&Shared::default(), change),
        };
        if has_changed {
            for id in Vec::from_iter(self.ids()) {
                self.get_mut(id);
            }
        }
    }

    /// Gives the ranges that are led here their shares of eviction, if it is time. Returns those whose report cannot wait.
    #[inline]
    pub(crate) fn share_eviction(&mut self, now: Now) -> Vec<RangeId> {
        if now.mono < self.quotas.next_look || !self.has_quota_work() { Vec::new() } else { self.look_at_quotas(now) }
    }

    /// Whether there is a limit, or the last look has left something that the next one must end.
    fn has_quota_work(&self) -> bool {
        self.quotas.is_evicting
            || self.quotas.has_exhausted
            || self.metadata_range().is_some_and(|metadata| metadata.cluster_settings().has_limit())
    }

    #[inline(never)]
    fn look_at_quotas(&mut self, now: Now) -> Vec<RangeId> {
        // Reports grow old without any event.
        self.count_sizes(now.mono);
        let size = self.resources.pool.size.get().bytes;
        let is_near =
            |quota: &Quota| quota.evicts() && quota.excess(&size, quota.bytes_max / QUOTA_HEADROOM_DIVISOR) > 0;
        let near = Vec::from_iter(
            self.metadata_range().into_iter().flat_map(|it| it.cluster_settings().quotas()).filter(is_near),
        );
        let ranges = self.descriptors().ranges.len() as u32;
        let before = std::mem::replace(
            &mut self.quotas,
            Quotas { next_look: now.mono + LOOK_INTERVAL + INTERVAL_PER_RANGE * ranges, ..Quotas::default() },
        );
        if near.is_empty() && !before.has_exhausted {
            return Vec::new();
        }
        let led = |it: &Range<E>| {
            Some(Led {
                range: it.id(),
                size: it.applied_database_sizes()?.clone(),
                scores: it.eviction_score_histograms(now),
            })
        };
        let led = Vec::from_iter(self.user_ranges().filter(|replica| replica.is_leader()).filter_map(led));
        let (mut exhausted, mut urgent) = (DatabaseSet::NONE, Vec::new());
        for quota in &near {
            if self.divide_quota(now, quota, &led, &mut urgent) {
                self.quotas.is_evicting |= quota.excess(&size, 0) > 0;
            } else {
                exhausted = exhausted | quota.databases;
            }
        }
        self.quotas.has_exhausted = !exhausted.is_empty();
        self.update_size(|total| total.exhausted = exhausted);
        urgent
    }

    /// Divides one quota's excess, and a little more for the writes until the next look. False if no range has a key to evict.
    fn divide_quota(&mut self, now: Now, quota: &Quota, led: &[Led], urgent: &mut Vec<RangeId>) -> bool {
        // A leader reports at least once in each election timeout.
        let age_max = self.resources.limits.election_timeout * 3 / 2;
        let mut offers = Offers::default();
        led.iter().for_each(|led| offers.add(quota, &led.size, &led.scores));
        let is_led =
            |reported: &ReportedRange| led.binary_search_by_key(&reported.report.range, |led| led.range.0).is_ok();
        for reported in self.reports().iter().filter(|it| !is_led(it) && self.sizes.has(RangeId(it.report.range))) {
            if reported.is_current && now.mono.since(reported.heard_at) <= age_max {
                offers.add(quota, &reported.size(), &reported.report.scores);
            } else {
                // The range may have shrunk since, so no other range evicts for it.
                offers.add(quota, &reported.size(), &[]);
            }
        }
        // A node that has just started has not heard of all ranges yet.
        let is_unheard = |id: &RangeId| !self.is_everywhere(*id) && self.reports().get(*id).is_none();
        let has_candidates = offers.has_candidates || self.descriptors().ranges.keys().any(is_unheard);
        let wanted = quota.excess(&self.resources.pool.size.get().bytes, quota.bytes_max / QUOTA_HEADROOM_DIVISOR);
        let allowances = divide_eviction_bytes(&offers.steps, wanted.saturating_sub(offers.unranked_bytes));
        for (Led { range, scores, .. }, allowance) in led.iter().zip(allowances) {
            let told = self.reports().get(*range).and_then(|told| scores_for(quota, &told.report.scores));
            urgent.extend(is_misleading(told, scores_for(quota, scores), allowance.ceiling).then_some(*range));
            self.send(now, *range, RangeCommand::AllowEviction(*quota, allowance));
        }
        has_candidates
    }

    /// Lets the table of uses grow with the keys of this node's replicas. To be called once a second.
    pub(crate) fn grow_use_table(&self) -> Result<(), NodeError> {
        if self.metadata_range().is_some_and(|metadata| metadata.cluster_settings().records_uses()) {
            let counts = self.user_ranges().map(|replica| replica.key_counts().map(|counts| counts.total()));
            let bytes_max = (self.resources.limits.cache_bytes_max / USES_SHARE).min(USES_BYTES_MAX);
            self.resources.pool.uses.make_room(counts.sum::<Result<u64, _>>()?, bytes_max);
        }
        Ok(())
    }
}
