//! [`RecordMover`]: transfers per-range records between the two ranges of a split or merge.
//!
//! User keys stay where they are in the storage engine. But the expiry index, deduplication records and change feeds are stored under a
//! range's id, so they must be copied, moved or deleted. This goes through the Raft log, a chunk at a time. Meanwhile the range also owns
//! such records under the id of the new or absorbed range, which the code calls its *annex*.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use dstore_kv::{View, ViewError};
use dstore_storage::layout::feed::{self, What};
use dstore_storage::layout::{key, local};
use dstore_storage::{Direction, RangeId, WriteOp};

use crate::format::feeds::{LocalFeeds, feed_record_engine_key};
use crate::format::request_record::DedupRecord;
use crate::format::spans::GLOBAL_CHANGE_FEEDS_RANGE;

/// The approximate limit on the bytes of records that a split or merge reads at a time, to copy, move or delete them.
const CHUNK_BYTES_MAX: usize = 256 << 10;

/// Whether a `RecordMover` copies, deletes or moves the records that it scans.
#[derive(Clone, Debug)]
enum MoveMode {
    /// Before a split: gives the new range `child` a copy of the range-local records about the keys from `split_key` on, and deletes
    /// outdated copies.
    Copy { child: RangeId, split_key: Bytes },
    /// After a split: deletes the expiry index records for the keys from `end` on.
    Trim { end: Bytes },
    /// Moves the records stored under the range id `annex` to this range. After a merge, `annex` is the absorbed range. After the cluster's
    /// first split, it is `GLOBAL_CHANGE_FEEDS_RANGE`, which stands for the change feeds from before the split.
    Inherit { annex: RangeId },
}

/// A resumable scan over the per-range records that a split or a merge must copy, move or delete.
#[derive(Clone, Debug)]
pub(super) struct RecordMover {
    range: RangeId,
    purpose: MoveMode,
    /// The spans that remain to be scanned, in order.
    left: VecDeque<Range<Vec<u8>>>,
}

/// The encoded key prefix of each change feed, by feed id.
type FeedPrefixes = BTreeMap<u64, Bytes>;

impl RecordMover {
    /// Creates a mover that copies records to `child`, the new range of a split. The mover first scans the records that `child` already
    /// has, to delete stale copies from an earlier attempt at the split.
    pub(super) fn for_copy_to_child(range: RangeId, child: RangeId, split_key: Bytes) -> RecordMover {
        let left = [child, range].into_iter().flat_map(local::annex_spans).collect();
        RecordMover { range, purpose: MoveMode::Copy { child, split_key }, left }
    }

    pub(super) fn for_expiry_index_trim(range: RangeId, end: Bytes) -> RecordMover {
        RecordMover { range, purpose: MoveMode::Trim { end }, left: [local::expiry_span(range)].into() }
    }

    /// Creates a mover that takes the records still stored under the old range id `annex`, and stores them under `range`. Change feed
    /// definitions move last, because they are needed to find the key prefix of each recorded change.
    pub(super) fn for_inherited_records(range: RangeId, annex: RangeId) -> RecordMover {
        let stored = |span: Range<[u8; 2]>| {
            feed_record_engine_key(annex, &span.start).into()..feed_record_engine_key(annex, &span.end).into()
        };
        let own = (annex != GLOBAL_CHANGE_FEEDS_RANGE).then(|| [local::request_span(annex), local::expiry_span(annex)]);
        let left = own.into_iter().flatten().chain([feed::changes(), feed::feeds()].map(stored)).collect();
        RecordMover { range, purpose: MoveMode::Inherit { annex }, left }
    }

    pub(super) fn is_done(&self) -> bool {
        self.left.is_empty()
    }

    /// Scans up to `records_max` more records, and returns the writes that copy, move or delete them. An error leaves the scan position
    /// unchanged, so the call can be retried.
    pub(super) fn next_chunk_ops(&mut self, view: &dyn View, records_max: usize) -> Result<Vec<WriteOp>, ViewError> {
        let (mut left, mut records, mut bytes) = (self.left.clone(), Vec::new(), 0);
        while let Some(span) = left.pop_front() {
            let mut next = None;
            view.scan(&span.start..&span.end, Direction::Forward, &mut |key, value| {
                if records.len() >= records_max.max(1) || bytes >= CHUNK_BYTES_MAX {
                    next = Some(key.to_vec());
                    return ControlFlow::Break(());
                }
                bytes += key.len() + value.len();
                records.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
                ControlFlow::Continue(())
            })?;
            if let Some(next) = next {
                left.push_front(next..span.end);
                break;
            }
        }
        let (prefixes, mut ops) = (self.feed_prefixes(view)?, Vec::new());
        for (key, value) in records {
            match &self.purpose {
                MoveMode::Copy { .. } if local::range_of(&key) == Some(self.range) => {
                    ops.extend(self.copy_to_child_op(&key, Some(value), &prefixes))
                }
                MoveMode::Copy { .. } if view.get(&local::moved_to(self.range, &key))?.is_some() => {}
                MoveMode::Trim { end } if local::decode_expiry(&key).is_some_and(|(_, named)| *named < **end) => {}
                MoveMode::Copy { .. } | MoveMode::Trim { .. } => ops.push(WriteOp::Delete { key }),
                MoveMode::Inherit { .. } => {
                    ops.extend(self.copy_inherited_record(&key, value, &prefixes, view)?);
                    ops.push(WriteOp::Delete { key });
                }
            }
        }
        self.left = left;
        Ok(ops)
    }

    /// During a split, returns the writes that update the new range's copies of the records in `changed`.
    pub(super) fn ops_to_update_child(
        &self,
        changed: &BTreeSet<Bytes>,
        view: &dyn View,
    ) -> Result<Vec<WriteOp>, ViewError> {
        let (prefixes, mut ops) = (self.feed_prefixes(view)?, Vec::new());
        for key in changed {
            ops.extend(self.copy_to_child_op(key, view.get(key)?, &prefixes));
        }
        Ok(ops)
    }

    /// The key prefixes of the source range's change feeds, by feed id.
    fn feed_prefixes(&self, view: &dyn View) -> Result<FeedPrefixes, ViewError> {
        let range = if let MoveMode::Inherit { annex } = self.purpose { annex } else { self.range };
        Ok(LocalFeeds { view, range }.all()?.into_iter().map(|(prefix, feed)| (feed.id, prefix)).collect())
    }

    /// Returns the operation that updates the child range's copy of the record `own`, or deletes the copy if `value` is `None`. Returns
    /// `None` if the child does not need the record.
    fn copy_to_child_op(&self, own: &[u8], value: Option<Bytes>, prefixes: &FeedPrefixes) -> Option<WriteOp> {
        let MoveMode::Copy { child, split_key } = &self.purpose else { return None };
        if local::decode_expiry(own).is_some_and(|(_, named)| *named < **split_key) {
            return None;
        }
        let key = local::moved_to(*child, own);
        let Some(value) = value else { return Some(WriteOp::Delete { key }) };
        if let Some((id, _)) = local::decode_feed(own).and_then(feed::change_of) {
            let (db, (what, name, _)) = (*prefixes.get(&id)?.get(1)?, feed::decode_change(&value)?);
            if what != What::Emptied && key::encode(db, name) < split_key {
                return None;
            }
        }
        Some(WriteOp::Put { key, value })
    }

    /// Returns the write that copies a record under this range's id, after a merge or the cluster's first split. Returns `None` if the
    /// record is not needed, or if this range already has the same or a newer one.
    fn copy_inherited_record(
        &self,
        key: &[u8],
        value: Bytes,
        prefixes: &FeedPrefixes,
        view: &dyn View,
    ) -> Result<Option<WriteOp>, ViewError> {
        if local::decode_expiry(key).is_some() {
            return Ok(Some(WriteOp::Put { key: local::moved_to(self.range, key), value }));
        } else if local::is_request(key) {
            let (key, progress) =
                (local::moved_to(self.range, key), |stored| Some(DedupRecord::decode(stored)?.recency_key()));
            let is_later = progress(value.clone()) > view.get(&key)?.and_then(progress);
            return Ok(is_later.then_some(WriteOp::Put { key, value }));
        }
        // Move only a feed's recorded changes. The log entry of the merge or first split has already written the feed's definition.
        let Some((id, version)) = feed::change_of(local::decode_feed(key).unwrap_or(key)) else { return Ok(None) };
        let own = LocalFeeds { view, range: self.range };
        let Some(feed) = prefixes.get(&id).map(|prefix| own.feed_for_prefix(prefix)).transpose()?.flatten() else {
            return Ok(None);
        };
        if own.get(&feed::change_key(feed.id, version))?.as_ref() == Some(&value) {
            return Ok(None);
        }
        let key = feed::inherited_key(feed.id, version, &value);
        Ok(Some(WriteOp::Put { key: local::feed_key(self.range, &key), value }))
    }
}
