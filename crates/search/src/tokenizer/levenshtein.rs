//! [`LevenshteinAutomaton`]: accepts the terms within an edit distance of a word, and tells a scan of sorted terms where to go on.
//!
//! A state is the diagonal band of one row of the edit distance matrix (Ukkonen, 1985), so the cost of a step does not depend on the
//! word's length. Texts are compared as lossy UTF-8.

use std::borrow::Cow;

use smallvec::SmallVec;

use crate::budget::Budget;
use crate::error::Error;

/// The largest edit distance that a command accepts.
const EDITS_MAX: usize = 4;
/// The distance in a cell outside the band or the matrix. It is above every limit.
const UNREACHABLE: u8 = EDITS_MAX as u8 + 1;
const UTF8_CHAR_BYTES_MAX: usize = 4;

/// See the [module](self).
pub(crate) struct LevenshteinAutomaton {
    word: SmallVec<[char; 32]>,
    edits_max: usize,
    /// False if the word has U+FFFD, which equals invalid bytes anywhere in the order of the terms.
    can_skip: bool,
}

/// The result of running the automaton on a term.
pub(crate) enum FuzzyVerdict<'t> {
    Match,
    /// The next term in byte order may match.
    Mismatch,
    /// Among the later terms that begin with `prefix`, none matches before `prefix` followed by `letter`. Without a letter, none matches.
    Skip {
        prefix: &'t [u8],
        letter: Option<char>,
    },
}

/// The state after `depth` letters of a term.
#[derive(Clone, Copy)]
struct State {
    depth: usize,
    /// Cell `i` has the distance from these letters to the first `depth + i - edits_max` letters of the word. The cell after the band
    /// stays unreachable.
    cells: [u8; 2 * EDITS_MAX + 2],
}

impl LevenshteinAutomaton {
    pub(crate) fn new(word: &[u8], edits_max: usize) -> LevenshteinAutomaton {
        assert!(edits_max <= EDITS_MAX, "an edit distance of {edits_max}");
        let word = SmallVec::from_iter(String::from_utf8_lossy(word).chars());
        LevenshteinAutomaton { can_skip: !word.contains(&char::REPLACEMENT_CHARACTER), word, edits_max }
    }

    /// The empty term never matches.
    pub(crate) fn run<'t>(&self, term: &'t [u8], budget: &dyn Budget) -> Result<FuzzyVerdict<'t>, Error> {
        // A longer term is rejected within these bytes.
        let head = &term[..term.len().min(UTF8_CHAR_BYTES_MAX * (self.word.len() + self.edits_max + 2))];
        budget.spend(10 + head.len() * (3 + 2 * self.edits_max))?;
        let (text, mut state) = (String::from_utf8_lossy(head), self.start());
        for (offset, letter) in text.char_indices() {
            match self.step(&state, letter) {
                Some(next) => state = next,
                None if self.can_skip && matches!(text, Cow::Borrowed(_)) => {
                    return Ok(FuzzyVerdict::Skip {
                        prefix: &term[..offset],
                        letter: self.next_letter(&state, letter),
                    });
                }
                None => return Ok(FuzzyVerdict::Mismatch),
            }
        }
        let distance = (self.word.len() + self.edits_max).checked_sub(state.depth).and_then(|at| state.cells.get(at));
        let is_near = distance.is_some_and(|&distance| usize::from(distance) <= self.edits_max);
        Ok(if is_near && !term.is_empty() { FuzzyVerdict::Match } else { FuzzyVerdict::Mismatch })
    }

    fn start(&self) -> State {
        let mut state = State { depth: 0, cells: [UNREACHABLE; _] };
        for letters in 0..=self.edits_max.min(self.word.len()) {
            state.cells[self.edits_max + letters] = letters as u8;
        }
        state
    }

    /// The state after one more letter. `None` if no term with these letters can match.
    #[inline]
    fn step(&self, state: &State, letter: char) -> Option<State> {
        let (word, depth) = (&self.word[..], state.depth + 1);
        let mut next = State { depth, cells: [UNREACHABLE; _] };
        let (mut left, mut least) = (UNREACHABLE, UNREACHABLE);
        for at in self.edits_max.saturating_sub(depth)..2 * self.edits_max + 1 {
            let letters = depth + at - self.edits_max;
            if letters > word.len() {
                break;
            }
            let replaced = state.cells[at] + u8::from(letters == 0 || word[letters - 1] != letter);
            left = replaced.min(left.min(state.cells[at + 1]) + 1).min(UNREACHABLE);
            next.cells[at] = left;
            least = least.min(left);
        }
        (usize::from(least) <= self.edits_max).then_some(next)
    }

    /// The lowest letter above `rejected` that a state accepts. A state that rejects a letter has no edit left, so only letters of the
    /// word continue it.
    fn next_letter(&self, state: &State, rejected: char) -> Option<char> {
        let live = (0..2 * self.edits_max + 1).filter(|&at| usize::from(state.cells[at]) <= self.edits_max);
        let letters = live.filter_map(|at| self.word.get(state.depth + at - self.edits_max).copied());
        letters.filter(|&letter| letter > rejected).min()
    }
}
