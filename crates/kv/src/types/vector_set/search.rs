//! [`Query`]: the nearest elements. The index only proposes candidates; distances and attributes are those of the elements.

use std::collections::BinaryHeap;
use std::ops::ControlFlow;

use dstore_vectors::SearchGoal;

use super::Embedding;
use super::elements::Elements;
use super::filter::Filter;
use super::index::Index;
use crate::eval::stop::Stop;

/// A search reads all elements of a set up to this length. A longer set has an index.
const EXACT_LEN_MAX: usize = 512;
/// It does so too if the set has at most so many times its COUNT or its EF.
const EXACT_SHARE: usize = 4;
const DEFAULT_EF: usize = 100;
/// So much EF is one unit of a scan's effort.
const EF_PER_EFFORT: usize = 5;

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
        if self.last().is_none_or(|last| found < last) {
            self.found.push(found);
        }
        if self.found.len() > self.count {
            self.found.pop();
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
    /// The filter is tried at most so many times, unless `is_exact`.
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

    /// The nearest of a set's `len` elements, in order.
    pub(super) fn run(&self, elements: &Elements<'_>, index: &Index, len: u32) -> Result<Vec<Found>, Stop> {
        let is_limited = self.filter.is_some() && !self.is_exact && self.filtered_max < len as usize;
        let nearest = if !self.is_exact
            && len as usize > EXACT_LEN_MAX.max(self.count.max(self.ef).saturating_mul(EXACT_SHARE))
        {
            self.through_index(elements, index, if is_limited { self.filtered_max } else { usize::MAX })?
        } else if is_limited {
            let mut tried = Nearest::new(self.filtered_max);
            for id in 0..len {
                tried.offer(self.measure(elements, id, id..len)?);
            }
            self.among(elements, tried.found.iter().map(|found| found.id))?
        } else {
            self.among(elements, 0..len)?
        };
        let mut found = nearest.found.into_sorted_vec();
        found.retain(|found| found.distance() <= self.distance_max);
        Ok(found)
    }

    /// `later` are the elements that the caller measures next.
    fn measure(&self, elements: &Elements<'_>, id: u32, later: impl Iterator<Item = u32>) -> Result<Found, Stop> {
        let element = elements.element(id).inspect_err(|_| elements.look_ahead(later))?;
        let distance = self.origin.distance(&element.embedding(), elements.settings);
        Ok(Found { distance_bits: distance.to_bits(), id })
    }

    fn admits(&self, elements: &Elements<'_>, id: u32) -> Result<bool, Stop> {
        let Some(filter) = &self.filter else { return Ok(true) };
        let attributes = elements.attributes(id)?;
        elements.records.spend(filter.cost(attributes.len()))?;
        Ok(filter.matches(&attributes))
    }

    fn among(&self, elements: &Elements<'_>, mut ids: impl Iterator<Item = u32>) -> Result<Nearest, Stop> {
        let mut nearest = Nearest::new(self.count);
        while let Some(id) = ids.next() {
            if self.admits(elements, id)? {
                nearest.offer(self.measure(elements, id, &mut ids)?);
            }
        }
        Ok(nearest)
    }

    fn through_index(&self, elements: &Elements<'_>, index: &Index, tries_max: usize) -> Result<Nearest, Stop> {
        let goal = SearchGoal::Nearest { count: self.count, effort: self.ef.div_ceil(EF_PER_EFFORT) };
        let mut tries = 0..tries_max;
        let admits = &mut |id| match tries.next() {
            Some(_) => self.admits(elements, id).map(ControlFlow::Continue),
            None => Ok(ControlFlow::Break(())),
        };
        let mut nearest = Nearest::new(self.count);
        let mut candidates = index.candidates(elements, &self.origin, goal, admits)?.into_iter();
        while let Some(candidate) = candidates.next() {
            if nearest.last().is_some_and(|last| candidate.low > last.distance()) {
                break;
            }
            nearest.offer(self.measure(elements, candidate.id, candidates.by_ref().map(|next| next.id))?);
        }
        Ok(nearest)
    }
}
