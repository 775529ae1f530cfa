//! Splits and merges: what an operator asks for, and the [`Plan`] that the system range stores. See `docs/internals/ranges.md`.

use bytes::Bytes;

/// An operator's request to the leader of the system range. Repeated with the `plan` from the answer until that is not `pending`.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Reshape {
    /// What to do: see [`ReshapeKind`].
    #[prost(enumeration = "ReshapeKind", tag = "1")]
    pub kind: i32,
    /// The cut to make or to remove, as a [prefix](dstore_storage::layout::key::encode_prefix).
    #[prost(bytes = "bytes", tag = "2")]
    pub cut: Bytes,
    /// The plan whose result is wanted; 0 to begin one.
    #[prost(uint64, tag = "3")]
    pub plan: u64,
}

/// What a [`Reshape`] asks for, or a [`Plan`] does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, prost::Enumeration)]
#[repr(i32)]
pub enum ReshapeKind {
    /// Nothing. A request of this kind gives the operator's consent to sharding.
    Allow = 0,
    /// Make a cut.
    Split = 1,
    /// Remove a cut.
    Merge = 2,
}

/// The latest split or merge. A cluster has this record once sharding is allowed.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Plan {
    /// The generation of the ranges that it changes, and the id of a new one. The library has a fixed id.
    #[prost(uint64, tag = "1")]
    pub number: u64,
    /// What it does: see [`ReshapeKind`].
    #[prost(enumeration = "ReshapeKind", tag = "2")]
    pub kind: i32,
    /// The first data key of the right range.
    #[prost(bytes = "bytes", tag = "3")]
    pub cut: Bytes,
    /// The range that is split, or that absorbs the other.
    #[prost(uint64, tag = "4")]
    pub left: u64,
    /// The range that is created, or absorbed.
    #[prost(uint64, tag = "5")]
    pub right: u64,
    /// False once the descriptors show its result.
    #[prost(bool, tag = "6")]
    pub is_running: bool,
    /// Whether the planner has begun it, not an operator.
    #[prost(bool, tag = "7")]
    pub is_planned: bool,
}
