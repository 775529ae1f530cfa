//! [`Arena`]: consecutive memory for the records that commands write to one log entry.
//!
//! Such a record lives only until its entry is applied, when the cache copies it. An allocation of its own would mostly be memory that the
//! processor has not cached, and encoding and applying the entry would each wait for it again.

use bytes::{Bytes, BytesMut};

/// The first block is small, since many entries have a single write. Each further block is twice as large.
const BLOCK_BYTES_MIN: usize = 512;

/// One record can keep a whole block alive, so blocks stay small.
const BLOCK_BYTES_MAX: usize = 16 << 10;

/// A longer record would waste much of a block, and gains little from it.
const RECORD_BYTES_MAX: usize = 2 << 10;

/// Consecutive memory for the records that commands write to one log entry.
#[derive(Debug, Default)]
pub struct Arena {
    /// The unused rest of the current block.
    rest: BytesMut,
    block_bytes: usize,
}

impl Arena {
    /// Copies a key, and the record that consists of these parts. None if they are too long.
    #[inline]
    pub(crate) fn copy(&mut self, key: &[u8], parts: &[&[u8]]) -> Option<(Bytes, Bytes)> {
        let bytes = key.len() + parts.iter().map(|part| part.len()).sum::<usize>();
        if bytes > RECORD_BYTES_MAX {
            return None;
        }
        if bytes > self.rest.capacity() {
            self.block_bytes = (2 * self.block_bytes.max(bytes)).clamp(BLOCK_BYTES_MIN, BLOCK_BYTES_MAX);
            self.rest = BytesMut::with_capacity(self.block_bytes);
        }
        self.rest.extend_from_slice(key);
        for part in parts.iter().filter(|part| !part.is_empty()) {
            self.rest.extend_from_slice(part);
        }
        let mut record = self.rest.split().freeze();
        Some((record.split_to(key.len()), record))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_keep_their_bytes_and_follow_each_other() {
        let mut arena = Arena::default();
        let record_of = |length: usize| vec![length as u8; length];
        let copies = Vec::from_iter((0..1_500).map(|length| arena.copy(b"key", &[b"<", &record_of(length), b""])));
        let copies = Vec::from_iter(copies.into_iter().map(Option::unwrap));
        for (length, (key, record)) in copies.iter().enumerate() {
            assert_eq!((&key[..], &record[..1], &record[1..]), (&b"key"[..], &b"<"[..], &record_of(length)[..]));
        }
        let adjacent = copies.windows(2).filter(|pair| pair[0].1.as_ptr_range().end == pair[1].0.as_ptr()).count();
        assert!(adjacent > 1_400, "{adjacent}");
        assert_eq!(arena.copy(b"key", &[&record_of(RECORD_BYTES_MAX)]), None);
    }
}
