//! The string functions of expressions. As in Redis, offsets and lengths count bytes, not characters.

use bytes::Bytes;
use memchr::memmem::Finder;

use super::Value;
use super::functions::Call;
use crate::error::{Error, refuse};

/// Applies `convert` to the call's first argument. Returns null if that is not a string.
pub(super) fn map_text_argument(call: &Call<'_>, convert: fn(&[u8]) -> Vec<u8>) -> Value {
    call.values[0].as_text().map_or(Value::Null, |text| Value::Text(convert(text).into()))
}

/// `contains(text, part)`: the number of occurrences of `part` in `text`, including overlapping ones.
pub(super) fn count_occurrences(call: &Call<'_>) -> Result<Value, Error> {
    let (mut text, part) = (call.text_argument(0)?, call.text_argument(1)?);
    if part.is_empty() {
        return Ok((text.len() + 1).into());
    }
    let finder = Finder::new(part);
    let mut count = 0;
    while let Some(at) = finder.find(text) {
        call.budget.spend(20 + part.len())?;
        count += 1;
        text = &text[at + 1..];
    }
    Ok(Value::from(count))
}

/// `substr(text, offset, length)`. A negative offset counts from the end. A negative length leaves out that many bytes
/// at the end.
pub(super) fn substring(call: &Call<'_>) -> Result<Value, Error> {
    fn split_at_signed_offset(text: &[u8], at: i64) -> Option<(&[u8], &[u8])> {
        let at = usize::try_from(if at < 0 { at + text.len() as i64 } else { at }).ok()?;
        Some(text.split_at(at.min(text.len())))
    }
    let (text, offset, len) = (call.text_argument(0)?, call.integer_argument(1)?, call.integer_argument(2)?);
    let (_, rest) = split_at_signed_offset(text, offset).unwrap_or_default();
    let (part, _) = split_at_signed_offset(rest, len).unwrap_or_default();
    Ok(Value::from_text(part))
}

pub(super) fn format(call: &Call<'_>) -> Result<Value, Error> {
    let mut pattern = call.text_argument(0)?.iter();
    let mut values = call.values[1..].iter();
    call.budget.hold(call.values.iter().map(Value::bytes_len).sum())?;
    call.budget.spend(100 * call.values.len())?;
    let mut text = Vec::new();
    while let Some(&byte) = pattern.next() {
        if byte != b'%' {
            text.push(byte);
            continue;
        }
        match pattern.next() {
            None => return refuse("Bad format string!"),
            Some(b'%') => text.push(b'%'),
            Some(specifier) => match values.next().map(Value::underlying_value) {
                None => return refuse("Not enough arguments for format"),
                Some(_) if *specifier != b's' => return refuse("Unknown format specifier passed"),
                Some(Value::Null) => text.extend_from_slice(b"(null)"),
                Some(value) => text.extend_from_slice(&value.to_text()),
            },
        }
    }
    Ok(Value::Text(Bytes::from(text.into_boxed_slice())))
}

/// `split(text, separators, strip)`: splits at any separator byte, trims the `strip` bytes from each piece, and drops empty pieces.
pub(super) fn split(call: &Call<'_>) -> Result<Value, Error> {
    let text = call.text_argument(0)?;
    let (is_separator, is_stripped) =
        (byte_set_predicate(call.text_argument_or(1, ",")?), byte_set_predicate(call.text_argument_or(2, " ")?));
    let mut pieces = Vec::new();
    for piece in text.split(is_separator) {
        let is_kept = |byte| !is_stripped(byte);
        if let Some((first, last)) = piece.iter().position(is_kept).zip(piece.iter().rposition(is_kept)) {
            pieces.push(Value::from_text(&piece[first..=last]).charge_to_budget(call.budget)?);
        }
    }
    Ok(Value::List(pieces))
}

/// A constant-time membership test for a set of bytes.
fn byte_set_predicate(bytes: &[u8]) -> impl Fn(&u8) -> bool {
    let mut table = [false; 256];
    for &byte in bytes {
        table[usize::from(byte)] = true;
    }
    move |&byte| table[usize::from(byte)]
}
