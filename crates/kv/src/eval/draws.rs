//! Random numbers for commands, and the counts of the commands that draw members.

use std::hash::BuildHasher;

use bytes::Bytes;
use siphasher::sip::SipHasher13;

use crate::eval::errors;
use crate::eval::evaluation::Evaluation;
use crate::eval::number::parse_i64;
use crate::eval::stop::Stop;

/// A random number below `bound`.
pub(crate) fn below(evaluation: &mut Evaluation<'_>, bound: u64) -> u64 {
    // The upper half of the product: as uniform as 64 bits allow.
    ((u128::from(evaluation.context.cursors.draw()) * u128::from(bound)) >> 64) as u64
}

/// A hasher for a table of names, keyed so that clients cannot choose names that collide.
pub(crate) fn keyed_hasher(evaluation: &mut Evaluation<'_>) -> KeyedHasher {
    KeyedHasher(SipHasher13::new_with_keys(evaluation.context.cursors.draw(), 0))
}

/// See [`keyed_hasher`].
pub(crate) struct KeyedHasher(SipHasher13);

impl BuildHasher for KeyedHasher {
    type Hasher = SipHasher13;

    fn build_hasher(&self) -> SipHasher13 {
        self.0
    }
}

/// Parses the count of HRANDFIELD and similar commands.
pub(crate) fn parse_count(text: &[u8]) -> Result<i64, Stop> {
    match parse_i64(text) {
        None => Err(Stop::error(errors::NOT_AN_INTEGER)),
        Some(i64::MIN) => Err(Stop::error(errors::COUNT_OUT_OF_RANGE)),
        Some(count) => Ok(count),
    }
}

/// Such a count, and whether `word` follows it, which asks for values or scores too.
pub(crate) fn parse_count_with(text: &[u8], options: &[Bytes], word: &[u8]) -> Result<(i64, bool), Stop> {
    let count = parse_count(text)?;
    match options {
        [] => Ok((count, false)),
        [option] if option.eq_ignore_ascii_case(word) && count.abs() <= i64::MAX / 2 => Ok((count, true)),
        [option] if option.eq_ignore_ascii_case(word) => Err(Stop::error("ERR value is out of range")),
        _ => Err(Stop::error(errors::SYNTAX)),
    }
}
