//! The errors of JSON commands. Many of Redis's have no code.

use crate::eval::errors::quoting;
use crate::eval::stop::Stop;

pub(super) const WRONG_TYPE: &str = "Existing key has wrong Redis type";
pub(super) const NO_KEY: &str = "ERR could not perform this operation on a key that doesn't exist";
pub(super) const NOT_AT_ROOT: &str = "ERR new objects must be created at the root";
pub(super) const TOO_DEEP: &str = "ERR recursion limit exceeded";

/// An error that quotes a client's text.
pub(super) fn refusal(text: &str) -> Stop {
    Stop::Reply(quoting("", text.as_bytes()))
}

/// A path has selected nothing of use. `or` ends the sentence.
pub(super) fn no_path(path: impl AsRef<[u8]>, or: &str) -> Stop {
    refusal(&format!("ERR Path '{}' does not exist{or}", String::from_utf8_lossy(path.as_ref())))
}

pub(super) fn wrong_value(expected: &str, found: &str) -> Stop {
    refusal(&format!("WRONGTYPE wrong type of path value - expected {expected} but found {found}"))
}
