//! [`Descriptors`]: the ranges as the system range describes them.
//!
//! The controller plans by the descriptors, and they are a source of the range cache. They route no request.

use std::collections::BTreeMap;

use bytes::Bytes;
use dstore_raft::NodeId;
use dstore_storage::layout::{key, system};
use dstore_storage::{LogIndex, RangeId, Reader};
use dstore_wire::archive::ArchiveRecord;
use dstore_wire::messages::{Descriptor, NodeRecord};
use dstore_wire::operations::DrainRecord;
use dstore_wire::overview::Cut;
use dstore_wire::placement::{Assignment, Policy};
use dstore_wire::plan::Plan;
use prost::Message as _;

use crate::metadata;

/// The ranges and the plan in a copy of the system range.
#[derive(Clone, Debug, Default)]
pub(crate) struct Descriptors {
    /// The last entry that the copy has applied.
    pub(crate) index: LogIndex,
    pub(crate) ranges: BTreeMap<RangeId, Descriptor>,
    /// None until sharding is allowed.
    pub(crate) plan: Option<Plan>,
    /// None until the planner first runs.
    pub(crate) policy: Option<Policy>,
    /// The date at which each node's drain began, unless it was cancelled. A node stays here after its removal.
    pub(crate) drains: BTreeMap<NodeId, u64>,
    /// The records of archives, by slot.
    pub(crate) archives: BTreeMap<u64, ArchiveRecord>,
}

impl Descriptors {
    pub(crate) fn read(data: &dyn Reader) -> Result<Descriptors, crate::NodeError> {
        let all =
            metadata::scan(data, system::descriptors_span(), usize::MAX, |_, value| Descriptor::decode(value).ok())?;
        let ranges = all.into_iter().map(|descriptor| (RangeId(descriptor.range), descriptor)).collect();
        let policy = metadata::decode(data.get(&system::policy_key())?);
        let index = metadata::applied(data, dstore_range::SYSTEM_RANGE)?.position.index;
        let drains = BTreeMap::from_iter(metadata::scan(data, system::drains_span(), usize::MAX, |_, value| {
            let drain = DrainRecord::decode(value).ok()?;
            Some((NodeId(drain.node), drain.since_ms?))
        })?);
        let plan = metadata::decode(data.get(&system::plan_key())?);
        Ok(Descriptors { index, ranges, policy, drains, plan, archives: metadata::archives(data)? })
    }

    /// A range's first data key; empty for the first range.
    pub(crate) fn start_of(&self, id: RangeId) -> Option<&Bytes> {
        let of_child = || self.plan_of(id).filter(|plan| plan.right == id.0).map(|plan| &plan.split_key);
        self.ranges.get(&id).map(|descriptor| &descriptor.start).or_else(of_child)
    }

    pub(crate) fn assignment(&self, id: RangeId) -> Option<&Assignment> {
        self.ranges.get(&id)?.assignment.as_ref()
    }

    /// Whether a node drains or was removed.
    pub(crate) fn is_leaving(&self, record: &NodeRecord) -> bool {
        record.is_removed() || self.drains.contains_key(&record.id())
    }

    /// Whether a range takes part in a plan.
    pub(crate) fn is_reshaping(&self, id: RangeId) -> bool {
        self.plan_of(id).is_some()
    }

    /// The open plan that a range takes part in.
    pub(crate) fn plan_of(&self, id: RangeId) -> Option<&Plan> {
        self.open_plans().find(|plan| [plan.left, plan.right].contains(&id.0))
    }

    /// The plans that have not ended.
    #[inline]
    pub(crate) fn open_plans(&self) -> impl Iterator<Item = &Plan> {
        self.plan.iter().flat_map(Plan::open)
    }

    /// Every range with a lower id is described, the child of a parked split, or gone for good.
    pub(crate) fn horizon(&self) -> u64 {
        self.plan.as_ref().map_or(0, |plan| plan.number.saturating_add((!plan.is_running).into()))
    }

    /// Whether a range was merged away. The first ranges never are.
    pub(crate) fn is_gone(&self, id: RangeId) -> bool {
        (dstore_range::METADATA_RANGE.0 + 1..self.horizon()).contains(&id.0)
            && !self.ranges.contains_key(&id)
            && !self.is_reshaping(id)
    }
}

/// The key at a bound of a span; none at the two ends of the key space.
pub(crate) fn cut(bound: &Bytes) -> Option<Cut> {
    let named = key::named_like(bound);
    key::decode(&named).ok().map(|decoded| Cut { db: decoded.db.into(), name: decoded.key.into() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bound_is_a_key_unless_it_ends_the_key_space() {
        for (db, name) in [(0, &b"m"[..]), (3, b""), (15, b"\0\x01\xff\0")] {
            let expected = Cut { db: db.into(), name: Bytes::from_static(name) };
            assert_eq!(cut(&key::encode_prefix(db, name).into()), Some(expected));
        }
        let all = key::user_span();
        assert_eq!([cut(&all.start.into()), cut(&all.end.into())], [None, None]);
    }
}
