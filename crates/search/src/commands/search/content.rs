//! [`Projection`]: selects and formats the fields that FT.SEARCH returns for each hit.

use std::collections::BTreeSet;

use bytes::Bytes;
use dstore_json::Value;
use dstore_resp::Reply;

use super::highlight::Highlighter;
use super::request::{Request, ReturnField};
use crate::budget::Budget;
use crate::documents::fields::FieldsToLoad;
use crate::documents::{Content, Document, SelectedJson};
use crate::error::Error;
use crate::index::IndexDefinition;
use crate::index::field_values::fields_for_indexing;
use crate::numbers::{format_number, parse_float};
use crate::query::Query;
use crate::schema::values::{format_json_for_reply, load_return_value};
use crate::schema::{DocumentType, Field, FieldKind, FieldLocator};

/// The source of one returned field.
enum ReturnedFieldSource<'a> {
    Key,
    Distance(usize),
    Field(&'a Field),
    /// A hash field or JSONPath that the schema does not declare.
    Other(FieldLocator),
}

pub(super) struct Projection<'a> {
    index: &'a IndexDefinition,
    dialect: u8,
    budget: &'a dyn Budget,
    columns: Vec<(Bytes, ReturnedFieldSource<'a>)>,
    /// Whether the reply lists all remaining fields of a hash after the selected columns. This is the case if the request has no RETURN.
    returns_all_fields: bool,
    highlighter: Option<Highlighter<'a>>,
}

impl<'a> Projection<'a> {
    pub(super) fn new(
        index: &'a IndexDefinition,
        request: &'a Request<'a>,
        query: &'a Query,
        budget: &'a dyn Budget,
    ) -> Result<Projection<'a>, Error> {
        let returns_all_fields = request.returned.is_empty();
        // As in Redis, the distances and the field of SORTBY come first.
        let leading: Vec<&Bytes> = query.distance_aliases().iter().chain(request.sort_by).collect();
        let root = (index.document_type() == DocumentType::Json).then(|| Bytes::from_static(b"$"));
        let mut returned = request.returned.clone();
        if returns_all_fields {
            returned.extend(leading.iter().copied().chain(&root).map(|name| ReturnField { identifier: name, name }));
        }
        returned.sort_by_cached_key(|entry| leading.iter().position(|&name| name == entry.name).unwrap_or(usize::MAX));
        let (mut columns, mut names) = (Vec::new(), BTreeSet::new());
        for ReturnField { identifier, name } in returned.into_iter().filter(|entry| names.insert(entry.name)) {
            budget.spend(200 + 30 * identifier.len())?;
            budget.hold(200 + 30 * identifier.len())?;
            let distance = query.distance_aliases().iter().position(|distance| distance == identifier);
            let column = match (distance, index.schema.field(identifier)) {
                _ if index.options.is_hidden_field(name) => continue,
                (Some(distance), _) => ReturnedFieldSource::Distance(distance),
                (None, Some(field)) => ReturnedFieldSource::Field(field),
                (None, None) if identifier == "__key" => ReturnedFieldSource::Key,
                (None, None) => ReturnedFieldSource::Other(FieldLocator::new(index.document_type(), identifier)),
            };
            columns.push((name.clone(), column));
        }
        let highlighter = Highlighter::new(index, &request.markup, &names, query, budget)?;
        Ok(Projection { index, dialect: query.options.dialect, budget, columns, returns_all_fields, highlighter })
    }

    /// The fields that [`Projection::project_document`] needs of a document.
    pub(super) fn fields_to_load(&self) -> FieldsToLoad {
        let mut fields =
            if self.highlighter.is_some() { fields_for_indexing(self.index) } else { FieldsToLoad::default() };
        if self.returns_all_fields {
            fields.add_whole_hash();
        }
        for (_, column) in &self.columns {
            match column {
                ReturnedFieldSource::Field(field) => field.locator.add_to_load_list(&mut fields),
                ReturnedFieldSource::Other(locator) => locator.request_unparsed_value(&mut fields),
                ReturnedFieldSource::Key | ReturnedFieldSource::Distance(_) => {}
            }
        }
        fields
    }

    pub(super) fn project_document(
        &mut self,
        document: Document<'_>,
        distances: &[Option<f64>],
    ) -> Result<Vec<(Reply, Reply)>, Error> {
        let mut highlighter = self.highlighter.take();
        if let Some(highlighter) = &mut highlighter {
            highlighter.find_matched_terms(document)?;
        }
        let mut content = Vec::new();
        let mut add = |name: &Bytes, field_name: &[u8], mut value: Reply| {
            if let (Some(highlighter), Reply::Bulk(text)) = (&mut highlighter, &mut value) {
                highlighter.highlight_or_summarize(name, field_name, text)?;
            }
            self.budget.spend(50)?;
            self.budget.hold(size_of::<Reply>() + name.len() + value.bytes_len())?;
            content.push((Reply::Bulk(name.clone()), value));
            Ok::<(), Error>(())
        };
        for (name, column) in &self.columns {
            self.budget.spend(20)?;
            if let Some(value) = self.returned_field_value(column, document, distances)? {
                add(name, if let ReturnedFieldSource::Field(field) = column { &field.name } else { b"" }, value)?;
            }
        }
        if let (true, Content::Hash(pairs)) = (self.returns_all_fields, document.content) {
            for (name, value) in pairs {
                if !self.index.options.is_hidden_field(name) && self.columns.iter().all(|(column, _)| column != name) {
                    add(name, name, Reply::Bulk(value.clone()))?;
                }
            }
        }
        self.highlighter = highlighter;
        Ok(content)
    }

    fn returned_field_value(
        &self,
        column: &ReturnedFieldSource<'_>,
        document: Document<'_>,
        distances: &[Option<f64>],
    ) -> Result<Option<Reply>, Error> {
        let number = |number| Reply::Bulk(format_number(number).into());
        let (locator, field) = match column {
            ReturnedFieldSource::Key => return Ok(Some(Reply::Bulk(Bytes::copy_from_slice(document.key)))),
            ReturnedFieldSource::Distance(name) => return Ok(distances[*name].map(number)),
            ReturnedFieldSource::Field(field) => (&field.locator, Some(field)),
            ReturnedFieldSource::Other(locator) => (locator, None),
        };
        match document.content {
            Content::Json(json) if field.is_some() || locator.identifier.starts_with(b"$") => {
                let selected = locator.selected_json(json);
                let is_sortable = field.is_some_and(|field| field.sortable);
                let dialect = match selected {
                    [] => return Ok(None),
                    [SelectedJson::Parsed(Value::Null)] if is_sortable && self.dialect >= 3 => return Ok(None),
                    // Redis never wraps a SORTABLE value in an array, so format it as in dialect 2.
                    [SelectedJson::Parsed(Value::String(_) | Value::Number(_))] if is_sortable => 2,
                    _ => self.dialect,
                };
                Ok(Some(format_json_for_reply(selected, dialect, self.budget)?.map_or(Reply::Null, Reply::Bulk)))
            }
            Content::Hash(_)
                if !self.returns_all_fields && field.is_some_and(|field| matches!(field.kind, FieldKind::Numeric)) =>
            {
                Ok(locator.text(document, self.budget)?.and_then(parse_float).map(number))
            }
            _ => Ok(load_return_value(locator, document, self.dialect, self.budget)?.map(Reply::Bulk)),
        }
    }
}
