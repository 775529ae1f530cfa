//! From a [`Value`] to compact text, and from that to indented text.

use std::fmt;

use crate::budget::{Budget, Stopped};
use crate::number::Number;
use crate::value::Value;

impl Value {
    /// Appends compact text, which parses to the same value.
    pub fn print(&self, out: &mut Vec<u8>) {
        match self {
            Value::Null => out.extend_from_slice(b"null"),
            Value::Bool(true) => out.extend_from_slice(b"true"),
            Value::Bool(false) => out.extend_from_slice(b"false"),
            Value::Number(number) => print_number(*number, out),
            Value::String(string) => print_string(string, out),
            Value::Array(elements) => {
                out.push(b'[');
                for (index, element) in elements.iter().enumerate() {
                    out.extend((index > 0).then_some(b','));
                    element.print(out);
                }
                out.push(b']');
            }
            Value::Object(members) => {
                out.push(b'{');
                for (index, (name, value)) in members.iter().enumerate() {
                    out.extend((index > 0).then_some(b','));
                    print_string(name, out);
                    out.push(b':');
                    value.print(out);
                }
                out.push(b'}');
            }
        }
    }

    /// Its compact text.
    pub fn to_text(&self) -> Vec<u8> {
        let mut text = Vec::new();
        self.print(&mut text);
        text
    }
}

impl fmt::Display for Value {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&String::from_utf8_lossy(&self.to_text()))
    }
}

fn print_number(number: Number, out: &mut Vec<u8>) {
    match number {
        Number::Integer(integer) => out.extend_from_slice(itoa::Buffer::new().format(integer).as_bytes()),
        Number::Unsigned(integer) => out.extend_from_slice(itoa::Buffer::new().format(integer).as_bytes()),
        // `serde_json` writes `1e+16` where Redis writes `1e16`.
        Number::Float(float) => out.extend_from_slice(ryu::Buffer::new().format(float).as_bytes()),
    }
}

/// Appends a string with its quotes and escapes.
pub fn print_string(string: &str, out: &mut Vec<u8>) {
    out.reserve(string.len() + 2);
    serde_json::to_writer(out, string).expect("a vector takes every write");
}

/// The options INDENT, NEWLINE and SPACE of JSON.GET. The default is compact.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Format<'a> {
    /// Begins a line, once for each level.
    pub indent: &'a [u8],
    /// Ends a line.
    pub newline: &'a [u8],
    /// Follows the colon of a member.
    pub space: &'a [u8],
}

impl Format<'_> {
    /// Lays out compact text.
    ///
    /// # Errors
    /// If the budget ends.
    pub fn apply(&self, compact: &[u8], budget: &dyn Budget) -> Result<Vec<u8>, Stopped> {
        budget.spend(4 * compact.len())?;
        budget.hold(compact.len())?;
        let mut out = Vec::with_capacity(compact.len());
        let (mut depth, mut previous, mut in_string, mut is_escaped) = (0_usize, 0, false, false);
        for &byte in compact {
            if in_string {
                in_string = is_escaped || byte != b'"';
                is_escaped = !is_escaped && byte == b'\\';
            } else {
                let (has_opened, closes) = (matches!(previous, b'[' | b'{'), matches!(byte, b']' | b'}'));
                depth = (depth + usize::from(has_opened)).saturating_sub(closes.into());
                if has_opened != closes || previous == b',' {
                    repeat(self.newline, 1, &mut out, budget)?;
                    repeat(self.indent, depth, &mut out, budget)?;
                } else if previous == b':' {
                    repeat(self.space, 1, &mut out, budget)?;
                }
                in_string = byte == b'"';
                previous = byte;
            }
            out.push(byte);
        }
        Ok(out)
    }
}

fn repeat(text: &[u8], times: usize, out: &mut Vec<u8>, budget: &dyn Budget) -> Result<(), Stopped> {
    budget.spend((text.len() + 2) * times)?;
    budget.hold(text.len() * times)?;
    for _ in 0..times {
        out.extend_from_slice(text);
    }
    Ok(())
}
