//! The call by which a node asks a peer whether its own disk has gone back in time.

use std::collections::BTreeMap;

use dstore_rpc::service::CallMethod;

/// A node names its starts, and asks what the peer has seen of it.
pub const TESTIFY: CallMethod<Starts, Testimony> = CallMethod::new(34, "testify");

/// A point in the life of a node's disk. Later points compare as greater.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, prost::Message)]
pub struct DiskPoint {
    /// A start of the node.
    #[prost(uint64, tag = "1")]
    pub incarnation: u64,
    /// The [durable offset](dstore_storage::Log::durable_offset) of its log at a moment of that start.
    #[prost(uint64, tag = "2")]
    pub log_offset: u64,
}

/// The latest point at which each peer's disk was seen, by the peer's id.
pub type Witnessed = BTreeMap<u64, DiskPoint>;

/// The latest starts on a node's disk.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Starts {
    /// The point at which each began, oldest first. The last is the running one.
    #[prost(message, repeated, tag = "1")]
    pub starts: Vec<DiskPoint>,
}

/// What a node knows of the node that asks.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Testimony {
    /// The latest point at which it has seen that node's disk; none if it never has.
    #[prost(message, optional, tag = "1")]
    pub seen: Option<DiskPoint>,
    /// The address at which it knows that node.
    #[prost(string, tag = "2")]
    pub peer_address: String,
}
