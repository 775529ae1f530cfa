//! [`Cacher`]: a client that keeps copies of what it has read, and is told when they change (CLIENT TRACKING).
//!
//! All of them count a few keys up. When the faults are over and nobody counts any more, each compares its copies with the store: a copy that
//! differs, and whose change it was never told of, is a violation. While its node is cut off, a copy may be old.
//!
//! The next change of a key hides a lost invalidation. So *roaming* cachers go on to new keys all the time, and keep their connections.

use std::collections::BTreeMap;

use dstore_resp::Reply;

use super::caller::{Caller, Errand, refusal};
use super::recorder::Recorder;
use super::request;
use crate::random::Random;
use crate::time::{Moment, SECOND};

/// The prefix of these keys.
pub(super) const PREFIX: &str = "zcopied";
/// Number of keys.
pub(super) const KEYS: u64 = 4;
/// The copies are compared so long after the last change could have begun.
const QUIET: Moment = 20 * SECOND;
/// Roaming cachers change each key for so long.
const ROAM_EVERY: Moment = SECOND / 3;

/// Reads a key that it need not declare, and asks the client's node a question if it has a second argument.
const READ: &str = "if ARGV[2] then redis.call('PUBSUB', 'NUMPAT') end return redis.call('GET', ARGV[1])";

/// The current request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Asked {
    Hello,
    Track,
    Read(u64),
    Count(u64),
    Rest,
    Compare(u64),
}

/// The task of a cacher.
#[derive(Debug)]
pub struct Cache {
    /// The copies on this connection, by key.
    copies: BTreeMap<u64, u64>,
    asked: Asked,
    /// Whether the connection was told of all changes from its beginning on.
    is_tracking: bool,
    /// Whether the client leaves out its own changes.
    without_loop: bool,
    /// From then on the copies are compared.
    compares_from: Option<Moment>,
    is_done: bool,
    roams: bool,
}

/// See [`Cache`].
pub type Cacher = Caller<Cache>;

pub(super) fn key(number: u64) -> String {
    match number / KEYS {
        0 => format!("{PREFIX}{number}"),
        round => format!("{PREFIX}{}.{round}", number % KEYS),
    }
}

impl Cache {
    /// Creates a cacher without copies.
    pub fn blank() -> Cache {
        Cache {
            copies: BTreeMap::new(),
            asked: Asked::Hello,
            is_tracking: false,
            without_loop: false,
            compares_from: None,
            is_done: false,
            roams: false,
        }
    }

    /// The same, but it roams.
    pub fn roaming() -> Cache {
        Cache { roams: true, ..Cache::blank() }
    }
}

impl Errand for Cache {
    fn connects(&mut self) {
        (self.copies, self.is_tracking, self.asked) = (BTreeMap::new(), false, Asked::Hello);
    }

    fn ask(&mut self, now: Moment, random: &mut Random, _: &mut Recorder) -> (Vec<u8>, Moment) {
        let compares = self.compares_from.is_some_and(|from| now >= from);
        let number = if self.roams { now / ROAM_EVERY } else { random.below(KEYS) };
        self.asked = match self.asked {
            Asked::Hello if !self.is_tracking => Asked::Hello,
            Asked::Track if !self.is_tracking => Asked::Track,
            _ if compares => self.copies.keys().next().map_or(Asked::Read(number), |copy| Asked::Compare(*copy)),
            // The others may still count, and it must be told.
            _ if self.compares_from.is_some() => Asked::Rest,
            _ if random.one_in(4) => Asked::Count(number),
            _ if self.roams => {
                (number..number + KEYS).find(|it| !self.copies.contains_key(it)).map_or(Asked::Rest, Asked::Read)
            }
            _ => Asked::Read(number),
        };
        let request = match self.asked {
            Asked::Hello => request::encode(&["HELLO", "3"]),
            Asked::Track => {
                self.without_loop = random.one_in(2);
                let options = ["CLIENT", "TRACKING", "ON", "NOLOOP"];
                request::encode(&options[..if self.without_loop { 4 } else { 3 }])
            }
            Asked::Read(number) if random.one_in(3) => {
                let (declared, read) = (key(random.below(KEYS)), key(number));
                let words = [if random.one_in(2) { "EVAL" } else { "EVAL_RO" }, READ, "1", &declared, &read, "ask"];
                request::encode(&words[..if random.one_in(4) { 6 } else { 5 }])
            }
            Asked::Read(number) | Asked::Compare(number) => request::encode(&["GET", &key(number)]),
            Asked::Count(number) => request::encode(&["INCR", &key(number)]),
            Asked::Rest => request::encode(&["PING"]),
        };
        (request, 0)
    }

    fn answered(&mut self, now: Moment, reply: &Reply, _: &mut Recorder) -> Result<(), String> {
        if let Reply::Error(text) = reply {
            refusal(text).ok_or_else(|| format!("a cacher was answered with {reply:?}"))?;
            return Ok(());
        }
        let value = match reply {
            Reply::Bulk(text) => std::str::from_utf8(text).ok().and_then(|text| text.parse().ok()),
            Reply::Integer(count) => u64::try_from(*count).ok(),
            _ => None,
        };
        match self.asked {
            Asked::Hello => self.asked = Asked::Track,
            Asked::Track => (self.is_tracking, self.asked) = (true, Asked::Read(0)),
            Asked::Read(number) => _ = self.copies.insert(number, value.unwrap_or(0)),
            // If it does not want to be told of its own changes, it has to drop its copies itself.
            Asked::Count(number) if self.without_loop => _ = self.copies.remove(&number),
            Asked::Count(_) | Asked::Rest => {}
            Asked::Compare(number) => {
                let (copy, value) = (self.copies.remove(&number), value.unwrap_or(0));
                if copy.is_some_and(|copy| copy != value) {
                    return Err(format!("a client was never told that {} is {value}: it has {copy:?}", key(number)));
                }
                self.is_done = self.copies.is_empty() && self.compares_from.is_some_and(|from| now >= from);
            }
        }
        Ok(())
    }

    fn told(&mut self, message: &Reply) -> bool {
        let Reply::Push(parts) = message else { return false };
        match &parts[..] {
            [_, Reply::Array(keys)] => {
                let name =
                    |reply: &Reply| if let Reply::Bulk(name) = reply { name.clone() } else { Default::default() };
                let keys: Vec<_> = keys.iter().map(name).collect();
                self.copies.retain(|number, _| !keys.iter().any(|name| *name == key(*number)));
            }
            _ => self.copies.clear(),
        }
        true
    }

    fn recover(&mut self, now: Moment) {
        self.compares_from = Some(now + if self.roams { QUIET / 2 } else { QUIET });
    }

    fn is_done(&self) -> bool {
        self.is_done
    }

    fn may_leave(&self) -> bool {
        self.compares_from.is_none() && !self.roams
    }
}
