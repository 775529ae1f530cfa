//! A node's record cache and write buffer, in front of its storage engine. All ranges of the node share them.
//!
//! Read [`Cached`] first.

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
mod key_map;
mod records;
mod write_buffer;

pub use cached::{CacheStatus, Cached, DataInCache, EngineWrites, Preloader, WriteBack, WriteBufferLimits};
pub use key_map::KeyMap;
