//! A *refinement* is a second quantization bit for each element of an IVF list entry. It halves the standard deviation of the distance
//! estimate.
//!
//! ```text
//!  refinement = base:f32 | factor:f32 | bits      little-endian; those of a list follow each other in the order of its entries
//!
//!  distance ≈ distance to the centroid + base - factor × (<query, signs> + <query, second signs> / 2)
//! ```
//!
//! With both bits, each element of the rotated residual is quantized to -1.5, -0.5, 0.5 or 1.5 times the elements' RMS.
//! A scan reads thousands of entries, but the second bits of only a few dozen candidates. See Gao and others,
//! "Practical and asymptotically optimal quantization of high-dimensional vectors in Euclidean space for approximate
//! nearest neighbor search", SIGMOD 2025.

use fearless_simd::f32x16;
use fearless_simd::prelude::*;

use crate::kernels::{DIMENSION_ALIGNMENT, deterministic_zip_sum};
use crate::metric::Metric;

const HEADER_BYTES: usize = 8;
const SECOND_BIT_WEIGHT: f32 = 0.5;
/// The error variance of a 2-bit distance estimate when the query has length 1 and the entry's scale coefficient (`factor`) is 1.
const TWO_BIT_ERROR_VARIANCE: f32 = 0.106;

/// Returns the extra bytes that one vector needs to be stored at 2 bits per element instead of 1, including a header.
pub const fn refinement_bytes(dimensions: usize) -> usize {
    HEADER_BYTES + dimensions.next_multiple_of(DIMENSION_ALIGNMENT) / 8
}

/// The extra data that refines one vector's quantization from 1 to 2 bits per element: the additional bits, and the coefficients for
/// estimating distances with them.
pub(crate) struct Refinement<'a> {
    base: f32,
    factor: f32,
    pub(crate) signs: &'a [u8],
}

impl Refinement<'_> {
    /// Appends to `out` one more bit of precision for each element of `residual`, a vector's difference from its centroid. `residual` and
    /// `centroid` must be rotated already. `rounded` is a scratch buffer.
    #[inline(always)]
    pub(crate) fn encode_residual<S: Simd>(
        simd: S,
        (residual, centroid): (&[f32], &[f32]),
        metric: Metric,
        rounded: &mut [f32],
        out: &mut Vec<u8>,
    ) {
        let (squares, start) = (deterministic_zip_sum(residual, residual, |a, b| a * b), out.len());
        let (step, one) = ((squares / residual.len() as f32).sqrt(), f32x16::splat(simd, 1.0));
        out.extend([0; HEADER_BYTES]);
        for (numbers, rounded) in residual.as_chunks().0.iter().zip(rounded.as_chunks_mut::<16>().0) {
            let numbers = f32x16::load_array_ref(simd, numbers);
            let signs = numbers.simd_gt(0.0).select(one, -one);
            let are_above = numbers.simd_gt(signs * step);
            (signs + are_above.select(one, -one) * SECOND_BIT_WEIGHT).store_slice(rounded);
            out.extend((are_above.to_bitmask() as u16).to_le_bytes());
        }
        let head = metric.distance_estimate_coefficients(
            squares,
            deterministic_zip_sum(rounded, residual, |a, b| a * b),
            deterministic_zip_sum(rounded, centroid, |a, b| a * b),
        );
        out[start..][..HEADER_BYTES].copy_from_slice(head.map(f32::to_le_bytes).as_flattened());
    }

    /// Reads the data that refines vector number `entry` of an IVF list from 1 to 2 bits per element. Returns `None` if `entry` is out of
    /// range.
    pub(crate) fn decode_entry(refinements: &[u8], dimensions: usize, entry: usize) -> Option<Refinement<'_>> {
        let (head, signs) = refinements.chunks_exact(refinement_bytes(dimensions)).nth(entry)?.split_at(HEADER_BYTES);
        let [base, factor] = [0, 1].map(|at| f32::from_le_bytes(head.as_chunks().0[at]));
        Some(Refinement { base, factor, signs })
    }

    /// Estimates how much farther the query is from this vector than from its centroid. Each element is quantized to two bits, read as ±1:
    /// `first` is the query's dot product with all first bits, and `second` with all second bits.
    pub(crate) fn distance_relative_to_centroid(&self, first: f32, second: f32) -> f32 {
        self.base - self.factor * (first + SECOND_BIT_WEIGHT * second)
    }

    /// Returns the standard deviation of the estimate from `distance_relative_to_centroid`. `squares` is the query's squared distance from the centroid
    /// or, for the inner product metric, the query's squared norm. `rounding` is the variance that the quantized lookup tables add to a dot
    /// product.
    pub(crate) fn distance_std_dev(&self, squares: f32, rounding: f32) -> f32 {
        self.factor
            * (TWO_BIT_ERROR_VARIANCE * squares + (1.0 + SECOND_BIT_WEIGHT * SECOND_BIT_WEIGHT) * rounding).sqrt()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Candidate, DistanceEstimator, IvfScan, ListWriter, SearchGoal, encode};

    const DIMENSIONS: u64 = 150;
    const VECTORS: u32 = 1_000;

    fn point(number: u32) -> Vec<f64> {
        let noise =
            |seed: u64| (0..3).fold(seed + 1, |bits, _| (bits ^ bits >> 29).wrapping_mul(0x9E37_79B9_7F4A_7C15));
        (0..DIMENSIONS).map(|at| (noise(u64::from(number) * DIMENSIONS + at) >> 54) as f64 - 400.0).collect()
    }

    fn code(numbers: &[f64], metric: Metric) -> Vec<u8> {
        let mut code = Vec::new();
        encode(numbers, metric, &mut code);
        code
    }

    /// Builds a test cluster, and returns its centroid, its IVF list, and the list's second quantization bits.
    fn write(metric: Metric) -> [Vec<u8>; 3] {
        let codes = Vec::from_iter((0..VECTORS).map(|id| code(&point(id), metric)));
        let centroid =
            crate::cluster_codes(&Vec::from_iter(codes.iter().map(Vec::as_slice)), codes.len()).remove(0).centroid;
        let (mut writer, mut list, mut refinements) = (ListWriter::new(&centroid, metric), Vec::new(), Vec::new());
        for (id, code) in (0..).zip(&codes) {
            writer.push_with_refinement(id, code, &mut list, &mut refinements);
        }
        [centroid, list, refinements]
    }

    #[test]
    fn refined_bounds_are_twice_as_tight_and_fail_as_rarely() {
        for metric in [Metric::L2, Metric::Cosine, Metric::InnerProduct] {
            let ([centroid, list, refinements], query) = (write(metric), point(VECTORS));
            // With an effort of 4, a lower bound is one standard deviation below its estimate, so about a sixth of the
            // true distances fall below it.
            let [coarse, fine] = [(); 2].map(|()| {
                let mut scan = IvfScan::new(&query, metric, SearchGoal::Nearest { count: VECTORS as usize, effort: 4 });
                scan.add_centroids(0, &centroid);
                scan.next_list();
                scan.scan_ivf_list(&list, &mut |_| true);
                scan
            });
            let gap = |Candidate { id, low, .. }| {
                let bounds =
                    DistanceEstimator::new(&query, metric).nearest_distance_bounds(&code(&point(id), metric)).unwrap();
                bounds.low.midpoint(bounds.high) - f64::from(low)
            };
            let both =
                [coarse.into_candidates(), fine.into_refined_candidates(|_| Ok::<_, ()>(&refinements[..])).unwrap()];
            let [coarse, fine] = both.map(|candidates| {
                let gaps = Vec::from_iter(candidates.into_iter().map(gap));
                let failures = gaps.iter().filter(|gap| **gap < 0.0).count();
                assert!(gaps.len() == VECTORS as usize && (120..200).contains(&failures), "{metric:?}: {failures}");
                gaps.iter().map(|gap| gap.abs()).sum::<f64>()
            });
            assert!(fine < 0.55 * coarse, "{metric:?}: {fine} and {coarse}");
        }
    }

    #[test]
    fn the_stored_bytes_stay_the_same() {
        let [.., refinements] = write(Metric::L2);
        assert_eq!(
            refinements.iter().fold(0u64, |hash, &byte| hash.wrapping_mul(257).wrapping_add(byte.into())),
            8_791_631_768_524_019_178
        );
    }
}
