//! Reads, writes, fingerprints, merges and shows a single value. All of these look up their code for its type in the table in [`types`], so
//! they support the same types.

pub(crate) mod differences;
pub mod digest;
pub mod encoded;
pub mod links;
pub mod listing;
pub mod member_expiry;
pub mod merge;
pub(crate) mod module_value;
pub mod old_value;
pub mod pages;
pub mod pieces;
pub mod rdb_format;
pub mod target;
pub(crate) mod types;
