//! Scalable Bloom filters. Packed integers are little-endian.
//!
//! ```text
//! value    items | sub-filters | options | expansion | (capacity | error rate | hashes | bits per item | bits | log2 | bytes (string) | items) ...
//! header   items (u64) | sub-filters (u32) | options (u32) | expansion (u32)
//!              | (bytes (u64) | bits (u64) | items (u64) | error rate (f64) | bits per item (f64) | hashes (u32) | capacity (u64) | log2 (u8)) ...
//! ```

use std::ops::Range;

use super::filter::{self, FilterHeader, FilterValue};
use super::{FILTER_VERSION, INVALID, narrow, take};
use crate::error::{ModuleName, RdbError};
use crate::module::{ModuleParts, ModuleWriter};

/// The option that sizes are not rounded to powers of two.
const EXACT_SIZES: u32 = 1;
/// The option of hashes with 64 bits. Filters from before it are not supported.
const WIDE_HASHES: u32 = 4;
const NON_SCALING: u32 = 8;

/// The smallest error rate that a double holds needs 1,075 hashes. Each sub-filter halves the rate, so there are no more of them either.
const HASHES_MAX: u32 = 1_100;

/// The parameters and counts of a Bloom filter.
#[derive(Clone, Debug, PartialEq)]
pub struct BloomHeader {
    /// The items that were added.
    pub items: u64,
    options: u32,
    /// The capacity of a new sub-filter over that of the last one.
    pub expansion: u32,
    /// Oldest first. There is at least one.
    pub sub_filters: Vec<BloomSubFilter>,
}

/// The parameters and the count of one array of bits.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct BloomSubFilter {
    /// The number of items for which the error rate holds.
    pub capacity: u64,
    /// The rate of false positives at that capacity.
    pub error_rate: f64,
    /// The bits that each item sets.
    pub hashes: u32,
    /// The length of the array.
    pub bytes: u64,
    /// The bits that are used of it.
    pub bits: u64,
    /// The items that were added to it.
    pub items: u64,
    bits_per_item: f64,
    /// The logarithm of `bits` if that was rounded to a power of two, or else 0.
    log2: u8,
}

impl BloomSubFilter {
    /// An empty sub-filter of the size that Redis chooses.
    #[expect(clippy::approx_constant, reason = "Redis's sizes follow from these rounded values of ln 2 and its square")]
    pub fn new(capacity: u64, error_rate: f64) -> BloomSubFilter {
        let bits_per_item = -error_rate.ln() / 0.480_453_013_918_201;
        let words = ((capacity as f64 * bits_per_item) as u64).max(1).div_ceil(64);
        let hashes = (0.693_147_180_559_945 * bits_per_item).ceil() as u32;
        let (bytes, bits) = (words * 8, words.saturating_mul(64));
        BloomSubFilter { capacity, error_rate, hashes, bytes, bits, items: 0, bits_per_item, log2: 0 }
    }

    fn is_valid(&self) -> bool {
        self.capacity > 0
            && self.error_rate > 0.0
            && self.error_rate < 1.0
            && (1..=HASHES_MAX).contains(&self.hashes)
            && (1..=self.bytes).contains(&self.bits.div_ceil(8))
            && (self.log2 == 0 || 1_u64.checked_shl(self.log2.into()) == Some(self.bits))
    }

    fn decode(bytes: &mut &[u8]) -> Option<BloomSubFilter> {
        Some(BloomSubFilter {
            bytes: u64::from_le_bytes(take(bytes)?),
            bits: u64::from_le_bytes(take(bytes)?),
            items: u64::from_le_bytes(take(bytes)?),
            error_rate: f64::from_le_bytes(take(bytes)?),
            bits_per_item: f64::from_le_bytes(take(bytes)?),
            hashes: u32::from_le_bytes(take(bytes)?),
            capacity: u64::from_le_bytes(take(bytes)?),
            log2: u8::from_le_bytes(take(bytes)?),
        })
    }
}

impl BloomHeader {
    /// An empty filter. Check it with [`BloomHeader::is_valid`].
    pub fn new(first: BloomSubFilter, expansion: u32, is_scaling: bool) -> BloomHeader {
        let options = EXACT_SIZES | WIDE_HASHES | if is_scaling { 0 } else { NON_SCALING };
        BloomHeader { items: 0, options, expansion, sub_filters: vec![first] }
    }

    /// Whether a full filter gains another sub-filter.
    pub fn is_scaling(&self) -> bool {
        self.options & NON_SCALING == 0
    }

    /// Where the sub-filters are among all bytes.
    pub fn spans(&self) -> impl Iterator<Item = Range<u64>> {
        filter::spans(self.sub_filters.iter().map(|sub_filter| sub_filter.bytes))
    }

    /// The bytes of all sub-filters.
    pub fn bytes(&self) -> u64 {
        self.spans().last().map_or(0, |span| span.end)
    }

    /// Whether its numbers fit together, and its size is within [`FilterHeader::BYTES_MAX`].
    pub fn is_valid(&self) -> bool {
        self.options & WIDE_HASHES != 0
            && (self.expansion > 0 || !self.is_scaling())
            && self.sub_filters.len() <= HASHES_MAX as usize
            && self.sub_filters.iter().all(BloomSubFilter::is_valid)
            && (1..=FilterHeader::BYTES_MAX).contains(&self.bytes())
    }

    /// The first chunk of BF.SCANDUMP.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(20 + 53 * self.sub_filters.len());
        out.extend(self.items.to_le_bytes());
        out.extend([self.sub_filters.len() as u32, self.options, self.expansion].map(u32::to_le_bytes).as_flattened());
        for one in &self.sub_filters {
            let words = [one.bytes, one.bits, one.items, one.error_rate.to_bits(), one.bits_per_item.to_bits()];
            out.extend(words.map(u64::to_le_bytes).as_flattened());
            out.extend(one.hashes.to_le_bytes());
            out.extend(one.capacity.to_le_bytes());
            out.push(one.log2);
        }
        out
    }

    /// Reads that chunk. None if it is invalid.
    pub fn decode(mut bytes: &[u8]) -> Option<BloomHeader> {
        let bytes = &mut bytes;
        let items = u64::from_le_bytes(take(bytes)?);
        let [count, options, expansion] = [take(bytes)?, take(bytes)?, take(bytes)?].map(u32::from_le_bytes);
        let sub_filters =
            (0..count.min(HASHES_MAX + 1)).map(|_| BloomSubFilter::decode(bytes)).collect::<Option<_>>()?;
        Some(BloomHeader { items, options, expansion, sub_filters })
            .filter(|header| bytes.is_empty() && header.is_valid())
    }
}

pub(super) fn read(parts: &mut ModuleParts<'_>) -> Result<FilterValue, RdbError> {
    let (items, count) = (parts.integer()?, narrow::<u32>(parts)?);
    let mut header = BloomHeader { items, options: narrow(parts)?, expansion: narrow(parts)?, sub_filters: Vec::new() };
    let mut bytes = Vec::new();
    for _ in 0..count.min(HASHES_MAX + 1) {
        let (capacity, error_rate, hashes) = (parts.integer()?, parts.double()?, narrow(parts)?);
        let (bits_per_item, bits, log2) = (parts.double()?, parts.integer()?, narrow(parts)?);
        let (array, items) = (parts.string()?, parts.integer()?);
        let len = array.len() as u64;
        header.sub_filters.push(BloomSubFilter {
            capacity,
            error_rate,
            hashes,
            bytes: len,
            bits,
            items,
            bits_per_item,
            log2,
        });
        filter::append(&mut bytes, array);
    }
    header.is_valid().then_some(FilterValue { header: FilterHeader::Bloom(header), bytes }).ok_or(INVALID)
}

pub(super) fn write(header: &BloomHeader, bytes: &[u8]) -> ModuleWriter {
    let mut parts = ModuleWriter::new(ModuleName::BLOOM_FILTER, FILTER_VERSION);
    let count = header.sub_filters.len() as u64;
    parts.integers([header.items, count, header.options.into(), header.expansion.into()]);
    for (one, span) in header.sub_filters.iter().zip(header.spans()) {
        parts.integer(one.capacity);
        parts.double(one.error_rate);
        parts.integer(one.hashes.into());
        parts.double(one.bits_per_item);
        parts.integers([one.bits, one.log2.into()]);
        parts.string(&bytes[span.start as usize..span.end as usize]);
        parts.integer(one.items);
    }
    parts
}
