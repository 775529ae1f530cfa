//! Error messages for commands that a range rejects without changing any data.

use dstore_resp::Reply;

/// The error for a MULTI block whose replies together exceed the reply size limit.
pub(crate) const REPLIES_TOO_LARGE: &str = "the replies of the transaction are too large together";

/// The error for a MULTI block with too many keyspace events and Pub/Sub messages.
pub(crate) const TOO_MANY_EVENTS: &str = "the transaction has too many keyspace events and messages";

/// The error for a write command or transaction that exceeds its limit on bytes read.
pub(crate) const READ_LIMIT_EXCEEDED: &str = "a command or transaction that writes may not read so much";

/// The error when records fetched from other nodes cannot be spilled to disk: the temporary file is at its size limit,
/// or cannot be created or written.
pub const FETCH_SPILL_FAILED: &str =
    "this node cannot keep in a temporary file what the command or transaction reads from other nodes";

/// The error for a script that exceeds its execution budget.
pub(crate) const SCRIPT_RUNS_TOO_LONG: &str = "the script runs too long";

/// The error for a function library whose code runs too long in FUNCTION LOAD.
pub(crate) const FUNCTION_LOAD_TIMED_OUT: &str = "FUNCTION LOAD timeout: the library runs too long";

/// The error for a command that could never commit, because on every attempt a key that it had read expired before it finished.
pub(crate) const READ_KEYS_EXPIRE_TOO_FAST: &str = "keys that it reads expire faster than it can be done";

/// The error for a command or transaction whose writes to one range exceed the maximum size of a log entry.
pub const CHANGES_TOO_LARGE: &str = "the changes are too large for one log entry";

/// Builds the error reply for writes that do not fit into one log entry.
pub(crate) fn changes_too_large() -> Reply {
    rejection_reply(CHANGES_TOO_LARGE)
}

/// Whether this is the reply of [`changes_too_large`].
#[inline]
pub(crate) fn is_changes_too_large(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(text) if text.get("ERR ".len()..).is_some_and(|it| it.starts_with(CHANGES_TOO_LARGE.as_bytes())))
}

/// Builds an error reply that gives the `reason` and tells the client that no data was changed.
pub fn rejection_reply(reason: &str) -> Reply {
    Reply::error(format!("ERR {reason}; nothing was done"))
}
