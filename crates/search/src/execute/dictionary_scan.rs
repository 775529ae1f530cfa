//! [`DictionaryScan`]: finds the terms in a segment's sorted dictionary that an inexact pattern matches, and skips most others.

use std::ops::Range;

use memchr::memmem::Finder;
use roaring::RoaringBitmap;

use crate::error::Error;
use crate::segment::format::{TERMS_TABLE, TermKind, term_value};
use crate::segment::{Column, PageSource, Segment, for_each_suffix_candidate};
use crate::tokenizer::{FuzzyVerdict, LevenshteinAutomaton, Pattern, PatternKind, is_hidden_from_patterns};

/// A seek first looks among this many next terms, since its target is often near.
const NEAR_TERMS: u32 = 16;
/// The cost of reading one term, in budget units.
const TERM_COST: usize = 30;

/// A search among the words of all TEXT fields, or among the tags of one field.
pub(super) struct DictionaryScan<'a> {
    terms: Column<'a>,
    pages: &'a dyn PageSource,
    tag_field: Option<usize>,
    /// The ordinals of the matching terms so far.
    ordinals: RoaringBitmap,
}

impl<'a> DictionaryScan<'a> {
    pub(super) fn new(
        segment: &'a Segment,
        tag_field: Option<usize>,
        pages: &'a dyn PageSource,
    ) -> Result<DictionaryScan<'a>, Error> {
        let terms = segment.column(TERMS_TABLE, pages)?;
        Ok(DictionaryScan { terms, pages, tag_field, ordinals: RoaringBitmap::new() })
    }

    pub(super) fn into_ordinals(self) -> RoaringBitmap {
        self.ordinals
    }

    /// Adds the terms that a pattern matches.
    pub(super) fn add_matches(&mut self, pattern: &Pattern, has_suffix_trie: bool) -> Result<(), Error> {
        let (kind, field) = self.tag_field.map_or((TermKind::Word, 0), |field| (TermKind::Tag, field));
        let prefix = kind.encode_term(field, pattern.literal_prefix());
        let start = self.terms.lower_bound(&prefix)?;
        if start == self.terms.row_count() || !self.terms.get(start)?.starts_with(&prefix) {
            return Ok(());
        }
        let span = start..self.terms.end_of_prefix(&prefix)?;
        match pattern.kind {
            PatternKind::Prefix => {
                // All terms of the span have the prefix, so the first one decides for all.
                if matches(pattern, self.tag_field, term_value(self.terms.get(start)?), self.pages)? {
                    self.ordinals.insert_range(span);
                }
                Ok(())
            }
            PatternKind::Fuzzy(edits_max) => {
                self.pages.spend(pattern.text.len())?;
                self.add_fuzzy_matches(&LevenshteinAutomaton::new(&pattern.text, edits_max), &prefix, span)
            }
            PatternKind::Suffix if has_suffix_trie => {
                for_each_suffix_candidate(&mut self.terms, span, &pattern.text, |ordinal, text| {
                    if matches(pattern, self.tag_field, text, self.pages)? {
                        self.ordinals.insert(ordinal);
                    }
                    Ok(())
                })
            }
            PatternKind::Exact | PatternKind::Suffix | PatternKind::Infix | PatternKind::Wildcard => {
                self.add_matches_by_required_text(pattern, span)
            }
        }
    }

    /// Tests the terms of `span` that contain the pattern's required text.
    fn add_matches_by_required_text(&mut self, pattern: &Pattern, mut span: Range<u32>) -> Result<(), Error> {
        let required = Some(pattern.required_text()).filter(|text| !text.is_empty()).map(Finder::new);
        loop {
            if let Some(finder) = &required {
                span.start = self.terms.skip_to_text(finder, span.clone())?;
            }
            let Some(ordinal) = span.next() else { return Ok(()) };
            self.pages.spend(TERM_COST)?;
            if matches(pattern, self.tag_field, term_value(self.terms.get(ordinal)?), self.pages)? {
                self.ordinals.insert(ordinal);
            }
        }
    }

    /// Intersects the automaton with the terms of `span`, which all begin with the kind and field in `head`.
    fn add_fuzzy_matches(
        &mut self,
        automaton: &LevenshteinAutomaton,
        head: &[u8],
        mut span: Range<u32>,
    ) -> Result<(), Error> {
        let mut target = head.to_vec();
        while let Some(ordinal) = span.next() {
            let text = term_value(self.terms.get(ordinal)?);
            match automaton.run(text, self.pages)? {
                FuzzyVerdict::Match if !is_hidden(self.tag_field, text) => _ = self.ordinals.insert(ordinal),
                FuzzyVerdict::Match | FuzzyVerdict::Mismatch => {}
                FuzzyVerdict::Skip { prefix, letter } => {
                    target.truncate(head.len());
                    target.extend_from_slice(prefix);
                    match letter {
                        Some(letter) => target.extend_from_slice(letter.encode_utf8(&mut [0; 4]).as_bytes()),
                        // This byte sorts after all letters, since UTF-8 never has it.
                        None => target.push(u8::MAX),
                    }
                    span.start = self.seek(&target, span.clone())?;
                }
            }
        }
        Ok(())
    }

    /// The first term of `span` that is not below `target`. If there is none, the result is not below the end of `span`.
    fn seek(&mut self, target: &[u8], span: Range<u32>) -> Result<u32, Error> {
        self.pages.spend(2 * TERM_COST)?;
        let (mut start, mut end) = (span.start, span.end.min(span.start.saturating_add(NEAR_TERMS)));
        if end < span.end && self.terms.get(end)? < target {
            return Ok(self.terms.lower_bound(target)?.max(end));
        }
        while start < end {
            let middle = start.midpoint(end);
            if self.terms.get(middle)? < target { start = middle + 1 } else { end = middle }
        }
        Ok(start)
    }
}

fn is_hidden(tag_field: Option<usize>, text: &[u8]) -> bool {
    tag_field.is_none() && is_hidden_from_patterns(text)
}

fn matches(pattern: &Pattern, tag_field: Option<usize>, text: &[u8], pages: &dyn PageSource) -> Result<bool, Error> {
    Ok(!is_hidden(tag_field, text) && pattern.matches(text, pages)?)
}
