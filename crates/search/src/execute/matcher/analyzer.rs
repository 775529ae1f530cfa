//! [`Analyzer`]: turns the words of documents into postings.
//!
//! Stemming, phonetic encoding and pattern matching cost far more than a lookup, and texts repeat their words. So each word's terms are
//! cached.

use std::ops::Range;

use super::terms::{BytesMap, TermId, TermTable};
use crate::budget::{Budget, ScopedBudget};
use crate::error::Error;
use crate::index::IndexDefinition;
use crate::index::field_values::FieldValues;
use crate::schema::{FieldKind, FieldMask, TextOptions};
use crate::tokenizer::{
    Language, PHONETIC_TERM_PREFIX, STEM_TERM_PREFIX, SYNONYM_TERM_PREFIX, fold_and_unescape_word, phonetic_code,
    prefixed_term, word_ranges,
};

/// The word cache is cleared when it exceeds this size: about 50,000 words.
const WORD_CACHE_BYTES_MAX: usize = 4 << 20;
const WORD_CACHE_ENTRY_BYTES: usize = 72;
/// Shorter words are not stemmed. This is Redis's MINSTEMLEN.
const STEMMED_WORD_BYTES_MIN: usize = 4;
/// Shorter words get no phonetic code. This is Redis's MIN_PHONETIC_TERM_LEN.
const PHONETIC_WORD_BYTES_MIN: usize = 3;
/// The position gap between the strings of a JSON array, so that no phrase spans two. This is Redis's MULTI_TEXT_SLOP.
const ARRAY_ELEMENT_POSITION_GAP: u32 = 100;
/// How much a word's stem counts towards term frequency, relative to the word itself. Each occurrence still counts as at least 1.
const STEM_WEIGHT: f64 = 0.2;

/// One of the terms that a word produces: the word itself, its stem, its phonetic code or a synonym group.
#[derive(Clone, Copy)]
pub(super) struct WordTerm {
    pub(super) term: TermId,
    is_stem: bool,
}

pub(crate) struct Analyzer<'a> {
    index: &'a IndexDefinition,
    /// The TEXT fields to tokenize, each with its position in the schema.
    fields: Vec<(usize, TextOptions)>,
    /// The budget to which the memory of `cache` is charged.
    scope: ScopedBudget<'a>,
    /// Saves analyzing a word twice, by mapping it to the positions of its terms in `forms`. The key also includes everything else that
    /// affects the terms: the language, the field's options and `epoch`.
    cache: BytesMap<Range<usize>>,
    forms: Vec<WordTerm>,
    word: Vec<u8>,
    /// The document's version, for choosing its synonyms. A synonym that was added with SKIPINITIALSCAN does not apply to older documents.
    epoch: u64,
}

impl<'a> Analyzer<'a> {
    pub(crate) fn new(index: &'a IndexDefinition, needed: FieldMask, budget: &'a dyn Budget) -> Analyzer<'a> {
        let fields = Vec::from_iter(index.schema.text_fields().filter_map(|(position, field)| match field.kind {
            FieldKind::Text(options) if field.mask & needed != 0 => Some((position, options)),
            _ => None,
        }));
        Analyzer {
            index,
            fields,
            scope: ScopedBudget::new(budget),
            cache: BytesMap::default(),
            forms: Vec::new(),
            word: Vec::new(),
            epoch: 0,
        }
    }

    /// Tokenizes a document's TEXT fields, and records their postings in `terms`. Returns the word count, weighted by field.
    pub(crate) fn analyze_text_fields(
        &mut self,
        field_values: &FieldValues<'_>,
        terms: &mut TermTable<'_>,
    ) -> Result<u32, Error> {
        self.epoch = field_values.epoch;
        let (mut position, mut length) = (0u32, 0u32);
        for needed in 0..self.fields.len() {
            let (at, options) = self.fields[needed];
            let field = &self.index.schema.fields[at];
            let [weight, stem_weight] = [1.0, STEM_WEIGHT].map(|part| ((options.weight.trunc() * part) as u32).max(1));
            for (value, text) in field_values.texts(at).enumerate() {
                self.scope.spend(20 + 8 * text.len())?;
                if value > 0 {
                    position = position.saturating_add(ARRAY_ELEMENT_POSITION_GAP - 1);
                }
                let empty = (text.is_empty() && field.indexes_empty).then_some(0..0);
                // As in Redis, an empty string uses up a word position even if it is not indexed.
                position = position.saturating_add((text.is_empty() && !field.indexes_empty).into());
                for word in word_ranges(text, field_values.language).chain(empty) {
                    let Some(forms) = self.analyze_word(&text[word], field_values.language, options, terms)? else {
                        continue;
                    };
                    position = position.saturating_add(1);
                    length = length.saturating_add(weight);
                    for form in forms {
                        terms.record_occurrence(
                            form.term,
                            field.mask,
                            position,
                            if form.is_stem { stem_weight } else { weight },
                        )?;
                    }
                }
            }
        }
        Ok(length)
    }

    /// Derives a word's terms (the word itself, its stem, phonetic code and synonym groups), and returns the ones that the term table
    /// tracks. Returns `None` for a stop word, or if normalization removes the whole word.
    pub(super) fn analyze_word(
        &mut self,
        raw: &[u8],
        language: Language,
        options: TextOptions,
        terms: &mut TermTable<'_>,
    ) -> Result<Option<&[WordTerm]>, Error> {
        let vocabulary = self.index.vocabulary();
        fold_and_unescape_word(raw, self.index.word_folding(), &mut self.word);
        if self.word.is_empty() && !raw.is_empty() || vocabulary.stop_words.contains(&self.word) {
            return Ok(None);
        }
        // An English stem has the same first letter as its word. Testing that letter lets most words skip the stemmer and the cache.
        let initial = self.word.first().filter(|byte| byte.is_ascii_alphanumeric() && language == Language::default());
        if !terms.may_match_first_byte(initial.copied()) {
            return Ok(Some(&[]));
        }
        let word_len = self.word.len();
        self.word.extend([language.in_memory_id(), options.stems.into(), options.phonetic.into()]);
        self.word.extend(self.epoch.to_le_bytes());
        if let Some(known) = self.cache.get(&self.word) {
            return Ok(Some(&self.forms[known.clone()]));
        }
        if self.scope.held_bytes() > WORD_CACHE_BYTES_MAX {
            self.cache.clear();
            self.forms.clear();
            self.scope.release_all();
        }
        let (word, start) = (&self.word[..word_len], self.forms.len());
        let mut add = |text: &[u8], is_stem| {
            self.scope.spend(400 + text.len())?;
            terms.intern_text_term(text).map(|found| self.forms.extend(found.map(|term| WordTerm { term, is_stem })))
        };
        add(word, false)?;
        if options.stems
            && word_len >= STEMMED_WORD_BYTES_MIN
            && let stem = language.stem(word)
            && stem != word
        {
            add(&prefixed_term(STEM_TERM_PREFIX, &stem), true)?;
        }
        if options.phonetic
            && word_len >= PHONETIC_WORD_BYTES_MIN
            && let Some(phonetic_code) = phonetic_code(word)
        {
            add(&prefixed_term(PHONETIC_TERM_PREFIX, &phonetic_code), false)?;
        }
        for group in vocabulary.synonym_groups_of(word, self.epoch) {
            add(&prefixed_term(SYNONYM_TERM_PREFIX, group), false)?;
        }
        self.scope.hold(WORD_CACHE_ENTRY_BYTES + word_len + size_of_val(&self.forms[start..]))?;
        self.cache.insert(self.word.clone(), start..self.forms.len());
        Ok(Some(&self.forms[start..]))
    }
}
