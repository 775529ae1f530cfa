//! Packed collections of every age, made into listpacks: what reads a value's elements knows that form alone.
//!
//! ```text
//! ziplist   bytes (u32 LE) | offset of the last entry (u32 LE) | entries (u16 LE, 65535: count them) | entry ... | FF
//! entry     length of the entry before (u8 | FE u32 LE) | content
//! content   00llllll, 01llllll l8, 10xxxxxx u32 BE                 and so many bytes
//!           C0 i16, D0 i32, E0 i64, F0 i24, FE i8                  LE
//!           F1 to FD                                               0 to 12
//!
//! zipmap    pairs (u8, 254 and 255: count them) | length | field | length | free (u8) | value | free bytes ... | FF
//! length    u8 | FE u32 LE
//! ```

use std::cmp::Ordering;

use crate::codec::{Input, Stop};
use crate::error::RdbError;
use crate::intset::Intset;
use crate::listpack::edit::ListpackBuf;
use crate::listpack::{Entry, Listpack};

/// Longest packed collection that is taken. Redis makes them some KiB long. In the form of a listpack it grows by less than three times.
pub(super) const NODE_BYTES_MAX: usize = ListpackBuf::BYTES_MAX / 4;

/// The form of a packed collection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Packed {
    Listpack,
    /// Up to Redis 6.2.
    Ziplist,
    /// Hashes up to Redis 2.4.
    Zipmap,
    Intset,
}

impl Packed {
    /// The entries that these bytes hold.
    pub(crate) fn read(self, bytes: &[u8]) -> Result<ListpackBuf, RdbError> {
        if bytes.len() > NODE_BYTES_MAX {
            return Err(RdbError::TooLong(bytes.len() as u64));
        }
        match self {
            Packed::Listpack => Ok(Listpack::check(bytes)?.into()),
            Packed::Ziplist => read_ziplist(bytes).ok_or(RdbError::Malformed("a damaged ziplist")),
            Packed::Zipmap => read_zipmap(bytes).ok_or(RdbError::Malformed("a damaged zipmap")),
            Packed::Intset => Ok(Intset::check(bytes)?.iter().collect()),
        }
    }
}

/// Reads a string that holds a listpack.
pub(super) fn read_listpack(input: &mut Input<'_>) -> Result<ListpackBuf, Stop> {
    Ok(Packed::Listpack.read(&input.string()?.unpack(&mut Vec::new())?.text())?)
}

fn read_ziplist(bytes: &[u8]) -> Option<ListpackBuf> {
    const HEADER_BYTES: usize = 10;
    let (total, rest) = bytes.split_first_chunk::<4>()?;
    let (tail, rest) = rest.split_first_chunk::<4>()?;
    let (count, rest) = rest.split_first_chunk::<2>()?;
    let (0xFF, mut rest) = rest.split_last()? else { return None };
    if u32::from_le_bytes(*total) as usize != bytes.len() {
        return None;
    }
    let mut listpack = ListpackBuf::with_capacity(bytes.len());
    let (mut counted, mut before, mut last) = (0, 0, HEADER_BYTES);
    while !rest.is_empty() {
        last = bytes.len() - 1 - rest.len();
        let (entry, behind) = read_ziplist_entry(rest, before)?;
        before = rest.len() - behind.len();
        listpack.push(entry);
        rest = behind;
        counted += 1;
    }
    let count = u16::from_le_bytes(*count);
    let is_counted = count == u16::MAX || usize::from(count) == counted;
    (is_counted && u32::from_le_bytes(*tail) as usize == last).then_some(listpack)
}

/// An entry and the bytes behind it. The one before it has `before` bytes.
fn read_ziplist_entry(bytes: &[u8], before: usize) -> Option<(Entry<'_>, &[u8])> {
    let (announced, rest) = read_small_length(bytes)?;
    if announced != before {
        return None;
    }
    let (&first, rest) = rest.split_first()?;
    let (len, rest) = match first >> 6 {
        0 => (usize::from(first & 0x3F), rest),
        1 => {
            let (low, rest) = rest.split_first()?;
            (usize::from(first & 0x3F) << 8 | usize::from(*low), rest)
        }
        2 => {
            let (len, rest) = rest.split_first_chunk::<4>()?;
            (u32::from_be_bytes(*len) as usize, rest)
        }
        _ => return read_ziplist_integer(first, rest),
    };
    let (text, rest) = rest.split_at_checked(len)?;
    Some((Entry::Bytes(text), rest))
}

fn read_ziplist_integer(first: u8, rest: &[u8]) -> Option<(Entry<'_>, &[u8])> {
    let (value, len) = match first {
        0xC0 => (i16::from_le_bytes(*rest.first_chunk()?).into(), 2),
        0xD0 => (i32::from_le_bytes(*rest.first_chunk()?).into(), 4),
        0xE0 => (i64::from_le_bytes(*rest.first_chunk()?), 8),
        0xF0 => {
            let &[low, middle, high] = rest.first_chunk()?;
            ((i32::from_le_bytes([0, low, middle, high]) >> 8).into(), 3)
        }
        0xFE => (i8::from_le_bytes(*rest.first_chunk()?).into(), 1),
        0xF1..=0xFD => (i64::from(first & 0x0F) - 1, 0),
        _ => return None,
    };
    Some((Entry::Integer(value), &rest[len..]))
}

/// `u8 | FE u32 LE`
fn read_small_length(bytes: &[u8]) -> Option<(usize, &[u8])> {
    match bytes.split_first()? {
        (0xFF, _) => None,
        (0xFE, rest) => rest.split_first_chunk::<4>().map(|(len, rest)| (u32::from_le_bytes(*len) as usize, rest)),
        (len, rest) => Some((usize::from(*len), rest)),
    }
}

fn read_zipmap(bytes: &[u8]) -> Option<ListpackBuf> {
    let (count, rest) = bytes.split_first()?;
    let (0xFF, mut rest) = rest.split_last()? else { return None };
    let mut listpack = ListpackBuf::with_capacity(bytes.len());
    let mut counted = 0;
    while !rest.is_empty() {
        let (len, behind) = read_small_length(rest)?;
        let (field, behind) = behind.split_at_checked(len)?;
        let (len, behind) = read_small_length(behind)?;
        let (free, behind) = behind.split_first()?;
        let (value, behind) = behind.split_at_checked(len)?;
        listpack.push(field);
        listpack.push(value);
        rest = behind.get(usize::from(*free)..)?;
        counted += 1;
    }
    (*count >= 254 || usize::from(*count) == counted).then_some(listpack)
}

/// Whether the entries 0, `step`, `2 * step` ... all differ, and the last of them has its `step - 1` followers.
pub(crate) fn check_distinct(listpack: Listpack<'_>, step: usize) -> Result<(), RdbError> {
    let mut firsts = Vec::new();
    let mut entries = listpack.iter();
    loop {
        let position = entries.position();
        let Some(_) = entries.next() else { break };
        firsts.push(position);
        if (1..step).any(|_| entries.next().is_none()) {
            return Err(RdbError::Malformed("a packed collection with a part of an element at its end"));
        }
    }
    let entry = |position| listpack.at(position).expect("it was there a moment ago").0;
    firsts.sort_unstable_by(|one, other| compare(entry(*one), entry(*other)));
    match firsts.array_windows().any(|[one, other]| entry(*one) == entry(*other)) {
        true => Err(RdbError::Malformed("a packed collection with an element twice")),
        false => Ok(()),
    }
}

/// Any order in which equal entries are neighbours.
fn compare(one: Entry<'_>, other: Entry<'_>) -> Ordering {
    match (one.integer(), other.integer()) {
        (None, None) => one.text().cmp(&other.text()),
        (one, other) => one.cmp(&other),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ziplist_is_read_with_all_its_encodings() {
        let entries: [&[u8]; 8] = [
            b"\0\x01a",
            b"\x03\xF1",
            b"\x02\xFD",
            b"\x02\xFE\x80",
            b"\x03\xC0\x00\x80",
            b"\x04\xF0\x00\x00\x80",
            b"\x05\xD0\x00\x00\x00\x80",
            b"\x06\xE0\x00\x00\x00\x00\x00\x00\x00\x80",
        ];
        let body = entries.concat();
        let total = 11 + body.len() as u32;
        let tail = total - 1 - entries[7].len() as u32;
        let ziplist = [&total.to_le_bytes(), &tail.to_le_bytes(), &b"\x08\0"[..], &body, b"\xFF"].concat();
        let read = Packed::Ziplist.read(&ziplist).unwrap();
        let expected = ["a", "0", "12", "-128", "-32768", "-8388608", "-2147483648", "-9223372036854775808"];
        assert!(read.as_listpack().iter().zip(expected).all(|(entry, text)| entry.is(text.as_bytes())));
        assert_eq!(read.as_listpack().len(), expected.len());
        // A wrong length, tail, count, length of the entry before, end.
        for (at, byte) in [(0, 0), (4, 0), (8, 7), (13, 4), (ziplist.len() - 1, 0)] {
            let mut damaged = ziplist.clone();
            damaged[at] = byte;
            assert!(Packed::Ziplist.read(&damaged).is_err(), "byte {at}");
        }
    }

    #[test]
    fn a_zipmap_is_read() {
        // The example of Redis's own description: "foo" => "bar", "hello" => "world", here with a free byte.
        let zipmap = b"\x02\x03foo\x03\x01bar_\x05hello\xFE\x05\0\0\0\0world\xFF";
        let read = Packed::Zipmap.read(zipmap).unwrap();
        assert_eq!(read.into_bytes(), ListpackBuf::from_iter(["foo", "bar", "hello", "world"]).into_bytes());
        for bytes in [&b""[..], b"\0", b"\x01\xFF", b"\x01\x03foo\xFF", b"\x01\x01a\x01\x09b\xFF"] {
            assert!(Packed::Zipmap.read(bytes).is_err(), "{bytes:?}");
        }
    }

    #[test]
    fn an_element_that_is_there_twice_is_found() {
        let distinct = |entries: &[&str], step| {
            check_distinct(ListpackBuf::from_iter(entries.iter().copied()).as_listpack(), step)
        };
        assert_eq!(distinct(&["1", "a", "2", "a"], 2), Ok(()));
        assert!(distinct(&["1", "a", "2", "a"], 1).is_err());
        assert!(distinct(&["1", "a", "2"], 2).is_err());
        // A string that an honest listpack would have as an integer.
        let twice = b"\x0E\0\0\0\x02\0\x07\x01\x81\x37\x02\xFF";
        let mut twice = twice.to_vec();
        twice[0] = twice.len() as u8;
        assert!(check_distinct(Listpack::check(&twice).unwrap(), 1).is_err());
    }
}
