//! [`Leases`] publishes this node's leader leases, so that I/O threads can serve reads without the event loop.
//!
//! These reads come from the node's data cache, which the event loop updates concurrently. They must see neither stale data nor a
//! half-applied entry.
//!
//! Invariant: for as long as a reader pins the cache, a published [`Lease`] matches the range's cached data, and no other node knows of a
//! later state before the lease expires. Two rules ensure this:
//!
//! 1. A range withdraws its lease before it applies an entry.
//! 2. Whenever the event loop polls a range, the range renews or withdraws its lease before its messages are sent.
//!
//! Where no lease by time is used, a range with several voters publishes one that [needs a round](Lease::needs_round). The same rules keep
//! it matched with the data, but only a round of heartbeats that began after a read's arrival shows that no other node knows better.
//!
//! An idle range exchanges heartbeats without being polled. This is safe because they change no state; its next timer renews the lease.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use arc_swap::{ArcSwap, ArcSwapOption};
use bytes::Bytes;
use dstore_cache::preemption;
use dstore_raft::Time;
use dstore_storage::RangeId;
use dstore_storage::layout::Stamp;

use crate::eval::Settings;
use crate::eval::ownership::Ownership;
use crate::replica::clock_skew::ClockEstimate;
use crate::replica::pause::PauseDetector;

/// A leader lease, published so that I/O threads can serve reads from the cache. It holds the lease's expiry time and the range state that
/// reads need, such as the key span and the settings.
#[derive(Debug)]
pub(crate) struct Lease {
    pub(crate) range: RangeId,
    pub(crate) until: Time,
    /// Whether the lease covers only reads that arrived before a round of heartbeats which has confirmed this leader.
    pub(crate) needs_round: bool,
    pub(crate) pauses: PauseDetector,
    pub(crate) verdict: ClockEstimate,
    pub(crate) applied: Stamp,
    pub(crate) last_stamp: Stamp,
    pub(crate) ownership: Option<Arc<Ownership>>,
    pub(crate) settings: Arc<Settings>,
}

type LeaseSlot = Arc<ArcSwapOption<Lease>>;

/// The leader leases of a node, indexed by the encoded start key of each range. Only the event loop changes the table, and I/O threads read
/// it without a lock.
#[derive(Debug, Default)]
pub struct Leases(ArcSwap<BTreeMap<Bytes, LeaseSlot>>);

impl Leases {
    /// Calls `read` with the only lease that may cover `data_key`. The caller must check the key against the lease's `ownership`.
    #[inline]
    pub(crate) fn with_lease_for<T>(&self, data_key: &[u8], read: impl FnOnce(&Lease) -> Option<T>) -> Option<T> {
        let slots = self.0.load();
        let (_, slot) = slots.range::<[u8], _>((Bound::Unbounded, Bound::Included(data_key))).next_back()?;
        read(slot.load().as_ref()?)
    }

    fn update_slots(&self, change: impl FnOnce(&mut BTreeMap<Bytes, LeaseSlot>)) {
        let mut slots = BTreeMap::clone(&self.0.load());
        change(&mut slots);
        self.0.store(Arc::new(slots));
    }
}

/// A range's entry in [`Leases`]. Dropping it withdraws the lease.
#[derive(Debug)]
pub(crate) struct LeaseRegistration {
    leases: Arc<Leases>,
    slot: LeaseSlot,
    /// The range's start key, under which it is registered in `Leases`. `None` while it is not registered.
    start: Option<Bytes>,
    is_published: bool,
}

impl LeaseRegistration {
    pub(crate) fn new(leases: Arc<Leases>) -> LeaseRegistration {
        LeaseRegistration { leases, slot: LeaseSlot::default(), start: None, is_published: false }
    }

    pub(crate) fn publish(&mut self, lease: Lease) {
        preemption::point();
        let start = lease.ownership.as_ref().map_or(&[][..], |ownership| &ownership.span().start);
        if self.start.as_deref() != Some(start) {
            self.unregister();
            let start = self.start.insert(Bytes::copy_from_slice(start));
            self.leases.update_slots(|slots| drop(slots.insert(start.clone(), self.slot.clone())));
        }
        self.slot.store(Some(Arc::new(lease)));
        self.is_published = true;
    }

    pub(crate) fn withdraw(&mut self) {
        if std::mem::take(&mut self.is_published) {
            preemption::point();
            self.slot.store(None);
        }
    }

    /// Removes the range from `Leases`, because it no longer leads or its span has changed.
    pub(crate) fn unregister(&mut self) {
        self.withdraw();
        if self.start.take().is_some() {
            self.leases.update_slots(|slots| slots.retain(|_, slot| !Arc::ptr_eq(slot, &self.slot)));
        }
    }
}

impl Drop for LeaseRegistration {
    fn drop(&mut self) {
        self.unregister();
    }
}
