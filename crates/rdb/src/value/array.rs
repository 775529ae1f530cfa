//! The arrays of Redis 8.8: their format, and [`ArrayReader`].
//!
//! ```text
//! 28 | n | (0, or 1 | index of the last insertion) | (index | value) ...
//!
//! value    0 | string, 1 | i64 LE, 2 | f64 LE, or 3 | string of up to 7 bytes
//! ```
//!
//! [`Element`](super::Element) is closed to new variants, so files and payloads pass over an array as over a module's value, which they
//! name [`ModuleName::ARRAY`]. [`ArrayReader`] decodes the bytes that they keep.

use crate::codec::{Input, Stop, Text};
use crate::error::{ModuleName, RdbError};
use crate::integer::Decimal;
use crate::score::ScoreText;

pub(crate) const TYPE: u8 = 28;
pub(crate) const VERSION: u16 = 14;

/// Redis keeps a value within a pointer if it can, and needs two bits to tell what is there.
pub(crate) const TAG_BITS: u32 = 2;
const TAG_MASK: u64 = (1 << TAG_BITS) - 1;
pub(crate) const SHORT_STRING_BYTES_MAX: usize = 7;

/// What precedes the elements of an array.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ArrayHeader {
    /// The number of elements.
    pub count: u64,
    /// The index that ARINSERT writes next. `u64::MAX` is behind the last index.
    pub cursor: u64,
}

/// A part of an array.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ArrayPart<'a> {
    /// The first part.
    Header(ArrayHeader),
    /// Servers write the elements in order. The reader does not check that, and a later element replaces one with the same index.
    Element {
        /// Below `u64::MAX`.
        index: u64,
        /// The value as clients see it.
        value: &'a [u8],
    },
}

/// A value as it stands in the bytes.
enum Encoded<'a> {
    String { text: Text<'a>, bytes_max: usize },
    Integer(i64),
    Float(f64),
}

fn read_index(input: &mut Input<'_>) -> Result<u64, Stop> {
    match input.length()? {
        u64::MAX => Err(RdbError::Malformed("an index beyond the end of an array").into()),
        index => Ok(index),
    }
}

fn read_header(input: &mut Input<'_>) -> Result<ArrayHeader, Stop> {
    let count = input.length()?;
    let cursor = match input.length()? {
        0 => 0,
        1 => read_index(input)? + 1,
        _ => return Err(RdbError::Malformed("the cursor of an array in no known form").into()),
    };
    Ok(ArrayHeader { count, cursor })
}

fn read_element<'a>(input: &mut Input<'a>) -> Result<(u64, Encoded<'a>), Stop> {
    let index = read_index(input)?;
    let value = match input.length()? {
        0 => Encoded::String { text: input.string()?, bytes_max: usize::MAX },
        1 => Encoded::Integer(i64::from_le_bytes(input.array()?)),
        2 => Encoded::Float(f64::from_bits(u64::from_le_bytes(input.array()?) & !TAG_MASK)),
        3 => Encoded::String { text: input.string()?, bytes_max: SHORT_STRING_BYTES_MAX },
        _ => return Err(RdbError::Malformed("an element of an array in no known form").into()),
    };
    Ok((index, value))
}

/// The value that a double stands for in an array, in two parts. A whole number ends in `.0`.
pub fn array_float_text(float: f64) -> (ScoreText, &'static [u8]) {
    let digits = ScoreText::new(float);
    (digits, if digits.iter().all(|byte| matches!(byte, b'-' | b'0'..=b'9')) { b".0" } else { b"" })
}

/// The double as which Redis keeps this value of an array, if it does. The double must print as the same text, without an exponent.
pub fn array_float(value: &[u8]) -> Option<f64> {
    if value.len() > 32 || !value.iter().all(|byte| matches!(byte, b'-' | b'.' | b'0'..=b'9')) {
        return None;
    }
    let float = str::from_utf8(value).ok()?.parse().ok().filter(|float: &f64| float.to_bits() & TAG_MASK == 0)?;
    let (digits, suffix) = array_float_text(float);
    (value.strip_suffix(suffix)? == &digits[..]).then_some(float)
}

/// Passes over an array, behind its type.
#[derive(Debug, Default)]
pub(super) struct ArraySkipper {
    /// Elements that are still to be read; none before their number is.
    left: Option<u64>,
    is_over: bool,
}

impl ArraySkipper {
    /// The name of the type, when all is passed over; then none.
    pub(super) fn poll(&mut self, input: &mut Input<'_>) -> Result<Option<ModuleName>, Stop> {
        loop {
            let mut ahead = *input;
            let left = match self.left {
                None => read_header(&mut ahead)?.count,
                Some(0) => return Ok((!std::mem::replace(&mut self.is_over, true)).then_some(ModuleName::ARRAY)),
                Some(left) => read_element(&mut ahead).map(|_| left - 1)?,
            };
            (*input, self.left) = (ahead, Some(left));
        }
    }
}

/// Reads an array, type first, from bytes that may come in pieces.
///
/// ```
/// use dstore_rdb::{ArrayHeader, ArrayPart, ArrayReader, ArrayWriter};
///
/// let header = ArrayHeader { count: 1, cursor: 0 };
/// let mut writer = ArrayWriter::new(header);
/// writer.push(1000, b"1.5");
/// let payload = writer.finish();
///
/// let (mut reader, mut rest) = (ArrayReader::new(1 << 20), &payload[..]);
/// assert_eq!(reader.next(&mut rest), Ok(Some(ArrayPart::Header(header))));
/// assert_eq!(reader.next(&mut rest), Ok(Some(ArrayPart::Element { index: 1000, value: b"1.5" })));
/// assert!(reader.is_complete());
/// ```
#[derive(Debug)]
pub struct ArrayReader {
    string_bytes_max: usize,
    /// Elements that are still to be read; none before their number is.
    left: Option<u64>,
    scratch: Vec<u8>,
}

impl ArrayReader {
    /// Whether a value of Redis that begins with these bytes is an array.
    pub fn recognizes(start: &[u8]) -> bool {
        start.first() == Some(&TYPE)
    }

    /// A reader that takes values of so many bytes.
    pub fn new(string_bytes_max: usize) -> ArrayReader {
        ArrayReader { string_bytes_max, left: None, scratch: Vec::new() }
    }

    /// Whether the last element has been read.
    pub fn is_complete(&self) -> bool {
        self.left == Some(0)
    }

    /// Takes the next part from the front of `bytes`. None if they do not have all of it, or if the array is complete.
    ///
    /// # Errors
    /// If the bytes are no array, or a value is too long.
    pub fn next<'a, 'b: 'a>(&'a mut self, bytes: &mut &'b [u8]) -> Result<Option<ArrayPart<'a>>, RdbError> {
        let mut input = Input { bytes, string_bytes_max: self.string_bytes_max };
        match self.poll(&mut input) {
            Ok(part) => {
                *bytes = input.bytes;
                Ok(part)
            }
            Err(Stop::More) => Ok(None),
            Err(Stop::Bad(error)) => Err(error),
        }
    }

    fn poll<'a, 'b: 'a>(&'a mut self, input: &mut Input<'b>) -> Result<Option<ArrayPart<'a>>, Stop> {
        let Some(left) = &mut self.left else {
            if input.byte()? != TYPE {
                return Err(RdbError::Malformed("a value that is no array").into());
            }
            let header = read_header(input)?;
            self.left = Some(header.count);
            return Ok(Some(ArrayPart::Header(header)));
        };
        if *left == 0 {
            return Ok(None);
        }
        let (index, value) = read_element(input)?;
        *left -= 1;
        self.scratch.clear();
        match value {
            Encoded::Integer(integer) => self.scratch.extend_from_slice(&Decimal::new(integer)),
            Encoded::Float(float) => {
                let (digits, suffix) = array_float_text(float);
                self.scratch.extend(digits.iter().chain(suffix));
            }
            Encoded::String { text: Text::Plain(value), bytes_max } if value.len() <= bytes_max => {
                return Ok(Some(ArrayPart::Element { index, value }));
            }
            Encoded::String { text, bytes_max } => {
                if let Text::Integer(integer) = text {
                    self.scratch.extend_from_slice(&Decimal::new(integer.into()));
                } else {
                    text.unpack(&mut self.scratch)?;
                }
                if matches!(text, Text::Plain(_)) || self.scratch.len() > bytes_max {
                    return Err(RdbError::Malformed("a long string in place of a short one").into());
                }
            }
        }
        Ok(Some(ArrayPart::Element { index, value: &self.scratch }))
    }
}
