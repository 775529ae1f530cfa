//! `struct`: converts values to bytes and back, using a format such as `>I2s`.

use mlua::{Lua, MultiValue, Value};

use crate::natives::{Answer, Natives, VALUES_MAX, float, number, one, optional, text, truncated, until_zero};
use crate::refusal::Refusal;
use crate::state::State;

/// Maximum size of an integer.
const INTEGER_BYTES_MAX: usize = 32;

/// One item of a format.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Item {
    Signed(usize),
    Unsigned(usize),
    Float,
    Double,
    /// A string that ends with a zero byte.
    Terminated,
    /// This many characters; 0: as many as the preceding integer says, or all of them.
    Characters(usize),
    Padding,
}

/// Parses a format, option by option.
struct Format<'a> {
    rest: &'a [u8],
    is_little: bool,
    align_max: usize,
    function: &'static str,
}

impl Format<'_> {
    fn number(&mut self, default: usize) -> Result<usize, Refusal> {
        let digits = self.rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
        let (number, rest) = self.rest.split_at(digits);
        self.rest = rest;
        if digits == 0 {
            return Ok(default);
        }
        let number = std::str::from_utf8(number).ok().and_then(|digits| digits.parse::<i32>().ok());
        Ok(number.ok_or("integral size overflow")? as usize)
    }

    fn integer_bytes(&mut self, default: usize) -> Result<usize, Refusal> {
        match self.number(default)? {
            len @ 0..=INTEGER_BYTES_MAX => Ok(len),
            len => Err(Refusal::Text(format!("integral size {len} is larger than limit of {INTEGER_BYTES_MAX}"))),
        }
    }

    /// The next item, and the bytes of padding before it at this offset.
    fn next(&mut self, offset: usize) -> Result<Option<(Item, usize)>, Refusal> {
        while let Some((&option, rest)) = self.rest.split_first() {
            self.rest = rest;
            let item = match option {
                b'>' | b'<' => {
                    self.is_little = option == b'<';
                    continue;
                }
                b'=' => {
                    self.is_little = cfg!(target_endian = "little");
                    continue;
                }
                b'!' => {
                    self.align_max = self.number(8)?;
                    if !self.align_max.is_power_of_two() {
                        return Err(format!("alignment {} is not a power of 2", self.align_max).into());
                    }
                    continue;
                }
                b' ' => continue,
                b'b' => Item::Signed(1),
                b'B' => Item::Unsigned(1),
                b'h' => Item::Signed(2),
                b'H' => Item::Unsigned(2),
                b'l' => Item::Signed(8),
                b'L' | b'T' => Item::Unsigned(8),
                b'i' => Item::Signed(self.integer_bytes(4)?),
                b'I' => Item::Unsigned(self.integer_bytes(4)?),
                b'f' => Item::Float,
                b'd' => Item::Double,
                b's' => Item::Terminated,
                b'c' => Item::Characters(self.number(1)?),
                b'x' => Item::Padding,
                other if other.is_ascii_alphanumeric() && self.function == "size" => continue,
                other => {
                    let what = format!("invalid format option '{}'", String::from_utf8_lossy(&[other]));
                    return Err(Refusal::argument(1, self.function, what));
                }
            };
            let size = match item {
                Item::Signed(len) | Item::Unsigned(len) => len,
                Item::Float => 4,
                Item::Double => 8,
                Item::Terminated | Item::Characters(_) | Item::Padding => 1,
            };
            let align = size.min(self.align_max);
            let padding = if align > 1 { (align - (offset & (align - 1))) & (align - 1) } else { 0 };
            return Ok(Some((item, padding)));
        }
        Ok(None)
    }

    fn put(&self, mut bytes: Vec<u8>, out: &mut Vec<u8>) {
        if !self.is_little {
            bytes.reverse();
        }
        out.extend(bytes);
    }
}

fn format<'a>(text: &'a [u8], function: &'static str) -> Format<'a> {
    Format { rest: until_zero(text), is_little: cfg!(target_endian = "little"), align_max: 1, function }
}

/// Encodes an integer in `len` bytes, little-endian.
fn integer(number: f64, len: usize) -> Vec<u8> {
    // As C converts to 64 bits without a sign, on x86-64.
    let half = i64::MAX as f64;
    let number = if number >= half { truncated(number - half) ^ i64::MIN } else { truncated(number) };
    number.to_le_bytes().into_iter().chain(std::iter::repeat(0)).take(len).collect()
}

fn pack(lua: &Lua, state: &State, args: &[Value]) -> Answer {
    let pattern = text(lua, args.first(), 1, "pack")?;
    let pattern = &pattern.as_bytes()[..];
    state.spend(pattern.len() as u64 * 4)?;
    let mut format = format(pattern, "pack");
    let (mut out, mut at) = (Vec::new(), 1);
    while let Some((item, padding)) = format.next(out.len())? {
        state.spend(50)?;
        out.resize(out.len() + padding, 0);
        if item == Item::Padding {
            out.push(0);
            continue;
        }
        let value = Some(args.get(at).unwrap_or(&Value::Nil));
        at += 1;
        let wanted = || float(lua, value, at, "pack");
        match item {
            Item::Signed(len) | Item::Unsigned(len) => format.put(integer(wanted()?, len), &mut out),
            Item::Float => format.put((wanted()? as f32).to_le_bytes().to_vec(), &mut out),
            Item::Double => format.put(wanted()?.to_le_bytes().to_vec(), &mut out),
            Item::Terminated | Item::Characters(_) => {
                let text = text(lua, value, at, "pack")?;
                let text = &text.as_bytes()[..];
                let len = if let Item::Characters(len @ 1..) = item { len } else { text.len() };
                state.bounded(out.len() + text.len())?;
                let text = text.get(..len).ok_or_else(|| Refusal::argument(at + 1, "pack", "string too short"))?;
                state.spend(len as u64 / 4)?;
                out.extend_from_slice(text);
                out.extend((item == Item::Terminated).then_some(0));
            }
            Item::Padding => unreachable!("went on above"),
        }
    }
    Ok(one(state.string(lua, &out)?))
}

/// Decodes a little-endian integer. Bits beyond 64 are ignored.
fn integer_in(bytes: &[u8], is_signed: bool) -> f64 {
    let is_negative = is_signed && bytes.iter().take(8).next_back().is_some_and(|byte| *byte >= 0x80);
    let mut word = [if is_negative { 0xff } else { 0 }; 8];
    let len = bytes.len().min(8);
    word[..len].copy_from_slice(&bytes[..len]);
    if is_negative { i64::from_le_bytes(word) as f64 } else { u64::from_le_bytes(word) as f64 }
}

fn unpack(lua: &Lua, state: &State, args: &[Value]) -> Answer {
    let pattern = text(lua, args.first(), 1, "unpack")?;
    let pattern = &pattern.as_bytes()[..];
    state.spend(pattern.len() as u64 * 4)?;
    let data = text(lua, args.get(1), 2, "unpack")?;
    let data = &data.as_bytes()[..];
    let start = optional(lua, args, 3, "unpack")?.unwrap_or(1);
    if start == 0 {
        return Err(Refusal::argument(3, "unpack", "offset must be 1 or greater"));
    }
    let mut at = start as usize - 1;
    let mut format = format(pattern, "unpack");
    let mut values = MultiValue::new();
    let too_short = || Refusal::argument(2, "unpack", "data string too short");
    if at > data.len() && !format.rest.is_empty() {
        return Err(too_short());
    }
    while let Some((item, padding)) = format.next(at)? {
        state.spend(50)?;
        at = at.saturating_add(padding);
        let here = at;
        let mut take = |len: usize| {
            let taken = at.checked_add(len).and_then(|end| data.get(at..end)).ok_or_else(too_short)?;
            at += len;
            Ok::<_, Refusal>(taken)
        };
        let little = |bytes: &[u8]| little_endian(bytes, format.is_little);
        let value = match item {
            Item::Padding => {
                take(1)?;
                continue;
            }
            Item::Signed(len) | Item::Unsigned(len) => {
                Value::Number(integer_in(&little(take(len)?), matches!(item, Item::Signed(_))))
            }
            Item::Float => Value::Number(f64::from(f32::from_le_bytes(little(take(4)?).try_into().expect("four")))),
            Item::Double => Value::Number(f64::from_le_bytes(little(take(8)?).try_into().expect("eight"))),
            Item::Terminated => {
                let rest = data.get(here..).ok_or_else(too_short)?;
                let len = rest.iter().position(|byte| *byte == 0);
                state.spend(len.unwrap_or(rest.len()) as u64)?;
                let len = len.ok_or("unfinished string in data")?;
                let text = Value::String(lua.create_string(take(len)?)?);
                take(1)?;
                text
            }
            Item::Characters(len) => {
                let len = match (len, values.pop_back()) {
                    (0, last) => number(lua, last.as_ref())
                        .map(|len| truncated(len) as usize)
                        .ok_or_else(|| Refusal::from("format 'c0' needs a previous size"))?,
                    (len, last) => {
                        values.extend(last);
                        len
                    }
                };
                Value::String(lua.create_string(take(len)?)?)
            }
        };
        values.push_back(value);
        if values.len() == VALUES_MAX {
            return Err("too many results to unpack".into());
        }
    }
    values.push_back(Value::Number((at + 1).cast_signed() as f64));
    Ok(values)
}

fn little_endian(bytes: &[u8], is_little: bool) -> Vec<u8> {
    if is_little { bytes.to_vec() } else { bytes.iter().rev().copied().collect() }
}

fn size(lua: &Lua, state: &State, args: &[Value]) -> Answer {
    let pattern = text(lua, args.first(), 1, "size")?;
    let pattern = &pattern.as_bytes()[..];
    state.spend(pattern.len() as u64 * 4)?;
    let mut format = format(pattern, "size");
    let mut total = 0usize;
    while let Some((item, padding)) = format.next(total)? {
        let len = match item {
            Item::Signed(len) | Item::Unsigned(len) | Item::Characters(len @ 1..) => len,
            Item::Float => 4,
            Item::Double => 8,
            Item::Padding => 1,
            Item::Terminated => return Err(Refusal::argument(1, "size", "option 's' has no fixed size")),
            Item::Characters(_) => return Err(Refusal::argument(1, "size", "option 'c0' has no fixed size")),
        };
        total = total.saturating_add(padding).saturating_add(len);
    }
    Ok(one(Value::Number(total as f64)))
}

pub(crate) fn give(natives: &Natives<'_>) -> mlua::Result<()> {
    natives.add("struct_pack", pack)?;
    natives.add("struct_unpack", unpack)?;
    natives.add("struct_size", size)
}
