//! [`Context`]: the components of a range that the leader borrows while it handles one event.

use std::time::Duration;

use dstore_storage::Engine;
use dstore_wire::Now;

use crate::executor::Executor;
use crate::format::shape::LocalDescriptor;
use crate::replica::Replica;
use crate::scheduler::Scheduler;

/// The current time, and the components of a range that outlive a leader's term.
pub(crate) struct Context<'a, E> {
    pub(crate) now: Now,
    pub(crate) replica: &'a mut Replica<E>,
    pub(crate) executor: &'a mut Executor,
    pub(crate) scheduler: &'a mut Scheduler,
}

impl<E: Engine> Context<'_, E> {
    /// Returns the range's descriptor (its key span, generation and any split or merge in progress) as of the last applied log entry.
    /// Returns the default if the key space is not split.
    pub(crate) fn descriptor(&self) -> LocalDescriptor {
        self.replica.state().descriptor().cloned().unwrap_or_default()
    }

    pub(crate) fn election_timeout(&self) -> Duration {
        self.executor.settings().limits.election_timeout
    }
}
