//! [`AttributeIndex`]: an inverted index of the attributes, which gives the candidates of a narrow filter.
//!
//! ```text
//! in the head       covered elements (u32) | postings (u64)
//! table Postings    term | element (u32)      nothing
//! ```

use std::ops::{Bound, ControlFlow};

use bytes::{Buf, BufMut};
use dstore_storage::Direction;

use super::elements::Elements;
use super::filter::{Condition, Span, TERM_BYTES, Term};
use crate::eval::stop::Stop;
use crate::types::collection::records::Table;

/// The size of a posting's key within its table.
pub(super) const POSTING_BYTES: usize = TERM_BYTES + size_of::<u32>();
/// The start of a scan counts as this many postings.
const SEEK_POSTINGS: usize = 8;

/// A step of the backfill ends when it has read this many elements or bytes of attributes, or has written this many postings.
const BACKFILL_ELEMENTS_MAX: u32 = 128;
const BACKFILL_BYTES: usize = 64 << 10;
const BACKFILL_POSTINGS: u64 = 128;

fn posting(term: Term, id: u32) -> [u8; POSTING_BYTES] {
    let mut key = [0; POSTING_BYTES];
    key[..TERM_BYTES].copy_from_slice(&term.encode());
    key[TERM_BYTES..].copy_from_slice(&id.to_be_bytes());
    key
}

/// See the [module](self).
#[derive(Default)]
pub(super) struct AttributeIndex {
    /// The elements `0..covered` have a posting for each of their terms, and the others have none. At most the length of the set.
    covered: u32,
    /// The number of stored postings.
    postings: u64,
}

impl AttributeIndex {
    /// The complete index of `len` elements that have no attributes.
    pub(super) fn without_postings(len: u32) -> AttributeIndex {
        AttributeIndex { covered: len, postings: 0 }
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.put_u32(self.covered);
        out.put_u64(self.postings);
    }

    pub(super) fn decode(fields: &mut &[u8]) -> Option<AttributeIndex> {
        Some(AttributeIndex { covered: fields.try_get_u32().ok()?, postings: fields.try_get_u64().ok()? })
    }

    /// Whether all of a set's `len` elements are indexed.
    pub(super) fn is_complete(&self, len: u32) -> bool {
        self.covered >= len
    }

    pub(super) fn postings(&self) -> u64 {
        self.postings
    }

    /// Follows the addition or removal of the last element, which has no attributes at that moment.
    pub(super) fn resize(&mut self, former_len: u32, len: u32) {
        if self.covered == former_len {
            self.covered = len;
        }
    }

    /// Follows a change of an element's attributes. It writes only the postings that differ.
    pub(super) fn update(&mut self, elements: &mut Elements<'_>, id: u32, old: &[u8], new: &[u8]) -> Result<(), Stop> {
        if id >= self.covered || old == new {
            return Ok(());
        }
        elements.spend(2 * (old.len() + new.len()))?;
        let (old, new) = (Term::all_of(old), Term::all_of(new));
        for &term in old.iter().filter(|term| new.binary_search(term).is_err()) {
            elements.records.remove(Table::Postings, &posting(term, id));
            self.postings = self.postings.saturating_sub(1);
        }
        for &term in new.iter().filter(|term| old.binary_search(term).is_err()) {
            elements.records.put_parts(Table::Postings, &posting(term, id), &[]);
            self.postings += 1;
        }
        Ok(())
    }

    /// Indexes the first element that is not covered yet.
    pub(super) fn cover_next(&mut self, elements: &mut Elements<'_>, attributes: &[u8]) -> Result<(), Stop> {
        self.covered += 1;
        self.update(elements, self.covered - 1, b"", attributes)
    }

    /// Indexes the next few of a set's `len` elements that are not covered yet.
    pub(super) fn backfill(&mut self, elements: &mut Elements<'_>, len: u32) -> Result<(), Stop> {
        let (postings_end, mut bytes) = (self.postings + BACKFILL_POSTINGS, 0);
        for id in self.covered..len.min(self.covered.saturating_add(BACKFILL_ELEMENTS_MAX)) {
            let attributes = elements.attributes(id)?;
            self.cover_next(elements, &attributes)?;
            bytes += attributes.len();
            if bytes >= BACKFILL_BYTES || self.postings >= postings_end {
                break;
            }
        }
        Ok(())
    }

    /// The ids of all elements that may meet a condition, in order. None if that takes more than `budget` postings.
    pub(super) fn candidates(
        &self,
        elements: &Elements<'_>,
        len: u32,
        condition: &Condition<'_>,
        budget: usize,
    ) -> Result<Option<Vec<u32>>, Stop> {
        let uncovered = self.covered..len;
        let Some(budget) = budget.checked_sub(uncovered.len()) else { return Ok(None) };
        let mut reader = PostingReader { elements, budget };
        let Some(mut ids) = reader.any([condition, &Condition::Spans(vec![[Term::UNINDEXED; 2]])])? else {
            return Ok(None);
        };
        ids.extend(uncovered);
        Ok(Some(ids))
    }
}

/// Reads the postings of conditions. Each method returns distinct ids in order, or None if the budget does not suffice.
struct PostingReader<'r> {
    elements: &'r Elements<'r>,
    /// The number of postings that may still be read.
    budget: usize,
}

impl PostingReader<'_> {
    fn read(&mut self, condition: &Condition<'_>) -> Result<Option<Vec<u32>>, Stop> {
        match condition {
            Condition::Spans(spans) => self.spans(spans),
            Condition::Between(interval) => self.spans(interval.span().as_slice()),
            Condition::All(parts) => self.all(parts),
            Condition::Any(parts) => self.any(parts),
        }
    }

    fn spans(&mut self, spans: &[Span]) -> Result<Option<Vec<u32>>, Stop> {
        let Some(budget) = self.budget.checked_sub(SEEK_POSTINGS * spans.len()) else { return Ok(None) };
        let mut ids = Vec::new();
        for &[first, last] in spans {
            let (start, end) = (posting(first, 0), posting(last, u32::MAX));
            let bounds = (Bound::Included(&start[..]), Bound::Included(&end[..]));
            self.elements.records.scan(Table::Postings, bounds, Direction::Forward, &mut |key, _| {
                ids.extend(key.last_chunk().copied().map(u32::from_be_bytes));
                if ids.len() > budget { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            })?;
            if ids.len() > budget {
                self.budget = 0;
                return Ok(None);
            }
        }
        self.budget = budget - ids.len();
        Ok(Some(sorted(ids)))
    }

    fn any<'c>(&mut self, parts: impl IntoIterator<Item = &'c Condition<'c>>) -> Result<Option<Vec<u32>>, Stop> {
        let mut ids = Vec::new();
        for part in parts {
            let Some(own) = self.read(part)? else { return Ok(None) };
            ids.extend(own);
        }
        Ok(Some(sorted(ids)))
    }

    /// Intersects the parts that fit into their share of the budget. The filter decides the others.
    fn all(&mut self, parts: &[Condition<'_>]) -> Result<Option<Vec<u32>>, Stop> {
        let mut common: Option<Vec<u32>> = None;
        for (at, part) in parts.iter().enumerate() {
            let mut share = self.budget / (parts.len() - at);
            if let Some(common) = &common {
                // A longer part would cost more than the lookups of attributes that it can save.
                share = share.min(2 * common.len());
            }
            let mut reader = PostingReader { elements: self.elements, budget: share };
            if let Some(own) = reader.read(part)? {
                match &mut common {
                    Some(common) => common.retain(|id| own.binary_search(id).is_ok()),
                    None => common = Some(own),
                }
            }
            self.budget -= share - reader.budget;
        }
        Ok(common)
    }
}

fn sorted(mut ids: Vec<u32>) -> Vec<u32> {
    ids.sort_unstable();
    ids.dedup();
    ids
}
