//! [`Listpack`]: a short list of strings and integers in one piece of memory, as Redis has it.
//!
//! ```text
//! total bytes (u32 LE) | entries (u16 LE, 65535: count them) | entry ... | FF
//!
//! entry     content | back length
//! content   0xxxxxxx                        0 to 127
//!           10llllll | bytes                up to 63 of them
//!           110xxxxx x8                     13 bits, signed
//!           1110llll l8 | bytes             up to 4,095 of them
//!           F0 | length (u32 LE) | bytes
//!           F1 i16, F2 i24, F3 i32, F4 i64  LE
//! ```
//!
//! The back length is how many bytes the content has, seven bits in each byte, the highest first, all but the first of them with the top bit
//! set. It is read backwards, and so a listpack can be.

pub(crate) mod edit;
mod entry;
#[cfg(test)]
mod tests;

use std::fmt;

pub use self::entry::{Entry, Text};
use self::entry::{back_length_at, read};
use crate::integer::parse_i64;
use crate::malformed::malformed;

/// Total bytes and number of entries.
const HEADER_BYTES: usize = 6;

/// The byte behind the last entry.
const END: u8 = 0xFF;

/// In the header: more entries than it can say.
const MANY: u16 = u16::MAX;

const EMPTY: &[u8] = &[7, 0, 0, 0, 0, 0, END];

/// A listpack whose bytes are somebody else's. Nothing here allocates.
///
/// ```
/// use dstore_rdb::{Listpack, ListpackBuf};
///
/// let mut hash = ListpackBuf::new();
/// for part in ["name", "Ada", "age", "36"] {
///     hash.push(part);
/// }
/// let stored = hash.into_bytes();
///
/// let hash = Listpack::trusted(&stored);
/// let age = hash.value_of(b"age").unwrap();
/// assert_eq!((age.integer(), &*age.text()), (Some(36), &b"36"[..]));
/// assert!(hash.value_of(b"Ada").is_none(), "that is a value");
/// ```
#[derive(Clone, Copy)]
pub struct Listpack<'a> {
    /// From the header to the end mark. `HEADER_BYTES < bytes.len()`.
    bytes: &'a [u8],
}

/// Where an entry of a listpack begins, or where they end. Good until that listpack is edited.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position(usize);

/// What is wrong with bytes that should be a listpack.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ListpackError {
    /// Too short, another length than the header says, or no end mark.
    #[error("listpack: the header and the end do not fit {0} bytes")]
    Frame(usize),
    /// An entry that no encoding makes, that reaches beyond the end, or whose two lengths differ.
    #[error("listpack: a malformed entry at byte {0}")]
    Entry(usize),
    /// Another number of entries than the header says.
    #[error("listpack: {counted} entries, and {announced} in the header")]
    Count {
        /// How many there are.
        counted: usize,
        /// How many the header says.
        announced: usize,
    },
}

impl<'a> Listpack<'a> {
    /// No entries.
    pub const EMPTY: Listpack<'static> = Listpack { bytes: EMPTY };

    /// The listpack that these bytes are, after a look at all of them.
    pub fn check(bytes: &'a [u8]) -> Result<Listpack<'a>, ListpackError> {
        if !is_framed(bytes) {
            return Err(ListpackError::Frame(bytes.len()));
        }
        let end = bytes.len() - 1;
        let (mut at, mut counted) = (HEADER_BYTES, 0);
        while at < end {
            let malformed = ListpackError::Entry(at);
            let (_, behind) = read(&bytes[..end], at).ok_or(malformed)?;
            let (length, length_bytes) = back_length_at(bytes, behind).ok_or(malformed)?;
            if at + length + length_bytes != behind {
                return Err(malformed);
            }
            at = behind;
            counted += 1;
        }
        let listpack = Listpack { bytes };
        match listpack.announced() {
            Some(announced) if announced != counted => Err(ListpackError::Count { counted, announced }),
            _ => Ok(listpack),
        }
    }

    /// The listpack that these bytes are known to be, after a look at their header.
    ///
    /// # Panics
    ///
    /// With [`Malformed`](crate::Malformed) when they are none; so do its methods, when they meet what is wrong.
    #[inline]
    pub fn trusted(bytes: &'a [u8]) -> Listpack<'a> {
        if !is_framed(bytes) {
            malformed();
        }
        Listpack { bytes }
    }

    /// All bytes, header and end mark included.
    #[inline]
    pub fn as_bytes(self) -> &'a [u8] {
        self.bytes
    }

    /// Bytes from a position to the end.
    pub(crate) fn bytes_behind(self, position: Position) -> usize {
        self.end().0 - position.0
    }

    /// Whether there is no entry.
    #[inline]
    pub fn is_empty(self) -> bool {
        self.begin() == self.end()
    }

    /// How many entries there are. From 65,535 on they are counted.
    #[inline]
    pub fn len(self) -> usize {
        self.announced().unwrap_or_else(|| self.iter().count())
    }

    /// The header's count, if it has one.
    #[inline]
    fn announced(self) -> Option<usize> {
        let count = u16::from_le_bytes([self.bytes[4], self.bytes[5]]);
        (count != MANY).then_some(count.into())
    }

    /// Of the first entry, or the end.
    #[inline]
    pub fn begin(self) -> Position {
        Position(HEADER_BYTES)
    }

    /// Behind the last entry.
    #[inline]
    pub fn end(self) -> Position {
        Position(self.bytes.len() - 1)
    }

    /// The entry there, and the position behind it; none at the end.
    #[inline]
    pub fn at(self, position: Position) -> Option<(Entry<'a>, Position)> {
        (position < self.end()).then(|| self.read(position))
    }

    #[inline]
    fn read(self, position: Position) -> (Entry<'a>, Position) {
        match read(self.bytes, position.0) {
            Some((entry, next)) => (entry, Position(next)),
            None => malformed(),
        }
    }

    /// The position of the entry before this one; none at the beginning.
    #[inline]
    pub fn before(self, position: Position) -> Option<Position> {
        if position.0 <= HEADER_BYTES {
            return None;
        }
        let (length, length_bytes) = back_length_at(self.bytes, position.0).unwrap_or_else(|| malformed());
        Some(Position(position.0.checked_sub(length_bytes + length).unwrap_or_else(|| malformed())))
    }

    /// The position of the entry with this number, counted from 0; found from the nearer end.
    pub fn position(self, index: usize) -> Option<Position> {
        let len = self.len();
        if index >= len {
            return None;
        }
        if index <= len / 2 {
            return Some((0..index).fold(self.begin(), |at, _| self.read(at).1));
        }
        (index..len).try_fold(self.end(), |at, _| self.before(at))
    }

    /// The entry with this number, counted from 0.
    pub fn get(self, index: usize) -> Option<Entry<'a>> {
        self.position(index).map(|position| self.read(position).0)
    }

    /// The first of the entries 0, `step`, `2 * step` ... that has this text.
    ///
    /// # Panics
    ///
    /// When `step` is 0.
    #[inline]
    pub fn find(self, text: &[u8], step: usize) -> Option<Position> {
        assert!(step > 0, "a step of no entries");
        // Looked at as an integer once, and only if there is one to compare with.
        let mut integer = None;
        // Names of one length often differ at their end alone, and a comparison costs more than the way to the next.
        let is = |bytes: &[u8]| bytes.len() == text.len() && bytes.last() == text.last() && bytes == text;
        let mut at = self.begin();
        while let Some((entry, mut next)) = self.at(at) {
            let found = match entry {
                Entry::Bytes(bytes) => is(bytes),
                Entry::Integer(value) => *integer.get_or_insert_with(|| parse_i64(text)) == Some(value),
            };
            if found {
                return Some(at);
            }
            for _ in 1..step {
                next = self.at(next)?.1;
            }
            at = next;
        }
        None
    }

    /// In a listpack of pairs (a hash's fields and values, a sorted set's members and scores): what stands behind the first of a pair.
    #[inline]
    pub fn value_of(self, field: &[u8]) -> Option<Entry<'a>> {
        let (_, next) = self.at(self.find(field, 2)?)?;
        self.at(next).map(|(value, _)| value)
    }

    /// All entries, from either end.
    #[inline]
    pub fn iter(self) -> Entries<'a> {
        Entries { listpack: self, front: self.begin(), back: self.end() }
    }

    /// The entries from this position on.
    #[inline]
    pub fn iter_from(self, position: Position) -> Entries<'a> {
        Entries { front: position, ..self.iter() }
    }

    /// The pairs of a listpack that has pairs.
    #[inline]
    pub fn pairs(self) -> impl Iterator<Item = (Entry<'a>, Entry<'a>)> + Clone {
        let mut entries = self.iter();
        std::iter::from_fn(move || Some((entries.next()?, entries.next()?)))
    }
}

/// Whether length and end are those of a listpack.
#[inline]
fn is_framed(bytes: &[u8]) -> bool {
    let Some((total, _)) = bytes.split_first_chunk::<4>() else {
        return false;
    };
    bytes.len() > HEADER_BYTES && u32::from_le_bytes(*total) as usize == bytes.len() && bytes.last() == Some(&END)
}

impl fmt::Debug for Listpack<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

impl<'a> IntoIterator for Listpack<'a> {
    type Item = Entry<'a>;
    type IntoIter = Entries<'a>;

    fn into_iter(self) -> Entries<'a> {
        self.iter()
    }
}

/// Entries of a listpack, one by one.
#[derive(Clone, Debug)]
pub struct Entries<'a> {
    listpack: Listpack<'a>,
    front: Position,
    back: Position,
}

impl Entries<'_> {
    /// Of the entry that `next` will give.
    #[inline]
    pub fn position(&self) -> Position {
        self.front
    }
}

impl<'a> Iterator for Entries<'a> {
    type Item = Entry<'a>;

    #[inline]
    fn next(&mut self) -> Option<Entry<'a>> {
        if self.front >= self.back {
            return None;
        }
        let (entry, next) = self.listpack.read(self.front);
        self.front = next;
        Some(entry)
    }
}

impl DoubleEndedIterator for Entries<'_> {
    #[inline]
    fn next_back(&mut self) -> Option<Self::Item> {
        if self.front >= self.back {
            return None;
        }
        self.back = self.listpack.before(self.back)?;
        Some(self.listpack.read(self.back).0)
    }
}
