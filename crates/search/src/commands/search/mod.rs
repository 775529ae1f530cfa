//! FT.SEARCH: ranks the matches of a query, and loads the documents of one page.

mod content;
mod highlight;
mod request;
pub(super) mod scored_query;

use std::cmp::Reverse;
use std::collections::BTreeSet;

use bytes::Bytes;
use dstore_resp::{ProtocolVersion, Reply};

use content::Projection;
pub use request::RESULTS_MAX;
pub(crate) use request::Request;

use crate::collector::partial_result::PartialResult;
use crate::collector::top_k::{TopK, sortable_bits};
use crate::documents::fields::FieldsToLoad;
use crate::documents::{Document, Documents};
use crate::error::{Error, excerpt, refuse};
use crate::execute::matcher::{TermDetail, VectorDistances};
use crate::execute::score;
use crate::execute::{
    CollectOptions, DistancePage, ExactDistances, MatchedKey, Precision, SortedPage, count_matches,
    for_each_matched_key, list_shard_matching_keys, query_doc_frequencies,
};
use crate::index::IndexDefinition;
use crate::numbers::format_significant;
use crate::query::{Query, Scorer};
use crate::schema::Field;
use crate::schema::values::{OwnedSortValue, sort_value};
use crate::segment::format::SortValue;

/// FT.SEARCH: the number of matches, and the requested page of hits.
///
/// # Errors
///
/// If the query or an option is invalid, or if the work or memory budget runs out.
pub fn search(
    index: &IndexDefinition,
    args: &[Bytes],
    protocol: ProtocolVersion,
    documents: &dyn Documents,
) -> Result<Reply, Error> {
    let (request, query) = Request::parse(index, args, documents)?;
    let order = Order::new(index, &request, &query)?;
    let mut projection = Projection::new(index, &request, &query, documents)?;
    let (total, mut page) = collect_result_page(index, &request, &query, order, documents)?;
    if !request.no_content && order.precision(&query) == Precision::Bounds {
        correct_distances(index, &query, &mut page, documents)?;
    }
    let entry = |(name, value)| (Reply::Simple(name), value);
    let mut fields = if request.no_content { FieldsToLoad::default() } else { projection.fields_to_load() };
    if let Some(payload) = index.options.payload_field.as_ref().filter(|_| request.with_payloads) {
        payload.add_to_load_list(&mut fields);
    }
    let mut results = Vec::new();
    for row in page {
        documents.spend(200)?;
        documents.hold(12 * size_of::<Reply>())?;
        let reply_parts =
            hit_reply_parts(index, &request, &mut projection, &fields, row, documents)?.into_iter().flatten();
        match protocol {
            ProtocolVersion::Resp2 => results.extend(reply_parts.map(|(_, value)| value)),
            ProtocolVersion::Resp3 => {
                results.push(Reply::Map(reply_parts.chain([("values", Reply::Array(Vec::new()))]).map(entry).collect()))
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

/// Runs FT.SEARCH on the documents of one key range. Returns the keys that may rank among the first `offset + count` matches of the whole
/// index.
pub(crate) fn shard_top_keys(
    index: &IndexDefinition,
    args: &[Bytes],
    has_global_stats: bool,
    documents: &dyn Documents,
) -> Result<PartialResult, Error> {
    let (request, query) = Request::parse(index, args, documents)?;
    let order = Order::new(index, &request, &query)?;
    let is_by_score = matches!(order, Order::Score);
    let with_scores = request.count > 0 && (request.with_scores || is_by_score);
    if query.nearest.is_some() {
        let wanted = CollectOptions { scores: with_scores, ..collect_options(&request, &query, order) };
        return list_shard_matching_keys(index, &query, wanted, documents);
    }
    let needs_counts = with_scores && score::required_term_detail(&query) > TermDetail::Verdict;
    // BM25STD.NORM divides by the highest score, so the best-scoring document is needed even if SORTBY leaves it off the page.
    let needs_highest = needs_counts && !is_by_score && query.options.scorer == Scorer::Bm25StdNorm;
    if !has_global_stats && ((needs_counts && is_by_score) || needs_highest) {
        query_doc_frequencies(index, &query, documents)?;
        return Ok(PartialResult { needs_sums: true, ..PartialResult::default() });
    }
    let request = Request { offset: 0, count: request.offset + request.count, ..request };
    let (total, mut rows) = collect_result_page(index, &request, &query, order, documents)?;
    if needs_highest {
        rows.extend(
            collect_result_page(index, &Request { count: 1, ..Request::default() }, &query, Order::Score, documents)?.1,
        );
    }
    let keys = BTreeSet::from_iter(rows.into_iter().map(|row| row.key));
    Ok(PartialResult { unlisted: total as u64 - keys.len() as u64, ..PartialResult::from_items(keys) })
}

#[derive(Clone, Copy)]
enum Order<'a> {
    Score,
    /// SORTBY a field, with the field's position in the schema.
    Field(usize, &'a Field),
    Distance(usize),
}

impl<'a> Order<'a> {
    fn new(index: &'a IndexDefinition, request: &Request<'_>, query: &Query) -> Result<Order<'a>, Error> {
        let Some(name) = request.sort_by else { return Ok(Order::Score) };
        match (index.schema.field_position(name), query.distance_aliases().iter().position(|distance| distance == name))
        {
            (Some(at), _) => Ok(Order::Field(at, &index.schema.fields[at])),
            (None, Some(distance)) => Ok(Order::Distance(distance)),
            (None, None) => refuse(format!("Property `{}` not loaded nor in schema", excerpt(name))),
        }
    }

    /// The precision of the distances while the matches are ranked. KNN has so few matches that bounds would save nothing.
    fn precision(self, query: &Query) -> Precision {
        if matches!(self, Order::Distance(_)) || query.nearest.is_some() { Precision::Exact } else { Precision::Bounds }
    }
}

/// A hit on the result page, before its document is loaded.
struct PageHit {
    key: Bytes,
    score: f64,
    sort_value: Option<OwnedSortValue>,
    distances: VectorDistances,
    segment_row: Option<(usize, u32)>,
}

/// The key by which hits are sorted: first the value being sorted on, then the version of the last write, then the Redis key. A hit
/// that lacks the value comes last in both ascending and descending order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Rank<T> {
    Ascending { is_missing: bool, value: Option<SortKey<T>>, version: u64, key: T },
    Descending(Reverse<(Option<SortKey<T>>, u64, T)>),
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum SortKey<T> {
    Number(u64),
    Text(T),
}

impl<T> Rank<T> {
    #[inline]
    fn new(value: Option<SortKey<T>>, version: u64, key: T, descends: bool) -> Rank<T> {
        if descends {
            Rank::Descending(Reverse((value, version, key)))
        } else {
            Rank::Ascending { is_missing: value.is_none(), value, version, key }
        }
    }

    /// Returns a copy of this sort key with `convert` applied to each of its strings. Callers use it to switch between borrowed and owned
    /// strings.
    #[inline]
    fn map<'a, U>(&'a self, convert: impl Fn(&'a T) -> U) -> Rank<U> {
        let (Rank::Ascending { value, version, key, .. } | Rank::Descending(Reverse((value, version, key)))) = self;
        let value = value.as_ref().map(|value| match value {
            SortKey::Number(number) => SortKey::Number(*number),
            SortKey::Text(text) => SortKey::Text(convert(text)),
        });
        Rank::new(value, *version, convert(key), matches!(self, Rank::Descending(_)))
    }
}

fn collect_options(request: &Request<'_>, query: &Query, order: Order<'_>) -> CollectOptions {
    let (count, descends) = (request.offset + request.count, request.descending);
    let common = CollectOptions {
        scores: request.with_scores,
        versions: true,
        precision: order.precision(query),
        ..CollectOptions::default()
    };
    match order {
        Order::Score => CollectOptions { scores: true, best: Some(count), ..common },
        Order::Field(field, _) => CollectOptions { sorted_page: Some(SortedPage { field, count, descends }), ..common },
        Order::Distance(alias) => {
            CollectOptions { distance_page: Some(DistancePage { alias, count, descends }), ..common }
        }
    }
}

/// Runs the query, and returns the total number of matches together with the hits that LIMIT selects.
fn collect_result_page(
    index: &IndexDefinition,
    request: &Request<'_>,
    query: &Query,
    order: Order<'_>,
    documents: &dyn Documents,
) -> Result<(i64, Vec<PageHit>), Error> {
    if request.count == 0 {
        return Ok((count_matches(index, query, documents)? as i64, Vec::new()));
    }
    let wanted = collect_options(request, query, order);
    let (mut best, mut total) = (TopK::<Rank<Vec<u8>>, _>::new(request.offset + request.count), 0);
    let mut sorted_by = FieldsToLoad::default();
    if let Order::Field(_, field) = order {
        field.locator.add_to_load_list(&mut sorted_by);
    }
    let unlisted = for_each_matched_key(index, query, wanted, documents, &mut |matched| {
        total += 1;
        let mut loaded = None;
        let value = match (order, matched.sort_value) {
            (Order::Score, _) => SortValue::Number(-matched.score),
            (Order::Distance(name), _) => matched.distances[name].map_or(SortValue::Missing, SortValue::Number),
            (Order::Field(_, field), SortValue::Unknown) => {
                matched.with_document(&sorted_by, documents, &mut |document| {
                    sort_value(field, document, documents).map(|it| loaded = it)
                })?;
                loaded.as_ref().map_or(SortValue::Missing, OwnedSortValue::as_sort_value)
            }
            (Order::Field(..), stored) => stored,
        };
        let (sort_key, number, text_bytes) = match value {
            SortValue::Number(number) => (Some(SortKey::Number(sortable_bits(number))), number, 0),
            SortValue::Text(text) => (Some(SortKey::Text(text)), 0.0, text.len()),
            SortValue::Missing | SortValue::Unknown => (None, 0.0, 0),
        };
        let rank_at = |version| Rank::new(sort_key, version, matched.key, request.descending);
        let loses = |version| best.worst_rank_if_full().is_some_and(|bar| bar.map(Vec::as_slice) <= rank_at(version));
        // Most matches lose by their value alone, even with the most favourable version.
        if loses(if request.descending { u64::MAX } else { 0 }) {
            return Ok(());
        }
        let version = matched.version(match best.worst_rank_if_full() {
            Some(Rank::Ascending { version, .. }) if loses(u64::MAX) => *version,
            _ => u64::MAX,
        })?;
        if loses(version) {
            return Ok(());
        }
        let rank = rank_at(version);
        let bytes = matched.key.len() + text_bytes + size_of_val(matched.distances);
        let MatchedKey { score, segment_row, .. } = matched;
        let hit =
            PageHit { key: Bytes::new(), score, sort_value: None, distances: matched.distances.into(), segment_row };
        best.offer(rank.map(|text| text.to_vec()), (hit, number), bytes, documents)
    })?;
    let page = best.into_sorted().skip(request.offset).map(|(rank, (hit, number))| {
        let (Rank::Ascending { value, key, .. } | Rank::Descending(Reverse((value, _, key)))) = rank;
        let sort_value = value.filter(|_| !matches!(order, Order::Score)).map(|value| match value {
            SortKey::Number(_) => OwnedSortValue::Number(number),
            SortKey::Text(text) => OwnedSortValue::Text(text.into()),
        });
        PageHit { key: key.into(), sort_value, ..hit }
    });
    Ok((unlisted.saturating_add(total) as i64, page.collect()))
}

/// Replaces the bounds that the hits from segments have as their distances.
fn correct_distances(
    index: &IndexDefinition,
    query: &Query,
    page: &mut [PageHit],
    documents: &dyn Documents,
) -> Result<(), Error> {
    if query.distance_aliases().is_empty() {
        return Ok(());
    }
    let mut exact = ExactDistances::new(index, query, documents)?;
    page.iter_mut().try_for_each(|hit| hit.segment_row.map_or(Ok(()), |place| exact.correct(place, &mut hit.distances)))
}

/// One element of a hit's reply (id, score, payload, sort key or fields), with its RESP3 map key. `None` if the element was not requested.
type HitReplyPart = Option<(&'static str, Reply)>;

fn hit_reply_parts(
    index: &IndexDefinition,
    request: &Request<'_>,
    projection: &mut Projection<'_>,
    fields: &FieldsToLoad,
    row: PageHit,
    documents: &dyn Documents,
) -> Result<[HitReplyPart; 5], Error> {
    let (mut payload, mut content) = (Reply::Null, Vec::new());
    let payload_field = index.options.payload_field.as_ref().filter(|_| request.with_payloads);
    if !fields.is_empty() {
        documents.load_fields(&row.key, fields, &mut |document| {
            if let Some(field) = payload_field
                && let Some(text) = field.text(document, documents)?
            {
                documents.hold(text.len())?;
                payload = Reply::Bulk(Bytes::copy_from_slice(text));
            }
            if !request.no_content {
                content = projection.project_document(document, &row.distances)?;
            }
            Ok(())
        })?;
    } else if !request.no_content {
        content = projection.project_document(Document::key_only(&row.key), &row.distances)?;
    }
    let sort_key = || match row.sort_value {
        Some(OwnedSortValue::Number(number)) => Reply::Bulk(format!("#{}", format_significant(number, 17)).into()),
        Some(OwnedSortValue::Text(text)) => Reply::Bulk([b"$", &text[..]].concat().into()),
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
