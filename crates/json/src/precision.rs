//! [`Precision`]: the option FPHA of JSON.SET.

/// A format of floats. The variants have the names that Redis's errors use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Precision {
    /// IEEE 754 with 16 bits.
    F16,
    /// The upper 16 bits of `F32`.
    BF16,
    /// IEEE 754 with 32 bits.
    F32,
    /// IEEE 754 with 64 bits.
    F64,
}

impl Precision {
    /// The shortest decimal number that is the same float of this format as `number`. None if it is too large.
    pub(crate) fn round(self, number: f64) -> Option<f64> {
        let (fraction_bits, exponent_max) = match self {
            Precision::F16 => (10, 15),
            Precision::BF16 => (7, 127),
            Precision::F32 => {
                let float = Some(number as f32).filter(|float| float.is_finite())?;
                return ryu::Buffer::new().format(float).parse().ok();
            }
            Precision::F64 => return Some(number),
        };
        let nearest = |number: f64| {
            let spacing = power_of_two(exponent(number).max(1 - exponent_max) - fraction_bits);
            (number / spacing).round_ties_even() * spacing
        };
        let float = Some(nearest(number)).filter(|float| exponent(*float) <= exponent_max)?;
        let mut decimals = (0..17).filter_map(|digits| format!("{float:.digits$e}").parse().ok());
        decimals.find(|decimal| nearest(*decimal) == float)
    }
}

fn exponent(number: f64) -> i64 {
    (number.abs().to_bits() >> 52).cast_signed() - 1023
}

fn power_of_two(exponent: i64) -> f64 {
    f64::from_bits((exponent + 1023).cast_unsigned() << 52)
}
