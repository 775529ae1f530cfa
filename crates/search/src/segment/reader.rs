//! [`Segment`]: a segment reader, with its bitmap of live (*visible*) rows. Hiding rows changes only that bitmap, never the tables.

use std::borrow::Cow;
use std::hash::BuildHasher;
use std::ops::Range;
use std::sync::Arc;

use foldhash::quality::FixedState;
use prost::Message as _;
use roaring::RoaringBitmap;
use sha2::{Digest as _, Sha256};

use super::cache::CacheKey;
use super::file::{FileReader, FileWriter, Page, Pages, digest_of};
use super::format::{Footer, KEYS, NORMS, Norms, POSTINGS, StoredSegment, TERMS, TermKind, term_value, value_table};
use super::lists::IvfGroup;
use super::postings::{Cursor, add_term_rows, encode_bitmap, read_bitmap};
use super::table::Column;
use crate::error::{Error, damaged};

/// The estimated ratio of a decoded footer's memory to its stored size, for cache accounting.
const FOOTER_MEMORY_FACTOR: usize = 4;

/// An open segment. Each method that takes [`Pages`] fails if a page cannot be read, the budget runs out, or the segment is damaged.
#[derive(Clone, Debug)]
pub struct Segment {
    stored: StoredSegment,
    section: usize,
    pub(super) footer: Arc<Footer>,
    pub(super) visible: Arc<RoaringBitmap>,
    /// The total length of the live documents, for scoring.
    length: u64,
}

fn bitmap_of(span: Range<u32>) -> RoaringBitmap {
    let mut rows = RoaringBitmap::new();
    rows.insert_range(span);
    rows
}

impl Segment {
    /// Opens a segment. `section` is passed back to [`Pages::page`].
    pub fn open(stored: StoredSegment, section: usize, pages: &dyn Pages) -> Result<Segment, Error> {
        let file = FileReader { pages, section, file: &stored.tables };
        let footer = file.cached(CacheKey::Footer, || {
            let chunk = file.read(stored.tables.footer)?;
            Ok((Footer::decode(&chunk[..]).map_err(|_| damaged())?, FOOTER_MEMORY_FACTOR * chunk.len()))
        })?;
        let Some(mask) = &stored.mask else { return Ok(Segment::without_deletions(stored, section, footer)) };
        let file = FileReader { file: mask, ..file };
        let visible = file.cached(CacheKey::Footer, || Ok((read_bitmap(file, mask.footer)?, mask.bytes as usize)))?;
        Ok(Segment { length: stored.length, stored, section, footer, visible })
    }

    pub(super) fn without_deletions(stored: StoredSegment, section: usize, footer: Arc<Footer>) -> Segment {
        Segment { visible: bitmap_of(0..stored.rows).into(), length: stored.length, stored, section, footer }
    }

    /// The segment's metadata as it was opened, without later deletions.
    pub fn stored(&self) -> &StoredSegment {
        &self.stored
    }

    /// Returns the metadata to persist. If rows were deleted since opening, writes a new live-row bitmap as file
    /// `file`, appending to `pages`.
    pub fn store(self, file: u64, pages: &mut Vec<Page>) -> StoredSegment {
        let visible_rows = self.visible.len() as u32;
        if visible_rows == self.stored.visible_rows {
            return self.stored;
        }
        let mask = FileWriter::new(file).finish(&encode_bitmap(Arc::unwrap_or_clone(self.visible)), pages);
        StoredSegment { mask: Some(mask), visible_rows, length: self.length, ..self.stored }
    }

    /// Whether the segment has no live rows.
    pub fn is_empty(&self) -> bool {
        self.visible.is_empty()
    }

    pub(crate) fn length(&self) -> u64 {
        self.length
    }

    fn file<'a>(&'a self, pages: &'a dyn Pages) -> FileReader<'a> {
        FileReader { pages, section: self.section, file: &self.stored.tables }
    }

    pub(crate) fn column<'a>(&'a self, table: usize, pages: &'a dyn Pages) -> Result<Column<'a>, Error> {
        Ok(Column::new(self.file(pages), self.footer.tables.get(table).ok_or_else(damaged)?))
    }

    /// The IVF indexes of a vector field in this segment. A small segment has none, and a large one several.
    pub(crate) fn groups<'a>(&'a self, field: usize, pages: &'a dyn Pages) -> impl Iterator<Item = IvfGroup<'a>> {
        let groups = self.footer.groups.iter().filter(move |stored| stored.field as usize == field);
        groups.map(|stored| IvfGroup { file: self.file(pages), stored })
    }

    /// Checks that the IVF indexes of each field cover every live row that has a vector.
    fn check_groups(&self, pages: &dyn Pages) -> Result<(), Error> {
        for field in self.footer.groups.chunk_by(|a, b| a.field == b.field).map(|groups| groups[0].field as usize) {
            let (mut others, mut items) =
                (RoaringBitmap::clone(&self.visible), self.column(value_table(field), pages)?);
            for group in self.groups(field, pages) {
                others -= group.rows()?;
            }
            for row in others {
                if items.get(row)?.len() > 1 {
                    return Err(damaged());
                }
            }
        }
        Ok(())
    }

    /// The searchable rows: all live rows, except documents that were filtered out, failed to index, or were too large.
    pub(crate) fn searchable_rows(&self, pages: &dyn Pages) -> Result<Cow<'_, RoaringBitmap>, Error> {
        let unlisted = self.marked(TermKind::Excluded, 0, pages)?;
        Ok(if unlisted.is_empty() { Cow::Borrowed(&*self.visible) } else { Cow::Owned(&*self.visible - unlisted) })
    }

    /// The live rows that have the marker term (such as `Failed` or `Oversized`) of this kind and field.
    pub(crate) fn marked(&self, kind: TermKind, field: usize, pages: &dyn Pages) -> Result<RoaringBitmap, Error> {
        let mut found = RoaringBitmap::new();
        self.visit_terms(kind, field, pages, |_, rows| {
            found = rows;
            Ok(false)
        })?;
        Ok(found)
    }

    /// Calls `each` with the value and the live rows of every term of this kind and field, in order, until it returns false. Skips terms without live
    /// rows.
    pub(crate) fn visit_terms(
        &self,
        kind: TermKind,
        field: usize,
        pages: &dyn Pages,
        mut each: impl FnMut(&[u8], RoaringBitmap) -> Result<bool, Error>,
    ) -> Result<(), Error> {
        if self.footer.kinds & 1 << kind as u8 == 0 {
            return Ok(());
        }
        let (mut terms, mut entries, head) =
            (self.column(TERMS, pages)?, self.column(POSTINGS, pages)?, kind.term(field, b""));
        let mut span = terms.between(&head, &head)?;
        if let TermKind::Deadline = kind {
            span.start = span.start.max(self.first_deadline(span.clone(), pages)?);
        }
        for term in span {
            let rows = self.live_rows_of_term(&mut entries, term)?;
            if !rows.is_empty() && !each(term_value(terms.get(term)?), rows)? {
                break;
            }
        }
        Ok(())
    }

    fn live_rows_of_term(&self, entries: &mut Column<'_>, term: u32) -> Result<RoaringBitmap, Error> {
        let mut rows = RoaringBitmap::new();
        add_term_rows(entries, term, &mut rows)?;
        Ok(rows & &*self.visible)
    }

    /// The first of these expiry terms that has a row in the stored live-row bitmap. The result is cached: keys are removed in expiry order, so many
    /// leading terms may have no live row.
    fn first_deadline(&self, terms: Range<u32>, pages: &dyn Pages) -> Result<u32, Error> {
        let Some(mask) = &self.stored.mask else { return Ok(0) };
        let first = self.file(pages).cached(CacheKey::FirstDeadline(mask.digest()?), || {
            let (stored, mut entries) =
                (Segment::open(self.stored.clone(), self.section, pages)?, self.column(POSTINGS, pages)?);
            let mut first = terms.start;
            while first < terms.end && stored.live_rows_of_term(&mut entries, first)?.is_empty() {
                first += 1;
            }
            Ok((first, 0))
        })?;
        Ok(*first)
    }

    /// The rows of `keys`, skipping the keys that the segment lacks.
    pub(crate) fn rows_of<'k>(
        &self,
        keys: impl Iterator<Item = &'k [u8]>,
        pages: &dyn Pages,
    ) -> Result<RoaringBitmap, Error> {
        let mut column = self.column(KEYS, pages)?;
        keys.filter_map(|key| column.find(key).transpose()).collect()
    }

    /// Marks the documents with these keys as deleted. It is faster if the keys are sorted.
    pub fn hide_keys<'k>(&mut self, keys: impl Iterator<Item = &'k [u8]>, pages: &dyn Pages) -> Result<(), Error> {
        self.hide(&self.rows_of(keys, pages)?, pages)
    }

    /// Marks all documents whose keys are `key` or greater as deleted.
    pub fn hide_from(&mut self, key: &[u8], pages: &dyn Pages) -> Result<(), Error> {
        self.hide(&bitmap_of(self.column(KEYS, pages)?.seek(key)?..self.stored.rows), pages)
    }

    /// Applies a user's ACL: marks the rows whose keys `allows` rejects as deleted in this reader. The bitmap is cached
    /// under `rights`, the user's permissions, which must fully determine `allows`.
    pub fn hide_forbidden(
        &mut self,
        rights: &[u8],
        allows: impl Fn(&[u8]) -> bool,
        pages: &dyn Pages,
    ) -> Result<(), Error> {
        let forbidden =
            self.file(pages).cached(CacheKey::Forbidden(digest_of(Sha256::new_with_prefix(rights))), || {
                pages.spend(100 * self.stored.rows as usize)?;
                let (mut keys, mut rows) = (self.column(KEYS, pages)?, RoaringBitmap::new());
                for row in 0..self.stored.rows {
                    rows.extend((!allows(keys.get(row)?)).then_some(row));
                }
                rows.optimize();
                let bytes = rows.serialized_size();
                Ok((rows, bytes))
            })?;
        self.hide(&forbidden, pages)
    }

    /// The keys of the live documents that were too large to index. The segment stores only their keys.
    pub fn oversized_keys(&self, pages: &dyn Pages) -> Result<Vec<Vec<u8>>, Error> {
        let mut keys = self.column(KEYS, pages)?;
        self.marked(TermKind::Oversized, 0, pages)?.into_iter().map(|row| Ok(keys.get(row)?.to_vec())).collect()
    }

    /// Marks as deleted the rows whose postings are missing or stale: documents too large to index, and those whose key
    /// or any field has expired at `time_ms`. Passes their keys to `each`, to be matched directly. Returns the next
    /// expiry time, and a key that expires then.
    pub fn hide_uncertain(
        &mut self,
        time_ms: u64,
        mut each: impl FnMut(&[u8]) -> Result<(), Error>,
        pages: &dyn Pages,
    ) -> Result<Option<(u64, Vec<u8>)>, Error> {
        let (mut uncertain, mut keys, mut next) =
            (self.marked(TermKind::Oversized, 0, pages)?, self.column(KEYS, pages)?, None);
        self.visit_terms(TermKind::Deadline, 0, pages, |value, rows| {
            let deadline_ms = u64::from_be_bytes(value.try_into().map_err(|_| damaged())?);
            match rows.min() {
                Some(row) if deadline_ms > time_ms => next = Some((deadline_ms, keys.get(row)?.to_vec())),
                _ => uncertain.extend(rows),
            }
            Ok(next.is_none())
        })?;
        uncertain.iter().try_for_each(|row| each(keys.get(row)?))?;
        self.hide(&uncertain, pages).map(|()| next)
    }

    fn hide(&mut self, rows: &RoaringBitmap, pages: &dyn Pages) -> Result<(), Error> {
        let hidden = rows & &*self.visible;
        if hidden.is_empty() {
            return Ok(());
        }
        let (rest, mut norms) = (&*self.visible - &hidden, self.column(NORMS, pages)?);
        let mut length_of = |rows: &RoaringBitmap| -> Result<u64, Error> {
            pages.spend(10 * rows.len() as usize)?;
            rows.iter().map(|row| Ok(u64::from(Norms::decode(norms.get(row)?).length))).sum()
        };
        self.length =
            if rest.len() < hidden.len() { length_of(&rest)? } else { self.length.saturating_sub(length_of(&hidden)?) };
        self.visible = rest.into();
        Ok(())
    }

    /// A checksum of the postings and column values of all live rows. The wrapping sum over an index's segments does
    /// not depend on how documents are divided among them. It is not stable across builds.
    pub fn fingerprint(&self, pages: &dyn Pages) -> Result<u64, Error> {
        self.check_groups(pages)?;
        let (hasher, mut sum) = (FixedState::default(), self.length);
        let (mut keys, mut names) = (self.column(KEYS, pages)?, vec![None; self.stored.rows as usize]);
        for row in &*self.visible {
            *names.get_mut(row as usize).ok_or_else(damaged)? = Some(hasher.hash_one(keys.get(row)?));
        }
        for table in KEYS..self.footer.tables.len() {
            let mut column = self.column(table, pages)?;
            for row in &*self.visible {
                sum = sum.wrapping_add(hasher.hash_one((names[row as usize], table, column.get(row)?)));
            }
        }
        let (mut terms, mut entries) = (self.column(TERMS, pages)?, self.column(POSTINGS, pages)?);
        let mut cursor = Cursor::new(&entries);
        for term in 0..terms.rows() {
            let text = hasher.hash_one(terms.get(term)?);
            cursor.open(&mut entries, term)?;
            for row in self.live_rows_of_term(&mut entries, term)? {
                let is_posted = cursor.advance(row)? == Some(row);
                sum = sum.wrapping_add(hasher.hash_one((names[row as usize], text, is_posted, cursor.payload())));
            }
        }
        Ok(sum)
    }
}
