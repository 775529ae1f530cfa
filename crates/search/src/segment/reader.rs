//! [`Segment`]: a segment reader, with its bitmap of live (*visible*) rows. Hiding rows changes only that bitmap, never the tables.

use std::borrow::Cow;
use std::hash::BuildHasher;
use std::ops::Range;
use std::sync::Arc;

use foldhash::quality::FixedState;
use prost::Message as _;
use roaring::RoaringBitmap;
use sha2::{Digest as _, Sha256};

use super::cache::Part;
use super::file::{FileReader, FileWriter, Page, Pages, digest_of};
use super::format::{KEYS, NORMS, Norms, POSTINGS, Root, StoredSegment, TERMS, TermKind, item_table, value_of};
use super::lists::Group;
use super::postings::{Cursor, add_rows, encode_bitmap, read_bitmap};
use super::table::Column;
use crate::error::{Error, damaged};

/// A decoded root takes at most about this multiple of its stored size.
const ROOT_GROWTH: usize = 4;

/// An open segment. Each method that takes [`Pages`] fails if a page cannot be read, the budget runs out, or the segment is damaged.
#[derive(Clone, Debug)]
pub struct Segment {
    stored: StoredSegment,
    section: usize,
    pub(super) root: Arc<Root>,
    pub(super) visible: Arc<RoaringBitmap>,
    /// The sum of the lengths of the visible documents.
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
        let root = file.cached(Part::Root, || {
            let chunk = file.read(stored.tables.root)?;
            Ok((Root::decode(&chunk[..]).map_err(|_| damaged())?, ROOT_GROWTH * chunk.len()))
        })?;
        let Some(mask) = &stored.mask else { return Ok(Segment::whole(stored, section, root)) };
        let file = FileReader { file: mask, ..file };
        let visible = file.cached(Part::Root, || Ok((read_bitmap(file, mask.root)?, mask.bytes as usize)))?;
        Ok(Segment { length: stored.length, stored, section, root, visible })
    }

    pub(super) fn whole(stored: StoredSegment, section: usize, root: Arc<Root>) -> Segment {
        Segment { visible: bitmap_of(0..stored.rows).into(), length: stored.length, stored, section, root }
    }

    /// The segment's metadata as it was opened, regardless of rows hidden since.
    pub fn stored(&self) -> &StoredSegment {
        &self.stored
    }

    /// Returns the metadata to persist. If rows were hidden since opening, writes a new live-row bitmap as file `file`, appending to `pages`.
    pub fn store(self, file: u64, pages: &mut Vec<Page>) -> StoredSegment {
        let visible_rows = self.visible.len() as u32;
        if visible_rows == self.stored.visible_rows {
            return self.stored;
        }
        let mask = FileWriter::new(file).finish(&encode_bitmap(Arc::unwrap_or_clone(self.visible)), pages);
        StoredSegment { mask: Some(mask), visible_rows, length: self.length, ..self.stored }
    }

    /// Whether all rows are hidden.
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
        Ok(Column::new(self.file(pages), self.root.tables.get(table).ok_or_else(damaged)?))
    }

    /// The groups of a field's vectors; none if the segment has no lists for it.
    pub(crate) fn groups<'a>(&'a self, field: usize, pages: &'a dyn Pages) -> impl Iterator<Item = Group<'a>> {
        let groups = self.root.groups.iter().filter(move |stored| stored.field as usize == field);
        groups.map(|stored| Group { file: self.file(pages), stored })
    }

    /// Fails if the groups of a field leave out a visible row that has a vector.
    fn check_groups(&self, pages: &dyn Pages) -> Result<(), Error> {
        for field in self.root.groups.chunk_by(|a, b| a.field == b.field).map(|groups| groups[0].field as usize) {
            let (mut others, mut items) = (RoaringBitmap::clone(&self.visible), self.column(item_table(field), pages)?);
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

    /// The visible rows whose documents are in the index.
    pub(crate) fn listed(&self, pages: &dyn Pages) -> Result<Cow<'_, RoaringBitmap>, Error> {
        let unlisted = self.marked(TermKind::Unlisted, 0, pages)?;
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
        if self.root.kinds & 1 << kind as u8 == 0 {
            return Ok(());
        }
        let (mut terms, mut entries, head) =
            (self.column(TERMS, pages)?, self.column(POSTINGS, pages)?, kind.term(field, b""));
        let mut span = terms.between(&head, &head)?;
        if let TermKind::Deadline = kind {
            span.start = span.start.max(self.first_deadline(span.clone(), pages)?);
        }
        for term in span {
            let rows = self.visible_with(&mut entries, term)?;
            if !rows.is_empty() && !each(value_of(terms.get(term)?), rows)? {
                break;
            }
        }
        Ok(())
    }

    fn visible_with(&self, entries: &mut Column<'_>, term: u32) -> Result<RoaringBitmap, Error> {
        let mut rows = RoaringBitmap::new();
        add_rows(entries, term, &mut rows)?;
        Ok(rows & &*self.visible)
    }

    /// The first of these expiry terms that has a row in the stored live-row bitmap. The result is cached: keys are removed in expiry order, so many
    /// leading terms may have no live row.
    fn first_deadline(&self, terms: Range<u32>, pages: &dyn Pages) -> Result<u32, Error> {
        let Some(mask) = &self.stored.mask else { return Ok(0) };
        let first = self.file(pages).cached(Part::FirstDeadline(mask.digest()?), || {
            let (stored, mut entries) =
                (Segment::open(self.stored.clone(), self.section, pages)?, self.column(POSTINGS, pages)?);
            let mut first = terms.start;
            while first < terms.end && stored.visible_with(&mut entries, first)?.is_empty() {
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

    /// Hides the rows of these keys. Sorted keys cost less.
    pub fn hide_keys<'k>(&mut self, keys: impl Iterator<Item = &'k [u8]>, pages: &dyn Pages) -> Result<(), Error> {
        self.hide(&self.rows_of(keys, pages)?, pages)
    }

    /// Hides the rows from this key on.
    pub fn hide_from(&mut self, key: &[u8], pages: &dyn Pages) -> Result<(), Error> {
        self.hide(&bitmap_of(self.column(KEYS, pages)?.seek(key)?..self.stored.rows), pages)
    }

    /// Hides the rows whose keys `allows` rejects. The result is cached under `rights`, the user's permissions, which must fully determine `allows`.
    pub fn hide_forbidden(
        &mut self,
        rights: &[u8],
        allows: impl Fn(&[u8]) -> bool,
        pages: &dyn Pages,
    ) -> Result<(), Error> {
        let forbidden = self.file(pages).cached(Part::Forbidden(digest_of(Sha256::new_with_prefix(rights))), || {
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

    /// The keys of the visible rows that are oversized. The segment says nothing else about these documents.
    pub fn oversized_keys(&self, pages: &dyn Pages) -> Result<Vec<Vec<u8>>, Error> {
        let mut keys = self.column(KEYS, pages)?;
        self.marked(TermKind::Oversized, 0, pages)?.into_iter().map(|row| Ok(keys.get(row)?.to_vec())).collect()
    }

    /// Hides the rows whose documents must be matched directly, and passes their keys to `each`: oversized documents, and documents whose key or any
    /// field has expired at `time_ms`. Returns the next expiry time, with a key that has it.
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

    /// A hash of all that the segment says about its visible rows. However documents are divided among segments, the wrapping sum of
    /// their fingerprints is the same. It may differ between builds.
    pub fn fingerprint(&self, pages: &dyn Pages) -> Result<u64, Error> {
        self.check_groups(pages)?;
        let (hasher, mut sum) = (FixedState::default(), self.length);
        let (mut keys, mut names) = (self.column(KEYS, pages)?, vec![None; self.stored.rows as usize]);
        for row in &*self.visible {
            *names.get_mut(row as usize).ok_or_else(damaged)? = Some(hasher.hash_one(keys.get(row)?));
        }
        for table in KEYS..self.root.tables.len() {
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
            for row in self.visible_with(&mut entries, term)? {
                let is_posted = cursor.advance(row)? == Some(row);
                sum = sum.wrapping_add(hasher.hash_one((names[row as usize], text, is_posted, cursor.details())));
            }
        }
        Ok(sum)
    }
}
