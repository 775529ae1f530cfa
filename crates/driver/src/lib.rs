//! The driver of a node: one turn of its event loop, the client protocol, the connections to peers, and the jobs for
//! other threads.
//!
//! [`Driver`] is the application of one event loop of `dstore-net`. It reads input, samples the clock, calls the core
//! of the node (`dstore-node`), and carries out the core's outputs:
//!
//! ```text
//! client ──decode──> RedisConnection::process ──> Node::handle_request
//! peer   ──rpc─────> Driver::on_incoming      ──> Node::handle_message, handle_call
//! worker ──mail────> Driver::on_mail          ──> Node::handle_durable, handle_read, ...
//!                    Driver::end_of_turn      ──> Node::end_turn
//!                    Driver::carry_out        ──> replies, calls and messages to peers, Log::submit, Platform::start
//! ```
//!
//! The server and the simulator run the same driver: the server on epoll, RocksDB, threads and the machine's clocks,
//! the simulator on simulated sockets, disks and clocks. The differences are in a [`Platform`], a type parameter.
//!
//! Invariants: everything here runs on the loop's thread and never blocks, neither on a disk nor on a peer; a [`Job`]
//! does that.
//! Time is an argument or [`Platform::now`].
//!
//! Read [`Driver`] first, then [`Platform`].

mod admission;
mod budget;
mod door;
mod doubts;
mod driver;
mod fatal;
mod handshakes;
mod job;
mod mail;
mod names;
#[cfg(feature = "planted")]
mod planted;
mod platform;
pub mod ports;
mod presence;
mod replay;
mod snapshots;
mod standing;
mod survey;

pub use admission::PeerAdmission;
pub use door::Door;
pub use driver::clients::RedisConnection;
pub use driver::listen::{KEEPALIVE, PLACES_BESIDE_CLIENTS, listen_for_clients, listen_for_peers, loop_config};
pub use driver::{Driver, Parts};
pub use fatal::Fatal;
pub use job::{Job, STEP_BYTES, Step, flush, persisted};
pub use mail::{Knock, Look, Mail, Timer};
pub use names::node_text;
#[cfg(feature = "planted")]
pub use planted::Planted;
pub use platform::Platform;
pub use replay::Replay;
pub use snapshots::{Carriage, News, Taker};
pub use standing::Standing;
pub use survey::{Survey, Surveyed};
