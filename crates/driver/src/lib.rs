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
//! The driver only passes events between the core and these parts. A part never calls the core: it returns what must happen.
//!
//! | module | owns |
//! |---|---|
//! | `clients` | client connections: decoding, encoding, connection limits, backpressure, the memory budget |
//! | `io` | the application of an I/O thread, and the loop's end of these threads |
//! | `peers` | connections to other nodes: admission, presence, duplicate-node detection |
//! | `log` | submissions to the log, the schedule of flushes, the progress of the replay |
//! | `snapshots` | snapshot transfers in both directions |
//! | `status` | the overviews that the web console collects from all nodes |
//! | `visits` | the commands by which the web console reads data |
//! | `internal` | the connections of the node's own threads, which have no sockets |
//! | `shutdown` | the phases of an orderly shutdown, and the first fatal error |
//!
//! The server and the simulator run the same driver: the server on epoll, RocksDB, threads and the machine's clocks,
//! the simulator on simulated sockets, disks and clocks. The differences are in a [`Platform`], a type parameter.
//!
//! Invariants: everything here but [`IoThread`] runs on the loop's thread and never blocks, neither on a disk nor on a peer; a [`Job`]
//! does that. Time is an argument or [`Platform::now`].
//!
//! Read [`Driver`] first, then [`Platform`].

mod clients;
mod driver;
mod internal;
mod io;
mod log;
mod peers;
mod platform;
pub mod ports;
mod shutdown;
mod snapshots;
mod status;
mod visits;

pub use clients::{ClientLimits, KEEPALIVE};
pub use driver::{
    Driver, PLACES_BESIDE_CLIENTS, Parts, Timer, listen_for_clients, listen_for_peers, loop_config, start_io_threads,
};
pub use internal::{InternalMail, ReplyCallback};
pub use io::{Events, IoParts, IoThread, Orders};
pub use log::{Replay, flush, persisted};
pub use peers::{PeerAdmission, node_text};
pub use platform::{Job, Mail, Platform, STEP_BYTES, Step};
pub use shutdown::Fatal;
pub use snapshots::{SnapshotDone, SnapshotJob, SnapshotLimits, Staging};
pub use status::{Callback, ClusterOverview, DriverStatus, OverviewRequest};
pub use visits::{Visit, Visited};
