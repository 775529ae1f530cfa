//! What SCAN, HSCAN, SSCAN and ZSCAN have in common: their cursor, options and pattern.

use bytes::Bytes;
use dstore_call::{ArgumentReader, Limits};
use dstore_resp::{CommandId, glob_matches};
use dstore_storage::layout::head::Kind;

use crate::eval::arguments::OptionValues;
use crate::eval::errors;
use crate::eval::evaluation::Evaluation;
use crate::eval::number::parse_i64;
use crate::eval::own_error::OwnError;
use crate::eval::stop::Stop;

/// The options of SCAN, HSCAN and similar commands.
pub(crate) struct ScanOptions<'a> {
    pub(crate) pattern: &'a [u8],
    /// How many keys or members to visit.
    pub(crate) count: u64,
    /// NOVALUES of HSCAN, NOSCORES of ZSCAN.
    pub(crate) without_values: bool,
    /// Only keys of this type; `Some(None)` is a type that no key has.
    pub(crate) kind: Option<Option<Kind>>,
}

impl<'a> ScanOptions<'a> {
    pub(crate) fn parse(id: CommandId, args: &'a [Bytes]) -> Result<ScanOptions<'a>, Stop> {
        let mut options = ScanOptions { pattern: b"*", count: 10, without_values: false, kind: None };
        let mut rest = ArgumentReader::new(args);
        while let Some(option) = rest.next() {
            let option = option.to_ascii_uppercase();
            if option == b"NOVALUES" && id != CommandId::HScan {
                return Err(Stop::error(errors::NOVALUES));
            }
            if option == b"NOVALUES" || (option == b"NOSCORES" && id == CommandId::ZScan) {
                options.without_values = true;
                continue;
            }
            let value = rest.value()?;
            match option.as_slice() {
                b"MATCH" => options.pattern = value,
                b"COUNT" => {
                    let count = parse_i64(value).ok_or_else(|| Stop::error(errors::NOT_AN_INTEGER))?;
                    options.count = u64::try_from(count)
                        .ok()
                        .filter(|count| *count > 0)
                        .ok_or_else(|| Stop::error(errors::SYNTAX))?;
                }
                b"TYPE" if id == CommandId::Scan => {
                    let known =
                        Kind::ALL.iter().copied().find(|kind| value.eq_ignore_ascii_case(kind.name().as_bytes()));
                    options.kind = Some(known);
                }
                _ => return Err(Stop::error(errors::SYNTAX)),
            }
        }
        Ok(options)
    }
}

/// Parses a cursor as Redis 7.0 does, with C's `strtoul`: a sign is allowed, negative numbers wrap around, an empty text is
/// 0, and a NUL ends the text. Spaces may stand before it.
pub(crate) fn parse_cursor(text: &[u8]) -> Option<u64> {
    let text = text.split(|byte| *byte == 0).next().unwrap_or(text);
    if text.is_empty() {
        return Some(0);
    }
    let (negative, digits) = match text.trim_ascii_start() {
        [b'-', digits @ ..] => (true, digits),
        [b'+', digits @ ..] => (false, digits),
        digits => (false, digits),
    };
    if digits.is_empty() {
        return None;
    }
    let mut cursor: u64 = 0;
    for digit in digits {
        let value = digit.is_ascii_digit().then(|| u64::from(digit - b'0'))?;
        cursor = cursor.checked_mul(10)?.checked_add(value)?;
    }
    Some(if negative { cursor.wrapping_neg() } else { cursor })
}

pub(crate) fn check_pattern(limits: &Limits, pattern: &[u8]) -> Result<(), Stop> {
    if pattern.len() > limits.pattern_bytes_max {
        return Err(Stop::from(OwnError::PatternSize));
    }
    Ok(())
}

/// In Redis a single star means all keys, including the empty one, which it would not match as a pattern.
pub(crate) fn pattern_matches(evaluation: &Evaluation<'_>, pattern: &[u8], user_key: &[u8]) -> Result<bool, Stop> {
    if pattern == b"*" {
        return Ok(true);
    }
    // The maximum number of steps for matching.
    evaluation.spend(pattern.len() * user_key.len())?;
    Ok(glob_matches(pattern, user_key))
}
