//! Scalar quantization. A *code* is a vector with each element rounded to 8 bits. It gives a lower and an upper bound of the exact
//! distance, so that a search reads few full-precision vectors.
//!
//! ```text
//!  code = step:f32 | norm:f32 | error:f32 | element:i8 ...      little-endian
//! ```
//!
//! The quantized vector is the elements times `step`. `norm` is its length, and `error` is its distance from the original vector. For
//! COSINE, vectors are first scaled to length 1. The bounds follow from the triangle and Cauchy-Schwarz inequalities.
//!
//! `norm` is NaN if every distance to the vector is NaN. A centroid has the same format; its `error` is the RMS distance of the cluster's
//! members from it.

use std::ops::RangeInclusive;

use fearless_simd::{Level, Simd, dispatch};

use crate::kernels::{deterministic_zip_sum, dot};
use crate::metric::Metric;

const HEADER_BYTES: usize = 12;
/// With a norm outside this range, computing an exact distance may overflow or underflow. A non-zero vector with such a norm gets a code
/// with an infinite error.
const QUANTIZABLE_NORM_RANGE: RangeInclusive<f64> = 1e-12..=1e15;
/// An upper bound on the error that floating-point underflow adds when summing over a vector's elements.
const SUM_UNDERFLOW_ERROR_MAX: f64 = 1e-36;
/// Bounds are tightened, which is slow, only if the lower one is less than this fraction of the upper one.
const LOOSE_BOUNDS_RATIO: f64 = 0.5;
/// Tightening gains about two dimensions' worth of precision, so it does not pay for longer vectors.
const TIGHTENED_DIMENSIONS_MAX: usize = 16;
/// Adding this constant rounds a small float to an integer, held in the low mantissa bits. Unlike a cast, the addition vectorizes.
const FLOAT_TO_INT_ROUNDING_BIAS: f64 = (3u64 << 51) as f64;

/// An interval that contains an exact distance. Both bounds are NaN if the distance is known to be NaN.
#[derive(Clone, Copy, Debug)]
pub struct DistanceBounds {
    /// The exact distance is at least this value.
    pub low: f64,
    /// The upper bound, inclusive.
    pub high: f64,
}

impl DistanceBounds {
    /// The bounds on the smaller of two distances.
    #[must_use]
    #[inline]
    pub fn nearer(self, other: DistanceBounds) -> DistanceBounds {
        DistanceBounds { low: self.low.min(other.low), high: self.high.min(other.high) }
    }
}

/// The size in bytes of one 8-bit quantized vector, including its header.
pub const fn code_bytes(dimensions: usize) -> usize {
    HEADER_BYTES + dimensions
}

/// Quantizes a vector to 8 bits per element, and appends the resulting code to `out`.
pub fn encode(numbers: &[f64], metric: Metric, out: &mut Vec<u8>) {
    WideCode::quantize(numbers, metric, i8::MAX.into()).encode_into(out);
}

/// The vector as a code represents it: for COSINE, scaled to length 1.
pub(crate) fn scaled_for_metric(numbers: &[f64], metric: Metric) -> Vec<f64> {
    let scale = if metric == Metric::Cosine {
        deterministic_zip_sum(numbers, numbers, |a, b| a * b).sqrt().recip()
    } else {
        1.0
    };
    numbers.iter().map(|number| number * scale).collect()
}

/// Dequantizes a code into an approximation of its vector.
pub fn decode(code: &[u8]) -> Vec<f64> {
    let Code { step, elements, .. } = Code::new(code);
    elements.iter().map(|&element| f64::from(element as i8) * step).collect()
}

/// Returns the quantization error stored in an 8-bit code; for a centroid, this is its RMS distance from the cluster's members. If the
/// error is infinite, the code gives no distance bounds and must not be added to an IVF list.
pub fn quantization_error(code: &[u8]) -> f64 {
    Code::new(code).error
}

/// A borrowed view of an 8-bit quantized vector, with its header decoded.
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
        let (head, elements) = stored.split_first_chunk().unwrap_or((&[0; HEADER_BYTES], &[]));
        let number = |at: usize| f64::from(f32::from_le_bytes(head.as_chunks().0[at]));
        Code { step: number(0), norm: number(1), error: number(2), elements }
    }

    /// Adds `multiple` times the dequantized vector to `numbers`.
    #[inline(always)]
    pub(crate) fn add_scaled_to(self, numbers: &mut [f32], multiple: f64) {
        let factor = (self.step * multiple) as f32;
        for (number, &element) in numbers.iter_mut().zip(self.elements) {
            *number += f32::from(element as i8) * factor;
        }
    }
}

/// A vector quantized to 16 bits per element. Queries use this form to compute dot products with the stored 8-bit vectors.
#[derive(Debug, Default)]
pub(crate) struct WideCode {
    pub(crate) step: f64,
    pub(crate) norm: f64,
    pub(crate) error: f64,
    pub(crate) elements: Vec<i16>,
}

impl WideCode {
    /// Quantizes a vector so that the element with the largest magnitude becomes `±steps_max`.
    pub(crate) fn quantize(numbers: &[f64], metric: Metric, steps_max: i16) -> WideCode {
        dispatch!(Level::new(), _simd => WideCode::quantize_vectorized(numbers, metric, steps_max))
    }

    #[inline(always)]
    fn quantize_vectorized(numbers: &[f64], metric: Metric, steps_max: i16) -> WideCode {
        let (norm, mut elements) =
            (deterministic_zip_sum(numbers, numbers, |a, b| a * b).sqrt(), vec![0; numbers.len()]);
        if !QUANTIZABLE_NORM_RANGE.contains(&norm) {
            let is_zero = numbers.iter().all(|number| *number == 0.0);
            let has_distances = !(norm.is_nan() || (is_zero && metric == Metric::Cosine));
            let error = if is_zero && has_distances { 0.0 } else { f64::INFINITY };
            return WideCode { step: 0.0, norm: if has_distances { 0.0 } else { f64::NAN }, error, elements };
        }
        let scale = if metric == Metric::Cosine { norm.recip() } else { 1.0 };
        let mut largest_bits = 0;
        for number in numbers {
            largest_bits = number.abs().to_bits().max(largest_bits);
        }
        let step = f64::from((f64::from_bits(largest_bits) * scale / f64::from(steps_max)) as f32);
        let factor = scale / step;
        for (element, number) in elements.iter_mut().zip(numbers) {
            *element = (number * factor + FLOAT_TO_INT_ROUNDING_BIAS).to_bits() as i16;
        }
        let squares = deterministic_zip_sum(&elements, &elements, |a, b| f64::from(a) * f64::from(b));
        let errors = deterministic_zip_sum(numbers, &elements, |number, element| {
            (number * scale - f64::from(element) * step).powi(2)
        });
        WideCode { step, norm: squares.sqrt() * step, error: errors.sqrt(), elements }
    }

    /// Decodes a stored 8-bit quantized vector into `self`, reusing the allocation.
    #[inline(always)]
    pub(crate) fn decode_from(&mut self, stored: &[u8]) {
        let Code { step, norm, error, elements: narrow } = Code::new(stored);
        let mut elements = std::mem::take(&mut self.elements);
        elements.resize(narrow.len(), 0);
        for (wide, &narrow) in elements.iter_mut().zip(narrow) {
            *wide = (narrow as i8).into();
        }
        *self = WideCode { step, norm, error, elements };
    }

    /// Appends this vector to `out` in its 8-bit storage format. Every element must fit in 8 bits.
    pub(crate) fn encode_into(&self, out: &mut Vec<u8>) {
        out.extend([self.step, self.norm, self.error].into_iter().flat_map(|number| (number as f32).to_le_bytes()));
        out.extend(self.elements.iter().map(|&element| element as u8));
    }

    #[inline(always)]
    pub(crate) fn dot_product<S: Simd>(&self, simd: S, code: Code<'_>) -> f64 {
        f64::from(dot(simd, &self.elements, code.elements)) * code.step * self.step
    }

    #[inline(always)]
    pub(crate) fn squared_distance<S: Simd>(&self, simd: S, code: Code<'_>) -> f64 {
        code.norm * code.norm + self.norm * self.norm - 2.0 * self.dot_product(simd, code)
    }
}

/// Computes lower and upper bounds on the distance from a query vector to vectors that are quantized to 8 bits per element.
#[derive(Debug)]
pub struct DistanceEstimator {
    pub(crate) metric: Metric,
    /// The query vector, quantized as finely as possible without overflowing a 32-bit dot product.
    pub(crate) query: WideCode,
    /// The query vector without quantization; for COSINE, scaled to length 1.
    pub(crate) exact: Vec<f64>,
    /// The largest magnitude among the elements of `exact`.
    largest: f64,
    /// The relative margin by which distance bounds are widened to allow for floating-point rounding, both in computing an exact distance
    /// and in quantizing a vector.
    slack: f64,
    level: Level,
}

impl DistanceEstimator {
    /// Creates an estimator for the query vector `numbers`, which must not be empty.
    pub fn new(numbers: &[f64], metric: Metric) -> DistanceEstimator {
        let steps_max = i16::try_from(i32::MAX as usize / 128 / numbers.len()).unwrap_or(i16::MAX);
        let slack = (numbers.len() / 8 + 64) as f64 * f64::from(f32::EPSILON);
        let exact = scaled_for_metric(numbers, metric);
        DistanceEstimator {
            metric,
            query: WideCode::quantize(numbers, metric, steps_max),
            largest: exact.iter().fold(0.0, |largest, number| number.abs().max(largest)),
            exact,
            slack,
            level: Level::new(),
        }
    }

    /// Estimates the CPU time of comparing the query with one quantized vector, in nanoseconds.
    pub fn cost_per_code(&self) -> usize {
        15 + self.query.elements.len() / 16
    }

    /// Whether distances from this query can be bounded using quantized vectors. They cannot for a zero query under COSINE, for example.
    pub fn can_bound_distances(&self) -> bool {
        self.query.error.is_finite()
    }

    /// Returns bounds on the distance from the query to the nearest vector in `codes`, which holds concatenated 8-bit quantized vectors.
    /// Returns `None` if `codes` is empty.
    pub fn nearest_distance_bounds(&self, mut codes: &[u8]) -> Option<DistanceBounds> {
        let each = std::iter::from_fn(|| codes.split_off(..code_bytes(self.query.elements.len())));
        each.map(|code| dispatch!(self.level, simd => self.code_distance_bounds(simd, Code::new(code))))
            .reduce(DistanceBounds::nearer)
    }

    /// Returns bounds on the distance to each vector in `codes`, which must come from [`encode`] and not be centroids. Near the query, they
    /// can be tighter than those of [`DistanceEstimator::nearest_distance_bounds`].
    #[inline]
    pub fn vector_distance_bounds(&self, mut codes: &[u8]) -> impl Iterator<Item = DistanceBounds> {
        std::iter::from_fn(move || codes.split_off(..code_bytes(self.exact.len())))
            .map(|code| self.single_vector_bounds(code))
    }

    /// Returns a lower bound on the distance to a vector from the header of its code alone, or negative infinity if there is none.
    ///
    /// Two vectors are at least as far apart as the magnitudes of their largest elements, which the step gives exactly. In few dimensions,
    /// that rules out most vectors even if all their codes have the same elements.
    #[inline]
    pub fn lower_bound_from_header(&self, code: &[u8]) -> f64 {
        let Code { step, error, .. } = Code::new(code);
        if self.metric != Metric::L2 || !(error + self.query.error).is_finite() {
            return f64::NEG_INFINITY;
        }
        let largest = f64::from(i8::MAX) * step;
        let gap = ((largest - self.largest).abs() - 2.0 * f64::from(f32::EPSILON) * largest).max(0.0);
        gap * gap * (1.0 - self.slack) - SUM_UNDERFLOW_ERROR_MAX
    }

    fn single_vector_bounds(&self, code: &[u8]) -> DistanceBounds {
        dispatch!(self.level, simd => {
            let code = Code::new(code);
            let bounds = self.code_distance_bounds(simd, code);
            let is_loose = bounds.low < LOOSE_BOUNDS_RATIO * bounds.high && bounds.high.is_finite();
            let can_tighten = self.metric != Metric::InnerProduct && self.exact.len() <= TIGHTENED_DIMENSIONS_MAX;
            if is_loose && can_tighten { self.tighten(bounds, code) } else { bounds }
        })
    }

    /// Tightens bounds by two more facts. The vector's largest element is exact, since it defines the step. And the vector lies on the
    /// sphere of radius `error` around its code, not inside it. No large norms are subtracted, so the distance from the origin does no harm.
    #[inline(always)]
    fn tighten(&self, bounds: DistanceBounds, code: Code<'_>) -> DistanceBounds {
        let (mut largest_count, mut along, mut across) = (0, 0.0, 0.0);
        for (number, &element) in self.exact.iter().zip(code.elements) {
            let gap = number - f64::from(element as i8) * code.step;
            if (element as i8).unsigned_abs() == i8::MAX as u8 {
                largest_count += 1;
                along += gap * gap;
            } else {
                across += gap * gap;
            }
        }
        // If several elements were rounded to the largest value, the exact one is unknown.
        let (along, across) = if largest_count == 1 { (along, across) } else { (0.0, along + across) };
        let header_error = 2.0 * f64::from(f32::EPSILON) * (f64::from(i8::MAX) * code.step + code.error);
        let [near, far] = [-code.error, code.error].map(|error| f64::sqrt(along + (f64::sqrt(across) + error).powi(2)));
        let (scale, noise) =
            if self.metric == Metric::L2 { (1.0, SUM_UNDERFLOW_ERROR_MAX) } else { (0.5, 2.0 * self.slack) };
        DistanceBounds {
            low: bounds.low.max(scale * (near - header_error).max(0.0).powi(2) * (1.0 - self.slack) - noise),
            high: bounds.high.min(scale * (far + header_error).powi(2) * (1.0 + self.slack) + noise),
        }
    }

    #[inline(always)]
    fn code_distance_bounds<S: Simd>(&self, simd: S, code: Code<'_>) -> DistanceBounds {
        let (DistanceEstimator { query, slack, .. }, Code { norm, error, .. }) = (self, code);
        if norm.is_nan() {
            return DistanceBounds { low: f64::NAN, high: f64::NAN };
        } else if (error + query.error).is_infinite() {
            return DistanceBounds { low: f64::NEG_INFINITY, high: f64::INFINITY };
        }
        let (rounded, width) = if self.metric == Metric::L2 {
            let (rounded, errors) = (query.squared_distance(simd, code), error + query.error);
            let noise = 4.0 * slack * (norm * norm + query.norm * query.norm) + SUM_UNDERFLOW_ERROR_MAX;
            (rounded, errors * (2.0 * (rounded + noise).sqrt() + errors) + noise)
        } else {
            let whole = query.norm + query.error;
            let width = whole * error + query.error * norm + slack * (1.0 + whole * (norm + error));
            (1.0 - query.dot_product(simd, code), width)
        };
        DistanceBounds { low: rounded - width, high: rounded + width }
    }
}
