//! [`Patch`]: the bytes of a string's chunk that have changed since the chunk was written.
//!
//! A small write, such as SETBIT, rewrites only the chunk's patch. The write that finds the patch full rewrites the chunk and removes the patch.
//! So a write logs about 300 bytes on average, instead of 16 KiB. The price is one more lookup for each chunk that is read, and a copy of it.

use bytes::Bytes;

/// The most bytes in a patch. A longer patch makes each write larger, and a shorter one has the chunk rewritten more often. The sum of both
/// costs is lowest near this number. Readers do not rely on it.
const BYTES_MAX: usize = 128;

/// The chunks of very long keys are larger than this, so an entry cannot name their offsets.
pub(crate) const PATCHED_CHUNK_BITS_MAX: u8 = u16::BITS as u8;

/// An offset within the chunk (big-endian `u16`), and the byte there.
type Entry = [u8; 3];

fn offset_of(entry: &Entry) -> usize {
    u16::from_be_bytes([entry[0], entry[1]]).into()
}

/// See the [module](self). Its entries ascend by their offsets.
#[derive(Default)]
pub(crate) struct Patch(Bytes);

impl Patch {
    /// None if the record is no patch for a chunk of `1 << bits` bytes.
    pub(crate) fn decode(record: Bytes, bits: u8) -> Option<Patch> {
        let (entries, []) = record.as_chunks() else { return None };
        entries.last().is_none_or(|last| offset_of(last) < 1 << bits).then_some(Patch(record))
    }

    pub(crate) fn into_record(self) -> Bytes {
        self.0
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn entries(&self) -> &[Entry] {
        self.0.as_chunks().0
    }

    /// The position of the first entry at or behind `offset`.
    fn position(&self, offset: usize) -> usize {
        self.entries().partition_point(|entry| offset_of(entry) < offset)
    }

    /// The patch with `bytes` at `offset`; none if they do not fit.
    pub(crate) fn with(&self, offset: usize, bytes: &[u8]) -> Option<Patch> {
        let (before, rest) = self.entries().split_at(self.position(offset));
        let after = &rest[rest.partition_point(|entry| offset_of(entry) < offset + bytes.len())..];
        let len = Some(before.len() + bytes.len() + after.len()).filter(|len| *len <= BYTES_MAX)?;
        let mut entries = Vec::with_capacity(len);
        entries.extend_from_slice(before);
        entries.extend((offset..).zip(bytes).map(|(offset, byte)| [(offset >> 8) as u8, offset as u8, *byte]));
        entries.extend_from_slice(after);
        Some(Patch(entries.into_flattened().into()))
    }

    /// Patches `part`, which holds the bytes of the chunk from `start` on.
    pub(crate) fn apply(&self, start: usize, part: &mut [u8]) {
        for entry in &self.entries()[self.position(start)..] {
            let Some(byte) = part.get_mut(offset_of(entry).wrapping_sub(start)) else { break };
            *byte = entry[2];
        }
    }

    /// A patched copy of the chunk.
    pub(crate) fn applied_to(&self, chunk: &[u8]) -> Vec<u8> {
        let len = self.entries().last().map_or(0, |last| offset_of(last) + 1).max(chunk.len());
        let mut patched = Vec::with_capacity(len);
        patched.extend_from_slice(chunk);
        patched.resize(len, 0);
        self.apply(0, &mut patched);
        patched
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_bytes_replace_earlier_ones_and_may_extend_the_chunk() {
        let patch = Patch::default().with(5, b"xyz").unwrap().with(1, b"a").unwrap().with(4, b"bc").unwrap();
        assert_eq!(patch.applied_to(b"..."), b".a.\0bcyz");
        let mut part = *b"----";
        patch.apply(2, &mut part);
        assert_eq!((&part, patch.into_record().len()), (b"--bc", 15));
    }

    #[test]
    fn a_full_patch_takes_only_the_offsets_that_it_has() {
        let full = Patch::default().with(1000, &[1; BYTES_MAX]).unwrap();
        assert!(full.with(1000, b"x").is_some() && full.with(999, b"x").is_none());
    }

    #[test]
    fn a_record_that_is_cut_or_reaches_beyond_its_chunk_is_refused() {
        let decodes = |record: &'static [u8]| Patch::decode(Bytes::from_static(record), 14).is_some();
        assert!(decodes(b"\x3f\xffx") && !decodes(b"\x40\x00x") && !decodes(b"\0\0"));
    }
}
