//! [`Segment`]: a segment reader, with its bitmap of live (*visible*) rows. Deleting (*hiding*) rows changes only that bitmap, never the
//! tables.

use std::borrow::Cow;
use std::hash::BuildHasher;
use std::ops::Range;
use std::sync::Arc;

use foldhash::quality::FixedState;
use prost::Message as _;
use roaring::RoaringBitmap;
use sha2::{Digest as _, Sha256};

use super::cache::CacheKey;
use super::copies::{CENTRED_VECTORS_MIN, Copies, StoredCopies};
use super::file::{FileReader, FileWriter, Page, PageSource, digest_of};
use super::format::{
    Footer, KEYS_TABLE, NORMS_TABLE, Norms, POSTINGS_TABLE, StoredSegment, TERMS_TABLE, TermKind, term_value,
    value_table_number,
};
use super::lists::IvfGroup;
use super::postings::{PostingsCursor, collect_rows_with_term, encode_bitmap, has_row_with_term, read_bitmap};
use super::table::Column;
use super::versions::LaterVersions;
use crate::error::{Error, damaged_segment_error};

/// The estimated ratio of a decoded footer's memory to its stored size, for cache accounting.
const FOOTER_MEMORY_PER_STORED_BYTE: usize = 4;

/// An open segment. Each method that takes [`PageSource`] fails if a page cannot be read, the budget runs out, or the segment is damaged.
#[derive(Clone, Debug)]
pub struct Segment {
    stored: StoredSegment,
    section: usize,
    pub(super) footer: Arc<Footer>,
    pub(super) visible: Arc<RoaringBitmap>,
    /// The total length of the live documents, for scoring.
    length: u64,
    pub(super) later_versions: Option<Arc<LaterVersions>>,
}

fn bitmap_from_range(span: Range<u32>) -> RoaringBitmap {
    let mut rows = RoaringBitmap::new();
    rows.insert_range(span);
    rows
}

impl Segment {
    /// Opens a segment. `section` is an opaque value that tells the caller where the pages are stored; it is passed back to
    /// [`PageSource::page`].
    pub fn open(stored: StoredSegment, section: usize, pages: &dyn PageSource) -> Result<Segment, Error> {
        let file = FileReader { pages, section, file: &stored.tables };
        let cached = file.get_or_load(CacheKey::Footer, || {
            let chunk = file.read(stored.tables.footer)?;
            let footer = Footer::decode(&chunk[..]).map_err(|_| damaged_segment_error())?;
            let all_rows = bitmap_from_range(0..stored.rows);
            let bytes = FOOTER_MEMORY_PER_STORED_BYTE * (chunk.len() + all_rows.serialized_size());
            Ok(((Arc::new(footer), Arc::new(all_rows)), bytes))
        })?;
        let footer = cached.0.clone();
        let Some(mask) = &stored.mask else {
            let visible = cached.1.clone();
            return Ok(Segment { length: stored.length, stored, section, footer, visible, later_versions: None });
        };
        let file = FileReader { file: mask, ..file };
        let visible =
            file.get_or_load(CacheKey::Footer, || Ok((read_bitmap(file, mask.footer)?, mask.bytes as usize)))?;
        Ok(Segment { length: stored.length, stored, section, footer, visible, later_versions: None })
    }

    pub(super) fn without_deletions(stored: StoredSegment, section: usize, footer: Arc<Footer>) -> Segment {
        Segment {
            visible: bitmap_from_range(0..stored.rows).into(),
            length: stored.length,
            stored,
            section,
            footer,
            later_versions: None,
        }
    }

    /// Overrides the versions that the rows store, for this reader.
    pub fn set_later_versions(&mut self, later: Arc<LaterVersions>) {
        self.later_versions = Some(later);
    }

    /// The segment's metadata as it was opened, without later deletions.
    pub fn stored_metadata(&self) -> &StoredSegment {
        &self.stored
    }

    /// Returns the metadata to persist. If rows were deleted since opening, writes a new live-row bitmap as file
    /// `file`, appending to `pages`.
    pub fn persist_deletions(self, file: u64, pages: &mut Vec<Page>) -> StoredSegment {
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

    pub(crate) fn total_document_length(&self) -> u64 {
        self.length
    }

    fn file_reader<'a>(&'a self, pages: &'a dyn PageSource) -> FileReader<'a> {
        FileReader { pages, section: self.section, file: &self.stored.tables }
    }

    pub(crate) fn column<'a>(&'a self, table: usize, pages: &'a dyn PageSource) -> Result<Column<'a>, Error> {
        Ok(Column::new(self.file_reader(pages), self.footer.tables.get(table).ok_or_else(damaged_segment_error)?))
    }

    /// The IVF indexes of a vector field in this segment. A small segment has none, and a large one several.
    pub(crate) fn ivf_groups<'a>(
        &'a self,
        field: usize,
        pages: &'a dyn PageSource,
    ) -> impl Iterator<Item = IvfGroup<'a>> {
        let groups = self.footer.groups.iter().filter(move |stored| stored.field as usize == field);
        groups.map(|stored| IvfGroup { file: self.file_reader(pages), stored })
    }

    pub(super) fn stored_copies(&self, field: usize) -> Option<&StoredCopies> {
        self.footer.copies.iter().find(|stored| stored.field as usize == field)
    }

    /// Whether a field's vectors may be dense, but the segment has so few rows that it may be too small for centres.
    pub(crate) fn is_small_and_dense(&self, field: usize) -> bool {
        self.stored_copies(field).is_some_and(|stored| !stored.are_sparse)
            && (self.stored.rows as usize) < CENTRED_VECTORS_MIN
    }

    /// The exact copies of a vector field.
    pub(crate) fn copies<'a>(&'a self, field: usize, pages: &'a dyn PageSource) -> Copies<'a> {
        Copies(self.stored_copies(field).map(|stored| Column::new(self.file_reader(pages), &stored.table)))
    }

    /// The stored size of a vector field's codes, copies and IVF indexes. Provisional copies are left out: they do not grow with the index.
    pub(crate) fn vector_bytes(&self, field: usize) -> u64 {
        let groups = self.footer.groups.iter().filter(|stored| stored.field as usize == field);
        let copies = self.stored_copies(field).filter(|stored| !stored.are_provisional).map(|stored| &stored.table);
        let tables = self.footer.tables.get(value_table_number(field)).into_iter().chain(copies);
        let extents = tables.flat_map(|table| &table.extents).chain(groups.flat_map(|group| group.extents()));
        extents.map(|extent| u64::from(extent.len)).sum()
    }

    /// Checks that the IVF indexes of each field cover every live row that has a vector.
    fn check_ivf_coverage(&self, pages: &dyn PageSource) -> Result<(), Error> {
        for field in self.footer.groups.chunk_by(|a, b| a.field == b.field).map(|groups| groups[0].field as usize) {
            let (mut others, mut items) =
                (RoaringBitmap::clone(&self.visible), self.column(value_table_number(field), pages)?);
            for group in self.ivf_groups(field, pages) {
                others -= group.verify_and_collect_rows()?;
            }
            for row in others {
                if items.get(row)?.len() > 1 {
                    return Err(damaged_segment_error());
                }
            }
        }
        Ok(())
    }

    /// The searchable rows: all live rows, except documents that were filtered out, failed to index, or were too large.
    pub(crate) fn searchable_rows(&self, pages: &dyn PageSource) -> Result<Cow<'_, RoaringBitmap>, Error> {
        let unlisted = self.rows_with_marker_term(TermKind::Excluded, 0, pages)?;
        Ok(if unlisted.is_empty() { Cow::Borrowed(&*self.visible) } else { Cow::Owned(&*self.visible - unlisted) })
    }

    /// The live rows that have the marker term (such as `Failed` or `Oversized`) of this kind and field.
    pub(crate) fn rows_with_marker_term(
        &self,
        kind: TermKind,
        field: usize,
        pages: &dyn PageSource,
    ) -> Result<RoaringBitmap, Error> {
        let mut found = RoaringBitmap::new();
        self.visit_terms(kind, field, pages, |_, rows| {
            found = rows;
            Ok(false)
        })?;
        Ok(found)
    }

    /// Calls `each` with the value and the live rows of every term of this kind and field, in order, until `each` returns false. Skips
    /// terms without live rows.
    pub(crate) fn visit_terms(
        &self,
        kind: TermKind,
        field: usize,
        pages: &dyn PageSource,
        mut each: impl FnMut(&[u8], RoaringBitmap) -> Result<bool, Error>,
    ) -> Result<(), Error> {
        if self.footer.kinds & 1 << kind as u8 == 0 {
            return Ok(());
        }
        let (mut terms, mut entries, head) =
            (self.column(TERMS_TABLE, pages)?, self.column(POSTINGS_TABLE, pages)?, kind.encode_term(field, b""));
        let mut span = terms.rows_between_prefixes(&head, &head)?;
        if let TermKind::Deadline = kind {
            span.start = span.start.max(self.first_live_expiry_term(span.clone(), pages)?);
        }
        for term in span {
            let rows = self.live_rows_of_term(&mut entries, term)?;
            if !rows.is_empty() && !each(term_value(terms.get(term)?), rows)? {
                break;
            }
        }
        Ok(())
    }

    /// Calls `each`, in order, with the value of every term of this kind and field that has a live row outside `ignored`.
    pub(crate) fn visit_term_values(
        &self,
        kind: TermKind,
        field: usize,
        ignored: &RoaringBitmap,
        pages: &dyn PageSource,
        mut each: impl FnMut(&[u8]) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let (mut terms, mut entries, head) =
            (self.column(TERMS_TABLE, pages)?, self.column(POSTINGS_TABLE, pages)?, kind.encode_term(field, b""));
        let rows =
            if ignored.is_empty() { Cow::Borrowed(&*self.visible) } else { Cow::Owned(&*self.visible - ignored) };
        // Each term has a row, so the postings are needed only if some rows do not count.
        let counts_all_rows = rows.len() == u64::from(self.stored.rows);
        for term in terms.rows_between_prefixes(&head, &head)? {
            if counts_all_rows || has_row_with_term(&mut entries, term, &rows)? {
                each(term_value(terms.get(term)?))?;
            }
        }
        Ok(())
    }

    fn live_rows_of_term(&self, entries: &mut Column<'_>, term: u32) -> Result<RoaringBitmap, Error> {
        let mut rows = RoaringBitmap::new();
        collect_rows_with_term(entries, term, &mut rows)?;
        Ok(rows & &*self.visible)
    }

    /// Returns where to start reading the expiry-time `terms`: past the leading ones whose documents are all marked as deleted on disk.
    /// Returns 0 if the segment has no deletions on disk. The result is cached, so that each search need not skip those terms again.
    fn first_live_expiry_term(&self, terms: Range<u32>, pages: &dyn PageSource) -> Result<u32, Error> {
        let Some(mask) = &self.stored.mask else { return Ok(0) };
        let first = self.file_reader(pages).get_or_load(CacheKey::FirstDeadline(mask.digest()?), || {
            let (stored, mut entries) =
                (Segment::open(self.stored.clone(), self.section, pages)?, self.column(POSTINGS_TABLE, pages)?);
            let mut first = terms.start;
            while first < terms.end && stored.live_rows_of_term(&mut entries, first)?.is_empty() {
                first += 1;
            }
            Ok((first, 0))
        })?;
        Ok(*first)
    }

    /// The rows of `keys`, skipping the keys that the segment lacks.
    pub(crate) fn rows_of_keys<'k>(
        &self,
        keys: impl Iterator<Item = &'k [u8]>,
        pages: &dyn PageSource,
    ) -> Result<RoaringBitmap, Error> {
        self.column(KEYS_TABLE, pages)?.find_all(keys)
    }

    /// Marks the documents with these keys as deleted. It is faster if the keys are sorted.
    pub fn mark_keys_deleted<'k>(
        &mut self,
        keys: impl Iterator<Item = &'k [u8]>,
        pages: &dyn PageSource,
    ) -> Result<(), Error> {
        self.mark_rows_deleted(&self.rows_of_keys(keys, pages)?, pages)
    }

    /// Marks all documents whose keys are `key` or greater as deleted.
    pub fn mark_deleted_from_key(&mut self, key: &[u8], pages: &dyn PageSource) -> Result<(), Error> {
        self.mark_rows_deleted(
            &bitmap_from_range(self.column(KEYS_TABLE, pages)?.lower_bound(key)?..self.stored.rows),
            pages,
        )
    }

    /// Hides from this reader the documents that a user's ACL forbids, which are those whose keys `allows` rejects. The result is cached by
    /// the user's permissions, `rights`, so `allows` must depend on nothing else.
    pub fn hide_forbidden_rows(
        &mut self,
        rights: &[u8],
        allows: impl Fn(&[u8]) -> bool,
        pages: &dyn PageSource,
    ) -> Result<(), Error> {
        let forbidden = self.file_reader(pages).get_or_load(
            CacheKey::Forbidden(digest_of(Sha256::new_with_prefix(rights))),
            || {
                pages.spend(100 * self.stored.rows as usize)?;
                let (mut keys, mut rows) = (self.column(KEYS_TABLE, pages)?, RoaringBitmap::new());
                for row in 0..self.stored.rows {
                    rows.extend((!allows(keys.get(row)?)).then_some(row));
                }
                rows.optimize();
                let bytes = rows.serialized_size();
                Ok((rows, bytes))
            },
        )?;
        self.mark_rows_deleted(&forbidden, pages)
    }

    /// The keys of the live documents that were too large to index. The segment stores only their keys.
    pub fn keys_of_oversized_documents(&self, pages: &dyn PageSource) -> Result<Vec<Vec<u8>>, Error> {
        let mut keys = self.column(KEYS_TABLE, pages)?;
        self.rows_with_marker_term(TermKind::Oversized, 0, pages)?
            .into_iter()
            .map(|row| Ok(keys.get(row)?.to_vec()))
            .collect()
    }

    /// Marks rows as deleted if their postings are missing or stale, because the document is too large to index or because its key or a
    /// field has expired by `time_ms`. Passes each such key to `each`, so that the caller can match the document itself against the query.
    /// Returns the next expiry time and a key that expires then.
    pub fn hide_oversized_and_expired_rows(
        &mut self,
        time_ms: u64,
        mut each: impl FnMut(&[u8]) -> Result<(), Error>,
        pages: &dyn PageSource,
    ) -> Result<Option<(u64, Vec<u8>)>, Error> {
        let (mut uncertain, mut keys, mut next) =
            (self.rows_with_marker_term(TermKind::Oversized, 0, pages)?, self.column(KEYS_TABLE, pages)?, None);
        self.visit_terms(TermKind::Deadline, 0, pages, |value, rows| {
            let deadline_ms = u64::from_be_bytes(value.try_into().map_err(|_| damaged_segment_error())?);
            match rows.min() {
                Some(row) if deadline_ms > time_ms => next = Some((deadline_ms, keys.get(row)?.to_vec())),
                _ => uncertain.extend(rows),
            }
            Ok(next.is_none())
        })?;
        uncertain.iter().try_for_each(|row| each(keys.get(row)?))?;
        self.mark_rows_deleted(&uncertain, pages).map(|()| next)
    }

    /// Marks the rows without an expiry time as deleted.
    pub fn hide_rows_without_deadline(&mut self, pages: &dyn PageSource) -> Result<(), Error> {
        let mut lasting = RoaringBitmap::clone(&self.visible);
        self.visit_terms(TermKind::Deadline, 0, pages, |_, rows| {
            lasting -= rows;
            Ok(true)
        })?;
        self.mark_rows_deleted(&lasting, pages)
    }

    fn mark_rows_deleted(&mut self, rows: &RoaringBitmap, pages: &dyn PageSource) -> Result<(), Error> {
        if rows.is_empty() {
            return Ok(());
        }
        let hidden = rows & &*self.visible;
        if hidden.is_empty() {
            return Ok(());
        }
        let (rest, mut norms) = (&*self.visible - &hidden, self.column(NORMS_TABLE, pages)?);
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
    /// not depend on how documents are divided among them. It is not stable across builds. It leaves out the versions
    /// and the copies of vectors, which depend on when a row was built.
    pub fn live_rows_checksum(&self, pages: &dyn PageSource) -> Result<u64, Error> {
        self.check_ivf_coverage(pages)?;
        let (hasher, mut sum) = (FixedState::default(), self.length);
        let (mut keys, mut names) = (self.column(KEYS_TABLE, pages)?, vec![None; self.stored.rows as usize]);
        for row in &*self.visible {
            *names.get_mut(row as usize).ok_or_else(damaged_segment_error)? = Some(hasher.hash_one(keys.get(row)?));
        }
        for table in KEYS_TABLE..self.footer.tables.len() {
            let mut column = self.column(table, pages)?;
            for row in &*self.visible {
                let value = column.get(row)?;
                let value = value.get(..Norms::STATISTICS_BYTES).filter(|_| table == NORMS_TABLE).unwrap_or(value);
                sum = sum.wrapping_add(hasher.hash_one((names[row as usize], table, value)));
            }
        }
        let (mut terms, mut entries) = (self.column(TERMS_TABLE, pages)?, self.column(POSTINGS_TABLE, pages)?);
        let mut cursor = PostingsCursor::new(&entries);
        for term in 0..terms.row_count() {
            let text = hasher.hash_one(terms.get(term)?);
            cursor.open_term(&mut entries, term)?;
            for row in self.live_rows_of_term(&mut entries, term)? {
                let is_posted = cursor.advance_to_row(row)? == Some(row);
                sum = sum.wrapping_add(hasher.hash_one((names[row as usize], text, is_posted, cursor.payload())));
            }
        }
        Ok(sum)
    }
}
