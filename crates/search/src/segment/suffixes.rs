//! Finds terms by their endings, for fields with WITHSUFFIXTRIE.
//!
//! The terms of a field are divided into blocks. At its first use, a block is sorted by the reversed endings of its terms. The result is
//! kept in the node's cache, and never stored.

use std::ops::Range;

use super::cache::CacheKey;
use super::format::term_value;
use super::table::Column;
use crate::budget::{Budget, ScopedBudget};
use crate::error::Error;

/// An entry has a term's last bytes in reverse order, followed by the term's offset in its block.
const ENDING_BYTES: usize = 6;
const OFFSET_BITS: u32 = u16::BITS;
/// A sorted block has 256 KiB, so that a small cache can hold it.
const BLOCK_TERMS: u32 = 1 << 15;
/// The cost of reading and sorting one term, in budget units.
const TERM_SORT_COST: usize = 50;

/// Calls `each`, in ascending order, with the ordinal and value of the terms in `span` that may end with `suffix`. `span` must be all
/// terms of one kind and field.
pub(crate) fn for_each_suffix_candidate(
    terms: &mut Column<'_>,
    span: Range<u32>,
    suffix: &[u8],
    mut each: impl FnMut(u32, &[u8]) -> Result<(), Error>,
) -> Result<(), Error> {
    let (file, lowest) = (terms.file, reversed_ending(suffix));
    let highest = lowest | u64::MAX >> (8 * suffix.len().min(ENDING_BYTES));
    for first in span.clone().step_by(BLOCK_TERMS as usize) {
        let block = first..span.end.min(first.saturating_add(BLOCK_TERMS));
        let entries = file.get_or_load(CacheKey::Suffixes(first), || sort_block(terms, block))?;
        let found = &entries[entries.partition_point(|&it| it < lowest)..entries.partition_point(|&it| it <= highest)];
        file.pages.spend(100 + TERM_SORT_COST * found.len())?;
        let mut ordinals = Vec::from_iter(found.iter().map(|&entry| first + u32::from(entry as u16)));
        ordinals.sort_unstable();
        for ordinal in ordinals {
            each(ordinal, term_value(terms.get(ordinal)?))?;
        }
    }
    Ok(())
}

/// Returns the sorted entries of a block, and their size.
fn sort_block(terms: &mut Column<'_>, block: Range<u32>) -> Result<(Vec<u64>, usize), Error> {
    let (scope, bytes) = (ScopedBudget::new(terms.file.pages), block.len() * size_of::<u64>());
    scope.spend(TERM_SORT_COST * block.len())?;
    scope.hold(bytes)?;
    let mut entries = Vec::with_capacity(block.len());
    for (offset, ordinal) in (0..1 << OFFSET_BITS).zip(block) {
        entries.push(reversed_ending(term_value(terms.get(ordinal)?)) | offset);
    }
    entries.sort_unstable();
    Ok((entries, bytes))
}

/// The last bytes of a text, from the highest byte of the number downwards.
fn reversed_ending(text: &[u8]) -> u64 {
    let ending = &text[text.len().saturating_sub(ENDING_BYTES)..];
    ending.iter().fold(0, |reversed, &byte| reversed >> 8 | u64::from(byte) << 56)
}
