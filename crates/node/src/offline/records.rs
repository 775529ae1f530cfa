//! The records with which restored or recovered ranges begin in a new cluster.
//!
//! Each range has one node at first. The *first node* has the system range and the metadata range, and describes all ranges. Other nodes bring
//! their ranges when they join.

use std::ops::Range;

use bytes::Bytes;
use dstore_kv::{PerDatabase, SizedKey};
use dstore_range::{LEVEL_MIN, LocalDescriptor, METADATA_RANGE, SYSTEM_RANGE, level_write_op};
use dstore_storage::layout::{Stamp, local, system};
use dstore_storage::{EngineError, RangeId, Reader, WriteOp};
use dstore_wire::messages::Descriptor;
use dstore_wire::placement::Assignment;
use dstore_wire::plan::Plan;

use super::state::begin_restored;
use crate::metadata::{self, USER_RANGE};

/// A range of the new cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewRange {
    /// Its id.
    pub range: RangeId,
    /// Its keys.
    pub shape: LocalDescriptor,
    /// Its only member.
    pub node: u64,
}

impl NewRange {
    /// Its records without any key. `last` is the last stamp in the cluster.
    pub(crate) fn begin(&self, last: Stamp, metadata_version: u64) -> Vec<WriteOp> {
        let mut ops = begin_restored(self.range, self.node, last);
        ops.push(WriteOp::Put { key: local::span_key(self.range), value: self.shape.encode() });
        ops.push(put_number(local::library_version_key(self.range), metadata_version));
        // Its first leader raises it to the cluster's level.
        ops.push(level_write_op(local::level_key(self.range), LEVEL_MIN));
        ops
    }

    /// Its records, once its keys are restored into `data`. Reads them all, to count them. `last` is the last stamp in the cluster.
    /// `level` is the feature level of the data.
    ///
    /// # Errors
    ///
    /// The data cannot be read.
    pub fn begin_restored(&self, data: &dyn Reader, last: Stamp, level: u32) -> Result<Vec<WriteOp>, EngineError> {
        let mut sums = PerDatabase::<(u64, u64)>::default();
        metadata::scan(data, self.shape.span.clone(), usize::MAX, |key, stored| {
            let sized = SizedKey::of(key)?;
            let (keys, bytes) = sums.get_mut(sized.db);
            *keys += u64::from(sized.is_head);
            *bytes += sized.measure(stored).bytes;
            Some(())
        })?;
        // With version 0, it would run commands before its node has the metadata.
        let mut ops = self.begin(last, 1);
        ops.push(level_write_op(local::level_key(self.range), level));
        for (db, (keys, bytes)) in sums.iter() {
            let numbers = [(local::count_key(self.range, db), keys), (local::size_key(self.range, db), bytes)];
            ops.extend(
                numbers.into_iter().filter(|(_, number)| *number > 0).map(|(key, number)| put_number(key, number)),
            );
        }
        Ok(ops)
    }
}

/// The system range of a restored cluster with these ranges and this feature level, for its first node.
///
/// # Errors
///
/// The data cannot be read.
pub fn begin_system(
    data: &dyn Reader,
    node: u64,
    ranges: &[NewRange],
    level: u32,
) -> Result<Vec<WriteOp>, EngineError> {
    let level = vec![level_write_op(system::level_key(), level)];
    Ok([begin_restored(SYSTEM_RANGE, node, Stamp::ZERO), describe(data, ranges, 0)?, level].concat())
}

/// Replaces all descriptors, and ends the plan. No later range gets an id up to `id_max`.
pub(super) fn describe(data: &dyn Reader, ranges: &[NewRange], id_max: u64) -> Result<Vec<WriteOp>, EngineError> {
    let mut ops = vec![delete(system::descriptors_span())];
    for NewRange { range, shape: LocalDescriptor { span, generation, .. }, node } in ranges.iter().cloned() {
        let key = system::descriptor_key(range);
        let known: Option<Descriptor> = metadata::decode(data.get(&key)?);
        let descriptor = Descriptor {
            range: range.0,
            start: if range == USER_RANGE { Bytes::new() } else { span.start },
            end: span.end,
            replicas: vec![node],
            generation,
            assignment: (range != METADATA_RANGE).then(|| Assignment { voters: vec![node], ..Assignment::default() }),
            has_planned_split: known.map_or(range > METADATA_RANGE, |known| known.has_planned_split),
        };
        ops.push(metadata::put(key, &descriptor));
    }
    let plan: Option<Plan> = metadata::decode(data.get(&system::plan_key())?);
    let numbers = ranges.iter().map(|new| new.shape.generation.max(new.range.0)).chain(plan.map(|plan| plan.number));
    let ended =
        numbers.max().map(|number| Plan { number: number.max(id_max).max(METADATA_RANGE.0), ..Plan::default() });
    ops.extend(ended.map(|plan| metadata::put(system::plan_key(), &plan)));
    Ok(ops)
}

fn put_number(key: Bytes, number: u64) -> WriteOp {
    WriteOp::Put { key, value: local::encode_count(number) }
}

pub(super) fn delete(span: Range<impl AsRef<[u8]>>) -> WriteOp {
    WriteOp::DeleteRange {
        start: Bytes::copy_from_slice(span.start.as_ref()),
        end: Bytes::copy_from_slice(span.end.as_ref()),
    }
}
