//! The results of the dispatcher's background jobs, which execute commands, serve remote reads and spill records to disk.

use dstore_kv::Cursors;
use dstore_raft::NodeId;
use dstore_range::{Job, NodeError};
use dstore_transaction::KeySet;
use dstore_transaction::messages::fetch::Page;
use dstore_transaction::messages::{Id, TransactionName};
use dstore_wire::spool::SpoolBlock;

use super::misses::Misses;
use crate::evaluation::EvaluationStatus;

/// The result of a job of the dispatcher.
#[derive(Debug)]
pub struct JobDone(pub(crate) Result<JobResult, NodeError>);

#[derive(Debug)]
pub(crate) enum JobResult {
    /// One run of a transaction's commands has finished, with its result and the scan cursors that it created.
    Pass { token: u64, result: Box<(PassOutcome, Cursors)>, is_long: bool },
    /// The response to another node's remote read.
    Page(Box<Page>),
    /// A job has finished moving a transaction's fetched records to a temporary file, or has failed to.
    Spilled(Id),
    /// A chunk of this transaction's large values was read from a temporary file.
    Loaded(TransactionName),
    /// The keys that this transaction's arguments name.
    Named(TransactionName, Box<KeySet>),
    /// A block of a cursor's temporary file was read for the gateway on the given node.
    SpoolBlock(NodeId, Box<SpoolBlock>),
    /// A background job has finished freeing a large allocation or a temporary file.
    Freed,
}

/// The result of executing a transaction's commands once. They run again if they lacked remote records or exceeded a limit.
#[derive(Debug)]
pub(crate) enum PassOutcome {
    Evaluated(EvaluationStatus),
    /// The commands stopped without a result, because they exceeded a limit, must wait for memory, or were cancelled.
    TooMuch,
    /// The commands need these records from other nodes, and must run again once they arrive. The number measures how much the commands
    /// have read so far, which decides how much to prefetch.
    Missed(Misses, u64),
}

impl JobDone {
    /// Whether this job evaluated a command that takes too long to run on the event loop.
    pub fn is_background_evaluation(&self) -> bool {
        matches!(self.0, Ok(JobResult::Pass { is_long: true, .. }))
    }
}

pub(crate) fn new_dispatcher_job(work: impl FnOnce() -> Result<JobResult, NodeError> + Send + 'static) -> Job<JobDone> {
    Job::for_client_requests(|| JobDone(work()))
}

/// The job that drops a value which would stall the event loop, such as millions of records or a file.
pub(crate) fn new_freeing_job(value: impl Send + 'static) -> Job<JobDone> {
    new_dispatcher_job(move || {
        drop(value);
        Ok(JobResult::Freed)
    })
}
