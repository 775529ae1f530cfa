//! [`IvfScan`]: probes IVF lists, nearest centroid first, until further lists are unlikely to improve the result.
//!
//! There is no fixed `nprobe`. A scan reads vectors in blocks of 16, and stops once it has read enough blocks without improving its top-k;
//! the caller's `effort` scales that number. So it automatically reads more if the data clusters badly, if a filter is selective, or if it
//! spans many IVF indexes.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::Deref;

use fearless_simd::prelude::*;
use fearless_simd::{Level, dispatch};

use crate::centres::residual;
use crate::codes::{Code, DistanceEstimator, WideCode, code_bytes};
use crate::kernels::{deterministic_zip_sum, prefetch};
use crate::list::{BlockEstimates, LookupTables, VECTORS_PER_BLOCK, block_bytes, id_at};
use crate::metric::Metric;
use crate::refinement::Refinement;
use crate::top_k::{SortableF32, TopK};

/// A scan tracks at least this many nearest entries, even if the query asks for fewer. Early stopping watches that set for improvements,
/// and a smaller set would change too rarely.
const TRACKED_NEIGHBOURS_MIN: usize = 10;
/// When a search decides whether to stop early, it assumes that the index has at least this many IVF lists. Fewer lists make a search give
/// up sooner, which would be too soon in a small index.
const EARLY_STOP_ASSUMED_LISTS_MIN: usize = 64;
/// Makes a vector search more patient the longer it has kept finding nearer vectors. For each block read before its last find, it reads
/// this many more blocks, times `sqrt(effort)`, before giving up.
const EARLY_STOP_PATIENCE_GROWTH: f32 = 0.15;
/// To estimate what fraction of vectors pass the query's filter, a search tests one vector per this many blocks.
const BLOCKS_PER_SELECTIVITY_SAMPLE: usize = 4;
/// Lists are probed in order of centroid distance plus this fraction of the cluster's squared radius, since a wide
/// cluster's members are farther away than its centroid. The value was tuned on text and image embeddings.
const CLUSTER_RADIUS_PENALTY: f64 = 0.35;
/// Makes a scan probe wide clusters earlier under the inner product metric. The scan assumes that a cluster's best member lies this
/// fraction of the cluster's radius away from the centroid, in the query's direction.
const INNER_PRODUCT_RADIUS_BONUS: f64 = 0.35;
/// A search within a radius multiplies its `epsilon` by this factor to get the `effort` that a KNN search would use. Both parameters trade
/// time for recall.
const KNN_EFFORT_PER_RANGE_EPSILON: f64 = 3000.0;
/// A scan gives up ranking its candidates if it has met more ties than this for each tracked neighbour.
const TIES_PER_NEIGHBOUR_MAX: usize = 16;
/// A cluster is on another scale than the query if its squared radius differs by this factor from its squared distance.
const SCALE_MISMATCH_FACTOR: f32 = 2.0;
/// A centroid is about as far as the k-th neighbour if the ratio of their distances lies in this range.
const SIMILAR_DISTANCE_RATIOS: std::ops::Range<f32> = 0.7..1.5;
/// A scan gets a second pass if at least one in this many lists that it has read was on another scale than the query.
const LISTS_PER_SCALE_MISMATCH_MAX: usize = 4;
const SEARCH_EFFORT_MAX: f32 = 1e9;
/// How many blocks ahead a search prefetches, since a large index does not fit in the CPU cache. The next constant does the same for
/// centroids.
pub(crate) const PREFETCH_DISTANCE_BLOCKS: usize = 3;
const PREFETCH_DISTANCE_CENTROIDS: usize = 6;

/// The kind of search: k nearest neighbours, or all vectors within a radius.
#[derive(Clone, Copy, Debug)]
pub enum SearchGoal {
    /// A k-nearest-neighbour search.
    Nearest {
        /// The number of neighbours (k), counting distinct ids.
        count: usize,
        /// Trades time for recall, like the `ef` of HNSW.
        effort: usize,
    },
    /// A range search: all vectors within `radius` of the query.
    Within {
        /// The maximum distance.
        radius: f64,
        /// Trades time for recall, like the epsilon of HNSW. 0.01 is usual.
        epsilon: f64,
    },
}

/// Identifies an inverted list among the IVF indexes that a scan covers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ListId {
    /// The caller's number for the set of centroids that the list belongs to, as passed to `add_centroids`.
    pub source: u32,
    /// The list's number within its IVF index, which is also the position of its centroid.
    pub number: u32,
}

/// A list entry that may belong in the result. The caller checks its exact distance.
#[derive(Clone, Copy, Debug)]
pub struct Candidate {
    /// The IVF index that holds the vector; see [`ListId::source`].
    pub source: u32,
    /// The id that the caller gave the vector when adding it to its IVF list.
    pub id: u32,
    /// A probabilistic lower bound: the exact distance is rarely less.
    pub low: f32,
}

/// A possible search result, with the data needed to re-estimate its distance from 2 bits per element instead of 1.
#[derive(Clone, Copy, Debug)]
struct RefinableCandidate {
    candidate: Candidate,
    /// The index of the entry's centroid in `IvfScan::centroids`. The next field, `place`, is the entry's position in that centroid's IVF
    /// list.
    centroid: u32,
    place: u32,
    product: f32,
}

#[derive(Clone, Copy, Debug)]
struct Centroid {
    list: ListId,
    distance: f32,
    /// The step size of the centroid's 8-bit quantization. The next field, `error`, is the RMS distance of the cluster's members from the
    /// centroid.
    step: f32,
    error: f32,
}

/// Returns a penalty to add to a centroid's distance, which grows with the cluster's radius. Wide clusters are probed later, because their
/// vectors tend to be farther from the query than the centroid is.
#[inline(always)]
pub(crate) fn wide_cluster_penalty(centroid: Code<'_>, metric: Metric) -> f64 {
    let spread = CLUSTER_RADIUS_PENALTY * centroid.error * centroid.error;
    match metric {
        Metric::L2 => spread,
        Metric::Cosine => spread / 2.0,
        Metric::InnerProduct => 0.0,
    }
}

/// The width of the confidence margin: how many standard deviations a candidate's lower bound lies below its estimated
/// distance.
fn confidence_margin_std_devs(effort: f32) -> f32 {
    (0.6 + 0.2 * effort.sqrt()).min(6.0)
}

/// The early-stopping rule of an IVF scan, which counts the blocks read since the top-k last improved.
#[derive(Debug, Default)]
struct EarlyStopping {
    effort: f32,
    lists: usize,
    /// The number of IVF list blocks that the search has read. `last_improved_at` holds this count as of the last time the results
    /// improved.
    blocks: usize,
    last_improved_at: usize,
    /// Estimates how many vectors have passed the query's filter since the results last improved. The unit is one block, or 16 vectors.
    admitted_blocks: usize,
}

impl EarlyStopping {
    fn should_stop(&self) -> bool {
        let stalled = (self.blocks - self.last_improved_at) as f32;
        let least = self.effort * (self.lists.max(EARLY_STOP_ASSUMED_LISTS_MIN) as f32).sqrt();
        // With a selective filter, the matches may all be in unread lists. So the second condition delays stopping if few vectors have
        // passed the filter.
        stalled >= least + EARLY_STOP_PATIENCE_GROWTH * self.effort.sqrt() * self.last_improved_at as f32
            && (stalled * self.admitted_blocks as f32).sqrt() >= least
    }
}

/// The query, prepared for the IVF indexes whose vectors have one centre subtracted, or none.
#[derive(Debug)]
pub(crate) struct PreparedQuery {
    code: WideCode,
    pub(crate) tables: LookupTables,
    /// Under the inner product metric, the query's product with the centre.
    centre_product: f64,
}

impl PreparedQuery {
    fn new(code: WideCode, centre_product: f64) -> PreparedQuery {
        PreparedQuery { tables: dispatch!(Level::new(), simd => LookupTables::new(simd, &code)), code, centre_product }
    }
}

/// The state of one approximate nearest-neighbour search, which reads the IVF lists nearest to the query first. The [crate] documentation
/// has an example.
#[derive(Debug)]
pub struct IvfScan {
    metric: Metric,
    /// The query vector without quantization; for COSINE, scaled to length 1.
    exact: Vec<f64>,
    /// The first is for the IVF indexes without a centre.
    queries: Vec<PreparedQuery>,
    /// The index in `queries` for each source. The sources beyond its end have no centre.
    query_of_source: Vec<usize>,
    centroids: Vec<Centroid>,
    /// A min-heap of the IVF lists not read yet, most promising first. Each value packs the centroid's adjusted distance into the high 32
    /// bits, and its index in `centroids` into the low 32 bits.
    unread: BinaryHeap<Reverse<u64>>,
    /// The index in `centroids` of the list being read.
    current: u32,
    stopping: EarlyStopping,
    /// The allowance for error in distance estimates. A vector remains a candidate if its estimated distance exceeds the cutoff for results
    /// by at most this many standard deviations.
    deviations: f32,
    /// The maximum distance of a result in a range search ([`SearchGoal::Within`]).
    radius: Option<f32>,
    /// The k smallest distance estimates, each increased by its quantization error and half a standard deviation. The largest of these
    /// values is the pruning threshold for [`SearchGoal::Nearest`].
    best: TopK,
    /// How many neighbours [`SearchGoal::Nearest`] asks for.
    count: usize,
    near: Vec<RefinableCandidate>,
    /// The number of entries that missed the top-k by less than their 8-bit quantization error.
    ties: usize,
    /// The number of lists read whose clusters are on another scale than the query.
    scale_mismatches: usize,
}

impl IvfScan {
    /// Begins a scan for the query vector `numbers`. Its results are valid only if [`DistanceEstimator::can_bound_distances`] holds for
    /// that vector.
    pub fn new(numbers: &[f64], metric: Metric, goal: SearchGoal) -> IvfScan {
        let DistanceEstimator { query, exact, .. } = DistanceEstimator::new(numbers, metric);
        let (count, effort, radius) = match goal {
            SearchGoal::Nearest { count, effort } => (count, effort as f32, None),
            SearchGoal::Within { radius, epsilon } => {
                let epsilon = epsilon.min(SEARCH_EFFORT_MAX.into());
                (0, (epsilon * KNN_EFFORT_PER_RANGE_EPSILON) as f32, Some((radius + radius.abs() * epsilon) as f32))
            }
        };
        let effort = effort.clamp(1.0, SEARCH_EFFORT_MAX);
        IvfScan {
            metric,
            exact,
            queries: vec![PreparedQuery::new(query, 0.0)],
            query_of_source: Vec::new(),
            centroids: Vec::new(),
            unread: BinaryHeap::new(),
            current: 0,
            stopping: EarlyStopping { effort, ..EarlyStopping::default() },
            deviations: confidence_margin_std_devs(effort),
            radius,
            best: TopK::new(count.max(TRACKED_NEIGHBOURS_MIN)),
            count,
            near: Vec::new(),
            ties: 0,
            scale_mismatches: 0,
        }
    }

    /// Declares that the IVF index `source` holds residuals from `centre`. Call it before adding the centroids of that index. Returns false
    /// if the query's own residual is too long or too short for a code; the scan cannot rank that index then.
    #[must_use]
    pub fn set_centre(&mut self, source: u32, centre: &[f64]) -> bool {
        if centre.len() != self.dimensions() {
            return false;
        }
        // Moving both vectors keeps their distance, but not their product.
        let (numbers, centre_product) = match self.metric {
            Metric::L2 | Metric::Cosine => (residual(&self.exact, centre), 0.0),
            Metric::InnerProduct => (self.exact.clone(), deterministic_zip_sum(&self.exact, centre, |a, b| a * b)),
        };
        let estimator = DistanceEstimator::new(&numbers, Metric::L2);
        let can_rank = estimator.can_bound_distances();
        self.query_of_source.resize(self.query_of_source.len().max(source as usize + 1), 0);
        self.query_of_source[source as usize] = self.queries.len();
        self.queries.push(PreparedQuery::new(estimator.query, centre_product));
        can_rank
    }

    #[inline(always)]
    fn query_index(&self, source: u32) -> usize {
        self.query_of_source.get(source as usize).copied().unwrap_or(0)
    }

    #[inline(always)]
    pub(crate) fn query_for(&self, source: u32) -> &PreparedQuery {
        &self.queries[self.query_index(source)]
    }

    /// Makes the scan keep more candidates, by letting an estimate exceed the pruning threshold by `deviations` more standard deviations.
    /// This is worthwhile if the caller can check candidates cheaply.
    pub fn widen_confidence_margin(&mut self, deviations: f32) {
        self.deviations += deviations;
    }

    /// The cost of scanning `bytes` bytes of centroids or lists, roughly in nanoseconds.
    pub fn cost_of_scanning(bytes: usize) -> usize {
        50 + bytes / 12
    }

    /// The heap memory of the scan's centroids and candidates, in bytes.
    pub fn heap_bytes(&self) -> usize {
        self.centroids.capacity() * (size_of::<Centroid>() + size_of::<u64>())
            + self.near.capacity() * size_of::<RefinableCandidate>()
            + self.best.heap_bytes()
    }

    /// Adds the IVF lists of these 8-bit quantized centroids to the lists that the search may read. The caller may add more during the
    /// search.
    pub fn add_centroids(&mut self, source: u32, centroids: &[u8]) {
        let codes = centroids.chunks_exact(code_bytes(self.dimensions()));
        self.add_to_total_ivf_lists(codes.len());
        self.rank_and_enqueue_centroids(&Vec::from_iter((0..).map(|number| ListId { source, number }).zip(codes)));
    }

    pub(crate) fn dimensions(&self) -> usize {
        self.exact.len()
    }

    pub(crate) fn add_to_total_ivf_lists(&mut self, count: usize) {
        self.stopping.lists += count;
    }

    pub(crate) fn rank_and_enqueue_centroids(&mut self, centroids: &[(ListId, &[u8])]) {
        let mut added = Vec::with_capacity(centroids.len());
        dispatch!(Level::new(), simd => for (at, &(list, code)) in centroids.iter().enumerate() {
            prefetch(simd, centroids.get(at + PREFETCH_DISTANCE_CENTROIDS).map_or(&[], |later| later.1));
            let code = Code::new(code);
            let (distance, rank) = self.centroid_distance_and_priority(simd, list.source, code);
            added.push(Reverse(SortableF32::from_f32(rank).pack_with_index(self.centroids.len())));
            self.centroids.push(Centroid { list, distance, step: code.step as f32, error: code.error as f32 });
        });
        self.unread.extend(added);
    }

    /// Returns the query's distance to a centroid, and that distance adjusted for the cluster's radius. The search reads IVF lists in order
    /// of the adjusted distance.
    #[inline(always)]
    pub(crate) fn centroid_distance_and_priority<S: Simd>(
        &self,
        simd: S,
        source: u32,
        centroid: Code<'_>,
    ) -> (f32, f32) {
        let PreparedQuery { code: query, centre_product, .. } = self.query_for(source);
        let spread = wide_cluster_penalty(centroid, self.metric);
        let (distance, penalty) = match self.metric {
            Metric::L2 => (query.squared_distance(simd, centroid), spread),
            Metric::Cosine => (query.squared_distance(simd, centroid) / 2.0, spread),
            Metric::InnerProduct => (
                1.0 - centre_product - query.dot_product(simd, centroid),
                -INNER_PRODUCT_RADIUS_BONUS * query.norm * centroid.error,
            ),
        };
        (distance as f32, (distance + penalty) as f32)
    }

    /// Whether the search can skip the remaining IVF lists, because its results have stopped improving. A KNN search must also have found
    /// enough vectors.
    pub fn can_stop_early(&self) -> bool {
        (self.radius.is_some() || self.best.is_full()) && self.stopping.should_stop()
    }

    /// The next IVF list to pass to [`IvfScan::scan_ivf_list`]. `None` if the scan stops early, or has read all lists.
    pub fn next_list(&mut self) -> Option<ListId> {
        if self.can_stop_early() {
            return None;
        }
        self.current = self.unread.pop()?.0 as u32;
        let Centroid { list, distance, error: radius, .. } = self.centroids[self.current as usize];
        let is_narrow = distance > SCALE_MISMATCH_FACTOR * radius * radius
            && SIMILAR_DISTANCE_RATIOS.contains(&(distance / self.best.kth_distance()));
        self.scale_mismatches += usize::from(is_narrow || radius * radius > SCALE_MISMATCH_FACTOR * distance);
        Some(list)
    }

    /// Whether many lists read so far hold much shorter or longer vectors than the query. Clusters of short vectors crowd around the origin,
    /// and are all about equally near. They can use up the scan's patience before it reaches the query's own, wider cluster.
    pub(crate) fn has_read_other_scales(&self) -> bool {
        self.metric == Metric::L2
            && LISTS_PER_SCALE_MISMATCH_MAX * self.scale_mismatches >= self.centroids.len() - self.unread.len()
    }

    /// Renews the scan's patience, and orders the unread lists by how likely each cluster, as a Gaussian, is to contain the query.
    pub(crate) fn restart_by_likelihood(&mut self) {
        let rerank = |Reverse(rank): Reverse<u64>| {
            let at = rank as u32 as usize;
            let Centroid { distance, step, error: radius, .. } = self.centroids[at];
            let variance = (radius * radius + step * step).max(f32::MIN_POSITIVE);
            // A float's bits approximate its logarithm, and unlike `ln` are the same on all platforms.
            let logarithm = variance.to_bits() as f32 / (1 << 23) as f32 * std::f32::consts::LN_2;
            Reverse(SortableF32::from_f32(distance / variance + logarithm).pack_with_index(at))
        };
        self.unread = self.unread.drain().map(rerank).collect();
        self.stopping.last_improved_at = self.stopping.blocks;
        self.stopping.admitted_blocks = 0;
    }

    /// Returns the IVF list that is next in line, without removing it. `next_list` may return something else if the search stops early or a
    /// nearer centroid is added first.
    pub fn peek_list(&self) -> Option<ListId> {
        self.unread.peek().map(|rank| self.centroids[rank.0 as u32 as usize].list)
    }

    /// Scans all or part of the IVF list that [`IvfScan::next_list`] returned. The scan calls the id filter `admits` for each entry within
    /// the pruning threshold. It also calls `admits` for one entry in 64, to estimate the filter's selectivity.
    pub fn scan_ivf_list(&mut self, list: &[u8], admits: &mut dyn FnMut(u32) -> bool) {
        self.read_and_prefetch(list, &[], admits);
    }

    /// Scans the entries of `list` with the id filter `admits`, and prefetches the start of `following`, the list expected next.
    pub fn read_and_prefetch(&mut self, list: &[u8], following: &[u8], admits: &mut dyn FnMut(u32) -> bool) {
        dispatch!(Level::new(), simd => self.scan_list_blocks(simd, list, following, admits));
    }

    #[inline(always)]
    fn scan_list_blocks<S: Simd>(
        &mut self,
        simd: S,
        list: &[u8],
        following: &[u8],
        admits: &mut dyn FnMut(u32) -> bool,
    ) {
        let centroid @ Centroid { list: ListId { source, .. }, distance, .. } = self.centroids[self.current as usize];
        let (squares, rounding) = self.distance_error_terms(centroid);
        let query = self.query_index(source);
        let deviation = self.queries[query].tables.estimate_error_std_dev(squares);
        let bytes = block_bytes(self.dimensions());
        for (at, block) in list.chunks_exact(bytes).enumerate() {
            let ahead = (at + PREFETCH_DISTANCE_BLOCKS) * bytes;
            let later = if ahead < list.len() { list.get(ahead..) } else { following.get(ahead - list.len()..) };
            prefetch(simd, later.and_then(|later| later.get(..bytes)).unwrap_or_default());
            self.stopping.blocks += 1;
            if self.stopping.blocks.is_multiple_of(BLOCKS_PER_SELECTIVITY_SAMPLE)
                && id_at(block, 0).is_some_and(&mut *admits)
            {
                self.stopping.admitted_blocks += BLOCKS_PER_SELECTIVITY_SAMPLE;
            }
            let BlockEstimates { offsets, factors, products } =
                self.queries[query].tables.estimate_block_distances(simd, block);
            let (estimates, deviations) = (offsets + distance, factors * deviation);
            let (lows, highs) =
                (estimates - deviations * self.deviations - rounding, estimates + deviations * 0.5 + rounding);
            let mut near = lows.simd_le(self.best.kth_distance().max(self.distance_cutoff())).to_bitmask();
            while near != 0 {
                let entry = near.trailing_zeros() as usize;
                near &= near - 1;
                if let Some(id) = id_at(block, entry).filter(|&id| admits(id)) {
                    let (candidate, place) =
                        (Candidate { source, id, low: lows[entry] }, at * VECTORS_PER_BLOCK + entry);
                    self.near.push(RefinableCandidate {
                        candidate,
                        centroid: self.current,
                        place: place as u32,
                        product: products[entry],
                    });
                    self.offer_to_top_k(candidate, highs[entry], rounding);
                }
            }
        }
    }

    /// Returns two measures of how inexact an IVF list's distance estimates are: the squared length to pass to
    /// [`LookupTables::estimate_error_std_dev`], and the error from rounding the vectors to 8 bits. The latter matters only when the
    /// vectors are close to their centroid, so it is estimated from the centroid.
    fn distance_error_terms(&self, Centroid { list, distance, step, error: radius }: Centroid) -> (f32, f32) {
        let query = &self.query_for(list.source).code;
        let root = (self.dimensions() as f32).sqrt();
        // Estimate a vector's 8-bit rounding error: its norm, and its largest likely component along one direction.
        let (error, directed) = (step * (0.3 * root + 0.5), 0.75 * step);
        let scale = match self.metric {
            Metric::L2 => 1.0,
            Metric::Cosine => 0.5,
            Metric::InnerProduct => return (query.norm.powi(2) as f32, query.norm as f32 * directed),
        };
        let squares = distance.abs() / scale;
        (squares, scale * (2.0 * directed * (squares + radius * radius).sqrt() + error * error))
    }

    fn distance_cutoff(&self) -> f32 {
        self.radius.unwrap_or_else(|| self.best.kth_distance())
    }

    fn offer_to_top_k(&mut self, candidate: Candidate, high: f32, rounding: f32) {
        let is_better = self.best.offer(candidate.source, candidate.id, high);
        // A tie with the k-th best, within 8-bit quantization error, counts as an improvement: either vector may be nearer.
        let is_tied = high - 2.0 * rounding <= self.best.kth_distance();
        self.ties += usize::from(is_tied && !is_better);
        if is_better || is_tied || self.radius.is_some_and(|radius| candidate.low.midpoint(high) - rounding <= radius) {
            self.stopping.last_improved_at = self.stopping.blocks;
            self.stopping.admitted_blocks = 0;
        }
    }

    /// Returns the candidates, unsorted and with repeats, if many are too close together for the lists to rank them.
    pub fn candidates_if_tied(&self) -> Option<Vec<Candidate>> {
        let (threshold, near) = (self.distance_cutoff(), self.near.iter().map(|entry| entry.candidate));
        (self.unranked_ties() > 0).then(|| near.filter(|candidate| candidate.low <= threshold).collect())
    }

    /// The number of entries so far that are too close together for the lists to rank them; 0 while they are few.
    pub fn unranked_ties(&self) -> usize {
        if self.ties / TIES_PER_NEIGHBOUR_MAX > self.count.max(TRACKED_NEIGHBOURS_MIN) { self.ties } else { 0 }
    }

    /// Returns the candidates sorted by their lower distance bound, `low`, with no `(source, id)` repeated. For [`SearchGoal::Nearest`],
    /// there are at least `count` candidates if enough entries pass the filter. The caller computes exact distances in this order, and
    /// stops when `low` exceeds the k-th smallest distance found.
    pub fn into_candidates(self) -> Vec<Candidate> {
        let threshold = self.distance_cutoff();
        dedup_and_sort(
            self.near.iter().map(|entry| entry.candidate).filter(|candidate| candidate.low <= threshold).collect(),
        )
    }

    /// Returns the candidates sorted by their lower distance bound, after using 2-bit estimates, where stored, to rule more of them out.
    /// Use it only for [`SearchGoal::Nearest`], and only if each IVF list was read in a single call. With
    /// [`IvfScan::widen_confidence_margin`], more vectors are re-estimated, but their new bounds are no looser.
    ///
    /// # Errors
    ///
    /// If `refinements_of` fails to load a list's second quantization bits, as written by [`ListWriter`](crate::ListWriter).
    pub fn into_refined_candidates<B: Deref<Target = [u8]>, E>(
        mut self,
        mut refinements_of: impl FnMut(ListId) -> Result<B, E>,
    ) -> Result<Vec<Candidate>, E> {
        let (threshold, mut best, mut candidates) = (self.distance_cutoff(), TopK::new(self.count), Vec::new());
        self.near.retain(|entry| entry.candidate.low <= threshold);
        self.near.sort_by_key(|entry| SortableF32::from_f32(entry.candidate.low));
        for &RefinableCandidate { mut candidate, centroid, place, product } in &self.near {
            if candidate.low > best.kth_distance() {
                break;
            }
            let centroid = self.centroids[centroid as usize];
            if let Some(refinement) =
                Refinement::decode_entry(&refinements_of(centroid.list)?, self.dimensions(), place as usize)
            {
                let (squares, rounding) = self.distance_error_terms(centroid);
                let tables = &self.query_for(centroid.list.source).tables;
                let (offset, deviation) = tables.two_bit_offset_and_std_dev(&refinement, product, squares);
                let estimate = centroid.distance + offset;
                candidate.low = estimate - confidence_margin_std_devs(self.stopping.effort) * deviation - rounding;
                best.offer(candidate.source, candidate.id, estimate + rounding);
            }
            candidates.push(candidate);
        }
        Ok(dedup_and_sort(candidates))
    }
}

/// Sorts the candidates by their lower distance bound. If an id has several vectors in one IVF index, keeps only the one with the lowest
/// bound.
fn dedup_and_sort(candidates: Vec<Candidate>) -> Vec<Candidate> {
    // Plain integers sort faster than structs. The first sort is by `source | id | low | place`, and the second by `low | rank in the first`.
    let mut by_id = Vec::from_iter(candidates.iter().enumerate().map(|(place, candidate)| {
        u128::from(candidate.source) << 96
            | u128::from(candidate.id) << 64
            | u128::from(SortableF32::from_f32(candidate.low).pack_with_index(place))
    }));
    by_id.sort_unstable();
    by_id.dedup_by_key(|key| *key >> 64);
    let of_rank = |rank: usize| candidates[by_id[rank] as u32 as usize];
    let mut by_low =
        Vec::from_iter((0..by_id.len()).map(|rank| SortableF32::from_f32(of_rank(rank).low).pack_with_index(rank)));
    by_low.sort_unstable();
    by_low.into_iter().map(|key| of_rank(key as u32 as usize)).collect()
}
