//! Routes the commands of sessions to their ranges, and coordinates the transactions across ranges. Sans-IO.
//!
//! ```text
//!  a session's work ──> send ──> one range has all its keys ───────────────────────> that range's leader
//!                        └─────> commit <──> evaluate ── Prepare, Validate, Read ──> the leaders of its ranges
//! ```
//!
//! The gateway gives each session's work to the [`Dispatcher`], and gets its results in order. Read that first, then [`Sender`].
//! `docs/internals/transactions.md` explains the protocol. Each module uses only those below it:
//!
//! | module | job |
//! |---|---|
//! | `dispatcher` | connects the others with the leaders of ranges, here and on other nodes |
//! | `send` | divides a session's work into sub-batches and sends each exactly once: retries, deadlines, large answers |
//! | `evaluate` | evaluates work over this node's replicas and over records fetched from other nodes |
//! | `commit` | the coordinator: batches, locks, Prepare, Finish and recovery |
//! | `evaluation`, `status` | what `commit` and `evaluate` exchange; what operators see |
//! | `divide` | divides a read among ranges by the command table, and merges the replies |
//! | `cache` | [`RangeCache`]: the span, generation and leader of each range |
//! | `search` | index spans, shared snapshots and shard requests of searches |
//!
//! A *stamp* is a hybrid logical clock value. A *lane* is an ordered stream of one connection's requests. A *part* is a transaction's reads and
//! changes in one range, and a *step* is a coordinator's message to a leader. A *home* is the range whose leader batches the requests that contend
//! for a key.

/// Records that a coverage point (a *mark*) was reached. Expands to nothing without the feature `marks`.
macro_rules! mark {
    ($name:ident) => {
        #[cfg(feature = "marks")]
        crate::marks::Mark::$name.reach();
    };
}

mod cache;
mod commit;
mod dispatcher;
mod divide;
mod evaluate;
mod evaluation;
#[cfg(feature = "marks")]
pub mod marks;
mod search;
mod send;
mod status;

pub use cache::{RangeCache, Route};
pub use dispatcher::{Dispatcher, Event, LocalRanges, Output};
pub use evaluate::job::JobDone;
pub use send::{ClientNotice, FinishedSubBatch, LaneOutcome, Sender, WatchedKeysByMulti};
pub use status::{OpenTransaction, TransactionCounts};
