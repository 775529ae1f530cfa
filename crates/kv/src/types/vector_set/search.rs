//! [`Query`]: the nearest elements. The indexes only propose candidates; distances and attributes are those of the elements.

use std::collections::BinaryHeap;
use std::ops::ControlFlow;

use dstore_vectors::SearchGoal;
use smallvec::SmallVec;

use super::Embedding;
use super::elements::{BATCH_LEN, Elements};
use super::filter::Filter;
use super::index::{Admission, Index};
use super::prefilter::{Prefilter, Searched};
use crate::eval::stop::Stop;

/// A search reads all elements of a set up to this length. A longer set has an index.
const EXACT_LEN_MAX: usize = 512;
/// It does so too if the set has at most so many times its COUNT or its EF.
const EXACT_SHARE: usize = 4;
const DEFAULT_EF: usize = 100;
/// So much EF is one unit of a scan's effort.
const EF_PER_EFFORT: usize = 5;
/// So much EF lengthens a filtered scan about as one more neighbour does.
const EF_PER_NEIGHBOUR: usize = 10;

/// An element with its distance. They sort by distance, and then by id.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Found {
    /// Floats without a sign sort as their bits do.
    distance_bits: u32,
    pub(super) id: u32,
}

impl Found {
    /// From 0 to 2.
    pub(super) fn distance(self) -> f32 {
        f32::from_bits(self.distance_bits)
    }
}

/// The nearest elements so far.
struct Nearest {
    found: BinaryHeap<Found>,
    count: usize,
}

impl Nearest {
    fn new(count: usize) -> Nearest {
        Nearest { found: BinaryHeap::new(), count }
    }

    /// The element that a better one would push out.
    fn last(&self) -> Option<Found> {
        self.found.peek().copied().filter(|_| self.found.len() == self.count)
    }

    fn offer(&mut self, found: Found) {
        if self.found.len() < self.count {
            self.found.push(found);
        } else if let Some(mut last) = self.found.peek_mut().filter(|last| found < **last) {
            *last = found;
        }
    }
}

/// The options of a search.
pub(super) struct Query<'q> {
    origin: Embedding<'q>,
    pub(super) count: usize,
    pub(super) distance_max: f32,
    pub(super) ef: usize,
    pub(super) filter: Option<Filter>,
    /// Unless `is_exact`, the filter is tried on at most so many elements near the origin, and as many from the attribute index.
    pub(super) filtered_max: usize,
    pub(super) is_exact: bool,
}

impl<'q> Query<'q> {
    pub(super) fn new(origin: Embedding<'q>, count: usize) -> Query<'q> {
        Query {
            origin,
            count,
            distance_max: f32::INFINITY,
            ef: DEFAULT_EF,
            filter: None,
            filtered_max: usize::MAX,
            is_exact: false,
        }
    }

    /// The nearest elements, in order.
    pub(super) fn run(&self, set: Searched<'_>, index: &Index) -> Result<Vec<Found>, Stop> {
        let Searched { elements, len, .. } = set;
        let is_limited = self.filter.is_some() && !self.is_exact && self.filtered_max < len as usize;
        let tries_max = if is_limited { self.filtered_max } else { usize::MAX };
        let nearest = if self.is_exact || (len as usize <= EXACT_LEN_MAX && !is_limited) {
            self.among(elements, 0..len)?
        } else if len as usize > EXACT_LEN_MAX.max(self.count.max(self.ef).saturating_mul(EXACT_SHARE)) {
            self.scan_or_prefilter(set, tries_max, |admits| self.through_index(elements, index, admits))?
        } else if is_limited {
            let mut tried = Nearest::new(self.filtered_max);
            for id in 0..len {
                tried.offer(self.measure(elements, id, id..len)?);
            }
            self.among(elements, tried.found.iter().map(|found| found.id))?
        } else {
            self.scan_or_prefilter(set, tries_max, |admits| self.among_admitted(elements, 0..len, admits))?
        };
        let mut found = nearest.found.into_sorted_vec();
        found.retain(|found| found.distance() <= self.distance_max);
        Ok(found)
    }

    /// Runs a scan that may try the filter `tries_max` times. If the filter proves narrow, the attribute index gives the candidates instead.
    fn scan_or_prefilter(
        &self,
        set: Searched<'_>,
        tries_max: usize,
        scan: impl FnOnce(&mut Admission<'_>) -> Result<Nearest, Stop>,
    ) -> Result<Nearest, Stop> {
        let Some(filter) = &self.filter else { return scan(&mut |_| Ok(ControlFlow::Continue(true))) };
        let neighbours = self.count.max(self.ef / EF_PER_NEIGHBOUR);
        let (mut prefilter, mut tries) = (Prefilter::new(set, filter, neighbours, tries_max), 0..tries_max);
        let scanned = scan(&mut |id| {
            if tries.next().is_none() {
                return Ok(ControlFlow::Break(()));
            }
            let is_match = set.elements.matches(filter, id)?;
            Ok(if prefilter.ends_scan(is_match)? { ControlFlow::Break(()) } else { ControlFlow::Continue(is_match) })
        })?;
        prefilter.into_candidates().map_or(Ok(scanned), |ids| self.among_candidates(set.elements, filter, ids))
    }

    /// The nearest matches among the candidates of the attribute index. These usually all match. So until one fails, the filter is tried
    /// only on those that are near enough for the result.
    fn among_candidates(&self, elements: &Elements<'_>, filter: &Filter, ids: Vec<u32>) -> Result<Nearest, Stop> {
        let (mut nearest, mut ids, mut has_failed) = (Nearest::new(self.count), ids.into_iter(), false);
        while let Some(id) = ids.next() {
            let mut found = None;
            if !has_failed && let Some(last) = nearest.last() {
                found = Some(self.measure(elements, id, &mut ids)?);
                if found > Some(last) {
                    continue;
                }
            }
            if elements.matches(filter, id)? {
                nearest.offer(found.map_or_else(|| self.measure(elements, id, &mut ids), Ok)?);
            } else {
                has_failed = true;
            }
        }
        Ok(nearest)
    }

    /// `later` are the elements that the caller measures next.
    fn measure(&self, elements: &Elements<'_>, id: u32, later: impl Iterator<Item = u32>) -> Result<Found, Stop> {
        let element = elements.element(id).inspect_err(|_| elements.look_ahead(later))?;
        let distance = self.origin.distance(&element.embedding(), elements.settings);
        Ok(Found { distance_bits: distance.to_bits(), id })
    }

    /// Measures those of the first elements that are cached. Together they cost much less than one by one.
    fn measure_cached(
        &self,
        elements: &Elements<'_>,
        ids: impl Iterator<Item = u32>,
    ) -> Result<[Option<Found>; BATCH_LEN], Stop> {
        let (ids, mut batch) = (SmallVec::<[u32; BATCH_LEN]>::from_iter(ids.take(BATCH_LEN)), [None; BATCH_LEN]);
        elements.visit_cached(&ids, |at, embedding| {
            let distance = self.origin.distance(embedding, elements.settings);
            batch[at] = Some(Found { distance_bits: distance.to_bits(), id: ids[at] });
        })?;
        Ok(batch)
    }

    fn among(&self, elements: &Elements<'_>, ids: impl ExactSizeIterator<Item = u32> + Clone) -> Result<Nearest, Stop> {
        self.among_admitted(elements, ids, &mut |id| {
            self.filter.as_ref().map_or(Ok(true), |filter| elements.matches(filter, id)).map(ControlFlow::Continue)
        })
    }

    fn among_admitted(
        &self,
        elements: &Elements<'_>,
        mut ids: impl ExactSizeIterator<Item = u32> + Clone,
        admits: &mut Admission<'_>,
    ) -> Result<Nearest, Stop> {
        let (mut nearest, mut batch) = (Nearest::new(self.count), [None; BATCH_LEN]);
        for at in 0..ids.len() {
            if self.filter.is_none() && at.is_multiple_of(BATCH_LEN) {
                batch = self.measure_cached(elements, ids.clone())?;
            }
            let Some(id) = ids.next() else { break };
            let ControlFlow::Continue(is_admitted) = admits(id)? else { break };
            if is_admitted {
                nearest.offer(batch[at % BATCH_LEN].map_or_else(|| self.measure(elements, id, &mut ids), Ok)?);
            }
        }
        Ok(nearest)
    }

    fn through_index(
        &self,
        elements: &Elements<'_>,
        index: &Index,
        admits: &mut Admission<'_>,
    ) -> Result<Nearest, Stop> {
        let goal = SearchGoal::Nearest { count: self.count, effort: self.ef.div_ceil(EF_PER_EFFORT) };
        let (mut nearest, mut batch) = (Nearest::new(self.count), [None; BATCH_LEN]);
        let candidates = index.candidates(elements, &self.origin, goal, admits)?;
        for (at, candidate) in candidates.iter().enumerate() {
            if nearest.last().is_some_and(|last| candidate.low > last.distance()) {
                break;
            }
            let ids = candidates[at..].iter().map(|next| next.id);
            if at.is_multiple_of(BATCH_LEN) {
                batch = self.measure_cached(elements, ids.clone())?;
            }
            nearest.offer(batch[at % BATCH_LEN].map_or_else(|| self.measure(elements, candidate.id, ids.skip(1)), Ok)?);
        }
        Ok(nearest)
    }
}
