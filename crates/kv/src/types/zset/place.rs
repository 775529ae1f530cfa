//! The *place* of a member is its sort key: the score as eight order-preserving bytes, then the member.

use smallvec::SmallVec;

use crate::types::collection::records::concat_short;

/// After all places.
pub(crate) const END: &[u8] = &[0xFF; 9];

/// A score as bytes with the same order. Both zeros are equal.
pub(super) fn ordered(score: f64) -> [u8; 8] {
    let bits = (score + 0.0).to_bits();
    let flipped = if bits >> 63 == 0 { bits | 1 << 63 } else { !bits };
    flipped.to_be_bytes()
}

pub(super) fn score_of(place: &[u8]) -> Option<f64> {
    let bits = u64::from_be_bytes(*place.first_chunk::<8>()?);
    Some(f64::from_bits(if bits >> 63 == 1 { bits & !(1 << 63) } else { !bits }))
}

/// The place of a member.
pub(crate) fn place(score: f64, member: &[u8]) -> Vec<u8> {
    [&ordered(score)[..], member].concat()
}

/// The same, without an allocation for most members.
pub(super) fn short_place(score: f64, member: &[u8]) -> SmallVec<[u8; 64]> {
    concat_short([&ordered(score), member])
}
