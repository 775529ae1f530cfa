//! [`Reading`]: a job for a thread that may block on the disk; and the results of such jobs.

use bytes::Bytes;
use dstore_cache::EngineWrites;
use dstore_kv::{Cursors, Message, Outcome, ScriptCalls};
use dstore_storage::layout::Stamp;
use dstore_storage::{Entry, LogError, LogIndex, RangeId};
use dstore_transaction::Drafted;
use dstore_transaction::messages::fetch::Page;
use dstore_wire::Done;

use crate::error::NodeError;
use crate::eval::misses::Misses;
use crate::eval::read_set::ReadSet;
use crate::eval::staged::Staged;
use crate::tally::Tally;

/// Names a job, a waiting batch, or both if the batch waits for the job. Tokens of a range increase.
pub(crate) type Token = u64;

/// A read to run on a thread that may block on the disk.
pub struct Reading {
    range: RangeId,
    token: Token,
    is_for_consensus: bool,
    work: Box<dyn FnOnce() -> Result<Read, NodeError> + Send>,
}

/// The result of a read.
#[derive(Debug)]
pub(crate) enum Read {
    /// Nothing: the data is in memory now, or the result is no longer needed.
    Nothing,
    /// The result of a long read.
    Answer(Answer),
    /// A long read has not finished: it exceeds its limit, waits for memory, or is no longer needed.
    Stopped,
    /// Long work needs keys of another range, or locked ones: it must run as a transaction.
    Elsewhere,
    /// The draft of a transaction, and the cursors that it created.
    Draft { result: Box<(Evaluated, Cursors)>, is_long: bool },
    /// The answer to a fetch.
    Page(Box<Page>),
    /// Fetched records were written to a scratch file, or that has failed.
    Spilled,
    /// A staged portion of the transaction with this name was read from a scratch file.
    Loaded(u64),
    /// The answer of a prefetch.
    Prefetched(Box<Prefetched>),
    /// The result of a long write.
    Written(Box<Written>),
    /// A survey of keys to evict: its lap, and the candidates.
    Survey(Box<(dstore_kv::Lap, Vec<dstore_kv::Candidate>)>),
    /// The recorded uses of some keys, and the key at which to go on.
    Uses(dstore_kv::KnownUses, Option<Bytes>),
    /// The keys of a range, or of its future child.
    Tally(Box<Tally>),
    /// Where to split a range; empty if there is no good cut.
    Cut(Bytes),
    /// The log entries from this index on, or the error.
    Entries(LogIndex, Result<Vec<Entry>, LogError>),
}

/// The result of one evaluation of a draft.
#[derive(Debug)]
pub(crate) enum Evaluated {
    Drafted(Drafted),
    /// It exceeds its limit, waits for memory, or is no longer needed.
    TooMuch,
    /// It needs records of remote ranges. It has cost so much.
    Missed(Misses, u64),
}

/// The answer to a read over the engine alone. It holds only if what it has read is still current.
#[derive(Debug)]
pub(crate) struct Prefetched {
    pub(crate) done: Done,
    pub(crate) events: Vec<Message>,
    pub(crate) read: ReadSet,
    pub(crate) frozen_at: EngineWrites,
}

/// The result of a long read.
#[derive(Debug)]
pub(crate) struct Answer {
    /// None if the read needs a later time than the log has.
    pub(crate) done: Option<Done>,
    pub(crate) events: Vec<Message>,
    /// What scripts have called.
    pub(crate) script_calls: Option<Box<ScriptCalls>>,
    /// The cursors that it created.
    pub(crate) cursors: Cursors,
}

/// The result of a long write.
#[derive(Debug)]
pub(crate) struct Written {
    /// None if it would read more than any work may, or if its reply waits for memory.
    pub(crate) outcome: Option<Outcome>,
    /// Changes that are logged before those in the outcome.
    pub(crate) staged: Option<Staged>,
    /// What scripts have called.
    pub(crate) script_calls: Option<Box<ScriptCalls>>,
    /// The time that it was evaluated at; its versions start here.
    pub(crate) stamp: Stamp,
    pub(crate) read: ReadSet,
    pub(crate) cursors: Cursors,
}

/// The result of a [`Reading`].
#[derive(Debug)]
pub struct ReadDone {
    range: RangeId,
    pub(crate) token: Token,
    pub(crate) result: Result<Read, NodeError>,
}

impl Reading {
    pub(crate) fn new(
        range: RangeId,
        token: Token,
        work: impl FnOnce() -> Result<Read, NodeError> + Send + 'static,
    ) -> Reading {
        Reading { range, token, is_for_consensus: false, work: Box::new(work) }
    }

    /// Reads log entries for consensus.
    pub(crate) fn of_entries(
        range: RangeId,
        from: LogIndex,
        read: impl FnOnce() -> Result<Vec<Entry>, LogError> + Send + 'static,
    ) -> Reading {
        Reading { range, token: 0, is_for_consensus: true, work: Box::new(move || Ok(Read::Entries(from, read()))) }
    }

    /// Whether it must run before reads for clients: a follower waits for it and may be needed for a quorum.
    pub fn is_for_consensus(&self) -> bool {
        self.is_for_consensus
    }

    /// Runs the read. May block on the disk.
    pub fn run(self) -> ReadDone {
        ReadDone { range: self.range, token: self.token, result: (self.work)() }
    }
}

impl ReadDone {
    /// Whether a command was evaluated that is too long for the loop.
    pub fn is_of_long_command(&self) -> bool {
        matches!(
            self.result,
            Ok(Read::Answer(_) | Read::Stopped | Read::Written(_) | Read::Draft { is_long: true, .. })
        )
    }

    /// The name of the transaction, if this is the result of [`Drafts::load`](crate::Drafts::load).
    pub fn loaded_for(&self) -> Option<u64> {
        if let Ok(Read::Loaded(name)) = self.result { Some(name) } else { None }
    }

    /// The range that requested it.
    pub fn range(&self) -> RangeId {
        self.range
    }
}

impl std::fmt::Debug for Reading {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Reading").field("range", &self.range).field("token", &self.token).finish_non_exhaustive()
    }
}
