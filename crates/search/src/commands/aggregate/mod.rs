//! FT.AGGREGATE: turns each matching document into a row, and sends the rows through a pipeline.
//!
//! A [`Request`] holds the clauses as the client wrote them. A [`Plan`] gives each property a *slot* in the rows, so that no name is looked
//! up for a row. The pipeline takes one row at a time: only a sort keeps rows, and only its best ones; a grouping keeps one state for each
//! group and reducer.

mod row_budget;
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
mod sort;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use dstore_resp::{ProtocolVersion, Reply};

use pipeline::Pipeline;
use plan::Plan;
pub(crate) use ranked::{Ranked, RankedPlan, ScoreNames};
pub(crate) use reply::of_rows;
pub use request::{AGGREGATION_ARGUMENTS_MAX, CursorOptions, GROUPINGS_MAX};
pub(crate) use request::{Request, check_count};

use crate::budget::Scope;
use crate::documents::Documents;
use crate::error::Error;
use crate::execute::for_each_match;
use crate::index::IndexDefinition;
use crate::query::Query;

/// FT.AGGREGATE. After WITHCURSOR the reply is one page with all rows, and the cursor 0. The caller may cut it into pages by
/// [`cursor_options`].
///
/// # Errors
/// If the request is invalid, if an expression fails for any row, or if `documents` stops the work.
pub fn aggregate(
    index: &IndexDefinition,
    args: &[Bytes],
    protocol: ProtocolVersion,
    documents: &dyn Documents,
) -> Result<Reply, Error> {
    documents.spend(args.iter().map(|word| 100 + word.len()).sum())?;
    let request = Request::parse(args)?;
    let rows = run(index, &request, protocol, documents)?;
    Ok(if request.cursor.is_some() { Reply::Array(vec![rows, Reply::Integer(0)]) } else { rows })
}

/// The options of WITHCURSOR, if the arguments of FT.AGGREGATE are valid and have that clause.
pub fn cursor_options(args: &[Bytes]) -> Option<CursorOptions> {
    args.iter().find(|word| word.eq_ignore_ascii_case(b"WITHCURSOR"))?;
    Request::parse(args).ok()?.cursor
}

/// The query of an aggregation, and whether it needs scores.
pub(crate) fn query_of(
    index: &IndexDefinition,
    args: &[Bytes],
    documents: &dyn Documents,
) -> Result<(Query, bool), Error> {
    let request = Request::parse(args)?;
    Ok((Query::parse(index, request.query, &request.options, documents)?, request.adds_scores))
}

fn run(
    index: &IndexDefinition,
    request: &Request<'_>,
    protocol: ProtocolVersion,
    documents: &dyn Documents,
) -> Result<Reply, Error> {
    let query = Query::parse(index, request.query, &request.options, documents)?;
    let plan = Plan::new(&index.schema, request, &query, documents)?;
    let mut pipeline = Pipeline::new(&plan, documents);
    let fields = input::fields_of(&plan.inputs);
    let visited = for_each_match(index, &query, request.adds_scores, &fields, documents, &mut |found| {
        let scope = Scope::new(documents);
        let subject = input::Subject { document: found.document, numbers: found.distances, found: Some(&found) };
        pipeline.push(input::read_row(&plan.inputs, &subject, request.options.dialect, &scope)?)?;
        if pipeline.is_satisfied() { Err(Error::Stopped) } else { Ok(()) }
    });
    if !pipeline.is_satisfied() {
        visited?;
    }
    let (total, rows) = pipeline.finish()?;
    Ok(of_rows(total, rows, protocol))
}
