//! The matches of a query among all documents, with their scores.
//!
//! Most scores depend on counts over all documents, which are known only after the walk. Until then the matches wait in memory, without
//! their documents. If they are too many, they are dropped, and a second walk finds them again.

use bytes::Bytes;

use crate::best::{Best, rank_of};
use crate::documents::{Budget, Document, Documents, Scope, Visitor};
use crate::error::Error;
use crate::index::Index;
use crate::matcher::{Detail, Distances, Hit, Matcher, Terms};
use crate::query::{Nearest, Query, Scorer};
use crate::score::{self, Evidence, Scoring, Totals};
use crate::summary::{Admission, Summary};

/// The most memory for matches that wait for their scores: about 15,000 of them.
const WAITING_BYTES_MAX: usize = 4 << 20;

/// A document that matches.
#[derive(Clone, Copy)]
pub(crate) struct Match<'a> {
    pub(crate) document: Document<'a>,
    pub(crate) score: f64,
    /// In the order of the query's names.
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
    /// The document, during a walk.
    document: Option<Document<'a>>,
    hit: &'a Hit,
    terms: &'a Terms<'a>,
}

impl MatchedKey<'_> {
    pub(crate) fn with_document(&self, documents: &dyn Documents, each: &mut Visitor<'_>) -> Result<(), Error> {
        match self.document {
            Some(document) => each(document),
            None => documents.load(self.key, each),
        }
    }
}

/// Shows the matches in the order of their keys, or after KNN the nearest first. Without scores, which cost more, each score is 0.
pub(crate) fn for_each_match(
    index: &Index,
    query: &Query,
    with_scores: bool,
    documents: &dyn Documents,
    each: &mut dyn FnMut(Match<'_>) -> Result<(), Error>,
) -> Result<(), Error> {
    for_each_key(index, query, with_scores, documents, &mut |matched| {
        let MatchedKey { score, distances, hit, terms, .. } = matched;
        matched.with_document(documents, &mut |document| each(Match { document, score, distances, hit, terms }))
    })
}

/// As [`for_each_match`], for a caller that needs few of the documents.
pub(crate) fn for_each_key(
    index: &Index,
    query: &Query,
    with_scores: bool,
    documents: &dyn Documents,
    each: &mut dyn FnMut(MatchedKey<'_>) -> Result<(), Error>,
) -> Result<(), Error> {
    let scope = Scope::new(documents);
    let detail = if with_scores { score::detail(query) } else { Detail::Verdict };
    let mut scan =
        Scan { index, query, documents, detail, matcher: Matcher::new(index, query, detail, &scope)?, totals: None };
    let kept = match &query.nearest {
        Some(nearest) => Some(scan.keep_nearest(nearest, &scope)?),
        None if detail > Detail::Verdict => scan.keep_all(&scope)?,
        None => None,
    };
    let mut highest: f64 = 0.0;
    if detail > Detail::Verdict && query.options.scorer == Scorer::Bm25StdNorm {
        scan.deliver(kept.as_deref(), true, &mut |matched| {
            highest = highest.max(matched.score);
            Ok(())
        })?;
    }
    let divisor = if highest > 0.0 { highest } else { 1.0 };
    scan.deliver(kept.as_deref(), with_scores, &mut |matched| {
        each(MatchedKey { score: matched.score / divisor, ..matched })
    })
}

/// The keys of the documents that are in an index: those that FT.DROPINDEX DD deletes.
///
/// # Errors
///
/// If the budget ends.
pub fn indexed_keys(index: &Index, documents: &dyn Documents) -> Result<Vec<Bytes>, Error> {
    let mut keys = Vec::new();
    documents.visit(&mut |document| {
        if let Admission::Indexed(_) = Summary::of(index, document, &Scope::new(documents))? {
            documents.hold(document.key.len() + 2 * size_of::<Bytes>())?;
            keys.push(Bytes::copy_from_slice(document.key));
        }
        Ok(())
    })?;
    Ok(keys)
}

/// What is known of a match before its score.
struct Found {
    evidence: Evidence,
    distances: Distances,
}

impl Found {
    fn bytes_len(&self) -> usize {
        self.evidence.hit.bytes_len() + size_of_val(&self.distances[..])
    }
}

/// A match with its key.
type Kept = (Vec<u8>, Found);

struct Scan<'a> {
    index: &'a Index,
    query: &'a Query,
    documents: &'a dyn Documents,
    detail: Detail,
    matcher: Matcher<'a>,
    /// Known after the first walk, which also counts the documents of each term.
    totals: Option<Totals>,
}

impl Scan<'_> {
    fn walk(
        &mut self,
        mut each: impl FnMut(Document<'_>, Found, &Terms<'_>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let Scan { index, query: Query { options, .. }, documents, detail, ref mut matcher, .. } = *self;
        let is_first = self.totals.is_none();
        let totals = self.totals.get_or_insert_default();
        let mut visit = |document: Document<'_>| {
            let scope = Scope::new(documents);
            let Admission::Indexed(summary) = Summary::of(index, document, &scope)? else { return Ok(()) };
            let length = matcher.read(&summary)?;
            if is_first {
                totals.documents += 1;
                totals.length = totals.length.saturating_add(length.into());
                matcher.terms.count_document();
            }
            if options.in_keys.as_ref().is_some_and(|keys| !keys.contains(document.key)) {
                return Ok(());
            }
            let Some((hit, distances)) = matcher.test(&summary, &scope)? else { return Ok(()) };
            let spread = if detail >= Detail::Positions { matcher.spread(&hit)? } else { 1 };
            let prior = score::prior(options, &summary);
            let evidence = Evidence { hit, prior, length, frequency_max: matcher.terms.frequency_max(), spread };
            each(document, Found { evidence, distances }, &matcher.terms)
        };
        match &options.in_keys {
            Some(keys) if detail == Detail::Verdict => keys.iter().try_for_each(|key| documents.load(key, &mut visit)),
            _ => documents.visit(&mut visit),
        }
    }

    fn keep_nearest(&mut self, nearest: &Nearest, budget: &dyn Budget) -> Result<Vec<Kept>, Error> {
        let mut best = Best::new(nearest.count);
        self.walk(|document, found, _| {
            let distance = nearest.clause.yields.and_then(|name| found.distances[name]).map(rank_of);
            let bytes = document.key.len() + found.bytes_len();
            best.offer((distance, document.key.to_vec()), found, bytes, budget)
        })?;
        Ok(best.into_sorted().map(|((_, key), found)| (key, found)).collect())
    }

    /// All matches, unless they are too many.
    fn keep_all(&mut self, budget: &dyn Budget) -> Result<Option<Vec<Kept>>, Error> {
        let (mut kept, mut held_bytes) = (Some(Vec::new()), 0);
        self.walk(|document, found, _| {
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

    /// Shows the kept matches, or else those of a new walk.
    fn deliver(
        &mut self,
        kept: Option<&[Kept]>,
        with_scores: bool,
        each: &mut dyn FnMut(MatchedKey<'_>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let (options, documents) = (&self.query.options, self.documents);
        let totals = self.totals.unwrap_or_default();
        let mut show = |key: &[u8], document: Option<Document<'_>>, found: &Found, terms: &Terms<'_>| {
            documents.spend(30 + found.bytes_len())?;
            let score = if with_scores { Scoring { options, terms, totals }.score(&found.evidence) } else { 0.0 };
            each(MatchedKey { key, score, distances: &found.distances, document, hit: &found.evidence.hit, terms })
        };
        match kept {
            Some(kept) => kept.iter().try_for_each(|(key, found)| show(key, None, found, &self.matcher.terms)),
            None => self.walk(|document, found, terms| show(document.key, Some(document), &found, terms)),
        }
    }
}
