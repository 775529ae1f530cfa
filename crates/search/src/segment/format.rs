//! The storage format of a segment. It consists of tables, each an array of byte strings indexed by term ordinal or by
//! row (doc id).
//!
//! ```text
//!  table     one string for each   content
//!  0         term, sorted          kind | field:u16 | value; big-endian
//!  1         term                  its postings
//!  2         row, sorted           the document's key
//!  3         row                   length:u32 | highest frequency:u32 | score:f32 | version:u64; little-endian
//!  4 + 2f    row                   what field f sorts by: nothing if the field is missing, else a sort entry
//!  5 + 2f    row                   nothing if the field is missing, else 01 | its numbers, points, shapes or codes of vectors
//!
//!  sort entry      = 00 | f64, 01 | text, 02 if the text is too long, or 03 if the value does not sort.
//!                    The first byte also has 4 times the number of an `Original`
//!  text            = the bytes; with `Original::Text`, length:u16 | the bytes | the original
//!  shape           = length:u32 | WKT
//!  posting payload = frequency | mask length | field mask | position delta ...
//! ```

use dstore_numbers::{put_varint, take_varint_u32};
use smallvec::SmallVec;

use super::copies::StoredCopies;
use super::file::FileMeta;
use super::lists::StoredIvfGroup;
use super::table::TableDirectory;
use crate::collector::top_k::sortable_bits;
use crate::error::{Error, damaged_segment_error};
use crate::geo::Point;

/// Names the layout of segments, and the rules that turn documents into terms. It is part of every index's fingerprint, so a section of
/// another format is never read: the index is built again. A new format needs a feature level.
pub(crate) const SEGMENT_FORMAT: u8 = 3;

pub(crate) const TERMS_TABLE: usize = 0;
pub(crate) const POSTINGS_TABLE: usize = 1;
pub(crate) const KEYS_TABLE: usize = 2;
pub(crate) const NORMS_TABLE: usize = 3;

pub(crate) const fn sort_table_number(field: usize) -> usize {
    4 + 2 * field
}

pub(crate) const fn value_table_number(field: usize) -> usize {
    5 + 2 * field
}

/// A document's entry in a field's value column starts with this byte if the document has that field.
pub(crate) const FIELD_PRESENT_MARKER: u8 = 1;

/// A segment's metadata, which the caller persists.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct StoredSegment {
    /// The segment's main file, with its term dictionary, postings, columns and IVF lists.
    #[prost(message, required, tag = 1)]
    pub tables: FileMeta,
    /// The file with the bitmap of live (*visible*) rows; `None` if all rows are live.
    #[prost(message, optional, tag = 2)]
    pub mask: Option<FileMeta>,
    /// The number of rows, including deleted (*hidden*) ones.
    #[prost(uint32, tag = 3)]
    pub rows: u32,
    /// The number of live rows.
    #[prost(uint32, tag = 4)]
    pub visible_rows: u32,
    /// The total length of the live documents, for scoring.
    #[prost(uint64, tag = 5)]
    pub(super) length: u64,
}

impl StoredSegment {
    /// The segment's files: its tables, and its live-row bitmap if it has one.
    pub fn files(&self) -> impl Iterator<Item = &FileMeta> {
        [&self.tables].into_iter().chain(&self.mask)
    }
}

/// The footer of a segment's main file, which locates its tables and IVF lists.
#[derive(Clone, prost::Message)]
pub(super) struct Footer {
    #[prost(message, repeated, tag = 1)]
    pub(super) tables: Vec<TableDirectory>,
    /// A bit for each `TermKind` that occurs in the segment.
    #[prost(uint32, tag = 2)]
    pub(super) kinds: u32,
    #[prost(message, repeated, tag = 3)]
    pub(super) groups: Vec<StoredIvfGroup>,
    /// Always set. Nodes of 0.2.0 tell the format by it.
    #[prost(bool, tag = 4)]
    pub(super) has_format_3: bool,
    #[prost(message, repeated, tag = 5)]
    pub(super) copies: Vec<StoredCopies>,
}

pub(crate) type Term = SmallVec<[u8; 32]>;

/// The field number that a [`TermKind::Failed`] term uses when no single field is at fault, because the document as a whole exceeds the
/// indexing limits. No real field has this number.
pub(crate) const WHOLE_DOCUMENT_PSEUDO_FIELD: usize = 0x7fff;

/// The type of a term, stored as its first byte.
#[derive(Clone, Copy, Debug)]
pub(crate) enum TermKind {
    /// Marks the rows that a search of the segment's postings must skip: documents that were filtered out, failed to index, or are too
    /// large to index.
    Excluded = 0,
    /// Marks documents that failed to index because the term's field has a value of the wrong type.
    Failed = 1,
    /// Marks documents that are too large for a segment, so that each search must load them.
    Oversized = 2,
    /// An expiry time. Its postings are the documents whose earliest expiry, of the key or of a field, is at that time.
    Deadline = 3,
    Number = 4,
    /// A geo point. The term's value is the latitude, followed by the point as encoded in the value column. The latitude comes first so
    /// that a radius query scans one contiguous range of terms.
    Point = 5,
    Tag = 6,
    /// A term of any TEXT field.
    Word = 7,
    /// A tag in lower case, for FT.TAGVALS. A row has these terms for all tags of a field if case folding changes any of them further.
    TagSpelling = 8,
    /// The `BoxCode` of a shape's bounding box.
    ShapeBox = 9,
    /// Marks the rows with a shape in the term's field, unless that is known to be invalid.
    HasShape = 10,
}

impl TermKind {
    /// The length of a term's prefix: one byte for the kind, and two for the field.
    pub(crate) const PREFIX_BYTES: usize = 3;

    /// Encodes a term of this kind. `field` is 0 for a kind that belongs to no field.
    pub(crate) fn encode_term(self, field: usize, value: &[u8]) -> Term {
        let [high, low] = (field as u16).to_be_bytes();
        let mut term = Term::from_slice(&[self as u8, high, low]);
        term.extend_from_slice(value);
        term
    }

    /// Encodes a numeric term, such that byte order equals numeric order.
    pub(crate) fn encode_numeric_term(self, field: usize, number: f64) -> Term {
        self.encode_term(field, &sortable_bits(number).to_be_bytes())
    }
}

/// An encoded term without its prefix of kind and field.
pub(crate) fn term_value(term: &[u8]) -> &[u8] {
    term.get(TermKind::PREFIX_BYTES..).unwrap_or_default()
}

pub(crate) fn decode_numbers(items: &[u8]) -> impl Iterator<Item = f64> {
    items.as_chunks().0.iter().copied().map(f64::from_le_bytes)
}

pub(crate) fn encode_point(point: Point) -> impl Iterator<Item = u8> {
    [point.longitude, point.latitude].into_iter().flat_map(f64::to_le_bytes)
}

pub(crate) fn decode_points(items: &[u8]) -> impl Iterator<Item = Point> {
    let mut numbers = decode_numbers(items);
    std::iter::from_fn(move || Some(Point { longitude: numbers.next()?, latitude: numbers.next()? }))
}

pub(crate) fn encode_shape(text: &[u8], items: &mut Vec<u8>) {
    items.extend((text.len() as u32).to_le_bytes());
    items.extend_from_slice(text);
}

pub(crate) fn decode_shapes(mut items: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (length, rest) = items.split_first_chunk()?;
        items = rest;
        items.split_off(..u32::from_le_bytes(*length) as usize)
    })
}

/// The per-document statistics for scoring and ranking.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Norms {
    pub(crate) length: u32,
    pub(crate) frequency_max: u32,
    pub(crate) score: f32,
    /// The version of the write that the row was built from.
    pub(crate) version: u64,
}

impl Norms {
    /// The length of the part before the version.
    pub(super) const STATISTICS_BYTES: usize = 12;

    pub(crate) fn encode(self) -> impl Iterator<Item = u8> {
        let words = [self.length, self.frequency_max, self.score.to_bits()];
        words.into_iter().flat_map(u32::to_le_bytes).chain(self.version.to_le_bytes())
    }

    /// Decodes a row's norms. A document that was excluded from the index stores none, and decodes to zeros.
    #[inline]
    pub(crate) fn decode(stored: &[u8]) -> Norms {
        let words = stored.as_chunks().0.first_chunk().copied().unwrap_or_default();
        let [length, frequency_max, score] = words.map(u32::from_le_bytes);
        let version =
            stored.get(Norms::STATISTICS_BYTES..).and_then(<[u8]>::first_chunk).map_or(0, |it| u64::from_le_bytes(*it));
        Norms { length, frequency_max, score: f32::from_bits(score), version }
    }
}

/// A document's value for SORTBY.
#[derive(Clone, Copy, Debug)]
pub(crate) enum SortValue<'a> {
    Missing,
    Number(f64),
    Text(&'a [u8]),
    /// The value is not available from a segment, and must be loaded from the document.
    Unknown,
}

impl SortValue<'_> {
    #[inline]
    pub(crate) fn decode(stored: &[u8]) -> SortValue<'_> {
        SortEntry::decode(stored).value
    }
}

/// What a document has in a field, given the field's sort value.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Original<'a> {
    /// Only the document can tell.
    Unknown,
    /// The sort value and nothing else. A JSON number is a float.
    Same,
    /// One JSON integer, which the sort value equals exactly.
    Integer,
    /// One JSON boolean, which the sort value spells.
    Boolean,
    /// JSON values, of which the first is a string or number that gives the sort value.
    First,
    /// This text, which the sort value has in lower case.
    Text(&'a [u8]),
}

/// A row of a sort column.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SortEntry<'a> {
    pub(crate) value: SortValue<'a>,
    pub(crate) original: Original<'a>,
}

impl SortEntry<'_> {
    /// The value must be shorter than 64 KiB.
    pub(crate) fn encode(self, out: &mut Vec<u8>) {
        let high_bits = 4 * match self.original {
            Original::Unknown => 0,
            Original::Same => 1,
            Original::Integer => 2,
            Original::Boolean => 3,
            Original::First => 4,
            Original::Text(_) => 5,
        };
        match (self.value, self.original) {
            (SortValue::Number(number), _) => out.extend([high_bits].into_iter().chain(number.to_le_bytes())),
            (SortValue::Text(text), Original::Text(original)) => {
                let [low, high] = (text.len() as u16).to_le_bytes();
                out.extend([high_bits | 1, low, high].iter().chain(text).chain(original));
            }
            (SortValue::Text(text), _) => out.extend([high_bits | 1].iter().chain(text)),
            (SortValue::Unknown, _) => out.push(2),
            (SortValue::Missing, Original::Unknown) => out.push(3),
            (SortValue::Missing, _) => {}
        }
    }

    #[inline]
    pub(crate) fn decode(stored: &[u8]) -> SortEntry<'_> {
        let Some((&header, rest)) = stored.split_first() else {
            return SortEntry { value: SortValue::Missing, original: Original::Same };
        };
        let original = match header / 4 {
            1 => Original::Same,
            2 => Original::Integer,
            3 => Original::Boolean,
            4 => Original::First,
            5 => return SortEntry::decode_two_texts(rest),
            _ => Original::Unknown,
        };
        let value = match header % 4 {
            0 => decode_numbers(rest).next().map_or(SortValue::Unknown, SortValue::Number),
            1 => SortValue::Text(rest),
            2 => SortValue::Unknown,
            _ => SortValue::Missing,
        };
        SortEntry { value, original }
    }

    #[inline]
    fn decode_two_texts(stored: &[u8]) -> SortEntry<'_> {
        let texts = stored
            .split_first_chunk()
            .and_then(|(length, texts)| texts.split_at_checked(u16::from_le_bytes(*length).into()));
        match texts {
            Some((text, original)) => SortEntry { value: SortValue::Text(text), original: Original::Text(original) },
            None => SortEntry { value: SortValue::Unknown, original: Original::Unknown },
        }
    }
}

/// The payload of a posting: term frequency, field mask and delta-encoded positions.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PostingPayload<'a> {
    pub(crate) frequency: u32,
    pub(crate) fields: u128,
    distances: &'a [u8],
}

impl PostingPayload<'_> {
    pub(crate) fn encode(frequency: u32, fields: u128, positions: &[u32], out: &mut Vec<u8>) {
        let mask_len = size_of::<u128>() - fields.leading_zeros() as usize / 8;
        put_varint(out, frequency);
        out.push(mask_len as u8);
        out.extend(fields.to_le_bytes().into_iter().take(mask_len));
        let mut last = 0;
        for &position in positions {
            put_varint(out, position - std::mem::replace(&mut last, position));
        }
    }

    /// Decodes a posting's payload. A tag's payload is empty, and decodes to a frequency of 1.
    #[inline]
    pub(crate) fn decode(mut stored: &[u8]) -> Result<PostingPayload<'_>, Error> {
        let Some(frequency) = take_varint_u32(&mut stored) else {
            return Ok(PostingPayload { frequency: 1, fields: 0, distances: &[] });
        };
        let (&mask_len, rest) = stored.split_first().ok_or_else(damaged_segment_error)?;
        let (mask, distances) = rest.split_at_checked(mask_len.into()).ok_or_else(damaged_segment_error)?;
        Ok(PostingPayload {
            frequency,
            fields: mask.iter().rfold(0, |fields, &byte| fields << 8 | u128::from(byte)),
            distances,
        })
    }

    pub(crate) fn positions(mut self) -> impl Iterator<Item = u32> {
        let mut position = 0u32;
        std::iter::from_fn(move || {
            position = position.saturating_add(take_varint_u32(&mut self.distances)?);
            Some(position)
        })
    }
}
