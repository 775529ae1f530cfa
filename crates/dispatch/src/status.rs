//! Counters and status of the transactions that a node coordinates, for operators.

use dstore_raft::Time;
use dstore_storage::RangeId;

/// Transaction counters since the node started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TransactionCounts {
    /// The number of requests whose transaction committed a write.
    pub commits: u64,
    /// Requests whose transaction has only read.
    pub reads: u64,
    /// Attempts that met a conflict.
    pub conflicts: u64,
    /// Prepared transactions whose outcome did not arrive in time, and that this node has resolved as the leader of one of their ranges.
    pub recoveries: u64,
    /// The number of requests that were forwarded to this node's transaction coordinator because they compete with other requests for keys.
    pub guests: u64,
}

/// A transaction whose client waits for this node's coordinator.
#[derive(Clone, Copy, Debug)]
pub struct OpenTransaction {
    /// The id of the transaction's client.
    pub client: u64,
    /// When the transaction's request arrived.
    pub arrived: Time,
    /// The name of the transaction's phase.
    pub phase: &'static str,
    /// A range that the transaction waits for.
    pub range: Option<RangeId>,
    /// Whether the transaction waits for a leader to grant a lock.
    pub awaits_lock: bool,
    /// The transaction's attempts that met a conflict.
    pub conflicts: u32,
}

impl OpenTransaction {
    /// Creates the status of a request that waits in `phase`, with no conflicts and no lock wait. The caller fills in the client and the
    /// arrival time.
    pub(crate) fn waiting(phase: &'static str, range: Option<RangeId>) -> OpenTransaction {
        OpenTransaction { client: 0, arrived: Time::default(), phase, range, awaits_lock: false, conflicts: 0 }
    }
}
