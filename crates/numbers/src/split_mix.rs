//! [`SplitMix64`]: a seeded random generator with eight bytes of state. Its output is predictable, so it must never make secrets.
//!
//! Steele, Lea, Flood: *Fast splittable pseudorandom number generators*, 2014.

/// The step between two states: 2^64 divided by the golden ratio.
const GAMMA: u64 = 0x9e37_79b9_7f4a_7c15;

/// A sequence of random numbers that depends only on its seed.
#[derive(Clone, Debug)]
pub struct SplitMix64(u64);

impl SplitMix64 {
    /// Starts the sequence of `seed`.
    #[inline]
    pub fn new(seed: u64) -> SplitMix64 {
        SplitMix64(seed)
    }

    /// The number at `position` in the sequence of `seed`, counted from 1. Different positions have different numbers.
    #[inline]
    pub fn at(seed: u64, position: u64) -> u64 {
        let mut bits = seed.wrapping_add(position.wrapping_mul(GAMMA));
        bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        bits ^ (bits >> 31)
    }

    /// The generator's state. As a seed, it continues the sequence.
    #[inline]
    pub fn state(&self) -> u64 {
        self.0
    }

    /// The next 64 random bits.
    #[inline]
    pub fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(GAMMA);
        SplitMix64::at(self.0, 0)
    }

    /// The next number, scaled to `0..bound`; 0 for a bound of 0.
    #[inline]
    pub fn below(&mut self, bound: u64) -> u64 {
        ((u128::from(self.next_u64()) * u128::from(bound)) >> 64) as u64
    }

    /// The next number modulo `max + 1`. For the same seed, the result differs from that of `below(max + 1)`.
    #[inline]
    pub fn up_to(&mut self, max: u64) -> u64 {
        let number = self.next_u64();
        max.checked_add(1).map_or(number, |count| number % count)
    }
}

#[cfg(test)]
mod tests {
    use super::SplitMix64;

    const FROM_ZERO: [u64; 3] = [0xe220_a839_7b1d_cdaf, 0x6e78_9e6a_a1b9_65f4, 0x06c4_5d18_8009_454f];

    #[test]
    fn the_sequence_has_its_known_values() {
        let mut random = SplitMix64::new(0);
        for (position, expected) in (1..).zip(FROM_ZERO) {
            assert_eq!(SplitMix64::new(random.state()).next_u64(), expected);
            assert_eq!((random.next_u64(), SplitMix64::at(0, position)), (expected, expected));
        }
    }

    #[test]
    fn below_takes_the_high_bits_and_up_to_the_low_bits() {
        assert_eq!([0, 256].map(|bound| SplitMix64::new(0).below(bound)), [0, 0xe2]);
        assert_eq!([0, 255, u64::MAX].map(|max| SplitMix64::new(0).up_to(max)), [0, 0xaf, FROM_ZERO[0]]);
    }
}
