//! [`Fusion`]: the clause COMBINE, which makes one ranking from two.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::subqueries::Ranking;
use super::request::{Settings, YIELD};
use crate::arguments::Arguments;
use crate::budget::Budget;
use crate::collector::top_k::rank_of;
use crate::commands::aggregate::Ranked;
use crate::error::{Error, refuse};

// Redis's defaults.
const WINDOW: usize = 20;
const CONSTANT: f64 = 60.0;
const WEIGHTS: [f64; 2] = [0.3, 0.7];

pub(super) struct Fusion<'a> {
    method: Method,
    /// How many keys of each ranking take part.
    pub(super) window: usize,
    pub(super) score_name: Option<&'a Bytes>,
}

#[derive(Clone, Copy)]
enum Method {
    /// Cormack, Clarke and Büttcher, "Reciprocal Rank Fusion outperforms Condorcet and individual Rank Learning Methods", 2009.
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
                method: Method::ReciprocalRank { constant: CONSTANT },
                window: WINDOW,
                score_name: None,
            });
        }
        let mut settings = Settings::default();
        let method = if args.accept("RRF") {
            settings.read("RRF", args.counted().map_err(|bad| bad.of("RRF"))?, &["CONSTANT", "WINDOW", YIELD])?;
            Method::ReciprocalRank { constant: settings.number("CONSTANT", 0.0)?.unwrap_or(CONSTANT) }
        } else if args.accept("LINEAR") {
            let words = args.counted().map_err(|bad| bad.of("LINEAR"))?;
            settings.read("LINEAR", words, &["ALPHA", "BETA", "WINDOW", YIELD])?;
            match (settings.number("ALPHA", f64::MIN)?, settings.number("BETA", f64::MIN)?) {
                (Some(alpha), Some(beta)) => Method::Linear { weights: [alpha, beta] },
                (None, None) => Method::Linear { weights: WEIGHTS },
                _ => return refuse("LINEAR requires both ALPHA and BETA, or neither"),
            }
        } else {
            return refuse("COMBINE requires RRF or LINEAR");
        };
        settings.accept(args, &[YIELD])?;
        Ok(Fusion { method, window: settings.count("WINDOW")?.unwrap_or(WINDOW), score_name: settings.get(YIELD) })
    }

    /// The keys of both rankings, with the highest fused score first.
    pub(super) fn fuse<'r>(&self, rankings: &'r [Ranking; 2], budget: &dyn Budget) -> Result<Vec<Ranked<'r>>, Error> {
        let mut by_key = BTreeMap::new();
        for (half, ranking) in rankings.iter().enumerate() {
            for (place, (key, score)) in (1u32..).zip(ranking) {
                // This pays for the key's share of the sorting too.
                budget.spend((40 + key.len() / 8) * (by_key.len() + 2).ilog2() as usize)?;
                budget.hold(4 * size_of::<Ranked<'_>>())?;
                let fused = by_key.entry(key).or_insert(Ranked { key, score: 0.0, parts: [None; 2] });
                fused.parts[half] = Some(*score);
                fused.score += match self.method {
                    Method::ReciprocalRank { constant } => 1.0 / (constant + f64::from(place)),
                    Method::Linear { weights } => weights[half] * score,
                };
            }
        }
        let mut fused = Vec::from_iter(by_key.into_values());
        fused.sort_unstable_by_key(|ranked| (rank_of(-ranked.score), ranked.key.len(), ranked.key));
        Ok(fused)
    }
}

/// One of the rankings, with its own scores.
pub(super) fn unfused(rankings: &[Ranking; 2], half: usize) -> impl ExactSizeIterator<Item = Ranked<'_>> {
    rankings[half].iter().map(move |(key, score)| Ranked {
        key,
        score: *score,
        parts: [0, 1].map(|part| (part == half).then_some(*score)),
    })
}
