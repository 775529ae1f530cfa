//! The layer between clients and ranges, sans-IO: sessions, reply order, MULTI and WATCH, routing to the leader of each
//! key's range, and pub/sub.
//!
//! ```text
//!  client ──> handle_request ──> answered here ──────────────────────────────> Output::Reply
//!                    └──> batch ──> poll_request: a range at this node ... handle_outcome ──┤
//!                            └────> Output::Call: one at another node .... handle_reply ────┘
//! ```
//!
//! `dstore-kv` defines what commands do to the data. A gateway only sends them to ranges by id, with the same types
//! whether the range is on this node or another.
//!
//! Read [`Gateway`] first; `gateway/` has a file for each of its tasks. Their state is in the files beside: `session`,
//! `routes`, `topics`, `calls` and others.

/// Records that a marked place was reached. Expands to nothing without the feature `marks`.
macro_rules! mark {
    ($name:ident) => {
        #[cfg(feature = "marks")]
        crate::marks::Mark::$name.reach();
    };
}

mod absent;
mod accounts;
mod acl_log;
mod at;
mod calls;
mod connection;
mod counts;
mod facts;
mod fetches;
mod gateway;
mod gathered;
mod guesses;
mod history;
mod latency;
mod latest;
#[cfg(feature = "marks")]
pub mod marks;
mod message_order;
mod output;
mod rest;
mod routes;
mod sentinel;
mod session;
mod settings;
mod slot;
mod slowlog;
mod topics;
mod tracked;
mod tracking;

pub use at::{At, Figures, Neighbour, Replication, Surroundings};
pub use connection::REDIS_VERSION;
pub use counts::ClientCounts;
pub use facts::{ClientAddress, Facts};
pub use gateway::{Attempt, Gateway, GatewayParts, LogIn, Viewer};
pub use output::{BackupStep, Notice, Output};
pub use routes::Route;
