//! [`Subqueries`]: builds and runs the text query and the vector query of FT.HYBRID.

use bytes::Bytes;
use dstore_vectors::Metric;

use super::request::Request;
use crate::budget::Budget;
use crate::collector::top_k::{TopK, sortable_bits};
use crate::documents::Documents;
use crate::error::{Error, refuse};
use crate::execute::{CollectOptions, DistancePage, MatchedKey, for_each_matched_key};
use crate::index::IndexDefinition;
use crate::query::{Condition, Node, Query, TermSetQuery};

/// Keys with their scores, the highest first. Among equal scores, shorter keys come first.
pub(super) type KeysRankedByScore = Vec<RankedKey>;

pub(super) struct RankedKey {
    pub(super) key: Bytes,
    pub(super) score: f64,
    /// The vector distance; `None` in the text ranking.
    pub(super) distance: Option<f64>,
}

pub(super) struct Subqueries {
    pub(super) text: Query,
    vector: Query,
    metric: Metric,
    /// WINDOW: the maximum number of keys in each ranking.
    window: usize,
}

impl Subqueries {
    pub(super) fn new(
        index: &IndexDefinition,
        request: &Request<'_>,
        budget: &dyn Budget,
    ) -> Result<Subqueries, Error> {
        let (options, window) = (&request.steps.options, request.fusion.window);
        let parse = |text: &Bytes, clause| {
            let query = Query::parse(index, text, options, budget)?;
            let mut has_vector = query.nearest.is_some();
            query.root.walk(&mut |node| has_vector |= matches!(node.condition, Condition::Near { .. }));
            if has_vector {
                refuse(format!("Vector expressions are not allowed in FT.HYBRID {clause}"))
            } else {
                Ok(query)
            }
        };
        let mut text = parse(request.text, "SEARCH")?;
        zero_default_tag_weights(&mut text.root, &text.probes);
        let metric = request.vector.metric(index)?;
        let filter = request.vector.filter.map(|filter| parse(filter, "FILTER")).transpose()?;
        Ok(Subqueries {
            text,
            vector: request.vector.build_query(index, filter, window, options, budget)?,
            metric,
            window,
        })
    }

    /// Runs the text query (SEARCH) and the vector query (VSIM), and returns the top hits of each.
    pub(super) fn rank(
        &self,
        index: &IndexDefinition,
        documents: &dyn Documents,
    ) -> Result<[KeysRankedByScore; 2], Error> {
        let lowest = |query, wanted, cost_of: fn(&MatchedKey<'_>) -> f64| {
            let mut best = TopK::<((u64, usize), Bytes), f64>::new(self.window);
            for_each_matched_key(index, query, wanted, documents, &mut |matched| {
                let (cost, key) = (cost_of(&matched), matched.key);
                let rank = (sortable_bits(cost), key.len());
                if best.worst_rank_if_full().is_some_and(|(bar, last)| (*bar, &last[..]) <= (rank, key)) {
                    return Ok(());
                }
                best.offer((rank, Bytes::copy_from_slice(key)), cost, key.len(), documents)
            })?;
            Ok::<_, Error>(best.into_sorted().map(|((_, key), cost)| (key, cost)))
        };
        // Run the text query first: it needs scoring statistics, which other shards send only in their first response.
        let with_scores = CollectOptions { scores: true, best: Some(self.window), ..CollectOptions::default() };
        let text = lowest(&self.text, with_scores, |matched| -matched.score)?;
        let distance_page = Some(DistancePage { alias: 0, count: self.window, descends: false });
        let nearest = CollectOptions { distance_page, ..CollectOptions::default() };
        let vector = lowest(&self.vector, nearest, |matched| matched.distances[0].unwrap_or(f64::NAN))?;
        Ok([
            text.map(|(key, cost)| RankedKey { key, score: -cost, distance: None }).collect(),
            vector
                .map(|(key, distance)| RankedKey {
                    key,
                    score: similarity(self.metric, distance),
                    distance: Some(distance),
                })
                .collect(),
        ])
    }
}

/// Converts a vector distance to a similarity from 0 to 1. With the inner product metric, the result can be outside these bounds if a
/// vector's norm exceeds 1.
fn similarity(metric: Metric, distance: f64) -> f64 {
    match metric {
        Metric::L2 => 1.0 / (1.0 + distance),
        Metric::InnerProduct | Metric::Cosine => 1.0 - distance / 2.0,
    }
}

/// Sets the weight of tag conditions to 0, so that they filter documents without affecting scores, as in Redis. A condition keeps its
/// weight if the query has changed it from the default of 1.
fn zero_default_tag_weights(node: &mut Node, probes: &[TermSetQuery]) {
    let children = match &mut node.condition {
        Condition::TermSet(probe) if probes[*probe].tag_field.is_some() && node.weight == 1.0 => {
            node.weight = 0.0;
            return;
        }
        Condition::And(children, _) | Condition::Or(children) => &mut children[..],
        Condition::Optional(child) => std::slice::from_mut(&mut **child),
        _ => return,
    };
    for child in children {
        zero_default_tag_weights(child, probes);
    }
}
