//! `cjson`: its output, errors and limits match the library of the same name in Redis.

use mlua::{Lua, MultiValue, Table, Value};

use crate::json_config::JsonConfig;
use crate::natives::{Answer, Natives, number, one, text};
use crate::refusal::Refusal;
use crate::reply::{general, general_ns};
use crate::state::State;

/// Maximum nesting, whatever a script sets: each level uses native stack.
const DEPTH_MAX: u32 = 1000;

struct Encoder<'a> {
    config: JsonConfig,
    state: &'a State,
    out: Vec<u8>,
}

fn cannot(value: &Value, why: &str) -> Refusal {
    let kind = match value {
        Value::LightUserData(_) => "userdata",
        value => value.type_name(),
    };
    let kind = if kind == "integer" { "number" } else { kind };
    Refusal::Text(format!("Cannot serialise {kind}: {why}"))
}

impl Encoder<'_> {
    fn value(&mut self, value: &Value, depth: u32) -> Result<(), Refusal> {
        match value {
            Value::String(text) => self.string(&text.as_bytes())?,
            Value::Integer(_) | Value::Number(_) => self.number(value)?,
            Value::Boolean(is) => self.out.extend_from_slice(if *is { b"true" } else { b"false" }),
            Value::Nil => self.out.extend_from_slice(b"null"),
            Value::LightUserData(pointer) if pointer.0.is_null() => self.out.extend_from_slice(b"null"),
            Value::Table(table) => self.table(table, depth + 1)?,
            other => return Err(cannot(other, "type not supported")),
        }
        self.state.bounded(self.out.len())
    }

    fn number(&mut self, value: &Value) -> Result<(), Refusal> {
        let number = number(Some(value)).unwrap_or(f64::NAN);
        if !number.is_finite() && !self.config.encode_invalid {
            return Err(cannot(value, "must not be NaN or Inf"));
        }
        self.state.spend(general_ns(number))?;
        self.out.extend_from_slice(general(number, self.config.precision as usize).as_bytes());
        Ok(())
    }

    fn string(&mut self, text: &[u8]) -> Result<(), Refusal> {
        self.state.bounded(self.out.len() + text.len())?;
        self.out.push(b'"');
        // One byte can become six when it is escaped.
        for piece in text.chunks(4096) {
            self.state.spend(piece.len() as u64 * 4)?;
            self.state.bounded(self.out.len())?;
            for &byte in piece {
                self.character(byte);
            }
        }
        self.out.push(b'"');
        Ok(())
    }

    fn character(&mut self, byte: u8) {
        const DIGITS: &[u8; 16] = b"0123456789abcdef";
        let escaped = match byte {
            b'"' | b'\\' | b'/' => byte,
            0x08 => b'b',
            b'\t' => b't',
            b'\n' => b'n',
            0x0c => b'f',
            b'\r' => b'r',
            0..0x20 | 0x7f => {
                let digit = |bits: u8| DIGITS[usize::from(bits & 15)];
                return self.out.extend_from_slice(&[b'\\', b'u', b'0', b'0', digit(byte >> 4), digit(byte)]);
            }
            _ => return self.out.push(byte),
        };
        self.out.extend_from_slice(&[b'\\', escaped]);
    }

    fn table(&mut self, table: &Table, depth: u32) -> Result<(), Refusal> {
        if depth > self.config.encode_depth_max.min(DEPTH_MAX) {
            return Err(Refusal::Text(format!("Cannot serialise, excessive nesting ({depth})")));
        }
        match self.array_len(table)? {
            Some(len) if len > 0 => {
                for at in 1..=len {
                    self.state.spend(50)?;
                    self.out.push(if at == 1 { b'[' } else { b',' });
                    self.value(&table.raw_get(at)?, depth)?;
                }
                self.out.push(b']');
            }
            _ => self.object(table, depth)?,
        }
        Ok(())
    }

    fn object(&mut self, table: &Table, depth: u32) -> Result<(), Refusal> {
        self.out.push(b'{');
        let mut is_first = true;
        for pair in table.pairs::<Value, Value>() {
            self.state.spend(100)?;
            let (key, value) = pair?;
            if !std::mem::take(&mut is_first) {
                self.out.push(b',');
            }
            match &key {
                Value::String(text) => self.string(&text.as_bytes())?,
                Value::Integer(_) | Value::Number(_) => {
                    self.out.push(b'"');
                    self.number(&key)?;
                    self.out.push(b'"');
                }
                other => return Err(cannot(other, "table key must be a number or string")),
            }
            self.out.push(b':');
            self.value(&value, depth)?;
        }
        self.out.push(b'}');
        Ok(())
    }

    /// The length of a table if it is an array. Gaps are allowed if there are not too many.
    fn array_len(&self, table: &Table) -> Result<Option<u64>, Refusal> {
        let (mut longest, mut items) = (0u64, 0u64);
        for pair in table.pairs::<Value, Value>() {
            self.state.spend(50)?;
            let key = match pair?.0 {
                Value::Integer(key) if key >= 1 => key as u64,
                _ => return Ok(None),
            };
            longest = longest.max(key);
            items += 1;
        }
        let JsonConfig { sparse_convert, sparse_ratio, sparse_safe, .. } = self.config;
        let is_sparse = sparse_ratio > 0
            && longest > items.saturating_mul(u64::from(sparse_ratio))
            && longest > u64::from(sparse_safe);
        match is_sparse {
            true if sparse_convert => Ok(None),
            true => Err("Cannot serialise table: excessively sparse array".into()),
            false => Ok(Some(longest)),
        }
    }
}

/// A JSON token, with its value if it has one.
#[derive(Debug, PartialEq)]
enum Token {
    ObjectBegin,
    ObjectEnd,
    ArrayBegin,
    ArrayEnd,
    String(Vec<u8>),
    Number(f64),
    Boolean(bool),
    Null,
    Colon,
    Comma,
    End,
    Wrong(&'static str),
}

impl Token {
    fn name(&self) -> &'static str {
        match self {
            Token::ObjectBegin => "T_OBJ_BEGIN",
            Token::ObjectEnd => "T_OBJ_END",
            Token::ArrayBegin => "T_ARR_BEGIN",
            Token::ArrayEnd => "T_ARR_END",
            Token::String(_) => "T_STRING",
            Token::Number(_) => "T_NUMBER",
            Token::Boolean(_) => "T_BOOLEAN",
            Token::Null => "T_NULL",
            Token::Colon => "T_COLON",
            Token::Comma => "T_COMMA",
            Token::End => "T_END",
            Token::Wrong(why) => why,
        }
    }
}

struct Decoder<'a> {
    lua: &'a Lua,
    state: &'a State,
    text: &'a [u8],
    at: usize,
    config: JsonConfig,
}

/// The longest prefix that C's `strtod` accepts as a number, and its value.
fn c_number(text: &[u8]) -> Option<(f64, usize)> {
    let sign = usize::from(matches!(text.first(), Some(b'-' | b'+')));
    let negate = |value: f64| if text[0] == b'-' { -value } else { value };
    let rest = &text[sign..];
    let begins = |word: &[u8]| rest.len() >= word.len() && rest[..word.len()].eq_ignore_ascii_case(word);
    for (word, value) in [(&b"infinity"[..], f64::INFINITY), (b"inf", f64::INFINITY), (b"nan", f64::NAN)] {
        if begins(word) {
            return Some((negate(value), sign + word.len()));
        }
    }
    if begins(b"0x") {
        let digits = rest[2..].iter().take_while(|byte| byte.is_ascii_hexdigit()).count();
        let value = rest[2..2 + digits]
            .iter()
            .fold(0.0, |value, byte| value * 16.0 + f64::from(char::from(*byte).to_digit(16).unwrap_or(0)));
        return (digits > 0).then(|| (negate(value), sign + 2 + digits));
    }
    let digits = |from: usize| rest[from..].iter().take_while(|byte| byte.is_ascii_digit()).count();
    let mut end = digits(0);
    let mut all = end;
    if rest.get(end) == Some(&b'.') {
        let fraction = digits(end + 1);
        all += fraction;
        end += 1 + fraction;
    }
    if all == 0 {
        return None;
    }
    if matches!(rest.get(end), Some(b'e' | b'E')) {
        let signed = end + 1 + usize::from(matches!(rest.get(end + 1), Some(b'-' | b'+')));
        let exponent = if signed <= rest.len() { digits(signed) } else { 0 };
        if exponent > 0 {
            end = signed + exponent;
        }
    }
    let value = std::str::from_utf8(&text[..sign + end]).ok()?.parse().ok()?;
    Some((value, sign + end))
}

impl Decoder<'_> {
    /// The next token and its position.
    fn next(&mut self) -> (Token, usize) {
        while self.text.get(self.at).is_some_and(|byte| matches!(byte, b' ' | b'\t' | b'\n' | b'\r')) {
            self.at += 1;
        }
        let start = self.at;
        let Some(&byte) = self.text.get(start) else { return (Token::End, start) };
        let single = match byte {
            b'{' => Some(Token::ObjectBegin),
            b'}' => Some(Token::ObjectEnd),
            b'[' => Some(Token::ArrayBegin),
            b']' => Some(Token::ArrayEnd),
            b',' => Some(Token::Comma),
            b':' => Some(Token::Colon),
            _ => None,
        };
        if let Some(token) = single {
            self.at += 1;
            return (token, start);
        }
        let rest = &self.text[start..];
        for (word, token) in
            [(&b"true"[..], Token::Boolean(true)), (b"false", Token::Boolean(false)), (b"null", Token::Null)]
        {
            if rest.starts_with(word) {
                self.at += word.len();
                return (token, start);
            }
        }
        if byte == b'"' {
            return self.string();
        }
        let may_be_number = byte.is_ascii_digit() || matches!(byte, b'-' | b'+' | b'i' | b'I' | b'n' | b'N');
        match c_number(rest).filter(|_| may_be_number) {
            Some((value, len)) if self.config.decode_invalid || is_json_number(&rest[..len]) => {
                self.at += len;
                (Token::Number(value), start)
            }
            Some(_) => (Token::Wrong("invalid number"), start),
            None => (Token::Wrong("invalid token"), start),
        }
    }

    fn string(&mut self) -> (Token, usize) {
        let start = self.at;
        let mut out = Vec::new();
        let mut at = start + 1;
        loop {
            match self.text.get(at) {
                None => return (Token::Wrong("unexpected end of string"), at),
                Some(b'"') => break,
                Some(b'\\') => match self.text.get(at + 1) {
                    Some(b'u') => match unicode(&self.text[at..]) {
                        Some((character, len)) => {
                            out.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
                            at += len;
                        }
                        None => return (Token::Wrong("invalid unicode escape code"), at),
                    },
                    Some(escaped) => {
                        out.push(match escaped {
                            b'b' => 0x08,
                            b't' => b'\t',
                            b'n' => b'\n',
                            b'f' => 0x0c,
                            b'r' => b'\r',
                            b'"' | b'\\' | b'/' => *escaped,
                            _ => return (Token::Wrong("invalid escape code"), at),
                        });
                        at += 2;
                    }
                    None => return (Token::Wrong("invalid escape code"), at),
                },
                Some(byte) => {
                    out.push(*byte);
                    at += 1;
                }
            }
        }
        self.at = at + 1;
        (Token::String(out), start)
    }

    fn wanted(what: &str, (token, at): &(Token, usize)) -> Refusal {
        Refusal::Text(format!("Expected {what} but found {} at character {}", token.name(), at + 1))
    }

    fn value(&mut self, token: (Token, usize), depth: u32) -> Result<Value, Refusal> {
        self.state.spend(50)?;
        if matches!(token.0, Token::ObjectBegin | Token::ArrayBegin)
            && depth + 1 > self.config.decode_depth_max.min(DEPTH_MAX)
        {
            let (depth, at) = (depth + 1, self.at);
            return Err(Refusal::Text(format!("Found too many nested data structures ({depth}) at character {at}")));
        }
        Ok(match token.0 {
            Token::String(text) => Value::String(self.lua.create_string(text)?),
            Token::Number(number) => Value::Number(number),
            Token::Boolean(is) => Value::Boolean(is),
            Token::Null => Value::NULL,
            Token::ObjectBegin => Value::Table(self.object(depth + 1)?),
            Token::ArrayBegin => Value::Table(self.array(depth + 1)?),
            _ => return Err(Decoder::wanted("value", &token)),
        })
    }

    fn object(&mut self, depth: u32) -> Result<Table, Refusal> {
        let table = self.lua.create_table()?;
        let mut token = self.next();
        if token.0 == Token::ObjectEnd {
            return Ok(table);
        }
        loop {
            let (Token::String(key), _) = &token else { return Err(Decoder::wanted("object key string", &token)) };
            let key = self.lua.create_string(key)?;
            let colon = self.next();
            if colon.0 != Token::Colon {
                return Err(Decoder::wanted("colon", &colon));
            }
            let next = self.next();
            table.raw_set(key, self.value(next, depth)?)?;
            let next = self.next();
            match next.0 {
                Token::ObjectEnd => return Ok(table),
                Token::Comma => token = self.next(),
                _ => return Err(Decoder::wanted("comma or object end", &next)),
            }
        }
    }

    fn array(&mut self, depth: u32) -> Result<Table, Refusal> {
        let table = self.lua.create_table()?;
        let mut token = self.next();
        if token.0 == Token::ArrayEnd {
            return Ok(table);
        }
        for at in 1.. {
            table.raw_set(at, self.value(token, depth)?)?;
            let next = self.next();
            match next.0 {
                Token::ArrayEnd => break,
                Token::Comma => token = self.next(),
                _ => return Err(Decoder::wanted("comma or array end", &next)),
            }
        }
        Ok(table)
    }
}

/// Whether this is a valid number in standard JSON.
fn is_json_number(text: &[u8]) -> bool {
    let text = text.strip_prefix(b"-").unwrap_or(text);
    match text {
        [b'0', b'0'..=b'9' | b'x' | b'X', ..] => false,
        [first, ..] => first.is_ascii_digit(),
        [] => false,
    }
}

/// Decodes `\u` and four digits (twice for a surrogate pair). Returns the character and the number of bytes read.
fn unicode(text: &[u8]) -> Option<(char, usize)> {
    let unit = |at: usize| {
        let digits = text.get(at..at + 6)?.strip_prefix(b"\\u")?;
        let is_hex = digits.iter().all(u8::is_ascii_hexdigit);
        is_hex.then(|| u32::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok())?
    };
    let first = unit(0)?;
    if !(0xd800..0xdc00).contains(&first) {
        return Some((char::from_u32(first)?, 6));
    }
    let second = unit(6).filter(|second| (0xdc00..0xe000).contains(second))?;
    Some((char::from_u32(0x10000 + ((first - 0xd800) << 10) + (second - 0xdc00))?, 12))
}

fn encode(lua: &Lua, state: &State, args: &[Value]) -> Answer {
    let [value] = args else { return Err(Refusal::argument(1, "encode", "expected 1 argument")) };
    let mut encoder = Encoder { config: state.json.get(), state, out: Vec::new() };
    encoder.value(value, 0)?;
    Ok(one(state.string(lua, &encoder.out)?))
}

fn decode(lua: &Lua, state: &State, args: &[Value]) -> Answer {
    let [value] = args else { return Err(Refusal::argument(1, "decode", "expected 1 argument")) };
    let text = text(lua, Some(value), 1, "decode")?;
    let text = &text.as_bytes()[..];
    state.spend(text.len() as u64 * 2)?;
    if matches!(text, [0, _, ..] | [_, 0, ..]) {
        return Err("JSON parser does not support UTF-16 or UTF-32".into());
    }
    let mut decoder = Decoder { lua, state, text, at: 0, config: state.json.get() };
    let first = decoder.next();
    let value = decoder.value(first, 0)?;
    let end = decoder.next();
    if end.0 != Token::End {
        return Err(Decoder::wanted("the end", &end));
    }
    Ok(one(value))
}

/// Reads an integer setting and checks its bounds. Without an argument, the old value stays.
fn setting(args: &[Value], at: usize, old: u32, bounds: (u32, u32), function: &str) -> Result<u32, Refusal> {
    let Some(given) = args.get(at).filter(|value| !value.is_nil()) else { return Ok(old) };
    let (least, most) = bounds;
    let given = number(Some(given)).filter(|given| (f64::from(least)..=f64::from(most)).contains(given));
    given
        .map(|given| given as u32)
        .ok_or_else(|| Refusal::argument(at + 1, function, format!("expected integer between {least} and {most}")))
}

fn switch(args: &[Value], old: bool) -> bool {
    args.first().map_or(old, |value| !matches!(value, Value::Nil | Value::Boolean(false)))
}

const INT_MAX: u32 = i32::MAX as u32;

pub(crate) fn give(natives: &Natives<'_>) -> mlua::Result<()> {
    natives.add("encode", encode)?;
    natives.add("decode", decode)?;
    natives.add("encode_sparse_array", |_, state, args| {
        let mut config = state.json.get();
        config.sparse_convert = switch(args, config.sparse_convert);
        config.sparse_ratio = setting(args, 1, config.sparse_ratio, (0, INT_MAX), "encode_sparse_array")?;
        config.sparse_safe = setting(args, 2, config.sparse_safe, (0, INT_MAX), "encode_sparse_array")?;
        state.json.set(config);
        let values = [f64::from(config.sparse_ratio), f64::from(config.sparse_safe)].map(Value::Number);
        Ok(MultiValue::from_iter([Value::Boolean(config.sparse_convert)].into_iter().chain(values)))
    })?;
    type Number = fn(&mut JsonConfig) -> &mut u32;
    let numbers: [(&str, (u32, u32), Number); 3] = [
        ("encode_max_depth", (1, INT_MAX), |config| &mut config.encode_depth_max),
        ("decode_max_depth", (1, INT_MAX), |config| &mut config.decode_depth_max),
        ("encode_number_precision", (1, 14), |config| &mut config.precision),
    ];
    for (name, bounds, field) in numbers {
        natives.add(name, move |_, state, args| {
            let mut config = state.json.get();
            let field = field(&mut config);
            *field = setting(args, 0, *field, bounds, name)?;
            let value = f64::from(*field);
            state.json.set(config);
            Ok(one(Value::Number(value)))
        })?;
    }
    type Switch = fn(&mut JsonConfig) -> &mut bool;
    let switches: [(&str, Switch); 3] = [
        ("encode_keep_buffer", |config| &mut config.keep_buffer),
        ("encode_invalid_numbers", |config| &mut config.encode_invalid),
        ("decode_invalid_numbers", |config| &mut config.decode_invalid),
    ];
    for (name, field) in switches {
        natives.add(name, move |_, state, args| {
            let mut config = state.json.get();
            let field = field(&mut config);
            *field = switch(args, *field);
            let value = *field;
            state.json.set(config);
            Ok(one(Value::Boolean(value)))
        })?;
    }
    Ok(())
}
