//! [`Expansion`]: the terms of a segment that a prefix, suffix, infix, wildcard or fuzzy pattern matches. There may be millions.
//!
//! Finding the candidates needs only the terms' ordinals. For scores and phrases, [`PatternExpander`] then merges the segments' term
//! dictionaries, which gives each term's document frequency in passing. The first terms, and all frequent ones, get postings cursors.
//!
//! Other terms only have their postings in candidate rows copied. A score depends on a term's document frequency, not on its text, so terms
//! with the same frequency share one entry of the term table. And only a pattern's best term scores, so most postings can be dropped.

use std::cmp::Reverse;
use std::collections::binary_heap::PeekMut;
use std::collections::{BTreeMap, BinaryHeap};

use roaring::RoaringBitmap;

use super::dictionary_scan::DictionaryScan;
use super::matcher::{TermId, TermTable};
use super::rows::SegmentCandidates;
use crate::budget::{Budget, ScopedBudget};
use crate::documents::Documents;
use crate::error::Error;
use crate::query::{Condition, Query, TermSetQuery};
use crate::schema::{FieldMask, Schema};
use crate::segment::format::{POSTINGS_TABLE, PostingPayload, TERMS_TABLE, term_value};
use crate::segment::postings::{PostingsCursor, count_rows_with_term};
use crate::segment::{PageSource, Segment};
use crate::tokenizer::PatternKind;

/// The number of a query's expanded terms that get postings cursors. Cursors allow top-k pruning, but take about 400 bytes per segment.
const CURSOR_TERMS_MAX: usize = 2_048;
/// Any further term gets cursors if it has this many postings per segment, since copies of them could take more memory.
const CURSOR_POSTINGS_MIN: u64 = 32;
/// The cost of passing one term through the merge of term dictionaries, in budget units.
const TERM_MERGE_COST: usize = 100;

/// What the caller of a search reads from each match's hit tree. Each level includes the earlier levels.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum HitDetail {
    None,
    Scores,
    /// The texts of the matched terms.
    Terms,
}

/// The terms of one segment that the inexact patterns of one query leaf match.
pub(super) struct Expansion<'a> {
    pub(super) segment: &'a Segment,
    pub(super) ordinals: RoaringBitmap,
}

impl<'a> Expansion<'a> {
    /// Returns `None` if no term matches.
    pub(super) fn find(
        segment: &'a Segment,
        probe: &TermSetQuery,
        schema: &Schema,
        pages: &dyn PageSource,
    ) -> Result<Option<Expansion<'a>>, Error> {
        let mut patterns = probe.patterns.iter().filter(|pattern| pattern.kind != PatternKind::Exact).peekable();
        if patterns.peek().is_none() {
            return Ok(None);
        }
        // All TEXT fields share their terms.
        let has_suffix_trie = match probe.tag_field {
            Some(field) => schema.fields[field].has_suffix_trie,
            None => schema.text_field_mask(|field, _| field.has_suffix_trie) != 0,
        };
        let mut scan = DictionaryScan::new(segment, probe.tag_field, pages)?;
        patterns.try_for_each(|pattern| scan.add_matches(pattern, has_suffix_trie))?;
        let ordinals = scan.into_ordinals();
        Ok((!ordinals.is_empty()).then_some(Expansion { segment, ordinals }))
    }
}

/// Each query leaf's expansions in all segments, by its index in `Query::probes`.
pub(super) type Expansions<'a> = BTreeMap<usize, Vec<Expansion<'a>>>;

/// A term that a pattern matches in at least one segment.
#[derive(Default)]
pub(super) struct ExpandedTerm {
    pub(super) text: Vec<u8>,
    /// The term's document frequency in these segments.
    pub(super) documents: u64,
    /// The index of each expansion that has the term, with the term's ordinal there.
    places: Vec<(usize, u32)>,
}

/// Calls `each` once for every distinct term of `expansions` that a searchable row has.
pub(super) fn for_each_expanded_term(
    expansions: &[Expansion<'_>],
    pages: &dyn PageSource,
    mut each: impl FnMut(&ExpandedTerm) -> Result<(), Error>,
) -> Result<(), Error> {
    let (mut inputs, mut heap) = (Vec::new(), BinaryHeap::new());
    for (at, Expansion { segment, ordinals }) in expansions.iter().enumerate() {
        pages.spend(TERM_MERGE_COST * ordinals.len() as usize)?;
        let (mut texts, mut ordinals) = (segment.column(TERMS_TABLE, pages)?, ordinals.iter());
        if let Some(first) = ordinals.next() {
            heap.push(Reverse((term_value(texts.get(first)?).to_vec(), at, first)));
        }
        inputs.push((texts, ordinals, segment.column(POSTINGS_TABLE, pages)?, segment.searchable_rows(pages)?));
    }
    let mut term = ExpandedTerm::default();
    while let Some(Reverse((text, ..))) = heap.peek() {
        term.text.clone_from(text);
        term.documents = 0;
        term.places.clear();
        while let Some(mut lowest) = heap.peek_mut().filter(|lowest| lowest.0.0 == term.text) {
            let Reverse((text, at, ordinal)) = &mut *lowest;
            let (texts, ordinals, entries, searchable) = &mut inputs[*at];
            term.documents += count_rows_with_term(entries, *ordinal, searchable)?;
            term.places.push((*at, *ordinal));
            match ordinals.next() {
                Some(next) => {
                    term_value(texts.get(next)?).clone_into(text);
                    *ordinal = next;
                }
                None => _ = PeekMut::pop(lowest),
            }
        }
        if term.documents > 0 {
            each(&term)?;
        }
    }
    Ok(())
}

/// The postings of a segment's expanded terms that have no cursor.
#[derive(Default)]
pub(super) struct CopiedPostings {
    /// Sorted by row once all patterns are expanded.
    postings: Vec<CopiedPosting>,
    payloads: Vec<u8>,
}

struct CopiedPosting {
    row: u32,
    term: TermId,
    payload_start: usize,
    payload_len: u32,
}

impl CopiedPostings {
    pub(super) fn is_empty(&self) -> bool {
        self.postings.is_empty()
    }

    fn push(&mut self, row: u32, term: TermId, payload: &[u8], budget: &dyn Budget) -> Result<(), Error> {
        budget.spend(60 + payload.len())?;
        budget.hold(2 * (size_of::<CopiedPosting>() + payload.len()))?;
        self.postings.push(CopiedPosting {
            row,
            term,
            payload_start: self.payloads.len(),
            payload_len: payload.len() as u32,
        });
        self.payloads.extend_from_slice(payload);
        Ok(())
    }

    /// The terms of a row, each with its encoded payload.
    pub(super) fn of_row(&self, row: u32) -> impl Iterator<Item = (TermId, &[u8])> {
        let rest = &self.postings[self.postings.partition_point(|posting| posting.row < row)..];
        let own = rest.iter().take_while(move |posting| posting.row == row);
        own.map(|posting| (posting.term, &self.payloads[posting.payload_start..][..posting.payload_len as usize]))
    }
}

/// The two values by which a pattern's terms compete for a row's score.
#[derive(Clone, Copy)]
struct Impact {
    frequency: u32,
    documents: u32,
}

impl Impact {
    const LOWEST: Impact = Impact { frequency: 0, documents: u32::MAX };

    /// Whether every scorer rates this term at least as high as `other`.
    fn dominates(self, other: Impact) -> bool {
        self.frequency >= other.frequency && self.documents <= other.documents
    }
}

/// Supplies the candidates of all segments with the postings of the expanded terms.
pub(super) struct PatternExpander<'s, 'a> {
    pub(super) query: &'a Query,
    pub(super) documents: &'a dyn Documents,
    /// Must already have the terms of the unindexed documents and of the remote shards, if scores need document frequencies.
    pub(super) terms: &'s mut TermTable<'a>,
    pub(super) detail: HitDetail,
    /// The budget to which the copied postings are charged.
    pub(super) kept: &'s dyn Budget,
}

impl<'a> PatternExpander<'_, 'a> {
    pub(super) fn expand(
        mut self,
        expansions: &Expansions<'a>,
        selections: &mut [SegmentCandidates<'a>],
    ) -> Result<(), Error> {
        let mut fields = vec![0; self.query.probes.len()];
        self.query.root.walk(&mut |node| {
            if let Condition::TermSet(probe) = node.condition {
                fields[probe] |= node.fields;
            }
        });
        let mut copied = Vec::from_iter(selections.iter().map(|_| CopiedPostings::default()));
        for (&probe, own) in expansions {
            let leaf = Leaf { probe, fields: fields[probe], cursors_max: CURSOR_TERMS_MAX / expansions.len() };
            self.expand_leaf(leaf, own, selections, &mut copied)?;
        }
        for (selection, mut copied) in selections.iter_mut().zip(copied) {
            selection.terms.sort_unstable_by_key(|&(_, ordinal)| ordinal);
            selection.terms.dedup();
            copied.postings.sort_unstable_by_key(|posting| posting.row);
            selection.copied = (!copied.is_empty()).then(|| copied.into());
        }
        Ok(())
    }

    fn expand_leaf(
        &mut self,
        Leaf { probe, fields, cursors_max }: Leaf,
        expansions: &[Expansion<'a>],
        selections: &mut [SegmentCandidates<'a>],
        copied: &mut [CopiedPostings],
    ) -> Result<(), Error> {
        let (TermSetQuery { tag_field, patterns, .. }, terms) = (&self.query.probes[probe], &mut *self.terms);
        // A leaf with several alternatives adds up the scores of all its terms.
        let needs_texts = self.detail == HitDetail::Terms || (self.detail == HitDetail::Scores && patterns.len() > 1);
        let keeps_all = needs_texts || (tag_field.is_none() && terms.needs_positions());
        let (scope, mut readers, mut seen) = (ScopedBudget::new(self.kept), Vec::new(), 0);
        for Expansion { segment, .. } in expansions {
            let at = selections.iter().position(|selection| std::ptr::eq(selection.segment, *segment));
            let entries = segment.column(POSTINGS_TABLE, self.documents)?;
            readers.push(at.map(|at| (at, PostingsCursor::new(&entries), entries, Vec::new())));
        }
        for_each_expanded_term(expansions, self.documents, |term| {
            seen += 1;
            let has_cursor = seen <= cursors_max || term.documents >= CURSOR_POSTINGS_MIN * term.places.len() as u64;
            let mut id = terms.count_expanded_term(*tag_field, &term.text, term.documents, has_cursor)?;
            let documents = u32::try_from(id.map_or(term.documents, |id| terms.get(id).documents)).unwrap_or(u32::MAX);
            for &(place, ordinal) in &term.places {
                let Some((at, cursor, entries, impacts)) = &mut readers[place] else { continue };
                let selection = &mut selections[*at];
                if has_cursor {
                    selection.terms.extend(id.map(|id| (id, ordinal)));
                    continue;
                } else if impacts.is_empty() {
                    let rows = selection.candidates.rows.max().map_or(0, |last| last as usize + 1);
                    scope.spend(rows).and_then(|()| scope.hold(rows * size_of::<Impact>()))?;
                    impacts.resize(rows, Impact::LOWEST);
                }
                cursor.open_term(entries, ordinal)?;
                cursor.for_each_posting_among(&selection.candidates.rows, |row, payload| {
                    let posting = PostingPayload::decode(payload)?;
                    let (impact, last_kept) =
                        (Impact { frequency: posting.frequency, documents }, &mut impacts[row as usize]);
                    if (tag_field.is_none() && posting.fields & fields == 0)
                        || (!keeps_all && last_kept.dominates(impact))
                    {
                        return Ok(());
                    }
                    *last_kept = impact;
                    if id.is_none() && needs_texts {
                        id = terms.count_expanded_term(*tag_field, &term.text, term.documents, true)?;
                    }
                    let id = id.map_or_else(|| terms.anonymous_term(probe, term.documents), Ok)?;
                    copied[*at].push(row, id, payload, self.kept)
                })?;
            }
            Ok(())
        })
    }
}

/// A query leaf with inexact patterns.
#[derive(Clone, Copy)]
struct Leaf {
    probe: usize,
    fields: FieldMask,
    cursors_max: usize,
}
