//! Top-k pruning: finds a segment's highest-scoring documents without computing the exact score of every match.
//!
//! A row's score is at most the sum of its terms' contributions, whether or not their subqueries match, without a proximity penalty.
//! Computing these upper bounds takes one pass over each term's postings. Only a row whose bound reaches the top-k threshold is
//! scored exactly.

use std::cmp::Reverse;

use super::candidates::POSTING_COST;
use super::document_matcher::DocumentMatcher;
use super::rows::{RowMatcher, SegmentCandidates};
use crate::budget::{Budget, ScopedBudget};
use crate::collector::top_k::{TopK, sortable_bits};
use crate::error::Error;
use crate::query::{Condition, Node, Scorer, TermSetQuery};
use crate::segment::format::{KEYS_TABLE, NORMS_TABLE, Norms, POSTINGS_TABLE, PostingPayload};
use crate::segment::postings::PostingsCursor;

/// Upper bounds on scores are multiplied by this factor. A bound adds up its terms in a different order than the real score does, so
/// rounding could otherwise leave it below the score.
const SCORE_BOUND_SAFETY_FACTOR: f64 = 1.0 + 1e-9;
/// The cost of comparing a row's bound and stored version with the threshold, in budget units.
const BOUND_COMPARISON_COST: usize = 5;

/// The effective weights of a query's leaves: each multiplied by the weights of its ancestors.
#[derive(Default)]
struct LeafWeights {
    probes: Vec<f64>,
    /// The sum of the weights of the query's match-all (`*`) leaves.
    everything: f64,
    /// The same for its NUMERIC and GEO leaves.
    values: f64,
    /// Whether any node of the query tree has a weight other than 1.
    are_uneven: bool,
}

impl LeafWeights {
    fn add_subtree(&mut self, node: &Node, above: f64, probes: &[TermSetQuery]) {
        let weight = above * node.weight.abs();
        self.are_uneven |= node.weight != 1.0;
        match node.condition {
            // A word's weight does not apply to its expansions.
            Condition::TermSet(probe) if probes[probe].expanded_word().is_some() => {
                self.probes[probe] += weight.max(above)
            }
            Condition::TermSet(probe) => self.probes[probe] += weight,
            Condition::Everything => self.everything += above,
            Condition::Numeric { .. } | Condition::Geo { .. } => self.values += above,
            Condition::Not(_) => {}
            _ => node.children().iter().for_each(|child| self.add_subtree(child, weight, probes)),
        }
    }
}

/// An upper bound on one document's score, which is summed up term by term.
struct ScoreBound {
    row: u32,
    static_score: f32,
    divisor: u32,
    length_norm: f64,
    sum: f64,
}

impl ScoreBound {
    #[inline]
    fn normalized(&self, document_matcher: &DocumentMatcher<'_>) -> f64 {
        document_matcher.scoring().normalize(self.sum, self.static_score.abs().into(), self.divisor, 1)
    }
}

/// The order of a segment's matches: by score, then by key length or version, then by row. Rows are sorted by key.
type RowRank = (u64, u64, u32);

/// Which of the matches with equal scores come first.
#[derive(Clone, Copy, PartialEq, Eq)]
enum TieOrder {
    /// The lowest versions and keys.
    OldestFirst,
    /// The highest versions and keys. This is the exact reverse of an ascending sort, so NaN is the best score.
    NewestFirst,
}

impl TieOrder {
    fn score_rank(self, score: f64) -> u64 {
        if self == TieOrder::NewestFirst && score.is_nan() { 0 } else { sortable_bits(-score) }
    }

    /// The best rank of a score up to `bound`. A score with an infinite bound may be NaN.
    fn bound_rank(self, bound: f64) -> u64 {
        if bound.is_nan() || (self == TieOrder::NewestFirst && bound.is_infinite()) { 0 } else { sortable_bits(-bound) }
    }

    /// Maps a row to its rank among ties, and back.
    fn row_rank(self, row: u32) -> u32 {
        if self == TieOrder::NewestFirst { !row } else { row }
    }
}

/// Keeps only the `count` highest-scoring matches of a segment, and returns how many it removed. Does nothing unless the scorer has
/// bounds, all candidates are known to match, and there are many more than `count`. The scoring statistics must already cover the whole
/// index.
pub(super) fn prune_to_top_k(
    selection: &mut SegmentCandidates<'_>,
    count: usize,
    document_matcher: &mut DocumentMatcher<'_>,
) -> Result<u64, Error> {
    prune(selection, count, TieOrder::OldestFirst, document_matcher)
}

/// Like [`prune_to_top_k`], but of tied matches it keeps the last ones, as an aggregation's descending SORTBY does.
pub(super) fn prune_to_newest_top_k(
    selection: &mut SegmentCandidates<'_>,
    count: usize,
    document_matcher: &mut DocumentMatcher<'_>,
) -> Result<u64, Error> {
    prune(selection, count, TieOrder::NewestFirst, document_matcher)
}

fn prune(
    selection: &mut SegmentCandidates<'_>,
    count: usize,
    ties: TieOrder,
    document_matcher: &mut DocumentMatcher<'_>,
) -> Result<u64, Error> {
    let matches = selection.candidates.rows.len();
    if !has_score_bounds(document_matcher.query.options.scorer)
        || !selection.candidates.are_exact
        || matches <= (count as u64).saturating_mul(3)
    {
        return Ok(0);
    }
    let scope = ScopedBudget::new(selection.documents);
    let (mut score_bounds, margin) = score_bounds(selection, document_matcher, &scope)?;
    let favourites = match ties {
        TieOrder::OldestFirst => take_last_if_older(selection, &mut score_bounds, count, document_matcher)?,
        TieOrder::NewestFirst => {
            take_highest_and_newest(selection, &mut score_bounds, count, document_matcher, &scope)?
        }
    };
    scope.hold(size_of_val(&favourites[..]))?;
    let mut best = TopK::new(count);
    for part in [favourites, score_bounds].iter().filter(|part| !part.is_empty()) {
        offer_rows(selection, part, margin, ties, &mut best, document_matcher, &scope)?;
    }
    selection.candidates.rows = best.into_sorted().map(|((_, _, row), ())| ties.row_rank(row)).collect();
    Ok(matches - selection.candidates.rows.len())
}

/// If tied rows were written in the reverse order of their keys, each would displace an earlier one. So the last rows then go first.
fn take_last_if_older(
    selection: &SegmentCandidates<'_>,
    score_bounds: &mut Vec<ScoreBound>,
    count: usize,
    document_matcher: &DocumentMatcher<'_>,
) -> Result<Vec<ScoreBound>, Error> {
    if let [first, .., last] = &score_bounds[..]
        && first.sum == last.sum
        && let Some(mut versions) = selection.versions(document_matcher)?
        && versions.stored(first.row)? > versions.stored(last.row)?
    {
        return Ok(score_bounds.split_off(score_bounds.len() - count));
    }
    Ok(Vec::new())
}

/// Takes the rows that rank best by their bounds and stored versions. They go first, or each tied row would displace an older one.
fn take_highest_and_newest(
    selection: &SegmentCandidates<'_>,
    score_bounds: &mut Vec<ScoreBound>,
    count: usize,
    document_matcher: &DocumentMatcher<'_>,
    scope: &ScopedBudget<'_>,
) -> Result<Vec<ScoreBound>, Error> {
    let (mut best, mut versions) = (TopK::new(count), selection.versions(document_matcher)?);
    scope.spend(BOUND_COMPARISON_COST * score_bounds.len())?;
    for bound in score_bounds.iter().rev() {
        let highest = TieOrder::NewestFirst.bound_rank(bound.normalized(document_matcher));
        let bar: Option<(u64, Reverse<(u64, u32)>)> = best.worst_rank_if_full().copied();
        if bar.is_none_or(|(score, _)| highest <= score) {
            let version = versions.as_mut().map_or(Ok(0), |versions| versions.stored(bound.row))?;
            let rank = (highest, Reverse((version, bound.row)));
            if bar.is_none_or(|bar| rank < bar) {
                best.offer(rank, (), 0, scope)?;
            }
        }
    }
    let mut rows = Vec::from_iter(best.into_sorted().map(|((_, Reverse((_, row))), ())| row));
    rows.sort_unstable();
    let mut rows = rows.into_iter().peekable();
    Ok(score_bounds.extract_if(.., |bound| rows.next_if_eq(&bound.row).is_some()).collect())
}

/// Whether a score follows from its sum of term scores by multiplications and divisions alone. Other steps may round two sums to a tie.
pub(super) fn has_score_bounds(scorer: Scorer) -> bool {
    match scorer {
        Scorer::Bm25Std | Scorer::Bm25 | Scorer::TfIdf | Scorer::TfIdfDocNorm | Scorer::DisMax => true,
        Scorer::Bm25StdNorm | Scorer::Bm25StdTanh | Scorer::DocScore | Scorer::Hamming => false,
    }
}

/// Scores each row whose bound, multiplied by `margin`, lets it enter `best`. The rows must ascend.
fn offer_rows(
    selection: &SegmentCandidates<'_>,
    score_bounds: &[ScoreBound],
    margin: f64,
    ties: TieOrder,
    best: &mut TopK<RowRank, ()>,
    document_matcher: &mut DocumentMatcher<'_>,
    scope: &ScopedBudget<'_>,
) -> Result<(), Error> {
    let mut reader = RowMatcher::new(selection, true, document_matcher)?;
    let mut versions = selection.versions(document_matcher)?;
    let mut keys = document_matcher
        .query
        .options
        .prefers_short_keys
        .then(|| selection.segment.column(KEYS_TABLE, selection.documents))
        .transpose()?;
    for bound in score_bounds {
        let (row, highest) = (bound.row, ties.bound_rank(bound.normalized(document_matcher) * margin));
        let bar = best.worst_rank_if_full().copied();
        if bar.is_some_and(|(score, ..)| score < highest) {
            continue;
        }
        let tie_breaker = match (&mut keys, &mut versions) {
            (Some(keys), _) => keys.get(row)?.len() as u64,
            (None, Some(versions)) if ties == TieOrder::NewestFirst => !versions.get(row, u64::MAX)?,
            (None, Some(versions)) => {
                let tied = bar.filter(|&(score, ..)| score == highest);
                versions.get(row, tied.map_or(u64::MAX, |(_, version, _)| version))?
            }
            (None, None) => 0,
        };
        if bar.is_none_or(|bar| (highest, tie_breaker, ties.row_rank(row)) < bar)
            && let Some(found) = reader.match_row(row, document_matcher)?
        {
            let score = ties.score_rank(document_matcher.scoring().score(&found.scoring_inputs));
            best.offer((score, tie_breaker, ties.row_rank(row)), (), 0, scope)?;
        }
    }
    Ok(())
}

/// Returns an upper bound on each candidate row's score, and the factor by which the caller must multiply the bounds to allow for rounding
/// errors.
fn score_bounds(
    selection: &SegmentCandidates<'_>,
    document_matcher: &DocumentMatcher<'_>,
    scope: &ScopedBudget<'_>,
) -> Result<(Vec<ScoreBound>, f64), Error> {
    let (SegmentCandidates { segment, documents, candidates, terms, .. }, scoring) =
        (selection, document_matcher.scoring());
    let mut weights = LeafWeights { probes: vec![0.0; document_matcher.query.probes.len()], ..LeafWeights::default() };
    weights.add_subtree(&document_matcher.query.root, 1.0, &document_matcher.query.probes);
    let (mut norms, mut entries, count) = (
        segment.column(NORMS_TABLE, *documents)?,
        segment.column(POSTINGS_TABLE, *documents)?,
        candidates.rows.len() as usize,
    );
    scope.spend(POSTING_COST * count)?;
    scope.hold(size_of::<ScoreBound>() * count)?;
    let mut score_bounds = Vec::with_capacity(count);
    let constant = weights.everything + if scoring.is_standard() { 0.0 } else { weights.values };
    for row in &candidates.rows {
        let Norms { length, frequency_max, score: static_score, .. } = Norms::decode(norms.get(row)?);
        let (length_norm, divisor) = (scoring.length_norm(length), scoring.divisor(length, frequency_max));
        let sum = if constant == 0.0 { 0.0 } else { constant * scoring.term_score(1.0, 1.0, length_norm) };
        score_bounds.push(ScoreBound { row, static_score, divisor, length_norm, sum });
    }
    let (mut cursor, mut parts) = (PostingsCursor::new(&entries), constant);
    for &(term, ordinal) in terms {
        let weight: f64 =
            document_matcher.matcher.terms.get(term).probes.iter().map(|probe| weights.probes[*probe]).sum();
        let (idf, mut rest, mut steps) = (scoring.idf(term).abs(), &mut score_bounds[..], 10);
        parts += weight;
        cursor.open_term(&mut entries, ordinal)?;
        while let Some(next) = rest.first().filter(|_| weight != 0.0)
            && let Some(row) = cursor.advance_to_row(next.row)?
        {
            // `rest` holds distinct, sorted rows, so only its first `row - next.row` entries can be below `row`.
            let near = rest.len().min((row - next.row) as usize);
            let skipped = rest[..near].partition_point(|bound| bound.row < row);
            let found = rest.get_mut(skipped).filter(|bound| bound.row == row);
            let passed = skipped + usize::from(found.is_some());
            if let Some(bound) = found {
                let frequency = PostingPayload::decode(cursor.payload())?.frequency;
                bound.sum += weight * scoring.term_score(idf, frequency.into(), bound.length_norm);
            }
            (rest, steps) = (&mut rest[passed..], steps + 1);
        }
        scope.spend(POSTING_COST * steps)?;
    }
    // No margin for rounding is needed with at most two unweighted terms: their sum is the same in either order.
    Ok((score_bounds, if parts <= 2.0 && !weights.are_uneven { 1.0 } else { SCORE_BOUND_SAFETY_FACTOR }))
}
