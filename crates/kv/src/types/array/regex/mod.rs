//! [`Regex`]: tells whether a regular expression of ARGREP matches anywhere in a value.
//!
//! An expression becomes an NFA by Thompson's construction, and that a DFA as far as the values lead into it. So a byte costs one lookup,
//! or at worst one step for each state of the NFA. The meter counts these steps, and can stop a match at any byte.
//!
//! `regex-automata` cannot take this place behind the [`syntax`]. For Redis, `\B` fails at both ends of a value and before a zero byte, and
//! that crate has no assertion for "not at an end". Nor does its lazy DFA tell how many steps a transition took.

mod syntax;

use std::collections::BTreeMap;

use self::syntax::{Assertion, ByteSet, NESTING_MAX, Node, TOO_LARGE, is_word};
use crate::eval::evaluation::Evaluation;
use crate::eval::own_error::OwnError;
use crate::eval::stop::Stop;

/// The size of all expressions of a command, in nodes, with their repetitions written out.
const NODES_MAX: usize = 1 << 18;
/// The DFA of an expression is dropped when it has this size.
const DFA_BYTES_MAX: usize = 128 << 10;
/// The work for a state of the NFA, in the meter's bytes.
const STATE_WORK: usize = 16;

/// A state of the DFA has a transition for each byte, and a last one for the end of the value.
const TRANSITIONS: usize = 257;
/// The target of a transition that has not been taken yet, and of one at which the expression matches.
const UNKNOWN: u16 = u16::MAX;
const MATCHED: u16 = u16::MAX - 1;

/// A state of the NFA, with the states that follow it.
enum State {
    Byte(ByteSet, u32),
    Assert(Assertion, u32),
    Split(u32, u32),
    Match,
}

/// A state of the DFA.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Position {
    /// Whether the last byte belongs to a word. None at the start of the value.
    follows_word: Option<bool>,
    /// The states of the NFA that the last byte has led to, in order.
    states: Vec<u32>,
}

/// See the [module](self).
pub(super) struct Regex {
    states: Vec<State>,
    start: u32,
    /// The states of the DFA. The first one is its start.
    positions: Vec<Position>,
    numbers: BTreeMap<Position, u16>,
    transitions: Vec<u16>,
    dfa_bytes: usize,
    /// For each state of the NFA, the last of the `steps` that has reached it.
    reached: Vec<u64>,
    steps: u64,
}

struct Compiler<'a> {
    states: Vec<State>,
    nodes: &'a mut usize,
}

impl Compiler<'_> {
    fn add(&mut self, state: State) -> u32 {
        self.states.push(state);
        self.states.len() as u32 - 1
    }

    /// Adds the states for a node that `next` follows, and returns the first one.
    fn compile(&mut self, node: &Node, mut next: u32, depth: usize) -> Result<u32, &'static str> {
        *self.nodes += 1;
        if *self.nodes > NODES_MAX || depth > 4 * NESTING_MAX {
            return Err(TOO_LARGE);
        }
        match node {
            Node::Byte(set) => Ok(self.add(State::Byte(*set, next))),
            Node::Assert(assertion) => Ok(self.add(State::Assert(*assertion, next))),
            Node::Sequence(nodes) => nodes.iter().try_rfold(next, |next, node| self.compile(node, next, depth + 1)),
            Node::Choice(branches) => {
                let mut first = self.compile(&branches[0], next, depth + 1)?;
                for branch in &branches[1..] {
                    let other = self.compile(branch, next, depth + 1)?;
                    first = self.add(State::Split(first, other));
                }
                Ok(first)
            }
            Node::Repeat { node, min, max } => {
                let (end, mut copies) = (next, *min);
                if let Some(max) = *max {
                    for _ in *min..max {
                        let body = self.compile(node, next, depth + 1)?;
                        next = self.add(State::Split(body, end));
                    }
                } else {
                    let again = self.add(State::Match);
                    let body = self.compile(node, again, depth + 1)?;
                    self.states[again as usize] = State::Split(body, end);
                    next = if copies == 0 { again } else { body };
                    copies = copies.saturating_sub(1);
                }
                (0..copies).try_fold(next, |next, _| self.compile(node, next, depth + 1))
            }
        }
    }
}

/// Whether an assertion holds between a position and the next byte, if there is one.
fn holds(assertion: Assertion, follows_word: Option<bool>, next: Option<u8>) -> bool {
    let precedes_word = next.as_ref().is_some_and(is_word);
    match assertion {
        Assertion::Start => follows_word.is_none(),
        Assertion::End => next.is_none(),
        Assertion::WordStart => follows_word != Some(true) && precedes_word,
        Assertion::WordEnd => follows_word == Some(true) && !precedes_word,
        // For Redis both ends of the value are boundaries, and so is the place before a zero byte.
        Assertion::Boundary(wanted) => {
            wanted == (follows_word != Some(precedes_word) || matches!(next, None | Some(0)))
        }
    }
}

/// The end of a command whose expression is refused with this text.
fn refusal(text: &'static str) -> Stop {
    if text == TOO_LARGE { Stop::own(OwnError::RegexSize, text) } else { Stop::error(text) }
}

impl Regex {
    /// Compiles an expression. `nodes` adds up the size of all expressions of the command.
    pub(super) fn new(
        evaluation: &Evaluation<'_>,
        pattern: &[u8],
        ignores_case: bool,
        nodes: &mut usize,
    ) -> Result<Regex, Stop> {
        let node = syntax::parse(pattern, ignores_case).map_err(refusal)?;
        let before = *nodes;
        let mut compiler = Compiler { states: vec![State::Match], nodes };
        let start = compiler.compile(&node, 0, 0);
        evaluation.spend((pattern.len() + *compiler.nodes - before) * STATE_WORK)?;
        let mut regex = Regex {
            start: start.map_err(refusal)?,
            reached: vec![0; compiler.states.len()],
            states: compiler.states,
            positions: Vec::new(),
            numbers: BTreeMap::new(),
            transitions: Vec::new(),
            dfa_bytes: 0,
            steps: 0,
        };
        regex.number_of(Position::default());
        Ok(regex)
    }

    pub(super) fn is_match(&mut self, evaluation: &Evaluation<'_>, value: &[u8]) -> Result<bool, Stop> {
        let mut at = 0;
        for next in value.iter().copied().map(Some).chain([None]) {
            at = match self.transitions[transition(at, next)] {
                UNKNOWN => self.step(evaluation, at, next)?,
                known => known,
            };
            if at == MATCHED {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Computes a transition of the DFA.
    #[cold]
    fn step(&mut self, evaluation: &Evaluation<'_>, mut from: u16, next: Option<u8>) -> Result<u16, Stop> {
        let position = self.positions[usize::from(from)].clone();
        if self.dfa_bytes > DFA_BYTES_MAX {
            self.positions.clear();
            self.numbers.clear();
            self.transitions.clear();
            self.dfa_bytes = 0;
            self.number_of(Position::default());
            from = self.number_of(position.clone());
        }
        self.steps += 1;
        let Position { follows_word, states: mut pending } = position;
        // A match may begin anywhere.
        pending.push(self.start);
        let (mut states, mut visits, mut has_matched) = (Vec::new(), 0, false);
        while let Some(state) = pending.pop() {
            visits += 1;
            if std::mem::replace(&mut self.reached[state as usize], self.steps) == self.steps {
                continue;
            }
            match &self.states[state as usize] {
                State::Byte(set, then) => states.extend(next.is_some_and(|byte| set.has(byte)).then_some(*then)),
                State::Assert(assertion, then) => {
                    pending.extend(holds(*assertion, follows_word, next).then_some(*then))
                }
                State::Split(one, other) => pending.extend([*one, *other]),
                State::Match => has_matched = true,
            }
        }
        evaluation.spend(TRANSITIONS + visits * STATE_WORK)?;
        states.sort_unstable();
        states.dedup();
        let to = match next {
            _ if has_matched => MATCHED,
            Some(byte) => self.number_of(Position { follows_word: Some(is_word(&byte)), states }),
            None => 0,
        };
        self.transitions[transition(from, next)] = to;
        Ok(to)
    }

    /// The number of a state of the DFA, which is added if it is new.
    fn number_of(&mut self, position: Position) -> u16 {
        if let Some(number) = self.numbers.get(&position) {
            return *number;
        }
        let number = self.positions.len() as u16;
        self.dfa_bytes += TRANSITIONS * size_of::<u16>() + 2 * size_of_val(&position.states[..]);
        self.transitions.resize(self.transitions.len() + TRANSITIONS, UNKNOWN);
        self.positions.push(position.clone());
        self.numbers.insert(position, number);
        number
    }
}

/// Where the transition from a state of the DFA is.
fn transition(from: u16, next: Option<u8>) -> usize {
    usize::from(from) * TRANSITIONS + next.map_or(TRANSITIONS - 1, usize::from)
}
