//! Publishes a range's lease for reads on I/O threads, and counts these reads. See [`crate::replica::leases`].

use std::sync::Arc;

use dstore_storage::Engine;
use dstore_wire::{Command, Now, Work, planted};

use super::Range;
use crate::error::NodeError;
use crate::replica::leases::{LeaseRegistration, Leases};

impl<E: Engine> Range<E> {
    /// Makes the range publish its lease in `leases` whenever it leads. The system range never publishes one.
    pub(super) fn set_lease_registry(&mut self, leases: &Arc<Leases>) {
        *self.replica.lease_registration_mut() =
            (!self.replica.is_system()).then(|| LeaseRegistration::new(leases.clone()));
    }

    /// Tells the node's I/O threads whether they may serve this range's reads, which requires a valid leader lease.
    #[inline]
    pub(super) fn publish_lease(&mut self, now: Now) -> Result<(), NodeError> {
        if self.replica.lease_registration_mut().is_none()
            || (planted!(self.replica, ThreadKeepsLease) && self.serving_term().is_none())
        {
            return Ok(());
        }
        if self.leader.is_none() {
            self.replica.lease_registration_mut().iter_mut().for_each(LeaseRegistration::unregister);
        } else if self.has_valid_lease(now) && self.may_run_commands()? {
            self.replica.publish_lease(self.executor.settings().clone());
        } else {
            self.replica.unpublish_lease();
        }
        Ok(())
    }

    /// Adds a sampled read, which an I/O thread served under the leader's lease, to the range's load and hot key statistics.
    pub fn record_lease_read(&mut self, now: Now, command: Command) {
        if self.leader.is_some() {
            self.executor.sample_load(now, &Work::One(command), &self.replica);
        }
    }
}
