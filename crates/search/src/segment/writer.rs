//! [`SegmentWriter`]: writes a segment's file. The caller adds the rows in key order, then the terms in sorted order, then the vectors' copies
//! and IVF lists.

use prost::Message as _;

use super::copies::{Density, StoredCopies};
use super::file::{FileWriter, Page};
use super::format::{Footer, KEYS_TABLE, POSTINGS_TABLE, StoredSegment, TERMS_TABLE};
use super::lists::{IvfGroupWriter, StoredIvfGroup};
use super::postings::PostingsWriter;
use super::reader::Segment;
use super::table::TableWriter;

#[derive(Debug)]
pub(crate) struct SegmentWriter {
    pub(super) file: FileWriter,
    tables: Vec<TableWriter>,
    postings: PostingsWriter,
    kinds: u32,
    groups: Vec<StoredIvfGroup>,
    /// Each field that has copies, with the writer of their table.
    copies: Vec<(StoredCopies, TableWriter)>,
}

impl SegmentWriter {
    pub(crate) fn new(file: u64, tables: usize) -> SegmentWriter {
        let tables = (0..tables).map(|table| TableWriter::new(matches!(table, TERMS_TABLE | KEYS_TABLE))).collect();
        SegmentWriter {
            file: FileWriter::new(file),
            tables,
            postings: PostingsWriter::default(),
            kinds: 0,
            groups: Vec::new(),
            copies: Vec::new(),
        }
    }

    /// The number of bytes written so far.
    pub(crate) fn bytes_written(&self) -> usize {
        self.file.written_bytes()
    }

    /// Appends the next row's value to the table (column) numbered `table`.
    pub(crate) fn push_column_value(&mut self, table: usize, string: &[u8]) {
        self.tables[table].push(string, &mut self.file);
    }

    /// Adds a posting to the current term. `end_term` supplies the term's bytes afterwards.
    #[inline]
    pub(crate) fn add_posting(&mut self, row: u32, payload: &[u8]) {
        self.postings.push(row, payload, &mut self.file);
    }

    /// Stores the postings added since the last call under `term`. A term without postings is omitted.
    pub(crate) fn end_term(&mut self, term: &[u8]) {
        if let Some(entry) = self.postings.finish_term(&mut self.file) {
            self.tables[POSTINGS_TABLE].push(entry, &mut self.file);
            self.tables[TERMS_TABLE].push(term, &mut self.file);
            self.kinds |= 1 << term[0];
        }
    }

    /// Begins the copies of a vector field. The caller then pushes a value for every row.
    pub(super) fn begin_copies(&mut self, field: usize, density: Density) {
        self.copies.push((StoredCopies::new(field, density), TableWriter::new(false)));
    }

    /// Appends the next row's vectors to the copies that were begun last.
    pub(super) fn push_copy(&mut self, copy: &[u8]) {
        self.copies.last_mut().expect("the copies were begun").1.push(copy, &mut self.file);
    }

    /// Clusters the vectors buffered in `group`, and writes their IVF lists.
    pub(super) fn add_ivf_groups(&mut self, group: IvfGroupWriter<'_>) {
        self.groups.extend(group.finish(&mut self.file));
    }

    /// Completes the segment, and appends its remaining pages to `pages`. `length` is the sum of the documents' lengths.
    pub(crate) fn finish(mut self, length: u64, pages: &mut Vec<Page>) -> Segment {
        let tables = Vec::from_iter(self.tables.into_iter().map(|table| table.finish(&mut self.file)));
        let copies = Vec::from_iter(
            self.copies
                .into_iter()
                .map(|(stored, table)| StoredCopies { table: table.finish(&mut self.file), ..stored }),
        );
        let (rows, footer) = (
            tables[KEYS_TABLE].row_count(),
            Footer { tables, kinds: self.kinds, groups: self.groups, has_format_3: true, copies },
        );
        let tables = self.file.finish(&footer.encode_to_vec(), pages);
        Segment::without_deletions(
            StoredSegment { tables, mask: None, rows, visible_rows: rows, length },
            0,
            footer.into(),
        )
    }
}
