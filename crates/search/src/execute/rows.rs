//! Matches a query against one segment. [`SegmentCandidates`] holds the rows (doc ids) that may match. [`RowMatcher`] checks whether each
//! row really matches, and collects the data needed to score it.

use std::cmp::Reverse;
use std::collections::binary_heap::PeekMut;
use std::collections::{BTreeSet, BinaryHeap};
use std::rc::Rc;

use dstore_vectors::DistanceBounds;

use super::candidates::{CandidateFinder, Candidates, filter_rows};
use super::distances::{Precision, RowDistances};
use super::document_matcher::{DocumentMatcher, UnscoredMatch};
use super::expansions::CopiedPostings;
use crate::budget::{Budget, ScopedBudget};
use crate::documents::Documents;
use crate::error::Error;
use crate::execute::matcher::TermId;
use crate::index::IndexDefinition;
use crate::index::field_values::{FieldValue, FieldValues};
use crate::query::{Condition, Node, Query, Scorer, VectorClause};
use crate::schema::FieldKind;
use crate::segment::format::{
    KEYS_TABLE, NORMS_TABLE, Norms, POSTINGS_TABLE, PostingPayload, decode_numbers, decode_points, decode_shapes,
    value_table_number,
};
use crate::segment::postings::PostingsCursor;
use crate::segment::{Column, Copies, Segment, VersionReader};

/// The rows (doc ids) of one segment that may match a query.
pub(super) struct SegmentCandidates<'a> {
    index: &'a IndexDefinition,
    query: &'a Query,
    pub(super) segment: &'a Segment,
    pub(super) documents: &'a dyn Documents,
    pub(super) candidates: Candidates,
    /// The query's terms, each with its ordinal in the segment's term table.
    pub(super) terms: Vec<(TermId, u32)>,
    /// The postings of the expanded terms that are not in `terms`.
    pub(super) copied: Option<Rc<CopiedPostings>>,
}

impl<'a> SegmentCandidates<'a> {
    /// Finds the rows of a segment that may match the query, and adds the segment's documents to the scoring statistics. Returns `None` if
    /// no row can match. The result's memory is charged to the budget `kept`.
    pub(super) fn find_and_add_corpus_stats(
        segment: &'a Segment,
        document_matcher: &mut DocumentMatcher<'a>,
        kept: &dyn Budget,
    ) -> Result<Option<SegmentCandidates<'a>>, Error> {
        let DocumentMatcher { index, query, documents, .. } = *document_matcher;
        let scope = ScopedBudget::new(documents);
        let found = document_matcher.add_segment_statistics(segment, &scope)?;
        let mut probes = vec![Vec::new(); query.probes.len()];
        for term in &found {
            for &probe in &document_matcher.matcher.terms.get(term.id).probes {
                probes[probe].push(term);
            }
        }
        let mut among = segment.searchable_rows(documents)?;
        if let Some(keys) = &query.options.in_keys {
            *among.to_mut() &= segment.rows_of_keys(keys.iter().map(|key| &key[..]), documents)?;
        }
        let expansions = &document_matcher.expansions;
        let candidates = CandidateFinder { index, query, segment, pages: documents, probes, expansions }
            .evaluate_node(&query.root, &among)?;
        if candidates.rows.is_empty() {
            return Ok(None);
        }
        let terms = Vec::from_iter(found.iter().map(|term| (term.id, term.ordinal)));
        kept.hold(candidates.rows.serialized_size() + size_of_val(&terms[..]))?;
        Ok(Some(SegmentCandidates { index, query, segment, documents, candidates, terms, copied: None }))
    }

    /// A reader of the rows' versions, if the search orders ties by them.
    pub(super) fn versions(&self, document_matcher: &DocumentMatcher<'_>) -> Result<Option<VersionReader<'a>>, Error> {
        document_matcher.reads_versions.then(|| VersionReader::new(self.segment, self.documents)).transpose()
    }

    /// Whether all candidates match without a check, if the caller needs neither scores nor terms.
    pub(super) fn all_match(&self) -> bool {
        let mut ranges = Vec::new();
        collect_vector_ranges(&self.query.root, &mut ranges);
        self.candidates.are_exact && ranges.is_empty() && !needs_documents(self.query, false)
    }

    /// Checks each candidate row against the query, and removes the rows that do not match.
    pub(super) fn verify_candidates(&mut self, document_matcher: &mut DocumentMatcher<'a>) -> Result<(), Error> {
        if !self.candidates.are_exact {
            let mut reader = RowMatcher::for_verdicts(self, document_matcher)?;
            let rows =
                filter_rows(&self.candidates.rows, |row| Ok(reader.match_row(row, document_matcher)?.is_some()))?;
            self.candidates = Candidates { rows, are_exact: true };
        }
        Ok(())
    }
}

/// Appends the VECTOR_RANGE clauses of a subquery to `ranges`, each with its radius.
pub(super) fn collect_vector_ranges<'q>(node: &'q Node, ranges: &mut Vec<(&'q VectorClause, f64)>) {
    if let Condition::Near { clause, radius } = &node.condition {
        ranges.push((clause, *radius));
    }
    for child in node.children() {
        collect_vector_ranges(child, ranges);
    }
}

/// Whether rows can be matched only by loading their documents: for payloads, or several vector ranges on one field.
pub(super) fn needs_documents(query: &Query, needs_scoring_inputs: bool) -> bool {
    let (mut vector_fields, mut needs) =
        (BTreeSet::new(), needs_scoring_inputs && query.options.scorer == Scorer::Hamming);
    query.root.walk(&mut |node| {
        if let Condition::Near { clause, .. } = &node.condition {
            needs |= !vector_fields.insert(clause.field);
        }
    });
    needs
}

/// Verifies a segment's candidate rows against the query, and collects their scoring inputs. Rows must be passed in
/// ascending order.
pub(super) enum RowMatcher<'a> {
    /// Every candidate matches, and neither scores nor matched terms are needed.
    AllMatch,
    Postings(Box<PostingReader<'a>>),
    /// Loads each candidate's document to check it; see [`needs_documents`]. The `Column` maps each row to its document's key.
    Documents(Column<'a>),
}

impl<'a> RowMatcher<'a> {
    pub(super) fn new(
        selection: &SegmentCandidates<'a>,
        needs_scoring_inputs: bool,
        document_matcher: &DocumentMatcher<'_>,
    ) -> Result<RowMatcher<'a>, Error> {
        RowMatcher::open(selection, needs_scoring_inputs, document_matcher.precision, document_matcher)
    }

    /// Returns a matcher whose matches may lack scoring inputs and exact distances.
    pub(super) fn for_verdicts(
        selection: &SegmentCandidates<'a>,
        document_matcher: &DocumentMatcher<'_>,
    ) -> Result<RowMatcher<'a>, Error> {
        RowMatcher::open(selection, false, Precision::Bounds, document_matcher)
    }

    fn open(
        selection: &SegmentCandidates<'a>,
        needs_scoring_inputs: bool,
        precision: Precision,
        document_matcher: &DocumentMatcher<'_>,
    ) -> Result<RowMatcher<'a>, Error> {
        let (mut fields, mut shapes, mut ranges) = (Vec::new(), BTreeSet::new(), Vec::new());
        selection.query.root.walk(&mut |node| {
            if let Condition::Numeric { field, .. } | Condition::Geo { field, .. } | Condition::Missing { field } =
                node.condition
            {
                fields.push(field);
            } else if let Condition::Shape { field, .. } = node.condition {
                shapes.insert(field);
            }
        });
        collect_vector_ranges(&selection.query.root, &mut ranges);
        let open_range = |(clause, radius): (&'a VectorClause, f64)| {
            let copies = selection.segment.copies(clause.field, selection.documents);
            let are_codes_coarse = !copies.is_empty() && !selection.segment.has_sparse_copies(clause.field);
            let is_exact = are_codes_coarse || (clause.yields.is_some() && precision == Precision::Exact);
            Ok(VectorRange {
                distances: RowDistances::new(selection.index, clause, selection.documents)?,
                radius,
                codes: selection.segment.column(value_table_number(clause.field), selection.documents)?,
                copies,
                precision: if is_exact { Precision::Exact } else { Precision::Bounds },
                bounds: None,
            })
        };
        let column = |table| selection.segment.column(table, selection.documents);
        if needs_documents(selection.query, needs_scoring_inputs) {
            return Ok(RowMatcher::Documents(column(KEYS_TABLE)?));
        } else if selection.candidates.are_exact && !needs_scoring_inputs && ranges.is_empty() {
            return Ok(RowMatcher::AllMatch);
        }
        let values = |field| Ok::<_, Error>((field, column(value_table_number(field))?));
        fields.sort_unstable();
        fields.dedup();
        let mut reader = Box::new(PostingReader {
            scope: ScopedBudget::new(selection.documents),
            cursors: Vec::with_capacity(selection.terms.len()),
            heap: BinaryHeap::new(),
            items: fields.into_iter().map(values).collect::<Result<_, Error>>()?,
            shapes: shapes.into_iter().map(values).collect::<Result<_, Error>>()?,
            copied: selection.copied.clone(),
            ranges: ranges.into_iter().map(open_range).collect::<Result<_, Error>>()?,
            keys: column(KEYS_TABLE)?,
            norms: column(NORMS_TABLE)?,
            field_values: FieldValues::empty(document_matcher.index),
        });
        let (mut entries, first) = (column(POSTINGS_TABLE)?, selection.candidates.rows.min().unwrap_or(0));
        for (at, &(id, ordinal)) in selection.terms.iter().enumerate() {
            let mut cursor = PostingsCursor::new(&entries);
            reader.scope.hold(cursor.open_term(&mut entries, ordinal)?)?;
            reader.heap.extend(cursor.advance_to_row(first)?.map(|row| Reverse((row, at))));
            reader.cursors.push((id, cursor));
        }
        Ok(RowMatcher::Postings(reader))
    }

    #[inline]
    pub(super) fn match_row(
        &mut self,
        row: u32,
        document_matcher: &mut DocumentMatcher<'_>,
    ) -> Result<Option<UnscoredMatch>, Error> {
        match self {
            RowMatcher::AllMatch => Ok(Some(UnscoredMatch::placeholder())),
            RowMatcher::Postings(reader) => reader.match_row(row, document_matcher),
            RowMatcher::Documents(keys) => document_matcher.match_key(keys.get(row)?),
        }
    }

    /// Bounds on a distance of `found`, which must be the last match. `alias` is the position in `Query::distance_aliases`.
    pub(super) fn distance_bounds(&self, found: &UnscoredMatch, alias: usize) -> Option<DistanceBounds> {
        let distance = found.distances[alias]?;
        match self {
            RowMatcher::Postings(reader) => {
                reader.ranges.iter().find(|range| range.distances.clause.yields == Some(alias))?.bounds
            }
            RowMatcher::AllMatch | RowMatcher::Documents(_) => Some(DistanceBounds { low: distance, high: distance }),
        }
    }
}

/// Reads a document's terms and field values from a segment, so that the query can be checked without loading the document.
pub(super) struct PostingReader<'a> {
    /// The budget to which the memory of `cursors` is charged.
    scope: ScopedBudget<'a>,
    cursors: Vec<(TermId, PostingsCursor<'a>)>,
    /// A min-heap of `(current row, cursor index)` for the cursors that are not exhausted.
    heap: BinaryHeap<Reverse<(u32, usize)>>,
    /// The segment columns that the query's numeric, geo and `ismissing` conditions read. Each is paired with its field's position in the
    /// schema.
    items: Vec<(usize, Column<'a>)>,
    /// The same for the query's shape conditions.
    shapes: Vec<(usize, Column<'a>)>,
    copied: Option<Rc<CopiedPostings>>,
    ranges: Vec<VectorRange<'a>>,
    keys: Column<'a>,
    norms: Column<'a>,
    field_values: FieldValues<'static>,
}

/// A VECTOR_RANGE clause, with the value column of its field.
struct VectorRange<'a> {
    distances: RowDistances<'a>,
    radius: f64,
    codes: Column<'a>,
    copies: Copies<'a>,
    precision: Precision,
    /// The bounds on the distance of the last row.
    bounds: Option<DistanceBounds>,
}

impl PostingReader<'_> {
    fn match_row(
        &mut self,
        row: u32,
        document_matcher: &mut DocumentMatcher<'_>,
    ) -> Result<Option<UnscoredMatch>, Error> {
        document_matcher.matcher.terms.clear_postings();
        while let Some(mut lowest) = self.heap.peek_mut().filter(|lowest| lowest.0.0 <= row) {
            let Reverse((current, at)) = *lowest;
            let (id, cursor) = &mut self.cursors[at];
            if current == row {
                document_matcher.matcher.terms.set_stored_posting(*id, PostingPayload::decode(cursor.payload())?)?;
            }
            match cursor.advance_to_row(row)? {
                Some(next) => *lowest = Reverse((next, at)),
                None => _ = PeekMut::pop(lowest),
            }
        }
        for (id, payload) in self.copied.iter().flat_map(|copied| copied.of_row(row)) {
            document_matcher.matcher.terms.set_stored_posting(id, PostingPayload::decode(payload)?)?;
        }
        for (field, column) in &mut self.items {
            let items =
                column.get(row)?.get(1..).map(|items| match document_matcher.index.schema.fields[*field].kind {
                    FieldKind::Numeric => decode_numbers(items).map(FieldValue::Number).collect(),
                    FieldKind::Geo => decode_points(items).map(FieldValue::Point).collect(),
                    _ => Default::default(),
                });
            self.field_values.set_values(*field, items);
        }
        for VectorRange { distances, radius, codes, copies, precision, bounds } in &mut self.ranges {
            let (codes, keys) = (codes.get(row)?.get(1..), &mut self.keys);
            *bounds = match codes {
                Some(codes) => {
                    distances.for_radius(codes, *radius, *precision, move || Ok((keys.get(row)?, copies.get(row)?)))?
                }
                None => None,
            };
            let items = codes.map(|_| bounds.iter().map(|bounds| FieldValue::Distance(bounds.high)).collect());
            self.field_values.set_values(distances.clause.field, items);
        }
        // Shapes borrow from their columns, so they go into a copy that lives only for this row.
        let mut with_shapes = None;
        for (field, column) in &mut self.shapes {
            let items = column.get(row)?.get(1..).map(|items| decode_shapes(items).map(FieldValue::Text).collect());
            with_shapes.get_or_insert_with(|| self.field_values.reborrow()).set_values(*field, items);
        }
        let scope = ScopedBudget::new(document_matcher.documents);
        let matched = match &with_shapes {
            Some(field_values) => document_matcher.matcher.match_without_knn(field_values, &scope)?,
            None => document_matcher.matcher.match_without_knn(&self.field_values, &scope)?,
        };
        let Some(matched) = matched else { return Ok(None) };
        document_matcher.build_unscored_match(matched, Norms::decode(self.norms.get(row)?), None).map(Some)
    }
}
