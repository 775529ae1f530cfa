//! [`Schema`]: the fields of an index, each with the hash field or JSON path that supplies its values.

mod field;
pub(crate) mod values;
mod vector;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use dstore_json::{Path, Value};

pub(crate) use field::{Field, FieldKind, TagOptions, TextOptions};
pub use vector::DIMENSIONS_MAX;
pub(crate) use vector::{Algorithm, VectorOptions};

use crate::arguments::Arguments;
use crate::budget::Budget;
use crate::documents::fields::{FieldPath, FieldsToLoad};
use crate::documents::{Content, Document, JsonSelections, SelectedJson};
use crate::error::{Error, excerpt, refuse};

/// The maximum number of fields in an index, as in Redis.
pub const FIELDS_MAX: usize = 1024;
/// The maximum number of TEXT fields in an index, as in Redis.
pub const TEXT_FIELDS_MAX: usize = FieldMask::BITS as usize;

/// A set of TEXT fields, with a bit for each.
pub(crate) type FieldMask = u128;

/// The type of the keys that an index covers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DocumentType {
    /// The index covers hashes: `ON HASH`.
    #[default]
    Hash,
    /// The index covers JSON documents: `ON JSON`.
    Json,
}

/// A field of a hash, or a path in a JSON document.
#[derive(Clone, Debug)]
pub(crate) struct FieldLocator {
    pub(crate) identifier: Bytes,
    /// The parsed JSONPath. `None` for a hash, and for an invalid path, which selects nothing.
    path: Option<Arc<Path>>,
}

impl FieldLocator {
    pub(crate) fn new(source: DocumentType, identifier: &Bytes) -> FieldLocator {
        let path = if source == DocumentType::Json { Path::parse(identifier).ok().map(Arc::new) } else { None };
        FieldLocator { identifier: identifier.clone(), path }
    }

    pub(crate) fn add_to_load_list(&self, fields: &mut FieldsToLoad) {
        fields.add(&self.identifier, self.path.clone().map(|path| FieldPath { path, is_only_shown: false }));
    }

    /// Adds this field, which is not in the schema, to the fields to load from a document. Its JSON arrays and objects are loaded without
    /// being parsed. A JSON path that does not begin with `$` selects nothing.
    pub(crate) fn request_unparsed_value(&self, fields: &mut FieldsToLoad) {
        let path = self.path.clone().filter(|_| self.identifier.starts_with(b"$"));
        fields.add(&self.identifier, path.map(|path| FieldPath { path, is_only_shown: true }));
    }

    /// The loaded values that this locator's JSON path selected.
    pub(crate) fn selected_json<'a>(&self, json: &'a JsonSelections) -> &'a [SelectedJson] {
        self.path.as_ref().and_then(|_| json.get(&self.identifier)).map_or(&[], Vec::as_slice)
    }

    /// Returns the parsed values at this JSON path. Call it only for a path that the index definition uses, because other paths may be
    /// loaded unparsed.
    pub(crate) fn parsed_json_values<'a>(
        &self,
        json: &'a JsonSelections,
        budget: &dyn Budget,
    ) -> Result<Vec<&'a Value>, Error> {
        let selected = self.selected_json(json);
        budget.spend(30 + 2 * selected.len())?;
        Ok(selected
            .iter()
            .filter_map(|one| if let SelectedJson::Parsed(value) = one { Some(value) } else { None })
            .collect())
    }

    /// The field's value, if the document is a hash.
    pub(crate) fn hash_field_value<'a>(
        &self,
        document: Document<'a>,
        budget: &dyn Budget,
    ) -> Result<Option<&'a Bytes>, Error> {
        if let Content::Hash(pairs) = document.content {
            budget.spend(10 + pairs.len() * (2 + self.identifier.len() / 16))?;
        }
        Ok(document.hash_field(&self.identifier))
    }

    /// Returns this field's text in `document`. For a hash, that is the field's value. For JSON, it is the first value that the path
    /// selects, provided that value is a string.
    pub(crate) fn text<'a>(&self, document: Document<'a>, budget: &dyn Budget) -> Result<Option<&'a [u8]>, Error> {
        Ok(match document.content {
            Content::Hash(_) => self.hash_field_value(document, budget)?.map(|value| &value[..]),
            Content::Json(json) => {
                self.parsed_json_values(json, budget)?.first().and_then(|value| value.as_str()).map(str::as_bytes)
            }
        })
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Schema {
    pub(crate) source: DocumentType,
    pub(crate) fields: Vec<Field>,
    /// Maps each field name to its index in `fields`.
    positions: BTreeMap<Bytes, usize>,
    /// The positions of the indexed TEXT fields.
    text_positions: Vec<usize>,
}

impl Schema {
    pub(crate) fn field_position(&self, name: &[u8]) -> Option<usize> {
        self.positions.get(name).copied()
    }

    pub(crate) fn field(&self, name: &[u8]) -> Option<&Field> {
        self.field_position(name).map(|position| &self.fields[position])
    }

    /// The indexed TEXT fields, with their positions.
    pub(crate) fn text_fields(&self) -> impl Iterator<Item = (usize, &Field)> {
        self.text_positions.iter().map(|&position| (position, &self.fields[position]))
    }

    /// The mask of the indexed TEXT fields for which `test` returns true.
    pub(crate) fn text_field_mask(&self, test: impl Fn(&Field, &TextOptions) -> bool) -> FieldMask {
        let passes = |field: &&Field| matches!(&field.kind, FieldKind::Text(options) if test(field, options));
        self.text_fields().map(|(_, field)| field).filter(passes).fold(0, |mask, field| mask | field.mask)
    }

    /// Parses all remaining arguments as field definitions, and adds the fields to the schema.
    pub(crate) fn add_fields(&mut self, args: &mut Arguments<'_>) -> Result<(), Error> {
        while let Some(identifier) = args.next() {
            if self.fields.len() == FIELDS_MAX {
                return refuse(format!("Schema is limited to {FIELDS_MAX} fields"));
            }
            let mut field = Field::parse(self.source, identifier, args)?;
            if self.positions.insert(field.name.clone(), self.fields.len()).is_some() {
                return refuse(format!("Duplicate field in schema - {}", excerpt(&field.name)));
            }
            if matches!(field.kind, FieldKind::Text(_)) && field.indexed {
                if self.text_positions.len() == TEXT_FIELDS_MAX {
                    return refuse(format!("Schema is limited to {TEXT_FIELDS_MAX} TEXT fields"));
                }
                field.mask = 1 << self.text_positions.len();
                self.text_positions.push(self.fields.len());
            }
            self.fields.push(field);
        }
        Ok(())
    }
}
