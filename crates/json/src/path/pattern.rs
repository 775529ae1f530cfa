//! The regular expressions of `=~`. The engine takes at most one step for each state and byte, so its work is known in advance.

use regex_automata::nfa::thompson::pikevm::{Cache, PikeVM};
use regex_automata::nfa::thompson::{Config, WhichCaptures};
use regex_automata::util::syntax;

use crate::budget::Budget;
use crate::error::Error;

/// Longest regular expression. Compiling one cannot be interrupted.
pub const PATTERN_BYTES_MAX: usize = 1 << 10;
/// Most memory of a compiled expression.
const COMPILED_BYTES_MAX: usize = 1 << 20;
/// Most groups and repetitions inside each other. The compiler recurses.
const NESTING_MAX: u32 = 32;
/// Most states times bytes of one match, which cannot be interrupted either.
const STEPS_MAX: usize = 1 << 28;
/// So many compiled expressions are kept during a selection.
const KEPT_MAX: usize = 8;

/// The work of compiling, for each byte of an expression.
const BYTE_WORK: usize = 2_000;
/// The work of ignoring case in a class, which may hold all of Unicode.
const FOLDING_WORK: usize = 2_000_000;
const STEP_WORK: usize = 4;

/// The expressions that a selection has used last.
#[derive(Default)]
pub(super) struct Patterns(Vec<Pattern>);

struct Pattern {
    text: String,
    /// None for an invalid expression, which matches nothing.
    engine: Option<(PikeVM, Cache)>,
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
        let Some((engine, cache)) = &mut self.0[at].engine else { return Ok(false) };
        let steps = engine.get_nfa().states().len() * (string.len() + 1);
        if steps > STEPS_MAX {
            return Err(too_large());
        }
        budget.spend(steps * STEP_WORK)?;
        Ok(engine.is_match(cache, string))
    }
}

fn compile(pattern: &str, budget: &dyn Budget) -> Result<Option<(PikeVM, Cache)>, Error> {
    if pattern.len() > PATTERN_BYTES_MAX {
        return Err(too_large());
    }
    let classes = ["[", "\\p", "\\P"].iter().map(|start| pattern.matches(start).count()).sum::<usize>();
    let may_fold_much = pattern.contains("(?") && (!pattern.is_ascii() || pattern.contains(['\\', '^']));
    budget.spend((pattern.len() + 1) * BYTE_WORK + if may_fold_much { classes * FOLDING_WORK } else { 0 })?;
    let config = Config::new().nfa_size_limit(Some(COMPILED_BYTES_MAX)).which_captures(WhichCaptures::Implicit);
    match PikeVM::builder().syntax(syntax::Config::new().nest_limit(NESTING_MAX)).thompson(config).build(pattern) {
        Ok(engine) => {
            budget.spend(engine.get_nfa().memory_usage() * STEP_WORK)?;
            let cache = engine.create_cache();
            Ok(Some((engine, cache)))
        }
        Err(error) if error.size_limit().is_some() || syntax::parse(pattern).is_ok() => Err(too_large()),
        Err(_) => Ok(None),
    }
}

fn too_large() -> Error {
    Error::Invalid("ERR regular expression in JSON path is too large".to_owned())
}
