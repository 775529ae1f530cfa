//! [`Availability`]: judges whether requests for healthy ranges were served in time while other ranges were not.
//!
//! Clients record what each request needs, and the world records what is healthy. A request is judged only if all it needs was healthy
//! from some seconds before it until its answer. The health never depends on what the client's node believes.

use std::collections::BTreeSet;

use crate::network::Machine;
use crate::time::{MILLI, Moment, SECOND, seconds};

/// A request is judged if all it needs has been healthy for so long.
pub(crate) const HEALTHY_MIN: Moment = 3 * SECOND;

/// After so long, every node knows that a range is down: the request timeout, and the time to notice.
pub const GRACE: Moment = 9 * SECOND;

/// The time for an answer.
const ANSWER_MAX: Moment = 1500 * MILLI;

/// The same within [`GRACE`] of a fault's beginning, and beside a slow range. A transaction may have to be revoked or recovered first.
const UNSETTLED_ANSWER_MAX: Moment = 5 * SECOND;

/// Something that a request depends on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Need {
    /// The node that its client is connected to.
    Node(Machine),
    /// A key of the probers, by its number.
    Key(u64),
    /// The range of users and scripts.
    Library,
    /// No range is slow, or has only just lost its leader. Work on all keys waits for such a range.
    NoSlowRange,
}

/// The state of the cluster at one moment. A need may be neither healthy nor down: its range is slow, or its key is in doubt.
#[derive(Debug, Default)]
pub struct Survey {
    /// The moment.
    pub at: Moment,
    /// The needs that must be served.
    pub healthy: BTreeSet<Need>,
    /// The needs whose ranges have no reachable leader.
    pub down: BTreeSet<Need>,
}

/// A command, or a whole MULTI.
#[derive(Debug)]
pub struct Request {
    /// The commands, separated by semicolons.
    pub text: String,
    /// What it depends on, besides its node.
    pub needs: Vec<Need>,
    /// When its last reply came.
    pub answered: Option<Moment>,
    /// The error that it got.
    pub error: Option<String>,
}

/// Requests that a client has sent together.
#[derive(Debug)]
pub struct Pipeline {
    /// The client's node.
    pub machine: Machine,
    /// When they were sent.
    pub sent: Moment,
    /// The requests, in order.
    pub requests: Vec<Request>,
}

/// See the [module](self).
#[derive(Debug, Default)]
pub struct Availability {
    /// The surveys, oldest first.
    pub surveys: Vec<Survey>,
    /// What all clients have sent.
    pub pipelines: Vec<Pipeline>,
    /// When the outage began. Earlier requests are not judged.
    pub began: Moment,
    /// When processes or ranges were struck.
    pub faults: Vec<Moment>,
    /// Whether a range may keep its leader and not answer. It never counts as down then.
    pub has_slow_range: bool,
}

impl Availability {
    /// Returns the number of judged requests, and the violations.
    pub fn judge(&self) -> (usize, Vec<String>) {
        let verdicts = Vec::from_iter(self.pipelines.iter().flat_map(|pipeline| self.judge_pipeline(pipeline)));
        (verdicts.len(), verdicts.into_iter().filter_map(Result::err).collect())
    }

    /// Whether surveys enclose a period, and all of these pass a test.
    fn always(&self, from: Moment, to: Moment, test: impl Fn(&Survey) -> bool) -> bool {
        let [first, last] = [from, to].map(|at| self.surveys.partition_point(|survey| survey.at <= at));
        first > 0 && self.surveys.get(first - 1..=last).is_some_and(|surveys| surveys.iter().all(test))
    }

    /// A verdict for each request; none if one of them may wait, since a pipeline can run as a whole.
    fn judge_pipeline(&self, pipeline: &Pipeline) -> Vec<Result<(), String>> {
        let Pipeline { machine, sent, ref requests } = *pipeline;
        let is_unsettled =
            self.has_slow_range || self.faults.iter().any(|at| *at <= sent + ANSWER_MAX && sent < at + GRACE);
        let deadline = sent + if is_unsettled { UNSETTLED_ANSWER_MAX } else { ANSWER_MAX };
        let end = requests.last().and_then(|last| last.answered).map_or(deadline, |at| at.min(deadline));
        let is_healthy =
            |need: &Need| self.always(sent.saturating_sub(HEALTHY_MIN), end, |it| it.healthy.contains(need));
        let is_down =
            |need: &Need| !is_unsettled && self.always(sent.saturating_sub(GRACE), end, |it| it.down.contains(need));
        let mut needs = requests.iter().flat_map(|request| &request.needs);
        if end < self.began || !is_healthy(&Need::Node(machine)) || !needs.all(|need| is_healthy(need) || is_down(need))
        {
            return Vec::new();
        }
        let judge = |request: &Request| {
            let is_late = request.answered.is_none_or(|at| at > deadline);
            let what = match (request.needs.iter().all(is_healthy), is_late) {
                (true, _) if request.error.is_some() => "a request for healthy ranges has failed",
                (true, true) => "a request for healthy ranges was not answered in time",
                (false, true) => "a request for a range that is down has not failed at once",
                (_, false) => return Ok(()),
            };
            let answered = request.answered.map_or("never".to_owned(), |at| format!("at {}", seconds(at)));
            let (text, error) = (&request.text, request.error.as_deref().unwrap_or("no error"));
            Err(format!(
                "{what}\n    {text}: sent to n{} at {}, answered {answered}: {error}",
                machine + 1,
                seconds(sent)
            ))
        };
        requests.iter().map(judge).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The numbers of judged requests and of violations. Key 0 is healthy, key 1 is down from second 5 on, and key 2 is in doubt.
    fn judge(keys: &[u64], sent_s: u64, answered_s: Option<u64>, error: Option<&str>) -> (usize, usize) {
        let survey = |second| Survey {
            at: second * SECOND,
            healthy: [Need::Node(0), Need::Key(0)].into(),
            down: (second >= 5).then_some(Need::Key(1)).into_iter().collect(),
        };
        let request = |key: &u64| Request {
            text: String::new(),
            needs: vec![Need::Key(*key)],
            answered: answered_s.map(|second| second * SECOND),
            error: error.map(str::to_owned),
        };
        let pipelines =
            vec![Pipeline { machine: 0, sent: sent_s * SECOND, requests: keys.iter().map(request).collect() }];
        let (judged, violations) = Availability {
            surveys: (0..30).map(survey).collect(),
            pipelines,
            began: 0,
            has_slow_range: false,
            faults: vec![5 * SECOND],
        }
        .judge();
        (judged, violations.len())
    }

    #[test]
    fn a_healthy_key_must_be_served_and_has_more_time_just_after_a_fault() {
        assert_eq!(judge(&[0], 6, Some(9), None), (1, 0));
        assert_eq!(judge(&[0], 6, Some(6), Some("NOQUORUM")), (1, 1));
        assert_eq!(judge(&[0], 16, Some(19), None), (1, 1));
        assert_eq!(judge(&[0], 16, None, None), (1, 1));
    }

    #[test]
    fn a_range_that_is_down_may_hold_up_a_pipeline_only_at_first() {
        assert_eq!(judge(&[1, 0], 6, Some(16), None), (0, 0));
        assert_eq!(judge(&[1, 0], 16, Some(21), None), (2, 2));
        assert_eq!(judge(&[1], 16, Some(16), Some("NOQUORUM")), (1, 0));
    }

    #[test]
    fn keys_in_doubt_and_requests_that_outlast_the_surveys_are_not_judged() {
        assert_eq!(judge(&[2], 16, None, None), (0, 0));
        assert_eq!(judge(&[0], 28, None, None), (0, 0));
    }
}
