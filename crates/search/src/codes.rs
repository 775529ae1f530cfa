//! A *code* is a vector with each element rounded to 8 bits. It gives two bounds of a distance, so that an exact search reads few documents.
//!
//! ```text
//!  code = step:f32 | norm:f32 | error:f32 | element:i8 ...      little-endian
//! ```
//!
//! The rounded vector is the elements times the step. It has this norm, and the error is its distance from the true vector. For COSINE,
//! vectors are first scaled to length 1. The bounds follow from the triangle inequality and that of Cauchy and Schwarz.

use std::ops::RangeInclusive;

use fearless_simd::{Level, dispatch};

use crate::vector::{Element, Metric, Origin, Vector};

const HEAD_BYTES: usize = 12;
/// With another norm, the sums of a true distance may overflow or underflow. Such a vector has an infinite error.
const SAFE_NORMS: RangeInclusive<f64> = 1e-12..=1e15;
/// More than all underflows of a sum together.
const UNDERFLOW: f64 = 1e-36;

/// What is known of a distance.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Bounds {
    pub(crate) low: f64,
    pub(crate) high: f64,
}

struct Rounded {
    step: f64,
    norm: f64,
    error: f64,
    elements: Vec<i16>,
}

impl Rounded {
    /// Rounds to whole steps, of which the largest element has `steps_max`.
    fn of(numbers: &[f64], metric: Metric, steps_max: i16) -> Rounded {
        let norm = numbers.iter().map(|number| number * number).sum::<f64>().sqrt();
        if !SAFE_NORMS.contains(&norm) {
            let is_exact = metric != Metric::Cosine && numbers.iter().all(|number| *number == 0.0);
            let error = if is_exact { 0.0 } else { f64::INFINITY };
            return Rounded { step: 0.0, norm: 0.0, error, elements: vec![0; numbers.len()] };
        }
        let scale = if metric == Metric::Cosine { norm.recip() } else { 1.0 };
        let largest = numbers.iter().fold(0.0, |largest, number| number.abs().max(largest));
        let step = f64::from((largest * scale / f64::from(steps_max)) as f32);
        let (factor, mut squares, mut errors) = (scale / step, 0.0, 0.0);
        let elements = Vec::from_iter(numbers.iter().map(|&number| {
            let element = (number * factor + 0.5f64.copysign(number)) as i16;
            let rounded = f64::from(element) * step;
            squares += rounded * rounded;
            errors += (number * scale - rounded).powi(2);
            element
        }));
        Rounded { step, norm: f64::sqrt(squares), error: f64::sqrt(errors), elements }
    }
}

/// Appends the code of a vector.
pub(crate) fn encode(element: Element, metric: Metric, vector: Vector<'_>, out: &mut Vec<u8>) {
    let Rounded { step, norm, error, elements } = Rounded::of(&element.numbers(vector), metric, i8::MAX.into());
    out.extend([step, norm, error].into_iter().flat_map(|number| (number as f32).to_le_bytes()));
    out.extend(elements.into_iter().map(|element| element as u8));
}

/// Compares the vector of a query with codes.
pub(crate) struct Estimator {
    metric: Metric,
    /// As fine as a sum of 32 bits allows.
    origin: Rounded,
    /// The largest relative error of the floats in a true distance and in a code.
    slack: f64,
    level: Level,
}

impl Estimator {
    pub(crate) fn new(origin: &Origin) -> Estimator {
        let (metric, numbers) = (origin.metric(), origin.numbers());
        let steps_max = i16::try_from(i32::MAX as usize / 128 / numbers.len()).unwrap_or(i16::MAX);
        let slack = (numbers.len() / 8 + 64) as f64 * f64::from(f32::EPSILON);
        Estimator { metric, origin: Rounded::of(&numbers, metric, steps_max), slack, level: Level::new() }
    }

    /// The work for one code.
    pub(crate) fn work(&self) -> usize {
        15 + self.origin.elements.len() / 16
    }

    /// The bounds of the least distance to any of these codes; none if there is no code.
    #[inline]
    pub(crate) fn bounds(&self, mut codes: &[u8]) -> Option<Bounds> {
        let each = std::iter::from_fn(|| self.bounds_of(codes.split_off(..HEAD_BYTES + self.origin.elements.len())?));
        each.reduce(|a, b| Bounds { low: a.low.min(b.low), high: a.high.min(b.high) })
    }

    #[inline]
    fn bounds_of(&self, code: &[u8]) -> Option<Bounds> {
        let Estimator { metric, ref origin, slack, level } = *self;
        let [step, norm, error] = code.as_chunks().0.first_chunk()?.map(|bytes| f64::from(f32::from_le_bytes(bytes)));
        if (error + origin.error).is_infinite() {
            return Some(Bounds { low: f64::NEG_INFINITY, high: f64::INFINITY });
        }
        let product =
            f64::from(dispatch!(level, _simd => dot(&origin.elements, &code[HEAD_BYTES..]))) * step * origin.step;
        if metric == Metric::L2 {
            let squares = norm * norm + origin.norm * origin.norm;
            let (rounded, noise, errors) =
                (squares - 2.0 * product, 4.0 * slack * squares + UNDERFLOW, error + origin.error);
            let width = errors * (2.0 * (rounded + noise).sqrt() + errors) + noise;
            return Some(Bounds { low: rounded - width, high: rounded + width });
        }
        let whole = origin.norm + origin.error;
        let width = whole * error + origin.error * norm + slack * (1.0 + whole * (norm + error));
        Some(Bounds { low: 1.0 - product - width, high: 1.0 - product + width })
    }
}

/// It is compiled for each set of vector instructions. The sum is of integers, so all give the same result.
#[inline(always)]
fn dot(origin: &[i16], code: &[u8]) -> i32 {
    let mut sum = 0i32;
    // An adapter such as `fold` may be left as a call, and would then have only the basic instructions.
    for at in 0..origin.len().min(code.len()) {
        sum = sum.wrapping_add(i32::from(origin[at]).wrapping_mul(i32::from(code[at] as i8)));
    }
    sum
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::select;
    use proptest::test_runner::RngSeed;

    use super::*;

    fn bounds_and_distance(element: Element, metric: Metric, [a, b]: [Vec<u8>; 2]) -> (Bounds, f64) {
        let (origin, mut code) = (Origin::new(element, metric, a.into()), Vec::new());
        encode(element, metric, Vector::Blob(&b), &mut code);
        (Estimator::new(&origin).bounds(&code).unwrap(), origin.distance(Vector::Blob(&b)))
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 2000, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn the_bounds_hold_for_any_bytes(element in select(&Element::ALL), metric in select(&Metric::ALL), blobs: [[u8; 8]; 2]) {
            let (Bounds { low, high }, distance) = bounds_and_distance(element, metric, blobs.map(Vec::from));
            prop_assert!((low..=high).contains(&distance) || (low.is_infinite() && high.is_infinite()));
        }

        #[test]
        fn the_bounds_of_usual_vectors_are_close(
            metric in select(&Metric::ALL),
            pairs in vec((-1.0..1.0f32, -1.0..1.0f32), 1..80),
            scale in select(&[1e-6, 1.0, 1e9f32]),
            apart in select(&[0.0, 1e-6, 1.0f32]),
        ) {
            let blob = |apart: f32| pairs.iter().flat_map(|(a, b)| ((a + apart * b) * scale).to_le_bytes()).collect();
            let (Bounds { low, high }, distance) = bounds_and_distance(Element::Float32, metric, [blob(0.0), blob(apart)]);
            prop_assert!((low..=high).contains(&distance));
            prop_assert!(metric != Metric::Cosine || high - low < 0.03);
        }
    }
}
