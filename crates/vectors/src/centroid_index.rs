//! The coarse quantizer finds the centroids near a query without comparing the query with every 8-bit centroid. It stores the centroids at
//! 1 bit per element, as a single IVF list centred on their mean.
//!
//! ```text
//!  index = 8-bit code of the mean | IVF list      one entry per centroid, in order, to estimate the probe order
//! ```

use fearless_simd::prelude::*;
use fearless_simd::{Level, dispatch, f32x16};

use crate::cluster::build_cluster;
use crate::codes::{Code, code_bytes};
use crate::kernels::prefetch;
use crate::list::{ListWriter, VECTORS_PER_BLOCK, add_distance_bias, block_bytes};
use crate::metric::Metric;
use crate::scan::{IvfScan, ListId, PREFETCH_DISTANCE_BLOCKS, wide_cluster_penalty};

/// A vector search picks its next IVF list from at least this many unread candidates. The number grows by one for every three lists that
/// the search has read.
const CANDIDATE_LISTS_MIN: usize = 32;
/// The coarse quantizer hands a vector search about this many more centroids at a time, or a quarter of the number handed over so far if
/// that is larger.
const CENTROIDS_PER_QUEUE_REFILL_MIN: usize = 80;

/// Builds an index that quickly finds the centroids near a query, using 1 bit per element. `centroids` holds the 8-bit quantized centroids,
/// concatenated.
pub fn build_centroid_index(centroids: &[u8], dimensions: usize, metric: Metric) -> Vec<u8> {
    let centroids = Vec::from_iter(centroids.chunks_exact(code_bytes(dimensions)));
    let Some(all) = build_cluster(&centroids, Vec::from_iter(0..centroids.len() as u32)) else { return Vec::new() };
    let (mut writer, mut list) = (ListWriter::new(&all.centroid, metric), Vec::new());
    for (number, centroid) in (0..).zip(centroids) {
        writer.push(number, centroid, &mut list);
        add_distance_bias(
            &mut list,
            dimensions,
            number as usize,
            wide_cluster_penalty(Code::new(centroid), metric) as f32,
        );
    }
    [all.centroid, list].concat()
}

/// Supplies an [`IvfScan`] with centroids as it needs them, roughly nearest first. It estimates their distances from copies quantized to 1
/// bit per element.
///
/// Sorting all estimates would take longer than computing them. Instead, it picks a distance threshold from a sample, and supplies all
/// centroids below that threshold as one batch.
#[derive(Debug, Default)]
pub struct CoarseQuantizer<'a> {
    /// The 8-bit quantized centroids of each IVF index being searched, concatenated. `ListId::source` is an index into this vector.
    sources: Vec<&'a [u8]>,
    blocks: Vec<CentroidBlockEstimates>,
    /// The estimated distance of one centroid in every 16. This sample sets the distance threshold for the centroids that the search gets
    /// next. It holds only estimates above the previous threshold.
    sample: Vec<f32>,
    waiting: usize,
    given: usize,
    used: usize,
    is_second_pass: bool,
}

/// Rough distances from the query to 16 centroids, estimated from 1 bit per element. The search reads the IVF lists of centroids with lower
/// `ranks` first.
#[derive(Debug)]
struct CentroidBlockEstimates {
    ranks: [f32; VECTORS_PER_BLOCK],
    first: ListId,
    /// A bit is set for each of the 16 centroids that the `IvfScan` has not received yet.
    waiting: u64,
}

impl<'a> CoarseQuantizer<'a> {
    /// Adds the centroids of one IVF index to the search. `centroid_index` comes from [`build_centroid_index`]. Indexes are numbered from 0
    /// in the order they are added (`ListId::source`), and must all be added before calling `next_list`.
    pub fn add_centroids(&mut self, scan: &mut IvfScan, centroids: &'a [u8], centroid_index: &[u8]) {
        let (dimensions, source) = (scan.dimensions(), self.sources.len() as u32);
        let (mean, list) = centroid_index.split_at_checked(code_bytes(dimensions)).unwrap_or_default();
        let blocks = list.chunks_exact(block_bytes(dimensions));
        let count = (centroids.len() / code_bytes(dimensions)).min(blocks.len() * VECTORS_PER_BLOCK);
        let mut ahead = blocks.clone().skip(PREFETCH_DISTANCE_BLOCKS);
        self.blocks.reserve(blocks.len());
        dispatch!(Level::new(), simd => {
            let distance = scan.centroid_distance_and_priority(simd, source, Code::new(mean)).0;
            let tables = &scan.query_for(source).tables;
            for (first, block) in (0..count).step_by(VECTORS_PER_BLOCK).zip(blocks) {
                prefetch(simd, ahead.next().unwrap_or_default());
                let ranks = (tables.estimate_block_distances(simd, block).offsets + distance).to_array();
                let waiting = (1 << VECTORS_PER_BLOCK.min(count - first)) - 1;
                self.sample.push(ranks[0]);
                self.blocks.push(CentroidBlockEstimates { ranks, first: ListId { source, number: first as u32 }, waiting });
            }
        });
        self.sources.push(centroids);
        self.waiting += count;
        scan.add_to_total_ivf_lists(count);
    }

    /// Returns the next IVF list that `scan` should read, or `None` once the search is finished. First supplies `scan` with more centroids
    /// if it has too few to choose from.
    pub fn next_list(&mut self, scan: &mut IvfScan) -> Option<ListId> {
        while self.waiting > 0 && self.given < self.used + CANDIDATE_LISTS_MIN + self.used / 3 && !scan.can_stop_early()
        {
            let threshold = self.take_next_distance_cutoff();
            self.supply_centroids(scan, threshold);
        }
        if !self.is_second_pass && scan.can_stop_early() && scan.has_read_other_scales() {
            self.is_second_pass = true;
            self.supply_centroids(scan, f32::INFINITY);
            scan.restart_by_likelihood();
        }
        self.used += 1;
        scan.next_list()
    }

    fn supply_centroids(&mut self, scan: &mut IvfScan, threshold: f32) {
        let batch = dispatch!(Level::new(), simd => self.take_centroids_within_distance(simd, threshold, code_bytes(scan.dimensions())));
        scan.rank_and_enqueue_centroids(&batch);
        self.waiting -= batch.len();
        self.given += batch.len();
    }

    fn take_next_distance_cutoff(&mut self) -> f32 {
        let passed = CENTROIDS_PER_QUEUE_REFILL_MIN.max(self.given / 4) / VECTORS_PER_BLOCK;
        let Some(left) = self.sample.len().checked_sub(passed) else { return f32::INFINITY };
        let threshold = *self.sample.select_nth_unstable_by(left, |a, b| b.total_cmp(a)).1;
        self.sample.truncate(left);
        threshold
    }

    /// Takes the centroids that have not been passed to the scan yet and whose estimated distance is at most `threshold`. `bytes` is the
    /// size of one quantized centroid.
    #[inline(always)]
    fn take_centroids_within_distance<S: Simd>(
        &mut self,
        simd: S,
        threshold: f32,
        bytes: usize,
    ) -> Vec<(ListId, &'a [u8])> {
        let mut batch = Vec::with_capacity(2 * CENTROIDS_PER_QUEUE_REFILL_MIN);
        for CentroidBlockEstimates { ranks, first, waiting } in &mut self.blocks {
            let mut taken = *waiting & !f32x16::load_array_ref(simd, ranks).simd_gt(threshold).to_bitmask();
            *waiting ^= taken;
            while taken != 0 {
                let list = ListId { number: first.number + taken.trailing_zeros(), ..*first };
                batch.push((list, &self.sources[list.source as usize][list.number as usize * bytes..][..bytes]));
                taken &= taken - 1;
            }
        }
        batch
    }
}
