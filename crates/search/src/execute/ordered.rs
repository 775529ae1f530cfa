//! Delivers matches in key order, as bare row numbers where a segment's candidates are exact. An aggregation reads columns by these
//! numbers, so such a match costs no more than a step of a k-way merge.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::document_matcher::DocumentMatcher;
use super::expansions::HitDetail;
use super::matcher::TermDetail;
use super::rows::SegmentCandidates;
use super::{CollectOptions, MatchCallback, MatchedKey, Searcher, for_each_matched_key, score, top};
use crate::budget::ScopedBudget;
use crate::documents::Documents;
use crate::error::Error;
use crate::index::IndexDefinition;
use crate::query::Query;
use crate::segment::Column;
use crate::segment::format::KEYS_TABLE;

/// A match of [`for_each_match_in_order`].
#[derive(Clone, Copy)]
pub(crate) enum Match<'a> {
    /// A row of the segment at this position in `Documents::segments`.
    Row {
        segment: usize,
        row: u32,
    },
    Keyed(&'a MatchedKey<'a>),
}

impl MatchedKey<'_> {
    /// Whether [`MatchedKey::with_document`] needs no read.
    pub(crate) fn has_document(&self) -> bool {
        self.document.is_some()
    }

    /// The version of a match that is in no segment. With scores, it needs [`CollectOptions::versions`].
    pub(crate) fn unindexed_version(&self) -> Result<u64, Error> {
        self.document.map_or_else(|| self.version(u64::MAX), |document| Ok(document.version))
    }
}

/// Whether all matches have versions to order their ties by. Remote shards must have answered already, as they have at the first match.
pub(crate) fn has_versions(query: &Query, with_scores: bool, documents: &dyn Documents) -> bool {
    let needs_statistics = with_scores && score::required_term_detail(query) > TermDetail::Verdict;
    // A search that reads no segment must not depend on them.
    (query.options.in_keys.is_some() && !needs_statistics) || !documents.orders_ties_by_key()
}

/// Calls `each` for the matches in key order. `wanted` must ask for that order. Returns how many matches it has left out because of
/// [`CollectOptions::best`], which here prefers the newest of tied matches.
pub(crate) fn for_each_match_in_order(
    index: &IndexDefinition,
    query: &Query,
    wanted: CollectOptions,
    documents: &dyn Documents,
    mut each: impl FnMut(Match<'_>) -> Result<(), Error>,
) -> Result<u64, Error> {
    if wanted.scores || wanted.terms {
        let each = &mut |matched: MatchedKey<'_>| each(Match::Keyed(&matched));
        return match wanted.best.filter(|_| top::has_score_bounds(query.options.scorer)) {
            Some(count) => for_each_best_match(index, query, wanted, count, documents, each),
            None => {
                for_each_matched_key(index, query, CollectOptions { best: None, ..wanted }, documents, each).map(|_| 0)
            }
        };
    }
    let scope = ScopedBudget::new(documents);
    let document_matcher = DocumentMatcher::new(index, query, TermDetail::Verdict, documents, &scope)?;
    let mut searcher = Searcher::new(document_matcher, &scope, HitDetail::None)?;
    let exact = Vec::from_iter(searcher.selections.extract_if(.., |selection| selection.all_match()));
    let mut merger = RowMerger::new(&exact)?;
    searcher.emit_matches(wanted, &mut |matched| {
        merger.emit_before(Some(matched.key), &mut each)?;
        each(Match::Keyed(&matched))
    })?;
    merger.emit_before(None, &mut each).map(|()| 0)
}

/// Emits the matches that top-k pruning leaves, and returns the number of the others.
fn for_each_best_match(
    index: &IndexDefinition,
    query: &Query,
    wanted: CollectOptions,
    count: usize,
    documents: &dyn Documents,
    each: &mut MatchCallback<'_>,
) -> Result<u64, Error> {
    let scope = ScopedBudget::new(documents);
    let document_matcher = DocumentMatcher::new(index, query, score::required_term_detail(query), documents, &scope)?;
    let mut searcher = Searcher::new(document_matcher, &scope, wanted.hit_detail())?;
    searcher.document_matcher.reads_versions = wanted.versions && has_versions(query, true, documents);
    let mut pruned = 0;
    // Score bounds cover only the terms with cursors.
    for selection in searcher.selections.iter_mut().filter(|selection| selection.copied.is_none()) {
        pruned += top::prune_to_newest_top_k(selection, count, &mut searcher.document_matcher)?;
    }
    searcher.emit_matches(wanted, each).map(|()| pruned)
}

/// Merges the candidates of several segments by key.
struct RowMerger<'a> {
    streams: Vec<RowStream<'a>>,
    /// A min-heap of the key of each stream's next row, with the index in `streams`.
    heap: BinaryHeap<Reverse<(Vec<u8>, usize)>>,
}

struct RowStream<'a> {
    segment: usize,
    keys: Column<'a>,
    next_row: u32,
    later_rows: roaring::bitmap::Iter<'a>,
}

impl<'a> RowMerger<'a> {
    fn new(selections: &'a [SegmentCandidates<'a>]) -> Result<RowMerger<'a>, Error> {
        let mut merger = RowMerger { streams: Vec::new(), heap: BinaryHeap::new() };
        for selection in selections {
            let mut later_rows = selection.candidates.rows.iter();
            let Some(next_row) = later_rows.next() else { continue };
            let segment = selection.documents.segments()?.iter().position(|it| std::ptr::eq(it, selection.segment));
            let segment = segment.expect("candidates come from the index's segments");
            let mut keys = selection.segment.column(KEYS_TABLE, selection.documents)?;
            merger.heap.push(Reverse((keys.get(next_row)?.to_vec(), merger.streams.len())));
            merger.streams.push(RowStream { segment, keys, next_row, later_rows });
        }
        Ok(merger)
    }

    /// Emits the remaining rows whose keys are less than `end`.
    fn emit_before(
        &mut self,
        end: Option<&[u8]>,
        each: &mut impl FnMut(Match<'_>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        while self.heap.peek().is_some_and(|Reverse((key, _))| end.is_none_or(|end| key[..] < *end))
            && let Some(Reverse((mut key, at))) = self.heap.pop()
        {
            let rival = self.heap.peek().map(|Reverse((key, _))| &key[..]);
            if let Some(next_key) = self.streams[at].emit_run(rival.into_iter().chain(end).min(), each)? {
                next_key.clone_into(&mut key);
                self.heap.push(Reverse((key, at)));
            }
        }
        Ok(())
    }
}

impl RowStream<'_> {
    /// Emits the next row, and the later ones whose keys are less than `end`. Returns the key of the first row that remains. Without an
    /// `end`, it reads no keys.
    fn emit_run(
        &mut self,
        end: Option<&[u8]>,
        each: &mut impl FnMut(Match<'_>) -> Result<(), Error>,
    ) -> Result<Option<&[u8]>, Error> {
        loop {
            each(Match::Row { segment: self.segment, row: self.next_row })?;
            let Some(row) = self.later_rows.next() else { return Ok(None) };
            self.next_row = row;
            if let Some(end) = end
                && self.keys.get(row)? >= end
            {
                return self.keys.get(row).map(Some);
            }
        }
    }
}
