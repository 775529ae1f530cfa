//! [`Poller`]: clients that check the reads of I/O threads. Other clients soon write, and then wait for the loop.
//!
//! A writer increments two counters in one MULTI. Readers must find them equal, and not below what anybody has seen before. In seeds
//! without faults, an administrator also takes a guest's right to read and gives it back.

use dstore_resp::Reply;

use super::caller::{Caller, Errand, refusal};
use super::recorder::Recorder;
use super::request::encode;
use crate::random::Random;
use crate::time::{Moment, SECOND};

/// No other client uses or clears this database.
const DB: &str = "8";

/// By then the cluster is founded, and has users.
const USERS_AT: Moment = 4 * SECOND;

/// What a poller does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Increments the counters.
    Writer,
    /// Reads them.
    Reader,
    /// Reads them as a user whose rights change.
    Guest,
    /// Changes these rights.
    Admin,
}

/// What all pollers know.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Polls {
    highest: i64,
    /// Changes of the guest's rights that were sent, and that were confirmed. The first grants the right, the second takes it.
    changes_sent: u64,
    changes_confirmed: u64,
}

/// The task of a poller.
#[derive(Debug)]
pub struct Poll {
    role: Role,
    /// What was known when it sent its requests, and how many replies are due.
    before: Polls,
    owed: usize,
    is_selecting: bool,
    has_selected: bool,
    is_guest: bool,
    is_done: bool,
}

/// See [`Poll`].
pub type Poller = Caller<Poll>;

impl Poll {
    /// A task that has not begun.
    pub fn new(role: Role) -> Poll {
        Poll {
            role,
            before: Polls::default(),
            owed: 0,
            is_selecting: false,
            has_selected: false,
            is_guest: false,
            is_done: false,
        }
    }

    fn check(&self, counters: &[Reply], polls: &mut Polls) -> Result<(), String> {
        let number = |reply: &Reply| match reply {
            Reply::Null => Some(0),
            Reply::Integer(number) => Some(*number),
            Reply::Bulk(text) => String::from_utf8_lossy(text).parse().ok(),
            _ => None,
        };
        let count = match Vec::from_iter(counters.iter().map(number))[..] {
            [Some(left), Some(right)] if left == right => left,
            _ => return Err(format!("two counters that rise together are {counters:?}")),
        };
        polls.highest = polls.highest.max(count);
        if count < self.before.highest {
            return Err(format!("a counter is {count} after it was {}", self.before.highest));
        }
        if self.may_read(polls) == Some(false) {
            return Err("a user has read after the right was taken away".to_owned());
        }
        Ok(())
    }

    /// None if its rights were being changed during the request.
    fn may_read(&self, polls: &Polls) -> Option<bool> {
        let is_settled = self.before.changes_confirmed == polls.changes_sent;
        if self.is_guest { is_settled.then_some(polls.changes_sent % 2 == 1) } else { Some(true) }
    }
}

impl Errand for Poll {
    fn connects(&mut self) {
        (self.has_selected, self.is_guest) = (false, false);
    }

    fn ask(&mut self, now: Moment, random: &mut Random, recorder: &mut Recorder) -> (Vec<u8>, Moment) {
        let polls = &mut recorder.polls;
        (self.before, self.is_selecting) = (*polls, !self.has_selected);
        let requests: &[&[&str]] = match self.role {
            _ if self.is_selecting => &[&["SELECT", DB]],
            Role::Writer => &[&["MULTI"], &["INCR", "left"], &["INCR", "right"], &["EXEC"]],
            Role::Guest if !self.is_guest && polls.changes_confirmed > 0 => &[&["AUTH", "guest", "any"]],
            Role::Admin if now >= USERS_AT && polls.changes_sent == polls.changes_confirmed && random.one_in(5) => {
                polls.changes_sent += 1;
                &[&[
                    "ACL",
                    "SETUSER",
                    "guest",
                    "on",
                    "nopass",
                    "~*",
                    if polls.changes_sent % 2 == 1 { "+mget" } else { "-mget" },
                ]]
            }
            _ => &[&["MGET", "left", "right"]],
        };
        self.owed = requests.len();
        (requests.iter().flat_map(|request| encode(request)).collect(), 0)
    }

    fn answered(&mut self, _: Moment, reply: &Reply, recorder: &mut Recorder) -> Result<(), String> {
        self.owed -= 1;
        let polls = &mut recorder.polls;
        match (reply, self.role) {
            (Reply::Array(counters), _) => return self.check(counters, polls),
            (Reply::Error(text), _) if refusal(text).is_some() || text.starts_with(b"EXECABORT") => {}
            // A login that no quorum confirms in time gets this instead of NOQUORUM.
            (Reply::Error(text), Role::Guest) if text.starts_with(b"LOADING ") && !self.is_guest => {}
            (Reply::Error(text), _) if text.starts_with(b"NOPERM") && self.may_read(polls) != Some(true) => {}
            (Reply::Status(_), _) if self.is_selecting => self.has_selected = true,
            (Reply::Status(_), Role::Writer) => {}
            (Reply::Status(_), Role::Guest) => self.is_guest = true,
            (Reply::Status(_), Role::Admin) => polls.changes_confirmed += 1,
            _ => return Err(format!("a poller was answered with {reply:?}")),
        }
        Ok(())
    }

    fn awaits_more(&self) -> bool {
        self.owed > 0
    }

    fn recover(&mut self, _: Moment) {
        self.is_done = true;
    }

    fn is_done(&self) -> bool {
        self.is_done
    }

    fn may_leave(&self) -> bool {
        self.role != Role::Admin
    }
}
