//! K-nearest-neighbour (KNN) search. To load few documents, it first computes a lower bound on each candidate's distance, and then loads
//! candidates in that order until no remaining one can be among the K nearest. Bounds from 8-bit quantized vectors (*codes*) always hold;
//! bounds from the IVF index hold with high probability. Only the vectors are loaded: the neighbours get their scores from the postings.

pub(super) mod shortlist;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

use dstore_vectors::SearchGoal;
use roaring::RoaringBitmap;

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
use crate::segment::format::KEYS_TABLE;

/// The nearest matches so far.
pub(super) struct KnnCollector<'a> {
    nearest: &'a KnnClause,
    prefers_short_keys: bool,
    reads_versions: bool,
    /// The K nearest documents so far: by distance, then by [`KnnCollector::tie_breaker`], then by key.
    best: TopK<(u64, u64, Vec<u8>), UnscoredMatch>,
    /// The budget to which the memory of `best` is charged.
    budget: &'a dyn Budget,
}

impl<'a> KnnCollector<'a> {
    /// The collector orders ties as `document_matcher` does at this moment.
    pub(super) fn new(
        nearest: &'a KnnClause,
        document_matcher: &DocumentMatcher<'_>,
        budget: &'a dyn Budget,
    ) -> KnnCollector<'a> {
        KnnCollector {
            nearest,
            prefers_short_keys: document_matcher.query.options.prefers_short_keys,
            reads_versions: document_matcher.reads_versions,
            best: TopK::new(nearest.count),
            budget,
        }
    }

    pub(super) fn offer(&mut self, key: &[u8], found: UnscoredMatch) -> Result<(), Error> {
        let distance = self.nearest.clause.yields.and_then(|name| found.distances[name]).map_or(0, sortable_bits);
        let bytes = key.len() + found.bytes_len();
        self.best.offer((distance, self.tie_breaker(key, found.version), key.to_vec()), found, bytes, self.budget)
    }

    fn tie_breaker(&self, key: &[u8], version: u64) -> u64 {
        match (self.prefers_short_keys, self.reads_versions) {
            (true, _) => key.len() as u64,
            (false, true) => version,
            (false, false) => 0,
        }
    }

    fn would_keep(&self, distance: f64, key: &[u8], version: u64) -> bool {
        let rank = (sortable_bits(distance), self.tie_breaker(key, version), key);
        self.best.worst_rank_if_full().is_none_or(|(distance, tie, key)| rank < (*distance, *tie, &key[..]))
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
        let (mut neighbours, mut ties) = self.find_nearest_rows(&mut selections, document_matcher, &scope)?;
        neighbours.sort_unstable_by_key(|neighbour| (neighbour.at, neighbour.row));
        for Neighbour { at, row, .. } in &neighbours {
            ties.rows.entry(*at).or_default().insert(*row);
        }
        let mut neighbours = neighbours.into_iter().peekable();
        for (at, rows) in ties.rows {
            let selection = &mut selections[at];
            selection.candidates.rows = rows;
            let mut reader = RowMatcher::new(selection, needs_scoring_inputs, document_matcher)?;
            let mut versions = selection.versions(document_matcher)?;
            let segment = selection.documents.segments()?.iter().position(|it| std::ptr::eq(it, selection.segment));
            let mut keys = selection.segment.column(KEYS_TABLE, selection.documents)?;
            for row in &selection.candidates.rows {
                let neighbour = neighbours.next_if(|next| (next.at, next.row) == (at, row));
                let Some(distance) = neighbour.map(|it| it.distance).or(ties.distance) else { continue };
                let key = keys.get(row)?;
                let version = versions.as_mut().map_or(Ok(0), |versions| versions.get(row, u64::MAX))?;
                if !self.would_keep(distance, key, version) {
                    continue;
                }
                let Some(mut found) = reader.match_row(row, document_matcher)? else { continue };
                found.version = version;
                if let HitTree::Everything = found.scoring_inputs.hit {
                    found.scoring_inputs.hit = HitTree::Unscored;
                }
                found.segment_row = segment.map(|segment| (segment, row));
                found.distances.resize(document_matcher.query.distance_aliases().len(), None);
                if let Some(name) = self.nearest.clause.yields {
                    found.distances[name] = Some(distance);
                }
                self.offer(key, found)?;
            }
        }
        Ok(())
    }

    /// Returns the K nearest rows, and all that tie with the last of them. Their memory is charged to `scope`.
    fn find_nearest_rows(
        &self,
        selections: &mut [SegmentCandidates<'_>],
        document_matcher: &DocumentMatcher<'_>,
        scope: &dyn Budget,
    ) -> Result<(Vec<Neighbour>, TiedRows), Error> {
        let (&DocumentMatcher { index, documents, .. }, KnnClause { count, clause }) = (document_matcher, self.nearest);
        let mut distances = RowDistances::new(index, clause, documents)?;
        let mut candidates = find_knn_candidates(*count, &distances, selections, document_matcher, scope)?;
        let (mut least, mut neighbours, mut bar) = (TopK::<u64, ()>::new(*count), Vec::new(), u64::MAX);
        let mut ties = TiedRows::default();
        while let Some(Reverse(KnnCandidate { low, at, row })) = candidates.pop()
            && low <= bar
        {
            let is_too_far = move |distance: f64| bar < sortable_bits(distance);
            let distance = distances.of_row(selections[at].segment, row, is_too_far)?;
            let Some(distance) = distance.filter(|it| !is_too_far(*it)) else { continue };
            let rank = sortable_bits(distance);
            if least.worst_rank_if_full() == Some(&rank) && ties.insert(at, row, distance) {
                scope.spend(50)?;
                scope.hold(2 * size_of::<u16>())?;
                continue;
            }
            least.offer(rank, (), 0, scope)?;
            bar = least.worst_rank_if_full().copied().unwrap_or(u64::MAX);
            if ties.distance.is_some_and(|tied| bar < sortable_bits(tied)) {
                ties = TiedRows::default();
            }
            scope.hold(2 * size_of::<Neighbour>())?;
            neighbours.push(Neighbour { at, row, distance });
        }
        neighbours.retain(|neighbour| sortable_bits(neighbour.distance) <= bar);
        Ok((neighbours, ties))
    }

    /// The neighbours with their keys, nearest first.
    pub(super) fn into_sorted(self) -> Vec<(Vec<u8>, UnscoredMatch)> {
        self.best.into_sorted().map(|((_, _, key), found)| (key, found)).collect()
    }
}

/// A row with its exact distance. `at` is as in [`KnnCandidate`].
struct Neighbour {
    at: usize,
    row: u32,
    distance: f64,
}

/// The rows that are as far away as the last of the K nearest. Equal vectors can make them many, so each takes only a bitmap entry.
#[derive(Default)]
struct TiedRows {
    distance: Option<f64>,
    /// The rows of each segment, by [`KnnCandidate::at`].
    rows: BTreeMap<usize, RoaringBitmap>,
}

impl TiedRows {
    /// Adds a row, unless its distance has other bits than that of the others, as -0.0 and 0.0 have.
    fn insert(&mut self, at: usize, row: u32, distance: f64) -> bool {
        self.distance.get_or_insert(distance).to_bits() == distance.to_bits()
            && self.rows.entry(at).or_default().insert(row)
    }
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
