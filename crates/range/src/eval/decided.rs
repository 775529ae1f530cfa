//! [`Decided`]: the prepared transactions of a range whose outcome is known, although their Finish is not applied yet.
//!
//! The last participant's vote fixes the outcome. So a reader that knows the outcome need not wait for another Raft commit: it reads a
//! committed transaction's changes from the prepared record, and ignores the locks of an aborted one.

use std::collections::BTreeMap;
use std::ops::{Bound, Range};
use std::sync::Arc;

use bytes::Bytes;
use dstore_kv::{Bounds, Layer, View, ViewError, Visitor, scan_through};
use dstore_storage::Direction;
use dstore_transaction::messages::{Id, WireChange};

use super::ownership::{Barrier, Ownership, Prepared};
use crate::pool::UnfinishedMetadata;

/// The prepared transactions of a range whose outcome a reader knows, so that it need not wait for their Finish.
#[derive(Clone, Debug, Default)]
pub struct Decided {
    /// Each transaction's id, its writes in this range, and whether it is committed.
    parts: Vec<(Id, Arc<Prepared>, bool)>,
}

/// A view with the changes of committed but unfinished transactions on top.
pub struct DecidedView<'a> {
    decided: &'a Decided,
    below: &'a dyn View,
}

/// The keys written by prepared transactions whose outcome is unknown.
pub struct Undecided<'a> {
    decided: &'a Decided,
    ownership: &'a Ownership,
}

impl Decided {
    /// Collects the prepared cross-range batches whose `outcome` is known: true for committed, false for aborted.
    pub(crate) fn of(ownership: &Ownership, outcome: impl Fn(Id) -> Option<bool>) -> Decided {
        let of_batches = ownership.prepared().iter().filter(|(_, part)| part.changes.is_some());
        Decided { parts: of_batches.filter_map(|(id, part)| Some((*id, part.clone(), outcome(*id)?))).collect() }
    }

    /// Wraps a metadata change that is committed but not finished on this node.
    pub(crate) fn of_metadata(UnfinishedMetadata { id, part }: &UnfinishedMetadata) -> Decided {
        let by_key = BTreeMap::from_iter(part.changes.iter().map(|change| (&change.key, change.clone())));
        let prepared = Prepared { keys: (&part.locks.writes).into(), changes: Some(by_key.into_values().collect()) };
        Decided { parts: vec![(*id, Arc::new(prepared), true)] }
    }

    /// Whether no outcome is known.
    pub fn is_empty(&self) -> bool {
        self.parts.is_empty()
    }

    /// The transactions whose changes a reader sees.
    pub fn committed(&self) -> Vec<Id> {
        self.parts.iter().filter(|(.., is_committed)| *is_committed).map(|(id, ..)| *id).collect()
    }

    /// The applied state with the committed changes on top.
    pub fn over<'a>(&'a self, below: &'a dyn View) -> DecidedView<'a> {
        DecidedView { decided: self, below }
    }

    /// The write locks of the prepared transactions whose outcome is unknown.
    pub fn undecided<'a>(&'a self, ownership: &'a Ownership) -> Undecided<'a> {
        Undecided { decided: self, ownership }
    }

    /// The changes of each committed transaction. No two of these transactions write the same key.
    fn changes(&self) -> impl Iterator<Item = &[WireChange]> {
        self.parts.iter().filter(|(.., is_committed)| *is_committed).filter_map(|(_, part, _)| part.changes.as_deref())
    }
}

impl View for DecidedView<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        let found = self.decided.changes().find_map(|changes| {
            changes.binary_search_by(|change| change.key[..].cmp(key)).ok().map(|at| changes[at].record.clone())
        });
        found.map_or_else(|| self.below.get(key), Ok)
    }

    fn read_indexed(&self, span: Range<&[u8]>, changed: &mut dyn FnMut(&[u8])) -> Result<bool, ViewError> {
        let keys = self.decided.changes().flatten().map(|change| &change.key[..]);
        keys.filter(|key| span.contains(key)).for_each(&mut *changed);
        self.below.read_indexed(span, changed)
    }

    fn scan(&self, span: Range<&[u8]>, direction: Direction, visit: &mut Visitor<'_>) -> Result<(), ViewError> {
        scan_through(self.decided, span.clone(), direction, visit, |visit| self.below.scan(span, direction, visit))
    }

    /// Always fails: key counts include a transaction's changes only after its Finish.
    fn key_count(&self, _: u8) -> Result<u64, ViewError> {
        Err(ViewError::Locked)
    }
}

impl Layer for Decided {
    fn nearest(&self, (lower, upper): Bounds<'_>, direction: Direction) -> Option<(&Bytes, Option<&Bytes>)> {
        let within = self.changes().map(|changes| {
            let before = |key: &[u8]| changes.partition_point(|change| change.key[..] < *key);
            let behind = |key: &[u8]| changes.partition_point(|change| change.key[..] <= *key);
            let start = match lower {
                Bound::Included(key) => before(key),
                Bound::Excluded(key) => behind(key),
                Bound::Unbounded => 0,
            };
            let end = match upper {
                Bound::Included(key) => behind(key),
                Bound::Excluded(key) => before(key),
                Bound::Unbounded => changes.len(),
            };
            changes.get(start..end).unwrap_or_default()
        });
        let nearest = match direction {
            Direction::Forward => within.filter_map(<[_]>::first).min_by_key(|change| &change.key),
            Direction::Backward => within.filter_map(<[_]>::last).max_by_key(|change| &change.key),
        };
        nearest.map(|change| (&change.key, change.record.as_ref()))
    }

    fn hides(&self, _: &[u8]) -> bool {
        false
    }
}

impl Barrier for Undecided<'_> {
    fn has(&self, data_key: &[u8]) -> bool {
        self.ownership.locked().has(data_key) && !self.decided.parts.iter().any(|(_, part, _)| part.keys.has(data_key))
    }

    fn meets_span(&self, start: &[u8], end: &[u8]) -> bool {
        let is_decided = |id: &Id| self.decided.parts.iter().any(|(decided, ..)| decided == id);
        self.ownership.locked().meets_span(start, end)
            && self.ownership.prepared().iter().any(|(id, part)| !is_decided(id) && part.keys.meets_span(start, end))
    }
}
