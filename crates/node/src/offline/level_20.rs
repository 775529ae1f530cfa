//! What differs in the offline recovery of an unsplit cluster. This file goes with level 20.
//!
//! Each difference is one function here. To delete the file, replace each call by what the function returns once the cluster has split.

use bytes::Bytes;
use dstore_range::METADATA_RANGE;
use dstore_storage::layout::system;
use dstore_storage::{EngineError, Log, RangeId, Reader, WriteOp};
use dstore_wire::messages::Descriptor;

use super::records::NewRange;
use super::survey::{RangeRecovery, Survey, founding};
use crate::metadata::{self, BOOTSTRAP_RANGES, USER_RANGE};
use crate::replica_choice::Candidate;

/// Whether a founder that has never flushed began with the only range. Then a split in its log creates the metadata range, or nothing does.
pub(super) fn began_without_shapes(stored: &Survey, log: &dyn Log) -> bool {
    stored.ranges.contains_key(&METADATA_RANGE) || log.status(METADATA_RANGE).is_none()
}

/// Whether a survivor has all keys in a range without a shape.
pub(super) fn has_only_range(own: &Survey, log: &dyn Log) -> bool {
    // Only a founder with fixed cuts that never flushed has entries of other ranges.
    let has_entries = |range: &RangeId| log.status(*range).is_some_and(|own| own.last.index > founding().index);
    let mut all = log.ranges().into_iter().filter(has_entries).chain(own.ranges.keys().copied());
    own.ranges.values().all(|found| found.shape.is_none())
        && own.ranges.contains_key(&USER_RANGE)
        && all.all(|range| BOOTSTRAP_RANGES.contains(&range))
}

/// Whether it is known which keys a replica of clients has.
pub(super) fn is_usable(found: &RangeRecovery, own: &Survey) -> bool {
    found.shape.is_some() || own.has_all_keys
}

/// Drops the replicas from before the first split, if a survivor has a later one.
pub(super) fn drop_outdated<T>(candidates: &mut Vec<Candidate<T>>) {
    if candidates.iter().any(|it| it.shape.is_some()) {
        candidates.retain(|it| it.shape.is_some());
    }
}

/// Puts the only range on the node `first`, if the new cluster has no `ranges` with shapes.
pub(super) fn describe_only_range(
    data: &dyn Reader,
    ranges: &[NewRange],
    first: u64,
) -> Result<Option<WriteOp>, EngineError> {
    let key = system::descriptor_key(USER_RANGE);
    let known = metadata::decode::<Descriptor>(data.get(&key)?).filter(|_| ranges.is_empty());
    Ok(known.map(|known| {
        let only = Descriptor { replicas: vec![first], end: Bytes::new(), generation: 1, assignment: None, ..known };
        metadata::put(key, &only)
    }))
}
