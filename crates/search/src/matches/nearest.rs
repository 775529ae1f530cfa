//! KNN. Codes bound the distances: those of all matches, or of the candidates that lists have found. Only the documents that may be among
//! the nearest are then read.

use dstore_vectors::{Bounds, Estimator, Goal};

use super::judge::{Found, Judge};
use super::lists::take_candidates;
use super::rows::Selection;
use crate::best::{Best, rank_of};
use crate::budget::{Budget, Scope};
use crate::error::Error;
use crate::findings::{VectorSearch, VectorWork};
use crate::query::{Condition, Nearest};
use crate::segment::format::{KEYS, item_table};

/// Errors of rounding mostly cancel. An approximate search narrows the bounds of a code to so many standard deviations.
const DEVIATIONS: f64 = 5.0;
/// It reads at most so many documents for each neighbour and each unit of effort, however many have the same vector.
const DOCUMENTS_FOR_EACH: usize = 16;

/// The nearest matches so far.
pub(super) struct Neighbours<'a> {
    nearest: &'a Nearest,
    prefers_short_keys: bool,
    /// By distance, by the length of the key if that counts, and by key.
    best: Best<(u64, (usize, Vec<u8>)), Found>,
    /// Holds their memory.
    budget: &'a dyn Budget,
}

impl<'a> Neighbours<'a> {
    pub(super) fn new(nearest: &'a Nearest, prefers_short_keys: bool, budget: &'a dyn Budget) -> Neighbours<'a> {
        Neighbours { nearest, prefers_short_keys, best: Best::new(nearest.count), budget }
    }

    pub(super) fn offer(&mut self, key: &[u8], found: Found) -> Result<(), Error> {
        let distance = self.nearest.clause.yields.and_then(|name| found.distances[name]).map_or(0, rank_of);
        let bytes = key.len() + found.bytes_len();
        let length = if self.prefers_short_keys { key.len() } else { 0 };
        self.best.offer((distance, (length, key.to_vec())), found, bytes, self.budget)
    }

    /// Offers the matches in segments.
    pub(super) fn offer_rows<'s>(
        &mut self,
        mut selections: Vec<Selection<'s>>,
        judge: &mut Judge<'s>,
    ) -> Result<(), Error> {
        if self.nearest.count == 0 {
            return Ok(());
        }
        selections.iter_mut().try_for_each(|selection| selection.make_exact(judge))?;
        let (scope, documents) = (Scope::new(self.budget), judge.documents);
        for Hopeful { low, at, row } in find_hopefuls(self.nearest, &mut selections, judge, &scope)? {
            if self.best.bar().is_some_and(|(distance, _)| *distance < low) {
                break;
            }
            let mut keys = selections[at].segment.column(KEYS, documents)?;
            let key = keys.get(row)?;
            judge.test_key(key)?.map_or(Ok(()), |found| self.offer(key, found))?;
        }
        Ok(())
    }

    /// With their keys, the nearest first.
    pub(super) fn into_sorted(self) -> Vec<(Vec<u8>, Found)> {
        self.best.into_sorted().map(|((_, (_, key)), found)| (key, found)).collect()
    }
}

/// A row that may be among the nearest.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Hopeful {
    /// The rank of its lower bound.
    low: u64,
    /// The place of its segment.
    at: usize,
    row: u32,
}

/// The rows that their codes do not rule out, in the order of their lower bounds. `scope` holds their memory.
fn find_hopefuls(
    nearest: &Nearest,
    selections: &mut [Selection<'_>],
    judge: &Judge<'_>,
    scope: &dyn Budget,
) -> Result<Vec<Hopeful>, Error> {
    let (&Nearest { count, ref clause }, documents) = (nearest, judge.documents);
    let (estimator, goal) = (clause.origin.estimator(), Goal::Nearest { count, effort: clause.effort });
    let mut segments = Vec::from_iter(selections.iter_mut().map(|it| (it.segment, &mut it.candidates.rows)));
    let listed = take_candidates(&mut segments, (clause, &estimator), goal, documents, scope)?;
    let mut compared: u64 = segments.iter().map(|(_, rows)| rows.len()).sum();
    scope.spend(estimator.work() * (compared as usize + listed.len()))?;
    let mut sifter = Sifter { estimator, trimmed: 0.0, highs: Best::new(count), hopefuls: Vec::new(), scope };
    for (at, (segment, rows)) in segments.iter().enumerate() {
        let mut items = segment.column(item_table(clause.field), documents)?;
        for row in &**rows {
            sifter.offer(at, row, items.get(row)?)?;
        }
    }
    let exact = sifter.hopefuls.len();
    sifter.trimmed = (1.0 - DEVIATIONS / (clause.origin.dimensions() as f64).sqrt()).max(0.0) / 2.0;
    for candidate in listed {
        if sifter.rules_out(candidate.low.into()) {
            break;
        }
        let at = candidate.source as usize;
        sifter.offer(
            at,
            candidate.id,
            segments[at].0.column(item_table(clause.field), documents)?.get(candidate.id)?,
        )?;
        compared += 1;
    }
    let is_filtered = !matches!(judge.query.root.condition, Condition::Everything);
    documents.note(VectorWork::of(if is_filtered { VectorSearch::FilteredKnn } else { VectorSearch::Knn }, compared));
    let mut hopefuls = sifter.hopefuls;
    hopefuls[exact..].sort_unstable();
    hopefuls.truncate(count.saturating_add(clause.effort).saturating_mul(DOCUMENTS_FOR_EACH).saturating_add(exact));
    hopefuls.sort_unstable();
    Ok(hopefuls)
}

/// Keeps the rows whose lower bounds do not exceed the upper bounds of enough others.
struct Sifter<'a> {
    estimator: Estimator,
    /// The share that bounds lose at each end.
    trimmed: f64,
    highs: Best<u64, ()>,
    hopefuls: Vec<Hopeful>,
    scope: &'a dyn Budget,
}

impl Sifter<'_> {
    fn rules_out(&self, low: f64) -> bool {
        self.highs.bar().is_some_and(|high| *high < rank_of(low))
    }

    #[inline]
    fn offer(&mut self, at: usize, row: u32, items: &[u8]) -> Result<(), Error> {
        let Some(Bounds { low, high }) = items.get(1..).and_then(|codes| self.estimator.bounds(codes)) else {
            return Ok(());
        };
        let trim = if self.trimmed > 0.0 { (high - low) * self.trimmed } else { 0.0 };
        if !self.rules_out(low + trim) {
            self.highs.offer(rank_of(high - trim), (), 0, self.scope)?;
            self.scope.hold(2 * size_of::<Hopeful>())?;
            self.hopefuls.push(Hopeful { low: rank_of(low + trim), at, row });
        }
        Ok(())
    }
}
