//! [`Value`]: the dynamically typed operands and results of expressions.

use std::cmp::Ordering;

use bytes::Bytes;
use dstore_json::Value as Json;

use crate::budget::Budget;
use crate::collector::top_k::sortable_bits;
use crate::documents::{Content, Document, SelectedJson};
use crate::error::Error;
use crate::numbers::{format_number, parse_float};
use crate::schema::FieldLocator;
use crate::schema::values::{first_element, format_json_for_reply, load_return_value};

/// A dynamically typed value. `Ord` is the total order for sorting and grouping: null, numbers, texts, lists, maps. The comparison
/// operators of expressions follow different rules.
#[derive(Clone, Debug)]
pub(crate) enum Value {
    Null,
    Number(f64),
    Text(Bytes),
    List(Vec<Value>),
    Map(Vec<(Bytes, Value)>),
    /// A value that expressions compute with, and a different text that replies show. For a JSON path in dialect 3 or later, these are the
    /// first selected value and a serialized array of all of them. For a NUMERIC hash field under `LOAD *`, they are the number and its
    /// original text.
    Printed(Box<Value>, Bytes),
}

impl Value {
    /// Reads the value that `locator` names in a document: a field of a hash, or the first value that a JSON path selects.
    pub(crate) fn from_document_field(
        locator: &FieldLocator,
        document: Document<'_>,
        dialect: u8,
        budget: &dyn Budget,
    ) -> Result<Option<Value>, Error> {
        let selected = match document.content {
            Content::Json(json) if locator.identifier.starts_with(b"$") => locator.selected_json(json),
            Content::Json(_) | Content::Hash(_) => {
                return Ok(load_return_value(locator, document, dialect, budget)?.map(Value::Text));
            }
        };
        let Some(first) = selected.first() else { return Ok(None) };
        let element = if dialect >= 3 { first_element(first, budget)? } else { None };
        let value = match element.as_ref().unwrap_or(first) {
            SelectedJson::Parsed(Json::Bool(truth)) => Value::from(*truth),
            SelectedJson::Parsed(Json::Number(number)) => Value::Number(number.as_f64()),
            other => format_json_for_reply(std::slice::from_ref(other), 1, budget)?.map_or(Value::Null, Value::Text),
        };
        if dialect < 3 {
            return Ok(Some(value));
        }
        Ok(format_json_for_reply(selected, dialect, budget)?.map(|all| Value::Printed(Box::new(value), all)))
    }

    /// Creates a string value by copying `text`. A shared slice would keep more memory alive than [`Value::bytes_len`]
    /// counts.
    pub(crate) fn from_text(text: &[u8]) -> Value {
        Value::Text(Bytes::copy_from_slice(text))
    }

    /// Returns the value to compute with: the inner value of a `Printed`, or else `self`.
    pub(crate) fn underlying_value(&self) -> &Value {
        if let Value::Printed(value, _) = self { value } else { self }
    }

    pub(crate) fn as_text(&self) -> Option<&Bytes> {
        if let Value::Text(text) = self.underlying_value() { Some(text) } else { None }
    }

    /// Converts a number or a numeric string to `f64`. The empty string is 0, as in Redis.
    pub(crate) fn to_number(&self) -> Option<f64> {
        match self {
            Value::Number(number) => Some(*number),
            Value::Text(text) => text_to_number(text),
            Value::Printed(value, _) => value.to_number(),
            Value::Null | Value::List(_) | Value::Map(_) => None,
        }
    }

    /// Converts a number or a text to a string. Any other value gives the empty string.
    pub(super) fn to_text(&self) -> Bytes {
        match self {
            Value::Number(number) => format_number(*number).into(),
            Value::Text(text) => text.clone(),
            Value::Printed(value, _) => value.to_text(),
            Value::Null | Value::List(_) | Value::Map(_) => Bytes::new(),
        }
    }

    pub(crate) fn is_true(&self) -> bool {
        match self {
            Value::Null => false,
            Value::Number(number) => *number != 0.0,
            Value::Text(text) => !text.is_empty(),
            Value::List(items) => !items.is_empty(),
            Value::Map(pairs) => !pairs.is_empty(),
            Value::Printed(value, _) => value.is_true(),
        }
    }

    /// Returns the value's approximate size in memory, in bytes. The size also serves as an upper bound on the CPU cost of copying,
    /// comparing or reading the value once.
    pub(crate) fn bytes_len(&self) -> usize {
        let inside = match self {
            Value::Null | Value::Number(_) => 0,
            Value::Text(text) => size_of::<Bytes>() + text.len(),
            Value::List(items) => items.iter().map(Value::bytes_len).sum(),
            Value::Map(pairs) => {
                pairs.iter().map(|(name, value)| size_of::<Bytes>() + name.len() + value.bytes_len()).sum()
            }
            Value::Printed(value, text) => value.bytes_len() + text.len(),
        };
        size_of::<Value>() + inside
    }

    /// Charges `budget` for the CPU cost of building the value and for the memory that it occupies. Returns the value unchanged.
    pub(crate) fn charge_to_budget(self, budget: &dyn Budget) -> Result<Value, Error> {
        let bytes = self.bytes_len();
        budget.spend(bytes)?;
        budget.hold(bytes)?;
        Ok(self)
    }

    pub(super) fn rank_of_type(&self) -> u8 {
        match self {
            Value::Null => 0,
            Value::Number(_) => 1,
            Value::Text(_) => 2,
            Value::List(_) => 3,
            Value::Map(_) => 4,
            Value::Printed(value, _) => value.rank_of_type(),
        }
    }
}

pub(super) fn text_to_number(text: &[u8]) -> Option<f64> {
    if text.is_empty() {
        Some(0.0)
    } else if text.eq_ignore_ascii_case(b"nan") {
        Some(f64::NAN)
    } else {
        parse_float(text.trim_ascii_start())
    }
}

impl From<bool> for Value {
    fn from(truth: bool) -> Value {
        Value::Number(truth.into())
    }
}

impl From<usize> for Value {
    fn from(count: usize) -> Value {
        Value::Number(count as f64)
    }
}

impl Ord for Value {
    fn cmp(&self, other: &Value) -> Ordering {
        match (self.underlying_value(), other.underlying_value()) {
            (Value::Number(one), Value::Number(other)) => sortable_bits(*one).cmp(&sortable_bits(*other)),
            (Value::Text(one), Value::Text(other)) => one.cmp(other),
            (Value::List(one), Value::List(other)) => one.cmp(other),
            (Value::Map(one), Value::Map(other)) => one.cmp(other),
            (one, other) => one.rank_of_type().cmp(&other.rank_of_type()),
        }
    }
}

impl PartialOrd for Value {
    fn partial_cmp(&self, other: &Value) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Value {
    fn eq(&self, other: &Value) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Value {}
