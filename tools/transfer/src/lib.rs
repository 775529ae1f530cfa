//! Reads, writes and hashes one value of any type and size. `dstore import` and `dstore export` use this crate to copy and compare values,
//! and `dstore undo` uses it to restore them.
//!
//! A value may come from a DUMP payload, from paginated reads of a cluster ([`pages`]), or from a backup ([`old_value`]). Equal values must
//! have the same [`digest`] whichever way they are read. A value that is too large for one RESTORE is written by several commands
//! ([`pieces`]), under a temporary name if clients may look ([`staging`]). [`compare`] tells whether two servers have the same keys.
//! A [`selection`] says which keys a copy takes, and into which databases.
//!
//! Start with [`types`], which has one file for each type. The crate opens no connection and no database: callers pass these in.

pub mod changes;
pub mod command;
pub mod command_file;
pub mod compare;
pub mod conditional;
pub mod key_set;
pub mod rate_limit;
pub mod scan;
pub mod selection;
pub mod staging;
mod value;

pub use self::value::{digest, module_value, old_value, pages, pieces, types};
