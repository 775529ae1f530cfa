//! The *postings* of a term: the rows that have it. For a full-text term, each also has a *payload*: frequency, field mask and positions.
//!
//! ```text
//!  entry   = 00 | block                                      in the table of postings, for a few rows
//!            01 | extent of a bitmap | skip ...              only terms with payloads have skips
//!  skip    = last row | extent of a block
//!  block   = (row delta | length | payload) ...
//!  extent  = page | start | length
//! ```
//!
//! All numbers are varints (LEB128). A bitmap has Roaring's portable format.

use dstore_numbers::{put_varint, take_varint_u32};
use roaring::RoaringBitmap;

use super::file::{Extent, FileReader, FileWriter};
use super::table::Column;
use crate::error::{Error, damaged_segment_error};

const INLINE_POSTINGS_TAG: u8 = 0;
const OUT_OF_LINE_POSTINGS_TAG: u8 = 1;
/// The target size of a block of postings. A seek decodes half a block on average.
const BLOCK_BYTES: usize = 256;

fn put_extent(out: &mut Vec<u8>, Extent { page, start, len }: Extent) {
    for number in [page, start, len] {
        put_varint(out, number);
    }
}

fn take_extent(bytes: &mut &[u8]) -> Option<Extent> {
    Some(Extent { page: take_varint_u32(bytes)?, start: take_varint_u32(bytes)?, len: take_varint_u32(bytes)? })
}

pub(super) fn encode_bitmap(mut rows: RoaringBitmap) -> Vec<u8> {
    rows.optimize();
    let mut bytes = Vec::with_capacity(rows.serialized_size());
    rows.serialize_into(&mut bytes).expect("a vector takes all bytes");
    bytes
}

pub(super) fn read_bitmap(file: FileReader<'_>, extent: Extent) -> Result<RoaringBitmap, Error> {
    file.pages.spend(extent.len as usize / 4)?;
    RoaringBitmap::deserialize_from(&file.read(extent)?[..]).map_err(|_| damaged_segment_error())
}

/// A block of delta-encoded postings, in ascending row order.
#[derive(Clone, Debug, Default)]
pub(crate) struct PostingBlock {
    bytes: Vec<u8>,
    last: u32,
}

impl PostingBlock {
    #[inline]
    pub(crate) fn push(&mut self, row: u32, payload: &[u8]) {
        put_varint(&mut self.bytes, row - std::mem::replace(&mut self.last, row));
        put_varint(&mut self.bytes, payload.len() as u32);
        self.bytes.extend_from_slice(payload);
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (u32, &[u8])> {
        postings_in(&self.bytes)
    }

    fn clear(&mut self) {
        self.bytes.clear();
        self.last = 0;
    }
}

/// Decodes the next posting of a block: adds its delta to `row`, and returns its encoded frequency, fields and
/// positions.
#[inline]
fn take_posting<'b>(block: &mut &'b [u8], row: &mut u32) -> Option<&'b [u8]> {
    *row = row.checked_add(take_varint_u32(block)?)?;
    let len = take_varint_u32(block)? as usize;
    block.split_off(..len)
}

fn postings_in(mut block: &[u8]) -> impl Iterator<Item = (u32, &[u8])> {
    let mut row = 0;
    std::iter::from_fn(move || take_posting(&mut block, &mut row).map(|payload| (row, payload)))
}

/// Writes the postings of one term after another.
#[derive(Debug, Default)]
pub(super) struct PostingsWriter {
    rows: Vec<u32>,
    block: PostingBlock,
    has_payloads: bool,
    is_out_of_line: bool,
    skips: Vec<u8>,
    entry: Vec<u8>,
}

impl PostingsWriter {
    #[inline]
    pub(super) fn push(&mut self, row: u32, payload: &[u8], file: &mut FileWriter) {
        self.rows.push(row);
        self.block.push(row, payload);
        self.has_payloads = !payload.is_empty();
        if self.block.bytes.len() >= BLOCK_BYTES {
            self.is_out_of_line = true;
            self.end_block(file);
        }
    }

    fn end_block(&mut self, file: &mut FileWriter) {
        if self.has_payloads && !self.block.bytes.is_empty() {
            put_varint(&mut self.skips, self.block.last);
            put_extent(&mut self.skips, file.append(&self.block.bytes));
        }
        self.block.clear();
    }

    /// Finishes the current term, and returns its entry for the postings table. `None` if the term has no postings.
    pub(super) fn finish_term(&mut self, file: &mut FileWriter) -> Option<&[u8]> {
        self.rows.first()?;
        self.entry.clear();
        if std::mem::take(&mut self.is_out_of_line) {
            self.end_block(file);
            let rows = RoaringBitmap::from_sorted_iter(self.rows.iter().copied()).expect("the rows ascend");
            self.entry.push(OUT_OF_LINE_POSTINGS_TAG);
            put_extent(&mut self.entry, file.append(&encode_bitmap(rows)));
            self.entry.append(&mut self.skips);
        } else {
            self.entry.push(INLINE_POSTINGS_TAG);
            self.entry.extend_from_slice(&self.block.bytes);
            self.block.clear();
        }
        self.rows.clear();
        Some(&self.entry)
    }
}

/// Adds the rows that contain a term to `rows`. `entries` is the postings table, and `term` the term's ordinal.
pub(crate) fn collect_rows_with_term(
    entries: &mut Column<'_>,
    term: u32,
    rows: &mut RoaringBitmap,
) -> Result<(), Error> {
    let file = entries.file;
    match entries.get(term)? {
        [INLINE_POSTINGS_TAG, block @ ..] => {
            file.pages.spend(40 + 4 * block.len())?;
            rows.extend(postings_in(block).map(|(row, _)| row));
        }
        [OUT_OF_LINE_POSTINGS_TAG, links @ ..] => {
            let own = read_bitmap(file, take_extent(&mut &links[..]).ok_or_else(damaged_segment_error)?)?;
            if rows.is_empty() { *rows = own } else { *rows |= own }
        }
        _ => return Err(damaged_segment_error()),
    }
    Ok(())
}

/// The number of rows in `among` that contain a term.
pub(crate) fn count_rows_with_term(entries: &mut Column<'_>, term: u32, among: &RoaringBitmap) -> Result<u64, Error> {
    let (pages, mut rows) = (entries.file.pages, RoaringBitmap::new());
    if let [INLINE_POSTINGS_TAG, block @ ..] = entries.get(term)? {
        pages.spend(2 * block.len())?;
        return Ok(postings_in(block).filter(|&(row, _)| among.contains(row)).count() as u64);
    }
    collect_rows_with_term(entries, term, &mut rows)?;
    Ok(rows.intersection_len(among))
}

/// Whether any row in `among` contains a term.
pub(super) fn has_row_with_term(entries: &mut Column<'_>, term: u32, among: &RoaringBitmap) -> Result<bool, Error> {
    let (pages, mut rows) = (entries.file.pages, RoaringBitmap::new());
    if let [INLINE_POSTINGS_TAG, block @ ..] = entries.get(term)? {
        pages.spend(2 * block.len())?;
        return Ok(postings_in(block).any(|(row, _)| among.contains(row)));
    }
    collect_rows_with_term(entries, term, &mut rows)?;
    Ok(!rows.is_disjoint(among))
}

/// A forward cursor over a term's postings. It copies its current block, so that many open cursors do not pin many
/// pages in memory.
pub(crate) struct PostingsCursor<'a> {
    file: FileReader<'a>,
    /// The term's rows, if its postings are stored only as a bitmap.
    bitmap: Option<Box<roaring::bitmap::IntoIter>>,
    skips: Vec<u8>,
    skips_read: usize,
    block: PostingBlock,
    block_read: usize,
    row: u32,
    payload_len: usize,
}

impl<'a> PostingsCursor<'a> {
    /// Creates an empty cursor for the postings table `entries`. `open_term` positions the cursor on a term.
    pub(crate) fn new(entries: &Column<'a>) -> PostingsCursor<'a> {
        let (skips, block) = Default::default();
        PostingsCursor {
            file: entries.file,
            bitmap: None,
            skips,
            skips_read: 0,
            block,
            block_read: 0,
            row: 0,
            payload_len: 0,
        }
    }

    /// Positions the cursor before a term's first posting. Returns the cursor's memory size, not counting a bitmap.
    pub(crate) fn open_term(&mut self, entries: &mut Column<'a>, term: u32) -> Result<usize, Error> {
        self.skips.clear();
        self.block.clear();
        (self.bitmap, self.skips_read, self.block_read, self.row, self.payload_len) = (None, 0, 0, 0, 0);
        match entries.get(term)?.split_first() {
            Some((&INLINE_POSTINGS_TAG, block)) => {
                self.block.bytes.extend_from_slice(block);
                self.block.last = u32::MAX;
            }
            Some((&OUT_OF_LINE_POSTINGS_TAG, mut links)) => {
                let bitmap = take_extent(&mut links).ok_or_else(damaged_segment_error)?;
                self.skips.extend_from_slice(links);
                if links.is_empty() {
                    self.bitmap = Some(Box::new(read_bitmap(self.file, bitmap)?.into_iter()));
                }
            }
            _ => return Err(damaged_segment_error()),
        }
        Ok(size_of::<PostingsCursor<'_>>() + self.skips.len() + BLOCK_BYTES)
    }

    /// Moves to the next posting whose row is at least `least`, and returns that row.
    #[inline]
    pub(crate) fn advance_to_row(&mut self, least: u32) -> Result<Option<u32>, Error> {
        if let Some(rows) = &mut self.bitmap {
            rows.advance_to(least);
            return Ok(rows.next());
        }
        if (self.block_read == self.block.bytes.len() || self.block.last < least) && !self.load_block_for_row(least)? {
            return Ok(None);
        }
        let mut rest = &self.block.bytes[self.block_read..];
        while let Some(payload) = take_posting(&mut rest, &mut self.row) {
            (self.block_read, self.payload_len) = (self.block.bytes.len() - rest.len(), payload.len());
            if self.row >= least {
                return Ok(Some(self.row));
            }
        }
        Ok(None)
    }

    /// Calls `each` with the row and the payload of every remaining posting whose row is in `among`.
    pub(crate) fn for_each_posting_among(
        &mut self,
        among: &RoaringBitmap,
        mut each: impl FnMut(u32, &[u8]) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let (mut least, mut steps) = (0, 1);
        while let Some(row) = self.advance_to_row(least)? {
            steps += 1;
            if among.contains(row) {
                each(row, self.payload())?;
            } else if !self.skips.is_empty() || self.bitmap.is_some() {
                let Some(next) = among.range(row..).next() else { break };
                least = next;
            }
        }
        self.file.pages.spend(30 * steps)
    }

    /// Uses the skip list to load the next block whose last row is at least `least`. Returns false if there is none.
    fn load_block_for_row(&mut self, least: u32) -> Result<bool, Error> {
        let mut rest = &self.skips[self.skips_read..];
        while let Some(last) = take_varint_u32(&mut rest) {
            let extent = take_extent(&mut rest).ok_or_else(damaged_segment_error)?;
            if last >= least {
                self.file.read(extent)?[..].clone_into(&mut self.block.bytes);
                (self.skips_read, self.block.last, self.block_read, self.row) =
                    (self.skips.len() - rest.len(), last, 0, 0);
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The encoded frequency, field mask and positions of the current posting.
    #[inline]
    pub(crate) fn payload(&self) -> &[u8] {
        &self.block.bytes[self.block_read - self.payload_len..self.block_read]
    }
}
