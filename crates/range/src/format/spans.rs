//! The engine keys that belong to each range.

use bytes::Bytes;
use dstore_storage::RangeId;
use dstore_storage::layout::{local, tag};
use dstore_storage::snapshot::Spans;

/// The range with the cluster's own records: its nodes and the descriptors of its ranges.
pub const SYSTEM_RANGE: RangeId = RangeId(0);

/// The key spans of a user range that a backup holds: the data, without the records about replicas, nodes and connections, and without the
/// changes kept for KV.WATCH.
pub fn backup_spans_of(range: RangeId) -> Spans {
    let whole = |tag: u8| Bytes::from(vec![tag])..Bytes::from(vec![tag + 1]);
    let local = |span: std::ops::Range<Vec<u8>>| Bytes::from(span.start)..Bytes::from(span.end);
    let level = local::level_key(range);
    let after_level = Bytes::from([&level[..], &[0]].concat());
    let spans = vec![
        local(local::expiry_span(range)),
        local(local::count_span(range)),
        level..after_level,
        whole(tag::USER),
        whole(tag::TRANSACTION),
        whole(tag::LIBRARY),
    ];
    Spans::new(spans).expect("fields and tags ascend")
}

/// The key spans of a range.
pub fn spans_of(range: RangeId) -> Spans {
    let local = local::span(range);
    let mut spans = vec![Bytes::from(local.start)..Bytes::from(local.end)];
    let whole = |tag: u8| Bytes::from(vec![tag])..Bytes::from(vec![tag + 1]);
    if range == SYSTEM_RANGE {
        spans.push(whole(tag::SYSTEM));
    } else {
        spans.extend([whole(tag::USER), whole(tag::TRANSACTION), whole(tag::LIBRARY), whole(tag::FEED)]);
    }
    Spans::new(spans).expect("tags ascend")
}
