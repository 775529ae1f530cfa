//! Requests, replies, one-way messages, streams and deadlines between nodes, as a pure protocol.
//!
//! Made for nodes of one cluster that call each other constantly: many calls in flight on one connection, replies in any
//! order, one-way messages that are dropped rather than delayed, streams that never delay a heartbeat, and for every failed
//! call a status that says whether the request may have been executed. The page `docs/internals/rpc.md` describes the bytes.
//!
//! The protocol is *sans-IO*: bytes and the time go in, bytes and events come out. A real driver feeds it from sockets;
//! a simulator feeds the same code from a seed.
//!
//! Read first:
//! * [`Connection`]: the state machine of one connection. It implements everything the protocol guarantees.
//! * [`Channel`]: the connection to one peer over time: connects when used, reconnects, and fails fast while the peer is unreachable.
//!
//! Then [`frame`] (the messages), [`handshake`] (who may connect), [`keys`], [`Status`] (how calls fail), [`metrics`], and
//! [`mod@service`] for typed methods. Two modules connect the pure ones to real sockets: [`driver`] on an event loop of
//! `dstore-net`, [`blocking`] on a blocking socket.
//!
//! Invariants:
//! * every call ends exactly once: with its reply, an error, or its deadline at the latest;
//! * nothing a peer sends causes a panic, blocks, or makes memory grow beyond [`Limits`];
//! * only a holder of the cluster's secret passes the handshake or learns anything in it;
//! * everything after the handshake is encrypted, and whatever is changed on the way ends the connection.
//!
//! Limitations: who watches the network sees which machines talk, when, and how much. Deadlines are sent as remaining
//! time, so the server does not count the time on the network; the caller's own clock always does.

pub mod blocking;
pub mod channel;
mod close;
pub mod config;
pub mod connection;
mod deadline;
pub mod driver;
pub mod entropy;
pub mod frame;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
pub mod handshake;
pub mod identity;
pub mod keys;
pub mod metrics;
mod noise;
mod peer;
mod records;
pub mod service;
pub mod status;
#[cfg(test)]
mod tap;
#[cfg(test)]
mod tests;

pub use channel::{Action, Channel, ChannelState, Route};
pub use config::{Admission, Config, Limits, Timeouts};
pub use connection::{
    CallId, CallOptions, CloseCode, CloseReason, Connection, Dial, Event, LinkId, RequestId, SendError, StreamId,
    TraceId,
};
pub use entropy::Entropy;
pub use handshake::{Nonce, Peer, Refusal};
pub use identity::{ClusterId, Identity, Incarnation, Lane, NodeId};
pub use keys::{Invitations, KeyPair, KnownKeys, PublicKey, Secret, Secrets};
pub use metrics::Metrics;
pub use service::Answer;
pub use status::{Cause, Code, Execution, Status};
