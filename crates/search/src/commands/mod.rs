//! The commands that read an index. Each command parses its arguments, executes its query and builds its reply. The crate's lower layers
//! never import this module.
//!
//! An index is sharded by key: each *range* of the key space has its own segments. Every command charges its CPU time and memory to a
//! [`Budget`](crate::Budget), which can abort it.

pub(crate) mod aggregate;
mod altered;
pub(crate) mod explain;
pub(crate) mod hybrid;
pub(crate) mod info;
pub(crate) mod legacy;
pub(crate) mod profile;
pub(crate) mod search;
pub(crate) mod shard_request;
pub(crate) mod spelling;
