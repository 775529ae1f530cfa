//! [`ValueRef`]: a borrowed [`Value`], by which a row's values are compared and hashed without a copy.

use std::cmp::Ordering;
use std::hash::Hasher;

use bytes::Bytes;

use super::value::{Value, text_to_number};
use crate::collector::top_k::sortable_bits;

/// A number or text in a segment's column, or a reference to a [`Value`]. Its methods agree with those of the value that it stands for.
#[derive(Clone, Copy)]
pub(crate) enum ValueRef<'a> {
    Number(f64),
    Text(&'a [u8]),
    Value(&'a Value),
}

impl<'a> ValueRef<'a> {
    pub(crate) const NULL: ValueRef<'static> = ValueRef::Value(&Value::Null);

    #[inline]
    pub(crate) fn to_value(self) -> Value {
        match self {
            ValueRef::Number(number) => Value::Number(number),
            ValueRef::Text(text) => Value::from_text(text),
            ValueRef::Value(value) => value.clone(),
        }
    }

    /// See [`Value::underlying_value`].
    pub(crate) fn underlying_value(self) -> ValueRef<'a> {
        if let ValueRef::Value(value) = self { ValueRef::Value(value.underlying_value()) } else { self }
    }

    #[inline]
    pub(crate) fn as_list(self) -> Option<&'a [Value]> {
        if let ValueRef::Value(Value::List(items)) = self { Some(items) } else { None }
    }

    #[inline]
    pub(crate) fn to_number(self) -> Option<f64> {
        match self {
            ValueRef::Number(number) => Some(number),
            ValueRef::Text(text) => text_to_number(text),
            ValueRef::Value(value) => value.to_number(),
        }
    }

    /// The part of [`Value::bytes_len`] that lies outside the `Value` itself. It bounds the CPU cost of hashing or comparing the value.
    #[inline]
    pub(crate) fn heap_bytes(self) -> usize {
        match self {
            ValueRef::Number(_) => 0,
            ValueRef::Text(text) => size_of::<Bytes>() + text.len(),
            ValueRef::Value(value) => value.bytes_len() - size_of::<Value>(),
        }
    }

    /// Compares in the total order of [`Value`].
    #[inline]
    pub(crate) fn compare(self, other: &Value) -> Ordering {
        match (self, other.underlying_value()) {
            (ValueRef::Number(one), Value::Number(other)) => sortable_bits(one).cmp(&sortable_bits(*other)),
            (ValueRef::Text(one), Value::Text(other)) => one.cmp(&other[..]),
            // Values of different types are ordered by their types alone.
            (ValueRef::Number(_), other) => Value::Number(0.0).cmp(other),
            (ValueRef::Text(_), other) => Value::Text(Bytes::new()).cmp(other),
            (ValueRef::Value(one), other) => one.cmp(other),
        }
    }

    /// Feeds the value to a hasher. Values that compare equal give the same hash.
    #[inline]
    pub(crate) fn hash_into(self, hasher: &mut impl Hasher) {
        match self {
            ValueRef::Number(number) => hasher.write_u64(sortable_bits(number)),
            ValueRef::Text(text) => hasher.write(text),
            ValueRef::Value(value) => hash_value(value, hasher),
        }
    }
}

fn hash_value(value: &Value, hasher: &mut impl Hasher) {
    match value {
        Value::Null => hasher.write_u8(0),
        Value::Number(number) => hasher.write_u64(sortable_bits(*number)),
        Value::Text(text) => hasher.write(text),
        Value::List(items) => {
            hasher.write_usize(items.len());
            for item in items {
                hasher.write_u8(item.rank_of_type());
                hash_value(item, hasher);
            }
        }
        Value::Map(pairs) => {
            hasher.write_usize(pairs.len());
            for (name, value) in pairs {
                hasher.write(name);
                hasher.write_u8(value.rank_of_type());
                hash_value(value, hasher);
            }
        }
        Value::Printed(value, _) => hash_value(value, hasher),
    }
}
