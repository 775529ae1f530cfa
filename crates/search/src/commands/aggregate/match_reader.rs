//! [`MatchReader`]: builds the input row of a match from its segment's columns, and loads the document only if they lack a value.
//!
//! A segment has a sort column for every field, whether SORTABLE or not. A column is used only where it gives exactly the value that the
//! document would give, so a reply does not depend on the progress of indexing.

use super::input::{RowSource, SlotSource, fields_for_inputs, read_row};
use super::plan::Plan;
use super::row::{Row, Slot};
use crate::budget::Budget;
use crate::documents::fields::FieldsToLoad;
use crate::documents::{Document, Documents};
use crate::error::Error;
use crate::execute::{CollectOptions, MatchedKey};
use crate::expression::Value;
use crate::index::IndexDefinition;
use crate::index::field_values::fields_for_indexing;
use crate::schema::{DocumentType, FieldKind};
use crate::segment::Column;
use crate::segment::format::{SortValue, sort_table_number};

/// The estimated memory of an open column, which keeps one chunk.
const OPEN_COLUMN_BYTES: usize = 8 << 10;
/// The most columns that stay open, over all segments. Opening more closes the others.
const OPEN_COLUMNS_MAX: usize = 256;

/// Where an input value is found without its document.
#[derive(Clone, Copy)]
enum Origin {
    Match,
    /// The sort column of the field at this position in the schema.
    Column(usize),
}

pub(super) struct MatchReader<'a> {
    inputs: &'a [(Slot, SlotSource<'a>)],
    /// The origin of each input; `None` if any input needs the document.
    origins: Option<Vec<Origin>>,
    /// The open columns, by segment and then by input.
    columns: Vec<Vec<Option<Column<'a>>>>,
    open_columns: usize,
    /// The highest value of `open_columns` so far, for which memory is charged.
    charged_columns: usize,
    fields: FieldsToLoad,
    /// Whether a document that was loaded for matching has all of `fields`.
    are_fields_indexed: bool,
    dialect: u8,
    documents: &'a dyn Documents,
}

fn origin_of(input: &SlotSource<'_>, index: &IndexDefinition, dialect: u8) -> Option<Origin> {
    let is_hash = index.schema.source == DocumentType::Hash;
    let (field, is_exact) = match *input {
        SlotSource::Key | SlotSource::Score | SlotSource::MatchedTerms | SlotSource::Number(_) => {
            return Some(Origin::Match);
        }
        SlotSource::Version | SlotSource::Verbatim(_) | SlotSource::Other(_) | SlotSource::Hash => return None,
        // A column cannot tell a JSON scalar from an array that starts with it. Only sort values before dialect 3 ignore the difference.
        SlotSource::Sortable(field) => (field, is_hash || dialect < 3),
        // After SKIPINITIALSCAN, a NUMERIC field may hold a text, which its column lacks.
        SlotSource::Field(field) if matches!(field.kind, FieldKind::Numeric) => {
            (field, is_hash && !index.skips.skips_field(&field.name, 0))
        }
        SlotSource::Field(field) => (field, is_hash && (!field.sortable || field.unnormalized)),
    };
    index.schema.fields.iter().position(|other| std::ptr::eq(other, field)).filter(|_| is_exact).map(Origin::Column)
}

impl<'a> MatchReader<'a> {
    pub(super) fn new(
        index: &IndexDefinition,
        plan: &'a Plan<'a>,
        dialect: u8,
        documents: &'a dyn Documents,
    ) -> MatchReader<'a> {
        let fields = fields_for_inputs(&plan.inputs);
        MatchReader {
            inputs: &plan.inputs,
            origins: plan.inputs.iter().map(|(_, input)| origin_of(input, index, dialect)).collect(),
            columns: Vec::new(),
            open_columns: 0,
            charged_columns: 0,
            are_fields_indexed: fields.is_subset_of(&fields_for_indexing(index)),
            fields,
            dialect,
            documents,
        }
    }

    /// The details that the search must deliver with each match.
    pub(super) fn collect_options(&self) -> CollectOptions {
        CollectOptions {
            in_order: true,
            scores: self.inputs.iter().any(|(_, input)| matches!(input, SlotSource::Score)),
            terms: self
                .inputs
                .iter()
                .any(|(_, input)| matches!(input, SlotSource::MatchedTerms | SlotSource::Number(_))),
            ..CollectOptions::default()
        }
    }

    /// Passes the row of a match to `each`, and charges the row's memory to `budget`.
    pub(super) fn read(
        &mut self,
        matched: &MatchedKey<'_>,
        budget: &dyn Budget,
        each: &mut dyn FnMut(Row) -> Result<(), Error>,
    ) -> Result<(), Error> {
        if let Some(row) = self.read_columns(matched, budget)? {
            return each(row);
        }
        let emit = &mut |document: Document<'_>| {
            let source = RowSource { document, numbers: matched.distances, found: Some(matched) };
            each(read_row(self.inputs, &source, self.dialect, budget)?)
        };
        if self.are_fields_indexed {
            matched.with_document(&self.fields, self.documents, emit)
        } else {
            self.documents.load_fields(matched.key, &self.fields, emit)
        }
    }

    /// Returns `None` if the row needs the document.
    fn read_columns(&mut self, matched: &MatchedKey<'_>, budget: &dyn Budget) -> Result<Option<Row>, Error> {
        let source =
            RowSource { document: Document::key_only(matched.key), numbers: matched.distances, found: Some(matched) };
        let (inputs, mut row) = (self.inputs, Row::default());
        // Fill the last slot first, so that the row is resized only once.
        for (at, (slot, input)) in inputs.iter().enumerate().rev() {
            let value = match (self.origins.as_ref().map(|origins| origins[at]), matched.segment_row) {
                (Some(Origin::Match), _) => input.read(&source, self.dialect, budget)?,
                (Some(Origin::Column(field)), Some((segment, number))) => {
                    match SortValue::decode(self.column(segment, at, field)?.get(number)?) {
                        SortValue::Missing => None,
                        SortValue::Number(number) => Some(Value::Number(number)),
                        SortValue::Text(text) => Some(Value::from_text(text)),
                        SortValue::Unknown => return Ok(None),
                    }
                }
                (None, _) | (Some(Origin::Column(_)), None) => return Ok(None),
            };
            if let Some(value) = value {
                row.set(*slot, value.charge_to_budget(budget)?);
            }
        }
        budget.spend(50 + 20 * inputs.last().map_or(0, |(slot, _)| *slot))?;
        Ok(Some(row))
    }

    fn column(&mut self, segment: usize, input: usize, field: usize) -> Result<&mut Column<'a>, Error> {
        if self.open_columns > OPEN_COLUMNS_MAX.max(self.inputs.len()) {
            self.columns.clear();
            self.open_columns = 0;
        }
        if self.columns.len() <= segment {
            self.columns.resize_with(segment + 1, Vec::new);
        }
        self.columns[segment].resize_with(self.inputs.len(), || None);
        match &mut self.columns[segment][input] {
            Some(column) => Ok(column),
            closed => {
                self.open_columns += 1;
                if self.open_columns > self.charged_columns {
                    self.documents.hold(OPEN_COLUMN_BYTES)?;
                    self.charged_columns += 1;
                }
                Ok(closed.insert(self.documents.segments()?[segment].column(sort_table_number(field), self.documents)?))
            }
        }
    }
}
