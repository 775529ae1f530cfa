//! Builds the updates of key counts, sizes and change feeds that the log entry of a split or a merge carries beside the
//! new range descriptor.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use dstore_kv::{PerDatabase, View, ViewError, expiring_counts};
use dstore_storage::layout::feed::{self, Feed};
use dstore_storage::layout::local;
use dstore_storage::{RangeId, WriteOp};

use crate::format::feeds::{LocalFeeds, prefix_overlaps_span};
use crate::format::stored_size::read_counters;
use crate::tally::KeyStats;

/// Returns the writes that subtract the new range's key counts and sizes, `child`, from those of the range being split.
pub(super) fn split_ops(range: RangeId, child: &KeyStats, view: &dyn View) -> Result<Vec<WriteOp>, ViewError> {
    let mut ops = Vec::new();
    add_to_counters(
        range,
        &child.key_counts().map(u64::wrapping_neg),
        &child.bytes().map(u64::wrapping_neg),
        view,
        &mut ops,
    )?;
    ops.extend(
        expiring_counts(view, range)?
            .map(|own| combine_expiring_counts(range, own, child.expiring_key_counts(), u64::saturating_sub)),
    );
    Ok(ops)
}

/// Returns the writes that merge the right range's key counts, sizes, list of diverged replicas and change feeds into the left range. The
/// caller must reserve `versions` for the merge entry: one for each change feed of the right range, plus one.
pub(super) fn merge_ops(
    (left, left_span): (RangeId, &Range<Bytes>),
    (right, right_span): (RangeId, &Range<Bytes>),
    mut versions: Range<u64>,
    view: &dyn View,
) -> Result<Vec<WriteOp>, ViewError> {
    let mut ops = Vec::new();
    let (keys, bytes) = (read_counters(local::count_span(right), view)?, read_counters(local::size_span(right), view)?);
    add_to_counters(left, &keys, &bytes, view, &mut ops)?;
    ops.extend(add_to_counter(local::balance_key(left), read_counter(&local::balance_key(right), view)?, view)?);
    ops.extend(match (expiring_counts(view, left)?, expiring_counts(view, right)?) {
        (Some(ours), Some(theirs)) => Some(combine_expiring_counts(left, ours, &theirs, u64::saturating_add)),
        // The right range has no count of its expiring keys. Delete the left range's count, so that the leader counts them anew.
        (Some(_), None) => Some(WriteOp::Delete { key: local::expiring_key(left) }),
        (None, _) => None,
    });
    if let Some(theirs) = view.get(&local::suspects_key(right))? {
        let ours = view.get(&local::suspects_key(left))?.unwrap_or_default();
        let nodes: BTreeSet<&[u8]> = ours.chunks(size_of::<u64>()).chain(theirs.chunks(size_of::<u64>())).collect();
        ops.push(WriteOp::Put { key: local::suspects_key(left), value: Vec::from_iter(nodes).concat().into() });
    }
    let (ours, theirs) = (LocalFeeds { view, range: left }.all()?, LocalFeeds { view, range: right }.all()?);
    let prefixes: BTreeSet<&Bytes> = ours.keys().chain(theirs.keys()).collect();
    let first = versions.start;
    for prefix in prefixes.into_iter().filter(|prefix| prefix_overlaps_span(prefix, right_span)) {
        // The merged feed starts at the first version from which every range that overlaps its prefix has recorded changes.
        let merged = match (ours.get(prefix), theirs.get(prefix), prefix_overlaps_span(prefix, left_span)) {
            (Some(ours), Some(theirs), is_shared) => Feed {
                from: if is_shared { ours.from.max(theirs.from) } else { theirs.from },
                asked_ms: ours.asked_ms.max(theirs.asked_ms),
                ..*ours
            },
            (Some(ours), None, _) => Feed { from: first, ..*ours },
            (None, Some(theirs), false) => Feed { id: versions.next().expect("each has a version"), ..*theirs },
            (None, Some(_), true) | (None, None, _) => continue,
        };
        ops.push(put_feed(left, prefix, merged));
    }
    Ok(ops)
}

fn read_counter(key: &[u8], view: &dyn View) -> Result<u64, ViewError> {
    Ok(view.get(key)?.and_then(|stored| local::decode_count(&stored)).unwrap_or(0))
}

/// Returns the write that adds `more` to the counter stored at `key`, wrapping on overflow. Returns `None` if `more` is zero.
pub(super) fn add_to_counter(key: Bytes, more: u64, view: &dyn View) -> Result<Option<WriteOp>, ViewError> {
    Ok(match read_counter(&key, view)?.wrapping_add(more) {
        _ if more == 0 => None,
        0 => Some(WriteOp::Delete { key }),
        sum => Some(WriteOp::Put { key, value: local::encode_count(sum) }),
    })
}

/// Adds the writes to `ops` that add `keys` and `bytes` to the counters of each database, wrapping on overflow.
fn add_to_counters(
    range: RangeId,
    keys: &PerDatabase,
    bytes: &PerDatabase,
    view: &dyn View,
    ops: &mut Vec<WriteOp>,
) -> Result<(), ViewError> {
    for db in keys.count().max(bytes.count()).all() {
        ops.extend(add_to_counter(local::count_key(range, db), keys[db], view)?);
        ops.extend(add_to_counter(local::size_key(range, db), bytes[db], view)?);
    }
    Ok(())
}

fn combine_expiring_counts(
    range: RangeId,
    mut own: PerDatabase,
    other: &PerDatabase,
    by: fn(u64, u64) -> u64,
) -> WriteOp {
    own.merge(other, by);
    WriteOp::Put { key: local::expiring_key(range), value: local::encode_counts(own.values()) }
}

pub(super) fn put_feed(range: RangeId, prefix: &[u8], feed: Feed) -> WriteOp {
    WriteOp::Put { key: local::feed_key(range, &feed::feed_key(prefix)), value: feed.encode() }
}
