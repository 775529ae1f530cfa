//! Integers as text, as strict as in Redis: each number has exactly one valid spelling.

pub(crate) use dstore_rdb::parse_i64;

use crate::eval::errors;
use crate::eval::stop::Stop;

/// Length of the longest valid text: `-9223372036854775808`.
pub(crate) const I64_CHARS_MAX: usize = 20;

/// Parses an integer that Redis stores in a C `int`.
pub(crate) fn parse_int(text: &[u8]) -> Result<i32, Stop> {
    let value = parse_i64(text).ok_or_else(|| Stop::error(errors::NOT_AN_INTEGER))?;
    i32::try_from(value).map_err(|_| Stop::error(errors::INT_OUT_OF_RANGE))
}
