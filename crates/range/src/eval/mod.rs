//! [`Evaluator`]: evaluates a command or a MULTI block over a view of the data, on any thread. It returns the reply and
//! the changes, and never writes to the engine: the caller proposes the changes to Raft.
//!
//! The transaction coordinator in `dstore-dispatch` evaluates cross-range commands with the same code, so this module
//! exports it.

pub(crate) mod decided;
mod deciding_watches;
pub(crate) mod long_work;
mod once;
pub(crate) mod overflow;
pub(crate) mod overlay;
pub(crate) mod ownership;
pub(crate) mod read_set;
pub(crate) mod refusals;
pub(crate) mod staged;
pub(crate) mod view;

use bytes::Bytes;
use dstore_kv::{
    Block, Context, CursorTable, Evicted, FusedArgs, Message, Meter, Mode, Need, Outcome, OverflowView, OwnError,
    RangeState, Room, ScriptCalls, View, ViewError, Wanted, describe_failure, discarded_transaction, first_error,
};
use dstore_resp::{CommandId, Group, PieceEncoder, ProtocolVersion, Reply};
use dstore_storage::layout::{Stamp, key};
use dstore_wire::{Command, Done, Item, NodeLimits, Watched, Work, planted};

pub use self::decided::DecidedTransactions;
pub use self::deciding_watches::{DecidingWatches, version_to_watch};
pub use self::long_work::{
    BackgroundEvaluation, CancelOnDrop, event_loop_read_meter, limit_exceeded_message, take_snapshot_for,
};
pub use self::overflow::SpillingMemoryBudget;
pub use self::ownership::{Ownership, ReadBarrier, is_code_or_index_key, is_script_key};
pub use self::read_set::{Granularity, ReadSet, RecordingView};
pub use self::refusals::{CHANGES_TOO_LARGE, FETCH_SPILL_FAILED, rejection_reply};
use self::refusals::{REPLIES_TOO_LARGE, TOO_MANY_EVENTS, changes_too_large};
pub use self::staged::StagedChanges;
pub use self::view::{IoMode, OverlayView};
use crate::pool::absent_keys::{AbsentKeyVersions, UNKNOWN_VERSION, is_absent};

/// A background job encodes replies above this size as RESP itself, because encoding them would stall the event loop.
const UNENCODED_REPLY_BYTES_MAX: usize = 64 << 10;

/// The configuration for a range's commands: the node's limits, the cluster settings and the enabled features.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The node's resource limits, such as the maximum size of a reply or a log entry.
    pub limits: NodeLimits,
    /// The range and cluster state that commands depend on, such as settings, enabled features and full databases.
    pub state: RangeState,
}

impl Settings {
    /// Returns an OOM error if `work` may grow the data while the disks are full or its database is over its quota. A request of KV.ONCE
    /// gets that error from its evaluation, which first looks for its receipt.
    #[inline]
    pub fn oom_error(&self, work: &Work) -> Option<Done> {
        if (self.state.growth.is_none() && self.state.full.is_empty()) || work.once().is_some() {
            return None;
        }
        self.space_refusal(work).map(Done::Reply)
    }

    fn space_refusal(&self, work: &Work) -> Option<Reply> {
        let oom = work.commands().iter().find_map(|command| self.state.refusal(command.spec, command.db))?;
        Some(match work {
            Work::Block { .. } => discarded_transaction(oom.as_bytes()),
            _ => Reply::error(oom),
        })
    }
}

/// The text of the error by which a command's reply discards its request: an error that Redis lacks, or under KV.ATOMIC any.
#[inline]
fn fatal_error(command: &Command, reply: &Reply, own_error: Option<OwnError>) -> Option<Bytes> {
    match command.atomic_position {
        Some(position) => Some(describe_failure(first_error(reply)?, position, command.spec)),
        None => own_error.and_then(|_| first_error(reply)).cloned(),
    }
}

/// The outcome of one attempt to run a command, MULTI block or WATCH on the event loop: its result, or the reason to
/// retry it.
pub(crate) enum Attempt {
    /// The command has finished. Holds its result, and whether it changed any data.
    Done(Done, bool),
    /// A key has expired by the wall clock, but not yet by the applied log timestamp. Retry through the Raft log, which
    /// advances that timestamp.
    NeedsTime,
    /// A record is not cached. Retry after a prefetch has loaded it from disk.
    NotInMemory,
    /// The command exceeds the event loop's limit on bytes read or on reply memory. Retry on a background thread.
    TooMuch,
    /// The changes do not fit into the log entry being built. Propose that entry, and retry with an empty one.
    EntryFull,
    /// A key that the command needs is locked. Retry when the lock is released.
    Locked,
    /// The command needs data from another range, so the caller must retry it as a cross-range transaction.
    NotHere,
}

/// Evaluates commands over a view, with a given time, settings, cursors and read limit.
pub struct Evaluator<'a> {
    now_ms: u64,
    settings: &'a Settings,
    cursors: &'a mut dyn CursorTable,
    /// Counts the bytes that commands read, and stops them at the read limit.
    meter: &'a Meter<'a>,
    /// Whether to keep evaluating a MULTI block when one of its commands needs records from another node. A single pass can then discover
    /// all the records that must be fetched.
    pub finds_misses: bool,
    /// Whether to defer the changes however few they are, because a leader has found that they exceed an entry.
    pub must_defer: bool,
    #[cfg(feature = "planted")]
    pub(crate) planted: Option<dstore_wire::Planted>,
}

impl<'a> Evaluator<'a> {
    /// Creates an evaluator with the wall-clock time `now_ms`.
    pub fn new(
        now_ms: u64,
        settings: &'a Settings,
        cursors: &'a mut dyn CursorTable,
        meter: &'a Meter<'a>,
    ) -> Evaluator<'a> {
        Evaluator {
            now_ms,
            settings,
            cursors,
            meter,
            finds_misses: false,
            must_defer: false,
            #[cfg(feature = "planted")]
            planted: None,
        }
    }

    fn context<'c>(&'c mut self, db: u8, mode: Mode, user: Option<&'c Bytes>) -> Context<'c> {
        Context {
            db,
            mode,
            now_ms: self.now_ms,
            limits: &self.settings.limits.commands,
            state: &self.settings.state,
            cursors: self.cursors,
            meter: self.meter,
            user: user.map(|user| &user[..]),
        }
    }

    #[inline]
    fn command_context<'c>(&'c mut self, command: &'c Command, mode: Mode) -> Context<'c> {
        if command.caller.is_some() {
            self.meter.set_caller(command.caller.clone());
        }
        self.meter.set_protocol(command.version);
        self.context(command.db, mode, command.user.as_ref())
    }

    /// Evaluates an eviction: returns the changes that delete the keys selected by `wanted`.
    pub(crate) fn evaluate_eviction(
        &mut self,
        view: &dyn View,
        mode: Mode,
        wanted: Wanted<'_>,
    ) -> Result<Evicted, ViewError> {
        dstore_kv::evict(view, self.context(0, mode, None), wanted)
    }

    /// Evaluates a command or a MULTI block that may write. The caller checks the watched keys.
    #[inline]
    pub(crate) fn evaluate_work(&mut self, work: &Work, view: &dyn View, mode: Mode) -> Result<Outcome, ViewError> {
        match (work, work.once()) {
            (Work::One(command), None) => self.evaluate_command(command, view, mode),
            (block, None) => self.evaluate_multi(block.commands(), view, mode),
            (work, Some(once)) => self.evaluate_once(once, work, view, mode),
        }
    }

    /// Evaluates a command.
    #[inline]
    pub(crate) fn evaluate_command(
        &mut self,
        command: &Command,
        view: &dyn View,
        mode: Mode,
    ) -> Result<Outcome, ViewError> {
        if command.is_atomic() {
            return self.evaluate_atomic(command, view, mode);
        }
        let context = self.command_context(command, mode);
        dstore_kv::evaluate(command.spec, &command.args, view, context)
    }

    /// Evaluates a plain command together with those in `fused`; see [`dstore_kv::evaluate_fused`].
    pub(crate) fn evaluate_fused(
        &mut self,
        command: &Command,
        fused: FusedArgs<'_>,
        view: &dyn View,
        mode: Mode,
    ) -> Result<Outcome, ViewError> {
        dstore_kv::evaluate_fused(command.spec, &command.args, fused, view, self.command_context(command, mode))
    }

    /// Evaluates a command of KV.ATOMIC. If it fails, the outcome is its [`fatal_error`] without changes.
    #[inline(never)]
    fn evaluate_atomic(&mut self, command: &Command, view: &dyn View, mode: Mode) -> Result<Outcome, ViewError> {
        let outcome = dstore_kv::evaluate(command.spec, &command.args, view, self.command_context(command, mode))?;
        Ok(match fatal_error(command, &outcome.reply, outcome.own_error) {
            Some(text) if planted!(self, KeepFailedWrites) => Outcome { reply: Reply::Error(text), ..outcome },
            Some(text) => outcome.discard(Reply::Error(text), self.meter),
            None => outcome,
        })
    }

    /// Evaluates the commands of a MULTI block in order, so that each sees the changes of the earlier ones. Returns an array of their
    /// replies. If the replies are too large, or a command has a [`fatal_error`], returns one error and discards all changes.
    pub(crate) fn evaluate_multi(
        &mut self,
        commands: &[Command],
        view: &dyn View,
        mode: Mode,
    ) -> Result<Outcome, ViewError> {
        let mut block = Block::with_meter(view, self.meter);
        let mut replies = Vec::with_capacity(commands.len());
        let mut reply_bytes = 0;
        for command in commands {
            let runs_outside = match command.spec.id {
                CommandId::KvRange if planted!(self, StaleRange) => true,
                CommandId::FtSearch if planted!(self, StaleSearch) => true,
                CommandId::PExpire if planted!(self, KeepDeadline) => true,
                CommandId::HDel if planted!(self, KeepRemovedFields) => true,
                CommandId::BfMAdd if planted!(self, LoseBloomItems) => true,
                CommandId::ArMSet if planted!(self, LoseArrayElements) => true,
                CommandId::KvTsBackfill if planted!(self, SkipBackfill) => true,
                id => id == CommandId::VRem && planted!(self, KeepRemovedElement),
            };
            let reply = if runs_outside {
                self.evaluate_command(command, view, mode).map(|outcome| outcome.reply)
            } else {
                block.evaluate(command.spec, &command.args, self.command_context(command, mode))
            };
            let reply = match reply {
                Err(ViewError::NotHere) if self.finds_misses => Reply::Null,
                reply => reply?,
            };
            if self.meter.has_question() {
                return Ok(Outcome::unchanged(reply));
            }
            if let Some(text) = fatal_error(command, &reply, block.own_error()) {
                let (needs_time, own_error) = (block.needs_time(), block.own_error());
                let failed = Outcome { needs_time, own_error, ..Outcome::unchanged(reply) };
                return Ok(failed.discard(discarded_transaction(&text), self.meter));
            }
            let bytes = reply.bytes_len();
            reply_bytes += bytes;
            replies.push(reply);
            if reply_bytes > self.settings.limits.commands.reply_bytes_max {
                return Ok(Outcome::unchanged(rejection_reply(REPLIES_TOO_LARGE)));
            }
            // A script has already counted the memory of its changes and Pub/Sub messages.
            let growth = block.take_growth();
            self.meter.keep(bytes + if command.spec.group == Group::Scripting { 0 } else { growth })?;
            if block.has_too_many_events() {
                return Ok(Outcome::unchanged(rejection_reply(TOO_MANY_EVENTS)));
            }
            match self.meter.room_for_changes(block.bytes_len(), self.settings.limits.entry_bytes_max)? {
                Room::Enough => {}
                Room::ExceedsEntry => return Ok(Outcome::unchanged(changes_too_large())),
                Room::ExceedsMemory => return Ok(Outcome::unchanged(Reply::error(dstore_kv::CHANGES_EXCEED_MEMORY))),
            }
        }
        Ok(block.into_outcome(Reply::Array(replies)))
    }

    /// Evaluates the commands in `work` without checking whether any key has changed since WATCH. Still reads the watched keys, so that
    /// they are in the read set that is later checked for conflicts.
    pub fn evaluate_without_watch_check(
        &mut self,
        work: &Work,
        view: &dyn View,
        mode: Mode,
    ) -> Result<Outcome, ViewError> {
        let (Mode::Write { stamp: at, .. } | Mode::Read { applied: at }) = mode;
        let overflow_view = self.meter.overflow().map(|overflow| OverflowView { below: view, overflow });
        let view = overflow_view.as_ref().map_or(view, |view| view as &dyn View);
        view.announce(if let Work::One(command) = work { Need::of(command.spec, &command.args) } else { Need::Heads });
        let meter = self.meter;
        let read_version = |db: u8, key: &[u8]| {
            meter.count_record(0).and_then(|()| dstore_kv::version_of(view, db, key, at).map(drop))
        };
        match work {
            Work::One(_) => self.evaluate_work(work, view, mode),
            Work::Watch { db, keys } => {
                keys.iter().try_for_each(|key| read_version(*db, key))?;
                Ok(Outcome::unchanged(Reply::Null))
            }
            Work::Block { watched, .. } => {
                watched.iter().try_for_each(|watched| read_version(watched.db, &watched.key))?;
                self.evaluate_work(work, view, mode)
            }
        }
    }

    /// Evaluates `work` at timestamp `stamp` without taking locks. Returns the outcome, the changes that must be staged, and the read
    /// set.
    ///
    /// The caller may commit the outcome only if nothing in the read set has changed, and must log the staged changes first.
    pub fn evaluate_optimistically(
        &mut self,
        work: &Work,
        view: &dyn View,
        stamp: Stamp,
        memory: Option<&SpillingMemoryBudget>,
    ) -> (Result<(Outcome, StagedChanges), ViewError>, ReadSet) {
        let recorder = RecordingView::new(view, Granularity::Key(stamp));
        let result = self.evaluate_without_watch_check(work, &recorder, Mode::Write { stamp, ordinal: 0 }).and_then(
            |mut outcome| {
                let new =
                    StagedChanges::take_from(&mut outcome, stamp, &self.settings.limits, memory, self.must_defer)?;
                Ok((outcome, new))
            },
        );
        (result, recorder.finish())
    }

    /// Evaluates a read-only command or MULTI block on a background thread. Encodes large replies as RESP, and adds keyspace events to
    /// `events`.
    ///
    /// Returns `None` if a key has expired by the wall clock but not as of the log timestamp `applied`. The caller must
    /// then retry after the log timestamp has advanced.
    pub(crate) fn evaluate_read_only(
        &mut self,
        item: &Item,
        view: &dyn View,
        applied: Stamp,
        absent: Option<&AbsentKeyVersions>,
        events: &mut Vec<Message>,
    ) -> Result<Option<Done>, ViewError> {
        let mode = Mode::Read { applied };
        let versions = KeyVersions { view, absent, at: applied, seen: applied, meter: self.meter };
        let (watched, commands) = match &item.work {
            Work::One(command) => {
                let outcome = self.evaluate_command(command, view, mode)?;
                events.extend(outcome.messages);
                return Ok((!outcome.needs_time).then(|| Done::Reply(encode_if_large(outcome.reply, item.version))));
            }
            Work::Watch { db, keys } => return versions.watch(*db, keys).map(Some),
            Work::Block { watched, commands } => (watched, commands),
        };
        let versions_by_wall_clock = KeyVersions { at: applied.max(applied.with_ms(self.now_ms)), ..versions };
        for Watched { db, key, version } in watched {
            let current = versions.version_for_watch_check(*db, key, *version)?;
            if current != versions_by_wall_clock.version_for_watch_check(*db, key, *version)? {
                return Ok(None);
            }
            if current != *version || current == UNKNOWN_VERSION {
                return Ok(Some(Done::Block(None)));
            }
        }
        let (mut replies, mut reply_bytes) = (Vec::with_capacity(commands.len()), 0);
        for command in commands {
            let outcome = self.evaluate_command(command, view, mode)?;
            if outcome.needs_time {
                return Ok(None);
            }
            if let Reply::Error(text) = &outcome.reply
                && (outcome.own_error.is_some() || command.is_atomic())
            {
                events.clear();
                return Ok(Some(Done::Reply(discarded_transaction(text))));
            }
            events.extend(outcome.messages);
            reply_bytes += outcome.reply.bytes_len();
            if reply_bytes > self.settings.limits.commands.reply_bytes_max {
                events.clear();
                return Ok(Some(Done::Reply(rejection_reply(REPLIES_TOO_LARGE))));
            }
            let reply = encode_if_large(outcome.reply, item.version);
            self.meter.keep(reply.bytes_len())?;
            replies.push(reply);
        }
        Ok(Some(Done::Block(Some(replies))))
    }
}

/// Looks up the versions of keys in a view. WATCH records these versions, and EXEC compares them.
pub(crate) struct KeyVersions<'a> {
    pub(crate) view: &'a dyn View,
    /// Supplies the versions that WATCH uses for keys that do not exist. `None` on a follower.
    pub(crate) absent: Option<&'a AbsentKeyVersions>,
    /// The timestamp against which key expiry is checked.
    pub(crate) at: Stamp,
    /// The timestamp of the last log entry that `view` includes.
    pub(crate) seen: Stamp,
    pub(crate) meter: &'a Meter<'a>,
}

impl KeyVersions<'_> {
    /// Checks expiry against the timestamp of an applied entry, as WATCH must. If it took a key for expired by a time that is not in the
    /// log, a later read could still find the key, and EXEC would miss that it has expired since.
    pub(crate) fn expiring_at(self, applied: Stamp) -> Self {
        KeyVersions { at: applied, ..self }
    }

    pub(crate) fn current_version(&self, db: u8, name: &[u8]) -> Result<u64, ViewError> {
        self.meter.count_record(0)?;
        Ok(match dstore_kv::version_of(self.view, db, name, self.at)? {
            0 => self.absent.map_or(UNKNOWN_VERSION, |absent| absent.version(&key::encode(db, name), self.seen)),
            version => version,
        })
    }

    /// Returns the version that EXEC compares with `watched`, the key's version at the time of WATCH. The two are equal if the key is
    /// unchanged.
    pub(crate) fn version_for_watch_check(&self, db: u8, name: &[u8], watched: u64) -> Result<u64, ViewError> {
        let current = self.current_version(db, name)?;
        let has_stayed_absent =
            |absent: &AbsentKeyVersions| absent.has_stayed_absent(&key::encode_buf(db, name), watched);
        Ok(if is_absent(current) && self.absent.is_some_and(has_stayed_absent) { watched } else { current })
    }

    /// Executes WATCH: returns the current version of each key in `names`.
    pub(crate) fn watch(&self, db: u8, names: &[Bytes]) -> Result<Done, ViewError> {
        names.iter().map(|name| self.current_version(db, name)).collect::<Result<_, _>>().map(Done::Versions)
    }
}

/// Wraps `reply` as the result of a command or MULTI block. If `work` is a MULTI block, an array reply is unpacked into one reply per
/// command, and a null array means that a watched key has changed.
#[inline]
pub fn to_item_result(work: &Work, reply: Reply) -> Done {
    match reply {
        Reply::Array(replies) if matches!(work, Work::Block { .. }) => Done::Block(Some(replies)),
        Reply::NullArray if matches!(work, Work::Block { .. }) => Done::Block(None),
        reply => Done::Reply(reply),
    }
}

/// Returns a counter of bytes read that enforces no limit. The range uses it for internal reads, which are bounded in other ways.
pub(crate) fn unlimited_meter() -> Meter<'static> {
    Meter::new(u64::MAX)
}

/// Encodes `reply` as RESP if it is large. For a MULTI block, decides separately for each command's reply.
pub fn encode_large_item_replies(item: &Item, reply: Reply) -> Reply {
    match (&item.work, reply) {
        (Work::Block { .. }, Reply::Array(replies)) => {
            Reply::Array(replies.into_iter().map(|reply| encode_if_large(reply, item.version)).collect())
        }
        (_, reply) => encode_if_large(reply, item.version),
    }
}

/// Encodes `reply` as RESP if it exceeds [`UNENCODED_REPLY_BYTES_MAX`]. Returns errors and smaller replies unchanged.
fn encode_if_large(reply: Reply, version: ProtocolVersion) -> Reply {
    if matches!(reply, Reply::Error(_)) || reply.bytes_len() <= UNENCODED_REPLY_BYTES_MAX {
        return reply;
    }
    Reply::Pieces(PieceEncoder::encode(reply, version))
}

/// Finalizes the statistics of the commands that scripts have called. If a script passes a command's error on to the client, removes the
/// error from these statistics, since it would otherwise be counted twice.
///
/// If a script stopped at a command that only the client's node can answer, replaces `done` with that command ([`Done::Question`]) and
/// returns empty statistics.
pub fn finalize_script_calls(mut calls: Box<ScriptCalls>, done: &mut Done) -> Box<ScriptCalls> {
    if let Some(question) = calls.question.take() {
        *done = Done::Question(question);
        return Box::default();
    }
    let replies = match &*done {
        Done::Reply(reply) => std::slice::from_ref(reply),
        Done::Block(Some(replies)) => replies,
        Done::Block(None) | Done::Versions(_) | Done::Question(_) => &[],
    };
    for reply in replies {
        if let Reply::Error(error) = reply {
            calls.return_error(error);
        }
    }
    calls
}
