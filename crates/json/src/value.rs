//! [`Value`]: a JSON value in memory.

use crate::number::Number;

/// Most arrays and objects inside each other. Redis parses no more either.
pub const DEPTH_MAX: usize = 127;

/// The members of an object, in their order. The seed of the hash never shows.
pub type Object = indexmap::IndexMap<String, Value, foldhash::fast::RandomState>;

/// The memory of a value besides its text and its children, with the spare room of its parent.
pub(crate) const VALUE_BYTES: usize = 48;
/// The further memory of an object, and of each member's name.
pub(crate) const OBJECT_BYTES: usize = 256;
pub(crate) const NAME_BYTES: usize = 64;

/// A JSON value. `==` ignores the order of members, and tells `1` from `1.0`. `to_string` gives compact text.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum Value {
    /// `null`
    #[default]
    Null,
    /// `true` or `false`
    Bool(bool),
    /// A number.
    Number(Number),
    /// A string.
    String(String),
    /// An array.
    Array(Vec<Value>),
    /// An object.
    Object(Box<Object>),
}

/// The type of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Type {
    /// `null`
    Null,
    /// `true` or `false`
    Bool,
    /// An integer or a float.
    Number,
    /// A string.
    String,
    /// An array.
    Array,
    /// An object.
    Object,
}

impl Type {
    /// Whether it is an array or an object.
    pub fn is_container(self) -> bool {
        matches!(self, Type::Array | Type::Object)
    }
}

impl Value {
    /// The text of a string.
    pub fn as_str(&self) -> Option<&str> {
        if let Value::String(string) = self { Some(string) } else { None }
    }

    /// The nearest float to a number.
    pub fn as_f64(&self) -> Option<f64> {
        if let Value::Number(number) = self { Some(number.as_f64()) } else { None }
    }

    /// The elements of an array.
    pub fn as_array(&self) -> Option<&[Value]> {
        if let Value::Array(elements) = self { Some(elements) } else { None }
    }

    /// The members of an object.
    pub fn as_object(&self) -> Option<&Object> {
        if let Value::Object(members) = self { Some(members) } else { None }
    }

    /// The most arrays and objects inside each other: 0 for a scalar.
    pub fn depth(&self) -> usize {
        match self {
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => 0,
            Value::Array(elements) => 1 + elements.iter().map(Value::depth).max().unwrap_or(0),
            Value::Object(members) => 1 + members.values().map(Value::depth).max().unwrap_or(0),
        }
    }

    /// About the memory that it takes. This is also about the work to copy, compare or print it.
    pub fn memory_bytes(&self) -> usize {
        let of_member = |(name, value): (&String, &Value)| NAME_BYTES + name.len() + value.memory_bytes();
        let inside = match self {
            Value::Null | Value::Bool(_) | Value::Number(_) => 0,
            Value::String(string) => string.len(),
            Value::Array(elements) => elements.iter().map(Value::memory_bytes).sum(),
            Value::Object(members) => OBJECT_BYTES + members.iter().map(of_member).sum::<usize>(),
        };
        VALUE_BYTES + inside
    }

    /// Like `==`, but `1` equals `1.0`.
    pub fn is_equivalent(&self, other: &Value) -> bool {
        match (self, other) {
            (Value::Number(one), Value::Number(other)) => one.compare(*other).is_eq(),
            (Value::Array(one), Value::Array(other)) => {
                one.len() == other.len() && one.iter().zip(other).all(|(one, other)| one.is_equivalent(other))
            }
            (Value::Object(one), Value::Object(other)) => {
                one.len() == other.len()
                    && one.iter().all(|(name, one)| other.get(name).is_some_and(|other| one.is_equivalent(other)))
            }
            _ => self == other,
        }
    }
}
