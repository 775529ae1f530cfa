//! A node's record cache and write buffer, in front of its storage engine. All ranges of the node share them.
//!
//! ```text
//!  apply ──> write buffer: active ──full──> outgoing ──WriteBack::run──> engine
//!    └─────> record cache, if it has the key or covers its span <──warm-up──┘
//!  read  ──> record cache ──> write buffer ──> engine
//! ```
//!
//! Reading a cached record costs a hash lookup instead of a search through the engine's memtable and files. Writes benefit too, since
//! they read the record they replace.
//!
//! | module | owns |
//! |---|---|
//! | `cached` | [`Cached`], the type to read first: the engine, the parts below, and their locks. [`WriteBack`] is its work for another thread |
//! | `record_cache` | small records by key; the spans that it has completely; the spans whose records are stale |
//! | `write_buffer` | applied operations that the engine lacks; views and scans with them on top |
//! | `warm_up` | one step of loading a span into the record cache |
//! | `preemption` | the points at which tests let other threads run |
//! | `key_map` | [`KeyMap`], the table of the write buffer and of a range's overlay |
//! | `key_hasher` | the hash that the record cache and the write buffer share |
//!
//! Invariants: the record cache answers with the newest state of a key, or not at all. The engine gets operations in the order in which
//! they were applied. A refused write changes nothing.
//!
//! Buffering loses no data: on a power failure the engine loses what it has not flushed anyway, and the log still has it. Each batch
//! includes the applied state of every range, so the engine is always at an exact log position of each. Code that bypasses [`Cached`]
//! (a flush, a test of a power loss) sees such an earlier state.

/// Whether the simulator has planted this bug. Always false without the feature `planted`.
macro_rules! planted {
    ($holder:expr, $bug:ident) => {{
        #[cfg(feature = "planted")]
        let is_planted = $holder.planted == Some(dstore_wire::Planted::$bug);
        #[cfg(not(feature = "planted"))]
        let is_planted = false;
        is_planted
    }};
}

mod cached;
mod key_hasher;
mod key_map;
pub mod preemption;
mod record_cache;
mod warm_up;
mod write_buffer;

pub use cached::{Accesses, Cached, EngineWrites, Misses, Pinned, Preloader, WriteBack};
pub use key_map::{KeyMap, Keyed};
pub use record_cache::{CacheStatus, DataInCache};
pub use write_buffer::WriteBufferLimits;

#[cfg(test)]
mod tests {
    pub(crate) fn random(state: &mut u64) -> u64 {
        *state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        *state >> 33
    }
}
