//! K-nearest-neighbour (KNN) search. To load few documents, it first computes a lower bound on each candidate's distance, and then loads
//! candidates in that order until no remaining one can be among the K nearest. Bounds from 8-bit quantized vectors (*codes*) always hold;
//! bounds from the IVF index hold with high probability. Only the vectors are loaded: the neighbours get their scores from the postings.

mod shortlist;

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use dstore_vectors::SearchGoal;

use self::shortlist::{KnnCandidate, Shortlist};
use super::distances::RowDistances;
use super::document_matcher::{DocumentMatcher, UnscoredMatch};
use super::lists::take_ivf_candidates;
use super::matcher::HitTree;
use super::rows::{RowMatcher, SegmentCandidates};
use crate::budget::{Budget, ScopedBudget};
use crate::collector::partial_result::{VectorSearchKind, VectorSearchStats};
use crate::collector::top_k::{TopK, sortable_bits};
use crate::error::Error;
use crate::query::{Condition, KnnClause};
use crate::schema::DocumentType;
use crate::segment::codes_in;
use crate::segment::format::{KEYS_TABLE, value_table_number};

/// The nearest matches so far.
pub(super) struct KnnCollector<'a> {
    nearest: &'a KnnClause,
    prefers_short_keys: bool,
    /// The K nearest documents so far. Ties in distance are broken by key length if `prefers_short_keys` is set, and then by key.
    best: TopK<(u64, (usize, Vec<u8>)), UnscoredMatch>,
    /// The budget to which the memory of `best` is charged.
    budget: &'a dyn Budget,
}

impl<'a> KnnCollector<'a> {
    pub(super) fn new(nearest: &'a KnnClause, prefers_short_keys: bool, budget: &'a dyn Budget) -> KnnCollector<'a> {
        KnnCollector { nearest, prefers_short_keys, best: TopK::new(nearest.count), budget }
    }

    pub(super) fn offer(&mut self, key: &[u8], found: UnscoredMatch) -> Result<(), Error> {
        let distance = self.nearest.clause.yields.and_then(|name| found.distances[name]).map_or(0, sortable_bits);
        let bytes = key.len() + found.bytes_len();
        let length = if self.prefers_short_keys { key.len() } else { 0 };
        self.best.offer((distance, (length, key.to_vec())), found, bytes, self.budget)
    }

    /// Searches the segments for the matching documents that are nearest to the query vector, and adds them to `best`.
    pub(super) fn collect_segments<'s>(
        &mut self,
        mut selections: Vec<SegmentCandidates<'s>>,
        needs_scoring_inputs: bool,
        document_matcher: &mut DocumentMatcher<'s>,
    ) -> Result<(), Error> {
        if self.nearest.count == 0 {
            return Ok(());
        }
        selections.iter_mut().try_for_each(|selection| selection.verify_candidates(document_matcher))?;
        let scope = ScopedBudget::new(self.budget);
        let mut neighbours = self.find_nearest_rows(&mut selections, document_matcher, &scope)?;
        neighbours.sort_unstable_by_key(|(_, neighbour)| (neighbour.at, neighbour.row));
        for own in neighbours.chunk_by(|a, b| a.1.at == b.1.at) {
            let selection = &mut selections[own[0].1.at];
            selection.candidates.rows = own.iter().map(|(_, neighbour)| neighbour.row).collect();
            let mut reader = RowMatcher::new(selection, needs_scoring_inputs, document_matcher)?;
            let mut versions = selection.versions(document_matcher)?;
            let segment = selection.documents.segments()?.iter().position(|it| std::ptr::eq(it, selection.segment));
            for (key, neighbour) in own {
                let Some(mut found) = reader.match_row(neighbour.row, document_matcher)? else { continue };
                if let Some(versions) = &mut versions {
                    found.version = versions.get(neighbour.row, u64::MAX)?;
                }
                if let HitTree::Everything = found.scoring_inputs.hit {
                    found.scoring_inputs.hit = HitTree::Unscored;
                }
                found.segment_row = segment.map(|segment| (segment, neighbour.row));
                found.distances.resize(document_matcher.query.distance_aliases().len(), None);
                if let Some(name) = self.nearest.clause.yields {
                    found.distances[name] = Some(neighbour.distance);
                }
                self.offer(key, found)?;
            }
        }
        Ok(())
    }

    /// Returns the K nearest rows with their keys. Their memory is charged to `scope`.
    fn find_nearest_rows(
        &self,
        selections: &mut [SegmentCandidates<'_>],
        document_matcher: &DocumentMatcher<'_>,
        scope: &dyn Budget,
    ) -> Result<Vec<(Vec<u8>, Neighbour)>, Error> {
        let (&DocumentMatcher { index, documents, .. }, KnnClause { count, clause }) = (document_matcher, self.nearest);
        let mut distances = RowDistances::new(index, clause, documents)?;
        let mut candidates = find_knn_candidates(*count, &distances, selections, document_matcher, scope)?;
        let mut best = TopK::<(u64, (usize, Vec<u8>)), _>::new(*count);
        while let Some(Reverse(KnnCandidate { low, at, row })) = candidates.pop() {
            let bar = best.worst_rank_if_full().map(|(bar, _)| *bar);
            if bar.is_some_and(|bar| bar < low) {
                break;
            }
            let column = |table| selections[at].segment.column(table, documents);
            let (mut keys, mut items) = (column(KEYS_TABLE)?, column(value_table_number(clause.field))?);
            let key = keys.get(row)?;
            let mut copies = selections[at].segment.copies(clause.field, documents);
            let copy = copies.get(row)?;
            // A single exact vector is as cheap to load as its code, which would evict IVF lists from the cache.
            let is_single = index.document_type() == DocumentType::Hash || copy.len() == clause.origin.blob_bytes();
            let codes = if is_single { &[] } else { codes_in(items.get(row)?) };
            let is_too_far = |distance: f64| bar.is_some_and(|bar| bar < sortable_bits(distance));
            if let Some(distance) = distances.exact(key, codes, copy, is_too_far)?.filter(|it| !is_too_far(*it)) {
                let length = if self.prefers_short_keys { key.len() } else { 0 };
                best.offer(
                    (sortable_bits(distance), (length, key.to_vec())),
                    Neighbour { at, row, distance },
                    key.len(),
                    scope,
                )?;
            }
        }
        Ok(best.into_sorted().map(|((_, (_, key)), neighbour)| (key, neighbour)).collect())
    }

    /// The neighbours with their keys, nearest first.
    pub(super) fn into_sorted(self) -> Vec<(Vec<u8>, UnscoredMatch)> {
        self.best.into_sorted().map(|((_, (_, key)), found)| (key, found)).collect()
    }
}

/// A row with its exact distance. `at` is as in [`KnnCandidate`].
struct Neighbour {
    at: usize,
    row: u32,
    distance: f64,
}

/// Returns the rows that may be among the nearest neighbours, judging by the IVF lists and the 8-bit quantized vectors. The heap orders them
/// by the lower bound on their distance, and their memory is charged to `scope`.
fn find_knn_candidates(
    count: usize,
    distances: &RowDistances<'_>,
    selections: &mut [SegmentCandidates<'_>],
    document_matcher: &DocumentMatcher<'_>,
    scope: &dyn Budget,
) -> Result<BinaryHeap<Reverse<KnnCandidate>>, Error> {
    let (clause, estimator, documents) = (distances.clause, &distances.estimator, document_matcher.documents);
    let goal = SearchGoal::Nearest { count, effort: clause.effort };
    let mut segments = Vec::from_iter(selections.iter_mut().map(|it| (it.segment, &mut it.candidates.rows)));
    let listed = take_ivf_candidates(&mut segments, (clause, estimator), goal, documents, scope)?;
    let mut shortlist = Shortlist::new(count, &listed, scope)?;
    let compared: u64 = segments.iter().map(|(_, rows)| rows.len()).sum();
    scope.spend(estimator.cost_per_code() * compared as usize)?;
    for (at, (segment, rows)) in segments.iter().enumerate() {
        shortlist.compare_rows(at, segment, rows, distances, documents)?;
    }
    let is_filtered = !matches!(document_matcher.query.root.condition, Condition::Everything);
    documents.note(VectorSearchStats::from_kind_and_row_count(
        if is_filtered { VectorSearchKind::FilteredKnn } else { VectorSearchKind::Knn },
        compared + listed.len() as u64,
    ));
    Ok(shortlist.into_heap())
}
