//! [`KeyHasher`]: the hash of an encoded key. The record cache and the write buffer share one, so applying a write hashes its key once.

use std::hash::{BuildHasher as _, Hasher as _};

use foldhash::SharedSeed;
use foldhash::fast::RandomState;
use foldhash::quality::FoldHasher;

/// A keyed hash, so that clients cannot choose keys that collide.
#[derive(Clone, Debug)]
pub(crate) struct KeyHasher {
    seed: u64,
    shared_seed: SharedSeed,
}

impl KeyHasher {
    pub(crate) fn new(seed: u64) -> KeyHasher {
        KeyHasher { seed, shared_seed: SharedSeed::from_u64(seed) }
    }

    /// A hasher for a table whose order of entries has no effect.
    pub(crate) fn random() -> KeyHasher {
        KeyHasher::new(RandomState::default().hash_one(0))
    }

    #[inline]
    pub(crate) fn hash(&self, key: &[u8]) -> u64 {
        let mut hasher = FoldHasher::with_seed(self.seed, &self.shared_seed);
        hasher.write(key);
        hasher.finish()
    }
}
