//! [`Best`]: the least estimates of a search, whose worst is the bar for all others.

use std::collections::{BTreeSet, BinaryHeap};

/// A float as an integer that sorts alike, and is faster to compare.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ordered(u32);

impl Ordered {
    const SIGN: u32 = 1 << 31;

    #[inline(always)]
    pub(crate) fn of(number: f32) -> Ordered {
        Ordered(if number.is_sign_negative() { !number.to_bits() } else { number.to_bits() | Ordered::SIGN })
    }

    /// With a place in the lower half, as one integer.
    #[inline(always)]
    pub(crate) fn with(self, place: usize) -> u64 {
        u64::from(self.0) << 32 | place as u64
    }

    fn number(self) -> f32 {
        f32::from_bits(if self.0 < Ordered::SIGN { !self.0 } else { self.0 ^ Ordered::SIGN })
    }
}

/// See the [module](self).
#[derive(Debug)]
pub(crate) struct Best {
    estimates: BinaryHeap<Ordered>,
    count: usize,
    /// The sources and ids that have entered. An id with several vectors must count once.
    counted: BTreeSet<(u32, u32)>,
}

impl Best {
    pub(crate) fn new(count: usize) -> Best {
        Best { estimates: BinaryHeap::new(), count, counted: BTreeSet::new() }
    }

    pub(crate) fn bytes_len(&self) -> usize {
        32 * self.counted.len()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.estimates.len() == self.count
    }

    /// It is infinite until there are enough.
    pub(crate) fn worst(&self) -> f32 {
        self.estimates.peek().filter(|_| self.is_full()).map_or(f32::INFINITY, |worst| worst.number())
    }

    /// True if the estimate has entered.
    pub(crate) fn offer(&mut self, source: u32, id: u32, estimate: f32) -> bool {
        let is_better = estimate < self.worst() && self.counted.insert((source, id));
        if is_better {
            self.estimates.push(Ordered::of(estimate));
            if self.estimates.len() > self.count {
                self.estimates.pop();
            }
        }
        is_better
    }
}
