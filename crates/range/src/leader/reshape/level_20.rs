//! The first split of an unsplit cluster. It creates the metadata range, which has no records to copy. This file goes with level 20.
//!
//! Each difference is one function here. To delete the file, replace each call by what the function returns for any later split.

use std::ops::Range;

use bytes::Bytes;
use dstore_kv::{View, ViewError};
use dstore_storage::layout::{key, local};
use dstore_storage::{RangeId, WriteOp};

use super::entries::{add_to_counter, put_feed};
use crate::format::feeds::LocalFeeds;
use crate::format::shape::{LocalDescriptor, SplitMergePhase};
use crate::format::spans::{GLOBAL_CHANGE_FEEDS_RANGE, METADATA_RANGE};
use crate::tally::KeyStats;

/// Whether a split gives keys of clients to its child.
pub(super) fn takes_keys(child: RangeId) -> bool {
    child != METADATA_RANGE
}

/// The keys that the first split counts: all, because the range has stored no size so far.
pub(super) fn counted_span(parent: Option<&LocalDescriptor>, child: RangeId) -> Option<Range<Bytes>> {
    let all = key::user_span();
    (parent.is_none() && !takes_keys(child)).then(|| all.start.into()..all.end.into())
}

/// The writes of the first split, and the range's phase after it. The writes store the size of `all` keys, and copy the definitions of
/// the change feeds to range-local keys.
pub(super) fn convert(
    (range, child): (RangeId, RangeId),
    all: &KeyStats,
    view: &dyn View,
) -> Result<Option<(Vec<WriteOp>, SplitMergePhase)>, ViewError> {
    if takes_keys(child) {
        return Ok(None);
    }
    let mut ops = Vec::new();
    for (db, bytes) in all.bytes().iter() {
        ops.extend(add_to_counter(local::size_key(range, db), bytes, view)?);
    }
    let feeds = LocalFeeds { view, range: GLOBAL_CHANGE_FEEDS_RANGE }.all()?;
    ops.extend(feeds.into_iter().map(|(prefix, feed)| put_feed(range, &prefix, feed)));
    Ok(Some((ops, SplitMergePhase::Sharded(()))))
}
