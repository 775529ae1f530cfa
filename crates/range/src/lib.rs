//! One replicated range, sans-IO: Raft, the state machine, deduplication records, key locks, and blocked clients.
//!
//! ```text
//!  handle_request ──> evaluated ──> added to a log entry ──> proposed to Raft ──> Output::Write, Output::Send
//!  handle_log_durable, handle_message ──> Raft ──> committed ──> applied ──> Output::Outcome
//! ```
//!
//! The owner of a [`Range`] passes in requests, messages from other replicas, completed writes and the time, and carries out the
//! [`Output`]s. A range knows nothing of client sessions or other ranges. A request carries a *batch*: consecutive commands from one client
//! connection.
//!
//! Read [`Range`] first. Each module uses only those below it:
//!
//! | module | holds |
//! |---|---|
//! | `range` | [`Range`]: the work of each event loop iteration (*turn*), and the request path |
//! | `leader` | the leader's state for one term: unapplied writes, two-phase commit, background writes, expiry, eviction, splits, merges |
//! | `concurrency` | key locks, the recent key changes against which reads are validated, and blocked clients |
//! | `context` | the executor, the replica and the scheduler, as one argument |
//! | `executor` | runs commands within the event loop's budget, and moves slow reads to other threads; on followers too |
//! | `replica` | what leaders and followers share: Raft, log writes, applying entries, snapshots, log truncation |
//! | `scheduler` | the batches that are waiting, for example for a lock or a disk read |
//! | `output`, `job` | what the node must do, and what other threads do |
//! | [`eval`], [`blocking`] | evaluation over a view of the data, and the rules for blocked clients. The dispatcher uses both too |
//! | `pool` | [`NodeResources`]: what the ranges of a node share, besides the [cache](dstore_cache::Cached) |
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
mod group_commit_delay;
mod job;
mod leader;
#[cfg(feature = "marks")]
pub mod marks;
mod output;
mod pool;
mod range;
mod replica;
mod rounds;
mod scheduler;
mod shares;
mod tally;

pub use error::{NodeError, TransferLeaderError};
pub use eval::ownership::{stored_descriptor, stored_span};
pub use executor::lease_reader::{LeaseReader, is_lease_readable};
pub use executor::preload::warm_cpu_caches;
pub use format::entry::{Entry, EntryError};
pub use format::feeds::{LocalFeeds, prefix_overlaps_span, prefix_span};
pub use format::level::{LEVEL_MAX, LEVEL_MIN, decode_level, level_write_op};
pub use format::request_record::encode as encode_request_record;
pub use format::shape::{
    AbsorbedRange, FreezePoint, FrozenForMerge, LocalDescriptor, SplitChildState, SplitMergePhase,
};
pub use format::spans::{
    GLOBAL_CHANGE_FEEDS_RANGE, METADATA_RANGE, SYSTEM_RANGE, backup_spans_of, is_receipt_span, metadata_span, spans_of,
};
pub use format::transaction_record::{id_of as transaction_of, is_prepared, key as transaction_key};
pub use group_commit_delay::GroupCommitDelay;
pub use job::{FinishedJob, Job, JobPurpose, RangeJob};
pub use leader::check::{ConsistencyCheckStatus, IndexVerdict};
pub use leader::eviction::{QUOTA_HEADROOM_DIVISOR, THROTTLE_WAIT_MAX as EVICTION_WAIT_MAX, may_grow_databases};
pub use output::{Event, Output};
pub use pool::NodeResources;
pub use pool::data_size::{ClusterSize, DataSize};
pub use pool::removals::RemovedKeyCounts;
pub use pool::spools::{Spool, Spools};
pub use range::Range;
pub use range::command::RangeCommand;
pub use range::home::AppliedView;
pub use range::split_key::unsplittable_span;
pub use range::status::{ReplicaStatus, WriteBacklog};
pub use replica::RangeCounts;
pub use replica::applied::AppliedState;
pub use replica::boundary::{boundary_change_ops as boundary_ops, tombstone_ops};
pub use replica::clock_skew::{CLOCK_SKEW_MS_MAX, ClockEstimate, monotonic_ms, own_wall_clock_offset_ms};
pub use replica::commits::UncommittedWriteCounts;
pub use replica::contact::LeaderContact;
pub use replica::leases::Leases;
pub use replica::log::{check_no_log_gap, to_raft_entry_id, to_storage_position};
pub use replica::retention::LOG_RETENTION_FLUSHES_MAX;
pub use replica::start::RangeOpenArgs;
pub use replica::tombstone::{Tombstone, read_moved_away_entry};
pub use replica::validator::TIMESTAMP_MAX;
pub use shares::{EvictionAllowance, divide_eviction_bytes};

/// The number of terms that a range skips when it is recovered from a lost quorum. The lost nodes may have reached later terms than any
/// survivor knows, and transactions refer to those terms.
pub const TERMS_SKIPPED_ON_RECOVERY: u64 = 1 << 20;
