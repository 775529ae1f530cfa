//! [`LongReads`]: reads that are too long for the loop and run on another thread.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use dstore_kv::{Context, Cursors, Limits, Meter, Mode, Outcome, ScriptCalls, View, ViewError, version_of};
use dstore_raft::Time;
use dstore_resp::{PieceEncoder, ProtocolVersion, Reply};
use dstore_storage::layout::{Stamp, key};
use dstore_wire::{Claim, Command, Done, Item, Origin, Watched, Work};

use crate::gone::Gone;
use crate::refusals::{REPLIES_TOO_LARGE, nothing_done};
use crate::task::Task;

/// Larger replies are encoded on the thread that built them: it would take too long on the loop.
const UNENCODED_BYTES_MAX: usize = 64 << 10;

/// See the [module](self).
#[derive(Default)]
pub(crate) struct LongReads {
    /// Reads in progress, by token.
    pub(crate) running: BTreeMap<u64, Running>,
    pub(crate) waiting: VecDeque<LongRead>,
}

/// A batch whose first piece runs on another thread.
pub(crate) struct LongRead {
    pub(crate) task: Task,
    /// The memory of its reply.
    pub(crate) claim: Claim,
    /// Whether it is in the second queue.
    pub(crate) is_endless: bool,
    /// It is dropped at this time, unless its remote gateway says that it still waits.
    pub(crate) given_up: Time,
    /// If set: read as of this time, once the range has reached it.
    pub(crate) as_of_ms: Option<u64>,
}

pub(crate) struct Running {
    pub(crate) read: LongRead,
    pub(crate) now_ms: u64,
    /// The reading thread holds a weak reference: when this is dropped, it stops.
    pub(crate) _wanted: Arc<()>,
}

impl LongReads {
    fn all(&self) -> impl Iterator<Item = &LongRead> {
        self.running.values().map(|running| &running.read).chain(&self.waiting)
    }

    /// The earliest time at which a remote gateway gives up a read.
    pub(crate) fn next_end(&self) -> Option<Time> {
        self.all().filter(|read| !read.task.is_local()).map(|read| read.given_up).min()
    }

    /// The connections with a batch here.
    pub(crate) fn origins(&self) -> impl Iterator<Item = Origin> {
        self.all().map(|read| read.task.origin())
    }

    pub(crate) fn waits_for_memory(&self) -> bool {
        self.waiting.iter().any(|read| read.claim.waits())
    }

    /// Keeps the reads of some connections until this time.
    pub(crate) fn renew(&mut self, until: Time, is_awaited: impl Fn(Origin) -> bool) {
        let all = self.running.values_mut().map(|running| &mut running.read).chain(&mut self.waiting);
        all.filter(|read| is_awaited(read.task.origin())).for_each(|read| read.given_up = until);
    }

    /// Removes the reads for which `keeps` is false. Their threads stop.
    pub(crate) fn take_unless(&mut self, keeps: impl Fn(&LongRead) -> bool) -> Vec<Task> {
        let running = self.running.extract_if(.., |_, running| !keeps(&running.read));
        let mut taken: Vec<Task> = running.map(|(_, running)| running.read.task).collect();
        let (kept, dropped) = std::mem::take(&mut self.waiting).into_iter().partition(keeps);
        self.waiting = kept;
        taken.extend(VecDeque::into_iter(dropped).map(|read| read.task));
        taken
    }
}

/// The result of a long read.
#[derive(Debug)]
pub(crate) struct Answer {
    /// None if the read needs a later time than the log has.
    pub(crate) done: Option<Done>,
    /// What scripts have called.
    pub(crate) script_calls: Option<Box<ScriptCalls>>,
    /// The cursors that it created.
    pub(crate) cursors: Cursors,
}

/// The data that a long read sees.
pub(crate) struct Picture<'a> {
    pub(crate) view: &'a dyn View,
    /// Versions of absent keys, for WATCH.
    pub(crate) gone: &'a Gone,
    pub(crate) applied: Stamp,
    pub(crate) now_ms: u64,
    pub(crate) limits: &'a Limits,
    pub(crate) meter: &'a Meter<'a>,
}

impl Picture<'_> {
    /// Evaluates a piece of work; none if it needs a later time.
    pub(crate) fn answer(&self, item: &Item, cursors: &mut Cursors) -> Result<Option<Done>, ViewError> {
        match &item.work {
            Work::One(command) => {
                let outcome = self.evaluate(command, cursors)?;
                Ok((!outcome.needs_time).then(|| Done::Reply(encoded(outcome.reply, item.version))))
            }
            Work::Watch { db, keys } => {
                let versions = keys.iter().map(|key| self.version(*db, key, self.applied));
                Ok(Some(Done::Versions(versions.collect::<Result<_, _>>()?)))
            }
            Work::Block { watched, commands } => self.block(watched, commands, item.version, cursors),
        }
    }

    fn block(
        &self,
        watched: &[Watched],
        commands: &[Command],
        version: ProtocolVersion,
        cursors: &mut Cursors,
    ) -> Result<Option<Done>, ViewError> {
        for Watched { db, key, version } in watched {
            let current = self.version(*db, key, self.applied)?;
            if current != self.version(*db, key, self.applied.max(Stamp::from_ms(self.now_ms)))? {
                return Ok(None);
            }
            if current != *version {
                return Ok(Some(Done::Block(None)));
            }
        }
        let mut replies = Vec::with_capacity(commands.len());
        let mut reply_bytes = 0;
        for command in commands {
            let outcome = self.evaluate(command, cursors)?;
            if outcome.needs_time {
                return Ok(None);
            }
            reply_bytes += outcome.reply.bytes_len();
            if reply_bytes > self.limits.reply_bytes_max {
                return Ok(Some(Done::Reply(nothing_done(REPLIES_TOO_LARGE))));
            }
            let reply = encoded(outcome.reply, version);
            self.meter.keep(reply.bytes_len())?;
            replies.push(reply);
        }
        Ok(Some(Done::Block(Some(replies))))
    }

    fn evaluate(&self, command: &Command, cursors: &mut Cursors) -> Result<Outcome, ViewError> {
        let Picture { view, applied, now_ms, limits, meter, .. } = *self;
        let mode = Mode::Read { applied };
        let user = command.user.as_deref();
        let context = Context { db: command.db, mode, now_ms, limits, cursors, meter, user, spare: Vec::new() };
        dstore_kv::evaluate(command.spec, &command.args, view, context)
    }

    fn version(&self, db: u8, key: &[u8], at: Stamp) -> Result<u64, ViewError> {
        self.meter.count_record(0)?;
        let version = version_of(self.view, db, key, at)?;
        Ok(if version == 0 { self.gone.version(&key::encode(db, key), self.applied) } else { version })
    }
}

/// Encodes a large reply.
pub(crate) fn encoded(reply: Reply, version: ProtocolVersion) -> Reply {
    if matches!(reply, Reply::Error(_)) || reply.bytes_len() <= UNENCODED_BYTES_MAX {
        return reply;
    }
    Reply::Pieces(PieceEncoder::encode(reply, version))
}
