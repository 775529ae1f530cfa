//! [`Context`]: what a leader and its parts get of their range, for one event.

use std::time::Duration;

use dstore_storage::Engine;
use dstore_wire::Now;

use crate::executor::Executor;
use crate::format::shape::Shape;
use crate::replica::Replica;
use crate::scheduler::Scheduler;

/// The time, and the parts of a range that outlive a term.
pub(crate) struct Context<'a, E> {
    pub(crate) now: Now,
    pub(crate) replica: &'a mut Replica<E>,
    pub(crate) executor: &'a mut Executor,
    pub(crate) scheduler: &'a mut Scheduler,
}

impl<E: Engine> Context<'_, E> {
    /// The applied shape; an empty one in an unsplit range.
    pub(crate) fn shape(&self) -> Shape {
        self.replica.state().shape().cloned().unwrap_or_default()
    }

    pub(crate) fn election_timeout(&self) -> Duration {
        self.executor.settings().limits.election_timeout
    }
}
