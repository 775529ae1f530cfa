//! Error texts for work that a range refuses.

use dstore_resp::Reply;

/// For a MULTI block whose replies together exceed the reply size limit.
pub(crate) const REPLIES_TOO_LARGE: &str = "the replies of the transaction are too large together";

/// For a MULTI block with too many keyspace events and Pub/Sub messages.
pub(crate) const TOO_MANY_EVENTS: &str = "the transaction has too many keyspace events and messages";

/// For a writing command or transaction that reads more than is allowed.
pub(crate) const READS_TOO_MUCH: &str = "a command or transaction that writes may not read so much";

/// For work whose records of remote ranges cannot be spilled: the file is at its limit, or cannot be created or written.
pub const FETCHES_TOO_MUCH: &str =
    "this node cannot keep in a temporary file what the command or transaction reads from other nodes";

/// For a script that does not end.
pub(crate) const RUNS_TOO_LONG: &str = "the script runs too long";

/// For a function library whose code runs too long in FUNCTION LOAD.
pub(crate) const LOADS_TOO_LONG: &str = "FUNCTION LOAD timeout: the library runs too long";

/// For work whose keys expired during every attempt.
pub(crate) const EXPIRES_TOO_FAST: &str = "keys that it reads expire faster than it can be done";

/// For work whose effects in one range exceed the size of a log entry.
pub const CHANGES_TOO_LARGE: &str = "the changes are too large for one log entry";

/// The reply for [`CHANGES_TOO_LARGE`].
pub(crate) fn changes_too_large() -> Reply {
    nothing_done(CHANGES_TOO_LARGE)
}

/// The error reply for work that was not done.
pub fn nothing_done(what: &str) -> Reply {
    Reply::error(format!("ERR {what}; nothing was done"))
}
