//! Snapshots: transfer the state of some key spans from one replica to another.
//!
//! Used by the node to send data to followers that the log cannot catch up, and to compare replicas. It is independent
//! of the engine and uses two methods of [`Engine`](crate::Engine): `freeze` (a consistent view that can move to
//! another thread) and `stage` (records stored separately until one atomic step commits them).
//!
//! ```text
//!  sender                                           receiver
//!  freeze --> Export --chunk--chunk--chunk--end-->  Install --> stage (on disk, not seen)
//!                                                   finish(applied state) --> seen and durable, in one step
//! ```
//!
//! # Invariants
//!
//! - All chunks of an [`Export`] are from the same moment. Later writes are not included.
//! - An [`Install`] accepts each chunk once, in order and undamaged. Anything else is refused with a reason and changes
//!   nothing, so that the right chunk may still follow.
//! - Nothing is visible before `finish`. Afterwards the spans contain exactly the received records with the extra changes of
//!   `finish`, durably. A crash leaves either the old or the new state. Dropping an [`Install`] changes nothing.
//! - Memory: one chunk on each side, whatever the size of the data. A chunk has about [`CHUNK_BYTES`], or a single record.
//! - [`checksum`] depends only on the records and their order, not on chunks, files or the engine.
//!
//! # Caveats
//!
//! Everything here accesses the disk: run it off the loop. Chunks are neither encrypted nor compressed; that is left to
//! the transport. Checksums detect damage, not manipulation.
//!
//! # Example
//!
//! ```
//! use dstore_storage::snapshot::{Export, Install, Spans};
//! use dstore_storage::{Bytes, Engine, MemoryEngine, Reader, WriteOp};
//!
//! let put = |key, value| WriteOp::Put { key: Bytes::from_static(key), value: Bytes::from_static(value) };
//! let (from, to) = (MemoryEngine::new(), MemoryEngine::new());
//! from.write(&[put(b"a", b"1"), put(b"b", b"2"), put(b"z", b"not sent")])?;
//! to.write(&[put(b"c", b"stale"), put(b"y", b"kept")])?;
//!
//! let spans = Spans::new(vec![Bytes::from("a")..Bytes::from("d")])?;
//! let mut export = Export::begin(&from, 7, spans.clone());
//! let mut install = Install::begin(&to, 7, spans)?;
//! while let Some(chunk) = export.next_chunk()? {
//!     install.add(&chunk)?;
//! }
//! install.finish(&[put(b"applied", b"42")])?;
//! assert_eq!(to.get(b"a")?, Some(Bytes::from("1")));
//! assert_eq!(to.get(b"c")?, None);
//! assert_eq!(to.get(b"y")?, Some(Bytes::from("kept")));
//! assert_eq!(to.get_persisted(b"applied")?, Some(Bytes::from("42")));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod chunk;
mod export;
mod install;
mod sum;

pub use chunk::{CHUNK_BYTES, ChunkError, Records, records_in, spans_in};
pub use export::{Checksum, Export, checksum};
pub use install::{Install, InstallError};
pub use sum::SpanSum;

pub use crate::engine::Stage;
pub use crate::spans::{SpanError, Spans};
