//! [`FieldValues`]: the typed values of a document's schema fields.
//!
//! A value of the wrong type keeps its document out of the index, so every field is validated up front, without
//! copying. Words, tags and vector elements are extracted later, and only from the fields that a query needs.

use dstore_json::Value;
use smallvec::SmallVec;

use crate::budget::{Budget, CappedBudget};
use crate::documents::fields::Fields;
use crate::documents::{Content, Document};
use crate::error::{Error, excerpt};
use crate::geo::Point;
use crate::index::IndexDefinition;
use crate::numbers::parse_float;
use crate::schema::distance::Vector;
use crate::schema::{Field, Kind, TagOptions};
use crate::tokenizer::{Language, fold};

/// The memory limit for reading one document's indexed fields, and separately for its `FieldValues`. A search's default budget is larger.
pub const COVERED_BYTES_MAX: usize = 128 << 20;
/// The work limit for filtering one document and extracting its field values: about a second.
const WORK_MAX: usize = 1 << 30;

/// One value of a field. Its variant follows from the field's type.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Item<'a> {
    /// A value of a TEXT, TAG or GEOSHAPE field.
    Text(&'a [u8]),
    Number(f64),
    Point(Point),
    Vector(Vector<'a>),
}

type Items<'a> = SmallVec<[Item<'a>; 1]>;

#[derive(Debug)]
pub(crate) struct FieldValues<'a> {
    /// Each field's values in schema order; `None` if the field is missing. A null or an empty array is not missing, but has no items.
    fields: Vec<Option<Items<'a>>>,
    /// Selects the synonyms that apply to the document, since those added with SKIPINITIALSCAN ignore older documents.
    /// See `ScanSkips::epoch`.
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
    /// The document's indexed fields exceed the per-document limit on memory or work.
    ExceedsLimits,
}

/// All fields that must be loaded to index a document: those of the schema and the FILTER, and the language, score and
/// payload fields.
pub fn covered_fields(index: &IndexDefinition) -> Fields {
    fields_to_read(index, |_| true)
}

/// Like [`covered_fields`], but includes only the schema fields whose positions `wanted` accepts.
pub(crate) fn fields_to_read(index: &IndexDefinition, wanted: impl Fn(usize) -> bool) -> Fields {
    let (IndexDefinition { schema, options, .. }, mut fields) = (index, Fields::default());
    let own = schema.fields.iter().enumerate().filter(|(at, _)| wanted(*at)).map(|(_, field)| &field.locator);
    let special = [&options.language_field, &options.score_field, &options.payload_field];
    for locator in own.chain(special.into_iter().flatten()) {
        locator.add_to(&mut fields);
    }
    if let Some((_, filter)) = &options.filter {
        filter.add_fields(schema, &mut fields);
    }
    fields
}

impl<'a> FieldValues<'a> {
    /// Decides whether a document belongs in the index, and extracts its field values. Their memory is charged to `budget`, which should be a `Scope`
    /// that is dropped with the result.
    pub(crate) fn of(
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
        let capped = CappedBudget::new(budget, WORK_MAX, COVERED_BYTES_MAX);
        let admission = FieldValues::read(index, document, &capped);
        if capped.is_exceeded() { Ok(IndexingOutcome::ExceedsLimits) } else { admission }
    }

    fn read(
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
                _ if index.skips.skips_field(&field.name, document.version) => Some(Ok(Items::new())),
                Content::Hash(_) => field
                    .locator
                    .in_hash(document, budget)?
                    .map(|text| from_text(field, text).map(|item| [item].into())),
                Content::Json(json) => match &field.locator.select(json, budget)?[..] {
                    [] => None,
                    selected => Some(from_selection(field, selected, budget)?),
                },
            };
            match items.transpose() {
                Ok(items) => fields.push(items.filter(|_| field.indexed)),
                Err(reason) => return Ok(IndexingOutcome::Failed { field: fields.len(), reason }),
            }
        }
        let epoch = index.skips.epoch(document.version);
        let mut field_values =
            FieldValues { fields, epoch, language: options.language, score: options.score, payload: None };
        if let Some(field) = &options.language_field {
            field_values.language = field.text(document, budget)?.and_then(Language::named).unwrap_or(options.language);
        }
        if let Some(field) = &options.score_field {
            let score = match document.content {
                Content::Hash(_) => field.text(document, budget)?.and_then(parse_float),
                Content::Json(json) => field.select(json, budget)?.first().and_then(|value| value.as_f64()),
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
        FieldValues {
            fields: vec![None; index.schema.fields.len()],
            language: index.options.language,
            epoch: 0,
            score: 0.0,
            payload: None,
        }
    }

    pub(crate) fn set_items(&mut self, field: usize, items: Option<Items<'a>>) {
        self.fields[field] = items;
    }

    pub(crate) fn is_missing(&self, field: usize) -> bool {
        self.fields[field].is_none()
    }

    pub(crate) fn items(&self, field: usize) -> &[Item<'a>] {
        self.fields[field].as_deref().unwrap_or_default()
    }

    pub(crate) fn texts(&self, field: usize) -> impl Iterator<Item = &'a [u8]> {
        self.items(field).iter().filter_map(|item| if let Item::Text(text) = item { Some(*text) } else { None })
    }

    /// Calls `each` for every tag of a TAG field, in lower case unless the field is case-sensitive.
    pub(crate) fn for_each_tag(
        &self,
        index: &IndexDefinition,
        position: usize,
        budget: &dyn Budget,
        mut each: impl FnMut(&[u8]) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let field = &index.schema.fields[position];
        let Kind::Tag(TagOptions { separator, case_sensitive }) = field.kind else { return Ok(()) };
        let mut lower = Vec::new();
        for part in self.texts(position).flat_map(|text| text.split(move |&byte| Some(byte) == separator)) {
            budget.spend(30 + 2 * part.len())?;
            let tag = if separator.is_some() { part.trim_ascii() } else { part };
            if tag.is_empty() && separator.is_some() && !field.indexes_empty {
                continue;
            }
            if case_sensitive || tag.iter().all(|byte| byte.is_ascii() && !byte.is_ascii_uppercase()) {
                each(tag)?;
            } else {
                tag.clone_into(&mut lower);
                fold(&mut lower);
                each(&lower)?;
            }
        }
        Ok(())
    }
}

fn from_text<'a>(field: &Field, text: &'a [u8]) -> Result<Item<'a>, String> {
    match &field.kind {
        Kind::Text(_) | Kind::Tag(_) | Kind::Shape(_) => Ok(Item::Text(text)),
        Kind::Numeric => {
            parse_float(text).map(Item::Number).ok_or_else(|| format!("Invalid numeric value: '{}'", excerpt(text)))
        }
        Kind::Geo => {
            Point::parse(text).filter(Point::is_indexable).map(Item::Point).ok_or_else(|| "Invalid geo string".into())
        }
        Kind::Vector(options) if text.len() == options.blob_bytes() => Ok(Item::Vector(Vector::Blob(text))),
        Kind::Vector(options) => {
            Err(format!("Could not add vector with blob size {} (expected size {})", text.len(), options.blob_bytes()))
        }
    }
}

/// Converts the JSON values at a field's path to the field's type. A single array is flattened, unless it is a vector.
/// The inner error describes a value of the wrong type.
fn from_selection<'a>(
    field: &Field,
    selected: &[&'a Value],
    budget: &dyn Budget,
) -> Result<Result<Items<'a>, String>, Error> {
    let dimensions = if let Kind::Vector(options) = &field.kind { options.dimensions } else { 0 };
    let values: &mut dyn ExactSizeIterator<Item = &'a Value> = match selected {
        [Value::Bool(truth)] if matches!(field.kind, Kind::Tag(_)) => {
            return Ok(Ok([Item::Text(if *truth { b"true" } else { b"false" })].into()));
        }
        [Value::Array(elements)] if dimensions == 0 => &mut elements.iter(),
        _ => &mut selected.iter().copied(),
    };
    budget.spend(values.len() * (20 + dimensions))?;
    budget.hold(values.len() * size_of::<Item<'_>>())?;
    Ok(values.filter(|value| !matches!(value, Value::Null)).map(|value| from_json(field, value)).collect())
}

fn from_json<'a>(field: &Field, value: &'a Value) -> Result<Item<'a>, String> {
    match (&field.kind, value) {
        (Kind::Text(_) | Kind::Tag(_) | Kind::Geo | Kind::Shape(_), Value::String(text)) => {
            from_text(field, text.as_bytes())
        }
        (Kind::Numeric, Value::Number(number)) => Ok(Item::Number(number.as_f64())),
        (Kind::Vector(options), Value::Array(numbers)) if numbers.len() != options.dimensions => {
            Err(format!("Invalid vector length. Expected {}, got {}", options.dimensions, numbers.len()))
        }
        (Kind::Vector(options), Value::Array(numbers)) => {
            match numbers.iter().position(|value| !value.as_f64().is_some_and(|number| options.element.admits(number)))
            {
                Some(at) => Err(format!("Invalid vector element at index {at}")),
                None => Ok(Item::Vector(Vector::Numbers(numbers))),
            }
        }
        (kind, _) => Err(format!("Invalid JSON type for a {} field", kind.name())),
    }
}
