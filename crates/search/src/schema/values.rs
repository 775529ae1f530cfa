//! Extracts a document's field values for SORTBY, and formats them for replies.

use bytes::Bytes;
use dstore_json::{Number, Type, Value, split};

use crate::budget::{Budget, ScopedBudget};
use crate::documents::{Content, Document, SelectedJson};
use crate::error::Error;
use crate::numbers::{format_number, parse_float};
use crate::schema::{Field, FieldKind, FieldLocator};
use crate::segment::format::{Original, SortValue};
use crate::tokenizer::into_lowercase;

/// A float can hold every integer up to this magnitude.
const EXACT_INTEGER_MAX: u64 = 1 << f64::MANTISSA_DIGITS;

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum OwnedSortValue {
    Number(f64),
    Text(Bytes),
}

impl OwnedSortValue {
    pub(crate) fn as_sort_value(&self) -> SortValue<'_> {
        match self {
            OwnedSortValue::Number(number) => SortValue::Number(*number),
            OwnedSortValue::Text(text) => SortValue::Text(text),
        }
    }
}

/// Formats the value of a hash field or JSON path for RETURN. For JSON, dialects 1 and 2 return the first selected value, or nothing if
/// that value is null. Later dialects return an array of all selected values.
pub(crate) fn load_return_value(
    locator: &FieldLocator,
    document: Document<'_>,
    dialect: u8,
    budget: &dyn Budget,
) -> Result<Option<Bytes>, Error> {
    match document.content {
        Content::Hash(_) => {
            locator.hash_field_value(document, budget)?.map(|value| copy_within_budget(value, budget)).transpose()
        }
        Content::Json(_) if !locator.identifier.starts_with(b"$") => Ok(None),
        Content::Json(json) => format_json_for_reply(locator.selected_json(json), dialect, budget),
    }
}

/// Copies a value, and charges the cost to `budget`. Sharing the bytes instead would keep the value's whole document in memory.
fn copy_within_budget(value: &[u8], budget: &dyn Budget) -> Result<Bytes, Error> {
    budget.spend(30 + value.len() / 4)?;
    Ok(Bytes::copy_from_slice(value))
}

/// Formats the values at a JSON path for a reply. [`load_return_value`] describes how the dialects differ.
pub(crate) fn format_json_for_reply(
    selected: &[SelectedJson],
    dialect: u8,
    budget: &dyn Budget,
) -> Result<Option<Bytes>, Error> {
    let scope = ScopedBudget::new(budget);
    let mut text = Vec::new();
    match selected {
        [] => return Ok(None),
        _ if dialect >= 3 => {
            for value in selected {
                let start = text.len();
                text.push(if start == 0 { b'[' } else { b',' });
                write_json(value, &mut text, budget)?;
                scope.hold(text.len() - start)?;
            }
            text.push(b']');
        }
        [SelectedJson::Parsed(Value::Null), ..] => return Ok(None),
        [SelectedJson::Parsed(Value::String(string)), ..] => {
            return copy_within_budget(string.as_bytes(), budget).map(Some);
        }
        [SelectedJson::Parsed(Value::Bool(truth)), ..] => text.push(b'0' + u8::from(*truth)),
        [SelectedJson::Parsed(Value::Number(number)), ..] => text = format_number(number.as_f64()).into_bytes(),
        [container, ..] => write_json(container, &mut text, budget)?,
    }
    Ok(Some(text.into_boxed_slice().into()))
}

fn write_json(selected: &SelectedJson, out: &mut Vec<u8>, budget: &dyn Budget) -> Result<(), Error> {
    match selected {
        SelectedJson::Parsed(value) => budget.spend(value.memory_bytes()).map(|()| value.print(out)),
        SelectedJson::Compact(text) => budget.spend(30 + text.len()).map(|()| out.extend_from_slice(text)),
    }
}

/// The first element of a selected value, if that is an array with elements.
pub(crate) fn first_element(selected: &SelectedJson, budget: &dyn Budget) -> Result<Option<SelectedJson>, Error> {
    Ok(match selected {
        SelectedJson::Parsed(value) => value.as_array().and_then(<[Value]>::first).cloned().map(SelectedJson::Parsed),
        SelectedJson::Compact(text) if split::type_of(text) != Type::Array => None,
        SelectedJson::Compact(text) => match split::elements(text).next() {
            Some(first) if split::type_of(first).is_container() => Some(SelectedJson::Compact(text.slice_ref(first))),
            Some(first) => Some(SelectedJson::Parsed(Value::parse(first, &ScopedBudget::new(budget))?)),
            None => None,
        },
    })
}

/// Returns the value by which SORTBY orders this document: the field's first value. The value is lowercased if the field is SORTABLE and
/// not UNF.
pub(crate) fn sort_value(
    field: &Field,
    document: Document<'_>,
    budget: &dyn Budget,
) -> Result<Option<OwnedSortValue>, Error> {
    let text = match document.content {
        Content::Hash(_) => field.locator.text(document, budget)?,
        Content::Json(json) => {
            let selected = field.locator.parsed_json_values(json, budget)?;
            let mut values = selected.iter().flat_map(|&value| value.as_array().unwrap_or(std::slice::from_ref(value)));
            match values.find(|value| !matches!(value, Value::Null)) {
                Some(Value::Number(number)) => return Ok(Some(OwnedSortValue::Number(number.as_f64()))),
                Some(Value::Bool(truth)) => Some(if *truth { "true" } else { "false" }.as_bytes()),
                first => first.and_then(Value::as_str).map(str::as_bytes),
            }
        }
    };
    let Some(text) = text else { return Ok(None) };
    budget.spend(30 + text.len())?;
    Ok(match field.kind {
        FieldKind::Numeric => parse_float(text).map(OwnedSortValue::Number),
        _ if field.sortable && !field.unnormalized => Some(OwnedSortValue::Text(into_lowercase(text).into())),
        _ => Some(OwnedSortValue::Text(Bytes::copy_from_slice(text))),
    })
}

/// Describes a document's field, given its [`sort_value`].
pub(crate) fn original_value<'a>(field: &Field, document: Document<'a>, sorted: SortValue<'_>) -> Original<'a> {
    match document.content {
        Content::Hash(_) => match (document.hash_field(&field.locator.identifier), sorted) {
            (Some(original), SortValue::Text(text)) if original[..] != *text => Original::Text(original),
            (Some(_), SortValue::Missing | SortValue::Unknown) => Original::Unknown,
            (Some(_), SortValue::Text(_) | SortValue::Number(_)) | (None, _) => Original::Same,
        },
        // Such a path is indexed, but loads nothing.
        Content::Json(_) if !field.locator.identifier.starts_with(b"$") => Original::Unknown,
        Content::Json(json) => original_json(field.locator.selected_json(json), sorted),
    }
}

fn original_json(selected: &[SelectedJson], sorted: SortValue<'_>) -> Original<'static> {
    let (first, is_alone) = match selected {
        [] => return Original::Same,
        [SelectedJson::Parsed(first), rest @ ..] => (first, rest.is_empty()),
        [SelectedJson::Compact(_), ..] => return Original::Unknown,
    };
    match (first, sorted) {
        (Value::String(string), SortValue::Text(text)) if string.as_bytes() != text => Original::Unknown,
        (Value::String(_), SortValue::Text(_)) | (Value::Number(Number::Float(_)), SortValue::Number(_))
            if is_alone =>
        {
            Original::Same
        }
        (Value::Number(Number::Integer(integer)), SortValue::Number(_))
            if is_alone && integer.unsigned_abs() <= EXACT_INTEGER_MAX =>
        {
            Original::Integer
        }
        (Value::Bool(_), SortValue::Text(_)) if is_alone => Original::Boolean,
        (Value::String(_), SortValue::Text(_)) | (Value::Number(_), SortValue::Number(_)) => Original::First,
        _ => Original::Unknown,
    }
}
