//! The regular expressions of `=~`. The engine takes at most one step for each state and byte, so its work is known in advance.

use regex_automata::nfa::thompson::pikevm::{Cache, PikeVM};
use regex_automata::nfa::thompson::{Config, NFA, State, WhichCaptures};
use regex_automata::util::syntax;

use crate::budget::Budget;
use crate::error::Error;

/// Longest regular expression. Compiling one cannot be interrupted.
pub const PATTERN_BYTES_MAX: usize = 1 << 10;
/// The memory limits with which compiling is tried in turn, so that the budget is charged before a long attempt. A Unicode class such
/// as `\w` takes about 18 KiB for each repetition. The last limit is the default of the `regex` crate.
const COMPILED_BYTES_LIMITS: [usize; 3] = [1 << 20, 3 << 20, 10 << 20];
/// Most groups and repetitions inside each other. The compiler recurses.
const NESTING_MAX: u32 = 32;
/// Most active states times bytes of one match, which cannot be interrupted either.
const STEPS_MAX: usize = 1 << 28;
/// So many compiled expressions are kept during a selection.
const KEPT_MAX: usize = 8;

/// The work of compiling, for each byte of an expression.
const BYTE_WORK: usize = 2_000;
/// The work of ignoring case in a class, which may hold all of Unicode.
const FOLDING_WORK: usize = 2_000_000;
const STEP_WORK: usize = 4;
/// The steps that are charged for one byte in a Unicode class, whose states have many transitions.
const CLASS_STEPS: usize = 4;

/// The expressions that a selection has used last.
#[derive(Default)]
pub(super) struct Patterns(Vec<Pattern>);

struct Pattern {
    text: String,
    /// None for an invalid expression, which matches nothing.
    engine: Option<Engine>,
}

struct Engine {
    vm: PikeVM,
    cache: Cache,
    steps_per_byte: usize,
}

impl Patterns {
    pub(super) fn is_match(&mut self, pattern: &str, string: &str, budget: &dyn Budget) -> Result<bool, Error> {
        budget.spend(pattern.len())?;
        let known = self.0.iter().position(|known| known.text == pattern);
        if known.is_none() {
            self.0.truncate(KEPT_MAX - 1);
            self.0.push(Pattern { engine: compile(pattern, budget)?, text: pattern.to_owned() });
        }
        let at = known.unwrap_or(self.0.len() - 1);
        let Some(Engine { vm, cache, steps_per_byte }) = &mut self.0[at].engine else { return Ok(false) };
        let steps = *steps_per_byte * (string.len() + 1);
        if steps > STEPS_MAX {
            return Err(too_large());
        }
        budget.spend(steps * STEP_WORK)?;
        Ok(vm.is_match(cache, string))
    }
}

fn compile(pattern: &str, budget: &dyn Budget) -> Result<Option<Engine>, Error> {
    if pattern.len() > PATTERN_BYTES_MAX {
        return Err(too_large());
    }
    let classes = ["[", "\\p", "\\P"].iter().map(|start| pattern.matches(start).count()).sum::<usize>();
    let may_fold_much = pattern.contains("(?") && (!pattern.is_ascii() || pattern.contains(['\\', '^']));
    budget.spend((pattern.len() + 1) * BYTE_WORK + if may_fold_much { classes * FOLDING_WORK } else { 0 })?;
    for bytes_max in COMPILED_BYTES_LIMITS {
        let is_large = bytes_max > COMPILED_BYTES_LIMITS[0];
        if is_large {
            budget.spend(bytes_max * STEP_WORK)?;
        }
        let config = Config::new().nfa_size_limit(Some(bytes_max)).which_captures(WhichCaptures::Implicit);
        match PikeVM::builder().syntax(syntax::Config::new().nest_limit(NESTING_MAX)).thompson(config).build(pattern) {
            Ok(vm) => {
                budget.spend(vm.get_nfa().memory_usage() * STEP_WORK)?;
                let cache = vm.create_cache();
                if is_large {
                    budget.hold(vm.get_nfa().memory_usage() + cache.memory_usage())?;
                }
                return Ok(Some(Engine { steps_per_byte: steps_per_byte(vm.get_nfa()), vm, cache }));
            }
            Err(error) if error.size_limit().is_some() => {}
            // The parser does not recurse, so it can tell a deeply nested expression from an invalid one.
            Err(_) if syntax::parse_with(pattern, &syntax::Config::new().nest_limit(u32::MAX)).is_ok() => break,
            Err(_) => return Ok(None),
        }
    }
    Err(too_large())
}

/// Bounds the steps for one byte of a string. A Unicode class has hundreds of states for UTF-8 continuation bytes, but is deterministic,
/// so only one of them is active at a time.
fn steps_per_byte(nfa: &NFA) -> usize {
    let is_continuation = |byte: u8| byte & 0xC0 == 0x80;
    let outside_characters = nfa.states().iter().filter(|state| match state {
        State::ByteRange { trans } => !is_continuation(trans.start),
        State::Sparse(sparse) => !sparse.transitions.iter().all(|transition| is_continuation(transition.start)),
        _ => true,
    });
    nfa.states().len().min(CLASS_STEPS * outside_characters.count())
}

fn too_large() -> Error {
    Error::Limit("ERR regular expression in JSON path is too large".to_owned())
}
