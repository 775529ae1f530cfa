//! The operators' commands for backups and data directories: `dstore backup`, `restore`, `undo`, `export` and `debug`.
//!
//! These are the tools that open RocksDB themselves. [`dstore_backup`] defines the format of backups. The `dstore` binary
//! parses the arguments of a subcommand, and calls its `run`.

mod archive_access;
mod archive_losses;
mod archive_wait;
mod backup;
mod cluster_choice;
mod cluster_id;
mod debug;
mod definition_name;
mod export;
mod key_file;
mod offline_reader;
mod progress;
mod restore;
mod undo;

pub use self::backup::Backup;
pub use self::debug::DebugCommand;
pub use self::export::{Export, NodeExport};
pub use self::restore::Restore;
pub use self::undo::Undo;
