//! K-nearest-neighbour (KNN) search. To load few documents, it first computes a lower bound on each candidate's distance, and then loads
//! candidates in that order until no remaining one can be among the K nearest. Bounds from 8-bit quantized vectors (*codes*) always hold;
//! bounds from the IVF index hold with high probability.

use dstore_vectors::{DistanceBounds, DistanceEstimator, SearchGoal};

use super::document_matcher::{DocumentMatcher, UnscoredMatch};
use super::lists::take_ivf_candidates;
use super::rows::SegmentCandidates;
use crate::budget::{Budget, ScopedBudget};
use crate::collector::partial_result::{VectorSearchKind, VectorSearchStats};
use crate::collector::top_k::{TopK, sortable_bits};
use crate::error::Error;
use crate::query::{Condition, KnnClause};
use crate::schema::DocumentType;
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
        document_matcher: &mut DocumentMatcher<'s>,
    ) -> Result<(), Error> {
        if self.nearest.count == 0 {
            return Ok(());
        }
        selections.iter_mut().try_for_each(|selection| selection.verify_candidates(document_matcher))?;
        let (scope, documents) = (ScopedBudget::new(self.budget), document_matcher.documents);
        let (clause, estimator) = (&self.nearest.clause, self.nearest.clause.origin.distance_estimator());
        // Check the quantized vector first only if that may save JSON parsing or tokenizing. Otherwise the exact vector is as cheap to
        // load, and evicts no IVF lists from the cache.
        let tries_codes =
            document_matcher.index.document_type() == DocumentType::Json || document_matcher.needs_tokenizing();
        for KnnCandidate { low, at, row, is_from_list } in
            find_knn_candidates((self.nearest, &estimator), &mut selections, document_matcher, &scope)?
        {
            let column = |table| selections[at].segment.column(table, documents);
            if let Some(&(bar, _)) = self.best.worst_rank_if_full() {
                if bar < low {
                    break;
                }
                let is_beyond = |items: &[u8]| {
                    distance_bounds(items, &estimator).is_none_or(|bounds| bar < sortable_bits(bounds.low))
                };
                if is_from_list && tries_codes && is_beyond(column(value_table_number(clause.field))?.get(row)?) {
                    continue;
                }
            }
            let mut keys = column(KEYS_TABLE)?;
            let key = keys.get(row)?;
            document_matcher.match_key(key)?.map_or(Ok(()), |found| self.offer(key, found))?;
        }
        Ok(())
    }

    /// The neighbours with their keys, nearest first.
    pub(super) fn into_sorted(self) -> Vec<(Vec<u8>, UnscoredMatch)> {
        self.best.into_sorted().map(|((_, (_, key)), found)| (key, found)).collect()
    }
}

/// A KNN candidate whose exact distance has not been computed yet.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct KnnCandidate {
    /// A lower bound on the candidate's distance from the query vector, converted by `sortable_bits` to an integer with the same order.
    low: u64,
    /// The row's segment, as an index into the search's list of `SegmentCandidates`.
    at: usize,
    row: u32,
    is_from_list: bool,
}

fn distance_bounds(items: &[u8], estimator: &DistanceEstimator) -> Option<DistanceBounds> {
    estimator.nearest_distance_bounds(items.get(1..)?)
}

/// Returns the rows that may be among the nearest neighbours, judging by the IVF lists and the 8-bit quantized vectors. The rows are sorted
/// by the lower bound on their distance, and their memory is charged to `scope`.
fn find_knn_candidates(
    (nearest, estimator): (&KnnClause, &DistanceEstimator),
    selections: &mut [SegmentCandidates<'_>],
    document_matcher: &DocumentMatcher<'_>,
    scope: &dyn Budget,
) -> Result<Vec<KnnCandidate>, Error> {
    let (&KnnClause { count, ref clause }, documents) = (nearest, document_matcher.documents);
    let goal = SearchGoal::Nearest { count, effort: clause.effort };
    let mut segments = Vec::from_iter(selections.iter_mut().map(|it| (it.segment, &mut it.candidates.rows)));
    let listed = take_ivf_candidates(&mut segments, (clause, estimator), goal, documents, scope)?;
    scope.hold(2 * size_of::<KnnCandidate>() * listed.len())?;
    let mut knn_candidates = Vec::from_iter(listed.iter().map(|it| KnnCandidate {
        low: sortable_bits(it.low.into()),
        at: it.source as usize,
        row: it.id,
        is_from_list: true,
    }));

    let (compared, mut highs): (u64, _) = (segments.iter().map(|(_, rows)| rows.len()).sum(), TopK::new(count));
    scope.spend(estimator.cost_per_code() * compared as usize)?;
    for (at, (segment, rows)) in segments.iter().enumerate() {
        let mut items = segment.column(value_table_number(clause.field), documents)?;
        for row in &**rows {
            let Some(bounds) = distance_bounds(items.get(row)?, estimator) else { continue };
            let low = sortable_bits(bounds.low);
            if highs.worst_rank_if_full().is_none_or(|high| low <= *high) {
                highs.offer(sortable_bits(bounds.high), (), 0, scope)?;
                scope.hold(2 * size_of::<KnnCandidate>())?;
                knn_candidates.push(KnnCandidate { low, at, row, is_from_list: false });
            }
        }
    }
    let is_filtered = !matches!(document_matcher.query.root.condition, Condition::Everything);
    documents.note(VectorSearchStats::from_kind_and_row_count(
        if is_filtered { VectorSearchKind::FilteredKnn } else { VectorSearchKind::Knn },
        compared + listed.len() as u64,
    ));
    knn_candidates.sort_unstable();
    Ok(knn_candidates)
}
