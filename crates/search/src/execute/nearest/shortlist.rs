//! [`Shortlist`]: the rows that may be among the K nearest, each with a lower bound on its distance. It holds the loop of brute force.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use dstore_vectors::{Candidate, DistanceBounds, code_bytes};
use roaring::RoaringBitmap;

use crate::budget::Budget;
use crate::collector::top_k::{TopK, sortable_bits};
use crate::documents::Documents;
use crate::error::Error;
use crate::execute::distances::RowDistances;
use crate::segment::format::value_table_number;
use crate::segment::{Column, Segment, codes_in};

/// Rows are taken from a bitmap in batches of this size, which is much faster than one by one.
const BATCH_ROWS: usize = 64;

/// A KNN candidate whose exact distance has not been computed yet.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct KnnCandidate {
    /// A lower bound on the candidate's distance from the query vector, converted by `sortable_bits` to an integer with the same order.
    pub(crate) low: u64,
    /// The row's segment, as an index into the search's list of `SegmentCandidates`.
    pub(crate) at: usize,
    pub(crate) row: u32,
}

pub(crate) struct Shortlist<'a> {
    candidates: Vec<Reverse<KnnCandidate>>,
    /// The K smallest upper bounds so far.
    highs: TopK<u64, ()>,
    /// The largest of `highs`, or `u64::MAX` while they are fewer than K. A row with a greater lower bound is no neighbour.
    bar: u64,
    /// The budget to which the memory is charged.
    scope: &'a dyn Budget,
}

impl<'a> Shortlist<'a> {
    /// Begins a list for `count` neighbours with the candidates of the IVF lists.
    pub(crate) fn new(count: usize, listed: &[Candidate], scope: &'a dyn Budget) -> Result<Shortlist<'a>, Error> {
        scope.hold(2 * size_of::<KnnCandidate>() * listed.len())?;
        let candidates =
            Vec::from_iter(listed.iter().map(|it| {
                Reverse(KnnCandidate { low: sortable_bits(it.low.into()), at: it.source as usize, row: it.id })
            }));
        Ok(Shortlist { candidates, highs: TopK::new(count), bar: u64::MAX, scope })
    }

    /// Compares the query with these rows of segment number `at`. The caller has paid for comparing one code of each row.
    pub(super) fn compare_rows(
        &mut self,
        at: usize,
        segment: &Segment,
        rows: &RoaringBitmap,
        distances: &RowDistances<'_>,
        documents: &dyn Documents,
    ) -> Result<(), Error> {
        let (field, origin) = (distances.clause.field, &distances.clause.origin);
        let mut items = segment.column(value_table_number(field), documents)?;
        let mut copies = segment.copies(field, documents);
        let ranks_by_copies = !copies.is_empty() && !segment.has_sparse_copies(field);
        let (mut rows, mut buffer) = (rows.iter(), [0; BATCH_ROWS]);
        loop {
            let batch = &*rows.next_many(&mut buffer);
            if batch.is_empty() {
                return Ok(());
            }
            if !ranks_by_copies {
                self.compare_codes(at, batch, &mut items, distances)?;
                continue;
            }
            self.scope.spend(batch.len() * origin.distance_cost())?;
            for &row in batch {
                let copy = copies.get(row)?;
                let distance = if copy.len() == origin.blob_bytes() {
                    Some(origin.distance_to_blob(copy))
                } else {
                    origin.nearest_distance(copy, self.scope)?
                };
                match distance {
                    Some(distance) => self.offer(at, row, DistanceBounds { low: distance, high: distance })?,
                    None => self.compare_codes(at, &[row], &mut items, distances)?,
                }
            }
        }
    }

    fn compare_codes(
        &mut self,
        at: usize,
        rows: &[u32],
        items: &mut Column<'_>,
        distances: &RowDistances<'_>,
    ) -> Result<(), Error> {
        let (estimator, single_code_bytes) = (&distances.estimator, code_bytes(distances.clause.origin.dimensions()));
        for &row in rows {
            let codes = codes_in(items.get(row)?);
            if codes.len() > single_code_bytes {
                self.scope.spend(estimator.cost_per_code() * (codes.len() / single_code_bytes - 1))?;
            } else if codes.is_empty() || sortable_bits(estimator.lower_bound_from_header(codes)) > self.bar {
                continue;
            }
            if let Some(bounds) = distances.bounds(codes) {
                self.offer(at, row, bounds)?;
            }
        }
        Ok(())
    }

    /// Adds a row of segment number `at`, unless K others are certainly nearer.
    #[inline(always)]
    pub(crate) fn offer(&mut self, at: usize, row: u32, bounds: DistanceBounds) -> Result<(), Error> {
        let low = sortable_bits(bounds.low);
        if low <= self.bar { self.add(KnnCandidate { low, at, row }, sortable_bits(bounds.high)) } else { Ok(()) }
    }

    fn add(&mut self, candidate: KnnCandidate, high: u64) -> Result<(), Error> {
        self.highs.offer(high, (), 0, self.scope)?;
        self.bar = self.highs.worst_rank_if_full().copied().unwrap_or(u64::MAX);
        self.scope.hold(2 * size_of::<KnnCandidate>())?;
        self.candidates.push(Reverse(candidate));
        Ok(())
    }

    /// The candidates that no K others are certain to beat.
    pub(crate) fn into_candidates(self) -> impl Iterator<Item = KnnCandidate> {
        let bar = self.bar;
        self.candidates.into_iter().map(|Reverse(candidate)| candidate).filter(move |candidate| candidate.low <= bar)
    }

    /// The candidates, with the smallest lower bound on top.
    pub(super) fn into_heap(self) -> BinaryHeap<Reverse<KnnCandidate>> {
        self.candidates.into()
    }
}
