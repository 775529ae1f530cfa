//! Searches in an index. FT.SEARCH finds and counts only the documents that its user may read.

use serde::{Deserialize, Serialize};

use super::client::{Client, Failure};
use super::excerpt::{FIELDS_MAX, Limits};
use super::table::{Table, cells, next_offset, offset};
use crate::pages::text::Text;

/// Documents on a page.
const DOCUMENTS_MAX: u64 = 20;
/// Indexes that are offered.
const INDEXES_MAX: usize = 1000;

/// What a browser searches for.
#[derive(Deserialize)]
pub(super) struct Search {
    index: Text,
    query: Text,
    #[serde(default)]
    from: Text,
}

/// A page of results.
#[derive(Serialize)]
pub(super) struct Found {
    total: u64,
    #[serde(flatten)]
    table: Table,
}

pub(super) fn search(client: &Client, Search { index, query, from }: &Search) -> Result<Found, Failure> {
    let (first, count) = (offset(from).to_string(), DOCUMENTS_MAX.to_string());
    let reply = client.call(
        &[b"FT.SEARCH", index, query, b"LIMIT", first.as_bytes(), count.as_bytes(), b"DIALECT", b"2"],
        Limits { items: [usize::MAX, 2 * FIELDS_MAX, 0], ..Limits::PAGE },
    )?;
    let total = reply.item(0).number().unwrap_or(0);
    let rows = reply.items().get(1..).unwrap_or_default().as_chunks::<2>().0.iter().map(|row| cells(row)).collect();
    let next = next_offset(offset(from) + DOCUMENTS_MAX, total);
    Ok(Found { total, table: Table { columns: &["Key", "Fields"], rows, next } })
}

/// The names of the indexes; none if the user may not list them.
pub(super) fn indexes(client: &Client) -> Vec<Text> {
    let reply = client.call(&[b"FT._LIST"], Limits { items: [INDEXES_MAX, 0, 0], ..Limits::PAGE });
    reply.iter().flat_map(|reply| reply.items()).filter_map(|name| name.whole().cloned().map(Text)).collect()
}
