//! Tells the query of an FT.AGGREGATE without running it.

use bytes::Bytes;

use super::request::Request;
use crate::budget::Budget;
use crate::error::Error;
use crate::index::IndexDefinition;
use crate::query::Query;

/// The query, and whether the reply depends on the scores of its matches.
pub(crate) fn parse(index: &IndexDefinition, args: &[Bytes], budget: &dyn Budget) -> Result<(Query, bool), Error> {
    let request = Request::parse(args)?;
    Ok((Query::parse(index, request.query, &request.options, budget)?, request.adds_scores))
}
