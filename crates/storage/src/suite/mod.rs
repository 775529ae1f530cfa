//! Tests for all implementations of [`Engine`](crate::Engine) and [`Log`](crate::Log), behind the feature `suite`.
//!
//! Used by the tests of this crate and of every crate that implements the traits. An implementation provides a harness
//! that opens it and simulates power losses; the functions here panic if it violates the contract. Random tests print
//! their seed on failure: set `DSTORE_SEED` to replay one, and `DSTORE_SEEDS` to run more of them.

use dstore_numbers::SplitMix64;

pub mod engine;
pub mod log;
pub mod sim_disk;
pub mod snapshot;

/// The seeds for a random test: the one in `DSTORE_SEED`, or the first `count` (or `DSTORE_SEEDS`).
///
/// # Panics
/// If an environment variable is not a number.
#[must_use]
pub fn seeds(count: u64) -> Vec<u64> {
    let number = |name: &str| {
        let text = std::env::var(name).ok()?;
        Some(text.parse::<u64>().unwrap_or_else(|_| panic!("{name}={text} is not a number")))
    };
    match number("DSTORE_SEED") {
        Some(seed) => vec![seed],
        None => (0..number("DSTORE_SEEDS").unwrap_or(count)).collect(),
    }
}

/// Runs `test` with each seed, and prints the seed if it panics.
///
/// # Panics
/// If `test` does.
pub fn for_each_seed(count: u64, mut test: impl FnMut(u64)) {
    for seed in seeds(count) {
        let said = SaySeed(seed);
        test(seed);
        drop(said);
    }
}

struct SaySeed(u64);

impl Drop for SaySeed {
    fn drop(&mut self) {
        if std::thread::panicking() {
            #[allow(clippy::print_stderr)] // A test's only way to tell.
            {
                eprintln!("failed with DSTORE_SEED={}", self.0);
            }
        }
    }
}

/// A source of random choices for the suites.
#[derive(Debug)]
pub struct Choices(SplitMix64);

impl Choices {
    /// Creates the choices for `seed`.
    #[must_use]
    pub fn new(seed: u64) -> Choices {
        Choices(SplitMix64::new(seed))
    }

    /// A number below `bound`, which must be above 0.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.0.up_to(bound - 1)
    }

    /// True with a probability of 1 in `n`.
    pub fn one_in(&mut self, n: u64) -> bool {
        self.below(n) == 0
    }

    /// Any number.
    pub fn any(&mut self) -> u64 {
        self.0.next_u64()
    }
}
