//! Takes [compact](crate::Compact) text apart, one level at a time, without parsing or copying it.
//!
//! On any other text the results mean nothing, but nothing panics.

use crate::value::Type;

/// The type of the value.
pub fn type_of(text: &[u8]) -> Type {
    match text.first() {
        Some(b'[') => Type::Array,
        Some(b'{') => Type::Object,
        Some(b'"') => Type::String,
        Some(b't' | b'f') => Type::Bool,
        Some(b'n') => Type::Null,
        _ => Type::Number,
    }
}

/// The text between the quotes or brackets.
pub fn inside(text: &[u8]) -> &[u8] {
    if let [_, inside @ .., _] = text { inside } else { &[] }
}

/// The elements of an array.
pub fn elements(array: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut rest = inside(array);
    std::iter::from_fn(move || take_value(&mut rest))
}

/// The names and values of an object. A name has its escapes, but no quotes.
pub fn members(object: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    let mut rest = inside(object);
    std::iter::from_fn(move || Some((inside(take_value(&mut rest)?), take_value(&mut rest)?)))
}

/// Cuts the inside of a string into pieces of `bytes` bytes. A piece is up to five bytes longer, to complete a letter or an escape.
pub fn pieces(mut rest: &[u8], bytes: usize) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let mut end = escapes(rest, bytes).last().map_or(0, |escape| escape.end).max(bytes).max(1);
        while rest.get(end).is_some_and(|byte| byte & 0xC0 == 0x80) {
            end += 1;
        }
        rest.split_off(..end.min(rest.len())).filter(|piece| !piece.is_empty())
    })
}

/// The number of bytes that the inside of a string stands for. Only ASCII is ever escaped.
pub fn unescaped_len(inside: &[u8]) -> usize {
    inside.len().saturating_sub(escapes(inside, inside.len()).map(|escape| escape.len() - 1).sum())
}

/// Whether a name at any depth has an escape.
pub fn has_escaped_name(mut text: &[u8]) -> bool {
    while let Some(end) = memchr::memchr(b'\\', text).and_then(|escape| closing_quote(text, escape)) {
        text = &text[end + 1..];
        if text.first() == Some(&b':') {
            return true;
        }
    }
    false
}

/// The escapes that begin before `end`.
fn escapes(text: &[u8], end: usize) -> impl Iterator<Item = std::ops::Range<usize>> {
    let mut at = 0;
    std::iter::from_fn(move || {
        let start = at + memchr::memchr(b'\\', text.get(at..end.min(text.len()))?)?;
        at = start + if text.get(start + 1) == Some(&b'u') { 6 } else { 2 };
        Some(start..at)
    })
}

/// Takes a value or a name, and the comma or colon behind it.
fn take_value<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (mut at, mut depth) = (0, 0_isize);
    while let Some(byte) = rest.get(at) {
        match byte {
            b'"' => at = closing_quote(rest, at + 1)?,
            b'[' | b'{' => depth += 1,
            b']' | b'}' => depth -= 1,
            b',' | b':' if depth == 0 => break,
            _ => {}
        }
        at += 1;
    }
    let value = rest.split_off(..at).filter(|value| !value.is_empty());
    rest.split_off_first();
    value
}

fn closing_quote(text: &[u8], mut at: usize) -> Option<usize> {
    loop {
        at += memchr::memchr2(b'"', b'\\', text.get(at..)?)?;
        if text[at] == b'"' {
            return Some(at);
        }
        at += 2;
    }
}
