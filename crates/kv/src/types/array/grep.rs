//! ARGREP: finds the elements whose values satisfy all or any of some predicates.

use std::borrow::Cow;
use std::ops::ControlFlow;

use bytes::Bytes;
use dstore_resp::{Reply, glob_matches, glob_matches_nocase};
use memchr::memmem::Finder;

use super::commands::{parse_index, parse_limit, unsigned};
use super::regex::Regex;
use super::{Array, ELEMENT_WORK, Span};
use crate::eval::errors;
use crate::eval::evaluation::{Command, Evaluation, ReplyRoom};
use crate::eval::scan_options::check_pattern;
use crate::eval::stop::Stop;
use crate::types::collection::strings::Strings;

/// Redis's limits.
const PREDICATES_MAX: usize = 250;
const REGEX_BYTES_MAX: usize = 2048;

#[derive(Clone, Copy, PartialEq)]
enum Test {
    Exact,
    Match,
    Glob,
    Regex,
}

#[derive(Default)]
struct Options<'a> {
    tests: Vec<(Test, &'a [u8])>,
    needs_all: bool,
    ignores_case: bool,
    with_values: bool,
    limit: Option<usize>,
}

enum Predicate<'a> {
    Exact(&'a [u8]),
    /// If case is ignored, it looks for lower case.
    Contains(Box<Finder<'a>>),
    Glob(&'a [u8]),
    Regex(Regex),
}

impl<'a> Options<'a> {
    fn parse(args: &'a [Bytes]) -> Result<Options<'a>, Stop> {
        let (mut options, mut args) = (Options::default(), args.iter());
        let tests = [("exact", Test::Exact), ("match", Test::Match), ("glob", Test::Glob), ("re", Test::Regex)];
        while let Some(word) = args.next() {
            let is = |name: &str| word.eq_ignore_ascii_case(name.as_bytes());
            let mut value = || args.next().ok_or_else(|| Stop::error(errors::SYNTAX));
            if let Some((_, test)) = tests.into_iter().find(|(name, _)| is(name)) {
                let text = value()?;
                if options.tests.len() == PREDICATES_MAX {
                    return Err(Stop::error("ERR too many predicates, maximum is 250"));
                }
                if test == Test::Regex && text.len() > REGEX_BYTES_MAX {
                    return Err(Stop::error("ERR regular expression is too long, maximum is 2048 bytes"));
                }
                options.tests.push((test, text));
            } else if is("and") || is("or") {
                options.needs_all = is("and");
            } else if is("limit") {
                options.limit = Some(parse_limit(value()?)?);
            } else if is("withvalues") {
                options.with_values = true;
            } else if is("nocase") {
                options.ignores_case = true;
            } else {
                return Err(Stop::error(errors::SYNTAX));
            }
        }
        if options.tests.is_empty() { Err(Stop::error(errors::SYNTAX)) } else { Ok(options) }
    }
}

/// The predicates of one command.
struct Filter<'a> {
    predicates: Vec<Predicate<'a>>,
    needs_all: bool,
    ignores_case: bool,
}

impl<'a> Filter<'a> {
    fn new(evaluation: &Evaluation<'_>, options: &Options<'a>) -> Result<Filter<'a>, Stop> {
        let Options { needs_all, ignores_case, .. } = *options;
        let (mut predicates, mut regex_nodes) = (Vec::new(), 0);
        for &(test, text) in &options.tests {
            predicates.push(match test {
                Test::Exact => Predicate::Exact(text),
                Test::Match if ignores_case => {
                    Predicate::Contains(Box::new(Finder::new(&text.to_ascii_lowercase()).into_owned()))
                }
                Test::Match => Predicate::Contains(Box::new(Finder::new(text))),
                Test::Glob => check_pattern(evaluation.context.limits, text).map(|()| Predicate::Glob(text))?,
                Test::Regex => Predicate::Regex(Regex::new(evaluation, text, ignores_case, &mut regex_nodes)?),
            });
        }
        Ok(Filter { predicates, needs_all, ignores_case })
    }

    fn matches(&mut self, evaluation: &Evaluation<'_>, value: &[u8]) -> Result<bool, Stop> {
        evaluation.spend(self.predicates.len() * (ELEMENT_WORK + value.len()))?;
        let mut folded = Cow::Borrowed(value);
        for predicate in &mut self.predicates {
            let is_match = match predicate {
                Predicate::Exact(text) if self.ignores_case => text.eq_ignore_ascii_case(value),
                Predicate::Exact(text) => *text == value,
                Predicate::Contains(finder) => {
                    if self.ignores_case && folded.iter().any(u8::is_ascii_uppercase) {
                        folded.to_mut().make_ascii_lowercase();
                    }
                    finder.find(&folded).is_some()
                }
                Predicate::Glob(pattern) => {
                    // The maximum number of steps for matching.
                    evaluation.spend(pattern.len() * value.len())?;
                    if self.ignores_case { glob_matches_nocase(pattern, value) } else { glob_matches(pattern, value) }
                }
                Predicate::Regex(regex) => regex.is_match(evaluation, value)?,
            };
            if is_match != self.needs_all {
                return Ok(is_match);
            }
        }
        Ok(self.needs_all)
    }
}

/// Parses an index, `-` for the first one, or `+` for the last one, which is not known yet.
fn parse_bound(text: &[u8]) -> Result<Option<u64>, Stop> {
    match text {
        b"-" => Ok(Some(0)),
        b"+" => Ok(None),
        _ => parse_index(text).map(Some),
    }
}

/// `ARGREP key start end predicate [predicate ...] [AND | OR] [LIMIT limit] [WITHVALUES] [NOCASE]`
pub(super) fn argrep(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let (from, to) = (parse_bound(&command.args[2])?, parse_bound(&command.args[3])?);
    let options = Options::parse(&command.args[4..])?;
    let mut filter = Filter::new(evaluation, &options)?;
    let elements = Array::open(evaluation, &command.args[1])?.elements;
    let last = elements.len.saturating_sub(1);
    let limit = options.limit.unwrap_or(usize::MAX);
    let mut strings = Strings::expecting(elements.count.min(limit as u64));
    let (mut room, mut found) = (ReplyRoom::new(evaluation), Vec::new());
    let span = Span::between(from.unwrap_or(last), to.unwrap_or(last));
    if options.limit.is_none() {
        elements.expect_walk(evaluation, &span)?;
    }
    elements.each(span, &mut |index, value| {
        if !filter.matches(evaluation, value)? {
            return Ok(ControlFlow::Continue(()));
        }
        if options.with_values {
            room.take(value.len() + 2 * size_of::<Reply>())?;
            found.push(Reply::Array(vec![unsigned(index), Reply::Bulk(strings.copy(value))]));
        } else {
            room.take(0)?;
            found.push(unsigned(index));
        }
        Ok(if found.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    })?;
    Ok(Reply::Array(found))
}
