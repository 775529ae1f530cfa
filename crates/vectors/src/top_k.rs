//! [`TopK`]: the k smallest distance estimates of an IVF scan. The k-th smallest is the pruning threshold.

use std::collections::{BTreeSet, BinaryHeap};

/// An `f32` mapped to a `u32` with the same sort order, which is faster to compare.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SortableF32(u32);

impl SortableF32 {
    const SIGN_BIT: u32 = 1 << 31;

    #[inline(always)]
    pub(crate) fn from_f32(number: f32) -> SortableF32 {
        SortableF32(if number.is_sign_negative() {
            !number.to_bits()
        } else {
            number.to_bits() | SortableF32::SIGN_BIT
        })
    }

    /// Packs this value (high 32 bits) and an index (low 32 bits) into one sort key.
    #[inline(always)]
    pub(crate) fn pack_with_index(self, place: usize) -> u64 {
        u64::from(self.0) << 32 | place as u64
    }

    fn to_f32(self) -> f32 {
        f32::from_bits(if self.0 < SortableF32::SIGN_BIT { !self.0 } else { self.0 ^ SortableF32::SIGN_BIT })
    }
}

/// A max-heap of the `count` smallest distance estimates so far.
#[derive(Debug)]
pub(crate) struct TopK {
    estimates: BinaryHeap<SortableF32>,
    count: usize,
    /// The IVF index number and id of every vector ever added to the heap, packed for fast comparison. This set keeps a document with several
    /// vectors from counting more than once.
    counted: BTreeSet<u64>,
}

impl TopK {
    pub(crate) fn new(count: usize) -> TopK {
        TopK { estimates: BinaryHeap::new(), count, counted: BTreeSet::new() }
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        32 * self.counted.len()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.estimates.len() == self.count
    }

    /// The largest estimate in the heap; infinite until the heap is full.
    pub(crate) fn kth_distance(&self) -> f32 {
        self.estimates.peek().filter(|_| self.is_full()).map_or(f32::INFINITY, |worst| worst.to_f32())
    }

    /// Adds a vector's estimated distance if it is among the k smallest so far and `(source, id)` was not added before. Returns whether the
    /// distance was added.
    pub(crate) fn offer(&mut self, source: u32, id: u32, estimate: f32) -> bool {
        let is_better = estimate < self.kth_distance() && self.counted.insert(u64::from(source) << 32 | u64::from(id));
        if is_better && !self.is_full() {
            self.estimates.push(SortableF32::from_f32(estimate));
        } else if is_better && let Some(mut worst) = self.estimates.peek_mut() {
            *worst = SortableF32::from_f32(estimate);
        }
        is_better
    }
}
