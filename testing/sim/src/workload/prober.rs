//! [`Prober`]: a client that stays at one node during an outage, and records when and how each request is answered.

use std::collections::VecDeque;

use bytes::Bytes;
use dstore_resp::Reply;
use dstore_storage::layout::key;

use super::caller::{Caller, Errand};
use super::recorder::Recorder;
use super::request::{encode, select};
use crate::availability::{Need, Pipeline, Request};
use crate::network::Machine;
use crate::random::Random;
use crate::time::{MILLI, Moment};

/// The database of the probers.
const DB: u8 = 5;
const RANGES: u64 = 4;
const KEYS: u64 = 3 * RANGES;

/// The members of the set whose RENAME is long work.
const LARGE_SET_MEMBERS: usize = 300;
/// The length of a pipeline of [`Reach::Counts`].
const COUNTS_AT_ONCE: usize = 16;

/// What a prober asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// Any keys, DBSIZE, new scripts and changes of users.
    Everything,
    /// Only keys that are healthy. So it goes on while the others wait for a range.
    HealthyKeys,
    /// One RENAME of a large set across ranges, at this time.
    LargeSet(Moment),
    /// Many DBSIZEs, which are not judged. One soon meets a conflict, and then locks all keys, range by range.
    Counts,
}

/// The task of a prober.
#[derive(Clone, Debug)]
pub struct Probe {
    /// Its node.
    pub machine: Machine,
    reach: Reach,
    /// The index of its last pipeline in the record.
    pipeline: usize,
    /// For each reply that is due, the recorded request that it completes.
    owed: VecDeque<Option<usize>>,
    is_done: bool,
}

/// See [`Probe`].
pub type Prober = Caller<Probe>;

fn name(number: u64) -> String {
    format!("p{}:{}", number % RANGES, number / RANGES)
}

impl Probe {
    /// A task that has not begun.
    pub fn new(machine: Machine, reach: Reach) -> Probe {
        Probe { machine, reach, pipeline: 0, owed: VecDeque::new(), is_done: false }
    }

    /// The cuts between the keys of probers.
    pub(crate) fn cuts() -> impl Iterator<Item = Bytes> {
        (1..RANGES).map(|range| key::encode_prefix(DB, name(range).as_bytes()).into())
    }

    /// The keys of probers, each with its data key.
    pub(crate) fn keys() -> impl Iterator<Item = (Need, Bytes)> {
        (0..KEYS).map(|number| (Need::Key(number), key::encode(DB, name(number).as_bytes())))
    }

    fn draw(&self, keys: &[u64], random: &mut Random) -> Request {
        let numbers = [*random.pick(keys), *random.pick(keys)];
        let ([a, b], both) = (numbers.map(name), numbers.map(Need::Key).to_vec());
        let (one, token) = (both[..1].to_vec(), random.below(1 << 30));
        let (text, needs) = match random.below(if self.reach == Reach::Everything { 30 } else { 25 }) {
            0..6 => (format!("GET {a}"), one),
            6..12 => (format!("INCR {a}"), one),
            12..16 => (format!("DEL {a}"), one),
            16..19 => (format!("MGET {a} {b}"), both),
            19..22 => (format!("MSET {a} 1 {b} 1"), both),
            22..25 => (format!("MULTI; INCR {a}; INCR {b}; EXEC"), both),
            25..28 => ("DBSIZE".to_owned(), (0..KEYS).map(Need::Key).chain([Need::NoSlowRange]).collect()),
            28 => (
                format!("EVAL redis.call('mset',KEYS[1],{token},KEYS[2],1) 2 {a} {b}"),
                [both, vec![Need::Library]].concat(),
            ),
            _ => (format!("ACL SETUSER probed resetpass >{token}"), vec![Need::Library, Need::NoSlowRange]),
        };
        Request { text, needs, answered: None, error: None }
    }

    /// Encodes commands that are separated by semicolons. The last reply completes `request`.
    fn send(&mut self, text: &str, request: Option<usize>) -> Vec<u8> {
        self.owed.extend(text.matches("; ").map(|_| None).chain([request]));
        text.split("; ").flat_map(|command| encode(&Vec::from_iter(command.split(' ')))).collect()
    }

    /// Fills the large set until its time has come. Both of its names are in ranges with other keys.
    fn large_set_command(now: Moment, rename_at: Moment, random: &mut Random) -> String {
        if now >= rename_at {
            return "RENAME p2:large p3:large".to_owned();
        }
        let members = (0..LARGE_SET_MEMBERS).filter(|_| random.one_in(5)).map(|member| format!("{member:0200}"));
        format!("SADD p2:large {}", Vec::from_iter(members).join(" "))
    }
}

impl Errand for Probe {
    const THINK_MEAN: Moment = 300 * MILLI;
    const KEEPS_NODE: bool = true;

    fn ask(&mut self, now: Moment, random: &mut Random, recorder: &mut Recorder) -> (Vec<u8>, Moment) {
        let (mut bytes, record) = (select(DB), &mut recorder.availability);
        self.owed = [None].into();
        if let Reach::LargeSet(rename_at) = self.reach {
            bytes.extend(self.send(&Probe::large_set_command(now, rename_at, random), None));
            return (bytes, 0);
        } else if self.reach == Reach::Counts {
            bytes.extend(self.send(&["DBSIZE"; COUNTS_AT_ONCE].join("; "), None));
            return (bytes, 0);
        }
        let survey = record.surveys.last().filter(|_| self.reach == Reach::HealthyKeys);
        let keys =
            Vec::from_iter((0..KEYS).filter(|key| survey.is_none_or(|it| it.healthy.contains(&Need::Key(*key)))));
        let count = if keys.is_empty() { 0 } else { *random.pick(&[1, 1, 1, 2, 4]) };
        let requests = Vec::from_iter((0..count).map(|_| self.draw(&keys, random)));
        for (number, request) in requests.iter().enumerate() {
            bytes.extend(self.send(&request.text, Some(number)));
        }
        self.pipeline = record.pipelines.len();
        record.pipelines.push(Pipeline { machine: self.machine, sent: now, requests });
        (bytes, 0)
    }

    fn answered(&mut self, now: Moment, reply: &Reply, recorder: &mut Recorder) -> Result<(), String> {
        if let Some(number) = self.owed.pop_front().flatten() {
            let request = &mut recorder.availability.pipelines[self.pipeline].requests[number];
            request.answered = Some(now);
            // A revocation that skips a range is served, and says so.
            if let Reply::Error(text) = reply
                && !text.starts_with(b"ERR the change is stored")
            {
                request.error = Some(String::from_utf8_lossy(text).into_owned());
            }
        }
        Ok(())
    }

    fn awaits_more(&self) -> bool {
        !self.owed.is_empty()
    }

    fn recover(&mut self, _: Moment) {
        self.is_done = true;
    }

    fn is_done(&self) -> bool {
        self.is_done
    }

    fn may_leave(&self) -> bool {
        false
    }
}
