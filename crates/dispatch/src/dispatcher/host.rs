//! The dispatcher's interface to its node: access to the local replicas, and the outputs and events that the node must handle.

use std::time::Duration;

use bytes::Bytes;
use dstore_raft::NodeId;
use dstore_range::{Job, Range};
use dstore_storage::{Engine, RangeId, Term};
use dstore_wire::{Origin, Outcome, Told};

use crate::evaluate::job::JobDone;

/// The replicas on the dispatcher's node.
pub trait LocalRanges {
    /// The storage engine of the replicas.
    type Engine: Engine;

    /// This node's replica of a range, if it has one.
    fn replica(&mut self, id: RangeId) -> Option<&mut Range<Self::Engine>>;

    /// The local replicas of client data that are recent enough to read. They include all ranges that this node leads.
    fn readable(&self) -> impl Iterator<Item = &Range<Self::Engine>> + Clone;

    /// The term of this node's replica of a range, as [`Range::followed_term`] gives it.
    fn followed_term(&self, id: RangeId) -> Option<Term>;

    /// Whether the range no longer exists because it was merged into another range.
    fn is_merged(&self, id: RangeId) -> bool;

    /// Whether this node is still a member of its cluster.
    fn is_member(&self) -> bool;

    /// Whether this node's Raft log or storage engine has fallen too far behind the incoming writes.
    fn lags(&self) -> bool;
}

/// A network message, RPC or background job that the dispatcher asks the event loop to send or start.
#[derive(Debug)]
pub enum Output {
    /// Send a one-way message to a peer. It may be lost.
    Send {
        /// The receiving node.
        to: NodeId,
        /// The number of the RPC method that handles the message.
        method: u32,
        /// The message.
        body: Bytes,
    },
    /// Call a peer; when the call ends, successfully or not, call [`Sender::handle_reply`](crate::Sender::handle_reply).
    Call {
        /// The node to call.
        to: NodeId,
        /// Identifies the call.
        token: u64,
        /// The number of the RPC method to call.
        method: u32,
        /// The request body.
        body: Bytes,
        /// The call fails after this time.
        timeout: Duration,
    },
    /// Run this on another thread, then call [`Dispatcher::handle_job_done`](crate::Dispatcher::handle_job_done).
    Job(Job<JobDone>),
}

/// An event that the dispatcher reports to its node while running transactions. The node must handle each event before it polls the
/// dispatcher again.
#[derive(Debug)]
pub enum Event {
    /// The result of a local or a forwarded request.
    Outcome(Outcome),
    /// A Pub/Sub message to publish, or extra information about the next `Outcome` event, such as a routing hint.
    Told(Told),
    /// A lock request was just passed to this local range. The node should process the range's outputs now.
    Asked(RangeId),
    /// The dispatcher has just chosen a restore point (`KV.BACKUP POINT`) for this local client. If the client is taking a backup, the node
    /// must snapshot the storage engine now.
    Point(Origin),
    /// The dispatcher has just read a range that this node leads, for a client's `KV.BACKUP POINT`. The client is connected to a node that
    /// has no replica of that range.
    PointOf(Origin, RangeId),
}
