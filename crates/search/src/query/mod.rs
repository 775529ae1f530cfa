//! [`Query`]: a parsed query, with its parameters filled in and its fields resolved.

mod attributes;
mod chinese;
mod expand;
mod filters;
mod lexer;
mod options;
mod parser;
mod tree;

use bytes::Bytes;

pub(crate) use options::{QueryOptions, Scorer};
pub(crate) use tree::{
    Condition, Interval, KnnClause, Node, Proximity, TermSetQuery, VectorClause, VectorFilterPolicy,
};

use crate::budget::Budget;
use crate::error::{Error, unsupported};
use crate::index::IndexDefinition;

/// The maximum length of a query string: enough for 20,000 UUIDs as tags.
pub const QUERY_BYTES_MAX: usize = 1 << 20;
/// The maximum nesting depth of a query. It bounds the stack, since functions on queries recurse.
pub const QUERY_DEPTH_MAX: usize = 128;

#[derive(Debug)]
pub(crate) struct Query {
    pub(crate) root: Node,
    /// The KNN clause, which selects among the documents that match `root`.
    pub(crate) nearest: Option<KnnClause>,
    /// The terms that each TEXT or TAG condition of the query looks for. A `Condition::TermSet` in the query tree holds an index into this
    /// list.
    pub(crate) probes: Vec<TermSetQuery>,
    pub(crate) options: QueryOptions,
    distance_names: Vec<Bytes>,
}

impl Query {
    pub(crate) fn parse(
        index: &IndexDefinition,
        text: &[u8],
        options: &QueryOptions,
        budget: &dyn Budget,
    ) -> Result<Query, Error> {
        if text.len() > QUERY_BYTES_MAX {
            return unsupported(format!("A query is limited to {QUERY_BYTES_MAX} bytes"));
        }
        budget.spend(20 * text.len() + 10 * options.clone_heap_bytes())?;
        let mut query = parser::Parser::new(index, text, options, budget).parse_query()?;
        expand::expand_query_terms(index, &mut query, budget)?;
        Ok(query)
    }

    /// The names of the result fields that hold vector distances, as set by AS or YIELD_DISTANCE_AS.
    pub(crate) fn distance_aliases(&self) -> &[Bytes] {
        &self.distance_names
    }
}
