//! [`PageWrites`]: counts the pages that one evaluation, MULTI or script has rewritten.
//!
//! Those of sketches always count. Those of hashes, sets and sorted sets count at feature level 20, against a limit of their own. The chunk of a
//! hash then counts as a page, and so do the records that replace it.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;

/// Up to this total, a page counts each time that it is rewritten. So small work needs no allocation.
const UNLISTED_BYTES_MAX: usize = 64 << 10;

/// Maximum steps of conversion. Each moves about thirty members, or indexes the attributes of some elements of a vector set.
const CONVERSIONS_MAX: u8 = 16;

/// The pages that some work has rewritten, and its steps of conversion.
#[derive(Default)]
pub(crate) struct PageWrites {
    bytes: Cell<usize>,
    /// The generation and the first hash of each counted page.
    counted: RefCell<Option<BTreeSet<(u64, u32)>>>,
    conversions: Cell<u8>,
}

impl PageWrites {
    /// Counts a page of this size. False if the work has reached `bytes_max`, and must leave the page alone.
    pub(crate) fn try_rewrite(&self, page: (u64, u32), bytes: usize, bytes_max: usize) -> bool {
        if self.bytes.get() >= bytes_max {
            return self.counted.borrow().as_ref().is_some_and(|counted| counted.contains(&page));
        }
        self.rewrite(page, bytes);
        true
    }

    /// Counts a page of this size, and returns the size of all counted pages.
    pub(crate) fn rewrite(&self, page: (u64, u32), bytes: usize) -> usize {
        if self.bytes.get() < UNLISTED_BYTES_MAX || self.counted.borrow_mut().get_or_insert_default().insert(page) {
            self.bytes.update(|total| total + bytes);
        }
        self.bytes.get()
    }

    /// Counts a step of conversion. False if the work has had its share.
    pub(crate) fn try_convert(&self) -> bool {
        self.conversions.replace(self.conversions.get().saturating_add(1)) < CONVERSIONS_MAX
    }

    /// Leaves the work no step of conversion.
    pub(crate) fn forbid_conversions(&self) {
        self.conversions.set(CONVERSIONS_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_distinct_pages_use_up_the_limit() {
        let (writes, bytes_max) = (PageWrites::default(), 2 * UNLISTED_BYTES_MAX);
        assert!((0..10_000).all(|number| writes.try_rewrite((7, number % 10), 512, bytes_max)));
        assert_eq!((0..10_000).filter(|number| writes.try_rewrite((7, *number), 512, bytes_max)).count(), 128);
        assert!(writes.try_rewrite((7, 0), 512, bytes_max) && !writes.try_rewrite((8, 0), 512, bytes_max));
    }
}
