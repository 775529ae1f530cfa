//! The results of the jobs that evaluate, fetch and spill on other threads.

use dstore_kv::Cursors;
use dstore_range::{Job, NodeError};
use dstore_transaction::messages::fetch::Page;
use dstore_transaction::messages::{Id, TransactionName};

use super::misses::Misses;
use crate::evaluation::Evaluated;

/// The result of a job of the dispatcher.
#[derive(Debug)]
pub struct JobDone(pub(crate) Result<JobResult, NodeError>);

#[derive(Debug)]
pub(crate) enum JobResult {
    /// The job with this token has evaluated work, and has created these cursors.
    Pass { token: u64, result: Box<(Pass, Cursors)>, is_long: bool },
    /// The answer to a fetch.
    Page(Box<Page>),
    /// The records that were fetched under this id were written to a scratch file, or that has failed.
    Spilled(Id),
    /// A staged portion of this transaction was read from a scratch file.
    Loaded(TransactionName),
    /// Memory or a file was freed.
    Freed,
}

/// The result of one pass. An evaluation takes another pass when it lacks records or exceeds a limit.
#[derive(Debug)]
pub(crate) enum Pass {
    Evaluated(Evaluated),
    /// The work exceeds its limit, waits for memory, or is no longer needed.
    TooMuch,
    /// The work needs these records of remote ranges. The number is the metered cost of the pass.
    Missed(Misses, u64),
}

impl JobDone {
    /// Whether a command was evaluated that is too long for the loop.
    pub fn is_of_long_command(&self) -> bool {
        matches!(self.0, Ok(JobResult::Pass { is_long: true, .. }))
    }
}

pub(crate) fn job(work: impl FnOnce() -> Result<JobResult, NodeError> + Send + 'static) -> Job<JobDone> {
    Job::of(|| JobDone(work()))
}
