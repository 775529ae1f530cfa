//! [`Value`]: what operators work on, how its types convert, and the spellings that expressions and attributes share.

use std::borrow::Cow;
use std::cell::LazyCell;

use crate::eval::extended::Extended;

/// A longer text is not a number.
pub(super) const NUMBER_BYTES_MAX: usize = 255;

/// A constant in an expression.
pub(super) enum Literal {
    Null,
    Number(f64),
    Text(Box<[u8]>),
    /// Of numbers and texts.
    Tuple(Box<[Literal]>),
}

/// It borrows from the expression or from the attributes. Booleans are the numbers 0 and 1.
#[derive(Clone, Copy)]
pub(super) enum Value<'a> {
    Null,
    Number(f64),
    Text(Text<'a>),
    Tuple(&'a [Literal]),
    /// Attributes, from the bracket that opens a valid array.
    Array(&'a [u8]),
}

/// The bytes between two quotes.
#[derive(Clone, Copy)]
pub(super) struct Text<'a> {
    pub(super) raw: &'a [u8],
    pub(super) has_escapes: bool,
}

impl Literal {
    pub(super) fn value(&self) -> Value<'_> {
        match self {
            Literal::Null => Value::Null,
            Literal::Number(number) => Value::Number(*number),
            Literal::Text(raw) => Value::Text(Text { raw, has_escapes: false }),
            Literal::Tuple(items) => Value::Tuple(items),
        }
    }
}

impl Value<'_> {
    pub(super) fn is_true(self) -> bool {
        match self {
            Value::Null => false,
            Value::Number(number) => number != 0.0,
            Value::Text(text) => !text.raw.is_empty(),
            Value::Tuple(_) | Value::Array(_) => true,
        }
    }

    /// Whatever does not spell a number is 0.
    pub(super) fn number(self) -> f64 {
        match self {
            Value::Number(number) => number,
            Value::Text(text) => c_number(&text.bytes()).unwrap_or(0.0),
            Value::Null | Value::Tuple(_) | Value::Array(_) => 0.0,
        }
    }

    /// Whether it equals one of `others`. Two texts are compared by their bytes, null equals only null, and all else is compared as numbers.
    pub(super) fn is_among<'b>(self, others: impl IntoIterator<Item = Value<'b>>) -> bool {
        let bytes = if let Value::Text(text) = self { text.bytes() } else { Cow::default() };
        let number = LazyCell::new(|| self.number());
        others.into_iter().any(|other| match (self, other) {
            (Value::Text(_), Value::Text(other)) => bytes == other.bytes(),
            (Value::Null, Value::Null) => true,
            (Value::Null, _) | (_, Value::Null) => false,
            _ => *number == other.number(),
        })
    }
}

impl<'a> Text<'a> {
    /// Redis knows three escapes. Before any other byte it drops the backslash, so `\u00e9` is `u00e9`.
    pub(super) fn bytes(self) -> Cow<'a, [u8]> {
        if !self.has_escapes {
            return Cow::Borrowed(self.raw);
        }
        let mut raw = self.raw.iter().copied();
        let next = || match raw.next()? {
            b'\\' => raw.next().map(|escaped| match escaped {
                b'n' => b'\n',
                b'r' => b'\r',
                b't' => b'\t',
                other => other,
            }),
            plain => Some(plain),
        };
        std::iter::from_fn(next).collect()
    }
}

/// The number that C's `strtod` reads, if it reads the whole text.
fn c_number(text: &[u8]) -> Option<f64> {
    if text.len() > NUMBER_BYTES_MAX {
        return None;
    }
    let mut text = before_nul(text);
    let has_sign = matches!(skip_spaces(&mut text)?, b'+' | b'-');
    match &text[usize::from(has_sign)..] {
        [b'0', b'x' | b'X', ..] => Extended::parse(text).map(Extended::to_f64),
        [b'n' | b'N', b'a' | b'A', b'n' | b'N', b'(', tag @ .., b')'] => {
            tag.iter().all(|byte| byte.is_ascii_alphanumeric() || *byte == b'_').then_some(f64::NAN)
        }
        _ => decimal(text),
    }
}

pub(super) fn decimal(text: &[u8]) -> Option<f64> {
    str::from_utf8(text).ok()?.parse().ok()
}

/// The text as C sees it.
pub(super) fn before_nul(text: &[u8]) -> &[u8] {
    &text[..memchr::memchr(0, text).unwrap_or(text.len())]
}

pub(super) fn is_space(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t'..=b'\r')
}

/// Returns the next byte, which stays unread.
pub(super) fn skip_spaces(rest: &mut &[u8]) -> Option<u8> {
    take_while(rest, is_space);
    rest.first().copied()
}

pub(super) fn take_while<'a>(rest: &mut &'a [u8], accepts: impl Fn(u8) -> bool) -> &'a [u8] {
    let (taken, behind) = rest.split_at(rest.iter().position(|byte| !accepts(*byte)).unwrap_or(rest.len()));
    *rest = behind;
    taken
}

/// Reads from a quote to the next one of its kind that no backslash escapes, or else to the end. Returns the bytes between the two.
pub(super) fn take_quoted<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (quote, text) = std::mem::take(rest).split_first()?;
    let mut end = 0;
    loop {
        end += memchr::memchr2(*quote, b'\\', text.get(end..)?)?;
        if text[end] == *quote {
            *rest = &text[end + 1..];
            return Some(&text[..end]);
        }
        end += 2;
    }
}
