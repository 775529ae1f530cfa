//! The core of a node, sans-IO: the [gateway](dstore_gateway) for its clients, its [ranges](dstore_range), and the cluster controller.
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
//! [`Node`] only passes events between its parts:
//!
//! | module | owns |
//! |---|---|
//! | `ranges`, `group_commit` | the replicas, what they share, which of them have work; when entries are sealed |
//! | `cluster::store` | nothing: it is the controller's only access to the ranges, by statuses and commands |
//! | `level_20` | what serves and converts a cluster at the feature level of release 0.2.0; other modules have such a part too |
//! | `cluster::membership` | the nodes and their addresses, admission of peers, this node's removal |
//! | `cluster::gossip`, `range_reports` | what leaders tell all nodes about their ranges |
//! | `cluster::rebalancer` | where ranges should be: runs the [planner](dstore_placement), and takes an operator's moves |
//! | `invalidations` | changed keys between nodes, for clients that cache keys |
//! | `cluster::placement`, `cluster::member_changes` | whom a range adds, promotes or removes |
//! | `cluster::plans`, `descriptors` | splits and merges; the ranges as the system range describes them |
//! | `cluster::operations` | the deadlines of splits, merges and moves; lists and cancels them |
//! | `cluster::recovery`, `cluster::inspections` | ranges that have lost their majority for good; what all nodes report of their replicas |
//! | `replica_choice` | nothing: it chooses the replicas from which a recovery continues |
//! | `cluster::health` | disks and clocks: which writes are refused, when leadership moves away |
//! | `cluster::rollback` | how far each peer's log was seen; whether a disk went back in time |
//! | `cluster::observer`, `event_history` | the cluster's events, for the web console |
//! | `cluster::snapshots` | the queue of outgoing snapshots |
//! | `backups`, `backup_pieces`, `answers` | frozen data and large answers, until they are fetched |
//! | `cluster::archives`, `ranges::archive_retention` | the leases and positions of archives; the log that is kept for them |
//! | `cache_budget` | the sizes of the caches of records and of segments |
//! | `operator_calls` | operators' requests about ranges and nodes, while another node answers them |
//! | `status` | nothing: it reads the others, for INFO, metrics and the console |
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
mod backup_pieces;
mod backups;
mod cache_budget;
mod cluster;
mod console_history;
mod descriptors;
mod event_history;
mod group_commit;
mod host;
mod invalidations;
mod job;
mod level_20;
#[cfg(feature = "marks")]
pub mod marks;
mod metadata;
mod node;
pub mod offline;
mod operator_calls;
mod output;
mod processor_use;
mod range_reports;
mod ranges;
mod replica_choice;
mod status;
mod sync_times;
mod users;

pub use backup_pieces::{BackupDone, BackupRead};
pub use cluster::admin::NOBODY_LEADS;
pub use cluster::health::{DiskStatus, Space};
pub use cluster::level_20::CONVERTING;
pub use cluster::membership::{Announced, Member};
pub use cluster::plans::MERGE_DECLINED;
pub use cluster::rollback::{History, has_passed, next_incarnation, start_count};
pub use cluster::snapshots::is_urgent_snapshot;
pub use dstore_cache::{CacheStatus, DataInCache, WriteBack, preemption};
pub use dstore_gateway::{
    Attempt, ClientAddress, LogIn, Permit, PlainCommand, RdbClientState, RdbRequest, RdbStep, ReplyRun, ServerInfo,
    Traffic, TurnedAway, Viewer, Visitor, check_setting, password_digest, shares,
};
pub use dstore_placement::MERGE_PIN_MS;
pub use dstore_range::{
    AbsorbedRange, AppliedState, ConsistencyCheckStatus, Entry, EntryError, FreezePoint, JobPurpose, LEVEL_MAX,
    LEVEL_MIN, LOG_RETENTION_FLUSHES_MAX, LocalDescriptor, METADATA_RANGE, NodeError, SYSTEM_RANGE, SplitChildState,
    SplitMergePhase, Tombstone, decode_level, is_prepared, metadata_span, read_moved_away_entry, spans_of,
    stored_descriptor, stored_span, transaction_of,
};
#[cfg(feature = "planted")]
pub use dstore_wire::Planted;
pub use dstore_wire::databases::{DatabaseCounts, DatabaseOverview, QuotaOverview};
pub use dstore_wire::dates::{BackupAges, CertificateExpiry, RangeTime, ResetTime};
pub use dstore_wire::events::{ClusterEvent, ClusterEvents, EventKind};
pub use dstore_wire::history::Samples;
pub use dstore_wire::indexes::IndexOverview;
pub use dstore_wire::messages::{
    ADMINISTER, Administer, Administered, Check, Descriptor, HandOver, Invite, Join, MemberAddress, Remove, SNAPSHOT,
    SNAPSHOT_REST, SnapshotOpening, TOKEN_BYTES,
};
pub use dstore_wire::operations::{Cancel, ListOperations, NodeNames, Operation, Operations, PartInDoubt, Recover};
pub use dstore_wire::overview::{
    Cut, KeyFigure, MemberOverview, OVERVIEW, Overview, OverviewAsked, PlacedNode, PlacedRange, PlacementOverview,
    RangeOverview, SAMPLE_S, Sample, Share, SlowCommand, TransactionOverview,
};
pub use dstore_wire::placement::{Assignment, LABELS_MAX, Move, Policy, PolicyChange, Prefixes, Reason, is_label};
pub use dstore_wire::plan::{Plan, Reshape, ReshapeKind};
pub use dstore_wire::rollback::{DiskPoint, Witnessed};
pub use dstore_wire::traffic::{Crossing, Traffic as CommandTraffic};
pub use dstore_wire::upgrade::{Finalize, UpgradeState, UpgradeStatus};
pub use dstore_wire::waits::{Cause as WaitCause, Wait};
pub use dstore_wire::{NodeLimits, Now, ReplyBudget, SessionId, Shortage};
pub use host::{Host, LogUse, Usage};
pub use job::{ReadDone, Reading};
pub use level_20::founding::unsplit_ranges;
pub use metadata::{USER_RANGE, all_ranges, applied, first_ranges, ranges_in};
pub use node::console::KeyLocation;
pub use node::threads::{SampledRead, ThreadReader};
pub use node::{Node, NodeParts};
pub use output::{Output, RolledBack, RoundTicket};
pub use ranges::archive_quota::ArchiveLogUse;
pub use ranges::archive_retention::GivenUp;
pub use status::backups::{ArchiveStatus, BackupStatus};
pub use status::databases::Databases;
pub use status::placement_text::{parse_placement, reason_name};
pub use status::ranges::RangeState;
pub use status::transactions::TransactionStatus;
pub use status::{MemberStatus, NodeStatus, Part, RangeStatus, Stats};
pub use sync_times::SLOW_SYNC_US;

/// The method number of Raft messages, for tools that watch the traffic between nodes.
pub const RAFT_METHOD: u32 = dstore_wire::messages::RAFT.number;

/// The same for the steps of transactions.
pub const TRANSACT_METHOD: u32 = dstore_wire::messages::TRANSACT;
