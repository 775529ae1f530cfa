//! FT.AGGREGATE: turns each matching document into a row, and sends the rows through a pipeline.
//!
//! A [`Request`] holds the parsed clauses. A [`Plan`] resolves each column name (*property*, in Redis's terms) to an index in the row
//! (*slot*), which avoids a lookup by name for every row.
//!
//! Rows stream through the pipeline one at a time. SORTBY buffers only its top rows, and GROUPBY keeps one accumulator per group and
//! reducer. Input rows borrow their values from the segments' columns where possible (`match_reader`), and are copied only by a step that
//! changes or keeps them. Remote ranges run the first steps themselves (`shard`), and the rows of a large cursor go to a temporary file
//! (`output`).

mod buffered_budget;
mod collect;
mod column_value;
mod columns;
mod distinct;
mod group;
mod input;
mod match_reader;
mod output;
mod pipeline;
mod plan;
mod ranked;
mod reducer;
mod reply;
mod request;
mod row;
mod row_budget;
pub(super) mod scored_query;
mod segment_columns;
mod shard;
mod shard_rows;
mod sort;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use dstore_resp::{ProtocolVersion, Reply};

use buffered_budget::BufferedBudget;
use input::RowLoader;
use match_reader::MatchReader;
use output::Output;
pub use output::RowSpool;
use pipeline::Pipeline;
use plan::Plan;
pub(crate) use ranked::{HybridHit, HybridPlan, ScoreNames};
pub(crate) use reply::rows_reply;
pub use request::{AGGREGATION_ARGUMENTS_MAX, CursorOptions, GROUPBY_CLAUSES_MAX};
pub(crate) use request::{Request, check_argument_count};
pub(crate) use shard::aggregate_shard;
use shard_rows::ShardRows;

use crate::collector::partial_result::CorpusStatistics;
use crate::documents::Documents;
use crate::error::Error;
use crate::execute::ordered::for_each_match_in_order;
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
    aggregate_with_spool(index, args, protocol, documents, None)
}

/// Like [`aggregate`], but a large result of WITHCURSOR goes to `spool`. The reply then has only the first page, followed by the spool's
/// handle instead of the cursor id.
///
/// # Errors
/// As [`aggregate`], or if the spool runs out of space.
pub fn aggregate_with_spool(
    index: &IndexDefinition,
    args: &[Bytes],
    protocol: ProtocolVersion,
    documents: &dyn Documents,
    spool: Option<Box<dyn RowSpool>>,
) -> Result<Reply, Error> {
    documents.spend(args.iter().map(|word| 100 + word.len()).sum())?;
    let request = Request::parse(args)?;
    let query = Query::parse(index, request.query, &request.options, documents)?;
    let plan = Plan::new(&index.schema, &request, &query, documents)?;
    let output = match request.cursor.zip(spool) {
        Some((cursor, spool)) => Output::with_spool(spool, cursor.count, protocol),
        None => Output::default(),
    };
    let budget = BufferedBudget::new(documents);
    let loader = RowLoader::new(&plan.inputs, request.options.dialect, documents);
    let mut pipeline = Pipeline::new(&plan, &loader, output, &budget);
    let reader = MatchReader::new(index, &request, &query, &plan, &loader);
    let fed = feed_matches(index, &request, &query, reader, &mut pipeline, &budget, documents);
    if !pipeline.is_limit_clause_satisfied() {
        fed?;
    }
    let (total, output) = pipeline.finish()?;
    budget.flush()?;
    let (rows, handle) = output.finish()?;
    let page = rows_reply(total, rows, protocol);
    Ok(if request.cursor.is_some() {
        Reply::Array(vec![page, handle.map_or(Reply::Integer(0), Reply::Bulk)])
    } else {
        page
    })
}

/// The options of WITHCURSOR, if the arguments of FT.AGGREGATE are valid and have that clause.
pub fn cursor_options(args: &[Bytes]) -> Option<CursorOptions> {
    args.iter().find(|word| word.eq_ignore_ascii_case(b"WITHCURSOR"))?;
    Request::parse(args).ok()?.cursor
}

/// Whether the arguments of FT.AGGREGATE are valid and sort the matches themselves, so that all shards must agree on the order of ties.
pub(crate) fn sorts_matches(args: &[Bytes]) -> bool {
    Request::parse(args).is_ok_and(|request| request.sorts_matches())
}

/// Feeds the local matches and the rows of remote shards into the pipeline, merged by key. Ends with `Error::Stopped` once a LIMIT is
/// satisfied.
fn feed_matches(
    index: &IndexDefinition,
    request: &Request<'_>,
    query: &Query,
    mut reader: MatchReader<'_>,
    pipeline: &mut Pipeline<'_>,
    budget: &BufferedBudget<'_>,
    documents: &dyn Documents,
) -> Result<(), Error> {
    let remote =
        if shard::runs_at_shards(request, query) { documents.exchange(&CorpusStatistics::default)? } else { None };
    let remote = remote.unwrap_or_default();
    pipeline.count_pruned_rows(remote.unlisted as usize);
    let mut shard_rows = ShardRows::new(&remote.row_pages, documents);
    let mut feed_remote_rows_before = |end: Option<&[u8]>, pipeline: &mut Pipeline<'_>| {
        while let Some(row) = shard_rows.next_before(end)? {
            pipeline.push_from_shard(row)?;
            pipeline.stop_if_satisfied()?;
        }
        Ok::<(), Error>(())
    };
    let pruned = for_each_match_in_order(index, query, reader.collect_options(), documents, |matched| {
        if !remote.row_pages.is_empty() {
            feed_remote_rows_before(Some(reader.key_of(matched)?), pipeline)?;
        }
        reader.read(matched, budget, pipeline)?;
        pipeline.stop_if_satisfied()
    })?;
    pipeline.count_pruned_rows(pruned as usize);
    feed_remote_rows_before(None, pipeline)
}
