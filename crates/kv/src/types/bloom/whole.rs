//! [`WholeFilter`]: a Bloom filter whose bits are all in memory, for a command with so many items that it touches most pages.
//!
//! An item tests about two bits in each sub-filter. A lookup of a page for each of them costs ten times as much as the hashing.

use bytes::Bytes;

use super::{BIT_COST, BloomFilter, Hashes};
use crate::eval::stop::Stop;

/// A filter is read whole if it has at most so many bytes for each item of the command. That is half a page.
const BYTES_PER_ITEM_MAX: u64 = 128;
/// A command with fewer items always looks up its pages.
const ITEMS_MIN: usize = 256;
/// Bounds the memory, and the pages that the command rewrites.
const BYTES_MAX: u64 = 8 << 20;

/// A copy of a filter's array, with its pending bits.
pub(super) struct WholeFilter {
    bytes: Vec<u8>,
    /// The array may grow to this length.
    len_max: u64,
}

impl WholeFilter {
    /// Reads a filter, if that is cheaper than lookups for so many items.
    pub(super) fn load(filter: &BloomFilter<'_>, items: usize) -> Result<Option<WholeFilter>, Stop> {
        let (array, len_max) = (&filter.sketch.array, (items as u64 * BYTES_PER_ITEM_MAX).min(BYTES_MAX));
        if items < ITEMS_MIN || array.len() > len_max {
            return Ok(None);
        }
        Ok(Some(WholeFilter { bytes: array.to_vec(0..array.len())?, len_max }))
    }

    /// Hashes an item, and counts the work for it.
    pub(super) fn hash(filter: &BloomFilter<'_>, item: &[u8]) -> Result<Hashes, Stop> {
        let bits = 2 * filter.header.sub_filters.len() + filter.last().hashes as usize;
        filter.sketch.array.spend(item.len() + bits * BIT_COST).map(|()| Hashes::of(item))
    }

    pub(super) fn has(&self, filter: &BloomFilter<'_>, hashes: Hashes) -> bool {
        let mut start = self.bytes.len() as u64;
        filter.header.sub_filters.iter().rev().any(|sub_filter| {
            start -= sub_filter.bytes;
            hashes
                .bits(sub_filter, start)
                .all(|position| self.bytes[(position / 8) as usize] >> (position % 8) & 1 != 0)
        })
    }

    /// Adds the first items, tells `note` whether each was new, and writes the bits back. It stops before an item that the filter refuses, and when
    /// the filter has grown too large. Returns the remaining items.
    pub(super) fn add<'i>(
        mut self,
        filter: &mut BloomFilter<'_>,
        mut items: &'i [Bytes],
        mut note: impl FnMut(bool),
    ) -> Result<&'i [Bytes], Stop> {
        while let [item, rest @ ..] = items {
            let hashes = WholeFilter::hash(filter, item)?;
            if self.has(filter, hashes) {
                note(false);
            } else if filter.make_room()?.is_some() || filter.sketch.array.len() > self.len_max {
                break;
            } else {
                self.bytes.resize(filter.sketch.array.len() as usize, 0);
                for position in filter.last_bits(hashes) {
                    self.bytes[(position / 8) as usize] |= 1 << (position % 8);
                }
                filter.count_item();
                note(true);
            }
            items = rest;
        }
        filter.sketch.array.write(0, &self.bytes)?;
        Ok(items)
    }
}
