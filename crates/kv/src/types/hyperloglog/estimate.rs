//! Estimates a count from the registers, and remembers recent estimates.

use std::cell::RefCell;

use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use super::{REGISTER_BITS, REGISTERS, REST_BITS};
use crate::eval::stop::Stop;

/// The number of registers with each value.
pub(super) type Histogram = [u16; 1 << REGISTER_BITS];

/// The estimates that a thread remembers, in 128 KiB.
const REMEMBERED_MAX: usize = 4_096;

#[derive(Clone, Copy, Default)]
struct Remembered {
    /// The key's version, which is never 0.
    version: u64,
    /// The hash of its value. A version alone does not identify a value: other ranges and abandoned evaluations use it too.
    hash: u128,
    count: i64,
}

thread_local! {
    /// A direct-mapped cache. Redis stores the estimate in the value, which would make PFCOUNT a write here.
    static REMEMBERED: RefCell<Vec<Remembered>> = RefCell::new(vec![Remembered::default(); REMEMBERED_MAX]);
}

/// The estimate for a value. `histogram` is called only if this thread does not remember it.
pub(super) fn remembered(
    version: u64,
    value: &[u8],
    histogram: impl FnOnce() -> Result<Histogram, Stop>,
) -> Result<i64, Stop> {
    let hash = xxh3_128(value);
    REMEMBERED.with_borrow_mut(|table| {
        // Keys with equal values get different entries.
        let entry = &mut table[(hash as u64 ^ xxh3_64(&version.to_le_bytes())) as usize % REMEMBERED_MAX];
        if (entry.version, entry.hash) != (version, hash) {
            *entry = Remembered { version, hash, count: estimate(&histogram()?) };
        }
        Ok(entry.count)
    })
}

pub(super) fn histogram(registers: &[u8; REGISTERS]) -> Histogram {
    // Neighbours often have the same value. With counters of their own, their increments do not wait for each other.
    let mut lanes = [[0_u16; 256]; 8];
    for group in registers.as_chunks::<8>().0 {
        for (lane, value) in lanes.iter_mut().zip(group) {
            let count = &mut lane[usize::from(*value)];
            *count = count.wrapping_add(1);
        }
    }
    std::array::from_fn(|value| lanes.iter().map(|lane| lane[value]).sum())
}

/// Estimates the number of distinct elements.
pub(super) fn estimate(histogram: &Histogram) -> i64 {
    const M: f64 = REGISTERS as f64;
    // A damaged register may hold more than any hash produces.
    let highest: u16 = histogram[REST_BITS + 1..].iter().sum();
    let mut z = M * tau((M - f64::from(highest)) / M);
    for count in histogram[1..=REST_BITS].iter().rev() {
        z = (z + f64::from(*count)) * 0.5;
    }
    z += M * sigma(f64::from(histogram[0]) / M);
    (std::f64::consts::LOG2_E / 2.0 * M * M / z).round() as i64
}

fn sigma(mut x: f64) -> f64 {
    if x == 1.0 {
        return f64::INFINITY;
    }
    let (mut y, mut z) = (1.0, x);
    loop {
        x *= x;
        let before = z;
        z += x * y;
        y += y;
        if z == before {
            return z;
        }
    }
}

fn tau(mut x: f64) -> f64 {
    if x == 0.0 || x == 1.0 {
        return 0.0;
    }
    let (mut y, mut z) = (1.0, 1.0 - x);
    loop {
        x = x.sqrt();
        let before = z;
        y *= 0.5;
        z -= (1.0 - x).powi(2) * y;
        if z == before {
            return z / 3.0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_estimate_is_computed_once_for_each_value_of_a_version() {
        for register in 0..3 {
            let counts = histogram(&[register; REGISTERS]);
            assert_eq!(remembered(7, &[register], || Ok(counts)).ok(), Some(estimate(&counts)));
            assert_eq!(remembered(7, &[register], || panic!("computed again")).ok(), Some(estimate(&counts)));
        }
    }
}
