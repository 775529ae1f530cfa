//! [`Trimmer`]: a client that removes members of a sorted set in bulk, and adds them again while the sweep deletes their records.
//!
//! The members are numbers, in *stripes*. A string, the *map*, says which stripes the set has. One MULTI reads both and changes both, so they
//! must agree whatever became of earlier requests. SWAPDB rewrites both elsewhere.
//!
//! A hash has the same members. Its pages split and merge with each change, and some of its values are too long for a page.
//!
//! Each change also replaces the elements of a list, and the pending entries of a stream. That leaves dead spans in both.

use std::ops::Range;

use dstore_resp::Reply;

use super::caller::{Caller, Errand, refusal};
use super::recorder::Recorder;
use super::request::{encode, select};
use crate::random::Random;
use crate::time::Moment;

/// No other client uses this database or the next.
pub(super) const DB: u8 = 9;
pub(super) const MAP: &str = "map";
pub(super) const SET: &str = "scores";
const HASH: &str = "values";
const LIST: &str = "queue";
const STREAM: &str = "stream";

/// A removal of so many nodes or pending entries leaves them to the sweep.
const BACKLOG: usize = 20;
/// Two such elements do not share a node.
const ELEMENT_BYTES: usize = 260;
/// The replies of a MULTI without changes.
const LOOKS: usize = 5;

const STRIPES: u64 = 6;
/// Four stripes are enough for a removal to leave pages to the sweep.
const STRIPE_MEMBERS: u64 = 80;

/// The task of a trimmer.
#[derive(Debug, Default)]
pub struct Trim {
    /// Number of replies that are still due.
    owed: usize,
    /// Whether the set was mostly full at the last look.
    is_full: bool,
    is_recovering: bool,
    is_done: bool,
}

/// See [`Trim`].
pub type Trimmer = Caller<Trim>;

/// The request that adds these stripes to the hash, or removes them.
fn change_hash(stripes: Range<u64>, adds: bool, random: &mut Random) -> Vec<u8> {
    let mut words = vec![if adds { "HSET" } else { "HDEL" }.to_owned(), HASH.to_owned()];
    for member in stripes.start * STRIPE_MEMBERS..stripes.end * STRIPE_MEMBERS {
        words.push(member.to_string());
        words.extend(adds.then(|| "v".repeat(if random.one_in(100) { 200 } else { 1 })));
    }
    encode(&words)
}

/// The requests that add or remove these stripes.
fn change(stripes: Range<u64>, adds: bool) -> [Vec<u8>; 2] {
    let members = stripes.start * STRIPE_MEMBERS..stripes.end * STRIPE_MEMBERS;
    let of_set = if adds {
        let pairs = members.flat_map(|member| [member.to_string(), member.to_string()]);
        encode(&Vec::from_iter(["ZADD", SET].map(str::to_owned).into_iter().chain(pairs)))
    } else {
        encode(&["ZREMRANGEBYSCORE", SET, &members.start.to_string(), &format!("({}", members.end)])
    };
    let signs: String = stripes.clone().map(|_| if adds { '+' } else { '-' }).collect();
    [of_set, encode(&["SETRANGE", MAP, &stripes.start.to_string(), &signs])]
}

/// The requests that replace the backlogs of the list and the stream. The last two read them.
fn replace_backlogs(random: &mut Random) -> Vec<Vec<u8>> {
    let element = format!("{:0ELEMENT_BYTES$}", random.below(1 << 30));
    let (push, first, last) =
        if random.one_in(2) { ("LPUSH", 0, BACKLOG as i64 - 1) } else { ("RPUSH", -(BACKLOG as i64), -1) };
    let mut lines =
        vec![format!("{push} {LIST}{}", format!(" {element}").repeat(BACKLOG)), format!("LTRIM {LIST} {first} {last}")];
    lines.extend(vec![format!("XADD {STREAM} MAXLEN {BACKLOG} * a b"); BACKLOG]);
    lines.extend([
        format!("XGROUP DESTROY {STREAM} g"),
        format!("XGROUP CREATE {STREAM} g 0"),
        format!("XREADGROUP GROUP g gone STREAMS {STREAM} >"),
        format!("XGROUP DELCONSUMER {STREAM} g gone"),
        format!("XGROUP SETID {STREAM} g 0"),
        format!("XREADGROUP GROUP g stays COUNT {} CLAIM 0 STREAMS {STREAM} >", BACKLOG - 1),
        format!("SORT_RO {LIST} ALPHA"),
        format!("XPENDING {STREAM} g - + 100"),
    ]);
    lines.iter().map(|line| encode(&Vec::from_iter(line.split(' ')))).collect()
}

/// Checks the last replies of a MULTI that has replaced the backlogs.
fn check_backlogs(changes: &[Reply]) -> Result<(), &'static str> {
    let [.., Reply::Array(elements), Reply::Array(pending)] = changes else { return Ok(()) };
    let is_new = elements.len() == BACKLOG && elements.iter().all(|element| *element == elements[0]);
    if is_new && pending.len() == BACKLOG - 1 { Ok(()) } else { Err("a backlog shows what was removed") }
}

/// Compares the map with the size of a collection and one member of each stripe. Returns the number of stripes.
fn check(map: &Reply, replies: &[Reply]) -> Result<u64, &'static str> {
    let [Reply::Integer(size), Reply::Array(scores), changes @ ..] = replies else {
        return Err("a trimmer got an invalid reply");
    };
    let has = |stripe: usize| matches!(map, Reply::Bulk(signs) if signs.get(stripe) == Some(&b'+'));
    let expected: Vec<bool> = (0..STRIPES as usize).map(has).collect();
    let stripes = expected.iter().filter(|has| **has).count() as u64;
    if changes.iter().any(|reply| matches!(reply, Reply::Error(_))) {
        Err("a trimmer's change has failed")
    } else if *size as u64 != stripes * STRIPE_MEMBERS {
        Err("a collection has the wrong size")
    } else if scores.iter().map(|score| *score != Reply::Null).ne(expected) {
        Err("a collection has lost a member, or has one that was removed")
    } else {
        Ok(stripes)
    }
}

impl Errand for Trim {
    fn ask(&mut self, _: Moment, random: &mut Random, _: &mut Recorder) -> (Vec<u8>, Moment) {
        let samples = (0..STRIPES).map(|stripe| (stripe * STRIPE_MEMBERS + random.below(STRIPE_MEMBERS)).to_string());
        let samples = Vec::from_iter(samples);
        let look_up = |words: [&str; 2]| encode(&[&words.map(str::to_owned), &samples[..]].concat());
        let mut requests = vec![select(DB), encode(&["MULTI"]), encode(&["GET", MAP])];
        requests.extend([encode(&["ZCARD", SET]), look_up(["ZMSCORE", SET])]);
        requests.extend([encode(&["HLEN", HASH]), look_up(["HMGET", HASH])]);
        match random.below(32) {
            _ if self.is_recovering => {}
            0 => requests.push(encode(&["SWAPDB", &DB.to_string(), &(DB + 1).to_string()])),
            1..8 => {
                let stripes = random.below(2)..STRIPES - random.below(2);
                requests.extend(change(stripes.clone(), !self.is_full));
                requests.push(change_hash(stripes, !self.is_full, random));
                requests.extend(replace_backlogs(random));
            }
            _ => {}
        }
        requests.push(encode(&["EXEC"]));
        self.owed = requests.len();
        (requests.concat(), 0)
    }

    fn answered(&mut self, _: Moment, reply: &Reply, _: &mut Recorder) -> Result<(), String> {
        self.owed -= 1;
        let stripes = match reply {
            Reply::Error(text) if refusal(text).is_some() || text.starts_with(b"EXECABORT ") => return Ok(()),
            Reply::Status(_) if self.owed > 0 => return Ok(()),
            Reply::Array(replies) if replies.len() >= LOOKS => check_backlogs(&replies[LOOKS..])
                .and(check(&replies[0], &replies[1..]))
                .and(check(&replies[0], &replies[3..])),
            _ => Err("a trimmer got an invalid reply"),
        };
        // The first line names the failure for the shrinker.
        self.is_full = stripes.map_err(|what| format!("{what}\n    {reply:?}"))? > STRIPES / 2;
        self.is_done = self.is_recovering;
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
        !self.is_recovering
    }
}
