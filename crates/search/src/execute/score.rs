//! The scorers. Their formulas are those that Redis prints for EXPLAINSCORE.

use crate::execute::matcher::{Detail, GroupKind, Hit, TermId, Terms};
use crate::query::{Condition, Node, Query, QueryOptions, Scorer};

/// BM25's saturation of frequencies. Redis has it in single precision, which shows in the scores.
const K1: f32 = 1.2;
/// BM25's weight of a document's length.
const B: f64 = 0.5;

/// Sums over all documents of an index.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Totals {
    pub(crate) documents: u64,
    pub(crate) length: u64,
}

/// The per-document inputs of scoring.
#[derive(Debug)]
pub(crate) struct Evidence {
    pub(crate) hit: Hit,
    /// The score that the document has without a query.
    pub(crate) prior: f64,
    pub(crate) length: u32,
    pub(crate) frequency_max: u32,
    pub(crate) spread: u32,
}

/// The level of term detail that the matcher must collect for the query's scorer.
pub(crate) fn detail(query: &Query) -> Detail {
    fn has_terms(node: &Node) -> bool {
        match node.condition {
            Condition::Probe(_) | Condition::Everything => true,
            Condition::Not(_) => false,
            _ => node.children().iter().any(has_terms),
        }
    }
    match query.options.scorer {
        _ if query.nearest.is_some() && matches!(query.root.condition, Condition::Everything) => Detail::Verdict,
        Scorer::DocScore | Scorer::Hamming => Detail::Verdict,
        Scorer::Bm25Std | Scorer::Bm25StdNorm | Scorer::Bm25StdTanh if !has_terms(&query.root) => Detail::Verdict,
        Scorer::Bm25Std | Scorer::Bm25StdNorm | Scorer::Bm25StdTanh | Scorer::DisMax => Detail::Frequencies,
        Scorer::Bm25 | Scorer::TfIdfDocNorm => Detail::Positions,
        Scorer::TfIdf => Detail::AllTerms,
    }
}

/// The document's own score; for HAMMING, the likeness of the payloads.
pub(crate) fn prior(options: &QueryOptions, score: f32, payload: Option<&[u8]>) -> f64 {
    match (options.scorer, &options.payload, payload) {
        (Scorer::Hamming, Some(wanted), Some(own)) if wanted.len() == own.len() && !own.is_empty() => {
            1.0 / (1.0 + wanted.iter().zip(own).map(|(a, b)| f64::from((a ^ b).count_ones())).sum::<f64>())
        }
        (Scorer::Hamming, ..) => 0.0,
        _ => score.into(),
    }
}

pub(crate) struct Scoring<'a> {
    pub(crate) options: &'a QueryOptions,
    pub(crate) terms: &'a Terms<'a>,
    pub(crate) totals: Totals,
}

impl Scoring<'_> {
    /// Computes a document's score. For BM25STD.NORM, the caller still has to divide by the highest score.
    pub(crate) fn score(&self, evidence: &Evidence) -> f64 {
        let &Evidence { ref hit, prior, length, frequency_max, spread } = evidence;
        let sum = self.sum(hit, length);
        let normalized = |norm: u32| if norm == 0 { 0.0 } else { prior * sum / f64::from(norm) / f64::from(spread) };
        match self.options.scorer {
            Scorer::Bm25Std | Scorer::Bm25StdNorm => prior * sum,
            Scorer::Bm25StdTanh => (prior * sum / self.options.tanh_factor).tanh(),
            Scorer::Bm25 => normalized(1),
            Scorer::TfIdf => normalized(frequency_max),
            Scorer::TfIdfDocNorm => normalized(length),
            Scorer::DisMax => sum,
            Scorer::DocScore | Scorer::Hamming => prior,
        }
    }

    fn having(&self, term: TermId) -> f64 {
        self.terms.get(term).documents.max(1) as f64
    }

    #[inline]
    fn average_length(&self) -> f64 {
        self.totals.length as f64 / self.totals.documents as f64
    }

    /// A term's inverse document frequency (IDF) under BM25STD.
    pub(crate) fn rarity(&self, term: TermId) -> f64 {
        let (all, having) = (self.totals.documents as f64, self.having(term));
        f64::from(1.0 + (all - having + 0.5) as f32 / (having + 0.5) as f32).ln()
    }

    /// BM25STD's length normalization: `k1 * (1 - b + b * length / average length)`.
    #[inline]
    pub(crate) fn damping(&self, length: u32) -> f64 {
        let average = self.average_length();
        damping_of(if average > 0.0 { f64::from(length) / average } else { 1.0 })
    }

    fn sum(&self, hit: &Hit, length: u32) -> f64 {
        let scorer = self.options.scorer;
        let is_standard = matches!(scorer, Scorer::Bm25Std | Scorer::Bm25StdNorm | Scorer::Bm25StdTanh);
        let all = self.totals.documents as f64;
        let (frequency, rarity) = match hit {
            Hit::Group { kind, weight, hits } => {
                let parts = hits.iter().map(|hit| self.sum(hit, length));
                let takes_best = matches!((kind, scorer), (GroupKind::Pattern, _) | (GroupKind::Union, Scorer::DisMax));
                return weight * if takes_best { parts.fold(0.0, f64::max) } else { parts.sum() };
            }
            Hit::Unscored => return 0.0,
            Hit::Value if is_standard => return 0.0,
            Hit::Value | Hit::Everything => (1.0, 1.0),
            Hit::Term { term, frequency } => {
                let rarity = if is_standard {
                    self.rarity(*term)
                } else {
                    (1.0 + (all + 1.0) / self.having(*term)).log2().floor()
                };
                (f64::from(*frequency), rarity)
            }
        };
        match scorer {
            Scorer::Bm25Std | Scorer::Bm25StdNorm | Scorer::Bm25StdTanh => {
                bm25(rarity, frequency, self.damping(length))
            }
            Scorer::Bm25 => rarity * frequency / (frequency + damping_of(self.average_length())),
            Scorer::TfIdf | Scorer::TfIdfDocNorm => rarity * frequency,
            Scorer::DisMax | Scorer::DocScore | Scorer::Hamming => frequency,
        }
    }
}

#[inline]
fn damping_of(size: f64) -> f64 {
    f64::from(K1) * (1.0 - B + B * size)
}

/// One term's contribution to a BM25STD score. `rarity` is the IDF, and `damping` the length normalization.
#[inline]
pub(crate) fn bm25(rarity: f64, frequency: f64, damping: f64) -> f64 {
    rarity * frequency * f64::from(K1 + 1.0) / (frequency + damping)
}
