//! The jobs for the reader threads.

use dstore_dispatch::JobDone;

/// Work for a thread that may block on the disk.
pub type Reading = dstore_range::Job<ReadDone>;

/// The result of a [`Reading`].
#[derive(Debug)]
pub enum ReadDone {
    /// For a range.
    Range(dstore_range::FinishedJob),
    /// For the dispatcher.
    Dispatcher(JobDone),
}

impl ReadDone {
    /// Whether a command was evaluated that is too long for the loop.
    pub fn is_of_long_command(&self) -> bool {
        match self {
            ReadDone::Range(done) => done.is_background_command(),
            ReadDone::Dispatcher(done) => done.is_background_evaluation(),
        }
    }
}
