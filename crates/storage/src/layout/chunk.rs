//! Chunks: the sub-records of a large string, or the one sub-record of a hash that is written whole.
//!
//! ```text
//! data key of the head | 0x01 | generation (u64) | index (u32)        up to `1 << bits` bytes of the value
//! data key of the head | 0x01 | generation (u64) | 2^31 + index       offset (u16) | byte, ...
//! ```
//!
//! Chunk `n` covers the bytes `n << bits ..` of the value, up to the value's length. Missing data counts as zeros: a
//! missing chunk, or the end of a chunk that is shorter than the part it covers. So writing a few bytes far beyond the
//! end costs one chunk.
//!
//! The second record is a *patch*: the bytes that have changed since the chunk was written, by ascending offset within the chunk. They may
//! lie behind its end, and the chunk may be missing. Only a string whose head [says so](super::Chunked::is_patched) has patches.
//!
//! Only the chunks of the head's current [`Generation`] are valid.

use std::ops::Range;

use bytes::Bytes;

use super::generation::{Form, Generation};

/// The generation of a value in chunks.
pub fn generation(number: u64) -> Generation {
    Generation { form: Form::Chunks, number }
}

/// The key of a chunk.
pub fn chunk_key(data_key: &[u8], number: u64, index: u32) -> Bytes {
    let mut out = generation(number).prefix(data_key);
    out.extend_from_slice(&index.to_be_bytes());
    Bytes::from(out)
}

/// A patch is stored like a chunk, at the index of its chunk plus this number.
pub const PATCH_INDEX: u32 = 1 << 31;

/// The key of a chunk's patch.
pub fn patch_key(data_key: &[u8], number: u64, index: u32) -> Bytes {
    chunk_key(data_key, number, PATCH_INDEX | index)
}

/// The key span of chunks with these indexes.
pub fn span(data_key: &[u8], generation: u64, indexes: Range<u32>) -> Range<Bytes> {
    chunk_key(data_key, generation, indexes.start)..chunk_key(data_key, generation, indexes.end)
}

/// The generation and index in a chunk's `sub`; none if it is not a chunk.
pub fn decode(sub: &[u8]) -> Option<(u64, u32)> {
    let (generation, index) = Generation::decode(sub)?;
    let index = u32::from_be_bytes(index.try_into().ok()?);
    (generation.form == Form::Chunks).then_some((generation.number, index))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layout::key;

    #[test]
    fn the_bytes_are_as_documented() {
        let data_key = key::encode(0, b"k");
        let chunk = chunk_key(&data_key, 0x0102, 3);
        assert_eq!(&chunk[..], b"\x03\x00k\x00\x01\x01\0\0\0\0\0\0\x01\x02\0\0\0\x03");
        let decoded = key::decode(&chunk).unwrap();
        assert_eq!(decode(decoded.sub), Some((0x0102, 3)));
        assert_eq!(decode(&decoded.sub[..12]), None);
        assert_eq!(decode(b"\x02\0\0\0\0\0\0\x01\x02\0\0\0\x03"), None);
    }

    #[test]
    fn chunks_stand_behind_their_head_and_in_order() {
        let head = key::encode(3, b"k");
        let first = chunk_key(&head, 7, 0);
        let last = chunk_key(&head, 7, u32::MAX);
        assert!(head < first && first < last && last < chunk_key(&head, 8, 0));
        assert!(last < key::encode(3, b"k\0") && last < key::encode(3, b"k0"));
        let span = span(&head, 7, 1..3);
        assert!(!span.contains(&first) && span.contains(&chunk_key(&head, 7, 2)) && !span.contains(&last));
        let whole = generation(7).span(&head);
        assert!(whole.contains(&first.to_vec()) && whole.contains(&last.to_vec()));
        assert!(!whole.contains(&chunk_key(&head, 8, 0).to_vec()));
    }
}
