//! [`MatchReader`]: borrows the input row of a match from its segment's columns, and loads the document only if they lack a value that
//! the result depends on.
//!
//! A segment has a sort column for every field, whether SORTABLE or not. A column is used only where it gives exactly the value that the
//! document would give, so a reply does not depend on the progress of indexing.

use bytes::Bytes;
use smallvec::SmallVec;

use super::column_value::{ColumnValue, print_in_array};
use super::input::{RowLoader, RowSource, SlotSource, matched_terms, version_text};
use super::plan::{Plan, Step};
use super::request::Request;
use super::row::{CowRow, MatchDetails, ReadVersion, RowSink, Slot};
use super::segment_columns::{ColumnInput, OpenColumns, SegmentColumns};
use crate::budget::{Budget, ScopedBudget};
use crate::documents::Document;
use crate::error::Error;
use crate::execute::ordered::{Match, has_versions};
use crate::execute::{CollectOptions, MatchedKey};
use crate::expression::{Value, ValueRef};
use crate::index::IndexDefinition;
use crate::query::Query;
use crate::segment::Column;
use crate::segment::format::{SortEntry, SortValue};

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
    Column(usize, ColumnValue),
    Document,
}

pub(super) struct MatchReader<'a> {
    plan: &'a Plan<'a>,
    query: &'a Query,
    loader: &'a RowLoader<'a>,
    origins: Vec<(Slot, Origin)>,
    /// The length of an input row.
    slots: usize,
    /// Whether every row needs its document, so that reading columns is of no use.
    always_loads: bool,
    reads_keys: bool,
    reads_scores: bool,
    reads_terms: bool,
    reads_versions: bool,
    /// Whether a SORTBY orders ties by version. `None` until the first match, by which the shards have told whether they can.
    orders_by_version: Option<bool>,
    columns: OpenColumns<'a>,
    /// Whether a document that was loaded for matching has all fields that the inputs need.
    are_fields_indexed: bool,
}

fn origin_of(slot: Slot, input: &SlotSource<'_>, plan: &Plan<'_>, index: &IndexDefinition, dialect: u8) -> Origin {
    match *input {
        SlotSource::Key => Origin::Key,
        SlotSource::Score => Origin::Score,
        SlotSource::Number(at) => Origin::Distance(at),
        SlotSource::MatchedTerms => Origin::Terms,
        SlotSource::Version => Origin::Version,
        SlotSource::Other(_) | SlotSource::Hash => Origin::Document,
        SlotSource::Field(_) | SlotSource::Verbatim(_) | SlotSource::Sortable(_) => {
            let column = ColumnValue::of_input(input, index, dialect).and_then(|(field, value)| {
                let position = index.schema.fields.iter().position(|other| std::ptr::eq(other, field))?;
                let needs_text = value == ColumnValue::NumberWithoutText && plan.copies_early(slot);
                (!needs_text).then_some(Origin::Column(position, value))
            });
            column.unwrap_or(Origin::Document)
        }
    }
}

impl<'a> MatchReader<'a> {
    pub(super) fn new(
        index: &IndexDefinition,
        request: &Request<'_>,
        query: &'a Query,
        plan: &'a Plan<'a>,
        loader: &'a RowLoader<'a>,
    ) -> MatchReader<'a> {
        let inputs = plan.inputs.iter();
        let origins =
            Vec::from_iter(inputs.map(|(slot, input)| (*slot, origin_of(*slot, input, plan, index, loader.dialect))));
        let has = |wanted: Origin| origins.iter().any(|&(_, origin)| origin == wanted);
        let always_loads = has(Origin::Document) && plan.steps.iter().all(|step| matches!(step, Step::Apply(..)));
        let column_of = |&(slot, origin): &(Slot, Origin)| match origin {
            Origin::Column(field, value) if !always_loads => Some(ColumnInput { slot, field, value }),
            _ => None,
        };
        // Neighbours arrive by distance, but versions can be read only in key order.
        let has_ties = request.sorts_matches() && query.nearest.is_none();
        let reads_versions = has(Origin::Version);
        let columns = origins.iter().filter_map(column_of).collect();
        MatchReader {
            plan,
            query,
            loader,
            slots: origins.iter().map(|(slot, _)| slot + 1).max().unwrap_or(0),
            always_loads,
            reads_keys: has(Origin::Key),
            reads_scores: has(Origin::Score),
            reads_terms: has(Origin::Terms),
            reads_versions,
            orders_by_version: (!has_ties).then_some(false),
            columns: OpenColumns::new(columns, (reads_versions || has_ties) && !always_loads, loader.documents),
            origins,
            are_fields_indexed: loader.fields.is_subset_of(index.covered_fields()),
        }
    }

    /// The details that the search must deliver with each match.
    pub(super) fn collect_options(&self) -> CollectOptions {
        let terms = self.origins.iter().any(|(_, origin)| matches!(origin, Origin::Terms | Origin::Distance(_)));
        CollectOptions {
            in_order: true,
            scores: self.reads_scores,
            terms,
            versions: self.orders_by_version != Some(false),
            best: self.plan.best_scores_needed().filter(|_| !terms),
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
        if self.orders_by_version.is_none() {
            self.orders_by_version = Some(has_versions(self.query, self.reads_scores, self.loader.documents));
        }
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
        let (mut key, mut key_column, mut version, mut versions) = (found.map(|found| found.key), None, None, None);
        let mut values = SmallVec::<[SortValue<'_>; 8]>::from_elem(SortValue::Missing, self.slots);
        let (mut is_complete, mut printed) = (true, Vec::new());
        if let Some((segment, row)) = segment_row {
            let SegmentColumns { keys, values: columns, versions: reader } = self.columns.of_segment(segment)?;
            is_complete = read_sort_columns(columns, row, &mut values, &mut printed)?;
            if self.reads_keys && key.is_none() {
                key = Some(keys.get(row)?);
            } else {
                key_column = Some((keys, row));
            }
            if let Some(reader) = reader {
                version = self.reads_versions.then(|| reader.get(row, u64::MAX)).transpose()?.map(version_text);
                versions = Some((reader, row));
            }
        }
        for &(slot, origin) in &self.origins {
            let value = match origin {
                Origin::Column(..) if segment_row.is_some() => values[slot],
                Origin::Column(..) | Origin::Document => SortValue::Unknown,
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
        if !is_complete {
            let is_at_hand = self.are_fields_indexed && found.is_some_and(MatchedKey::has_document);
            if is_at_hand || self.reads_terms || sink.needs_unknown_values(&row) {
                return Ok(false);
            } else if let (None, Some((keys, row))) = (key, key_column) {
                key = Some(keys.get(row)?);
            }
        }
        let read_version: &mut ReadVersion<'_> = &mut |limit| match &mut versions {
            Some((reader, row)) => reader.get(*row, limit),
            None => found.map_or(Ok(0), MatchedKey::unindexed_version),
        };
        let read_version = (self.orders_by_version == Some(true)).then_some(read_version);
        let details = MatchDetails { unloaded_key: key.filter(|_| !is_complete), read_version };
        if printed.is_empty() && !self.reads_terms {
            sink.push(row, details)?;
        } else {
            let scope = ScopedBudget::new(budget);
            sink.push(with_owned_values(row, printed, &self.plan.inputs, found, &scope)?, details)?;
        }
        Ok(true)
    }

    fn read_document(&mut self, matched: Match<'_>, budget: &dyn Budget, sink: &mut dyn RowSink) -> Result<(), Error> {
        let found = if let Match::Keyed(found) = matched { Some(found) } else { None };
        let (loader, scope) = (self.loader, ScopedBudget::new(budget));
        let orders_by_version = self.orders_by_version == Some(true);
        let emit = &mut |document: Document<'_>| {
            let source = RowSource { document, numbers: found.map_or(&[], |found| found.distances), found };
            let read_version: &mut ReadVersion<'_> = &mut |_| Ok(document.version);
            let details = MatchDetails { unloaded_key: None, read_version: orders_by_version.then_some(read_version) };
            sink.push(CowRow::Owned(loader.read_row(&source, &scope)?), details)
        };
        match found.filter(|_| self.are_fields_indexed) {
            Some(found) => found.with_document(&loader.fields, loader.documents, emit),
            None => loader.documents.load_fields(key_of(matched, &mut self.columns)?, &loader.fields, emit),
        }
    }
}

fn key_of<'k>(matched: Match<'k>, columns: &'k mut OpenColumns<'_>) -> Result<&'k [u8], Error> {
    match matched {
        Match::Row { segment, row } => columns.of_segment(segment)?.keys.get(row),
        Match::Keyed(found) => Ok(found.key),
    }
}

/// Reads a row of sort columns into `values`, and the texts that replies show instead into `printed`. Returns false if only the document
/// has such a text.
#[inline]
fn read_sort_columns<'c>(
    columns: &'c mut [(ColumnInput, Column<'_>)],
    row: u32,
    values: &mut [SortValue<'c>],
    printed: &mut Vec<(Slot, Bytes)>,
) -> Result<bool, Error> {
    let mut has_all_texts = true;
    for (input, column) in columns {
        let entry = SortEntry::decode(column.get(row)?);
        values[input.slot] = input.value.read(entry);
        if input.value == ColumnValue::InArray {
            printed.extend(print_in_array(entry).map(|text| (input.slot, text)));
        }
        has_all_texts &= input.value != ColumnValue::NumberWithoutText;
    }
    Ok(has_all_texts)
}

/// Adds the values that a borrowed row cannot hold: printed texts and matched terms.
fn with_owned_values<'r>(
    mut row: CowRow<'r>,
    printed: Vec<(Slot, Bytes)>,
    inputs: &[(Slot, SlotSource<'_>)],
    found: Option<&MatchedKey<'_>>,
    budget: &dyn Budget,
) -> Result<CowRow<'r>, Error> {
    for (slot, text) in printed {
        let value = row.get(slot).map_or(Value::Null, ValueRef::to_value);
        row = row.with_value(slot, Value::Printed(Box::new(value), text), budget)?;
    }
    for (slot, input) in inputs {
        if let (SlotSource::MatchedTerms, Some(found)) = (input, found) {
            row = row.with_value(*slot, matched_terms(found), budget)?;
        }
    }
    Ok(row)
}
