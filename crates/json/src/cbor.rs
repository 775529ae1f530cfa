//! From CBOR (RFC 8949) to compact text. Redis 8.8 stores documents so.
//!
//! Only the forms that the `ijson` crate writes are read: lengths are definite, names are strings, and the only tags are those of
//! little-endian arrays of numbers (RFC 8746).

use crate::budget::Budget;
use crate::error::{Error, utf8};
use crate::number::Number;
use crate::precision::Precision;
use crate::print::print_string;
use crate::value::{DEPTH_MAX, Value};

// The major types.
const UNSIGNED: u8 = 0;
const NEGATIVE: u8 = 1;
const BYTES: u8 = 2;
const TEXT: u8 = 3;
const ARRAY: u8 = 4;
const MAP: u8 = 5;
const TAG: u8 = 6;
const SIMPLE: u8 = 7;

/// The work to print an item.
const ITEM_WORK: usize = 100;

/// The JSON text of one item of CBOR.
///
/// # Errors
/// If the bytes are not exactly one item in a known form, if that is deeper than [`DEPTH_MAX`], or if the budget ends.
pub fn text_of_cbor(cbor: &[u8], budget: &dyn Budget) -> Result<Vec<u8>, Error> {
    let mut reader = Reader { input: cbor, out: Vec::new(), held_bytes: 0, budget };
    reader.item(0)?;
    if reader.input.is_empty() { Ok(reader.out) } else { Err(unknown()) }
}

fn unknown() -> Error {
    Error::Invalid("JSON in an unknown binary encoding".to_owned())
}

/// The type of the numbers in a tagged array.
#[derive(Clone, Copy)]
enum Element {
    Unsigned,
    Signed,
    Float(Precision),
}

struct Reader<'a> {
    input: &'a [u8],
    out: Vec<u8>,
    /// How much of `out` the budget knows.
    held_bytes: usize,
    budget: &'a dyn Budget,
}

impl<'a> Reader<'a> {
    fn take(&mut self, length: u64) -> Result<&'a [u8], Error> {
        usize::try_from(length).ok().and_then(|length| self.input.split_off(..length)).ok_or_else(unknown)
    }

    /// The first byte of an item, and its argument.
    fn head(&mut self) -> Result<(u8, u64), Error> {
        let first = self.take(1)?[0];
        match first & 31 {
            small @ ..24 => Ok((first, small.into())),
            size @ 24..28 => Ok((first, big_endian(self.take(1 << (size - 24))?.iter()))),
            _ => Err(unknown()),
        }
    }

    /// The content of an item that must be a string of this major type.
    fn string(&mut self, major: u8) -> Result<&'a [u8], Error> {
        let (first, length) = self.head()?;
        if first >> 5 == major { self.take(length) } else { Err(unknown()) }
    }

    fn report(&mut self) -> Result<(), Error> {
        let bytes = self.out.len() - std::mem::replace(&mut self.held_bytes, self.out.len());
        self.budget.spend(ITEM_WORK + bytes)?;
        Ok(self.budget.hold(bytes)?)
    }

    fn item(&mut self, depth: usize) -> Result<(), Error> {
        let (first, argument) = self.head()?;
        match (first >> 5, first & 31) {
            (ARRAY | MAP | TAG, _) if depth == DEPTH_MAX => {
                return Err(Error::Invalid("recursion limit exceeded".to_owned()));
            }
            (UNSIGNED, _) => self.integer(argument),
            (NEGATIVE, _) => self.integer(!i64::try_from(argument).map_err(|_| unknown())?),
            (TEXT, _) => print_string(utf8(self.take(argument)?)?, &mut self.out),
            (major @ (ARRAY | MAP), _) => self.children(major == MAP, argument, depth + 1)?,
            (TAG, _) => self.numbers(argument)?,
            (SIMPLE, 20) => self.out.extend(b"false"),
            (SIMPLE, 21) => self.out.extend(b"true"),
            (SIMPLE, 22) => self.out.extend(b"null"),
            // A single float is short only if that loses nothing.
            (SIMPLE, 25) => self.float(widen(argument, Precision::F16)?),
            (SIMPLE, 26) => self.float(widen(argument, Precision::F32)?),
            (SIMPLE, 27) => self.float(widen(argument, Precision::F64)?),
            _ => return Err(unknown()),
        }
        self.report()
    }

    fn children(&mut self, have_names: bool, count: u64, depth: usize) -> Result<(), Error> {
        self.out.push(if have_names { b'{' } else { b'[' });
        for index in 0..count {
            self.out.extend((index > 0).then_some(b','));
            if have_names {
                print_string(utf8(self.string(TEXT)?)?, &mut self.out);
                self.out.push(b':');
            }
            self.item(depth)?;
        }
        self.out.push(if have_names { b'}' } else { b']' });
        Ok(())
    }

    fn numbers(&mut self, tag: u64) -> Result<(), Error> {
        let (element, width): (_, usize) = match tag {
            64 | 69..=71 => (Element::Unsigned, 1 << (tag & 3)),
            72 | 77..=79 => (Element::Signed, 1 << (tag & 3)),
            84 => (Element::Float(Precision::F16), 2),
            85 => (Element::Float(Precision::F32), 4),
            86 => (Element::Float(Precision::F64), 8),
            0x1_0000 => (Element::Float(Precision::BF16), 2),
            _ => return Err(unknown()),
        };
        let numbers = self.string(BYTES)?.chunks_exact(width);
        if !numbers.remainder().is_empty() {
            return Err(unknown());
        }
        self.out.push(b'[');
        for (index, bytes) in numbers.enumerate() {
            self.out.extend((index > 0).then_some(b','));
            let (bits, unused_bits) = (big_endian(bytes.iter().rev()), 64 - 8 * width);
            match element {
                Element::Unsigned => self.integer(bits),
                Element::Signed => self.integer((bits << unused_bits).cast_signed() >> unused_bits),
                Element::Float(Precision::F64) => self.float(widen(bits, Precision::F64)?),
                // Shorter floats get the digits of an `f32`, so 0.3 does not become 0.30000001192092896.
                Element::Float(short) => self.float(Precision::F32.round(widen(bits, short)?).ok_or_else(unknown)?),
            }
            self.report()?;
        }
        self.out.push(b']');
        Ok(())
    }

    fn integer(&mut self, value: impl itoa::Integer) {
        self.out.extend(itoa::Buffer::new().format(value).as_bytes());
    }

    fn float(&mut self, value: f64) {
        Value::Number(Number::Float(value)).print(&mut self.out);
    }
}

fn big_endian<'a>(bytes: impl Iterator<Item = &'a u8>) -> u64 {
    bytes.fold(0, |value, byte| value << 8 | u64::from(*byte))
}

/// The finite float with these bits.
fn widen(bits: u64, precision: Precision) -> Result<f64, Error> {
    let value = match precision {
        Precision::F16 if bits & 0x7C00 == 0x7C00 => f64::NAN,
        // The fields move to their places in an `f32`, whose exponent has a bias that is larger by 112.
        Precision::F16 => widen((bits & 0x8000) << 16 | (bits & 0x7FFF) << 13, Precision::F32)? * (1u128 << 112) as f64,
        Precision::BF16 => widen(bits << 16, Precision::F32)?,
        Precision::F32 => f32::from_bits(bits as u32).into(),
        Precision::F64 => f64::from_bits(bits),
    };
    if value.is_finite() { Ok(value) } else { Err(unknown()) }
}
