//! Query execution: finds and scores the matches in segments, unindexed documents and remote shards.
//!
//! ```text
//!  segment ──> candidates ──> their postings ───────────┐
//!  unindexed document ──> field values ──> its terms ───┴──> matcher ──> score
//! ```
//!
//! Most scorers need corpus statistics, such as document frequencies, which are complete only after a scan of all unindexed documents. The
//! matches from that scan are therefore buffered, without their content, and scored afterwards. If they do not fit into the buffer, a
//! second scan finds them again.
//!
//! Remote shards (key ranges) return their corpus statistics and the keys of their best matches. These documents are
//! loaded and matched again here.

mod candidates;
mod dictionary_scan;
mod distances;
mod document_matcher;
mod emitter;
mod expansions;
mod lists;
pub(crate) mod matcher;
mod nearest;
pub(crate) mod ordered;
mod rows;
pub(crate) mod score;
mod shapes;
mod sorted_page;
mod top;
mod vector_ranges;

use bytes::Bytes;

pub(crate) use self::distances::Precision;
use self::document_matcher::{DocumentMatcher, UnscoredMatch};
use self::emitter::MatchEmitter;
use self::expansions::{HitDetail, PatternExpander};
use self::matcher::{HitTree, TermDetail, TermTable};
use self::nearest::KnnCollector;
use self::rows::{SegmentCandidates, needs_documents};
pub(crate) use self::sorted_page::SortedPage;
pub(crate) use self::vector_ranges::{DistancePage, ExactDistances};
use crate::budget::{Budget, ScopedBudget};
use crate::collector::partial_result::PartialResult;
use crate::documents::fields::FieldsToLoad;
use crate::documents::{Document, DocumentVisitor, Documents, fetch_remote_shard_items};
use crate::error::Error;
use crate::index::IndexDefinition;
use crate::query::{Condition, KnnClause, Query, Scorer};
use crate::segment::VersionReader;
use crate::segment::format::{KEYS_TABLE, SortValue};

/// The memory limit for buffering matches, which cannot be scored until all documents have been counted. It allows about 15,000 matches.
const MATCH_BUFFER_BYTES_MAX: usize = 4 << 20;

/// A match identified by its key. Its document is loaded only on demand.
pub(crate) struct MatchedKey<'a> {
    pub(crate) key: &'a [u8],
    pub(crate) score: f64,
    version: MatchVersion<'a>,
    pub(crate) distances: &'a [Option<f64>],
    /// The document's value for the field of [`CollectOptions::sorted_page`], if the value could be read from a segment.
    pub(crate) sort_value: SortValue<'a>,
    /// The document with its indexed fields, if it is already loaded.
    document: Option<Document<'a>>,
    /// The position of the match's segment in `Documents::segments`, and its row there.
    pub(crate) segment_row: Option<(usize, u32)>,
    hit: &'a HitTree,
    terms: &'a TermTable<'a>,
}

/// The source of [`MatchedKey::version`].
#[derive(Clone, Copy)]
enum MatchVersion<'a> {
    Known(u64),
    /// Reads the version of the match's row, given the limit.
    InSegment(&'a dyn Fn(u64) -> Result<u64, Error>),
}

impl MatchedKey<'_> {
    /// The version of the document's last write, or 0 if the search orders ties by key. If the version is above `limit`, the result may be
    /// any version above `limit`. Needs [`CollectOptions::versions`].
    pub(crate) fn version(&self, limit: u64) -> Result<u64, Error> {
        match self.version {
            MatchVersion::Known(version) => Ok(version),
            MatchVersion::InSegment(read) => read(limit),
        }
    }

    /// The terms and tags that matched, in the order of the query. Needs [`CollectOptions::terms`].
    pub(crate) fn terms(&self) -> Vec<&[u8]> {
        let mut texts = Vec::new();
        self.hit.for_each_term(&mut |term| texts.push(&self.terms.get(term).text[..]));
        texts
    }

    /// Calls `each` with the document, loading it if needed. `fields` must be among the fields that the index uses.
    pub(crate) fn with_document(
        &self,
        fields: &FieldsToLoad,
        documents: &dyn Documents,
        each: &mut DocumentVisitor<'_>,
    ) -> Result<(), Error> {
        match self.document {
            Some(document) => each(document),
            None => documents.load_fields(self.key, fields, each),
        }
    }
}

/// Calls `each` for the matches whose keys are `from` or greater, without scores. The query must have no KNN clause.
pub(crate) fn for_each_match_from(
    index: &IndexDefinition,
    query: &Query,
    wanted: CollectOptions,
    from: &[u8],
    documents: &dyn Documents,
    each: &mut MatchCallback<'_>,
) -> Result<(), Error> {
    let scope = ScopedBudget::new(documents);
    let mut searcher = Searcher::new(
        DocumentMatcher::new(index, query, TermDetail::Verdict, documents, &scope)?,
        &scope,
        wanted.hit_detail(),
    )?;
    for selection in &mut searcher.selections {
        let first = selection.segment.column(KEYS_TABLE, documents)?.lower_bound(from)?;
        selection.candidates.rows.remove_range(..first);
    }
    searcher.emit_matches(wanted, &mut |matched| if matched.key < from { Ok(()) } else { each(matched) })
}

/// Options that say what to collect for each match, and in which order.
#[derive(Clone, Copy, Default)]
pub(crate) struct CollectOptions {
    pub(crate) scores: bool,
    /// Whether the matching documents must be delivered in key order.
    pub(crate) in_order: bool,
    /// Whether each match comes with the query terms that it matched.
    pub(crate) terms: bool,
    /// Whether ties are ordered by the documents' versions before their keys, unless [`Documents::orders_ties_by_key`].
    pub(crate) versions: bool,
    /// If set, the caller needs only this many of the highest-scoring matches. The search may count the other matches without delivering
    /// them.
    pub(crate) best: Option<usize>,
    /// The same for an order by a field, whose value each match then comes with.
    pub(crate) sorted_page: Option<SortedPage>,
    /// The same for an order by the distance of a VECTOR_RANGE.
    pub(crate) distance_page: Option<DistancePage>,
    /// The precision of the distances that VECTOR_RANGE yields. [`ExactDistances`] corrects a bound afterwards.
    pub(crate) precision: Precision,
}

impl CollectOptions {
    fn hit_detail(self) -> HitDetail {
        match (self.terms, self.scores) {
            (true, _) => HitDetail::Terms,
            (false, true) => HitDetail::Scores,
            (false, false) => HitDetail::None,
        }
    }
}

type MatchCallback<'r> = dyn FnMut(MatchedKey<'_>) -> Result<(), Error> + 'r;

/// Calls `each` with the key of each match, and leaves loading the document to the caller. Returns the number of matches that were not
/// passed to `each`, because top-k pruning or a remote shard left them out.
pub(crate) fn for_each_matched_key(
    index: &IndexDefinition,
    query: &Query,
    wanted: CollectOptions,
    documents: &dyn Documents,
    each: &mut MatchCallback<'_>,
) -> Result<u64, Error> {
    let scope = ScopedBudget::new(documents);
    let detail = if wanted.scores { score::required_term_detail(query) } else { TermDetail::Verdict };
    let mut document_matcher = DocumentMatcher::new(index, query, detail, documents, &scope)?;
    document_matcher.reads_versions = wanted.versions;
    let mut searcher = Searcher::new(document_matcher, &scope, wanted.hit_detail())?;
    searcher.document_matcher.precision = Precision::Bounds;
    let mut skipped = searcher.remote.unlisted;
    if let Some(count) = wanted.best {
        // Score bounds cover only the terms with cursors.
        for selection in searcher.selections.iter_mut().filter(|selection| selection.copied.is_none()) {
            skipped = skipped.saturating_add(top::prune_to_top_k(selection, count, &mut searcher.document_matcher)?);
        }
    }
    let mut highest: f64 = 0.0;
    if detail > TermDetail::Verdict && query.options.scorer == Scorer::Bm25StdNorm {
        searcher.emit_matches(wanted, &mut |matched| {
            highest = highest.max(matched.score);
            Ok(())
        })?;
    }
    if let Some(page) = wanted.sorted_page {
        skipped = skipped.saturating_add(page.prune(&mut searcher.selections, documents)?);
    }
    if let Some(page) = wanted.distance_page {
        let Searcher { selections, document_matcher, .. } = &mut searcher;
        skipped = skipped.saturating_add(page.prune(selections, document_matcher)?);
    }
    searcher.document_matcher.precision = wanted.precision;
    if highest > 0.0 {
        searcher.emit_matches(wanted, &mut |matched| each(MatchedKey { score: matched.score / highest, ..matched }))?;
    } else {
        searcher.emit_matches(wanted, each)?;
    }
    Ok(skipped)
}

/// Returns the sorted keys of all matches, as one shard's partial result. `wanted` are the coordinator's options, which also say how KNN
/// chooses among ties. If they ask for scores, the shard reports its scoring statistics through `Documents::exchange`.
pub(crate) fn list_shard_matching_keys(
    index: &IndexDefinition,
    query: &Query,
    wanted: CollectOptions,
    documents: &dyn Documents,
) -> Result<PartialResult, Error> {
    let (scope, mut keys) = (ScopedBudget::new(documents), Vec::new());
    let detail = if wanted.scores { score::required_term_detail(query) } else { TermDetail::Verdict };
    let mut document_matcher = DocumentMatcher::new(index, query, detail, documents, &scope)?;
    document_matcher.reads_versions = wanted.versions;
    document_matcher.precision = Precision::Bounds;
    let mut searcher = Searcher::new(document_matcher, &scope, HitDetail::None)?;
    searcher.emit_matches(CollectOptions::default(), &mut |MatchedKey { key, .. }| {
        documents.hold(key.len() + size_of::<Bytes>()).map(|()| keys.push(Bytes::copy_from_slice(key)))
    })?;
    keys.sort();
    Ok(PartialResult::from_items(keys))
}

/// The number of matches.
pub(crate) fn count_matches(index: &IndexDefinition, query: &Query, documents: &dyn Documents) -> Result<u64, Error> {
    let (scope, mut count) = (ScopedBudget::new(documents), 0);
    let mut searcher = Searcher::new(
        DocumentMatcher::new(index, query, TermDetail::Verdict, documents, &scope)?,
        &scope,
        HitDetail::None,
    )?;
    for mut selection in searcher.selections.drain(..) {
        selection.verify_candidates(&mut searcher.document_matcher)?;
        count += selection.candidates.rows.len();
    }
    searcher.emit_matches(CollectOptions::default(), &mut |_| {
        count += 1;
        Ok(())
    })?;
    Ok(count.saturating_add(searcher.remote.unlisted))
}

/// Returns the query's terms with their document frequencies, and the total number of documents in the index.
pub(crate) fn query_doc_frequencies<'a>(
    index: &'a IndexDefinition,
    query: &'a Query,
    documents: &'a dyn Documents,
) -> Result<(TermTable<'a>, u64), Error> {
    let mut document_matcher = DocumentMatcher::new(index, query, TermDetail::Frequencies, documents, documents)?;
    for segment in documents.segments()? {
        document_matcher.add_segment_statistics(segment, &ScopedBudget::new(documents))?;
    }
    for_each_unindexed_match(&mut document_matcher, true, |_, _, _| Ok(()))?;
    document_matcher.count_all_expanded_terms()?;
    document_matcher.exchange_corpus_stats()?;
    Ok((document_matcher.matcher.terms, document_matcher.totals.documents))
}

/// The keys of the documents that are in an index: those that FT.DROPINDEX DD deletes.
///
/// # Errors
///
/// If the budget runs out.
pub fn indexed_keys(index: &IndexDefinition, documents: &dyn Documents) -> Result<Vec<Bytes>, Error> {
    Ok(list_indexed(index, documents, false)?.into_iter().map(|(key, _)| key).collect())
}

/// The same keys, each with the version of its last write. That is 0 if it is unknown: in remote shards, and in segments of an old format.
///
/// # Errors
///
/// If the budget runs out.
pub fn indexed_versions(index: &IndexDefinition, documents: &dyn Documents) -> Result<Vec<(Bytes, u64)>, Error> {
    list_indexed(index, documents, true)
}

fn list_indexed(
    index: &IndexDefinition,
    documents: &dyn Documents,
    wants_versions: bool,
) -> Result<Vec<(Bytes, u64)>, Error> {
    let mut keys = Vec::from_iter(fetch_remote_shard_items(documents)?.into_iter().map(|key| (key, 0)));
    let mut keep = |key: &[u8], version: u64| {
        documents.hold(key.len() + 2 * size_of::<Bytes>()).map(|()| keys.push((Bytes::copy_from_slice(key), version)))
    };
    for segment in documents.segments()? {
        let mut column = segment.column(KEYS_TABLE, documents)?;
        let mut versions = wants_versions.then(|| VersionReader::new(segment, documents)).transpose()?;
        for row in segment.searchable_rows(documents)?.iter() {
            let version = versions.as_mut().map_or(Ok(0), |versions| versions.get(row, u64::MAX))?;
            keep(column.get(row)?, version)?;
        }
    }
    documents.visit(&mut |document| {
        if index.contains(document, documents)? {
            keep(document.key, document.version)?;
        }
        Ok(())
    })?;
    Ok(keys)
}

/// The Redis key of a matching document, and the data needed to score the document later.
type BufferedMatch = (Vec<u8>, UnscoredMatch);

/// A search that has its scoring statistics, and is ready to emit matches.
struct Searcher<'a> {
    document_matcher: DocumentMatcher<'a>,
    selections: Vec<SegmentCandidates<'a>>,
    /// The matches found while the search was being prepared. For a KNN query these are all results; for other queries they are the matches
    /// among unindexed documents. If this is `None`, `emit_matches` must scan the unindexed documents itself.
    kept: Option<Vec<BufferedMatch>>,
    /// The merged partial results of the remote shards.
    remote: PartialResult,
}

impl<'a> Searcher<'a> {
    /// Prepares a search: finds each segment's candidate rows, runs the KNN clause if there is one, and gathers the scoring statistics of
    /// the whole index. The searcher's memory is charged to `scope`.
    fn new(
        mut document_matcher: DocumentMatcher<'a>,
        scope: &dyn Budget,
        detail: HitDetail,
    ) -> Result<Searcher<'a>, Error> {
        let mut selections = Vec::new();
        for segment in if inkeys_to_load_directly(&document_matcher).is_some() {
            &[]
        } else {
            document_matcher.documents.segments()?
        } {
            selections.extend(SegmentCandidates::find_and_add_corpus_stats(segment, &mut document_matcher, scope)?);
        }
        let (kept, remote) = match &document_matcher.query.nearest {
            Some(nearest) => {
                let mut neighbours = collect_neighbours_outside_segments(nearest, &mut document_matcher, scope)?;
                expand_patterns(&mut document_matcher, &mut selections, detail, scope)?;
                neighbours.collect_segments(
                    std::mem::take(&mut selections),
                    detail > HitDetail::None,
                    &mut document_matcher,
                )?;
                (Some(neighbours.into_sorted()), PartialResult::default())
            }
            None if document_matcher.detail > TermDetail::Verdict => {
                (buffer_unindexed_matches(&mut document_matcher, scope)?, fetch_remote_results(&mut document_matcher)?)
            }
            None => (None, fetch_remote_results(&mut document_matcher)?),
        };
        if document_matcher.query.nearest.is_none() {
            update_tie_order(&mut document_matcher)?;
            expand_patterns(&mut document_matcher, &mut selections, detail, scope)?;
        }
        Ok(Searcher { document_matcher, selections, kept, remote })
    }

    fn emit_matches(&mut self, wanted: CollectOptions, each: &mut MatchCallback<'_>) -> Result<(), Error> {
        let Searcher { document_matcher, selections, kept, remote } = self;
        let mut delivery = MatchEmitter::new(wanted, each, &remote.items);
        if !wanted.in_order {
            // Charge the CPU cost up front, so that an expensive search exceeds its budget before it blocks the event loop.
            document_matcher
                .documents
                .spend(selections.iter().map(|it| 40 * it.candidates.rows.len() as usize).sum())?;
        }
        selections.iter().try_for_each(|selection| delivery.add_segment(selection, document_matcher))?;
        match kept {
            Some(kept) => kept.iter().try_for_each(|(key, found)| delivery.emit(key, None, found, document_matcher))?,
            None => for_each_unindexed_match(document_matcher, false, |document_matcher, document, found| {
                delivery.emit(document.key, Some(document), &found, document_matcher)
            })?,
        }
        delivery.finish(document_matcher)
    }
}

/// Orders ties by key if a segment has no versions. The remote shards tell that only with their results.
fn update_tie_order(document_matcher: &mut DocumentMatcher<'_>) -> Result<(), Error> {
    // A search that reads no segment must not depend on them.
    if document_matcher.reads_versions && inkeys_to_load_directly(document_matcher).is_none() {
        document_matcher.reads_versions = !document_matcher.documents.orders_ties_by_key();
    }
    Ok(())
}

/// Begins a KNN search with the unindexed documents and the neighbours of the remote shards.
fn collect_neighbours_outside_segments<'s>(
    nearest: &'s KnnClause,
    document_matcher: &mut DocumentMatcher<'_>,
    scope: &'s dyn Budget,
) -> Result<KnnCollector<'s>, Error> {
    let scan_unindexed = |document_matcher: &mut DocumentMatcher<'_>, is_first| {
        let mut neighbours = KnnCollector::new(nearest, document_matcher, scope);
        for_each_unindexed_match(document_matcher, is_first, |_, document, found| neighbours.offer(document.key, found))
            .map(|()| neighbours)
    };
    update_tie_order(document_matcher)?;
    let mut neighbours = scan_unindexed(document_matcher, true)?;
    let (remote, has_used_versions) = (fetch_remote_results(document_matcher)?, document_matcher.reads_versions);
    update_tie_order(document_matcher)?;
    if document_matcher.reads_versions != has_used_versions {
        neighbours = scan_unindexed(document_matcher, false)?;
    }
    for key in remote.items {
        document_matcher.match_key(&key)?.map_or(Ok(()), |found| neighbours.offer(&key, found))?;
    }
    Ok(neighbours)
}

/// Reads the postings of the terms that patterns match, unless the candidates' bitmaps are all that the search needs.
fn expand_patterns<'a>(
    document_matcher: &mut DocumentMatcher<'a>,
    selections: &mut [SegmentCandidates<'a>],
    detail: HitDetail,
    kept: &dyn Budget,
) -> Result<(), Error> {
    let DocumentMatcher { query, documents, .. } = *document_matcher;
    let expansions = std::mem::take(&mut document_matcher.expansions);
    if expansions.is_empty() {
        return Ok(());
    }
    let mut is_needed = detail > HitDetail::None || selections.iter().any(|selection| !selection.candidates.are_exact);
    query.root.walk(&mut |node| is_needed |= matches!(node.condition, Condition::Near { .. }));
    // A document that is tokenized again finds its terms' frequencies by their texts.
    let loads = !selections.is_empty() && needs_documents(query, true);
    let detail = if detail == HitDetail::Scores && loads { HitDetail::Terms } else { detail };
    let expander = PatternExpander { query, documents, terms: &mut document_matcher.matcher.terms, detail, kept };
    if is_needed { expander.expand(&expansions, selections) } else { Ok(()) }
}

/// Returns the keys listed in INKEYS if the search can load just these documents and skip the segments. Returns `None` without INKEYS, or
/// if scoring needs statistics over all documents.
fn inkeys_to_load_directly<'a>(
    document_matcher: &DocumentMatcher<'a>,
) -> Option<&'a std::collections::BTreeSet<Bytes>> {
    document_matcher.query.options.in_keys.as_ref().filter(|_| document_matcher.detail == TermDetail::Verdict)
}

/// Fetches the search results of the shards on other nodes. Returns an empty result if the search loads the documents that INKEYS names
/// directly.
fn fetch_remote_results(document_matcher: &mut DocumentMatcher<'_>) -> Result<PartialResult, Error> {
    if inkeys_to_load_directly(document_matcher).is_some() {
        Ok(PartialResult::default())
    } else {
        document_matcher.exchange_corpus_stats()
    }
}

/// Calls `each` for every unindexed document that matches the query. If the search loads its INKEYS directly (see `inkeys_to_load_directly`),
/// those documents are checked instead. `is_first` also adds the documents to the scoring statistics, so set it at most once per search.
fn for_each_unindexed_match<'a>(
    document_matcher: &mut DocumentMatcher<'a>,
    is_first: bool,
    mut each: impl FnMut(&mut DocumentMatcher<'a>, Document<'_>, UnscoredMatch) -> Result<(), Error>,
) -> Result<(), Error> {
    let (documents, named) = (document_matcher.documents, inkeys_to_load_directly(document_matcher));
    let mut visit = |document: Document<'_>| {
        document_matcher
            .match_document(document, is_first)?
            .map_or(Ok(()), |found| each(document_matcher, document, found))
    };
    match named {
        Some(keys) => keys.iter().try_for_each(|key| documents.load(key, &mut visit)),
        None => documents.visit(&mut visit),
    }
}

/// Adds the unindexed documents to the scoring statistics, and returns those that match so that they need not be scanned again. Returns
/// `None` if the matches take more than `MATCH_BUFFER_BYTES_MAX`.
fn buffer_unindexed_matches(
    document_matcher: &mut DocumentMatcher<'_>,
    budget: &dyn Budget,
) -> Result<Option<Vec<BufferedMatch>>, Error> {
    let (mut kept, mut held_bytes) = (Some(Vec::new()), 0);
    for_each_unindexed_match(document_matcher, true, |_, document, found| {
        let Some(matches) = &mut kept else { return Ok(()) };
        let bytes = 2 * size_of::<BufferedMatch>() + document.key.len() + found.bytes_len();
        if held_bytes + bytes > MATCH_BUFFER_BYTES_MAX {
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
