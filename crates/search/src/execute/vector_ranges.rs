//! Limits the exact distances of VECTOR_RANGE to the rows that a page can show. An exact distance takes the row's document or copy,
//! whereas its 8-bit codes give bounds cheaply.

use dstore_vectors::DistanceBounds;
use roaring::RoaringBitmap;

use super::candidates::Candidates;
use super::distances::RowDistances;
use super::document_matcher::DocumentMatcher;
use super::nearest::shortlist::{KnnCandidate, Shortlist};
use super::rows::{RowMatcher, SegmentCandidates, collect_vector_ranges};
use crate::budget::{Budget, ScopedBudget};
use crate::documents::Documents;
use crate::error::Error;
use crate::index::IndexDefinition;
use crate::query::Query;

/// The first `count` matches in the order of a distance. Matches without that distance come last in both directions.
#[derive(Clone, Copy)]
pub(crate) struct DistancePage {
    /// The position in `Query::distance_aliases`.
    pub(crate) alias: usize,
    pub(crate) count: usize,
    pub(crate) descends: bool,
}

impl DistancePage {
    /// Keeps only the matches whose bounds let them enter the page, and returns how many matches it removed.
    pub(super) fn prune(
        self,
        selections: &mut [SegmentCandidates<'_>],
        document_matcher: &mut DocumentMatcher<'_>,
    ) -> Result<u64, Error> {
        if count_candidates(selections) <= self.count as u64 {
            return Ok(0);
        }
        let scope = ScopedBudget::new(document_matcher.documents);
        let (mut shortlist, mut matches, mut with_distance) = (Shortlist::new(self.count, &[], &scope)?, 0, 0);
        for (at, selection) in selections.iter_mut().enumerate() {
            let mut reader = RowMatcher::for_verdicts(selection, document_matcher)?;
            let mut without_distance = RoaringBitmap::new();
            for row in &selection.candidates.rows {
                let Some(found) = reader.match_row(row, document_matcher)? else { continue };
                matches += 1;
                if let Some(bounds) = reader.distance_bounds(&found, self.alias) {
                    shortlist.offer(at, row, self.rank_bounds(bounds))?;
                    with_distance += 1;
                } else {
                    without_distance.insert(row);
                }
            }
            scope.hold(without_distance.serialized_size())?;
            selection.candidates = Candidates { rows: without_distance, are_exact: true };
        }
        if with_distance >= self.count {
            for selection in &mut *selections {
                selection.candidates.rows.clear();
            }
        }
        for KnnCandidate { at, row, .. } in shortlist.into_candidates() {
            selections[at].candidates.rows.insert(row);
        }
        Ok(matches - count_candidates(selections))
    }

    /// Bounds on a number that ascends in the page's order.
    fn rank_bounds(self, distance: DistanceBounds) -> DistanceBounds {
        if self.descends { DistanceBounds { low: -distance.high, high: -distance.low } } else { distance }
    }
}

fn count_candidates(selections: &[SegmentCandidates<'_>]) -> u64 {
    selections.iter().map(|selection| selection.candidates.rows.len()).sum()
}

/// Computes the exact distances of matches that a search has delivered with bounds.
pub(crate) struct ExactDistances<'a> {
    /// The VECTOR_RANGE clauses that yield a distance, each with its position in `Query::distance_aliases`.
    ranges: Vec<(usize, RowDistances<'a>)>,
    documents: &'a dyn Documents,
}

impl<'a> ExactDistances<'a> {
    pub(crate) fn new(
        index: &'a IndexDefinition,
        query: &'a Query,
        documents: &'a dyn Documents,
    ) -> Result<ExactDistances<'a>, Error> {
        let (mut clauses, mut ranges) = (Vec::new(), Vec::new());
        collect_vector_ranges(&query.root, &mut clauses);
        for (clause, _) in clauses {
            if let Some(alias) = clause.yields {
                ranges.push((alias, RowDistances::new(index, clause, documents)?));
            }
        }
        Ok(ExactDistances { ranges, documents })
    }

    /// Replaces the bounds among a match's `distances`. The match's place is as in `MatchedKey::segment_row`.
    pub(crate) fn correct(&mut self, (segment, row): (usize, u32), distances: &mut [Option<f64>]) -> Result<(), Error> {
        for (alias, range) in &mut self.ranges {
            if distances[*alias].is_some() {
                distances[*alias] = range.of_row(&self.documents.segments()?[segment], row, |_| false)?;
            }
        }
        Ok(())
    }
}
