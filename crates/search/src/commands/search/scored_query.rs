//! Tells the query of an FT.SEARCH without running it.

use bytes::Bytes;

use super::request::Request;
use crate::budget::Budget;
use crate::error::Error;
use crate::index::IndexDefinition;
use crate::query::Query;

/// The query, and whether the reply depends on the scores of its matches.
pub(crate) fn parse(index: &IndexDefinition, args: &[Bytes], budget: &dyn Budget) -> Result<(Query, bool), Error> {
    let (request, query) = Request::parse(index, args, budget)?;
    Ok((query, request.count > 0 && (request.with_scores || request.sort_by.is_none())))
}
