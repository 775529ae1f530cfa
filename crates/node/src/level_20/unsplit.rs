//! What is special about an *unsplit* cluster, which exists only at feature level 20. This file goes with that level.
//!
//! Its only range has the format of release 0.2.0 before a first split. That range stores no shape and no size, contains the metadata, and
//! has a replica on every node. Elsewhere it is a range like any other, with the [`extent`] of all keys.
//!
//! Each difference is one function here. To delete the file, replace each call by what the function returns once the cluster has split.

use bytes::Bytes;
use dstore_kv::size_of_record;
use dstore_range::{LocalDescriptor, METADATA_RANGE, Range, ReplicaStatus, SYSTEM_RANGE};
use dstore_storage::layout::{key, tag};
use dstore_storage::{Direction, Engine, EngineError, EngineStats, RangeId};
use dstore_wire::messages::Descriptor;
use dstore_wire::placement::Policy;

use crate::descriptors::Descriptors;
use crate::metadata::USER_RANGE;

/// At most so many records and bytes are read to find the size of a cluster without cuts. Bounds how long that blocks the loop.
const MEASURED_RECORDS_MAX: usize = 10_000;
const MEASURED_BYTES_MAX: u64 = 16 << 20;

/// Whether the cluster has had its first split, as far as this node knows. No merge undoes that split.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct KeySpace {
    has_split: bool,
}

impl KeySpace {
    pub(crate) fn note_split(&mut self) {
        self.has_split = true;
    }

    /// Takes in a replica's shape. Any shape proves the first split.
    pub(crate) fn note_shape(&mut self, shape: Option<&LocalDescriptor>) {
        self.has_split |= shape.is_some();
    }

    /// Takes in the system range's descriptors. A second one proves the first split.
    pub(crate) fn note_descriptors(&mut self, descriptors: &Descriptors) {
        self.has_split |= descriptors.core() == METADATA_RANGE;
    }

    #[inline]
    pub(crate) fn has_split(self) -> bool {
        self.has_split
    }

    /// The range with all keys, before the first split.
    fn only_range(self) -> Option<RangeId> {
        (!self.has_split).then_some(USER_RANGE)
    }

    /// The range whose size only its leader measures and tells, because no replica stores it.
    pub(crate) fn measured_range(self) -> Option<RangeId> {
        self.only_range()
    }

    /// The range that keeps the records of a removed node's requests. The node is served until it has left that range.
    pub(crate) fn last_range_to_leave(self) -> RangeId {
        self.only_range().unwrap_or(SYSTEM_RANGE)
    }

    /// Whether a route is only a leader: it has no span, and no changed keys are sent, because every node applies all entries.
    #[inline]
    pub(crate) fn has_bare_routes(self) -> bool {
        !self.has_split
    }

    /// Whether all stored keys count as owned, although no shape covers them.
    pub(crate) fn keeps_all_keys(self) -> bool {
        !self.has_split
    }

    /// Whether the status lists ranges and transactions. Tools take a list of ranges as the sign of a metadata range.
    pub(crate) fn shows_ranges(self) -> bool {
        self.has_split
    }

    /// Whether a replica with this shape has all keys of the cluster. A new node may have one of several ranges before it knows of the others.
    pub(crate) fn is_whole(self, shape: Option<&LocalDescriptor>) -> bool {
        !self.has_split && shape.is_none()
    }

    /// Whether every node holds a range.
    #[inline]
    pub(crate) fn is_everywhere(self, id: RangeId) -> bool {
        id == SYSTEM_RANGE || id == METADATA_RANGE || (id == USER_RANGE && !self.has_split)
    }

    /// Finds the replica with the metadata. The first range has the metadata until it applies the first split.
    #[inline]
    pub(crate) fn metadata_range<'a, E: Engine>(
        self,
        get: impl Fn(RangeId) -> Option<&'a Range<E>>,
    ) -> Option<&'a Range<E>> {
        if self.has_split
            && let Some(metadata) = get(METADATA_RANGE)
        {
            return Some(metadata);
        }
        get(USER_RANGE).filter(|first| first.span().is_none())
    }
}

impl Descriptors {
    /// The range of clients that every node holds: the metadata range, or the only range.
    pub(crate) fn core(&self) -> RangeId {
        if self.ranges.len() > 1 { METADATA_RANGE } else { USER_RANGE }
    }
}

/// Whether a descriptor names its range's span.
pub(crate) fn has_span(descriptor: &Descriptor) -> bool {
    !descriptor.end.is_empty()
}

/// Whether a range of clients with this shape, encoded or not, has the metadata.
pub(crate) fn has_metadata<S>(id: RangeId, shape: Option<&S>) -> bool {
    id == METADATA_RANGE || (id == USER_RANGE && shape.is_none())
}

/// Whether a replica with data stores its change feeds under keys without a range's id.
pub(crate) fn has_global_feeds(shape: Option<&LocalDescriptor>) -> bool {
    shape.is_none()
}

/// Whether a replica with data has yet to create the range `id`, wherever that begins.
pub(crate) fn precedes(shape: Option<&LocalDescriptor>, id: RangeId) -> bool {
    shape.is_none() && id != USER_RANGE
}

/// The part of a leader's `reported` size that `maxmemory` counts. The only range reports an estimate, for the planner.
pub(crate) fn counted_bytes(shape: Option<&LocalDescriptor>, reported: u64) -> u64 {
    if shape.is_some() { reported } else { 0 }
}

/// The shape of a replica with data. The only range of a cluster without cuts has all keys.
pub(crate) fn extent(shape: Option<&LocalDescriptor>) -> LocalDescriptor {
    let all = || Bytes::from_static(&[tag::USER])..Bytes::from_static(&[tag::FEED + 1]);
    shape.cloned().unwrap_or_else(|| LocalDescriptor { span: all(), ..LocalDescriptor::default() })
}

/// Whether a range with this shape is only on its assigned nodes.
pub(crate) fn follows_assignment(id: RangeId, shape: Option<&LocalDescriptor>) -> bool {
    shape.is_some() && id != METADATA_RANGE
}

/// Whether the data of a user range can have this shape. Only the first range can have none.
pub(crate) fn may_have(id: RangeId, shape: Option<&LocalDescriptor>) -> bool {
    shape.is_some() || id == USER_RANGE
}

/// Whether a split of `parent` can create this child. The first split creates the metadata range, and no other split does.
pub(crate) fn may_create(parent: Option<&LocalDescriptor>, child: RangeId, shape: &LocalDescriptor) -> bool {
    match parent {
        None => child == METADATA_RANGE,
        Some(parent) => child != METADATA_RANGE && shape.span.end == parent.span.end,
    }
}

/// The size of the only range for the planner. The engine's size is compressed, so logged bytes count too, up to a few times `range_bytes_min`.
pub(crate) fn reported_bytes(replica: &ReplicaStatus<'_>, stats: &EngineStats, policy: Option<&Policy>) -> u64 {
    let logged_max = policy.map_or(0, |policy| policy.range_bytes_min.saturating_mul(4).min(policy.range_bytes_max));
    (stats.disk_bytes + stats.unflushed_bytes).max(replica.counts.entry_bytes.min(logged_max))
}

/// The size of a cluster without cuts, which stores none. Exact for little data; otherwise the engine's, which is compressed and has old versions.
pub(crate) fn estimate_bytes(engine: &impl Engine) -> Result<u64, EngineError> {
    let (span, mut bytes) = (key::user_span(), 0);
    let mut cursor = engine.scan(&span.start..&span.end, Direction::Forward)?;
    for _ in 0..MEASURED_RECORDS_MAX {
        let Some((key, stored)) = cursor.entry() else { return Ok(bytes) };
        bytes += size_of_record(key, stored);
        if bytes > MEASURED_BYTES_MAX {
            break;
        }
        cursor.advance()?;
    }
    let stats = engine.stats();
    Ok(bytes.max(stats.disk_bytes + stats.unflushed_bytes))
}
