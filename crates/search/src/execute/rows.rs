//! The matches in one segment: a [`Selection`] of its rows, and a [`RowReader`] that gives these to the matcher.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;

use super::candidates::{Candidates, Sieve, select};
use super::document_matcher::{DocumentMatcher, Found};
use crate::budget::{Budget, Scope};
use crate::documents::Documents;
use crate::error::Error;
use crate::execute::matcher::TermId;
use crate::index::field_values::{FieldValues, Item};
use crate::query::{Condition, Scorer};
use crate::schema::Kind;
use crate::segment::format::{Details, KEYS, NORMS, Norms, POSTINGS, item_table, numbers, points};
use crate::segment::postings::Cursor;
use crate::segment::{Column, Segment};

/// The candidates of a query in a segment.
pub(super) struct Selection<'a> {
    pub(super) segment: &'a Segment,
    pub(super) documents: &'a dyn Documents,
    pub(super) candidates: Candidates,
    /// The query's terms, each with its ordinal in the segment's term table.
    pub(super) terms: Vec<(TermId, u32)>,
}

impl<'a> Selection<'a> {
    /// Adds a segment to the scoring statistics, and returns its candidates if it has any. Their memory is charged to `kept`.
    pub(super) fn of(
        segment: &'a Segment,
        document_matcher: &mut DocumentMatcher<'a>,
        kept: &dyn Budget,
    ) -> Result<Option<Selection<'a>>, Error> {
        let DocumentMatcher { index, query, documents, .. } = *document_matcher;
        let scope = Scope::new(documents);
        let found = document_matcher.count_segment(segment, &scope)?;
        let mut probes = vec![Vec::new(); query.probes.len()];
        for term in &found {
            for &probe in &document_matcher.matcher.terms.get(term.id).probes {
                probes[probe].push(term);
            }
        }
        let mut among = segment.listed(documents)?;
        if let Some(keys) = &query.options.in_keys {
            *among.to_mut() &= segment.rows_of(keys.iter().map(|key| &key[..]), documents)?;
        }
        let candidates = Sieve { index, query, segment, pages: documents, probes }.node(&query.root, &among)?;
        if candidates.rows.is_empty() {
            return Ok(None);
        }
        let terms = Vec::from_iter(found.iter().map(|term| (term.id, term.place)));
        kept.hold(candidates.rows.serialized_size() + size_of_val(&terms[..]))?;
        Ok(Some(Selection { segment, documents, candidates, terms }))
    }

    /// Removes the candidates that do not match.
    pub(super) fn make_exact(&mut self, document_matcher: &mut DocumentMatcher<'a>) -> Result<(), Error> {
        if !self.candidates.are_exact {
            let mut reader = RowReader::new(self, false, document_matcher)?;
            let rows = select(&self.candidates.rows, |row| Ok(reader.test(row, document_matcher)?.is_some()))?;
            self.candidates = Candidates { rows, are_exact: true };
        }
        Ok(())
    }
}

/// Tests the candidates of a segment, in ascending order.
pub(super) enum RowReader<'a> {
    /// Every candidate matches, and neither scores nor matched terms are needed.
    Certain,
    Postings(Box<PostingReader<'a>>),
    /// Loads each document, because the segment lacks the shapes, exact vectors or payloads that the query needs. Holds the key column.
    Documents(Column<'a>),
}

impl<'a> RowReader<'a> {
    pub(super) fn new(
        selection: &Selection<'a>,
        needs_evidence: bool,
        document_matcher: &DocumentMatcher<'_>,
    ) -> Result<RowReader<'a>, Error> {
        let (mut fields, mut needs_documents) =
            (Vec::new(), needs_evidence && document_matcher.query.options.scorer == Scorer::Hamming);
        document_matcher.query.root.walk(&mut |node| match node.condition {
            Condition::Numeric { field, .. } | Condition::Geo { field, .. } | Condition::Missing { field } => {
                fields.push(field)
            }
            Condition::Shape { .. } | Condition::Near { .. } => needs_documents = true,
            _ => {}
        });
        let column = |table| selection.segment.column(table, selection.documents);
        if needs_documents {
            return Ok(RowReader::Documents(column(KEYS)?));
        } else if selection.candidates.are_exact && !needs_evidence {
            return Ok(RowReader::Certain);
        }
        fields.sort_unstable();
        fields.dedup();
        let mut reader = Box::new(PostingReader {
            scope: Scope::new(selection.documents),
            cursors: Vec::with_capacity(selection.terms.len()),
            ahead: BinaryHeap::new(),
            items: fields
                .into_iter()
                .map(|field| Ok((field, column(item_table(field))?)))
                .collect::<Result<_, Error>>()?,
            norms: column(NORMS)?,
            field_values: FieldValues::empty(document_matcher.index),
        });
        let (mut entries, first) = (column(POSTINGS)?, selection.candidates.rows.min().unwrap_or(0));
        for (at, &(id, place)) in selection.terms.iter().enumerate() {
            let mut cursor = Cursor::new(&entries);
            reader.scope.hold(cursor.open(&mut entries, place)?)?;
            reader.ahead.extend(cursor.advance(first)?.map(|row| Reverse((row, at))));
            reader.cursors.push((id, cursor));
        }
        Ok(RowReader::Postings(reader))
    }

    #[inline]
    pub(super) fn test(
        &mut self,
        row: u32,
        document_matcher: &mut DocumentMatcher<'_>,
    ) -> Result<Option<Found>, Error> {
        match self {
            RowReader::Certain => Ok(Some(Found::unexplained())),
            RowReader::Postings(reader) => reader.test(row, document_matcher),
            RowReader::Documents(keys) => document_matcher.test_key(keys.get(row)?),
        }
    }
}

/// Feeds the matcher from a row's postings and columns, so that the document need not be loaded.
pub(super) struct PostingReader<'a> {
    /// Accounts for the memory of the cursors.
    scope: Scope<'a>,
    cursors: Vec<(TermId, Cursor<'a>)>,
    /// A min-heap of `(current row, cursor index)` for the cursors that are not exhausted.
    ahead: BinaryHeap<Reverse<(u32, usize)>>,
    /// The fields whose values the query tests.
    items: Vec<(usize, Column<'a>)>,
    norms: Column<'a>,
    field_values: FieldValues<'static>,
}

impl PostingReader<'_> {
    fn test(&mut self, row: u32, document_matcher: &mut DocumentMatcher<'_>) -> Result<Option<Found>, Error> {
        document_matcher.matcher.terms.clear_postings();
        while let Some(mut lowest) = self.ahead.peek_mut().filter(|lowest| lowest.0.0 <= row) {
            let Reverse((current, at)) = *lowest;
            let (id, cursor) = &mut self.cursors[at];
            if current == row {
                document_matcher.matcher.terms.post_stored(*id, Details::decode(cursor.details())?)?;
            }
            match cursor.advance(row)? {
                Some(next) => *lowest = Reverse((next, at)),
                None => _ = PeekMut::pop(lowest),
            }
        }
        for (field, column) in &mut self.items {
            let items =
                column.get(row)?.get(1..).map(|items| match document_matcher.index.schema.fields[*field].kind {
                    Kind::Numeric => numbers(items).map(Item::Number).collect(),
                    Kind::Geo => points(items).map(Item::Point).collect(),
                    _ => Default::default(),
                });
            self.field_values.set_items(*field, items);
        }
        let Some(matched) =
            document_matcher.matcher.test_filter(&self.field_values, &Scope::new(document_matcher.documents))?
        else {
            return Ok(None);
        };
        document_matcher.found(matched, Norms::decode(self.norms.get(row)?), None).map(Some)
    }
}
