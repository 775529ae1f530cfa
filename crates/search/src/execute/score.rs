//! The scorers. Their formulas are those that Redis prints for EXPLAINSCORE.

use crate::execute::matcher::{HitGroupKind, HitTree, TermDetail, TermId, TermTable};
use crate::query::{Condition, Node, Query, QueryOptions, Scorer};

/// BM25's term frequency saturation, k1. It is an `f32` as in Redis, since the rounding shows in the scores.
const BM25_K1: f32 = 1.2;
/// The length normalization parameter, b, of BM25STD and its variants.
const BM25STD_B: f64 = 0.75;
/// The parameter b of the deprecated scorer BM25.
const LEGACY_BM25_B: f64 = 0.5;

/// The number of documents in an index, and their total length.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CorpusTotals {
    pub(crate) documents: u64,
    pub(crate) length: u64,
}

/// The per-document inputs of scoring.
#[derive(Debug)]
pub(crate) struct ScoringInputs {
    pub(crate) hit: HitTree,
    /// The document's static score, from SCORE or SCORE_FIELD. For the HAMMING scorer, the payload similarity.
    pub(crate) static_score: f64,
    pub(crate) length: u32,
    pub(crate) frequency_max: u32,
    pub(crate) proximity_penalty: u32,
}

/// Returns what the query's scorer needs to know about each document's terms, such as their frequencies or positions.
pub(crate) fn required_term_detail(query: &Query) -> TermDetail {
    fn has_terms(node: &Node) -> bool {
        match node.condition {
            Condition::TermSet(_) | Condition::Everything => true,
            Condition::Not(_) => false,
            _ => node.children().iter().any(has_terms),
        }
    }
    match query.options.scorer {
        _ if query.nearest.is_some() && matches!(query.root.condition, Condition::Everything) => TermDetail::Verdict,
        Scorer::DocScore | Scorer::Hamming => TermDetail::Verdict,
        Scorer::Bm25Std | Scorer::Bm25StdNorm | Scorer::Bm25StdTanh if !has_terms(&query.root) => TermDetail::Verdict,
        Scorer::Bm25Std | Scorer::Bm25StdNorm | Scorer::Bm25StdTanh | Scorer::DisMax => TermDetail::Frequencies,
        Scorer::Bm25 | Scorer::TfIdfDocNorm => TermDetail::Positions,
        Scorer::TfIdf => TermDetail::AllTerms,
    }
}

/// Returns the part of a document's score that does not depend on its terms. This is normally `score`.
/// For the HAMMING scorer it is `1 / (1 + d)`, where `d` is the Hamming distance between the query's payload and the document's.
pub(crate) fn static_score(options: &QueryOptions, score: f32, payload: Option<&[u8]>) -> f64 {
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
    pub(crate) terms: &'a TermTable<'a>,
    pub(crate) totals: CorpusTotals,
}

impl Scoring<'_> {
    /// Computes a document's score. For BM25STD.NORM, the caller still has to divide by the highest score.
    pub(crate) fn score(&self, scoring_inputs: &ScoringInputs) -> f64 {
        let &ScoringInputs { ref hit, static_score, length, frequency_max, proximity_penalty } = scoring_inputs;
        let sum = self.score_hit_tree(hit, self.length_norm(length));
        self.normalize(sum, static_score, self.divisor(length, frequency_max), proximity_penalty)
    }

    /// The statistic of a document that the TFIDF scorers divide by; 1 for the others.
    #[inline]
    pub(crate) fn divisor(&self, length: u32, frequency_max: u32) -> u32 {
        match self.options.scorer {
            Scorer::TfIdf => frequency_max,
            Scorer::TfIdfDocNorm => length,
            _ => 1,
        }
    }

    /// Turns the sum of a document's term scores into its score.
    #[inline]
    pub(crate) fn normalize(&self, sum: f64, static_score: f64, divisor: u32, proximity_penalty: u32) -> f64 {
        match self.options.scorer {
            Scorer::Bm25Std | Scorer::Bm25StdNorm => static_score * sum,
            Scorer::Bm25StdTanh => (static_score * sum / self.options.tanh_factor).tanh(),
            Scorer::Bm25 | Scorer::TfIdf | Scorer::TfIdfDocNorm if divisor == 0 => 0.0,
            Scorer::Bm25 | Scorer::TfIdf | Scorer::TfIdfDocNorm => {
                static_score * sum / f64::from(divisor) / f64::from(proximity_penalty)
            }
            Scorer::DisMax => sum,
            Scorer::DocScore | Scorer::Hamming => static_score,
        }
    }

    fn doc_frequency(&self, term: TermId) -> f64 {
        self.terms.get(term).documents.max(1) as f64
    }

    #[inline]
    fn average_document_length(&self) -> f64 {
        self.totals.length as f64 / self.totals.documents as f64
    }

    /// Whether the scorer is BM25STD or one of its variants. These give NUMERIC and GEO conditions no score.
    #[inline]
    pub(crate) fn is_standard(&self) -> bool {
        matches!(self.options.scorer, Scorer::Bm25Std | Scorer::Bm25StdNorm | Scorer::Bm25StdTanh)
    }

    /// A term's inverse document frequency (IDF).
    pub(crate) fn idf(&self, term: TermId) -> f64 {
        let (all, doc_frequency) = (self.totals.documents as f64, self.doc_frequency(term));
        if self.is_standard() {
            f64::from(1.0 + (all - doc_frequency + 0.5) as f32 / (doc_frequency + 0.5) as f32).ln()
        } else {
            (1.0 + (all + 1.0) / doc_frequency).log2().floor()
        }
    }

    /// The length normalization of the BM25 scorers. BM25STD has `k1 * (1 - b + b * length / average length)`.
    #[inline]
    pub(crate) fn length_norm(&self, length: u32) -> f64 {
        let average = self.average_document_length();
        if self.is_standard() {
            bm25_length_norm(BM25STD_B, if average > 0.0 { f64::from(length) / average } else { 1.0 })
        } else {
            bm25_length_norm(LEGACY_BM25_B, average)
        }
    }

    /// One term's contribution to a score.
    #[inline]
    pub(crate) fn term_score(&self, idf: f64, frequency: f64, length_norm: f64) -> f64 {
        match self.options.scorer {
            Scorer::Bm25Std | Scorer::Bm25StdNorm | Scorer::Bm25StdTanh => {
                idf * frequency * f64::from(BM25_K1 + 1.0) / (frequency + length_norm)
            }
            Scorer::Bm25 => idf * frequency / (frequency + length_norm),
            Scorer::TfIdf | Scorer::TfIdfDocNorm => idf * frequency,
            Scorer::DisMax | Scorer::DocScore | Scorer::Hamming => frequency,
        }
    }

    fn score_hit_tree(&self, hit: &HitTree, length_norm: f64) -> f64 {
        match hit {
            HitTree::Group { kind, weight, hits } => {
                let parts = hits.iter().map(|hit| self.score_hit_tree(hit, length_norm));
                let takes_best = matches!(
                    (kind, self.options.scorer),
                    (HitGroupKind::Pattern, _) | (HitGroupKind::Union, Scorer::DisMax)
                );
                weight * if takes_best { parts.fold(0.0, f64::max) } else { parts.sum() }
            }
            HitTree::Unscored => 0.0,
            HitTree::Value if self.is_standard() => 0.0,
            HitTree::Value | HitTree::Everything => self.term_score(1.0, 1.0, length_norm),
            HitTree::Term { term, frequency } => self.term_score(self.idf(*term), f64::from(*frequency), length_norm),
        }
    }
}

#[inline]
fn bm25_length_norm(b: f64, size: f64) -> f64 {
    f64::from(BM25_K1) * (1.0 - b + b * size)
}
