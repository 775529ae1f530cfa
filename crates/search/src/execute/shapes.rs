//! Finds the rows of a segment whose shapes satisfy a clause: first by the terms of their bounding boxes, then by the shapes in the column.

use roaring::RoaringBitmap;

use super::candidates::filter_rows;
use crate::error::{Error, damaged_segment_error};
use crate::geo::shape::{BoxCode, BoxFilter, Relation, ShapeClause};
use crate::segment::format::{POSTINGS_TABLE, TERMS_TABLE, TermKind, decode_shapes, term_value, value_table_number};
use crate::segment::postings::collect_rows_with_term;
use crate::segment::{PageSource, Segment};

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
    let near = if among.len() <= DIRECTLY_TESTED_ROWS_MAX {
        among.clone()
    } else {
        rows_with_box(segment, field, &clause.box_filter(), pages)? & among
    };
    let mut items = segment.column(value_table_number(field), pages)?;
    let passed = filter_rows(&near, |row| {
        clause.matches_any_wkt(decode_shapes(items.get(row)?.get(1..).unwrap_or_default()), pages)
    })?;
    Ok(match clause.relation {
        Relation::Contains | Relation::Within | Relation::Intersects => passed,
        Relation::Disjoint => {
            passed | ((segment.rows_with_marker_term(TermKind::HasShape, field, pages)? & among) - near)
        }
    })
}

/// The rows with a box that meets the query's. Halves the sorted terms, and skips each part whose common prefix rules that out.
fn rows_with_box(
    segment: &Segment,
    field: usize,
    filter: &BoxFilter,
    pages: &dyn PageSource,
) -> Result<RoaringBitmap, Error> {
    let (mut terms, mut entries) = (segment.column(TERMS_TABLE, pages)?, segment.column(POSTINGS_TABLE, pages)?);
    let prefix = TermKind::ShapeBox.encode_term(field, b"");
    // The stack has at most one span for each halving.
    let (mut spans, mut rows) = (vec![terms.rows_between_prefixes(&prefix, &prefix)?], RoaringBitmap::new());
    let mut code = |ordinal| BoxCode::decode(term_value(terms.get(ordinal)?)).ok_or_else(damaged_segment_error);
    while let Some(span) = spans.pop() {
        pages.spend(BOX_TEST_COST)?;
        if span.is_empty() || !filter.may_meet(code(span.start)?, code(span.end - 1)?) {
            continue;
        }
        if span.len() == 1 {
            collect_rows_with_term(&mut entries, span.start, &mut rows)?;
        } else {
            let middle = span.start.midpoint(span.end);
            spans.extend([middle..span.end, span.start..middle]);
        }
    }
    Ok(rows)
}
