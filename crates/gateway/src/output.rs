//! [`Output`]: the actions that a gateway requests from its node.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use dstore_kv::Limits;
use dstore_resp::{PieceEncoder, ProtocolVersion, Reply};
use dstore_rpc::NodeId;
use dstore_storage::layout::Stamp;
use dstore_storage::{LogIndex, Position, RangeId, Term};
use dstore_wire::messages::Administer;
use dstore_wire::plan::Reshape;
use dstore_wire::{ReplyBudget, SessionId};

use crate::run::ReplyRun;

/// An action for the node. Outputs are carried out in order.
#[derive(Debug)]
pub enum Output {
    /// Send a reply.
    Reply {
        /// The receiving session.
        session: SessionId,
        /// The reply.
        reply: Reply,
        /// The protocol version to encode it in.
        version: ProtocolVersion,
    },
    /// Send several replies.
    Replies {
        /// The receiving session.
        session: SessionId,
        /// The replies.
        run: ReplyRun,
    },
    /// Close the connection after everything before this is sent.
    Close {
        /// The session to close.
        session: SessionId,
    },
    /// The cluster has stored the node's new password, which has this [digest](crate::password_digest).
    PasswordStored(String),
    /// Stop reading requests of this session: too many wait.
    Pause {
        /// The session to pause.
        session: SessionId,
    },
    /// Read its requests again.
    Resume {
        /// The session to resume.
        session: SessionId,
    },
    /// Begin or end to buffer the input of a paused session that waits for data. The end of its connection lies behind that input.
    BufferInput {
        /// The session.
        session: SessionId,
        /// Whether to buffer.
        is_on: bool,
    },
    /// Stop this node in an orderly way, as on a signal: SHUTDOWN.
    Shutdown,
    /// Send a one-way message to a peer. It may be lost.
    Send {
        /// The receiving node.
        to: NodeId,
        /// The method number.
        method: u32,
        /// The message.
        body: Bytes,
    },
    /// Call a peer; when the call ends, successfully or not, call [`Gateway::handle_reply`](crate::Gateway::handle_reply).
    Call {
        /// The node to call.
        to: NodeId,
        /// Identifies the call.
        token: u64,
        /// The method number.
        method: u32,
        /// The request body.
        body: Bytes,
        /// The call fails after this time.
        timeout: Duration,
    },
    /// Carry out a step of a client's backup, and pass the reply to [`Gateway::backed_up`](crate::Gateway::backed_up).
    BackUp {
        /// The client's session.
        session: SessionId,
        /// The step.
        step: BackupStep,
    },
    /// Write an `.rdb` file for a client, and pass it to [`Gateway::advance_rdb`](crate::Gateway::advance_rdb).
    Rdb(RdbRequest),
    /// Carry out an operator's request, and pass the reply to [`Gateway::answer_operator`](crate::Gateway::answer_operator).
    Operator(SessionId, OperatorRequest),
    /// Limits of single commands have changed.
    Limits(Box<Limits>),
    /// Turn reports of changed keys on or off: call [`Gateway::hear_range`](crate::Gateway::hear_range) for them.
    ReportChanges(bool),
    /// Reset the counters.
    ResetStats,
}

/// A step of a backup that a client takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackupStep {
    /// Freeze the data of a range, which must have everything up to this stamp.
    Begin(RangeId, Stamp),
    /// With several ranges: freeze them all at each point that the client asks for.
    Open,
    /// Go on with this one of the frozen ranges.
    Read {
        /// The node at which the backup was opened.
        node: u64,
        /// The connection that opened it.
        connection: u64,
        /// The range.
        range: RangeId,
        /// Its index at the point.
        index: LogIndex,
        /// Whether the client needs only the receipts of KV.ONCE.
        only_receipts: bool,
    },
    /// Read the next chunk.
    Next,
    /// Read entries of the range's log that follow this one.
    /// The term is that of the backup which they continue. Older programs name none.
    Log(RangeId, LogIndex, Option<Term>),
    /// The same with several ranges.
    Entries(RangeId, LogIndex),
    /// The same, from a log that has this entry. The reply names the term of the entries too.
    EntriesAfter(RangeId, Position),
    /// Find the last committed entry of a log that has this entry.
    Tip(RangeId, Position),
    /// Release the data.
    End,
}

/// An operator's request about ranges or nodes.
#[derive(Debug)]
pub enum OperatorRequest {
    /// List them.
    List,
    /// List the requests that need several of them.
    Crossings,
    /// Change them, or ask how far a change is.
    Reshape(Box<Reshape>),
    /// Manage their replicas, or the nodes that hold them.
    Administer(Box<Administer>),
}

/// The outputs that the node has not taken yet.
pub(crate) struct Outbox {
    outputs: VecDeque<Output>,
    last_token: u64,
    budget: ReplyBudget,
    /// The number of the current turn, and the bytes of replies sent in it.
    turn: u64,
    turn_reply_bytes: usize,
}

impl Outbox {
    pub(crate) fn new(budget: ReplyBudget) -> Outbox {
        Outbox { outputs: VecDeque::new(), last_token: 0, budget, turn: 0, turn_reply_bytes: 0 }
    }

    pub(crate) fn push(&mut self, output: Output) {
        self.outputs.push_back(output);
    }

    #[inline]
    pub(crate) fn pop(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// Sends the reply to a request, and charges it to the node's budget. Returns its size.
    #[inline]
    pub(crate) fn reply(&mut self, session: SessionId, mut reply: Reply, version: ProtocolVersion) -> usize {
        let bytes = reply.bytes_len();
        self.turn_reply_bytes += bytes;
        if !self.budget.is_small(bytes) {
            let pieces = PieceEncoder::encode(reply, version).into_iter();
            reply = Reply::Pieces(pieces.map(|piece| self.budget.charged(piece)).collect());
        }
        self.push(Output::Reply { session, reply, version });
        bytes
    }

    /// Whether replies of this size need no charge to the node's budget.
    #[inline]
    pub(crate) fn is_small(&self, bytes: usize) -> bool {
        self.budget.is_small(bytes)
    }

    /// Sends replies that are [small](Outbox::is_small) together.
    #[inline]
    pub(crate) fn reply_run(&mut self, session: SessionId, run: ReplyRun) {
        self.turn_reply_bytes += run.bytes;
        self.push(Output::Replies { session, run });
    }

    /// The place of the next output.
    pub(crate) fn end(&self) -> usize {
        self.outputs.len()
    }

    /// Takes back the messages to a session from that place on. A client gets those of its own command behind the reply.
    pub(crate) fn take_messages(&mut self, from: usize, id: SessionId) -> Vec<Output> {
        let is_own = |output: &Output| matches!(output, Output::Reply { session, .. } if *session == id);
        if !self.outputs.range(from..).any(is_own) {
            return Vec::new();
        }
        let (own, others): (Vec<_>, Vec<_>) = self.outputs.drain(from..).partition(is_own);
        self.outputs.extend(others);
        own
    }

    /// Sends a one-way message to a peer.
    pub(crate) fn send(&mut self, to: NodeId, method: u32, message: &impl prost::Message) {
        self.push(Output::Send { to, method, body: message.encode_to_vec().into() });
    }

    /// Calls a peer. Returns the token of the call.
    pub(crate) fn call(&mut self, to: NodeId, method: u32, request: &impl prost::Message, timeout: Duration) -> u64 {
        self.last_token += 1;
        let (token, body) = (self.last_token, request.encode_to_vec().into());
        self.push(Output::Call { to, token, method, body, timeout });
        token
    }

    pub(crate) fn begin_turn(&mut self) {
        (self.turn, self.turn_reply_bytes) = (self.turn + 1, 0);
    }

    pub(crate) fn turn(&self) -> u64 {
        self.turn
    }

    pub(crate) fn turn_reply_bytes(&self) -> usize {
        self.turn_reply_bytes
    }
}

/// A client's request for an `.rdb` file.
#[derive(Clone, Copy, Debug)]
pub struct RdbRequest {
    /// The client's session.
    pub session: SessionId,
    /// Whether the file has only the function libraries.
    pub is_functions_only: bool,
    /// Whether the client accepts a file that ends with a mark, instead of beginning with its length.
    pub accepts_eof_mark: bool,
}

#[cfg(test)]
impl Default for Outbox {
    fn default() -> Outbox {
        Outbox::new(ReplyBudget::new(&dstore_wire::NodeLimits::default()))
    }
}
