//! Cuckoo filters. A sub-filter is an array of buckets, and each byte of a bucket is a fingerprint or 0. Packed integers are little-endian.
//!
//! ```text
//! value    sub-filters | buckets | items | deletions | bucket size | iterations | expansion | (buckets | bytes (string)) ...
//! header   items (u64) | buckets (u64) | deletions (u64) | sub-filters (u64) | bucket size (u16) | iterations (u16) | expansion (u16)
//! ```

use std::iter::successors;
use std::ops::Range;

use super::filter::{self, FilterHeader, FilterValue};
use super::{FILTER_VERSION, INVALID, narrow, take};
use crate::error::{ModuleName, RdbError};
use crate::module::{ModuleParts, ModuleWriter};

/// The parameters and counts of a cuckoo filter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CuckooHeader {
    /// The fingerprints that it holds.
    pub items: u64,
    /// The buckets of the first sub-filter: a power of two.
    pub buckets: u64,
    /// The deletions since the last compaction.
    pub deletions: u64,
    /// The number of sub-filters.
    pub sub_filters: u16,
    /// The fingerprints that fit into a bucket.
    pub bucket_size: u8,
    /// How many fingerprints an insertion may move.
    pub iterations_max: u16,
    /// The size of a sub-filter over that of the one before it: a power of two. With 0, the filter does not grow.
    pub expansion: u16,
}

impl CuckooHeader {
    /// Where the sub-filters are among all bytes.
    pub fn spans(&self) -> impl Iterator<Item = Range<u64>> {
        let first = self.buckets.saturating_mul(self.bucket_size.into());
        let lengths = successors(Some(first), |len| Some(len.saturating_mul(self.expansion.into())));
        filter::spans(lengths.take(self.sub_filters.into()))
    }

    /// The bytes of all sub-filters.
    pub fn bytes(&self) -> u64 {
        self.spans().last().map_or(0, |span| span.end)
    }

    /// Whether its numbers fit together, and its size is within [`FilterHeader::BYTES_MAX`].
    pub fn is_valid(&self) -> bool {
        self.buckets.is_power_of_two()
            && self.bucket_size > 0
            && self.iterations_max > 0
            && (self.expansion.is_power_of_two() || (self.expansion == 0 && self.sub_filters == 1))
            && (1..=FilterHeader::BYTES_MAX).contains(&self.bytes())
    }

    /// The first chunk of CF.SCANDUMP.
    pub fn encode(&self) -> Vec<u8> {
        let counts = [self.items, self.buckets, self.deletions, self.sub_filters.into()].map(u64::to_le_bytes);
        let parameters = [self.bucket_size.into(), self.iterations_max, self.expansion].map(u16::to_le_bytes);
        [counts.as_flattened(), parameters.as_flattened()].concat()
    }

    /// Reads that chunk. None if it is invalid.
    pub fn decode(mut bytes: &[u8]) -> Option<CuckooHeader> {
        let bytes = &mut bytes;
        let header = CuckooHeader {
            items: u64::from_le_bytes(take(bytes)?),
            buckets: u64::from_le_bytes(take(bytes)?),
            deletions: u64::from_le_bytes(take(bytes)?),
            sub_filters: u64::from_le_bytes(take(bytes)?).try_into().ok()?,
            bucket_size: u16::from_le_bytes(take(bytes)?).try_into().ok()?,
            iterations_max: u16::from_le_bytes(take(bytes)?),
            expansion: u16::from_le_bytes(take(bytes)?),
        };
        (bytes.is_empty() && header.is_valid()).then_some(header)
    }
}

pub(super) fn read(parts: &mut ModuleParts<'_>) -> Result<FilterValue, RdbError> {
    let header = CuckooHeader {
        sub_filters: narrow(parts)?,
        buckets: parts.integer()?,
        items: parts.integer()?,
        deletions: parts.integer()?,
        bucket_size: narrow(parts)?,
        iterations_max: narrow(parts)?,
        expansion: narrow(parts)?,
    };
    if !header.is_valid() {
        return Err(INVALID);
    }
    let mut bytes = Vec::new();
    for span in header.spans() {
        let (buckets, array, len) = (parts.integer()?, parts.string()?, span.end - span.start);
        if array.len() as u64 != len || buckets != len / u64::from(header.bucket_size) {
            return Err(INVALID);
        }
        filter::append(&mut bytes, array);
    }
    Ok(FilterValue { header: FilterHeader::Cuckoo(header), bytes })
}

pub(super) fn write(header: &CuckooHeader, bytes: &[u8]) -> ModuleWriter {
    let mut parts = ModuleWriter::new(ModuleName::CUCKOO_FILTER, FILTER_VERSION);
    parts.integers([header.sub_filters.into(), header.buckets, header.items, header.deletions]);
    parts.integers([header.bucket_size.into(), header.iterations_max.into(), header.expansion.into()]);
    for span in header.spans() {
        parts.integer((span.end - span.start) / u64::from(header.bucket_size));
        parts.string(&bytes[span.start as usize..span.end as usize]);
    }
    parts
}
