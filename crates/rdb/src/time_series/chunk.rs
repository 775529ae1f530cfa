//! [`CompressedChunk`]: samples in the compression of Gorilla (Pelkonen et al., VLDB 2015, section 4.1), with the bit widths of Redis.
//!
//! ```text
//! sample      change of the timestamps' distance | value XOR the previous value
//! change      0, or 10 and 5 bits, 110 and 8, 1110 and 11, 11110 and 15, 111110 and 32, or 111111 and 64
//! XOR         0 if it is zero
//!             10 | its bits within the previous window
//!             11 | leading zeros (5 bits) | width - 1 (6 bits) | its bits within that new window
//! ```
//!
//! Bits and numbers begin at the lowest bit of each byte. The first sample is not among the bits.

/// The widths of a change of distance, by the number of ones before it.
const CHANGE_BITS: [u32; 7] = [0, 5, 8, 11, 15, 32, 64];
const LEADING_ZEROS_BITS: u32 = 5;
const WIDTH_BITS: u32 = 6;

/// One measurement.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Sample {
    /// Milliseconds since the Unix epoch, at most `i64::MAX`.
    pub time_ms: u64,
    /// What was measured.
    pub value: f64,
}

/// What the bits of the next sample refer to.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ChunkState {
    /// The last sample.
    pub last: Sample,
    /// Its distance from the sample before it.
    pub distance_ms: u64,
    /// The bits above the window.
    pub leading_zeros: u8,
    /// The bits below the window.
    pub trailing_zeros: u8,
}

impl ChunkState {
    fn after(first: Sample) -> ChunkState {
        ChunkState { last: first, distance_ms: 0, leading_zeros: 32, trailing_zeros: 32 }
    }

    fn window_bits(&self) -> u32 {
        64_u32.saturating_sub(u32::from(self.leading_zeros) + u32::from(self.trailing_zeros))
    }
}

/// Samples in the order of time, to which later ones can be added.
#[derive(Clone, Debug, PartialEq)]
pub struct CompressedChunk {
    /// The number of samples.
    pub count: u64,
    /// The first sample, if there is one.
    pub first: Sample,
    /// The state after the last sample.
    pub state: ChunkState,
    /// The number of bits in `bytes`.
    pub bit_len: u64,
    /// The bits, in as few bytes as hold them.
    pub bytes: Vec<u8>,
}

impl Default for CompressedChunk {
    fn default() -> CompressedChunk {
        let first = Sample::default();
        CompressedChunk { count: 0, first, state: ChunkState::after(first), bit_len: 0, bytes: Vec::new() }
    }
}

impl CompressedChunk {
    /// The most bytes that one sample adds.
    pub const SAMPLE_BYTES_MAX: usize = 19;

    /// The last sample.
    pub fn last(&self) -> Option<Sample> {
        (self.count > 0).then_some(self.state.last)
    }

    /// All samples, oldest first.
    pub fn samples(&self) -> ChunkReader<'_> {
        ChunkReader::new(self.count, self.first, &self.bytes)
    }

    /// Adds a sample that is later than the others.
    pub fn push(&mut self, sample: Sample) {
        self.count += 1;
        if self.count == 1 {
            (self.first, self.state) = (sample, ChunkState::after(sample));
            return;
        }
        let distance_ms = sample.time_ms.wrapping_sub(self.state.last.time_ms);
        self.push_change(distance_ms.wrapping_sub(self.state.distance_ms));
        self.push_xor(sample.value.to_bits() ^ self.state.last.value.to_bits());
        (self.state.last, self.state.distance_ms) = (sample, distance_ms);
    }

    fn push_change(&mut self, change: u64) {
        let fits = |bits: &u32| extend_sign(change, *bits) == change;
        let ones = CHANGE_BITS.iter().position(fits).expect("64 bits hold any change") as u32;
        self.push_bits((1 << ones) - 1, (ones + 1).min(6));
        self.push_bits(change, CHANGE_BITS[ones as usize]);
    }

    fn push_xor(&mut self, xor: u64) {
        if xor == 0 {
            return self.push_bits(0, 1);
        }
        let (leading, trailing) = (xor.leading_zeros().min(31), xor.trailing_zeros());
        let width = 64 - leading - trailing;
        let fits = leading >= self.state.leading_zeros.into() && trailing >= self.state.trailing_zeros.into();
        if fits && self.state.window_bits() < LEADING_ZEROS_BITS + WIDTH_BITS + width {
            self.push_bits(0b01, 2);
        } else {
            let window = leading | (width - 1) << LEADING_ZEROS_BITS;
            self.push_bits(u64::from(0b11 | window << 2), 2 + LEADING_ZEROS_BITS + WIDTH_BITS);
            (self.state.leading_zeros, self.state.trailing_zeros) = (leading as u8, trailing as u8);
        }
        self.push_bits(xor >> self.state.trailing_zeros, self.state.window_bits());
    }

    /// Adds the lowest `count` bits of a number.
    fn push_bits(&mut self, number: u64, count: u32) {
        let used = (self.bit_len % 8) as u32;
        let begun = if used == 0 { 0 } else { self.bytes.pop().unwrap_or(0) };
        let bits = u128::from(begun) | u128::from(lowest(number, count)) << used;
        self.bytes.extend_from_slice(&bits.to_le_bytes()[..(used + count).div_ceil(8) as usize]);
        self.bit_len += u64::from(count);
    }
}

/// Decodes the samples of a chunk, oldest first. Any bytes give some samples: missing bits count as zeros.
#[derive(Clone, Debug)]
pub struct ChunkReader<'a> {
    /// A sample that ends behind this bit is malformed.
    position_max: usize,
    bytes: &'a [u8],
    position: usize,
    left: u64,
    is_at_first: bool,
    state: ChunkState,
}

impl<'a> ChunkReader<'a> {
    /// Reads `count` samples: `first`, and those in `bytes`.
    pub fn new(count: u64, first: Sample, bytes: &'a [u8]) -> ChunkReader<'a> {
        ChunkReader {
            position_max: usize::MAX,
            bytes,
            position: 0,
            left: count,
            is_at_first: true,
            state: ChunkState::after(first),
        }
    }

    /// The same for bits that are known to have `count` samples.
    ///
    /// # Panics
    ///
    /// The iteration does, with [`Malformed`](crate::Malformed), if the bits end earlier.
    pub fn trusted(count: u64, first: Sample, bytes: &'a [u8]) -> ChunkReader<'a> {
        ChunkReader { position_max: 8 * bytes.len(), ..ChunkReader::new(count, first, bytes) }
    }

    /// The number of bits that were read.
    pub(super) fn position(&self) -> usize {
        self.position
    }

    #[inline]
    fn peek(&self) -> u64 {
        let rest = self.bytes.get(self.position / 8..).unwrap_or_default();
        let word = rest.first_chunk().copied().unwrap_or_else(|| {
            let mut padded = [0; 16];
            padded[..rest.len()].copy_from_slice(rest);
            padded
        });
        (u128::from_le_bytes(word) >> (self.position % 8)) as u64
    }

    #[inline]
    fn take(&mut self, count: u32) -> u64 {
        let number = lowest(self.peek(), count);
        self.position += count as usize;
        number
    }

    #[inline]
    fn take_change(&mut self) -> u64 {
        let ones = self.peek().trailing_ones().min(6) as usize;
        self.position += (ones + 1).min(6);
        if ones == 0 { 0 } else { extend_sign(self.take(CHANGE_BITS[ones]), CHANGE_BITS[ones]) }
    }

    #[inline]
    fn take_xor(&mut self) -> u64 {
        let bits = self.peek();
        if bits & 1 == 0 {
            self.position += 1;
            return 0;
        }
        self.position += 2;
        if bits & 2 != 0 {
            let leading = lowest(bits >> 2, LEADING_ZEROS_BITS) as u8;
            let width = lowest(bits >> (2 + LEADING_ZEROS_BITS), WIDTH_BITS) as u8 + 1;
            self.position += (LEADING_ZEROS_BITS + WIDTH_BITS) as usize;
            (self.state.leading_zeros, self.state.trailing_zeros) = (leading, 64_u8.saturating_sub(leading + width));
        }
        self.take(self.state.window_bits()) << self.state.trailing_zeros
    }
}

impl Iterator for ChunkReader<'_> {
    type Item = Sample;

    #[inline]
    fn next(&mut self) -> Option<Sample> {
        self.left = self.left.checked_sub(1)?;
        if !std::mem::take(&mut self.is_at_first) {
            self.state.distance_ms = self.state.distance_ms.wrapping_add(self.take_change());
            let time_ms = self.state.last.time_ms.wrapping_add(self.state.distance_ms);
            let value = f64::from_bits(self.state.last.value.to_bits() ^ self.take_xor());
            self.state.last = Sample { time_ms, value };
            if self.position > self.position_max {
                crate::malformed::malformed();
            }
        }
        Some(self.state.last)
    }
}

fn lowest(number: u64, bits: u32) -> u64 {
    number & u64::MAX.unbounded_shr(64 - bits)
}

/// Reads the lowest bits of a number as a signed one.
fn extend_sign(number: u64, bits: u32) -> u64 {
    number.unbounded_shl(64 - bits).cast_signed().unbounded_shr(64 - bits).cast_unsigned()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn the_bits_are_those_of_redis() {
        let mut chunk = CompressedChunk::default();
        for (time_ms, value) in [(110, 3.0), (120, 11.0), (150, 5.0), (210, 13.0), (230, 17.0)] {
            chunk.push(Sample { time_ms, value });
        }
        assert_eq!((chunk.bit_len, &chunk.bytes[..]), (90, &b"\xa9\x15qGQ\x9eG\x7f\xd8/b\x03"[..]));
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::with_cases(500) })]

        #[test]
        fn any_samples_come_back_bit_for_bit(steps in prop::collection::vec((any::<u64>(), 7..64_u32, any::<u64>(), 0..65_u32, 0..65_u32), 0..100)) {
            let (mut chunk, mut expected, mut last) = (CompressedChunk::default(), Vec::new(), (0, 0));
            for (distance, shift, xor, left, right) in steps {
                last = (last.0 + 1 + (distance >> shift), last.1 ^ xor.unbounded_shl(left).unbounded_shr(right));
                let before = chunk.bytes.len();
                chunk.push(Sample { time_ms: last.0, value: f64::from_bits(last.1) });
                prop_assert!(chunk.bytes.len() - before <= CompressedChunk::SAMPLE_BYTES_MAX);
                expected.push(last);
            }
            prop_assert_eq!(Vec::from_iter(chunk.samples().map(|it| (it.time_ms, it.value.to_bits()))), expected);
        }
    }
}
