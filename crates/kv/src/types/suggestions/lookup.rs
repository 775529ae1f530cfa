//! Finds the best suggestions for a prefix, and seeks past those that cannot match.

use std::collections::BinaryHeap;
use std::ops::{Bound, ControlFlow};

use dstore_search::fold_lower_case;
use dstore_storage::Direction;
use dstore_storage::layout::key::prefix_successor;

use super::spellings::next_character;
use super::{Entry, Match, RANKED_CHARS_MAX, Rank, SEPARATOR, Suggestions};
use crate::eval::evaluation::ReplyRoom;
use crate::eval::stop::Stop;
use crate::types::collection::records::Table;

/// A seek costs about as much as reading this many records.
const MISSES_BEFORE_SEEK: usize = 8;

/// Gets the key and the value of a record.
type Visitor<'v, T> = dyn FnMut(&[u8], &[u8]) -> Result<ControlFlow<T>, Stop> + 'v;

/// The best suggestions so far.
pub(super) struct Best<'a> {
    heap: BinaryHeap<(Rank, String)>,
    count_max: usize,
    room: ReplyRoom<'a>,
}

impl<'a> Best<'a> {
    pub(super) fn new(count_max: usize, room: ReplyRoom<'a>) -> Best<'a> {
        Best { heap: BinaryHeap::new(), count_max, room }
    }

    fn is_full(&self) -> bool {
        self.heap.len() == self.count_max
    }

    fn offer(&mut self, rank: Rank, text: &str) -> Result<(), Stop> {
        if !self.is_full() {
            // A later text may take this place, and be the longest.
            self.room.take(super::TEXT_CHARS_MAX)?;
            self.heap.push((rank, text.to_owned()));
        } else if let Some(mut worst) = self.heap.peek_mut().filter(|worst| (rank, text) < (worst.0, &worst.1)) {
            *worst = (rank, text.to_owned());
        }
        Ok(())
    }

    pub(super) fn into_sorted(self) -> Vec<(Rank, String)> {
        self.heap.into_sorted_vec()
    }
}

impl Suggestions<'_> {
    /// Visits the records with a prefix, beginning at the key `from`. Returns the value with which the visitor has stopped.
    pub(super) fn scan<T>(
        &self,
        table: Table,
        prefix: &[u8],
        from: &[u8],
        visit: &mut Visitor<'_, T>,
    ) -> Result<Option<T>, Stop> {
        let end = prefix_successor(prefix);
        let bounds = (Bound::Included(from), end.as_deref().map_or(Bound::Unbounded, Bound::Excluded));
        let mut result = Ok(None);
        self.records.scan(table, bounds, Direction::Forward, &mut |key, record| {
            result = visit(key, record).map(ControlFlow::break_value);
            if matches!(result, Ok(None)) { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        result
    }

    /// Finds the suggestions that begin with a folded prefix.
    pub(super) fn complete(&self, prefix: &str, best: &mut Best<'_>) -> Result<(), Stop> {
        self.each_spelling(prefix, |spelling| {
            let is_whole = fold_lower_case(spelling) == prefix;
            // A stored rank depends on the length of its spelling.
            if is_whole && spelling.len() == prefix.len() && spelling.chars().count() <= RANKED_CHARS_MAX {
                return self.offer_ranked(spelling, best);
            }
            self.scan::<()>(Table::Suggestions, spelling.as_bytes(), spelling.as_bytes(), &mut |key, record| {
                let Entry { text, score, .. } = Entry::decode(key, record).ok_or_else(|| self.corrupt())?;
                let found = Match::without_typo(is_whole && text == spelling);
                best.offer(Rank::of(text, score, prefix, found), text).map(ControlFlow::Continue)
            })?;
            Ok(())
        })
    }

    /// Offers the first suggestions in the ranking of a spelling.
    fn offer_ranked(&self, spelling: &str, best: &mut Best<'_>) -> Result<(), Stop> {
        let (ranking, mut offered) = ([spelling.as_bytes(), &[SEPARATOR]].concat(), 0);
        self.scan(Table::Rankings, &ranking, &ranking, &mut |key, _| {
            let (rank, text) = key[ranking.len()..].split_first_chunk().ok_or_else(|| self.corrupt())?;
            best.offer(Rank(*rank), str::from_utf8(text).map_err(|_| self.corrupt())?)?;
            offered += 1;
            Ok(if offered == best.count_max { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        })?;
        Ok(())
    }

    /// Finds the suggestions that begin with a folded prefix after at most one edit.
    pub(super) fn complete_fuzzily(&self, prefix: &str, best: &mut Best<'_>) -> Result<(), Stop> {
        let mut next = Some(Vec::new());
        while let Some(from) = next {
            let mut misses = 0;
            next = self.scan(Table::Suggestions, b"", &from, &mut |key, record| {
                let Entry { lower, text, score, .. } = Entry::decode(key, record).ok_or_else(|| self.corrupt())?;
                let folded = fold_lower_case(lower);
                let Some(at) = second_typo(prefix, &folded) else {
                    let found = if prefix.is_empty() || !folded.starts_with(prefix) {
                        Match::Typo
                    } else {
                        Match::without_typo(folded == prefix && text == lower)
                    };
                    return best.offer(Rank::of(text, score, prefix, found), text).map(ControlFlow::Continue);
                };
                misses += 1;
                if misses < MISSES_BEFORE_SEEK {
                    return Ok(ControlFlow::Continue(()));
                }
                Ok(seek_target(prefix, lower, &folded, at).map_or(ControlFlow::Continue(()), ControlFlow::Break))
            })?;
        }
        Ok(())
    }
}

/// The next key that may match, after a text whose folding has its second typo at the offset `at`. None if that is just the next record.
fn seek_target(prefix: &str, lower: &str, folded: &str, at: usize) -> Option<Vec<u8>> {
    let (start, rest) = folded.split_at(folded.floor_char_boundary(at));
    let typo = rest.chars().next()?;
    // Keys are ordered by their lower case, so folding must have changed nothing up to the typo.
    lower.strip_prefix(start)?.strip_prefix(typo)?;
    // A match with the same start has no edit left, so it continues with a character of the prefix.
    match next_character(prefix, typo) {
        Some(next) => Some([start.as_bytes(), next.encode_utf8(&mut [0; 4]).as_bytes()].concat()),
        None => prefix_successor(start.as_bytes()),
    }
}

/// The offset at which a text departs from a prefix although one edit is allowed; none if the text matches.
fn second_typo(prefix: &str, text: &str) -> Option<usize> {
    let shared_len =
        |one: &str, other: &str| one.bytes().zip(other.bytes()).take_while(|(one, other)| one == other).count();
    let first = text.floor_char_boundary(shared_len(prefix, text));
    let behind_first = |string: &str| first + string[first..].chars().next().map_or(0, char::len_utf8);
    let mut furthest = first;
    // The text has another character, lacks one, or has one more.
    for (in_prefix, in_text) in
        [(behind_first(prefix), behind_first(text)), (behind_first(prefix), first), (first, behind_first(text))]
    {
        let shared = shared_len(&prefix[in_prefix..], &text[in_text..]);
        if in_prefix + shared == prefix.len() {
            return None;
        }
        furthest = furthest.max(in_text + shared);
    }
    Some(furthest)
}
