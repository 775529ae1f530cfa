//! A *code* is a vector with each element rounded to 8 bits. It gives two bounds of a distance, so that a search reads few true vectors.
//!
//! ```text
//!  code = step:f32 | norm:f32 | error:f32 | element:i8 ...      little-endian
//! ```
//!
//! The rounded vector is the elements times the step. It has this norm, and the error is its distance from the true vector. For COSINE,
//! vectors are first scaled to length 1. The bounds follow from the triangle inequality and that of Cauchy and Schwarz.
//!
//! The norm is NaN if all distances of the vector are. A *centre* has the same form. It stands for many vectors, and its error
//! is the root of their mean squared distance from it.

use std::ops::RangeInclusive;

use fearless_simd::{Level, Simd, dispatch};

use crate::kernels::{dot, sum};
use crate::metric::Metric;

const HEAD_BYTES: usize = 12;
/// With another norm, the sums of a true distance may overflow or underflow. Such a vector has an infinite error.
const SAFE_NORMS: RangeInclusive<f64> = 1e-12..=1e15;
/// More than all underflows of a sum together.
const UNDERFLOW: f64 = 1e-36;
/// Adding this rounds a small number to an integer, and leaves that in the lowest bits. Unlike a cast, it has a vector instruction.
const ROUNDER: f64 = (3u64 << 51) as f64;

/// What is known of a distance. Both bounds are NaN if it certainly is.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    /// It is at least this.
    pub low: f64,
    /// It is at most this.
    pub high: f64,
}

/// The size of a code.
pub const fn code_bytes(dimensions: usize) -> usize {
    HEAD_BYTES + dimensions
}

/// Appends the code of a vector.
pub fn encode(numbers: &[f64], metric: Metric, out: &mut Vec<u8>) {
    Rounded::of(numbers, metric, i8::MAX.into()).store(out);
}

/// The rounded vector of a code.
pub fn decode(code: &[u8]) -> Vec<f64> {
    let Code { step, elements, .. } = Code::new(code);
    elements.iter().map(|&element| f64::from(element as i8) * step).collect()
}

/// How far a code is from its vector, or a centre from its members. A code with an infinite error says nothing, and belongs into no list.
pub fn error_of(code: &[u8]) -> f64 {
    Code::new(code).error
}

/// A code as it is stored.
#[derive(Clone, Copy)]
pub(crate) struct Code<'a> {
    pub(crate) step: f64,
    pub(crate) norm: f64,
    pub(crate) error: f64,
    pub(crate) elements: &'a [u8],
}

impl Code<'_> {
    #[inline(always)]
    pub(crate) fn new(stored: &[u8]) -> Code<'_> {
        let (head, elements) = stored.split_first_chunk().unwrap_or((&[0; HEAD_BYTES], &[]));
        let number = |at: usize| f64::from(f32::from_le_bytes(head.as_chunks().0[at]));
        Code { step: number(0), norm: number(1), error: number(2), elements }
    }

    /// Adds a multiple of the rounded vector to these numbers.
    #[inline(always)]
    pub(crate) fn add_to(self, numbers: &mut [f32], multiple: f64) {
        let factor = (self.step * multiple) as f32;
        for (number, &element) in numbers.iter_mut().zip(self.elements) {
            *number += f32::from(element as i8) * factor;
        }
    }
}

/// A code with elements of up to 16 bits, to be compared with many stored ones.
#[derive(Debug, Default)]
pub(crate) struct Rounded {
    pub(crate) step: f64,
    pub(crate) norm: f64,
    pub(crate) error: f64,
    pub(crate) elements: Vec<i16>,
}

impl Rounded {
    /// Rounds to whole steps, of which the largest element has `steps_max`.
    pub(crate) fn of(numbers: &[f64], metric: Metric, steps_max: i16) -> Rounded {
        dispatch!(Level::new(), _simd => Rounded::round(numbers, metric, steps_max))
    }

    #[inline(always)]
    fn round(numbers: &[f64], metric: Metric, steps_max: i16) -> Rounded {
        let (norm, mut elements) = (sum(numbers, numbers, |a, b| a * b).sqrt(), vec![0; numbers.len()]);
        if !SAFE_NORMS.contains(&norm) {
            let is_zero = numbers.iter().all(|number| *number == 0.0);
            let has_distances = !(norm.is_nan() || (is_zero && metric == Metric::Cosine));
            let error = if is_zero && has_distances { 0.0 } else { f64::INFINITY };
            return Rounded { step: 0.0, norm: if has_distances { 0.0 } else { f64::NAN }, error, elements };
        }
        let scale = if metric == Metric::Cosine { norm.recip() } else { 1.0 };
        let mut largest_bits = 0;
        for number in numbers {
            largest_bits = number.abs().to_bits().max(largest_bits);
        }
        let step = f64::from((f64::from_bits(largest_bits) * scale / f64::from(steps_max)) as f32);
        let factor = scale / step;
        for (element, number) in elements.iter_mut().zip(numbers) {
            *element = (number * factor + ROUNDER).to_bits() as i16;
        }
        let squares = sum(&elements, &elements, |a, b| f64::from(a) * f64::from(b));
        let errors = sum(numbers, &elements, |number, element| (number * scale - f64::from(element) * step).powi(2));
        Rounded { step, norm: squares.sqrt() * step, error: errors.sqrt(), elements }
    }

    /// Becomes a copy of a stored code.
    #[inline(always)]
    pub(crate) fn load(&mut self, stored: &[u8]) {
        let Code { step, norm, error, elements: narrow } = Code::new(stored);
        let mut elements = std::mem::take(&mut self.elements);
        elements.resize(narrow.len(), 0);
        for (wide, &narrow) in elements.iter_mut().zip(narrow) {
            *wide = (narrow as i8).into();
        }
        *self = Rounded { step, norm, error, elements };
    }

    /// Appends it. Its elements must have 8 bits.
    pub(crate) fn store(&self, out: &mut Vec<u8>) {
        out.extend([self.step, self.norm, self.error].into_iter().flat_map(|number| (number as f32).to_le_bytes()));
        out.extend(self.elements.iter().map(|&element| element as u8));
    }

    #[inline(always)]
    pub(crate) fn product<S: Simd>(&self, simd: S, code: Code<'_>) -> f64 {
        f64::from(dot(simd, &self.elements, code.elements)) * code.step * self.step
    }

    #[inline(always)]
    pub(crate) fn squared_distance<S: Simd>(&self, simd: S, code: Code<'_>) -> f64 {
        code.norm * code.norm + self.norm * self.norm - 2.0 * self.product(simd, code)
    }
}

/// Compares the vector of a query with codes.
#[derive(Debug)]
pub struct Estimator {
    pub(crate) metric: Metric,
    /// As fine as a sum of 32 bits allows.
    pub(crate) origin: Rounded,
    /// The largest relative error of the floats in a true distance and in a code.
    slack: f64,
    level: Level,
}

impl Estimator {
    /// For a query with at least one element.
    pub fn new(numbers: &[f64], metric: Metric) -> Estimator {
        let steps_max = i16::try_from(i32::MAX as usize / 128 / numbers.len()).unwrap_or(i16::MAX);
        let slack = (numbers.len() / 8 + 64) as f64 * f64::from(f32::EPSILON);
        Estimator { metric, origin: Rounded::of(numbers, metric, steps_max), slack, level: Level::new() }
    }

    /// The work for one code: about its nanoseconds.
    pub fn work(&self) -> usize {
        15 + self.origin.elements.len() / 16
    }

    /// False if codes say nothing about this query, as about a zero vector under COSINE.
    pub fn is_useful(&self) -> bool {
        self.origin.error.is_finite()
    }

    /// The bounds of the least distance to any of these codes; none if there is no code.
    pub fn bounds(&self, mut codes: &[u8]) -> Option<Bounds> {
        let each = std::iter::from_fn(|| codes.split_off(..code_bytes(self.origin.elements.len())));
        each.map(|code| dispatch!(self.level, simd => self.bounds_of(simd, Code::new(code))))
            .reduce(|a, b| Bounds { low: a.low.min(b.low), high: a.high.min(b.high) })
    }

    #[inline(always)]
    fn bounds_of<S: Simd>(&self, simd: S, code: Code<'_>) -> Bounds {
        let (Estimator { origin, slack, .. }, Code { norm, error, .. }) = (self, code);
        if norm.is_nan() {
            return Bounds { low: f64::NAN, high: f64::NAN };
        } else if (error + origin.error).is_infinite() {
            return Bounds { low: f64::NEG_INFINITY, high: f64::INFINITY };
        }
        let (rounded, width) = if self.metric == Metric::L2 {
            let (rounded, errors) = (origin.squared_distance(simd, code), error + origin.error);
            let noise = 4.0 * slack * (norm * norm + origin.norm * origin.norm) + UNDERFLOW;
            (rounded, errors * (2.0 * (rounded + noise).sqrt() + errors) + noise)
        } else {
            let whole = origin.norm + origin.error;
            let width = whole * error + origin.error * norm + slack * (1.0 + whole * (norm + error));
            (1.0 - origin.product(simd, code), width)
        };
        Bounds { low: rounded - width, high: rounded + width }
    }
}
