//! Reads the cells of many items from a sketch that has one cell for an item in each of its rows: count-min and top-k.

use bytes::Bytes;

use super::PagedArray;
use crate::eval::own_error::OwnError;
use crate::eval::stop::Stop;
use crate::types::murmur::murmur32;

/// Rows are read whole if they have at most so many bytes for each item. That is one page.
const ROW_BYTES_PER_ITEM_MAX: u64 = 256;
/// A command with fewer cells always looks up their pages.
const CELLS_MIN: u64 = 4096;
/// So many bytes of whole rows are read at a time.
const BLOCK_BYTES: u64 = 256 << 10;
/// The work of hashing an item for one row, besides its bytes; and of looking up the page of its cell.
const HASH_COST: u64 = 16;
const LOOKUP_COST: u64 = 256;
/// The most work of one command: about a quarter of a minute.
const WORK_MAX: u64 = 1 << 35;

/// The dimensions of a sketch whose cells have `N` bytes.
#[derive(Clone, Copy)]
pub(crate) struct Rows<const N: usize> {
    pub(crate) width: u64,
    pub(crate) depth: u64,
}

impl<const N: usize> Rows<N> {
    /// Visits each cell of each item, with the item's position. Returns false without a visit if lookups of pages are cheaper.
    /// Fails at once if either way would take too long.
    pub(crate) fn visit_whole(
        self,
        array: &PagedArray<'_>,
        items: &[Bytes],
        mut visit: impl FnMut(usize, [u8; N]),
    ) -> Result<bool, Stop> {
        let (count, row_bytes) = (items.len() as u64, self.width * N as u64);
        if count.saturating_mul(self.depth) < CELLS_MIN {
            return Ok(false);
        }
        let is_whole = row_bytes <= count * ROW_BYTES_PER_ITEM_MAX;
        let cell_cost = if is_whole { HASH_COST } else { HASH_COST + LOOKUP_COST };
        let row_cost: u64 = items.iter().map(|item| cell_cost + item.len() as u64).sum();
        if row_cost.saturating_mul(self.depth) > WORK_MAX {
            let text = "ERR too many items for the depth of this sketch; ask for fewer at a time";
            return Err(Stop::own(OwnError::SketchSize, text));
        } else if !is_whole {
            return Ok(false);
        }
        let block_rows = (BLOCK_BYTES / row_bytes).max(1);
        for first in (0..self.depth).step_by(block_rows as usize) {
            let block = array.to_vec(first * row_bytes..(first + block_rows).min(self.depth) * row_bytes)?;
            for (row, cells) in (first..).zip(block.as_chunks::<N>().0.chunks(self.width as usize)) {
                array.spend(row_cost as usize)?;
                for (at, item) in items.iter().enumerate() {
                    visit(at, cells[murmur32(item, row as u32) as usize % cells.len()]);
                }
            }
        }
        Ok(true)
    }
}
