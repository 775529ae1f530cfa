//! What the loop and an I/O thread tell each other. Each direction keeps its order.

use dstore_net::{Delegated, TlsServer};
use dstore_node::{Permit, PlainCommand, ReplyRun, SampledRead};
use dstore_resp::{ProtocolVersion, Reply};
use dstore_storage::RangeId;

use crate::clients::{Request, Share};

/// A thread pauses a client that has this weight of requests on their way to the core.
pub(super) const WINDOW_BYTES: u64 = 64 << 10;

/// Names a client. The loop uses it again only after [`ClientEvent::Closed`].
pub(crate) type Key = usize;

/// A batch from an I/O thread to the loop.
pub struct Events {
    pub(crate) thread: usize,
    pub(crate) list: Vec<Event>,
}

pub(crate) enum Event {
    Client(Key, ClientEvent),
    /// The thread has encoded replies of this weight.
    Encoded(usize),
    /// Its [`gathered_bytes`](dstore_net::Net::gathered_bytes).
    Gathered(u64),
    /// The answer to [`Order::Count`].
    Counted(Vec<Share<Key>>),
    Read(SampledRead),
    /// The thread holds reads of this range from the turn with this number.
    RoundWanted {
        range: RangeId,
        turn: u64,
    },
}

pub(crate) enum ClientEvent {
    /// With the user that the client's certificate names.
    HandshakeDone(Option<bytes::Bytes>),
    HandshakeFailed(String),
    Input(Input),
    /// The thread has paused the client within its window, because all its clients together have sent much. It needs an ack when the core
    /// has taken the client's requests.
    AwaitsAck,
    /// The client has closed its sending side, behind requests that are not read yet.
    EndAnnounced,
    /// Replies of this weight were encoded; and whether the output is above its high-water mark.
    Output {
        encoded: usize,
        is_high: bool,
    },
    /// The last event of every client.
    Closed,
}

/// What the core takes from a client, in order.
pub(crate) enum Input {
    /// A request and its weight: about its bytes in memory, and never 0.
    Request(Request, u64),
    /// Consecutive plain commands, and the sum of their weights.
    Run(Vec<PlainCommand>, u64),
    End,
}

impl Input {
    pub(super) fn weight(&self) -> u64 {
        match self {
            Input::Request(_, weight) | Input::Run(_, weight) => *weight,
            Input::End => 0,
        }
    }

    /// Shortens a run to `count` commands, and returns the rest if there is any.
    pub(super) fn split_off(&mut self, count: usize) -> Option<Input> {
        let Input::Run(commands, weight) = self else { return None };
        if commands.len() <= count {
            return None;
        }
        let (all_weight, first_weight) = (*weight, *weight * count as u64 / commands.len() as u64);
        let first = commands.drain(..count).collect();
        *weight = first_weight;
        Some(Input::Run(std::mem::replace(commands, first), all_weight - first_weight))
    }
}

/// About the bytes of a run's replies in memory.
pub(super) fn run_weight(run: &ReplyRun) -> usize {
    run.bytes + size_of::<Order>()
}

/// A batch from the loop to an I/O thread.
pub struct Orders(pub(super) Vec<Order>);

pub(super) enum Order {
    /// Serve a new client. Its requests wait for the first [`Order::Ack`].
    Serve(Key, Box<(Delegated, Option<TlsServer>)>),
    Reply {
        key: Key,
        reply: Reply,
        version: ProtocolVersion,
        weight: usize,
    },
    /// Its weight is that of [`run_weight`].
    Replies(Key, ReplyRun),
    Ack(Key, Ack),
    /// See [`Net::watch_for_end`](dstore_net::Net::watch_for_end).
    WatchForEnd(Key, bool),
    /// Close a client after its output.
    Close(Key),
    Abort(Key),
    /// Report the memory of each client.
    Count,
    /// The answer to [`Event::RoundWanted`].
    RoundEnded {
        range: RangeId,
        turn: u64,
        is_confirmed: bool,
    },
}

/// The state of a session after some of its requests.
pub(super) struct Ack {
    /// The weight of all these requests.
    pub(super) taken: u64,
    pub(super) is_authenticated: bool,
    pub(super) permit: Option<Permit>,
}
