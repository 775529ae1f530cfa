//! The change feeds read by KV.WATCH: one for each watched prefix.
//!
//! ```text
//! 0x06 | 0x00 | prefix               a feed: its id (u64) | the version from which on it has all changes (u64) | when it was last asked for, ms (u64)
//! 0x06 | 0x01 | id | version         a change: 1 written, 2 removed, 3 the whole database emptied (u8) | bytes of the key (u32) | key | value,
//!                                    if it is a string that is stored whole
//! ```
//!
//! A prefix is stored in the form of a data key, including the database. The id of a feed is the version of the write that created it.

use std::ops::Range;

use bytes::{BufMut, Bytes, BytesMut};

use super::tag;

/// The key of a feed's record.
pub fn feed_key(data_prefix: &[u8]) -> Bytes {
    [&[tag::FEED, 0], data_prefix].concat().into()
}

/// The key span of all feeds.
#[inline]
pub fn feeds() -> Range<[u8; 2]> {
    [tag::FEED, 0]..[tag::FEED, 1]
}

/// The key span of all changes.
pub fn changes() -> Range<[u8; 2]> {
    [tag::FEED, 1]..[tag::FEED, 2]
}

/// The prefix of a feed, in the form of a data key.
pub fn prefix_of(feed_key: &[u8]) -> &[u8] {
    feed_key.get(2..).unwrap_or_default()
}

/// The key of a change.
pub fn change_key(feed: u64, version: u64) -> Bytes {
    let mut key = BytesMut::with_capacity(18);
    key.put_slice(&[tag::FEED, 1]);
    key.put_u64(feed);
    key.put_u64(version);
    key.freeze()
}

/// The version of a change.
pub fn version_of(change_key: &[u8]) -> Option<u64> {
    change_key.get(10..18).and_then(|version| Some(u64::from_be_bytes(version.try_into().ok()?)))
}

/// The feed of a change.
pub fn id_of(change_key: &[u8]) -> Option<u64> {
    change_key.get(2..)?.first_chunk().copied().map(u64::from_be_bytes)
}

/// The feed and the version of a change; none for other keys.
pub fn change_of(key: &[u8]) -> Option<(u64, u64)> {
    id_of(key).zip(version_of(key)).filter(|_| key.starts_with(&changes().start))
}

/// The key of a change that came from another range, which may have used the same versions. It ends with the kind and the key in `record`.
pub fn inherited_key(feed: u64, version: u64, record: &[u8]) -> Bytes {
    let value_bytes = decode_change(record).map_or(0, |(_, _, value)| value.len());
    [&change_key(feed, version)[..], &record[..record.len() - value_bytes]].concat().into()
}

/// The key of a change in the merged feeds of several ranges, where `more` changes with the same version follow. It is never stored.
pub fn merged_key(feed: u64, version: u64, more: u32) -> Bytes {
    [&change_key(feed, version)[..], &(!more).to_be_bytes()].concat().into()
}

/// Whether no change with the same version follows.
pub fn is_last_of_version(change_key: &[u8]) -> bool {
    change_key.iter().skip(18).all(|byte| *byte == u8::MAX)
}

/// A feed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Feed {
    /// The version of the write that created it.
    pub id: u64,
    /// It has all changes with later versions.
    pub from: u64,
    /// Approximate time of the last request for it.
    pub asked_ms: u64,
}

impl Feed {
    /// Encodes the record.
    pub fn encode(self) -> Bytes {
        [self.id, self.from, self.asked_ms].map(u64::to_be_bytes).concat().into()
    }

    /// Decodes a record made by [`Feed::encode`].
    pub fn decode(record: &[u8]) -> Option<Feed> {
        let number = |at: usize| Some(u64::from_be_bytes(record.get(at..at + 8)?.try_into().ok()?));
        Some(Feed { id: number(0)?, from: number(8)?, asked_ms: number(16)? })
    }
}

/// The kind of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum What {
    /// The key was written.
    Written = 1,
    /// The key was removed or has expired.
    Removed = 2,
    /// All keys of the database were removed.
    Emptied = 3,
}

/// Encodes a change.
pub fn encode_change(what: What, key: &[u8], value: &[u8]) -> Bytes {
    let mut record = BytesMut::with_capacity(5 + key.len() + value.len());
    record.put_u8(what as u8);
    record.put_u32(key.len() as u32);
    record.put_slice(key);
    record.put_slice(value);
    record.freeze()
}

/// Decodes a change made by [`encode_change`]: its kind, key and value.
pub fn decode_change(record: &[u8]) -> Option<(What, &[u8], &[u8])> {
    let what = match record.first()? {
        1 => What::Written,
        2 => What::Removed,
        3 => What::Emptied,
        _ => return None,
    };
    let len = u32::from_be_bytes(record.get(1..5)?.try_into().ok()?) as usize;
    let (key, value) = record[5..].split_at_checked(len)?;
    Some((what, key, value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn feeds_and_changes_survive_the_round_trip() {
        let feed = Feed { id: 7, from: 9, asked_ms: 11 };
        assert_eq!(Feed::decode(&feed.encode()), Some(feed));
        assert_eq!(Feed::decode(b"short"), None);
        let change = encode_change(What::Written, b"key", b"value");
        assert_eq!(decode_change(&change), Some((What::Written, &b"key"[..], &b"value"[..])));
        assert_eq!(decode_change(b"\x01\0\0\0\x09short"), None);
        assert_eq!(version_of(&change_key(1, 2)), Some(2));
        assert_eq!(prefix_of(&feed_key(b"\x03\0a")), b"\x03\0a");
    }
}
