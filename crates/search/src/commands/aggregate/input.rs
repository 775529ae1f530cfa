//! Converts a matching document to an input row of the aggregation pipeline.
//!
//! Every value that any step needs is read at once, wherever its LOAD appears in the pipeline. So no document stays in memory.

use bytes::Bytes;

use super::row::{CowRow, Row, Slot};
use crate::budget::Budget;
use crate::documents::fields::FieldsToLoad;
use crate::documents::{Content, Document, Documents};
use crate::error::Error;
use crate::execute::MatchedKey;
use crate::expression::Value;
use crate::schema::values::{OwnedSortValue, sort_value};
use crate::schema::{Field, FieldKind, FieldLocator};

/// The most terms that `matched_terms` returns, as in Redis.
const MATCHED_TERMS_MAX: usize = 100;

/// Where one value in an aggregation's input row comes from.
pub(super) enum SlotSource<'s> {
    Key,
    /// The document's write version as fixed-width hex, so that it sorts in write order.
    Version,
    Score,
    MatchedTerms,
    /// A distance or score, by its index in `RowSource::numbers`.
    Number(usize),
    /// A field of the schema.
    Field(&'s Field),
    /// A schema field whose numbers are returned with their original text, as `LOAD *` returns them.
    Verbatim(&'s Field),
    /// A SORTABLE field that the request uses without a LOAD. Its value is in lower case, unless the field is UNF (unnormalized).
    Sortable(&'s Field),
    /// A hash field or JSONPath that the schema does not declare.
    Other(FieldLocator),
    /// All fields of a hash, as a map.
    Hash,
}

/// The source of a row: a matching document with its distances or scores.
pub(super) struct RowSource<'a> {
    pub(super) document: Document<'a>,
    /// The document's distances from the query's vectors; for FT.HYBRID, the document's scores instead.
    pub(super) numbers: &'a [Option<f64>],
    /// The match's score and terms; `None` for FT.HYBRID.
    pub(super) found: Option<&'a MatchedKey<'a>>,
}

/// Reads the inputs of a plan from documents.
pub(super) struct RowLoader<'a> {
    inputs: &'a [(Slot, SlotSource<'a>)],
    /// The fields that the inputs need of a document.
    pub(super) fields: FieldsToLoad,
    pub(super) dialect: u8,
    pub(super) documents: &'a dyn Documents,
}

impl<'a> RowLoader<'a> {
    pub(super) fn new(
        inputs: &'a [(Slot, SlotSource<'a>)],
        dialect: u8,
        documents: &'a dyn Documents,
    ) -> RowLoader<'a> {
        RowLoader { inputs, fields: fields_for_inputs(inputs), dialect, documents }
    }

    /// Builds the row for a document, and charges its memory to `budget`.
    pub(super) fn read_row(&self, source: &RowSource<'_>, budget: &dyn Budget) -> Result<Row, Error> {
        let mut row = Row::default();
        self.fill(&mut row, source, budget).map(|()| row)
    }

    /// Loads the document at `unloaded_key`, if that is given, and adds its values to a row that columns have begun.
    pub(super) fn complete<'r>(
        &self,
        row: CowRow<'r>,
        unloaded_key: Option<&[u8]>,
        budget: &dyn Budget,
    ) -> Result<CowRow<'r>, Error> {
        let Some(key) = unloaded_key else { return Ok(row) };
        let mut row = row.into_owned(budget)?;
        self.documents.load_fields(key, &self.fields, &mut |document| {
            self.fill(&mut row, &RowSource { document, numbers: &[], found: None }, budget)
        })?;
        Ok(CowRow::Owned(row))
    }

    /// Sets the slots for which `source` has a value.
    fn fill(&self, row: &mut Row, source: &RowSource<'_>, budget: &dyn Budget) -> Result<(), Error> {
        budget.spend(50 + 20 * self.inputs.last().map_or(0, |(slot, _)| *slot))?;
        // Fill the last slot first, so that the row is resized only once.
        for (slot, input) in self.inputs.iter().rev() {
            if let Some(value) = input.read(source, self.dialect, budget)? {
                row.set(*slot, value.charge_to_budget(budget)?);
            }
        }
        Ok(())
    }
}

fn fields_for_inputs(inputs: &[(Slot, SlotSource<'_>)]) -> FieldsToLoad {
    let mut fields = FieldsToLoad::default();
    for (_, input) in inputs {
        match input {
            SlotSource::Field(field) | SlotSource::Verbatim(field) | SlotSource::Sortable(field) => {
                field.locator.add_to_load_list(&mut fields)
            }
            SlotSource::Other(locator) => locator.request_unparsed_value(&mut fields),
            SlotSource::Hash => fields.add_whole_hash(),
            SlotSource::Key
            | SlotSource::Version
            | SlotSource::Score
            | SlotSource::MatchedTerms
            | SlotSource::Number(_) => {}
        }
    }
    fields
}

impl SlotSource<'_> {
    fn read(&self, source: &RowSource<'_>, dialect: u8, budget: &dyn Budget) -> Result<Option<Value>, Error> {
        let &RowSource { document, numbers, found } = source;
        let load = |locator| Value::from_document_field(locator, document, dialect, budget);
        Ok(match (self, document.content) {
            (SlotSource::Key, _) => Some(Value::from_text(document.key)),
            (SlotSource::Version, _) => Some(Value::from_text(&version_text(document.version))),
            (SlotSource::Score, _) => found.map(|found| Value::Number(found.score)),
            (SlotSource::MatchedTerms, _) => found.map(matched_terms),
            (SlotSource::Number(at), _) => numbers.get(*at).copied().flatten().map(Value::Number),
            (SlotSource::Field(field), Content::Json(_)) if field.sortable && dialect >= 3 => {
                load_sortable_value(field, document, dialect, budget)?
            }
            (SlotSource::Field(field), Content::Json(_)) => load(&field.locator)?,
            (SlotSource::Field(field), Content::Hash(_)) => {
                load(&field.locator)?.map(|text| parse_if_numeric_field(field, &text).unwrap_or(text))
            }
            (SlotSource::Verbatim(field), _) => {
                load(&field.locator)?.map(|value| match (parse_if_numeric_field(field, &value), value) {
                    (Some(number), Value::Text(text)) => Value::Printed(Box::new(number), text),
                    (_, value) => value,
                })
            }
            (SlotSource::Sortable(field), _) => load_sortable_value(field, document, dialect, budget)?,
            (SlotSource::Other(locator), _) => load(locator)?,
            (SlotSource::Hash, Content::Hash(pairs)) => Some(Value::Map(
                pairs.iter().map(|(name, value)| (Bytes::copy_from_slice(name), Value::from_text(value))).collect(),
            )),
            (SlotSource::Hash, Content::Json(_)) => None,
        })
    }
}

pub(super) fn matched_terms(found: &MatchedKey<'_>) -> Value {
    Value::List(found.terms().into_iter().take(MATCHED_TERMS_MAX).map(Value::from_text).collect())
}

/// The value of [`SlotSource::Version`]: `v` and 16 hex digits.
#[inline]
pub(super) fn version_text(version: u64) -> [u8; 17] {
    std::array::from_fn(|at| if at == 0 { b'v' } else { b"0123456789abcdef"[(version >> (64 - 4 * at)) as usize & 15] })
}

fn parse_if_numeric_field(field: &Field, text: &Value) -> Option<Value> {
    if matches!(field.kind, FieldKind::Numeric) { text.to_number().map(Value::Number) } else { None }
}

/// Loads a field's sort value from a document. In query dialect 3 and later, a JSON field with several values yields all of those values
/// instead.
fn load_sortable_value(
    field: &Field,
    document: Document<'_>,
    dialect: u8,
    budget: &dyn Budget,
) -> Result<Option<Value>, Error> {
    if let (Content::Json(json), 3..) = (document.content, dialect)
        && !matches!(field.locator.parsed_json_values(json, budget)?[..], [only] if only.as_array().is_none())
    {
        return Value::from_document_field(&field.locator, document, dialect, budget);
    }
    Ok(sort_value(field, document, budget)?.map(|value| match value {
        OwnedSortValue::Number(number) => Value::Number(number),
        OwnedSortValue::Text(text) => Value::Text(text),
    }))
}
