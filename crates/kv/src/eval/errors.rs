//! The texts of errors. Redis has most of them, word for word.

use bytes::Bytes;
use dstore_resp::Reply;

/// The error for work that would change too much of a sketch, where its changes must fit into one log entry.
pub(crate) const TOO_MANY_PAGES: &str = "ERR too many items: until the upgrade is final, one command, MULTI or script may change 20 MiB \
    of a sketch's pages. Send fewer at a time";
/// The error for work whose changes exceed the node's memory for clients.
pub const CHANGES_EXCEED_MEMORY: &str =
    "ERR the changes are too large for this node's memory (memory_bytes_max); nothing was done";
pub(crate) const FULL: &str = "OOM command not allowed when used memory > 'maxmemory'.";
pub(crate) const BAD_FORMAT: &str = "ERR Bad data format";
pub(crate) const SYNTAX: &str = "ERR syntax error";
pub(crate) const WRONG_TYPE: &str = "WRONGTYPE Operation against a key holding the wrong kind of value";
pub(crate) const NOT_AN_INTEGER: &str = "ERR value is not an integer or out of range";
pub(crate) const INT_OUT_OF_RANGE: &str = "ERR value is out of range, value must between -2147483648 and 2147483647";
pub(crate) const COUNT_OUT_OF_RANGE: &str =
    "ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807";
pub(crate) const NOVALUES: &str = "ERR NOVALUES option can only be used in HSCAN";
pub(crate) const NO_SUCH_KEY: &str = "ERR no such key";
pub(crate) const SAME_OBJECT: &str = "ERR source and destination objects are the same";
pub(crate) const LCS_TOO_LONG: &str = "ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len";
pub(crate) const NOT_A_FLOAT: &str = "ERR value is not a valid float";
pub(crate) const OVERFLOW: &str = "ERR increment or decrement would overflow";
pub(crate) const DECREMENT_OVERFLOW: &str = "ERR decrement would overflow";
pub(crate) const NAN_OR_INFINITY: &str = "ERR increment would produce NaN or Infinity";
pub(crate) const STRING_TOO_LONG: &str = "ERR string exceeds maximum allowed size (proto-max-bulk-len)";

/// An error reply from a constant text.
pub(crate) fn constant(text: &'static str) -> Reply {
    Reply::Error(Bytes::from_static(text.as_bytes()))
}

/// An error that ends with an option, quoted as in Redis: up to a NUL, without trailing line breaks, on one line.
pub(crate) fn quoting(start: &str, option: &[u8]) -> Reply {
    let mut option = option.split(|byte| *byte == 0).next().unwrap_or(option);
    while let [rest @ .., b'\r' | b'\n'] = option {
        option = rest;
    }
    let mut text = start.as_bytes().to_vec();
    text.extend(option.iter().map(|byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { *byte }));
    Reply::Error(Bytes::from(text))
}
