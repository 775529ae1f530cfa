//! Top-k pruning for BM25STD: finds the best rows of a segment without running the matcher on all its matches.
//!
//! A row's score is at most the sum of its terms' contributions, whether or not their subqueries match. These upper bounds (*ceilings*) take one pass
//! over each term's postings. Only a row whose bound reaches the top-k threshold is scored exactly.

use super::candidates::POSTING_WORK;
use super::document_matcher::DocumentMatcher;
use super::rows::{RowReader, Selection};
use crate::budget::{Budget, Scope};
use crate::collector::top_k::{TopK, rank_of};
use crate::error::Error;
use crate::execute::score::bm25;
use crate::query::{Condition, Node, Scorer};
use crate::segment::format::{Details, KEYS, NORMS, Norms, POSTINGS};
use crate::segment::postings::Cursor;

/// A safety factor for upper bounds. A bound is summed in a different order than the score, so rounding may leave it slightly too low.
const ROUNDING: f64 = 1.0 + 1e-9;

/// The effective weights of a query's leaves: each multiplied by the weights of its ancestors.
#[derive(Default)]
struct Weights {
    probes: Vec<f64>,
    /// The total weight of `*` leaves.
    everything: f64,
    /// Whether any node has a weight other than 1.
    are_uneven: bool,
}

impl Weights {
    fn add(&mut self, node: &Node, above: f64) {
        let weight = above * node.weight.abs();
        self.are_uneven |= node.weight != 1.0;
        match node.condition {
            Condition::Probe(probe) => self.probes[probe] += weight,
            Condition::Everything => self.everything += above,
            Condition::Not(_) => {}
            _ => node.children().iter().for_each(|child| self.add(child, weight)),
        }
    }
}

/// Accumulates the upper bound on one row's score.
struct Ceiling {
    row: u32,
    prior: f32,
    damping: f64,
    sum: f64,
}

/// Removes the matches outside the segment's top `count`, if pruning applies. Returns how many. The scoring statistics must be complete.
pub(super) fn keep_best(
    selection: &mut Selection<'_>,
    count: usize,
    document_matcher: &mut DocumentMatcher<'_>,
) -> Result<u64, Error> {
    let matches = selection.candidates.rows.len();
    if document_matcher.query.options.scorer != Scorer::Bm25Std
        || !selection.candidates.are_exact
        || matches <= 3 * count as u64
    {
        return Ok(0);
    }
    let scope = Scope::new(selection.documents);
    let (ceilings, margin) = ceilings(selection, document_matcher, &scope)?;
    let (mut best, mut reader) = (TopK::new(count), RowReader::new(selection, true, document_matcher)?);
    let mut keys = document_matcher
        .query
        .options
        .prefers_short_keys
        .then(|| selection.segment.column(KEYS, selection.documents))
        .transpose()?;
    // Ties in score and key length go to the lowest key, which is the lowest row.
    for Ceiling { row, prior, sum, .. } in ceilings {
        let ceiling = f64::from(prior.abs()) * sum * margin;
        let highest = if ceiling.is_nan() { 0 } else { rank_of(-ceiling) };
        if best.bar().is_some_and(|((bar, _), _)| *bar < highest) {
            continue;
        }
        let length = keys.as_mut().map_or(Ok(0), |keys| keys.get(row).map(<[u8]>::len))?;
        if best.bar().is_none_or(|(bar, _)| (highest, length) < *bar)
            && let Some(found) = reader.test(row, document_matcher)?
        {
            best.offer(((rank_of(-document_matcher.scoring().score(&found.evidence)), length), row), (), 0, &scope)?;
        }
    }
    selection.candidates.rows = best.into_sorted().map(|((_, row), ())| row).collect();
    Ok(matches - selection.candidates.rows.len())
}

/// The upper bounds on the candidates' scores, and the safety factor that covers their rounding errors.
fn ceilings(
    selection: &Selection<'_>,
    document_matcher: &DocumentMatcher<'_>,
    scope: &Scope<'_>,
) -> Result<(Vec<Ceiling>, f64), Error> {
    let (Selection { segment, documents, candidates, terms }, scoring) = (selection, document_matcher.scoring());
    let mut weights = Weights { probes: vec![0.0; document_matcher.query.probes.len()], ..Weights::default() };
    weights.add(&document_matcher.query.root, 1.0);
    let (mut norms, mut entries, count) =
        (segment.column(NORMS, *documents)?, segment.column(POSTINGS, *documents)?, candidates.rows.len() as usize);
    scope.spend(POSTING_WORK * count)?;
    scope.hold(size_of::<Ceiling>() * count)?;
    let mut ceilings = Vec::with_capacity(count);
    for row in &candidates.rows {
        let Norms { length, score: prior, .. } = Norms::decode(norms.get(row)?);
        let damping = scoring.damping(length);
        let sum = if weights.everything == 0.0 { 0.0 } else { weights.everything * bm25(1.0, 1.0, damping) };
        ceilings.push(Ceiling { row, prior, damping, sum });
    }
    let (mut cursor, mut parts) = (Cursor::new(&entries), weights.everything);
    for &(term, place) in terms {
        let weight: f64 =
            document_matcher.matcher.terms.get(term).probes.iter().map(|probe| weights.probes[*probe]).sum();
        let (rarity, mut rest, mut steps) = (scoring.rarity(term).abs(), &mut ceilings[..], 10);
        parts += weight;
        cursor.open(&mut entries, place)?;
        while let Some(next) = rest.first().filter(|_| weight != 0.0)
            && let Some(row) = cursor.advance(next.row)?
        {
            // Rows ascend strictly, so `row` is at most `row - next.row` entries ahead. That limits the binary search.
            let near = rest.len().min((row - next.row) as usize);
            let skipped = rest[..near].partition_point(|ceiling| ceiling.row < row);
            let found = rest.get_mut(skipped).filter(|ceiling| ceiling.row == row);
            let passed = skipped + usize::from(found.is_some());
            if let Some(ceiling) = found {
                ceiling.sum +=
                    weight * bm25(rarity, Details::decode(cursor.details())?.frequency.into(), ceiling.damping);
            }
            (rest, steps) = (&mut rest[passed..], steps + 1);
        }
        scope.spend(POSTING_WORK * steps)?;
    }
    // A sum of at most two unweighted terms is the same in any order, so it needs no safety factor.
    Ok((ceilings, if parts <= 2.0 && !weights.are_uneven { 1.0 } else { ROUNDING }))
}
