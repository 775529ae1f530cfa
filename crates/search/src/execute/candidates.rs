//! [`Candidates`]: uses bitmap operations to narrow a segment down to the rows (doc ids) that may match a query.

use std::ops::Range;

use dstore_vectors::SearchGoal;
use roaring::{MultiOps, RoaringBitmap};

use super::expansions::Expansions;
use super::lists::take_ivf_candidates;
use super::shapes::rows_with_shape;
use crate::budget::{Budget, ScopedBudget};
use crate::collector::partial_result::{VectorSearchKind, VectorSearchStats};
use crate::documents::Documents;
use crate::error::Error;
use crate::execute::matcher::{SlopConstraint, TermId, TermTable, slop_constraint_of};
use crate::index::IndexDefinition;
use crate::query::{Condition, Interval, Node, Query, VectorClause};
use crate::schema::FieldMask;
use crate::segment::format::{
    POSTINGS_TABLE, PostingPayload, TERMS_TABLE, TermKind, decode_numbers, decode_points, value_table_number,
};
use crate::segment::postings::{PostingsCursor, collect_rows_with_term};
use crate::segment::{PageSource, Segment};
use crate::tokenizer::PatternKind;

/// With at most this many candidate rows, a numeric or geo filter always checks their column values instead of reading
/// postings.
const COLUMN_SCAN_ROWS_MAX: u64 = 16;
/// The cost of seeking to a posting and decoding it, in budget units. A long position list is charged extra.
pub(super) const POSTING_COST: usize = 20;
const LONG_POSTING_BYTES: usize = 32;
/// `filter_by_slop` skips phrases with more words than this, because it opens one postings cursor for each word. Such phrases are checked
/// later, one document at a time, with one cursor for each distinct word.
const PHRASE_WORDS_MAX: usize = 32;
/// The rows of a pattern's terms are gathered in bitmaps of about this many rows, and this many bitmaps are united at a time. Inserting
/// single rows into one large bitmap would be slower.
const UNION_BATCH_LEN: usize = 64;

/// A query term that was found in a segment's term dictionary, with the rows that contain it.
pub(super) struct StoredTerm {
    pub(super) id: TermId,
    /// The term's ordinal: its row in the segment's tables of terms and postings.
    pub(super) ordinal: u32,
    pub(super) rows: RoaringBitmap,
}

/// Looks up a query's exact terms in a segment. The result's memory is charged to `scope`.
pub(super) fn find_query_terms_in_segment(
    segment: &Segment,
    query: &Query,
    terms: &mut TermTable<'_>,
    pages: &dyn PageSource,
    scope: &dyn Budget,
) -> Result<Vec<StoredTerm>, Error> {
    let (mut texts, mut entries, mut ordinals) =
        (segment.column(TERMS_TABLE, pages)?, segment.column(POSTINGS_TABLE, pages)?, Vec::new());
    for probe in &query.probes {
        let (kind, field) = probe.tag_field.map_or((TermKind::Word, 0), |field| (TermKind::Tag, field));
        for pattern in probe.patterns.iter().filter(|pattern| pattern.kind == PatternKind::Exact) {
            if let Some(ordinal) = texts.find(&kind.encode_term(field, &pattern.text))? {
                ordinals.extend(terms.query_term_id(probe.tag_field, &pattern.text)?.map(|id| (ordinal, id)));
            }
        }
    }
    ordinals.sort_unstable();
    ordinals.dedup();
    pages.spend(30 * ordinals.len())?;
    let mut found = Vec::new();
    for (ordinal, id) in ordinals {
        let mut rows = RoaringBitmap::new();
        collect_rows_with_term(&mut entries, ordinal, &mut rows)?;
        scope.hold(4 * size_of::<StoredTerm>() + rows.serialized_size())?;
        found.push(StoredTerm { id, ordinal, rows });
    }
    Ok(found)
}

/// A superset of the rows (doc ids) that match a query. Only an approximate VECTOR_RANGE may miss a match.
pub(super) struct Candidates {
    pub(super) rows: RoaringBitmap,
    /// Whether all of `rows` are known to match the query, so that they need no further check.
    pub(super) are_exact: bool,
}

impl Candidates {
    fn exact(rows: RoaringBitmap) -> Candidates {
        Candidates { rows, are_exact: true }
    }
}

/// Finds the rows (doc ids) of one segment that may match a query.
pub(super) struct CandidateFinder<'a> {
    pub(super) index: &'a IndexDefinition,
    pub(super) query: &'a Query,
    pub(super) segment: &'a Segment,
    pub(super) pages: &'a dyn Documents,
    /// The exact terms in this segment that each TEXT or TAG condition of the query matches, in the order of `Query::probes`.
    pub(super) probes: Vec<Vec<&'a StoredTerm>>,
    pub(super) expansions: &'a Expansions<'a>,
}

impl CandidateFinder<'_> {
    /// Evaluates a query node on the rows in `among`, and returns those that may match.
    pub(super) fn evaluate_node(&self, node: &Node, among: &RoaringBitmap) -> Result<Candidates, Error> {
        self.pages.spend(100 + among.serialized_size() / 16)?;
        Ok(match &node.condition {
            _ if among.is_empty() => Candidates::exact(RoaringBitmap::new()),
            Condition::Nothing => Candidates::exact(RoaringBitmap::new()),
            Condition::Everything | Condition::Optional(_) => Candidates::exact(among.clone()),
            &Condition::TermSet(probe) => Candidates::exact(self.rows_with_term_set(probe, node.fields, among)?),
            Condition::Numeric { field, interval } => {
                Candidates::exact(self.rows_in_numeric_interval(*field, interval, among)?)
            }
            Condition::Geo { field, circle } => {
                let [south, north] =
                    circle.latitude_bounds().map(|latitude| TermKind::Point.encode_numeric_term(*field, latitude));
                let terms = self.segment.column(TERMS_TABLE, self.pages)?.rows_between_prefixes(&south, &north)?;
                let test = |items: &[u8]| decode_points(items).any(|point| circle.contains(point));
                let in_term = |term: &[u8]| term.get(south.len()..).is_some_and(test);
                Candidates::exact(self.filter_numeric_or_geo_rows(*field, terms, among, in_term, test)?)
            }
            Condition::Near { clause, radius } => {
                Candidates { rows: self.rows_within_radius(clause, *radius, among)?, are_exact: false }
            }
            Condition::Shape { field, clause } => {
                Candidates::exact(rows_with_shape(self.segment, *field, clause, among, self.pages)?)
            }
            Condition::Missing { field } => {
                Candidates::exact(among - self.filter_by_column(*field, among, 10, |_| true)?)
            }
            Condition::And(children, _) => {
                let all = self.rows_matching_all_children(children, among)?;
                match slop_constraint_of(node, self.query) {
                    Some(limit) if !all.rows.is_empty() => self.filter_by_slop(children, limit, all.rows)?,
                    _ => all,
                }
            }
            Condition::Or(children) => self.rows_matching_any_child(children, among)?,
            Condition::Not(child) => match self.evaluate_node(child, among)? {
                Candidates { rows, are_exact: true } => Candidates::exact(among - rows),
                _ => Candidates { rows: among.clone(), are_exact: false },
            },
        })
    }

    /// Returns the rows of `among` that may match all `children` of an AND node. Conditions whose cost grows with the number of rows run
    /// last, after the others have narrowed the rows down.
    fn rows_matching_all_children(&self, children: &[Node], among: &RoaringBitmap) -> Result<Candidates, Error> {
        let mut children = Vec::from_iter(children);
        children.sort_by_key(|child| match child.condition {
            Condition::TermSet(probe) => u8::from(self.expanded_ordinals(probe).is_some()),
            Condition::And(..) | Condition::Or(_) => 1,
            Condition::Numeric { .. } | Condition::Geo { .. } => 2,
            _ => 3,
        });
        let Some((first, others)) = children.split_first() else { return Ok(Candidates::exact(RoaringBitmap::new())) };
        others.iter().try_fold(self.evaluate_node(first, among)?, |all, child| {
            let left = self.evaluate_node(child, &all.rows)?;
            Ok(Candidates { are_exact: all.are_exact && left.are_exact, ..left })
        })
    }

    /// Returns the rows of `among` that may match any of `children`. Uniting halves copies each row less often than adding child by child.
    fn rows_matching_any_child(&self, children: &[Node], among: &RoaringBitmap) -> Result<Candidates, Error> {
        let (left, right) = match children {
            [] => return Ok(Candidates::exact(RoaringBitmap::new())),
            [child] => return self.evaluate_node(child, among),
            _ => children.split_at(children.len() / 2),
        };
        let (left, right) = (self.rows_matching_any_child(left, among)?, self.rows_matching_any_child(right, among)?);
        Ok(Candidates { rows: left.rows | right.rows, are_exact: left.are_exact && right.are_exact })
    }

    fn expanded_ordinals(&self, probe: usize) -> Option<&RoaringBitmap> {
        let own =
            self.expansions.get(&probe)?.iter().rfind(|expansion| std::ptr::eq(expansion.segment, self.segment))?;
        Some(&own.ordinals)
    }

    /// The rows of `among` that have a term of the query leaf `probe`. A TEXT term must occur in one of `fields`.
    fn rows_with_term_set(
        &self,
        probe: usize,
        fields: FieldMask,
        among: &RoaringBitmap,
    ) -> Result<RoaringBitmap, Error> {
        if self.probes[probe].is_empty() && self.expanded_ordinals(probe).is_none() {
            return Ok(RoaringBitmap::new());
        }
        let has_all_fields = self.query.probes[probe].tag_field.is_some()
            || self.index.schema.text_field_mask(|_, _| true) & !fields == 0;
        let terms = self.probes[probe].iter();
        self.pages.spend(terms.clone().map(|term| 50 + term.rows.serialized_size() / 4).sum())?;
        let mut rows = match has_all_fields {
            true => terms.map(|term| &term.rows).union() & among,
            false => terms.map(|term| self.rows_with_term_in_fields(term, fields, among)).union()?,
        };
        let Some(ordinals) = self.expanded_ordinals(probe) else { return Ok(rows) };
        let mut entries = self.segment.column(POSTINGS_TABLE, self.pages)?;
        let (mut cursor, mut parts, mut part) = (PostingsCursor::new(&entries), Vec::new(), RoaringBitmap::new());
        for ordinal in ordinals {
            if has_all_fields {
                collect_rows_with_term(&mut entries, ordinal, &mut part)?;
            } else {
                cursor.open_term(&mut entries, ordinal)?;
                cursor.for_each_posting_among(among, |row, payload| {
                    if PostingPayload::decode(payload)?.fields & fields != 0 {
                        part.insert(row);
                    }
                    Ok(())
                })?;
            }
            if part.len() >= UNION_BATCH_LEN as u64 {
                parts.push(std::mem::take(&mut part));
            }
            if parts.len() == UNION_BATCH_LEN {
                rows |= parts.drain(..).union() & among;
                if rows.len() == among.len() {
                    break;
                }
            }
        }
        parts.push(part);
        Ok(rows | (parts.union() & among))
    }

    fn postings_cursor(&self, term: &StoredTerm) -> Result<PostingsCursor<'_>, Error> {
        let mut entries = self.segment.column(POSTINGS_TABLE, self.pages)?;
        let mut cursor = PostingsCursor::new(&entries);
        cursor.open_term(&mut entries, term.ordinal).map(|_| cursor)
    }

    /// The rows of `among` in which `term` occurs in one of the TEXT fields in `fields`.
    fn rows_with_term_in_fields(
        &self,
        term: &StoredTerm,
        fields: FieldMask,
        among: &RoaringBitmap,
    ) -> Result<RoaringBitmap, Error> {
        let (rows, mut cursor) = (&term.rows & among, self.postings_cursor(term)?);
        self.pages.spend(200 + POSTING_COST * rows.len() as usize)?;
        filter_rows(&rows, |row| {
            cursor.advance_to_row(row)?;
            Ok(PostingPayload::decode(cursor.payload())?.fields & fields != 0)
        })
    }

    /// Keeps the `rows` whose word positions satisfy the slop and order constraint; every row must already match all `children`. This works
    /// only if each child is a single term, as in a phrase. Otherwise all rows are returned as inexact candidates for the matcher to check.
    fn filter_by_slop(
        &self,
        children: &[Node],
        limit: SlopConstraint,
        rows: RoaringBitmap,
    ) -> Result<Candidates, Error> {
        let mut cursors = Vec::new();
        for child in children {
            if let Condition::TermSet(probe) = child.condition
                && self.expanded_ordinals(probe).is_none()
                && let ([term], None, ..=PHRASE_WORDS_MAX) =
                    (&self.probes[probe][..], self.query.probes[probe].tag_field, children.len())
            {
                cursors.push(self.postings_cursor(term)?);
            } else {
                return Ok(Candidates { rows, are_exact: false });
            }
        }
        self.pages.spend(POSTING_COST * children.len() * rows.len() as usize)?;
        let mut lists = vec![Vec::new(); children.len()];
        let near = filter_rows(&rows, |row| {
            let scope = ScopedBudget::new(self.pages);
            for (cursor, list) in cursors.iter_mut().zip(&mut lists) {
                cursor.advance_to_row(row)?;
                if let bytes @ LONG_POSTING_BYTES.. = cursor.payload().len() {
                    scope.spend(4 * bytes).and_then(|()| scope.hold(size_of::<i64>() * bytes))?;
                }
                list.clear();
                list.extend(PostingPayload::decode(cursor.payload())?.positions().map(i64::from));
            }
            limit.matches_positions(&lists, self.pages)
        });
        near.map(Candidates::exact)
    }

    /// Returns the rows of `among` whose vector may lie within `radius` of the query vector. If the approximate IVF index is used, a few
    /// true matches may be missing.
    fn rows_within_radius(
        &self,
        clause: &VectorClause,
        radius: f64,
        among: &RoaringBitmap,
    ) -> Result<RoaringBitmap, Error> {
        let (estimator, scope, mut rows) =
            (clause.origin.distance_estimator(), ScopedBudget::new(self.pages), among.clone());
        let goal = SearchGoal::Within { radius, epsilon: clause.epsilon };
        let listed =
            take_ivf_candidates(&mut [(self.segment, &mut rows)], (clause, &estimator), goal, self.pages, &scope)?;
        rows.extend(listed.iter().map(|candidate| candidate.id));
        self.pages.note(VectorSearchStats::from_kind_and_row_count(VectorSearchKind::Range, rows.len()));
        let may_be_near = |codes: &[u8]| {
            estimator.vector_distance_bounds(codes).any(|it| clause.origin.is_within_radius(it.low, radius))
        };
        let rows = self.filter_by_column(clause.field, &rows, estimator.cost_per_code(), may_be_near)?;
        let mut copies = self.segment.copies(clause.field, self.pages);
        // Beside sparse copies, the codes decide most rows, and the matcher checks the others.
        if copies.is_empty() || self.segment.has_sparse_copies(clause.field) {
            return Ok(rows);
        }
        filter_rows(&rows, |row| {
            let distance = clause.origin.nearest_distance(copies.get(row)?, self.pages)?;
            Ok(distance.is_none_or(|distance| clause.origin.is_within_radius(distance, radius)))
        })
    }

    fn rows_in_numeric_interval(
        &self,
        field: usize,
        interval: &Interval,
        among: &RoaringBitmap,
    ) -> Result<RoaringBitmap, Error> {
        let Interval { low, high } = interval;
        let [first, last] = [low, high].map(|bound| TermKind::Number.encode_numeric_term(field, bound.number));
        let terms = self.segment.column(TERMS_TABLE, self.pages)?.rows_between_prefixes(&first, &last)?;
        let in_term = |term: &[u8]| (low.inclusive || *term != *first) && (high.inclusive || *term != *last);
        self.filter_numeric_or_geo_rows(field, terms, among, in_term, |items| {
            decode_numbers(items).any(|number| interval.contains(number))
        })
    }

    /// Returns the rows of `among` that pass a numeric or geo filter. With few rows, `in_items` tests each row's stored values. With many,
    /// `in_term` tests the indexed values at the positions `terms` of the term dictionary.
    fn filter_numeric_or_geo_rows(
        &self,
        field: usize,
        terms: Range<u32>,
        among: &RoaringBitmap,
        in_term: impl Fn(&[u8]) -> bool,
        in_items: impl Fn(&[u8]) -> bool,
    ) -> Result<RoaringBitmap, Error> {
        if among.len() <= COLUMN_SCAN_ROWS_MAX + 2 * terms.len() as u64 {
            return self.filter_by_column(field, among, 30, in_items);
        }
        self.pages.spend(30 * terms.len())?;
        let (mut texts, mut entries) =
            (self.segment.column(TERMS_TABLE, self.pages)?, self.segment.column(POSTINGS_TABLE, self.pages)?);
        let mut rows = RoaringBitmap::new();
        for term in terms {
            if in_term(texts.get(term)?) {
                collect_rows_with_term(&mut entries, term, &mut rows)?;
            }
        }
        Ok(rows & among)
    }

    /// The rows of `among` in which the field is present, and whose column values pass `test`.
    fn filter_by_column(
        &self,
        field: usize,
        among: &RoaringBitmap,
        work: usize,
        test: impl Fn(&[u8]) -> bool,
    ) -> Result<RoaringBitmap, Error> {
        self.pages.spend(work * among.len() as usize)?;
        let mut items = self.segment.column(value_table_number(field), self.pages)?;
        filter_rows(among, |row| Ok(items.get(row)?.get(1..).is_some_and(&test)))
    }
}

/// The rows for which `test` returns true. `test` is called in ascending row order.
pub(super) fn filter_rows(
    rows: &RoaringBitmap,
    mut test: impl FnMut(u32) -> Result<bool, Error>,
) -> Result<RoaringBitmap, Error> {
    let mut passed = Vec::new();
    for row in rows {
        if test(row)? {
            passed.push(row);
        }
    }
    Ok(RoaringBitmap::from_sorted_iter(passed).expect("the rows ascend"))
}
