//! [`HybridPlan`]: runs the steps of an aggregation on the documents that FT.HYBRID has ranked.

use bytes::Bytes;
use dstore_resp::Reply;

use super::columns::Columns;
use super::input::{RowLoader, RowSource, SlotSource};
use super::output::Output;
use super::pipeline::Pipeline;
use super::plan::{Plan, SCORE_PROPERTY, Step};
use super::request::{Clause, Request};
use super::row::{CowRow, MatchDetails, RowSink as _};
use crate::budget::{Budget, ScopedBudget};
use crate::documents::{Document, Documents};
use crate::error::{Error, excerpt, refuse, unsupported};
use crate::expression::KEY_PROPERTY;
use crate::schema::Schema;

/// A hit of FT.HYBRID, with its fused score.
pub(crate) struct HybridHit<'a> {
    pub(crate) key: &'a [u8],
    pub(crate) score: f64,
    /// The document's scores in the text and the vector ranking; `None` where it is absent.
    pub(crate) subscores: [Option<f64>; 2],
    /// The vector distance, if the document is in the vector ranking.
    pub(crate) distance: Option<f64>,
}

/// The names that a client has given to the scores of a [`HybridHit`].
#[derive(Clone, Copy)]
pub(crate) struct ScoreNames<'a> {
    pub(crate) fused: Option<&'a Bytes>,
    pub(crate) subscores: [Option<&'a Bytes>; 2],
}

pub(crate) struct HybridPlan<'s> {
    plan: Plan<'s>,
    dialect: u8,
}

impl<'s> HybridPlan<'s> {
    /// Plans the aggregation steps of FT.HYBRID. Each score that YIELD_SCORE_AS names becomes a property (a named column) of the rows. If
    /// the request has no LOAD, the document's key and the fused score become properties too.
    pub(crate) fn new(
        schema: &'s Schema,
        request: &Request<'_>,
        names: ScoreNames<'_>,
        budget: &dyn Budget,
    ) -> Result<HybridPlan<'s>, Error> {
        let (mut columns, score) = (Columns::from_schema(schema), Bytes::from_static(SCORE_PROPERTY));
        columns.is_ordered = true;
        columns.scores.insert(score.clone(), 0);
        let loads = request.clauses.iter().any(|clause| matches!(clause, Clause::Load { .. } | Clause::LoadAll));
        if !loads {
            columns.define_loaded_property(&KEY_PROPERTY.into(), SlotSource::Key);
        }
        let fused = names.fused.or((!loads).then_some(&score));
        for (at, name) in [fused].into_iter().chain(names.subscores).enumerate() {
            let Some(name) = name else { continue };
            if name != SCORE_PROPERTY && schema.field(name).is_some() {
                return refuse(format!("Property `{}` already exists in schema", excerpt(name)));
            }
            if name == KEY_PROPERTY || *columns.scores.entry(name.clone()).or_insert(at) != at {
                return refuse(format!("Property `{}` specified more than once", excerpt(name)));
            }
            columns.define_loaded_property(name, SlotSource::Number(at));
        }
        // Redis's reserved names. They yield to the client's own names.
        columns.scores.entry("__combined_score".into()).or_insert(0);
        columns.scores.entry("vector_distance".into()).or_insert(3);
        let mut plan = Plan::with_columns(columns, request, budget)?;
        if plan.inputs.iter().any(|(_, input)| matches!(input, SlotSource::MatchedTerms)) {
            return unsupported("matched_terms is not supported on FT.HYBRID");
        }
        // Only FILTER and GROUPBY change the result count. Without them, reading can stop after the requested page.
        plan.counts_all = plan.steps.iter().any(|step| matches!(step, Step::Filter(_) | Step::Group(_)));
        Ok(HybridPlan { plan, dialect: request.options.dialect })
    }

    /// Runs the pipeline over the ranked hits. Returns the total count, and one reply map for each output row.
    pub(crate) fn run<'r>(
        &self,
        ranking: impl ExactSizeIterator<Item = HybridHit<'r>>,
        documents: &dyn Documents,
    ) -> Result<(usize, Vec<Reply>), Error> {
        let (plan, count) = (&self.plan, ranking.len());
        let needs_content =
            plan.inputs.iter().any(|(_, input)| !matches!(input, SlotSource::Key | SlotSource::Number(_)));
        let loader = RowLoader::new(&plan.inputs, self.dialect, documents);
        let mut pipeline = Pipeline::new(plan, &loader, Output::default(), documents);
        for HybridHit { key, score, subscores: [first, second], distance } in ranking {
            let mut push = |document: Document<'_>| {
                let source = RowSource { document, numbers: &[Some(score), first, second, distance], found: None };
                let scope = ScopedBudget::new(documents);
                pipeline.push(CowRow::Owned(loader.read_row(&source, &scope)?), MatchDetails::default())
            };
            if needs_content {
                documents.load_fields(key, &loader.fields, &mut push)?;
            } else {
                push(Document::key_only(key))?;
            }
            if pipeline.is_limit_clause_satisfied() {
                break;
            }
        }
        let (total, output) = pipeline.finish()?;
        let (rows, _) = output.finish()?;
        Ok((if plan.counts_all { total } else { count }, rows))
    }
}
