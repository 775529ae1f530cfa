//! A range's side of the reads on I/O threads: see [`crate::leases`].

use dstore_storage::Engine;
use dstore_wire::{Command, Now, Work, planted};

use super::Range;
use crate::error::NodeError;
use crate::leases::Listing;

impl<E: Engine> Range<E> {
    /// Renews or withdraws the lease, if the node has I/O threads.
    #[inline]
    pub(super) fn publish_lease(&mut self, now: Now) -> Result<(), NodeError> {
        let Some(leases) = self.executor.pool().leases.get() else { return Ok(()) };
        if self.replica.is_system() || (self.serving().is_none() && planted!(self.replica, ThreadKeepsLease)) {
            return Ok(());
        }
        if self.leader.is_none() {
            *self.replica.listing() = None;
            return Ok(());
        }
        self.replica.listing().get_or_insert_with(|| Listing::new(leases.clone()));
        if self.is_latest(now) && self.may_run()? {
            self.replica.publish_lease(self.executor.settings().clone(), self.executor.notes_key_use());
        } else {
            self.replica.withdraw_lease();
        }
        Ok(())
    }

    /// Counts a sampled read of an I/O thread, for the range's load and its hot keys.
    pub fn count_read(&mut self, now: Now, command: Command) {
        if self.leader.is_some() {
            self.executor.sample(now, &Work::One(command), &self.replica);
        }
    }
}
