//! The change feeds of KV.WATCH when the key space is split. Each range stores the change feeds of its own keys, as
//! range-local records.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use dstore_kv::{Direction, View, ViewError, Visitor};
use dstore_storage::layout::feed::{self, Feed};
use dstore_storage::layout::{Stamp, key, local};
use dstore_storage::{RangeId, WriteOp};

use super::spans::GLOBAL_CHANGE_FEEDS_RANGE;

/// The engine key under which a range stores the KV.WATCH change feed record `key`; see [`feed`].
pub(crate) fn feed_record_engine_key(range: RangeId, key: &[u8]) -> Bytes {
    if range == GLOBAL_CHANGE_FEEDS_RANGE { Bytes::copy_from_slice(key) } else { local::feed_key(range, key) }
}

/// A view of one range's KV.WATCH change feeds. It translates the keys that the [`feed`] module uses into the engine keys under which this
/// range stores the records.
pub struct LocalFeeds<'a> {
    /// The view from which the range-local records are read.
    pub view: &'a dyn View,
    /// The range whose feeds are read.
    pub range: RangeId,
}

impl LocalFeeds<'_> {
    /// Returns the KV.WATCH change feed for the keys under `prefix`, if there is one. `prefix` must be encoded like an engine key.
    pub fn feed_for_prefix(&self, prefix: &[u8]) -> Result<Option<Feed>, ViewError> {
        Ok(self.get(&feed::feed_key(prefix))?.and_then(|record| Feed::decode(&record)))
    }

    /// All change feeds, by their encoded prefixes.
    pub(crate) fn all(&self) -> Result<BTreeMap<Bytes, Feed>, ViewError> {
        let (span, mut all) = (feed::feeds(), BTreeMap::new());
        self.scan(&span.start..&span.end, Direction::Forward, &mut |key, record| {
            all.extend(Feed::decode(record).map(|feed| (Bytes::copy_from_slice(feed::prefix_of(key)), feed)));
            ControlFlow::Continue(())
        })?;
        Ok(all)
    }

    /// Visits the records of change feed `id` whose versions lie in `versions`, in ascending order.
    pub fn scan_changes(&self, id: u64, versions: Range<u64>, visit: &mut Visitor<'_>) -> Result<(), ViewError> {
        if versions.is_empty() {
            return Ok(());
        }
        self.scan(&feed::change_key(id, versions.start)..&feed::change_key(id, versions.end), Direction::Forward, visit)
    }
}

impl View for LocalFeeds<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        self.view.get(&feed_record_engine_key(self.range, key))
    }

    fn scan(&self, span: Range<&[u8]>, direction: Direction, visit: &mut Visitor<'_>) -> Result<(), ViewError> {
        let (start, end) =
            (feed_record_engine_key(self.range, span.start), feed_record_engine_key(self.range, span.end));
        let added = start.len() - span.start.len();
        self.view.scan(&start..&end, direction, &mut |key, record| visit(&key[added..], record))
    }

    fn key_count(&self, db: u8) -> Result<u64, ViewError> {
        self.view.key_count(db)
    }
}

/// Redirects a write of a KV.WATCH change feed record (see [`feed`]) to the engine key under which `range` stores that record.
pub(crate) fn to_range_local_op(range: RangeId, mut op: WriteOp) -> WriteOp {
    if let WriteOp::Put { key, .. } | WriteOp::Delete { key } = &mut op {
        *key = feed_record_engine_key(range, key);
    }
    op
}

/// Returns the operations that delete a range's unused change feeds, and up to `max` feed records that are outdated at `now`.
pub(crate) fn feed_cleanup_ops(
    view: &dyn View,
    range: RangeId,
    now: Stamp,
    max: usize,
) -> Result<Vec<WriteOp>, ViewError> {
    let ops = dstore_kv::sweep_feeds(&LocalFeeds { view, range }, now, max)?;
    Ok(ops.into_iter().map(|op| to_range_local_op(range, op)).collect())
}

/// The encoded keys that begin with this prefix.
pub fn prefix_span(prefix: &Bytes) -> Range<Bytes> {
    prefix.clone()..key::prefix_successor(prefix).map_or_else(|| prefix.clone(), Bytes::from)
}

/// Whether a span has keys with this prefix.
pub fn prefix_overlaps_span(prefix: &Bytes, span: &Range<Bytes>) -> bool {
    *prefix < span.end && (span.start <= *prefix || span.start.starts_with(prefix))
}
