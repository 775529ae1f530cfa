//! The SIMD kernels of vector search. Callers inline each kernel into the `dispatch!` macro, which compiles it for SSE, AVX2 and AVX-512,
//! or for NEON.
//!
//! The kernels use plain `for` loops. An iterator adapter such as `fold` may not be inlined, and would then be compiled
//! without the wider SIMD instructions.

use std::ops::Add;

use fearless_simd::prelude::*;
use fearless_simd::{f32x16, i8x16, i8x32, i16x16, i16x32, i32x16, u8x16, u8x32, u8x64, u16x8, u16x32, u32x16};

/// Vectors are padded to a multiple of this many elements before rotation.
pub(crate) const DIMENSION_ALIGNMENT: usize = 32;
/// The largest value in a lookup table of [`fast_scan`], chosen so that the sum of two fits in a byte.
pub(crate) const LOOKUP_TABLE_VALUE_MAX: u8 = 127;

/// Asks the processor to load these bytes into its cache, without waiting for them. Stable Rust has this only for x86.
#[inline(always)]
#[cfg_attr(not(target_arch = "x86_64"), allow(unused_variables))]
pub(crate) fn prefetch<S: Simd>(simd: S, bytes: &[u8]) {
    #[cfg(target_arch = "x86_64")]
    if let Some(sse2) = simd.level().as_sse2() {
        prefetch_cache_lines(sse2, bytes);
    }
}

#[cfg(target_arch = "x86_64")]
fearless_simd::kernel!(
    #[inline]
    fn prefetch_cache_lines(_sse2: Sse2, bytes: &[u8]) {
        use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        for line in bytes.chunks(64) {
            _mm_prefetch::<_MM_HINT_T0>(line.as_ptr().cast());
        }
    }
);

/// Sums `term(left[i], right[i])` in a fixed order, so that all CPUs give the same result. It keeps 16 partial sums,
/// and adds them last.
#[inline(always)]
pub(crate) fn deterministic_zip_sum<A: Copy, B: Copy, T>(left: &[A], right: &[B], term: impl Fn(A, B) -> T) -> T
where
    T: Copy + Default + Add<Output = T>,
{
    let ((left, left_rest), (right, right_rest)) = (left.as_chunks::<16>(), right.as_chunks::<16>());
    let mut lanes = [T::default(); 16];
    for (left, right) in left.iter().zip(right) {
        for lane in 0..16 {
            lanes[lane] = lanes[lane] + term(left[lane], right[lane]);
        }
    }
    let rest = left_rest.iter().zip(right_rest).map(|(&left, &right)| term(left, right));
    // Without `black_box`, the compiler would vectorize for this final sum, and slow the loop above.
    std::hint::black_box(lanes).into_iter().chain(rest).fold(T::default(), T::add)
}

/// Returns the dot product of a 16-bit query vector and an 8-bit quantized vector. The bytes of `code` are read as `i8`.
#[inline(always)]
pub(crate) fn dot<S: Simd>(simd: S, wide: &[i16], code: &[u8]) -> i32 {
    let ((wide, mut wide_rest), (code, mut code_rest)) = (wide.as_chunks(), code.as_chunks());
    let mut sums = i32x16::splat(simd, 0);
    for (wide, code) in wide.iter().zip(code) {
        let (low, high) = u8x32::load_array_ref(simd, code).bitcast::<i8x32<S>>().widen();
        sums += low.combine(high).pairwise_dot_product(i16x32::load_array_ref(simd, wide));
    }
    let (mut sums, more) = sums.split();
    if let Some((wide, code)) = wide_rest.split_off(..16).zip(code_rest.split_off(..16)) {
        let (low, high) = u8x16::from_slice(simd, code).bitcast::<i8x16<S>>().widen();
        sums += low.combine(high).pairwise_dot_product(i16x16::from_slice(simd, wide));
    }
    let mut sum = (sums + more).reduce_sum();
    for (&wide, &element) in wide_rest.iter().zip(code_rest) {
        sum = sum.wrapping_add(i32::from(wide) * i32::from(element as i8));
    }
    sum
}

/// The pseudo-random sign flips of [`apply_random_rotation`]. Stored IVF lists depend on them, so they must never change.
static SIGNS: [[f32; 16]; 61] = {
    let (mut signs, mut at, mut state) = ([[1.0; 16]; 61], 0, 1u64);
    while at < 16 * signs.len() {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        if state >> 63 == 1 {
            signs[at / 16][at % 16] = -1.0;
        }
        at += 1;
    }
    signs
};

/// A fixed pseudo-random rotation, which spreads each element over all dimensions. The vector's length must be a multiple of
/// [`DIMENSION_ALIGNMENT`].
///
/// Each pass flips some signs, and interleaves the sums and differences of the vector's two halves. This is the butterfly step of the
/// Hadamard transform, but does not need a power-of-two length.
#[inline(always)]
pub(crate) fn apply_random_rotation<S: Simd>(simd: S, vector: &mut Vec<f32>, scratch: &mut Vec<f32>) {
    scratch.resize(vector.len(), 0.0);
    let mut signs = SIGNS.iter().cycle();
    for _ in 0..vector.len().ilog2() + 5 {
        let (first, second) = vector.split_at(vector.len() / 2);
        let halves = first.as_chunks().0.iter().zip(second.as_chunks().0);
        for (((a, b), out), signs) in halves.zip(scratch.as_chunks_mut::<DIMENSION_ALIGNMENT>().0).zip(&mut signs) {
            let signs = f32x16::load_array_ref(simd, signs) * std::f32::consts::FRAC_1_SQRT_2;
            let a = f32x16::load_array_ref(simd, a) * signs;
            let b = f32x16::load_array_ref(simd, b) * std::f32::consts::FRAC_1_SQRT_2;
            let (low, high) = (a + b).interleave(a - b);
            low.store_slice(&mut out[..16]);
            high.store_slice(&mut out[16..]);
        }
        std::mem::swap(vector, scratch);
    }
}

/// Computes the query's quantized dot products with 16 one-bit vectors in parallel. For each vector, it sums one table lookup per four
/// bits.
///
/// `bits` is transposed: each 16 bytes hold one byte from each of the 16 vectors. At the same offset, `tables` has two 16-entry lookup
/// tables, for that byte's low and high nibble. See André, Kermarrec and Le Scouarnec, "Cache locality is not enough", VLDB 2015.
#[inline(always)]
pub(crate) fn fast_scan<S: Simd>(simd: S, tables: &[[[u8; 64]; 2]], bits: &[[u8; 64]]) -> u32x16<S> {
    /// The number of 32-dimension chunks that can be accumulated before a 16-bit sum could overflow.
    const CHUNKS_PER_U16_SUM_MAX: usize = u16::MAX as usize / (8 * LOOKUP_TABLE_VALUE_MAX as usize);
    let mut sums = u32x16::splat(simd, 0);
    for (tables, bits) in tables.chunks(CHUNKS_PER_U16_SUM_MAX).zip(bits.chunks(CHUNKS_PER_U16_SUM_MAX)) {
        // Each 16-bit lane of `both` accumulates `even + (odd << 8)` for two adjacent vectors. Subtracting `odd << 8` recovers `even`.
        let (mut both, mut odd) = (u16x32::splat(simd, 0), u16x32::splat(simd, 0));
        for ([low, high], bits) in tables.iter().zip(bits) {
            let bits = u8x64::load_array_ref(simd, bits);
            let shifted: u8x64<S> = (bits.bitcast::<u16x32<S>>() >> 4).bitcast();
            let values = u8x64::load_array_ref(simd, low).swizzle_dyn_within_blocks(bits & 15)
                + u8x64::load_array_ref(simd, high).swizzle_dyn_within_blocks(shifted & 15);
            both += values.bitcast::<u16x32<S>>();
            odd += values.bitcast::<u16x32<S>>() >> 8;
        }
        let odd = fold_32_lanes_into_8(odd);
        let (first, second) = (fold_32_lanes_into_8(both) - (odd << 8)).interleave(odd);
        let (first, second) = first.combine(second).widen();
        sums += first.combine(second);
    }
    sums
}

#[inline(always)]
fn fold_32_lanes_into_8<S: Simd>(lanes: u16x32<S>) -> u16x8<S> {
    let (low, high) = lanes.split();
    let (low, high) = (low + high).split();
    low + high
}

#[cfg(test)]
mod tests {
    use fearless_simd::{Level, dispatch};

    use super::*;

    fn bytes(len: usize, seed: u32) -> Vec<u8> {
        (seed..).take(len).map(|at| (at.wrapping_mul(at).wrapping_mul(2_654_435_761) >> 24) as u8).collect()
    }

    #[test]
    fn products_and_look_ups_equal_plain_loops() {
        for level in [Level::baseline(), Level::new()] {
            for len in 0..100 {
                let (wide, code) =
                    (Vec::from_iter(bytes(len, 1).iter().map(|&it| i16::from(it as i8) * 255)), bytes(len, 500));
                let plain: i32 = wide.iter().zip(&code).map(|(&a, &b)| i32::from(a) * i32::from(b as i8)).sum();
                assert_eq!(dispatch!(level, simd => dot(simd, &wide, &code)), plain);
            }
            for (strides, least) in [(1, 0), (12, 0), (65, 0), (1024, LOOKUP_TABLE_VALUE_MAX)] {
                let values = Vec::from_iter(bytes(128 * strides, 7).iter().map(|value| least.max(value / 2)));
                let (tables, bits, mut plain) = (values.as_chunks().0.as_chunks().0, bytes(64 * strides, 9), [0; 16]);
                for (at, byte) in bits.iter().map(|&byte| usize::from(byte)).enumerate() {
                    let ([low, high], start) = (tables[at / 64], at % 64 / 16 * 16);
                    plain[at % 16] += u32::from(low[start + byte % 16] + high[start + byte / 16]);
                }
                assert_eq!(dispatch!(level, simd => fast_scan(simd, tables, bits.as_chunks().0).to_array()), plain);
            }
        }
    }

    #[test]
    fn a_rotation_keeps_the_norm_and_spreads_each_element() {
        for len in [32, 96, 384, 800, 992, 1952] {
            for at in 0..len {
                let [basic, rotated] = [Level::baseline(), Level::new()].map(|level| {
                    let mut vector = Vec::from_iter((0..len).map(|other| f32::from(other == at)));
                    dispatch!(level, simd => apply_random_rotation(simd, &mut vector, &mut Vec::new()));
                    vector
                });
                assert_eq!(basic, rotated);
                assert!((deterministic_zip_sum(&rotated, &rotated, |a, b| a * b) - 1.0).abs() < 1e-4);
                assert!(
                    deterministic_zip_sum(&rotated, &rotated, |a, _| a.abs()) > 0.55 * (len as f32).sqrt(),
                    "{at} of {len}"
                );
            }
        }
    }
}
