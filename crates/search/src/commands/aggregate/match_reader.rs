//! [`MatchReader`]: borrows the input row of a match from its segment's columns, and loads the document only if they lack a value that
//! the result depends on.
//!
//! A segment has a sort column for every field, whether SORTABLE or not. A column is used only where it gives exactly the value that the
//! document would give, so a reply does not depend on the progress of indexing.

use smallvec::SmallVec;

use super::input::{RowSource, SlotSource, fields_for_inputs, matched_terms, read_row, version_text};
use super::plan::{Plan, Step};
use super::row::{CowRow, RowSink, Slot};
use super::segment_columns::{OpenColumns, SegmentColumns};
use crate::budget::{Budget, ScopedBudget};
use crate::documents::fields::FieldsToLoad;
use crate::documents::{Document, Documents};
use crate::error::Error;
use crate::execute::ordered::Match;
use crate::execute::{CollectOptions, MatchedKey};
use crate::index::IndexDefinition;
use crate::schema::{DocumentType, FieldKind};
use crate::segment::format::SortValue;

/// Where an input value is found.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    Key,
    Score,
    Distance(usize),
    /// The matched terms are a list, which a borrowed row cannot hold.
    Terms,
    Version,
    /// The sort column of the field at this position in the schema.
    Column(usize),
    Document,
}

pub(super) struct MatchReader<'a> {
    inputs: &'a [(Slot, SlotSource<'a>)],
    origins: Vec<(Slot, Origin)>,
    /// The length of an input row.
    slots: usize,
    /// Whether every row needs its document, so that reading columns is of no use.
    always_loads: bool,
    reads_keys: bool,
    reads_terms: bool,
    columns: OpenColumns<'a>,
    fields: FieldsToLoad,
    /// Whether a document that was loaded for matching has all of `fields`.
    are_fields_indexed: bool,
    dialect: u8,
    documents: &'a dyn Documents,
}

fn origin_of(input: &SlotSource<'_>, index: &IndexDefinition, dialect: u8) -> Origin {
    let is_hash = index.schema.source == DocumentType::Hash;
    let (field, is_exact) = match *input {
        SlotSource::Key => return Origin::Key,
        SlotSource::Score => return Origin::Score,
        SlotSource::Number(at) => return Origin::Distance(at),
        SlotSource::MatchedTerms => return Origin::Terms,
        SlotSource::Version => return Origin::Version,
        SlotSource::Verbatim(_) | SlotSource::Other(_) | SlotSource::Hash => return Origin::Document,
        // A column cannot tell a JSON scalar from an array that starts with it. Only sort values before dialect 3 ignore the difference.
        SlotSource::Sortable(field) => (field, is_hash || dialect < 3),
        // After SKIPINITIALSCAN, a NUMERIC field may hold a text, which its column lacks.
        SlotSource::Field(field) if matches!(field.kind, FieldKind::Numeric) => {
            (field, is_hash && !index.skips.skips_field(&field.name, 0))
        }
        SlotSource::Field(field) => (field, is_hash && (!field.sortable || field.unnormalized)),
    };
    let position = index.schema.fields.iter().position(|other| std::ptr::eq(other, field));
    position.filter(|_| is_exact).map_or(Origin::Document, Origin::Column)
}

impl<'a> MatchReader<'a> {
    pub(super) fn new(
        index: &IndexDefinition,
        plan: &'a Plan<'a>,
        dialect: u8,
        documents: &'a dyn Documents,
    ) -> MatchReader<'a> {
        let fields = fields_for_inputs(&plan.inputs);
        let origins = Vec::from_iter(plan.inputs.iter().map(|(slot, input)| (*slot, origin_of(input, index, dialect))));
        let has = |wanted: Origin| origins.iter().any(|&(_, origin)| origin == wanted);
        let always_loads =
            has(Origin::Document) && !matches!(plan.steps.first(), Some(Step::Sort(..) | Step::Group(_)));
        let column_of = |&(slot, origin): &(Slot, Origin)| match origin {
            Origin::Column(field) if !always_loads => Some((slot, field)),
            _ => None,
        };
        let reads_versions = has(Origin::Version) && !always_loads;
        MatchReader {
            inputs: &plan.inputs,
            slots: origins.iter().map(|(slot, _)| slot + 1).max().unwrap_or(0),
            always_loads,
            reads_keys: has(Origin::Key),
            reads_terms: has(Origin::Terms),
            columns: OpenColumns::new(origins.iter().filter_map(column_of).collect(), reads_versions, documents),
            origins,
            are_fields_indexed: fields.is_subset_of(index.covered_fields()),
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

    pub(super) fn key_of<'k>(&'k mut self, matched: Match<'k>) -> Result<&'k [u8], Error> {
        key_of(matched, &mut self.columns)
    }

    /// Passes the row of a match to `sink`.
    #[inline]
    pub(super) fn read(
        &mut self,
        matched: Match<'_>,
        budget: &impl Budget,
        sink: &mut impl RowSink,
    ) -> Result<(), Error> {
        if self.always_loads || !self.read_columns(matched, budget, sink)? {
            self.read_document(matched, budget, sink)?;
        }
        Ok(())
    }

    /// Returns false if the row needs the document, and so has not gone to `sink`.
    #[inline]
    fn read_columns(
        &mut self,
        matched: Match<'_>,
        budget: &impl Budget,
        sink: &mut impl RowSink,
    ) -> Result<bool, Error> {
        budget.spend(20 + 10 * self.slots)?;
        let (found, segment_row) = match matched {
            Match::Row { segment, row } => (None, Some((segment, row))),
            Match::Keyed(found) => (Some(found), found.segment_row),
        };
        let (mut key, mut version) = (found.map(|found| found.key), None);
        let mut values = SmallVec::<[SortValue<'_>; 8]>::from_elem(SortValue::Missing, self.slots);
        if let Some((segment, row)) = segment_row {
            let SegmentColumns { keys, values: columns, versions } = self.columns.of_segment(segment)?;
            for (slot, column) in columns {
                values[*slot] = SortValue::decode(column.get(row)?);
            }
            if self.reads_keys && key.is_none() {
                key = Some(keys.get(row)?);
            }
            if let Some(versions) = versions {
                version = Some(version_text(versions.get(row, u64::MAX)?));
            }
        }
        let mut is_complete = true;
        for &(slot, origin) in &self.origins {
            let value = match origin {
                Origin::Column(_) if segment_row.is_some() => values[slot],
                Origin::Column(_) | Origin::Document => SortValue::Unknown,
                Origin::Key => key.map_or(SortValue::Unknown, SortValue::Text),
                Origin::Version => version.as_ref().map_or(SortValue::Unknown, |text| SortValue::Text(text)),
                Origin::Score => found.map_or(SortValue::Missing, |found| SortValue::Number(found.score)),
                Origin::Distance(at) => {
                    found.and_then(|found| found.distances[at]).map_or(SortValue::Missing, SortValue::Number)
                }
                Origin::Terms => SortValue::Missing,
            };
            is_complete &= !matches!(value, SortValue::Unknown);
            values[slot] = value;
        }
        let row = CowRow::Borrowed(&values);
        if !is_complete && (self.reads_terms || sink.needs_unknown_values(&row)) {
            return Ok(false);
        }
        match found.filter(|_| self.reads_terms) {
            Some(found) => push_with_terms(row, self.inputs, found, budget, sink)?,
            None => sink.push(row)?,
        }
        Ok(true)
    }

    fn read_document(&mut self, matched: Match<'_>, budget: &dyn Budget, sink: &mut dyn RowSink) -> Result<(), Error> {
        let found = if let Match::Keyed(found) = matched { Some(found) } else { None };
        let (inputs, dialect, scope) = (self.inputs, self.dialect, ScopedBudget::new(budget));
        let emit = &mut |document: Document<'_>| {
            let source = RowSource { document, numbers: found.map_or(&[], |found| found.distances), found };
            sink.push(CowRow::Owned(read_row(inputs, &source, dialect, &scope)?))
        };
        match found.filter(|_| self.are_fields_indexed) {
            Some(found) => found.with_document(&self.fields, self.documents, emit),
            None => self.documents.load_fields(key_of(matched, &mut self.columns)?, &self.fields, emit),
        }
    }
}

fn key_of<'k>(matched: Match<'k>, columns: &'k mut OpenColumns<'_>) -> Result<&'k [u8], Error> {
    match matched {
        Match::Row { segment, row } => columns.of_segment(segment)?.keys.get(row),
        Match::Keyed(found) => Ok(found.key),
    }
}

/// Adds the matched terms to a row, and passes it to `sink`.
fn push_with_terms(
    mut row: CowRow<'_>,
    inputs: &[(Slot, SlotSource<'_>)],
    found: &MatchedKey<'_>,
    budget: &dyn Budget,
    sink: &mut dyn RowSink,
) -> Result<(), Error> {
    let scope = ScopedBudget::new(budget);
    for (slot, _) in inputs.iter().filter(|(_, input)| matches!(input, SlotSource::MatchedTerms)) {
        row = row.with_value(*slot, matched_terms(found), &scope)?;
    }
    sink.push(row)
}
