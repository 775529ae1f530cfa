//! Typed access to RESP replies. An error reply, or a reply of another type, becomes an `Err` and never a panic.

use anyhow::bail;
use bytes::Bytes;
use dstore_resp::Reply;

use crate::error::{ErrorReply, Unusable};

const MALFORMED_REPLY_ERROR: &str = "a reply has an unknown form";

/// The error for a reply of the wrong type.
pub fn unexpected_reply_error(reply: &Reply) -> anyhow::Error {
    match reply {
        Reply::Error(text) => ErrorReply::new(text).into(),
        _ => Unusable::new(MALFORMED_REPLY_ERROR).into(),
    }
}

/// The value of an integer reply.
pub fn parse_integer(reply: &Reply) -> anyhow::Result<i64> {
    if let Reply::Integer(value) = reply { Ok(*value) } else { Err(unexpected_reply_error(reply)) }
}

/// The bytes of a bulk string or simple string reply.
pub fn parse_string(reply: &Reply) -> anyhow::Result<Bytes> {
    match reply {
        Reply::Bulk(text) | Reply::Status(text) => Ok(text.clone()),
        // Only a command that runs in this process replies in parts.
        Reply::Parts(parts) => Ok(parts.concat().into()),
        _ => Err(unexpected_reply_error(reply)),
    }
}

/// The same for a reply that may be null.
pub fn parse_optional_string(reply: &Reply) -> anyhow::Result<Option<Bytes>> {
    if *reply == Reply::Null { Ok(None) } else { parse_string(reply).map(Some) }
}

/// The items of an array reply.
pub fn parse_array(reply: &Reply) -> anyhow::Result<&[Reply]> {
    if let Reply::Array(items) = reply { Ok(items) } else { Err(unexpected_reply_error(reply)) }
}

/// The items of a reply that is an array of strings.
pub fn parse_strings(reply: &Reply) -> anyhow::Result<Vec<Bytes>> {
    parse_array(reply)?.iter().map(parse_string).collect()
}

/// The cursor and the items in a reply to SCAN or its relatives.
pub fn parse_scan_page(reply: &Reply) -> anyhow::Result<(Bytes, Vec<Bytes>)> {
    let [cursor, items] = parse_array(reply)? else { bail!(Unusable::new(MALFORMED_REPLY_ERROR)) };
    Ok((parse_string(cursor)?, parse_strings(items)?))
}

/// Finds the value of `name` in a reply that is a flat array of names and values, as from XINFO.
pub fn find_named_field<'a>(reply: &'a Reply, name: &str) -> anyhow::Result<&'a Reply> {
    let is_name = |own: &Reply| match own {
        Reply::Bulk(own) | Reply::Status(own) => own == name,
        own => matches!(own, Reply::Simple(own) if *own == name),
    };
    let value = match reply {
        Reply::Map(pairs) => pairs.iter().find(|(own, _)| is_name(own)).map(|(_, value)| value),
        _ => parse_array(reply)?.as_chunks::<2>().0.iter().find(|[own, _]| is_name(own)).map(|[_, value]| value),
    };
    value.ok_or_else(|| Unusable::new(MALFORMED_REPLY_ERROR).into())
}

/// Parses a number from an argument or a reply.
pub fn parse_number<T: std::str::FromStr>(text: &[u8]) -> Option<T> {
    str::from_utf8(text).ok()?.parse().ok()
}
