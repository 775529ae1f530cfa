//! [`Embedding`]: a vector, scaled to length 1 and then rounded.
//!
//! The order of all operations on floats is fixed, and gives the same bits in VEMB as Redis. An import compares them.

use std::borrow::Cow;

use super::{Quantization, Settings};

/// The largest number of 8 bits.
const STEPS: f32 = 127.0;
/// A product of floats is summed in so many independent parts, which the compiler puts into vector registers.
const LANES: usize = 16;

/// The parts of the reply to VEMB RAW.
#[derive(Debug)]
pub(super) struct Embedding<'b> {
    /// Little-endian floats, signed bytes, or one bit for each sign in words of 64 bits.
    pub(super) raw: Cow<'b, [u8]>,
    /// The length before the scaling; 1 for the zero vector.
    pub(super) norm: f32,
    /// With [`Quantization::Int8`], the number that 127 stands for.
    pub(super) range: f32,
}

/// The little-endian floats in these bytes.
pub(super) fn floats(bytes: &[u8]) -> impl Iterator<Item = f32> {
    bytes.as_chunks().0.iter().map(|bytes| f32::from_le_bytes(*bytes))
}

impl Embedding<'_> {
    /// None unless the vector has a finite length.
    pub(super) fn of(numbers: &[f32], quantization: Quantization) -> Option<Embedding<'static>> {
        let (fours, rest) = numbers.as_chunks();
        let squares = fours.iter().map(|[a, b, c, d]| a * a + b * b + c * c + d * d);
        let norm = squares.chain(rest.iter().map(|number| number * number)).sum::<f32>().sqrt();
        let norm = if norm == 0.0 { 1.0 } else { norm };
        let unit = Vec::from_iter(numbers.iter().map(|number| number / norm));
        let mut range = 0.0;
        let raw = match quantization {
            Quantization::None => unit.iter().flat_map(|number| number.to_le_bytes()).collect(),
            Quantization::Int8 => {
                range = unit.iter().fold(0.0, |largest, number| number.abs().max(largest));
                let factor = STEPS / range;
                unit.iter().map(|number| (number * factor).round() as i8 as u8).collect()
            }
            Quantization::Binary => {
                let signs =
                    |numbers: &[f32]| numbers.iter().rfold(0, |word, &number| (word << 1) | u64::from(number > 0.0));
                unit.chunks(64).flat_map(|numbers| signs(numbers).to_le_bytes()).collect()
            }
        };
        norm.is_finite().then_some(Embedding { raw, norm, range })
    }

    /// Whether an embedding from outside has the right size, and numbers that a vector of length 1 can have.
    pub(super) fn is_valid(&self, settings: Settings) -> bool {
        self.raw.len() == settings.raw_bytes()
            && self.norm.is_finite()
            && self.unit(settings).iter().all(|number| number.abs() <= 2.0)
    }

    /// The rounded vector. Its length is about 1, or 0.
    pub(super) fn unit(&self, settings: Settings) -> Vec<f32> {
        match settings.quantization {
            Quantization::None => floats(&self.raw).collect(),
            Quantization::Int8 => self.raw.iter().map(|&steps| f32::from(steps as i8) * self.range / STEPS).collect(),
            Quantization::Binary => self.signs(settings.dim, (settings.dim as f32).sqrt().recip()),
        }
    }

    /// The reply to VEMB: about the vector that was added, or its signs.
    pub(super) fn numbers(&self, settings: Settings) -> Vec<f32> {
        if settings.quantization == Quantization::Binary {
            return self.signs(settings.dim, 1.0);
        }
        self.unit(settings).into_iter().map(|number| number * self.norm).collect()
    }

    fn signs(&self, dim: usize, size: f32) -> Vec<f32> {
        (0..dim).map(|at| if (self.raw[at / 8] >> (at % 8)) & 1 == 1 { size } else { -size }).collect()
    }

    /// One minus the cosine: from 0 to 2.
    pub(super) fn distance(&self, other: &Embedding<'_>, settings: Settings) -> f32 {
        let distance = match settings.quantization {
            Quantization::None => 1.0 - float_product(&self.raw, &other.raw),
            Quantization::Int8 => {
                1.0 - dot(&self.raw, &other.raw) as f32 * ((self.range / STEPS) * (other.range / STEPS))
            }
            Quantization::Binary => 2.0 * different_bits(&self.raw, &other.raw) as f32 / settings.dim as f32,
        };
        distance.clamp(0.0, 2.0)
    }
}

fn float_product(a: &[u8], b: &[u8]) -> f32 {
    let ((a, a_rest), (b, b_rest)) = (a.as_chunks::<{ 4 * LANES }>(), b.as_chunks::<{ 4 * LANES }>());
    let mut sums = [0.0; LANES];
    for (a, b) in a.iter().zip(b) {
        for (sum, (a, b)) in sums.iter_mut().zip(floats(a).zip(floats(b))) {
            *sum += a * b;
        }
    }
    sums.into_iter().chain(floats(a_rest).zip(floats(b_rest)).map(|(a, b)| a * b)).sum()
}

/// The product of signed bytes. With parts of a fixed length, the compiler finds instructions that are more than twice as fast.
pub(super) fn dot(left: &[u8], right: &[u8]) -> i32 {
    let ((left, left_rest), (right, right_rest)) = (left.as_chunks::<32>(), right.as_chunks::<32>());
    let mut sum = short_dot(left_rest, right_rest);
    for (left, right) in left.iter().zip(right) {
        sum = sum.wrapping_add(short_dot(left, right));
    }
    sum
}

#[inline(always)]
fn short_dot(left: &[u8], right: &[u8]) -> i32 {
    let mut sum = 0_i32;
    for at in 0..left.len() {
        sum = sum.wrapping_add(i32::from(left[at] as i8).wrapping_mul(i32::from(right[at] as i8)));
    }
    sum
}

pub(super) fn different_bits(left: &[u8], right: &[u8]) -> u32 {
    let pairs = left.as_chunks().0.iter().zip(right.as_chunks().0);
    pairs.map(|(left, right)| (u64::from_le_bytes(*left) ^ u64::from_le_bytes(*right)).count_ones()).sum()
}
