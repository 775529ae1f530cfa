//! [`Ownership`]: restricts a range's reads to its own unlocked keys. The check is needed because all ranges of a node
//! share one engine.
//!
//! Cluster metadata (scripts, functions, users and settings) is the exception: every range reads it from the node's
//! replica of the metadata range. A metadata change is a transaction that stores the new metadata version in every
//! range, so a range can detect that this replica is stale.
//!
//! The version does not cover everything: loading a script does not raise it, and creating a function or index skips
//! ranges that are down. So a script, function or index that is missing locally may still exist.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use bytes::Bytes;
use dstore_kv::{Change, View, ViewError, Visitor};
use dstore_storage::layout::library::{self, Table};
use dstore_storage::layout::{key, local, receipt, tag};
use dstore_storage::{Direction, RangeId, Reader, WriteOp};
use dstore_transaction::messages::{Id, Record, WireChange, WireKeys};
use dstore_transaction::{KeyBag, KeySet};
use prost::Message as _;

use crate::error::NodeError;
use crate::format::shape::LocalDescriptor;
use crate::format::spans::METADATA_RANGE;
use crate::format::transaction_record;

/// A range's key span, and the write locks of its prepared transactions. The state machine's copy reflects the applied
/// entries. The leader has a second copy that also reflects its unapplied entries.
#[derive(Clone, Debug, Default)]
pub struct Ownership {
    shape: LocalDescriptor,
    /// Whether the span of `shape` is that of all user data. Keys then need no comparison with its bounds.
    has_all_keys: bool,
    metadata_version: u64,
    /// The prepared transaction that changes the cluster metadata, such as users or settings. There is at most one.
    metadata_change: Option<Id>,
    /// The prepared parts, and the logged locks, which count as parts that write their keys.
    prepared: BTreeMap<Id, Arc<PreparedWrites>>,
    logged_locks: BTreeSet<Id>,
    /// The prepared parts whose deferred changes are being moved into place.
    finishing: BTreeSet<Id>,
    locked: KeyBag,
    /// For each prepared transaction that writes keys watched with KV.WATCH: the first version number that it has reserved for its change
    /// events.
    feed_versions: BTreeMap<Id, u64>,
}

/// The writes of a prepared transaction in this range.
#[derive(Debug)]
pub(crate) struct PreparedWrites {
    pub(crate) keys: KeySet,
    /// The transaction's changes in key order, so that reads can use them as soon as it is known to have committed. They are kept only for
    /// a transaction that batches the cross-range requests of many clients.
    pub(super) changes: Option<Vec<WireChange>>,
}

/// A set of locked keys. Reading one of them fails with [`ViewError::Locked`].
pub trait ReadBarrier {
    /// Whether the engine key `data_key` belongs to a locked Redis key.
    fn has(&self, data_key: &[u8]) -> bool;
    /// Whether any locked key overlaps the span `start..end`.
    fn overlaps_span(&self, start: &[u8], end: &[u8]) -> bool;
}

impl ReadBarrier for KeyBag {
    #[inline]
    fn has(&self, data_key: &[u8]) -> bool {
        KeyBag::has(self, data_key)
    }

    fn overlaps_span(&self, start: &[u8], end: &[u8]) -> bool {
        KeyBag::overlaps_span(self, start, end)
    }
}

/// A view that rejects reads of locked keys and of keys outside the range. The caller supplies the set of locked keys (`barrier`), which is
/// used in place of the range's own locks.
pub(crate) struct LockCheckedView<'a, B> {
    pub(crate) below: &'a dyn View,
    pub(crate) ownership: &'a Ownership,
    pub(crate) barrier: &'a B,
}

impl<B: ReadBarrier> View for LockCheckedView<'_, B> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        self.ownership.get(self.below, self.barrier, key)
    }

    fn read_indexed(&self, span: Range<&[u8]>, changed: &mut dyn FnMut(&[u8])) -> Result<bool, ViewError> {
        self.ownership.check_span_readable(self.barrier, span.start, span.end)?;
        self.below.read_indexed(span, changed)
    }

    fn scan(&self, span: Range<&[u8]>, direction: Direction, visit: &mut Visitor<'_>) -> Result<(), ViewError> {
        self.ownership.scan(self.below, self.barrier, span, direction, visit)
    }

    fn key_count(&self, db: u8) -> Result<u64, ViewError> {
        let span = key::db_span(db);
        self.ownership.check_span_readable(self.barrier, &span.start, &span.end)?;
        self.below.key_count(db)
    }
}

/// Reads a range's descriptor ([`LocalDescriptor`]) from `data`. Returns `None` if the key space is not split into ranges.
///
/// # Errors
///
/// Fails if the descriptor cannot be read or decoded.
pub fn stored_descriptor(data: &dyn Reader, range: RangeId) -> Result<Option<LocalDescriptor>, NodeError> {
    let decode = |stored: Bytes| LocalDescriptor::decode(&stored).ok_or(NodeError::Ownership { range });
    data.get(&local::span_key(range))?.map(decode).transpose()
}

/// Reads a range's key span from its descriptor in `data`. Returns `None` if the key space is not split into ranges.
///
/// # Errors
///
/// Fails if the descriptor cannot be read or decoded.
pub fn stored_span(data: &dyn Reader, range: RangeId) -> Result<Option<Range<Bytes>>, NodeError> {
    Ok(stored_descriptor(data, range)?.map(|shape| shape.span))
}

/// All transaction records of a range.
pub(crate) fn stored_transactions(range: RangeId, data: &dyn Reader) -> Result<Vec<(Id, Record)>, NodeError> {
    let (span, mut records) = (local::transaction_span(range), Vec::new());
    let mut cursor = data.scan(&span.start..&span.end, Direction::Forward)?;
    while let Some((key, stored)) = cursor.entry() {
        records.push(
            transaction_record::id_of(key)
                .zip(transaction_record::decode(Bytes::copy_from_slice(stored)))
                .ok_or(NodeError::Ownership { range })?,
        );
        cursor.advance()?;
    }
    Ok(records)
}

/// Decodes a stored metadata version; 0 if there is none.
pub(crate) fn decode_metadata_version(stored: Option<&[u8]>) -> u64 {
    stored.and_then(local::decode_count).unwrap_or(0)
}

/// Whether `key` is the engine key of a stored script. Adding a script does not raise the cluster's metadata version.
pub fn is_script_key(key: &[u8]) -> bool {
    matches!(key, [tag::LIBRARY, table, ..] if *table <= Table::Texts as u8)
}

/// Whether `key` is the engine key of a script, function, search index definition or dictionary. These can be created without every range
/// learning of it, so one that is missing on this node may still exist.
pub fn is_code_or_index_key(key: &[u8]) -> bool {
    matches!(key, [tag::LIBRARY, table, ..] if *table <= Table::Functions as u8)
        || library::catalog::name(key).is_some()
        || library::catalog::dictionary_name(key).is_some()
}

impl Ownership {
    /// Loads a range's descriptor, metadata version and prepared transactions from the applied state. Returns `None` if
    /// the key space is not split.
    pub(crate) fn read(range: RangeId, data: &dyn Reader) -> Result<Option<Ownership>, NodeError> {
        let Some(shape) = stored_descriptor(data, range)? else { return Ok(None) };
        let metadata_version = decode_metadata_version(data.get(&local::library_version_key(range))?.as_deref());
        let mut ownership = Ownership { metadata_version, ..Ownership::default() };
        ownership.set_descriptor(shape);
        stored_transactions(range, data)?
            .into_iter()
            .for_each(|(id, record)| ownership.set_transaction(id, Some(record)));
        let span = local::progress_and_lock_span(range);
        let mut cursor = data.scan(&span.start..&span.end, Direction::Forward)?;
        while let Some((key, stored)) = cursor.entry() {
            ownership.set_record(key, Some(Bytes::copy_from_slice(stored)));
            cursor.advance()?;
        }
        Ok(Some(ownership))
    }

    /// The key span that the range owns.
    pub fn span(&self) -> &Range<Bytes> {
        &self.shape.span
    }

    /// The range descriptor: the key span, the generation, and the state of any split or merge.
    pub fn descriptor(&self) -> &LocalDescriptor {
        &self.shape
    }

    pub(crate) fn set_descriptor(&mut self, shape: LocalDescriptor) {
        self.has_all_keys = shape.span.start[..] == [tag::USER] && shape.span.end[..] == [tag::USER + 1];
        self.shape = shape;
    }

    /// Whether the range owns the keys of all databases.
    pub(crate) fn has_all_keys(&self) -> bool {
        self.has_all_keys
    }

    pub(crate) fn metadata_version(&self) -> u64 {
        self.metadata_version
    }

    /// Whether a prepared transaction changes the cluster metadata.
    pub(crate) fn is_metadata_changing(&self) -> bool {
        self.metadata_change.is_some()
    }

    /// The keys that prepared transactions write, and that therefore cannot be read.
    pub fn locked_keys(&self) -> &KeyBag {
        &self.locked
    }

    pub(crate) fn prepared_transactions(&self) -> &BTreeMap<Id, Arc<PreparedWrites>> {
        &self.prepared
    }

    pub(crate) fn logged_locks(&self) -> impl Iterator<Item = Id> {
        self.logged_locks.iter().copied()
    }

    /// The prepared parts whose deferred changes are being moved into place.
    pub(crate) fn finishing(&self) -> impl Iterator<Item = Id> {
        self.finishing.iter().copied()
    }

    /// Whether some keys may be half written.
    #[inline]
    pub fn has_torn_keys(&self) -> bool {
        !self.finishing.is_empty()
    }

    /// The keys that may be half written, because their deferred changes are being moved into place. Commands would take their records for
    /// damaged ones.
    pub(crate) fn torn_keys(&self) -> impl Iterator<Item = &Arc<PreparedWrites>> {
        self.finishing.iter().filter_map(|id| self.prepared.get(id))
    }

    /// Forgets a logged lock, and returns its keys.
    pub(crate) fn take_logged_lock(&mut self, id: Id) -> Option<Arc<PreparedWrites>> {
        let lock = self.logged_locks.take(&id).and_then(|id| self.prepared.remove(&id))?;
        self.locked.remove(&lock.keys);
        Some(lock)
    }

    /// The keys that the prepared transaction `id` writes in this range.
    pub(crate) fn prepared_write_keys(&self, id: Id) -> Option<&KeySet> {
        self.prepared.get(&id).map(|part| &part.keys)
    }

    /// Returns the lowest version number that any prepared transaction with writes in `span` has reserved for its KV.WATCH change events.
    pub fn min_prepared_feed_version(&self, span: Range<Bytes>) -> Option<u64> {
        let keys = KeySet::from(span);
        self.feed_versions
            .iter()
            .filter(|(id, _)| self.prepared[id].keys.meets(&keys))
            .map(|(_, version)| *version)
            .min()
    }

    /// Whether `op` changes the locks or the metadata version, and so must be passed to [`Ownership::apply_op`].
    #[inline]
    pub(crate) fn is_affected_by(op: &WriteOp) -> bool {
        op.key().is_some_and(|key| local::is_library_version(key) || local::concerns_locks(key))
    }

    /// Updates this in-memory state after `op` has changed the locks or the version of the cluster metadata. The caller must
    /// pass operations in log order.
    pub(crate) fn apply_op(&mut self, op: &WriteOp) {
        let stored = if let WriteOp::Put { value, .. } = op { Some(value.clone()) } else { None };
        op.key().into_iter().zip([stored]).for_each(|(key, stored)| self.set_record(key, stored));
    }

    fn set_record(&mut self, key: &[u8], stored: Option<Bytes>) {
        if let Some(id) = transaction_record::id_of(key) {
            self.set_transaction(id, stored.and_then(|stored| Record::decode(stored).ok()));
        } else if let Some(id) = local::decode_progress(key).map(Id::from_numbers) {
            _ = if stored.is_some() { self.finishing.insert(id) } else { self.finishing.remove(&id) };
        } else if let Some(id) = local::decode_lock(key).map(Id::from_numbers) {
            self.take_logged_lock(id);
            if let Some(wire) = stored.and_then(|stored| WireKeys::decode(stored).ok())
                && !self.prepared.contains_key(&id)
            {
                let keys = KeySet::from(&wire);
                self.locked.add(&keys);
                self.logged_locks.insert(id);
                self.prepared.insert(id, Arc::new(PreparedWrites { keys, changes: None }));
            }
        } else if local::is_library_version(key) {
            self.metadata_version = decode_metadata_version(stored.as_deref());
        }
    }

    fn set_transaction(&mut self, id: Id, record: Option<Record>) {
        self.prepared.remove(&id).iter().for_each(|prepared| self.locked.remove(&prepared.keys));
        self.feed_versions.remove(&id);
        self.metadata_change.take_if(|change| *change == id);
        if let Some(record) = record.filter(|record| !record.is_committed) {
            if record.part.assumptions.changes_metadata {
                self.metadata_change = Some(id);
            }
            self.feed_versions.extend((record.part.feed_version > 0).then_some((id, record.part.feed_version)));
            let (keys, changes) = ((&record.part.held_locks().writes).into(), record.part.changes);
            self.locked.add(&keys);
            self.prepared.insert(
                id,
                Arc::new(PreparedWrites { keys, changes: record.part.assumptions.is_batch.then_some(changes) }),
            );
        }
    }

    #[inline]
    pub(crate) fn contains_key(&self, data_key: &[u8]) -> bool {
        if self.has_all_keys { key::is_users(data_key) } else { self.is_within_bounds(data_key) }
    }

    fn is_within_bounds(&self, data_key: &[u8]) -> bool {
        self.shape.span.start[..] <= *data_key && *data_key < self.shape.span.end[..]
    }

    fn contains_span(&self, start: &[u8], end: &[u8]) -> bool {
        self.shape.span.start[..] <= *start && *end <= self.shape.span.end[..]
    }

    /// Fails with [`ViewError::NotHere`] unless all `changes` are to user keys or receipts in this range. Other changes need a
    /// cross-range transaction.
    #[inline]
    pub(crate) fn check_changes_in_range(&self, changes: &[Change]) -> Result<(), ViewError> {
        let is_own = |change: &Change| match change {
            Change::Key { key, .. } | Change::Sub { key, .. } if key::is_users(key) => self.contains_key(key),
            Change::Key { key, .. } | Change::Sub { key, .. } => {
                let key = receipt::routing_key(key);
                key::is_users(key) && self.contains_key(key)
            }
            Change::Emptied { .. } => false,
        };
        changes.iter().all(is_own).then_some(()).ok_or(ViewError::NotHere)
    }

    /// Whether a record is user data of this range that no transaction has locked.
    #[inline]
    pub(super) fn has_unlocked(&self, data_key: &[u8]) -> bool {
        key::is_users(data_key) && (self.locked.is_empty() || !self.locked.has(data_key)) && self.contains_key(data_key)
    }

    /// Reads a record from `node_view`, which covers all ranges of the node. Fails if the key is locked or outside this
    /// range, or if it is cluster metadata whose local copy may be stale.
    #[inline(never)]
    pub(super) fn get(
        &self,
        node_view: &dyn View,
        locked: &impl ReadBarrier,
        data_key: &[u8],
    ) -> Result<Option<Bytes>, ViewError> {
        match data_key {
            // Needs no lock check: a range's internal records are never locked, and a search has already checked the keys that its index
            // covers.
            [tag::RANGE_LOCAL | tag::INDEX, ..] => node_view.get(data_key),
            _ if locked.has(data_key) => Err(ViewError::Locked),
            [tag::USER, ..] if self.contains_key(data_key) => node_view.get(data_key),
            [tag::RECEIPT, name @ ..] if self.contains_key(name) => node_view.get(data_key),
            [tag::LIBRARY, ..] => {
                let found = node_view.get(data_key)?;
                let version =
                    decode_metadata_version(node_view.get(&local::library_version_key(METADATA_RANGE))?.as_deref());
                let is_up_to_date =
                    version == self.metadata_version && (found.is_some() || !is_code_or_index_key(data_key));
                is_up_to_date.then_some(found).ok_or(ViewError::NotHere)
            }
            _ => Err(ViewError::NotHere),
        }
    }

    /// Scans `node_view`, and fails if the scan passes a locked key. `span` may extend beyond the range, provided that
    /// the visitor stops within the range.
    #[inline(never)]
    pub(super) fn scan(
        &self,
        node_view: &dyn View,
        locked: &impl ReadBarrier,
        span: Range<&[u8]>,
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<(), ViewError> {
        if span.is_empty() || matches!(span.start, [tag::RANGE_LOCAL | tag::INDEX, ..]) {
            return node_view.scan(span, direction, visit);
        }
        let clamped = span.start.max(&self.shape.span.start[..])..span.end.min(&self.shape.span.end[..]);
        let starts_in_range =
            if direction == Direction::Forward { clamped.start == span.start } else { clamped.end == span.end };
        if clamped.is_empty() || !starts_in_range {
            return Err(ViewError::NotHere);
        }
        let stopped_at = scan_until_break(node_view, clamped, direction, visit)?;
        let read = scanned_span(span, direction, stopped_at);
        self.check_span_readable(locked, &read.start, &read.end)
    }

    /// Fails if `start..end` extends beyond the range or overlaps a locked key.
    pub(super) fn check_span_readable(
        &self,
        locked: &impl ReadBarrier,
        start: &[u8],
        end: &[u8],
    ) -> Result<(), ViewError> {
        if !self.contains_span(start, end) {
            return Err(ViewError::NotHere);
        }
        if locked.overlaps_span(start, end) { Err(ViewError::Locked) } else { Ok(()) }
    }
}

/// Scans `view`. Returns the key at which the visitor stopped, or `None` if the scan reached the end of `span`.
pub(super) fn scan_until_break(
    view: &dyn View,
    span: Range<&[u8]>,
    direction: Direction,
    visit: &mut Visitor<'_>,
) -> Result<Option<Vec<u8>>, ViewError> {
    let mut stopped_at = None;
    view.scan(span, direction, &mut |key, value| {
        let flow = visit(key, value);
        stopped_at = (flow == ControlFlow::Break(())).then(|| key.to_vec());
        flow
    })?;
    Ok(stopped_at)
}

/// Returns the part of `span` that a scan has read. `stopped_at` is the last key read, or `None` if the scan covered the whole span.
pub(super) fn scanned_span(span: Range<&[u8]>, direction: Direction, stopped_at: Option<Vec<u8>>) -> Range<Vec<u8>> {
    match (stopped_at, direction) {
        (None, _) => span.start.to_vec()..span.end.to_vec(),
        (Some(last), Direction::Forward) => span.start.to_vec()..[&last[..], &[0]].concat(),
        (Some(last), Direction::Backward) => last..span.end.to_vec(),
    }
}
