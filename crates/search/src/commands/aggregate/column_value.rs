//! [`ColumnValue`]: derives an input value of an aggregation from a row of a sort column.

use bytes::Bytes;
use dstore_json::{Number, Value as Json, print_string};

use super::input::SlotSource;
use crate::index::IndexDefinition;
use crate::schema::{DocumentType, Field, FieldKind};
use crate::segment::format::{Original, SortEntry, SortValue};

/// Which value of a field an input needs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ColumnValue {
    Sorted,
    /// The value of a hash, or the first one of a JSON path.
    Original,
    /// The sort value, if the JSON path has no array and no further values.
    Scalar,
    /// A JSON scalar that replies show as an array.
    InArray,
    /// The number in a hash. Replies show its text, which only the document has.
    NumberWithoutText,
}

impl ColumnValue {
    /// The field of an input with the value that it needs, unless the input is no field of the schema.
    pub(super) fn of_input<'s>(
        input: &SlotSource<'s>,
        index: &IndexDefinition,
        dialect: u8,
    ) -> Option<(&'s Field, ColumnValue)> {
        let (SlotSource::Field(field) | SlotSource::Verbatim(field) | SlotSource::Sortable(field)) = *input else {
            return None;
        };
        let (is_json, is_numeric) =
            (index.schema.source == DocumentType::Json, matches!(field.kind, FieldKind::Numeric));
        let value = match input {
            _ if is_json && dialect >= 3 && field.sortable => ColumnValue::Scalar,
            _ if is_json && dialect >= 3 => ColumnValue::InArray,
            SlotSource::Sortable(_) => ColumnValue::Sorted,
            _ if is_json => ColumnValue::Original,
            SlotSource::Verbatim(_) if is_numeric => ColumnValue::NumberWithoutText,
            // After SKIPINITIALSCAN, a NUMERIC field may hold a text.
            _ if is_numeric && index.skips.skips_field(&field.name, 0) => ColumnValue::Original,
            _ if field.sortable && !field.unnormalized => ColumnValue::Original,
            _ => ColumnValue::Sorted,
        };
        Some((field, value))
    }

    /// The value to compute with; `Unknown` if it needs the document.
    #[inline]
    pub(super) fn read(self, SortEntry { value, original }: SortEntry<'_>) -> SortValue<'_> {
        match (self, original) {
            (ColumnValue::Sorted, _) => value,
            (ColumnValue::NumberWithoutText, _) if matches!(value, SortValue::Number(_)) => value,
            (_, Original::Unknown) | (ColumnValue::Scalar | ColumnValue::InArray, Original::First) => {
                SortValue::Unknown
            }
            (ColumnValue::Original | ColumnValue::InArray, Original::Boolean) => {
                SortValue::Number(is_true(value).into())
            }
            (_, Original::Text(text)) => SortValue::Text(text),
            (_, Original::Same | Original::Integer | Original::Boolean | Original::First) => value,
        }
    }
}

fn is_true(value: SortValue<'_>) -> bool {
    matches!(value, SortValue::Text(b"true"))
}

/// The reply's text for [`ColumnValue::InArray`], if the entry is that of one JSON scalar.
pub(super) fn print_in_array(SortEntry { value, original }: SortEntry<'_>) -> Option<Bytes> {
    let mut text = vec![b'['];
    match (value, original) {
        (SortValue::Text(string), Original::Same) => print_string(str::from_utf8(string).ok()?, &mut text),
        (SortValue::Text(word), Original::Boolean) => text.extend_from_slice(word),
        (SortValue::Number(number), Original::Same) => Json::Number(Number::Float(number)).print(&mut text),
        (SortValue::Number(number), Original::Integer) => Json::Number(Number::Integer(number as i64)).print(&mut text),
        _ => return None,
    }
    text.push(b']');
    Some(text.into_boxed_slice().into())
}
