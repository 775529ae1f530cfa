//! FT.SEARCH: ranks the matches of a query, and loads the documents of one page.

mod content;
mod highlight;
mod request;

use std::cmp::Reverse;

use bytes::Bytes;
use dstore_resp::{ProtocolVersion, Reply};

use content::Projection;
pub use request::RESULTS_MAX;
pub(crate) use request::Request;

use crate::best::{Best, rank_of};
use crate::documents::Documents;
use crate::error::{Error, excerpt, refuse};
use crate::index::Index;
use crate::matcher::Distances;
use crate::matches::for_each_key;
use crate::numbers::general;
use crate::query::Query;
use crate::schema::Field;
use crate::values::{Loaded, sort_value};

/// FT.SEARCH.
///
/// # Errors
///
/// If the query or an option is invalid, or if the budget ends.
pub fn search(
    index: &Index,
    args: &[Bytes],
    protocol: ProtocolVersion,
    documents: &dyn Documents,
) -> Result<Reply, Error> {
    let (request, query) = Request::parse(index, args, documents)?;
    let order = Order::new(index, &request, &query)?;
    let mut projection = Projection::new(index, &request, &query, documents)?;
    let (total, page) = rank(index, &request, &query, order, documents)?;
    let entry = |(name, value)| (Reply::Simple(name), value);
    let mut results = Vec::new();
    for row in page {
        documents.spend(200)?;
        documents.hold(12 * size_of::<Reply>())?;
        let parts = parts(index, &request, &mut projection, row, documents)?.into_iter().flatten();
        match protocol {
            ProtocolVersion::Resp2 => results.extend(parts.map(|(_, value)| value)),
            ProtocolVersion::Resp3 => {
                results.push(Reply::Map(parts.chain([("values", Reply::Array(Vec::new()))]).map(entry).collect()))
            }
        }
    }
    if protocol == ProtocolVersion::Resp2 {
        results.insert(0, Reply::Integer(total));
        return Ok(Reply::Array(results));
    }
    let entries = [
        ("attributes", Reply::Array(Vec::new())),
        ("total_results", Reply::Integer(total)),
        ("format", Reply::Simple("STRING")),
        ("results", Reply::Array(results)),
        ("warning", Reply::Array(Vec::new())),
    ];
    Ok(Reply::Map(entries.map(entry).into()))
}

#[derive(Clone, Copy)]
enum Order<'a> {
    Score,
    Field(&'a Field),
    Distance(usize),
}

impl<'a> Order<'a> {
    fn new(index: &'a Index, request: &Request<'_>, query: &Query) -> Result<Order<'a>, Error> {
        let Some(name) = request.sort_by else { return Ok(Order::Score) };
        match (index.schema.field(name), query.distance_names().iter().position(|distance| distance == name)) {
            (Some(field), _) => Ok(Order::Field(field)),
            (None, Some(distance)) => Ok(Order::Distance(distance)),
            (None, None) => refuse(format!("Property `{}` not loaded nor in schema", excerpt(name))),
        }
    }
}

/// A match that may be on the page.
struct Row {
    key: Bytes,
    score: f64,
    sort_value: Option<Loaded>,
    distances: Distances,
}

/// The place of a row: by value, and then by key. A row without a value is last in both directions.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Ascending { is_missing: bool, value: Option<SortKey>, key: Bytes },
    Descending(Reverse<(Option<SortKey>, Bytes)>),
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum SortKey {
    Number(u64),
    Text(Bytes),
}

/// Returns the number of matches, and the rows of the page.
fn rank(
    index: &Index,
    request: &Request<'_>,
    query: &Query,
    order: Order<'_>,
    documents: &dyn Documents,
) -> Result<(i64, Vec<Row>), Error> {
    let with_scores = request.count > 0 && (request.with_scores || matches!(order, Order::Score));
    let mut best = Best::new(request.offset + request.count);
    let mut total = 0;
    for_each_key(index, query, with_scores, documents, &mut |matched| {
        total += 1;
        if request.count == 0 {
            return Ok(());
        }
        let key = Bytes::copy_from_slice(matched.key);
        let mut row =
            Row { key: key.clone(), score: matched.score, sort_value: None, distances: matched.distances.into() };
        match order {
            Order::Score => {}
            Order::Distance(name) => row.sort_value = matched.distances[name].map(Loaded::Number),
            Order::Field(field) => matched.with_document(documents, &mut |document| {
                row.sort_value = sort_value(field, document, documents)?;
                Ok(())
            })?,
        }
        let (value, value_bytes) = match &row.sort_value {
            Some(Loaded::Number(number)) => (Some(SortKey::Number(rank_of(*number))), 0),
            Some(Loaded::Text(text)) => (Some(SortKey::Text(text.clone())), text.len()),
            None => (matches!(order, Order::Score).then(|| SortKey::Number(rank_of(-row.score))), 0),
        };
        let bytes = key.len() + value_bytes + size_of_val(matched.distances);
        let rank = if request.descending {
            Rank::Descending(Reverse((value, key)))
        } else {
            Rank::Ascending { is_missing: value.is_none(), value, key }
        };
        best.offer(rank, row, bytes, documents)
    })?;
    Ok((total, best.into_sorted().skip(request.offset).map(|(_, row)| row).collect()))
}

/// A part of a row in the reply, with its name in RESP3. None if the request does not ask for it.
type Part = Option<(&'static str, Reply)>;

fn parts(
    index: &Index,
    request: &Request<'_>,
    projection: &mut Projection<'_>,
    row: Row,
    documents: &dyn Documents,
) -> Result<[Part; 5], Error> {
    let (mut payload, mut content) = (Reply::Null, Vec::new());
    let payload_field = index.options.payload_field.as_ref().filter(|_| request.with_payloads);
    if !request.no_content || payload_field.is_some() {
        documents.load(&row.key, &mut |document| {
            if let Some(field) = payload_field
                && let Some(text) = field.text(document, documents)?
            {
                documents.hold(text.len())?;
                payload = Reply::Bulk(Bytes::copy_from_slice(text));
            }
            if !request.no_content {
                content = projection.content(document, &row.distances)?;
            }
            Ok(())
        })?;
    }
    let sort_key = || match row.sort_value {
        Some(Loaded::Number(number)) => Reply::Bulk(format!("#{}", general(number, 17)).into()),
        Some(Loaded::Text(text)) => Reply::Bulk([b"$", &text[..]].concat().into()),
        None => Reply::Null,
    };
    Ok([
        Some(("id", Reply::Bulk(row.key))),
        request.with_scores.then_some(("score", Reply::Double(row.score))),
        request.with_payloads.then_some(("payload", payload)),
        request.with_sort_keys.then(|| ("sortkey", sort_key())),
        (!request.no_content).then_some(("extra_attributes", Reply::Map(content))),
    ])
}
