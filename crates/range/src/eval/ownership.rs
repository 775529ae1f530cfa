//! [`Ownership`]: restricts a range's reads to its own unlocked keys when the key space is split, since all ranges of a node share one engine.
//!
//! Every range reads the cluster metadata (scripts, functions, users and settings) from the node's replica of the
//! metadata range. That is safe because a metadata change is a transaction over all ranges, which stores the new metadata version in
//! each. But new scripts do not raise the version, and new functions and indexes skip a range that is down. So a script, function or
//! index that is missing locally may still exist.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use bytes::Bytes;
use dstore_kv::{Change, View, ViewError, Visitor};
use dstore_storage::layout::library::{self, Table};
use dstore_storage::layout::{key, local, tag};
use dstore_storage::{Direction, RangeId, Reader, WriteOp};
use dstore_transaction::messages::{Id, Record, WireChange};
use dstore_transaction::{KeyBag, KeySet};
use prost::Message as _;

use crate::error::NodeError;
use crate::format::shape::Shape;
use crate::format::spans::METADATA_RANGE;
use crate::format::transaction_record;

/// The span of a range, and the keys in it that prepared transactions write. The state machine has one as of the applied
/// state, the leader another in log order.
#[derive(Clone, Debug, Default)]
pub struct Ownership {
    shape: Shape,
    metadata_version: u64,
    /// The prepared transaction that changes the metadata. There is at most one.
    metadata_change: Option<Id>,
    prepared: BTreeMap<Id, Arc<Prepared>>,
    locked: KeyBag,
    /// For each prepared transaction that changes keys under KV.WATCH: the first version that it has reserved in the change feeds.
    feed_versions: BTreeMap<Id, u64>,
}

/// The writes of a prepared transaction in this range.
#[derive(Debug)]
pub(crate) struct Prepared {
    pub(super) keys: KeySet,
    /// The changes in key order; kept only for cross-range batches.
    pub(super) changes: Option<Vec<WireChange>>,
}

/// A set of locked keys, which a view must not show.
pub trait Barrier {
    /// Whether the key that a record belongs to is locked.
    fn has(&self, data_key: &[u8]) -> bool;
    /// Whether a locked key has records in this span.
    fn meets_span(&self, start: &[u8], end: &[u8]) -> bool;
}

impl Barrier for KeyBag {
    #[inline]
    fn has(&self, data_key: &[u8]) -> bool {
        KeyBag::has(self, data_key)
    }

    fn meets_span(&self, start: &[u8], end: &[u8]) -> bool {
        KeyBag::meets_span(self, start, end)
    }
}

/// A view of a range's data that checks reads against `barrier` instead of the range's own locks.
pub(crate) struct Guarded<'a, B> {
    pub(crate) below: &'a dyn View,
    pub(crate) ownership: &'a Ownership,
    pub(crate) barrier: &'a B,
}

impl<B: Barrier> View for Guarded<'_, B> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        self.ownership.get(self.below, self.barrier, key)
    }

    fn read_indexed(&self, span: Range<&[u8]>, changed: &mut dyn FnMut(&[u8])) -> Result<bool, ViewError> {
        self.ownership.check_span(self.barrier, span.start, span.end)?;
        self.below.read_indexed(span, changed)
    }

    fn scan(&self, span: Range<&[u8]>, direction: Direction, visit: &mut Visitor<'_>) -> Result<(), ViewError> {
        self.ownership.scan(self.below, self.barrier, span, direction, visit)
    }

    fn key_count(&self, db: u8) -> Result<u64, ViewError> {
        let span = key::db_span(db);
        self.ownership.check_span(self.barrier, &span.start, &span.end)?;
        self.below.key_count(db)
    }
}

/// The shape of a range; none if the key space is not split.
///
/// # Errors
///
/// The record cannot be read.
pub fn stored_shape(data: &dyn Reader, range: RangeId) -> Result<Option<Shape>, NodeError> {
    let decode = |stored: Bytes| Shape::decode(&stored).ok_or(NodeError::Ownership { range });
    data.get(&local::span_key(range))?.map(decode).transpose()
}

/// The data keys that a range owns; none if the key space is not split.
///
/// # Errors
///
/// The record cannot be read.
pub fn stored_span(data: &dyn Reader, range: RangeId) -> Result<Option<Range<Bytes>>, NodeError> {
    Ok(stored_shape(data, range)?.map(|shape| shape.span))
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
pub(crate) fn metadata_version(stored: Option<&[u8]>) -> u64 {
    stored.and_then(local::decode_count).unwrap_or(0)
}

/// Whether a metadata key belongs to a script. Scripts are added without a new metadata version.
pub fn is_of_script(key: &[u8]) -> bool {
    matches!(key, [tag::LIBRARY, table, ..] if *table <= Table::Texts as u8)
}

/// Whether a metadata key belongs to a script, function, index or dictionary. These may exist without being in a range's metadata version.
pub fn is_of_code(key: &[u8]) -> bool {
    matches!(key, [tag::LIBRARY, table, ..] if *table <= Table::Functions as u8)
        || library::catalog::name(key).is_some()
        || library::catalog::dictionary_name(key).is_some()
}

impl Ownership {
    /// Loads a range's ownership from the applied state; none if the key space is not split.
    pub(crate) fn read(range: RangeId, data: &dyn Reader) -> Result<Option<Ownership>, NodeError> {
        let Some(shape) = stored_shape(data, range)? else { return Ok(None) };
        let metadata_version = metadata_version(data.get(&local::library_version_key(range))?.as_deref());
        let mut ownership = Ownership { shape, metadata_version, ..Ownership::default() };
        stored_transactions(range, data)?.into_iter().for_each(|(id, record)| ownership.set(id, Some(record)));
        Ok(Some(ownership))
    }

    /// The data keys of the range.
    pub fn span(&self) -> &Range<Bytes> {
        &self.shape.span
    }

    /// The span, the generation, and the state of a split or merge.
    pub fn shape(&self) -> &Shape {
        &self.shape
    }

    pub(crate) fn set_shape(&mut self, shape: Shape) {
        self.shape = shape;
    }

    pub(crate) fn metadata_version(&self) -> u64 {
        self.metadata_version
    }

    /// Whether a metadata change is prepared.
    pub(crate) fn is_metadata_changing(&self) -> bool {
        self.metadata_change.is_some()
    }

    /// The keys that prepared transactions write, and that therefore cannot be read.
    pub fn locked(&self) -> &KeyBag {
        &self.locked
    }

    pub(crate) fn prepared(&self) -> &BTreeMap<Id, Arc<Prepared>> {
        &self.prepared
    }

    /// The keys that the prepared transaction `id` writes in this range.
    pub(crate) fn writes_of(&self, id: Id) -> Option<&KeySet> {
        self.prepared.get(&id).map(|part| &part.keys)
    }

    /// The lowest change feed version reserved by a prepared transaction that writes in `span`.
    pub fn first_prepared_change(&self, span: Range<Bytes>) -> Option<u64> {
        let keys = KeySet::from(span);
        self.feed_versions
            .iter()
            .filter(|(id, _)| self.prepared[id].keys.meets(&keys))
            .map(|(_, version)| *version)
            .min()
    }

    /// Whether `op` changes a transaction record or the metadata version, and so must be passed to [`Ownership::note`].
    #[inline]
    pub(crate) fn follows(op: &WriteOp) -> bool {
        op.key().is_some_and(|key| local::is_library_version(key) || transaction_record::id_of(key).is_some())
    }

    /// Applies an operation on a transaction record or on the metadata version. Must be called in log order.
    pub(crate) fn note(&mut self, op: &WriteOp) {
        let stored = if let WriteOp::Put { value, .. } = op { Some(value.clone()) } else { None };
        match op.key().and_then(|key| transaction_record::id_of(key)) {
            Some(id) => self.set(id, stored.and_then(|stored| Record::decode(stored).ok())),
            None => self.metadata_version = metadata_version(stored.as_deref()),
        }
    }

    fn set(&mut self, id: Id, record: Option<Record>) {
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
            self.prepared
                .insert(id, Arc::new(Prepared { keys, changes: record.part.assumptions.is_batch.then_some(changes) }));
        }
    }

    pub(crate) fn has(&self, data_key: &[u8]) -> bool {
        self.shape.span.start[..] <= *data_key && *data_key < self.shape.span.end[..]
    }

    fn has_span(&self, start: &[u8], end: &[u8]) -> bool {
        self.shape.span.start[..] <= *start && *end <= self.shape.span.end[..]
    }

    /// Fails unless the range may make these changes without a transaction.
    pub(crate) fn check_changes(&self, changes: &[Change]) -> Result<(), ViewError> {
        let is_own = |change: &Change| match change {
            Change::Key { key, .. } | Change::Sub { key, .. } => key::is_users(key) && self.has(key),
            Change::Emptied { .. } => false,
        };
        changes.iter().all(is_own).then_some(()).ok_or(ViewError::NotHere)
    }

    /// Reads a record from `all`, the data of the whole node. Fails if the key is locked or outside the range, or if the metadata may be stale.
    #[inline(never)]
    pub(super) fn get(
        &self,
        all: &dyn View,
        locked: &impl Barrier,
        data_key: &[u8],
    ) -> Result<Option<Bytes>, ViewError> {
        match data_key {
            // A search has checked the span of its index already.
            [tag::RANGE_LOCAL | tag::INDEX, ..] => all.get(data_key),
            _ if locked.has(data_key) => Err(ViewError::Locked),
            [tag::USER, ..] if self.has(data_key) => all.get(data_key),
            [tag::LIBRARY, ..] => {
                let found = all.get(data_key)?;
                let version = metadata_version(all.get(&local::library_version_key(METADATA_RANGE))?.as_deref());
                let is_certain = version == self.metadata_version && (found.is_some() || !is_of_code(data_key));
                is_certain.then_some(found).ok_or(ViewError::NotHere)
            }
            _ => Err(ViewError::NotHere),
        }
    }

    /// Scans `all`, and fails on locked keys. `span` may extend beyond the range, if the visitor stops within the range.
    #[inline(never)]
    pub(super) fn scan(
        &self,
        all: &dyn View,
        locked: &impl Barrier,
        span: Range<&[u8]>,
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<(), ViewError> {
        if span.is_empty() || matches!(span.start, [tag::RANGE_LOCAL | tag::INDEX, ..]) {
            return all.scan(span, direction, visit);
        }
        let own = span.start.max(&self.shape.span.start[..])..span.end.min(&self.shape.span.end[..]);
        let begins_here = if direction == Direction::Forward { own.start == span.start } else { own.end == span.end };
        if own.is_empty() || !begins_here {
            return Err(ViewError::NotHere);
        }
        let stopped_at = scan_until_break(all, own, direction, visit)?;
        let read = scanned(span, direction, stopped_at);
        self.check_span(locked, &read.start, &read.end)
    }

    /// Fails unless the range may read all of a span.
    pub(super) fn check_span(&self, locked: &impl Barrier, start: &[u8], end: &[u8]) -> Result<(), ViewError> {
        if !self.has_span(start, end) {
            return Err(ViewError::NotHere);
        }
        if locked.meets_span(start, end) { Err(ViewError::Locked) } else { Ok(()) }
    }
}

/// Scans a view. Returns the record at which the visitor has stopped, if it has.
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

/// The part of `span` that a scan has read, given the result of `scan_until_break`.
pub(super) fn scanned(span: Range<&[u8]>, direction: Direction, stopped_at: Option<Vec<u8>>) -> Range<Vec<u8>> {
    match (stopped_at, direction) {
        (None, _) => span.start.to_vec()..span.end.to_vec(),
        (Some(last), Direction::Forward) => span.start.to_vec()..[&last[..], &[0]].concat(),
        (Some(last), Direction::Backward) => last..span.end.to_vec(),
    }
}
