//! [`Shape`]: the keys that a range owns, and how far a split or a merge of it is. See `docs/internals/ranges.md`.
//!
//! An entry that changes the shape has that as its last operation.

use std::ops::Range;

use bytes::Bytes;
use dstore_raft::EntryId;
use dstore_storage::layout::{local, tag};
use dstore_storage::{LogIndex, RangeId, Term, WriteOp};
use prost::Message as _;

use super::spans::{METADATA_RANGE, UNSHARDED, metadata_span};

/// What a range stores about its keys, if the key space is split.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Shape {
    /// The data keys that it owns. The start never changes.
    pub span: Range<Bytes>,
    /// The number of the last plan that it took part in. Of two shapes that overlap, the later one has the higher generation.
    pub generation: u64,
    /// None between splits and merges.
    pub phase: Option<Phase>,
}

/// A step of a split or a merge.
#[derive(Clone, PartialEq, Eq, prost::Oneof)]
pub enum Phase {
    /// It copies records for the child with this id.
    #[prost(uint64, tag = "8")]
    Dividing(u64),
    /// It has given keys to a child, and deletes their records in its expiry index.
    #[prost(message, tag = "9")]
    Divided(Divided),
    /// The range was the only one, has split off the metadata range, and moves its feeds.
    #[prost(message, tag = "10")]
    Sharded(()),
    /// It serves nothing, so that its left neighbour can absorb it.
    #[prost(message, tag = "11")]
    Sealed(Sealed),
    /// It has taken the keys of its right neighbour, and moves their records.
    #[prost(message, tag = "12")]
    Absorbed(Absorbed),
}

/// What a child begins with.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Divided {
    /// Its id.
    #[prost(uint64, tag = "1")]
    pub child: u64,
    /// The end of its span.
    #[prost(bytes = "bytes", tag = "2")]
    pub end: Bytes,
    /// The number of its keys in each database.
    #[prost(uint64, repeated, tag = "3")]
    pub keys: Vec<u64>,
    /// Its size in each database.
    #[prost(uint64, repeated, tag = "4")]
    pub bytes: Vec<u64>,
    /// Its record of the keys with an expiry; none if the parent has not counted them.
    #[prost(bytes = "bytes", optional, tag = "5")]
    pub expiring: Option<Bytes>,
}

/// The state of a sealed range.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Sealed {
    /// The number of the plan.
    #[prost(uint64, tag = "1")]
    pub plan: u64,
    /// Set once it is *ready*: all its members have the seal. From then on, only the left range decides.
    #[prost(message, optional, tag = "2")]
    pub seal: Option<Seal>,
    /// Those members.
    #[prost(fixed64, repeated, tag = "3")]
    pub members: Vec<u64>,
}

/// A committed entry at which a range is sealed.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Seal {
    /// Its index.
    #[prost(uint64, tag = "1")]
    pub index: u64,
    /// Its term.
    #[prost(uint64, tag = "2")]
    pub term: u64,
}

/// The range that was absorbed.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Absorbed {
    /// Its id.
    #[prost(uint64, tag = "1")]
    pub range: u64,
    /// A node absorbs its replica once that has applied this entry.
    #[prost(message, required, tag = "2")]
    pub seal: Seal,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Stored {
    #[prost(bytes = "bytes", tag = "1")]
    start: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    end: Bytes,
    #[prost(uint64, tag = "3")]
    generation: u64,
    #[prost(oneof = "Phase", tags = "8, 9, 10, 11, 12")]
    phase: Option<Phase>,
}

impl From<Seal> for EntryId {
    fn from(Seal { index, term }: Seal) -> EntryId {
        EntryId::new(Term(term), LogIndex(index))
    }
}

impl Shape {
    /// The shape of a range that a cluster is founded with.
    pub fn first(span: Range<Bytes>) -> Shape {
        Shape { span, generation: 1, phase: None }
    }

    /// Encodes it.
    pub fn encode(&self) -> Bytes {
        let Shape { span: Range { start, end }, generation, phase } = self.clone();
        Stored { start, end, generation, phase }.encode_to_vec().into()
    }

    /// Decodes it; none unless a range may have such a shape.
    pub fn decode(stored: &[u8]) -> Option<Shape> {
        let Stored { start, end, generation, phase } = Stored::decode(stored).ok()?;
        let shape = Shape { span: start..end, generation, phase };
        let is_of_users =
            |span: &Range<Bytes>| span.start >= [tag::USER][..] && !span.is_empty() && span.end <= [tag::USER + 1][..];
        let is_made_by_plan = |range: u64| (METADATA_RANGE.0 + 1..u64::MAX).contains(&range);
        let is_sound = match &shape.phase {
            None if shape.span == metadata_span() => return Some(shape),
            None | Some(Phase::Sharded(()) | Phase::Sealed(_)) => true,
            Some(Phase::Dividing(range) | Phase::Absorbed(Absorbed { range, .. })) => is_made_by_plan(*range),
            Some(Phase::Divided(Divided { child, end, .. })) => {
                is_made_by_plan(*child) && is_of_users(&(shape.span.end.clone()..end.clone()))
            }
        };
        (is_sound && is_of_users(&shape.span)).then_some(shape)
    }

    /// The operation that stores it.
    pub(crate) fn put(&self, range: RangeId) -> WriteOp {
        WriteOp::Put { key: local::span_key(range), value: self.encode() }
    }

    /// The shape that an operation stores, if any.
    #[inline]
    pub fn written_by(op: &WriteOp) -> Option<Shape> {
        match op {
            WriteOp::Put { key, value } if local::is_span(key) => Shape::decode(value),
            _ => None,
        }
    }

    /// The other range whose expiry index, request records and feeds belong to this one for now.
    pub fn annex(&self) -> Option<RangeId> {
        if let Some(Phase::Dividing(child)) = self.phase { Some(RangeId(child)) } else { self.inherited() }
    }

    /// The annex, if it has records that the range itself still lacks.
    pub fn inherited(&self) -> Option<RangeId> {
        match self.phase {
            Some(Phase::Absorbed(Absorbed { range, .. })) => Some(RangeId(range)),
            Some(Phase::Sharded(())) => Some(UNSHARDED),
            Some(Phase::Dividing(_) | Phase::Divided(_) | Phase::Sealed(_)) | None => None,
        }
    }

    /// The range that the entry with this shape creates, and its shape.
    pub fn child(&self) -> Option<(RangeId, Shape)> {
        let (child, span) = match &self.phase {
            Some(Phase::Divided(Divided { child, end, .. })) => (RangeId(*child), self.span.end.clone()..end.clone()),
            Some(Phase::Sharded(())) => (METADATA_RANGE, metadata_span()),
            Some(Phase::Dividing(_) | Phase::Sealed(_) | Phase::Absorbed(_)) | None => return None,
        };
        Some((child, Shape { span, generation: self.generation, phase: None }))
    }

    /// Whether it serves nothing.
    #[inline]
    pub fn is_sealed(&self) -> bool {
        matches!(self.phase, Some(Phase::Sealed(_)))
    }

    /// Whether two shapes have a key in common.
    pub fn overlaps(&self, other: &Shape) -> bool {
        self.span.start < other.span.end && other.span.start < self.span.end
    }
}
