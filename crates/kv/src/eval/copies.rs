//! [`Copies`]: the short strings of one reply, in a few blocks of memory instead of one allocation each.

use bytes::{Bytes, BytesMut};

/// Blocks double up to this size, so that a short reply holds little unused memory.
const BLOCK_BYTES_MAX: usize = 16 << 10;
/// A longer string gets its own memory.
const SHARED_BYTES_MAX: usize = BLOCK_BYTES_MAX / 8;

/// A block lives as long as any of its strings. So use this only for strings that are dropped together.
#[derive(Default)]
pub(crate) struct Copies {
    /// The unused end of the last block.
    free: BytesMut,
    block_bytes: usize,
}

impl Copies {
    pub(crate) fn of(&mut self, bytes: &[u8]) -> Bytes {
        if bytes.len() > SHARED_BYTES_MAX {
            return Bytes::copy_from_slice(bytes);
        }
        if self.free.capacity() < bytes.len() {
            self.block_bytes = (2 * self.block_bytes.max(bytes.len())).min(BLOCK_BYTES_MAX);
            self.free = BytesMut::with_capacity(self.block_bytes);
        }
        self.free.extend_from_slice(bytes);
        self.free.split().freeze()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_are_exact_and_short_ones_share_blocks() {
        let mut copies = Copies::default();
        let lengths = [0, 1, 100, SHARED_BYTES_MAX, SHARED_BYTES_MAX + 1, 2 * BLOCK_BYTES_MAX].repeat(20);
        let strings: Vec<Vec<u8>> = lengths.iter().zip(0..).map(|(length, byte)| vec![byte; *length]).collect();
        assert_eq!(strings.iter().map(|string| copies.of(string)).collect::<Vec<_>>(), strings);

        let mut copies = Copies::default();
        let short: Vec<Bytes> = (0..1000).map(|_| copies.of(&[7; 16])).collect();
        let gaps = short.windows(2).filter(|pair| pair[0].as_ptr_range().end != pair[1].as_ptr()).count();
        assert!(gaps < 10, "{gaps} blocks");
    }
}
