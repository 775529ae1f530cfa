//! [`Projection`]: selects and formats the fields that FT.SEARCH returns for each hit.

use std::collections::BTreeSet;

use bytes::Bytes;
use dstore_json::Value;
use dstore_resp::Reply;

use super::highlight::Highlighter;
use super::request::{Request, ReturnField};
use crate::budget::Budget;
use crate::documents::fields::Fields;
use crate::documents::{Content, Document, Selected};
use crate::error::Error;
use crate::index::IndexDefinition;
use crate::index::field_values::covered_fields;
use crate::numbers::{format_number, parse_float};
use crate::query::Query;
use crate::schema::values::{load, show_json};
use crate::schema::{Field, Kind, Locator, Source};

/// The source of one returned field.
enum Column<'a> {
    Key,
    Distance(usize),
    Field(&'a Field),
    /// A hash field or JSONPath that the schema does not declare.
    Other(Locator),
}

pub(super) struct Projection<'a> {
    index: &'a IndexDefinition,
    dialect: u8,
    budget: &'a dyn Budget,
    columns: Vec<(Bytes, Column<'a>)>,
    /// Without RETURN: all other fields of a hash follow the columns.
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
        let leading: Vec<&Bytes> = query.distance_names().iter().chain(request.sort_by).collect();
        let root = (index.source() == Source::Json).then(|| Bytes::from_static(b"$"));
        let mut returned = request.returned.clone();
        if returns_all_fields {
            returned.extend(leading.iter().copied().chain(&root).map(|name| ReturnField { identifier: name, name }));
        }
        returned.sort_by_cached_key(|entry| leading.iter().position(|&name| name == entry.name).unwrap_or(usize::MAX));
        let (mut columns, mut names) = (Vec::new(), BTreeSet::new());
        for ReturnField { identifier, name } in returned.into_iter().filter(|entry| names.insert(entry.name)) {
            budget.spend(200 + 30 * identifier.len())?;
            budget.hold(200 + 30 * identifier.len())?;
            let distance = query.distance_names().iter().position(|distance| distance == identifier);
            let column = match (distance, index.schema.field(identifier)) {
                _ if index.options.hides(name) => continue,
                (Some(distance), _) => Column::Distance(distance),
                (None, Some(field)) => Column::Field(field),
                (None, None) if identifier == "__key" => Column::Key,
                (None, None) => Column::Other(Locator::new(index.source(), identifier)),
            };
            columns.push((name.clone(), column));
        }
        let highlighter = Highlighter::new(index, &request.markup, &names, query, budget)?;
        Ok(Projection { index, dialect: query.options.dialect, budget, columns, returns_all_fields, highlighter })
    }

    /// The fields that [`Projection::content`] needs of a document.
    pub(super) fn fields(&self) -> Fields {
        let mut fields = if self.highlighter.is_some() { covered_fields(self.index) } else { Fields::default() };
        if self.returns_all_fields {
            fields.add_whole_hash();
        }
        for (_, column) in &self.columns {
            match column {
                Column::Field(field) => field.locator.add_to(&mut fields),
                Column::Other(locator) => locator.add_unparsed_to(&mut fields),
                Column::Key | Column::Distance(_) => {}
            }
        }
        fields
    }

    pub(super) fn content(
        &mut self,
        document: Document<'_>,
        distances: &[Option<f64>],
    ) -> Result<Vec<(Reply, Reply)>, Error> {
        let mut highlighter = self.highlighter.take();
        if let Some(highlighter) = &mut highlighter {
            highlighter.read(document)?;
        }
        let mut content = Vec::new();
        let mut add = |name: &Bytes, field_name: &[u8], mut value: Reply| {
            if let (Some(highlighter), Reply::Bulk(text)) = (&mut highlighter, &mut value) {
                highlighter.mark(name, field_name, text)?;
            }
            self.budget.spend(50)?;
            self.budget.hold(size_of::<Reply>() + name.len() + value.bytes_len())?;
            content.push((Reply::Bulk(name.clone()), value));
            Ok::<(), Error>(())
        };
        for (name, column) in &self.columns {
            self.budget.spend(20)?;
            if let Some(value) = self.value(column, document, distances)? {
                add(name, if let Column::Field(field) = column { &field.name } else { b"" }, value)?;
            }
        }
        if let (true, Content::Hash(pairs)) = (self.returns_all_fields, document.content) {
            for (name, value) in pairs {
                if !self.index.options.hides(name) && self.columns.iter().all(|(column, _)| column != name) {
                    add(name, name, Reply::Bulk(value.clone()))?;
                }
            }
        }
        self.highlighter = highlighter;
        Ok(content)
    }

    fn value(
        &self,
        column: &Column<'_>,
        document: Document<'_>,
        distances: &[Option<f64>],
    ) -> Result<Option<Reply>, Error> {
        let number = |number| Reply::Bulk(format_number(number).into());
        let (locator, field) = match column {
            Column::Key => return Ok(Some(Reply::Bulk(Bytes::copy_from_slice(document.key)))),
            Column::Distance(name) => return Ok(distances[*name].map(number)),
            Column::Field(field) => (&field.locator, Some(field)),
            Column::Other(locator) => (locator, None),
        };
        match document.content {
            Content::Json(json) if field.is_some() || locator.identifier.starts_with(b"$") => {
                let selected = locator.selected(json);
                let is_sortable = field.is_some_and(|field| field.sortable);
                let dialect = match selected {
                    [] => return Ok(None),
                    [Selected::Parsed(Value::Null)] if is_sortable && self.dialect >= 3 => return Ok(None),
                    // Redis has its own copy of a sortable value, which is never an array.
                    [Selected::Parsed(Value::String(_) | Value::Number(_))] if is_sortable => 2,
                    _ => self.dialect,
                };
                Ok(Some(show_json(selected, dialect, self.budget)?.map_or(Reply::Null, Reply::Bulk)))
            }
            Content::Hash(_)
                if !self.returns_all_fields && field.is_some_and(|field| matches!(field.kind, Kind::Numeric)) =>
            {
                Ok(locator.text(document, self.budget)?.and_then(parse_float).map(number))
            }
            _ => Ok(load(locator, document, self.dialect, self.budget)?.map(Reply::Bulk)),
        }
    }
}
