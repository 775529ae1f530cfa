//! One replicated range, sans-IO: Raft, the state machine, deduplication records, key locks, and blocked clients.
//!
//! ```text
//!  handle_request ──> evaluated ──> open entry ──seal──> Raft ──> Output::Write, Output::Send
//!  handle_durable, handle_message ──> Raft ──> committed ──> applied ──> Output::Outcome
//! ```
//!
//! The owner of a [`Range`] passes in requests, messages from other replicas, completed writes and the time, and
//! carries out the [`Output`]s. A range knows no session and no other range.
//!
//! Read [`Range`] first. Each module uses only those below it:
//!
//! | module | holds |
//! |---|---|
//! | `range` | [`Range`]: the work of each event loop iteration (*turn*), and the request path |
//! | `leader` | the state of one term: open entry, overlay, steps of transactions, long writes, sweeps, eviction, splits and merges |
//! | `concurrency` | the concurrency manager: prepared and unreplicated locks, the history of changes, blocked clients |
//! | `context` | the parts below, as one argument |
//! | `executor` | work on the loop within its budgets; reads, prefetches and long reads, on followers too |
//! | `replica` | what every member does: Raft, log writes, applying, snapshots, retention |
//! | `scheduler` | the table of waiting batches |
//! | `output`, `job` | what the node must do, and what other threads do |
//! | [`eval`], [`blocking`] | evaluation over a view of the data, and the rules for blocked clients. The dispatcher uses both too |
//! | `pool` | [`NodePool`]: what the ranges of a node share, besides the [cache](dstore_cache::Cached) |
//! | `format` | entries and records as they are stored |

/// Records that a coverage point (a *mark*) was reached. Expands to nothing without the feature `marks`.
macro_rules! mark {
    ($name:ident) => {
        #[cfg(feature = "marks")]
        crate::marks::Mark::$name.reach();
    };
}

pub mod blocking;
mod concurrency;
mod context;
mod division;
mod error;
pub mod eval;
mod executor;
mod format;
mod job;
mod leader;
#[cfg(feature = "marks")]
pub mod marks;
mod output;
mod pool;
mod range;
mod replica;
mod scheduler;
mod scratch;
mod shares;
mod tally;

pub use error::{NodeError, TransferLeaderError};
pub use eval::ownership::{stored_shape, stored_span};
pub use executor::lease_reader::{LeaseReader, is_simple_read};
pub use executor::preload::preload_for;
pub use format::entry::{Entry, EntryError};
pub use format::feeds::{LocalFeeds, covers, span_of};
pub use format::level::{
    AUTOMATIC_MAX, BACKUP_RECORDS, DOCUMENTS, HOMES, ISOLATION, LEVEL, ORDERED_MESSAGES, PLACEMENT, QUOTAS, REDIS_8,
    SHARED_HISTORY, decode_level, encode_level,
};
pub use format::request_record::encode as encode_request_record;
pub use format::shape::{Absorbed, Divided, Phase, Seal, Sealed, Shape};
pub use format::spans::{METADATA_RANGE, SYSTEM_RANGE, UNSHARDED, backup_spans_of, metadata_span, spans_of};
pub use format::transaction_record::{id_of as transaction_of, is_prepared, key as transaction_key};
pub use job::{Job, JobPurpose, ReadDone, Reading};
pub use leader::check::{CheckStatus, IndexVerdict};
pub use leader::eviction::{NEAR_LIMIT_DIVISOR, WAIT_MAX as EVICTION_WAIT_MAX, may_grow};
pub use output::{Event, Output};
pub use pool::NodePool;
pub use pool::data_size::{ClusterSize, DataSize};
pub use pool::removals::Removals;
pub use range::Range;
pub use range::command::RangeCommand;
pub use range::home::AppliedView;
pub use range::split_key::group_of;
pub use range::status::{Backlog, ReplicaStatus};
pub use replica::RangeCounts;
pub use replica::applied::Applied;
pub use replica::boundary::{ops as boundary_ops, tombstone_ops};
pub use replica::clock_skew::{CLOCK_SKEW_MS_MAX, ClockEstimate, monotonic_ms, own_epoch_ms};
pub use replica::commits::Uncommitted;
pub use replica::contact::Contact;
pub use replica::leases::Leases;
pub use replica::log::{check_log_continues, entry_id, position};
pub use replica::retention::FLUSHES_MAX;
pub use replica::start::RangeParts;
pub use replica::tombstone::{Tombstone, departed_at};
pub use replica::validator::STAMP_MAX;
pub use scratch::{BlockAddress, MemoryScratch, Scratch, ScratchBlocks, ScratchFile};
pub use shares::{EvictionAllowance, divide};

/// The number of terms that a range skips when it is recovered from a lost quorum. The lost nodes may have reached later terms than any
/// survivor knows, and transactions refer to those terms.
pub const RECOVERY_TERM_LEAP: u64 = 1 << 20;
