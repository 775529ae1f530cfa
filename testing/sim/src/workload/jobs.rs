//! [`Jobs`]: records the actions of all workers and checks them.
//!
//! A job is a token that is pushed once to the end of a queue and taken from its beginning. So:
//!
//! - each job is delivered exactly once or remains at the end, unless a worker with an unknown outcome may have taken it;
//! - a job that was pushed after another is not taken before it;
//! - no worker is told that a queue is empty while a job is there all the time, nor before its timeout;
//! - a moved job is at its destination.

use std::collections::{BTreeMap, BTreeSet};

use crate::checker::Token;
use crate::time::{MILLI, Moment};

/// The prefix of queue names.
pub(super) const QUEUES: &str = "work";
/// Queues of jobs to be taken.
pub(super) const WAITING: [&str; 2] = ["work0", "work1"];
/// The same as a sorted set. Later tokens have higher scores, so they are ordered by time.
pub(super) const SCORED: &str = "work-scored";
/// The destination of moved jobs.
pub(super) const MOVED: &str = "work-moved";

/// A wait may end too early by this share, in thousandths, since clocks run at different rates.
const EARLY_PERMILLE: u64 = 400;

/// A request of a worker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Push these jobs.
    Push(&'static str, Vec<Token>),
    /// Take the first job of the first non-empty queue, within a timeout, and perhaps move it.
    Take { from: Vec<&'static str>, wait_ms: u64, moves: bool },
    /// Read all remaining jobs.
    Read(&'static str),
}

/// The result of a step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Unknown,
    Refused,
    Pushed,
    Took(Option<(&'static str, Token)>),
    Saw(Vec<Token>),
}

/// A step with its result.
#[derive(Debug)]
pub(super) struct Done {
    pub(super) step: Step,
    pub(super) invoked: Moment,
    completed: Moment,
    outcome: Outcome,
}

/// The actions of all workers, with a check.
#[derive(Debug, Default)]
pub struct Jobs {
    done: Vec<Done>,
    last_token: Token,
}

/// A job and what is known about it.
#[derive(Debug)]
struct Job {
    token: Token,
    queue: &'static str,
    pushed: Moment,
    /// When it certainly existed, if ever.
    there: Option<Moment>,
    /// The interval in which it was taken.
    taken: Option<(Moment, Moment)>,
    is_left: bool,
}

impl Job {
    /// Whether it existed during the whole interval.
    fn was_there(&self, from: Moment, until: Moment) -> bool {
        let stayed = self.is_left || self.taken.is_some_and(|(invoked, _)| invoked > until);
        self.there.is_some_and(|there| there < from) && stayed
    }
}

impl Jobs {
    /// Records a step before it is sent. Returns its index.
    pub(super) fn begin(&mut self, now: Moment, step: Step) -> usize {
        self.done.push(Done { step, invoked: now, completed: Moment::MAX, outcome: Outcome::Unknown });
        self.done.len() - 1
    }

    pub(super) fn end(&mut self, now: Moment, id: usize, outcome: Outcome) {
        (self.done[id].completed, self.done[id].outcome) = (now, outcome);
    }

    pub(super) fn get(&self, id: usize) -> &Done {
        &self.done[id]
    }

    pub(super) fn token(&mut self) -> Token {
        self.last_token += 1;
        self.last_token
    }

    /// Number of successful steps.
    pub fn succeeded(&self) -> usize {
        self.done.iter().filter(|done| !matches!(done.outcome, Outcome::Unknown | Outcome::Refused)).count()
    }

    /// Finds all violations.
    pub fn judge(&self) -> Vec<String> {
        let mut wrong = Vec::new();
        let mut jobs = self.pushed();
        let left: BTreeMap<&str, &Vec<Token>> = self.done.iter().filter_map(Done::saw).collect();
        let mut moved: BTreeSet<Token> = left.get(MOVED).into_iter().copied().flatten().copied().collect();
        if left.get(MOVED).is_some_and(|all| all.len() > moved.len()) {
            wrong.push("a job was moved twice".to_owned());
        }
        for done in &self.done {
            let Outcome::Took(Some((queue, token))) = done.outcome else { continue };
            match jobs.get_mut(&token) {
                Some(job) if job.queue == queue && job.taken.is_none() => {
                    job.taken = Some((done.invoked, done.completed));
                }
                Some(job) if job.queue == queue => wrong.push(format!("job {token} was handed out twice")),
                _ => wrong.push(format!("job {token} was handed out by {queue}, where nobody had pushed it")),
            }
            let moves = matches!(done.step, Step::Take { moves: true, .. });
            if moves && !left.is_empty() && !moved.remove(&token) {
                wrong.push(format!("job {token} was moved, and is not where it was moved to"));
            }
        }
        for (queue, tokens) in left.iter().filter(|(queue, _)| **queue != MOVED) {
            for token in *tokens {
                match jobs.get_mut(token).filter(|job| job.queue == *queue && !job.is_left) {
                    Some(job) if job.taken.is_none() => job.is_left = true,
                    Some(_) => wrong.push(format!("job {token} was handed out, and is still there")),
                    None => wrong.push(format!("job {token} is left in {queue}, where nobody pushed it, or twice")),
                }
            }
        }
        if !left.is_empty() {
            // Jobs whose taker is unknown; only workers with unknown outcomes can have taken them.
            let lost = jobs.values().filter(|job| job.there.is_some() && job.taken.is_none() && !job.is_left);
            let lost: Vec<Token> = lost.map(|job| job.token).filter(|token| !moved.contains(token)).collect();
            let unknown = self.done.iter().filter(|done| done.may_have_taken()).count();
            if lost.len() + moved.len() > unknown {
                wrong
                    .push(format!("jobs {lost:?} are lost: {unknown} may have been taken by somebody who never heard"));
            }
        }
        self.judge_order(&jobs.into_values().collect::<Vec<_>>(), &mut wrong);
        wrong
    }

    /// All jobs that may have existed.
    fn pushed(&self) -> BTreeMap<Token, Job> {
        let mut jobs = BTreeMap::new();
        for done in self.done.iter().filter(|done| done.outcome != Outcome::Refused) {
            let Step::Push(queue, tokens) = &done.step else { continue };
            for token in tokens {
                let there = (done.outcome == Outcome::Pushed).then_some(done.completed);
                let job = Job { token: *token, queue, pushed: done.invoked, there, taken: None, is_left: false };
                jobs.insert(*token, job);
            }
        }
        jobs
    }

    fn judge_order(&self, jobs: &[Job], wrong: &mut Vec<String>) {
        for later in jobs {
            let Some((_, taken)) = later.taken else { continue };
            let overtaken = |job: &&Job| job.queue == later.queue && job.was_there(later.pushed, taken);
            if let Some(earlier) = jobs.iter().find(overtaken) {
                wrong.push(format!("job {} was handed out before job {}", later.token, earlier.token));
            }
        }
        for done in &self.done {
            let (Step::Take { from, wait_ms, .. }, Outcome::Took(None)) = (&done.step, &done.outcome) else { continue };
            let there =
                jobs.iter().find(|job| from.contains(&job.queue) && job.was_there(done.invoked, done.completed));
            if let Some(job) = there {
                wrong.push(format!("somebody was told that there is nothing, and job {} was there", job.token));
            }
            let waited = done.completed - done.invoked;
            if waited < wait_ms * MILLI * (1000 - EARLY_PERMILLE) / 1000 {
                wrong.push(format!("a wait of {wait_ms} ms was over after {} ms", waited / MILLI));
            }
        }
    }
}

impl Done {
    fn saw(&self) -> Option<(&'static str, &Vec<Token>)> {
        match (&self.step, &self.outcome) {
            (Step::Read(queue), Outcome::Saw(tokens)) => Some((queue, tokens)),
            _ => None,
        }
    }

    fn may_have_taken(&self) -> bool {
        matches!((&self.step, &self.outcome), (Step::Take { .. }, Outcome::Unknown))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::SECOND;

    fn take(wait_ms: u64) -> Step {
        Step::Take { from: vec![WAITING[0]], wait_ms, moves: false }
    }

    /// Pushes jobs 1 and 2 one after the other, then runs these steps one second apart, then reads the rest.
    fn judged(steps: &[(Step, Outcome)], left: &[Token]) -> String {
        let mut jobs = Jobs::default();
        let push = |token| (Step::Push(WAITING[0], vec![token]), Outcome::Pushed);
        let read = |queue, tokens: &[Token]| (Step::Read(queue), Outcome::Saw(tokens.to_vec()));
        let all = [push(1), push(2)].into_iter().chain(steps.iter().cloned());
        for (number, (step, outcome)) in all.chain([read(WAITING[0], left), read(MOVED, &[])]).enumerate() {
            let now = number as Moment * SECOND;
            let id = jobs.begin(now, step);
            jobs.end(now + SECOND / 2, id, outcome);
        }
        jobs.judge().join("; ")
    }

    fn took(token: Token) -> (Step, Outcome) {
        (take(0), Outcome::Took(Some((WAITING[0], token))))
    }

    #[test]
    fn what_may_happen_is_told_from_what_may_not() {
        assert_eq!(judged(&[took(1)], &[2]), "");
        assert_eq!(judged(&[took(1), took(2), (take(0), Outcome::Took(None))], &[]), "");
        assert_eq!(judged(&[(take(0), Outcome::Unknown)], &[2]), "");
        assert!(judged(&[took(1), took(1)], &[2]).contains("twice"));
        assert!(judged(&[took(1)], &[]).contains("lost"));
        assert!(judged(&[took(1)], &[1, 2]).contains("still there"));
        assert!(judged(&[took(3)], &[1, 2]).contains("nobody had pushed"));
        assert!(judged(&[took(2), took(1)], &[]).contains("job 2 was handed out before job 1"));
        assert!(judged(&[took(2)], &[1]).contains("job 2 was handed out before job 1"));
        assert!(judged(&[(take(0), Outcome::Took(None))], &[1, 2]).contains("there is nothing"));
        assert!(judged(&[took(1), took(2), (take(900), Outcome::Took(None))], &[]).contains("was over after"));
        let moved = (Step::Take { from: vec![WAITING[0]], wait_ms: 0, moves: true }, took(1).1);
        assert!(judged(&[moved], &[2]).contains("moved"));
    }
}
