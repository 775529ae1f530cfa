//! The spellings of a folded prefix: the texts in lower case whose folding begins with it, such as `strass` and `straß` for `strass`.

use std::ops::ControlFlow;

use dstore_search::{COMBINING_DOT_ABOVE, letters_folding_to};

use super::Suggestions;
use crate::eval::stop::Stop;
use crate::types::collection::records::Table;

impl Suggestions<'_> {
    /// Visits the spellings that suggestions may have. None is a prefix of another, so no suggestion has two.
    ///
    /// The number of all spellings is exponential, so a spelling that departs from the prefix is continued only if a suggestion has it.
    pub(super) fn each_spelling(
        &self,
        prefix: &str,
        mut visit: impl FnMut(&str) -> Result<(), Stop>,
    ) -> Result<(), Stop> {
        // Each start of a spelling comes with the offset in the prefix up to which it reaches.
        let mut starts = vec![(String::with_capacity(prefix.len()), 0)];
        while let Some((mut spelling, from)) = starts.pop() {
            for (offset, letter) in prefix[from..].char_indices() {
                for (variant, end) in variants_at(prefix, from + offset, letter) {
                    let start = format!("{spelling}{variant}");
                    if end == prefix.len() || self.has_prefix(&start)? {
                        starts.push((start, end));
                    }
                }
                spelling.push(letter);
            }
            visit(&spelling)?;
        }
        Ok(())
    }

    fn has_prefix(&self, lower: &str) -> Result<bool, Stop> {
        let start = lower.as_bytes();
        Ok(self.scan(Table::Suggestions, start, start, &mut |_, _| Ok(ControlFlow::Break(())))?.is_some())
    }
}

/// The other characters that a spelling may have where the prefix has `letter` at the offset `at`, each with the offset behind it.
fn variants_at(prefix: &str, at: usize, letter: char) -> impl Iterator<Item = (char, usize)> {
    let (before, rest) = prefix.split_at(at);
    letters_folding_to(letter)
        .iter()
        .filter(move |(_, folded)| rest.starts_with(folded.as_str()) || folded.starts_with(rest))
        .map(move |(variant, folded)| (*variant, at + folded.len().min(rest.len())))
        .chain(before.ends_with('i').then_some((COMBINING_DOT_ABOVE, at)))
}

/// The first character after `after` that a spelling of the prefix may contain.
pub(super) fn next_character(prefix: &str, after: char) -> Option<char> {
    let variants = prefix.chars().flat_map(letters_folding_to).map(|(variant, _)| *variant);
    prefix.chars().chain(variants).chain([COMBINING_DOT_ABOVE]).filter(|&letter| letter > after).min()
}
