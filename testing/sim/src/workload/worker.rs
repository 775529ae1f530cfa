//! [`Worker`]: a client that exchanges jobs with others through lists: RPUSH, BLPOP, BLMOVE, LPOP; and through a sorted set,
//! with the token as the score: ZADD, BZPOPMIN, ZPOPMIN. Some workers send pipelines, which may also make and delete a temporary copy of the set.

use std::collections::VecDeque;

use dstore_resp::Reply;

use super::caller::{Caller, Errand, refusal};
use super::jobs::{MOVED, Outcome, SCORED, Step, WAITING};
use super::recorder::Recorder;
use super::request;
use crate::checker::Token;
use crate::random::Random;
use crate::time::{MILLI, Moment};

/// Number of steps that must succeed after the faults.
pub(super) const RECOVERY_STEPS: u32 = 3;

/// Maximum steps in a pipeline.
const PIPELINED_STEPS_MAX: u64 = 4;

/// The key of the temporary copy. Only the audit of the stored records looks at it.
const COPY: &str = "work-scored-copy";

/// The task of a worker.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Task {
    Work,
    /// Until this many steps that began after this time have succeeded.
    Recover(Moment, u32),
    /// Read the rest of these queues.
    Read(VecDeque<&'static str>),
    Rest,
}

/// The task of waiting for jobs and pushing others.
#[derive(Debug)]
pub struct Work {
    task: Task,
    /// The indexes of the steps that wait for a reply; none for a command on [`COPY`].
    asked: VecDeque<Option<usize>>,
    sends_pipelines: bool,
    /// Whether it leaves the pushing to producers.
    only_takes: bool,
}

/// See [`Work`].
pub type Worker = Caller<Work>;

impl Work {
    /// Works until the end of the faults, and a little longer.
    pub fn busy() -> Work {
        Work { task: Task::Work, asked: VecDeque::new(), sends_pipelines: false, only_takes: false }
    }

    /// The same, but only waits for the jobs of producers.
    pub fn taking() -> Work {
        Work { only_takes: true, ..Work::busy() }
    }

    /// The same work, with several steps at a time if `sends_pipelines`.
    pub fn with_pipelines(self, sends_pipelines: bool) -> Work {
        Work { sends_pipelines, ..self }
    }

    /// Reads the remaining jobs after all others are done.
    pub fn reading() -> Work {
        Work { task: Task::Read(WAITING.into_iter().chain([SCORED, MOVED]).collect()), ..Work::busy() }
    }

    fn step(&mut self, random: &mut Random, recorder: &mut Recorder) -> Step {
        if let Task::Read(queues) = &self.task {
            return Step::Read(queues.front().copied().expect("it rests behind the last"));
        }
        let queue = if random.one_in(4) { SCORED } else { *random.pick(&WAITING) };
        if !self.only_takes && random.permille(450) {
            let tokens = (0..random.between(1, 3)).map(|_| recorder.jobs.token()).collect();
            return Step::Push(queue, tokens);
        }
        let wait_ms = *random.pick(if self.only_takes { &[30, 300, 1000, 2000] } else { &[0, 30, 300, 2000] });
        let moves = random.one_in(4) && queue != SCORED;
        let from =
            if !moves && wait_ms > 0 && queue != SCORED && random.one_in(3) { WAITING.to_vec() } else { vec![queue] };
        Step::Take { from, wait_ms, moves }
    }
}

impl Errand for Work {
    fn ask(&mut self, now: Moment, random: &mut Random, recorder: &mut Recorder) -> (Vec<u8>, Moment) {
        let is_pipeline = self.sends_pipelines && self.task == Task::Work;
        let (mut requests, mut wait) = (Vec::new(), 0);
        self.asked.clear();
        let mut pushed_to = None;
        for _ in 0..if is_pipeline { random.between(1, PIPELINED_STEPS_MAX) } else { 1 } {
            // A leader fuses consecutive pushes to one queue.
            let step = match pushed_to.filter(|_| random.one_in(2)) {
                Some(queue) => Step::Push(queue, vec![recorder.jobs.token()]),
                None => self.step(random, recorder),
            };
            pushed_to = if let Step::Push(queue, _) = &step { Some(*queue) } else { None };
            wait += if let Step::Take { wait_ms, .. } = &step { wait_ms * MILLI } else { 0 };
            requests.extend(encode(&step));
            self.asked.push_back(Some(recorder.jobs.begin(now, step)));
            if is_pipeline && random.one_in(4) {
                for args in [&["COPY", SCORED, COPY, "REPLACE"][..], &["DEL", COPY]] {
                    requests.extend(request::encode(args));
                    self.asked.push_back(None);
                }
            }
        }
        (requests, wait)
    }

    fn awaits_more(&self) -> bool {
        !self.asked.is_empty()
    }

    fn answered(&mut self, now: Moment, reply: &Reply, recorder: &mut Recorder) -> Result<(), String> {
        let Some(asked) = self.asked.pop_front().flatten() else {
            return match reply {
                Reply::Integer(0 | 1) => Ok(()),
                Reply::Error(text) if refusal(text).is_some() => Ok(()),
                _ => Err(format!("a command on {COPY} was answered with {reply:?}")),
            };
        };
        let done = recorder.jobs.get(asked);
        let invoked = done.invoked;
        let outcome = outcome(&done.step, reply)
            .map_err(|what| format!("{what}: {:?} was answered with {reply:?}", done.step))?;
        if outcome == Outcome::Unknown {
            return Ok(());
        }
        let is_refused = outcome == Outcome::Refused;
        recorder.jobs.end(now, asked, outcome);
        match &mut self.task {
            _ if is_refused => {}
            Task::Recover(since, left) if invoked >= *since => {
                *left -= 1;
                if *left == 0 {
                    self.task = Task::Rest;
                }
            }
            Task::Read(queues) => {
                queues.pop_front();
                if queues.is_empty() {
                    self.task = Task::Rest;
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn recover(&mut self, now: Moment) {
        self.task = Task::Recover(now, RECOVERY_STEPS);
    }

    fn is_done(&self) -> bool {
        self.task == Task::Rest
    }

    fn may_leave(&self) -> bool {
        self.task == Task::Work
    }
}

/// A job as a member of the sorted set. Some are so long that a few jobs make it a large one, with several pages.
fn member(token: Token) -> String {
    let width = [0, 200, 200, 900][token as usize % 4];
    format!("{token:0width$}")
}

pub(super) fn encode(step: &Step) -> Vec<u8> {
    let seconds = |wait_ms: u64| format!("{}.{:03}", wait_ms / 1000, wait_ms % 1000);
    let args: Vec<String> = match step {
        Step::Push(SCORED, tokens) => {
            let pairs = tokens.iter().flat_map(|token| [token.to_string(), member(*token)]);
            ["ZADD", SCORED].map(str::to_owned).into_iter().chain(pairs).collect()
        }
        Step::Push(queue, tokens) => {
            ["RPUSH", queue].map(str::to_owned).into_iter().chain(tokens.iter().map(Token::to_string)).collect()
        }
        Step::Take { from, wait_ms: 0, .. } if from[0] == SCORED => vec!["ZPOPMIN".to_owned(), SCORED.to_owned()],
        Step::Take { from, wait_ms, .. } if from[0] == SCORED => {
            vec!["BZPOPMIN".to_owned(), SCORED.to_owned(), seconds(*wait_ms)]
        }
        // Without a timeout BLPOP would wait forever.
        Step::Take { from, wait_ms: 0, moves: false } => vec!["LPOP".to_owned(), from[0].to_owned()],
        Step::Take { from, wait_ms: 0, moves: true } => {
            ["LMOVE", from[0], MOVED, "LEFT", "RIGHT"].map(str::to_owned).to_vec()
        }
        Step::Take { from, wait_ms, moves: false } => {
            let names = from.iter().map(|queue| (*queue).to_owned());
            std::iter::once("BLPOP".to_owned()).chain(names).chain([seconds(*wait_ms)]).collect()
        }
        Step::Take { from, wait_ms, moves: true } => {
            let names = ["BLMOVE", from[0], MOVED, "LEFT", "RIGHT"].map(str::to_owned);
            names.into_iter().chain([seconds(*wait_ms)]).collect()
        }
        Step::Read(SCORED) => ["ZRANGE", SCORED, "0", "-1"].map(str::to_owned).to_vec(),
        Step::Read(queue) => ["LRANGE", queue, "0", "-1"].map(str::to_owned).to_vec(),
    };
    request::encode(&args)
}

/// The result of a step, from its reply.
pub(super) fn outcome(step: &Step, reply: &Reply) -> Result<Outcome, &'static str> {
    let token = |reply: &Reply| match reply {
        Reply::Bulk(text) => std::str::from_utf8(text).ok().and_then(|text| text.parse().ok()),
        _ => None,
    };
    match (step, reply) {
        (_, Reply::Error(text)) => {
            let certain = refusal(text).ok_or("no refusal that the store should give")?;
            Ok(if certain { Outcome::Refused } else { Outcome::Unknown })
        }
        (Step::Push(..), Reply::Integer(length)) if *length > 0 => Ok(Outcome::Pushed),
        (Step::Take { .. }, Reply::Null | Reply::NullArray) => Ok(Outcome::Took(None)),
        (Step::Take { from, wait_ms, .. }, Reply::Array(parts)) if from[0] == SCORED => {
            let job = match &parts[..] {
                [] if *wait_ms == 0 => return Ok(Outcome::Took(None)),
                [job, score] if *wait_ms == 0 && token(job) == token(score) => job,
                [Reply::Bulk(name), job, score] if token(job) == token(score) && name == SCORED => job,
                _ => return Err("no job with its score"),
            };
            token(job).map(|token| Outcome::Took(Some((SCORED, token)))).ok_or("no job")
        }
        (Step::Take { from, .. }, Reply::Array(pair)) if pair.len() == 2 => {
            let queue = from.iter().find(|queue| matches!(&pair[0], Reply::Bulk(name) if *name == queue.as_bytes()));
            let took = queue.copied().zip(token(&pair[1]));
            took.map(|took| Outcome::Took(Some(took))).ok_or("no job of these queues")
        }
        (Step::Take { from, .. }, job @ Reply::Bulk(_)) => {
            token(job).map(|token| Outcome::Took(Some((from[0], token)))).ok_or("no job")
        }
        (Step::Read(_), Reply::Array(items)) => {
            items.iter().map(token).collect::<Option<_>>().map(Outcome::Saw).ok_or("no list of jobs")
        }
        _ => Err("no answer to this"),
    }
}
