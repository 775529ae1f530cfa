//! The matches of a query among all documents, with their scores.
//!
//! ```text
//!  segment ──> candidates ──> their postings ──┐
//!  loose document ──> summary ──> its terms ───┴──> matcher ──> score
//! ```
//!
//! Most scores depend on corpus statistics, which are complete only after a pass over the unindexed (*loose*) documents. Until then the matches of
//! that pass are buffered, without their documents. If the buffer overflows, it is dropped, and a second pass finds them again.
//!
//! Remote ranges count their own documents, and return the keys of their best matches. These are matched again here, like unindexed documents.

mod candidates;
mod judge;
mod lists;
mod nearest;
mod rows;
mod top;

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;

use bytes::Bytes;

use self::judge::{Found, Judge};
use self::nearest::Neighbours;
use self::rows::{RowReader, Selection};
use crate::budget::{Budget, Scope};
use crate::documents::{Document, Documents, Visitor, listed_elsewhere};
use crate::error::Error;
use crate::fields::Fields;
use crate::findings::Findings;
use crate::index::Index;
use crate::matcher::{Detail, Hit, Terms};
use crate::query::{Query, Scorer};
use crate::score;
use crate::segment::Column;
use crate::segment::format::{KEYS, SortValue, sort_table};
use crate::summary::{Admission, Summary, covered_fields};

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
    index: &Index,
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
    index: &Index,
    query: &Query,
    wanted: Wanted,
    documents: &dyn Documents,
    each: &mut Receiver<'_>,
) -> Result<u64, Error> {
    let scope = Scope::new(documents);
    let detail = if wanted.scores { score::detail(query) } else { Detail::Verdict };
    let mut scan = Scan::new(Judge::new(index, query, detail, documents, &scope)?, &scope)?;
    let mut unshown = scan.elsewhere.unlisted;
    if let Some(count) = wanted.best {
        for selection in &mut scan.selections {
            unshown = unshown.saturating_add(top::keep_best(selection, count, &mut scan.judge)?);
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
    index: &Index,
    query: &Query,
    with_scores: bool,
    documents: &dyn Documents,
) -> Result<Findings, Error> {
    let (scope, mut keys) = (Scope::new(documents), Vec::new());
    let detail = if with_scores { score::detail(query) } else { Detail::Verdict };
    let mut scan = Scan::new(Judge::new(index, query, detail, documents, &scope)?, &scope)?;
    scan.deliver(Wanted::default(), &mut |MatchedKey { key, .. }| {
        documents.hold(key.len() + size_of::<Bytes>()).map(|()| keys.push(Bytes::copy_from_slice(key)))
    })?;
    keys.sort();
    Ok(Findings::of(keys))
}

/// The number of matches.
pub(crate) fn count_matches(index: &Index, query: &Query, documents: &dyn Documents) -> Result<u64, Error> {
    let (scope, mut count) = (Scope::new(documents), 0);
    let mut scan = Scan::new(Judge::new(index, query, Detail::Verdict, documents, &scope)?, &scope)?;
    for mut selection in scan.selections.drain(..) {
        selection.make_exact(&mut scan.judge)?;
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
    index: &'a Index,
    query: &'a Query,
    documents: &'a dyn Documents,
) -> Result<(Terms<'a>, u64), Error> {
    let mut judge = Judge::new(index, query, Detail::Frequencies, documents, documents)?;
    for segment in documents.segments()? {
        judge.count_segment(segment, &Scope::new(documents))?;
    }
    walk(&mut judge, true, |_, _, _| Ok(()))?;
    judge.exchange()?;
    Ok((judge.matcher.terms, judge.totals.documents))
}

/// The keys of the documents that are in an index: those that FT.DROPINDEX DD deletes.
///
/// # Errors
///
/// If the budget runs out.
pub fn indexed_keys(index: &Index, documents: &dyn Documents) -> Result<Vec<Bytes>, Error> {
    let mut keys = listed_elsewhere(documents)?;
    let mut keep = |key: &[u8]| {
        documents.hold(key.len() + 2 * size_of::<Bytes>()).map(|()| keys.push(Bytes::copy_from_slice(key)))
    };
    for segment in documents.segments()? {
        let mut column = segment.column(KEYS, documents)?;
        segment.listed(documents)?.iter().try_for_each(|row| keep(column.get(row)?))?;
    }
    documents.visit(&mut |document| {
        if let Admission::Indexed(_) = Summary::of(index, document, &Scope::new(documents))? {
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
    judge: Judge<'a>,
    selections: Vec<Selection<'a>>,
    /// The buffered matches among unindexed documents, or all results of KNN. `None` if `deliver` must visit the unindexed documents itself.
    kept: Option<Vec<Kept>>,
    /// The matches in other ranges.
    elsewhere: Findings,
}

impl<'a> Scan<'a> {
    /// Selects each segment's candidates, runs KNN if any, and completes the scoring statistics. Memory is charged to `scope`.
    fn new(mut judge: Judge<'a>, scope: &dyn Budget) -> Result<Scan<'a>, Error> {
        let mut selections = Vec::new();
        for segment in if named_keys(&judge).is_some() { &[] } else { judge.documents.segments()? } {
            selections.extend(Selection::of(segment, &mut judge, scope)?);
        }
        let (kept, elsewhere) = match &judge.query.nearest {
            Some(nearest) => {
                let mut neighbours = Neighbours::new(nearest, judge.query.options.prefers_short_keys, scope);
                neighbours.offer_rows(std::mem::take(&mut selections), &mut judge)?;
                walk(&mut judge, true, |_, document, found| neighbours.offer(document.key, found))?;
                for key in exchange(&mut judge)?.items {
                    judge.test_key(&key)?.map_or(Ok(()), |found| neighbours.offer(&key, found))?;
                }
                (Some(neighbours.into_sorted()), Findings::default())
            }
            None if judge.detail > Detail::Verdict => (keep_all(&mut judge, scope)?, exchange(&mut judge)?),
            None => (None, exchange(&mut judge)?),
        };
        Ok(Scan { judge, selections, kept, elsewhere })
    }

    fn deliver(&mut self, wanted: Wanted, each: &mut Receiver<'_>) -> Result<(), Error> {
        let Scan { judge, selections, kept, elsewhere } = self;
        let mut delivery =
            Delivery { wanted, each, listed: &elsewhere.items, streams: Vec::new(), ahead: BinaryHeap::new() };
        if !wanted.in_order {
            // Charged in advance, so that a search too costly for the event loop stops before it has spent its time there.
            judge.documents.spend(selections.iter().map(|it| 40 * it.candidates.rows.len() as usize).sum())?;
        }
        selections.iter().try_for_each(|selection| delivery.add(selection, judge))?;
        match kept {
            Some(kept) => kept.iter().try_for_each(|(key, found)| delivery.show(key, None, found, judge))?,
            None => {
                walk(judge, false, |judge, document, found| delivery.show(document.key, Some(document), &found, judge))?
            }
        }
        delivery.show_listed_before(None, judge)?;
        delivery.show_rows_before(None, judge)
    }
}

/// The keys of INKEYS, unless scoring needs statistics over all documents.
fn named_keys<'a>(judge: &Judge<'a>) -> Option<&'a std::collections::BTreeSet<Bytes>> {
    judge.query.options.in_keys.as_ref().filter(|_| judge.detail == Detail::Verdict)
}

/// Calls [`Judge::exchange`], unless only the keys of INKEYS matter: these are loaded directly, in whichever range they are.
fn exchange(judge: &mut Judge<'_>) -> Result<Findings, Error> {
    if named_keys(judge).is_some() { Ok(Findings::default()) } else { judge.exchange() }
}

/// Calls `each` for every match among the unindexed documents, or among `named_keys` if set. If `is_first`, also adds every visited document to the
/// scoring statistics.
fn walk<'a>(
    judge: &mut Judge<'a>,
    is_first: bool,
    mut each: impl FnMut(&mut Judge<'a>, Document<'_>, Found) -> Result<(), Error>,
) -> Result<(), Error> {
    let (documents, named) = (judge.documents, named_keys(judge));
    let mut visit =
        |document: Document<'_>| judge.test(document, is_first)?.map_or(Ok(()), |found| each(judge, document, found));
    match named {
        Some(keys) => keys.iter().try_for_each(|key| documents.load(key, &mut visit)),
        None => documents.visit(&mut visit),
    }
}

/// Runs the first pass over the unindexed documents, and buffers its matches. `None` if they exceed `WAITING_BYTES_MAX`.
fn keep_all(judge: &mut Judge<'_>, budget: &dyn Budget) -> Result<Option<Vec<Kept>>, Error> {
    let (mut kept, mut held_bytes) = (Some(Vec::new()), 0);
    walk(judge, true, |_, document, found| {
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
    fn add(&mut self, selection: &'a Selection<'a>, judge: &mut Judge<'_>) -> Result<(), Error> {
        let Wanted { scores, in_order, sort_field, .. } = self.wanted;
        let column = |table| selection.segment.column(table, selection.documents);
        let (mut keys, mut sort_values) = (column(KEYS)?, sort_field.map(sort_table).map(column).transpose()?);
        let (mut reader, mut rows) =
            (RowReader::new(selection, scores || in_order, judge)?, selection.candidates.rows.iter());
        if in_order && let Some(row) = rows.next() {
            self.ahead.push(Reverse((keys.get(row)?.to_vec(), row, self.streams.len())));
            self.streams.push((reader, keys, rows));
            return Ok(());
        }
        for row in rows {
            let Some(found) = reader.test(row, judge)? else { continue };
            let mut matched = matched(keys.get(row)?, &found, scores, judge);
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
        judge: &mut Judge<'_>,
    ) -> Result<(), Error> {
        self.show_listed_before(Some(key), judge)?;
        self.show_next(key, document, found, judge)
    }

    fn show_listed_before(&mut self, end: Option<&[u8]>, judge: &mut Judge<'_>) -> Result<(), Error> {
        let documents = judge.documents;
        while let Some((key, rest)) = self.listed.split_first().filter(|(key, _)| end.is_none_or(|end| key[..] < *end))
        {
            self.listed = rest;
            documents.load(key, &mut |document| {
                judge.test(document, false)?.map_or(Ok(()), |found| self.show_next(key, Some(document), &found, judge))
            })?;
        }
        Ok(())
    }

    fn show_next(
        &mut self,
        key: &[u8],
        document: Option<Document<'_>>,
        found: &Found,
        judge: &mut Judge<'_>,
    ) -> Result<(), Error> {
        self.show_rows_before(Some(key), judge)?;
        judge.documents.spend(30 + found.bytes_len())?;
        (self.each)(MatchedKey { document, ..matched(key, found, self.wanted.scores, judge) })
    }

    fn show_rows_before(&mut self, end: Option<&[u8]>, judge: &mut Judge<'_>) -> Result<(), Error> {
        while let Some(mut lowest) = self.ahead.peek_mut().filter(|lowest| end.is_none_or(|end| lowest.0.0[..] < *end))
        {
            let Reverse((key, row, at)) = &mut *lowest;
            let (reader, keys, rows) = &mut self.streams[*at];
            if let Some(found) = reader.test(*row, judge)? {
                (self.each)(matched(key, &found, self.wanted.scores, judge))?;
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
fn matched<'a>(key: &'a [u8], found: &'a Found, with_score: bool, judge: &'a Judge<'a>) -> MatchedKey<'a> {
    let (Found { evidence, distances }, terms) = (found, &judge.matcher.terms);
    let score = if with_score { judge.scoring().score(evidence) } else { 0.0 };
    MatchedKey { key, score, distances, sort_value: SortValue::Unknown, document: None, hit: &evidence.hit, terms }
}
