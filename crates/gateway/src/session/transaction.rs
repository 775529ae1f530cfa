//! [`MultiState`]: the commands that a session has queued since MULTI, and the keys that it watches.

use bytes::Bytes;
use dstore_dispatch::WatchedKeysByMulti;
use dstore_resp::{ARG_OVERHEAD_BYTES, CommandId, CommandSpec, DatabaseCount, Reply};
use dstore_wire::{Command, Done, Watched, Work, bytes_of};

use super::WAITING_OVERHEAD_BYTES;
use crate::reply::{OrError, WRONG_OUTCOME, database, fail};

/// Commands queued by one MULTI. The event loop turns them into work, and their replies into one, without a pause. Their bytes are limited
/// too, by the maximum request size.
const MULTI_COMMANDS_MAX: usize = 1_000_000;

/// No key has this version, so an EXEC that expects it does nothing.
const IMPOSSIBLE_VERSION: u64 = 0;

/// A command of a MULTI, with its arguments.
type QueuedCommand = (&'static CommandSpec, Vec<Bytes>);

/// A command within a transaction.
#[derive(Debug)]
pub(crate) enum Step {
    /// Runs on the range.
    Range,
    /// Runs on the gateway after the range has succeeded.
    Here(Box<Command>),
    /// A PUBLISH that runs on the range, with its reply.
    Published(Reply),
    /// Changes users on the range.
    Users {
        /// The request, for the audit log.
        what: String,
    },
    /// A CONFIG SET that stores settings on the range, and then changes those of this node.
    Settings(Box<Command>),
    /// Does not run: the client has lost the right since it was queued, or its arguments are invalid.
    Refused(Reply),
}

/// The options of KV.ONCE.
#[derive(Clone, Debug)]
pub(crate) struct OnceOptions {
    pub(crate) id: Bytes,
    /// For how long the receipt is kept.
    pub(crate) keep_s: u32,
}

/// A MULTI that is being queued.
#[derive(Debug, Default)]
pub(crate) struct Multi {
    commands: Vec<QueuedCommand>,
    bytes: usize,
    /// Number of arguments of all commands.
    args: usize,
    /// Whether a command could not be queued: EXEC returns EXECABORT.
    is_aborted: bool,
    /// The database that its last SELECT names.
    selected: Option<u8>,
    /// Set if it begins with KV.ONCE.
    once: Option<Box<OnceOptions>>,
    /// Whether it begins with KV.ATOMIC.
    is_atomic: bool,
}

impl Multi {
    pub(crate) fn any(&self, condition: impl Fn(&CommandSpec) -> bool) -> bool {
        self.commands.iter().any(|(spec, _)| condition(spec))
    }

    pub(crate) fn is_aborted(&self) -> bool {
        self.is_aborted
    }

    pub(crate) fn commands(&self) -> &[QueuedCommand] {
        &self.commands
    }

    /// The number of commands, and their bytes.
    pub(crate) fn size(&self) -> (i64, usize) {
        (self.commands.len() as i64, self.bytes)
    }

    pub(crate) fn once(&self) -> Option<&OnceOptions> {
        self.once.as_deref()
    }

    pub(crate) fn is_atomic(&self) -> bool {
        self.is_atomic
    }

    /// Its commands, each with the database that it will use. `db` is that of the first.
    pub(crate) fn with_databases(
        &self,
        mut db: u8,
        count: DatabaseCount,
    ) -> impl Iterator<Item = (u8, &'static CommandSpec, &[Bytes])> {
        self.commands.iter().map(move |(spec, args)| {
            let used = db;
            if spec.id == CommandId::Select {
                db = database(&args[1], count).unwrap_or(db);
            }
            (used, *spec, &args[..])
        })
    }

    pub(crate) fn into_parts(self) -> (Vec<QueuedCommand>, Option<Box<OnceOptions>>) {
        (self.commands, self.once)
    }
}

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct MultiState {
    multi: Option<Multi>,
    /// Incremented by each transaction and UNWATCH, so that keys watched earlier do not affect later transactions.
    number: u64,
    pub(crate) watched: WatchedKeysByMulti,
    /// WATCH commands without a reply yet.
    watches_pending: usize,
}

impl MultiState {
    pub(crate) fn multi(&self) -> Option<&Multi> {
        self.multi.as_ref()
    }

    pub(crate) fn is_open(&self) -> bool {
        self.multi.is_some()
    }

    /// The database of the next queued command, if a queued SELECT has changed it.
    pub(crate) fn selected(&self) -> Option<u8> {
        self.multi.as_ref()?.selected
    }

    /// The keys that are watched, and the WATCH commands without a reply yet.
    pub(crate) fn watched_len(&self) -> usize {
        self.watched.key_count() + self.watches_pending
    }

    /// MULTI
    pub(crate) fn begin(&mut self) -> OrError {
        if self.is_open() {
            return fail("ERR MULTI calls can not be nested");
        }
        self.multi = Some(Multi::default());
        Ok(Reply::OK)
    }

    pub(crate) fn queue(
        &mut self,
        spec: &'static CommandSpec,
        args: Vec<Bytes>,
        bytes_max: usize,
        count: DatabaseCount,
    ) -> Reply {
        let multi = self.multi.get_or_insert_default();
        let bytes = bytes_of(&args);
        if multi.commands.len() >= MULTI_COMMANDS_MAX || multi.bytes + bytes > bytes_max {
            multi.is_aborted = true;
            return Reply::error(format!(
                "ERR the transaction is too large: it may hold {MULTI_COMMANDS_MAX} commands, and {bytes_max} bytes"
            ));
        }
        if !multi.is_aborted {
            multi.bytes += bytes;
            multi.args += args.len();
            if spec.id == CommandId::Select {
                multi.selected = database(&args[1], count).ok().or(multi.selected);
            }
            multi.commands.push((spec, args));
        }
        Reply::Simple("QUEUED")
    }

    /// Applies the wrappers of a request to the open MULTI, in addition to earlier ones.
    pub(crate) fn wrap(&mut self, once: Option<OnceOptions>, is_atomic: bool) {
        if let Some(multi) = &mut self.multi {
            multi.once = once.map(Box::new).or(multi.once.take());
            multi.is_atomic |= is_atomic;
        }
    }

    /// A command was refused: EXEC will fail.
    pub(crate) fn abort(&mut self) {
        self.multi.iter_mut().for_each(|multi| multi.is_aborted = true);
    }

    /// EXEC: returns the commands, the transaction's number, and whether keys are watched for it or about to be.
    pub(crate) fn exec(&mut self) -> OrError<(Multi, u64, bool)> {
        let Some(multi) = self.multi.take() else { return fail("ERR EXEC without MULTI") };
        if multi.is_aborted {
            self.unwatch();
            return fail("EXECABORT Transaction discarded because of previous errors.");
        }
        let number = self.number;
        self.number += 1;
        Ok((multi, number, self.watches_pending > 0 || self.watched.has(number)))
    }

    /// Drops the queued commands and watched keys.
    pub(crate) fn end(&mut self) {
        self.multi = None;
        self.unwatch();
    }

    /// WATCH: returns the number of the transaction that it is for. The range returns the versions after everything that
    /// is logged. If one of those entries is lost, EXEC finds another version and does nothing.
    pub(crate) fn begin_watch(&mut self, db: u8, keys: &[Bytes], bytes_max: usize) -> OrError<u64> {
        if self.is_open() {
            return fail("ERR WATCH inside MULTI is not allowed");
        }
        // Pending requests are bounded like all others.
        if self.watched.memory_bytes() > bytes_max {
            self.fail_watch(self.number, db, &keys[0]);
            return fail(format!("ERR the watched keys take more than {bytes_max} bytes (request_bytes_max)"));
        }
        self.watches_pending += 1;
        Ok(self.number)
    }

    /// Makes the EXEC of transaction `number` do nothing, because a WATCH has failed. It may be in the same pipeline, and relies on it.
    fn fail_watch(&mut self, number: u64, db: u8, key: &Bytes) {
        self.watched.take(number);
        self.watched.add(number, std::iter::once(Watched { db, key: key.clone(), version: IMPOSSIBLE_VERSION }));
    }

    /// Takes in the outcome of a WATCH, and returns its reply. `is_queued`: the EXEC of transaction `number` waits for it.
    pub(crate) fn end_watch(
        &mut self,
        number: u64,
        is_queued: impl FnOnce() -> bool,
        work: &Work,
        outcome: Done,
    ) -> Reply {
        self.watches_pending -= 1;
        let Work::Watch { db, keys } = work else { return Reply::error(WRONG_OUTCOME) };
        let is_needed = number == self.number || is_queued();
        let error = match outcome {
            Done::Versions(versions) => {
                if is_needed {
                    let keys = keys.iter().cloned().zip(versions);
                    self.watched.add(number, keys.map(|(key, version)| Watched { db: *db, key, version }));
                }
                return Reply::OK;
            }
            Done::Reply(error) => error,
            Done::Block(_) | Done::Question(_) => Reply::error(WRONG_OUTCOME),
        };
        if is_needed {
            self.fail_watch(number, *db, &keys[0]);
        }
        error
    }

    /// Drops the keys watched for the next transaction. A transaction in progress keeps its own.
    pub(crate) fn unwatch(&mut self) {
        self.watched.take(self.number);
        self.number += 1;
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let queued = self.multi.as_ref().map_or(0, |multi| {
            multi.bytes + multi.args * ARG_OVERHEAD_BYTES + multi.commands.len() * WAITING_OVERHEAD_BYTES
        });
        queued + self.watched.memory_bytes()
    }
}
