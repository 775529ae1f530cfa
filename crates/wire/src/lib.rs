//! The types exchanged between gateways, ranges and nodes.
//!
//! ```text
//!  client ──> gateway ── Request ──> range, at this node
//!                │  └─── Execute ──> range, at another        the same, as bytes
//!                └ <──── Outcome, Executed ───┘
//! ```
//!
//! A gateway sends a [`Request`] to a range and gets an [`Outcome`]; a [`Batch`] is the work in it. [`messages`] lists
//! all messages between nodes with their numbers. All parts of a node share one [`ReplyBudget`].

pub mod archive;
mod batch;
pub mod channels;
mod consensus;
pub mod databases;
pub mod dates;
pub mod events;
pub mod eviction;
mod execute;
pub mod history;
mod id_field;
pub mod indexes;
pub mod large_answer;
mod level_20;
mod limits;
pub mod messages;
mod now;
pub mod operations;
mod origin;
pub mod overview;
pub mod placement;
pub mod plan;
#[cfg(feature = "planted")]
mod planted;
mod refusal;
mod reply_budget;
mod request;
pub mod rollback;
mod script;
pub mod spool;
mod tables;
pub mod traffic;
pub mod upgrade;
pub mod waits;

pub use batch::{
    Batch, Command, Done, Item, Tracks, Watched, Work, array_of, bytes_of, has_caller, is_blocking_pop, joining,
    publishes,
};
pub use consensus::{RaftBody, kind_number, kind_of};
pub use execute::{Execute, Executed, Hint};
pub use id_field::{IdField, NumericId};
pub use limits::NodeLimits;
pub use now::Now;
pub use origin::{LaneId, Origin, SessionId, SessionLane};
#[cfg(feature = "planted")]
pub use planted::Planted;
pub use refusal::{RefusalCode, Refused};
pub use reply_budget::{CLAIM_INTERVAL, Charge, Claim, ReplyBudget, Shortage};
pub use request::{AppliedChanges, AppliedEntry, Outcome, Outgoing, ReplyTo, Request, Routing, Told, Touched};
pub use tables::{PerRange, PerSession};

/// Whether a planted bug is active. Without the feature `planted` this is the constant `false`.
#[macro_export]
macro_rules! planted {
    ($subject:expr, $bug:ident) => {{
        #[cfg(feature = "planted")]
        {
            $subject.planted == Some($crate::Planted::$bug)
        }
        #[cfg(not(feature = "planted"))]
        {
            false
        }
    }};
}
