//! Top-k pruning: finds a segment's highest-scoring documents without computing the exact score of every match.
//!
//! A row's score is at most the sum of its terms' contributions, whether or not their subqueries match, without a proximity penalty.
//! Computing these upper bounds takes one pass over each term's postings. Only a row whose bound reaches the top-k threshold is
//! scored exactly.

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

/// The order of a segment's matches: by score, then by key length or version, then by row. Rows are sorted by key.
type RowRank = (u64, u64, u32);

/// Keeps only the `count` highest-scoring matches of a segment, and returns how many it removed. Does nothing unless the scorer has
/// bounds, all candidates are known to match, and there are many more than `count`. The scoring statistics must already cover the whole
/// index.
pub(super) fn prune_to_top_k(
    selection: &mut SegmentCandidates<'_>,
    count: usize,
    document_matcher: &mut DocumentMatcher<'_>,
) -> Result<u64, Error> {
    let matches = selection.candidates.rows.len();
    if !has_score_bounds(document_matcher.query.options.scorer)
        || !selection.candidates.are_exact
        || matches <= 3 * count as u64
    {
        return Ok(0);
    }
    let scope = ScopedBudget::new(selection.documents);
    let (score_bounds, margin) = score_bounds(selection, document_matcher, &scope)?;
    // If tied rows were written in the reverse order of their keys, each would displace an earlier one. So the last rows then go first.
    let mut last_rows = 0;
    if let [first, .., last] = &score_bounds[..]
        && first.sum == last.sum
        && let Some(mut versions) = selection.versions(document_matcher)?
        && versions.stored(first.row)? > versions.stored(last.row)?
    {
        last_rows = count;
    }
    let (mut best, (front, back)) = (TopK::new(count), score_bounds.split_at(score_bounds.len() - last_rows));
    for part in [back, front].into_iter().filter(|part| !part.is_empty()) {
        offer_rows(selection, part, margin, &mut best, document_matcher, &scope)?;
    }
    selection.candidates.rows = best.into_sorted().map(|((_, _, row), ())| row).collect();
    Ok(matches - selection.candidates.rows.len())
}

/// Whether a score follows from its sum of term scores by multiplications and divisions alone. Other steps may round two sums to a tie.
fn has_score_bounds(scorer: Scorer) -> bool {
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
    for &ScoreBound { row, static_score, divisor, sum, .. } in score_bounds {
        let bound = document_matcher.scoring().normalize(sum, static_score.abs().into(), divisor, 1) * margin;
        let highest = if bound.is_nan() { 0 } else { sortable_bits(-bound) };
        let bar = best.worst_rank_if_full().copied();
        if bar.is_some_and(|(score, ..)| score < highest) {
            continue;
        }
        let tie_breaker = match (&mut keys, &mut versions) {
            (Some(keys), _) => keys.get(row)?.len() as u64,
            (None, Some(versions)) => {
                let tied = bar.filter(|&(score, ..)| score == highest);
                versions.get(row, tied.map_or(u64::MAX, |(_, version, _)| version))?
            }
            (None, None) => 0,
        };
        if bar.is_none_or(|bar| (highest, tie_breaker, row) < bar)
            && let Some(found) = reader.match_row(row, document_matcher)?
        {
            let score = sortable_bits(-document_matcher.scoring().score(&found.scoring_inputs));
            best.offer((score, tie_breaker, row), (), 0, scope)?;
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
