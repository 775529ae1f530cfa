//! The commands that read an index. Each parses its arguments, executes its query and builds its reply. No other stage imports them.

pub(crate) mod aggregate;
pub(crate) mod explain;
pub(crate) mod hybrid;
pub(crate) mod info;
pub(crate) mod legacy;
pub(crate) mod profile;
pub(crate) mod search;
pub(crate) mod shard_request;
pub(crate) mod spelling;
