//! [`Extended`]: the 80-bit floating-point numbers of the x87, in software, for INCRBYFLOAT and AROP.
//!
//! Redis computes INCRBYFLOAT in C's `long double`, which on common machines is this format: a sign, a 15-bit exponent
//! and a 64-bit significand without a hidden bit. In it `0.1 + 0.2` is `0.3`, unlike in an `f64`. To give the same
//! results as Redis on every machine, parsing, adding and printing are implemented here on integers: correctly rounded,
//! ties to even, with gradual underflow. Printing matches C's `%.17Lf` without trailing zeros.
//!
//! Cost is bounded: a number has at most [`Extended::CHARS_MAX`] characters, and one that is certainly out of range is
//! refused before any big number is built.

mod operand;
mod parse;

use num_bigint::BigUint;

pub(crate) use self::operand::Operand;

/// A number that is not NaN.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Extended {
    /// `(-1)^negative * significand * 2^exponent`. Normal numbers have the significand's top bit set; subnormal ones
    /// and zero have the lowest exponent.
    Finite {
        /// The sign.
        negative: bool,
        /// All 64 bits of it.
        significand: u64,
        /// The exponent of the significand's lowest bit.
        exponent: i32,
    },
    /// Larger than any finite number.
    Infinite {
        /// The sign.
        negative: bool,
    },
}

/// Exponent of the lowest bit of the smallest number.
const EXPONENT_MIN: i32 = -16445;
/// Exponent of the lowest bit of the largest numbers.
const EXPONENT_MAX: i32 = 16320;

/// Number of decimals printed.
const FRACTION_DIGITS: usize = 17;
const FRACTION_SCALE: u128 = 10u128.pow(FRACTION_DIGITS as u32);

impl Extended {
    /// Maximum length of a number's text, as in Redis.
    pub(crate) const CHARS_MAX: usize = 5 * 1024 - 1;

    /// Zero.
    pub(crate) const ZERO: Extended = Extended::Finite { negative: false, significand: 0, exponent: EXPONENT_MIN };

    /// The largest finite number.
    pub(crate) const MAX: Extended =
        Extended::Finite { negative: false, significand: u64::MAX, exponent: EXPONENT_MAX };

    /// The number without its fraction. None if the number is outside the range of an `i64`.
    fn truncated(self) -> Option<i64> {
        let Extended::Finite { negative, significand, exponent: exponent @ ..=0 } = self else { return None };
        let magnitude = i128::from(significand.checked_shr(exponent.unsigned_abs()).unwrap_or(0));
        i64::try_from(if negative { -magnitude } else { magnitude })
            .ok()
            .filter(|_| !Operand::from(i64::MAX).to_extended().is_below(self))
    }

    pub(crate) fn is_finite(self) -> bool {
        matches!(self, Extended::Finite { .. })
    }

    pub(crate) const fn negated(mut self) -> Extended {
        let (Extended::Finite { negative, .. } | Extended::Infinite { negative }) = &mut self;
        *negative = !*negative;
        self
    }

    pub(crate) fn to_f64(self) -> f64 {
        let (negative, magnitude) = match self {
            // Two steps, since the power alone may be out of range.
            Extended::Finite { negative, significand, exponent } => {
                (negative, significand as f64 * 2_f64.powi(exponent / 2) * 2_f64.powi(exponent - exponent / 2))
            }
            Extended::Infinite { negative } => (negative, f64::INFINITY),
        };
        if negative { -magnitude } else { magnitude }
    }

    pub(crate) fn is_below(self, other: Extended) -> bool {
        // With gradual underflow, only equal numbers have a difference of zero.
        matches!(
            self.sum(other.negated()),
            Some(Extended::Finite { negative: true, significand: 1.., .. } | Extended::Infinite { negative: true })
        )
    }

    /// The nearest number to `(-1)^negative * (wide + d) * 2^exponent`, where `d` is 0, or anything between 0 and 1 if
    /// `inexact`; then `wide` must have 66 bits or more.
    fn rounded(negative: bool, wide: u128, inexact: bool, exponent: i64) -> Extended {
        if wide == 0 && !inexact {
            return Extended::Finite { negative, significand: 0, exponent: EXPONENT_MIN };
        }
        let bits = i64::from(u128::BITS - wide.leading_zeros());
        assert!(!inexact || bits >= 66, "an inexact significand of {bits} bits");
        let drop = (bits - 64).max(i64::from(EXPONENT_MIN) - exponent);
        let mut exponent = exponent + drop;
        let mut significand = match u32::try_from(drop) {
            Ok(drop) => round_off(wide, drop, inexact),
            // Fewer than 64 bits, all exact: shift them up.
            Err(_) => wide << drop.unsigned_abs(),
        };
        if significand >> 64 != 0 {
            significand >>= 1;
            exponent += 1;
        }
        if exponent > i64::from(EXPONENT_MAX) {
            return Extended::Infinite { negative };
        }
        let significand = u64::try_from(significand).expect("rounded to 64 bits");
        let exponent = i32::try_from(exponent).expect("between the least and the greatest exponent");
        Extended::Finite { negative, significand, exponent }
    }

    /// The sum, rounded to nearest; none if it is NaN.
    pub(crate) fn sum(self, other: Extended) -> Option<Extended> {
        use Extended::{Finite, Infinite};
        let (large, small) = match (self, other) {
            (Infinite { negative: a }, Infinite { negative: b }) => return (a == b).then_some(self),
            (Infinite { .. }, Finite { .. }) => return Some(self),
            (Finite { .. }, Infinite { .. }) => return Some(other),
            (Finite { .. }, Finite { .. }) if self.order() >= other.order() => (self, other),
            (Finite { .. }, Finite { .. }) => (other, self),
        };
        let (
            Finite { negative, significand: large, exponent: large_exponent },
            Finite { negative: small_negative, significand: small, exponent: small_exponent },
        ) = (large, small)
        else {
            unreachable!("both are finite");
        };
        // 62 spare bits below the larger operand, one above for the carry.
        const SPARE_BITS: u32 = 62;
        let wide = u128::from(large) << SPARE_BITS;
        let distance = (large_exponent - small_exponent).unsigned_abs();
        let aligned = u128::from(small) << SPARE_BITS;
        let shifted = aligned.checked_shr(distance).unwrap_or(0);
        let inexact = aligned != 0 && (distance > aligned.trailing_zeros());
        let exponent = i64::from(large_exponent) - i64::from(SPARE_BITS);
        Some(if negative == small_negative {
            Extended::rounded(negative, wide + shifted, inexact, exponent)
        } else {
            let difference = wide - shifted - u128::from(inexact);
            // An exact zero is positive, whatever the signs.
            Extended::rounded(negative && (difference != 0 || inexact), difference, inexact, exponent)
        })
    }

    /// A key for ordering by magnitude.
    fn order(self) -> (i32, u64) {
        match self {
            Extended::Finite { significand, exponent, .. } => (exponent, significand),
            Extended::Infinite { .. } => (i32::MAX, 0),
        }
    }

    /// The decimal form with up to 17 decimals; none for an infinity.
    pub(crate) fn to_decimal(self) -> Option<String> {
        let Extended::Finite { negative, significand, exponent } = self else {
            return None;
        };
        let mut text = match u32::try_from(exponent) {
            Ok(exponent) => (BigUint::from(significand) << exponent).to_string(),
            // 64 bits times 10^17 (57 bits) fit; shifting out everything leaves less than half a digit.
            Err(_) => {
                let scaled = round_off(u128::from(significand) * FRACTION_SCALE, exponent.unsigned_abs(), false);
                fixed_point(scaled)
            }
        };
        if negative && text != "0" {
            text.insert(0, '-');
        }
        Some(text)
    }

    /// The text that C's `%.17Lg` gives.
    pub(crate) fn to_general(self) -> String {
        let (Extended::Finite { negative, .. } | Extended::Infinite { negative }) = self;
        let sign = if negative { "-" } else { "" };
        let (digits, power) = match self {
            Extended::Infinite { .. } => return format!("{sign}inf"),
            Extended::Finite { significand: 0, .. } => return format!("{sign}0"),
            Extended::Finite { significand, exponent, .. } => significant_digits(significand, exponent),
        };
        let digits = digits.to_string();
        let (digits, whole) = (digits.trim_end_matches('0'), power.unsigned_abs() as usize + 1);
        match power {
            0..17 if digits.len() <= whole => format!("{sign}{digits:0<whole$}"),
            0..17 => format!("{sign}{}.{}", &digits[..whole], &digits[whole..]),
            -4..0 => format!("{sign}0.{}{digits}", "0".repeat(whole - 2)),
            _ if digits.len() == 1 => format!("{sign}{digits}e{power:+03}"),
            _ => format!("{sign}{}.{}e{power:+03}", &digits[..1], &digits[1..]),
        }
    }
}

/// The first 17 digits of `significand * 2^exponent`, rounded, and the power of ten of the first one. The number is not zero.
fn significant_digits(significand: u64, exponent: i32) -> (u64, i32) {
    const END: u64 = 10u64.pow(17);
    // The power of ten is this estimate, or a little more.
    let mut power =
        (f64::from(significand.ilog2().cast_signed() + exponent) * std::f64::consts::LOG10_2).floor() as i32;
    loop {
        let scale = 16 - power;
        let digits = match scale {
            0..=19 if exponent < 0 => {
                round_off(u128::from(significand) * 10u128.pow(scale.unsigned_abs()), exponent.unsigned_abs(), false)
            }
            _ => {
                let part = |tens: i32, twos: i32| BigUint::from(10u8).pow(tens.max(0).unsigned_abs()) << twos.max(0);
                // Two more bits, and the remainder, decide the rounding.
                let (numerator, divisor) = (part(scale, exponent + 2) * significand, part(-scale, -exponent - 2));
                let quotient = u128::try_from(&numerator / &divisor).expect("at most 19 digits and two bits");
                round_off(quotient, 2, divisor * quotient != numerator)
            }
        };
        match u64::try_from(digits) {
            Ok(digits @ ..END) => return (digits, power),
            _ => power += 1,
        }
    }
}

/// `wide / 2^drop`, rounded to nearest, ties to even. `inexact` means that there are nonzero bits below the lowest.
fn round_off(wide: u128, drop: u32, inexact: bool) -> u128 {
    if drop == 0 {
        // Callers with inexact values always have bits to drop.
        assert!(!inexact);
        return wide;
    }
    let kept = wide.checked_shr(drop).unwrap_or(0);
    let dropped = if drop < 128 { wide & ((1 << drop) - 1) } else { wide };
    // Half a unit of the kept part; beyond 128 bits everything is below it.
    let up = match 1u128.checked_shl(drop - 1) {
        Some(half) => dropped > half || (dropped == half && (inexact || kept & 1 == 1)),
        None => false,
    };
    kept + u128::from(up)
}

/// `scaled / 10^17` without trailing zeros.
fn fixed_point(scaled: u128) -> String {
    let whole = scaled / FRACTION_SCALE;
    let fraction = format!("{:0width$}", scaled % FRACTION_SCALE, width = FRACTION_DIGITS);
    match fraction.trim_end_matches('0') {
        "" => whole.to_string(),
        digits => format!("{whole}.{digits}"),
    }
}

#[cfg(test)]
mod tests;
