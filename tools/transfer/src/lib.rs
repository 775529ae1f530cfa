//! Reads, writes and compares one value of any type and size, for `dstore import`, `export`, `undo` and `backup history`. It is the only
//! tool that names a type; the others ask a [`ValueType`].
//!
//! A value may come from an RDB or a DUMP payload ([`encoded`]), from paginated reads of a server ([`pages`]), or from a backup
//! ([`old_value`]). Equal values must have the same [`digest`] whichever way they are read. A value that is too large for one RESTORE is
//! written by several commands ([`pieces`]), under a temporary name if clients may look ([`staging`]), or into a newer value ([`merge`]).
//! [`compare`] tells whether two servers have the same keys, and [`listing`] what differs between two values. A [`target`] or an
//! [`rdb_format`] may not hold every value. A [`selection`] says which keys a copy takes, and into which databases.
//!
//! Start with `value/types`, which has one file for each type. The crate opens no connection and no database: callers pass these in.

pub mod changes;
pub mod command;
pub mod command_file;
pub mod compare;
pub mod conditional;
pub mod key_set;
pub mod rate_limit;
pub mod replicated;
pub mod scan;
pub mod selection;
pub mod staging;
mod value;

pub use self::value::types::{ModuleSetting, ValueType};
use self::value::{differences, module_value, types};
pub use self::value::{
    digest, encoded, links, listing, member_expiry, merge, old_value, pages, pieces, rdb_format, target,
};
