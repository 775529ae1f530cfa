//! The operations on a value. Each looks up the code for the value's type in the table in [`types`], so no type can be left out.

pub mod digest;
pub mod module_value;
pub mod old_value;
pub mod pages;
pub mod pieces;
pub mod types;
