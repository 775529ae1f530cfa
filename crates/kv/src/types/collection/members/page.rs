//! The format of a [`Page`]: all short members whose hashes begin with one [`Prefix`].
//!
//! ```text
//! table 35:  first hash of the prefix (u32)  =  bits of the prefix (u8) | entry ...      ordered by hash
//! entry      hash (u32) | length of the name (u8) | length of the data (u8) | name | data
//! ```

use std::ops::Range;

use bytes::Bytes;

/// Number of possible hashes.
pub(super) const HASHES: u64 = 1 << u32::BITS;

/// A member is *short* if its name and its data together have at most this size.
pub(super) const SHORT_BYTES_MAX: usize = 160;

/// A page is split above this size, since each change writes all of it to the log.
pub(super) const PAGE_BYTES_MAX: usize = 512;

/// A page with so few entries is never split. With fewer, many pages would be empty.
const UNSPLIT_ENTRIES_MAX: usize = 8;

pub(super) const HEADER_BYTES: usize = 6;

/// The hashes that share their first `depth` bits with `start`. The other bits of `start` are zero.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Prefix {
    pub(super) start: u32,
    pub(super) depth: u8,
}

impl Prefix {
    pub(super) const ALL: Prefix = Prefix { start: 0, depth: 0 };
    pub(super) const DEPTH_MAX: u8 = u32::BITS as u8;

    pub(super) fn of(hash: u32, depth: u8) -> Prefix {
        Prefix { start: hash & !((HASHES >> depth) - 1) as u32, depth }
    }

    /// The prefix of a stored page; none if the page is invalid, or has a malformed entry.
    pub(super) fn decode(start: u32, record: &[u8]) -> Option<Prefix> {
        let depth = *record.first().filter(|depth| **depth <= Prefix::DEPTH_MAX)?;
        Some(Prefix::of(start, depth)).filter(|prefix| prefix.start == start && is_well_formed(&record[1..]))
    }

    pub(super) fn width(self) -> u64 {
        HASHES >> self.depth
    }

    pub(super) fn end(self) -> u64 {
        u64::from(self.start) + self.width()
    }

    pub(super) fn has(self, hash: u32) -> bool {
        Prefix::of(hash, self.depth) == self
    }

    /// The prefix that differs only in the last bit; none for the root.
    pub(super) fn sibling(self) -> Option<Prefix> {
        (self.depth > 0).then(|| Prefix { start: self.start ^ self.width() as u32, ..self })
    }
}

/// See the [module](self).
#[derive(Clone)]
pub(super) struct Page {
    pub(super) prefix: Prefix,
    /// The encoded entries.
    pub(super) body: Bytes,
}

impl Page {
    pub(super) fn empty(prefix: Prefix) -> Page {
        Page { prefix, body: Bytes::new() }
    }
}

/// A member with its hash.
#[derive(Clone, Copy)]
pub(super) struct Entry<'p> {
    pub(super) hash: u32,
    pub(super) name: &'p [u8],
    pub(super) data: &'p [u8],
}

impl Entry<'_> {
    pub(super) fn is_short(&self) -> bool {
        self.name.len() + self.data.len() <= SHORT_BYTES_MAX
    }

    pub(super) fn encoded_len(&self) -> usize {
        HEADER_BYTES + self.name.len() + self.data.len()
    }
}

/// The bytes before the name of a short member.
pub(super) fn header(hash: u32, name_len: usize, data_len: usize) -> [u8; HEADER_BYTES] {
    assert!(name_len + data_len <= SHORT_BYTES_MAX, "a member of {name_len} and {data_len} bytes is not short");
    let [a, b, c, d] = hash.to_be_bytes();
    [a, b, c, d, name_len as u8, data_len as u8]
}

/// Whether the last entry of a page ends where the page does.
#[inline]
fn is_well_formed(body: &[u8]) -> bool {
    let mut at = 0;
    while let Some(&[.., name_len, data_len]) = body.get(at..at + HEADER_BYTES) {
        at += HEADER_BYTES + usize::from(name_len) + usize::from(data_len);
    }
    at == body.len()
}

/// Decodes the entries of a page that [`Prefix::decode`] has checked.
#[inline]
pub(super) fn entries(mut body: &[u8]) -> impl Iterator<Item = Entry<'_>> {
    std::iter::from_fn(move || {
        let (&[a, b, c, d, name_len, data_len], rest) = body.split_first_chunk()?;
        let (name, rest) = rest.split_at_checked(name_len.into())?;
        let (data, rest) = rest.split_at_checked(data_len.into())?;
        body = rest;
        Some(Entry { hash: u32::from_be_bytes([a, b, c, d]), name, data })
    })
}

/// The bytes of a member's entry. For a missing member, the range is empty and says where to insert it.
pub(super) fn locate(body: &[u8], hash: u32, name: &[u8]) -> Range<usize> {
    let mut at = 0;
    for entry in entries(body).take_while(|entry| entry.hash <= hash) {
        if entry.hash == hash && entry.name == name {
            return at..at + entry.encoded_len();
        }
        at += entry.encoded_len();
    }
    at..at
}

/// Whether these entries may share a page.
pub(super) fn fits(body: &[u8]) -> bool {
    body.len() <= PAGE_BYTES_MAX || entries(body).nth(UNSPLIT_ENTRIES_MAX).is_none()
}
