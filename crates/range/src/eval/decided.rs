//! [`DecidedTransactions`]: lets reads proceed without waiting for the locks of prepared transactions that are known to have committed or
//! aborted.
//!
//! A two-phase commit is decided once the last participant has voted, but its keys stay locked until the range applies the outcome. That
//! takes another Raft commit. A reader that knows the outcome need not wait: it reads a committed transaction's writes from the prepared
//! record, and ignores the locks of an aborted one.
//!
//! The same view hides the keys that are [half written](Ownership::torn_keys) from readers that ignore locks. These keys are locked, and
//! count as changed when their Finish ends. So no leader accepts a result that depends on them.

use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow, Range};
use std::sync::Arc;

use bytes::Bytes;
use dstore_kv::{Bounds, Layer, View, ViewError, Visitor, scan_through};
use dstore_storage::Direction;
use dstore_transaction::messages::{Id, WireChange};

use super::ownership::{Ownership, PreparedWrites, ReadBarrier};
use crate::pool::UnappliedMetadataChange;

/// The prepared transactions of a range that are known to be committed or aborted. Readers need not wait for their
/// locks to be released.
#[derive(Clone, Debug, Default)]
pub struct DecidedTransactions {
    /// Each transaction's id, its writes in this range, and whether it is committed.
    transactions: Vec<(Id, Arc<PreparedWrites>, bool)>,
    torn: Vec<Arc<PreparedWrites>>,
}

/// A view that lets readers see the writes of committed transactions early, while this range still holds those writes as prepared.
pub struct DecidedView<'a> {
    decided: &'a DecidedTransactions,
    below: &'a dyn View,
}

/// The keys written by prepared transactions whose outcome is unknown.
pub struct UndecidedLocks<'a> {
    decided: &'a DecidedTransactions,
    ownership: &'a Ownership,
}

impl DecidedTransactions {
    /// Collects the prepared batches of cross-range requests whose `outcome` is known: true for committed, false for aborted. Other
    /// prepared transactions are skipped, because their changes are not kept in memory.
    pub(crate) fn from_prepared(ownership: &Ownership, outcome: impl Fn(Id) -> Option<bool>) -> DecidedTransactions {
        let batches = ownership.prepared_transactions().iter().filter(|(_, part)| part.changes.is_some());
        DecidedTransactions {
            transactions: batches.filter_map(|(id, part)| Some((*id, part.clone(), outcome(*id)?))).collect(),
            torn: Vec::new(),
        }
    }

    /// Creates a set that holds one committed change of the cluster metadata, such as users or settings. This lets the node read the new
    /// metadata before it has applied the change.
    pub(crate) fn from_unfinished_metadata(
        UnappliedMetadataChange { id, part }: &UnappliedMetadataChange,
    ) -> DecidedTransactions {
        let by_key = BTreeMap::from_iter(part.changes.iter().map(|change| (&change.key, change.clone())));
        let prepared =
            PreparedWrites { keys: (&part.locks.writes).into(), changes: Some(by_key.into_values().collect()) };
        DecidedTransactions { transactions: vec![(*id, Arc::new(prepared), true)], torn: Vec::new() }
    }

    /// The same, for a reader that ignores the locks of `ownership`: the keys that are half written look absent.
    #[must_use]
    #[inline]
    pub fn hiding_torn_keys(self, ownership: &Ownership) -> DecidedTransactions {
        DecidedTransactions { torn: ownership.torn_keys().cloned().collect(), ..self }
    }

    /// Whether it changes nothing of what a reader sees.
    pub fn is_empty(&self) -> bool {
        self.transactions.is_empty() && self.torn.is_empty()
    }

    /// The ids of the transactions that are known to be committed.
    pub fn committed_ids(&self) -> Vec<Id> {
        self.transactions.iter().filter(|(.., is_committed)| *is_committed).map(|(id, ..)| *id).collect()
    }

    /// Returns a view of `below` with the changes of the committed transactions on top.
    pub fn overlay_on<'a>(&'a self, below: &'a dyn View) -> DecidedView<'a> {
        DecidedView { decided: self, below }
    }

    /// The write locks of the prepared transactions whose outcome is unknown.
    pub fn undecided_locks<'a>(&'a self, ownership: &'a Ownership) -> UndecidedLocks<'a> {
        UndecidedLocks { decided: self, ownership }
    }

    fn is_torn(&self, key: &[u8]) -> bool {
        self.torn.iter().any(|torn| torn.keys.has(key))
    }

    /// The changes of each committed transaction. No two of these transactions write the same key.
    fn committed_changes(&self) -> impl Iterator<Item = &[WireChange]> {
        self.transactions
            .iter()
            .filter(|(.., is_committed)| *is_committed)
            .filter_map(|(_, part, _)| part.changes.as_deref())
    }
}

impl DecidedView<'_> {
    /// Scans the view below, and seeks past the torn keys. It must not end at one: a fetch reads ahead, so its transaction may use the
    /// later records without having read the locked key.
    fn scan_past_torn_keys(
        &self,
        span: Range<&[u8]>,
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<(), ViewError> {
        let mut rest = Bytes::copy_from_slice(span.start)..Bytes::copy_from_slice(span.end);
        while !rest.is_empty() {
            let mut skipped = None;
            self.below.scan(&rest.start[..]..&rest.end[..], direction, &mut |key, value| {
                skipped = self.decided.torn.iter().find_map(|torn| torn.keys.span_around(key));
                if skipped.is_some() { ControlFlow::Break(()) } else { visit(key, value) }
            })?;
            match (skipped, direction) {
                (None, _) => break,
                (Some(skipped), Direction::Forward) => rest.start = skipped.end,
                (Some(skipped), Direction::Backward) => rest.end = skipped.start,
            }
        }
        Ok(())
    }
}

impl View for DecidedView<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        if self.decided.is_torn(key) {
            mark!(TornKeyHidden);
            return Ok(None);
        }
        let found = self.decided.committed_changes().find_map(|changes| {
            changes.binary_search_by(|change| change.key[..].cmp(key)).ok().map(|at| changes[at].record.clone())
        });
        found.map_or_else(|| self.below.get(key), Ok)
    }

    fn read_indexed(&self, span: Range<&[u8]>, changed: &mut dyn FnMut(&[u8])) -> Result<bool, ViewError> {
        if self.decided.torn.iter().any(|torn| torn.keys.overlaps_span(span.start, span.end)) {
            return Ok(false);
        }
        let keys = self.decided.committed_changes().flatten().map(|change| &change.key[..]);
        keys.filter(|key| span.contains(key)).for_each(&mut *changed);
        self.below.read_indexed(span, changed)
    }

    fn scan(&self, span: Range<&[u8]>, direction: Direction, visit: &mut Visitor<'_>) -> Result<(), ViewError> {
        scan_through(self.decided, span.clone(), direction, visit, |visit| match self.decided.torn[..] {
            [] => self.below.scan(span, direction, visit),
            _ => self.scan_past_torn_keys(span, direction, visit),
        })
    }

    /// Always fails: the stored key counts do not include the changes of transactions that are still prepared.
    fn key_count(&self, _: u8) -> Result<u64, ViewError> {
        Err(ViewError::Locked)
    }
}

impl Layer for DecidedTransactions {
    fn nearest(&self, (lower, upper): Bounds<'_>, direction: Direction) -> Option<(&Bytes, Option<&Bytes>)> {
        let within = self.committed_changes().map(|changes| {
            let lower_bound = |key: &[u8]| changes.partition_point(|change| change.key[..] < *key);
            let upper_bound = |key: &[u8]| changes.partition_point(|change| change.key[..] <= *key);
            let start = match lower {
                Bound::Included(key) => lower_bound(key),
                Bound::Excluded(key) => upper_bound(key),
                Bound::Unbounded => 0,
            };
            let end = match upper {
                Bound::Included(key) => upper_bound(key),
                Bound::Excluded(key) => lower_bound(key),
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

impl ReadBarrier for UndecidedLocks<'_> {
    fn has(&self, data_key: &[u8]) -> bool {
        self.ownership.locked_keys().has(data_key)
            && !self.decided.transactions.iter().any(|(_, part, _)| part.keys.has(data_key))
    }

    fn overlaps_span(&self, start: &[u8], end: &[u8]) -> bool {
        let is_decided = |id: &Id| self.decided.transactions.iter().any(|(decided, ..)| decided == id);
        self.ownership.locked_keys().overlaps_span(start, end)
            && self
                .ownership
                .prepared_transactions()
                .iter()
                .any(|(id, part)| !is_decided(id) && part.keys.overlaps_span(start, end))
    }
}

#[cfg(test)]
mod tests {
    use dstore_storage::layout::key;
    use dstore_storage::{Engine, MemoryEngine, RangeId, WriteOp};
    use dstore_transaction::KeySet;

    use super::*;
    use crate::eval::view::OverlayView;

    #[test]
    fn a_scan_finds_the_keys_beyond_torn_ones() {
        let (engine, head) = (MemoryEngine::new(), |name: &str| key::encode(0, name.as_bytes()));
        for name in ["a", "b", "c", "d1", "d2", "e"] {
            let records = [head(name), [&head(name)[..], b"member"].concat().into()];
            engine.write(&records.map(|key| WriteOp::Put { key, value: name.into() })).unwrap();
        }
        let mut keys = KeySet::from(head("d")..head("d9"));
        keys.add(&head("b"));
        let torn = vec![Arc::new(PreparedWrites { keys, changes: None })];
        let (decided, below) =
            (DecidedTransactions { transactions: Vec::new(), torn }, OverlayView::of_snapshot(RangeId(1), &engine));
        for (direction, expected) in [(Direction::Forward, "aaccee"), (Direction::Backward, "eeccaa")] {
            let (span, mut found) = (key::db_span(0), Vec::new());
            let visit = &mut |_: &[u8], value: &[u8]| {
                found.extend_from_slice(value);
                ControlFlow::Continue(())
            };
            decided.overlay_on(&below).scan(&span.start[..]..&span.end[..], direction, visit).unwrap();
            assert_eq!(found, expected.as_bytes());
        }
    }
}
