//! The semantics of commands: a pure function from a command and a view of the data to a reply and changes.
//!
//! # The contract
//!
//! [`evaluate`] takes a command, a [`View`] (get and scan) and a [`Context`] (database, time, limits) and returns an
//! [`Outcome`]: the reply and the [`Changes`] to keys. [`settle`] turns changes into *effects*: writes to the records
//! of the range that owns the keys. Neither modifies any data. The leader of a range evaluates commands, logs their
//! effects, and applies them once they are committed. Followers apply the same effects and never evaluate.
//!
//! Invariants:
//!
//! 1. The outcome depends only on the arguments: no clock, no randomness, no global state. (Each thread caches compiled scripts, and the
//!    clock may send a slow script to another thread.)
//! 2. An error reply changes nothing, except that a script keeps its earlier writes. An [`OwnError`] discards those too.
//! 3. If the view fails, the result is an `Err` and never an invented reply: the node stops.
//! 4. Every written key gets its own version, above all earlier versions (see [`Mode::Write`]).
//! 5. After the effects are applied, the key count of a database equals the number of its head records, and each head
//!    with an expiry has a record in the expiry index.
//! 6. A key whose deadline has passed is invisible and never reappears: see [`Outcome::needs_time`].
//! 7. Reads are metered: when the [`Meter`] runs out, evaluation ends and nothing is changed.
//!
//! Replies and errors match Redis 8.8, verified by randomized comparison; `docs/reference/redis-compatibility.md` lists the
//! differences. Connection-level commands (MULTI, SELECT, CLIENT, ...) are not here: they change a connection, not data.
//!
//! # Caveats
//!
//! RENAME, COPY and MOVE rewrite the whole value. Key counts and the expiry index belong to one range; splitting a
//! range must divide them.
//!
//! # Where things are
//!
//! Each folder uses only those above it.
//!
//! | folder | has |
//! |---|---|
//! | `eval/` | what every command works with: the view, the context, changes, the cluster's settings |
//! | `types/` | one folder for each type, with its records, its commands, its `handlers.rs` and its `descriptor.rs`; the table of types |
//! | `keyspace/` | commands on keys of any type; expiry, eviction and events; the receipts of KV.ONCE |
//! | `search/` | indexes, and searches over their documents |
//! | `script/` | scripts and functions, which call all other commands |
//!
//! Read [`Outcome`] and [`View`] first. Then follow GET and SET through `evaluate.rs`, `types/string/commands.rs`,
//! `eval/evaluation.rs` and `eval/change.rs`.

mod eval;
mod evaluate;
mod handlers;
mod keyspace;
mod run;
mod script;
mod search;
mod types;

pub use dstore_call::{
    ArgumentReader, CallCount, Caller, Erasure, Limits, Message, Once, PausedKeys, ScriptCalls, ScriptOptions,
    Subscribed, Subscribers,
};
pub use dstore_script::{Dialect as LuaDialect, load_elsewhere};
pub use dstore_search::RowSpool;
pub use dstore_search::SegmentCache;
pub use eval::arena::Arena;
pub use eval::block::Block;
pub use eval::change::{Change, Changes, Owner, expiring_counts, key_count, settle};
pub use eval::context::{Context, Mode, Outcome, RangeState};
pub use eval::cursors::{CursorTable, Cursors};
pub use eval::databases::{DatabaseSet, PerDatabase};
pub use eval::discard::{DISCARDED_TRANSACTION, describe_failure, discarded_transaction, first_error};
pub use eval::error::{CorruptReason, ViewError};
pub use eval::errors::CHANGES_EXCEED_MEMORY;
pub use eval::events::{Events, KeyspaceEvent};
pub use eval::fusion::{FusedArgs, Fusion};
pub use eval::growth::Growth;
pub use eval::key_sample::KeySample;
pub use eval::key_use::{KeyHash, USES_TOLD_EVERY_MS, Use, UseRecorder, UseTable};
pub use eval::layer::{Bounds, Layer, scan_through};
pub use eval::meter::{Memory, Meter, RECORD_BYTES, Room};
pub use eval::need::Need;
pub use eval::overflow::{CHANGE_OVERHEAD_BYTES, Overflow, OverflowView};
pub use eval::own_error::OwnError;
pub use eval::receipt_totals::{ClusterReceipts, ReceiptTotals};
pub use eval::remote::{RemoteRanges, ShardRequest, ShardResponse};
pub use eval::settings::policy::Policy;
pub use eval::settings::quota::{DatabaseQuotas, Quota};
pub use eval::settings::replaced_passwords::ReplacedPasswords;
pub use eval::settings::shared::Shared;
pub use eval::settings::time_series::TimeSeriesDefaults;
pub use eval::settings::tuning::{NumberForm, Tuning, parse_bytes};
pub use eval::size::{RecordSize, SizeChange, SizedKey, size_of_record};
pub use eval::stale_series::StaleSeries;
pub use eval::sweep_room::SweepLimits;
pub use eval::value::{WHOLE_BYTES_MAX, live_head_of, version_of};
pub use eval::view::{View, Visitor};
pub use eval::writable_forms::WritableForms;
pub use evaluate::{evaluate, evaluate_fused, evaluates};
pub use keyspace::dump::{Traversal, each_element};
pub use keyspace::eviction::ranking::Ranking;
pub use keyspace::eviction::sampling::{Candidate, KnownUses, Lap, Sample, SamplingLimits, known_uses};
pub use keyspace::eviction::{Evicted, EvictedKey, Wanted, evict};
pub use keyspace::feed::{FEED_RENEWAL_MS, Feeds, feed_cursor, sweep_feeds};
pub use keyspace::garbage::{garbage_bytes, garbage_records};
pub use keyspace::glob::literal_prefix;
pub use keyspace::receipts::{
    ReceiptSweep, add_receipt, describe_receipt, receipt_budget_refusal, replay_receipt, sweep_receipts,
};
pub use keyspace::sweep::{Sweep, SweepPosition, next_deadline, sweep};
pub use keyspace::waiting::{Wait, claim_interval, last_ids_wanted, releasing_stream, with_last_ids};
pub use script::library::declares_no_writes;
pub use search::indexer::{
    Catalog, Disagreement, IndexCheck, IndexStatus, IndexStep, IndexStepDone, IndexWork, Indexer, PriorData,
    check_indexes,
};
pub use search::queries::answer_shard_request;
pub use types::collection::members::{NamedMember, members_in_record};
pub use types::count_in_head;
pub use types::removals::{ChangedRecords, RecordsBefore, Removal, each_removed_element};
pub use types::string::commands::get_plain;

pub use dstore_storage::Direction;
