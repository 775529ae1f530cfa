//! [`Fusion`]: the clause COMBINE, which merges the text and vector rankings by reciprocal rank fusion or a weighted sum.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::request::{ClauseOptions, YIELD_SCORE_AS};
use super::subqueries::{KeysRankedByScore, RankedKey};
use crate::arguments::Arguments;
use crate::budget::Budget;
use crate::collector::top_k::sortable_bits;
use crate::commands::aggregate::HybridHit;
use crate::error::{Error, refuse};

// Redis's defaults.
const FUSION_WINDOW_DEFAULT: usize = 20;
const RRF_CONSTANT_DEFAULT: f64 = 60.0;
const LINEAR_WEIGHTS_DEFAULT: [f64; 2] = [0.3, 0.7];

pub(super) struct Fusion<'a> {
    method: Method,
    /// WINDOW: the number of top hits of each ranking that are fused.
    pub(super) window: usize,
    pub(super) score_name: Option<&'a Bytes>,
}

#[derive(Clone, Copy)]
enum Method {
    /// Scores a document by the sum of `1 / (constant + rank)` over the rankings. See Cormack, Clarke and Büttcher, "Reciprocal Rank Fusion
    /// outperforms Condorcet and individual Rank Learning Methods", 2009.
    ReciprocalRank {
        constant: f64,
    },
    Linear {
        weights: [f64; 2],
    },
}

impl<'a> Fusion<'a> {
    /// Reads COMBINE, if it is next.
    pub(super) fn parse(args: &mut Arguments<'a>) -> Result<Fusion<'a>, Error> {
        if !args.accept("COMBINE") {
            return Ok(Fusion {
                method: Method::ReciprocalRank { constant: RRF_CONSTANT_DEFAULT },
                window: FUSION_WINDOW_DEFAULT,
                score_name: None,
            });
        }
        let mut settings = ClauseOptions::default();
        let method = if args.accept("RRF") {
            settings.parse_all(
                "RRF",
                args.next_counted_list().map_err(|bad| bad.for_option("RRF"))?,
                &["CONSTANT", "WINDOW", YIELD_SCORE_AS],
            )?;
            Method::ReciprocalRank {
                constant: settings.get_float_at_least("CONSTANT", 0.0)?.unwrap_or(RRF_CONSTANT_DEFAULT),
            }
        } else if args.accept("LINEAR") {
            let words = args.next_counted_list().map_err(|bad| bad.for_option("LINEAR"))?;
            settings.parse_all("LINEAR", words, &["ALPHA", "BETA", "WINDOW", YIELD_SCORE_AS])?;
            match (settings.get_float_at_least("ALPHA", f64::MIN)?, settings.get_float_at_least("BETA", f64::MIN)?) {
                (Some(alpha), Some(beta)) => Method::Linear { weights: [alpha, beta] },
                (None, None) => Method::Linear { weights: LINEAR_WEIGHTS_DEFAULT },
                _ => return refuse("LINEAR requires both ALPHA and BETA, or neither"),
            }
        } else {
            return refuse("COMBINE requires RRF or LINEAR");
        };
        settings.try_parse_option(args, &[YIELD_SCORE_AS])?;
        Ok(Fusion {
            method,
            window: settings.get_result_count("WINDOW")?.unwrap_or(FUSION_WINDOW_DEFAULT),
            score_name: settings.get(YIELD_SCORE_AS),
        })
    }

    /// The keys of both rankings, with the highest fused score first.
    pub(super) fn fuse<'r>(
        &self,
        rankings: &'r [KeysRankedByScore; 2],
        budget: &dyn Budget,
    ) -> Result<Vec<HybridHit<'r>>, Error> {
        let mut by_key = BTreeMap::new();
        for (subquery, ranking) in rankings.iter().enumerate() {
            for (place, RankedKey { key, score, distance }) in (1u32..).zip(ranking) {
                // Also charge CPU time for this key's share of the final sort.
                budget.spend((40 + key.len() / 8) * (by_key.len() + 2).ilog2() as usize)?;
                budget.hold(4 * size_of::<HybridHit<'_>>())?;
                let fused =
                    by_key.entry(key).or_insert(HybridHit { key, score: 0.0, subscores: [None; 2], distance: None });
                fused.distance = fused.distance.or(*distance);
                fused.subscores[subquery] = Some(*score);
                fused.score += match self.method {
                    Method::ReciprocalRank { constant } => 1.0 / (constant + f64::from(place)),
                    Method::Linear { weights } => weights[subquery] * score,
                };
            }
        }
        let mut fused = Vec::from_iter(by_key.into_values());
        fused.sort_unstable_by_key(|ranked| (sortable_bits(-ranked.score), ranked.key.len(), ranked.key));
        Ok(fused)
    }
}

/// Returns the hits of the text query (`subquery` 0) or the vector query (`subquery` 1) with their original scores. FT.HYBRID with
/// WITHCURSOR returns the two rankings separately instead of fusing them.
pub(super) fn unfused_hits(
    rankings: &[KeysRankedByScore; 2],
    subquery: usize,
) -> impl ExactSizeIterator<Item = HybridHit<'_>> {
    rankings[subquery].iter().map(move |RankedKey { key, score, distance }| HybridHit {
        key,
        distance: *distance,
        score: *score,
        subscores: [0, 1].map(|part| (part == subquery).then_some(*score)),
    })
}
