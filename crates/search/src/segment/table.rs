//! A *table* is an array of byte strings, stored in chunks like the blocks of an SSTable. Its [`TableDirectory`] locates the chunks. A
//! table supports access by row number and, if sorted, binary search.
//!
//! ```text
//!  chunk = width:u16 | string ...                    if all its strings have that length
//!          ffff | start:u16 ... | string ...         otherwise. Numbers are little-endian
//! ```

use std::ops::Range;

use memchr::memmem::Finder;
use roaring::RoaringBitmap;

use super::file::{Chunk, Extent, FileReader, FileWriter};
use crate::error::{Error, damaged_segment_error};

/// The target size of a table's chunk: it is closed once it reaches this size.
const CHUNK_BYTES: usize = 8 << 10;
const VARIABLE_WIDTH_MARKER: u16 = u16::MAX;

/// Locates the chunks of a table, like the block index of an SSTable. Each field has one element per chunk.
#[derive(Clone, prost::Message)]
pub(super) struct TableDirectory {
    /// For each chunk of the table, the row number just past its last row.
    #[prost(uint32, repeated, tag = 1)]
    ends: Vec<u32>,
    #[prost(message, repeated, tag = 2)]
    pub(super) extents: Vec<Extent>,
    /// One separator per chunk, for binary search in a sorted table. It is the chunk's first string, cut to the shortest prefix that still
    /// sorts after all earlier strings.
    #[prost(bytes = "vec", repeated, tag = 3)]
    separators: Vec<Vec<u8>>,
}

impl TableDirectory {
    pub(super) fn row_count(&self) -> u32 {
        self.ends.last().copied().unwrap_or(0)
    }
}

#[derive(Debug, Default)]
pub(super) struct TableWriter {
    table: TableDirectory,
    starts: Vec<u16>,
    strings: Vec<u8>,
    /// The last string of the previous chunk, for computing the next separator key. `None` if the table is unsorted.
    last: Option<Vec<u8>>,
}

impl TableWriter {
    pub(super) fn new(is_sorted: bool) -> TableWriter {
        TableWriter { last: is_sorted.then(Vec::new), ..TableWriter::default() }
    }

    pub(super) fn push(&mut self, string: &[u8], file: &mut FileWriter) {
        if let Some(last) = self.last.as_ref().filter(|_| self.starts.is_empty()) {
            let shared = last.iter().zip(string).take_while(|(a, b)| a == b).count();
            self.table.separators.push(string[..string.len().min(shared + 1)].to_vec());
        }
        self.starts.push(self.strings.len() as u16);
        self.strings.extend_from_slice(string);
        if self.strings.len() + self.starts.len() >= CHUNK_BYTES {
            self.last.iter_mut().for_each(|last| string.clone_into(last));
            self.end_chunk(file);
        }
    }

    fn end_chunk(&mut self, file: &mut FileWriter) {
        let (rows, width) = (self.starts.len(), self.strings.len() / self.starts.len());
        let is_even = width < VARIABLE_WIDTH_MARKER.into()
            && rows * width == self.strings.len()
            && self.starts.iter().enumerate().all(|(row, &start)| usize::from(start) == row * width);
        let mut chunk = if is_even { width as u16 } else { VARIABLE_WIDTH_MARKER }.to_le_bytes().to_vec();
        chunk.extend(self.starts.drain(..).filter(|_| !is_even).flat_map(u16::to_le_bytes));
        chunk.append(&mut self.strings);
        self.table.ends.push(self.table.row_count() + rows as u32);
        self.table.extents.push(file.append(&chunk));
    }

    pub(super) fn finish(mut self, file: &mut FileWriter) -> TableDirectory {
        if !self.starts.is_empty() {
            self.end_chunk(file);
        }
        self.table
    }
}

/// A random-access reader of a table. It keeps the last chunk that it loaded, so reading nearby rows is cheap.
pub(crate) struct Column<'a> {
    pub(super) file: FileReader<'a>,
    table: &'a TableDirectory,
    chunk: Chunk,
    /// The row numbers that the currently loaded chunk covers.
    rows: Range<u32>,
}

impl<'a> Column<'a> {
    pub(super) fn new(file: FileReader<'a>, table: &'a TableDirectory) -> Column<'a> {
        Column { file, table, chunk: Chunk::default(), rows: 0..0 }
    }

    pub(crate) fn row_count(&self) -> u32 {
        self.table.row_count()
    }

    #[inline]
    pub(crate) fn get(&mut self, row: u32) -> Result<&[u8], Error> {
        if !self.rows.contains(&row) {
            self.load_chunk_of(row)?;
        }
        self.get_from_loaded_chunk(row).ok_or_else(damaged_segment_error)
    }

    #[inline]
    fn get_from_loaded_chunk(&self, row: u32) -> Option<&[u8]> {
        let ((width, rest), at) = (self.chunk.split_first_chunk()?, row.checked_sub(self.rows.start)? as usize);
        let number = |bytes: &[u8; 2]| usize::from(u16::from_le_bytes(*bytes));
        if *width != VARIABLE_WIDTH_MARKER.to_le_bytes() {
            return rest.get(at * number(width)..)?.get(..number(width));
        }
        let (starts, strings) = rest.split_at_checked(2 * self.rows.len())?;
        let start = |at: usize| starts.as_chunks().0.get(at).map(number);
        strings.get(start(at)?..start(at + 1).unwrap_or(strings.len()))
    }

    /// Not inlined, so that [`Column::get`] is small enough to be inlined into loops over rows.
    #[inline(never)]
    fn load_chunk_of(&mut self, row: u32) -> Result<(), Error> {
        self.load_chunk(self.table.ends.partition_point(|&end| end <= row))
    }

    fn load_chunk(&mut self, chunk: usize) -> Result<(), Error> {
        let TableDirectory { ends, extents, .. } = self.table;
        let (&end, &extent) = ends.get(chunk).zip(extents.get(chunk)).ok_or_else(damaged_segment_error)?;
        if end != self.rows.end {
            self.chunk = self.file.read(extent)?;
            self.rows = chunk.checked_sub(1).map_or(0, |before| ends[before])..end;
        }
        Ok(())
    }

    /// The first of `rows` whose value may contain the text of `finder`, or else their end. It searches whole chunks, which is much faster
    /// than testing each value. The text may run on into the next row, so the caller must test the value.
    pub(crate) fn skip_to_text(&mut self, finder: &Finder<'_>, mut rows: Range<u32>) -> Result<u32, Error> {
        while !rows.is_empty() {
            self.get(rows.start)?;
            let found = self.find_in_loaded_chunk(finder, rows.start).ok_or_else(damaged_segment_error)?;
            self.file.pages.spend(20 + 2 * (found - rows.start) as usize)?;
            rows.start = found;
            if found < self.rows.end {
                break;
            }
        }
        Ok(rows.start.min(rows.end))
    }

    /// The first row from `row` on in which the text begins, or else the end of the chunk. `None` if the chunk is damaged.
    fn find_in_loaded_chunk(&self, finder: &Finder<'_>, row: u32) -> Option<u32> {
        let ((width, rest), at) = (self.chunk.split_first_chunk()?, row.checked_sub(self.rows.start)? as usize);
        let number = |bytes: &[u8; 2]| usize::from(u16::from_le_bytes(*bytes));
        let skipped = if *width == VARIABLE_WIDTH_MARKER.to_le_bytes() {
            let (starts, strings) = rest.split_at_checked(2 * self.rows.len())?;
            let (first, later) = starts.as_chunks().0.get(at..)?.split_first()?;
            let offset = finder.find(strings.get(number(first)..)?);
            offset.map(|offset| later.partition_point(|start| number(start) <= number(first) + offset))
        } else {
            finder.find(rest.get(at * number(width)..)?).map(|offset| offset / number(width).max(1))
        };
        Some(skipped.map_or(self.rows.end, |skipped| row.saturating_add(skipped as u32).min(self.rows.end)))
    }

    /// The first row whose value is greater than or equal to `string`. The table must be sorted.
    pub(crate) fn lower_bound(&mut self, string: &[u8]) -> Result<u32, Error> {
        self.file.pages.spend(200 + string.len())?;
        let behind = self.table.separators.partition_point(|separator| separator[..] <= *string);
        let Some(chunk) = behind.checked_sub(1) else { return Ok(0) };
        self.load_chunk(chunk)?;
        let Range { mut start, mut end } = self.rows;
        while start < end {
            let middle = start.midpoint(end);
            if self.get(middle)? < string { start = middle + 1 } else { end = middle }
        }
        Ok(start)
    }

    /// The row whose value equals `string`, if any. The table must be sorted.
    pub(crate) fn find(&mut self, string: &[u8]) -> Result<Option<u32>, Error> {
        let row = self.lower_bound(string)?;
        Ok((self.rows.contains(&row) && self.get(row)? == string).then_some(row))
    }

    /// The rows whose values are among `strings`. The table must be sorted. If the strings ascend, this is a merge join: it searches only
    /// for a string that is beyond the row after the last result.
    pub(crate) fn find_all<'s>(&mut self, strings: impl Iterator<Item = &'s [u8]>) -> Result<RoaringBitmap, Error> {
        // All rows before `next` are at most `previous`.
        let (mut found, mut next, mut previous) = (RoaringBitmap::new(), 0, None);
        for string in strings {
            let ascends = previous.replace(string).is_some_and(|previous| previous < string);
            let is_next =
                ascends && (next == self.row_count() || (self.rows.contains(&next) && self.get(next)? >= string));
            if is_next {
                self.file.pages.spend(20 + string.len())?;
            } else {
                next = self.lower_bound(string)?;
            }
            if self.rows.contains(&next) && self.get(next)? == string {
                found.insert(next);
                next += 1;
            }
        }
        Ok(found)
    }

    /// Returns the rows whose values are at least `first`, and either sort before `last` or start with `last`. The table must be sorted.
    pub(crate) fn rows_between_prefixes(&mut self, first: &[u8], last: &[u8]) -> Result<Range<u32>, Error> {
        Ok(self.lower_bound(first)?..self.end_of_prefix(last)?)
    }

    /// The first row that sorts after all values that start with `prefix`. The table must be sorted.
    pub(crate) fn end_of_prefix(&mut self, prefix: &[u8]) -> Result<u32, Error> {
        let behind =
            prefix.iter().rposition(|&byte| byte < u8::MAX).map(|at| [&prefix[..at], &[prefix[at] + 1]].concat());
        behind.map_or(Ok(self.row_count()), |behind| self.lower_bound(&behind))
    }
}
