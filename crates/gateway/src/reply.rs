//! Error replies and argument parsers that many commands share.

use std::time::Duration;

use dstore_resp::{DatabaseCount, ProtocolVersion, Reply, encode, parse_i64};

/// A value, or the error reply for the client.
pub(crate) type OrError<T = Reply> = Result<T, Reply>;

pub(crate) const SYNTAX: &str = "ERR syntax error";
pub(crate) const NOT_AN_INTEGER: &str = "ERR value is not an integer or out of range";
pub(crate) const NO_AUTH: &str = "NOAUTH Authentication required.";
/// The error for an outcome that does not fit the request.
pub(crate) const WRONG_OUTCOME: &str = "ERR the node that leads answered something else";

/// A longer timeout overflows when the date is added, until the year 2109.
const TIMEOUT_MS_MAX: i64 = i64::MAX - (1 << 42);

pub(crate) fn fail<T>(text: impl Into<String>) -> OrError<T> {
    Err(Reply::error(text))
}

pub(crate) fn integer(text: &[u8]) -> OrError<i64> {
    parse_i64(text).ok_or_else(|| Reply::error(NOT_AN_INTEGER))
}

/// Parses one of two words, in any case. True for the first.
pub(crate) fn either(word: &[u8], first: &str, second: &str) -> OrError<bool> {
    let is = |known: &str| word.eq_ignore_ascii_case(known.as_bytes());
    if is(first) || is(second) { Ok(is(first)) } else { fail(SYNTAX) }
}

/// Parses a timeout as WAIT and CLIENT PAUSE take it.
pub(crate) fn milliseconds(text: &[u8]) -> OrError<Duration> {
    let Some(number) = parse_i64(text) else { return fail("ERR timeout is not an integer or out of range") };
    if number > TIMEOUT_MS_MAX {
        return fail("ERR timeout is out of range");
    }
    u64::try_from(number).map(Duration::from_millis).or_else(|_| fail("ERR timeout is negative"))
}

/// An argument as an error reply may quote it.
pub(crate) fn one_line(text: &[u8]) -> String {
    String::from_utf8_lossy(text).replace(['\r', '\n'], " ")
}

/// The replies of a command that has one for each argument, as one element of EXEC's array. Redis also counts them as one.
pub(crate) fn joined(replies: &[Reply], version: ProtocolVersion) -> Reply {
    let mut bytes = Vec::new();
    replies.iter().for_each(|reply| encode(reply, version, &mut bytes));
    Reply::Encoded(bytes.into())
}

/// The text of an error reply, if it is one.
#[inline]
pub(crate) fn error_text(reply: &Reply) -> Option<&[u8]> {
    match reply {
        Reply::Error(text) => Some(text),
        Reply::Encoded(bytes) => bytes.strip_prefix(b"-"),
        _ => None,
    }
}

/// Parses the database number of SELECT.
pub(crate) fn database(index: &[u8], count: DatabaseCount) -> OrError<u8> {
    let Ok(number) = i32::try_from(integer(index)?) else {
        return fail(format!("ERR value is out of range, value must between {} and {}", i32::MIN, i32::MAX));
    };
    count.database(number).ok_or_else(|| Reply::error("ERR DB index is out of range"))
}
