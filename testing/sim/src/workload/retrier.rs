//! [`Retrier`]: a client that gives each write an id with KV.ONCE, and repeats it until it has a reply.
//!
//! Retriers also send copies of each other's requests: of those that are still under way, and of old ones. All copies must get the same
//! reply. At the end, each counter must equal the number of its requests, and each pushed element must be popped once or still be queued.
//!
//! Some requests increment counters under KV.ATOMIC and then fail. The totals show it if such an increment stays.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dstore_resp::Reply;

use super::caller::{Caller, Errand, refusal};
use super::recorder::Recorder;
use super::request::{encode, select};
use crate::random::Random;
use crate::time::{MILLI, Moment};

/// No other client uses this database.
pub(super) const DB: u8 = 3;
pub(super) const COUNTERS: [&str; 3] = ["counter:a", "counter:m", "counter:z"];
pub(super) const QUEUE: &str = "queue";

/// The ids with this beginning have receipts that outlast the run. All others must be swept.
pub(crate) const LASTING: &str = "lasting:";

/// Increments a declared key and an undeclared one, and then fails if it has a further argument. A script that always failed would never
/// be cached, and so would always run as a transaction with the metadata range.
const SCRIPT: &str =
    "local both = {redis.call('INCR', KEYS[1]), redis.call('INCR', ARGV[1])} assert(not ARGV[2]) return both";

/// The end of the error of a request that KV.ATOMIC has discarded.
const DISCARDED: &[u8] = b"failed, and nothing was done)";

/// A write. The numbers are positions in [`COUNTERS`].
#[derive(Clone, Copy, Debug)]
enum Write {
    Increment(usize),
    Multi([usize; 2]),
    Script([usize; 2]),
    FailingMulti([usize; 2]),
    FailingScript([usize; 2]),
    Push,
    Pop,
    /// An idempotent write, whose receipt expires at once.
    Brief(usize),
}

impl Write {
    fn draw(random: &mut Random) -> Write {
        let pair = [0, 1].map(|_| random.below(COUNTERS.len() as u64) as usize);
        let [one, _] = pair;
        let (multi, script) = (Write::Multi(pair), Write::Script(pair));
        *random.pick(&[
            Write::Increment(one),
            multi,
            multi,
            script,
            Write::FailingMulti(pair),
            Write::FailingScript(pair),
            Write::Push,
            Write::Pop,
            Write::Pop,
            Write::Brief(one),
        ])
    }

    /// The encoded commands of a copy of the request with this number.
    fn commands(self, number: usize, random: &mut Random) -> Vec<Vec<u8>> {
        let id = format!("{LASTING}{number}");
        let once = |command: &[&str]| encode(&[&["KV.ONCE", &id, "EX", "86400"], command].concat());
        let atomic = |command: &[&str]| match number % 3 {
            0 => encode(&[&["KV.ATOMIC"], command].concat()),
            1 => encode(&[&["KV.ATOMIC", "KV.ONCE", &id, "EX", "86400"], command].concat()),
            _ => once(&[&["KV.ATOMIC"], command].concat()),
        };
        match self {
            Write::FailingMulti([first, second]) => vec![
                encode(&["MULTI"]),
                atomic(&["INCR", COUNTERS[first]]),
                encode(&["INCR", COUNTERS[second]]),
                encode(&["LPOP", COUNTERS[first]]),
                encode(&["EXEC"]),
            ],
            Write::FailingScript([first, second]) => {
                vec![atomic(&["EVAL", SCRIPT, "1", COUNTERS[first], COUNTERS[second], "fail"])]
            }
            Write::Increment(counter) => vec![once(&["INCR", COUNTERS[counter]])],
            Write::Multi([first, second]) => {
                // The first copy changes the watched key, so a repeat must find the receipt in spite of a failed WATCH.
                let watch = random.one_in(3).then(|| encode(&["WATCH", *random.pick(&COUNTERS)]));
                let increments = [once(&["INCR", COUNTERS[first]]), encode(&["INCR", COUNTERS[second]])];
                watch.into_iter().chain([encode(&["MULTI"])]).chain(increments).chain([encode(&["EXEC"])]).collect()
            }
            Write::Script([first, second]) => vec![once(&["EVAL", SCRIPT, "1", COUNTERS[first], COUNTERS[second]])],
            Write::Push => vec![once(&["RPUSH", QUEUE, &id])],
            Write::Pop => vec![once(&["LPOP", QUEUE])],
            Write::Brief(counter) => {
                let key = format!("{}:brief", COUNTERS[counter]);
                vec![encode(&["KV.ONCE", &number.to_string(), "EX", "1", "SET", &key, "1"])]
            }
        }
    }
}

/// The requests of all retriers, and the effects that their replies claim.
#[derive(Debug, Default)]
pub(crate) struct Retries {
    /// Each request with its first reply. Its position is its number.
    requests: Vec<(Write, Option<Reply>)>,
    unanswered: BTreeSet<usize>,
    /// The results of the increments of each counter.
    values: [BTreeSet<i64>; COUNTERS.len()],
    /// For each element: its pushes minus its pops.
    elements: BTreeMap<Bytes, i64>,
    /// Number of replies that were compared with an earlier one.
    pub(crate) repeats: usize,
}

impl Retries {
    /// Chooses the next request: a new one, one that is under way, or any earlier one.
    fn choose(&mut self, random: &mut Random) -> usize {
        if let Some(open) = self.unanswered.last().filter(|_| random.one_in(2)) {
            return *open;
        } else if !self.requests.is_empty() && random.one_in(4) {
            return random.below(self.requests.len() as u64) as usize;
        }
        self.unanswered.insert(self.requests.len());
        self.requests.push((Write::draw(random), None));
        self.requests.len() - 1
    }

    fn note_reply(&mut self, number: usize, reply: &Reply) -> Result<(), String> {
        let (write, first) = &mut self.requests[number];
        let write = *write;
        if let Some(first) = first {
            self.repeats += 1;
            let differs = || format!("a repeat got another reply\n    {write:?} {number}: {first:?}, then {reply:?}");
            return (first == reply).then_some(()).ok_or_else(differs);
        }
        *first = Some(reply.clone());
        self.unanswered.remove(&number);
        match (write, reply) {
            (Write::Increment(counter), _) => return self.note_increment(counter, reply),
            (Write::Multi(counters) | Write::Script(counters), Reply::Array(values)) if values.len() == 2 => {
                return counters.into_iter().zip(values).try_for_each(|(it, value)| self.note_increment(it, value));
            }
            (Write::Push, Reply::Integer(_)) => {
                *self.elements.entry(format!("{LASTING}{number}").into()).or_default() += 1;
            }
            (Write::Pop, Reply::Bulk(element)) => *self.elements.entry(element.clone()).or_default() -= 1,
            (Write::FailingMulti(_) | Write::FailingScript(_), Reply::Error(text)) if text.ends_with(DISCARDED) => {}
            (Write::Pop, Reply::Null) | (Write::Brief(_), Reply::Status(_)) => {}
            _ => return Err(format!("a retrier got an invalid reply\n    {write:?} {number}: {reply:?}")),
        }
        Ok(())
    }

    fn note_increment(&mut self, counter: usize, reply: &Reply) -> Result<(), String> {
        match reply {
            Reply::Integer(value) if self.values[counter].insert(*value) => Ok(()),
            _ => Err(format!("an increment got no new value\n    {}: {reply:?}", COUNTERS[counter])),
        }
    }

    /// Compares the final counters and the final queue with the replies.
    fn check_totals(&mut self, found: &[Reply]) -> Result<(), String> {
        let [counters @ .., Reply::Array(queue)] = found else { return Err(format!("no totals: {found:?}")) };
        for ((name, values), found) in COUNTERS.iter().zip(&self.values).zip(counters) {
            if *found != Reply::Integer(values.len() as i64) {
                return Err(format!("a counter is not exact\n    {name} is {found:?} after {} requests", values.len()));
            }
        }
        for element in queue {
            let Reply::Bulk(element) = element else { return Err(format!("no element: {element:?}")) };
            *self.elements.entry(element.clone()).or_default() -= 1;
        }
        match self.elements.iter().find(|(_, balance)| **balance != 0) {
            Some((element, balance)) => Err(format!("an element is lost or doubled\n    {element:?}: {balance}")),
            None => Ok(()),
        }
    }
}

/// Whether an error leaves a request free to be sent again.
fn is_not_executed(text: &[u8]) -> bool {
    let cause = text.strip_prefix(b"EXECABORT Transaction discarded because of: ");
    let has_failed = text.ends_with(DISCARDED) && refusal(cause.unwrap_or(text)).is_none();
    !has_failed && (refusal(text).is_some() || text.starts_with(b"EXECABORT "))
}

/// The task of a retrier.
#[derive(Debug, Default)]
pub struct Retry {
    /// Whether it only reads the totals, at the end.
    is_auditor: bool,
    /// The request that it repeats until it has a reply.
    request: Option<usize>,
    /// Whether that request had its reply before this copy was sent.
    has_run: bool,
    /// Number of replies that are still due.
    owed: usize,
    is_recovering: bool,
    is_done: bool,
}

/// See [`Retry`].
pub type Retrier = Caller<Retry>;

impl Retry {
    /// The task that checks the totals.
    pub(crate) fn auditing() -> Retry {
        Retry { is_auditor: true, ..Retry::default() }
    }
}

impl Errand for Retry {
    const THINK_MEAN: Moment = 40 * MILLI;

    fn ask(&mut self, _: Moment, random: &mut Random, recorder: &mut Recorder) -> (Vec<u8>, Moment) {
        let retries = &mut recorder.retries;
        let commands = if self.is_auditor {
            let reads = COUNTERS.map(|name| encode(&["INCRBY", name, "0"]));
            [&[encode(&["MULTI"])], &reads[..], &[encode(&["LRANGE", QUEUE, "0", "-1"]), encode(&["EXEC"])]].concat()
        } else {
            let number = *self.request.get_or_insert_with(|| retries.choose(random));
            let (write, first) = &retries.requests[number];
            self.has_run = first.is_some();
            write.commands(number, random)
        };
        self.owed = 1 + commands.len();
        ([select(DB), commands.concat()].concat(), 0)
    }

    fn answered(&mut self, _: Moment, reply: &Reply, recorder: &mut Recorder) -> Result<(), String> {
        self.owed -= 1;
        match (self.request, reply) {
            // It waits for the end of an upgrade. It would change nothing, so the retrier goes on with other requests.
            (_, Reply::Error(text)) if text.starts_with(b"ERR not executed: KV.ATOMIC works once") => {
                self.request.take().into_iter().for_each(|number| _ = recorder.retries.unanswered.remove(&number));
            }
            (_, Reply::Error(text)) if is_not_executed(text) => {}
            (_, Reply::Status(_)) if self.owed > 0 => {}
            // A watched key has changed.
            (Some(_), Reply::NullArray) if !self.has_run => {}
            (Some(number), _) if self.owed == 0 => {
                (self.request, self.is_done) = (None, self.is_recovering);
                recorder.retries.note_reply(number, reply)?;
            }
            (None, Reply::Array(found)) => {
                self.is_done = true;
                recorder.retries.check_totals(found)?;
            }
            _ => return Err(format!("a retrier got an invalid reply\n    {reply:?}")),
        }
        Ok(())
    }

    fn awaits_more(&self) -> bool {
        self.owed > 0
    }

    fn recover(&mut self, _: Moment) {
        self.is_recovering = true;
    }

    fn is_done(&self) -> bool {
        self.is_done
    }

    fn may_leave(&self) -> bool {
        !self.is_auditor
    }
}
