//! IVF lists. A *list* holds the vectors of one cluster, quantized to one bit per element.
//!
//! ```text
//!  list  = block ...
//!  block = id:u32 × 16 | base:f32 × 16 | factor:f32 × 16 | byte 0 of the bits × 16 | byte 1 × 16 | ...      little-endian
//! ```
//!
//! A vector's bits are the signs of its residual (vector minus centroid), after a random rotation. `base` and `factor` are coefficients
//! computed for each vector. A search rotates the query in the same way, reads the bits as ±1, and estimates:
//!
//! ```text
//!  distance ≈ distance to the centroid + base - factor × <query, signs>
//! ```
//!
//! This estimate is unbiased and has a known standard deviation: Gao and Long, "RaBitQ", SIGMOD 2024. In an unused slot, all bits of the
//! id, `base` and `factor` are set. Blocks are independent, so a list may be stored in pieces.

use fearless_simd::prelude::*;
use fearless_simd::{Level, dispatch, f32x16, u8x64};

use crate::codes::{Code, WideCode};
use crate::kernels::{
    DIMENSION_ALIGNMENT, LOOKUP_TABLE_VALUE_MAX, apply_random_rotation, deterministic_zip_sum, fast_scan,
};
use crate::metric::Metric;
use crate::refinement::Refinement;

/// The number of vectors in one block of an IVF list. SIMD scans them together.
pub const VECTORS_PER_BLOCK: usize = 16;
const HEADER_COLUMN_BYTES: usize = 4 * VECTORS_PER_BLOCK;
const BLOCK_HEADER_BYTES: usize = 3 * HEADER_COLUMN_BYTES;
const UNUSED_SLOT_MARKER: [u8; 4] = [u8::MAX; 4];
/// The error variance of a 1-bit distance estimate, `1 - 2/π`, when the query has length 1 and the entry's scale coefficient (`factor`) is
/// 1.
const ONE_BIT_ERROR_VARIANCE: f32 = 1.0 - std::f32::consts::FRAC_2_PI;

/// The size in bytes of one block of an IVF list.
pub const fn block_bytes(dimensions: usize) -> usize {
    BLOCK_HEADER_BYTES + dimensions.next_multiple_of(DIMENSION_ALIGNMENT) / 8 * VECTORS_PER_BLOCK
}

/// The id of an entry; `None` if its slot is unused.
#[inline(always)]
pub(crate) fn id_at(block: &[u8], entry: usize) -> Option<u32> {
    Some(block.as_chunks().0[entry]).filter(|id| *id != UNUSED_SLOT_MARKER).map(u32::from_le_bytes)
}

/// The ids of all vectors in an encoded IVF list.
pub fn vector_ids_in_list(list: &[u8], dimensions: usize) -> impl Iterator<Item = u32> {
    list.chunks_exact(block_bytes(dimensions))
        .flat_map(|block| (0..VECTORS_PER_BLOCK).filter_map(|at| id_at(block, at)))
}

/// Removes the first entry with this id, and moves the last entry into its slot. Returns false if the id is not in the list.
pub fn remove_from_list(list: &mut Vec<u8>, dimensions: usize, id: u32) -> bool {
    let Some(place) = vector_ids_in_list(list, dimensions).position(|other| other == id) else { return false };
    let (bytes, last) = (block_bytes(dimensions), vector_ids_in_list(list, dimensions).count() - 1);
    let bytes_of = |entry: usize| {
        let (start, at) = (entry / VECTORS_PER_BLOCK * bytes, entry % VECTORS_PER_BLOCK);
        let head = (4 * at..BLOCK_HEADER_BYTES).step_by(HEADER_COLUMN_BYTES).flat_map(|first| first..first + 4);
        head.chain((BLOCK_HEADER_BYTES + at..bytes).step_by(VECTORS_PER_BLOCK)).map(move |byte| start + byte)
    };
    for (to, from) in bytes_of(place).zip(bytes_of(last)) {
        list[to] = list[from];
        list[from] = u8::MAX;
    }
    list.truncate(last.div_ceil(VECTORS_PER_BLOCK) * bytes);
    true
}

/// Raises every distance estimate for an IVF list entry by `amount`, by adding it to the estimate's stored constant term (`base`).
pub(crate) fn add_distance_bias(list: &mut [u8], dimensions: usize, entry: usize, amount: f32) {
    let bases = &mut list[entry / VECTORS_PER_BLOCK * block_bytes(dimensions) + HEADER_COLUMN_BYTES..];
    let base = &mut bases.as_chunks_mut().0[entry % VECTORS_PER_BLOCK];
    *base = (f32::from_le_bytes(*base) + amount).to_le_bytes();
}

/// Encodes vectors as entries of one centroid's IVF list.
#[derive(Debug)]
pub struct ListWriter {
    metric: Metric,
    negated_centroid: Vec<f32>,
    rotated_centroid: Vec<f32>,
    residual: Vec<f32>,
    scratch: Vec<f32>,
}

impl ListWriter {
    /// Creates a writer for the IVF list around `centroid`, which may be any 8-bit quantized vector with a finite quantization error.
    pub fn new(centroid: &[u8], metric: Metric) -> ListWriter {
        let (centroid, mut scratch) = (Code::new(centroid), Vec::new());
        let [negated_centroid, mut rotated_centroid] = [-1.0, 1.0].map(|multiple| {
            let mut numbers = vec![0.0; centroid.elements.len().next_multiple_of(DIMENSION_ALIGNMENT)];
            centroid.add_scaled_to(&mut numbers, multiple);
            numbers
        });
        dispatch!(Level::new(), simd => apply_random_rotation(simd, &mut rotated_centroid, &mut scratch));
        ListWriter { metric, negated_centroid, rotated_centroid, residual: Vec::new(), scratch }
    }

    /// Reduces an 8-bit quantized vector to 1 bit per element, and appends it to an IVF list. `list` need not be the whole list: its last
    /// blocks are enough. `id` must be less than `u32::MAX`.
    pub fn push(&mut self, id: u32, code: &[u8], list: &mut Vec<u8>) {
        let bytes = block_bytes(self.rotated_centroid.len());
        let last = list.rchunks_exact(bytes).next();
        let free = last.and_then(|block| (0..VECTORS_PER_BLOCK).find(|&entry| id_at(block, entry).is_none()));
        if free.is_none() {
            list.resize(list.len() + bytes, u8::MAX);
        }
        let start = list.len() - bytes;
        dispatch!(Level::new(), simd => self.write_entry(simd, id, Code::new(code), &mut list[start..], free.unwrap_or(0)));
    }

    /// Appends a vector's 1-bit entry to `list`, and a second quantization bit per element to `refinements`.
    pub fn push_with_refinement(&mut self, id: u32, code: &[u8], list: &mut Vec<u8>, refinements: &mut Vec<u8>) {
        self.push(id, code, list);
        let ListWriter { metric, rotated_centroid, residual, scratch, .. } = self;
        dispatch!(Level::new(), simd => Refinement::encode_residual(simd, (residual, rotated_centroid), *metric, scratch, refinements));
    }

    #[inline(always)]
    fn write_entry<S: Simd>(&mut self, simd: S, id: u32, code: Code<'_>, block: &mut [u8], entry: usize) {
        let ListWriter { metric, negated_centroid, rotated_centroid, residual, scratch } = self;
        residual.clone_from(negated_centroid);
        code.add_scaled_to(residual, 1.0);
        apply_random_rotation(simd, residual, scratch);
        let [base, factor] = metric.distance_estimate_coefficients(
            deterministic_zip_sum(residual, residual, |a, b| a * b),
            deterministic_zip_sum(residual, residual, |a, _| a.abs()),
            deterministic_zip_sum(residual, rotated_centroid, |a, b| if a > 0.0 { b } else { -b }),
        );
        let (head, bits) = block.split_at_mut(BLOCK_HEADER_BYTES);
        for (column, word) in head.chunks_mut(HEADER_COLUMN_BYTES).zip([id, base.to_bits(), factor.to_bits()]) {
            column.as_chunks_mut().0[entry] = word.to_le_bytes();
        }
        for (numbers, rows) in residual.as_chunks().0.iter().zip(bits.as_chunks_mut::<{ 2 * VECTORS_PER_BLOCK }>().0) {
            let signs = f32x16::load_array_ref(simd, numbers).simd_gt(0.0).to_bitmask();
            rows[entry] = signs as u8;
            rows[VECTORS_PER_BLOCK + entry] = (signs >> 8) as u8;
        }
    }
}

/// The estimated distances from the query to the 16 vectors in one block of an IVF list. For an empty slot, `offsets` and `factors` hold
/// NaN.
pub(crate) struct BlockEstimates<S: Simd> {
    /// The query's estimated distance to each entry, minus the query's distance to the list's centroid.
    pub(crate) offsets: f32x16<S>,
    pub(crate) factors: f32x16<S>,
    /// The dot product of the rotated query with each entry's 1-bit code, read as ±1.
    pub(crate) products: f32x16<S>,
}

/// A query's lookup tables: for each group of four elements, its dot product with all 16 sign patterns, quantized to 7 bits.
#[derive(Debug)]
pub(crate) struct LookupTables {
    values: Vec<[[u8; 64]; 2]>,
    /// The scale of `values`: a difference of 1 there stands for this difference in the dot product.
    step: f32,
}

impl LookupTables {
    /// The lookup tables store signed dot products as unsigned bytes, in which this value stands for 0.
    const ZERO_POINT: f32 = (LOOKUP_TABLE_VALUE_MAX / 2) as f32;

    #[inline(always)]
    pub(crate) fn new<S: Simd>(simd: S, query: &WideCode) -> LookupTables {
        let mut rotated = Vec::from_iter(query.elements.iter().map(|&element| f32::from(element)));
        rotated.resize(rotated.len().next_multiple_of(DIMENSION_ALIGNMENT), 0.0);
        apply_random_rotation(simd, &mut rotated, &mut Vec::new());
        let fours = rotated.as_chunks::<4>().0;
        let largest = fours.iter().map(|four| four.iter().map(|number| number.abs()).sum()).fold(1.0, f32::max);
        let (mut values, factor) =
            (vec![[[0; 64]; 2]; rotated.len() / DIMENSION_ALIGNMENT], LookupTables::ZERO_POINT / largest);
        let signs: [[f32; 16]; 4] =
            [1, 2, 4, 8].map(|bit| std::array::from_fn(|pattern| if pattern & bit == 0 { -factor } else { factor }));
        for (at, four) in fours.iter().enumerate() {
            let mut products = f32x16::splat(simd, LookupTables::ZERO_POINT + 0.5);
            for (signs, &number) in signs.iter().zip(four) {
                products += f32x16::load_array_ref(simd, signs) * number;
            }
            let products = products.to_int::<fearless_simd::i32x16<S>>().to_array();
            for (value, product) in values[at / 8][at % 2][at % 8 / 2 * 16..].iter_mut().zip(products) {
                *value = product as u8;
            }
        }
        LookupTables { values, step: query.step as f32 / factor }
    }

    /// Returns the standard deviation of a 1-bit distance estimate, which the caller must still multiply by the entry's scale coefficient
    /// (`factor`). `squares` is the query's squared distance from the centroid or, for the inner product metric, the query's squared norm.
    pub(crate) fn estimate_error_std_dev(&self, squares: f32) -> f32 {
        (ONE_BIT_ERROR_VARIANCE * squares + self.quantization_variance()).sqrt()
    }

    /// Returns the error variance that a dot product gains because the lookup table values are rounded to 7 bits.
    fn quantization_variance(&self) -> f32 {
        self.step * self.step / 12.0 * (8 * self.values.len()) as f32
    }

    /// Estimates from 2 bits per element how much farther the query is from an entry than from the centroid, and returns the estimate with
    /// its standard deviation. `product` is the query's dot product with the entry's 1-bit code. `squares` is the query's squared distance
    /// from the centroid or, for the inner product metric, the query's squared norm.
    pub(crate) fn two_bit_offset_and_std_dev(
        &self,
        refinement: &Refinement<'_>,
        product: f32,
        squares: f32,
    ) -> (f32, f32) {
        let mut sum = 0;
        for ([low, high], bytes) in self.values.iter().zip(refinement.signs.as_chunks::<4>().0) {
            for (at, byte) in bytes.map(usize::from).into_iter().enumerate() {
                sum += u32::from(low[16 * at + byte % 16]) + u32::from(high[16 * at + byte / 16]);
            }
        }
        let second = (sum as f32 - self.zero_point_sum()) * self.step;
        (
            refinement.distance_relative_to_centroid(product, second),
            refinement.distance_std_dev(squares, self.quantization_variance()),
        )
    }

    /// Returns the offset to subtract from the sum of a vector's table lookups. Each looked-up value is stored with `ZERO_POINT` added.
    #[inline(always)]
    fn zero_point_sum(&self) -> f32 {
        LookupTables::ZERO_POINT * (8 * self.values.len()) as f32
    }

    #[inline(always)]
    pub(crate) fn estimate_block_distances<S: Simd>(&self, simd: S, block: &[u8]) -> BlockEstimates<S> {
        let (head, bits) = block.as_chunks().0.split_at(BLOCK_HEADER_BYTES / HEADER_COLUMN_BYTES);
        let bases: f32x16<S> = u8x64::load_array_ref(simd, &head[1]).bitcast();
        let factors: f32x16<S> = u8x64::load_array_ref(simd, &head[2]).bitcast();
        let sums: f32x16<S> = fast_scan(simd, &self.values, bits).cast_signed().to_float();
        let products = (sums - self.zero_point_sum()) * self.step;
        BlockEstimates { offsets: bases - factors * products, factors, products }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codes::encode;

    const DIMENSIONS: usize = 70;

    fn list_of(ids: &[u32]) -> Vec<u8> {
        let code = |id: u32| {
            let mut code = Vec::new();
            encode(
                &Vec::from_iter((1..=DIMENSIONS as u32).map(|at| f64::from(at * at * (id + 1) % 101))),
                Metric::L2,
                &mut code,
            );
            code
        };
        let (mut writer, mut list) = (ListWriter::new(&code(50), Metric::L2), Vec::new());
        for &id in ids {
            writer.push(id, &code(id), &mut list);
        }
        list
    }

    #[test]
    fn a_removal_leaves_the_list_of_the_other_entries() {
        let mut ids = Vec::from_iter(0..35);
        let mut list = list_of(&ids);
        while !ids.is_empty() {
            let id = ids.swap_remove(100 % ids.len());
            assert!(remove_from_list(&mut list, DIMENSIONS, id));
            assert!(!remove_from_list(&mut list, DIMENSIONS, id));
            assert_eq!(list, list_of(&ids));
        }
    }

    /// Pins the stored format: if the rotation changed, existing IVF lists would silently lose recall.
    #[test]
    fn the_stored_bytes_stay_the_same() {
        let hash =
            list_of(&[1, 2, 3]).iter().fold(0u64, |hash, &byte| hash.wrapping_mul(257).wrapping_add(byte.into()));
        assert_eq!(hash, 7_002_215_939_468_801_741);
    }
}
