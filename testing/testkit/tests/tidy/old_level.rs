//! Only files that go with level 20 ask whether the cluster has split. The next release deletes them, and the compiler names their callers.
//!
//! Such a file says so in its module docs. So does a reader of stored backups, which *outlives* the level. Any other file calls a function
//! that is named after one difference. The rule knows the usual spellings of the question, and cannot know all.

use crate::checks::Complaint;
use crate::source::{mask, production_code};

/// The code that knows the ranges of a cluster.
const WATCHED: &[&str] = &[
    "crates/console/src/",
    "crates/dispatch/src/",
    "crates/driver/src/",
    "crates/gateway/src/",
    "crates/node/src/",
    "crates/placement/src/",
    "crates/range/src/",
    "crates/server/src/",
    "crates/wire/src/",
    "tools/",
];

/// Names that state the question.
const NAMES: &[&str] = &["is_split", "is_unsplit", "is_uncut", "is_sharded", "unsplit_range", "SHARDED_ERROR_CODE"];

/// What only a range of a split cluster has. To test one of these for `None` is to ask.
const PARTS: &[&str] = &["shape", "span()", "ownership", "ownership()", "descriptor()"];

/// A test of a part that asks something else: `(file, test, what it asks)`.
pub(crate) type Exception = (&'static str, &'static str, &'static str);

/// The questions in files that may not ask, and the exceptions that are no longer needed.
pub(crate) fn questions<'a>(
    files: impl Iterator<Item = (&'a str, &'a str)>,
    exceptions: &[Exception],
) -> Vec<Complaint> {
    let tests = PARTS.iter().flat_map(|part| ["is_none()", "is_some()"].map(|test| format!("{part}.{test}")));
    let spellings =
        Vec::from_iter(NAMES.iter().map(|name| (*name).to_owned()).chain(tests).chain(["has_split()".to_owned()]));
    let (mut complaints, mut unused) = (Vec::new(), exceptions.to_vec());
    for (path, text) in files.filter(|(path, text)| is_watched(path) && !may_ask(text)) {
        let code = Vec::from_iter(production_code(&mask(text)).split_whitespace()).join(" ").replace(" .", ".");
        for spelling in &spellings {
            for _ in code.match_indices(spelling).filter(|(at, _)| stands_alone(&code, *at, spelling)) {
                match unused.iter().position(|(file, test, _)| *file == path && test == spelling) {
                    Some(index) => _ = unused.remove(index),
                    None => complaints.push(format!(
                        "{path}: `{spelling}` asks whether the cluster has split: move that into a file that goes with level 20, \
                         or list it as an exception if it asks something else"
                    )),
                }
            }
        }
    }
    complaints
        .extend(unused.iter().map(|(file, test, _)| format!("{file}: `{test}` is gone: take it off the exceptions")));
    complaints
}

fn is_watched(path: &str) -> bool {
    WATCHED.iter().any(|start| path.starts_with(start)) && !path.split(['/', '.']).any(|part| part == "tests")
}

fn may_ask(text: &str) -> bool {
    let docs = Vec::from_iter(text.lines().map_while(|line| line.strip_prefix("//!")).map(str::trim)).join(" ");
    let marks = ["goes with", "outlives"];
    docs.contains("level 20") && marks.iter().any(|mark| docs.contains(mark))
}

/// Whether the `spelling` at this position is no part of a longer name.
fn stands_alone(code: &str, at: usize, spelling: &str) -> bool {
    let is_word = |c: char| c.is_alphanumeric() || c == '_';
    !code[..at].ends_with(is_word) && (spelling.ends_with(')') || !code[at + spelling.len()..].starts_with(is_word))
}

#[cfg(test)]
mod tests {
    use super::*;

    const PATH: &str = "crates/node/src/a.rs";

    fn count(text: &str, exceptions: &[Exception]) -> usize {
        questions([(PATH, text)].into_iter(), exceptions).len()
    }

    #[test]
    fn only_a_file_that_says_so_may_ask() {
        for question in
            ["if is_split {}", "map.unsplit_range()", "replica\n    .span()\n    .is_none() && x", "it.shape.is_some()"]
        {
            assert_eq!(count(&format!("//! Routes.\n{question}"), &[]), 1, "{question}");
            assert_eq!(count(&format!("//! Routes. This file goes\n//! with level 20.\n{question}"), &[]), 0);
            assert_eq!(count(&format!("//! Routes.\n\n// This file goes with level 20.\n{question}"), &[]), 1);
        }
        assert_eq!(count("is_splitting(); bounding_span().is_some() // is_split", &[]), 0);
    }

    #[test]
    fn an_exception_covers_one_test_and_must_be_needed() {
        let exceptions = [(PATH, "shape.is_none()", "the system range")];
        let counts = [0, 1, 2].map(|tests| count(&"shape.is_none(); ".repeat(tests), &exceptions));
        assert_eq!(counts, [1, 0, 1]);
    }
}
