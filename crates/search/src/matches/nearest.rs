//! Exact KNN. The codes of all matches bound their distances. Only the documents that may be among the nearest are then read.

use super::judge::{Found, Judge};
use super::rows::Selection;
use crate::best::{Best, rank_of};
use crate::budget::{Budget, Scope};
use crate::codes::Estimator;
use crate::error::Error;
use crate::query::Nearest;
use crate::segment::format::{KEYS, item_table};

/// The nearest matches so far.
pub(super) struct Neighbours<'a> {
    nearest: &'a Nearest,
    /// By distance and key.
    best: Best<(u64, Vec<u8>), Found>,
    /// Holds their memory.
    budget: &'a dyn Budget,
}

impl<'a> Neighbours<'a> {
    pub(super) fn new(nearest: &'a Nearest, budget: &'a dyn Budget) -> Neighbours<'a> {
        Neighbours { nearest, best: Best::new(nearest.count), budget }
    }

    pub(super) fn offer(&mut self, key: &[u8], found: Found) -> Result<(), Error> {
        let distance = self.nearest.clause.yields.and_then(|name| found.distances[name]).map_or(0, rank_of);
        let bytes = key.len() + found.bytes_len();
        self.best.offer((distance, key.to_vec()), found, bytes, self.budget)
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
        let (Nearest { count, clause }, documents) = (self.nearest, judge.documents);
        let (estimator, scope) = (Estimator::new(&clause.origin), Scope::new(self.budget));
        scope.spend(selections.iter().map(|it| estimator.work() * it.candidates.rows.len() as usize).sum())?;
        let (mut highs, mut hopeful) = (Best::new(*count), Vec::new());
        for (at, Selection { segment, candidates, .. }) in selections.iter().enumerate() {
            let mut codes = segment.column(item_table(clause.field), documents)?;
            for row in &candidates.rows {
                let Some(bounds) = codes.get(row)?.get(1..).and_then(|codes| estimator.bounds(codes)) else { continue };
                let low = rank_of(bounds.low);
                if highs.bar().is_none_or(|high| low <= *high) {
                    highs.offer(rank_of(bounds.high), (), 0, &scope)?;
                    scope.hold(2 * size_of_val(&(low, at, row)))?;
                    hopeful.push((low, at, row));
                }
            }
        }
        hopeful.sort_unstable();
        for (low, at, row) in hopeful {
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
        self.best.into_sorted().map(|((_, key), found)| (key, found)).collect()
    }
}
