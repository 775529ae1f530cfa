//! User data keys: `0x03 | db | escaped user key | 0x00 0x01 | sub`, and their spans.
//!
//! The escaping makes the byte order of encoded keys equal to the order of user keys, for keys of any content and
//! length: `0x00` becomes `0x00 0xFF`, and `0x00 0x01` ends the key. So a key sorts before every longer key that starts
//! with it (`0x01 < 0xFF`, and `0x00` is below any other byte). All sub-records of a key directly follow its head
//! record, whose `sub` is empty.

use std::ffi::CStr;
use std::ops::{Range, RangeInclusive};

use bytes::Bytes;
use smallvec::SmallVec;

use super::tag;

/// An encoded key that is on the stack if it is short, for lookups without an allocation.
pub type KeyBuf = SmallVec<[u8; KEY_BUF_BYTES]>;

/// Enough for most keys.
const KEY_BUF_BYTES: usize = 96;

/// Ends the escaped user key.
pub const TERMINATOR: [u8; 2] = [0x00, 0x01];
/// Replaces a zero byte of the user key.
const ESCAPED_ZERO: [u8; 2] = [0x00, 0xFF];

/// Why a data key is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// Not tag 0x03, or no db byte.
    #[error("not a user-data key")]
    NotUserData,
    /// A zero byte followed by neither 0xFF nor 0x01.
    #[error("bad escape at byte {at}")]
    BadEscape {
        /// Position of the zero byte.
        at: usize,
    },
    /// The key ends before `0x00 0x01`.
    #[error("no terminator")]
    NoTerminator,
}

/// A decoded user-data key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UserKey<'a> {
    /// The database.
    pub db: u8,
    /// The client's key.
    pub key: Vec<u8>,
    /// The sub-record; empty for the head record.
    pub sub: &'a [u8],
}

/// The key of the head record of `user_key`, for a lookup.
#[inline]
pub fn encode_buf(db: u8, user_key: &[u8]) -> KeyBuf {
    let (end, mut short) = (user_key.len() + 2, [0; KEY_BUF_BYTES]);
    if end + TERMINATOR.len() <= KEY_BUF_BYTES && !has_zero(user_key) {
        (short[0], short[1]) = (tag::USER, db);
        short[2..end].copy_from_slice(user_key);
        [short[end], short[end + 1]] = TERMINATOR;
        return KeyBuf::from_buf_and_len(short, end + TERMINATOR.len());
    }
    KeyBuf::from_slice(&encode(db, user_key))
}

/// For a short key, this is faster than the standard search, which first aligns its position.
#[inline]
fn has_zero(bytes: &[u8]) -> bool {
    let Some(last) = bytes.last_chunk() else { return bytes.iter().fold(false, |found, byte| found | (*byte == 0)) };
    // Subtracting 1 from each byte sets a clear high bit only if the word has a zero byte.
    let zeros = |word: &[u8; 8]| {
        let word = u64::from_ne_bytes(*word);
        word.wrapping_sub(0x0101_0101_0101_0101) & !word & 0x8080_8080_8080_8080
    };
    zeros(last) != 0 || bytes.as_chunks().0.iter().any(|word| zeros(word) != 0)
}

/// The key of the head record of `user_key`, for a write.
pub fn encode(db: u8, user_key: &[u8]) -> Bytes {
    let mut out = Vec::with_capacity(user_key.len() + 4);
    out.extend_from_slice(&[tag::USER, db]);
    escape(user_key, |piece| out.extend_from_slice(piece));
    out.extend_from_slice(&TERMINATOR);
    Bytes::from(out)
}

/// A lower bound for scans: the first possible data key at or after `user_prefix`, which is also a prefix of all keys that start with it.
pub fn encode_prefix(db: u8, user_prefix: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(user_prefix.len() + 2);
    out.extend_from_slice(&[tag::USER, db]);
    escape(user_prefix, |piece| out.extend_from_slice(piece));
    out
}

/// The key of the head record for the key whose name is this prefix, as made by [`encode_prefix`].
pub fn named_like(prefix: &[u8]) -> Bytes {
    [prefix, &TERMINATOR].concat().into()
}

fn escape(user_key: &[u8], mut emit: impl FnMut(&[u8])) {
    // True for nearly every key.
    if !user_key.contains(&0) {
        return emit(user_key);
    }
    let mut pieces = user_key.split(|byte| *byte == 0);
    if let Some(first) = pieces.next() {
        emit(first);
    }
    for piece in pieces {
        emit(&ESCAPED_ZERO);
        emit(piece);
    }
}

/// Decodes a user data key.
///
/// # Errors
/// If `data_key` is not one; see [`KeyError`].
pub fn decode(data_key: &[u8]) -> Result<UserKey<'_>, KeyError> {
    let (&[tag::USER, db], escaped) = data_key.split_first_chunk::<2>().ok_or(KeyError::NotUserData)? else {
        return Err(KeyError::NotUserData);
    };
    let mut key = Vec::with_capacity(escaped.len());
    let mut rest = escaped;
    loop {
        let zero = zero_in(rest)?;
        key.extend_from_slice(&rest[..zero]);
        match rest.get(zero + 1) {
            Some(0xFF) => key.push(0),
            Some(0x01) => return Ok(UserKey { db, key, sub: &rest[zero + 2..] }),
            Some(_) => return Err(KeyError::BadEscape { at: data_key.len() - rest.len() + zero }),
            None => return Err(KeyError::NoTerminator),
        }
        rest = &rest[zero + 2..];
    }
}

/// The position of the first zero byte.
fn zero_in(bytes: &[u8]) -> Result<usize, KeyError> {
    // The standard library looks at eight bytes at a time.
    CStr::from_bytes_until_nul(bytes).map(CStr::count_bytes).map_err(|_| KeyError::NoTerminator)
}

/// Whether this data key is of a head record, without decoding the user key.
///
/// # Errors
/// As [`decode`].
pub fn is_head(data_key: &[u8]) -> Result<bool, KeyError> {
    Ok(head(data_key)?.len() == data_key.len())
}

/// The data key of the head record that a record belongs to: a prefix of its own key.
///
/// # Errors
/// As [`decode`].
pub fn head(data_key: &[u8]) -> Result<&[u8], KeyError> {
    if data_key.len() < 2 || data_key[0] != tag::USER {
        return Err(KeyError::NotUserData);
    }
    let mut at = 2;
    loop {
        let zero = at + zero_in(&data_key[at..])?;
        match data_key.get(zero + 1) {
            Some(0xFF) => at = zero + 2,
            Some(0x01) => return Ok(&data_key[..zero + 2]),
            Some(_) => return Err(KeyError::BadEscape { at: zero }),
            None => return Err(KeyError::NoTerminator),
        }
    }
}

/// The key span of all data of a database.
pub fn db_span(db: u8) -> Range<Vec<u8>> {
    let start = vec![tag::USER, db];
    let end = prefix_successor(&start).expect("tag 0x03 has a successor");
    start..end
}

/// The databases whose spans overlap the span from `start` to `end`; none if it has no user data.
pub fn databases_in(start: &[u8], end: &[u8]) -> Option<RangeInclusive<u8>> {
    let first = match *start {
        [tag::USER, db, ..] => db,
        _ if *start <= [tag::USER][..] => 0,
        _ => return None,
    };
    let last = match *end {
        [tag::USER, db] => db.checked_sub(1)?,
        [tag::USER, db, ..] => db,
        _ if *end > [tag::USER][..] => u8::MAX,
        _ => return None,
    };
    (first <= last).then_some(first..=last)
}

/// The key span of all user data.
pub fn user_span() -> Range<Vec<u8>> {
    vec![tag::USER]..vec![tag::USER + 1]
}

/// The smallest byte string greater than everything that starts with `prefix`; none if `prefix` is empty or all 0xFF.
pub fn prefix_successor(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|byte| *byte != 0xFF)?;
    let mut out = prefix[..=last].to_vec();
    out[last] += 1;
    Some(out)
}

/// Whether a key belongs to user data.
#[inline]
pub fn is_users(key: &[u8]) -> bool {
    key.first() == Some(&tag::USER)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn the_bytes_are_as_documented() {
        assert_eq!(&encode(2, b"ab")[..], b"\x03\x02ab\x00\x01");
        assert_eq!(&encode(0, b"a\0b\0")[..], b"\x03\x00a\x00\xffb\x00\xff\x00\x01");
        assert_eq!(&encode(0, b"")[..], b"\x03\x00\x00\x01");
        assert_eq!(db_span(0xFF), vec![3, 0xFF]..vec![4]);
        assert_eq!(db_span(1), vec![3, 1]..vec![3, 2]);
    }

    #[test]
    fn a_span_names_the_databases_that_it_overlaps() {
        let bounds: [&[u8]; 10] =
            [&[], &[1, 9], &[3], &[3, 0], &[3, 3], &[3, 3, b'm'], &[3, 4], &[3, 255], &[3, 255, 1], &[4]];
        for (at, start) in bounds.into_iter().enumerate() {
            for &end in &bounds[at + 1..] {
                let overlaps = |db: &u8| db_span(*db).start[..] < *end && *start < db_span(*db).end[..];
                let found = databases_in(start, end).into_iter().flatten();
                assert!(found.eq((0..=u8::MAX).filter(overlaps)), "{start:?} to {end:?}");
            }
        }
    }

    #[test]
    fn what_no_encoder_wrote_is_refused() {
        assert_eq!(decode(b""), Err(KeyError::NotUserData));
        assert_eq!(decode(b"\x03"), Err(KeyError::NotUserData));
        assert_eq!(decode(b"\x01\x00a\x00\x01"), Err(KeyError::NotUserData));
        assert_eq!(decode(b"\x03\x00a"), Err(KeyError::NoTerminator));
        assert_eq!(decode(b"\x03\x00a\x00"), Err(KeyError::NoTerminator));
        assert_eq!(decode(b"\x03\x00ab\x00\x02"), Err(KeyError::BadEscape { at: 4 }));
        assert_eq!(decode(b"\x03\x00a\x00\xffb\x00\x00"), Err(KeyError::BadEscape { at: 6 }));
    }

    #[test]
    fn prefix_successors() {
        assert_eq!(prefix_successor(b"ab"), Some(b"ac".to_vec()));
        assert_eq!(prefix_successor(b"a\xff\xff"), Some(b"b".to_vec()));
        assert_eq!(prefix_successor(b"\xff\xff"), None);
        assert_eq!(prefix_successor(b""), None);
    }

    /// Keys that are likely to share prefixes and to contain the special bytes.
    fn user_key() -> impl Strategy<Value = Vec<u8>> {
        prop::collection::vec(prop_oneof![Just(0u8), Just(1), Just(0xFE), Just(0xFF), any::<u8>()], 0..6)
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::with_cases(2000) })]

        #[test]
        fn byte_order_is_user_order(a in user_key(), b in user_key(), sub in user_key()) {
            prop_assert_eq!(encode(1, &a).cmp(&encode(1, &b)), a.cmp(&b));
            // A sub-record sorts between its own head and the next key's.
            let mut sub_record = encode(1, &a).to_vec();
            sub_record.extend_from_slice(&sub);
            prop_assert_eq!(sub_record.as_slice() < &encode(1, &b)[..], a < b);
            prop_assert_eq!(encode_prefix(1, &a).as_slice() <= &encode(1, &b)[..], a <= b);
        }

        #[test]
        fn a_key_survives_the_round_trip(db in 0..=u8::MAX, key in user_key(), sub in user_key()) {
            let mut data_key = encode(db, &key).to_vec();
            prop_assert_eq!(&encode_buf(db, &key)[..], &data_key[..]);
            prop_assert_eq!(is_head(&data_key), Ok(true));
            data_key.extend_from_slice(&sub);
            prop_assert_eq!(decode(&data_key), Ok(UserKey { db, key: key.clone(), sub: &sub }));
            prop_assert_eq!(is_head(&data_key), Ok(sub.is_empty()));
            prop_assert_eq!(head(&data_key), Ok(&encode(db, &key)[..]));
            prop_assert!(db_span(db).contains(&data_key) && user_span().contains(&data_key));
        }
    }
}
