//! From text to a [`Value`]. `serde_json` reads the text; its errors are also those of Redis.

use std::cell::Cell;
use std::fmt;

use serde_core::de::{self, DeserializeSeed, MapAccess, SeqAccess, Visitor};

use crate::budget::{Budget, Stopped};
use crate::error::{Error, utf8};
use crate::number::Number;
use crate::value::{NAME_BYTES, OBJECT_BYTES, Object, VALUE_BYTES, Value};

/// The budget is told whenever the value has grown by this much.
const PORTION_BYTES: usize = 64 << 10;

impl Value {
    /// Parses text. Of two members with one name, the first gives the position and the last the value.
    ///
    /// # Errors
    /// If the text is not one JSON value, if it is deeper than [`DEPTH_MAX`](crate::DEPTH_MAX), or if the budget ends.
    pub fn parse(text: &[u8], budget: &dyn Budget) -> Result<Value, Error> {
        budget.spend(text.len())?;
        let builder = Builder { budget, unreported_bytes: Cell::new(0), is_stopped: Cell::new(false) };
        let mut reader = serde_json::Deserializer::from_str(utf8(text)?);
        let parsed = builder.deserialize(&mut reader).and_then(|value| reader.end().map(|()| value));
        if builder.is_stopped.get() {
            return Err(Error::Stopped);
        }
        builder.report()?;
        parsed.map_err(|error| Error::Invalid(error.to_string()))
    }
}

struct Builder<'a> {
    budget: &'a dyn Budget,
    unreported_bytes: Cell<usize>,
    is_stopped: Cell<bool>,
}

impl Builder<'_> {
    fn grow<E: de::Error>(&self, bytes: usize) -> Result<(), E> {
        self.unreported_bytes.update(|before| before + bytes);
        if self.unreported_bytes.get() >= PORTION_BYTES && self.report().is_err() {
            self.is_stopped.set(true);
            return Err(E::custom(Stopped));
        }
        Ok(())
    }

    fn report(&self) -> Result<(), Stopped> {
        let bytes = self.unreported_bytes.take();
        self.budget.spend(bytes)?;
        self.budget.hold(bytes)
    }
}

impl<'de> DeserializeSeed<'de> for &Builder<'_> {
    type Value = Value;

    fn deserialize<D: de::Deserializer<'de>>(self, reader: D) -> Result<Value, D::Error> {
        self.grow(VALUE_BYTES)?;
        reader.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for &Builder<'_> {
    type Value = Value;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(Value::Bool(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(Value::Number(Number::Integer(value)))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(Value::Number(i64::try_from(value).map_or(Number::Unsigned(value), Number::Integer)))
    }

    fn visit_f64<E>(self, value: f64) -> Result<Value, E> {
        Ok(Value::Number(Number::Float(value)))
    }

    fn visit_str<E: de::Error>(self, value: &str) -> Result<Value, E> {
        self.grow(value.len())?;
        Ok(Value::String(value.to_owned()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut reader: A) -> Result<Value, A::Error> {
        let mut elements = Vec::new();
        while let Some(element) = reader.next_element_seed(self)? {
            elements.push(element);
        }
        if elements.len() == 1 {
            // Otherwise `[[[...]]]` takes three times the memory that is counted.
            elements.shrink_to_fit();
        }
        Ok(Value::Array(elements))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut reader: A) -> Result<Value, A::Error> {
        self.grow(OBJECT_BYTES)?;
        let mut members = Box::<Object>::default();
        while let Some(name) = reader.next_key::<String>()? {
            self.grow(NAME_BYTES + name.len())?;
            members.insert(name, reader.next_value_seed(self)?);
        }
        Ok(Value::Object(members))
    }
}
