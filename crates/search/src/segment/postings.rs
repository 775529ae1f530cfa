//! The *postings* of a term: the rows that have it. For a full-text term, each also has *details*: frequency, field mask and positions.
//!
//! ```text
//!  entry   = 00 | block                                      in the table of postings, for a few rows
//!            01 | extent of a bitmap | skip ...              only terms with details have skips
//!  skip    = last row | extent of a block
//!  block   = (distance to the row before | length | details) ...
//!  extent  = page | start | length
//! ```
//!
//! All numbers are varints (LEB128). A bitmap has Roaring's portable format.

use roaring::RoaringBitmap;

use super::file::{Extent, FileReader, FileWriter};
use super::table::Column;
use crate::error::{Error, damaged};

const INLINE: u8 = 0;
const LINKED: u8 = 1;
/// A block takes no further posting once it has this size. A reader decodes half a block to reach a row.
const BLOCK_BYTES: usize = 256;

#[inline]
pub(crate) fn put_varint(out: &mut Vec<u8>, mut number: u32) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

#[inline]
pub(crate) fn take_varint(bytes: &mut &[u8]) -> Option<u32> {
    let mut number = 0;
    for shift in [0, 7, 14, 21, 28] {
        let byte = *bytes.split_off_first()?;
        number |= u32::from(byte & 0x7F) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

fn put_extent(out: &mut Vec<u8>, Extent { page, start, len }: Extent) {
    for number in [page, start, len] {
        put_varint(out, number);
    }
}

fn take_extent(bytes: &mut &[u8]) -> Option<Extent> {
    Some(Extent { page: take_varint(bytes)?, start: take_varint(bytes)?, len: take_varint(bytes)? })
}

pub(super) fn encode_bitmap(mut rows: RoaringBitmap) -> Vec<u8> {
    rows.optimize();
    let mut bytes = Vec::with_capacity(rows.serialized_size());
    rows.serialize_into(&mut bytes).expect("a vector takes all bytes");
    bytes
}

pub(super) fn read_bitmap(file: FileReader<'_>, extent: Extent) -> Result<RoaringBitmap, Error> {
    file.pages.spend(extent.len as usize / 4)?;
    RoaringBitmap::deserialize_from(&file.read(extent)?[..]).map_err(|_| damaged())
}

/// Postings in the order of their rows.
#[derive(Clone, Debug, Default)]
pub(crate) struct Block {
    bytes: Vec<u8>,
    last: u32,
}

impl Block {
    #[inline]
    pub(crate) fn push(&mut self, row: u32, details: &[u8]) {
        put_varint(&mut self.bytes, row - std::mem::replace(&mut self.last, row));
        put_varint(&mut self.bytes, details.len() as u32);
        self.bytes.extend_from_slice(details);
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (u32, &[u8])> {
        postings_in(&self.bytes)
    }

    fn clear(&mut self) {
        self.bytes.clear();
        self.last = 0;
    }
}

/// Moves `row` on to the next posting of a block, and returns its details.
#[inline]
fn take_posting<'b>(block: &mut &'b [u8], row: &mut u32) -> Option<&'b [u8]> {
    *row = row.checked_add(take_varint(block)?)?;
    let len = take_varint(block)? as usize;
    block.split_off(..len)
}

fn postings_in(mut block: &[u8]) -> impl Iterator<Item = (u32, &[u8])> {
    let mut row = 0;
    std::iter::from_fn(move || take_posting(&mut block, &mut row).map(|details| (row, details)))
}

/// Writes the postings of one term after another.
#[derive(Debug, Default)]
pub(super) struct PostingsWriter {
    rows: Vec<u32>,
    block: Block,
    has_details: bool,
    is_linked: bool,
    skips: Vec<u8>,
    entry: Vec<u8>,
}

impl PostingsWriter {
    #[inline]
    pub(super) fn push(&mut self, row: u32, details: &[u8], file: &mut FileWriter) {
        self.rows.push(row);
        self.block.push(row, details);
        self.has_details = !details.is_empty();
        if self.block.bytes.len() >= BLOCK_BYTES {
            self.is_linked = true;
            self.end_block(file);
        }
    }

    fn end_block(&mut self, file: &mut FileWriter) {
        if self.has_details && !self.block.bytes.is_empty() {
            put_varint(&mut self.skips, self.block.last);
            put_extent(&mut self.skips, file.append(&self.block.bytes));
        }
        self.block.clear();
    }

    /// Ends the term. Returns its entry, unless it has no rows.
    pub(super) fn finish(&mut self, file: &mut FileWriter) -> Option<&[u8]> {
        self.rows.first()?;
        self.entry.clear();
        if std::mem::take(&mut self.is_linked) {
            self.end_block(file);
            let rows = RoaringBitmap::from_sorted_iter(self.rows.iter().copied()).expect("the rows ascend");
            self.entry.push(LINKED);
            put_extent(&mut self.entry, file.append(&encode_bitmap(rows)));
            self.entry.append(&mut self.skips);
        } else {
            self.entry.push(INLINE);
            self.entry.extend_from_slice(&self.block.bytes);
            self.block.clear();
        }
        self.rows.clear();
        Some(&self.entry)
    }
}

/// Adds the rows that have a term. `entries` is the table of postings, and `term` a row of it.
pub(crate) fn add_rows(entries: &mut Column<'_>, term: u32, rows: &mut RoaringBitmap) -> Result<(), Error> {
    let file = entries.file;
    match entries.get(term)? {
        [INLINE, block @ ..] => {
            file.pages.spend(40 + 4 * block.len())?;
            rows.extend(postings_in(block).map(|(row, _)| row));
        }
        [LINKED, links @ ..] => *rows |= read_bitmap(file, take_extent(&mut &links[..]).ok_or_else(damaged)?)?,
        _ => return Err(damaged()),
    }
    Ok(())
}

/// Moves forward over the postings of a term. It has copies of its bytes, so that many cursors do not keep many pages in memory.
pub(crate) struct Cursor<'a> {
    file: FileReader<'a>,
    /// The term's rows, if its postings are stored only as a bitmap.
    bitmap: Option<Box<roaring::bitmap::IntoIter>>,
    skips: Vec<u8>,
    skips_read: usize,
    block: Block,
    block_read: usize,
    row: u32,
    details_len: usize,
}

impl<'a> Cursor<'a> {
    /// Creates an empty cursor for the postings table `entries`. `open` positions it on a term.
    pub(crate) fn new(entries: &Column<'a>) -> Cursor<'a> {
        let (skips, block) = Default::default();
        Cursor { file: entries.file, bitmap: None, skips, skips_read: 0, block, block_read: 0, row: 0, details_len: 0 }
    }

    /// Positions the cursor before a term's first posting. Returns the cursor's memory size, not counting a bitmap.
    pub(crate) fn open(&mut self, entries: &mut Column<'a>, term: u32) -> Result<usize, Error> {
        self.skips.clear();
        self.block.clear();
        (self.bitmap, self.skips_read, self.block_read, self.row, self.details_len) = (None, 0, 0, 0, 0);
        match entries.get(term)?.split_first() {
            Some((&INLINE, block)) => {
                self.block.bytes.extend_from_slice(block);
                self.block.last = u32::MAX;
            }
            Some((&LINKED, mut links)) => {
                let bitmap = take_extent(&mut links).ok_or_else(damaged)?;
                self.skips.extend_from_slice(links);
                if links.is_empty() {
                    self.bitmap = Some(Box::new(read_bitmap(self.file, bitmap)?.into_iter()));
                }
            }
            _ => return Err(damaged()),
        }
        Ok(size_of::<Cursor<'_>>() + self.skips.len() + BLOCK_BYTES)
    }

    /// Moves to the next posting whose row is at least `least`, and returns that row.
    #[inline]
    pub(crate) fn advance(&mut self, least: u32) -> Result<Option<u32>, Error> {
        if let Some(rows) = &mut self.bitmap {
            rows.advance_to(least);
            return Ok(rows.next());
        }
        if (self.block_read == self.block.bytes.len() || self.block.last < least) && !self.load(least)? {
            return Ok(None);
        }
        let mut rest = &self.block.bytes[self.block_read..];
        while let Some(details) = take_posting(&mut rest, &mut self.row) {
            (self.block_read, self.details_len) = (self.block.bytes.len() - rest.len(), details.len());
            if self.row >= least {
                return Ok(Some(self.row));
            }
        }
        Ok(None)
    }

    /// Uses the skip list to load the next block whose last row is at least `least`. Returns false if there is none.
    fn load(&mut self, least: u32) -> Result<bool, Error> {
        let mut rest = &self.skips[self.skips_read..];
        while let Some(last) = take_varint(&mut rest) {
            let extent = take_extent(&mut rest).ok_or_else(damaged)?;
            if last >= least {
                self.file.read(extent)?[..].clone_into(&mut self.block.bytes);
                (self.skips_read, self.block.last, self.block_read, self.row) =
                    (self.skips.len() - rest.len(), last, 0, 0);
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The details of the current posting.
    #[inline]
    pub(crate) fn details(&self) -> &[u8] {
        &self.block.bytes[self.block_read - self.details_len..self.block_read]
    }
}
