//! The engine keys that belong to each range.

use std::ops::Range;

use bytes::Bytes;
use dstore_storage::RangeId;
use dstore_storage::layout::{index, key, local, receipt, tag};
use dstore_storage::snapshot::Spans;

use super::level_20;
use super::shape::LocalDescriptor;

/// The range with the cluster's own records: its nodes and the descriptors of its ranges.
pub const SYSTEM_RANGE: RangeId = RangeId(0);

/// The range that stores scripts, functions, users and settings once the key space is split. An unsplit cluster stores this metadata in its
/// only user data range.
pub const METADATA_RANGE: RangeId = RangeId(2);

/// A placeholder range id for the KV.WATCH change feeds of a cluster that was never split. Such a cluster stores its feeds under keys that
/// contain no range id.
pub const GLOBAL_CHANGE_FEEDS_RANGE: RangeId = SYSTEM_RANGE;

/// The span of the metadata range.
pub fn metadata_span() -> Range<Bytes> {
    Bytes::from_static(&[tag::LIBRARY])..Bytes::from_static(&[tag::LIBRARY + 1])
}

/// Returns the spans of engine keys that a backup copies from a user data range. The spans exclude change feeds, search index data, and the
/// records about replicas, nodes and connections. After a merge, they include the part of the expiry index that is still stored under the
/// absorbed range's id.
pub fn backup_spans_of(range: RangeId, shape: Option<&LocalDescriptor>) -> Spans {
    let whole = |tag: u8| Bytes::from(vec![tag])..Bytes::from(vec![tag + 1]);
    let local = |span: Range<Vec<u8>>| Bytes::from(span.start)..Bytes::from(span.end);
    let level = local::level_key(range);
    let after_level = Bytes::from([&level[..], &[0]].concat());
    let mut spans = vec![local(local::expiry_span(range)), local(local::count_span(range)), level..after_level];
    match shape {
        Some(shape) => {
            spans.push(shape.span.clone());
            if key::is_users(&shape.span.start) {
                spans.push(receipt::span(&shape.span.start..&shape.span.end));
            }
        }
        None => spans.extend(level_20::BACKED_UP_TAGS.map(whole)),
    }
    let annex = shape
        .and_then(LocalDescriptor::inherited_records_range_id)
        .filter(|annex| ![range, GLOBAL_CHANGE_FEEDS_RANGE].contains(annex));
    spans.extend(annex.map(|annex| local(local::expiry_span(annex))));
    spans.sort_by(|a, b| a.start.cmp(&b.start));
    Spans::new(spans).expect("fields and tags ascend")
}

/// Whether this is the span of the receipts of a range that has a shape.
pub fn is_receipt_span(span: &Range<Bytes>) -> bool {
    span.start.starts_with(&[tag::RECEIPT, tag::USER])
}

/// Returns all spans of engine keys that belong to a range: its data, its receipts, its search indexes and its internal records.
pub fn spans_of(range: RangeId, shape: Option<&LocalDescriptor>) -> Spans {
    let local = |span: Range<Vec<u8>>| Bytes::from(span.start)..Bytes::from(span.end);
    let whole = |tag: u8| Bytes::from(vec![tag])..Bytes::from(vec![tag + 1]);
    let mut spans = vec![local(local::span(range))];
    match shape {
        _ if range == SYSTEM_RANGE => spans.push(whole(tag::SYSTEM)),
        None => spans.extend(level_20::OWNED_TAGS.map(whole)),
        Some(shape) => {
            spans.push(shape.span.clone());
            if key::is_users(&shape.span.start) {
                spans.push(receipt::span(&shape.span.start..&shape.span.end));
                spans.extend(index::spans(&shape.span.start..&shape.span.end));
            }
            match shape.split_merge_partner().filter(|annex| *annex != range) {
                Some(GLOBAL_CHANGE_FEEDS_RANGE) => spans.push(whole(tag::FEED)),
                Some(annex) => spans.extend(local::annex_spans(annex).map(local)),
                None => {}
            }
        }
    }
    spans.sort_by(|a, b| a.start.cmp(&b.start));
    Spans::new(spans).expect("tags ascend")
}
