//! [`Engine`]: the ordered key-value store that holds a node's applied data.
//!
//! The node applies committed log entries to it and evaluates commands over it. It is implemented by RocksDB
//! (`dstore-storage-rocksdb`) and in memory ([`MemoryEngine`]); one suite tests both.
//!
//! # The contract
//!
//! - [`Engine::write`] is atomic and visible at once, but **not durable**: there is no write-ahead log below this
//!   trait, because the replicated log serves as one. After a crash an engine has the effect of a *prefix* of the
//!   written batches: all batches up to some point, and nothing of later ones.
//! - Therefore every applied batch must contain its applied (index, term) as a key. Whatever prefix survives, this
//!   position matches the data.
//! - [`Engine::flush`] makes everything written before the call durable. It blocks on the disk: call it off the loop.
//! - [`Engine::get_persisted`] reads the value that would survive a power loss now. The log may be truncated up to the
//!   applied index read this way, and no further.
//! - [`Engine::stage`] is the alternative for many records: they become visible and durable together, in one step that
//!   also makes all earlier writes durable. So what survives a crash is still a prefix. See [`crate::snapshot`].
//! - A write or flush that fails with anything but [`EngineError::Busy`] is final: every later write and flush fails
//!   with [`EngineError::Failed`]. The node must stop and be restarted.
//!
//! # Example
//!
//! ```
//! use dstore_storage::{Bytes, Direction, Engine, MemoryEngine, Reader, WriteOp};
//!
//! let engine = MemoryEngine::new();
//! engine.write(&[WriteOp::Put { key: Bytes::from("a"), value: Bytes::from("1") }])?;
//! assert_eq!(engine.get(b"a")?, Some(Bytes::from("1")));
//! assert_eq!(engine.get_persisted(b"a")?, None);
//! engine.flush()?;
//! assert_eq!(engine.get_persisted(b"a")?, Some(Bytes::from("1")));
//!
//! let mut cursor = engine.scan(b"a"..b"b", Direction::Forward)?;
//! while let Some((key, value)) = cursor.entry() {
//!     assert_eq!((key, value), (b"a".as_slice(), b"1".as_slice()));
//!     cursor.advance()?;
//! }
//! # Ok::<(), dstore_storage::EngineError>(())
//! ```

mod error;
pub mod memory;
mod shared;

use std::ops::Range;

use bytes::Bytes;

use crate::batch::WriteOp;
use crate::spans::Spans;
pub use error::EngineError;
pub use memory::MemoryEngine;

/// The direction of a scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// Ascending, from the first key of the range.
    Forward,
    /// Descending, from the last key of the range.
    Backward,
}

/// Reads of a consistent state: the engine itself (its latest state at each call) or a snapshot.
pub trait Reader {
    /// The value of `key`, or `None` if it does not exist.
    ///
    /// # Errors
    /// [`EngineError::Io`] and [`EngineError::Corrupt`] when the disk returns an error or damaged data.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError>;

    /// A cursor over the keys in `range` (start included, end not), already at the first entry in `direction`.
    ///
    /// The cursor sees the data as of this call, whatever is written later. It keeps memory and files in use until it
    /// is dropped, so it should be short-lived. An empty or inverted range yields an empty cursor.
    ///
    /// # Errors
    /// The errors of [`Reader::get`].
    fn scan<'a>(&'a self, range: Range<&[u8]>, direction: Direction) -> Result<Box<dyn Cursor + 'a>, EngineError>;

    /// Says that these keys are about to be read, so that their records can be loaded together: into the processor's caches, or
    /// by a frozen view from the disk. Only a hint.
    fn preload(&self, _keys: &[&[u8]]) {}

    /// Lends `visit` the values of those keys that are cached, each with the position of its key. The caller gets the others with
    /// [`Reader::get`]. `visit` may run under a lock, so it must be short, and must not read.
    fn visit_cached(&self, _keys: &[&[u8]], _visit: &mut dyn FnMut(usize, &[u8])) {}

    /// Like [`Reader::get`], for callers that must not block on a disk. The default implementation does block; readers
    /// used on a loop override it.
    ///
    /// # Errors
    /// The errors of [`Reader::get`]; and [`EngineError::WouldBlock`] if the value is not in memory. After a
    /// [`Reader::get`] of the same key on any thread, it most likely is.
    fn try_get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.get(key)
    }

    /// Like [`Reader::try_get`], but a busy reader may refuse without a search if that would probably fail. For the first attempt of a
    /// read that another thread can do as a whole.
    ///
    /// # Errors
    /// The errors of [`Reader::try_get`].
    fn try_get_if_likely(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.try_get(key)
    }

    /// Like [`Reader::scan`], for callers that must not block on a disk; see [`Reader::try_get`].
    ///
    /// # Errors
    /// The errors of [`Reader::scan`]; and [`EngineError::WouldBlock`], at once or from the cursor.
    fn try_scan<'a>(&'a self, range: Range<&[u8]>, direction: Direction) -> Result<Box<dyn Cursor + 'a>, EngineError> {
        self.scan(range, direction)
    }
}

/// A position in a scan, created by [`Reader::scan`]. It exposes one entry at a time, so that a caller can merge it
/// with an overlay without copying skipped entries.
pub trait Cursor {
    /// The current entry, or `None` after the last one. Free to call repeatedly.
    fn entry(&self) -> Option<(&[u8], &[u8])>;

    /// Moves to the next entry in the scan's direction. No effect after the end.
    ///
    /// # Errors
    /// The errors of [`Reader::get`]. After an error the cursor is at its end.
    fn advance(&mut self) -> Result<(), EngineError>;
}

/// How scans of a frozen view use the block cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Caching {
    /// Blocks are cached as for any other read.
    Keep,
    /// Blocks are not cached, and are read many at a time: for reading much data once (an export, a checksum) without
    /// evicting other data.
    Pass,
}

/// A node's applied data. See the [module](self) for the contract. It is `Send + Sync`, so that one thread can wait for
/// a flush while a loop reads and writes.
pub trait Engine: Reader + Send + Sync + 'static {
    /// Applies `ops` in order and atomically. Visible to all later reads; durable only after a flush.
    ///
    /// # Errors
    /// [`EngineError::Busy`]: nothing was written, since background work is behind; keep the batch and try again later.
    /// Any other error is final: stop the node.
    fn write(&self, ops: &[WriteOp]) -> Result<(), EngineError>;

    /// A consistent view of the current data, unaffected by later writes. Keeps old data alive until dropped.
    fn snapshot(&self) -> Box<dyn Reader + Send + Sync + '_>;

    /// Like `snapshot`, but independent: it can move to another thread and outlive the caller. Keeps old data
    /// alive until dropped, and keeps the engine open.
    fn freeze(&self, caching: Caching) -> Box<dyn Reader + Send + Sync>;

    /// Begins to collect records that will replace everything in `spans` in one step. Keeps the engine open until dropped.
    ///
    /// # Errors
    /// [`EngineError::Full`], [`EngineError::Io`]: there is no disk space for it. [`EngineError::Failed`] as always.
    fn stage(&self, spans: &Spans) -> Result<Box<dyn Stage>, EngineError>;

    /// The value of `key` that would survive a power loss now.
    ///
    /// # Errors
    /// The errors of [`Reader::get`].
    fn get_persisted(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError>;

    /// Makes every batch written before this call durable. Blocks on the disk until that is done.
    ///
    /// # Errors
    /// All errors are final: stop the node.
    fn flush(&self) -> Result<(), EngineError>;

    /// Figures for INFO and metrics. Cheap enough to call every second.
    fn stats(&self) -> EngineStats;

    /// Leaves up to so many bytes of its memory budget to the caller, in place of any earlier loan, and returns how many. What it can spare
    /// changes, so a borrower asks again every second. The default implementation has nothing to lend.
    fn lend_memory(&self, _bytes: usize) -> usize {
        0
    }

    /// The bytes per second that a steady writer should not exceed while compactions are behind; `None` if there is no limit. The engine
    /// does not enforce this rate. But if it falls much further behind, it refuses all writes until it has caught up.
    fn write_rate_max(&self) -> Option<u64> {
        None
    }
}

/// Records that an engine stores separately from its data until they are committed. Created by [`Engine::stage`], used by [`Install`](crate::snapshot::Install).
///
/// Dropping it removes the records. After an error it can only be dropped.
pub trait Stage: Send {
    /// Adds the next record. Keys must ascend and lie within the stage's spans. Writes to the disk.
    ///
    /// # Errors
    /// [`EngineError::Full`] and [`EngineError::Io`]; the existing data is unaffected and stays usable.
    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), EngineError>;

    /// Does the part of [`Stage::commit`] that the engine may refuse for a while. Optional. The commit must follow at once.
    ///
    /// # Errors
    /// The errors of [`Engine::write`]. After [`EngineError::Busy`] the stage is still usable: call this again later.
    fn prepare(&mut self) -> Result<(), EngineError> {
        Ok(())
    }

    /// Makes all earlier writes to the engine durable. Then, in one step, replaces everything in the spans by the
    /// staged records, applies `ops` on top, and makes that durable. Blocks on the disk.
    ///
    /// Concurrent batches must not touch the spans or the keys of `ops`: their order would be undefined.
    ///
    /// # Errors
    /// [`EngineError::Failed`]: the engine failed; stop the node. After a restart it has either the old or the new
    /// state. Any other error: the last records could not be stored; the existing data is unaffected and stays usable.
    fn commit(self: Box<Self>, ops: &[WriteOp]) -> Result<(), EngineError>;
}

/// Figures of an engine. Those that an implementation does not have are 0.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EngineStats {
    /// Estimated number of keys.
    pub keys_estimate: u64,
    /// Bytes of live table files on disk.
    pub disk_bytes: u64,
    /// Bytes of written data that are not flushed yet.
    pub unflushed_bytes: u64,
    /// Bytes of memory for unflushed data and cached blocks together.
    pub memory_bytes: u64,
    /// Bytes of memory in use by the block cache.
    pub cache_bytes: u64,
    /// Bytes that compaction still has to process.
    pub compaction_pending_bytes: u64,
    /// Whether writes are slowed down or refused because background work is behind.
    pub stalled: bool,
    /// Writes refused with [`EngineError::Busy`] since the engine was opened.
    pub busy_total: u64,
    /// Background errors since the engine was opened. If above 0, the engine has failed.
    pub background_errors: u64,
    /// Bytes that can still be written to the filesystem; none if unknown.
    pub free_bytes: Option<u64>,
}
