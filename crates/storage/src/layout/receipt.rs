//! The records of KV.ONCE: one *receipt* for each request that has run, and its record in the expiry index.
//!
//! ```text
//!  name          03 | db | escaped key | 00 03 | length of the id (u8) | id | user
//!  receipt       04 | name                                              =  deadline ms (u64) | ...
//!  index record  01 | range id | 02 | 2^63 + deadline ms | name | size (u32)    =  nothing
//! ```
//!
//! The *name* of a receipt sorts right behind the records of its request's smallest key, and no key or sub-record has that form. So the
//! range that owns the key owns the receipt, and transactions lock and validate a receipt by its name, like a key of its own. The receipt
//! itself has another tag, so scans and flushes do not meet it.
//!
//! The index records follow splits and merges like those of keys. No key's deadline reaches 2^63, so they lie behind all others. Each
//! has the size of both records, so that the sweep reads no receipt.

use std::ops::Range;

use bytes::Bytes;
use dstore_ids::RangeId;

use super::key::{self, KeyError};
use super::local::{self, RECEIPT_DEADLINE_OFFSET};
use super::tag;
use crate::join::join;

/// Follows the escaped key in a name.
const MARK: [u8; 2] = [0x00, 0x03];

/// The bytes of an index record's key besides the name.
const INDEX_OVERHEAD_BYTES: usize = 22;

/// The decoded name of a receipt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Name<'a> {
    /// The database of the request's smallest key.
    pub db: u8,
    /// That key.
    pub key: Vec<u8>,
    /// The id that the client has chosen.
    pub id: &'a [u8],
    /// The client's user.
    pub user: &'a [u8],
}

/// The key of a receipt.
///
/// # Panics
/// If the id has more than 255 bytes.
pub fn encode_key(db: u8, user_key: &[u8], id: &[u8], user: &[u8]) -> Bytes {
    let (head, id_len) = (key::encode_buf(db, user_key), u8::try_from(id.len()).expect("ids are short"));
    join(&[&[tag::RECEIPT], &head[..head.len() - key::TERMINATOR.len()], &MARK, &[id_len], id, user])
}

/// The name of the receipt with this key; none for other keys.
#[inline]
pub fn name_of(key: &[u8]) -> Option<&[u8]> {
    key.strip_prefix(&[tag::RECEIPT]).filter(|name| is_name(name))
}

/// Whether these bytes are the name of a receipt.
pub fn is_name(name: &[u8]) -> bool {
    split_name(name).is_some()
}

/// Decodes a name.
pub fn decode_name(name: &[u8]) -> Option<Name<'_>> {
    let (prefix, id, user) = split_name(name)?;
    let head = key::named_like(prefix);
    let decoded = key::decode(&head).ok()?;
    Some(Name { db: decoded.db, key: decoded.key, id, user })
}

/// The part of a name before the mark, the id, and the user.
fn split_name(name: &[u8]) -> Option<(&[u8], &[u8], &[u8])> {
    let Err(KeyError::BadEscape { at }) = key::head(name) else { return None };
    let (id_len, rest) = name[at..].strip_prefix(&MARK)?.split_first()?;
    let (id, user) = rest.split_at_checked(usize::from(*id_len))?;
    Some((&name[..at], id, user))
}

/// The key by which a record finds its range: the name of a receipt, and otherwise the record's own key.
#[inline]
pub fn routing_key(key: &[u8]) -> &[u8] {
    if let [tag::RECEIPT, name @ ..] = key { name } else { key }
}

/// The span of the receipts whose names lie in a span of user keys.
pub fn span(data: Range<&[u8]>) -> Range<Bytes> {
    join(&[&[tag::RECEIPT], data.start])..join(&[&[tag::RECEIPT], data.end])
}

/// A receipt's record in the expiry index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IndexRecord<'a> {
    /// When the receipt may be deleted, in milliseconds since the Unix epoch.
    pub deadline_ms: u64,
    /// The receipt's name.
    pub name: &'a [u8],
    /// The size of the receipt and of this record.
    pub bytes: u32,
}

impl<'a> IndexRecord<'a> {
    /// The index record that a receipt needs; none if this is no valid receipt.
    pub fn of_receipt(key: &'a [u8], value: &[u8]) -> Option<IndexRecord<'a>> {
        let deadline_ms = Some(u64::from_be_bytes(*value.first_chunk()?)).filter(|ms| *ms < RECEIPT_DEADLINE_OFFSET)?;
        let name = name_of(key)?;
        let bytes = u32::try_from(key.len() + value.len() + name.len() + INDEX_OVERHEAD_BYTES).ok()?;
        Some(IndexRecord { deadline_ms, name, bytes })
    }

    /// Decodes a key of the expiry index; none unless it is that of a receipt.
    #[inline]
    pub fn decode(key: &'a [u8]) -> Option<IndexRecord<'a>> {
        let (stored_ms, rest) = local::decode_expiry(key)?;
        let deadline_ms = stored_ms.checked_sub(RECEIPT_DEADLINE_OFFSET)?;
        let (name, bytes) = rest.split_last_chunk()?;
        Some(IndexRecord { deadline_ms, name, bytes: u32::from_be_bytes(*bytes) })
    }

    /// Its key in the expiry index of a range.
    pub fn key(&self, range: RangeId) -> Bytes {
        join(&[&index_bound(range, self.deadline_ms), self.name, &self.bytes.to_be_bytes()])
    }

    /// The key of its receipt.
    pub fn receipt_key(&self) -> Bytes {
        join(&[&[tag::RECEIPT], self.name])
    }
}

/// The first possible index record of a receipt with this deadline: a bound for scans.
pub fn index_bound(range: RangeId, deadline_ms: u64) -> Vec<u8> {
    local::expiry_bound(range, RECEIPT_DEADLINE_OFFSET.saturating_add(deadline_ms))
}

/// The part of a range's expiry index that names receipts. [`local::key_expiry_span`] is the rest.
pub fn index_span(range: RangeId) -> Range<Vec<u8>> {
    index_bound(range, 0)..local::expiry_span(range).end
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bytes_are_as_documented() {
        let key = encode_key(2, b"a\0", b"id", b"ann");
        assert_eq!(&key[..], b"\x04\x03\x02a\0\xff\0\x03\x02idann");
        let name = name_of(&key).unwrap();
        assert_eq!(decode_name(name), Some(Name { db: 2, key: b"a\0".to_vec(), id: b"id", user: b"ann" }));

        let value = 5u64.to_be_bytes();
        let record = IndexRecord::of_receipt(&key, &value).unwrap();
        let index_key = record.key(RangeId(1));
        assert_eq!(index_key, [&b"\x01\0\0\0\0\0\0\0\x01\x02\x80\0\0\0\0\0\0\x05"[..], name, b"\0\0\0\x39"].concat());
        assert_eq!(record.bytes as usize, key.len() + value.len() + index_key.len());
        assert_eq!((IndexRecord::decode(&index_key), record.receipt_key()), (Some(record), key.clone()));
    }

    #[test]
    fn a_receipt_belongs_to_the_range_that_has_its_key() {
        let names = [&b""[..], b"\0", b"a", b"a\0", b"a\0\x03", b"a\x01", b"b"];
        for (at, pair) in names.windows(2).enumerate() {
            let [start, end] = [pair[0], pair[1]].map(|name| key::encode_prefix(0, name));
            for (other, name) in names.iter().enumerate() {
                let key = encode_key(0, name, &[0xFF; 255], b"\xff");
                assert_eq!(span(&start..&end).contains(&key), other == at);
                assert_eq!((&start[..]..&end[..]).contains(&routing_key(&key)), other == at);
            }
        }
    }

    #[test]
    fn no_record_of_a_key_is_taken_for_one_of_a_receipt() {
        let head = key::encode(0, b"a\0\x03\x01i");
        assert!(!is_name(&head) && !is_name(&[&head[..], &MARK, b"\x01i"].concat()));
        assert!(!is_name(b"\x03\0a\0\x03\x02i"), "the id is cut off");
        let latest = local::expiry_key(RangeId(1), i64::MAX.cast_unsigned(), &head);
        assert!(
            local::key_expiry_span(RangeId(1)).contains(&latest.to_vec()) && IndexRecord::decode(&latest).is_none()
        );
    }
}
