//! Random numbers for commands, and the counts of the commands that draw members.

use bytes::Bytes;

use crate::eval::errors;
use crate::eval::evaluation::Evaluation;
use crate::eval::number::parse_i64;
use crate::eval::stop::Stop;

/// A random number below `bound`.
pub(crate) fn below(evaluation: &mut Evaluation<'_>, bound: u64) -> u64 {
    // The upper half of the product: as uniform as 64 bits allow.
    ((u128::from(evaluation.context.cursors.draw()) * u128::from(bound)) >> 64) as u64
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
