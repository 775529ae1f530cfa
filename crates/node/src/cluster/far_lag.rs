//! [`FarLag`]: measures how far the second site is behind, in the ranges that this node leads.
//!
//! A range's lag is the age of the oldest committed entry that none of its far replicas has on disk. The log may no longer have that entry,
//! so the leader notes its commit index with each report. The figure is therefore exact only to the interval of the reports.

use std::collections::BTreeMap;
use std::time::Duration;

use dstore_raft::{NodeId, ProgressState, Time};
use dstore_storage::{LogIndex, RangeId, Term};
use dstore_wire::overview::SiteLag;
use dstore_wire::placement::FarReport;

use super::SILENT_AFTER;
use crate::cluster::store::Store;

/// A range keeps so many samples. Then neighbours are joined, which can only overstate the lag.
const SAMPLES_MAX: usize = 64;

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct FarLag {
    /// The nodes of the second site; none if the policy has no such site.
    nodes: Option<Vec<NodeId>>,
    led: BTreeMap<(RangeId, Term), Backlog>,
}

/// What the far site lacks of one range.
#[derive(Debug, Default)]
struct Backlog {
    /// The samples that it has not reached, the oldest first.
    samples: Vec<Sample>,
    /// The latest sample that it has reached; zero if only an earlier leader has seen that. The ages of earlier entries are unknown.
    reached: Option<LogIndex>,
}

/// At the time `at`, the entries up to `commit` had been committed for `age` at most.
#[derive(Clone, Copy, Debug)]
struct Sample {
    commit: LogIndex,
    at: Time,
    age: Duration,
}

impl FarLag {
    /// Takes in the nodes of the second site, and forgets the ranges that are no longer led here.
    pub(super) fn refresh(&mut self, nodes: Option<Vec<NodeId>>, ranges: &impl Store) {
        let is_led = |id, term| ranges.status(id).is_some_and(|it| it.leader == Some((ranges.me(), term)));
        self.led.retain(|(id, term), _| nodes.is_some() && is_led(*id, *term));
        self.nodes = nodes;
    }

    /// Samples a range that is led here. None without a second site.
    pub(super) fn measure(&mut self, now: Time, id: RangeId, ranges: &impl Store) -> Option<FarReport> {
        let nodes = self.nodes.as_ref()?;
        let status = ranges.raft_status(id)?;
        let (far, is_far) = (status.peers.iter().filter(|peer| nodes.contains(&peer.id)), nodes.contains(&status.id));
        let matched =
            far.clone().map(|peer| peer.matched).chain(is_far.then_some(status.commit)).max().unwrap_or_default();
        let following = far.filter(|it| it.state == ProgressState::Replicate && now.since(it.heard_at) < SILENT_AFTER);
        let backlog =
            self.led.entry((id, status.term)).or_insert_with(|| Backlog::inherited(id, status.commit, ranges));
        Some(FarReport {
            lag_ms: backlog.lag(now, status.commit, matched).as_millis() as u64,
            copies: following.count() as u32 + u32::from(is_far),
            is_lower_bound: backlog.reached.is_none_or(|reached| matched < reached),
        })
    }
}

impl Backlog {
    /// A new leader continues from the last report of its predecessor, until the far site has reached its own `commit`.
    fn inherited(id: RangeId, commit: LogIndex, ranges: &impl Store) -> Backlog {
        let last = ranges.reports().get(id).and_then(|reported| Some((reported.heard_at, reported.report.far?)));
        let Some((at, far)) = last else { return Backlog::default() };
        let samples = vec![Sample { commit, at, age: Duration::from_millis(far.lag_ms) }];
        Backlog { samples, reached: (!far.is_lower_bound).then_some(LogIndex::ZERO) }
    }

    /// Notes that `commit` is committed, and that the far site has the log up to `matched`.
    fn lag(&mut self, now: Time, commit: LogIndex, matched: LogIndex) -> Duration {
        let sampled = self.samples.iter().map(|sample| sample.commit).chain([commit]);
        self.reached = self.reached.max(sampled.filter(|commit| *commit <= matched).max());
        self.samples.retain(|sample| sample.commit > matched);
        if self.samples.len() >= SAMPLES_MAX {
            self.samples =
                self.samples.chunks(2).map(|pair| Sample { commit: pair[pair.len() - 1].commit, ..pair[0] }).collect();
        }
        if commit > self.samples.last().map_or(matched, |last| last.commit) {
            self.samples.push(Sample { commit, at: now, age: Duration::ZERO });
        }
        self.samples.first().map_or(Duration::ZERO, |oldest| oldest.age.saturating_add(now.since(oldest.at)))
    }
}

/// The lag of the second site: that of the worst range. None without such a site, or while a range has no report.
///
/// An outdated report counts with its age, because its leader may have gone on without this node.
pub(crate) fn site_lag(now: Time, ranges: &impl Store) -> Option<SiteLag> {
    let descriptors = ranges.descriptors();
    descriptors.policy.as_ref().filter(|policy| !policy.far_place.is_empty())?;
    descriptors.ranges.keys().try_fold(SiteLag::default(), |worst, id| {
        let reported = ranges.reports().get(*id)?;
        let (far, age) = (reported.report.far?, now.since(reported.heard_at));
        let unreported = if reported.is_current && age <= SILENT_AFTER { Duration::ZERO } else { age };
        Some(SiteLag {
            seconds: worst.seconds.max((Duration::from_millis(far.lag_ms) + unreported).as_secs()),
            is_lower_bound: worst.is_lower_bound || far.is_lower_bound,
        })
    })
}

/// The lines of `INFO replication` on the second site; none without one. An unknown lag counts as a lower bound.
pub(crate) fn info_lines(now: Time, ranges: &impl Store) -> Vec<String> {
    if ranges.descriptors().policy.as_ref().is_none_or(|policy| policy.far_place.is_empty()) {
        return Vec::new();
    }
    let lag = site_lag(now, ranges);
    let mut lines = Vec::from_iter(lag.map(|lag| format!("dstore_second_site_lag_seconds:{}", lag.seconds)));
    lines.push(format!("dstore_second_site_lag_is_lower_bound:{}", u8::from(lag.is_none_or(|lag| lag.is_lower_bound))));
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lag_s(backlog: &mut Backlog, second: u64, commit: u64, matched: u64) -> u64 {
        backlog.lag(Time::default() + Duration::from_secs(second), LogIndex(commit), LogIndex(matched)).as_secs()
    }

    #[test]
    fn the_lag_is_the_age_of_the_oldest_missing_entry() {
        let mut backlog = Backlog::default();
        assert_eq!(lag_s(&mut backlog, 0, 5, 5), 0);
        assert_eq!(lag_s(&mut backlog, 3600, 6, 5), 0, "the idle hour does not count");
        assert_eq!(lag_s(&mut backlog, 3604, 9, 5), 4);
        assert_eq!(lag_s(&mut backlog, 3610, 9, 6), 6);
        assert_eq!(lag_s(&mut backlog, 3611, 9, 9), 0);
    }

    #[test]
    fn a_long_outage_takes_bounded_memory_and_is_never_understated() {
        let mut backlog = Backlog::default();
        for second in 0..10_000 {
            assert_eq!(lag_s(&mut backlog, second, second + 1, 0), second);
            assert!(backlog.samples.len() <= SAMPLES_MAX);
        }
        assert!(lag_s(&mut backlog, 10_000, 10_000, 9_000) >= 1000);
        assert_eq!(lag_s(&mut backlog, 10_000, 10_000, 10_000), 0);
    }
}
