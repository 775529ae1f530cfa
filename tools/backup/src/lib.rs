//! Incremental backups and continuous log archiving for a cluster, in a directory or an S3 bucket.
//!
//! ```text
//!  node ──KV.BACKUP──> take_backup ──records─> Chunker ──new chunks──> Store          dstore backup
//!                                                                      Store ──records──> a new data directory          dstore restore
//! ```
//!
//! | module | contents |
//! |---|---|
//! | `store` | [`Store`]: the chunks and manifests of backups |
//! | `location` | [`StoreLocation`]: the location of a store |
//! | `files` | the interface of the storage backends |
//! | `directory` | files in a directory |
//! | `bucket` | files in Amazon S3, or a service like it |
//! | `format_file` | marks a store, and checks its key |
//! | `encryption` | [`BackupKey`]: encrypts the files of a store |
//! | `markers` | proves that the nodes of a cluster share a directory |
//! | `chunk` | [`ChunkId`]: the name of a chunk |
//! | `compression` | compresses chunks and log entries, and bounds their decompressed size |
//! | `read_ahead` | reads several files at the same time |
//! | `manifest` | [`Manifest`]: what a backup consists of |
//! | `point` | [`RestorePoint`]: consistent log positions of all ranges |
//! | `chunker` | cuts records into chunks, so that equal data makes equal chunks |
//! | `connection` | connects to a node, and interprets its replies |
//! | `take` | takes a backup of a running cluster, or copies its snapshot into an engine |
//! | `level_20` | backs up an unsplit cluster; `follow`, `continuous` and `changed_keys` have such a module too |
//! | `download` | reads the snapshot of a range |
//! | `parallel` | works on several ranges at the same time |
//! | `continuous` | [`archive_continuously`]: resumes an archive, or begins one with a new backup |
//! | `follow` | archives the log of a running cluster |
//! | `follow_ranges` | archives the logs of several ranges, through splits and merges |
//! | `log_source` | asks a node for the logs of several ranges |
//! | `spool` | [`Spool`]: keeps the logs while a backup is taken |
//! | `changed_keys` | [`ChangedKeysReader`]: reads from the logs which keys have changed, for a live export |
//! | `standby` | spare connections to all nodes |
//! | `transactions` | the transactions that are open where the archived logs end, and their [`TransactionResolution`] |
//! | `archive` | the files of the archived log |
//! | `gaps` | [`Gaps`]: the times between backups that are not archived |
//! | `read` | reads the records of a backup, and checks them |
//! | `spans` | reads only the chunks of some keys |
//! | `stamps` | orders the archived entries of all ranges by effective timestamps |
//! | `exact` | replays the archive up to an exact timestamp between two restore points |
//! | `before_flush` | the writes that precede a flush within its log entry |
//! | `prefixes` | [`ConsistentLogPrefixes`]: where a restore ends each log, for a time between two restore points |
//! | `remove` | removes backups, and the files that only they need |
//! | `reporter` | [`BackupStatusReporter`]: tells the cluster what is stored |
//! | `archive_reporter` | [`ArchiveReporter`]: has the nodes keep the log that is not archived yet, and reports failures |
//! | `watch` | reads the place while an archiver runs, and notices lost files |
//! | `retention` | [`Retention`]: which old backups are removed |
//! | `timeline` | finds flushes, bursts of deletions and the changes of a key in the archive |
//!
//! A backup consists of *chunks*, files of about 1 MiB of records, and a *manifest* that lists them. A chunk is stored once, under the hash
//! of its content. So a backup writes only the changed chunks, yet can be restored without any earlier backup. The manifest is written
//! last, which makes the backup atomic. `docs/reference/backups.md` describes the files.

mod archive;
mod archive_reporter;
mod before_flush;
mod bucket;
mod changed_keys;
mod chunk;
mod chunker;
mod compression;
mod connection;
mod continuous;
mod deferred;
mod directory;
mod divergence;
mod download;
mod encryption;
mod era;
mod error;
mod exact;
mod files;
mod follow;
mod follow_ranges;
mod format_file;
mod gaps;
mod hash;
mod level_20;
mod location;
mod log_source;
mod manifest;
mod markers;
mod parallel;
mod point;
mod prefixes;
mod read;
mod read_ahead;
mod remove;
mod reporter;
mod retention;
mod spans;
mod spool;
mod stamps;
mod standby;
mod store;
mod take;
mod timeline;
mod transactions;
mod watch;

pub use self::archive::{ArchiveEndCheck, ArchiveLoss, ReplayPlan};
pub use self::archive_reporter::{ArchiveReporter, BackupTask};
pub use self::bucket::CLAIM_TTL;
pub use self::changed_keys::ChangedKeysReader;
pub use self::chunk::ChunkId;
pub use self::continuous::{archive_continuously, find_gaps_to_report, store_backup};
pub use self::encryption::BackupKey;
pub use self::era::in_era_of;
pub use self::error::StoreError;
pub use self::exact::{ReplayEndPosition, WritesAroundCutoff};
pub use self::files::AccessMode;
pub use self::gaps::{Gap, Gaps};
pub use self::hash::sha256;
pub use self::location::StoreLocation;
pub use self::manifest::{HexKeySpan, Manifest, RangeBackup};
pub use self::markers::exchange_node_markers;
pub use self::parallel::try_map_in_parallel;
pub use self::point::RestorePoint;
pub use self::prefixes::ConsistentLogPrefixes;
pub use self::read::VerificationTotals;
pub use self::remove::Removal;
pub use self::reporter::BackupStatusReporter;
pub use self::retention::Retention;
pub use self::spool::Spool;
pub use self::store::Store;
pub use self::take::{BackupProgress, ClusterMembers, CompletedBackup, SourceCluster, copy_snapshot};
pub use self::timeline::{
    ChangeReader, ClientChange, DefinitionRemoval, DeletedKeys, DeletionBurst, Event, EventFilter, EventsInPeriod,
    KeyChange, KeyHistoryExtent, KeyHistoryItem, KeyRecords, KeyState, Period, RemovalCause, TailItem,
};
pub use self::transactions::{OpenTransaction, TransactionResolution};
