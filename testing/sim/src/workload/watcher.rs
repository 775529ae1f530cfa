//! [`Watcher`]: a client that writes keys with a prefix and follows them by KV.WATCH.

use dstore_resp::Reply;

use super::caller::{Caller, Errand, refusal};
use super::recorder::Recorder;
use super::request;
use super::sightings::Written;
use crate::checker::Token;
use crate::random::Random;
use crate::time::{MILLI, Moment};

/// The prefix of these keys.
pub(super) const PREFIX: &str = "watched";
/// Number of these keys.
pub(super) const KEYS: u64 = 4;

pub(super) fn key(number: u64) -> String {
    format!("{PREFIX}{number}")
}

/// The current request of a watcher.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Asked {
    Begin,
    Write(Token),
    /// Follows changes: when it was sent, and the maximum number of changes.
    Follow(Moment, u64),
}

/// The task of a watcher.
#[derive(Debug)]
pub struct Watch {
    /// Its index among all watchers.
    place: Option<usize>,
    version: Option<u64>,
    asked: Asked,
    /// The last acknowledged write of this connection.
    last_written: Option<Token>,
    /// Whether it writes no more; it rests once it has seen everything.
    is_ending: bool,
    /// Number of its requests since then.
    last_requests: u64,
    is_done: bool,
}

/// See [`Watch`].
pub type Watcher = Caller<Watch>;

impl Watch {
    /// Creates a watcher without observations.
    pub fn blank() -> Watch {
        Watch {
            place: None,
            version: None,
            asked: Asked::Begin,
            last_written: None,
            is_ending: false,
            last_requests: 0,
            is_done: false,
        }
    }
}

impl Errand for Watch {
    fn connects(&mut self) {
        self.last_written = None;
    }

    fn ask(&mut self, now: Moment, random: &mut Random, recorder: &mut Recorder) -> (Vec<u8>, Moment) {
        let sightings = &mut recorder.sightings;
        self.place.get_or_insert_with(|| sightings.add_watcher());
        let Some(version) = self.version else {
            self.asked = Asked::Begin;
            return (request::encode(&["KV.WATCH", PREFIX]), 0);
        };
        if !self.is_ending && random.one_in(2) {
            let token = sightings.write(now);
            self.asked = Asked::Write(token);
            sightings.note_order(self.last_written, token);
            let set = request::encode(&["SET", &key(random.below(KEYS)), &token.to_string()]);
            // A script that names no key runs as a transaction.
            return (if sightings.has_cuts && random.one_in(3) { request::by_script(&set) } else { set }, 0);
        }
        let wait_ms = if self.is_ending { 0 } else { *random.pick(&[0, 30, 300]) };
        self.last_requests += u64::from(self.is_ending);
        // Hundreds of changes may be left, and a request to slow remote ranges takes a second.
        let count = random.between(1, 9) * (1 + self.last_requests / 4);
        self.asked = Asked::Follow(now, count);
        let (from, count) = (version.to_string(), count.to_string());
        let mut args = vec!["KV.WATCH", PREFIX, "FROM", &from, "COUNT", &count];
        let block = wait_ms.to_string();
        if wait_ms > 0 {
            args.extend(["BLOCK", &block]);
        }
        (request::encode(&args), wait_ms * MILLI)
    }

    fn answered(&mut self, now: Moment, reply: &Reply, recorder: &mut Recorder) -> Result<(), String> {
        let sightings = &mut recorder.sightings;
        let place = self.place.ok_or("an answer before any question")?;
        let wrong = || format!("{reply:?} is no answer of KV.WATCH");
        match (self.asked, reply) {
            (_, Reply::Error(text)) => {
                let certain = refusal(text).ok_or_else(|| format!("a watcher was answered with {reply:?}"))?;
                if let Asked::Write(token) = self.asked
                    && certain
                {
                    sightings.settle(token, Written::Refused);
                }
            }
            (Asked::Write(token), Reply::Status(_) | Reply::Simple(_)) => {
                sightings.settle(token, Written::Acknowledged(now));
                self.last_written = Some(token);
            }
            (Asked::Begin | Asked::Follow(..), Reply::Array(parts)) => {
                let [version, Reply::Array(changes)] = &parts[..] else { return Err(wrong()) };
                let version: u64 = number(version).ok_or_else(wrong)?;
                let seen = sightings.seen_by(place);
                for change in changes {
                    let Reply::Array(parts) = change else { return Err(wrong()) };
                    let [at, _, _, value] = &parts[..] else { return Err(wrong()) };
                    let (at, token) = number(at).zip(number(value)).ok_or_else(wrong)?;
                    seen.told.push((at, token));
                }
                self.version = Some(version);
                match self.asked {
                    // A write that began before this may have a lower version.
                    Asked::Begin => seen.since = Some(now),
                    Asked::Follow(at, count) if (changes.len() as u64) < count => {
                        seen.level = at;
                        self.is_done = self.is_ending;
                    }
                    _ => {}
                }
            }
            (Asked::Follow(at, _), Reply::Null | Reply::NullArray) => sightings.seen_by(place).level = at,
            _ => return Err(wrong()),
        }
        Ok(())
    }

    fn recover(&mut self, _: Moment) {
        self.is_ending = true;
    }

    fn is_done(&self) -> bool {
        self.is_done
    }

    fn may_leave(&self) -> bool {
        !self.is_ending
    }
}

fn number(reply: &Reply) -> Option<u64> {
    match reply {
        Reply::Bulk(text) => std::str::from_utf8(text).ok()?.parse().ok(),
        _ => None,
    }
}
