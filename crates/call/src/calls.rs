//! [`ScriptCalls`]: the commands that scripts call, for INFO, MONITOR, CLIENT TRACKING and the audit log.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dstore_resp::{CommandId, CommandSpec, Reply};
use smallvec::SmallVec;

use crate::erasure::Erasure;

/// Maximum number of calls of one request that MONITOR shows.
const SHOWN_MAX: usize = 1000;
/// Maximum size of their arguments.
const SHOWN_BYTES_MAX: usize = 1 << 20;
/// Maximum memory for the keys that were read.
const READ_BYTES_MAX: usize = 256 << 10;
/// Maximum number of lines of `redis.log`.
const LOGGED_MAX: usize = 20;
/// Maximum number of distinct error codes.
const ERRORS_MAX: usize = 16;

fn code(error: &[u8]) -> Bytes {
    Bytes::copy_from_slice(Reply::error_code(error))
}

/// The commands that the scripts of an evaluation have called.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScriptCalls {
    /// How often each command was called.
    pub counts: SmallVec<[CallCount; 4]>,
    /// The first calls with their databases and arguments, if the client's node has a MONITOR.
    pub shown: Vec<(u8, Vec<Bytes>)>,
    shown_bytes: usize,
    /// The errors that scripts got and did not return, by code.
    pub errors: BTreeMap<Bytes, u64>,
    /// The keys of read-only commands, if the client caches keys.
    pub read: BTreeSet<Bytes>,
    read_bytes: usize,
    /// Whether more keys were read than fit into `read`.
    pub has_read_more: bool,
    /// The first lines of `redis.log`, each with Redis's number for its level.
    pub logged: Vec<(u8, Bytes)>,
    /// What the scripts have flushed and deleted.
    pub erased: Vec<Erasure>,
    /// How many requests of KV.ONCE have not run, because their receipts answered them. That count travels the same way.
    pub replays: u64,
    /// A command that only the client's node can answer. The evaluation must be repeated with the answer: see [`Caller`](crate::Caller).
    pub question: Option<Vec<Bytes>>,
}

/// How often scripts have called a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CallCount {
    /// The command.
    pub id: CommandId,
    /// Calls, without those that were refused.
    pub calls: u64,
    /// Calls that returned an error.
    pub failed: u64,
    /// Calls that were refused before the command ran.
    pub rejected: u64,
}

impl ScriptCalls {
    fn count(&mut self, id: CommandId) -> &mut CallCount {
        let at = self.counts.iter().position(|count| count.id == id).unwrap_or_else(|| {
            self.counts.push(CallCount { id, calls: 0, failed: 0, rejected: 0 });
            self.counts.len() - 1
        });
        &mut self.counts[at]
    }

    fn add_errors(&mut self, code: Bytes, count: u64) {
        if self.errors.len() < ERRORS_MAX || self.errors.contains_key(&code) {
            *self.errors.entry(code).or_default() += count;
        }
    }

    /// The error that the client gets is counted as its reply.
    pub fn return_error(&mut self, error: &Bytes) {
        if let Some(count) = self.errors.get_mut(&code(error)) {
            *count = count.saturating_sub(1);
        }
    }

    /// A command was refused before it ran.
    pub fn reject(&mut self, id: CommandId, error: &Bytes) {
        self.count(id).rejected += 1;
        self.add_errors(code(error), 1);
    }

    /// A command ran.
    pub fn note(&mut self, spec: &CommandSpec, error: Option<&Bytes>) {
        let count = self.count(spec.id);
        (count.calls, count.failed) = (count.calls + 1, count.failed + u64::from(error.is_some()));
        if let Some(error) = error {
            self.add_errors(code(error), 1);
        }
    }

    /// A command has read this key.
    pub fn note_read(&mut self, name: &Bytes) {
        if self.read_bytes >= READ_BYTES_MAX {
            self.has_read_more = true;
        } else if self.read.insert(name.clone()) {
            self.read_bytes += name.len() + size_of::<Bytes>();
        }
    }

    /// A script has called `redis.log`.
    pub fn log(&mut self, level: u8, line: &[u8]) {
        if self.logged.len() < LOGGED_MAX {
            self.logged.push((level, Bytes::copy_from_slice(line)));
        }
    }

    /// A script has ended, and keeps these changes.
    pub fn erase(&mut self, erased: impl IntoIterator<Item = Erasure>) {
        for erasure in erased {
            erasure.add_to(&mut self.erased);
        }
    }

    /// Keeps the arguments of a call for MONITOR.
    pub fn show(&mut self, db: u8, args: &[Bytes]) {
        let bytes = args.iter().map(|arg| arg.len() + size_of::<Bytes>()).sum::<usize>();
        if self.has_room_to_show(bytes) {
            self.shown_bytes += bytes;
            self.shown.push((db, args.to_vec()));
        }
    }

    fn has_room_to_show(&self, bytes: usize) -> bool {
        self.shown.len() < SHOWN_MAX && self.shown_bytes + bytes <= SHOWN_BYTES_MAX
    }

    /// Adds the calls of another evaluation.
    pub fn add(&mut self, other: ScriptCalls) {
        for CallCount { id, calls, failed, rejected } in other.counts {
            let count = self.count(id);
            count.calls += calls;
            count.failed += failed;
            count.rejected += rejected;
        }
        if self.has_room_to_show(other.shown_bytes) {
            self.shown_bytes += other.shown_bytes;
            self.shown.extend(other.shown);
        }
        other.errors.into_iter().for_each(|(code, count)| self.add_errors(code, count));
        other.read.iter().for_each(|name| self.note_read(name));
        other.logged.iter().for_each(|(level, line)| self.log(*level, line));
        self.has_read_more |= other.has_read_more;
        self.replays += other.replays;
        self.erase(other.erased);
    }
}
