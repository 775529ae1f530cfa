//! [`Scan`]: reads lists in the order of their centres, until further ones are unlikely to matter.
//!
//! No number of lists is set. A scan goes on while it finds better entries, and ends after a *dry run* without any, whose length the
//! caller's effort decides. So it reads more by itself if the data is hard, if a filter rejects much, or if the lists have many sources.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::Deref;

use fearless_simd::prelude::*;
use fearless_simd::{Level, dispatch};

use crate::best::{Best, Ordered};
use crate::codes::{Code, Estimator, code_bytes};
use crate::kernels::prefetch;
use crate::list::{BLOCK_ENTRIES, BlockEstimates, Tables, block_bytes, id_at};
use crate::metric::Metric;
use crate::refinement::Refinement;

/// A scan follows at least so many of the best entries. Fewer change too rarely to show whether it makes progress.
const FOLLOWED_MIN: usize = 10;
/// For each unit of effort, the dry run has as many blocks as the root of the number of lists, which counts as at least this.
const LISTS_MIN: usize = 64;
/// The dry run is longer by this share of the blocks before it, times the root of the effort.
const DRY_SHARE: f32 = 0.15;
/// One entry in so many blocks is put to the filter, to learn what share it admits.
const SAMPLED_BLOCKS: usize = 4;
/// The members of a wide list are farther than its centre. This share of its squared radius gave the best order for texts and images.
const SPREAD: f64 = 0.35;
/// For IP, the best member of a list is taken to reach this share of the list's radius towards the query.
const REACH: f64 = 0.35;
/// The effort that an epsilon of 1 stands for.
const EPSILON_EFFORT: f64 = 3000.0;
const EFFORT_MAX: f32 = 1e9;
/// The processor is asked for so many blocks or centres before they are needed. A large index is not in its cache.
pub(crate) const BLOCKS_AHEAD: usize = 3;
const CENTRES_AHEAD: usize = 6;

/// What a scan looks for.
#[derive(Clone, Copy, Debug)]
pub enum Goal {
    /// The nearest entries.
    Nearest {
        /// How many, with different ids.
        count: usize,
        /// Trades time for recall, like the `ef` of HNSW.
        effort: usize,
    },
    /// All entries up to a distance.
    Within {
        /// That distance.
        radius: f64,
        /// Trades time for recall, like the epsilon of HNSW. 0.01 is usual.
        epsilon: f64,
    },
}

/// A list that a scan wants to read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ListId {
    /// What its centre was added with.
    pub source: u32,
    /// The place of its centre in that call.
    pub number: u32,
}

/// An entry that may meet the goal.
#[derive(Clone, Copy, Debug)]
pub struct Candidate {
    /// The source of its list.
    pub source: u32,
    /// Its id.
    pub id: u32,
    /// Its true distance is rarely less.
    pub low: f32,
}

/// A candidate, with what its refinement needs.
#[derive(Clone, Copy, Debug)]
struct NearEntry {
    candidate: Candidate,
    /// The place of its centre in the scan, and its own in the list.
    centre: u32,
    place: u32,
    product: f32,
}

#[derive(Clone, Copy, Debug)]
struct Centre {
    list: ListId,
    distance: f32,
    /// Those of its code.
    step: f32,
    error: f32,
}

/// What the rank of a list adds to the distance of its centre, for any query.
#[inline(always)]
pub(crate) fn spread_of(centre: Code<'_>, metric: Metric) -> f64 {
    let spread = SPREAD * centre.error * centre.error;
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
    /// The blocks that were read, and how many of them up to the last better entry.
    blocks: usize,
    fruitful_blocks: usize,
    /// About how many blocks the entries of the dry run would fill that the filter admits.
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

/// One search of lists. See the example of the [crate].
#[derive(Debug)]
pub struct Scan {
    estimator: Estimator,
    pub(crate) tables: Tables,
    centres: Vec<Centre>,
    /// For each unread list: its rank in the upper half, and its place in `centres` in the lower.
    unread: BinaryHeap<Reverse<u64>>,
    /// The place of the centre whose list is read.
    current: u32,
    patience: Patience,
    /// An entry is a candidate if its estimate exceeds the bar by at most so many standard deviations.
    deviations: f32,
    /// The bar of [`Goal::Within`].
    radius: Option<f32>,
    /// The best estimates, each with its rounding and half a deviation added. The worst of them is the bar of [`Goal::Nearest`].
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
            centres: Vec::new(),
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

    /// Makes entries candidates that are up to so many standard deviations farther. That pays if a candidate is cheap to check.
    pub fn widen(&mut self, deviations: f32) {
        self.deviations += deviations;
    }

    /// The work for so many bytes of centres or lists: about its nanoseconds.
    pub fn work(bytes: usize) -> usize {
        50 + bytes / 12
    }

    /// The memory that grows with the centres and the candidates.
    pub fn bytes_len(&self) -> usize {
        self.centres.capacity() * (size_of::<Centre>() + size_of::<u64>())
            + self.near.capacity() * size_of::<NearEntry>()
            + self.best.bytes_len()
    }

    /// Adds the lists whose centres follow each other in these bytes. More may be added while the scan runs.
    pub fn add_centres(&mut self, source: u32, centres: &[u8]) {
        let codes = centres.chunks_exact(code_bytes(self.dimensions()));
        self.expect_lists(codes.len());
        self.push_centres(&Vec::from_iter((0..).map(|number| ListId { source, number }).zip(codes)));
    }

    pub(crate) fn dimensions(&self) -> usize {
        self.estimator.origin.elements.len()
    }

    pub(crate) fn expect_lists(&mut self, count: usize) {
        self.patience.lists += count;
    }

    pub(crate) fn push_centres(&mut self, centres: &[(ListId, &[u8])]) {
        let mut added = Vec::with_capacity(centres.len());
        dispatch!(Level::new(), simd => for (at, &(list, code)) in centres.iter().enumerate() {
            prefetch(simd, centres.get(at + CENTRES_AHEAD).map_or(&[], |later| later.1));
            let code = Code::new(code);
            let (distance, rank) = self.measure(simd, code);
            added.push(Reverse(Ordered::of(rank).with(self.centres.len())));
            self.centres.push(Centre { list, distance, step: code.step as f32, error: code.error as f32 });
        });
        self.unread.extend(added);
    }

    /// The distance of a centre, and the rank of its list.
    #[inline(always)]
    pub(crate) fn measure<S: Simd>(&self, simd: S, centre: Code<'_>) -> (f32, f32) {
        let Estimator { metric, origin, .. } = &self.estimator;
        let spread = spread_of(centre, *metric);
        let (distance, handicap) = match metric {
            Metric::L2 => (origin.squared_distance(simd, centre), spread),
            Metric::Cosine => (origin.squared_distance(simd, centre) / 2.0, spread),
            Metric::InnerProduct => (1.0 - origin.product(simd, centre), -REACH * origin.norm * centre.error),
        };
        (distance as f32, (distance + handicap) as f32)
    }

    /// Whether it has enough entries, and has found no better one for long enough.
    pub fn is_satisfied(&self) -> bool {
        (self.radius.is_some() || self.best.is_full()) && self.patience.is_over()
    }

    /// The list to [read](Scan::read) next; none if the scan is satisfied, or has read all.
    pub fn next_list(&mut self) -> Option<ListId> {
        if self.is_satisfied() {
            return None;
        }
        self.current = self.unread.pop()?.0 as u32;
        Some(self.centres[self.current as usize].list)
    }

    /// The list that comes behind that one, unless the scan ends or gets a better centre.
    pub fn following_list(&self) -> Option<ListId> {
        self.unread.peek().map(|rank| self.centres[rank.0 as u32 as usize].list)
    }

    /// Reads the list that [`Scan::next_list`] has named, or a piece of it. `admits` is the filter.
    /// It is asked about the near entries, and about one in 64 of the others.
    pub fn read(&mut self, list: &[u8], admits: &mut dyn FnMut(u32) -> bool) {
        self.read_before(list, &[], admits);
    }

    /// The same, and faster if `following` is read next.
    pub fn read_before(&mut self, list: &[u8], following: &[u8], admits: &mut dyn FnMut(u32) -> bool) {
        dispatch!(Level::new(), simd => self.read_blocks(simd, list, following, admits));
    }

    #[inline(always)]
    fn read_blocks<S: Simd>(&mut self, simd: S, list: &[u8], following: &[u8], admits: &mut dyn FnMut(u32) -> bool) {
        let centre @ Centre { list: ListId { source, .. }, distance, .. } = self.centres[self.current as usize];
        let (squares, rounding) = self.uncertainty(centre);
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
                        centre: self.current,
                        place: place as u32,
                        product: products[entry],
                    });
                    self.note_progress(candidate, highs[entry], rounding);
                }
            }
        }
    }

    /// For a list: the `squares` of [`Tables::deviation`], and how far an estimate is off because entries are made from 8-bit codes.
    /// The second matters only in a dense list, whose members have about the step of its centre.
    fn uncertainty(&self, Centre { distance, step, error: radius, .. }: Centre) -> (f32, f32) {
        let Estimator { metric, origin, .. } = &self.estimator;
        let root = (self.dimensions() as f32).sqrt();
        // The length of a code's error, and the most of it that is likely to point in one direction.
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

    /// The candidates, each id of a source once, with the least `low` first. For [`Goal::Nearest`] there are at least `count`, if the filter
    /// admits so many. The caller checks them in this order, until `low` exceeds the true distance of its last neighbour.
    pub fn into_candidates(self) -> Vec<Candidate> {
        let bar = self.bar();
        in_order(self.near.iter().map(|entry| entry.candidate).filter(|candidate| candidate.low <= bar).collect())
    }

    /// The same with tighter bounds, so that the caller checks fewer. It is for [`Goal::Nearest`], and lists that were read in one piece.
    /// [`Scan::widen`] decides which entries are refined, and does not loosen their new bounds. One without a refinement keeps its bound.
    ///
    /// # Errors
    ///
    /// Those of `refinements_of`, which returns what [`ListWriter::push_refined`](crate::ListWriter::push_refined) has written for a list.
    pub fn into_refined<B: Deref<Target = [u8]>, E>(
        mut self,
        mut refinements_of: impl FnMut(ListId) -> Result<B, E>,
    ) -> Result<Vec<Candidate>, E> {
        let (bar, mut best, mut candidates) = (self.bar(), Best::new(self.count), Vec::new());
        self.near.retain(|entry| entry.candidate.low <= bar);
        self.near.sort_by_key(|entry| Ordered::of(entry.candidate.low));
        for &NearEntry { mut candidate, centre, place, product } in &self.near {
            if candidate.low > best.worst() {
                break;
            }
            let centre = self.centres[centre as usize];
            if let Some(refinement) = Refinement::at(&refinements_of(centre.list)?, self.dimensions(), place as usize) {
                let (squares, rounding) = self.uncertainty(centre);
                let (offset, deviation) = self.tables.refine(&refinement, product, squares);
                let estimate = centre.distance + offset;
                candidate.low = estimate - deviations_for(self.patience.effort) * deviation - rounding;
                best.offer(candidate.source, candidate.id, estimate + rounding);
            }
            candidates.push(candidate);
        }
        Ok(in_order(candidates))
    }
}

/// Keeps the least bound of each id, and sorts by that.
fn in_order(mut candidates: Vec<Candidate>) -> Vec<Candidate> {
    candidates.sort_unstable_by_key(|candidate| (candidate.source, candidate.id, Ordered::of(candidate.low)));
    candidates.dedup_by_key(|candidate| (candidate.source, candidate.id));
    candidates.sort_by_key(|candidate| Ordered::of(candidate.low));
    candidates
}
