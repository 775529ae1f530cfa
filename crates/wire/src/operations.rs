//! What an operator asks when a range is in trouble: to list operations, to cancel one, and to recover ranges without a majority.
//! The node that is asked collects the facts from all others with [`INSPECT`]. See `docs/internals/recovery.md`.

use bytes::Bytes;
use dstore_rpc::service::CallMethod;

use crate::overview::Cut;

/// Asks a node about its replicas.
pub const INSPECT: CallMethod<Inspect, Inspected> = CallMethod::new(40, "inspect");

/// Lists the [`Operations`]. Repeated until the answer is not `pending`.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct ListOperations {
    /// A random number, the same in each repetition.
    #[prost(fixed64, tag = "1")]
    pub id: u64,
}

/// Cancels the split, the merge or the move of a range, or the removal of a node. Repeated until the answer is not `pending`.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Cancel {
    /// The range, unless a node is named.
    #[prost(uint64, tag = "1")]
    pub range: u64,
    /// The node that is to stay.
    #[prost(message, optional, tag = "2")]
    pub node: Option<NodeNames>,
    /// With a node: a random number, the same in each repetition.
    #[prost(fixed64, tag = "3")]
    pub id: u64,
}

/// The system range's record about the reversible part of a node's removal.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct DrainRecord {
    /// The node's id.
    #[prost(fixed64, tag = "1")]
    pub node: u64,
    /// When the drain began, in milliseconds since the Unix epoch; none after a cancellation.
    #[prost(uint64, optional, tag = "2")]
    pub since_ms: Option<u64>,
    /// The ids of the latest requests for this drain.
    #[prost(fixed64, repeated, tag = "3")]
    pub requests: Vec<u64>,
    /// The ids of the latest cancellations, and of the requests that they have ended. Repeating one of them changes nothing.
    #[prost(fixed64, repeated, tag = "4")]
    pub ended: Vec<u64>,
}

/// Declares nodes lost, and recovers the ranges that have no majority without them. Repeated until the answer is not `pending`.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Recover {
    /// A random number, the same in each repetition.
    #[prost(fixed64, tag = "1")]
    pub id: u64,
    /// The lost nodes.
    #[prost(message, repeated, tag = "2")]
    pub nodes: Vec<NodeNames>,
    /// The ranges that may become empty, if no usable replica is left.
    #[prost(uint64, repeated, tag = "3")]
    pub give_up: Vec<u64>,
    /// If false, the answer says what would be done, and nothing changes.
    #[prost(bool, tag = "4")]
    pub is_confirmed: bool,
}

/// One node, as an operator names it.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct NodeNames {
    /// The start of its id, or its address in all possible forms.
    #[prost(string, repeated, tag = "1")]
    pub names: Vec<String>,
}

/// The unfinished work of a cluster.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Operations {
    /// Splits, merges, moves and removals.
    #[prost(message, repeated, tag = "1")]
    pub operations: Vec<Operation>,
    /// The oldest parts of transactions in doubt.
    #[prost(message, repeated, tag = "2")]
    pub in_doubt: Vec<PartInDoubt>,
    /// The number of such parts, listed or not.
    #[prost(uint64, tag = "3")]
    pub in_doubt_count: u64,
    /// The nodes that have not reported their parts.
    #[prost(fixed64, repeated, tag = "4")]
    pub silent: Vec<u64>,
}

/// A split, a merge, a move or a removal that has not ended.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Operation {
    /// `split`, `merge`, `move` or `removal`.
    #[prost(string, tag = "1")]
    pub kind: String,
    /// The ranges that it changes. For a removal, the user ranges that the node still holds.
    #[prost(uint64, repeated, tag = "2")]
    pub ranges: Vec<u64>,
    /// The split key of a split or a merge.
    #[prost(message, optional, tag = "3")]
    pub key: Option<Cut>,
    /// The nodes that a range moves to, or the node that is removed.
    #[prost(fixed64, repeated, tag = "4")]
    pub nodes: Vec<u64>,
    /// Its age in seconds.
    #[prost(uint64, tag = "5")]
    pub age_s: u64,
    /// Whether it is cancelled, and its ranges have yet to confirm that.
    #[prost(bool, tag = "6")]
    pub is_cancelled: bool,
    /// A range without a leader that it waits for.
    #[prost(uint64, optional, tag = "7")]
    pub waits_for: Option<u64>,
}

/// A prepared part of a transaction whose outcome is overdue.
#[derive(Clone, PartialEq, prost::Message)]
pub struct PartInDoubt {
    /// The transaction's id, as errors and INFO show it.
    #[prost(string, tag = "1")]
    pub transaction: String,
    /// The range of this part.
    #[prost(uint64, tag = "2")]
    pub range: u64,
    /// The ranges of all parts.
    #[prost(uint64, repeated, tag = "3")]
    pub ranges: Vec<u64>,
    /// For how many seconds the range's leader has known the part.
    #[prost(uint64, tag = "4")]
    pub age_s: u64,
    /// The first keys that it locks. Long names are shortened.
    #[prost(message, repeated, tag = "5")]
    pub keys: Vec<Cut>,
    /// Whether it locks more than `keys` shows.
    #[prost(bool, tag = "6")]
    pub has_more_keys: bool,
}

/// The request of [`INSPECT`]. The node carries out its orders before it reports.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Inspect {
    /// Whether the replicas are wanted. Otherwise the parts in doubt are.
    #[prost(bool, tag = "1")]
    pub wants_replicas: bool,
    /// The nodes to ignore from now on.
    #[prost(fixed64, repeated, tag = "2")]
    pub lost: Vec<u64>,
    /// The replicas that continue without a majority.
    #[prost(message, repeated, tag = "3")]
    pub revivals: Vec<Revival>,
    /// The metadata range's leader raises it to this version.
    #[prost(uint64, tag = "4")]
    pub metadata_version: u64,
}

/// The order to make one replica the only voter of its range.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Revival {
    /// The range.
    #[prost(uint64, tag = "1")]
    pub range: u64,
    /// The node of that replica.
    #[prost(fixed64, tag = "2")]
    pub node: u64,
    /// The term of the last entry in its log. The order is void if the log has changed.
    #[prost(uint64, tag = "3")]
    pub last_term: u64,
    /// The index of that entry.
    #[prost(uint64, tag = "4")]
    pub last_index: u64,
    /// The term in which it continues.
    #[prost(uint64, tag = "5")]
    pub term: u64,
    /// The other surviving members.
    #[prost(fixed64, repeated, tag = "6")]
    pub learners: Vec<u64>,
    /// The shape that the range gets, if it needs another one.
    #[prost(bytes = "bytes", optional, tag = "7")]
    pub shape: Option<Bytes>,
    /// Whether the range begins again without keys.
    #[prost(bool, tag = "8")]
    pub is_given_up: bool,
}

/// The reply of [`INSPECT`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct Inspected {
    /// The node's replicas that can vote.
    #[prost(message, repeated, tag = "1")]
    pub replicas: Vec<ReplicaReport>,
    /// What the leaders of ranges have last told the node.
    #[prost(message, repeated, tag = "2")]
    pub heard: Vec<RangeShape>,
    /// The ranges that are about to begin again without keys on this node.
    #[prost(uint64, repeated, tag = "3")]
    pub given_up: Vec<u64>,
    /// The oldest parts in doubt in the ranges that it leads.
    #[prost(message, repeated, tag = "4")]
    pub in_doubt: Vec<PartInDoubt>,
    /// The number of such parts, listed or not.
    #[prost(uint64, tag = "5")]
    pub in_doubt_count: u64,
    /// The peers that it has heard in the last seconds.
    #[prost(fixed64, repeated, tag = "6")]
    pub contacts: Vec<u64>,
}

/// A replica at the end of its log.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ReplicaReport {
    /// Its range, its shape and its current term.
    #[prost(message, required, tag = "1")]
    pub of: RangeShape,
    /// The term of its last entry.
    #[prost(uint64, tag = "2")]
    pub last_term: u64,
    /// The index of that entry; 0 if the replica has no data.
    #[prost(uint64, tag = "3")]
    pub last_index: u64,
    /// Its encoded Raft configuration.
    #[prost(bytes = "bytes", tag = "4")]
    pub members: Bytes,
    /// Whether it leads, and has applied an entry of its term.
    #[prost(bool, tag = "5")]
    pub leads: bool,
    /// Its last stamp.
    #[prost(uint64, tag = "6")]
    pub stamp: u64,
    /// The ranges that its unapplied entries create.
    #[prost(message, repeated, tag = "7")]
    pub children: Vec<RangeShape>,
    /// Its version of the metadata.
    #[prost(uint64, tag = "8")]
    pub metadata_version: u64,
    /// For the system range: the number of the latest plan.
    #[prost(uint64, tag = "9")]
    pub plan: u64,
}

/// The shape that a range had in a term.
#[derive(Clone, PartialEq, prost::Message)]
pub struct RangeShape {
    /// The range.
    #[prost(uint64, tag = "1")]
    pub range: u64,
    /// Its encoded shape; none if it has no span.
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub shape: Option<Bytes>,
    /// The term.
    #[prost(uint64, tag = "3")]
    pub term: u64,
}
