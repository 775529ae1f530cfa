//! A *leaf*: some elements of an array, in the order of their indexes. All numbers are varints.
//!
//! ```text
//! entry    empty indexes before it | 4 * length + form | bytes
//!
//! form 0   the value
//! form 1   a long value, which has its own record: no bytes follow
//! form 2   an integer: little-endian, signed, in as few bytes as it takes
//! form 3   a little-endian double
//! ```
//!
//! A value is stored as a number if it is that number's text. So AROP parses only the values that Redis parses too.
//!
//! The first entry of a leaf counts its empty indexes from 0.

use dstore_numbers::{put_varint, take_varint};
use dstore_rdb::{array_float, parse_i64};

/// The most bytes of an entry besides its value.
pub(super) const ENTRY_OVERHEAD_BYTES_MAX: usize = 15;

/// The value of an element, as its leaf has it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stored<'a> {
    Text(&'a [u8]),
    /// The length of a text that has its own record.
    Long(usize),
    Integer(i64),
    /// The bits of a finite double.
    Float(u64),
}

impl Stored<'_> {
    pub(super) fn of(value: &[u8]) -> Stored<'_> {
        let float = || array_float(value).map(|float| Stored::Float(float.to_bits()));
        parse_i64(value).map(Stored::Integer).or_else(float).unwrap_or(Stored::Text(value))
    }

    /// The bytes that the value takes.
    pub(super) fn len(self) -> usize {
        match self {
            Stored::Text(value) => value.len(),
            Stored::Long(len) => len,
            Stored::Integer(integer) => (64 - (integer ^ (integer >> 63)).leading_zeros() as usize) / 8 + 1,
            Stored::Float(_) => 8,
        }
    }
}

/// Reads the entries of a leaf, each with its index.
#[derive(Clone, Copy)]
pub(super) struct Entries<'a> {
    rest: &'a [u8],
    /// The index after that of the last entry.
    next_index: u64,
}

impl<'a> Entries<'a> {
    pub(super) fn new(leaf: &'a [u8]) -> Entries<'a> {
        Entries { rest: leaf, next_index: 0 }
    }

    /// Whether no bytes are left. A damaged leaf ends its iteration earlier.
    pub(super) fn is_at_end(&self) -> bool {
        self.rest.is_empty()
    }

    /// Takes the next entry if its index is below `end`.
    #[inline(always)]
    pub(super) fn next_below(&mut self, end: u64) -> Option<(u64, Stored<'a>)> {
        let mut ahead = *self;
        let entry = ahead.next().filter(|(index, _)| *index < end)?;
        *self = ahead;
        Some(entry)
    }
}

impl<'a> Iterator for Entries<'a> {
    type Item = (u64, Stored<'a>);

    #[inline(always)]
    fn next(&mut self) -> Option<(u64, Stored<'a>)> {
        let mut rest = self.rest;
        let index = self.next_index.checked_add(take_varint(&mut rest)?)?;
        let form = take_varint(&mut rest)? as usize;
        // Where the leaf allows it, a number is one load. The bytes that follow it are shifted out.
        let word = |bytes: &[u8]| match bytes.first_chunk() {
            Some(word) => u64::from_le_bytes(*word),
            None => bytes.iter().rfold(0, |word, byte| word << 8 | u64::from(*byte)),
        };
        let (start, len) = (rest, form / 4);
        let bytes = rest.split_off(..if form % 4 == 1 { 0 } else { len })?;
        let stored = match form % 4 {
            0 => Stored::Text(bytes),
            1 => Stored::Long(len),
            2 => {
                let unused = (len as u32).wrapping_mul(8).wrapping_neg();
                Stored::Integer(word(start).cast_signed().wrapping_shl(unused).wrapping_shr(unused))
            }
            _ => Stored::Float(word(start)),
        };
        *self = Entries { rest, next_index: index.checked_add(1)? };
        Some((index, stored))
    }
}

/// Writes a leaf. The indexes must ascend.
#[derive(Default)]
pub(super) struct LeafWriter {
    bytes: Vec<u8>,
    next_index: u64,
}

impl LeafWriter {
    pub(super) fn with_capacity(bytes: usize) -> LeafWriter {
        LeafWriter { bytes: Vec::with_capacity(bytes), next_index: 0 }
    }

    #[inline]
    pub(super) fn push(&mut self, index: u64, stored: Stored<'_>) {
        put_varint(&mut self.bytes, index - self.next_index);
        let len = stored.len();
        let (form, bytes) = match stored {
            Stored::Text(value) => (0, value),
            Stored::Long(_) => (1, &[][..]),
            Stored::Integer(integer) => (2, &integer.to_le_bytes()[..len]),
            Stored::Float(bits) => (3, &bits.to_le_bytes()[..]),
        };
        put_varint(&mut self.bytes, 4 * len as u64 + form);
        self.bytes.extend_from_slice(bytes);
        self.next_index = index + 1;
    }

    /// Takes over the entries with an index below `end`. Only the first of them is encoded anew.
    pub(super) fn copy_below(&mut self, from: &mut Entries<'_>, end: u64) {
        let Some((index, stored)) = from.next_below(end) else { return };
        self.push(index, stored);
        let run = from.rest;
        while from.next_below(end).is_some() {}
        self.bytes.extend_from_slice(&run[..run.len() - from.rest.len()]);
        self.next_index = from.next_index;
    }

    /// Ends the leaf with the remaining entries of another one.
    pub(super) fn finish(mut self, mut rest: Entries<'_>) -> Vec<u8> {
        if let Some((index, stored)) = rest.next() {
            self.push(index, stored);
        }
        self.bytes.extend_from_slice(rest.rest);
        self.bytes
    }
}

/// Divides a leaf into leaves of about `bytes` each, and gives each with its first index. None exceeds `bytes_max`, or its next
/// change would split it again.
pub(super) fn split(leaf: &[u8], bytes: usize, bytes_max: usize) -> Vec<(u64, Vec<u8>)> {
    let (mut entries, mut pieces) = (Entries::new(leaf), Vec::new());
    while let Some((index, stored)) = entries.next() {
        let mut piece = LeafWriter::with_capacity(bytes + ENTRY_OVERHEAD_BYTES_MAX);
        piece.push(index, stored);
        let run = entries.rest;
        let len_up_to = |entries: &Entries<'_>| piece.bytes.len() + run.len() - entries.rest.len();
        let mut ahead = entries;
        while len_up_to(&entries) < bytes && ahead.next().is_some() && len_up_to(&ahead) <= bytes_max {
            entries = ahead;
        }
        piece.bytes.extend_from_slice(&run[..run.len() - entries.rest.len()]);
        pieces.push((index, piece.bytes));
    }
    pieces
}
