//! Converts between replies and Lua values, by the rules of Redis.

use bytes::Bytes;
use dstore_lua::End;
use dstore_lua::{Argument, Slot};
use dstore_rdb::ScoreText;
use dstore_resp::Reply;
use mlua::{Lua, Table, Value};

use crate::natives::{truncated, until_zero};
use crate::refusal::Refusal;
use crate::state::{State, end};

/// Maximum nesting of a reply. As in Redis, deeper values are cut off.
const DEPTH_MAX: usize = 100;

/// The work of [`general`].
pub(crate) fn general_ns(number: f64) -> u64 {
    if number.fract() == 0.0 && number.abs() < 1e14 { 30 } else { 400 }
}

/// Formats a number like C's `%.*g`.
pub(crate) fn general(number: f64, precision: usize) -> String {
    if !number.is_finite() {
        return if number.is_nan() {
            "nan"
        } else if number > 0.0 {
            "inf"
        } else {
            "-inf"
        }
        .to_string();
    }
    if number == 0.0 {
        return if number.is_sign_negative() { "-0" } else { "0" }.to_string();
    }
    let precision = precision.max(1);
    if precision >= 14 && number.fract() == 0.0 && number.abs() < 1e14 {
        return (number as i64).to_string();
    }
    let scientific = format!("{number:.*e}", precision - 1);
    let (digits, exponent) = scientific.split_once('e').expect("that is its form");
    let exponent: i32 = exponent.parse().expect("an exponent is a number");
    let trim = |text: &str| {
        if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.').to_string() } else { text.to_string() }
    };
    if exponent < -4 || exponent >= precision as i32 {
        let sign = if exponent < 0 { '-' } else { '+' };
        return format!("{}e{sign}{:02}", trim(digits), exponent.abs());
    }
    trim(&format!("{number:.*}", (precision as i32 - 1 - exponent).max(0) as usize))
}

/// An error as scripts see it: a table.
pub(crate) fn error_table(lua: &Lua, text: &[u8]) -> mlua::Result<Table> {
    let table = lua.create_table()?;
    table.raw_set("err", lua.create_string(text)?)?;
    Ok(table)
}

/// The error text that `redis.error_reply` produces: it starts with an error code.
pub(crate) fn error_text(text: &[u8]) -> Vec<u8> {
    let text = until_zero(text.strip_prefix(b"-").unwrap_or(text));
    let space = text.iter().position(|byte| *byte == b' ');
    let (code, mut message) = space.map_or((&b"ERR "[..], text), |at| text.split_at(at + 1));
    while let [b'\r' | b'\n', rest @ ..] | [rest @ .., b'\r' | b'\n'] = message {
        message = rest;
    }
    [code, message].concat()
}

/// A faster [`to_lua`] for common replies. For others the slot stays empty.
pub(crate) fn fill(slot: Slot<'_>, reply: &Reply, resp3: bool) {
    match reply {
        Reply::Integer(number) => slot.number(*number as f64),
        Reply::Bulk(text) => slot.text(text),
        Reply::Simple(text) => slot.status(text.as_bytes()),
        _ if resp3 => {}
        Reply::Null | Reply::NullArray => slot.boolean(false),
        Reply::Double(number) => slot.text(&ScoreText::new(*number)),
        Reply::Array(items) | Reply::Set(items) => slot.list(items.len(), |at, slot| fill(slot, &items[at], resp3)),
        Reply::Map(pairs) | Reply::Pairs(pairs) => slot.list(2 * pairs.len(), |at, slot| {
            let (key, value) = &pairs[at / 2];
            fill(slot, [key, value][at % 2], resp3);
        }),
        _ => {}
    }
}

/// Converts a command's reply to a Lua value, for the protocol version that the script selected.
pub(crate) fn to_lua(lua: &Lua, reply: Reply, resp3: bool) -> mlua::Result<Value> {
    let string = |bytes: &[u8]| lua.create_string(bytes).map(Value::String);
    let field = |name: &str, value: Value| {
        let table = lua.create_table()?;
        table.raw_set(name, value)?;
        Ok::<_, mlua::Error>(Value::Table(table))
    };
    Ok(match reply {
        Reply::Simple(text) => field("ok", string(text.as_bytes())?)?,
        Reply::Status(text) => field("ok", string(&text)?)?,
        Reply::Error(text) => Value::Table(error_table(lua, &text)?),
        Reply::Integer(number) => Value::Number(number as f64),
        Reply::Bulk(bytes) => string(&bytes)?,
        Reply::Null | Reply::NullArray if resp3 => Value::Nil,
        Reply::Null | Reply::NullArray => Value::Boolean(false),
        Reply::Double(number) if resp3 => field("double", Value::Number(number))?,
        Reply::Decimal(text) if resp3 => {
            let number = std::str::from_utf8(&text).ok().and_then(|text| text.parse().ok()).unwrap_or(f64::NAN);
            field("double", Value::Number(number))?
        }
        Reply::Double(number) => string(&ScoreText::new(number))?,
        Reply::BigNumber(text) if resp3 => field("big_number", string(&text)?)?,
        Reply::Decimal(text) | Reply::BigNumber(text) | Reply::Encoded(text) => string(&text)?,
        Reply::Boolean(is) if resp3 => Value::Boolean(is),
        Reply::Boolean(is) => Value::Number(f64::from(u8::from(is))),
        Reply::Array(items) | Reply::Push(items) => Value::Table(array(lua, items, resp3)?),
        Reply::Set(items) if resp3 => {
            let set = lua.create_table()?;
            for item in items {
                set.raw_set(to_lua(lua, item, resp3)?, true)?;
            }
            field("set", Value::Table(set))?
        }
        Reply::Set(items) => Value::Table(array(lua, items, resp3)?),
        Reply::Map(pairs) | Reply::Named(pairs) if resp3 => {
            let map = lua.create_table()?;
            for (key, value) in pairs {
                map.raw_set(to_lua(lua, key, resp3)?, to_lua(lua, value, resp3)?)?;
            }
            field("map", Value::Table(map))?
        }
        Reply::Pairs(pairs) if resp3 => Value::Table(array(lua, in_twos(pairs), resp3)?),
        Reply::Named(pairs) => Value::Table(array(lua, in_twos(pairs), resp3)?),
        Reply::Map(pairs) | Reply::Pairs(pairs) => {
            let flat = pairs.into_iter().flat_map(|(key, value)| [key, value]).collect();
            Value::Table(array(lua, flat, resp3)?)
        }
        Reply::Text(ref text) | Reply::Markdown(ref text) if resp3 => {
            let format = if matches!(reply, Reply::Text(_)) { "txt" } else { "mkd" };
            let table = lua.create_table()?;
            table.raw_set("format", format)?;
            table.raw_set("string", lua.create_string(text)?)?;
            field("verbatim_string", Value::Table(table))?
        }
        Reply::Text(text) | Reply::Markdown(text) => string(&text)?,
        Reply::Parts(pieces) | Reply::Pieces(pieces) => string(&pieces.concat())?,
    })
}

/// Converts each pair to an array.
fn in_twos(pairs: Vec<(Reply, Reply)>) -> Vec<Reply> {
    pairs.into_iter().map(|(key, value)| Reply::Array(vec![key, value])).collect()
}

fn array(lua: &Lua, items: Vec<Reply>, resp3: bool) -> mlua::Result<Table> {
    let table = lua.create_table_with_capacity(items.len(), 0)?;
    for (at, item) in items.into_iter().enumerate() {
        table.raw_set(at + 1, to_lua(lua, item, resp3)?)?;
    }
    Ok(table)
}

/// Replaces CR and LF, which would end a status or error line early.
fn line(bytes: &[u8]) -> Bytes {
    bytes.iter().map(|byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { *byte }).collect::<Vec<u8>>().into()
}

/// Converts the result of a script to a reply for the client.
///
/// A small table that contains another one many times, which in turn does the same, would make an endless reply; hence the limits.
pub(crate) struct Answer<'a> {
    state: &'a State,
    bytes_left: usize,
}

/// Estimated time to convert one value, in nanoseconds.
const VALUE_NS: u64 = 100;

impl<'a> Answer<'a> {
    pub(crate) fn new(state: &'a State) -> Answer<'a> {
        Answer { state, bytes_left: state.bytes_max }
    }

    fn take(&mut self, bytes: usize) -> Result<(), Refusal> {
        self.bytes_left = self.bytes_left.checked_sub(bytes).ok_or_else(|| end(End::OutOfMemory))?;
        Ok(())
    }

    fn text(&mut self, text: &[u8]) -> Result<Bytes, Refusal> {
        self.take(text.len())?;
        self.state.spend(text.len() as u64 / 4)?;
        Ok(Bytes::copy_from_slice(text))
    }

    /// Reads a field without using metatables.
    fn field(&mut self, table: &Table, name: &str) -> Result<Option<Bytes>, Refusal> {
        match table.raw_get::<Value>(name)? {
            Value::String(text) => Ok(Some(self.text(&text.as_bytes())?)),
            _ => Ok(None),
        }
    }

    /// Converts a string, a number or `nil`.
    pub(crate) fn plain(&mut self, value: Argument<'_>) -> Result<Reply, Refusal> {
        Ok(match value {
            Argument::Text(text) => Reply::Bulk(self.text(text)?),
            Argument::Number(number) => Reply::Integer(truncated(number)),
            Argument::Nil | Argument::Other => Reply::Null,
        })
    }

    /// Converts `{ok = text}`.
    pub(crate) fn status(&mut self, text: &[u8]) -> Result<Reply, Refusal> {
        Ok(Reply::Status(line(&self.text(text)?)))
    }

    /// Converts a value at this nesting depth.
    pub(crate) fn value(&mut self, value: &Value, depth: usize) -> Result<Reply, Refusal> {
        if depth > DEPTH_MAX {
            return Ok(Reply::error("ERR reached lua stack limit"));
        }
        self.take(size_of::<Reply>())?;
        self.state.spend(VALUE_NS)?;
        let resp3 = self.state.resp3.get();
        Ok(match value {
            Value::String(text) => Reply::Bulk(self.text(&text.as_bytes())?),
            Value::Integer(number) => Reply::Integer(*number),
            Value::Number(number) => Reply::Integer(truncated(*number)),
            Value::Boolean(is) if resp3 => Reply::Boolean(*is),
            Value::Boolean(true) => Reply::Integer(1),
            Value::Table(table) => self.table(table, depth)?,
            _ => Reply::Null,
        })
    }

    fn table(&mut self, table: &Table, depth: usize) -> Result<Reply, Refusal> {
        if let Some(text) = self.field(table, "err")? {
            return Ok(Reply::Error(line(&text)));
        }
        if let Some(text) = self.field(table, "ok")? {
            return Ok(Reply::Status(line(&text)));
        }
        match table.raw_get::<Value>("double")? {
            Value::Number(number) => return Ok(Reply::Double(number)),
            Value::Integer(number) => return Ok(Reply::Double(number as f64)),
            _ => {}
        }
        if let Value::Table(map) = table.raw_get::<Value>("map")? {
            let pairs = map.pairs::<Value, Value>().map(|pair| {
                let (key, value) = pair?;
                Ok((self.value(&key, depth + 1)?, self.value(&value, depth + 1)?))
            });
            return Ok(Reply::Map(pairs.collect::<Result<_, Refusal>>()?));
        }
        if let Value::Table(set) = table.raw_get::<Value>("set")? {
            let members = set.pairs::<Value, Value>().map(|pair| self.value(&pair?.0, depth + 1));
            return Ok(Reply::Set(members.collect::<Result<_, Refusal>>()?));
        }
        if let Some(digits) = self.field(table, "big_number")? {
            return Ok(Reply::BigNumber(line(&digits)));
        }
        if let Value::Table(verbatim) = table.raw_get::<Value>("verbatim_string")?
            && let (Some(text), Some(format)) = (self.field(&verbatim, "string")?, self.field(&verbatim, "format")?)
        {
            return Ok(if &format[..] == b"mkd" { Reply::Markdown(text) } else { Reply::Text(text) });
        }
        let mut items = Vec::new();
        loop {
            match table.raw_get::<Value>(items.len() + 1)? {
                Value::Nil => return Ok(Reply::Array(items)),
                value => items.push(self.value(&value, depth + 1)?),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::general;

    #[test]
    fn numbers_are_printed_as_c_does() {
        for (number, precision, text) in [
            (1.5, 17, "1.5"),
            (0.1, 17, "0.10000000000000001"),
            (0.1, 14, "0.1"),
            (1e15, 14, "1e+15"),
            (9_007_199_254_740_992.0, 14, "9.007199254741e+15"),
            (100.0, 14, "100"),
            (99_999_999_999_999.5, 14, "1e+14"),
            (0.000_01, 14, "1e-05"),
            (0.000_123, 14, "0.000123"),
            (-2.0, 14, "-2"),
            (1e100, 17, "1e+100"),
        ] {
            assert_eq!(general(number, precision), text, "{number} with {precision} digits");
        }
    }
}
