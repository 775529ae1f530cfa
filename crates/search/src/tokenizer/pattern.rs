//! [`Pattern`]: a set of terms or tags, such as `hel*` or `%helo%`.

use super::{FuzzyVerdict, LevenshteinAutomaton};
use crate::budget::Budget;
use crate::error::Error;

/// The minimum length of a prefix, suffix or infix pattern, like Redis's MINPREFIX. A shorter pattern matches nothing.
const AFFIX_BYTES_MIN: usize = 2;
/// The maximum length of a non-exact pattern. It bounds the time of a fuzzy comparison, which cannot be interrupted.
pub(crate) const PATTERN_BYTES_MAX: usize = 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PatternKind {
    Exact,
    Prefix,
    Suffix,
    Infix,
    /// `?` is any character, `*` is any text, and a backslash escapes.
    Wildcard,
    /// Matches terms within this Levenshtein distance.
    Fuzzy(usize),
}

#[derive(Clone, Debug)]
pub(crate) struct Pattern {
    pub(crate) kind: PatternKind,
    pub(crate) text: Vec<u8>,
}

impl Pattern {
    pub(crate) fn exact(text: Vec<u8>) -> Pattern {
        Pattern { kind: PatternKind::Exact, text }
    }

    /// The prefix that all matching terms share; may be empty.
    pub(crate) fn literal_prefix(&self) -> &[u8] {
        match self.kind {
            PatternKind::Exact | PatternKind::Prefix => &self.text,
            PatternKind::Wildcard => self.text.split(|byte| b"*?\\".contains(byte)).next().unwrap_or_default(),
            PatternKind::Suffix | PatternKind::Infix | PatternKind::Fuzzy(_) => &[],
        }
    }

    /// A text that all matching terms contain, besides their prefix; may be empty.
    pub(crate) fn required_text(&self) -> &[u8] {
        match self.kind {
            PatternKind::Suffix => &self.text,
            // An infix is compared as lossy UTF-8, in which different invalid bytes are equal.
            PatternKind::Infix if !String::from_utf8_lossy(&self.text).contains(char::REPLACEMENT_CHARACTER) => {
                &self.text
            }
            PatternKind::Wildcard => {
                let literals = self.text.split(|byte| b"*?\\".contains(byte)).skip(1);
                literals.max_by_key(|literal| literal.len()).unwrap_or_default()
            }
            PatternKind::Exact | PatternKind::Prefix | PatternKind::Infix | PatternKind::Fuzzy(_) => &[],
        }
    }

    pub(crate) fn matches(&self, term: &[u8], budget: &dyn Budget) -> Result<bool, Error> {
        let text = self.text.as_slice();

        budget.spend(10 + text.len())?;
        Ok(match self.kind {
            PatternKind::Exact => term == text,
            PatternKind::Prefix | PatternKind::Suffix | PatternKind::Infix if text.len() < AFFIX_BYTES_MIN => false,
            PatternKind::Prefix => term.starts_with(text),
            PatternKind::Suffix => term.ends_with(text),
            PatternKind::Infix => {
                budget.spend(20 + term.len())?;
                match text.is_ascii() {
                    true => memchr::memmem::find(term, text).is_some(),
                    false => String::from_utf8_lossy(term).contains(&*String::from_utf8_lossy(text)),
                }
            }
            PatternKind::Wildcard => wildcard_matches(text, term, budget)?,
            PatternKind::Fuzzy(edits_max) => {
                matches!(LevenshteinAutomaton::new(text, edits_max).run(term, budget)?, FuzzyVerdict::Match)
            }
        })
    }
}

/// Glob matching. After a mismatch it backtracks only to the last `*`, so the time is at most the product of the lengths.
fn wildcard_matches(mut pattern: &[u8], mut text: &[u8], budget: &dyn Budget) -> Result<bool, Error> {
    fn skip_utf8_char(text: &[u8]) -> &[u8] {
        &text[1 + text[1..].iter().take(3).take_while(|&&byte| byte & 0xC0 == 0x80).count()..]
    }
    let mut after_star: Option<(&[u8], &[u8])> = None;
    while let Some(next) = text.first() {
        (pattern, text) = match pattern {
            [b'*', rest @ ..] => *after_star.insert((rest, text)),
            [b'?', rest @ ..] => (rest, skip_utf8_char(text)),
            [b'\\', byte, rest @ ..] if byte == next => (rest, &text[1..]),
            [byte, rest @ ..] if byte == next && *byte != b'\\' => (rest, &text[1..]),
            _ => match after_star {
                Some((rest, start)) => {
                    budget.spend(5 + start.len() - text.len())?;
                    *after_star.insert((rest, skip_utf8_char(start)))
                }
                None => return Ok(false),
            },
        };
    }
    Ok(pattern.iter().all(|&byte| byte == b'*'))
}
