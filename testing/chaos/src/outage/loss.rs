//! [`Loss`]: the two nodes that die, the ranges that go down with them, and what that meant for the other ranges.

use std::collections::BTreeSet;

use dstore_sim::availability::{Availability, Need, Pipeline, Request, Survey};
use dstore_sim::time::{MILLI, Moment, SECOND};
use dstore_testkit::spread::Range;

/// A range that has kept its quorum must have a new leader after this time.
const ELECTION_MAX: Moment = 3 * SECOND;

/// See the [module](self). [`Need::Key`] stands for all keys of a range.
pub(super) struct Loss {
    /// The ids of all nodes.
    pub(super) ids: Vec<String>,
    /// The ranges just before the loss.
    pub(super) ranges: Vec<Range>,
    pub(super) dead: [usize; 2],
}

/// What became of the requests for healthy ranges, at the surviving nodes.
#[derive(Debug, Default)]
pub(super) struct Figures {
    pub(super) requests: usize,
    pub(super) succeeded: usize,
    /// Those that failed for a transaction of a dead node.
    pub(super) in_doubt: usize,
    pub(super) p99_ms: f64,
}

impl Loss {
    pub(super) fn is_dead(&self, id: &str) -> bool {
        self.dead.iter().any(|node| self.ids[*node] == id)
    }

    pub(super) fn survivors(&self) -> Vec<usize> {
        (0..self.ids.len()).filter(|node| !self.dead.contains(node)).collect()
    }

    /// Whether these voters have lost their quorum.
    pub(super) fn breaks(&self, voters: &[String]) -> bool {
        2 * voters.iter().filter(|id| self.is_dead(id)).count() >= voters.len()
    }

    pub(super) fn down(&self) -> BTreeSet<Need> {
        self.keys(|range| self.breaks(&range.voters))
    }

    fn keys(&self, test: impl Fn(&Range) -> bool) -> BTreeSet<Need> {
        (0..).zip(&self.ranges).filter(|(_, range)| test(range)).map(|(number, _)| Need::Key(number)).collect()
    }

    /// The error for a key in doubt names the transaction, whose id begins with its coordinator's.
    fn is_in_doubt(&self, request: &Request) -> bool {
        let id = request.error.as_ref().and_then(|text| text.split_once("transaction ")?.1.split_once('-'));
        id.is_some_and(|(coordinator, _)| self.is_dead(coordinator))
    }

    /// The figures of the requests that were sent in a period. One without an answer counts as infinitely slow.
    pub(super) fn figures(&self, pipelines: &[Pipeline], period: std::ops::Range<Moment>) -> Figures {
        let (down, mut figures, mut times_ms) = (self.down(), Figures::default(), Vec::new());
        for pipeline in pipelines.iter().filter(|it| period.contains(&it.sent) && !self.dead.contains(&it.machine)) {
            for request in pipeline.requests.iter().filter(|it| !it.needs.iter().any(|need| down.contains(need))) {
                figures.requests += 1;
                figures.succeeded += usize::from(request.answered.is_some() && request.error.is_none());
                figures.in_doubt += usize::from(self.is_in_doubt(request));
                times_ms.push(request.answered.map_or(f64::INFINITY, |at| (at - pipeline.sent) as f64 / MILLI as f64));
            }
        }
        times_ms.sort_by(f64::total_cmp);
        Figures { p99_ms: times_ms.get(times_ms.len() * 99 / 100).copied().unwrap_or(f64::NAN), ..figures }
    }

    /// Applies the simulator's check to the outage. Returns the number of judged requests, and the violations.
    pub(super) fn judge(&self, mut pipelines: Vec<Pipeline>, outage: std::ops::Range<Moment>) -> (usize, Vec<String>) {
        pipelines.retain(|pipeline| !pipeline.requests.iter().any(|request| self.is_in_doubt(request)));
        let survey = |at| {
            let elects = |range: &Range| at < outage.start + ELECTION_MAX && self.is_dead(&range.leader);
            let mut healthy = self.keys(|range| !self.breaks(&range.voters) && !elects(range));
            healthy.extend(self.survivors().into_iter().map(Need::Node));
            Survey { at, healthy, down: if at < outage.start { BTreeSet::new() } else { self.down() } }
        };
        let surveys = [0, outage.start, outage.start + ELECTION_MAX, outage.end].map(survey).into();
        Availability { surveys, pipelines, began: outage.start, faults: vec![outage.start], has_slow_range: false }
            .judge()
    }
}
