//! [`Job`]: work for a thread that may block on the disk; and the results of the jobs of a range.

use bytes::Bytes;
use dstore_cache::EngineWrites;
use dstore_kv::{Cursors, Message, Outcome, ScriptCalls};
use dstore_storage::layout::Stamp;
use dstore_storage::{Entry, LogError, LogIndex, RangeId};
use dstore_transaction::Locks;
use dstore_wire::{Done, Refused};

use crate::error::NodeError;
use crate::eval::read_set::ReadSet;
use crate::eval::staged::Staged;
use crate::tally::Tally;

/// Names a job, a waiting batch, or both if the batch waits for the job. Tokens of a range increase.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Token(pub(crate) u64);

/// What a job is for. That decides which other jobs it may delay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobPurpose {
    /// A follower waits for it, and may be needed for a quorum. It must run before the jobs for clients.
    Consensus,
    /// Clients may wait for it.
    Clients,
    /// It is the first try of a search, which mostly computes. The indexer and the writers go first, or the next search would have more to read.
    Search,
    /// It is a search that has outgrown its first try, or KV.SIZES.
    Scan,
    /// It fills an index, or merges its segments. A new index has such a job in each range, for a long time.
    Indexing,
    /// It compares an index with its documents.
    Check,
}

/// Work for a thread that may block on the disk. Ranges and the dispatcher both use it.
pub struct Job<T> {
    purpose: JobPurpose,
    work: Box<dyn FnOnce() -> T + Send>,
}

impl<T: 'static> Job<T> {
    /// The job that does this work.
    pub fn of(work: impl FnOnce() -> T + Send + 'static) -> Job<T> {
        Job { purpose: JobPurpose::Clients, work: Box::new(work) }
    }

    /// The job that does the same work, and converts its result.
    pub fn map<U: 'static>(self, convert: fn(T) -> U) -> Job<U> {
        Job { purpose: self.purpose, work: Box::new(move || convert(self.run())) }
    }

    /// The same job, for another purpose than serving clients.
    pub(crate) fn with_purpose(self, purpose: JobPurpose) -> Job<T> {
        Job { purpose, ..self }
    }

    /// What the job is for.
    pub fn purpose(&self) -> JobPurpose {
        self.purpose
    }

    /// Does the work. May block on the disk.
    pub fn run(self) -> T {
        (self.work)()
    }
}

impl<T> std::fmt::Debug for Job<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Job").finish_non_exhaustive()
    }
}

/// A job of a range.
pub type Reading = Job<ReadDone>;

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
    Refused(Refused),
    /// The answer of a prefetch.
    Prefetched(Box<Prefetched>),
    /// The records that a prefetch has read from the engine.
    Records(dstore_cache::Misses),
    /// The result of a long write.
    Written(Box<Written>),
    /// A survey of keys to evict: its lap, and the candidates.
    Survey(Box<(dstore_kv::Lap, Vec<dstore_kv::Candidate>)>),
    /// The recorded uses of some keys, and the key at which to go on.
    Uses(dstore_kv::KnownUses, Option<Bytes>),
    /// The keys of a range, or of its future child.
    Tally(Box<Tally>),
    /// The definitions of the indexes.
    Catalog(dstore_kv::Catalog),
    /// A step of the indexer.
    Indexed(Box<dstore_kv::IndexStepDone>),
    /// A check of indexes after its next step, and what that has found.
    IndexChecked(Box<(dstore_kv::IndexCheck, Option<dstore_kv::Disagreement>)>),
    /// Where to split a range; empty if there is no good split key.
    SplitKey(Bytes),
    /// The log entries from this index on, or the error.
    Entries(LogIndex, Result<Vec<Entry>, LogError>),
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
    /// What its meter has counted.
    pub(crate) spent: u64,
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
    pub(crate) staged: Staged,
    /// What scripts have called.
    pub(crate) script_calls: Option<Box<ScriptCalls>>,
    /// The time that it was evaluated at; its versions start here.
    pub(crate) stamp: Stamp,
    /// The keys that it has read and changed.
    pub(crate) locks: Locks,
    /// The first deadline of a key that it has read as present.
    pub(crate) expires_at_ms: Option<u64>,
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
        Job::of(move || ReadDone { range, token, result: work() })
    }

    /// Reads log entries for consensus.
    pub(crate) fn of_entries(
        range: RangeId,
        from: LogIndex,
        read: impl FnOnce() -> Result<Vec<Entry>, LogError> + Send + 'static,
    ) -> Reading {
        Job {
            purpose: JobPurpose::Consensus,
            ..Reading::new(range, Token::default(), move || Ok(Read::Entries(from, read())))
        }
    }
}

impl ReadDone {
    /// Whether a command was evaluated that is too long for the loop.
    pub fn is_of_long_command(&self) -> bool {
        matches!(self.result, Ok(Read::Answer(_) | Read::Stopped | Read::Written(_)))
    }

    /// The range that requested it.
    pub fn range(&self) -> RangeId {
        self.range
    }
}
