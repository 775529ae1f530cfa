//! Builds the extra writes of a split or merge entry, which create the new range's first records or remove the range that was merged away.
//! These writes are applied atomically with the entry, so the engine never holds replicas that overlap.

use std::ops::Range;

use bytes::Bytes;
use dstore_raft::{Configuration, Restored};
use dstore_storage::layout::{Stamp, local};
use dstore_storage::{Direction, EngineError, LogIndex, RangeId, Reader, WriteOp};

use super::applied::AppliedState;
use super::log::to_storage_position;
use super::tombstone::Tombstone;
use crate::format::shape::{LocalDescriptor, SplitMergePhase};

/// Returns the writes that create the new range of a split, or remove the absorbed range of a merge. They must be applied atomically with
/// the log entry that gives `range` the descriptor `shape`. `stamp` is that entry's last timestamp.
///
/// # Errors
///
/// The data cannot be read.
pub fn boundary_change_ops(
    range: RangeId,
    shape: &LocalDescriptor,
    stamp: Stamp,
    data: &dyn Reader,
) -> Result<Vec<WriteOp>, EngineError> {
    if let Some(SplitMergePhase::Absorbed(absorbed)) = shape.phase {
        return tombstone_ops(RangeId(absorbed.range), Some(LogIndex(absorbed.seal.index)), data);
    }
    let Some((child, first)) = shape.split_child() else { return Ok(Vec::new()) };
    let applied =
        AppliedState { position: to_storage_position(Restored::bootstrap(Configuration::default()).applied), stamp };
    let mut ops =
        vec![first.to_write_op(child), WriteOp::Put { key: AppliedState::key(child), value: applied.encode() }];
    let mut inherit = |key: &[u8], value| ops.push(WriteOp::Put { key: local::moved_to(child, key), value });
    for key in [local::members_key, local::level_key, local::suspects_key, local::library_version_key] {
        data.get(&key(range))?.into_iter().for_each(|value| inherit(&key(range), value));
    }
    keys_in(local::removed_span(range), data)?.iter().for_each(|key| inherit(key, Bytes::new()));
    if let Some(SplitMergePhase::Divided(divided)) = &shape.phase {
        let keys = (0..=u8::MAX).map(|db| local::count_key(child, db)).zip(&divided.keys);
        let bytes = (0..=u8::MAX).map(|db| local::size_key(child, db)).zip(&divided.bytes);
        let numbers = keys.chain(bytes).filter(|(_, number)| **number > 0);
        ops.extend(divided.expiring.clone().map(|value| WriteOp::Put { key: local::expiring_key(child), value }));
        ops.extend(numbers.map(|(key, number)| WriteOp::Put { key, value: local::encode_count(*number) }));
    }
    Ok(ops)
}

/// Returns the writes that replace a replica's internal records with a tombstone after a merge has absorbed its range. The expiry index,
/// deduplication records and change feeds are kept, because the absorbing range may now own them. `seal` is the index of the last applied
/// entry, if that entry is known to have frozen the replica for the merge.
///
/// # Errors
///
/// The data cannot be read.
pub fn tombstone_ops(range: RangeId, seal: Option<LogIndex>, data: &dyn Reader) -> Result<Vec<WriteOp>, EngineError> {
    let (Range { mut start, end }, mut ops) = (local::span(range), Vec::new());
    for skipped in local::annex_spans(range).into_iter().chain([end.clone()..end]) {
        let keys = keys_in(std::mem::replace(&mut start, skipped.end)..skipped.start, data)?;
        ops.extend(keys.into_iter().map(|key| WriteOp::Delete { key }));
    }
    ops.push(Tombstone::Absorbed(seal).to_write_op(range));
    Ok(ops)
}

fn keys_in(span: Range<Vec<u8>>, data: &dyn Reader) -> Result<Vec<Bytes>, EngineError> {
    let (mut cursor, mut keys) = (data.scan(&span.start..&span.end, Direction::Forward)?, Vec::new());
    while let Some((key, _)) = cursor.entry() {
        keys.push(Bytes::copy_from_slice(key));
        cursor.advance()?;
    }
    Ok(keys)
}
