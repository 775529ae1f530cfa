//! Random numbers from a given seed: nonces that cannot be predicted without the seed, and jitter.
//!
//! The generator is ChaCha20 with the seed as its key. A driver seeds it from the operating system; a simulator
//! uses its own seed, so that a run repeats exactly.

use rand_chacha::ChaCha20Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

/// Fresh random bytes, different for every connection, and secret: they are its ephemeral key.
pub type Nonce = [u8; 32];

/// An endless source of [`Nonce`]s and numbers. Two sources with the same seed give the same numbers, so each start of
/// a node, and each source in it, needs its own seed.
#[derive(Clone)]
pub struct Entropy(Box<ChaCha20Rng>);

impl Entropy {
    /// Creates a source from `seed`, which must be random and secret.
    pub fn new(seed: [u8; 32]) -> Entropy {
        Entropy(Box::new(ChaCha20Rng::from_seed(seed)))
    }

    /// The next 32 bytes.
    pub fn nonce(&mut self) -> Nonce {
        let mut nonce = Nonce::default();
        self.0.fill_bytes(&mut nonce);
        nonce
    }

    /// Creates an independent source for a part of the owner.
    pub fn fork(&mut self) -> Entropy {
        Entropy::new(self.nonce())
    }

    /// The next 64 bits.
    pub fn next_u64(&mut self) -> u64 {
        self.0.next_u64()
    }
}

impl std::fmt::Debug for Entropy {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Entropy(..)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_repeats_exactly_and_never_within_a_run() {
        let draw = |seed| {
            let mut entropy = Entropy::new([seed; 32]);
            (0..1000).map(|_| entropy.nonce()).collect::<Vec<_>>()
        };
        let mut drawn = draw(1);
        assert_eq!(drawn, draw(1));
        drawn.extend(draw(2));
        drawn.sort();
        drawn.dedup();
        assert_eq!(drawn.len(), 2000);
    }
}
