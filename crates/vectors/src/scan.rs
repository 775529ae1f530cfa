//! [`Scan`]: probes IVF lists, nearest centroid first, until further lists are unlikely to improve the result.
//!
//! There is no fixed `nprobe`. A scan ends after a *dry run*: a stretch of blocks without a better entry, whose length grows with the caller's
//! effort. So it automatically reads more if the data clusters badly, if a filter is selective, or if the lists have many sources.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::Deref;

use fearless_simd::prelude::*;
use fearless_simd::{Level, dispatch};

use crate::codes::{Code, Estimator, code_bytes};
use crate::kernels::prefetch;
use crate::list::{BLOCK_ENTRIES, BlockEstimates, Tables, block_bytes, id_at};
use crate::metric::Metric;
use crate::refinement::Refinement;
use crate::top_k::{Best, Ordered};

/// The minimum k of the top-k that a scan tracks. A smaller top-k changes too rarely to show progress.
const FOLLOWED_MIN: usize = 10;
/// A scan reads at least `effort * sqrt(max(lists, LISTS_MIN))` blocks without improvement before it stops early.
const LISTS_MIN: usize = 64;
/// The required run without improvement grows by `DRY_SHARE * sqrt(effort)` blocks for each block read before the run.
const DRY_SHARE: f32 = 0.15;
/// One entry every N blocks is sampled to estimate the filter's selectivity.
const SAMPLED_BLOCKS: usize = 4;
/// The fraction of a cluster's squared radius that is added to its rank, since a wide cluster's members are farther away than its centroid. This
/// value gave the best probe order for text and image embeddings.
const SPREAD: f64 = 0.35;
/// For IP, the best member of a list is taken to reach this share of the list's radius towards the query.
const REACH: f64 = 0.35;
/// The effort that an epsilon of 1 stands for.
const EPSILON_EFFORT: f64 = 3000.0;
const EFFORT_MAX: f32 = 1e9;
/// The prefetch distances, in blocks and in centroids. A large index does not fit in the CPU cache.
pub(crate) const BLOCKS_AHEAD: usize = 3;
const CENTROIDS_AHEAD: usize = 6;

/// What a scan looks for.
#[derive(Clone, Copy, Debug)]
pub enum Goal {
    /// The nearest entries.
    Nearest {
        /// The number of neighbours (k), counting distinct ids.
        count: usize,
        /// Trades time for recall, like the `ef` of HNSW.
        effort: usize,
    },
    /// All entries up to a distance.
    Within {
        /// The maximum distance.
        radius: f64,
        /// Trades time for recall, like the epsilon of HNSW. 0.01 is usual.
        epsilon: f64,
    },
}

/// A list that a scan wants to read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ListId {
    /// The caller's number for the set of centroids that the list belongs to, as passed to `add_centroids`.
    pub source: u32,
    /// The index of the list's centroid within the source.
    pub number: u32,
}

/// A list entry that may belong in the result. The caller checks its exact distance.
#[derive(Clone, Copy, Debug)]
pub struct Candidate {
    /// The source of its list.
    pub source: u32,
    /// The id that the entry was written with.
    pub id: u32,
    /// A probabilistic lower bound: the exact distance is rarely less.
    pub low: f32,
}

/// A candidate, with the data needed to refine its estimate.
#[derive(Clone, Copy, Debug)]
struct NearEntry {
    candidate: Candidate,
    /// The index of the entry's centroid in `Scan::centroids`. `place` is the entry's index in its list.
    centroid: u32,
    place: u32,
    product: f32,
}

#[derive(Clone, Copy, Debug)]
struct Centroid {
    list: ListId,
    distance: f32,
    /// The centroid's quantization step. `error` is the cluster's RMS radius.
    step: f32,
    error: f32,
}

/// The query-independent penalty for a cluster's width, added to its centroid's distance to rank its list.
#[inline(always)]
pub(crate) fn spread_of(centroid: Code<'_>, metric: Metric) -> f64 {
    let spread = SPREAD * centroid.error * centroid.error;
    match metric {
        Metric::L2 => spread,
        Metric::Cosine => spread / 2.0,
        Metric::InnerProduct => 0.0,
    }
}

/// By how many standard deviations the `low` of a candidate is below its estimate.
fn deviations_for(effort: f32) -> f32 {
    (0.6 + 0.2 * effort.sqrt()).min(6.0)
}

/// Decides when a scan has read enough.
#[derive(Debug, Default)]
struct Patience {
    effort: f32,
    lists: usize,
    /// The number of blocks read. `fruitful_blocks` is its value at the last improvement.
    blocks: usize,
    fruitful_blocks: usize,
    /// The estimated number of entries that pass the filter among those read since the last improvement, in blocks.
    admitted_blocks: usize,
}

impl Patience {
    fn is_over(&self) -> bool {
        let dry = (self.blocks - self.fruitful_blocks) as f32;
        let least = self.effort * (self.lists.max(LISTS_MIN) as f32).sqrt();
        // Rejected entries count, but for less: they say nothing about matches that are all in another region.
        dry >= least + DRY_SHARE * self.effort.sqrt() * self.fruitful_blocks as f32
            && (dry * self.admitted_blocks as f32).sqrt() >= least
    }
}

/// One approximate search over IVF lists. See the example of the [crate].
#[derive(Debug)]
pub struct Scan {
    estimator: Estimator,
    pub(crate) tables: Tables,
    centroids: Vec<Centroid>,
    /// A min-heap of the unread lists: the rank in the high 32 bits, and the index in `centroids` in the low 32 bits.
    unread: BinaryHeap<Reverse<u64>>,
    /// The index in `centroids` of the list being read.
    current: u32,
    patience: Patience,
    /// An entry is a candidate if its estimate exceeds the pruning threshold by at most this many standard deviations.
    deviations: f32,
    /// The pruning threshold for [`Goal::Within`].
    radius: Option<f32>,
    /// The top-k estimates, each plus its quantization error and half a standard deviation. The largest is the threshold for [`Goal::Nearest`].
    best: Best,
    /// How many neighbours [`Goal::Nearest`] asks for.
    count: usize,
    near: Vec<NearEntry>,
}

impl Scan {
    /// Begins a scan. Its candidates mean nothing unless [`Estimator::is_useful`].
    pub fn new(numbers: &[f64], metric: Metric, goal: Goal) -> Scan {
        let estimator = Estimator::new(numbers, metric);
        let (count, effort, radius) = match goal {
            Goal::Nearest { count, effort } => (count, effort as f32, None),
            Goal::Within { radius, epsilon } => {
                let epsilon = epsilon.min(EFFORT_MAX.into());
                (0, (epsilon * EPSILON_EFFORT) as f32, Some((radius + radius.abs() * epsilon) as f32))
            }
        };
        let effort = effort.clamp(1.0, EFFORT_MAX);
        Scan {
            tables: dispatch!(Level::new(), simd => Tables::new(simd, &estimator.origin)),
            estimator,
            centroids: Vec::new(),
            unread: BinaryHeap::new(),
            current: 0,
            patience: Patience { effort, ..Patience::default() },
            deviations: deviations_for(effort),
            radius,
            best: Best::new(count.max(FOLLOWED_MIN)),
            count,
            near: Vec::new(),
        }
    }

    /// Widens the margin for candidates by `deviations` standard deviations. Worthwhile if candidates are cheap to check.
    pub fn widen(&mut self, deviations: f32) {
        self.deviations += deviations;
    }

    /// The cost of scanning `bytes` bytes of centroids or lists, roughly in nanoseconds.
    pub fn work(bytes: usize) -> usize {
        50 + bytes / 12
    }

    /// The memory that grows with the centroids and the candidates.
    pub fn bytes_len(&self) -> usize {
        self.centroids.capacity() * (size_of::<Centroid>() + size_of::<u64>())
            + self.near.capacity() * size_of::<NearEntry>()
            + self.best.bytes_len()
    }

    /// Adds one list for each centroid code in `centroids`. More may be added while the scan runs.
    pub fn add_centroids(&mut self, source: u32, centroids: &[u8]) {
        let codes = centroids.chunks_exact(code_bytes(self.dimensions()));
        self.expect_lists(codes.len());
        self.push_centroids(&Vec::from_iter((0..).map(|number| ListId { source, number }).zip(codes)));
    }

    pub(crate) fn dimensions(&self) -> usize {
        self.estimator.origin.elements.len()
    }

    pub(crate) fn expect_lists(&mut self, count: usize) {
        self.patience.lists += count;
    }

    pub(crate) fn push_centroids(&mut self, centroids: &[(ListId, &[u8])]) {
        let mut added = Vec::with_capacity(centroids.len());
        dispatch!(Level::new(), simd => for (at, &(list, code)) in centroids.iter().enumerate() {
            prefetch(simd, centroids.get(at + CENTROIDS_AHEAD).map_or(&[], |later| later.1));
            let code = Code::new(code);
            let (distance, rank) = self.measure(simd, code);
            added.push(Reverse(Ordered::of(rank).with(self.centroids.len())));
            self.centroids.push(Centroid { list, distance, step: code.step as f32, error: code.error as f32 });
        });
        self.unread.extend(added);
    }

    /// The query's distance to a centroid, and the rank of the centroid's list. Lists with lower ranks are read first.
    #[inline(always)]
    pub(crate) fn measure<S: Simd>(&self, simd: S, centroid: Code<'_>) -> (f32, f32) {
        let Estimator { metric, origin, .. } = &self.estimator;
        let spread = spread_of(centroid, *metric);
        let (distance, handicap) = match metric {
            Metric::L2 => (origin.squared_distance(simd, centroid), spread),
            Metric::Cosine => (origin.squared_distance(simd, centroid) / 2.0, spread),
            Metric::InnerProduct => (1.0 - origin.product(simd, centroid), -REACH * origin.norm * centroid.error),
        };
        (distance as f32, (distance + handicap) as f32)
    }

    /// Whether the scan can stop: it has enough entries, and has found no better one for long enough.
    pub fn is_satisfied(&self) -> bool {
        (self.radius.is_some() || self.best.is_full()) && self.patience.is_over()
    }

    /// The list to [read](Scan::read) next; none if the scan is satisfied, or has read all.
    pub fn next_list(&mut self) -> Option<ListId> {
        if self.is_satisfied() {
            return None;
        }
        self.current = self.unread.pop()?.0 as u32;
        Some(self.centroids[self.current as usize].list)
    }

    /// Peeks at the list that `next_list` will return, unless the scan ends or gets a better centroid first.
    pub fn following_list(&self) -> Option<ListId> {
        self.unread.peek().map(|rank| self.centroids[rank.0 as u32 as usize].list)
    }

    /// Reads the list that [`Scan::next_list`] has returned, or a piece of it. `admits` is the filter on ids. It is called for each entry within the
    /// pruning threshold, and for a sample of one entry in 64.
    pub fn read(&mut self, list: &[u8], admits: &mut dyn FnMut(u32) -> bool) {
        self.read_before(list, &[], admits);
    }

    /// Like `read`, but also prefetches the start of `following`, the list expected next.
    pub fn read_before(&mut self, list: &[u8], following: &[u8], admits: &mut dyn FnMut(u32) -> bool) {
        dispatch!(Level::new(), simd => self.read_blocks(simd, list, following, admits));
    }

    #[inline(always)]
    fn read_blocks<S: Simd>(&mut self, simd: S, list: &[u8], following: &[u8], admits: &mut dyn FnMut(u32) -> bool) {
        let centroid @ Centroid { list: ListId { source, .. }, distance, .. } = self.centroids[self.current as usize];
        let (squares, rounding) = self.uncertainty(centroid);
        let deviation = self.tables.deviation(squares);
        let bytes = block_bytes(self.dimensions());
        for (at, block) in list.chunks_exact(bytes).enumerate() {
            let ahead = (at + BLOCKS_AHEAD) * bytes;
            let later = if ahead < list.len() { list.get(ahead..) } else { following.get(ahead - list.len()..) };
            prefetch(simd, later.and_then(|later| later.get(..bytes)).unwrap_or_default());
            self.patience.blocks += 1;
            if self.patience.blocks.is_multiple_of(SAMPLED_BLOCKS) && id_at(block, 0).is_some_and(&mut *admits) {
                self.patience.admitted_blocks += SAMPLED_BLOCKS;
            }
            let BlockEstimates { offsets, factors, products } = self.tables.estimate(simd, block);
            let (estimates, deviations) = (offsets + distance, factors * deviation);
            let (lows, highs) =
                (estimates - deviations * self.deviations - rounding, estimates + deviations * 0.5 + rounding);
            let mut near = lows.simd_le(self.best.worst().max(self.bar())).to_bitmask();
            while near != 0 {
                let entry = near.trailing_zeros() as usize;
                near &= near - 1;
                if let Some(id) = id_at(block, entry).filter(|&id| admits(id)) {
                    let (candidate, place) = (Candidate { source, id, low: lows[entry] }, at * BLOCK_ENTRIES + entry);
                    self.near.push(NearEntry {
                        candidate,
                        centroid: self.current,
                        place: place as u32,
                        product: products[entry],
                    });
                    self.note_progress(candidate, highs[entry], rounding);
                }
            }
        }
    }

    /// Returns a list's `squares` for [`Tables::deviation`], and the error of its estimates due to building entries from 8-bit codes. This error
    /// matters only in a dense cluster, whose members have about the same quantization step as the centroid.
    fn uncertainty(&self, Centroid { distance, step, error: radius, .. }: Centroid) -> (f32, f32) {
        let Estimator { metric, origin, .. } = &self.estimator;
        let root = (self.dimensions() as f32).sqrt();
        // The norm of a code's quantization error, and the largest likely component of that error in one direction.
        let (error, directed) = (step * (0.3 * root + 0.5), 0.75 * step);
        let scale = match metric {
            Metric::L2 => 1.0,
            Metric::Cosine => 0.5,
            Metric::InnerProduct => return (origin.norm.powi(2) as f32, origin.norm as f32 * directed),
        };
        let squares = distance.abs() / scale;
        (squares, scale * (2.0 * directed * (squares + radius * radius).sqrt() + error * error))
    }

    fn bar(&self) -> f32 {
        self.radius.unwrap_or_else(|| self.best.worst())
    }

    fn note_progress(&mut self, candidate: Candidate, high: f32, rounding: f32) {
        let is_better = self.best.offer(candidate.source, candidate.id, high);
        // Where codes cannot tell vectors apart, any of them may be the best.
        let is_tied = high - 2.0 * rounding <= self.best.worst();
        if is_better || is_tied || self.radius.is_some_and(|radius| candidate.low.midpoint(high) - rounding <= radius) {
            self.patience.fruitful_blocks = self.patience.blocks;
            self.patience.admitted_blocks = 0;
        }
    }

    /// The candidates by ascending `low`, each `(source, id)` once. For [`Goal::Nearest`] there are at least `count`, if enough entries pass the
    /// filter. The caller checks them in this order, until `low` exceeds the exact distance of its k-th neighbour.
    pub fn into_candidates(self) -> Vec<Candidate> {
        let bar = self.bar();
        in_order(self.near.iter().map(|entry| entry.candidate).filter(|candidate| candidate.low <= bar).collect())
    }

    /// Like `into_candidates`, but tightens the bounds with 2-bit estimates, so that the caller checks fewer candidates. Only for [`Goal::Nearest`],
    /// with lists that were read in one piece. [`Scan::widen`] decides which entries are refined, and does not loosen their new bounds. An entry
    /// without a refinement keeps its bound.
    ///
    /// # Errors
    ///
    /// If `refinements_of` fails. It loads the refinements that [`ListWriter::push_refined`](crate::ListWriter::push_refined) wrote for a list.
    pub fn into_refined<B: Deref<Target = [u8]>, E>(
        mut self,
        mut refinements_of: impl FnMut(ListId) -> Result<B, E>,
    ) -> Result<Vec<Candidate>, E> {
        let (bar, mut best, mut candidates) = (self.bar(), Best::new(self.count), Vec::new());
        self.near.retain(|entry| entry.candidate.low <= bar);
        self.near.sort_by_key(|entry| Ordered::of(entry.candidate.low));
        for &NearEntry { mut candidate, centroid, place, product } in &self.near {
            if candidate.low > best.worst() {
                break;
            }
            let centroid = self.centroids[centroid as usize];
            if let Some(refinement) = Refinement::at(&refinements_of(centroid.list)?, self.dimensions(), place as usize)
            {
                let (squares, rounding) = self.uncertainty(centroid);
                let (offset, deviation) = self.tables.refine(&refinement, product, squares);
                let estimate = centroid.distance + offset;
                candidate.low = estimate - deviations_for(self.patience.effort) * deviation - rounding;
                best.offer(candidate.source, candidate.id, estimate + rounding);
            }
            candidates.push(candidate);
        }
        Ok(in_order(candidates))
    }
}

/// Keeps the candidate with the smallest `low` for each `(source, id)`, and sorts by `low`.
fn in_order(mut candidates: Vec<Candidate>) -> Vec<Candidate> {
    candidates.sort_unstable_by_key(|candidate| (candidate.source, candidate.id, Ordered::of(candidate.low)));
    candidates.dedup_by_key(|candidate| (candidate.source, candidate.id));
    candidates.sort_by_key(|candidate| Ordered::of(candidate.low));
    candidates
}
