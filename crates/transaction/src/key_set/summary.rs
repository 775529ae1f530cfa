//! Finds a few spans that cover many keys. Applications name their keys by prefixes, so the spans follow those.

use std::ops::Range;

use bytes::Bytes;
use dstore_storage::layout::key;

fn common_prefix_len(a: &[u8], b: &[u8]) -> usize {
    a.iter().zip(b).take_while(|(a, b)| a == b).count()
}

/// Joins the spans into at most `groups_max`. It keeps the gaps whose ends share the fewest bytes, so each group has one prefix.
pub(super) fn group_by_prefix(mut spans: Vec<Range<Bytes>>, groups_max: usize) -> Vec<Range<Bytes>> {
    spans.sort_by(|a, b| a.start.cmp(&b.start));
    join_neighbours(&mut spans, |end, start| start <= end);
    let mut shared = Vec::from_iter(spans.windows(2).map(|pair| common_prefix_len(&pair[0].end, &pair[1].start)));
    if shared.len() >= groups_max {
        let prefix_len = *shared.select_nth_unstable(groups_max - 1).1;
        join_neighbours(&mut spans, |end, start| common_prefix_len(end, start) >= prefix_len);
    }
    spans
}

/// Joins each span to the one before it if `are_close` holds for the earlier end and its own start.
fn join_neighbours(spans: &mut Vec<Range<Bytes>>, are_close: impl Fn(&[u8], &[u8]) -> bool) {
    spans.dedup_by(|next, earlier| {
        let joins = are_close(&earlier.end, &next.start);
        if joins && next.end > earlier.end {
            earlier.end = next.end.clone();
        }
        joins
    });
}

/// The span of the longest prefix that all keys of `span` share.
pub(super) fn span_of_common_prefix(span: &Range<Bytes>) -> Range<Bytes> {
    let shared = common_prefix_len(&span.start, &span.end);
    // The end is not in the span, so it may lie just behind a longer prefix.
    let of_prefix = |len: usize| Some(span.start.slice(..len)..key::prefix_successor(&span.start[..len])?.into());
    let candidates = [shared + 1, shared].into_iter().filter(|len| (1..=span.start.len()).contains(len));
    candidates.filter_map(of_prefix).find(|wide| wide.end >= span.end).unwrap_or_else(|| span.clone())
}
