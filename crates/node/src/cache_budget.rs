//! [`CacheBudget`]: divides one budget between the cache of records and the cache of segments.
//!
//! Segments get what they use, up to three quarters, and records get the rest. Other threads load segments, so the records give way a little later.
//! Segments that need more borrow it from the engine, whose cache would hold the same pages in a slower form.
//! The parsed definitions of indexes, and the index of the log entries that are kept for an archive, take their memory from the records.

use dstore_storage::Engine;

use crate::cluster::store::Store;
use crate::ranges::Ranges;

/// The caches change their sizes in so many steps. Each step may evict records.
const STEPS: usize = 64;
const SEGMENT_STEPS_MAX: usize = STEPS * 3 / 4;
/// Segments may grow by so many steps before the records have given way.
const HEADROOM_STEPS: usize = 8;

/// See the [module](self).
#[derive(Debug)]
pub(crate) struct CacheBudget {
    bytes_max: usize,
    /// The size of the cluster's indexes. The cache does not know which segments are deleted, and must not fill up with them.
    index_bytes: usize,
    /// The memory of the definitions, and of the log entries that are kept for an archive.
    other_bytes: usize,
    sizes: Option<CacheSizes>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct CacheSizes {
    records: usize,
    segments: usize,
    /// What the segments would take beyond that.
    lacking: usize,
}

impl CacheBudget {
    pub(crate) fn new(bytes_max: usize) -> CacheBudget {
        CacheBudget { bytes_max, index_bytes: 0, other_bytes: 0, sizes: None }
    }

    /// Changes the budget, as clients take memory and return it.
    pub(crate) fn resize(&mut self, bytes_max: usize, ranges: &Ranges<impl Engine>) {
        self.bytes_max = bytes_max;
        self.divide(ranges);
    }

    /// To be called once a second.
    pub(crate) fn tick(&mut self, ranges: &Ranges<impl Engine>) {
        let reported: u64 = ranges.reports().iter().map(|reported| reported.report.index_bytes).sum();
        self.index_bytes =
            reported.max(ranges.user_ranges().map(dstore_range::Range::search_index_bytes).sum()) as usize;
        self.other_bytes =
            ranges.resources().pool.segments.definition_bytes() + ranges.archive_retention().memory_bytes();
        // What the engine can lend changes. Forgetting the sizes makes `divide` ask it again.
        self.sizes.take_if(|sizes| sizes.lacking > 0);
        self.divide(ranges);
    }

    /// To be called after a job, which may have loaded segments.
    pub(crate) fn end_job(&mut self, ranges: &Ranges<impl Engine>) {
        if self.index_bytes > 0 {
            self.divide(ranges);
        }
    }

    fn divide(&mut self, ranges: &Ranges<impl Engine>) {
        let segments = &ranges.resources().pool.segments;
        let sizes = self.sizes_for(segments.used_bytes());
        if self.sizes.replace(sizes) != Some(sizes) {
            segments.resize(sizes.segments + ranges.engine().lend_memory(sizes.lacking));
            ranges.engine().set_cache_bytes(sizes.records);
        }
    }

    /// The sizes of the caches, given how much the cache of segments uses now.
    fn sizes_for(&self, segment_bytes: usize) -> CacheSizes {
        let step = (self.bytes_max / STEPS).max(1);
        // Decoded parts of a segment are cached beside its pages.
        let useful = self.index_bytes.saturating_mul(2).div_ceil(step).max(1);
        let used = (segment_bytes.saturating_sub(1) / step).min(useful);
        let wanted = useful.min(used + HEADROOM_STEPS);
        CacheSizes {
            records: self.bytes_max.saturating_sub((used.min(SEGMENT_STEPS_MAX) + self.other_bytes / step) * step),
            segments: wanted.min(SEGMENT_STEPS_MAX) * step,
            lacking: wanted.saturating_sub(SEGMENT_STEPS_MAX) * step,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segments_borrow_only_what_they_need_beyond_their_share() {
        let sizes = |index_bytes, used| {
            let sizes = CacheBudget { index_bytes, ..CacheBudget::new(6_400) }.sizes_for(used);
            [sizes.records, sizes.segments, sizes.lacking]
        };
        assert_eq!(sizes(9_000, 1_001), [5_400, 1_800, 0]);
        assert_eq!(sizes(9_000, 6_001), [1_600, 4_800, 2_000]);
        assert_eq!(sizes(0, 6_001), [6_300, 100, 0]);
    }
}
