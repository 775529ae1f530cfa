//! One replicated range, sans-IO: consensus, the state machine, request records, key locks, and blocked clients.
//!
//! ```text
//!  handle_request ──> evaluated ──> open entry ──seal──> Raft ──> Output::Write, Output::Send
//!  handle_durable, handle_message ──> Raft ──> committed ──> applied ──> Output::Outcome
//! ```
//!
//! The owner of a [`Range`] passes in requests, messages from other replicas, completed writes and the time, and
//! carries out the [`Output`]s. A range knows no session and no other range.
//!
//! Read [`Range`] first; `range/` has a file for each of its tasks. Its parts are in the files beside: `Replica` (turns
//! effects into entries and data), `line` (blocked clients), `parked` (batches that wait for the disk), `footprint` and
//! `long_writes` (locks). Below them is [`dstore_cache::Cached`], the engine with its write buffer, shared by all ranges of a node.

/// Records that a marked place was reached. Expands to nothing without the feature `marks`.
macro_rules! mark {
    ($name:ident) => {
        #[cfg(feature = "marks")]
        crate::marks::Mark::$name.reach();
    };
}

mod applied;
mod census;
mod check;
mod commits;
mod date;
mod entry;
mod error;
mod eviction;
mod footprint;
mod gateways;
mod gone;
mod installation;
mod level;
mod line;
mod load;
mod long_reads;
mod long_writes;
#[cfg(feature = "marks")]
pub mod marks;
mod open;
mod outcomes;
mod output;
mod overlay;
mod parked;
mod pause;
#[cfg(feature = "planted")]
mod planted;
mod preload;
mod range;
mod range_log;
mod record;
mod refusals;
mod replica;
mod retention;
mod seen;
mod size;
mod spans;
mod staged;
mod task;
mod tools;
mod touches;
mod validator;
mod view;
mod writes;

pub use applied::Applied;
pub use check::CheckStatus;
pub use commits::Uncommitted;
pub use date::{BOUND_MS, Verdict, monotonic_ms, own_epoch_ms};
pub use entry::{Entry, EntryError};
pub use error::{HandOverError, NodeError};
pub use level::{LEVEL, ORDERED_MESSAGES, decode_level, encode_level};
pub use output::{Event, Output};
pub use parked::{ReadDone, Reading};
pub use preload::preload_for;
pub use range::{Range, RangeCounts, RangeParts};
pub use range_log::{check_log_continues, entry_id, position};
pub use retention::FLUSHES_MAX;
pub use spans::{SYSTEM_RANGE, backup_spans_of, spans_of};
