//! FT.HYBRID: ranks the documents by a query and by a vector, and fuses the two rankings.
//!
//! ```text
//!  SEARCH ──> best scores ───────┐
//!  VSIM ────> nearest vectors ───┴──> fusion ──> the steps of an aggregation
//! ```
//!
//! Both subqueries see the same snapshot of the documents. A remote shard (key range) runs both in one request, and returns the top keys of
//! each.

mod fusion;
mod request;
mod subqueries;
mod vector;

use std::collections::BTreeSet;

use bytes::Bytes;
use dstore_resp::{ProtocolVersion, Reply};

use self::request::Request;
use self::subqueries::Subqueries;
use crate::collector::partial_result::PartialResult;
use crate::commands::aggregate::{self, CursorOptions, HybridPlan};
use crate::documents::Documents;
use crate::error::Error;
use crate::execute::matcher::TermDetail;
use crate::execute::query_doc_frequencies;
use crate::execute::score;
use crate::index::IndexDefinition;

/// The constant reported as `execution_time`. This crate has no clock, but clients expect a positive time.
const PLACEHOLDER_EXECUTION_MS: f64 = 0.001;

/// Runs FT.HYBRID. With WITHCURSOR, the reply has the entries `SEARCH` and `VSIM`, each with all rows of that subquery in one page and the
/// cursor id 0. The caller may replace these pages with real cursors, according to [`hybrid_cursor_options`].
///
/// # Errors
/// If the request is invalid, if an expression fails for any row, or if the work or memory budget runs out.
pub fn hybrid(
    index: &IndexDefinition,
    args: &[Bytes],
    protocol: ProtocolVersion,
    documents: &dyn Documents,
) -> Result<Reply, Error> {
    let (request, subqueries) = parse(index, args, documents)?;
    let plan = HybridPlan::new(&index.schema, &request.steps, request.score_names(), documents)?;
    let rankings = subqueries.rank(index, documents)?;
    let entry = |(name, value)| (Reply::Simple(name), value);
    if request.steps.cursor.is_some() {
        let page = |subquery: usize| -> Result<Reply, Error> {
            let (total, rows) = plan.run(fusion::unfused_hits(&rankings, subquery), documents)?;
            Ok(Reply::Array(vec![aggregate::rows_reply(total, rows, protocol), Reply::Integer(0)]))
        };
        return Ok(Reply::Map([("SEARCH", page(0)?), ("VSIM", page(1)?)].map(entry).into()));
    }
    let (total, rows) = plan.run(request.fusion.fuse(&rankings, documents)?.into_iter(), documents)?;
    let entries = [
        ("total_results", Reply::Integer(total as i64)),
        ("results", Reply::Array(rows)),
        ("warnings", Reply::Array(Vec::new())),
        ("execution_time", Reply::Double(PLACEHOLDER_EXECUTION_MS)),
    ];
    Ok(Reply::Map(entries.map(entry).into()))
}

/// The options of WITHCURSOR, if the arguments of FT.HYBRID are valid and have that clause.
pub fn hybrid_cursor_options(args: &[Bytes]) -> Option<CursorOptions> {
    args.iter().find(|word| word.eq_ignore_ascii_case(b"WITHCURSOR"))?;
    Request::parse(args).ok()?.steps.cursor
}

/// Runs FT.HYBRID on one shard, and returns the keys of its best text and vector matches as candidates for the final result. Returns no
/// keys if scoring first needs the statistics of the whole index.
pub(crate) fn shard_top_keys(
    index: &IndexDefinition,
    args: &[Bytes],
    has_global_stats: bool,
    documents: &dyn Documents,
) -> Result<PartialResult, Error> {
    let (_, subqueries) = parse(index, args, documents)?;
    if !has_global_stats && score::required_term_detail(&subqueries.text) > TermDetail::Verdict {
        query_doc_frequencies(index, &subqueries.text, documents)?;
        return Ok(PartialResult { needs_sums: true, ..PartialResult::default() });
    }
    let keys = subqueries.rank(index, documents)?.into_iter().flatten().map(|ranked| ranked.key);
    Ok(PartialResult::from_items(BTreeSet::from_iter(keys)))
}

fn parse<'a>(
    index: &IndexDefinition,
    args: &'a [Bytes],
    documents: &dyn Documents,
) -> Result<(Request<'a>, Subqueries), Error> {
    documents.spend(args.iter().map(|word| 100 + word.len()).sum())?;
    let request = Request::parse(args)?;
    let subqueries = Subqueries::new(index, &request, documents)?;
    Ok((request, subqueries))
}
