//! Writes tombstones, once a request has [rewritten its share of pages](crate::eval::context::Context::rewritten_bytes_max). This file goes
//! with feature level 20. Stored tombstones stay readable.

use super::{Found, MemberTable, Page, place};
use crate::eval::evaluation::Evaluation;
use crate::types::collection::records::Table;

impl MemberTable<'_> {
    /// Applies the evaluation's limit on rewritten pages. The head must then be stored with any change.
    pub(crate) fn limit_rewrites(&mut self, evaluation: &Evaluation<'_>) {
        self.rewritten_bytes_max = evaluation.context.rewritten_bytes_max();
    }

    /// Whether the work must leave this page of a member alone. A later conversion then comes back to the member.
    #[inline]
    pub(super) fn spares_page(&mut self, page: &Page, found: &Found<'_>) -> bool {
        let Some((bytes_max, meter)) = self.rewritten_bytes_max.zip(self.records.meter()) else { return false };
        let spares = !self.records.has_changed(Table::MemberPages, &page.prefix.start.to_be_bytes())
            && !meter.page_writes.try_rewrite(
                (self.records.generation(), page.prefix.start),
                page.body.len(),
                bytes_max,
            );
        if spares {
            self.layout.merged = self.layout.merged.min(found.hash.into());
        }
        spares
    }

    /// Hides a member's entry in a page that is spared.
    pub(super) fn put_tombstone(&mut self, found: &Found<'_>) {
        self.layout.has_tombstones = true;
        self.records.put_parts(Table::Tombstones, &place(found.hash, found.name), &[]);
    }
}
