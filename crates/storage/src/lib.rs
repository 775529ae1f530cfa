//! The storage of a node: [`Engine`] for its applied data, [`Log`] for the entries that led to it, and the key layout.
//!
//! The node only uses the traits. `dstore-storage-rocksdb` implements the engine for real data. This crate implements
//! the segment log, and both traits in memory with simulated power losses, for the simulator and tests.
//!
//! Together the two guarantee: **the log is the engine's write-ahead log.** An entry is durable when the log reports
//! it. The engine gets it later and may lose it in a crash. The log keeps every entry until the engine has *persisted*
//! its applied position, so that a restart can replay what was lost.
//!
//! Read [`Engine`] and [`Log`] first; [`snapshot`] transfers data between replicas. `docs/internals/storage.md` specifies the
//! file formats and explains the recovery rules.

mod batch;
pub mod date;
pub mod engine;
mod join;
pub mod layout;
pub mod log;
mod position;
pub mod scratch;
pub mod snapshot;
mod spans;
#[cfg(feature = "suite")]
pub mod suite;

pub use batch::WriteOp;
pub use bytes::Bytes;
pub use dstore_ids::{LogIndex, RangeId, Term};
pub use engine::{Caching, Cursor, Direction, Engine, EngineError, EngineStats, MemoryEngine, Reader};
pub use join::join;
pub use log::{Entry, HardState, Log, LogError, LogOp, MemoryLog, PowerHistogram, SegmentLog, SegmentOptions};
pub use position::Position;
