//! [`FieldValues`]: the typed values of a document's schema fields.
//!
//! A value of the wrong type keeps its document out of the index, so every field is validated up front, without
//! copying. Words, tags and vector elements are extracted later, and only from the fields that a query needs.

use dstore_json::Value;
use smallvec::SmallVec;

use crate::budget::{Budget, CappedBudget};
use crate::distance::{QueryVector, Vector};
use crate::documents::fields::FieldsToLoad;
use crate::documents::{Content, Document};
use crate::error::{Error, excerpt};
use crate::geo::Point;
use crate::index::IndexDefinition;
use crate::numbers::parse_float;
use crate::schema::{Field, FieldKind, TagOptions};
use crate::tokenizer::{Folding, Language};

/// The memory limit for loading one document's indexed fields. The `FieldValues` extracted from them may take the same amount again. The
/// default memory limit of a whole search is higher.
pub const FIELD_VALUES_BYTES_MAX: usize = 128 << 20;
/// The CPU limit, in budget units, for applying the index's FILTER to one document and extracting its field values. It corresponds to about
/// one second.
const FIELD_EXTRACTION_COST_MAX: usize = 1 << 30;

/// One value of a field. Its variant follows from the field's type.
#[derive(Clone, Copy, Debug)]
pub(crate) enum FieldValue<'a> {
    /// A value of a TEXT, TAG or GEOSHAPE field.
    Text(&'a [u8]),
    Number(f64),
    Point(Point),
    Vector(Vector<'a>),
    /// Stands in for the vectors of a segment's row: their distance from the query's only VECTOR_RANGE clause on this field.
    Distance(f64),
}

impl FieldValue<'_> {
    /// The distance of a vector from the query vector; `None` for other values.
    pub(crate) fn distance_from(&self, origin: &QueryVector) -> Option<f64> {
        match *self {
            FieldValue::Vector(vector) => Some(origin.distance(vector)),
            FieldValue::Distance(distance) => Some(distance),
            FieldValue::Text(_) | FieldValue::Number(_) | FieldValue::Point(_) => None,
        }
    }
}

type FieldValueList<'a> = SmallVec<[FieldValue<'a>; 1]>;

#[derive(Debug)]
pub(crate) struct FieldValues<'a> {
    /// Each field's values in schema order; `None` if the field is missing. A null or an empty array is not missing, but has no items.
    fields: Vec<Option<FieldValueList<'a>>>,
    /// Decides which synonyms apply to the document: those added with SKIPINITIALSCAN after its last write do not. It is the version of the
    /// last index change with that option up to that write, or 0 if there is none.
    pub(crate) epoch: u64,
    pub(crate) language: Language,
    pub(crate) score: f32,
    pub(crate) payload: Option<&'a [u8]>,
}

/// The outcome of validating a document for an index: its field values, or the reason why it is excluded.
pub(crate) enum IndexingOutcome<'a> {
    Indexed(FieldValues<'a>),
    /// The index's FILTER or SKIPINITIALSCAN excludes the document.
    Filtered,
    /// The field at this position of the schema has a value of the wrong type.
    Failed {
        field: usize,
        reason: String,
    },
    /// Extracting the document's indexed fields takes more memory or CPU time than one document is allowed.
    ExceedsLimits,
}

/// All fields that must be loaded to index a document: those of the schema and the FILTER, and the language, score and
/// payload fields.
pub fn fields_for_indexing(index: &IndexDefinition) -> FieldsToLoad {
    fields_to_read(index, |_| true)
}

/// The fields to load: the schema fields whose positions `wanted` accepts, those of the FILTER, and the language, score and payload fields.
pub(crate) fn fields_to_read(index: &IndexDefinition, wanted: impl Fn(usize) -> bool) -> FieldsToLoad {
    let (IndexDefinition { schema, options, .. }, mut fields) = (index, FieldsToLoad::default());
    let own = schema.fields.iter().enumerate().filter(|(at, _)| wanted(*at)).map(|(_, field)| &field.locator);
    let special = [&options.language_field, &options.score_field, &options.payload_field];
    for locator in own.chain(special.into_iter().flatten()) {
        locator.add_to_load_list(&mut fields);
    }
    if let Some((_, filter)) = &options.filter {
        filter.add_required_fields(schema, &mut fields);
    }
    fields
}

impl<'a> FieldValues<'a> {
    /// Decides whether a document belongs in the index, and if so extracts its field values. The values' memory is charged to `budget`, so
    /// pass a `ScopedBudget` that lives only as long as the result.
    pub(crate) fn extract_within_limits(
        index: &IndexDefinition,
        document: Document<'a>,
        budget: &dyn Budget,
    ) -> Result<IndexingOutcome<'a>, Error> {
        budget.spend(50 + 30 * index.schema.fields.len())?;
        if index.skips.skips_document(document.version) {
            return Ok(IndexingOutcome::Filtered);
        } else if document.exceeds_limits {
            return Ok(IndexingOutcome::ExceedsLimits);
        }
        let capped = CappedBudget::new(budget, FIELD_EXTRACTION_COST_MAX, FIELD_VALUES_BYTES_MAX);
        let admission = FieldValues::extract_if_filter_matches(index, document, &capped);
        if capped.is_exceeded() { Ok(IndexingOutcome::ExceedsLimits) } else { admission }
    }

    fn extract_if_filter_matches(
        index: &IndexDefinition,
        document: Document<'a>,
        budget: &dyn Budget,
    ) -> Result<IndexingOutcome<'a>, Error> {
        let IndexDefinition { schema, options, .. } = index;
        if let Some((_, filter)) = &options.filter
            && !filter.accepts(schema, document, budget)?
        {
            return Ok(IndexingOutcome::Filtered);
        }
        let mut fields = Vec::with_capacity(schema.fields.len());
        for field in &schema.fields {
            let items = match document.content {
                _ if index.skips.skips_field(&field.name, document.version) => Some(Ok(FieldValueList::new())),
                Content::Hash(_) => field
                    .locator
                    .hash_field_value(document, budget)?
                    .map(|text| value_from_text(field, text).map(|item| [item].into())),
                Content::Json(json) => match &field.locator.parsed_json_values(json, budget)?[..] {
                    [] => None,
                    selected => Some(values_from_selection(field, selected, budget)?),
                },
            };
            match items.transpose() {
                Ok(items) => fields.push(items.filter(|_| field.indexed)),
                Err(reason) => return Ok(IndexingOutcome::Failed { field: fields.len(), reason }),
            }
        }
        let epoch = index.skips.last_skipped_scan_version(document.version);
        let mut field_values =
            FieldValues { fields, epoch, language: options.language, score: options.score, payload: None };
        if let Some(field) = &options.language_field {
            field_values.language =
                field.text(document, budget)?.and_then(Language::from_name).unwrap_or(options.language);
        }
        if let Some(field) = &options.score_field {
            let score = match document.content {
                Content::Hash(_) => field.text(document, budget)?.and_then(parse_float),
                Content::Json(json) => field.parsed_json_values(json, budget)?.first().and_then(|value| value.as_f64()),
            };
            field_values.score = score.map_or(options.score, |score| score as f32);
        }
        if let Some(field) = &options.payload_field {
            field_values.payload = field.text(document, budget)?;
        }
        Ok(IndexingOutcome::Indexed(field_values))
    }

    /// The values of a document that lacks all fields.
    pub(crate) fn empty(index: &IndexDefinition) -> FieldValues<'a> {
        FieldValues { fields: Vec::new(), language: index.options.language, epoch: 0, score: 0.0, payload: None }
    }

    /// A copy with a shorter lifetime. The compiler does not shorten it by itself, because `SmallVec` is invariant.
    pub(crate) fn reborrow(&self) -> FieldValues<'_> {
        let fields = self.fields.iter().map(|items| items.as_deref().map(FieldValueList::from_slice)).collect();
        FieldValues { fields, epoch: self.epoch, language: self.language, score: self.score, payload: self.payload }
    }

    pub(crate) fn set_values(&mut self, field: usize, items: Option<FieldValueList<'a>>) {
        self.fields.resize(self.fields.len().max(field + 1), None);
        self.fields[field] = items;
    }

    pub(crate) fn is_missing(&self, field: usize) -> bool {
        self.fields.get(field).is_none_or(Option::is_none)
    }

    pub(crate) fn values(&self, field: usize) -> &[FieldValue<'a>] {
        self.fields.get(field).and_then(Option::as_deref).unwrap_or_default()
    }

    pub(crate) fn texts(&self, field: usize) -> impl Iterator<Item = &'a [u8]> {
        self.values(field).iter().filter_map(|item| if let FieldValue::Text(text) = item { Some(*text) } else { None })
    }

    /// Calls `each` for every tag of a TAG field, folded unless the field is case-sensitive.
    pub(crate) fn for_each_tag(
        &self,
        index: &IndexDefinition,
        position: usize,
        folding: Folding,
        budget: &dyn Budget,
        mut each: impl FnMut(&[u8]) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let field = &index.schema.fields[position];
        let FieldKind::Tag(TagOptions { separator, case_sensitive }) = field.kind else { return Ok(()) };
        let mut folded = Vec::new();
        for part in self.texts(position).flat_map(|text| text.split(move |&byte| Some(byte) == separator)) {
            budget.spend(30 + 2 * part.len())?;
            let tag = if separator.is_some() { part.trim_ascii() } else { part };
            if tag.is_empty() && separator.is_some() && !field.indexes_empty {
                continue;
            }
            if case_sensitive || tag.iter().all(|byte| byte.is_ascii() && !byte.is_ascii_uppercase()) {
                each(tag)?;
            } else {
                tag.clone_into(&mut folded);
                folding.apply(&mut folded);
                each(&folded)?;
            }
        }
        Ok(())
    }
}

fn value_from_text<'a>(field: &Field, text: &'a [u8]) -> Result<FieldValue<'a>, String> {
    match &field.kind {
        FieldKind::Text(_) | FieldKind::Tag(_) | FieldKind::Shape(_) => Ok(FieldValue::Text(text)),
        FieldKind::Numeric => parse_float(text)
            .map(FieldValue::Number)
            .ok_or_else(|| format!("Invalid numeric value: '{}'", excerpt(text))),
        FieldKind::Geo => Point::parse(text)
            .filter(Point::is_indexable)
            .map(FieldValue::Point)
            .ok_or_else(|| "Invalid geo string".into()),
        FieldKind::Vector(options) if text.len() == options.blob_bytes() => Ok(FieldValue::Vector(Vector::Blob(text))),
        FieldKind::Vector(options) => {
            Err(format!("Could not add vector with blob size {} (expected size {})", text.len(), options.blob_bytes()))
        }
    }
}

/// Converts the JSON values that a field's path selects to the field's type. If the path selects a single array and the field is not a
/// VECTOR, each element becomes one value. The inner `Err` describes a value of the wrong type, and the outer `Err` comes from the budget.
fn values_from_selection<'a>(
    field: &Field,
    selected: &[&'a Value],
    budget: &dyn Budget,
) -> Result<Result<FieldValueList<'a>, String>, Error> {
    let dimensions = if let FieldKind::Vector(options) = &field.kind { options.dimensions } else { 0 };
    let values: &mut dyn ExactSizeIterator<Item = &'a Value> = match selected {
        [Value::Bool(truth)] if matches!(field.kind, FieldKind::Tag(_)) => {
            return Ok(Ok([FieldValue::Text(if *truth { b"true" } else { b"false" })].into()));
        }
        [Value::Array(elements)] if dimensions == 0 => &mut elements.iter(),
        _ => &mut selected.iter().copied(),
    };
    budget.spend(values.len() * (20 + dimensions))?;
    budget.hold(values.len() * size_of::<FieldValue<'_>>())?;
    Ok(values.filter(|value| !matches!(value, Value::Null)).map(|value| value_from_json(field, value)).collect())
}

fn value_from_json<'a>(field: &Field, value: &'a Value) -> Result<FieldValue<'a>, String> {
    match (&field.kind, value) {
        (FieldKind::Text(_) | FieldKind::Tag(_) | FieldKind::Geo | FieldKind::Shape(_), Value::String(text)) => {
            value_from_text(field, text.as_bytes())
        }
        (FieldKind::Numeric, Value::Number(number)) => Ok(FieldValue::Number(number.as_f64())),
        (FieldKind::Vector(options), Value::Array(numbers)) if numbers.len() != options.dimensions => {
            Err(format!("Invalid vector length. Expected {}, got {}", options.dimensions, numbers.len()))
        }
        (FieldKind::Vector(options), Value::Array(numbers)) => {
            match numbers
                .iter()
                .position(|value| !value.as_f64().is_some_and(|number| options.element.can_represent(number)))
            {
                Some(at) => Err(format!("Invalid vector element at index {at}")),
                None => Ok(FieldValue::Vector(Vector::Numbers(numbers))),
            }
        }
        (kind, _) => Err(format!("Invalid JSON type for a {} field", kind.name())),
    }
}
