//! What Bloom and cuckoo filters share: a header, and *sub-filters* whose bytes follow each other.
//!
//! SCANDUMP and LOADCHUNK move a filter in *chunks*. The first is the header, with the iterator 1. Each other chunk is a part of one
//! sub-filter, and its iterator is the offset of its end, plus 1.

use std::ops::Range;

use super::{BloomHeader, CuckooHeader};
use crate::value::FILTER_BYTES_MAX;

/// A whole filter.
#[derive(Clone, Debug, PartialEq)]
pub struct FilterValue {
    /// Its parameters and counts.
    pub header: FilterHeader,
    /// All sub-filters: as many bytes as the header says.
    pub bytes: Vec<u8>,
}

/// The header of either filter.
#[derive(Clone, Debug, PartialEq)]
pub enum FilterHeader {
    /// Of a Bloom filter.
    Bloom(BloomHeader),
    /// Of a cuckoo filter.
    Cuckoo(CuckooHeader),
}

impl FilterHeader {
    /// The most bytes of all sub-filters together: 16 GiB. A header of a larger filter is invalid.
    pub const BYTES_MAX: u64 = FILTER_BYTES_MAX;

    /// The iterator of the first chunk.
    pub const ITERATOR: i64 = 1;

    /// The length of the chunks of [`FilterHeader::chunk_at`]. Every node accepts arguments of this size.
    const CHUNK_BYTES: u64 = 512 << 10;

    /// The first chunk.
    pub fn encode(&self) -> Vec<u8> {
        match self {
            FilterHeader::Bloom(header) => header.encode(),
            FilterHeader::Cuckoo(header) => header.encode(),
        }
    }

    /// The bytes of all sub-filters.
    pub fn bytes(&self) -> u64 {
        match self {
            FilterHeader::Bloom(header) => header.bytes(),
            FilterHeader::Cuckoo(header) => header.bytes(),
        }
    }

    /// The span of the sub-filter that has the byte at this offset.
    pub fn sub_filter_at(&self, offset: u64) -> Option<Range<u64>> {
        match self {
            FilterHeader::Bloom(header) => header.spans().find(|span| span.contains(&offset)),
            FilterHeader::Cuckoo(header) => header.spans().find(|span| span.contains(&offset)),
        }
    }

    /// The span of the chunk that begins at this offset. None behind the last one.
    pub fn chunk_at(&self, offset: u64) -> Option<Range<u64>> {
        self.sub_filter_at(offset).map(|span| offset..span.end.min(offset + Self::CHUNK_BYTES))
    }
}

/// The spans of sub-filters with these lengths. Offsets that would overflow stay at their maximum.
pub(super) fn spans(lengths: impl Iterator<Item = u64>) -> impl Iterator<Item = Range<u64>> {
    lengths.scan(0, |end: &mut u64, len| {
        let start = *end;
        *end = start.saturating_add(len);
        Some(start..*end)
    })
}

/// Appends a sub-filter. The first one, which is often the only one, is not copied.
pub(super) fn append(bytes: &mut Vec<u8>, sub_filter: Vec<u8>) {
    if bytes.is_empty() {
        *bytes = sub_filter;
    } else {
        bytes.extend(sub_filter);
    }
}
