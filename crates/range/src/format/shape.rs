//! [`LocalDescriptor`]: the keys that a range owns, and the progress of its split or merge. See `docs/internals/ranges.md`.
//!
//! A log entry that changes the descriptor writes it in its last operation.

use std::ops::Range;

use bytes::Bytes;
use dstore_raft::EntryId;
use dstore_storage::layout::{local, tag};
use dstore_storage::{LogIndex, RangeId, Term, WriteOp};
use prost::Message as _;

use super::spans::{GLOBAL_CHANGE_FEEDS_RANGE, METADATA_RANGE, metadata_span};

/// A range's own descriptor: its key span, its generation, and its split or merge phase. Stored only if the key space is split.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LocalDescriptor {
    /// The encoded keys that the range owns. The start never changes.
    pub span: Range<Bytes>,
    /// The descriptor's version: the sequence number of the range's last planned split or merge. If the key spans of two descriptors
    /// overlap, the newer descriptor has the higher generation.
    pub generation: u64,
    /// The current step of a split or merge; none if neither is in progress.
    pub phase: Option<SplitMergePhase>,
}

/// A step of a split or a merge.
#[derive(Clone, PartialEq, Eq, prost::Oneof)]
pub enum SplitMergePhase {
    /// The range is preparing a split by copying records for the new (child) range. Holds the child's id.
    #[prost(uint64, tag = "8")]
    Dividing(u64),
    /// The split has handed keys over to the child range. This range is now deleting those keys from its own expiry index.
    #[prost(message, tag = "9")]
    Divided(SplitChildState),
    /// The cluster has been split for the first time, which has created the metadata range. This range is now moving its KV.WATCH change
    /// feeds from global keys to keys that contain its range id.
    #[prost(message, tag = "10")]
    Sharded(()),
    /// The range has stopped serving, so that its left neighbour can absorb it.
    #[prost(message, tag = "11")]
    Sealed(FrozenForMerge),
    /// A merge has given this range the keys of its right neighbour. This range is now moving the neighbour's internal records under its
    /// own range id.
    #[prost(message, tag = "12")]
    Absorbed(AbsorbedRange),
}

/// The initial state of the new range that a split creates.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct SplitChildState {
    /// The id of the new range that the split creates.
    #[prost(uint64, tag = "1")]
    pub child: u64,
    /// The key at which the new range ends, exclusive.
    #[prost(bytes = "bytes", tag = "2")]
    pub end: Bytes,
    /// The number of keys that the new range has in each database.
    #[prost(uint64, repeated, tag = "3")]
    pub keys: Vec<u64>,
    /// The number of bytes that the new range has in each database.
    #[prost(uint64, repeated, tag = "4")]
    pub bytes: Vec<u64>,
    /// The encoded counts of the new range's keys that have an expiry. `None` if the range being split has not counted them.
    #[prost(bytes = "bytes", optional, tag = "5")]
    pub expiring: Option<Bytes>,
}

/// The state of a range that has stopped serving for a merge.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct FrozenForMerge {
    /// The sequence number of the planned merge for which the range has stopped serving.
    #[prost(uint64, tag = "1")]
    pub plan: u64,
    /// The log entry that froze the range; `None` until all replicas have that entry in their logs. Once this is set, only the left
    /// (absorbing) range decides whether the merge happens.
    #[prost(message, optional, tag = "2")]
    pub seal: Option<FreezePoint>,
    /// The node ids of the replicas whose logs contain the entry that froze the range.
    #[prost(fixed64, repeated, tag = "3")]
    pub members: Vec<u64>,
}

/// The committed log entry at which a range stopped serving for a merge.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct FreezePoint {
    /// The index of the log entry that froze the range for the merge.
    #[prost(uint64, tag = "1")]
    pub index: u64,
    /// The Raft term of the log entry that froze the range for the merge.
    #[prost(uint64, tag = "2")]
    pub term: u64,
}

/// The right neighbour that a range has absorbed in a merge.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct AbsorbedRange {
    /// The absorbed range's id.
    #[prost(uint64, tag = "1")]
    pub range: u64,
    /// The log entry that froze the absorbed range. Before a node applies the merge, its replica of the absorbed range must have applied
    /// this entry.
    #[prost(message, required, tag = "2")]
    pub seal: FreezePoint,
}

#[derive(Clone, PartialEq, prost::Message)]
struct StoredDescriptor {
    #[prost(bytes = "bytes", tag = "1")]
    start: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    end: Bytes,
    #[prost(uint64, tag = "3")]
    generation: u64,
    #[prost(oneof = "SplitMergePhase", tags = "8, 9, 10, 11, 12")]
    phase: Option<SplitMergePhase>,
}

impl From<FreezePoint> for EntryId {
    fn from(FreezePoint { index, term }: FreezePoint) -> EntryId {
        EntryId::new(Term(term), LogIndex(index))
    }
}

impl LocalDescriptor {
    /// The descriptor of a range that is created at cluster bootstrap.
    pub fn at_bootstrap(span: Range<Bytes>) -> LocalDescriptor {
        LocalDescriptor { span, generation: 1, phase: None }
    }

    /// Encodes the descriptor for the engine.
    pub fn encode(&self) -> Bytes {
        let LocalDescriptor { span: Range { start, end }, generation, phase } = self.clone();
        StoredDescriptor { start, end, generation, phase }.encode_to_vec().into()
    }

    /// Decodes a descriptor; none if it is malformed, or has an invalid span or range id.
    pub fn decode(stored: &[u8]) -> Option<LocalDescriptor> {
        let StoredDescriptor { start, end, generation, phase } = StoredDescriptor::decode(stored).ok()?;
        let shape = LocalDescriptor { span: start..end, generation, phase };
        let is_of_users =
            |span: &Range<Bytes>| span.start >= [tag::USER][..] && !span.is_empty() && span.end <= [tag::USER + 1][..];
        let is_made_by_plan = |range: u64| (METADATA_RANGE.0 + 1..u64::MAX).contains(&range);
        let is_sound = match &shape.phase {
            None if shape.span == metadata_span() => return Some(shape),
            None | Some(SplitMergePhase::Sharded(()) | SplitMergePhase::Sealed(_)) => true,
            Some(SplitMergePhase::Dividing(range) | SplitMergePhase::Absorbed(AbsorbedRange { range, .. })) => {
                is_made_by_plan(*range)
            }
            Some(SplitMergePhase::Divided(SplitChildState { child, end, .. })) => {
                is_made_by_plan(*child) && is_of_users(&(shape.span.end.clone()..end.clone()))
            }
        };
        (is_sound && is_of_users(&shape.span)).then_some(shape)
    }

    /// The operation that stores the descriptor.
    pub(crate) fn to_write_op(&self, range: RangeId) -> WriteOp {
        WriteOp::Put { key: local::span_key(range), value: self.encode() }
    }

    /// If `op` writes a range descriptor to the engine, returns the decoded descriptor.
    #[inline]
    pub fn from_write_op(op: &WriteOp) -> Option<LocalDescriptor> {
        match op {
            WriteOp::Put { key, value } if local::is_span(key) => LocalDescriptor::decode(value),
            _ => None,
        }
    }

    /// During a split or merge, returns the id of the other range involved. For that time, this range also owns the expiry index,
    /// deduplication records and change feeds stored under that id.
    pub fn split_merge_partner(&self) -> Option<RangeId> {
        if let Some(SplitMergePhase::Dividing(child)) = self.phase {
            Some(RangeId(child))
        } else {
            self.inherited_records_range_id()
        }
    }

    /// After a merge or the cluster's first split, some of this range's internal records are still stored under another range id. Returns
    /// that id, or `None` once the range has moved them under its own.
    pub fn inherited_records_range_id(&self) -> Option<RangeId> {
        match self.phase {
            Some(SplitMergePhase::Absorbed(AbsorbedRange { range, .. })) => Some(RangeId(range)),
            Some(SplitMergePhase::Sharded(())) => Some(GLOBAL_CHANGE_FEEDS_RANGE),
            Some(SplitMergePhase::Dividing(_) | SplitMergePhase::Divided(_) | SplitMergePhase::Sealed(_)) | None => {
                None
            }
        }
    }

    /// If this descriptor completes a split: the new range's id and descriptor.
    pub fn split_child(&self) -> Option<(RangeId, LocalDescriptor)> {
        let (child, span) = match &self.phase {
            Some(SplitMergePhase::Divided(SplitChildState { child, end, .. })) => {
                (RangeId(*child), self.span.end.clone()..end.clone())
            }
            Some(SplitMergePhase::Sharded(())) => (METADATA_RANGE, metadata_span()),
            Some(SplitMergePhase::Dividing(_) | SplitMergePhase::Sealed(_) | SplitMergePhase::Absorbed(_)) | None => {
                return None;
            }
        };
        Some((child, LocalDescriptor { span, generation: self.generation, phase: None }))
    }

    /// Whether the range has stopped serving for a merge.
    #[inline]
    pub fn is_frozen_for_merge(&self) -> bool {
        matches!(self.phase, Some(SplitMergePhase::Sealed(_)))
    }

    /// Whether two descriptors have a key in common.
    pub fn overlaps(&self, other: &LocalDescriptor) -> bool {
        self.span.start < other.span.end && other.span.start < self.span.end
    }
}
