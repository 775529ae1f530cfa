//! Shows whether replicas of different ranges agree on their transactions, long after these are forgotten.

use dstore_numbers::SplitMix64;
use dstore_storage::RangeId;

use crate::messages::{Id, Participant};

/// What a committed part adds to the *balance* of its range, modulo 2^64. Balances are stored, so this must never change.
///
/// The amounts of all parts of a transaction add up to zero, and those of only some parts almost certainly do not. So the balances
/// of all ranges add up to zero if every transaction is written in all of its ranges or in none.
pub fn balance_of(id: Id, participants: &[Participant], range: RangeId) -> u64 {
    let hash =
        |at: usize| [id.node.0, id.incarnation.0, id.number, (at % participants.len()) as u64].into_iter().fold(0, mix);
    participants
        .iter()
        .position(|participant| participant.range == range)
        .map_or(0, |at| hash(at).wrapping_sub(hash(at + 1)))
}

/// Adds a word to a hash.
fn mix(hash: u64, word: u64) -> u64 {
    SplitMix64::new(hash ^ word).next_u64()
}
