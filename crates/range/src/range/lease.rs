//! Publishes a range's lease for reads on I/O threads, and counts these reads. See [`crate::replica::leases`].

use std::sync::Arc;

use dstore_storage::Engine;
use dstore_wire::{Command, Now, Work, planted};

use super::Range;
use crate::error::NodeError;
use crate::format::spans::METADATA_RANGE;
use crate::replica::leases::{LeaseRegistration, Leases};

impl<E: Engine> Range<E> {
    /// Makes the range publish its lease in `leases` whenever it leads. The system range and the metadata range have no keys to
    /// read, so they publish none.
    pub(super) fn set_lease_registry(&mut self, leases: &Arc<Leases>) {
        *self.replica.lease_registration_mut() = (!self.replica.is_system() && self.replica.id() != METADATA_RANGE)
            .then(|| LeaseRegistration::new(leases.clone()));
    }

    /// Tells the node's I/O threads whether they may serve this range's reads, and whether these must wait for a round of heartbeats.
    #[inline]
    pub(super) fn publish_lease(&mut self, now: Now) -> Result<(), NodeError> {
        if self.replica.lease_registration_mut().is_none() {
            return Ok(());
        }
        let Some(term) = self.leader.as_ref().map(|leader| leader.proposals().term()) else {
            self.replica.lease_registration_mut().iter_mut().for_each(LeaseRegistration::unregister);
            return Ok(());
        };
        if planted!(self.replica, ThreadKeepsLease) && self.serving_term().is_none() {
            std::mem::forget(self.replica.lease_registration_mut().take());
        }
        let has_lease = self.has_valid_lease(now);
        if (has_lease || self.replica.needs_only_confirmation(term)) && self.may_run_commands()? {
            self.replica.publish_lease(self.executor.settings().clone(), !has_lease);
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
