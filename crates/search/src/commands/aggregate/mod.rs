//! FT.AGGREGATE: turns each matching document into a row, and sends the rows through a pipeline.
//!
//! A [`Request`] holds the parsed clauses. A [`Plan`] resolves each column name (*property*, in Redis's terms) to an index in the row
//! (*slot*), which avoids a lookup by name for every row.
//!
//! Rows stream through the pipeline one at a time. SORTBY buffers only its top rows, and GROUPBY keeps one accumulator per group and
//! reducer.

mod collect;
mod columns;
mod group;
mod input;
mod pipeline;
mod plan;
mod ranked;
mod reducer;
mod reply;
mod request;
mod row;
mod row_budget;
mod sort;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use dstore_resp::{ProtocolVersion, Reply};

use pipeline::Pipeline;
use plan::Plan;
pub(crate) use ranked::{HybridHit, HybridPlan, ScoreNames};
pub(crate) use reply::rows_reply;
pub use request::{AGGREGATION_ARGUMENTS_MAX, CursorOptions, GROUPBY_CLAUSES_MAX};
pub(crate) use request::{Request, check_argument_count};

use crate::budget::ScopedBudget;
use crate::documents::Documents;
use crate::error::Error;
use crate::execute::for_each_match;
use crate::index::IndexDefinition;
use crate::query::Query;

/// Runs FT.AGGREGATE. With WITHCURSOR, the reply holds all rows in one page, followed by the cursor id 0. The caller may split the rows
/// into pages according to [`cursor_options`].
///
/// # Errors
/// If the request is invalid, if an expression fails for any row, or if the work or memory budget runs out.
pub fn aggregate(
    index: &IndexDefinition,
    args: &[Bytes],
    protocol: ProtocolVersion,
    documents: &dyn Documents,
) -> Result<Reply, Error> {
    documents.spend(args.iter().map(|word| 100 + word.len()).sum())?;
    let request = Request::parse(args)?;
    let rows = run_aggregation(index, &request, protocol, documents)?;
    Ok(if request.cursor.is_some() { Reply::Array(vec![rows, Reply::Integer(0)]) } else { rows })
}

/// The options of WITHCURSOR, if the arguments of FT.AGGREGATE are valid and have that clause.
pub fn cursor_options(args: &[Bytes]) -> Option<CursorOptions> {
    args.iter().find(|word| word.eq_ignore_ascii_case(b"WITHCURSOR"))?;
    Request::parse(args).ok()?.cursor
}

/// Parses the query of FT.AGGREGATE. Also returns whether ADDSCORES asks for scores.
pub(crate) fn parse_aggregate_query(
    index: &IndexDefinition,
    args: &[Bytes],
    documents: &dyn Documents,
) -> Result<(Query, bool), Error> {
    let request = Request::parse(args)?;
    Ok((Query::parse(index, request.query, &request.options, documents)?, request.adds_scores))
}

fn run_aggregation(
    index: &IndexDefinition,
    request: &Request<'_>,
    protocol: ProtocolVersion,
    documents: &dyn Documents,
) -> Result<Reply, Error> {
    let query = Query::parse(index, request.query, &request.options, documents)?;
    let plan = Plan::new(&index.schema, request, &query, documents)?;
    let mut pipeline = Pipeline::new(&plan, documents);
    let fields = input::fields_for_inputs(&plan.inputs);
    let visited = for_each_match(index, &query, request.adds_scores, &fields, documents, &mut |found| {
        let scope = ScopedBudget::new(documents);
        let source = input::RowSource { document: found.document, numbers: found.distances, found: Some(&found) };
        pipeline.push(input::read_row(&plan.inputs, &source, request.options.dialect, &scope)?)?;
        if pipeline.is_limit_clause_satisfied() { Err(Error::Stopped) } else { Ok(()) }
    });
    if !pipeline.is_limit_clause_satisfied() {
        visited?;
    }
    let (total, rows) = pipeline.finish()?;
    Ok(rows_reply(total, rows, protocol))
}
