//! [`Zipf`]: a skewed key distribution, with a few hot keys and many cold ones.

/// An approximate Zipf distribution with exponent 1. A sample's popularity rank is the key count raised to a uniform random power between 0
/// and 1. The rank is then hashed to a key index, so that hot keys are not adjacent.
#[derive(Clone, Copy, Debug)]
pub struct Zipf {
    keys: usize,
    log_keys: f64,
}

impl Zipf {
    /// A distribution over the given number of keys.
    pub fn new(keys: usize) -> Zipf {
        Zipf { keys, log_keys: (keys as f64).ln() }
    }

    /// Maps 64 uniformly random bits to a key index that follows the distribution.
    pub fn sample_key_index(&self, random: u64) -> usize {
        let uniform = (random >> 11) as f64 / (1u64 << 53) as f64;
        let rank = (uniform * self.log_keys).exp() as u64;
        (rank.wrapping_mul(0x9e37_79b9_7f4a_7c15) % self.keys as u64) as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_keys_are_drawn_often() {
        let zipf = Zipf::new(1000);
        let mut counts = vec![0; 1000];
        (0..10_000u64).for_each(|at| counts[zipf.sample_key_index(at * (u64::MAX / 10_000))] += 1);
        counts.sort_unstable();
        let most: usize = counts[990..].iter().sum();
        assert!((3_000..6_000).contains(&most), "the ten most frequent keys were drawn {most} times of 10000");
    }
}
