//! JSON values as replies.

use bytes::Bytes;
use dstore_json::{Number, Type, Value};
use dstore_resp::Reply;

use crate::eval::stop::Stop;
use crate::types::json::stored::Found;

/// The memory of an element of a reply, besides its bytes.
pub(super) const REPLY_BYTES: usize = 64;

/// How a value is given in the types of the protocol.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Style {
    /// JSON.RESP: an array or an object is an array that begins with its bracket.
    Brackets,
    /// FORMAT EXPAND: arrays, maps and booleans of RESP3.
    Expanded,
    /// FORMAT EXPAND1: strings, arrays and objects stay text.
    Scalars,
}

pub(super) fn count(count: usize) -> Reply {
    Reply::Integer(count as i64)
}

fn string(string: &str) -> Reply {
    Reply::Bulk(Bytes::copy_from_slice(string.as_bytes()))
}

pub(super) fn number(number: Number) -> Reply {
    match number {
        Number::Integer(integer) => Reply::Integer(integer),
        Number::Unsigned(_) | Number::Float(_) => Reply::Double(number.as_f64()),
    }
}

/// A value in a style, or else as compact text.
pub(super) fn value(Found { item, parts }: Found<'_>, style: Option<Style>) -> Result<Reply, Stop> {
    let is_short = matches!(item.type_of(), Type::Null | Type::Bool | Type::Number);
    let Some(style) = style.filter(|style| *style != Style::Scalars || is_short) else {
        let mut text = Vec::new();
        parts.work.fill(REPLY_BYTES)?;
        item.print(parts, &mut text)?;
        return Ok(Reply::Bulk(text.into()));
    };
    let value = item.value(parts)?;
    parts.work.fill(value.memory_bytes())?;
    Ok(expand(&value, style == Style::Brackets))
}

fn expand(value: &Value, has_brackets: bool) -> Reply {
    match value {
        Value::Null => Reply::Null,
        Value::Bool(flag) if has_brackets => Reply::Simple(if *flag { "true" } else { "false" }),
        Value::Bool(flag) => Reply::Boolean(*flag),
        Value::Number(one) => number(*one),
        Value::String(one) => string(one),
        Value::Array(elements) => {
            let elements = elements.iter().map(|element| expand(element, has_brackets));
            Reply::Array(has_brackets.then_some(Reply::Simple("[")).into_iter().chain(elements).collect())
        }
        Value::Object(members) => {
            let pairs = members.iter().map(|(name, value)| (string(name), expand(value, has_brackets)));
            match has_brackets {
                true => Reply::Array([Reply::Simple("{")].into_iter().chain(pairs.flat_map(<[_; 2]>::from)).collect()),
                false => Reply::Map(pairs.collect()),
            }
        }
    }
}
