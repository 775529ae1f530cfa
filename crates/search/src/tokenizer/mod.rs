//! Tokenization by Redis's rules: splits text into words, and derives the terms under which each word is indexed.
//!
//! A word is indexed as itself after case folding, as `+stem`, as `<code` for its phonetic code, and as `~group` for each of
//! its synonym groups.

mod chinese;
mod folding;
mod language;
mod levenshtein;
mod pattern;

use std::collections::BTreeSet;
use std::ops::Range;

pub(crate) use chinese::is_han;
pub use folding::{COMBINING_DOT_ABOVE, fold_lower_case, letters_folding_to};
pub(crate) use folding::{Folding, lowercase_turkish_i};
pub(crate) use language::{Language, phonetic_code};
pub(crate) use levenshtein::{FuzzyVerdict, LevenshteinAutomaton};
pub(crate) use pattern::{PATTERN_BYTES_MAX, Pattern, PatternKind};

pub(crate) const STEM_TERM_PREFIX: u8 = b'+';
pub(crate) const PHONETIC_TERM_PREFIX: u8 = b'<';
pub(crate) const SYNONYM_TERM_PREFIX: u8 = b'~';

pub(crate) fn prefixed_term(mark: u8, text: &[u8]) -> Vec<u8> {
    [&[mark], text].concat()
}

/// Whether a byte ends a word. As in Redis, a line break does not.
#[inline]
pub(crate) fn is_separator(byte: u8) -> bool {
    const SEPARATORS: [bool; 256] = {
        let mut table = [false; 256];
        let mut byte = 0u8;
        while byte.is_ascii() {
            table[byte as usize] =
                matches!(byte, b' ' | b'\t') || byte.is_ascii_punctuation() && !matches!(byte, b'_' | b'\\');
            byte += 1;
        }
        table
    };
    SEPARATORS[usize::from(byte)]
}

/// Whether a TEXT term is a phonetic code or a synonym group, which no inexact pattern matches.
pub(crate) fn is_hidden_from_patterns(term: &[u8]) -> bool {
    matches!(term, [PHONETIC_TERM_PREFIX | SYNONYM_TERM_PREFIX, ..])
}

/// The byte ranges of a text's words. Chinese bigrams overlap.
pub(crate) fn word_ranges(text: &[u8], language: Language) -> impl Iterator<Item = Range<usize>> {
    let (mut parts, mut part) = (split_at_separators(text), 0..0);
    std::iter::from_fn(move || {
        if language != Language::Chinese {
            return parts.next();
        }
        loop {
            match chinese::take_word(text, &mut part) {
                None => part = parts.next()?,
                word => return word,
            }
        }
    })
}

/// Splits a text at separators, and returns the byte ranges. A backslash escapes a separator.
fn split_at_separators(text: &[u8]) -> impl Iterator<Item = Range<usize>> {
    let mut end = 0;
    std::iter::from_fn(move || {
        let start = end + text.get(end..)?.iter().position(|&byte| !is_separator(byte))?;
        end = start;
        while let Some(&byte) = text.get(end).filter(|&&byte| !is_separator(byte)) {
            end += if byte == b'\\' { 2 } else { 1 };
        }
        Some(start..end.min(text.len()))
    })
}

/// Replaces `out` with a folded word of a document, without escapes and control characters.
pub(crate) fn fold_and_unescape_word(word: &[u8], folding: Folding, out: &mut Vec<u8>) {
    out.clear();
    let mut is_escape = false;
    for &byte in word {
        is_escape = byte == b'\\' && !is_escape;
        if !is_escape && !byte.is_ascii_control() {
            out.push(byte);
        }
    }
    folding.apply(out);
}

/// Changes a text to lower case: by Unicode's rules if it is UTF-8, or else by those of ASCII.
fn lowercase_in_place(text: &mut Vec<u8>) {
    if !text.is_ascii()
        && let Ok(unicode) = str::from_utf8(text)
    {
        *text = unicode.chars().flat_map(char::to_lowercase).collect::<String>().into_bytes();
    } else {
        text.make_ascii_lowercase();
    }
}

pub(crate) fn into_lowercase(text: impl Into<Vec<u8>>) -> Vec<u8> {
    let mut text = text.into();
    lowercase_in_place(&mut text);
    text
}

/// Words that are too common to search for.
#[derive(Clone, Debug, Default)]
pub(crate) enum StopWords {
    #[default]
    English,
    Custom(BTreeSet<Vec<u8>>),
}

impl StopWords {
    /// Whether `word`, which must be folded like the stop words, is a stop word.
    #[rustfmt::skip]
    pub(crate) fn contains(&self, word: &[u8]) -> bool {
        match self {
            StopWords::Custom(words) => words.contains(word),
            StopWords::English => matches!(
                word,
                b"a" | b"an" | b"and" | b"are" | b"as" | b"at" | b"be" | b"but" | b"by" | b"for" | b"if" | b"in" | b"into"
                    | b"is" | b"it" | b"no" | b"not" | b"of" | b"on" | b"or" | b"such" | b"that" | b"the" | b"their"
                    | b"then" | b"there" | b"these" | b"they" | b"this" | b"to" | b"was" | b"will" | b"with"
            ),
        }
    }
}
