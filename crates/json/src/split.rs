//! Takes [compact](crate::Compact) text apart, one level at a time, without parsing or copying it.
//!
//! On any other text the results mean nothing, but nothing panics.

use crate::value::Type;

/// A search looks at so many words of eight bytes itself. Most strings end before a call of `memchr` would pay.
const NEAR_WORDS: usize = 4;
/// Commas are counted in blocks of this size, which the compiler vectorizes.
const BLOCK_BYTES: usize = 64;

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
    values(inside(array))
}

/// The values of a *list*: consecutive elements of an array, with the commas between them.
pub fn values(mut list: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || take_value(&mut list))
}

/// The number of values in a list.
pub fn value_count(list: &[u8]) -> usize {
    if is_flat(list) { memchr::memchr_iter(b',', list).count() + 1 } else { values(list).count() }
}

/// Where a value begins in a list. `index` is below the number of values.
pub fn value_offset(list: &[u8], mut index: usize) -> usize {
    let mut offset = 0;
    if index > 0 && is_flat(list) {
        for block in list.as_chunks::<BLOCK_BYTES>().0 {
            let commas = usize::from(block.iter().fold(0_u8, |sum, byte| sum.wrapping_add(u8::from(*byte == b','))));
            if commas >= index {
                break;
            }
            index -= commas;
            offset += BLOCK_BYTES;
        }
        return memchr::memchr_iter(b',', &list[offset..]).nth(index - 1).map_or(list.len(), |at| offset + at + 1);
    }
    values(list).take(index).map(|value| value.len() + 1).sum::<usize>().min(list.len())
}

/// Whether a list has values, and each of its commas stands between two of them.
fn is_flat(list: &[u8]) -> bool {
    !list.is_empty() && memchr::memchr3(b'"', b'[', b'{', list).is_none()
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
#[inline]
fn take_value<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let end = match *rest.first()? {
        b'"' => closing_quote(rest, 1)? + 1,
        b'[' => closing_bracket(rest, b'[', b']')? + 1,
        b'{' => closing_bracket(rest, b'{', b'}')? + 1,
        _ => rest.iter().position(|byte| *byte == b',').unwrap_or(rest.len()),
    };
    let value = rest.split_off(..end).filter(|value| !value.is_empty());
    rest.split_off_first();
    value
}

/// Brackets of the other kind come in pairs, so they need no counting.
fn closing_bracket(text: &[u8], open: u8, close: u8) -> Option<usize> {
    let (mut at, mut depth) = (0, 1_usize);
    while depth > 0 {
        at = find(text, at + 1, [b'"', open, close])?;
        match text[at] {
            b'"' => at = closing_quote(text, at + 1)?,
            bracket if bracket == open => depth += 1,
            _ => depth -= 1,
        }
    }
    Some(at)
}

#[inline]
fn closing_quote(text: &[u8], mut at: usize) -> Option<usize> {
    loop {
        at = find(text, at, *b"\"\\\\")?;
        if text[at] == b'"' {
            return Some(at);
        }
        at += 2;
    }
}

/// The next of three bytes, from `at` on.
#[inline(always)]
fn find(text: &[u8], mut at: usize, [one, two, three]: [u8; 3]) -> Option<usize> {
    const ONES: u64 = u64::from_le_bytes([1; 8]);
    for _ in 0..NEAR_WORDS {
        let rest = text.get(at..)?;
        let Some(word) = rest.first_chunk().copied().map(u64::from_le_bytes) else {
            return rest.iter().position(|&byte| byte == one || byte == two || byte == three).map(|found| at + found);
        };
        // The subtraction sets the high bit of the first zero byte, and of no byte before it.
        let matches = |byte: u8| {
            let difference = word ^ (ONES * u64::from(byte));
            difference.wrapping_sub(ONES) & !difference & (ONES << 7)
        };
        let found = matches(one) | matches(two) | matches(three);
        if found != 0 {
            return Some(at + found.trailing_zeros() as usize / 8);
        }
        at += 8;
    }
    memchr::memchr3(one, two, three, text.get(at..)?).map(|found| at + found)
}
