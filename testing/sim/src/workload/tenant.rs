//! [`Tenant`]: a client whose database stays well below its quota. So no key of it may be evicted, and no write may get OOM.
//!
//! It has two groups of keys, which may lie in different ranges. Either both fit, which shows keys that count twice; or only one
//! fits, and the tenant deletes the first before it writes the second. That shows a node that counts a stale replica.

use dstore_resp::Reply;

use super::caller::{Caller, Errand, refusal};
use super::recorder::Recorder;
use super::request::{encode, select};
use crate::random::Random;
use crate::time::{MILLI, Moment, SECOND};

/// No other client uses this database.
pub(crate) const DB: u8 = 14;
pub(crate) const GROUPS: [&str; 2] = ["early:", "late:"];

const KEYS_IN_GROUP: usize = 4;
const VALUE_BYTES: usize = 400;
/// A group takes about four fifths of this.
const GROUP_LIMIT_BYTES: usize = 2_400;

/// After so long, no node counts a report from before a deletion, if the links are quick.
const REPORTS_EXPIRE: Moment = 3 * SECOND;

#[derive(Clone, Copy, Debug, Default)]
enum Asked {
    #[default]
    Quota,
    Write(usize),
    Read(usize),
    Deletion,
}

/// The task of a tenant.
#[derive(Clone, Debug, Default)]
pub struct Tenancy {
    /// A database from 16 on that it uses instead of [`DB`]. It adds that to the cluster together with its quota.
    further_db: Option<u8>,
    /// If only one group fits: when to delete the first.
    deletes_at: Option<Moment>,
    deleted_at: Option<Moment>,
    asked: Asked,
    /// Number of replies that are still due.
    owed: usize,
    has_quota: bool,
    /// The groups that must exist.
    is_written: [bool; 2],
    /// Writes of the first group without an OK. Such a write may still take effect after the deletion.
    unconfirmed: usize,
    is_recovering: bool,
    is_done: bool,
}

/// See [`Tenancy`].
pub type Tenant = Caller<Tenancy>;

impl Tenancy {
    /// A task with room for one group, which deletes the first at this time.
    pub(crate) fn deleting_at(at: Moment) -> Tenancy {
        Tenancy { deletes_at: Some(at), ..Tenancy::default() }
    }

    /// A task in a database that a new cluster lacks.
    pub(crate) fn in_further_db(db: u8) -> Tenancy {
        Tenancy { further_db: Some(db), ..Tenancy::default() }
    }

    pub(crate) fn db(&self) -> u8 {
        self.further_db.unwrap_or(DB)
    }

    fn draw(&self, now: Moment, random: &mut Random) -> Asked {
        let group = match (self.deletes_at, self.deleted_at) {
            _ if !self.has_quota => return Asked::Quota,
            (None, _) => random.below(2) as usize,
            (Some(_), Some(at)) if now >= at + REPORTS_EXPIRE => 1,
            (Some(_), Some(_)) => return Asked::Read(1),
            (Some(at), None) if now >= at && self.unconfirmed == 0 => return Asked::Deletion,
            (Some(_), None) if self.is_written[0] => return Asked::Read(0),
            (Some(_), None) => 0,
        };
        if random.one_in(3) { Asked::Write(group) } else { Asked::Read(group) }
    }
}

impl Errand for Tenancy {
    const THINK_MEAN: Moment = 150 * MILLI;

    fn ask(&mut self, now: Moment, random: &mut Random, _: &mut Recorder) -> (Vec<u8>, Moment) {
        let names = |group: usize| (0..KEYS_IN_GROUP).map(move |number| format!("{}{number}", GROUPS[group]));
        let on_group =
            |command: &str, group| encode(&Vec::from_iter([command.to_owned()].into_iter().chain(names(group))));
        self.asked = self.draw(now, random);
        let requests = match self.asked {
            Asked::Quota => {
                let bytes = GROUP_LIMIT_BYTES * if self.deletes_at.is_some() { 1 } else { 2 };
                let quota =
                    format!("{} {bytes} {}", self.db(), random.pick(&["allkeys-lru", "allkeys-random", "noeviction"]));
                let count = (usize::from(self.db()) + 1).to_string();
                let databases = self.further_db.into_iter().flat_map(|_| ["databases", &count]);
                vec![encode(&Vec::from_iter(
                    ["CONFIG", "SET"].into_iter().chain(databases).chain(["maxmemory-db", &quota]),
                ))]
            }
            Asked::Write(group) => {
                self.unconfirmed += usize::from(group == 0);
                // The client's own node may refuse a command in a MULTI too.
                let sets = names(group).map(|name| encode(&["SET", &name, &".".repeat(VALUE_BYTES)]));
                // With this key, the audit also checks the count of expiring keys in a further database.
                let sets = sets.chain(self.further_db.map(|_| encode(&["SET", "brief", ".", "PX", "500"])));
                [encode(&["MULTI"])].into_iter().chain(sets).chain([encode(&["EXEC"])]).collect()
            }
            Asked::Read(group) => vec![on_group("EXISTS", group)],
            Asked::Deletion => vec![on_group("DEL", 0)],
        };
        self.owed = 1 + requests.len();
        ([select(if self.has_quota { self.db() } else { DB }), requests.concat()].concat(), 0)
    }

    fn answered(&mut self, now: Moment, reply: &Reply, _: &mut Recorder) -> Result<(), String> {
        self.owed -= 1;
        match (self.asked, reply) {
            (_, Reply::Error(text)) if String::from_utf8_lossy(text).contains("'maxmemory'") => {
                return Err(format!("a write got OOM below the limit\n    {reply:?}"));
            }
            (_, Reply::Error(text)) if refusal(text).is_some() || text.starts_with(b"EXECABORT ") => {}
            (_, Reply::Status(_)) if self.owed > 0 => {}
            (Asked::Quota, Reply::Status(_)) => self.has_quota = true,
            (Asked::Write(group), Reply::Array(replies)) if replies.iter().all(|it| matches!(it, Reply::Status(_))) => {
                self.is_written[group] = true;
                self.unconfirmed -= usize::from(group == 0);
            }
            (Asked::Read(group), Reply::Integer(keys)) if self.is_written[group] && *keys != KEYS_IN_GROUP as i64 => {
                return Err(format!("keys were evicted below the limit\n    {keys} of {} are left", GROUPS[group]));
            }
            (Asked::Read(_), Reply::Integer(_)) => self.is_done = self.is_recovering,
            (Asked::Deletion, Reply::Integer(_)) => self.deleted_at = Some(now),
            _ => return Err(format!("a tenant got an invalid reply\n    {:?}: {reply:?}", self.asked)),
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
        false
    }
}
