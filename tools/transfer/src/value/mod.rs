//! Reads, writes and fingerprints a single Redis value. All three operations look up their type-specific code in the same table in
//! [`types`], so they support the same types.

pub mod digest;
pub mod module_value;
pub mod old_value;
pub mod pages;
pub mod pieces;
pub mod types;
