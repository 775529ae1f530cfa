//! Finds a parsed [`IndexDefinition`] in the node's cache, in a time that does not grow with the definition.

use std::sync::Arc;

use bytes::{Buf, Bytes};

use super::IndexDefinition;
use crate::error::Error;
use crate::segment::SegmentCache;

/// Estimates of a parsed definition's memory: for each stored byte, and for each field or word with synonyms.
const MEMORY_PER_STORED_BYTE: usize = 12;
const MEMORY_PER_PART_BYTES: usize = 1000;

/// While an index is built anew, searches also use the definitions of its old sections.
const VERSIONS_MAX: usize = 3;

/// A definition up to this length may as well be sent whole.
const SHORT_BYTES_MAX: usize = 1 << 10;

/// One version of a definition, with the bytes that it was parsed from. The cache has those of an index together, the newest first.
#[derive(Clone)]
struct Version {
    stored: Bytes,
    index: Arc<IndexDefinition>,
}

impl Version {
    fn memory_bytes(&self) -> usize {
        let parts = 1 + self.index.schema.fields.len() + self.index.synonyms.len();
        MEMORY_PER_STORED_BYTE * self.stored.len() + MEMORY_PER_PART_BYTES * parts
    }
}

/// Stands for a long definition in a message to a node that has probably parsed it.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct DefinitionDigest {
    #[prost(bytes = "bytes", tag = 1)]
    name: Bytes,
    #[prost(bytes = "vec", tag = 2)]
    fingerprint: Vec<u8>,
}

/// The name of a stored definition, which is the second argument of its first command.
fn name_in(stored: &[u8]) -> Option<&[u8]> {
    let mut rest = stored.get(1 + size_of::<u32>()..)?;
    let mut argument = || {
        let length = rest.try_get_u32().ok()?;
        rest.split_off(..length as usize)
    };
    argument().and_then(|_| argument())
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
        let name = name_in(stored).unwrap_or_default();
        let cached = cache.definitions::<Vec<Version>>(name);
        let known = cached.as_deref().map_or(&[][..], Vec::as_slice);
        if let Some(same) = known.iter().find(|it| std::ptr::eq(&it.stored[..], &stored[..])) {
            return Ok(same.index.clone());
        }
        let (mut equal, others): (Vec<_>, Vec<_>) = known.iter().cloned().partition(|it| it.stored == stored);
        let index = match equal.pop() {
            Some(equal) => equal.index,
            None => Arc::new(before_parsing().and_then(|()| IndexDefinition::decode(stored))?),
        };
        let mut versions = vec![Version { stored: stored.clone(), index: index.clone() }];
        versions.extend(others.into_iter().take(VERSIONS_MAX - 1));
        while !versions.is_empty()
            && !cache.insert_definitions(
                name,
                Arc::new(versions.clone()),
                versions.iter().map(Version::memory_bytes).sum(),
            )
        {
            versions.pop();
        }
        Ok(index)
    }

    /// None if the definition is short.
    pub fn digest(&self) -> Option<DefinitionDigest> {
        (self.encoded().len() > SHORT_BYTES_MAX)
            .then(|| DefinitionDigest { name: self.name.clone(), fingerprint: self.fingerprint().into() })
    }

    /// The definition with this digest, if the cache has it.
    pub fn find_cached(digest: &DefinitionDigest, cache: &SegmentCache) -> Option<Arc<IndexDefinition>> {
        let versions = cache.definitions::<Vec<Version>>(&digest.name)?;
        versions.iter().map(|it| &it.index).find(|index| digest.fingerprint == index.fingerprint()).cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_synonym(word: &'static str) -> Bytes {
        let mut index = IndexDefinition::create(b"i", &["SCHEMA", "t", "TEXT"].map(Bytes::from)).unwrap();
        let others = (0..200).flat_map(|number| [format!("a{number}"), format!("z{number}")]).map(Bytes::from);
        index.update_synonyms(&Vec::from_iter(["group".into(), word.into()].into_iter().chain(others))).unwrap();
        index.encode().into()
    }

    #[test]
    fn the_newest_versions_stay_as_far_as_they_fit() {
        let all = ["moon", "mars", "vega", "lyra"].map(with_synonym);
        for (bytes_max, kept) in [(16 << 20, [false, true, true, true]), (1 << 20, [false, false, false, true])] {
            let cache = SegmentCache::new(bytes_max);
            // The segments' share does not limit the definitions.
            cache.resize(0);
            let decode = |stored: &Bytes| IndexDefinition::decode_cached(stored, &cache, || Ok(())).unwrap();
            let digests = all.each_ref().map(|stored| decode(stored).digest().unwrap());
            let found = digests.map(|digest| IndexDefinition::find_cached(&digest, &cache).map(|it| it.encode()));
            assert_eq!(found, std::array::from_fn(|at| kept[at].then(|| all[at].to_vec())));
            cache.retain_definitions(|name| name != b"i");
            assert_eq!(cache.definition_bytes(), 0);
        }
    }

    #[test]
    fn a_definition_is_parsed_once_wherever_its_bytes_are() {
        let (cache, stored) = (SegmentCache::new(16 << 20), with_synonym("moon"));
        let first = IndexDefinition::decode_cached(&stored, &cache, || Ok(())).unwrap();
        for again in [stored.clone(), Bytes::copy_from_slice(&stored)] {
            assert!(Arc::ptr_eq(
                &first,
                &IndexDefinition::decode_cached(&again, &cache, || Err(Error::Stopped)).unwrap()
            ));
        }
    }
}
