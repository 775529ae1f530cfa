//! Routes the commands of sessions to their ranges, and coordinates the transactions across ranges. Sans-IO.
//!
//! ```text
//!  a session's work ──> send ──> one range has all its keys ───────────────────────> that range's leader
//!                        └─────> commit <──> evaluate ── Prepare, Validate, Read ──> the leaders of its ranges
//! ```
//!
//! The gateway gives each session's commands to the [`Dispatcher`], and gets their results in order. Commands whose keys are in one range
//! go to that range's leader. The others run optimistically on a coordinator, which has the leaders validate the reads and commits the
//! writes with two-phase commit. `docs/internals/transactions.md` explains the protocol.
//!
//! Start reading at [`Dispatcher`], then [`Sender`]. Each module uses only those below it:
//!
//! | module | job |
//! |---|---|
//! | `dispatcher` | connects the others with the leaders of ranges, here and on other nodes |
//! | `send` | sends a session's commands so that each runs exactly once: retries, deadlines, large responses |
//! | `evaluate` | evaluates work over this node's replicas and over records fetched from other nodes |
//! | `commit` | the transaction coordinator: batching, locking, two-phase commit and recovery |
//! | `evaluation`, `status` | what `commit` and `evaluate` exchange; what operators see |
//! | `divide` | divides a read among ranges by the command table, and merges the replies |
//! | `cache` | [`RangeCache`]: the key span, generation (version of the span) and leader of each range |
//! | `search` | index spans, shared snapshots and shard requests of searches |
//!
//! Terms in the code:
//!
//! - *stamp*: a timestamp from the hybrid logical clock.
//! - *lane*: an ordered stream of one connection's requests.
//! - *part*: a transaction's reads and writes in one range.
//! - *step*: a coordinator's message to a range leader, such as Prepare and Finish, the two phases of a commit.
//! - *home*: the range whose leader collects the requests that contend for a key, and runs them as one transaction.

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
mod level_20;
#[cfg(feature = "marks")]
pub mod marks;
mod search;
mod send;
mod status;

pub use cache::{RangeCache, Route};
pub use dispatcher::{Dispatcher, Event, LocalRanges, Output, SpoolTransport};
pub use evaluate::job::JobDone;
pub use send::{ClientNotice, FORWARDED_ARGUMENTS_MAX, FinishedSubBatch, LaneOutcome, Sender, WatchedKeysByMulti};
pub use status::{OpenTransaction, TransactionCounts};
