//! Typed access to RESP replies. An error reply, or a reply of another type, becomes an `Err` and never a panic.

use anyhow::{Context, anyhow, bail};
use bytes::Bytes;
use dstore_resp::Reply;

const UNKNOWN_FORM: &str = "ERR a reply has an unknown form";

/// The error for a reply of the wrong type.
pub fn unexpected(reply: &Reply) -> anyhow::Error {
    match reply {
        Reply::Error(text) => anyhow!("{}", String::from_utf8_lossy(text)),
        _ => anyhow!(UNKNOWN_FORM),
    }
}

/// The value of an integer reply.
pub fn integer(reply: &Reply) -> anyhow::Result<i64> {
    if let Reply::Integer(value) = reply { Ok(*value) } else { Err(unexpected(reply)) }
}

/// The bytes of a bulk string or simple string reply.
pub fn string(reply: &Reply) -> anyhow::Result<Bytes> {
    if let Reply::Bulk(text) | Reply::Status(text) = reply { Ok(text.clone()) } else { Err(unexpected(reply)) }
}

/// The items of an array reply.
pub fn array(reply: &Reply) -> anyhow::Result<&[Reply]> {
    if let Reply::Array(items) = reply { Ok(items) } else { Err(unexpected(reply)) }
}

/// The items of a reply that is an array of strings.
pub fn strings(reply: &Reply) -> anyhow::Result<Vec<Bytes>> {
    array(reply)?.iter().map(string).collect()
}

/// The cursor and the items in a reply to SCAN or its relatives.
pub fn page(reply: &Reply) -> anyhow::Result<(Bytes, Vec<Bytes>)> {
    let [cursor, items] = array(reply)? else { bail!(UNKNOWN_FORM) };
    Ok((string(cursor)?, strings(items)?))
}

/// Finds the value of `name` in a reply that is a flat array of names and values, as from XINFO.
pub fn named<'a>(reply: &'a Reply, name: &str) -> anyhow::Result<&'a Reply> {
    let pair = array(reply)?.chunks_exact(2).find(|pair| matches!(&pair[0], Reply::Bulk(found) if found == name));
    pair.map(|pair| &pair[1]).context(UNKNOWN_FORM)
}
