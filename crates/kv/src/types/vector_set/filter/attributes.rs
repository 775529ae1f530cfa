//! Finds members in the attributes of an element, without allocating.
//!
//! Attributes need not be valid JSON. As in Redis, earlier members are skipped with few checks, and later ones are not read.

use super::value::{NUMBER_BYTES_MAX, Text, Value, decimal, is_space, skip_spaces, take_quoted, take_while};

/// The value of the first member with this name. None if that is an object, or an array with an object in it.
pub(super) fn member<'a>(attributes: &'a [u8], name: &[u8]) -> Option<Value<'a>> {
    let (_, mut rest) = members(attributes).find(|(own, _)| *own == name)?;
    value(&mut rest)
}

/// The name of each member that a selector can reach, with the attributes from its value on.
pub(super) fn members(mut attributes: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    let mut is_first = true;
    std::iter::from_fn(move || {
        let rest = &mut attributes;
        if std::mem::take(&mut is_first) {
            take_byte(rest, b'{')?;
        } else {
            skip_value(rest)?;
            take_byte(rest, b',')?;
        }
        let name = if skip_spaces(rest)? == b'"' { take_quoted(rest)? } else { return None };
        take_byte(rest, b':')?;
        Some((name, *rest))
    })
}

/// The items of a [`Value::Array`].
pub(super) fn items(mut array: &[u8]) -> impl Iterator<Item = Value<'_>> {
    std::iter::from_fn(move || {
        take_byte(&mut array, b'[').or_else(|| take_byte(&mut array, b','))?;
        value(&mut array)
    })
}

/// Reads the next byte behind any spaces, if it is the expected one.
fn take_byte(rest: &mut &[u8], expected: u8) -> Option<()> {
    (skip_spaces(rest)? == expected).then(|| *rest = &rest[1..])
}

/// Reads a value. None if it is invalid, or is or contains an object.
pub(super) fn value<'a>(rest: &mut &'a [u8]) -> Option<Value<'a>> {
    if skip_spaces(rest)? != b'[' {
        return scalar(rest);
    }
    let (array, mut depth) = (Value::Array(rest), 0_usize);
    loop {
        if take_byte(rest, b'[').is_none() {
            scalar(rest)?;
        } else {
            depth += 1;
            if skip_spaces(rest)? != b']' {
                continue;
            }
        }
        while take_byte(rest, b']').is_some() {
            depth -= 1;
            if depth == 0 {
                return Some(array);
            }
        }
        take_byte(rest, b',')?;
    }
}

fn scalar<'a>(rest: &mut &'a [u8]) -> Option<Value<'a>> {
    match rest.first()? {
        b'"' => take_quoted(rest).map(|raw| Value::Text(Text { raw, has_escapes: raw.contains(&b'\\') })),
        b'0'..=b'9' | b'-' | b'+' => {
            let text = take_while(rest, is_in_number);
            if text.len() <= NUMBER_BYTES_MAX { decimal(text).map(Value::Number) } else { None }
        }
        _ => match take_while(rest, |byte| !is_space(byte) && !b",]}".contains(&byte)) {
            b"true" => Some(Value::Number(1.0)),
            b"false" => Some(Value::Number(0.0)),
            b"null" => Some(Value::Null),
            _ => None,
        },
    }
}

fn is_in_number(byte: u8) -> bool {
    matches!(byte, b'0'..=b'9' | b'-' | b'+' | b'.' | b'e' | b'E')
}

fn skip_value(rest: &mut &[u8]) -> Option<()> {
    match skip_spaces(rest)? {
        b'"' => take_quoted(rest).map(drop),
        b'[' => skip_nested(rest, b'[', b']'),
        b'{' => skip_nested(rest, b'{', b'}'),
        b't' | b'f' | b'n' => scalar(rest).map(drop),
        _ => (!take_while(rest, is_in_number).is_empty()).then_some(()),
    }
}

/// Counts only the brackets of one kind.
fn skip_nested(rest: &mut &[u8], open: u8, close: u8) -> Option<()> {
    let mut depth = 0_usize;
    loop {
        *rest = &rest[memchr::memchr3(b'"', open, close, rest)?..];
        if rest[0] == b'"' {
            take_quoted(rest)?;
        } else if *rest.split_off_first()? == open {
            depth += 1;
        } else if depth == 1 {
            return Some(());
        } else {
            depth -= 1;
        }
    }
}
