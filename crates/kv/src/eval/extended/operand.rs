//! [`Operand`]: an [`Extended`] number in a form that is quick to add and to compare, for long runs of both.

use super::{Extended, round_off};

/// Operands whose exponents differ by up to this much are added exactly in an `i128`, and then rounded.
const DISTANCE_MAX: u32 = 62;
/// Far from overflow and underflow, even after 2^64 additions.
const SCALED_EXPONENT_MAX: u32 = 16_000;

/// A number that is not NaN. Its results are those of [`Extended`].
#[derive(Clone, Copy, Debug)]
pub(crate) enum Operand {
    /// `significand * 2^exponent`. The significand need not be normalized, and its magnitude is at most 2^64. Zero is positive.
    Scaled {
        significand: i128,
        exponent: i32,
    },
    Other(Extended),
}

impl From<i64> for Operand {
    #[inline]
    fn from(integer: i64) -> Operand {
        Operand::Scaled { significand: integer.into(), exponent: 0 }
    }
}

impl From<Extended> for Operand {
    fn from(number: Extended) -> Operand {
        match number {
            Extended::Finite { negative, significand, exponent } if exponent.unsigned_abs() < SCALED_EXPONENT_MAX => {
                Operand::signed(negative, significand, exponent)
            }
            Extended::ZERO => Operand::from(0),
            _ => Operand::Other(number),
        }
    }
}

impl Operand {
    /// Without its trailing zeros, a whole number has an exponent near that of the integers.
    #[inline]
    fn signed(negative: bool, magnitude: u64, exponent: i32) -> Operand {
        let zeros = magnitude.trailing_zeros();
        let magnitude = i128::from(magnitude >> zeros);
        Operand::Scaled {
            significand: if negative { -magnitude } else { magnitude },
            exponent: exponent + zeros.cast_signed(),
        }
    }

    /// The same number as a finite double.
    #[inline]
    pub(crate) fn from_finite(double: f64) -> Operand {
        let (biased, fraction) = ((double.to_bits() >> 52 & 0x7FF) as i32, double.to_bits() & ((1 << 52) - 1));
        match fraction | u64::from(biased > 0) << 52 {
            0 if double.is_sign_negative() => Operand::Other(Extended::ZERO.negated()),
            0 => Operand::from(0),
            magnitude => Operand::signed(double.is_sign_negative(), magnitude, biased.max(1) - 1075),
        }
    }

    #[inline(never)]
    pub(crate) fn to_extended(self) -> Extended {
        match self {
            Operand::Scaled { significand, exponent } => {
                Extended::rounded(significand < 0, significand.unsigned_abs(), false, exponent.into())
            }
            Operand::Other(number) => number,
        }
    }

    /// Both significands for a common exponent, and that exponent. None if they would not fit.
    #[inline(always)]
    fn aligned(self, other: Operand) -> Option<([i128; 2], i32)> {
        let (Operand::Scaled { significand: one, exponent: own }, Operand::Scaled { significand, exponent }) =
            (self, other)
        else {
            return None;
        };
        match own.abs_diff(exponent) {
            0 => Some(([one, significand], own)),
            distance @ ..=DISTANCE_MAX if own > exponent => Some(([one << distance, significand], exponent)),
            distance @ ..=DISTANCE_MAX => Some(([one, significand << distance], own)),
            _ => None,
        }
    }

    /// The sum, rounded to nearest; none if it is NaN.
    #[inline(always)]
    pub(crate) fn sum(self, other: Operand) -> Option<Operand> {
        let Some(([one, other], exponent)) = self.aligned(other) else {
            return self.to_extended().sum(other.to_extended()).map(Operand::from);
        };
        let sum = one + other;
        Some(match u64::BITS - ((sum.unsigned_abs() >> 64) as u64).leading_zeros() {
            0 => Operand::Scaled { significand: sum, exponent },
            excess => Operand::Scaled {
                significand: sum.signum() * round_off(sum.unsigned_abs(), excess, false).cast_signed(),
                exponent: exponent + excess.cast_signed(),
            },
        })
    }

    #[inline(always)]
    pub(crate) fn is_below(self, other: Operand) -> bool {
        match self.aligned(other) {
            Some(([one, other], _)) => one < other,
            None => self.to_extended().is_below(other.to_extended()),
        }
    }

    /// The number without its fraction. None if the number is outside the range of an `i64`.
    #[inline]
    pub(crate) fn truncated(self) -> Option<i64> {
        match self {
            Operand::Scaled { significand, exponent: 0 } => significand.try_into().ok(),
            _ => self.to_extended().truncated(),
        }
    }
}
