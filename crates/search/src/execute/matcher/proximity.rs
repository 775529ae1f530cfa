//! Checks of word positions for phrases, SLOP and INORDER. Operands without positions, such as tags, are ignored.

use super::{HitTree, TermTable};
use crate::budget::{Budget, ScopedBudget};
use crate::error::Error;
use crate::query::Proximity;

#[derive(Clone, Copy)]
pub(crate) struct SlopConstraint {
    slop: i64,
    in_order: bool,
}

/// An intersection's slop and order constraint, from its own attributes or else the query's options. `None` if neither sets a constraint.
pub(super) fn effective_slop_constraint(own: Proximity, default: Proximity) -> Option<SlopConstraint> {
    if own.is_phrase {
        return Some(SlopConstraint { slop: 0, in_order: true });
    }
    let (slop, in_order) = (own.slop.or(default.slop), own.in_order.or(default.in_order) == Some(true));
    (slop.is_some() || in_order).then(|| SlopConstraint { slop: slop.map_or(i64::MAX, i64::from), in_order })
}

impl SlopConstraint {
    /// Whether the matched operands `hits` occur with at most `slop` other words between them, and in order if that is
    /// required.
    pub(super) fn matches_hits(
        self,
        hits: &[HitTree],
        terms: &TermTable<'_>,
        budget: &dyn Budget,
    ) -> Result<bool, Error> {
        let scope = ScopedBudget::new(budget);
        self.matches_positions(&positions_per_hit(hits, terms, &scope)?, budget)
    }

    /// Whether the operands satisfy the slop and order constraint, given the ascending positions of each operand. No list may be empty.
    pub(crate) fn matches_positions(self, lists: &[Vec<i64>], budget: &dyn Budget) -> Result<bool, Error> {
        if lists.len() < 2 {
            return Ok(true);
        }
        if self.in_order { self.matches_in_order(lists, budget) } else { self.matches_any_order(lists, budget) }
    }

    /// Whether the query's words occur in order (INORDER) and within the slop, given each word's positions in `lists`. As in Redis, one
    /// word of the document may match two adjacent words of the query.
    fn matches_in_order(self, lists: &[Vec<i64>], budget: &dyn Budget) -> Result<bool, Error> {
        for &first in &lists[0] {
            budget.spend(10 * lists.len())?;
            let step = |previous, (steps, list): (i64, &Vec<i64>)| {
                let next = *list.get(list.partition_point(|&position| position < previous))?;
                (next - first - steps <= self.slop).then_some(next)
            };
            if (1..).zip(&lists[1..]).try_fold(first, step).is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The slop check without INORDER. Slides a window that holds one position of each operand, always advancing the
    /// smallest.
    fn matches_any_order(self, lists: &[Vec<i64>], budget: &dyn Budget) -> Result<bool, Error> {
        let mut rests: Vec<&[i64]> = lists.iter().map(Vec::as_slice).collect();
        let mut last = rests.iter().map(|rest| rest[0]).max().unwrap_or(0);
        while let Some(first) = rests.iter_mut().min_by_key(|rest| rest[0]) {
            budget.spend(4 * lists.len())?;
            if first[0] < last && last - first[0] + 1 - lists.len() as i64 <= self.slop {
                return Ok(true);
            }
            *first = &first[1..];
            let Some(&next) = first.first() else { break };
            last = last.max(next);
        }
        Ok(false)
    }
}

/// The proximity penalty that TFIDF and BM25 scores are divided by: the L2 norm of the smallest position gaps between
/// adjacent operands.
pub(super) fn proximity_penalty(hits: &[HitTree], terms: &TermTable<'_>, budget: &dyn Budget) -> Result<u32, Error> {
    if hits.len() == 1 {
        return Ok(1);
    }
    let scope = ScopedBudget::new(budget);
    let squares = positions_per_hit(hits, terms, &scope)?
        .windows(2)
        .map(|pair| smallest_position_gap(&pair[0], &pair[1]).pow(2))
        .fold(0, u64::saturating_add);
    Ok(if squares == 0 { hits.len() as u32 - 1 } else { squares.isqrt() as u32 }.max(1))
}

fn smallest_position_gap(mut left: &[i64], mut right: &[i64]) -> u64 {
    let mut least = u64::MAX;
    while let ([a, after_a @ ..], [b, after_b @ ..], 2..) = (left, right, least) {
        least = least.min(a.abs_diff(*b));
        (left, right) = if a < b { (after_a, right) } else { (left, after_b) };
    }
    least
}

/// Returns the sorted word positions of each matched subquery in `hits`. Subqueries that have no positions, such as tags, are left out.
fn positions_per_hit(
    hits: &[HitTree],
    terms: &TermTable<'_>,
    scope: &ScopedBudget<'_>,
) -> Result<Vec<Vec<i64>>, Error> {
    let mut lists = Vec::new();
    for hit in hits {
        let mut count = 0;
        hit.for_each_term(&mut |term| count += terms.positions(term).len());
        scope.spend(hit.bytes_len() + 20 * count)?;
        if count > 0 {
            scope.hold(count * size_of::<i64>())?;
            let mut list = Vec::with_capacity(count);
            hit.for_each_term(&mut |term| list.extend(terms.positions(term).iter().copied().map(i64::from)));
            list.sort();
            lists.push(list);
        }
    }
    Ok(lists)
}
