//! [`Moments`]: groups the searches that wait for a shared snapshot (a [`Moment`]). See `docs/internals/search-across-ranges.md`.
//!
//! Invariant: a search joins a snapshot only before the snapshot requests a lock. So neither its data nor its timestamp is older than the search.

use std::sync::{Arc, Weak};

use dstore_transaction::KeySet;
use dstore_transaction::messages::TransactionName;
use dstore_wire::Batch;

use crate::evaluation::Moment;

/// The most shared snapshots on a node, because each may keep a copy of the write buffer. Further searches wait and share the next ones.
const MOMENTS_MAX: usize = 8;

/// The searches that wait for one shared snapshot.
#[derive(Debug)]
struct Group {
    moment: Arc<Moment>,
    searches: Vec<TransactionName>,
    /// The work of the first search, until the snapshot's transaction begins.
    work: Option<Arc<Batch>>,
    is_open: bool,
}

/// The shared snapshots that are pending or in use on this node.
#[derive(Debug, Default)]
pub(super) struct Moments {
    /// The pending snapshots with their searches, oldest first.
    groups: Vec<Group>,
    begun: Vec<Weak<Moment>>,
    count: u64,
}

impl Moments {
    /// Lets a search wait for the next snapshot of these keys. Returns the snapshot's number.
    pub(super) fn join(&mut self, keys: &KeySet, search: TransactionName, work: &Arc<Batch>) -> u64 {
        if let Some(group) = self.groups.iter_mut().find(|group| group.is_open && group.moment.keys == *keys) {
            group.searches.push(search);
            return group.moment.number;
        }
        self.count += 1;
        let moment = Arc::new(Moment { number: self.count, keys: keys.clone() });
        self.groups.push(Group { moment, searches: vec![search], work: Some(work.clone()), is_open: true });
        self.count
    }

    /// Whether [`Moments::poll`] has work.
    #[inline]
    pub(super) fn has_work(&self) -> bool {
        self.groups.last().is_some_and(|group| group.work.is_some())
            && self.begun.iter().filter(|moment| moment.strong_count() > 0).count() < MOMENTS_MAX
    }

    /// The next snapshot whose transaction may begin, with the work of its first search.
    pub(super) fn poll(&mut self) -> Option<(Arc<Moment>, Arc<Batch>)> {
        if !self.has_work() {
            return None;
        }
        let (work, moment) =
            self.groups.iter_mut().find_map(|group| Some((group.work.take()?, group.moment.clone())))?;
        self.begun.retain(|moment| moment.strong_count() > 0);
        self.begun.push(Arc::downgrade(&moment));
        Some((moment, work))
    }

    /// Stops further searches from joining this snapshot.
    pub(super) fn close(&mut self, number: u64) {
        if let Some(group) = self.groups.iter_mut().find(|group| group.moment.number == number) {
            group.is_open = false;
        }
    }

    /// Removes a snapshot whose transaction has ended. Returns its searches, some of which may have been cancelled.
    pub(super) fn end(&mut self, number: u64) -> Vec<TransactionName> {
        self.groups.extract_if(.., |group| group.moment.number == number).flat_map(|group| group.searches).collect()
    }
}
