//! Defines [`Job`], a task for a background thread that may block on the disk, and the results that a range's jobs return.

use bytes::Bytes;
use dstore_cache::Misses;
use dstore_kv::{Cursors, Message, Outcome, ScriptCalls};
use dstore_storage::layout::Stamp;
use dstore_storage::{Entry, LogError, LogIndex, RangeId};
use dstore_transaction::Locks;
use dstore_wire::{Done, Refused};

use crate::error::NodeError;
use crate::eval::read_set::ReadSet;
use crate::eval::staged::StagedValues;
use crate::tally::KeyStats;

/// Identifies a background job or a suspended batch of client commands. A batch that waits for a job has the same token as the job. Each
/// range issues its tokens in increasing order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Token(pub(crate) u64);

/// A job's scheduling class, which decides which other jobs it may delay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobPurpose {
    /// A job that reads Raft log entries for a follower. It runs before jobs for clients, because that follower may be needed for a quorum.
    Consensus,
    /// Work that clients may be waiting for. The default.
    Clients,
    /// Like `Clients`, but it only loads records for work that runs on the event loop.
    Prefetch,
    /// The first attempt of a search, which is mostly CPU-bound. Indexing and write jobs run first, because if they fall behind, later
    /// searches have more to read.
    Search,
    /// A long scan: either KV.SIZES, or the retry of a search that exceeded the read limit of its first attempt.
    Scan,
    /// A job that backfills a search index or merges its segments. Building a new index keeps one such job running in every range for a
    /// long time.
    Indexing,
    /// A job that checks a search index for consistency with the indexed documents.
    Check,
}

/// A task that may block on the disk, and so runs on a background thread. Both ranges and the dispatcher, which routes client commands,
/// create such tasks.
pub struct Job<T> {
    purpose: JobPurpose,
    work: Box<dyn FnOnce() -> T + Send>,
}

impl<T: 'static> Job<T> {
    /// Creates a job in the default scheduling class, which is for tasks that clients may be waiting for.
    pub fn for_client_requests(work: impl FnOnce() -> T + Send + 'static) -> Job<T> {
        Job { purpose: JobPurpose::Clients, work: Box::new(work) }
    }

    /// Maps the job's result with `convert`.
    pub fn map<U: 'static>(self, convert: fn(T) -> U) -> Job<U> {
        Job { purpose: self.purpose, work: Box::new(move || convert(self.run())) }
    }

    /// Sets the job's scheduling class.
    pub(crate) fn with_purpose(self, purpose: JobPurpose) -> Job<T> {
        Job { purpose, ..self }
    }

    /// The job's scheduling class.
    pub fn purpose(&self) -> JobPurpose {
        self.purpose
    }

    /// Runs the job on the calling thread, which may block on the disk.
    pub fn run(self) -> T {
        (self.work)()
    }
}

impl<T> std::fmt::Debug for Job<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Job").finish_non_exhaustive()
    }
}

/// A background job of a range: a disk read, a background read or write, or a step of indexing.
pub type RangeJob = Job<FinishedJob>;

/// The result of a range's background job.
#[derive(Debug)]
pub(crate) enum JobOutput {
    /// The job has nothing to return: it has only loaded data into memory, or its result is no longer needed.
    Nothing,
    /// The result of a background read.
    Answer(BackgroundReadResult),
    /// A background read has stopped early, because it exceeded its read limit, must wait for memory, or is no longer needed.
    Stopped,
    /// The background command needs keys of another range, or locked keys, and so must run as a transaction.
    Refused(Refused),
    /// The reply to a single read command, computed by the job that loaded the command's records from disk.
    Prefetched(Box<PrefetchedReply>),
    /// The records that a prefetch has read from the engine.
    Records(Misses),
    /// A portion of a part's deferred changes.
    Deferred(Vec<dstore_transaction::messages::WireChange>),
    /// The result of a background write.
    Written(Box<BackgroundWriteResult>),
    /// A sample of keys for eviction: the progress of the scan, and the candidates found.
    EvictionSample(Box<(dstore_kv::Lap, Vec<dstore_kv::Candidate>)>),
    /// The access statistics of some keys, and the key at which the scan continues.
    Uses(dstore_kv::KnownUses, Option<Bytes>),
    /// The key counts and sizes of a range, or of the part that a split will move to a new range.
    KeyStats(Box<KeyStats>),
    /// The records of the expiry index that name garbage.
    GarbageRecords(Vec<Bytes>),
    /// The size of the garbage under each of some names.
    GarbageBytes(Vec<u64>),
    /// The receipts that a range had when its leader's term began.
    Receipts(dstore_kv::ReceiptTotals),
    /// The definitions of the indexes.
    Catalog(dstore_kv::Catalog),
    /// The result of one step of search indexing.
    Indexed(Box<dstore_kv::IndexStepDone>),
    /// The state of an index check after one more step, and the mismatch that the step has found, if any.
    IndexChecked(Box<(dstore_kv::IndexCheck, Option<dstore_kv::Disagreement>)>),
    /// Where to split a range; empty if there is no good split key.
    SplitKey(Bytes),
    /// The log entries from this index on, or the error.
    Entries(LogIndex, Result<Vec<Entry>, LogError>),
}

/// The reply to a read that bypassed the cache and the write buffer. The reply is valid only if the records that the read used have not
/// changed since.
#[derive(Debug)]
pub(crate) struct PrefetchedReply {
    pub(crate) done: Done,
    pub(crate) events: Vec<Message>,
    pub(crate) read: ReadSet,
    pub(crate) misses: Misses,
}

/// The result of a background read.
#[derive(Debug)]
pub(crate) struct BackgroundReadResult {
    /// The cost of the read, as counted by its `Meter`.
    pub(crate) spent: u64,
    /// The read's reply, or `None` if the read must be repeated. That happens when a key's expiry time has passed on the clock, but the
    /// log's timestamp has not reached that time yet.
    pub(crate) done: Option<Done>,
    pub(crate) events: Vec<Message>,
    /// The commands that the read's scripts have called, for statistics, MONITOR and client tracking.
    pub(crate) script_calls: Option<Box<ScriptCalls>>,
    /// The scan cursors that the read command has created, with which the client can fetch further results.
    pub(crate) cursors: Cursors,
}

/// The result of a background write.
#[derive(Debug)]
pub(crate) struct BackgroundWriteResult {
    /// The write's reply and changes. `None` if the write has exceeded its read limit, or must wait for memory for its reply.
    pub(crate) outcome: Option<Outcome>,
    /// The records of the write's large new values. The leader logs these records in chunks before it logs the changes in `outcome`.
    pub(crate) staged: StagedValues,
    /// The commands that the write's scripts have called, for statistics, MONITOR and client tracking.
    pub(crate) script_calls: Option<Box<ScriptCalls>>,
    /// The timestamp at which the background thread ran the write command. The version numbers of the written keys start at this value.
    pub(crate) stamp: Stamp,
    /// The write's read set and write set.
    pub(crate) locks: Locks,
    /// The earliest expiry time among the live keys that the write has read.
    pub(crate) expires_at_ms: Option<u64>,
    pub(crate) cursors: Cursors,
}

/// The result of a [`RangeJob`].
#[derive(Debug)]
pub struct FinishedJob {
    range: RangeId,
    pub(crate) token: Token,
    pub(crate) result: Result<JobOutput, NodeError>,
}

impl RangeJob {
    pub(crate) fn new(
        range: RangeId,
        token: Token,
        work: impl FnOnce() -> Result<JobOutput, NodeError> + Send + 'static,
    ) -> RangeJob {
        Job::for_client_requests(move || FinishedJob { range, token, result: work() })
    }

    /// Reads log entries for Raft.
    pub(crate) fn read_log_entries(
        range: RangeId,
        from: LogIndex,
        read: impl FnOnce() -> Result<Vec<Entry>, LogError> + Send + 'static,
    ) -> RangeJob {
        Job {
            purpose: JobPurpose::Consensus,
            ..RangeJob::new(range, Token::default(), move || Ok(JobOutput::Entries(from, read())))
        }
    }
}

impl FinishedJob {
    /// Whether this job has run a client command on a background thread, because the command was too slow for the event loop.
    pub fn is_background_command(&self) -> bool {
        matches!(self.result, Ok(JobOutput::Answer(_) | JobOutput::Stopped | JobOutput::Written(_)))
    }

    /// The range that started the job.
    pub fn range(&self) -> RangeId {
        self.range
    }
}
