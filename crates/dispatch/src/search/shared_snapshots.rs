//! [`SharedSnapshots`] lets concurrent searches read one [`SharedSnapshot`] of several ranges, instead of taking a snapshot each. See
//! `docs/internals/search-across-ranges.md`.
//!
//! A search must see every write that completed before it arrived. So it may join a snapshot only until that snapshot requests its first
//! lock. Neither the snapshot's data nor its timestamp is then older than the search.

use std::sync::{Arc, Weak};

use dstore_transaction::KeySet;
use dstore_transaction::messages::TransactionName;
use dstore_wire::Batch;

use crate::evaluation::SharedSnapshot;

/// The most cross-range snapshots that a node keeps for searches, because each may hold a copy of the write buffer. Further searches wait
/// and share the next snapshots.
const SHARED_SNAPSHOTS_MAX: usize = 8;

/// The searches that wait to read the same cross-range snapshot.
#[derive(Debug)]
struct WaitingSearches {
    snapshot: Arc<SharedSnapshot>,
    searches: Vec<TransactionName>,
    /// The request of the first search in this group. It is `None` once the transaction that takes the snapshot has begun.
    work: Option<Arc<Batch>>,
    is_open: bool,
}

/// The cross-range snapshots that this node's searches wait for or read.
#[derive(Debug, Default)]
pub(crate) struct SharedSnapshots {
    /// The snapshots that are not finished yet, oldest first, each with the searches that wait for it.
    groups: Vec<WaitingSearches>,
    begun: Vec<Weak<SharedSnapshot>>,
    count: u64,
}

impl SharedSnapshots {
    /// Lets a search wait for the next snapshot of these keys. Returns the snapshot's number.
    pub(crate) fn join_next_snapshot(&mut self, keys: &KeySet, search: TransactionName, work: &Arc<Batch>) -> u64 {
        if let Some(group) = self.groups.iter_mut().find(|group| group.is_open && group.snapshot.keys == *keys) {
            group.searches.push(search);
            return group.snapshot.number;
        }
        self.count += 1;
        let snapshot = Arc::new(SharedSnapshot { number: self.count, keys: keys.clone() });
        self.groups.push(WaitingSearches { snapshot, searches: vec![search], work: Some(work.clone()), is_open: true });
        self.count
    }

    /// Whether searches wait for a snapshot that may be started now, in which case [`SharedSnapshots::poll_snapshot_to_start`] returns that snapshot.
    #[inline]
    pub(crate) fn can_start_snapshot(&self) -> bool {
        self.groups.last().is_some_and(|group| group.work.is_some())
            && self.begun.iter().filter(|snapshot| snapshot.strong_count() > 0).count() < SHARED_SNAPSHOTS_MAX
    }

    /// Returns the next snapshot that should be taken now, with the commands of the first search that waits for it.
    pub(crate) fn poll_snapshot_to_start(&mut self) -> Option<(Arc<SharedSnapshot>, Arc<Batch>)> {
        if !self.can_start_snapshot() {
            return None;
        }
        let (work, snapshot) =
            self.groups.iter_mut().find_map(|group| Some((group.work.take()?, group.snapshot.clone())))?;
        self.begun.retain(|snapshot| snapshot.strong_count() > 0);
        self.begun.push(Arc::downgrade(&snapshot));
        Some((snapshot, work))
    }

    /// Stops further searches from joining this snapshot.
    pub(crate) fn close_to_new_searches(&mut self, number: u64) {
        if let Some(group) = self.groups.iter_mut().find(|group| group.snapshot.number == number) {
            group.is_open = false;
        }
    }

    /// Removes a snapshot whose transaction has ended. Returns its searches, some of which may have been cancelled.
    pub(crate) fn finish_snapshot(&mut self, number: u64) -> Vec<TransactionName> {
        self.groups.extract_if(.., |group| group.snapshot.number == number).flat_map(|group| group.searches).collect()
    }
}
