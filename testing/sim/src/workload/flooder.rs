//! [`Flooder`]: a client that writes more to a cache database than its quota allows, under changing policies.
//!
//! Its own keys may vanish at any time. The other clients' checks show that theirs do not, and the audit that eviction keeps the counts
//! right. When the faults are over, the database must shrink to its limit.

use dstore_resp::Reply;

use super::caller::{Caller, Errand, refusal};
use super::recorder::Recorder;
use super::request::{encode, select};
use crate::random::Random;
use crate::time::Moment;

/// No other client uses this database.
pub(crate) const DB: u8 = 13;
/// Each write has a key of each group.
pub(super) const GROUPS: [&str; 3] = ["cold:", "page:", "user:"];

const KEYS_IN_GROUP: u64 = 40;
const VALUE_BYTES: usize = 100;
const LIMIT_BYTES: usize = 10_000;
/// What a key counts at least, besides its value.
const OVERHEAD_BYTES: usize = 80;

const POLICIES: [&str; 6] =
    ["allkeys-lru", "allkeys-lfu", "allkeys-random", "allkeys-random", "volatile-ttl", "volatile-lru"];

#[derive(Clone, Debug, Default, PartialEq, Eq)]
enum Asked {
    #[default]
    Quota,
    Write,
    /// The values of these keys.
    Read(Vec<String>),
    Size,
    /// Deletes all keys, so that the expiry index ends up empty.
    Removal,
}

/// The task of a flooder.
#[derive(Debug, Default)]
pub struct Flood {
    asked: Asked,
    /// Number of replies that are still due.
    owed: usize,
    has_quota: bool,
    is_recovering: bool,
    has_shrunk: bool,
    is_done: bool,
}

/// See [`Flood`].
pub type Flooder = Caller<Flood>;

/// The only value that a key ever has.
fn value(name: &str) -> String {
    format!("{name:.<VALUE_BYTES$}")
}

impl Flood {
    /// Only deletes all keys. A write that its flooder gave up may take effect after the others have done that.
    pub fn removing() -> Flood {
        Flood { has_quota: true, is_recovering: true, has_shrunk: true, ..Flood::default() }
    }

    fn draw(&self, random: &mut Random) -> (Asked, Vec<Vec<u8>>) {
        let names = GROUPS.map(|group| format!("{group}{}", random.below(KEYS_IN_GROUP)));
        match random.below(64) {
            drawn if !self.has_quota || (drawn == 0 && !self.is_recovering) => {
                let (quota, samples) =
                    (format!("{DB} {LIMIT_BYTES} {}", random.pick(&POLICIES)), *random.pick(&["1", "5"]));
                (Asked::Quota, vec![encode(&["CONFIG", "SET", "maxmemory-db", &quota, "maxmemory-samples", samples])])
            }
            _ if self.has_shrunk => {
                let all =
                    GROUPS.iter().flat_map(|group| (0..KEYS_IN_GROUP).map(move |number| format!("{group}{number}")));
                (Asked::Removal, vec![encode(&Vec::from_iter(["DEL".to_owned()].into_iter().chain(all)))])
            }
            _ if self.is_recovering => (Asked::Size, vec![encode(&["DBSIZE"])]),
            1..12 => (Asked::Read(names.to_vec()), vec![encode(&["MGET", &names[0], &names[1], &names[2]])]),
            _ => {
                let sets = names.iter().map(|name| encode(&["SET", name, &value(name), "EX", "100000"]));
                (Asked::Write, [encode(&["MULTI"])].into_iter().chain(sets).chain([encode(&["EXEC"])]).collect())
            }
        }
    }
}

impl Errand for Flood {
    fn ask(&mut self, _: Moment, random: &mut Random, _: &mut Recorder) -> (Vec<u8>, Moment) {
        let (asked, requests) = self.draw(random);
        (self.asked, self.owed) = (asked, 1 + requests.len());
        ([select(DB), requests.concat()].concat(), 0)
    }

    fn answered(&mut self, _: Moment, reply: &Reply, _: &mut Recorder) -> Result<(), String> {
        self.owed -= 1;
        match (&self.asked, reply) {
            (_, Reply::Error(text)) if refusal(text).is_some() || text.starts_with(b"EXECABORT ") => {}
            (_, Reply::Status(_)) if self.owed > 0 => {}
            (Asked::Quota, Reply::Status(_)) => self.has_quota = true,
            (Asked::Write, Reply::Array(replies)) if replies.iter().all(|it| matches!(it, Reply::Status(_))) => {}
            (Asked::Read(names), Reply::Array(values))
                if names
                    .iter()
                    .zip(values)
                    .all(|(name, it)| *it == Reply::Null || *it == Reply::Bulk(value(name).into())) => {}
            (Asked::Size, Reply::Integer(keys)) => {
                self.has_shrunk = *keys as usize * (VALUE_BYTES + OVERHEAD_BYTES) <= LIMIT_BYTES
            }
            (Asked::Removal, Reply::Integer(_)) => self.is_done = true,
            _ => return Err(format!("a flooder got an invalid reply\n    {:?}: {reply:?}", self.asked)),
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
        !self.is_recovering
    }
}
