//! [`DocumentMatcher`]: matches whole documents against a query, and accumulates the corpus statistics for scoring.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::sync::OnceLock;

use super::candidates::{StoredTerm, find_query_terms_in_segment};
use super::distances::Precision;
use super::expansions::{Expansion, Expansions, for_each_expanded_term};
use crate::budget::{Budget, ScopedBudget};
use crate::collector::partial_result::{CorpusStatistics, PartialResult};
use crate::documents::fields::FieldsToLoad;
use crate::documents::{Document, Documents};
use crate::error::Error;
use crate::execute::matcher::{HitTree, Matcher, TermDetail, VectorDistances};
use crate::execute::score::{self, CorpusTotals, Scoring, ScoringInputs};
use crate::index::IndexDefinition;
use crate::index::field_values::{FieldValues, IndexingOutcome, fields_to_read};
use crate::query::{Condition, Query};
use crate::schema::FieldKind;
use crate::segment::Segment;
use crate::segment::format::Norms;

/// What is kept about a matching document until it can be scored: the inputs of the scoring formula, and the document's vector distances.
pub(super) struct UnscoredMatch {
    pub(super) scoring_inputs: ScoringInputs,
    pub(super) distances: VectorDistances,
    /// The version of the document, or the one that its row stores.
    pub(super) version: u64,
    /// For a KNN neighbour in a segment: the position of that segment in `Documents::segments`, and the row.
    pub(super) segment_row: Option<(usize, u32)>,
}

impl UnscoredMatch {
    /// A placeholder for a match whose score and terms are not needed.
    pub(super) fn placeholder() -> UnscoredMatch {
        let scoring_inputs = ScoringInputs {
            hit: HitTree::Unscored,
            static_score: 0.0,
            length: 0,
            frequency_max: 0,
            proximity_penalty: 1,
        };
        UnscoredMatch { scoring_inputs, distances: VectorDistances::new(), version: 0, segment_row: None }
    }

    pub(super) fn bytes_len(&self) -> usize {
        self.scoring_inputs.hit.bytes_len() + size_of_val(&self.distances[..])
    }
}

pub(super) struct DocumentMatcher<'a> {
    pub(super) index: &'a IndexDefinition,
    pub(super) query: &'a Query,
    pub(super) documents: &'a dyn Documents,
    pub(super) detail: TermDetail,
    /// Whether ties are ordered by the versions of the matches.
    pub(super) reads_versions: bool,
    pub(super) precision: Precision,
    pub(super) matcher: Matcher<'a>,
    pub(super) totals: CorpusTotals,
    pub(super) expansions: Expansions<'a>,
    /// Whether matching or scoring depends on which words a document has.
    needs_text_terms: bool,
    /// The budget to which `expansions` is charged.
    scope: &'a dyn Budget,
    /// The result of [`fields_for_matching`], computed on first use.
    fields: Option<FieldsToLoad>,
}

impl<'a> DocumentMatcher<'a> {
    /// Creates a document matcher, whose memory is charged to `scope`.
    pub(super) fn new(
        index: &'a IndexDefinition,
        query: &'a Query,
        detail: TermDetail,
        documents: &'a dyn Documents,
        scope: &'a dyn Budget,
    ) -> Result<DocumentMatcher<'a>, Error> {
        let matcher = Matcher::new(index, query, detail, scope)?;
        Ok(DocumentMatcher {
            index,
            query,
            documents,
            detail,
            reads_versions: false,
            precision: Precision::Exact,
            matcher,
            totals: CorpusTotals::default(),
            expansions: Expansions::new(),
            needs_text_terms: detail >= TermDetail::AllTerms
                || query.probes.iter().any(|probe| probe.tag_field.is_none()),
            scope,
            fields: None,
        })
    }

    /// Finds the query's terms in a segment, and returns the exact ones. Adds the segment to the scoring statistics, except for the document
    /// frequencies of expanded terms.
    pub(super) fn add_segment_statistics(
        &mut self,
        segment: &'a Segment,
        scope: &dyn Budget,
    ) -> Result<Vec<StoredTerm>, Error> {
        let found = find_query_terms_in_segment(segment, self.query, &mut self.matcher.terms, self.documents, scope)?;
        for (at, probe) in self.query.probes.iter().enumerate() {
            if let Some(expansion) = Expansion::find(segment, probe, &self.index.schema, self.documents)? {
                self.scope.hold(4 * size_of::<Expansion<'_>>() + expansion.ordinals.serialized_size())?;
                self.expansions.entry(at).or_default().push(expansion);
            }
        }
        if self.detail > TermDetail::Verdict {
            let listed = segment.searchable_rows(self.documents)?;
            self.totals.documents += listed.len();
            self.totals.length = self.totals.length.saturating_add(segment.total_document_length());
            for term in &found {
                self.matcher.terms.add_doc_frequency(term.id, term.rows.intersection_len(&listed));
            }
        }
        Ok(found)
    }

    /// Adds every expanded term to the term table, with its document frequency.
    pub(super) fn count_all_expanded_terms(&mut self) -> Result<(), Error> {
        for (&probe, expansions) in &self.expansions {
            let tag_field = self.query.probes[probe].tag_field;
            for_each_expanded_term(expansions, self.documents, |term| {
                self.matcher.terms.count_expanded_term(tag_field, &term.text, term.documents, true).map(drop)
            })?;
        }
        Ok(())
    }

    fn local_statistics(&mut self) -> Result<CorpusStatistics, Error> {
        if self.detail == TermDetail::Verdict {
            return Ok(CorpusStatistics::default());
        }
        self.count_all_expanded_terms()?;
        let CorpusTotals { documents, length } = self.totals;
        Ok(CorpusStatistics { documents, length, terms: self.matcher.terms.doc_frequencies() })
    }

    /// Fetches the partial results of the remote shards, and replaces the local scoring statistics with those of the whole index. The
    /// caller must first add all local documents to the statistics.
    pub(super) fn exchange_corpus_stats(&mut self) -> Result<PartialResult, Error> {
        // Listing all expanded terms is costly, so it happens only if another node needs the statistics.
        let (documents, failure) = (self.documents, Cell::new(None));
        let this = RefCell::new(&mut *self);
        let own = || this.borrow_mut().local_statistics().map_err(|error| failure.set(Some(error))).unwrap_or_default();
        let exchanged = documents.exchange(&own);
        let Some(partial_result) = failure.take().map_or(exchanged, Err)? else { return Ok(PartialResult::default()) };
        if self.detail > TermDetail::Verdict {
            self.totals =
                CorpusTotals { documents: partial_result.counts.documents, length: partial_result.counts.length };
            partial_result.counts.terms.iter().try_for_each(|count| self.matcher.terms.set_doc_frequency(count))?;
        }
        Ok(partial_result)
    }

    /// Whether matching or scoring a document requires tokenizing its TEXT fields.
    fn needs_tokenizing(&self) -> bool {
        self.index.schema.text_field_mask(|_, _| true) != 0
            && (self.detail > TermDetail::Verdict || self.query.probes.iter().any(|probe| probe.tag_field.is_none()))
    }

    pub(super) fn scoring(&self) -> Scoring<'_> {
        Scoring { options: &self.query.options, terms: &self.matcher.terms, totals: self.totals }
    }

    /// Matches a document against the query. If `is_new`, also adds the document to the scoring statistics.
    pub(super) fn match_document(
        &mut self,
        document: Document<'_>,
        is_new: bool,
    ) -> Result<Option<UnscoredMatch>, Error> {
        let scope = ScopedBudget::new(self.documents);
        let IndexingOutcome::Indexed(field_values) = FieldValues::extract_within_limits(self.index, document, &scope)?
        else {
            return Ok(None);
        };
        let length = self.analyze(document, &field_values)?;
        if is_new {
            self.totals.documents += 1;
            self.totals.length = self.totals.length.saturating_add(length.into());
            self.matcher.terms.increment_doc_frequencies();
        }
        if self.query.options.in_keys.as_ref().is_some_and(|keys| !keys.contains(document.key)) {
            return Ok(None);
        }
        let norms = Norms {
            length,
            frequency_max: self.matcher.terms.highest_term_frequency(),
            score: field_values.score,
            version: document.version,
        };
        self.matcher
            .match_current_document(&field_values, &scope)?
            .map(|matched| self.build_unscored_match(matched, norms, field_values.payload))
            .transpose()
    }

    /// Makes a document the matcher's current one, and returns its length. Skips the text if only its length matters and is known.
    fn analyze(&mut self, document: Document<'_>, field_values: &FieldValues<'_>) -> Result<u32, Error> {
        // Without scores, the analyzer counts only the searched fields.
        let cached = document.text_length.filter(|_| self.detail > TermDetail::Verdict);
        if let Some(&length) = cached.and_then(OnceLock::get).filter(|_| !self.needs_text_terms) {
            return self.matcher.analyze_tags(field_values).map(|()| length);
        }
        let length = self.matcher.analyze_document(field_values)?;
        Ok(cached.map_or(length, |cached| *cached.get_or_init(|| length)))
    }

    /// Loads the document at `key`, and matches it against the query. The document is not added to the scoring statistics, which must
    /// already include it.
    pub(super) fn match_key(&mut self, key: &[u8]) -> Result<Option<UnscoredMatch>, Error> {
        let (documents, mut found) = (self.documents, None);
        let fields =
            self.fields.take().unwrap_or_else(|| fields_for_matching(self.index, self.query, self.needs_tokenizing()));
        documents.load_fields(key, &fields, &mut |document| {
            self.match_document(document, false).map(|tested| found = tested)
        })?;
        self.fields = Some(fields);
        Ok(found)
    }

    /// Collects the scoring inputs for the matcher's current document, which has matched.
    #[inline]
    pub(super) fn build_unscored_match(
        &self,
        (hit, distances): (HitTree, VectorDistances),
        norms: Norms,
        payload: Option<&[u8]>,
    ) -> Result<UnscoredMatch, Error> {
        let Norms { length, frequency_max, score, version } = norms;
        let proximity_penalty =
            if self.detail >= TermDetail::Positions { self.matcher.proximity_penalty(&hit)? } else { 1 };
        let static_score = score::static_score(&self.query.options, score, payload);
        Ok(UnscoredMatch {
            scoring_inputs: ScoringInputs { hit, static_score, length, frequency_max, proximity_penalty },
            distances,
            version,
            segment_row: None,
        })
    }
}

/// Returns the fields that must be loaded to match a document against the query and to score it.
fn fields_for_matching(index: &IndexDefinition, query: &Query, needs_tokenizing: bool) -> FieldsToLoad {
    let mut named = BTreeSet::from_iter(query.probes.iter().filter_map(|probe| probe.tag_field));
    named.extend(query.nearest.as_ref().map(|nearest| nearest.clause.field));
    query.root.walk(&mut |node| {
        named.extend(match &node.condition {
            Condition::Numeric { field, .. }
            | Condition::Geo { field, .. }
            | Condition::Shape { field, .. }
            | Condition::Missing { field } => Some(*field),
            Condition::Near { clause, .. } => Some(clause.field),
            Condition::Nothing
            | Condition::Everything
            | Condition::TermSet(_)
            | Condition::And(..)
            | Condition::Or(_)
            | Condition::Not(_)
            | Condition::Optional(_) => None,
        })
    });

    fields_to_read(index, |at| {
        named.contains(&at) || (needs_tokenizing && matches!(index.schema.fields[at].kind, FieldKind::Text(_)))
    })
}
