//! Reads, writes and digests a single value. Each operation finds its type-specific code in one table in [`types`], so no operation can
//! miss a type.

pub mod digest;
pub mod module_value;
pub mod old_value;
pub mod pages;
pub mod pieces;
pub mod types;
