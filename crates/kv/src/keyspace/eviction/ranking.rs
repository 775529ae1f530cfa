//! [`Ranking`]: gives each key a score by a policy. The key with the lowest score is evicted first.
//!
//! A score changes only when its key is used or written, not as time passes. So scores from different moments and different
//! nodes can be compared.

use dstore_numbers::SplitMix64;
use dstore_storage::layout::Stamp;
use dstore_storage::layout::head::Head;

use crate::eval::key_use::{KeyHash, UseRecorder, use_of};
use crate::eval::settings::policy::Policy;

/// The mean distance of a random score from the floor.
const RANDOM_MEAN: f64 = (1_u64 << 32) as f64;

/// What a key's score depends on, besides its uses.
#[derive(Clone, Copy, Debug)]
pub struct Ranked {
    pub(super) hash: KeyHash,
    pub(super) written_ms: u64,
    deadline_ms: Option<u64>,
}

impl Ranked {
    pub(super) fn of(data_key: &[u8], head: &Head) -> Ranked {
        let written_ms = Stamp::from_u64(head.version).ms();
        Ranked { hash: KeyHash::of(data_key), written_ms, deadline_ms: head.expires_at_ms }
    }
}

/// Gives each key a score by a policy. The key with the lowest score is evicted first.
#[derive(Clone, Copy, Debug)]
pub struct Ranking {
    /// The policy.
    pub policy: Policy,
    /// A random number, which decides between equal scores, and draws the random ones.
    pub seed: u64,
    /// The lowest score in the cluster. Random scores begin there.
    pub floor: u64,
}

impl Ranking {
    /// The score of a key; none if the policy never evicts it.
    pub fn score(&self, key: &Ranked, uses: Option<&UseRecorder>, now_ms: u64) -> Option<u64> {
        if self.policy.is_volatile() && key.deadline_ms.is_none() {
            return None;
        }
        let known = || use_of(uses, now_ms, key.hash, key.written_ms);
        Some(match self.policy {
            Policy::NoEviction => return None,
            Policy::AllLru | Policy::VolatileLru => known().at_ms,
            Policy::AllLfu | Policy::VolatileLfu => known().forgotten_ms(uses.map_or(0, UseRecorder::half_life_ms)),
            Policy::AllLrm | Policy::VolatileLrm => key.written_ms,
            Policy::VolatileTtl => key.deadline_ms?,
            // The exponential distribution has no memory. So a range that draws its scores anew gains nothing over the others.
            Policy::AllRandom | Policy::VolatileRandom => {
                let uniform = (self.ticket(key.hash) as f64 + 1.0) / u64::MAX as f64;
                self.floor.saturating_add((-uniform.ln() * RANDOM_MEAN) as u64)
            }
        })
    }

    /// A random number that is always the same for a key.
    pub(super) fn ticket(&self, key: KeyHash) -> u64 {
        SplitMix64::at(self.seed, key.0)
    }
}
