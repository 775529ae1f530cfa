//! Reads, writes and digests one value, for import, comparison and undo.
//!
//! `types` has one file for each type, and their table. The other modules have what the types share.

pub(crate) mod digest;
pub(crate) mod module_value;
pub(crate) mod old_value;
pub(crate) mod pages;
pub(crate) mod pieces;
pub(crate) mod types;
