//! [`Contender`]: a client that competes with others by the commands of Redis 8: for a lock, for the entries of a stream, and for tickets.
//!
//! Some take the lock in a long function, which others kill. They also turn `keymiss` on and off, and must never hear it for the stream.

use std::collections::BTreeSet;

use dstore_resp::Reply;

use super::caller::{Caller, Errand, refusal};
use super::recorder::Recorder;
use super::request::{encode, select};
use super::tenures::{Tenures, Verdict};
use crate::random::Random;
use crate::time::Moment;

/// No other client uses this database.
pub(super) const DB: u8 = 12;
pub(super) const KEYS: [&str; 3] = ["lock", "queue", "tickets"];

/// Runs the command in its arguments, and then long enough to leave the loop of a node with small portions.
/// It is a function, because SCRIPT KILL would also end the scripts of other clients.
const LIBRARY: &str = "#!lua name=contest\nredis.register_function('slowly', function(_, args) \
    local reply = redis.call(unpack(args)) for _ = 1, 20000 do end return reply end)";

const INVALID: &str = "a contender got an invalid reply";

/// What all contenders know.
#[derive(Debug, Default)]
pub(super) struct Contest {
    lock: Tenures,
    queue: Tenures,
    /// Whether the stream exists. It is never deleted, and not read before.
    has_queue: bool,
    has_library: bool,
    /// The token and the delivered entry that were seen last. All go for these, so that their requests meet.
    holder: Option<String>,
    delivered: Option<String>,
    tickets: BTreeSet<i64>,
    /// The requests for a ticket that may have run.
    ticket_requests: i64,
}

#[derive(Debug, Default)]
enum Step {
    #[default]
    CreateQueue,
    LoadLibrary,
    /// Replaces the lock's token. None stands for a free lock.
    Swap(Option<String>, Option<String>),
    ReadLock,
    Add,
    Claim,
    Acknowledge(String),
    ReadQueue,
    DrawTicket,
    Kill,
    /// Its reply proves nothing.
    Other,
}

/// The task of a contender.
#[derive(Debug, Default)]
pub struct Contend {
    step: Step,
    asked: Moment,
    /// Whether the first requests of a connection still await the reply to SELECT, their last.
    is_greeting: bool,
    /// Whether the connection speaks RESP3. A node that doubts its users may refuse HELLO, and accept the next request.
    has_said_hello: bool,
    awaits_select: bool,
    has_heard_miss: bool,
    is_recovering: bool,
    is_done: bool,
}

/// See [`Contend`].
pub type Contender = Caller<Contend>;

fn request(line: &str) -> Vec<u8> {
    encode(&Vec::from_iter(line.split(' ')))
}

/// The tokens or the ids of entries in a reply. Only these have a hyphen.
fn items(reply: &Reply) -> Vec<String> {
    match reply {
        Reply::Bulk(text) if text.contains(&b'-') => vec![String::from_utf8_lossy(text).into_owned()],
        Reply::Array(parts) => parts.iter().flat_map(items).collect(),
        Reply::Map(pairs) => pairs.iter().flat_map(|(_, part)| items(part)).collect(),
        _ => Vec::new(),
    }
}

impl Contest {
    fn draw(&mut self, random: &mut Random, is_recovering: bool) -> (Step, Vec<u8>) {
        let (step, line) = match (random.below(64), self.delivered.clone()) {
            _ if !self.has_queue => (Step::CreateQueue, "XGROUP CREATE queue group 0 MKSTREAM".to_owned()),
            _ if !self.has_library => return (Step::LoadLibrary, encode(&["FUNCTION", "LOAD", "REPLACE", LIBRARY])),
            (0..8, _) => (Step::ReadLock, "MGET lock queue vacant".to_owned()),
            (drawn, _) if drawn < 10 || is_recovering => (Step::ReadQueue, "XRANGE queue - +".to_owned()),
            (10..26, _) => return self.draw_swap(random),
            (26..32, _) => (Step::Kill, "FUNCTION KILL".to_owned()),
            (32..36, _) => {
                self.ticket_requests += 1;
                (Step::DrawTicket, "INCREX tickets".to_owned())
            }
            (36, _) => (Step::Other, format!("CONFIG SET notify-keyspace-events {}", random.pick(&["Km", "Km", ""]))),
            (37..43, _) => (Step::Add, "XADD queue * job x".to_owned()),
            (43..46, Some(id)) => (Step::Other, format!("XNACK queue group FAIL IDS 1 {id}")),
            (46..60, Some(id)) => {
                self.queue.begin_removal(&id);
                let line = match random.one_in(4) {
                    true => format!("XDELEX queue DELREF IDS 1 {id}"),
                    false => format!("XACKDEL queue group DELREF IDS 1 {id}"),
                };
                (Step::Acknowledge(id), line)
            }
            _ => (Step::Claim, format!("XREADGROUP GROUP group {} COUNT 1 CLAIM 100 STREAMS queue >", random.below(3))),
        };
        (step, request(&line))
    }

    fn draw_swap(&mut self, random: &mut Random) -> (Step, Vec<u8>) {
        let token = format!("token-{}", random.number());
        let (line, new) = match &self.holder {
            None => (format!("SET lock {token} NX"), Some(token)),
            Some(old) if random.one_in(4) => (format!("DELEX lock IFEQ {old}"), None),
            Some(old) => (format!("SET lock {token} IFEQ {old}"), Some(token)),
        };
        self.holder.iter().for_each(|old| self.lock.begin_removal(old));
        let script: &[&str] = match random.below(6) {
            0 => &["FCALL", "slowly", "1", "lock"],
            1 => &["FCALL", "slowly", "2", "lock", "tickets"],
            _ => &[],
        };
        (Step::Swap(self.holder.clone(), new), encode(&Vec::from_iter(script.iter().copied().chain(line.split(' ')))))
    }

    /// A step has certainly changed nothing.
    fn failed(&mut self, now: Moment, step: &Step) -> Verdict {
        self.ticket_requests -= i64::from(matches!(step, Step::DrawTicket));
        match step {
            Step::Swap(old, new) => self.swapped(now, old, new, false),
            Step::Acknowledge(id) => self.queue.removed(now, id, false),
            _ => Ok(()),
        }
    }

    fn swapped(&mut self, now: Moment, old: &Option<String>, new: &Option<String>, has_succeeded: bool) -> Verdict {
        if has_succeeded {
            self.holder.clone_from(new);
        }
        old.iter().try_for_each(|old| self.lock.removed(now, old, has_succeeded))?;
        new.iter().try_for_each(|new| self.lock.created(now, new, has_succeeded))
    }

    fn judge(&mut self, asked: Moment, now: Moment, step: &Step, reply: &Reply) -> Verdict {
        let found = items(reply);
        match (step, reply) {
            (Step::Kill, _) => {}
            (Step::LoadLibrary, Reply::Bulk(_)) => self.has_library = true,
            (Step::CreateQueue, Reply::Status(_)) => self.has_queue = true,
            (Step::CreateQueue, Reply::Error(text)) if text.starts_with(b"BUSYGROUP") => self.has_queue = true,
            (Step::Swap(..), Reply::Error(text)) if text.starts_with(b"ERR Script killed") => self.failed(now, step)?,
            (_, Reply::Error(text)) => {
                return if refusal(text).ok_or(INVALID)? { self.failed(now, step) } else { Ok(()) };
            }
            (Step::Swap(old, new), Reply::Status(_) | Reply::Integer(1)) => self.swapped(now, old, new, true)?,
            (Step::Swap(..), Reply::Null | Reply::Integer(0)) => self.failed(now, step)?,
            (Step::ReadLock, Reply::Array(_)) => {
                self.holder = found.first().cloned();
                self.lock.found_all(asked, now, &found)?;
            }
            (Step::Add, Reply::Bulk(_)) => self.queue.found_some(asked, now, &found)?,
            (Step::Claim, Reply::Map(_) | Reply::Null) => {
                self.delivered = found.first().cloned();
                self.queue.found_some(asked, now, &found)?;
            }
            (Step::Acknowledge(id), Reply::Array(codes)) => {
                self.delivered.take_if(|delivered| delivered == id);
                self.queue.removed(now, id, codes[..] == [Reply::Integer(1)])?;
            }
            (Step::ReadQueue, Reply::Array(_)) => self.queue.found_all(asked, now, &found)?,
            (Step::DrawTicket, Reply::Array(numbers)) => match numbers.first() {
                Some(&Reply::Integer(ticket)) if ticket <= self.ticket_requests && self.tickets.insert(ticket) => {}
                _ => return Err("a ticket was given twice, or skipped"),
            },
            (Step::Other, _) => {}
            _ => return Err(INVALID),
        }
        Ok(())
    }
}

impl Errand for Contend {
    fn connects(&mut self) {
        (self.is_greeting, self.has_said_hello) = (true, false);
    }

    fn ask(&mut self, now: Moment, random: &mut Random, recorder: &mut Recorder) -> (Vec<u8>, Moment) {
        if self.is_greeting {
            self.step = Step::Other;
            // SUBSCRIBE has a reply only if it is refused.
            let rest = [request(&format!("SUBSCRIBE __keyspace@{DB}__:queue")), select(DB)].concat();
            return (if self.has_said_hello { rest } else { request("HELLO 3") }, 0);
        }
        let (step, request) = recorder.contest.draw(random, self.is_recovering);
        (self.step, self.asked) = (step, now);
        (request, 0)
    }

    fn answered(&mut self, now: Moment, reply: &Reply, recorder: &mut Recorder) -> Result<(), String> {
        self.awaits_select = self.is_greeting && self.has_said_hello && !matches!(reply, Reply::Status(_));
        self.has_said_hello |= matches!(reply, Reply::Map(_));
        self.is_greeting &= !matches!(reply, Reply::Status(_));
        if self.has_heard_miss {
            return Err("a key that exists had the event keymiss".to_owned());
        }
        self.is_done = self.is_recovering && matches!((&self.step, reply), (Step::ReadQueue, Reply::Array(_)));
        let verdict = recorder.contest.judge(self.asked, now, &self.step, reply);
        // The first line names the failure for the shrinker.
        verdict.map_err(|what| format!("{what}\n    {:?}: {reply:?}", self.step))
    }

    fn told(&mut self, message: &Reply) -> bool {
        self.has_heard_miss |=
            matches!(message, Reply::Push(parts) if parts.last() == Some(&Reply::Bulk("keymiss".into())));
        true
    }

    fn awaits_more(&self) -> bool {
        self.awaits_select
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
