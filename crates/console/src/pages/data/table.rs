//! [`Table`]: a page of a collection's members, or of the documents that a search has found.

use serde::Serialize;

use super::excerpt::Excerpt;
use crate::pages::text::{Text, whole_characters};

/// See the [module](self).
#[derive(Default, Serialize)]
pub(super) struct Table {
    pub(super) columns: &'static [&'static str],
    pub(super) rows: Vec<Vec<Cell>>,
    /// Where the next page begins, if there is one.
    pub(super) next: Option<Text>,
}

/// A cell of a table. Texts and lists come with their length before they were cut.
#[derive(Serialize)]
#[serde(untagged)]
pub(super) enum Cell {
    Empty,
    Number(i64),
    Text { text: Text, len: usize, is_cut: bool },
    List { items: Vec<Cell>, len: usize },
    Unknown { error: String },
}

impl Cell {
    pub(super) fn of(excerpt: &Excerpt) -> Cell {
        match excerpt {
            Excerpt::Null => Cell::Empty,
            Excerpt::Error(error) => Cell::Unknown { error: error.clone() },
            Excerpt::Integer(number) => Cell::Number(*number),
            Excerpt::Text(text, len) => {
                let is_cut = text.len() < *len;
                Cell::Text { text: Text::of(if is_cut { whole_characters(text) } else { text }), len: *len, is_cut }
            }
            Excerpt::Array(items, len) => Cell::List { items: cells(items), len: *len },
        }
    }
}

pub(super) fn cells(excerpts: &[Excerpt]) -> Vec<Cell> {
    excerpts.iter().map(Cell::of).collect()
}

/// The position that a page's `next` has named; 0 for the first page.
pub(super) fn offset(from: &[u8]) -> u64 {
    dstore_resp::parse_i64(from).and_then(|offset| u64::try_from(offset).ok()).unwrap_or(0)
}

/// The `next` of a page that ends at a position.
pub(super) fn next_offset(end: u64, len: u64) -> Option<Text> {
    (end < len).then(|| end.to_string().into())
}
