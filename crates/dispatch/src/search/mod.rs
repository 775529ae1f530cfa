//! The state that searches across ranges need. See `docs/internals/search-across-ranges.md`.
//!
//! `commit` and `evaluate` use this module, so it must not import them. The transactions of searches are in
//! `commit::clients`, and the data of the snapshots that searches share is in `evaluate::shared_snapshots`.

pub(crate) mod indexes;
pub(crate) mod pacers;
pub(crate) mod shard_executor;
pub(crate) mod shared_snapshots;
