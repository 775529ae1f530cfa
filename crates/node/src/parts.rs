//! [`NodeParts`]: the parts of a node.

use std::sync::Arc;

use bytes::Bytes;
use dstore_gateway::Facts;
use dstore_rpc::{Identity, PublicKey};
use dstore_storage::Log;
use dstore_wire::NodeLimits;

use crate::host::Host;
use crate::roster::Member;

/// Everything a node is created from.
pub struct NodeParts<E> {
    /// The storage engine.
    pub engine: E,
    /// The log of all ranges, for reading. Writes leave the node as [`Output::Write`](crate::Output::Write).
    pub log: Arc<dyn Log>,
    /// The ids of the cluster, the node and this start.
    pub identity: Identity,
    /// The public key of this node.
    pub key: PublicKey,
    /// The founding members of the cluster, including this node; empty for a node that joined later.
    pub founders: Vec<Member>,
    /// For a node that joined: the members at that time. Later members come from the cluster's own records.
    pub contacts: Vec<Member>,
    /// The address that peers reach this node at; empty for a single-node cluster that no node can join.
    pub peer_address: String,
    /// At its first start as a member: the pass that the node was given when it joined
    /// ([`Administered::pass`](crate::Administered::pass)). Otherwise at least 16 new random bytes; a cluster without a
    /// pass takes these as its pass.
    pub pass: Bytes,
    /// Limits.
    pub limits: NodeLimits,
    /// Facts about the node for INFO and similar commands.
    pub facts: Facts,
    /// The process that the node runs in.
    pub host: Box<dyn Host>,
    /// Random seed; must differ at every start.
    pub seed: u64,
    /// Another random number, which keys the hash of the cache. Clients must not learn it, and cursors of scans reveal `seed`.
    pub cache_seed: u64,
}
