//! The probabilistic types of Redis 8, which this project calls *sketches*: Bloom and cuckoo filters, count-min sketches, top-k and t-digest.
//!
//! Each is the [value of a module](crate::ModuleParts). [`SketchValue`] reads and writes it as a whole, and checks that its parts fit
//! together. The formats were learnt from the output of RedisBloom 2.8.

mod bloom;
mod count_min;
mod cuckoo;
mod filter;
mod t_digest;
mod top_k;

pub use self::bloom::{BloomHeader, BloomSubFilter};
pub use self::count_min::{CountMinHeader, CountMinValue};
pub use self::cuckoo::CuckooHeader;
pub use self::filter::{FilterHeader, FilterValue};
pub use self::t_digest::{Centroid, TDigestValue};
pub use self::top_k::{TopKEntry, TopKHeader, TopKValue};
use crate::error::{ModuleName, RdbError};
use crate::module::ModuleParts;

/// The version of the encoding of both filters. That of the other sketches is 0.
const FILTER_VERSION: u16 = 4;

const INVALID: RdbError = RdbError::Malformed("the parts of a sketch do not fit together");

/// A whole sketch of any type.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum SketchValue {
    /// A Bloom or cuckoo filter.
    Filter(FilterValue),
    /// A count-min sketch.
    CountMin(CountMinValue),
    /// The most frequent items.
    TopK(TopKValue),
    /// A t-digest.
    TDigest(TDigestValue),
}

impl SketchValue {
    /// The type of the sketch that begins with these bytes, from its RDB type on. None for other values.
    pub fn name_of(value: &[u8]) -> Option<ModuleName> {
        Some(ModuleParts::of_value(value, 0).ok()?.name()).filter(|name| name.is_sketch())
    }

    /// Reads a value, from its RDB type on. Bytes behind it are ignored.
    ///
    /// # Errors
    /// It is no valid sketch in a known encoding, or its strings together exceed `string_bytes_max`.
    pub fn decode(value: &[u8], string_bytes_max: usize) -> Result<SketchValue, RdbError> {
        let mut parts = ModuleParts::of_value(value, string_bytes_max)?;
        let sketch = match (parts.name(), parts.version()) {
            (ModuleName::BLOOM_FILTER, FILTER_VERSION) => SketchValue::Filter(bloom::read(&mut parts)?),
            (ModuleName::CUCKOO_FILTER, FILTER_VERSION) => SketchValue::Filter(cuckoo::read(&mut parts)?),
            (ModuleName::COUNT_MIN, 0) => SketchValue::CountMin(CountMinValue::read(&mut parts)?),
            (ModuleName::TOP_K, 0) => SketchValue::TopK(TopKValue::read(&mut parts)?),
            (ModuleName::T_DIGEST, 0) => SketchValue::TDigest(TDigestValue::read(&mut parts)?),
            _ => return Err(RdbError::UnknownEncoding(parts.encoding())),
        };
        parts.end().map(|()| sketch)
    }

    /// The payload for RESTORE.
    pub fn dump(&self) -> Vec<u8> {
        let parts = match self {
            SketchValue::Filter(FilterValue { header: FilterHeader::Bloom(header), bytes }) => {
                bloom::write(header, bytes)
            }
            SketchValue::Filter(FilterValue { header: FilterHeader::Cuckoo(header), bytes }) => {
                cuckoo::write(header, bytes)
            }
            SketchValue::CountMin(sketch) => sketch.write(),
            SketchValue::TopK(sketch) => sketch.write(),
            SketchValue::TDigest(sketch) => sketch.write(),
        };
        parts.into_payload()
    }
}

/// Reads an integer that must fit a narrower type.
fn narrow<T: TryFrom<u64>>(parts: &mut ModuleParts<'_>) -> Result<T, RdbError> {
    T::try_from(parts.integer()?).map_err(|_| INVALID)
}

/// Takes the next field of a packed header.
fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (field, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(*field)
}
