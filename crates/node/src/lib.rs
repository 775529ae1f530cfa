//! The core of a node, sans-IO: the [gateway](dstore_gateway) for its clients, its [ranges](dstore_range), and the governor above both.
//!
//! The driver passes in client requests, messages and calls from peers, completed writes, and the time. The node
//! returns [`Output`]s: replies to send, calls to make, writes to do. It uses no socket, file, thread or clock, so the
//! same code runs in the server and in the simulator.
//!
//! ```text
//! handle_request ──> Gateway ──Request──> Range ──> Output::Write, Output::Send
//!                       ^ └─────────────> Output::Call: a range that is led elsewhere
//!                       └───Outcome──────── Range <── handle_message, handle_durable
//! ```
//!
//! [`Node`] passes requests and outcomes between the gateway and the ranges. The `governor` owns the ranges and manages
//! the cluster: its members and their addresses (`membership`, `roster`, `door`), disks and clocks (`disk`, `dates`),
//! and snapshots for followers that the log cannot catch up (`transfer`).
//!
//! Read [`Node::end_turn`] first.

/// Records that a marked place was reached. Expands to nothing without the feature `marks`.
macro_rules! mark {
    ($name:ident) => {
        #[cfg(feature = "marks")]
        crate::marks::Mark::$name.reach();
    };
}

mod answers;
mod backups;
mod dates;
mod disk;
mod founding;
mod governor;
mod group_commit;
mod host;
#[cfg(feature = "marks")]
pub mod marks;
mod news;
mod node;
pub mod offline;
mod output;
mod parts;
mod ranges;
mod roster;
mod status;
mod transfer;
mod whereabouts;

pub use backups::{BackupDone, BackupRead};
pub use disk::{DiskStatus, Space};
pub use dstore_cache::{CacheStatus, DataInCache, WriteBack};
pub use dstore_gateway::{Attempt, ClientAddress, Facts, LogIn, Viewer};
pub use dstore_range::{
    Applied, CheckStatus, Entry, EntryError, FLUSHES_MAX, LEVEL, NodeError, ReadDone, Reading, SYSTEM_RANGE,
    decode_level, spans_of,
};
#[cfg(feature = "planted")]
pub use dstore_wire::Planted;
pub use dstore_wire::messages::{
    ADMINISTER, Administer, Administered, Check, HandOver, Invite, Join, MemberAddress, Remove, SNAPSHOT,
    SnapshotOpening, TOKEN_BYTES,
};
pub use dstore_wire::overview::{
    KeyFigure, MemberOverview, OVERVIEW, Overview, OverviewAsked, RangeOverview, SAMPLE_S, Sample, SlowCommand,
};
pub use dstore_wire::{DATABASES, NodeLimits, Now, ReplyBudget, SessionId, Shortage};
pub use founding::{USER_RANGE, ranges_in};
pub use host::{Host, LogUse, Usage};
pub use node::Node;
pub use output::Output;
pub use parts::NodeParts;
pub use roster::{Announced, Member};
pub use status::{MemberStatus, NodeStatus, Part, RangeStatus, Stats};

/// The method number of Raft messages, for tools that watch the traffic between nodes.
pub const RAFT_METHOD: u32 = dstore_wire::messages::RAFT.number;
