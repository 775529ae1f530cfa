//! [`MatchEmitter`]: delivers the matches of a prepared search.

use std::cell::RefCell;
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;

use bytes::Bytes;

use super::document_matcher::{DocumentMatcher, UnscoredMatch};
use super::rows::{RowMatcher, SegmentCandidates};
use super::{CollectOptions, MatchCallback, MatchVersion, MatchedKey};
use crate::documents::Document;
use crate::error::Error;
use crate::segment::Column;
use crate::segment::format::{KEYS_TABLE, SortValue, sort_table_number};

/// Passes a search's matches to the callback `each`. If the caller wants key order, it merges the matches from segments, unindexed
/// documents and remote shards by key.
pub(super) struct MatchEmitter<'a, 'r> {
    wanted: CollectOptions,
    each: &'a mut MatchCallback<'r>,
    /// The matching keys from remote shards that are still to be emitted.
    listed: &'a [Bytes],
    /// One stream of candidates per segment, to be merged in key order.
    streams: Vec<CandidateStream<'a>>,
    /// A min-heap for the k-way merge by key: `(key, row, index in streams)` of each segment's next candidate.
    heap: BinaryHeap<Reverse<(Vec<u8>, u32, usize)>>,
}

/// A segment's candidates, in key order.
struct CandidateStream<'a> {
    /// The segment's position in `Documents::segments`.
    segment: Option<usize>,
    reader: RowMatcher<'a>,
    keys: Column<'a>,
    /// The rows that have not entered the merge yet.
    rows: roaring::bitmap::Iter<'a>,
}

impl<'a, 'r> MatchEmitter<'a, 'r> {
    pub(super) fn new(wanted: CollectOptions, each: &'a mut MatchCallback<'r>, listed: &'a [Bytes]) -> Self {
        MatchEmitter { wanted, each, listed, streams: Vec::new(), heap: BinaryHeap::new() }
    }

    /// Emits a segment's matches, or adds them to the merge by key.
    pub(super) fn add_segment(
        &mut self,
        selection: &'a SegmentCandidates<'a>,
        document_matcher: &mut DocumentMatcher<'_>,
    ) -> Result<(), Error> {
        let CollectOptions { scores, in_order, terms, sorted_page, .. } = self.wanted;
        let column = |table| selection.segment.column(table, selection.documents);
        let (mut keys, mut sort_values) =
            (column(KEYS_TABLE)?, sorted_page.map(|page| column(sort_table_number(page.field))).transpose()?);
        let (mut reader, mut rows) =
            (RowMatcher::new(selection, scores || terms, document_matcher)?, selection.candidates.rows.iter());
        let segment = selection.documents.segments()?.iter().position(|it| std::ptr::eq(it, selection.segment));
        if in_order && let Some(row) = rows.next() {
            self.heap.push(Reverse((keys.get(row)?.to_vec(), row, self.streams.len())));
            self.streams.push(CandidateStream { segment, reader, keys, rows });
            return Ok(());
        }
        let versions = selection.versions(document_matcher)?.map(RefCell::new);
        for row in rows {
            let Some(found) = reader.match_row(row, document_matcher)? else { continue };
            let read_version =
                versions.as_ref().map(|versions| move |limit: u64| versions.borrow_mut().get(row, limit));
            let mut matched = build_matched_key(keys.get(row)?, &found, scores, document_matcher);
            matched.segment_row = segment.map(|segment| (segment, row));
            if let Some(read_version) = &read_version {
                matched.version = MatchVersion::InSegment(read_version);
            }
            if let Some(values) = &mut sort_values {
                matched.sort_value = SortValue::decode(values.get(row)?);
            }
            (self.each)(matched)?;
        }
        Ok(())
    }

    /// Emits a match that is in no segment, after those that precede it.
    pub(super) fn emit(
        &mut self,
        key: &[u8],
        document: Option<Document<'_>>,
        found: &UnscoredMatch,
        document_matcher: &mut DocumentMatcher<'_>,
    ) -> Result<(), Error> {
        self.emit_remote_matches_before(Some(key), document_matcher)?;
        self.emit_next(key, document, found, document_matcher)
    }

    /// Emits the matches that remain.
    pub(super) fn finish(mut self, document_matcher: &mut DocumentMatcher<'_>) -> Result<(), Error> {
        self.emit_remote_matches_before(None, document_matcher)?;
        self.emit_segment_matches_before(None, document_matcher)
    }

    fn emit_remote_matches_before(
        &mut self,
        end: Option<&[u8]>,
        document_matcher: &mut DocumentMatcher<'_>,
    ) -> Result<(), Error> {
        let documents = document_matcher.documents;
        while let Some((key, rest)) = self.listed.split_first().filter(|(key, _)| end.is_none_or(|end| key[..] < *end))
        {
            self.listed = rest;
            documents.load(key, &mut |document| {
                document_matcher
                    .match_document(document, false)?
                    .map_or(Ok(()), |found| self.emit_next(key, Some(document), &found, document_matcher))
            })?;
        }
        Ok(())
    }

    fn emit_next(
        &mut self,
        key: &[u8],
        document: Option<Document<'_>>,
        found: &UnscoredMatch,
        document_matcher: &mut DocumentMatcher<'_>,
    ) -> Result<(), Error> {
        self.emit_segment_matches_before(Some(key), document_matcher)?;
        document_matcher.documents.spend(30 + found.bytes_len())?;
        (self.each)(MatchedKey { document, ..build_matched_key(key, found, self.wanted.scores, document_matcher) })
    }

    fn emit_segment_matches_before(
        &mut self,
        end: Option<&[u8]>,
        document_matcher: &mut DocumentMatcher<'_>,
    ) -> Result<(), Error> {
        while let Some(mut lowest) = self.heap.peek_mut().filter(|lowest| end.is_none_or(|end| lowest.0.0[..] < *end)) {
            let Reverse((key, row, at)) = &mut *lowest;
            let CandidateStream { segment, reader, keys, rows } = &mut self.streams[*at];
            if let Some(found) = reader.match_row(*row, document_matcher)? {
                let matched = build_matched_key(key, &found, self.wanted.scores, document_matcher);
                (self.each)(MatchedKey { segment_row: segment.map(|segment| (segment, *row)), ..matched })?;
            }
            match rows.next() {
                Some(next) => {
                    keys.get(next)?.clone_into(key);
                    *row = next;
                }
                None => _ = PeekMut::pop(lowest),
            }
        }
        Ok(())
    }
}

#[inline]
fn build_matched_key<'a>(
    key: &'a [u8],
    found: &'a UnscoredMatch,
    with_score: bool,
    document_matcher: &'a DocumentMatcher<'a>,
) -> MatchedKey<'a> {
    let (UnscoredMatch { scoring_inputs, distances, version, segment_row }, terms) =
        (found, &document_matcher.matcher.terms);
    let score = if with_score { document_matcher.scoring().score(scoring_inputs) } else { 0.0 };
    MatchedKey {
        key,
        score,
        version: MatchVersion::Known(if document_matcher.reads_versions { *version } else { 0 }),
        distances,
        sort_value: SortValue::Unknown,
        document: None,
        segment_row: *segment_row,
        hit: &scoring_inputs.hit,
        terms,
    }
}
