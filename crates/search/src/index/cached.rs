//! Finds a parsed [`IndexDefinition`] in the node's cache, in a time that does not grow with the definition.

use std::hash::BuildHasher;
use std::sync::Arc;

use bytes::Bytes;
use foldhash::quality::FixedState;

use super::IndexDefinition;
use crate::error::Error;
use crate::segment::SegmentCache;

/// Estimates of a parsed definition's memory: for each stored byte, and for each field or word with synonyms.
const MEMORY_PER_STORED_BYTE: usize = 12;
const MEMORY_PER_PART_BYTES: usize = 1000;

/// So many bytes at each end of a stored definition choose its slot in the cache. The first ones include the name of the index.
const SAMPLE_BYTES: usize = 512;

/// A definition with the bytes that it was parsed from.
struct Parsed {
    stored: Bytes,
    index: Arc<IndexDefinition>,
}

/// Stands for a long definition in a message to a node that has probably parsed it.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct DefinitionDigest {
    #[prost(fixed64, tag = 1)]
    slot: u64,
    #[prost(bytes = "vec", tag = 2)]
    fingerprint: Vec<u8>,
}

/// Two definitions may share a slot. They then displace each other.
fn slot_of(stored: &[u8]) -> u64 {
    let sample = stored.len().min(SAMPLE_BYTES);
    FixedState::default().hash_one((stored.len(), &stored[..sample], &stored[stored.len() - sample..]))
}

impl IndexDefinition {
    /// As [`IndexDefinition::decode`], but parses only a definition that is not in the cache. `before_parsing` may charge for that.
    ///
    /// The cache keeps `stored` alive. So a caller that comes with the same memory again has the same bytes, and they need no comparison.
    ///
    /// # Errors
    ///
    /// If `before_parsing` or the parser fails.
    pub fn decode_cached(
        stored: &Bytes,
        cache: &SegmentCache,
        before_parsing: impl FnOnce() -> Result<(), Error>,
    ) -> Result<Arc<IndexDefinition>, Error> {
        let slot = slot_of(stored);
        let index = match cache.definition::<Parsed>(slot) {
            Some(cached) if std::ptr::eq(&cached.stored[..], &stored[..]) => return Ok(cached.index.clone()),
            Some(cached) if cached.stored == stored => cached.index.clone(),
            _ => Arc::new(before_parsing().and_then(|()| IndexDefinition::decode(stored))?),
        };
        let parts = 1 + index.schema.fields.len() + index.synonyms.len();
        let bytes = MEMORY_PER_STORED_BYTE * stored.len() + MEMORY_PER_PART_BYTES * parts;
        cache.insert_definition(slot, Arc::new(Parsed { stored: stored.clone(), index: index.clone() }), bytes);
        Ok(index)
    }

    /// None if the definition is so short that it may as well be sent whole.
    pub fn digest(&self) -> Option<DefinitionDigest> {
        let stored = self.encoded();
        (stored.len() > 2 * SAMPLE_BYTES)
            .then(|| DefinitionDigest { slot: slot_of(stored), fingerprint: self.fingerprint().into() })
    }

    /// The definition with this digest, if the cache has it.
    pub fn find_cached(digest: &DefinitionDigest, cache: &SegmentCache) -> Option<Arc<IndexDefinition>> {
        let index = cache.definition::<Parsed>(digest.slot)?.index.clone();
        (digest.fingerprint == index.fingerprint()).then_some(index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Such definitions have the same length and the same ends.
    fn with_middle_word(word: &'static str) -> Bytes {
        let mut index = IndexDefinition::create(b"i", &["SCHEMA", "t", "TEXT"].map(Bytes::from)).unwrap();
        let others = (0..200).flat_map(|number| [format!("a{number}"), format!("z{number}")]).map(Bytes::from);
        index.update_synonyms(&Vec::from_iter(["group".into(), word.into()].into_iter().chain(others))).unwrap();
        index.encode().into()
    }

    #[test]
    fn definitions_that_share_a_slot_are_told_apart() {
        let (cache, [moon, mars]) = (SegmentCache::new(16 << 20), ["moon", "mars"].map(with_middle_word));
        assert_eq!(slot_of(&moon), slot_of(&mars));
        let decode = |stored: &Bytes| IndexDefinition::decode_cached(stored, &cache, || Ok(())).unwrap();
        let of_moon = decode(&moon).digest().unwrap();
        assert_eq!(IndexDefinition::find_cached(&of_moon, &cache).unwrap().encode(), moon);
        assert_eq!(decode(&mars).encode(), mars);
        assert!(IndexDefinition::find_cached(&of_moon, &cache).is_none());
        assert_eq!(decode(&moon).encode(), moon);
    }

    #[test]
    fn a_definition_is_parsed_once_wherever_its_bytes_are() {
        let (cache, stored) = (SegmentCache::new(16 << 20), with_middle_word("moon"));
        let first = IndexDefinition::decode_cached(&stored, &cache, || Ok(())).unwrap();
        for again in [stored.clone(), Bytes::copy_from_slice(&stored)] {
            assert!(Arc::ptr_eq(
                &first,
                &IndexDefinition::decode_cached(&again, &cache, || Err(Error::Stopped)).unwrap()
            ));
        }
    }
}
