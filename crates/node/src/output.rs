//! [`Output`]: the actions that a node requests from its driver.

use std::collections::VecDeque;
use std::time::Duration;

use crate::job::{ReadDone, Reading};
use bytes::Bytes;
use dstore_cache::WriteBack;
use dstore_gateway::{RdbRequest, ReplyRun};
use dstore_resp::{ProtocolVersion, Reply};
use dstore_rpc::{Incarnation, NodeId, PublicKey, RequestId, Secret, Status};
use dstore_storage::snapshot::{Checksum, Export, Install};
use dstore_storage::{LogOp, RangeId};
use dstore_wire::SessionId;
use dstore_wire::rollback::Witnessed;

use crate::backup_pieces::BackupRead;

/// Names the reads that an I/O thread has received in one of its turns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RoundTicket {
    /// The number of the thread.
    pub thread: usize,
    /// The thread's count of the turns in which it has held reads.
    pub turn: u64,
}

/// An action for the driver. Outputs are carried out in order.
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
    /// Stop this node in an orderly way, as on a signal: SHUTDOWN.
    Shutdown,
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
    /// Tell an I/O thread the result of [`Node::request_round`](crate::Node::request_round).
    RoundEnded {
        /// The range that was to be confirmed.
        range: RangeId,
        /// The reads that waited.
        ticket: RoundTicket,
        /// Whether the thread may answer them. Otherwise they go to the loop.
        is_confirmed: bool,
    },
    /// Begin or end to buffer the input of a paused session that waits for data. The end of its connection lies behind that input.
    BufferInput {
        /// The session.
        session: SessionId,
        /// Whether to buffer.
        is_on: bool,
    },
    /// Append to the log; when the write is durable, call [`Node::handle_durable`](crate::Node::handle_durable).
    Write {
        /// The range whose log it is.
        range: RangeId,
        /// Identifies the write; increasing within each range.
        ticket: u64,
        /// The operations.
        ops: Vec<LogOp>,
    },
    /// Send a one-way message to a peer. It may be lost.
    Send {
        /// The receiving node.
        to: NodeId,
        /// The method number.
        method: u32,
        /// The message.
        body: Bytes,
    },
    /// Call a peer; when the call ends, successfully or not, call [`Node::handle_reply`](crate::Node::handle_reply).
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
    /// Answer a peer's call.
    Answer {
        /// The call to answer.
        request: RequestId,
        /// The reply's body, or an error.
        result: Result<Bytes, Status>,
    },
    /// Send a snapshot to a peer: open a stream of method [`crate::SNAPSHOT`] that begins with `body`, then send every
    /// chunk of `export`, read off the loop. When the peer has closed its direction of the stream, or on a failure,
    /// call [`Node::handle_snapshot_sent`](crate::Node::handle_snapshot_sent). Several may run at a time.
    SendSnapshot {
        /// The receiving node.
        to: NodeId,
        /// Identifies the transfer.
        transfer: u64,
        /// The opening of the stream.
        body: Bytes,
        /// The data.
        export: Export,
    },
    /// Read a piece of a client's backup, off the loop: `read.run()`. Then call
    /// [`Node::handle_backed_up`](crate::Node::handle_backed_up) with the result.
    BackUp(BackupRead),
    /// Write an `.rdb` file for a client on another thread, and pass it to [`Node::advance_rdb`](crate::Node::advance_rdb).
    Rdb(RdbRequest),
    /// Replace the data of a range with a received snapshot, off the loop: `install.finish(&[])`. Then call
    /// [`Node::handle_installed`](crate::Node::handle_installed).
    Install {
        /// The range to replace.
        range: RangeId,
        /// The received data.
        install: Box<Install>,
    },
    /// Compute the checksum of a range's data, off the loop: [`Checksum::step`] until it returns the sum. Then call
    /// [`Node::handle_checksum`](crate::Node::handle_checksum). One at a time per range.
    Checksum {
        /// The range.
        range: RangeId,
        /// The data, frozen at one entry.
        checksum: Checksum,
    },
    /// Write a batch of the write buffer to the engine, off the loop: `write_back.run()`. Then call
    /// [`Node::handle_written_back`](crate::Node::handle_written_back). One at a time.
    WriteBack(WriteBack),
    /// Read from engine or log, or evaluate a long command, on a thread that may block on the disk: `reading.run()`. Then call
    /// [`Node::handle_read`](crate::Node::handle_read) with the result. Any number may run at once, in any order.
    Read(Reading),
    /// Use this address for a peer from now on; without an address, forget the peer.
    Peer {
        /// The peer's id.
        node: NodeId,
        /// Its address.
        address: Option<String>,
    },
    /// From now on, accept connections in this node's name only with this key.
    Key {
        /// The node's id.
        node: NodeId,
        /// Its key.
        key: PublicKey,
    },
    /// From now on, accept these secrets, and no others, from guests: nodes that were invited to join.
    Invitations(Vec<Secret>),
    /// This node was removed from its cluster. Record that durably and stop: the node must not start again on this data.
    Removed,
    /// Store this for [`History::witnessed`](crate::History::witnessed), off the loop. It replaces the previous table, and needs no sync.
    Witnessed(Witnessed),
    /// The cluster has stored the node's new password. Keep this [digest](crate::password_digest) of it for the next start.
    PasswordStored(String),
    /// This start of a peer runs on a disk that went back in time. It must not keep the original from connecting.
    Refuted {
        /// The peer's id.
        node: NodeId,
        /// The start.
        incarnation: Incarnation,
    },
    /// This node's disk went back in time. Stop at once, and record that durably: the node must not start again on this data.
    RolledBack(Box<RolledBack>),
}

// Each reply is moved as an output several times. Box what is large and rare.
const _: () = assert!(size_of::<Output>() <= 96);

/// The finding that this node's disk went back in time.
#[derive(Clone, Debug, PartialEq)]
pub struct RolledBack {
    /// The peer that knew better, as text for people.
    pub witness: String,
    /// The address at which that peer knows this node.
    pub known_at: String,
    /// This node's own address for peers.
    pub peer_address: String,
    /// The addresses of the other members, the witness first.
    pub contacts: Vec<String>,
    /// A range that cannot spare this node, because it has fewer than three voters.
    pub needed_by: Option<RangeId>,
}

/// The outputs that the driver has not taken yet.
pub(crate) type Outbox = VecDeque<Output>;

/// The part that made a call, with its own number for the call.
pub(crate) enum Caller {
    Gateway(u64),
    Membership(u64),
    Operator(u64),
    Backup(u64),
    Rollback(u64),
    Inspection(u64),
    Dispatcher(u64),
}

impl Caller {
    pub(crate) fn token(self) -> u64 {
        match self {
            Caller::Gateway(call) => call * 7,
            Caller::Membership(call) => call * 7 + 1,
            Caller::Operator(call) => call * 7 + 2,
            Caller::Backup(call) => call * 7 + 3,
            Caller::Rollback(call) => call * 7 + 4,
            Caller::Inspection(call) => call * 7 + 5,
            Caller::Dispatcher(call) => call * 7 + 6,
        }
    }

    pub(crate) fn of(token: u64) -> Caller {
        match token % 7 {
            0 => Caller::Gateway(token / 7),
            1 => Caller::Membership(token / 7),
            2 => Caller::Operator(token / 7),
            3 => Caller::Backup(token / 7),
            4 => Caller::Rollback(token / 7),
            5 => Caller::Inspection(token / 7),
            _ => Caller::Dispatcher(token / 7),
        }
    }
}

impl From<dstore_dispatch::Output> for Output {
    fn from(output: dstore_dispatch::Output) -> Output {
        match output {
            dstore_dispatch::Output::Send { to, method, body } => Output::Send { to, method, body },
            dstore_dispatch::Output::Call { to, token, method, body, timeout } => {
                Output::Call { to, token: Caller::Dispatcher(token).token(), method, body, timeout }
            }
            dstore_dispatch::Output::Job(job) => Output::Read(job.map(ReadDone::Dispatcher)),
        }
    }
}
