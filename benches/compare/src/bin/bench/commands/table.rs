//! Reads `rows.txt`. A line `[NAME] SIZE ...` begins a section, which gives one [`Dataset`] for each size. Its other lines are:
//!
//! | line | meaning |
//! |---|---|
//! | `once: REQUEST` | prepares the data |
//! | `fill: REQUEST` | the same, repeated until `%s` has had every value below the size |
//! | `size: REQUEST` | returns a number that no row may change much |
//! | `NAME [bulk] [ordered] [warm] [SIZE ...]: REQUEST` | a [`Row`], for these sizes or for all |
//!
//! If Redis lacks a command, its nearest request follows a vertical bar.

use super::template::Template;

/// A row may take so many times Redis's processor time.
pub(super) const BOUND: f64 = 4.0;
/// The bound of a `bulk` row, which stores or deletes hundreds of members where Redis logs one command.
pub(super) const BULK_BOUND: f64 = 12.0;
const BULK_SIZE_MIN: usize = 1_000;

/// The data that a pair of servers gets, and the rows that run on it.
#[derive(Clone, Default)]
pub(super) struct Dataset {
    pub(super) size: usize,
    pub(super) steps: Vec<Step>,
    pub(super) size_request: Option<Template>,
    pub(super) rows: Vec<Row>,
}

/// A step that prepares a dataset.
#[derive(Clone)]
pub(super) enum Step {
    Once(Template),
    Fill(Template),
}

/// A request that is measured.
#[derive(Clone)]
pub(super) struct Row {
    /// `ROW.SECTION.SIZE`
    pub(super) name: String,
    pub(super) ours: Template,
    pub(super) theirs: Template,
    pub(super) bound: f64,
    /// Its requests depend on their order, so they share one connection.
    pub(super) is_ordered: bool,
    /// One request precedes dstore's turn, because it would use up the turn before the steady state.
    pub(super) is_warmed: bool,
}

impl Row {
    /// Whether the name begins with `word`. A word with a leading dot names a section, a size, or both.
    pub(super) fn matches(&self, word: &str) -> bool {
        self.name.starts_with(word)
            || (word.starts_with('.') && format!("{}.", self.name).contains(&format!("{word}.")))
    }
}

pub(super) fn datasets() -> Vec<Dataset> {
    let mut datasets = Vec::new();
    for section in include_str!("rows.txt").split("\n[").skip(1) {
        let (head, lines) = section.split_once('\n').expect("a section has lines");
        let (name, sizes) = head.split_once("] ").expect("a section has sizes");
        datasets.extend(sizes.split(' ').map(|size| dataset(name, size.parse().expect("a size is a number"), lines)));
    }
    datasets
}

fn dataset(section: &str, size: usize, lines: &'static str) -> Dataset {
    let mut dataset = Dataset { size, ..Dataset::default() };
    for line in lines.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        match line.split_once(": ").expect("a line has a request") {
            ("once", request) => dataset.steps.push(Step::Once(Template::parse(request, size))),
            ("fill", request) => dataset.steps.push(Step::Fill(Template::parse(request, size))),
            ("size", request) => dataset.size_request = Some(Template::parse(request, size)),
            (head, request) => dataset.rows.extend(row(section, size, head, request)),
        }
    }
    dataset
}

fn row(section: &str, size: usize, head: &str, request: &'static str) -> Option<Row> {
    let words = Vec::from_iter(head.split(' '));
    let sizes = words[1..].iter().filter(|word| !["bulk", "ordered", "warm"].contains(word));
    let sizes: Vec<usize> = sizes.map(|word| word.parse().expect("other options are sizes")).collect();
    let (ours, theirs) = request.split_once(" | ").unwrap_or((request, request));
    let short_size = match size {
        ..1_000 => size.to_string(),
        1_000..1_000_000 => format!("{}k", size / 1_000),
        _ => format!("{}m", size / 1_000_000),
    };
    (sizes.is_empty() || sizes.contains(&size)).then(|| Row {
        name: format!("{}.{section}.{short_size}", words[0]),
        ours: Template::parse(ours, size),
        theirs: Template::parse(theirs, size),
        bound: if words.contains(&"bulk") && size >= BULK_SIZE_MIN { BULK_BOUND } else { BOUND },
        is_ordered: words.contains(&"ordered"),
        is_warmed: words.contains(&"warm"),
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use dstore_resp::CommandSpec;

    use super::*;

    /// JSON, search with its suggestions, and vector sets.
    const EXEMPT_MODULES: [&str; 3] = ["ReJSON", "search", "vectorset"];

    /// Transfers of vector sets; administration and debugging; and the change feed, to which Redis has no counterpart.
    const EXEMPT_COMMANDS: &str =
        "kv.vdump kv.vrestore script function kv.setting kv.user kv.stamp kv.lastid pfdebug pfselftest kv.watch";

    fn rows() -> Vec<Row> {
        datasets().into_iter().flat_map(|dataset| dataset.rows).collect()
    }

    fn needs_row(spec: &CommandSpec) -> bool {
        let is_exempt = spec.module().is_some_and(|module| EXEMPT_MODULES.contains(&module))
            || EXEMPT_COMMANDS.split(' ').any(|name| spec.full_name.split('|').next() == Some(name));
        spec.is_evaluated() && !spec.is_container() && spec.name() != "help" && !is_exempt
    }

    #[test]
    fn every_command_that_touches_data_has_a_row() {
        let mut missing =
            BTreeSet::from_iter(CommandSpec::all().iter().filter(|spec| needs_row(spec)).map(|spec| spec.full_name));
        for command in rows().iter().flat_map(|row| &row.ours.commands) {
            let mut words = command.text.split(' ').map(str::as_bytes);
            let spec = CommandSpec::lookup(words.next().unwrap()).expect(command.text);
            let spec = if spec.is_container() { spec.subcommand(words.next().unwrap()).unwrap() } else { spec };
            missing.remove(spec.full_name);
        }
        assert!(missing.is_empty(), "add rows to commands/rows.txt for {missing:?}");
    }

    #[test]
    fn rows_have_distinct_names_by_which_they_are_chosen() {
        let rows = rows();
        assert_eq!(BTreeSet::from_iter(rows.iter().map(|row| &row.name)).len(), rows.len());
        let row = rows.iter().find(|row| row.name == "sunionstore.set.100k").unwrap();
        assert!(["sunion", ".set", ".100k", ".set.100k"].iter().all(|word| row.matches(word)));
        assert!(!["set", ".10"].iter().any(|word| row.matches(word)));
    }
}
