//! The matches of a query among all documents, with their scores.
//!
//! ```text
//!  segment ──> candidates ──> their postings ───────────┐
//!  unindexed document ──> field values ──> its terms ───┴──> matcher ──> score
//! ```
//!
//! Most scores depend on corpus statistics, which are complete only after a pass over the unindexed documents. Until then the matches of
//! that pass are buffered, without their documents. If the buffer overflows, it is dropped, and a second pass finds them again.
//!
//! Remote ranges count their own documents, and return the keys of their best matches. These are matched again here, like unindexed documents.

mod candidates;
mod document_matcher;
mod lists;
pub(crate) mod matcher;
mod nearest;
mod rows;
pub(crate) mod score;
mod top;

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;

use bytes::Bytes;

use self::document_matcher::{DocumentMatcher, Found};
use self::matcher::{Detail, Hit, Terms};
use self::nearest::Neighbours;
use self::rows::{RowReader, Selection};
use crate::budget::{Budget, Scope};
use crate::collector::partial_result::PartialResult;
use crate::documents::fields::Fields;
use crate::documents::{Document, Documents, Visitor, listed_elsewhere};
use crate::error::Error;
use crate::index::IndexDefinition;
use crate::index::field_values::{Admission, FieldValues, covered_fields};
use crate::query::{Query, Scorer};
use crate::segment::Column;
use crate::segment::format::{KEYS, SortValue, sort_table};

/// The most memory for matches that wait for their scores: about 15,000 of them.
const WAITING_BYTES_MAX: usize = 4 << 20;

/// A document that matches.
#[derive(Clone, Copy)]
pub(crate) struct Match<'a> {
    pub(crate) document: Document<'a>,
    pub(crate) score: f64,
    /// The vector distances, in the order of `Query::distance_names`.
    pub(crate) distances: &'a [Option<f64>],
    hit: &'a Hit,
    terms: &'a Terms<'a>,
}

impl<'a> Match<'a> {
    /// The terms and tags that matched, in the order of the query.
    pub(crate) fn terms(&self) -> Vec<&'a [u8]> {
        let mut texts = Vec::new();
        self.hit.for_each_term(&mut |term| texts.push(&self.terms.get(term).text[..]));
        texts
    }
}

/// A match whose document may have to be loaded again.
pub(crate) struct MatchedKey<'a> {
    pub(crate) key: &'a [u8],
    pub(crate) score: f64,
    pub(crate) distances: &'a [Option<f64>],
    /// The value of [`Wanted::sort_field`], if a segment has it.
    pub(crate) sort_value: SortValue<'a>,
    /// The document with its indexed fields, if it is already loaded.
    document: Option<Document<'a>>,
    hit: &'a Hit,
    terms: &'a Terms<'a>,
}

impl MatchedKey<'_> {
    /// Calls `each` with the document, loading it if needed. `fields` must be among the fields that the index uses.
    pub(crate) fn with_document(
        &self,
        fields: &Fields,
        documents: &dyn Documents,
        each: &mut Visitor<'_>,
    ) -> Result<(), Error> {
        match self.document {
            Some(document) => each(document),
            None => documents.load_fields(self.key, fields, each),
        }
    }
}

/// Calls `each` for every match, with `fields` loaded: in key order, or nearest first for KNN. Scoring costs extra, so every score is 0 unless
/// `with_scores` is set.
pub(crate) fn for_each_match(
    index: &IndexDefinition,
    query: &Query,
    with_scores: bool,
    fields: &Fields,
    documents: &dyn Documents,
    each: &mut dyn FnMut(Match<'_>) -> Result<(), Error>,
) -> Result<(), Error> {
    let wanted = Wanted { scores: with_scores, in_order: true, ..Wanted::default() };
    let are_covered = fields.are_among(&covered_fields(index));
    for_each_key(index, query, wanted, documents, &mut |matched| {
        let MatchedKey { key, score, distances, hit, terms, .. } = matched;
        let show = &mut |document: Document<'_>| each(Match { document, score, distances, hit, terms });
        if are_covered {
            matched.with_document(fields, documents, show)
        } else {
            documents.load_fields(key, fields, show)
        }
    })
    .map(drop)
}

/// What a caller needs of the matches.
#[derive(Clone, Copy, Default)]
pub(crate) struct Wanted {
    pub(crate) scores: bool,
    /// Whether matches must arrive in key order, and with their matched terms.
    pub(crate) in_order: bool,
    pub(crate) sort_field: Option<usize>,
    /// If set, only the top-k matches by score are needed. The others may just be counted.
    pub(crate) best: Option<usize>,
}

type Receiver<'r> = dyn FnMut(MatchedKey<'_>) -> Result<(), Error> + 'r;

/// Like [`for_each_match`], but leaves loading the documents to the caller. Returns the number of matches that were not passed to `each`.
pub(crate) fn for_each_key(
    index: &IndexDefinition,
    query: &Query,
    wanted: Wanted,
    documents: &dyn Documents,
    each: &mut Receiver<'_>,
) -> Result<u64, Error> {
    let scope = Scope::new(documents);
    let detail = if wanted.scores { score::detail(query) } else { Detail::Verdict };
    let mut scan = Scan::new(DocumentMatcher::new(index, query, detail, documents, &scope)?, &scope)?;
    let mut unshown = scan.elsewhere.unlisted;
    if let Some(count) = wanted.best {
        for selection in &mut scan.selections {
            unshown = unshown.saturating_add(top::keep_best(selection, count, &mut scan.document_matcher)?);
        }
    }
    let mut highest: f64 = 0.0;
    if detail > Detail::Verdict && query.options.scorer == Scorer::Bm25StdNorm {
        scan.deliver(wanted, &mut |matched| {
            highest = highest.max(matched.score);
            Ok(())
        })?;
    }
    if highest > 0.0 {
        scan.deliver(wanted, &mut |matched| each(MatchedKey { score: matched.score / highest, ..matched }))?;
    } else {
        scan.deliver(wanted, each)?;
    }
    Ok(unshown)
}

/// A partial result with the sorted keys of all matches. If `with_scores` is set, also exchanges the scoring statistics.
pub(crate) fn list_matches(
    index: &IndexDefinition,
    query: &Query,
    with_scores: bool,
    documents: &dyn Documents,
) -> Result<PartialResult, Error> {
    let (scope, mut keys) = (Scope::new(documents), Vec::new());
    let detail = if with_scores { score::detail(query) } else { Detail::Verdict };
    let mut scan = Scan::new(DocumentMatcher::new(index, query, detail, documents, &scope)?, &scope)?;
    scan.deliver(Wanted::default(), &mut |MatchedKey { key, .. }| {
        documents.hold(key.len() + size_of::<Bytes>()).map(|()| keys.push(Bytes::copy_from_slice(key)))
    })?;
    keys.sort();
    Ok(PartialResult::of(keys))
}

/// The number of matches.
pub(crate) fn count_matches(index: &IndexDefinition, query: &Query, documents: &dyn Documents) -> Result<u64, Error> {
    let (scope, mut count) = (Scope::new(documents), 0);
    let mut scan = Scan::new(DocumentMatcher::new(index, query, Detail::Verdict, documents, &scope)?, &scope)?;
    for mut selection in scan.selections.drain(..) {
        selection.make_exact(&mut scan.document_matcher)?;
        count += selection.candidates.rows.len();
    }
    scan.deliver(Wanted::default(), &mut |_| {
        count += 1;
        Ok(())
    })?;
    Ok(count.saturating_add(scan.elsewhere.unlisted))
}

/// The terms of a query, each with the number of documents that have it; and the number of all documents.
pub(crate) fn count_terms<'a>(
    index: &'a IndexDefinition,
    query: &'a Query,
    documents: &'a dyn Documents,
) -> Result<(Terms<'a>, u64), Error> {
    let mut document_matcher = DocumentMatcher::new(index, query, Detail::Frequencies, documents, documents)?;
    for segment in documents.segments()? {
        document_matcher.count_segment(segment, &Scope::new(documents))?;
    }
    walk(&mut document_matcher, true, |_, _, _| Ok(()))?;
    document_matcher.exchange()?;
    Ok((document_matcher.matcher.terms, document_matcher.totals.documents))
}

/// The keys of the documents that are in an index: those that FT.DROPINDEX DD deletes.
///
/// # Errors
///
/// If the budget runs out.
pub fn indexed_keys(index: &IndexDefinition, documents: &dyn Documents) -> Result<Vec<Bytes>, Error> {
    let mut keys = listed_elsewhere(documents)?;
    let mut keep = |key: &[u8]| {
        documents.hold(key.len() + 2 * size_of::<Bytes>()).map(|()| keys.push(Bytes::copy_from_slice(key)))
    };
    for segment in documents.segments()? {
        let mut column = segment.column(KEYS, documents)?;
        segment.listed(documents)?.iter().try_for_each(|row| keep(column.get(row)?))?;
    }
    documents.visit(&mut |document| {
        if let Admission::Indexed(_) = FieldValues::of(index, document, &Scope::new(documents))? {
            keep(document.key)?;
        }
        Ok(())
    })?;
    Ok(keys)
}

/// A match with its key.
type Kept = (Vec<u8>, Found);

/// A search that has its scoring statistics, and is ready to emit matches.
struct Scan<'a> {
    document_matcher: DocumentMatcher<'a>,
    selections: Vec<Selection<'a>>,
    /// The buffered matches among unindexed documents, or all results of KNN. `None` if `deliver` must visit the unindexed documents itself.
    kept: Option<Vec<Kept>>,
    /// The matches in other ranges.
    elsewhere: PartialResult,
}

impl<'a> Scan<'a> {
    /// Selects each segment's candidates, runs KNN if any, and completes the scoring statistics. Memory is charged to `scope`.
    fn new(mut document_matcher: DocumentMatcher<'a>, scope: &dyn Budget) -> Result<Scan<'a>, Error> {
        let mut selections = Vec::new();
        for segment in
            if named_keys(&document_matcher).is_some() { &[] } else { document_matcher.documents.segments()? }
        {
            selections.extend(Selection::of(segment, &mut document_matcher, scope)?);
        }
        let (kept, elsewhere) = match &document_matcher.query.nearest {
            Some(nearest) => {
                let mut neighbours = Neighbours::new(nearest, document_matcher.query.options.prefers_short_keys, scope);
                neighbours.offer_rows(std::mem::take(&mut selections), &mut document_matcher)?;
                walk(&mut document_matcher, true, |_, document, found| neighbours.offer(document.key, found))?;
                for key in exchange(&mut document_matcher)?.items {
                    document_matcher.test_key(&key)?.map_or(Ok(()), |found| neighbours.offer(&key, found))?;
                }
                (Some(neighbours.into_sorted()), PartialResult::default())
            }
            None if document_matcher.detail > Detail::Verdict => {
                (keep_all(&mut document_matcher, scope)?, exchange(&mut document_matcher)?)
            }
            None => (None, exchange(&mut document_matcher)?),
        };
        Ok(Scan { document_matcher, selections, kept, elsewhere })
    }

    fn deliver(&mut self, wanted: Wanted, each: &mut Receiver<'_>) -> Result<(), Error> {
        let Scan { document_matcher, selections, kept, elsewhere } = self;
        let mut delivery =
            Delivery { wanted, each, listed: &elsewhere.items, streams: Vec::new(), ahead: BinaryHeap::new() };
        if !wanted.in_order {
            // Charged in advance, so that a search too costly for the event loop stops before it has spent its time there.
            document_matcher
                .documents
                .spend(selections.iter().map(|it| 40 * it.candidates.rows.len() as usize).sum())?;
        }
        selections.iter().try_for_each(|selection| delivery.add(selection, document_matcher))?;
        match kept {
            Some(kept) => kept.iter().try_for_each(|(key, found)| delivery.show(key, None, found, document_matcher))?,
            None => walk(document_matcher, false, |document_matcher, document, found| {
                delivery.show(document.key, Some(document), &found, document_matcher)
            })?,
        }
        delivery.show_listed_before(None, document_matcher)?;
        delivery.show_rows_before(None, document_matcher)
    }
}

/// The keys of INKEYS, unless scoring needs statistics over all documents.
fn named_keys<'a>(document_matcher: &DocumentMatcher<'a>) -> Option<&'a std::collections::BTreeSet<Bytes>> {
    document_matcher.query.options.in_keys.as_ref().filter(|_| document_matcher.detail == Detail::Verdict)
}

/// Calls [`DocumentMatcher::exchange`], unless only the keys of INKEYS matter: these are loaded directly, in whichever range they are.
fn exchange(document_matcher: &mut DocumentMatcher<'_>) -> Result<PartialResult, Error> {
    if named_keys(document_matcher).is_some() { Ok(PartialResult::default()) } else { document_matcher.exchange() }
}

/// Calls `each` for every match among the unindexed documents, or among `named_keys` if set. If `is_first`, also adds every visited document to the
/// scoring statistics.
fn walk<'a>(
    document_matcher: &mut DocumentMatcher<'a>,
    is_first: bool,
    mut each: impl FnMut(&mut DocumentMatcher<'a>, Document<'_>, Found) -> Result<(), Error>,
) -> Result<(), Error> {
    let (documents, named) = (document_matcher.documents, named_keys(document_matcher));
    let mut visit = |document: Document<'_>| {
        document_matcher.test(document, is_first)?.map_or(Ok(()), |found| each(document_matcher, document, found))
    };
    match named {
        Some(keys) => keys.iter().try_for_each(|key| documents.load(key, &mut visit)),
        None => documents.visit(&mut visit),
    }
}

/// Runs the first pass over the unindexed documents, and buffers its matches. `None` if they exceed `WAITING_BYTES_MAX`.
fn keep_all(document_matcher: &mut DocumentMatcher<'_>, budget: &dyn Budget) -> Result<Option<Vec<Kept>>, Error> {
    let (mut kept, mut held_bytes) = (Some(Vec::new()), 0);
    walk(document_matcher, true, |_, document, found| {
        let Some(matches) = &mut kept else { return Ok(()) };
        let bytes = 2 * size_of::<Kept>() + document.key.len() + found.bytes_len();
        if held_bytes + bytes > WAITING_BYTES_MAX {
            kept = None;
            budget.release(held_bytes);
        } else {
            budget.hold(bytes)?;
            held_bytes += bytes;
            matches.push((document.key.to_vec(), found));
        }
        Ok(())
    })?;
    Ok(kept)
}

/// Emits matches to the callback. If key order is required, it merges the rows of all segments with the unindexed and remote documents.
struct Delivery<'a, 'r> {
    wanted: Wanted,
    each: &'a mut Receiver<'r>,
    /// The keys from remote ranges that are still to be emitted.
    listed: &'a [Bytes],
    /// For each segment: its reader, its key column, and its candidates after the one in `ahead`.
    streams: Vec<(RowReader<'a>, Column<'a>, roaring::bitmap::Iter<'a>)>,
    /// The next key and row of each stream.
    ahead: BinaryHeap<Reverse<(Vec<u8>, u32, usize)>>,
}

impl<'a> Delivery<'a, '_> {
    fn add(&mut self, selection: &'a Selection<'a>, document_matcher: &mut DocumentMatcher<'_>) -> Result<(), Error> {
        let Wanted { scores, in_order, sort_field, .. } = self.wanted;
        let column = |table| selection.segment.column(table, selection.documents);
        let (mut keys, mut sort_values) = (column(KEYS)?, sort_field.map(sort_table).map(column).transpose()?);
        let (mut reader, mut rows) =
            (RowReader::new(selection, scores || in_order, document_matcher)?, selection.candidates.rows.iter());
        if in_order && let Some(row) = rows.next() {
            self.ahead.push(Reverse((keys.get(row)?.to_vec(), row, self.streams.len())));
            self.streams.push((reader, keys, rows));
            return Ok(());
        }
        for row in rows {
            let Some(found) = reader.test(row, document_matcher)? else { continue };
            let mut matched = matched(keys.get(row)?, &found, scores, document_matcher);
            if let Some(values) = &mut sort_values {
                matched.sort_value = SortValue::decode(values.get(row)?);
            }
            (self.each)(matched)?;
        }
        Ok(())
    }

    fn show(
        &mut self,
        key: &[u8],
        document: Option<Document<'_>>,
        found: &Found,
        document_matcher: &mut DocumentMatcher<'_>,
    ) -> Result<(), Error> {
        self.show_listed_before(Some(key), document_matcher)?;
        self.show_next(key, document, found, document_matcher)
    }

    fn show_listed_before(
        &mut self,
        end: Option<&[u8]>,
        document_matcher: &mut DocumentMatcher<'_>,
    ) -> Result<(), Error> {
        let documents = document_matcher.documents;
        while let Some((key, rest)) = self.listed.split_first().filter(|(key, _)| end.is_none_or(|end| key[..] < *end))
        {
            self.listed = rest;
            documents.load(key, &mut |document| {
                document_matcher
                    .test(document, false)?
                    .map_or(Ok(()), |found| self.show_next(key, Some(document), &found, document_matcher))
            })?;
        }
        Ok(())
    }

    fn show_next(
        &mut self,
        key: &[u8],
        document: Option<Document<'_>>,
        found: &Found,
        document_matcher: &mut DocumentMatcher<'_>,
    ) -> Result<(), Error> {
        self.show_rows_before(Some(key), document_matcher)?;
        document_matcher.documents.spend(30 + found.bytes_len())?;
        (self.each)(MatchedKey { document, ..matched(key, found, self.wanted.scores, document_matcher) })
    }

    fn show_rows_before(
        &mut self,
        end: Option<&[u8]>,
        document_matcher: &mut DocumentMatcher<'_>,
    ) -> Result<(), Error> {
        while let Some(mut lowest) = self.ahead.peek_mut().filter(|lowest| end.is_none_or(|end| lowest.0.0[..] < *end))
        {
            let Reverse((key, row, at)) = &mut *lowest;
            let (reader, keys, rows) = &mut self.streams[*at];
            if let Some(found) = reader.test(*row, document_matcher)? {
                (self.each)(matched(key, &found, self.wanted.scores, document_matcher))?;
            }
            match rows.next() {
                Some(next) => {
                    keys.get(next)?.clone_into(key);
                    *row = next;
                }
                None => _ = PeekMut::pop(lowest),
            }
        }
        Ok(())
    }
}

#[inline]
fn matched<'a>(
    key: &'a [u8],
    found: &'a Found,
    with_score: bool,
    document_matcher: &'a DocumentMatcher<'a>,
) -> MatchedKey<'a> {
    let (Found { evidence, distances }, terms) = (found, &document_matcher.matcher.terms);
    let score = if with_score { document_matcher.scoring().score(evidence) } else { 0.0 };
    MatchedKey { key, score, distances, sort_value: SortValue::Unknown, document: None, hit: &evidence.hit, terms }
}
