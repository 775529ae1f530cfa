//! Splits and merges: what an operator asks for, and the [`Plan`] that the system range stores. See `docs/internals/ranges.md`.

use bytes::Bytes;

/// So many cancelled plans are remembered, for the commands that wait for them.
const CANCELLED_MAX: usize = 16;

/// An operator's request to the leader of the system range. Repeated with the `plan` from the answer until that is not `pending`.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Reshape {
    /// What to do: see [`ReshapeKind`].
    #[prost(enumeration = "ReshapeKind", tag = "1")]
    pub kind: i32,
    /// The cut to make or to remove, as a [prefix](dstore_storage::layout::key::encode_prefix).
    #[prost(bytes = "bytes", tag = "2")]
    pub split_key: Bytes,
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
    /// The generation of the ranges that it changes, and the id of a new one. The metadata range has a fixed id.
    #[prost(uint64, tag = "1")]
    pub number: u64,
    /// What it does: see [`ReshapeKind`].
    #[prost(enumeration = "ReshapeKind", tag = "2")]
    pub kind: i32,
    /// The first data key of the right range.
    #[prost(bytes = "bytes", tag = "3")]
    pub split_key: Bytes,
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
    /// Whether its ranges should decline it. It runs until they have, or have carried it out.
    #[prost(bool, tag = "8")]
    pub is_cancelled: bool,
    /// In the latest plan: the earlier ones that still run. No two running plans have a range in common.
    #[prost(message, repeated, tag = "9")]
    pub parked: Vec<Plan>,
    /// In the latest plan: the numbers of the plans that were cancelled last.
    #[prost(uint64, repeated, tag = "10")]
    pub cancelled: Vec<u64>,
}

impl Plan {
    /// The plans in this record that have not ended, oldest first.
    pub fn open(&self) -> impl Iterator<Item = &Plan> {
        self.parked.iter().chain(self.is_running.then_some(self))
    }

    /// The record in which `next` is the latest plan. This one is parked if it still runs.
    #[must_use]
    pub fn followed_by(mut self, next: Plan) -> Plan {
        let (mut parked, cancelled) = (std::mem::take(&mut self.parked), std::mem::take(&mut self.cancelled));
        parked.extend(self.is_running.then_some(self));
        Plan { parked, cancelled, ..next }
    }

    /// Marks one of the open plans as cancelled.
    pub fn cancel(&mut self, number: u64) {
        self.is_cancelled |= self.number == number;
        for plan in &mut self.parked {
            plan.is_cancelled |= plan.number == number;
        }
        self.cancelled.push(number);
        self.cancelled.drain(..self.cancelled.len().saturating_sub(CANCELLED_MAX));
    }

    /// Ends one of the open plans.
    pub fn end(&mut self, number: u64) {
        self.is_running &= self.number != number;
        self.parked.retain(|plan| plan.number != number);
    }
}
