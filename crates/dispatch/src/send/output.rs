//! The outputs of `Sender`: messages and calls to leaders on other nodes, and notices to this node's leaders and coordinator.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use dstore_raft::NodeId;
use dstore_wire::messages::Forget;
use dstore_wire::{Execute, LaneId, Origin, ReplyBudget};

use super::router::Target;

/// Tells a leader or coordinator that a client has stopped waiting, must be unblocked, or has disconnected.
#[derive(Debug)]
pub enum ClientNotice {
    /// Cancel this connection's pending request: its client no longer waits.
    Leave(Origin),
    /// End a client's wait early.
    Unblock {
        /// Identifies the client's connection, and the queue that sent the blocking command.
        lane: LaneId,
        /// Whether the unblocked client gets an error instead of its timeout reply.
        with_error: bool,
    },
    /// Delete the deduplication records of closed connections.
    Forget(Forget),
}

#[derive(Debug)]
pub(crate) enum SenderOutput {
    /// A one-way message to a peer.
    Message { to: NodeId, method: u32, body: Bytes },
    /// A call to a peer.
    Call { to: NodeId, token: u64, method: u32, body: Bytes, timeout: Duration },
    /// A call that forwards reads. The dispatcher adds the term of this node's replica.
    Reads { to: NodeId, token: u64, execute: Execute, timeout: Duration },
    /// A notice about clients, for a range or the transaction coordinator on this node.
    Notice(Target, ClientNotice),
}

/// The outgoing messages, RPCs and local notices that the sender has queued for delivery.
pub(super) struct Outputs {
    pub(super) queue: VecDeque<SenderOutput>,
    pub(super) budget: ReplyBudget,
    last_token: u64,
}

impl Outputs {
    pub(super) fn new(budget: ReplyBudget) -> Outputs {
        Outputs { queue: VecDeque::new(), budget, last_token: 0 }
    }

    pub(super) fn notify(&mut self, target: Target, notice: ClientNotice) {
        self.queue.push_back(SenderOutput::Notice(target, notice));
    }

    pub(super) fn send(&mut self, to: NodeId, method: u32, message: &impl prost::Message) {
        self.queue.push_back(SenderOutput::Message { to, method, body: message.encode_to_vec().into() });
    }

    /// Queues a batch that only reads. Returns the token that identifies its reply.
    pub(super) fn queue_reads(&mut self, to: NodeId, execute: Execute, timeout: Duration) -> u64 {
        self.last_token += 1;
        self.queue.push_back(SenderOutput::Reads { to, token: self.last_token, execute, timeout });
        self.last_token
    }

    /// Queues a call to a peer. Returns the token that identifies its reply.
    pub(super) fn queue_peer_rpc(
        &mut self,
        to: NodeId,
        method: u32,
        request: &impl prost::Message,
        timeout: Duration,
    ) -> u64 {
        self.last_token += 1;
        self.queue.push_back(SenderOutput::Call {
            to,
            token: self.last_token,
            method,
            body: request.encode_to_vec().into(),
            timeout,
        });
        self.last_token
    }
}
