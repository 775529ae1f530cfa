//! [`Compact`]: from any JSON text to the text that its [`Value`] would print, without the time and memory of that value.

use std::fmt;
use std::ops::Range;

use serde_core::de::{self, DeserializeSeed, MapAccess, SeqAccess, Visitor};

use crate::budget::{Budget, Stopped};
use crate::error::{Error, utf8};
use crate::number::Number;
use crate::precision::Precision;
use crate::print::print_string;
use crate::value::Value;

/// The work of reading and printing a value besides its bytes, of sorting a name, and of rounding a number.
const VALUE_WORK: usize = 40;
const NAME_WORK: usize = 60;
const ROUNDING_WORK: usize = 1_000;
/// The budget is told after this much work.
const PORTION_WORK: usize = 64 << 10;

/// A value as compact text: no spaces, no repeated names, and one spelling for each string and number.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Compact {
    /// The text.
    pub text: Vec<u8>,
    /// See [`Value::depth`].
    pub depth: usize,
}

impl Compact {
    /// Checks and rewrites text. With a `precision`, arrays of nothing but numbers become floats of that precision.
    ///
    /// # Errors
    /// As [`Value::parse`], and if a number is too large for the precision.
    pub fn parse(text: &[u8], precision: Option<Precision>, budget: &dyn Budget) -> Result<Compact, Error> {
        budget.spend(2 * text.len())?;
        budget.hold(text.len())?;
        let mut writer = Writer {
            out: Vec::with_capacity(text.len()),
            names: Vec::new(),
            precision,
            budget,
            unreported_work: 0,
            held_bytes: text.len(),
            is_stopped: false,
        };
        let mut reader = serde_json::Deserializer::from_str(utf8(text)?);
        let depth = (&mut writer).deserialize(&mut reader).and_then(|depth| reader.end().map(|()| depth));
        if writer.is_stopped {
            return Err(Error::Stopped);
        }
        writer.report()?;
        Ok(Compact { text: writer.out, depth: depth.map_err(|error| Error::Invalid(error.to_string()))? })
    }
}

/// Prints each value that it visits, and returns its depth.
struct Writer<'a> {
    out: Vec<u8>,
    /// Where the names of all open objects are in `out`.
    names: Vec<Range<usize>>,
    precision: Option<Precision>,
    budget: &'a dyn Budget,
    unreported_work: usize,
    held_bytes: usize,
    is_stopped: bool,
}

impl Writer<'_> {
    fn spend<E: de::Error>(&mut self, work: usize) -> Result<(), E> {
        self.unreported_work += work;
        if self.unreported_work < PORTION_WORK { Ok(()) } else { self.report().map_err(|_| self.stop()) }
    }

    fn stop<E: de::Error>(&mut self) -> E {
        self.is_stopped = true;
        E::custom(Stopped)
    }

    fn report(&mut self) -> Result<(), Stopped> {
        let grown = (self.out.len() + size_of_val(&self.names[..])).saturating_sub(self.held_bytes);
        self.held_bytes += grown;
        self.budget.hold(grown)?;
        self.budget.spend(std::mem::take(&mut self.unreported_work))
    }

    fn scalar<E>(&mut self, value: &Value) -> Result<usize, E> {
        value.print(&mut self.out);
        Ok(0)
    }

    fn close(&mut self, bracket: u8) {
        self.out.pop_if(|last| *last == b',');
        self.out.push(bracket);
    }

    /// Rounds the numbers from `start` on, each of which is followed by a comma.
    fn round<E: de::Error>(&mut self, start: usize, precision: Precision) -> Result<(), E> {
        let numbers = self.out.split_off(start);
        for number in String::from_utf8_lossy(&numbers).split_terminator(',') {
            self.spend(ROUNDING_WORK)?;
            let rounded = number.parse().ok().and_then(|number| precision.round(number));
            let rounded = rounded.ok_or_else(|| E::custom(format_args!("value out of range for {precision:?}")))?;
            Value::Number(Number::Float(rounded)).print(&mut self.out);
            self.out.push(b',');
        }
        Ok(())
    }

    /// Rewrites the object at `start`, which repeats a name. That is rare enough for a detour through a value.
    fn drop_repeated<E: de::Error>(&mut self, start: usize) -> Result<usize, E> {
        let object = Value::parse(&self.out[start..], self.budget).map_err(|_| self.stop())?;
        self.out.truncate(start);
        object.print(&mut self.out);
        Ok(object.depth())
    }
}

impl<'de> DeserializeSeed<'de> for &mut Writer<'_> {
    type Value = usize;

    fn deserialize<D: de::Deserializer<'de>>(self, reader: D) -> Result<usize, D::Error> {
        self.spend(VALUE_WORK)?;
        reader.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for &mut Writer<'_> {
    type Value = usize;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<usize, E> {
        self.scalar(&Value::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<usize, E> {
        self.scalar(&Value::Bool(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<usize, E> {
        self.scalar(&Value::Number(Number::Integer(value)))
    }

    fn visit_u64<E>(self, value: u64) -> Result<usize, E> {
        self.scalar(&Value::Number(Number::Unsigned(value)))
    }

    fn visit_f64<E>(self, value: f64) -> Result<usize, E> {
        self.scalar(&Value::Number(Number::Float(value)))
    }

    /// A string is borrowed only if it has no escapes, and then it needs none.
    fn visit_borrowed_str<E>(self, value: &str) -> Result<usize, E> {
        self.out.push(b'"');
        self.out.extend_from_slice(value.as_bytes());
        self.out.push(b'"');
        Ok(0)
    }

    fn visit_str<E>(self, value: &str) -> Result<usize, E> {
        print_string(value, &mut self.out);
        Ok(0)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut reader: A) -> Result<usize, A::Error> {
        self.out.push(b'[');
        let (start, mut depth, mut has_only_numbers) = (self.out.len(), 0, true);
        while let Some(below) = reader.next_element_seed(&mut *self)? {
            depth = depth.max(below);
            has_only_numbers &= self.out.last().is_some_and(u8::is_ascii_digit);
            self.out.push(b',');
        }
        if let Some(precision) = self.precision.filter(|_| has_only_numbers) {
            self.round(start, precision)?;
        }
        self.close(b']');
        Ok(depth + 1)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut reader: A) -> Result<usize, A::Error> {
        let (start, first_name, mut depth) = (self.out.len(), self.names.len(), 0);
        self.out.push(b'{');
        while let (name_start, Some(_)) = (self.out.len(), reader.next_key_seed(&mut *self)?) {
            self.spend(NAME_WORK)?;
            self.names.push(name_start..self.out.len());
            self.out.push(b':');
            depth = depth.max(reader.next_value_seed(&mut *self)?);
            self.out.push(b',');
        }
        self.close(b'}');
        let (names, name) = (&mut self.names[first_name..], |at: &Range<usize>| (at.len(), &self.out[at.clone()]));
        names.sort_unstable_by_key(name);
        let repeats = names.windows(2).any(|pair| name(&pair[0]) == name(&pair[1]));
        self.names.truncate(first_name);
        if repeats { self.drop_repeated(start) } else { Ok(depth + 1) }
    }
}
