//! `cjson`: its output, errors and limits match the library of the same name in Redis.

use mlua::{Lua, Table, Value};

use crate::json_config::{FUNCTIONS, JsonConfig, Setting, Values};
use crate::natives::{Answer, Natives, integer, kind, one, text, until_zero};
use crate::refusal::Refusal;
use crate::reply::{general, general_ns};
use crate::state::State;

/// Maximum nesting, whatever a script sets: each level uses native stack.
const DEPTH_MAX: u32 = 1000;

/// A table is an array, even without elements, if its metatable has this field.
const ARRAY_MARK: &str = "__is_cjson_array";

struct Encoder<'a> {
    config: JsonConfig,
    state: &'a State,
    out: Vec<u8>,
}

fn cannot(value: &Value, why: &str) -> Refusal {
    Refusal::Text(format!("Cannot serialise {}: {why}", kind(Some(value))))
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
        let number = value.as_number().or(value.as_integer().map(|number| number as f64)).unwrap_or(f64::NAN);
        self.state.spend(general_ns(number))?;
        match self.config.get(Setting::EncodeInvalid) {
            0 if !number.is_finite() => return Err(cannot(value, "must not be NaN or Inf")),
            2 if !number.is_finite() => self.out.extend_from_slice(b"null"),
            _ => self.out.extend_from_slice(general(number, self.config.get(Setting::Precision) as usize).as_bytes()),
        }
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
        if depth > self.config.get(Setting::EncodeDepthMax).min(DEPTH_MAX) {
            return Err(Refusal::Text(format!("Cannot serialise, excessive nesting ({depth})")));
        }
        let is_marked = table.metatable().map_or(Ok(false), |meta| meta.raw_get(ARRAY_MARK))?;
        match if is_marked { Some(table.raw_len() as u64) } else { self.array_len(table)? } {
            Some(0) if is_marked => self.out.extend_from_slice(b"[]"),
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
        let (sparse_ratio, sparse_safe) = (self.config.get(Setting::SparseRatio), self.config.get(Setting::SparseSafe));
        let is_sparse = sparse_ratio > 0
            && longest > items.saturating_mul(u64::from(sparse_ratio))
            && longest > u64::from(sparse_safe);
        match is_sparse {
            true if self.config.is_on(Setting::SparseConvert) => Ok(None),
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
    array_metatable: &'a Table,
}

/// The longest prefix that C's `strtod` accepts as a number, and its value.
fn c_number(lua: &Lua, text: &[u8]) -> Option<(f64, usize)> {
    let sign = usize::from(matches!(text.first(), Some(b'-' | b'+')));
    let negate = |value: f64| if text[0] == b'-' { -value } else { value };
    let rest = &text[sign..];
    let begins = |word: &[u8]| rest.len() >= word.len() && rest[..word.len()].eq_ignore_ascii_case(word);
    for (word, value) in [(&b"infinity"[..], f64::INFINITY), (b"inf", f64::INFINITY), (b"nan", f64::NAN)] {
        if begins(word) {
            return Some((negate(value), sign + word.len()));
        }
    }
    let is_hex = begins(b"0x") && rest.get(2).is_some_and(u8::is_ascii_hexdigit);
    let (start, radix, letter) = if is_hex { (2, 16, b'p') } else { (0, 10, b'e') };
    let digits = |from: usize, radix| rest[from..].iter().take_while(|byte| char::from(**byte).is_digit(radix)).count();
    let mut end = start + digits(start, radix);
    if rest.get(end) == Some(&b'.') {
        end += 1 + digits(end + 1, radix);
    }
    if rest.get(end).is_some_and(|byte| byte.eq_ignore_ascii_case(&letter)) {
        let signed = end + 1 + usize::from(matches!(rest.get(end + 1), Some(b'-' | b'+')));
        if let exponent @ 1.. = digits(signed, 10) {
            end = signed + exponent;
        }
    }
    let text = &text[..sign + end];
    let value = match is_hex {
        true => lua.coerce_number(Value::String(lua.create_string(text).ok()?)).ok()??,
        false => std::str::from_utf8(text).ok()?.parse().ok()?,
    };
    Some((value, text.len()))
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
        let is_lax = self.config.is_on(Setting::DecodeInvalid);
        let is_number = byte.is_ascii_digit() || byte == b'-' || (is_lax && byte == b'+');
        match c_number(self.lua, rest).filter(|_| byte != b'.') {
            Some((value, len)) if is_lax || is_json_number(&rest[..len]) => {
                self.at += len;
                (Token::Number(value), start)
            }
            _ if is_number => (Token::Wrong("invalid number"), start),
            _ => (Token::Wrong("invalid token"), start),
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
            && depth + 1 > self.config.get(Setting::DecodeDepthMax).min(DEPTH_MAX)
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
        if self.config.is_on(Setting::MarksArrays) {
            table.set_metatable(Some(self.array_metatable.clone()))?;
        }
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

fn decode(lua: &Lua, state: &State, args: &[Value], array_metatable: &Table) -> Answer {
    let [value] = args else { return Err(Refusal::argument(1, "decode", "expected 1 argument")) };
    let text = text(lua, Some(value), 1, "decode")?;
    let text = &text.as_bytes()[..];
    state.spend(text.len() as u64 * 2)?;
    if matches!(text, [0, _, ..] | [_, 0, ..]) {
        return Err("JSON parser does not support UTF-16 or UTF-32".into());
    }
    let mut decoder = Decoder { lua, state, text: until_zero(text), at: 0, config: state.json.get(), array_metatable };
    let first = decoder.next();
    let value = decoder.value(first, 0)?;
    let end = decoder.next();
    if end.0 != Token::End {
        return Err(Decoder::wanted("the end", &end));
    }
    Ok(one(value))
}

/// Changes a setting to argument number `at`, unless that is missing or `nil`. Returns the setting's value.
fn configure(
    lua: &Lua,
    state: &State,
    (function, args): (&str, &[Value]),
    at: usize,
    setting: Setting,
) -> Result<Value, Refusal> {
    let value = match (args.get(at - 1), setting.values()) {
        (None | Some(Value::Nil), _) => state.json.get().get(setting),
        (Some(Value::Boolean(is)), Values::Words(_)) => u32::from(*is),
        (given, Values::Words(words)) => {
            let given = text(lua, given, at, function)?.as_bytes();
            let given = String::from_utf8_lossy(until_zero(&given));
            let known = words.iter().position(|word| *word == given);
            known.ok_or_else(|| Refusal::argument(at, function, format!("invalid option '{given}'")))? as u32
        }
        (_, Values::Between(least, most)) => match integer(lua, args, at, function)? as i32 {
            given if (least..=most).contains(&given) => given.cast_unsigned(),
            _ => return Err(Refusal::argument(1, function, format!("expected integer between {least} and {most}"))),
        },
    };
    state.json.set(state.json.get().with(setting, value));
    Ok(match setting.values() {
        Values::Words(_) if value <= 1 => Value::Boolean(value == 1),
        Values::Words(words) => Value::String(lua.create_string(words[value as usize])?),
        Values::Between(..) => Value::Number(value.into()),
    })
}

pub(crate) fn give(natives: &Natives<'_>) -> mlua::Result<()> {
    let array_metatable = natives.lua.create_table_from([(ARRAY_MARK, true)])?;
    natives.table.raw_set("array_metatable", &array_metatable)?;
    natives.add("encode", encode)?;
    natives.add("decode", move |lua, state, args| decode(lua, state, args, &array_metatable))?;
    for (name, settings) in FUNCTIONS {
        natives.add(name, move |lua, state, args| {
            if args.len() > settings.len() {
                return Err(Refusal::argument(settings.len() + 1, name, "found too many arguments"));
            }
            (1..).zip(settings).map(|(at, setting)| configure(lua, state, (name, args), at, *setting)).collect()
        })?;
    }
    natives.add("swap_json_settings", |lua, state, args| {
        let given = args.first().and_then(Value::as_string).map(|text| JsonConfig::from_bytes(&text.as_bytes()));
        Ok(one(state.string(lua, &state.json.replace(given.unwrap_or_default()).to_bytes())?))
    })
}
