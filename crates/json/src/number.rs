//! [`Number`]: an integer or a float. `1` and `1.0` compare as equal, but stay apart.

use std::cmp::Ordering;

/// A JSON number. `==` tells `1` from `1.0`; [`Number::compare`] does not.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Number {
    /// Written without a fraction or an exponent.
    Integer(i64),
    /// An integer above `i64::MAX`.
    Unsigned(u64),
    /// Any other number. It is finite.
    Float(f64),
}

impl Number {
    /// The nearest float.
    pub fn as_f64(self) -> f64 {
        match self {
            Number::Integer(integer) => integer as f64,
            Number::Unsigned(integer) => integer as f64,
            Number::Float(float) => float,
        }
    }

    /// Compares two integers exactly, and other numbers as floats.
    pub fn compare(self, other: Number) -> Ordering {
        match self.as_i128().zip(other.as_i128()) {
            Some((one, other)) => one.cmp(&other),
            None => self.as_f64().partial_cmp(&other.as_f64()).unwrap_or(Ordering::Equal),
        }
    }

    fn as_i128(self) -> Option<i128> {
        match self {
            Number::Integer(integer) => Some(integer.into()),
            Number::Unsigned(integer) => Some(integer.into()),
            Number::Float(_) => None,
        }
    }
}
