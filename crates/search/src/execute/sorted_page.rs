//! [`SortedPage`]: finds the rows that may enter a page of SORTBY from the sort column alone. Only those rows' keys and versions are read.

use std::collections::BinaryHeap;

use roaring::RoaringBitmap;

use super::rows::SegmentCandidates;
use crate::budget::{Budget, ScopedBudget};
use crate::collector::top_k::sortable_bits;
use crate::error::Error;
use crate::segment::format::{SortValue, sort_table_number};

/// The cost of comparing a row's sort value with the threshold, in budget units.
const COMPARISON_COST: usize = 15;

/// The first `count` matches in the order of a field. Matches without a value come last in both directions.
#[derive(Clone, Copy)]
pub(crate) struct SortedPage {
    /// The position in the schema.
    pub(crate) field: usize,
    pub(crate) count: usize,
    pub(crate) descends: bool,
}

impl SortedPage {
    /// Removes the rows that `count` others precede by their values alone, and returns their number. It leaves the segments alone whose
    /// candidates need a check.
    pub(super) fn prune(self, selections: &mut [SegmentCandidates<'_>], budget: &dyn Budget) -> Result<u64, Error> {
        let mut exact = Vec::from_iter(selections.iter_mut().filter(|selection| selection.all_match()));
        let matches: u64 = exact.iter().map(|selection| selection.candidates.rows.len()).sum();
        if matches <= (self.count as u64).saturating_mul(2) {
            return Ok(0);
        }
        let scope = ScopedBudget::new(budget);
        scope.spend(COMPARISON_COST * matches as usize)?;
        scope.hold(size_of::<RankedRow>() * self.count)?;
        let (mut best, mut kept) = (BestRows::new(self.count), vec![RoaringBitmap::new(); exact.len()]);
        for (at, selection) in exact.iter().enumerate() {
            let mut values = selection.segment.column(sort_table_number(self.field), selection.documents)?;
            for row in &selection.candidates.rows {
                match self.rank(SortValue::decode(values.get(row)?)) {
                    Some(rank) => best.offer((rank, at, row)),
                    None => _ = kept[at].insert(row),
                }
            }
        }
        best.add_to(&mut kept);
        let remaining: u64 = kept.iter().map(RoaringBitmap::len).sum();
        for (selection, rows) in exact.iter_mut().zip(kept) {
            selection.candidates.rows = rows;
        }
        Ok(matches - remaining)
    }

    /// A number that never descends along the page. Texts that begin alike have the same. `None` if only the document has the value.
    #[inline]
    fn rank(self, value: SortValue<'_>) -> Option<u128> {
        let ascending = match value {
            SortValue::Unknown => return None,
            SortValue::Missing => return Some(u128::MAX),
            SortValue::Number(number) => sortable_bits(number).into(),
            SortValue::Text(text) => {
                let (mut prefix, len) = ([0; 16], text.len().min(16));
                prefix[..len].copy_from_slice(&text[..len]);
                1 << 127 | u128::from_be_bytes(prefix) >> 1
            }
        };
        Some(if self.descends { !ascending } else { ascending })
    }
}

/// A row's rank, the number of its segment, and the row.
type RankedRow = (u128, usize, u32);

/// The `count` rows with the lowest ranks, and all that tie with the last of them.
struct BestRows {
    count: usize,
    heap: BinaryHeap<RankedRow>,
    /// By segment, the rows outside `heap` whose rank is the highest one in it.
    ties: Vec<RoaringBitmap>,
}

impl BestRows {
    fn new(count: usize) -> BestRows {
        BestRows { count, heap: BinaryHeap::with_capacity(count), ties: Vec::new() }
    }

    #[inline]
    fn offer(&mut self, mut offered: RankedRow) {
        if self.heap.len() < self.count {
            return self.heap.push(offered);
        }
        let Some(mut last) = self.heap.peek_mut().filter(|last| offered.0 <= last.0) else { return };
        if offered.0 < last.0 {
            std::mem::swap(&mut offered, &mut last);
        }
        drop(last);
        let (rank, segment, row) = offered;
        if self.heap.peek().is_some_and(|last| last.0 == rank) {
            self.ties.resize_with(self.ties.len().max(segment + 1), RoaringBitmap::new);
            self.ties[segment].insert(row);
        } else {
            self.ties.clear();
        }
    }

    /// Adds the rows to one set for each segment.
    fn add_to(self, sets: &mut [RoaringBitmap]) {
        for (set, ties) in sets.iter_mut().zip(self.ties) {
            *set |= ties;
        }
        for (_, segment, row) in self.heap {
            sets[segment].insert(row);
        }
    }
}
