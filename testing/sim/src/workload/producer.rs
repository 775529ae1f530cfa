//! [`Producer`]: a client that pushes jobs to queues in several ranges, for workers that wait there.
//!
//! It uses plain commands, pipelines, MULTIs and scripts. So batches serve blocked clients between their commands, and the queues are hot
//! keys with a home. [`Jobs`](super::Jobs) checks that each job is delivered once.

use std::collections::VecDeque;

use dstore_resp::Reply;

use super::caller::{Caller, Errand, refusal};
use super::jobs::{Outcome, SCORED, Step, WAITING};
use super::recorder::Recorder;
use super::request::encode;
use super::worker::{self, RECOVERY_STEPS};
use crate::random::Random;
use crate::time::{MILLI, Moment};

/// Pushes one job to each of two queues, whether or not they are declared as keys.
const PUSH_BOTH: &str = "return {redis.call('RPUSH', ARGV[1], ARGV[2]), redis.call('RPUSH', ARGV[3], ARGV[4])}";

/// What a reply is about. Steps are named by their index.
#[derive(Debug)]
enum Owed {
    /// MULTI, or a queued command.
    Receipt,
    One(usize),
    /// EXEC or a script.
    All(Vec<usize>),
}

/// The task of a producer.
#[derive(Debug, Default)]
pub struct Produce {
    owed: VecDeque<Owed>,
    /// Set after the faults: their end, and the number of later steps that must still succeed.
    recovery: Option<(Moment, u32)>,
}

/// See [`Produce`].
pub type Producer = Caller<Produce>;

/// Steps that alternate between the queues. Some compete with the workers for a job that was just pushed.
fn draw_steps(count: u64, random: &mut Random, recorder: &mut Recorder) -> Vec<Step> {
    let first = random.below(2);
    let step = |at| {
        let queue = if random.one_in(6) { SCORED } else { WAITING[(first + at) as usize % WAITING.len()] };
        if at >= 2 && random.one_in(2) {
            Step::Take { from: vec![queue], wait_ms: 0, moves: false }
        } else {
            Step::Push(queue, vec![recorder.jobs.token()])
        }
    };
    (0..count).map(step).collect()
}

impl Produce {
    fn ask_by_script(&mut self, now: Moment, random: &mut Random, recorder: &mut Recorder) -> Vec<u8> {
        let declared = &WAITING[random.below(3) as usize..];
        let mut args = vec!["EVAL".to_owned(), PUSH_BOTH.to_owned(), declared.len().to_string()];
        args.extend(declared.iter().map(|queue| (*queue).to_owned()));
        let mut ids = Vec::new();
        for queue in WAITING {
            let token = recorder.jobs.token();
            args.extend([queue.to_owned(), token.to_string()]);
            ids.push(recorder.jobs.begin(now, Step::Push(queue, vec![token])));
        }
        self.owed = [Owed::All(ids)].into();
        encode(&args)
    }

    fn end_step(&mut self, now: Moment, id: usize, reply: &Reply, recorder: &mut Recorder) -> Result<(), String> {
        let done = recorder.jobs.get(id);
        let outcome = match reply {
            Reply::Error(text) if text.starts_with(b"EXECABORT ") => Outcome::Refused,
            _ => worker::outcome(&done.step, reply)
                .map_err(|what| format!("{what}: {:?} was answered with {reply:?}", done.step))?,
        };
        if outcome == Outcome::Unknown {
            return Ok(());
        }
        if let Some((since, left)) = &mut self.recovery
            && done.invoked >= *since
            && outcome != Outcome::Refused
        {
            *left = left.saturating_sub(1);
        }
        recorder.jobs.end(now, id, outcome);
        Ok(())
    }
}

impl Errand for Produce {
    /// Producers are slower than workers, so that the queues are mostly empty.
    const THINK_MEAN: Moment = 200 * MILLI;

    fn ask(&mut self, now: Moment, random: &mut Random, recorder: &mut Recorder) -> (Vec<u8>, Moment) {
        let (count, is_block) = match random.below(4) {
            0 => return (self.ask_by_script(now, random, recorder), 0),
            1 => (1, false),
            2 => (random.between(3, 5), false),
            _ => (random.between(2, 3), true),
        };
        let steps = draw_steps(count, random, recorder);
        let commands = Vec::from_iter(steps.iter().flat_map(worker::encode));
        let ids = steps.into_iter().map(|step| recorder.jobs.begin(now, step));
        if !is_block {
            self.owed = ids.map(Owed::One).collect();
            return (commands, 0);
        }
        self.owed = (0..=count).map(|_| Owed::Receipt).chain([Owed::All(ids.collect())]).collect();
        ([encode(&["MULTI"]), commands, encode(&["EXEC"])].concat(), 0)
    }

    fn answered(&mut self, now: Moment, reply: &Reply, recorder: &mut Recorder) -> Result<(), String> {
        match (self.owed.pop_front(), reply) {
            (Some(Owed::Receipt), Reply::Status(_)) => Ok(()),
            (Some(Owed::Receipt), Reply::Error(text)) if refusal(text).is_some() => Ok(()),
            (Some(Owed::One(id)), _) => self.end_step(now, id, reply, recorder),
            (Some(Owed::All(ids)), Reply::Error(_)) => {
                ids.into_iter().try_for_each(|id| self.end_step(now, id, reply, recorder))
            }
            (Some(Owed::All(ids)), Reply::Array(replies)) if replies.len() == ids.len() => {
                ids.into_iter().zip(replies).try_for_each(|(id, reply)| self.end_step(now, id, reply, recorder))
            }
            (owed, _) => Err(format!("a producer got an invalid reply\n    {owed:?}: {reply:?}")),
        }
    }

    fn awaits_more(&self) -> bool {
        !self.owed.is_empty()
    }

    fn recover(&mut self, now: Moment) {
        self.recovery = Some((now, RECOVERY_STEPS));
    }

    fn is_done(&self) -> bool {
        matches!(self.recovery, Some((_, 0))) && self.owed.is_empty()
    }

    fn may_leave(&self) -> bool {
        self.recovery.is_none()
    }
}
