//! What operators see of a range besides consensus: its keys and its state.

use dstore_range::{LocalDescriptor, METADATA_RANGE, Range, SYSTEM_RANGE, SplitMergePhase};
use dstore_storage::Engine;
use dstore_wire::overview::Share;

use crate::NodeError;
use crate::cluster::store::Store;
use crate::descriptors::cut;
use crate::ranges::Ranges;

/// What a range is doing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RangeState {
    /// It serves its keys.
    Active,
    /// It serves its keys, and its members change. Only the list of all ranges tells this.
    Moving,
    /// It gives keys to a new range.
    Splitting,
    /// It absorbs its right neighbour, or is absorbed.
    Merging,
    /// No leader is known.
    #[default]
    NoLeader,
}

impl RangeState {
    pub(super) fn of(shape: Option<&LocalDescriptor>, has_leader: bool) -> RangeState {
        match shape.and_then(|shape| shape.phase.as_ref()) {
            // The replicas of a sealed range are removed one by one, perhaps the leader's first.
            Some(SplitMergePhase::Sealed(_)) => RangeState::Merging,
            _ if !has_leader => RangeState::NoLeader,
            Some(SplitMergePhase::Dividing(_) | SplitMergePhase::Divided(_) | SplitMergePhase::Sharded(())) => {
                RangeState::Splitting
            }
            Some(SplitMergePhase::Absorbed(_)) => RangeState::Merging,
            None => RangeState::Active,
        }
    }

    /// The name used in INFO and by `dstore cluster ranges`.
    pub fn name(self) -> &'static str {
        match self {
            RangeState::Active => "active",
            RangeState::Moving => "moving",
            RangeState::Splitting => "splitting",
            RangeState::Merging => "merging",
            RangeState::NoLeader => "no-leader",
        }
    }
}

/// The keys of clients that a replica owns, if any.
pub(super) fn share<E: Engine>(replica: &Range<E>, ranges: &Ranges<E>) -> Result<Option<Share>, NodeError> {
    let (start, end) = match replica.span() {
        _ if [SYSTEM_RANGE, METADATA_RANGE].contains(&replica.id()) => return Ok(None),
        Some(span) => (cut(&span.start), cut(&span.end)),
        None if ranges.is_everywhere(replica.id()) => (None, None),
        None => return Ok(None),
    };
    let keys = replica.key_counts()?.total();
    Ok(Some(Share { start, end, keys, bytes: replica.status().data_bytes() }))
}
