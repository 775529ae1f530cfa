//! [`TermTable`]: the terms and tags that a query looks for, each with its posting in the current document.

use std::collections::BTreeMap;

use smallvec::SmallVec;

use super::{HitTree, TermDetail};
use crate::budget::{Budget, ScopedBudget};
use crate::collector::partial_result::TermDocFrequency;
use crate::error::Error;
use crate::query::TermSetQuery;
use crate::schema::FieldMask;
use crate::segment::format::PostingPayload;
use crate::tokenizer::{Pattern, PatternKind, STEM_TERM_PREFIX, is_hidden_from_patterns};

/// A hash map with a random seed, since clients choose the keys. No result depends on its iteration order, so the crate stays
/// deterministic.
pub(super) type BytesMap<V> = hashbrown::HashMap<Vec<u8>, V, foldhash::fast::RandomState>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TermId(usize);

#[derive(Default)]
pub(crate) struct Term {
    pub(crate) text: Vec<u8>,
    /// The term's document frequency among the documents counted so far.
    pub(crate) documents: u64,
    /// The query leaves that match this term, as indices into `Query::probes`.
    pub(crate) probes: Vec<usize>,
    /// Whether `documents` includes the rows of the segments.
    has_segment_counts: bool,
    posting: Posting,
}

#[derive(Default)]
pub(crate) struct Posting {
    /// The term frequency, weighted by field. 0 if the document lacks the term.
    pub(crate) frequency: u32,
    pub(crate) fields: FieldMask,
    /// The term's word positions, ascending for a tokenized document. Empty for a tag, or if positions are not needed.
    pub(crate) positions: SmallVec<[u32; 4]>,
}

/// The terms of all TEXT fields, or the tags of one field.
#[derive(Default)]
struct Dictionary<'a> {
    ids: BytesMap<TermId>,
    /// The affix, wildcard and fuzzy patterns, each with its index in `Query::probes`.
    patterns: Vec<(usize, &'a Pattern)>,
}

pub(crate) struct TermTable<'a> {
    probes: &'a [TermSetQuery],
    detail: TermDetail,
    budget: &'a dyn Budget,
    /// The budget to which the memory of the current document's postings is charged.
    postings: ScopedBudget<'a>,
    /// One dictionary per TAG field, and one under `None` for all TEXT fields.
    dictionaries: BTreeMap<Option<usize>, Dictionary<'a>>,
    terms: Vec<Term>,
    /// The results of [`TermTable::anonymous_term`], by query leaf and document frequency.
    anonymous: BTreeMap<(usize, u64), TermId>,
    /// The first `exact_terms` entries of `terms` are the terms that the query matches exactly. Later entries were added as they turned up
    /// in documents or segments.
    exact_terms: usize,
    /// A bit set of the ASCII bytes that a query term can begin with. The analyzer skips an English word that begins with any other ASCII
    /// letter or digit, because the word cannot match.
    first_bytes: u128,
    /// The terms of the current document.
    present: Vec<TermId>,
    /// For each query leaf, the terms of the current document that it matches.
    found: Vec<Vec<TermId>>,
    frequency_max: u32,
}

impl<'a> TermTable<'a> {
    pub(crate) fn new(
        probes: &'a [TermSetQuery],
        detail: TermDetail,
        budget: &'a dyn Budget,
    ) -> Result<TermTable<'a>, Error> {
        let mut terms = TermTable {
            probes,
            detail,
            budget,
            postings: ScopedBudget::new(budget),
            dictionaries: BTreeMap::from_iter((detail >= TermDetail::AllTerms).then(Default::default)),
            terms: Vec::new(),
            anonymous: BTreeMap::new(),
            exact_terms: 0,
            first_bytes: if detail >= TermDetail::AllTerms { u128::MAX } else { first_byte_mask(probes) },
            present: Vec::new(),
            found: vec![Vec::new(); probes.len()],
            frequency_max: 0,
        };
        let is_exact = |pattern: &&Pattern| pattern.kind == PatternKind::Exact;
        for (at, probe) in probes.iter().enumerate() {
            let inexact = probe.patterns.iter().filter(|pattern| !is_exact(pattern));
            terms
                .dictionaries
                .entry(probe.tag_field)
                .or_default()
                .patterns
                .extend(inexact.map(|pattern| (at, pattern)));
        }
        for (at, probe) in probes.iter().enumerate() {
            for pattern in probe.patterns.iter().filter(is_exact) {
                if let Some(id) = terms.intern(probe.tag_field, &pattern.text, true)? {
                    terms.terms[id.0].probes.push(at);
                }
            }
        }
        terms.exact_terms = terms.terms.len();
        Ok(terms)
    }

    pub(crate) fn get(&self, id: TermId) -> &Term {
        &self.terms[id.0]
    }

    pub(crate) fn all(&self) -> &[Term] {
        &self.terms
    }

    pub(super) fn tag_fields(&self) -> impl Iterator<Item = usize> {
        self.dictionaries.keys().flatten().copied()
    }

    /// A quick test of whether a document's word is worth analyzing. Returns false if no term that this table looks for begins with the
    /// ASCII byte `initial`. `None` stands for any first byte.
    #[inline]
    pub(super) fn may_match_first_byte(&self, initial: Option<u8>) -> bool {
        self.first_bytes & initial.map_or(u128::MAX, |byte| 1 << byte) != 0
    }

    /// Returns the id of a term from a TEXT field, adding the term to the table if needed. Returns `None` for a term that the query does
    /// not match, unless the table collects all terms.
    pub(super) fn intern_text_term(&mut self, text: &[u8]) -> Result<Option<TermId>, Error> {
        self.intern(None, text, self.detail >= TermDetail::AllTerms)
    }

    /// The id of a term or tag, if the query looks for it.
    pub(crate) fn query_term_id(&mut self, tag_field: Option<usize>, text: &[u8]) -> Result<Option<TermId>, Error> {
        Ok(self.intern(tag_field, text, false)?.filter(|id| !self.terms[id.0].probes.is_empty()))
    }

    /// Returns the id of a term or tag. If `text` is not in the table yet, it is added when `is_wanted` is true or a query pattern matches
    /// it; otherwise the result is `None`.
    fn intern(&mut self, tag_field: Option<usize>, text: &[u8], is_wanted: bool) -> Result<Option<TermId>, Error> {
        let Some(dictionary) = self.dictionaries.get_mut(&tag_field) else { return Ok(None) };
        if let Some(&id) = dictionary.ids.get(text) {
            return Ok(Some(id));
        }
        let mut probes = Vec::new();
        let is_code = tag_field.is_none() && is_hidden_from_patterns(text);
        for (probe, pattern) in if is_code { &[][..] } else { &dictionary.patterns } {
            if pattern.matches(text, self.budget)? {
                probes.push(*probe);
            }
        }
        if probes.is_empty() && !is_wanted {
            return Ok(None);
        }
        self.budget.hold(2 * (size_of::<Term>() + text.len() + 2 * size_of_val(&probes[..])))?;
        let id = TermId(self.terms.len());
        dictionary.ids.insert(text.to_vec(), id);
        self.terms.push(Term { text: text.to_vec(), probes, ..Term::default() });
        Ok(Some(id))
    }

    /// Counts the `documents` of all segments that have a term which a pattern matches, unless they are counted already. Returns `None` if
    /// the term is not in the table and `adds` is false.
    pub(crate) fn count_expanded_term(
        &mut self,
        tag_field: Option<usize>,
        text: &[u8],
        documents: u64,
        adds: bool,
    ) -> Result<Option<TermId>, Error> {
        let id = match adds {
            true => self.query_term_id(tag_field, text)?,
            false => self.dictionaries.get(&tag_field).and_then(|dictionary| dictionary.ids.get(text)).copied(),
        };
        if let Some(id) = id.filter(|id| !self.terms[id.0].has_segment_counts) {
            self.add_doc_frequency(id, documents);
        }
        Ok(id)
    }

    /// Returns an entry without a text, which stands for any terms of the query leaf `probe` that have this document frequency.
    pub(crate) fn anonymous_term(&mut self, probe: usize, documents: u64) -> Result<TermId, Error> {
        let id = *self.anonymous.entry((probe, documents)).or_insert(TermId(self.terms.len()));
        if id.0 == self.terms.len() {
            self.terms.push(Term { documents, probes: vec![probe], ..Term::default() });
            self.budget.hold(3 * size_of::<Term>())?;
        }
        Ok(id)
    }

    pub(crate) fn needs_positions(&self) -> bool {
        self.detail >= TermDetail::Positions
    }

    pub(crate) fn clear_postings(&mut self) {
        for id in self.present.drain(..) {
            let term = &mut self.terms[id.0];
            term.posting = Posting::default();
            for &probe in &term.probes {
                self.found[probe].clear();
            }
        }
        self.frequency_max = 0;
        self.postings.release_all();
    }

    /// Marks a term as present in the current document, and returns its posting. The caller must set a non-zero frequency.
    #[inline]
    fn posting_or_insert(&mut self, id: TermId) -> Result<&mut Posting, Error> {
        let term = &mut self.terms[id.0];
        if term.posting.frequency == 0 {
            self.budget.spend(20 + 10 * term.probes.len())?;
            self.present.push(id);
            for &probe in &term.probes {
                self.found[probe].push(id);
            }
        }
        Ok(&mut term.posting)
    }

    pub(super) fn record_tag(&mut self, field: usize, tag: &[u8]) -> Result<(), Error> {
        if let Some(id) = self.intern(Some(field), tag, false)? {
            self.posting_or_insert(id)?.frequency = 1;
        }
        Ok(())
    }

    pub(super) fn record_occurrence(
        &mut self,
        id: TermId,
        field: FieldMask,
        position: u32,
        weight: u32,
    ) -> Result<(), Error> {
        self.budget.spend(10)?;
        let posting = self.posting_or_insert(id)?;
        let frequency = posting.frequency.saturating_add(weight);
        posting.frequency = frequency;
        posting.fields |= field;
        self.frequency_max = self.frequency_max.max(frequency);
        let term = &mut self.terms[id.0];
        if self.detail == TermDetail::AllPositions || (self.detail >= TermDetail::Positions && !term.probes.is_empty())
        {
            self.postings.hold(2 * size_of::<u32>())?;
            term.posting.positions.push(position);
        }
        Ok(())
    }

    /// Uses `payload`, which was read from a segment, as the term's posting in the current document. An anonymous term may get several
    /// payloads: it keeps the highest frequency, and all positions.
    pub(crate) fn set_stored_posting(&mut self, id: TermId, payload: PostingPayload<'_>) -> Result<(), Error> {
        let needs_positions = self.needs_positions();
        let posting = self.posting_or_insert(id)?;
        posting.frequency = posting.frequency.max(payload.frequency);
        posting.fields |= payload.fields;
        if needs_positions {
            posting.positions.extend(payload.positions());
        }
        Ok(())
    }

    /// The postings of the current document, each with the index of its term in [`TermTable::all`].
    pub(crate) fn postings(&self) -> impl Iterator<Item = (usize, &Posting)> {
        self.present.iter().map(|id| (id.0, &self.terms[id.0].posting))
    }

    /// Adds the `documents` of segments to a term's document frequency.
    pub(crate) fn add_doc_frequency(&mut self, id: TermId, documents: u64) {
        self.terms[id.0].documents += documents;
        self.terms[id.0].has_segment_counts = true;
    }

    /// The non-zero document frequencies of the query's terms, sorted by field and term.
    pub(crate) fn doc_frequencies(&self) -> Vec<TermDocFrequency> {
        let mut counts = Vec::new();
        for (tag_field, dictionary) in &self.dictionaries {
            let terms = dictionary.ids.values().map(|id| self.get(*id));
            counts.extend(terms.filter(|term| term.documents > 0 && !term.probes.is_empty()).map(|term| {
                TermDocFrequency {
                    tag_field: tag_field.map(|field| field as u32),
                    text: term.text.clone().into(),
                    documents: term.documents,
                }
            }));
        }
        counts.sort_unstable();
        counts
    }

    /// Replaces a term's document frequency, if the query looks for the term.
    pub(crate) fn set_doc_frequency(&mut self, count: &TermDocFrequency) -> Result<(), Error> {
        if let Some(id) = self.query_term_id(count.tag_field.map(|field| field as usize), &count.text)? {
            self.terms[id.0].documents = count.documents;
            self.terms[id.0].has_segment_counts = true;
        }
        Ok(())
    }

    /// Increments the document frequency of each term in the current document.
    pub(crate) fn increment_doc_frequencies(&mut self) {
        for id in &self.present {
            self.terms[id.0].documents += 1;
        }
    }

    /// The highest frequency of a term in the current document.
    pub(crate) fn highest_term_frequency(&self) -> u32 {
        self.frequency_max
    }

    pub(super) fn positions(&self, id: TermId) -> &[u32] {
        &self.terms[id.0].posting.positions
    }

    /// The number of the query's terms that the current document has.
    pub(super) fn present_count(&self) -> usize {
        self.present.len()
    }

    /// The query leaves that the current document's terms match, once for each term.
    pub(super) fn present_probes(&self) -> impl Iterator<Item = usize> {
        self.present.iter().flat_map(|id| self.terms[id.0].probes.iter().copied())
    }

    /// The hit of the query leaf `probe`, if it matches exactly one term of the current document.
    #[inline]
    pub(super) fn only_hit_for_query_leaf(&self, probe: usize, fields: FieldMask) -> Option<HitTree> {
        let [term] = self.found[probe][..] else { return None };
        self.hit_of_term(term, probe, fields)
    }

    #[inline]
    fn hit_of_term(&self, term: TermId, probe: usize, fields: FieldMask) -> Option<HitTree> {
        let posting = &self.terms[term.0].posting;
        let counts = posting.fields & fields != 0 || self.probes[probe].tag_field.is_some();
        counts.then_some(HitTree::Term { term, frequency: posting.frequency })
    }

    /// Returns a hit for each term of the current document that matches the query leaf `probe`. A TEXT term counts only if it occurs in one
    /// of `fields`.
    pub(super) fn hits_for_query_leaf(
        &self,
        probe: usize,
        fields: FieldMask,
        scope: &dyn Budget,
    ) -> Result<Vec<HitTree>, Error> {
        let found = &self.found[probe];
        if found.is_empty() {
            return Ok(Vec::new());
        }
        scope.spend(40 * found.len())?;
        scope.hold(found.len() * size_of::<HitTree>())?;
        let mut hits = Vec::with_capacity(found.len());
        hits.extend(found.iter().filter_map(|&term| self.hit_of_term(term, probe, fields)));
        // Floating-point sums depend on order, so sort the terms to give equal documents equal scores.
        let place = |id: &TermId| (id.0.min(self.exact_terms), &self.terms[id.0].text);
        hits.sort_by_key(|hit| if let HitTree::Term { term, .. } = hit { Some(place(term)) } else { None });
        Ok(hits)
    }
}

fn first_byte_mask(probes: &[TermSetQuery]) -> u128 {
    let patterns = probes.iter().filter(|probe| probe.tag_field.is_none()).flat_map(|probe| &probe.patterns);
    patterns.fold(0, |first_bytes, pattern| match pattern.literal_prefix() {
        [STEM_TERM_PREFIX, byte, ..] | [byte, ..] if byte.is_ascii_alphanumeric() => first_bytes | 1 << byte,
        _ => u128::MAX,
    })
}
