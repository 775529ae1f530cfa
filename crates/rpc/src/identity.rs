//! Identities: cluster, node and incarnation; and the purposes of connections.

use std::fmt;

pub use dstore_ids::NodeId;

/// Id of a cluster, chosen at random when it is created. Nodes of different clusters refuse each other.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterId(pub u128);

impl fmt::Debug for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ClusterId({self})")
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// Number of a node's start. It grows with every restart, so that a peer can tell a new process from an old one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Incarnation(pub u64);

/// The identity that a node sends in the handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// Its cluster.
    pub cluster: ClusterId,
    /// Its id in the cluster.
    pub node: NodeId,
    /// The number of its start.
    pub incarnation: Incarnation,
}

/// The purpose of a connection: each pair of peers has one for messages and one for bulk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Lane {
    /// Calls and one-way messages: short, and never behind bulk transfers.
    Messages,
    /// Streams.
    Bulk,
}

impl fmt::Display for Lane {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Lane::Messages => "messages",
            Lane::Bulk => "bulk",
        })
    }
}
