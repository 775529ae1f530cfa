//! Parsing numbers: the grammar of C's `strtold`, except for what Redis refuses.

use num_bigint::BigUint;

use super::{EXPONENT_MIN, Extended};

/// Larger exponents in the text count as infinite. Far below the overflow of an `i64`, however many digits there are.
const TEXT_EXPONENT_MAX: i64 = 1 << 32;

/// Decimal magnitudes (exponent of the first digit plus one) beyond this over- or underflow: the largest number is
/// about 1.2e4932, and half the smallest about 1.8e-4951.
const MAGNITUDE_MAX: i64 = 4933;
const MAGNITUDE_MIN: i64 = -4951;

impl Extended {
    /// Parses a number as C's `strtold` does, as far as Redis accepts it: decimal or hexadecimal, `inf` and `infinity`;
    /// no surrounding space, no NaN, no overflow or underflow.
    pub(crate) fn parse(text: &[u8]) -> Option<Extended> {
        if text.len() > Extended::CHARS_MAX {
            return None;
        }
        let (negative, unsigned) = match text.split_first()? {
            (b'-', rest) => (true, rest),
            (b'+', rest) => (false, rest),
            _ => (false, text),
        };
        if unsigned.eq_ignore_ascii_case(b"inf") || unsigned.eq_ignore_ascii_case(b"infinity") {
            return Some(Extended::Infinite { negative });
        }
        if let Some(number) = parse_short(negative, unsigned) {
            return Some(number);
        }
        let number = match unsigned {
            [b'0', b'x' | b'X', hex @ ..] => parse_hex(negative, hex)?,
            decimal => parse_decimal(negative, decimal)?,
        };
        match number {
            Number::Zero => Some(Extended::Finite { negative, significand: 0, exponent: EXPONENT_MIN }),
            // A nonzero text whose value rounds to zero or infinity is out of range.
            Number::Rounded(Extended::Infinite { .. } | Extended::Finite { significand: 0, .. }) => None,
            Number::Rounded(number) => Some(number),
        }
    }
}

/// Parses up to 19 digits with or without a point, and allocates nothing. None for other texts, and for zero.
fn parse_short(negative: bool, text: &[u8]) -> Option<Extended> {
    if text.len() > 19 {
        return None;
    }
    let point = text.iter().position(|byte| *byte == b'.').unwrap_or(text.len());
    let fraction = text.get(point + 1..).unwrap_or_default();
    let mut digits = text[..point].iter().chain(fraction);
    let number = digits.try_fold(0, |number, byte| Some(number * 10 + u64::from(char::from(*byte).to_digit(10)?)))?;
    // A numerator of 128 bits and a divisor of up to 60 leave enough bits to round.
    let shift = 127 - number.checked_ilog2()?;
    let (numerator, divisor) = (u128::from(number) << shift, u128::from(10u64.pow(fraction.len() as u32)));
    let quotient = numerator / divisor;
    Some(Extended::rounded(negative, quotient, quotient * divisor != numerator, -i64::from(shift)))
}

enum Number {
    Zero,
    Rounded(Extended),
}

/// The parts of a number: its digits without the point and leading zeros, and the exponent of the last digit.
struct Parts {
    digits: Vec<u8>,
    /// Number of digits after the point.
    behind_point: i64,
    exponent: i64,
}

/// Splits `digits [. digits] [mark [sign] digits]`; none if the text has another form.
fn split(text: &[u8], is_digit: fn(&u8) -> bool, mark: u8) -> Option<Parts> {
    let end = text.iter().position(|byte| byte.to_ascii_lowercase() == mark).unwrap_or(text.len());
    let (mantissa, exponent) = text.split_at(end);
    let point = mantissa.iter().position(|byte| *byte == b'.').unwrap_or(mantissa.len());
    let whole = &mantissa[..point];
    let fraction = mantissa.get(point + 1..).unwrap_or(&[]);
    if whole.is_empty() && fraction.is_empty() || !whole.iter().chain(fraction).all(is_digit) {
        return None;
    }
    let digits = whole.iter().chain(fraction).copied().skip_while(|digit| *digit == b'0').collect();
    let exponent = if exponent.is_empty() { 0 } else { parse_exponent(&exponent[1..])? };
    Some(Parts { digits, behind_point: fraction.len() as i64, exponent })
}

fn parse_exponent(text: &[u8]) -> Option<i64> {
    let (negative, digits) = match text.split_first()? {
        (b'-', rest) => (true, rest),
        (b'+', rest) => (false, rest),
        _ => (false, text),
    };
    if digits.is_empty() || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let magnitude = digits.iter().fold(0, |value, digit| (value * 10 + i64::from(digit - b'0')).min(TEXT_EXPONENT_MAX));
    Some(if negative { -magnitude } else { magnitude })
}

fn parse_decimal(negative: bool, text: &[u8]) -> Option<Number> {
    let Parts { digits, behind_point, exponent } = split(text, u8::is_ascii_digit, b'e')?;
    if digits.is_empty() {
        return Some(Number::Zero);
    }
    let tens = exponent - behind_point;
    let magnitude = digits.len() as i64 + tens;
    if !(MAGNITUDE_MIN..=MAGNITUDE_MAX).contains(&magnitude) {
        return None;
    }
    let mut numerator = BigUint::parse_bytes(&digits, 10).expect("only decimal digits");
    let power = u32::try_from(tens.unsigned_abs()).expect("bounded by magnitude and length");
    let scale = 10u64.checked_pow(power).map_or_else(|| BigUint::from(10u8).pow(power), BigUint::from);
    if tens >= 0 {
        numerator *= scale;
        let dropped = numerator.bits().saturating_sub(128);
        let inexact = numerator.trailing_zeros().is_some_and(|zeros| zeros < dropped);
        let top = u128::try_from(numerator >> dropped).expect("at most 128 bits");
        return Some(Number::Rounded(Extended::rounded(negative, top, inexact, dropped.cast_signed())));
    }
    let mut divisor = scale;
    // A quotient of 100 or 101 bits: enough to round to 64, and less than 128.
    const QUOTIENT_BITS: i64 = 100;
    let shift = QUOTIENT_BITS + divisor.bits().cast_signed() - numerator.bits().cast_signed();
    if shift >= 0 {
        numerator <<= shift;
    } else {
        divisor <<= -shift;
    }
    let quotient = u128::try_from(&numerator / &divisor).expect("at most 101 bits");
    let inexact = divisor * quotient != numerator;
    Some(Number::Rounded(Extended::rounded(negative, quotient, inexact, -shift)))
}

fn parse_hex(negative: bool, text: &[u8]) -> Option<Number> {
    let Parts { digits, behind_point, exponent } = split(text, u8::is_ascii_hexdigit, b'p')?;
    if digits.is_empty() {
        return Some(Number::Zero);
    }
    let mut wide: u128 = 0;
    let mut inexact = false;
    let mut exponent = exponent - 4 * behind_point;
    for digit in digits {
        let value = match digit {
            b'0'..=b'9' => digit - b'0',
            _ => digit.to_ascii_lowercase() - b'a' + 10,
        };
        if wide >> 124 == 0 {
            wide = (wide << 4) | u128::from(value);
        } else {
            inexact |= value != 0;
            exponent += 4;
        }
    }
    Some(Number::Rounded(Extended::rounded(negative, wide, inexact, exponent)))
}
