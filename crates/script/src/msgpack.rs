//! `cmsgpack`: MessagePack, with the same encoding as the library of this name in Redis.

use mlua::{Lua, MultiValue, Table, Value};

use crate::natives::{Answer, Natives, VALUES_MAX, integer, one, optional, text};
use crate::refusal::Refusal;
use crate::state::State;

/// Tables nested deeper than this are written as nil, as in Redis.
const PACK_DEPTH_MAX: usize = 16;

/// Input nested deeper than this is refused: each level uses native stack.
const UNPACK_DEPTH_MAX: usize = 500;

fn pack_value(state: &State, value: &Value, depth: usize, out: &mut Vec<u8>) -> Result<(), Refusal> {
    state.spend(50)?;
    match value {
        Value::String(text) => {
            let text = text.as_bytes();
            state.spend(text.len() as u64 / 8)?;
            state.bounded(out.len() + text.len())?;
            match text.len() {
                len @ 0..32 => out.push(0xa0 | len as u8),
                len @ 32..0x100 => out.extend([0xd9, len as u8]),
                len @ 0x100..0x1_0000 => {
                    out.push(0xda);
                    out.extend((len as u16).to_be_bytes());
                }
                len => {
                    out.push(0xdb);
                    out.extend((len as u32).to_be_bytes());
                }
            }
            out.extend_from_slice(&text);
        }
        Value::Boolean(is) => out.push(if *is { 0xc3 } else { 0xc2 }),
        // The bindings take 2^63 for the largest integer.
        Value::Integer(i64::MAX) => pack_value(state, &Value::Number(i64::MAX as f64), depth, out)?,
        Value::Integer(number) => pack_integer(*number, out),
        Value::Number(number) if *number == 0.0 => out.push(0),
        Value::Number(number) if f64::from(*number as f32) == *number => {
            out.push(0xca);
            out.extend((*number as f32).to_be_bytes());
        }
        Value::Number(number) => {
            out.push(0xcb);
            out.extend(number.to_be_bytes());
        }
        Value::Table(table) if depth < PACK_DEPTH_MAX => pack_table(state, table, depth, out)?,
        _ => out.push(0xc0),
    }
    state.bounded(out.len())
}

fn pack_integer(number: i64, out: &mut Vec<u8>) {
    match number {
        0..=127 => out.push(number as u8),
        128..=0xff => out.extend([0xcc, number as u8]),
        0x100..=0xffff => {
            out.push(0xcd);
            out.extend((number as u16).to_be_bytes());
        }
        0x1_0000..=0xffff_ffff => {
            out.push(0xce);
            out.extend((number as u32).to_be_bytes());
        }
        0x1_0000_0000.. => {
            out.push(0xcf);
            out.extend(number.to_be_bytes());
        }
        -32..0 => out.push(number as i8 as u8),
        -128..-32 => out.extend([0xd0, number as i8 as u8]),
        -0x8000..-128 => {
            out.push(0xd1);
            out.extend((number as i16).to_be_bytes());
        }
        -0x8000_0000..-0x8000 => {
            out.push(0xd2);
            out.extend((number as i32).to_be_bytes());
        }
        _ => {
            out.push(0xd3);
            out.extend(number.to_be_bytes());
        }
    }
}

fn pack_len(len: usize, (small, short, long): (u8, u8, u8), out: &mut Vec<u8>) {
    match len {
        0..16 => out.push(small | len as u8),
        16..0x1_0000 => {
            out.push(short);
            out.extend((len as u16).to_be_bytes());
        }
        _ => {
            out.push(long);
            out.extend((len as u32).to_be_bytes());
        }
    }
}

fn pack_table(state: &State, table: &Table, depth: usize, out: &mut Vec<u8>) -> Result<(), Refusal> {
    let (mut longest, mut items, mut is_array) = (0, 0, true);
    for pair in table.pairs::<Value, Value>() {
        items += 1;
        state.spend(50)?;
        match pair?.0 {
            Value::Integer(key) if key > 0 => longest = longest.max(key as usize),
            _ => is_array = false,
        }
    }
    if is_array && longest == items {
        pack_len(items, (0x90, 0xdc, 0xdd), out);
        for at in 1..=items {
            pack_value(state, &table.raw_get(at)?, depth + 1, out)?;
        }
        return Ok(());
    }
    pack_len(items, (0x80, 0xde, 0xdf), out);
    for pair in table.pairs::<Value, Value>() {
        let (key, value) = pair?;
        pack_value(state, &key, depth + 1, out)?;
        pack_value(state, &value, depth + 1, out)?;
    }
    Ok(())
}

struct Unpacker<'a> {
    lua: &'a Lua,
    state: &'a State,
    rest: &'a [u8],
}

impl Unpacker<'_> {
    fn take(&mut self, len: usize) -> Result<&[u8], Refusal> {
        let (taken, rest) = self.rest.split_at_checked(len).ok_or("Missing bytes in input.")?;
        self.rest = rest;
        Ok(taken)
    }

    /// Reads a big-endian number of `len` bytes.
    fn unsigned(&mut self, len: usize) -> Result<u64, Refusal> {
        Ok(self.take(len)?.iter().fold(0, |number, byte| number << 8 | u64::from(*byte)))
    }

    fn string(&mut self, len: usize) -> Result<Value, Refusal> {
        let lua = self.lua;
        Ok(Value::String(lua.create_string(self.take(len)?)?))
    }

    fn value(&mut self, depth: usize) -> Result<Value, Refusal> {
        self.state.spend(50)?;
        if depth > UNPACK_DEPTH_MAX {
            return Err("Too many nested data structures in input.".into());
        }
        let first = self.take(1)?[0];
        Ok(match first {
            0..=0x7f => Value::Number(f64::from(first)),
            0xe0.. => Value::Number(f64::from(first as i8)),
            0x80..=0x8f => self.map(usize::from(first & 0x0f), depth)?,
            0x90..=0x9f => self.array(usize::from(first & 0x0f), depth)?,
            0xa0..=0xbf => self.string(usize::from(first & 0x1f))?,
            0xc0 => Value::Nil,
            0xc2 => Value::Boolean(false),
            0xc3 => Value::Boolean(true),
            0xca => Value::Number(f64::from(f32::from_bits(self.unsigned(4)? as u32))),
            0xcb => Value::Number(f64::from_bits(self.unsigned(8)?)),
            0xcc..=0xcf => Value::Number(self.unsigned(1 << (first - 0xcc))?.cast_signed() as f64),
            0xd0 => Value::Number(f64::from(self.unsigned(1)? as i8)),
            0xd1 => Value::Number(f64::from(self.unsigned(2)? as i16)),
            0xd2 => Value::Number(f64::from(self.unsigned(4)? as i32)),
            0xd3 => Value::Number(self.unsigned(8)?.cast_signed() as f64),
            0xd9..=0xdb => {
                let len = self.unsigned(1 << (first - 0xd9))? as usize;
                self.string(len)?
            }
            0xdc | 0xdd => {
                let len = self.unsigned(2 << (first - 0xdc))? as usize;
                self.array(len, depth)?
            }
            0xde | 0xdf => {
                let len = self.unsigned(2 << (first - 0xde))? as usize;
                self.map(len, depth)?
            }
            _ => return Err("Bad data format in input.".into()),
        })
    }

    fn array(&mut self, len: usize, depth: usize) -> Result<Value, Refusal> {
        let table = self.lua.create_table()?;
        for at in 1..=len {
            table.raw_set(at, self.value(depth + 1)?)?;
        }
        Ok(Value::Table(table))
    }

    fn map(&mut self, len: usize, depth: usize) -> Result<Value, Refusal> {
        let table = self.lua.create_table()?;
        for _ in 0..len {
            let key = self.value(depth + 1)?;
            let value = self.value(depth + 1)?;
            if key.is_nil() || matches!(key, Value::Number(number) if number.is_nan()) {
                return Err("Bad data format in input.".into());
            }
            table.raw_set(key, value)?;
        }
        Ok(Value::Table(table))
    }
}

/// Unpacks up to `limit` values (or all) starting at `offset`. With a limit, the first result is the offset at which to continue.
fn unpack(lua: &Lua, state: &State, (function, args): (&str, &[Value]), limit: i64, offset: i64) -> Answer {
    let input = text(lua, args.first(), 1, function)?;
    let input = &input.as_bytes()[..];
    let (shown, len) = (offset as i32, input.len());
    if offset < 0 || limit < 0 {
        // Redis names the length as the limit.
        return Err(Refusal::Text(format!("Invalid request to unpack with offset of {shown} and limit of {len}.")));
    }
    let limit = (limit > 0 || offset > 0).then_some(limit as usize);
    let Some(rest) = input.get(offset as usize..) else {
        return Err(Refusal::Text(format!("Start offset {shown} greater than input length {len}.")));
    };
    let mut unpacker = Unpacker { lua, state, rest };
    let mut values = MultiValue::new();
    while !unpacker.rest.is_empty() && limit.is_none_or(|limit| values.len() < limit) {
        if values.len() == VALUES_MAX {
            return Err("too many results to unpack".into());
        }
        values.push_back(unpacker.value(0)?);
    }
    if limit.is_some() {
        let at = input.len() - unpacker.rest.len();
        values.push_front(Value::Number(if unpacker.rest.is_empty() { -1.0 } else { at as f64 }));
    }
    Ok(values)
}

pub(crate) fn give(natives: &Natives<'_>) -> mlua::Result<()> {
    natives.add("msg_pack", |lua, state, args| {
        if args.is_empty() {
            return Err(Refusal::argument(0, "pack", "MessagePack pack needs input."));
        }
        let mut out = Vec::new();
        for value in args {
            pack_value(state, value, 0, &mut out)?;
        }
        Ok(one(state.string(lua, &out)?))
    })?;
    natives.add("msg_unpack", |lua, state, args| unpack(lua, state, ("unpack", args), 0, 0))?;
    natives.add("msg_unpack_one", |lua, state, args| {
        let name = "unpack_one";
        unpack(lua, state, (name, args), 1, optional(lua, args, 2, name)?.unwrap_or(0))
    })?;
    natives.add("msg_unpack_limit", |lua, state, args| {
        let name = "unpack_limit";
        unpack(lua, state, (name, args), integer(lua, args, 2, name)?, optional(lua, args, 3, name)?.unwrap_or(0))
    })
}
