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
//! Read [`Gateway`] first. It passes events between these parts:
//!
//! | module | owns |
//! |---|---|
//! | `session` | each client's replies in order, its MULTI, and why it is blocked |
//! | `run` | which commands and replies pass together |
//! | `fences` | the order of messages that take different paths |
//! | `pubsub` | subscriptions on all nodes, and messages between nodes |
//! | `tracking` | the keys that clients cache |
//! | `auth` | users and whether they are current, the backoff after wrong passwords, ACL LOG |
//! | `permits` | which sessions may read on their I/O thread |
//! | `stats` | counters, latencies, the slow log |
//! | `hot_keys` | the figures of HOTKEYS |
//! | `settings` | limits, and what CONFIG shows |
//! | `shares` | how users divide a bounded pool |
//! | `commands` | the other commands that need no data, as functions over the parts |

mod auth;
mod commands;
mod env;
mod erasures;
mod fences;
mod gateway;
mod hot_keys;
mod lookups;
mod output;
mod permits;
mod pubsub;
mod quota;
mod reply;
mod run;
mod session;
mod settings;
pub mod shares;
mod stats;
mod tracking;

pub use auth::{Attempt, LogIn, TurnedAway, USERS_QUESTION, Viewer, Visitor, password_digest};
pub use commands::connection::REDIS_VERSION;
pub use env::{
    ClientCounts, ClientStats, ClusterNode, Env, LocalNode, MetadataContact, Replication, ServerInfo, Traffic, Witness,
};
pub use gateway::rdb::{RdbClientState, RdbStep};
pub use gateway::{Gateway, GatewayParts};
pub use lookups::Lookups;
pub use output::{BackupStep, OperatorRequest, Output, RdbRequest};
pub use permits::{Permit, ThreadGate};
pub use run::{PlainCommand, ReplyRun};
pub use session::ClientAddress;
pub use settings::check_setting;
