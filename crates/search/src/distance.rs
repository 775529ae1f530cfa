//! Distances between vectors.
//!
//! All nodes must compute the same distance, but a floating-point sum depends on the order of its additions. So the order is fixed: element
//! `i` is added to partial sum `i % PARTIAL_SUM_LANES`, and the partial sums are added last. The compiler can vectorize this loop, but may
//! neither reorder nor fuse its operations.

use std::borrow::Cow;
use std::ops::{Add, Mul, Sub};

use dstore_json::Value;
use dstore_vectors::{DistanceEstimator, Metric};
use half::{bf16, f16};

use crate::budget::Budget;
use crate::error::Error;

/// The number of independent partial sums used to compute a vector distance. Changing this number reorders the floating-point additions,
/// and so changes the last digits of distances.
const PARTIAL_SUM_LANES: usize = 16;

/// The type of a vector's elements. They are little-endian.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ScalarType {
    Float32,
    Float64,
    Float16,
    BFloat16,
    Int8,
    UInt8,
}

impl ScalarType {
    pub(crate) const ALL: [ScalarType; 6] =
        [Self::Float32, Self::Float64, Self::Float16, Self::BFloat16, Self::Int8, Self::UInt8];

    pub(crate) fn name(self) -> &'static str {
        match self {
            ScalarType::Float32 => "FLOAT32",
            ScalarType::Float64 => "FLOAT64",
            ScalarType::Float16 => "FLOAT16",
            ScalarType::BFloat16 => "BFLOAT16",
            ScalarType::Int8 => "INT8",
            ScalarType::UInt8 => "UINT8",
        }
    }

    pub(crate) fn element_bytes(self) -> usize {
        match self {
            ScalarType::Float64 => 8,
            ScalarType::Float32 => 4,
            ScalarType::Float16 | ScalarType::BFloat16 => 2,
            ScalarType::Int8 | ScalarType::UInt8 => 1,
        }
    }

    /// Whether a JSON number is a valid vector element of this type. Integer types must represent it exactly.
    pub(crate) fn can_represent(self, number: f64) -> bool {
        match self {
            ScalarType::Int8 => f64::from(number as i8) == number,
            ScalarType::UInt8 => f64::from(number as u8) == number,
            ScalarType::Float32 | ScalarType::Float64 | ScalarType::Float16 | ScalarType::BFloat16 => true,
        }
    }

    fn encode(self, numbers: &[Value]) -> Vec<u8> {
        self.encode_f64s(numbers.iter().map(|number| number.as_f64().unwrap_or_default()))
    }

    fn encode_f64s(self, numbers: impl Iterator<Item = f64>) -> Vec<u8> {
        match self {
            ScalarType::Float32 => numbers.flat_map(|number| (number as f32).to_le_bytes()).collect(),
            ScalarType::Float64 => numbers.flat_map(f64::to_le_bytes).collect(),
            ScalarType::Float16 => numbers.flat_map(|number| f16::from_f32(number as f32).to_le_bytes()).collect(),
            ScalarType::BFloat16 => numbers.flat_map(|number| bf16::from_f32(number as f32).to_le_bytes()).collect(),
            ScalarType::Int8 | ScalarType::UInt8 => numbers.map(|number| number as i16 as u8).collect(),
        }
    }

    /// The elements of a vector, rounded to this type.
    pub(crate) fn blob_of(self, vector: Vector<'_>) -> Cow<'_, [u8]> {
        match vector {
            Vector::Blob(blob) => Cow::Borrowed(blob),
            Vector::Numbers(numbers) => Cow::Owned(self.encode(numbers)),
        }
    }

    /// The elements of a vector, rounded to this type and widened to `f64`.
    pub(crate) fn widen_to_f64s(self, vector: Vector<'_>) -> Vec<f64> {
        fn decode_elements<const BYTES: usize, T: Into<f64>>(
            blob: &[u8],
            decode: impl Fn([u8; BYTES]) -> T,
        ) -> Vec<f64> {
            blob.as_chunks().0.iter().map(|bytes| decode(*bytes).into()).collect()
        }
        let blob = &*self.blob_of(vector);
        match self {
            ScalarType::Float32 => decode_elements(blob, f32::from_le_bytes),
            ScalarType::Float64 => decode_elements(blob, f64::from_le_bytes),
            ScalarType::Float16 => decode_elements(blob, widen_f16),
            ScalarType::BFloat16 => decode_elements(blob, bf16::from_le_bytes),
            ScalarType::Int8 => decode_elements(blob, i8::from_le_bytes),
            ScalarType::UInt8 => decode_elements(blob, u8::from_le_bytes),
        }
    }

    /// Rounds a distance to the precision that Redis has for this type.
    #[inline]
    pub(crate) fn round_distance(self, distance: f64) -> f64 {
        if self == ScalarType::Float64 { distance } else { f64::from(distance as f32) }
    }

    /// The sum of the squared differences if `DIFFERENCES` is set; otherwise the dot product.
    fn squared_l2_or_dot<const DIFFERENCES: bool>(self, left: &[u8], right: &[u8]) -> f64 {
        match self {
            ScalarType::Float32 => lanewise_squared_l2_or_dot::<DIFFERENCES, _, _>(left, right, f32::from_le_bytes),
            ScalarType::Float64 => lanewise_squared_l2_or_dot::<DIFFERENCES, _, _>(left, right, f64::from_le_bytes),
            ScalarType::Float16 => lanewise_squared_l2_or_dot::<DIFFERENCES, _, _>(left, right, widen_f16),
            ScalarType::BFloat16 => lanewise_squared_l2_or_dot::<DIFFERENCES, _, _>(left, right, |[low, high]| {
                f32::from_le_bytes([0, 0, low, high])
            }),
            ScalarType::Int8 => {
                lanewise_squared_l2_or_dot::<DIFFERENCES, _, _>(left, right, |[byte]| f64::from(byte as i8))
            }
            ScalarType::UInt8 => lanewise_squared_l2_or_dot::<DIFFERENCES, _, _>(left, right, |[byte]| f64::from(byte)),
        }
    }
}

/// Converts an `f16` to `f32` without branches, so that the compiler can vectorize the calling loop. The branches in `f16::to_f32` would
/// prevent that.
fn widen_f16(bytes: [u8; 2]) -> f32 {
    /// The factor that corrects for the different exponent biases of `f32` and `f16`: `2^(127 - 15)`.
    const EXPONENT_BIAS_SCALE: f32 = (1u128 << 112) as f32;
    let bits = u32::from(u16::from_le_bytes(bytes));
    let magnitude = f32::from_bits((bits & 0x7FFF) << 13) * EXPONENT_BIAS_SCALE;
    let infinite = if bits & 0x7C00 == 0x7C00 { f32::INFINITY.to_bits() } else { 0 };
    f32::from_bits(magnitude.to_bits() | infinite | (bits & 0x8000) << 16)
}

#[inline(always)]
fn lanewise_squared_l2_or_dot<const DIFFERENCES: bool, const BYTES: usize, T>(
    left: &[u8],
    right: &[u8],
    decode: impl Fn([u8; BYTES]) -> T,
) -> f64
where
    T: Copy + Default + Add<Output = T> + Sub<Output = T> + Mul<Output = T> + Into<f64>,
{
    let term = |left, right| {
        let (left, right) = (decode(left), decode(right));
        if DIFFERENCES { (left - right) * (left - right) } else { left * right }
    };
    let (left, right) = (left.as_chunks::<BYTES>().0, right.as_chunks::<BYTES>().0);
    if left.len() < PARTIAL_SUM_LANES {
        // Each lane would hold one term or zero, so this sum has the same bits.
        let mut sum = T::default();
        for at in 0..left.len().min(right.len()) {
            sum = sum + term(left[at], right[at]);
        }
        return sum.into();
    }
    let (left, left_rest) = left.as_chunks::<PARTIAL_SUM_LANES>();
    let (right, right_rest) = right.as_chunks::<PARTIAL_SUM_LANES>();
    let mut lanes = [T::default(); PARTIAL_SUM_LANES];
    for (left, right) in left.iter().zip(right) {
        for lane in 0..PARTIAL_SUM_LANES {
            lanes[lane] = lanes[lane] + term(left[lane], right[lane]);
        }
    }
    for ((lane, &left), &right) in lanes.iter_mut().zip(left_rest).zip(right_rest) {
        *lane = *lane + term(left, right);
    }
    lanes.into_iter().fold(T::default(), T::add).into()
}

/// A vector in a document.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Vector<'a> {
    Blob(&'a [u8]),
    Numbers(&'a [Value]),
}

/// The vector of a query.
#[derive(Clone, Debug)]
pub(crate) struct QueryVector {
    element: ScalarType,
    metric: Metric,
    blob: bytes::Bytes,
    norm: f64,
}

impl QueryVector {
    pub(crate) fn new(element: ScalarType, metric: Metric, blob: bytes::Bytes) -> QueryVector {
        QueryVector { element, metric, norm: element.squared_l2_or_dot::<false>(&blob, &blob).sqrt(), blob }
    }

    pub(crate) fn metric(&self) -> Metric {
        self.metric
    }

    pub(crate) fn to_f64s(&self) -> Vec<f64> {
        self.element.widen_to_f64s(Vector::Blob(&self.blob))
    }

    pub(crate) fn distance_estimator(&self) -> DistanceEstimator {
        DistanceEstimator::new(&self.to_f64s(), self.metric)
    }

    pub(crate) fn dimensions(&self) -> usize {
        self.blob.len() / self.element.element_bytes()
    }

    /// The size of one vector.
    #[inline]
    pub(crate) fn blob_bytes(&self) -> usize {
        self.blob.len()
    }

    /// Whether no element is NaN or infinite.
    pub(crate) fn is_finite(&self) -> bool {
        self.norm.is_finite() || self.to_f64s().iter().all(|number| number.is_finite())
    }

    /// Estimates the CPU time of computing one distance to this vector, in nanoseconds.
    pub(crate) fn distance_cost(&self) -> usize {
        30 + self.dimensions()
    }

    /// Whether `distance <= radius`, after rounding the radius to the same precision as distances.
    pub(crate) fn is_within_radius(&self, distance: f64, radius: f64) -> bool {
        distance <= self.element.round_distance(radius)
    }

    /// Converts the compact JSON text of a valid vector to a blob of the query's element type.
    pub(crate) fn blob_from_json(&self, text: &[u8]) -> Vec<u8> {
        let numbers = str::from_utf8(text).unwrap_or_default().trim_matches(['[', ']']).split(',');
        self.element.encode_f64s(numbers.map(|number| number.parse().unwrap_or_default()))
    }

    /// The distance from the query to the nearest of the vectors in `blobs`; `None` if that is empty.
    #[inline]
    pub(crate) fn nearest_distance(&self, blobs: &[u8], budget: &dyn Budget) -> Result<Option<f64>, Error> {
        if blobs.is_empty() {
            return Ok(None);
        }
        let blobs = blobs.chunks_exact(self.blob.len());
        budget.spend(blobs.len() * self.distance_cost())?;
        Ok(blobs.map(|blob| self.distance_to_blob(blob)).reduce(f64::min))
    }

    /// The distance from the query to a vector of the same dimension.
    pub(crate) fn distance(&self, vector: Vector<'_>) -> f64 {
        self.distance_to_blob(&self.element.blob_of(vector))
    }

    /// The same for a vector in the query's element type.
    #[inline]
    pub(crate) fn distance_to_blob(&self, other: &[u8]) -> f64 {
        let element = self.element;
        element.round_distance(match self.metric {
            Metric::L2 => element.squared_l2_or_dot::<true>(&self.blob, other),
            Metric::InnerProduct => 1.0 - element.squared_l2_or_dot::<false>(&self.blob, other),
            Metric::Cosine => {
                let norms = self.norm * element.squared_l2_or_dot::<false>(other, other).sqrt();
                1.0 - element
                    .round_distance(element.squared_l2_or_dot::<false>(&self.blob, other) / norms)
                    .clamp(-1.0, 1.0)
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use dstore_vectors::DistanceBounds;
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::select;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn every_half_float_widens_as_in_the_library() {
        for half in (0..=u16::MAX).map(f16::from_bits) {
            let wide = widen_f16(half.to_le_bytes());
            assert!(wide.to_bits() == half.to_f32().to_bits() || wide.is_nan() && half.is_nan(), "{half}");
        }
    }

    #[test]
    fn each_type_and_length_gives_the_distances_of_the_formulas() {
        let json = |numbers: &[f64]| Value::parse(format!("{numbers:?}").as_bytes(), &dstore_json::Unlimited).unwrap();
        let dot = |left: &[f64], right: &[f64]| left.iter().zip(right).map(|(a, b)| a * b).sum::<f64>();
        for element in ScalarType::ALL {
            let lowest = if element == ScalarType::UInt8 { 1 } else { -125 };
            for length in 1..=3 * PARTIAL_SUM_LANES as i32 {
                let [a, b] =
                    [37, 101].map(|step| Vec::from_iter((0..length).map(|at| f64::from(lowest + at * step % 251))));
                let (aa, ab, bb) = (dot(&a, &a), dot(&a, &b), dot(&b, &b));
                for (metric, expected) in
                    Metric::ALL.into_iter().zip([aa + bb - 2.0 * ab, 1.0 - ab, 1.0 - ab / (aa * bb).sqrt()])
                {
                    let origin = QueryVector::new(element, metric, element.encode(json(&a).as_array().unwrap()).into());
                    let distance = origin.distance(Vector::Numbers(json(&b).as_array().unwrap()));
                    assert!((distance - expected).abs() < 1e-6, "{element:?} {metric:?} {length}: {distance}");
                }
            }
        }
    }

    #[test]
    fn the_order_of_a_sum_is_fixed() {
        let numbers = Vec::from_iter((1..1000).map(|number| 1.0 / number as f32));
        let lane = |lane| numbers.iter().skip(lane).step_by(16).map(|number| number * number).sum::<f32>();
        let blob = Vec::from_iter(numbers.iter().flat_map(|number| number.to_le_bytes()));
        assert_eq!(
            ScalarType::Float32.squared_l2_or_dot::<false>(&blob, &blob),
            f64::from((0..16).map(lane).sum::<f32>())
        );
    }

    fn bounds_and_distance(element: ScalarType, metric: Metric, [a, b]: [Vec<u8>; 2]) -> (DistanceBounds, f64) {
        let (origin, mut code) = (QueryVector::new(element, metric, a.into()), Vec::new());
        dstore_vectors::encode(&element.widen_to_f64s(Vector::Blob(&b)), metric, &mut code);
        (origin.distance_estimator().vector_distance_bounds(&code).next().unwrap(), origin.distance(Vector::Blob(&b)))
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 2000, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn the_bounds_of_a_code_hold_for_any_bytes(element in select(&ScalarType::ALL), metric in select(&Metric::ALL), blobs: [[u8; 8]; 2]) {
            let (DistanceBounds { low, high }, distance) = bounds_and_distance(element, metric, blobs.map(Vec::from));
            let is_open = low.is_infinite() && high.is_infinite();
            prop_assert!((low..=high).contains(&distance) || is_open || (low.is_nan() && distance.is_nan()));
        }

        #[test]
        fn the_bounds_of_usual_vectors_are_close(
            metric in select(&Metric::ALL),
            pairs in vec((-1.0..1.0f32, -1.0..1.0f32), 1..80),
            scale in select(&[1e-6, 1.0, 1e9f32]),
            apart in select(&[0.0, 1e-6, 1.0f32]),
        ) {
            let blob = |apart: f32| pairs.iter().flat_map(|(a, b)| ((a + apart * b) * scale).to_le_bytes()).collect();
            let (DistanceBounds { low, high }, distance) = bounds_and_distance(ScalarType::Float32, metric, [blob(0.0), blob(apart)]);
            prop_assert!((low..=high).contains(&distance));
            prop_assert!(metric != Metric::Cosine || high - low < 0.03);
        }
    }
}
