//! A stream's consumer groups, and the consumers and pending entries of one of them, a page at a time.

use serde::Deserialize;

use super::client::{Client, Failure, checked, command};
use super::excerpt::{Excerpt, Limits};
use super::table::{Cell, Table, cells, next_offset, offset};
use crate::pages::text::Text;

/// Rows on a page.
const ROWS_MAX: usize = 50;

/// A list that a stream has besides its entries.
#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum List {
    Groups,
    Consumers,
    Pending,
}

/// Which page of which list.
pub(super) struct Page<'a> {
    pub(super) client: &'a Client,
    pub(super) key: &'a [u8],
    pub(super) group: &'a [u8],
    /// Selects the pending entries of one consumer.
    pub(super) consumer: Option<&'a [u8]>,
    pub(super) from: &'a [u8],
}

impl Page<'_> {
    pub(super) fn read(&self, list: List) -> Result<Table, Failure> {
        match list {
            List::Groups => self.info(
                &[b"XINFO", b"GROUPS", self.key],
                &["name", "consumers", "pending", "lag", "last-delivered-id"],
                &["Group", "Consumers", "Pending", "Lag", "Last delivered"],
            ),
            List::Consumers => self.info(
                &[b"XINFO", b"CONSUMERS", self.key, self.group],
                &["name", "pending", "idle", "inactive"],
                &["Consumer", "Pending", "Last seen", "Last served"],
            ),
            List::Pending => self.pending(),
        }
    }

    /// XINFO has no cursor, so a page is a part of its reply.
    fn info(&self, words: &[&[u8]], fields: &[&str], columns: &'static [&'static str]) -> Result<Table, Failure> {
        let first = offset(self.from);
        let limits = Limits { skipped_items: first as usize, items: [ROWS_MAX, usize::MAX, 0], ..Limits::PAGE };
        let reply = checked(self.client.read(self.key, command(words), limits)?)?;
        let row = |map: &Excerpt| Vec::from_iter(fields.iter().map(|name| Cell::of(map.field(name))));
        let len = if let Excerpt::Array(_, len) = reply { len as u64 } else { 0 };
        let next = next_offset(first + ROWS_MAX as u64, len);
        Ok(Table { columns, rows: reply.items().iter().map(row).collect(), next })
    }

    /// The oldest entries come first.
    fn pending(&self) -> Result<Table, Failure> {
        let from = if self.from.is_empty() { b"-" } else { self.from };
        let count = (ROWS_MAX + 1).to_string();
        let mut words: Vec<&[u8]> = vec![b"XPENDING", self.key, self.group, from, b"+", count.as_bytes()];
        words.extend(self.consumer);
        let reply = checked(self.client.read(self.key, command(&words), Limits::PAGE)?)?;
        let rows = reply.items().iter().take(ROWS_MAX).map(|entry| cells(entry.items())).collect();
        let next = reply.item(ROWS_MAX).item(0).whole().cloned().map(Text);
        Ok(Table { columns: &["Entry", "Consumer", "Delivered", "Deliveries"], rows, next })
    }
}
