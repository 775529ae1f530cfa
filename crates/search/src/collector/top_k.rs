//! [`TopK`]: a top-k collector. It never holds more than k rows, and charges their memory to the budget.

use std::cmp::Ordering;
use std::collections::BinaryHeap;

use crate::budget::Budget;
use crate::error::Error;

/// Keeps the `rows_max` rows with the smallest sort keys (ranks) seen so far.
pub(crate) struct TopK<R, T> {
    /// A max-heap by rank, so the next row to evict is on top.
    heap: BinaryHeap<Ranked<R, T>>,
    rows_max: usize,
}

struct Ranked<R, T> {
    rank: R,
    row: T,
    held_bytes: usize,
}

impl<R: Ord, T> TopK<R, T> {
    pub(crate) fn new(rows_max: usize) -> TopK<R, T> {
        TopK { heap: BinaryHeap::new(), rows_max }
    }

    /// The largest sort key in the heap. A new row is kept only if its sort key is smaller. `None` until the heap is full.
    pub(crate) fn worst_rank_if_full(&self) -> Option<&R> {
        self.heap.peek().filter(|_| self.heap.len() == self.rows_max).map(|worst| &worst.rank)
    }

    /// Adds a row if its rank is in the top k. `bytes` is the heap memory of the rank and the row, which is charged to
    /// `budget`.
    pub(crate) fn offer(&mut self, rank: R, row: T, bytes: usize, budget: &dyn Budget) -> Result<(), Error> {
        budget.spend(50 + bytes / 8)?;
        if self.heap.len() == self.rows_max {
            if self.heap.peek().is_none_or(|worst| worst.rank <= rank) {
                return Ok(());
            }
            budget.release(self.heap.pop().map_or(0, |worst| worst.held_bytes));
        }
        // Charge CPU time for the heap insertion and for this row's share of the final sort.
        budget.spend((40 + bytes / 16) * (self.heap.len() + 2).ilog2() as usize)?;
        let held_bytes = bytes + 2 * size_of::<Ranked<R, T>>();
        budget.hold(held_bytes)?;
        self.heap.push(Ranked { rank, row, held_bytes });
        Ok(())
    }

    pub(crate) fn into_sorted(self) -> impl Iterator<Item = (R, T)> {
        self.heap.into_sorted_vec().into_iter().map(|ranked| (ranked.rank, ranked.row))
    }
}

impl<R: Ord, T> Ord for Ranked<R, T> {
    fn cmp(&self, other: &Self) -> Ordering {
        self.rank.cmp(&other.rank)
    }
}

impl<R: Ord, T> PartialOrd for Ranked<R, T> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<R: Ord, T> PartialEq for Ranked<R, T> {
    fn eq(&self, other: &Self) -> bool {
        self.rank == other.rank
    }
}

impl<R: Ord, T> Eq for Ranked<R, T> {}

/// Maps a float to a `u64` with the same sort order. -0.0 equals 0.0, and NaN sorts last.
#[inline]
pub(crate) fn sortable_bits(number: f64) -> u64 {
    match number {
        0.0.. => number.to_bits() | 1 << 63,
        ..0.0 => !number.to_bits(),
        _ => u64::MAX,
    }
}
