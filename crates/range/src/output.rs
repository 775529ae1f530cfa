//! [`Output`]: the actions that a range requests from its node.

use bytes::Bytes;
use dstore_raft::NodeId;
use dstore_storage::LogOp;
use dstore_storage::snapshot::{Checksum, Install};
use dstore_transaction::messages::Answer;
use dstore_transaction::{Member, Overdue};
use dstore_wire::{Outcome, Told};

use crate::job::RangeJob;

/// An action for the node. Outputs are carried out in order.
#[derive(Debug)]
pub enum Output {
    /// Return a request's result to the gateway, the component that holds the client's connection.
    Outcome(Outcome),
    /// Append to the log; when the write is durable, call [`Range::handle_log_durable`](crate::Range::handle_log_durable).
    Write {
        /// The write's sequence number, to pass back once the write is durable.
        ticket: u64,
        /// The changes to make to the Raft log.
        ops: Vec<LogOp>,
    },
    /// Send a one-way message to another replica. It may be lost.
    Send {
        /// The receiving node.
        to: NodeId,
        /// The number of the RPC method that handles the message on the receiving node.
        method: u32,
        /// The message.
        body: Bytes,
    },
    /// Replace the data with a received snapshot, off the event loop; then call
    /// [`Range::handle_snapshot_installed`](crate::Range::handle_snapshot_installed).
    Install(Box<Install>),
    /// Compute the checksum of the data, off the event loop; then call [`Range::handle_checksum`](crate::Range::handle_checksum).
    Checksum(Checksum),
    /// Run a read or a long-running command on a thread that may block on the disk, then pass the result to
    /// [`Range::handle_job_result`](crate::Range::handle_job_result). The results of long-running writes go to the same method.
    Read(RangeJob),
    /// Send the answer to a transaction message to the coordinator on the given node, which may be this one.
    Answer(NodeId, Box<Answer>),
    /// Pass a client's request to this node's transaction coordinator, which runs it together with other cross-range requests from this
    /// range and sends the reply.
    ForwardedRequest(Box<Member>),
    /// Recover this transaction, because its coordinator has not ended it in time.
    Overdue(Overdue),
    /// Pass a notification to the gateway, such as a Pub/Sub message or the keys that have changed.
    Tell(Told),
    /// The result of [`Range::request_round`](crate::Range::request_round).
    RoundEnded {
        /// The number that the node has given its request.
        ticket: u64,
        /// Whether a quorum has confirmed this leader, and everything that was committed before the round is applied.
        is_confirmed: bool,
    },
    /// An event for the node.
    Event(Event),
}

/// An event that the node must handle.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The leader or the term has changed.
    Leadership,
    /// This node has lost the leadership.
    Lost,
    /// This node leads and has begun to execute commands.
    Serving,
    /// A Raft membership change has been committed.
    Members,
    /// A follower needs entries that the log no longer has.
    SnapshotWanted(NodeId),
    /// Send a snapshot to the given node. The transfer begins with this encoded Raft message.
    SnapshotReady(NodeId, Bytes),
}
