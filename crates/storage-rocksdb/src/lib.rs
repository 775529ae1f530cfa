//! [`RocksEngine`]: the storage engine for real data. The only crate that links RocksDB's C++ code.
//!
//! The server opens one engine per node and uses it as [`dstore_storage::Engine`].
//!
//! # Invariants
//!
//! - **No write-ahead log.** Every write disables it, because the replicated log is the write-ahead log. A crash loses
//!   the contents of the memtables, and the node applies them again from its log.
//! - **A prefix of the batches survives a crash.** There is one column family, `data` (the one named `default` must
//!   exist and stays empty). A batch goes into one memtable as a whole; memtables are flushed oldest first, and a flush
//!   enters the manifest only after its table file is synced. So a batch on disk implies that every earlier batch is
//!   too, and the applied position in each batch matches the data beside it. Several column families would need atomic
//!   flushes for this.
//! - **Writes do not block the event loop.** They request no slowdown; when compactions or flushes are behind, a write
//!   is refused with [`EngineError::Busy`](dstore_storage::EngineError::Busy) and changes nothing. A writer avoids long refusals by
//!   keeping to [`Engine::write_rate_max`](dstore_storage::Engine::write_rate_max). See `throttle`.
//! - **Failures are permanent.** After the first failed write, flush or sync, or any background error, the engine refuses all
//!   writes. RocksDB's own retries are turned off.
//! - **Background work never fills the disk**, if [`RocksOptions::reserve_bytes`] is set. See `guard`.
//! - **A refused database is unchanged.** Its files are checked read-only first. See [`Checked`].
//! - **A snapshot is committed with one manifest record.** Its table files are built and synced beside the data, and
//!   one ingestion links them in. Before the record is synced to the manifest none of them counts; afterwards all do.
//!   See `stage`.
//! - **Long values are in blob files.** A compaction moves references to them, not the values. A blob file is synced before the
//!   manifest names it, as a table file is.
//!
//! # Limitations
//!
//! Reads may block on the disk. Reads that must not block (`try_get`, `try_scan`) also read from files, if the kernel has
//! the pages in memory; see `nonblocking` and `pace`. Scans over many range removals are slow until they are compacted. The memory budget covers
//! the block cache and memtables, but not the table readers' own small structures, nor the blocks pinned by cursors.

mod checked;
mod compression;
mod cursor;
mod database;
mod deletions;
mod engine;
mod error;
mod files;
mod frozen;
mod garbage;
mod guard;
mod manifest;
mod nonblocking;
mod options;
mod orphans;
mod owned;
mod pace;
mod place;
mod purge;
mod reclaim;
mod removals;
mod removed;
mod samples;
mod stage;
mod staging;
mod throttle;
mod trash;
mod view;

pub use checked::Checked;
pub use compression::Compression;
pub use engine::RocksEngine;
pub use options::RocksOptions;
pub use reclaim::{Limits, Reclaimed};
pub use view::RocksView;
