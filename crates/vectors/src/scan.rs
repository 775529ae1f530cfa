//! [`Scan`]: reads lists in the order of their centres, until further ones are unlikely to matter.
//!
//! No number of lists is set. A scan goes on while it finds better entries, and ends after a *dry run* without any, whose length the
//! caller's effort decides. So it reads more by itself if the data is hard, if a filter rejects much, or if the lists have many sources.

use std::cmp::{Ordering, Reverse};
use std::collections::{BTreeSet, BinaryHeap};

use fearless_simd::prelude::*;
use fearless_simd::{Level, dispatch};

use crate::codes::{Code, Estimator, code_bytes, encode};
use crate::list::{Tables, block_bytes, id_at};
use crate::metric::Metric;

/// A scan follows at least so many of the best entries. Fewer change too rarely to show whether it makes progress.
const FOLLOWED_MIN: usize = 10;
/// For each unit of effort, the dry run has as many blocks as the root of the number of lists, which counts as at least this.
const LISTS_MIN: usize = 64;
/// The dry run is longer by this share of the blocks before it, times the root of the effort.
const DRY_SHARE: f32 = 0.15;
/// The members of a wide list are farther than its centre. This share of its squared radius gave the best order for texts and images.
const SPREAD: f64 = 0.35;
/// For IP, the best member of a list is taken to reach this share of the list's radius towards the query.
const REACH: f64 = 0.35;
/// The effort that an epsilon of 1 stands for.
const EPSILON_EFFORT: f64 = 2000.0;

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

/// A float with a total order.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Ordered(f32);

impl Eq for Ordered {}

impl Ord for Ordered {
    fn cmp(&self, other: &Ordered) -> Ordering {
        self.0.total_cmp(&other.0)
    }
}

impl PartialOrd for Ordered {
    fn partial_cmp(&self, other: &Ordered) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Centre {
    rank: Ordered,
    list: ListId,
    distance: Ordered,
}

/// Decides when a scan has read enough.
#[derive(Debug, Default)]
struct Patience {
    effort: f32,
    lists: usize,
    /// The blocks that were read, and how many of them up to the last better entry.
    blocks: usize,
    fruitful_blocks: usize,
    /// The blocks of the dry run whose first entry the filter admits.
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
    tables: Tables,
    unread: BinaryHeap<Reverse<Centre>>,
    current: Centre,
    patience: Patience,
    /// An entry is a candidate if its estimate exceeds the bar by at most so many standard deviations.
    deviations: f32,
    /// The bar of [`Goal::Within`].
    radius: Option<f32>,
    /// The best estimates, each with half a deviation added. The worst of them is the bar of [`Goal::Nearest`].
    best: BinaryHeap<Ordered>,
    best_max: usize,
    /// The sources and ids that have entered `best`. An id with several vectors must count once.
    counted: BTreeSet<(u32, u32)>,
    candidates: Vec<Candidate>,
}

impl Scan {
    /// Begins a scan. Its candidates mean nothing unless [`Estimator::is_useful`].
    pub fn new(numbers: &[f64], metric: Metric, goal: Goal) -> Scan {
        let estimator = Estimator::new(numbers, metric);
        let (count, effort, radius) = match goal {
            Goal::Nearest { count, effort } => (count, effort as f32, None),
            Goal::Within { radius, epsilon } => {
                // Entries are made from codes, so even a copy of the query is at some distance.
                let mut code = Vec::new();
                encode(numbers, metric, &mut code);
                let rounding = estimator.bounds(&code).map_or(0.0, |bounds| bounds.high - bounds.low);
                (0, (epsilon * EPSILON_EFFORT) as f32, Some((radius + radius.abs() * epsilon + rounding) as f32))
            }
        };
        let effort = effort.clamp(1.0, 1e9);
        Scan {
            tables: dispatch!(Level::new(), simd => Tables::new(simd, &estimator.origin)),
            estimator,
            unread: BinaryHeap::new(),
            current: Centre::default(),
            patience: Patience { effort, ..Patience::default() },
            deviations: (0.85 * effort.sqrt().sqrt()).min(6.0),
            radius,
            best: BinaryHeap::new(),
            best_max: count.max(FOLLOWED_MIN),
            counted: BTreeSet::new(),
            candidates: Vec::new(),
        }
    }

    /// The work for so many bytes of centres or lists: about its nanoseconds.
    pub fn work(bytes: usize) -> usize {
        50 + bytes / 12
    }

    /// The memory that grows with the centres and the candidates.
    pub fn bytes_len(&self) -> usize {
        self.unread.capacity() * size_of::<Centre>()
            + self.candidates.capacity() * size_of::<Candidate>()
            + 32 * self.counted.len()
    }

    /// Adds the lists whose centres follow each other in these bytes. More may be added while the scan runs.
    pub fn add_centres(&mut self, source: u32, centres: &[u8]) {
        let Estimator { metric, origin, .. } = &self.estimator;
        let codes = centres.chunks_exact(code_bytes(origin.elements.len()));
        let mut added = Vec::with_capacity(codes.len());
        dispatch!(Level::new(), simd => for (number, code) in (0..).zip(codes) {
            let code = Code::new(code);
            let spread = SPREAD * code.error * code.error;
            let (distance, handicap) = match metric {
                Metric::L2 => (origin.squared_distance(simd, code), spread),
                Metric::Cosine => (origin.squared_distance(simd, code) / 2.0, spread / 2.0),
                Metric::InnerProduct => (1.0 - origin.product(simd, code), -REACH * origin.norm * code.error),
            };
            let (rank, distance) = (Ordered((distance + handicap) as f32), Ordered(distance as f32));
            added.push(Reverse(Centre { rank, list: ListId { source, number }, distance }));
        });
        self.patience.lists += added.len();
        self.unread.extend(added);
    }

    /// Whether it has enough entries, and has found no better one for long enough.
    pub fn is_satisfied(&self) -> bool {
        (self.radius.is_some() || self.best.len() == self.best_max) && self.patience.is_over()
    }

    /// The list to [read](Scan::read) next; none if the scan is satisfied, or has read all.
    pub fn next_list(&mut self) -> Option<ListId> {
        if self.is_satisfied() {
            return None;
        }
        self.current = self.unread.pop()?.0;
        Some(self.current.list)
    }

    /// Reads that list, or a piece of it. `admits` is the filter. It is asked about the near entries, and about one in 16 of the others.
    pub fn read(&mut self, list: &[u8], admits: &mut dyn FnMut(u32) -> bool) {
        dispatch!(Level::new(), simd => self.read_blocks(simd, list, admits));
    }

    #[inline(always)]
    fn read_blocks<S: Simd>(&mut self, simd: S, list: &[u8], admits: &mut dyn FnMut(u32) -> bool) {
        let (Estimator { metric, origin, .. }, distance) = (&self.estimator, self.current.distance.0);
        let deviation = self.tables.deviation(match metric {
            Metric::L2 => distance.abs(),
            Metric::Cosine => 2.0 * distance.abs(),
            Metric::InnerProduct => (origin.norm * origin.norm) as f32,
        });
        for block in list.chunks_exact(block_bytes(origin.elements.len())) {
            self.patience.blocks += 1;
            self.patience.admitted_blocks += usize::from(id_at(block, 0).is_some_and(&mut *admits));
            let (offsets, factors) = self.tables.estimate(simd, block);
            let (estimates, deviations) = (offsets + distance, factors * deviation);
            let (lows, highs) = (estimates - deviations * self.deviations, estimates + deviations * 0.5);
            let mut near = lows.simd_le(self.worst().max(self.bar())).to_bitmask();
            while near != 0 {
                let entry = near.trailing_zeros() as usize;
                near &= near - 1;
                if let Some(id) = id_at(block, entry).filter(|&id| admits(id)) {
                    self.offer(Candidate { source: self.current.list.source, id, low: lows[entry] }, highs[entry]);
                }
            }
        }
    }

    fn worst(&self) -> f32 {
        self.best.peek().filter(|_| self.best.len() == self.best_max).map_or(f32::INFINITY, |worst| worst.0)
    }

    fn bar(&self) -> f32 {
        self.radius.unwrap_or_else(|| self.worst())
    }

    fn offer(&mut self, candidate: Candidate, high: f32) {
        self.candidates.push(candidate);
        let is_better = high < self.worst() && self.counted.insert((candidate.source, candidate.id));
        if is_better {
            self.best.push(Ordered(high));
            if self.best.len() > self.best_max {
                self.best.pop();
            }
        }
        if is_better || self.radius.is_some_and(|radius| candidate.low.midpoint(high) <= radius) {
            self.patience.fruitful_blocks = self.patience.blocks;
            self.patience.admitted_blocks = 0;
        }
    }

    /// The candidates, each id of a source once, with the least `low` first. For [`Goal::Nearest`] there are at least `count`, if the filter
    /// admits so many. The caller checks them in this order, until `low` exceeds the true distance of its last neighbour.
    pub fn into_candidates(self) -> Vec<Candidate> {
        let (bar, mut candidates) = (self.bar(), self.candidates);
        candidates.retain(|candidate| candidate.low <= bar);
        candidates.sort_unstable_by_key(|candidate| (candidate.source, candidate.id, Ordered(candidate.low)));
        candidates.dedup_by_key(|candidate| (candidate.source, candidate.id));
        candidates.sort_by_key(|candidate| Ordered(candidate.low));
        candidates
    }
}
