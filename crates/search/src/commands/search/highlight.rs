//! HIGHLIGHT puts tags around the words that matched. SUMMARIZE cuts a text down to the *fragments* with such words.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;

use crate::arguments::{Arguments, OptionError};
use crate::budget::{Budget, ScopedBudget};
use crate::documents::Document;
use crate::error::{Error, excerpt, refuse};
use crate::execute::matcher::{Matcher, TermDetail, TermId};
use crate::index::IndexDefinition;
use crate::index::field_values::{FieldValues, IndexingOutcome};
use crate::query::Query;
use crate::schema::{Field, FieldKind, TextOptions};
use crate::tokenizer::{Language, is_separator, word_ranges};

/// The assumed word length with which SUMMARIZE converts LEN from words to bytes, as in Redis.
const ASSUMED_WORD_BYTES: usize = 6;
/// SUMMARIZE puts two matched words into the same fragment if they are at most this many words apart.
const FRAGMENT_GAP_WORDS_MAX: usize = 8;

/// The HIGHLIGHT and SUMMARIZE clauses of FT.SEARCH. A request may have several of each, with different options for different fields.
#[derive(Default)]
pub(super) struct HighlightOptions<'a> {
    highlights: Vec<FieldScopedOptions<'a, Tags<'a>>>,
    summaries: Vec<FieldScopedOptions<'a, SummarizeOptions<'a>>>,
}

/// The field names and options of one HIGHLIGHT or SUMMARIZE clause. An empty list means all fields.
type FieldScopedOptions<'a, T> = (&'a [Bytes], T);

#[derive(Clone, Copy, Default)]
struct Tags<'a> {
    open: &'a [u8],
    close: &'a [u8],
}

#[derive(Clone, Copy)]
struct SummarizeOptions<'a> {
    count: usize,
    words: usize,
    separator: &'a [u8],
}

impl<'a> HighlightOptions<'a> {
    pub(super) fn parse_highlight(&mut self, args: &mut Arguments<'a>) -> Result<(), OptionError> {
        let fields = if args.accept("FIELDS") { args.next_counted_list()? } else { &[] };
        let tags = if args.accept("TAGS") {
            Tags { open: args.next_value()?, close: args.next_value()? }
        } else {
            Tags { open: b"<b>", close: b"</b>" }
        };
        self.highlights.push((fields, tags));
        Ok(())
    }

    pub(super) fn parse_summarize(&mut self, args: &mut Arguments<'a>) -> Result<(), OptionError> {
        let fields = if args.accept("FIELDS") { args.next_counted_list()? } else { &[] };
        let mut fragments = SummarizeOptions { count: 3, words: 20, separator: b"... " };
        loop {
            if args.accept("FRAGS") {
                fragments.count = args.next_unsigned()?;
            } else if args.accept("LEN") {
                fragments.words = args.next_unsigned()?;
            } else if args.accept("SEPARATOR") {
                fragments.separator = args.next_value()?;
            } else {
                self.summaries.push((fields, fragments));
                return Ok(());
            }
        }
    }
}

/// Returns the HIGHLIGHT or SUMMARIZE options for the field `name`. If several clauses apply to the field, the last one wins.
fn options_for_field<T: Copy>(
    settings: &[FieldScopedOptions<'_, T>],
    name: &Bytes,
    budget: &dyn Budget,
) -> Result<Option<T>, Error> {
    for (fields, setting) in settings.iter().rev() {
        budget.spend((5 + name.len() / 16) * fields.len())?;
        if fields.is_empty() || fields.contains(name) {
            return Ok(Some(*setting));
        }
    }
    Ok(None)
}

/// A token in a field's text that matches a query term.
struct Occurrence {
    bytes: Range<usize>,
    /// The token's position, not counting stop words.
    position: usize,
    term: TermId,
}

pub(super) struct Highlighter<'a> {
    index: &'a IndexDefinition,
    markup: &'a HighlightOptions<'a>,
    budget: &'a dyn Budget,
    matcher: Matcher<'a>,
    /// The language of the document being highlighted.
    language: Language,
    matched: BTreeSet<TermId>,
}

impl<'a> Highlighter<'a> {
    /// Creates a highlighter, or returns `None` if the request has neither HIGHLIGHT nor SUMMARIZE. These clauses may name schema fields,
    /// or the reply's columns, whose names are in `returned`.
    pub(super) fn new(
        index: &'a IndexDefinition,
        markup: &'a HighlightOptions<'a>,
        returned: &BTreeSet<&Bytes>,
        query: &'a Query,
        budget: &'a dyn Budget,
    ) -> Result<Option<Highlighter<'a>>, Error> {
        let HighlightOptions { highlights, summaries } = markup;
        if highlights.is_empty() && summaries.is_empty() {
            return Ok(None);
        }
        if index.options.no_highlights {
            return refuse("Cannot use highlight/summarize because NOOFSETS was specified at index level");
        }
        let mut names =
            highlights.iter().flat_map(|setting| setting.0).chain(summaries.iter().flat_map(|setting| setting.0));
        if let Some(name) = names.find(|name| index.schema.field(name).is_none() && !returned.contains(name)) {
            return refuse(format!("No such property `{}`", excerpt(name)));
        }
        let matcher = Matcher::new(index, query, TermDetail::Verdict, budget)?;
        Ok(Some(Highlighter {
            index,
            markup,
            budget,
            matcher,
            language: Language::default(),
            matched: BTreeSet::new(),
        }))
    }

    /// Finds the query terms that `document` matches, for the following calls of `highlight_or_summarize`.
    pub(super) fn find_matched_terms(&mut self, document: Document<'_>) -> Result<(), Error> {
        self.matched.clear();
        let scope = ScopedBudget::new(self.budget);
        let IndexingOutcome::Indexed(field_values) = FieldValues::extract_within_limits(self.index, document, &scope)?
        else {
            return Ok(());
        };
        self.language = field_values.language;
        self.matcher.analyze_document(&field_values)?;
        if let Some((hit, _)) = self.matcher.match_current_document(&field_values, &scope)? {
            hit.for_each_term(&mut |term| _ = self.matched.insert(term));
        }
        Ok(())
    }

    /// Highlights or summarizes `text` in place, if it comes from an indexed TEXT field. `name` is the field's alias in the reply.
    pub(super) fn highlight_or_summarize(
        &mut self,
        name: &Bytes,
        field_name: &[u8],
        text: &mut Bytes,
    ) -> Result<(), Error> {
        let Some(&Field { kind: FieldKind::Text(options), indexed: true, .. }) = self.index.schema.field(field_name)
        else {
            return Ok(());
        };
        let tags = options_for_field(&self.markup.highlights, name, self.budget)?;
        let fragments = options_for_field(&self.markup.summaries, name, self.budget)?;
        if tags.is_none() && fragments.is_none() {
            return Ok(());
        }
        let scope = ScopedBudget::new(self.budget);
        let occurrences = self.find_occurrences(text, options, &scope)?;
        let mut writer = SnippetWriter {
            text,
            language: self.language,
            tags: tags.unwrap_or_default(),
            budget: &scope,
            out: Vec::new(),
        };
        match fragments {
            Some(fragments) if !occurrences.is_empty() => writer.write_best_fragments(&occurrences, fragments)?,
            Some(fragments) if tags.is_none() => writer.write_first_words(fragments)?,
            _ => writer.write_with_highlight_tags(0..text.len(), &occurrences)?,
        }
        *text = writer.out.into();
        Ok(())
    }

    fn find_occurrences(
        &mut self,
        text: &[u8],
        options: TextOptions,
        scope: &ScopedBudget<'_>,
    ) -> Result<Vec<Occurrence>, Error> {
        scope.spend(20 * text.len())?;
        let (mut occurrences, mut position) = (Vec::<Occurrence>::new(), 0);
        for bytes in word_ranges(text, self.language) {
            let Some(mut terms) = self.matcher.query_terms_for_word(&text[bytes.clone()], self.language, options)?
            else {
                continue;
            };
            if let Some(term) = terms.find(|term| self.matched.contains(term)) {
                scope.hold(2 * size_of::<Occurrence>())?;
                match occurrences.last_mut() {
                    // Highlight overlapping or touching matches as one, as happens with Chinese bigrams.
                    Some(last) if bytes.start <= last.bytes.end => last.bytes.end = bytes.end,
                    _ => occurrences.push(Occurrence { bytes, position, term }),
                }
            }
            position += 1;
        }
        Ok(occurrences)
    }
}

struct SnippetWriter<'a> {
    language: Language,
    text: &'a [u8],
    tags: Tags<'a>,
    budget: &'a dyn Budget,
    out: Vec<u8>,
}

impl SnippetWriter<'_> {
    fn push(&mut self, piece: &[u8]) -> Result<(), Error> {
        self.budget.spend(10 + piece.len())?;
        self.budget.hold(piece.len())?;
        self.out.extend_from_slice(piece);
        Ok(())
    }

    /// Writes the byte range `part` of the field's text, with the HIGHLIGHT tags around each matched word in `occurrences`.
    fn write_with_highlight_tags(&mut self, mut part: Range<usize>, occurrences: &[Occurrence]) -> Result<(), Error> {
        for Occurrence { bytes, .. } in occurrences {
            for piece in
                [&self.text[part.start..bytes.start], self.tags.open, &self.text[bytes.clone()], self.tags.close]
            {
                self.push(piece)?;
            }
            part.start = bytes.end;
        }
        self.push(&self.text[part])
    }

    /// Writes a summary from the fragments that contain the most distinct query terms. The fragments keep their order in the text.
    fn write_best_fragments(&mut self, occurrences: &[Occurrence], options: SummarizeOptions<'_>) -> Result<(), Error> {
        let mut chosen: Vec<&[Occurrence]> =
            occurrences.chunk_by(|a, b| b.position - a.position <= FRAGMENT_GAP_WORDS_MAX).collect();
        chosen.sort_by_cached_key(|fragment| Reverse(BTreeSet::from_iter(fragment.iter().map(|word| word.term)).len()));
        chosen.truncate(options.count);
        chosen.sort_by_key(|fragment| fragment[0].position);
        let mut previous_end = 0;
        for (at, fragment) in chosen.iter().enumerate() {
            let (first, last) = (&fragment[0], &fragment[fragment.len() - 1]);
            let mut part = first.bytes.start..last.bytes.end;
            let other_words = last.position + 1 - first.position - fragment.len();
            if options.words > other_words {
                let context = ((options.words - other_words) / 2).saturating_mul(ASSUMED_WORD_BYTES);
                let next_start = chosen.get(at + 1).map_or(self.text.len() - 1, |next| next[0].bytes.start);
                part.start = self.next_word_start(part.start.saturating_sub(context).max(previous_end)..part.start);
                if part.end < next_start {
                    part.end = self
                        .last_word_end(part.end..part.end.saturating_add(context).min(next_start) + 1)
                        .unwrap_or(part.end + 1);
                }
            }
            previous_end = last.bytes.end;
            let start = self.out.len();
            self.write_with_highlight_tags(part, fragment)?;
            self.squeeze_spaces(start);
            self.push(options.separator)?;
        }
        Ok(())
    }

    /// Writes the summary of a text that contains no query term. The summary consists of the text's first words.
    fn write_first_words(&mut self, options: SummarizeOptions<'_>) -> Result<(), Error> {
        let limit = options.count.saturating_mul(options.words).saturating_add(1).saturating_mul(ASSUMED_WORD_BYTES);
        let end = (limit < self.text.len()).then(|| self.last_word_end(0..limit)).flatten();
        self.push(&self.text[..end.unwrap_or(self.text.len())])?;
        self.squeeze_spaces(0);
        Ok(())
    }

    /// Whether the text is Chinese and a multi-byte character starts at `at`. A fragment may start or end there without a separator.
    fn is_chinese_at(&self, at: usize) -> bool {
        self.language == Language::Chinese && self.text[at] >= 0xC0
    }

    /// Finds where a summary fragment can start within the byte range `part` without cutting a word. That is the first Chinese character,
    /// or else the first word after a separator, or else `part.end`.
    fn next_word_start(&self, part: Range<usize>) -> usize {
        if let Some(at) = part.clone().find(|&at| self.is_chinese_at(at)) {
            return at;
        }
        let in_word = |at: &usize| !is_separator(self.text[*at]);
        part.clone().skip_while(in_word).find(in_word).unwrap_or(part.end)
    }

    /// Returns the byte offset at which the last complete word in `part` ends. A word is complete if a separator follows it within `part`,
    /// but Chinese text may be cut between characters.
    fn last_word_end(&self, part: Range<usize>) -> Option<usize> {
        if self.language == Language::Chinese && part.end == self.text.len() {
            return Some(part.end);
        }
        if let Some(at) = part.clone().rfind(|&at| self.is_chinese_at(at)) {
            return Some(at);
        }
        let in_word = |at: &usize| !is_separator(self.text[*at]);
        part.rev().skip_while(in_word).find(in_word).map(|last| last + 1)
    }

    /// Replaces each run of whitespace in `out[start..]` with a single space.
    fn squeeze_spaces(&mut self, start: usize) {
        let mut tail: Vec<u8> =
            self.out.drain(start..).map(|byte| if byte.is_ascii_whitespace() { b' ' } else { byte }).collect();
        tail.dedup_by(|a, b| *a == b' ' && *b == b' ');
        self.out.append(&mut tail);
    }
}
