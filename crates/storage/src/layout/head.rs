//! [`Head`]: the fixed part of a head record, with a key's type, version and expiry.
//!
//! ```text
//! kind (u8) | flags (u8) | version (u64) | [expires at, ms (u64)] | [generation (u64)] | [members expire from, ms (u64)]
//!     | [length (u64) | chunk bits (u8)] | value ...
//! ```
//!
//! The head of a plain string has ten bytes. An optional field is present if its flag is set. A string or hash in chunks has no
//! value here: its value is in the sub-records of its generation (see [`chunk`]). A small collection is
//! stored completely behind its head. A large one has a generation, and type-specific fields behind the head (see
//! [`collection`]).

use bytes::{Buf, Bytes};

use super::generation::Generation;
use super::{chunk, collection};
use crate::join::join;

/// The type of a key's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Kind {
    /// A string, stored behind the head or in chunks.
    String = 0x01,
    /// Fields with values.
    Hash = 0x02,
    /// A list of elements.
    List = 0x03,
    /// A set of members.
    Set = 0x04,
    /// Members ordered by score.
    SortedSet = 0x05,
    /// Entries ordered by id, with consumer groups.
    Stream = 0x06,
    /// A JSON document.
    Json = 0x07,
    /// Texts that complete a prefix.
    Suggestions = 0x08,
    /// Named vectors with attributes.
    VectorSet = 0x09,
    /// A Bloom filter.
    BloomFilter = 0x0A,
    /// A cuckoo filter.
    CuckooFilter = 0x0B,
    /// A count-min sketch.
    CountMin = 0x0C,
    /// The most frequent items, with a sketch of the others.
    TopK = 0x0D,
    /// A t-digest.
    TDigest = 0x0E,
    /// Values at sparse indexes.
    Array = 0x0F,
    /// Samples by time.
    TimeSeries = 0x10,
}

impl Kind {
    /// Every type, in the order of their numbers.
    pub const ALL: &[Kind] = &[
        Kind::String,
        Kind::Hash,
        Kind::List,
        Kind::Set,
        Kind::SortedSet,
        Kind::Stream,
        Kind::Json,
        Kind::Suggestions,
        Kind::VectorSet,
        Kind::BloomFilter,
        Kind::CuckooFilter,
        Kind::CountMin,
        Kind::TopK,
        Kind::TDigest,
        Kind::Array,
        Kind::TimeSeries,
    ];

    /// The name `TYPE` answers.
    pub fn name(self) -> &'static str {
        match self {
            Kind::String => "string",
            Kind::Hash => "hash",
            Kind::List => "list",
            Kind::Set => "set",
            Kind::SortedSet => "zset",
            Kind::Stream => "stream",
            Kind::Json => "ReJSON-RL",
            Kind::Suggestions => "trietype0",
            Kind::VectorSet => "vectorset",
            Kind::BloomFilter => "MBbloom--",
            Kind::CuckooFilter => "MBbloomCF",
            Kind::CountMin => "CMSk-TYPE",
            Kind::TopK => "TopK-TYPE",
            Kind::TDigest => "TDIS-TYPE",
            Kind::Array => "array",
            Kind::TimeSeries => "TSDB-TYPE",
        }
    }

    /// Whether it is one of the probabilistic types.
    pub fn is_sketch(self) -> bool {
        matches!(self, Kind::BloomFilter | Kind::CuckooFilter | Kind::CountMin | Kind::TopK | Kind::TDigest)
    }
}

const FLAG_EXPIRES: u8 = 0b001;
const FLAG_GENERATION: u8 = 0b010;
/// The value is in sub-records; requires a generation.
const FLAG_CHUNKED: u8 = 0b100;
const FLAG_MEMBERS_EXPIRE: u8 = 0b1000;

/// Kind, flags and version.
const FIXED_BYTES: usize = 10;

/// Length and chunk bits.
const CHUNKED_BYTES: usize = 9;

/// The length of a head with all possible fields.
const HEAD_BYTES_MAX: usize = 43;

/// The size of a value in chunks: a long string, or the listpack of a hash, which has only one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Chunked {
    /// Bytes of the value.
    pub len: u64,
    /// A chunk covers `1 << bits` bytes of the value. A string may have [`Chunked::PATCHED`] added to this.
    pub bits: u8,
}

impl Chunked {
    /// The valid range of [`Chunked::bits`]: a chunk covers 1 KiB to 1 GiB.
    pub const BITS: std::ops::RangeInclusive<u8> = 10..=30;

    /// Maximum length of a value: far above any setting, and chunk indexes fit.
    pub const LEN_MAX: u64 = 1 << 32;

    /// The flag in [`Chunked::bits`] of a string whose chunks may have [patches](chunk::patch_key).
    pub const PATCHED: u8 = 0x80;

    /// [`Chunked::bits`] without the flag.
    #[inline]
    #[must_use]
    pub fn size_bits(&self) -> u8 {
        self.bits & !Chunked::PATCHED
    }

    /// Whether its chunks may have patches.
    #[inline]
    #[must_use]
    pub fn is_patched(&self) -> bool {
        self.bits & Chunked::PATCHED != 0
    }

    /// Number of chunks that cover the value.
    #[must_use]
    pub fn count(&self) -> u32 {
        u32::try_from(self.len.div_ceil(1 << self.size_bits())).unwrap_or(u32::MAX)
    }
}

/// The decoded head of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Head {
    /// The type of the value.
    pub kind: Kind,
    /// Version of the last write; never 0.
    pub version: u64,
    /// When the key expires, milliseconds since the Unix epoch.
    pub expires_at_ms: Option<u64>,
    /// The generation of the sub-records: the version of the write that started it.
    pub generation: Option<u64>,
    /// Set if the value is in sub-records. Then there is a generation, and nothing behind the head.
    pub chunked: Option<Chunked>,
    /// The earliest deadline of a collection's members, in milliseconds since the Unix epoch.
    pub members_expire_from_ms: Option<u64>,
}

/// Why a head record is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HeadError {
    /// It is shorter than its flags require.
    #[error("head record of {len} bytes is cut short, its fields need {needed}")]
    Truncated {
        /// Its length.
        len: usize,
        /// The length of its fields.
        needed: usize,
    },
    /// A type that this build does not know.
    #[error("unknown kind {0:#04x} in a head record")]
    UnknownKind(u8),
    /// A flag that this build does not know, so the following fields cannot be located.
    #[error("unknown flags {0:#010b} in a head record")]
    UnknownFlags(u8),
    /// Version 0 means absent and is never stored.
    #[error("version 0 in a head record")]
    VersionZero,
    /// Chunks that belong to no string or hash or have no generation, an invalid length or chunk size, or a value behind the
    /// head.
    #[error("impossible chunks in a head record")]
    Chunks,
}

impl Head {
    /// The head of a plain string.
    pub fn string(version: u64, expires_at_ms: Option<u64>) -> Head {
        Head::of(Kind::String, version, expires_at_ms)
    }

    /// The head of a value that is stored behind it.
    pub fn of(kind: Kind, version: u64, expires_at_ms: Option<u64>) -> Head {
        Head { kind, version, expires_at_ms, generation: None, chunked: None, members_expire_from_ms: None }
    }

    /// Encodes the whole record.
    ///
    /// # Panics
    /// If the version is 0, or if the value is in chunks and `value` is not empty.
    pub fn encode(&self, value: &[u8]) -> Bytes {
        join(&[self.encode_head(value, &mut [0; HEAD_BYTES_MAX]), value])
    }

    /// Encodes a record and its key into a single allocation. The value is given in two parts.
    pub fn encode_with_key(&self, key: &[u8], [first, second]: [&[u8]; 2]) -> (Bytes, Bytes) {
        let mut key_bytes = join(&[key, self.encode_head(first, &mut [0; HEAD_BYTES_MAX]), first, second]);
        let record = key_bytes.split_off(key.len());
        (key_bytes, record)
    }

    /// Passes the encoded part before `value` to `take`, without an allocation.
    ///
    /// # Panics
    /// As [`Head::encode`].
    #[inline]
    pub fn lend_encoded<T>(&self, value: &[u8], take: impl FnOnce(&[u8]) -> T) -> T {
        take(self.encode_head(value, &mut [0; HEAD_BYTES_MAX]))
    }

    /// Encodes the part before `value` into the beginning of `out`, and returns that part.
    #[inline]
    fn encode_head<'a>(&self, value: &[u8], out: &'a mut [u8; HEAD_BYTES_MAX]) -> &'a [u8] {
        assert!(self.version != 0, "a record needs a version");
        assert!(self.chunked.is_none() || (self.generation.is_some() && value.is_empty()), "chunks belong elsewhere");
        (out[0], out[1]) = (self.kind as u8, self.flags());
        let mut end = 2;
        let mut put = |field: Option<u64>| {
            if let Some(field) = field {
                *out[end..].first_chunk_mut().expect("there is room for all fields") = field.to_be_bytes();
                end += 8;
            }
        };
        put(Some(self.version));
        put(self.expires_at_ms);
        put(self.generation);
        put(self.members_expire_from_ms);
        put(self.chunked.map(|chunked| chunked.len));
        if let Some(Chunked { bits, .. }) = self.chunked {
            out[end] = bits;
            end += 1;
        }
        &out[..end]
    }

    /// Decodes the head of a record. The value is the rest: `record[head.encoded_len()..]`, see [`Head::value`].
    ///
    /// # Errors
    /// If the record was not written in the format of this build; see [`HeadError`].
    #[inline]
    pub fn decode(record: &[u8]) -> Result<Head, HeadError> {
        let truncated = |needed| HeadError::Truncated { len: record.len(), needed };
        let (&[kind, flags], mut rest) = record.split_first_chunk::<2>().ok_or(truncated(FIXED_BYTES))?;
        let kind = *Kind::ALL.get(usize::from(kind).wrapping_sub(1)).ok_or(HeadError::UnknownKind(kind))?;
        if flags & !(FLAG_EXPIRES | FLAG_GENERATION | FLAG_CHUNKED | FLAG_MEMBERS_EXPIRE) != 0 {
            return Err(HeadError::UnknownFlags(flags));
        }
        let needed = len_with(flags);
        let mut field = || {
            let (bytes, after) = rest.split_first_chunk::<8>().ok_or(truncated(needed))?;
            rest = after;
            Ok(u64::from_be_bytes(*bytes))
        };
        let version = field()?;
        let expires_at_ms = if flags & FLAG_EXPIRES != 0 { Some(field()?) } else { None };
        let generation = if flags & FLAG_GENERATION != 0 { Some(field()?) } else { None };
        let members_expire_from_ms = if flags & FLAG_MEMBERS_EXPIRE != 0 { Some(field()?) } else { None };
        let mut chunked = None;
        if flags & FLAG_CHUNKED != 0 {
            let len = field()?;
            let [bits] = *rest else {
                return Err(if rest.is_empty() { truncated(needed) } else { HeadError::Chunks });
            };
            let may_have_chunks = matches!(kind, Kind::String | Kind::Hash) && generation.is_some();
            let size_bits = if kind == Kind::String { bits & !Chunked::PATCHED } else { bits };
            if !may_have_chunks || !Chunked::BITS.contains(&size_bits) || len > Chunked::LEN_MAX {
                return Err(HeadError::Chunks);
            }
            chunked = Some(Chunked { len, bits });
        }
        if version == 0 {
            return Err(HeadError::VersionZero);
        }
        Ok(Head { kind, version, expires_at_ms, generation, chunked, members_expire_from_ms })
    }

    /// The generation of its sub-records, if it has any.
    pub fn sub_records(&self) -> Option<Generation> {
        match self.kind {
            _ if self.chunked.is_some() => self.generation.map(chunk::generation),
            Kind::String => None,
            Kind::Hash
            | Kind::List
            | Kind::Set
            | Kind::SortedSet
            | Kind::Stream
            | Kind::Json
            | Kind::Suggestions
            | Kind::VectorSet
            | Kind::BloomFilter
            | Kind::CuckooFilter
            | Kind::CountMin
            | Kind::TopK
            | Kind::TDigest
            | Kind::Array
            | Kind::TimeSeries => self.generation.map(collection::generation),
        }
    }

    /// Length of the encoded head.
    pub fn encoded_len(&self) -> usize {
        len_with(self.flags())
    }

    /// The value in the record that this head was decoded from; shares its memory.
    pub fn value(&self, record: &Bytes) -> Bytes {
        record.slice(self.encoded_len()..)
    }

    /// Like [`Head::value`], consuming the record: avoids changing the reference count.
    pub fn into_value(self, mut record: Bytes) -> Bytes {
        record.advance(self.encoded_len());
        record
    }

    /// Whether the key's deadline has passed at `now_ms`.
    pub fn expired_at(&self, now_ms: u64) -> bool {
        self.expires_at_ms.is_some_and(|deadline_ms| deadline_ms <= now_ms)
    }

    fn flags(&self) -> u8 {
        let expires = if self.expires_at_ms.is_some() { FLAG_EXPIRES } else { 0 };
        let generation = if self.generation.is_some() { FLAG_GENERATION } else { 0 };
        let chunked = if self.chunked.is_some() { FLAG_CHUNKED } else { 0 };
        let members_expire = if self.members_expire_from_ms.is_some() { FLAG_MEMBERS_EXPIRE } else { 0 };
        expires | generation | chunked | members_expire
    }
}

/// Length of a head with these flags.
fn len_with(flags: u8) -> usize {
    let words = 8 * (flags & (FLAG_EXPIRES | FLAG_GENERATION | FLAG_MEMBERS_EXPIRE)).count_ones() as usize;
    FIXED_BYTES + words + if flags & FLAG_CHUNKED != 0 { CHUNKED_BYTES } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bytes_are_as_documented() {
        let plain = Head::string(0x0102, None).encode(b"v");
        assert_eq!(&plain[..], b"\x01\x00\0\0\0\0\0\0\x01\x02v");
        let (key, record) = Head::string(0x0102, None).encode_with_key(b"key", [b"v", b""]);
        assert_eq!((&key[..], record), (&b"key"[..], plain));
        let full = Head { generation: Some(9), ..Head::string(7, Some(0x0A0B)) }.encode(b"");
        assert_eq!(&full[..], b"\x01\x03\0\0\0\0\0\0\0\x07\0\0\0\0\0\0\x0a\x0b\0\0\0\0\0\0\0\x09");
        let chunked = Some(Chunked { len: 0x0203, bits: 14 });
        let large = Head { generation: Some(9), chunked, ..Head::string(7, None) }.encode(b"");
        assert_eq!(&large[..], b"\x01\x06\0\0\0\0\0\0\0\x07\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\x02\x03\x0e");
    }

    #[test]
    fn every_shape_survives_the_round_trip() {
        for expires_at_ms in [None, Some(0), Some(u64::MAX)] {
            let chunks = Some(Chunked { len: Chunked::LEN_MAX, bits: 30 });
            for (generation, chunked) in [(None, None), (Some(5), None), (Some(5), chunks)] {
                let head = Head { generation, chunked, ..Head::string(1, expires_at_ms) };
                let value = if chunked.is_some() { &b""[..] } else { b"value" };
                let record = head.encode(value);
                assert_eq!(Head::decode(&record), Ok(head));
                assert_eq!(&head.value(&record)[..], value);
                assert_eq!(&head.into_value(record.clone())[..], value);
                for cut in 0..head.encoded_len() {
                    assert!(
                        matches!(Head::decode(&record[..cut]), Err(HeadError::Truncated { len, .. }) if len == cut)
                    );
                }
            }
        }
    }

    #[test]
    fn the_unknown_is_refused() {
        let mut record = Head::string(1, None).encode(b"v").to_vec();
        record[0] = 0x7F;
        assert_eq!(Head::decode(&record), Err(HeadError::UnknownKind(0x7F)));
        record[0] = 0x01;
        record[1] = 0b1_0000;
        assert_eq!(Head::decode(&record), Err(HeadError::UnknownFlags(0b1_0000)));
        let large =
            |bits| Head { generation: Some(9), chunked: Some(Chunked { len: 1, bits }), ..Head::string(7, None) };
        assert_eq!(Head::decode(&large(9).encode(b"")), Err(HeadError::Chunks));
        assert_eq!(Head::decode(&large(31).encode(b"")), Err(HeadError::Chunks));
        assert_eq!(Head::decode(&[&large(14).encode(b"")[..], b"v"].concat()), Err(HeadError::Chunks));
        let mut without_generation = Head::string(7, None).encode(b"\0\0\0\0\0\0\0\x01\x0e").to_vec();
        without_generation[1] = FLAG_CHUNKED;
        assert_eq!(Head::decode(&without_generation), Err(HeadError::Chunks));
        assert_eq!(Head::decode(&[1, 0, 0, 0, 0, 0, 0, 0, 0, 0]), Err(HeadError::VersionZero));
    }

    #[test]
    fn collections_have_their_own_kinds_and_sub_records() {
        for (kind, byte) in Kind::ALL.iter().copied().zip(1..) {
            let small = Head { kind, ..Head::string(7, None) };
            let record = small.encode(b"all of it");
            assert_eq!((record[0], Head::decode(&record)), (byte, Ok(small)));
            assert_eq!(small.sub_records(), None);
            let large = Head { generation: Some(5), ..small };
            assert_eq!(Head::decode(&large.encode(b"fields")), Ok(large));
            assert_eq!(large.sub_records(), (kind != Kind::String).then(|| collection::generation(5)));
        }
        let chunked = Some(Chunked { len: 1, bits: 14 });
        let in_chunks = Head { generation: Some(5), chunked, ..Head::string(7, None) };
        assert_eq!(in_chunks.sub_records(), Some(chunk::generation(5)));
        let hash = Head { kind: Kind::Hash, ..in_chunks };
        assert_eq!((Head::decode(&hash.encode(b"")), hash.sub_records()), (Ok(hash), in_chunks.sub_records()));
        let mut list = in_chunks.encode(b"").to_vec();
        list[0] = Kind::List as u8;
        assert_eq!(Head::decode(&list), Err(HeadError::Chunks));
    }

    #[test]
    fn a_key_expires_when_its_deadline_comes() {
        let head = Head::string(1, Some(100));
        assert!(!head.expired_at(99) && head.expired_at(100) && head.expired_at(101));
        assert!(!Head::string(1, None).expired_at(u64::MAX));
    }
}
