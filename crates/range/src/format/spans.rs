//! The engine keys that belong to each range.

use std::ops::Range;

use bytes::Bytes;
use dstore_storage::RangeId;
use dstore_storage::layout::{local, tag};
use dstore_storage::snapshot::Spans;

/// The range with the cluster's own records: its nodes and the descriptors of its ranges.
pub const SYSTEM_RANGE: RangeId = RangeId(0);

/// The range with scripts, functions, users and settings, if the key space is cut. Otherwise the only user range has them.
pub const LIBRARY_RANGE: RangeId = RangeId(2);

/// The span of that range.
pub fn library_span() -> Range<Bytes> {
    Bytes::from_static(&[tag::LIBRARY])..Bytes::from_static(&[tag::LIBRARY + 1])
}

/// Encodes the span of a range: the length of its start (u32, big-endian), its start, its end.
pub fn encode_span(Range { start, end }: &Range<Bytes>) -> Bytes {
    [&(start.len() as u32).to_be_bytes()[..], start, end].concat().into()
}

/// Decodes it; none unless a range may own such a span.
pub fn decode_span(stored: &[u8]) -> Option<Range<Bytes>> {
    let (length, bounds) = stored.split_first_chunk()?;
    let (start, end) = bounds.split_at_checked(u32::from_be_bytes(*length) as usize)?;
    let is_of_users = &[tag::USER][..] <= start && start < end && end <= &[tag::USER + 1][..];
    Some(Bytes::copy_from_slice(start)..Bytes::copy_from_slice(end))
        .filter(|span| is_of_users || *span == library_span())
}

/// The key spans of a user range that a backup holds: the data, without the records about replicas, nodes and connections, and without the
/// changes kept for KV.WATCH. `span` is its [stored span](crate::stored_span).
pub fn backup_spans_of(range: RangeId, span: Option<&Range<Bytes>>) -> Spans {
    let whole = |tag: u8| Bytes::from(vec![tag])..Bytes::from(vec![tag + 1]);
    let local = |span: Range<Vec<u8>>| Bytes::from(span.start)..Bytes::from(span.end);
    let level = local::level_key(range);
    let after_level = Bytes::from([&level[..], &[0]].concat());
    let mut spans = vec![local(local::expiry_span(range)), local(local::count_span(range)), level..after_level];
    match span {
        Some(span) => spans.push(span.clone()),
        None => spans.extend([tag::USER, tag::TRANSACTION, tag::LIBRARY].map(whole)),
    }
    Spans::new(spans).expect("fields and tags ascend")
}

/// The key spans of a range with this [stored span](crate::stored_span).
pub fn spans_of(range: RangeId, span: Option<&Range<Bytes>>) -> Spans {
    let local = local::span(range);
    let mut spans = vec![Bytes::from(local.start)..Bytes::from(local.end)];
    let whole = |tag: u8| Bytes::from(vec![tag])..Bytes::from(vec![tag + 1]);
    if range == SYSTEM_RANGE {
        spans.push(whole(tag::SYSTEM));
    } else if let Some(span) = span {
        spans.push(span.clone());
    } else {
        spans.extend([whole(tag::USER), whole(tag::TRANSACTION), whole(tag::LIBRARY), whole(tag::FEED)]);
    }
    Spans::new(spans).expect("tags ascend")
}
