//! Finds the rows of a segment whose shapes satisfy a clause: first by the terms of their bounding boxes, then by the shapes in the column.

use roaring::RoaringBitmap;

use super::candidates::filter_rows;
use crate::error::{Error, damaged_segment_error};
use crate::geo::shape::{BoxCode, BoxPlacement, Relation, ShapeClause};
use crate::segment::format::{POSTINGS_TABLE, TERMS_TABLE, TermKind, decode_shapes, term_value, value_table_number};
use crate::segment::postings::collect_rows_with_term;
use crate::segment::{Column, PageSource, Segment};

/// So few rows are tested without a search of the boxes, which may meet many other rows.
const DIRECTLY_TESTED_ROWS_MAX: u64 = 4;
/// The cost of comparing a span of codes with the query's box, in budget units.
const BOX_TEST_COST: usize = 60;

/// The rows of `among` with a shape in `field` that satisfies `clause`. The segment must index shapes.
pub(super) fn rows_with_shape(
    segment: &Segment,
    field: usize,
    clause: &ShapeClause,
    among: &RoaringBitmap,
    pages: &dyn PageSource,
) -> Result<RoaringBitmap, Error> {
    let boxes = if among.len() <= DIRECTLY_TESTED_ROWS_MAX {
        NearRows { unknown: among.clone(), ..NearRows::default() }
    } else {
        BoxSearch::run(segment, field, clause, pages)?
    };
    let near = (&boxes.inside | &boxes.meeting | &boxes.unknown) & among;
    let mut items = segment.column(value_table_number(field), pages)?;
    let passed = filter_rows(&near, |row| {
        let stored = items.get(row)?.get(1..).unwrap_or_default();
        let mut shapes = decode_shapes(stored);
        // Only with a single shape is it known which shape the box belongs to.
        match (shapes.next(), shapes.next()) {
            (Some(_), None) if boxes.inside.contains(row) => Ok(clause.relation.holds_for_inner_shape()),
            (Some(text), None) if boxes.meeting.contains(row) => clause.matches_valid_wkt(text, pages),
            _ => clause.matches_any_wkt(decode_shapes(stored), pages),
        }
    })?;
    Ok(match clause.relation {
        Relation::Contains | Relation::Within | Relation::Intersects => passed,
        Relation::Disjoint => {
            passed | ((segment.rows_with_marker_term(TermKind::HasShape, field, pages)? & among) - near)
        }
    })
}

/// The rows with a box that meets the query's, by its [`BoxPlacement`].
#[derive(Default)]
struct NearRows {
    inside: RoaringBitmap,
    meeting: RoaringBitmap,
    unknown: RoaringBitmap,
}

/// A term's ordinal, and its code.
type BoxTerm = (u32, BoxCode);

/// Halves the sorted terms of a field's boxes, and skips each part whose common prefix rules out that it meets the query's box.
struct BoxSearch<'a> {
    terms: Column<'a>,
    entries: Column<'a>,
    clause: &'a ShapeClause,
    pages: &'a dyn PageSource,
    rows: NearRows,
}

impl BoxSearch<'_> {
    fn run(segment: &Segment, field: usize, clause: &ShapeClause, pages: &dyn PageSource) -> Result<NearRows, Error> {
        let (mut terms, entries) = (segment.column(TERMS_TABLE, pages)?, segment.column(POSTINGS_TABLE, pages)?);
        let prefix = TermKind::ShapeBox.encode_term(field, b"");
        let span = terms.rows_between_prefixes(&prefix, &prefix)?;
        let mut search = BoxSearch { terms, entries, clause, pages, rows: NearRows::default() };
        if !span.is_empty() {
            let (first, last) = (search.term(span.start)?, search.term(span.end - 1)?);
            search.descend(first, last)?;
        }
        Ok(search.rows)
    }

    fn term(&mut self, ordinal: u32) -> Result<BoxTerm, Error> {
        Ok((ordinal, BoxCode::decode(term_value(self.terms.get(ordinal)?)).ok_or_else(damaged_segment_error)?))
    }

    /// Searches the terms from `first` to `last`, inclusive.
    fn descend(&mut self, first: BoxTerm, last: BoxTerm) -> Result<(), Error> {
        if !self.clause.box_filter().may_meet(first.1, last.1) {
            return Ok(());
        }
        if first.0 == last.0 {
            let rows = match self.clause.place_box(first.1, self.pages)? {
                BoxPlacement::Inside => &mut self.rows.inside,
                BoxPlacement::Meeting => &mut self.rows.meeting,
                BoxPlacement::Unknown => &mut self.rows.unknown,
            };
            return collect_rows_with_term(&mut self.entries, first.0, rows);
        }
        self.pages.spend(2 * BOX_TEST_COST)?;
        let middle = first.0.midpoint(last.0);
        let (left_end, right_start) = (self.term(middle)?, self.term(middle + 1)?);
        self.descend(first, left_end)?;
        self.descend(right_start, last)
    }
}
