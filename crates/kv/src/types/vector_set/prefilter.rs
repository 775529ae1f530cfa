//! [`Prefilter`]: decides when a filtered search gives up its scan, and takes its candidates from the attribute index instead.
//!
//! There are no statistics, so every search begins as if its filter were broad. The plan is checked each time that the number of tried
//! elements has doubled. If few of them have matched, and a sample of the whole set agrees, the index gets a budget in proportion to the
//! work so far. So a narrow filter costs a small multiple of its postings, and a broad one reads none.

use super::attribute_index::AttributeIndex;
use super::elements::Elements;
use super::filter::{Condition, Filter};
use crate::eval::stop::Stop;

/// The plan is first checked after this many tries.
const FIRST_CHECK_TRIES: usize = 64;
/// A filter is broad if more than one in this many tries has matched.
const BROAD_TRIES_PER_MATCH: usize = 8;
/// A scan tracks at least this many neighbours, so a lower `COUNT` makes it no shorter.
const NEIGHBOURS_MIN: usize = 10;
/// The sample has one element for this many tries.
const TRIES_PER_SAMPLE: usize = 4;
/// The index may read this many postings for each try.
const POSTINGS_PER_TRY: usize = 4;
/// Bounds the memory of the candidates, at four bytes each.
const POSTINGS_MAX: usize = 1 << 20;

/// How often a filter was tried, and how often it matched.
#[derive(Default)]
struct Tally {
    tries: usize,
    matches: usize,
}

impl Tally {
    fn add(&mut self, is_match: bool) {
        self.tries += 1;
        self.matches += usize::from(is_match);
    }
}

/// The set that a search runs on.
#[derive(Clone, Copy)]
pub(super) struct Searched<'s> {
    pub(super) elements: &'s Elements<'s>,
    pub(super) attribute_index: Option<&'s AttributeIndex>,
    pub(super) len: u32,
}

/// See the [module](self).
pub(super) struct Prefilter<'p> {
    set: Searched<'p>,
    filter: &'p Filter,
    /// The share of matches above which the scan is the cheaper plan.
    selectivity_max: f64,
    postings_max: usize,
    /// The scan's tries before the last check.
    checked_tries: usize,
    /// The scan's tries since then.
    recent: Tally,
    sample: Tally,
    /// None until the index is first needed.
    condition: Option<Option<Condition<'p>>>,
    candidates: Option<Vec<u32>>,
}

impl<'p> Prefilter<'p> {
    /// For a search that looks for so many `neighbours`, and accepts at most `candidates_max` candidates from the index.
    pub(super) fn new(
        set: Searched<'p>,
        filter: &'p Filter,
        neighbours: usize,
        candidates_max: usize,
    ) -> Prefilter<'p> {
        // The scan reads about `3 * neighbours / selectivity` records, and the index up to `3 * len * selectivity`.
        let break_even = (neighbours.max(NEIGHBOURS_MIN) as f64 / f64::from(set.len)).sqrt();
        Prefilter {
            set,
            filter,
            selectivity_max: break_even.min((BROAD_TRIES_PER_MATCH as f64).recip()),
            postings_max: candidates_max.min(POSTINGS_MAX),
            checked_tries: 0,
            recent: Tally::default(),
            sample: Tally::default(),
            condition: None,
            candidates: None,
        }
    }

    /// Counts one try of the scan. Returns true if the index has given the candidates, so that the scan must end.
    pub(super) fn ends_scan(&mut self, is_match: bool) -> Result<bool, Stop> {
        self.recent.add(is_match);
        if self.recent.tries < self.checked_tries.max(FIRST_CHECK_TRIES) {
            return Ok(false);
        }
        let Tally { tries, matches } = std::mem::take(&mut self.recent);
        self.checked_tries += tries;
        if matches as f64 <= self.selectivity_max * tries as f64 {
            self.candidates = self.ask_index()?;
        }
        Ok(self.candidates.is_some())
    }

    /// The ids of all elements that may match, if the scan was ended.
    pub(super) fn into_candidates(self) -> Option<Vec<u32>> {
        self.candidates
    }

    fn ask_index(&mut self) -> Result<Option<Vec<u32>>, Stop> {
        let (Searched { elements, attribute_index, len }, filter) = (self.set, self.filter);
        let Some(index) = attribute_index else { return Ok(None) };
        let Some(condition) = self.condition.get_or_insert_with(|| filter.condition()) else { return Ok(None) };
        let budget = self.postings_max.min(POSTINGS_PER_TRY * self.checked_tries);
        // The scan meets only elements near the query, where even a broad filter may have no match.
        let sample_len = self.checked_tries / TRIES_PER_SAMPLE;
        // A small sample often underestimates, so the estimated matches may take only half of the budget.
        let matches_max = (budget / 2 * sample_len / len as usize).min(sample_len / BROAD_TRIES_PER_MATCH);
        while self.sample.matches <= matches_max {
            if self.sample.tries == sample_len {
                elements.records.hold(2 * size_of::<u32>() * budget)?;
                return index.candidates(elements, len, condition, budget);
            }
            self.sample.add(elements.matches(filter, sampled_id(self.sample.tries, len))?);
        }
        Ok(None)
    }
}

/// Fibonacci hashing, which spreads any number of samples evenly over the ids `0..len`.
fn sampled_id(sample: usize, len: u32) -> u32 {
    let fraction = (sample as u32).wrapping_add(1).wrapping_mul(0x9e37_79b9);
    ((u64::from(fraction) * u64::from(len)) >> 32) as u32
}
